//! The clocks of a process, for the drivers of cores.

mod alarm;

pub use alarm::Alarm;

use cairn_core::{Now, Steady};
use cairn_types::Timestamp;
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// Longest sleep. A wake-up further away is checked again after it.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// Returns the current time.
pub fn now() -> Now {
    Now { steady: steady(), wall: wall() }
}

/// Through libc, where the tests of stored releases shift it. `SystemTime` takes three times the instructions.
fn wall() -> Timestamp {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writes. With that and this clock, the call cannot fail.
    unsafe { libc::clock_gettime(libc::CLOCK_REALTIME, &mut time) };
    Timestamp(
        u64::try_from(time.tv_sec).map_or(0, |seconds| seconds * 1_000 + time.tv_nsec as u64 / 1_000_000),
    )
}

/// The half of [`now`] that never goes back.
#[inline]
pub fn steady() -> Steady {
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
