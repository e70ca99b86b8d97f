//! Decides when a thread polls instead of sleeping.

use std::time::{Duration, Instant};

/// Longest time for which the next request or answer is awaited by polling. KVM polls as long for an idle guest.
pub(super) const WINDOW: Duration = Duration::from_micros(200);
/// Longest gap that counts as close if the thread has slept in it. On a virtual machine, the wake-ups that polling saves
/// can alone exceed the window.
const WINDOW_ASLEEP: Duration = Duration::from_micros(400);
/// Events that must have followed each other within the window. One pause is forgiven after twice as many.
const STREAK_MIN: u32 = 16;
/// Longest pause between requests whose results are still awaited by polling. The OSDs of a machine share a guest's
/// requests, so each has longer pauses than the guest.
const PAUSE_MAX: Duration = Duration::from_millis(2);
/// Time between two looks at the other threads of the machine.
const SAMPLE_EVERY: Duration = Duration::from_millis(1);
/// Time without polling after another thread had to wait for a processor.
const BACK_OFF: Duration = Duration::from_millis(50);
/// A sample that finds all processors taken adds two to the score, any other takes one off. So a single short thread of
/// the kernel does not end the polling.
const CROWDED_SCORE: u32 = 4;
/// Idle processors from which a woken guest surely gets one. The other may be that of an OSD that has just slept.
const SPARE_PROCESSORS: isize = 2;

#[derive(Debug)]
pub(super) struct Policy {
    heard_at: Instant,
    streak: u32,
    /// Whether the next event is a result, and the streak of results that have come within the window.
    expects_result: bool,
    prompt_results: u32,
    next_sample: Instant,
    crowded_score: u32,
    has_spare_processors: bool,
    /// Whether the thread has polled since the last event.
    has_polled: bool,
    /// Whether another thread needs this one's processor until the next event.
    has_handed_over: bool,
}

impl Policy {
    pub(super) fn new(now: Instant) -> Policy {
        Policy {
            heard_at: now,
            streak: 0,
            expects_result: false,
            prompt_results: 0,
            next_sample: now,
            crowded_score: CROWDED_SCORE,
            has_spare_processors: false,
            has_polled: false,
            has_handed_over: false,
        }
    }

    pub(super) fn heard(&mut self, now: Instant) {
        let gap = now.saturating_duration_since(std::mem::replace(&mut self.heard_at, now));
        let window = if std::mem::take(&mut self.has_polled) { WINDOW } else { WINDOW_ASLEEP };
        let extended = |streak: u32| if gap < window { (streak + 1).min(2 * STREAK_MIN) } else { streak / 2 };
        (self.streak, self.has_handed_over) = (extended(self.streak), false);
        if std::mem::take(&mut self.expects_result) || gap > PAUSE_MAX {
            self.prompt_results = extended(self.prompt_results);
        }
    }

    pub(super) fn expect_result(&mut self) {
        self.expects_result = true;
    }

    pub(super) fn hand_over(&mut self) {
        self.has_handed_over = !self.has_spare_processors;
        self.has_polled &= self.has_spare_processors;
    }

    /// The time until which to poll, if at all. `idle` counts idle processors, and is negative if threads wait for one.
    pub(super) fn poll_until(&mut self, now: Instant, idle: impl FnOnce() -> isize) -> Option<Instant> {
        let until = self.heard_at + WINDOW;
        let is_likely =
            self.streak >= STREAK_MIN || (self.expects_result && self.prompt_results >= STREAK_MIN);
        if !is_likely || self.has_handed_over || now >= until {
            return None;
        }
        if now >= self.next_sample {
            let idle = idle();
            self.has_spare_processors = idle >= SPARE_PROCESSORS;
            let score = if idle < 0 { self.crowded_score + 2 } else { self.crowded_score.saturating_sub(1) };
            self.crowded_score = score.min(CROWDED_SCORE);
            self.next_sample = now + if score < CROWDED_SCORE { SAMPLE_EVERY } else { BACK_OFF };
        }
        self.has_polled = self.crowded_score < CROWDED_SCORE;
        self.has_polled.then_some(until)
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
            assert_eq!(policy.poll_until(now + WINDOW, || 0), None);
            policy.poll_until(now, || -isize::from(is_crowded(*event))).is_some()
        };
        (0..10_000).filter(polls_after).count()
    }

    #[test]
    fn only_requests_that_follow_each_other_closely_are_awaited() {
        assert_eq!(polls(|_| 50, |_| false), 9_985);
        assert_eq!(polls(|_| 300, |_| false), 1_110, "one try in nine");
        assert_eq!(polls(|_| 450, |_| false), 0);
        assert_eq!(polls(|event| if event % 6 == 0 { 500_000 } else { 10 }, |_| false), 0, "short bursts");
        assert!(polls(|event| if event % 50 == 49 { 1_000 } else { 50 }, |_| false) > 9_900, "rare pauses");
    }

    /// Of 1,000 requests, the numbers after which the thread polls for the result, and then for the next request.
    fn polls_with_results(pause_us: u64, result_us: u64) -> (usize, usize) {
        let mut now = Instant::now();
        let (mut policy, mut polls) = (Policy::new(now), (0, 0));
        for _ in 0..1_000 {
            now += Duration::from_micros(pause_us);
            policy.heard(now);
            policy.expect_result();
            polls.0 += usize::from(policy.poll_until(now, || 0).is_some());
            now += Duration::from_micros(result_us);
            policy.heard(now);
            polls.1 += usize::from(policy.poll_until(now, || 0).is_some());
        }
        polls
    }

    #[test]
    fn between_longer_pauses_only_the_results_of_a_fast_disk_are_awaited() {
        assert_eq!(polls_with_results(600, 80), (984, 0));
        assert_eq!(polls_with_results(600, 450), (0, 0));
        assert_eq!(polls_with_results(5_000, 80), (0, 0));
    }

    #[test]
    fn a_woken_guest_gets_the_processor_unless_others_are_idle() {
        let polls_beside_guest = |idle: isize| {
            let mut now = Instant::now();
            let mut policy = Policy::new(now);
            let polls = |event: &u32| {
                now += Duration::from_micros(50);
                policy.heard(now);
                assert!(policy.poll_until(now, || idle).is_some() || *event < STREAK_MIN);
                policy.hand_over();
                policy.poll_until(now, || idle).is_some()
            };
            (0..10_000).filter(polls).count()
        };
        assert_eq!([0, 1, 2].map(polls_beside_guest), [0, 0, 9_985]);
    }

    #[test]
    fn a_thread_that_waits_for_a_processor_ends_the_polling() {
        assert_eq!(polls(|_| 50, |_| true), 0);
        assert!((5_000..5_040).contains(&polls(|_| 50, |event| event >= 5_015)), "within two milliseconds");
        assert!(polls(|_| 50, |event| (100..120).contains(&(event % 200))) > 9_900, "now and then");
    }
}
