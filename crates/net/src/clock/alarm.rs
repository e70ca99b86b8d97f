//! A timer of the kernel for loops that sleep all day.
//!
//! A timer of tokio wakes its thread twice if it is more than 64 ms away, since it has to move to a finer wheel first.
//! It also rounds to milliseconds since the start of its runtime, so that no two threads wake up together.

use crate::clock::steady;
use cairn_core::Steady;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Shortest time between two rings, milliseconds. A core that is always due must not take a whole processor.
const PAUSE_MIN_MS: u64 = 1;

/// Wakes one task at times of the steady clock. It takes a file descriptor, and belongs to the runtime on which it
/// first sleeps.
#[derive(Debug, Default)]
pub struct Alarm {
    timer: Option<AsyncFd<OwnedFd>>,
    set_to: Option<Steady>,
    rang_at: Steady,
}

impl Alarm {
    /// Sleeps until a core's next wake-up, or forever without one. May return early, which cores accept.
    ///
    /// The future may be dropped, and made again at no cost for the same time.
    pub async fn sleep_until(&mut self, at: Option<Steady>) {
        let Some(at) = at else { return std::future::pending().await };
        let at = at.max(self.rang_at.plus_ms(PAUSE_MIN_MS));
        if self.ring_at(at).await.is_err() {
            // The process may be out of file descriptors.
            crate::clock::sleep_until(Some(at)).await;
        }
        self.rang_at = steady();
    }

    /// Sleeps until the next round of work that repeats; see [`Steady::next_round`].
    pub async fn sleep_until_round(&mut self, interval: Duration) {
        self.sleep_until(Some(steady().next_round(interval))).await;
    }

    async fn ring_at(&mut self, at: Steady) -> io::Result<()> {
        let timer = match &mut self.timer {
            Some(timer) => timer,
            none => {
                let timer =
                    timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
                // SAFETY: `timer` owns its descriptor, and nothing closes or replaces it while it is registered.
                none.insert(unsafe { AsyncFd::register_with_interest(timer, Interest::READABLE) }?)
            }
        };
        if self.set_to != Some(at) {
            let it_value = Timespec::try_from(Duration::from_micros(at.0)).map_err(io::Error::other)?;
            let once = Itimerspec { it_interval: Timespec::default(), it_value };
            timerfd_settime(timer.get_ref(), TimerfdTimerFlags::ABSTIME, &once)?;
            self.set_to = Some(at);
        }
        loop {
            // The descriptor is never read: each expiry is a new edge. It may be that of an earlier setting.
            timer.readable().await?.clear_ready();
            if steady() >= at {
                self.set_to = None;
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{sleep, timeout};

    /// Time after which a test takes an alarm for silent.
    const PATIENCE: Duration = Duration::from_secs(20);

    async fn rings_at(alarm: &mut Alarm, at: Steady) {
        timeout(PATIENCE, alarm.sleep_until(Some(at))).await.expect("it rings");
        assert!(steady() >= at);
    }

    /// Sets an alarm, and stops waiting for it at once.
    async fn abandon(alarm: &mut Alarm, at: Steady) {
        tokio::select! {
            biased;
            () = alarm.sleep_until(Some(at)) => {}
            () = std::future::ready(()) => {}
        }
    }

    #[tokio::test]
    async fn it_rings_for_past_and_future_times_again_and_again() {
        let mut alarm = Alarm::default();
        let begun = steady();
        for _ in 0..20 {
            rings_at(&mut alarm, Steady(0)).await;
        }
        assert!(steady().ms_since(begun) >= 19 * PAUSE_MIN_MS, "no pause between rings");
        rings_at(&mut alarm, steady().plus_ms(30)).await;
    }

    #[tokio::test]
    async fn a_ring_that_nobody_heard_counts_for_its_own_time_only() {
        let mut alarm = Alarm::default();
        for later_ms in [0, 200] {
            let at = steady().plus_ms(5);
            abandon(&mut alarm, at).await;
            sleep(Duration::from_millis(20)).await;
            rings_at(&mut alarm, at.plus_ms(later_ms)).await;
        }
        abandon(&mut alarm, Steady(u64::MAX)).await;
        rings_at(&mut alarm, steady().plus_ms(5)).await;
    }
}
