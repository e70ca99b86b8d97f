//! Requests that are rejected while too many are in flight, for programs that were written for release 0.1.0.
//!
//! Only these requests count towards the bound, so that the others do not pay for it.

#![allow(deprecated)]

use super::{Request, Store, wake};
use crate::engine::{ReadData, ReadRequest};
use crate::error::{ReadError, SubmitError, TransactionError};
use crate::txn::Transaction;
use std::sync::Arc;

/// A request that the store did not accept.
#[deprecated(note = "`Store::submit` and `Store::read` fail only if the store has stopped")]
#[derive(Debug)]
pub struct Rejected<T> {
    /// The request, unchanged.
    pub request: T,
    /// The reason.
    pub error: SubmitError,
}

impl Store {
    /// As [`Self::submit`], with a bound on the unanswered requests of this method and [`Self::try_read`].
    ///
    /// # Errors
    /// [`SubmitError::Busy`] beyond [`QUEUE_TRANSACTIONS_MAX`](crate::limits::QUEUE_TRANSACTIONS_MAX) requests or
    /// [`QUEUE_BYTES_MAX`](crate::limits::QUEUE_BYTES_MAX) bytes; otherwise as [`Self::submit`].
    #[deprecated(note = "use `submit`, which never blocks, and bound the requests in flight yourself")]
    pub fn try_submit(
        &self,
        transaction: Transaction,
        done: impl FnOnce(Result<(), TransactionError>) + Send + 'static,
    ) -> Result<(), Box<Rejected<Transaction>>> {
        self.try_push(transaction.payload_bytes(), transaction, done, Request::Submit)
    }

    /// As [`Self::read`], with the bound of [`Self::try_submit`].
    ///
    /// # Errors
    /// As [`Self::try_submit`].
    #[deprecated(note = "use `read`, which never blocks, and bound the requests in flight yourself")]
    pub fn try_read(
        &self,
        request: ReadRequest,
        done: impl FnOnce(Result<ReadData, ReadError>) + Send + 'static,
    ) -> Result<(), Box<Rejected<ReadRequest>>> {
        self.try_push(0, request, done, Request::Read)
    }

    fn try_push<T, A>(
        &self,
        bytes: usize,
        request: T,
        done: impl FnOnce(A) + Send + 'static,
        wrap: impl FnOnce(T, Box<dyn FnOnce(A) + Send>) -> Request,
    ) -> Result<(), Box<Rejected<T>>> {
        let mut queue = self.handle.shared.lock();
        if let Err(error) = queue.check() {
            return Err(Box::new(Rejected { request, error: error.into() }));
        }
        if !queue.bounded.has_room(bytes) {
            return Err(Box::new(Rejected { request, error: SubmitError::Busy }));
        }
        queue.bounded.add(bytes);
        let shared = Arc::clone(&self.handle.shared);
        let done = move |answer| {
            // First, so that the completion finds room for the next request.
            shared.lock().bounded.sub(bytes);
            done(answer);
        };
        queue.requests.push_back(wrap(request, Box::new(done)));
        wake(queue);
        Ok(())
    }
}
