//! Spaces the requests of a disk.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout_at};

/// A disk that was idle may catch up on this much time. That also makes up for late timers.
const BURST: Duration = Duration::from_millis(100);

/// Limits for reads and writes together. 0 is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Limits {
    /// Operations per second.
    pub iops: u64,
    /// Bytes per second.
    pub bytes_per_s: u64,
}

impl Limits {
    /// When the request after this one may begin. This one was `due`, and begins `now`.
    pub(super) fn next_due(self, due: Instant, now: Instant, bytes: u64) -> Instant {
        let nanos = |count: u64, per_s| count.saturating_mul(1_000_000_000).checked_div(per_s).unwrap_or(0);
        let cost = Duration::from_nanos(nanos(1, self.iops).max(nanos(bytes, self.bytes_per_s)));
        due.clamp(now.checked_sub(BURST).unwrap_or(now), now) + cost
    }
}

pub struct Throttle {
    is_limited: AtomicBool,
    limits: watch::Sender<Limits>,
    /// Its lock is fair, so requests begin in their order.
    due: Mutex<Instant>,
}

impl Throttle {
    pub fn new() -> Self {
        Throttle { is_limited: false.into(), limits: watch::Sender::default(), due: Instant::now().into() }
    }

    pub fn set(&self, limits: Limits) {
        self.is_limited.store(limits != Limits::default(), Ordering::Relaxed);
        self.limits.send_if_modified(|known| std::mem::replace(known, limits) != limits);
    }

    pub async fn admit(&self, bytes: u64) {
        if !self.is_limited.load(Ordering::Relaxed) {
            return;
        }
        let mut due = self.due.lock().await;
        if *due > Instant::now() {
            // New limits do not wait for what the old ones have planned.
            let _ = timeout_at(*due, self.limits.subscribe().changed()).await;
        }
        *due = self.limits.borrow().next_due(*due, Instant::now(), bytes);
    }
}
