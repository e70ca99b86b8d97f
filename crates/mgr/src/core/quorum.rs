//! Decides when a mgr reports that the monitors have no quorum, and that it is back.
//!
//! Without a quorum there is no active mgr, and nobody can agree on a sender. So each mgr keeps a copy of the targets,
//! and reports by itself.

use super::notices::Message;
use cairn_core::{Now, Steady};
use cairn_mon_api::notices::{Address, NoticeEvent, QuorumEvent};
use cairn_types::{EntityName, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Silence of the monitors that is reported. An election takes much less.
const LOST_AFTER: Duration = Duration::from_secs(30);
/// Time for which they must answer again.
const BACK_AFTER: Duration = Duration::from_secs(10);
/// Time between the turns of mgrs, and between two losses that one of them reports.
const PAUSE: Duration = Duration::from_secs(600);
/// First and longest pause before another attempt to reach a target.
const RETRY: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(300));
/// Attempts to report a return. They take about an hour.
const BACK_TRIES_MAX: u32 = 16;

/// What outlasts a restart of the mgr.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Kept {
    pub targets: BTreeMap<String, Address>,
    /// The result of [`turn`].
    pub turn: u32,
    /// The newest report, and its time.
    report: Option<(Timestamp, QuorumEvent)>,
    /// Targets that do not have it yet.
    waiting: BTreeSet<String>,
}

/// Pauses that a mgr waits before it reports. Those beside a monitor and one other do not wait. So a large cluster sends
/// few messages at once, and yet any survivor sends one.
pub fn turn(own: &str, mgrs: &BTreeSet<&str>, monitors: &BTreeSet<&str>) -> u32 {
    if monitors.contains(own) {
        0
    } else {
        mgrs.difference(monitors).filter(|mgr| **mgr < own).count() as u32
    }
}

/// One mgr's view of the quorum.
#[derive(Debug)]
pub struct QuorumWatch {
    /// To be stored before messages are sent.
    pub kept: Kept,
    mgr: EntityName,
    /// Whether the monitors answer, and since when that is so.
    seen: Option<(bool, Now)>,
    next_loss: Steady,
    next_try: Steady,
    tries: u32,
}

impl QuorumWatch {
    /// Continues from what was stored.
    pub fn new(mgr: EntityName, kept: Kept) -> Self {
        QuorumWatch { kept, mgr, seen: None, next_loss: Steady(0), next_try: Steady(0), tries: 0 }
    }

    /// Takes the outcome of a query to the monitors, and returns what has to be sent.
    pub fn observe(&mut self, now: Now, is_answered: bool) -> Vec<Message> {
        let since = self.seen.filter(|(was, _)| *was == is_answered).map_or(now, |(_, since)| since);
        self.seen = Some((is_answered, since));
        let lasted = now.steady.since(since.steady);
        let is_overdue = lasted >= LOST_AFTER + PAUSE * self.kept.turn && now.steady >= self.next_loss;
        match self.kept.report.clone().filter(|(_, event)| event.is_lost) {
            Some((_, loss)) if is_answered && lasted >= BACK_AFTER => {
                self.report(now, QuorumEvent { is_lost: false, ..loss });
            }
            None if !is_answered && is_overdue && !self.kept.targets.is_empty() => {
                self.next_loss = now.steady + PAUSE;
                self.report(now, QuorumEvent { mgr: self.mgr.clone(), lost_at: since.wall, is_lost: true });
            }
            _ => {}
        }
        self.due(now.steady)
    }

    /// A target has the newest report.
    pub fn sent(&mut self, target: &str) {
        self.kept.waiting.remove(target);
    }

    fn report(&mut self, now: Now, event: QuorumEvent) {
        self.kept.report = Some((now.wall, event));
        self.kept.waiting = self.kept.targets.keys().cloned().collect();
        (self.tries, self.next_try) = (0, now.steady);
    }

