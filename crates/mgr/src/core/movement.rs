//! Progress and time left of data movement.

use cairn_core::Steady;
use cairn_types::Movement;
use std::collections::VecDeque;
use std::time::Duration;

/// Period over which the rate is averaged. It covers the pauses between the balancer's rounds.
const WINDOW: Duration = Duration::from_secs(60);
/// Time without a copy after which the time left is unknown.
const STALLED_AFTER: Duration = Duration::from_secs(30);
/// Time before its report in which a copy was made.
const REPORT_DELAY: Duration = Duration::from_secs(2);
/// Time with nothing left after which a movement has ended. PGs that peer report no work for a moment.
const ENDED_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Progress {
    total: u64,
    left: u64,
    /// Objects that all OSDs have copied. Their rates would not do: each is rounded down.
    copied: u64,
    /// `copied` at each digest with work left.
    samples: VecDeque<(Steady, u64)>,
}

impl Progress {
    pub(super) fn count(&mut self, objects: u64) {
        self.copied = self.copied.saturating_add(objects);
    }

    pub(super) fn add(&mut self, now: Steady, left: u64) {
        if self.left == 0 && self.samples.back().is_some_and(|(at, _)| now.since(*at) > ENDED_AFTER) {
            *self = Progress::default();
        }
        (self.total, self.left) = (self.total.max(left), left);
        if left > 0 {
            // A wait before the first copy, or a long one, says nothing about the speed afterwards.
            let idle_from = self.samples.iter().position(|(_, copied)| *copied == self.copied);
            let is_stalled =
                idle_from.is_some_and(|at| at == 0 || now.since(self.samples[at].0) >= STALLED_AFTER);
            let kept = if is_stalled { REPORT_DELAY } else { WINDOW };
            self.samples.retain(|(at, _)| now.since(*at) < kept);
            self.samples.push_back((now, self.copied));
        }
    }

    pub(super) fn movement(&self) -> Option<Movement> {
        let ((from, before), (to, after)) = self.samples.front().zip(self.samples.back())?;
        let ms_left =
            self.left.saturating_mul(to.since(*from).as_millis() as u64).checked_div(after - before);
        let seconds_left = ms_left.map(|ms| ms / 1_000);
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
        let mut at = |second: u64, left, copied| {
            progress.count(copied);
            progress.add(Steady(second * 1_000_000), left);
            progress.movement().map(|now| (now.objects_total, now.objects_left, now.seconds_left))
        };
        assert_eq!(at(0, 1000, 0), Some((1000, 1000, None)));
        assert_eq!(at(1, 0, 0), None);
        assert_eq!(at(2, 900, 20), Some((1000, 900, Some(90))));
        assert_eq!(at(70, 900, 0), Some((1000, 900, None)));
        assert_eq!(at(71, 0, 0), None);
        assert_eq!(at(80, 50, 5), Some((50, 50, None)));
        assert_eq!(at(81, 45, 5), Some((50, 45, Some(9))));
    }

    #[test]
    fn a_wait_does_not_lower_the_rate_and_a_slow_rate_counts() {
        let mut progress = Progress::default();
        // One object in two seconds, for ten seconds of each hundred.
        let times: Vec<_> = (0..200)
            .map(|second: u64| {
                progress.count(u64::from(second % 100 >= 90 && second.is_multiple_of(2)));
                progress.add(Steady(second * 1_000_000), 100);
                progress.movement().unwrap().seconds_left
            })
            .collect();
        assert_eq!([89, 98, 130, 198].map(|second| times[second]), [None, Some(200), None, Some(200)]);
    }
}
