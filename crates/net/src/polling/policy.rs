//! Decides when a thread polls instead of sleeping.

use std::time::{Duration, Instant};

/// Longest time for which the next request or answer is awaited by polling. KVM polls as long for an idle guest.
pub(super) const WINDOW: Duration = Duration::from_micros(200);
/// Events that must have followed each other within the window. One pause is forgiven after twice as many.
const STREAK_MIN: u32 = 16;
/// Time between two looks at the other threads of the machine.
const SAMPLE_EVERY: Duration = Duration::from_millis(1);
/// Time without polling after another thread had to wait for a processor.
const BACK_OFF: Duration = Duration::from_millis(50);
/// A sample that finds all processors taken adds two to the score, any other takes one off. So a single short thread of
/// the kernel does not end the polling.
const CROWDED_SCORE: u32 = 4;

#[derive(Debug)]
pub(super) struct Policy {
    heard_at: Instant,
    streak: u32,
    next_sample: Instant,
    crowded_score: u32,
}

impl Policy {
    pub(super) fn new(now: Instant) -> Policy {
        Policy { heard_at: now, streak: 0, next_sample: now, crowded_score: CROWDED_SCORE }
    }

    pub(super) fn heard(&mut self, now: Instant) {
        let is_close = now < self.heard_at + WINDOW;
        self.streak = if is_close { (self.streak + 1).min(2 * STREAK_MIN) } else { self.streak / 2 };
        self.heard_at = now;
    }

    /// The time until which to poll, if at all. `is_crowded` tells whether a thread waits for a processor.
    pub(super) fn poll_until(&mut self, now: Instant, is_crowded: impl FnOnce() -> bool) -> Option<Instant> {
        let until = self.heard_at + WINDOW;
        if self.streak < STREAK_MIN || now >= until {
            return None;
        }
        if now >= self.next_sample {
            let score =
                if is_crowded() { self.crowded_score + 2 } else { self.crowded_score.saturating_sub(1) };
            self.crowded_score = score.min(CROWDED_SCORE);
            self.next_sample = now + if score < CROWDED_SCORE { SAMPLE_EVERY } else { BACK_OFF };
        }
        (self.crowded_score < CROWDED_SCORE).then_some(until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of 10,000 events with these gaps, the number after which the thread polls.
    fn polls(gap_us: impl Fn(u64) -> u64, is_crowded: impl Fn(u64) -> bool) -> usize {
        let mut now = Instant::now();
        let mut policy = Policy::new(now);
        let polls_after = |event: &u64| {
            now += Duration::from_micros(gap_us(*event));
            policy.heard(now);
            assert_eq!(policy.poll_until(now + WINDOW, || false), None);
            policy.poll_until(now, || is_crowded(*event)).is_some()
        };
        (0..10_000).filter(polls_after).count()
    }

    #[test]
    fn only_requests_that_follow_each_other_closely_are_awaited() {
        assert_eq!(polls(|_| 50, |_| false), 9_985);
        assert_eq!(polls(|_| 300, |_| false), 0);
        assert_eq!(polls(|event| if event % 6 == 0 { 500_000 } else { 10 }, |_| false), 0, "short bursts");
        assert!(polls(|event| if event % 50 == 49 { 1_000 } else { 50 }, |_| false) > 9_900, "rare pauses");
    }

    #[test]
    fn a_thread_that_waits_for_a_processor_ends_the_polling() {
        assert_eq!(polls(|_| 50, |_| true), 0);
        assert!((5_000..5_040).contains(&polls(|_| 50, |event| event >= 5_015)), "within two milliseconds");
        assert!(polls(|_| 50, |event| (100..120).contains(&(event % 200))) > 9_900, "now and then");
    }
}
