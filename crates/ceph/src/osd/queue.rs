//! Order of one client's requests to one object.
//!
//! They go to the OSD without waiting for each other. If it refuses one, it refuses those behind it, too. When all are
//! back, they go again in the same order.

use super::reply::Refusal;
use cairn_core::Steady;
use std::collections::BTreeMap;

/// Longest pause before another attempt, milliseconds. The first is 1 ms, as credit for space takes one round trip.
const RETRY_MAX_MS: u64 = 128;
/// Pause before a write that found no space is tried again, milliseconds.
const SPACE_RETRY_MS: u64 = 1_000;

/// Tids of requests, and whether each waits for space.
type Requests = BTreeMap<u64, bool>;

#[derive(Clone, Debug, Default)]
pub struct Queue {
    held: Requests,
    running: Requests,
    retry_at: Steady,
    pause_ms: u64,
    /// Set from a write that found no space until one is answered.
    space_retry_at: Option<Steady>,
}

impl Queue {
    pub fn is_empty(&self) -> bool {
        self.held.is_empty() && self.running.is_empty()
    }

    pub fn held(&self) -> impl Iterator<Item = u64> {
        self.held.keys().copied()
    }

    pub fn push(&mut self, tid: u64, waits_for_space: bool) {
        self.held.insert(tid, waits_for_space);
    }

    /// Takes the next request that may go to the OSD.
    pub fn start(&mut self, now: Steady) -> Option<u64> {
        let next = match self.space_retry_at {
            _ if now < self.retry_at => None,
            None => self.held.first_key_value(),
            // One write finds out alone whether there is space. It would take a read behind it along.
            Some(at) if at <= now => self.held.first_key_value().filter(|_| self.running.is_empty()),
            Some(_) => self.held.iter().find(|(_, waits)| !**waits),
        };
        let (&tid, &waits) = next.filter(|(tid, _)| self.running.range(**tid..).next().is_none())?;
        self.held.remove(&tid);
        self.running.insert(tid, waits);
        Some(tid)
    }

    /// Takes a request back. Returns the time of the next attempt.
    pub fn refused(&mut self, now: Steady, tid: u64, why: Refusal) -> Steady {
        self.held.extend(self.running.remove_entry(&tid));
        if why == Refusal::NoSpace {
            return *self.space_retry_at.insert(now.plus_ms(SPACE_RETRY_MS));
        }
        if self.retry_at <= now {
            self.pause_ms = (2 * self.pause_ms).clamp(1, RETRY_MAX_MS);
            self.retry_at = now.plus_ms(self.pause_ms);
        }
        self.retry_at
    }

    pub fn remove(&mut self, tid: u64) {
        self.held.remove(&tid);
        self.pause_ms = 0;
        if self.running.remove(&tid) == Some(true) {
            self.space_retry_at = None;
        }
    }

    /// Ends all pauses.
    pub fn hurry(&mut self, now: Steady) {
        self.retry_at = now;
        self.space_retry_at = self.space_retry_at.map(|_| now);
    }
}
