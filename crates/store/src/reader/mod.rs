//! Reads on the caller's thread, which save the two wake-ups of the store's thread
//! (`docs/decisions/store-thread.md`).

mod locate;
#[cfg(test)]
mod tests;

use crate::Store;
use crate::device::BufferPool;
use crate::device::read_ring::ReadRing;
use crate::engine::loan::Loan;
use crate::engine::{ReadData, ReadRequest};
use crate::error::ReadError;
use crate::store::OnRead;
use locate::{Extent, Located, locate};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

/// Idle memory kept for buffers, in bytes.
const POOL_BYTES: usize = 8 << 20;

/// Answers short reads without the store's thread, and without waiting for a lock or the device.
///
/// A read goes to that thread if it is awake, if the index entries are not cached, if the blocks are scattered, or if
/// the result is in any doubt. So errors come from there. Without io_uring, only data in memory is read here.
pub struct Reader {
    store: Store,
    loan: Arc<Loan>,
    pool: BufferPool,
    ring: Option<ReadRing<(Extent, ReadRequest, OnRead)>>,
}

impl Reader {
    /// Returns the store's one reader, or `None` if it was taken before.
    pub fn of(store: &Store) -> Option<Reader> {
        let (loan, medium) = store.take_loan()?;
        let ring = medium.upgrade().and_then(|medium| {
            ReadRing::new(&medium)
                .inspect_err(
                    |error| tracing::warn!(%error, "no io_uring for reads; using the store's thread"),
                )
                .ok()
        });
        Some(Reader { store: store.clone(), loan, pool: BufferPool::new(POOL_BYTES), ring })
    }

    /// A descriptor that becomes readable when [`Self::poll`] has work.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.ring.as_ref().map(ReadRing::fd)
    }

    /// As [`Store::read`], but `done` gets all errors, and may be called here or in [`Self::poll`]. Returns whether
    /// the read waits for `poll` to start it.
    pub fn read(
        &mut self,
        request: ReadRequest,
        done: impl FnOnce(Result<ReadData, ReadError>) + Send + 'static,
    ) -> bool {
        let ring = self.ring.as_mut().filter(|ring| ring.has_room());
        match (locate(&self.loan, &request, &self.pool, ring.is_some()), ring) {
            (Some(Located::Memory(read)), _) => done(Ok(self.count(read))),
            (Some(Located::Device(extent)), Some(ring)) => {
                let buf = self.pool.get(extent.bytes());
                ring.push(extent.io, extent.offset(), buf, (extent, request, Box::new(done)));
                return true;
            }
            _ => self.store.read_or_refuse(request, Box::new(done)),
        }
        false
    }

    /// Starts the queued reads with one system call, and calls the completions of finished ones.
    pub fn poll(&mut self) {
        if let Some(Err(error)) = self.ring.as_mut().map(ReadRing::submit) {
            tracing::warn!(%error, "io_uring for reads failed; using the store's thread");
            self.close_ring();
        }
        while let Some((buf, (extent, request, done))) = self.ring.as_mut().and_then(ReadRing::pop) {
            match buf.and_then(|buf| extent.verify(&self.loan, buf)) {
                Some(read) => done(Ok(self.count(read))),
                None => self.store.read_or_refuse(request, done),
            }
        }
        self.loan.oldest_io.store(self.ring.as_ref().and_then(ReadRing::oldest).unwrap_or(u64::MAX), SeqCst);
    }

    fn count(&self, read: ReadData) -> ReadData {
        self.loan.read_bytes.fetch_add(read.data.len() as u64, Relaxed);
        read
    }

    fn close_ring(&mut self) {
        for (_, request, done) in self.ring.take().into_iter().flat_map(ReadRing::abandon) {
            self.store.read_or_refuse(request, done);
        }
        self.loan.oldest_io.store(u64::MAX, SeqCst);
    }
}

impl Drop for Reader {
    /// Leaves unfinished reads to the store's thread.
    fn drop(&mut self) {
        self.close_ring();
    }
}
