//! The time, as cores see it.

use cairn_types::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::{Add, AddAssign};
use std::time::Duration;

/// Longest time between two rounds of [`Steady::next_round`]: the interval of heartbeats and keep-alives.
const ROUND: Duration = Duration::from_millis(500);

/// Time on the steady clock of one process, in microseconds since an arbitrary start.
///
/// All timers use it. It also counts while the machine is suspended. Times of two processes, or from before and
/// after a restart, must not be compared: messages carry durations.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Steady(pub u64);

impl Steady {
    /// Returns the time since `earlier`; zero if `earlier` is later.
    #[must_use]
    #[inline]
    pub fn since(self, earlier: Steady) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }

    /// Returns the whole milliseconds since `earlier`; zero if `earlier` is later.
    #[must_use]
    pub fn ms_since(self, earlier: Steady) -> u64 {
        self.0.saturating_sub(earlier.0) / 1_000
    }

    /// Returns the time `ms` milliseconds later, at most the end of time.
    #[must_use]
    #[inline]
    pub fn plus_ms(self, ms: u64) -> Steady {
        Steady(self.0.saturating_add(ms.saturating_mul(1_000)))
    }

    /// Returns when work that repeats is due next: after `interval` at the latest.
    ///
    /// To wake up costs an idle process more than its work. So the processes of a machine work together, at multiples
    /// of half a second or of a shorter interval. A round that begins late does not delay the following ones. An
    /// interval of more than half a second is rounded down to a multiple of that.
    #[must_use]
    pub fn next_round(self, interval: Duration) -> Steady {
        let step_us = (interval.min(ROUND).as_micros() as u64).max(1);
        Steady((self + interval).0 / step_us * step_us)
    }

    /// As [`Self::next_round`], for an interval in milliseconds.
    #[must_use]
    pub fn next_round_ms(self, interval_ms: u64) -> Steady {
        self.next_round(Duration::from_millis(interval_ms))
    }
}

impl Add<Duration> for Steady {
    type Output = Steady;

    /// The result is at most the end of time, also for a duration that a peer has chosen.
    fn add(self, length: Duration) -> Steady {
        let us = u64::try_from(length.as_micros()).unwrap_or(u64::MAX);
        Steady(self.0.saturating_add(us))
    }
}

impl AddAssign<Duration> for Steady {
    fn add_assign(&mut self, length: Duration) {
        *self = *self + length;
    }
}

impl fmt::Display for Steady {
    /// Writes seconds with six decimals.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>4}.{:06}", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

/// The time at which an event is handled, on both clocks of the process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// For timers and all decisions.
    pub steady: Steady,
    /// For what is stored or shown to people. It may jump in both directions.
    pub wall: Timestamp,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_stays_within_bounds() {
        let (early, late) = (Steady(5), Steady(1_005));
        assert_eq!((late.since(early), late.ms_since(early)), (Duration::from_millis(1), 1));
        assert_eq!(early.since(late), Duration::ZERO);
        assert_eq!(early + Duration::from_millis(1), late);
        assert_eq!((late + Duration::MAX, late.plus_ms(u64::MAX)), (Steady(u64::MAX), Steady(u64::MAX)));
        assert_eq!(Steady(61_000_042).to_string(), "  61.000042");
    }

    #[test]
    fn rounds_come_into_step_and_are_never_late() {
        for interval_ms in [125, 500, 2_000, 10_000] {
            for begun in (0..3_000_000).step_by(7_919).map(Steady) {
                let first = begun.next_round_ms(interval_ms);
                assert!(begun < first && first <= begun.plus_ms(interval_ms), "{begun}, {interval_ms} ms");
                assert_eq!(first.0 % (interval_ms.min(500) * 1_000), 0);
                assert_eq!(first.plus_ms(40).next_round_ms(interval_ms), first.plus_ms(interval_ms));
            }
        }
    }
}
