//! The reader of release 0.2.0, as an adapter.

#![allow(deprecated)]

use crate::{ReadData, ReadError, ReadRequest, Store};
use std::os::fd::BorrowedFd;

/// Passes reads on to the store's thread.
#[deprecated(note = "use `LocalStore` to read on the caller's thread")]
#[derive(Debug)]
pub struct Reader {
    store: Store,
}

impl Reader {
    /// Returns a reader of the store.
    pub fn of(store: &Store) -> Option<Reader> {
        Some(Reader { store: store.clone() })
    }

    /// A descriptor to watch for [`Self::poll`]. None is needed.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    /// As [`Store::read`], but `done` gets all errors. Returns whether the read waits for [`Self::poll`].
    pub fn read(
        &mut self,
        request: ReadRequest,
        done: impl FnOnce(Result<ReadData, ReadError>) + Send + 'static,
    ) -> bool {
        self.store.read_or_refuse(request, Box::new(done));
        false
    }

    /// Does nothing, because no read waits for it.
    pub fn poll(&mut self) {}
}
