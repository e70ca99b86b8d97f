//! Repeats a request until all that it looks up is in memory. Meanwhile the engine serves others.

use super::{Engine, Purpose};
use crate::device::fetch::{self, Fetch};
use crate::device::{Device, Io};
use std::sync::Arc;

/// Number of misses after which a request waits for the device. Each attempt starts again from the beginning, so
/// their work grows with the square of this.
const MISSES_MAX: usize = 512;
/// Number of queued transactions for which reads are started while the first one waits.
const LOOKAHEAD: usize = 64;

/// What was fetched for one request. It stays in memory, however small the caches are, until this is dropped.
#[derive(Debug, Default)]
pub struct Attempts {
    fetches: Vec<Arc<Fetch>>,
}

impl Attempts {
    /// Whether another attempt is useless until [`Engine::poll`] has completed a read.
    pub fn is_waiting(&self) -> bool {
        self.fetches.last().is_some_and(|fetch| fetch.get().is_none())
    }
}

impl<D: Device> Engine<D> {
    /// Runs queries without waiting for the device. Returns `None` if one needs a read, which is then queued: call it
    /// again with the same `attempts` after [`Self::poll`]. `queries` must pass up errors of the store, and have no
    /// effect before its last query.
    pub fn attempt<T>(&mut self, attempts: &mut Attempts, queries: impl FnOnce(&mut Self) -> T) -> Option<T> {
        if attempts.fetches.len() >= MISSES_MAX || self.failure.is_some() || cfg!(not(panic = "unwind")) {
            return Some(queries(self));
        }
        if attempts.is_waiting() {
            return None;
        }
        let miss = match fetch::attempt(|| queries(self)) {
            Ok(result) => return Some(result),
            Err(miss) => miss,
        };
        let (fetch, is_new) = self.state.device.fetch(miss);
        if is_new {
            let mut buf = self.pool.get(miss.len);
            buf.set_len(miss.len);
            self.queue_io(Purpose::Fetch(Arc::clone(&fetch)), Io::Read { offset: miss.offset, buf });
        }
        attempts.fetches.push(fetch);
        None
    }

    /// Starts the reads of transactions that have to stay behind a waiting one, so that they all wait only once.
    pub(super) fn look_ahead(&mut self) {
        for at in 0..self.queue.len().min(LOOKAHEAD) {
            let queued = &mut self.queue[at];
            if queued.is_prefetched || queued.attempts.as_ref().is_some_and(Attempts::is_waiting) {
                continue;
            }
            let mut attempts = queued.attempts.take().unwrap_or_default();
            // Planning will meet the same error.
            let done = self.attempt(&mut attempts, |engine| {
                _ = engine.state.prefetch(engine.queue[at].change.generalize())
            });
            (self.queue[at].attempts, self.queue[at].is_prefetched) = (Some(attempts), done.is_some());
        }
    }
}
