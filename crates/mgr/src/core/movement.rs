//! Progress and time left of data movement.

use cairn_core::Steady;
use cairn_types::Movement;
use std::collections::VecDeque;
use std::time::Duration;

/// Period over which the rate is averaged. It covers the pauses between the balancer's rounds.
const WINDOW: Duration = Duration::from_secs(60);
/// Time with nothing left after which a movement has ended. PGs that peer report no work for a moment.
const ENDED_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Progress {
    total: u64,
    left: u64,
    /// Objects per second, for each digest with work left.
    rates: VecDeque<(Steady, u64)>,
}

impl Progress {
    pub(super) fn add(&mut self, now: Steady, left: u64, objects_per_s: u64) {
        if self.left == 0 && self.rates.back().is_some_and(|(at, _)| now.since(*at) > ENDED_AFTER) {
            *self = Progress::default();
        }
        (self.total, self.left) = (self.total.max(left), left);
        if left > 0 {
            self.rates.retain(|(at, _)| now.since(*at) < WINDOW);
            self.rates.push_back((now, objects_per_s));
        }
    }

    pub(super) fn movement(&self) -> Option<Movement> {
        let sum = cairn_types::saturating_sum(self.rates.iter().map(|(_, rate)| *rate));
        let seconds_left = self.left.saturating_mul(self.rates.len() as u64).checked_div(sum);
        (self.left > 0).then_some(Movement {
            objects_total: self.total,
            objects_left: self.left,
            seconds_left,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_survives_peering_and_has_no_time_when_stalled() {
        let mut progress = Progress::default();
        let mut at = |second: u64, left, rate| {
            progress.add(Steady(second * 1_000_000), left, rate);
            progress.movement().map(|now| (now.objects_total, now.objects_left, now.seconds_left))
        };
        assert_eq!(at(0, 1000, 0), Some((1000, 1000, None)));
        assert_eq!(at(1, 0, 0), None);
        assert_eq!(at(2, 900, 20), Some((1000, 900, Some(90))));
        assert_eq!(at(70, 900, 0), Some((1000, 900, None)));
        assert_eq!(at(71, 0, 0), None);
        assert_eq!(at(80, 50, 5), Some((50, 50, Some(10))));
    }
}
