//! Pace of checkpoints beside transactions (`docs/internals/store.md`).
//!
//! At full speed a checkpoint has a processor and the disk for a tenth of a second or more, on all copies at the same
//! time. While nothing waits for it, it therefore works in short turns.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Time from the beginning of one turn to that of the next.
pub const TURN_EVERY: Duration = Duration::from_millis(2);
/// Length of a turn of the thread that commits the index.
const TURN: Duration = Duration::from_micros(500);
/// Blocks that are written in place in one turn: 32 MB/s. If more arrives, the store soon has too much in memory
/// and hurries.
pub const TURN_BLOCKS: usize = 16;

/// Lets the thread that commits the index rest between turns. It is off at first, and then reads no clock.
#[derive(Debug, Default)]
pub struct Pace {
    is_on: AtomicBool,
    steps: AtomicU64,
    turn_began: Mutex<Option<Instant>>,
}

impl Pace {
    pub fn set(&self, is_on: bool) {
        self.is_on.store(is_on, Relaxed);
    }

    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Number of calls of [`Self::rest`]: the work of all commits so far.
    pub(crate) fn steps(&self) -> u64 {
        self.steps.load(Relaxed)
    }

    /// Sleeps if the turn is over. Call it between small pieces of work, without a lock that readers need.
    pub fn rest(&self) {
        self.steps.fetch_add(1, Relaxed);
        if !self.is_on() {
            return;
        }
        let mut began = self.turn_began.lock().unwrap_or_else(PoisonError::into_inner);
        if began.get_or_insert_with(Instant::now).elapsed() >= TURN {
            std::thread::sleep(TURN_EVERY - TURN);
            *began = None;
        }
    }
}
