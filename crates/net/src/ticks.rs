//! Times at which connections send keep-alives and check for silence.
//!
//! To wake up costs an idle process more than the keep-alive itself. So the connections of a machine tick together,
//! at multiples of the interval by its monotonic clock.

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;
use tokio::time::Instant;

/// Connections of an endpoint that tick together. The next ones tick a little later, so that thousands do not hold up
/// other work at once.
const TOGETHER: usize = 64;
/// Number of times within an interval at which connections tick.
const PHASES: u32 = 16;

/// The ticks of one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticks {
    interval: Duration,
    phase: Duration,
}

impl Ticks {
    /// Ticks for a new connection of an endpoint that has `others`.
    pub(crate) fn new(interval: Duration, others: usize) -> Self {
        let phase = (others / TOGETHER % PHASES as usize) as u32;
        Ticks { interval, phase: interval / PHASES * phase }
    }

    /// Time of the tick after one that happens now.
    pub(crate) fn next(self) -> Instant {
        let clock = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
        Instant::now() + self.pause(clock)
    }

    /// Peers are found dead by counting ticks, so a pause is never shorter than the interval by more than a timer
    /// is usually late. A connection that is out of step gets there with pauses that are a tenth longer.
    fn pause(self, clock: Duration) -> Duration {
        let shortest = self.interval - self.interval / 100;
        let beyond_ns = (clock + shortest + self.phase).as_nanos() % self.interval.as_nanos().max(1);
        let until_step = self.interval - Duration::from_nanos(beyond_ns as u64);
        (shortest + until_step).min(self.interval + self.interval / 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(500);

    /// Time of a connection's tick within the interval, after a while. Each timer is a millisecond late.
    fn settled(ticks: Ticks, begun_ms: u64) -> u128 {
        let mut clock = Duration::from_millis(begun_ms);
        for _ in 0..12 {
            let pause = ticks.pause(clock);
            assert!((495..=550).contains(&pause.as_millis()), "{pause:?}");
            clock += pause + Duration::from_millis(1);
        }
        clock.as_micros() % INTERVAL.as_micros()
    }

    #[test]
    fn connections_come_into_step_and_many_spread_out() {
        for begun_ms in 0..1_000 {
            assert_eq!(settled(Ticks::new(INTERVAL, 3), begun_ms), 1_000, "begun at {begun_ms} ms");
        }
        let times: std::collections::BTreeSet<_> =
            (0..5_000).map(|n| settled(Ticks::new(INTERVAL, n), 0)).collect();
        assert_eq!(times.len(), PHASES as usize);
    }
}
