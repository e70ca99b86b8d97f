//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! The clocks of a process, for the drivers of cores.

mod alarm;

pub use alarm::Alarm;

use cairn_core::{Now, Steady};
use cairn_types::Timestamp;
use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Longest sleep. A wake-up further away is checked again after it.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// Returns the current time.
pub fn now() -> Now {
    // Through libc, where the tests of stored releases shift it.
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Now { steady: steady(), wall: Timestamp(wall.as_millis() as u64) }
}

fn steady() -> Steady {
    let time = clock_gettime(ClockId::Boottime);
    Steady(time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000)
}

/// Returns how long to sleep until `at`.
pub fn left(at: Steady) -> Duration {
    at.since(steady()).min(SLEEP_MAX)
}

/// Sleeps until a core's next wake-up, or forever without one. May return early, which cores accept.
///
/// For a loop that wakes up every few seconds or more often, an [`Alarm`] is cheaper.
pub async fn sleep_until(at: Option<Steady>) {
    match at {
        Some(at) => tokio::time::sleep(left(at)).await,
        None => std::future::pending().await,
    }
}