    fn due(&mut self, now: Steady) -> Vec<Message> {
        let Kept { targets, report, waiting, .. } = &mut self.kept;
        let Some((at, event)) = report.as_ref().filter(|_| now >= self.next_try) else { return Vec::new() };
        waiting.retain(|name| targets.contains_key(name) && (event.is_lost || self.tries < BACK_TRIES_MAX));
        self.next_try = now + (RETRY.0 * (1 << self.tries.min(10))).min(RETRY.1);
        self.tries = self.tries.saturating_add(1);
        // Only the monitors number notices. No number of theirs is as large as a time.
        let message = |name: &String| Message {
            target: name.clone(),
            address: targets[name].clone(),
            id: at.0,
            lost: 0,
            events: vec![(at.0, *at, NoticeEvent::Quorum(event.clone()))],
        };
        waiting.iter().map(message).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_mon_api::notices::Secret;
    use std::ops::Range;

    fn watch(turn: u32) -> QuorumWatch {
        let address = Address::Webhook { url: Secret("https://ops".to_owned()), token: None, payload: None };
        let targets = ["broken", "ops"].map(|name| (name.to_owned(), address.clone())).into();
        QuorumWatch::new("mgr.a".parse().unwrap(), Kept { targets, turn, ..Kept::default() })
    }

    /// Returns the seconds at which `target` is tried, and whether with a loss. Only `ops` accepts messages.
    fn run(
        watch: &mut QuorumWatch,
        seconds: Range<u64>,
        answers: fn(u64) -> bool,
        target: &str,
    ) -> Vec<(u64, bool)> {
        let mut tried = Vec::new();
        for second in seconds {
            let now = Now { steady: Steady(second * 1_000_000), wall: Timestamp(second * 1_000) };
            for message in watch.observe(now, answers(second)) {
                let NoticeEvent::Quorum(event) = &message.events[0].2 else { panic!("{message:?}") };
                tried.extend((message.target == target).then_some((second, event.is_lost)));
                watch.sent("ops");
            }
        }
        tried
    }

    #[test]
    fn a_loss_and_a_return_are_reported_once_across_restarts() {
        let mut watch = watch(0);
        let mut reports = Vec::new();
        for start in (0..1_000).step_by(100) {
            reports.extend(run(&mut watch, start..start + 100, |second| !(90..500).contains(&second), "ops"));
            let stored = serde_json::to_string(&watch.kept).unwrap();
            watch = QuorumWatch::new(watch.mgr, serde_json::from_str(&stored).unwrap());
        }
        assert_eq!(reports, [(130, true), (510, false)]);
    }

    #[test]
    fn elections_are_not_reported_and_flapping_seldom() {
        assert_eq!(run(&mut watch(0), 0..3_600, |second| second % 25 == 0, "ops"), []);
        assert_eq!(run(&mut watch(0), 0..3_600, |second| second % 60 > 40, "ops").len(), 12);
    }

    #[test]
    fn a_loss_is_retried_for_as_long_as_it_lasts() {
        let mut watch = watch(0);
        let tries = run(&mut watch, 0..9_000, |_| false, "broken");
        assert_eq!(tries[..3], [(30, true), (45, true), (75, true)]);
        assert!(tries.last().unwrap().0 >= 8_700);
        assert_eq!(run(&mut watch, 9_000..20_000, |_| true, "broken").len(), 16);
    }

    #[test]
    fn the_mgrs_of_a_large_cluster_take_turns() {
        let mgrs = ["a", "b", "c", "d", "e", "f"];
        assert_eq!(mgrs.map(|own| turn(own, &mgrs.into(), &["a", "c", "f"].into())), [0, 0, 0, 1, 2, 0]);
        assert_eq!(run(&mut watch(2), 0..2_000, |_| false, "ops"), [(1_230, true)]);
        assert_eq!(run(&mut watch(2), 0..2_000, |second| second > 900, "ops"), []);
    }
}
