//! Decides what is told to people and programs elsewhere, and when: soon, but once, and never many times an hour.
//!
//! Everything that another mgr has to know is in the monitors' [`NoticeMap`]. This keeps only since when something
//! has changed, so another mgr tells it some minutes later at worst, and never twice.

use super::{Failover, Overview};
use cairn_core::{Now, Steady};
use cairn_ha::VmName;
use cairn_mon_api::notices::{Address, EVENTS_MAX, Level, NoticeEvent};
use cairn_mon_api::{NoticeMap, notices::Target};
use cairn_types::{HealthCheck, HealthCode, Severity, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time for which an error has to last before it is told. Others that come with it are in the same notice.
pub const ERROR_LASTS: Duration = Duration::from_secs(10);
/// The same for a warning. A restart takes less.
pub const WARNING_LASTS: Duration = Duration::from_secs(60);
/// Time for which a problem has to stay away before it counts as resolved. One that comes back earlier is not told
/// again.
pub const CALM: Duration = Duration::from_secs(300);
/// Problems that are resolved wait for others that may be soon, but no longer than this.
pub const CALM_MAX: Duration = Duration::from_secs(900);
/// Longest pause between notices, however many there were.
pub const PAUSE_MAX_MS: u64 = 600_000;
/// Longest pause before another attempt to reach a target.
pub const RETRY_MAX_MS: u64 = 3_600_000;
/// Pause after the first notice within an hour. It doubles with each.
const PAUSE_MS: u64 = 30_000;
/// Pause after the first attempt that fails. It doubles with each.
const RETRY_MS: u64 = 15_000;
/// Failovers whose timeline is in a notice.
const TIMELINES_MAX: usize = 10;

/// Something to send to a target now. A message with the same number has the same events.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    pub target: String,
    /// Where it is.
    pub address: Address,
    /// The newest notice in it.
    pub id: u64,
    /// Earlier notices that the target will never get.
    pub lost: u32,
    /// The events with their notices and times, oldest first.
    pub events: Vec<(u64, Timestamp, NoticeEvent)>,
}

/// Since when a health check differs from what was told.
#[derive(Clone, Copy, Debug)]
struct Change {
    is_worse: bool,
    since: Steady,
}

/// The active mgr's memory for notices.
#[derive(Debug, Default)]
pub struct Notifier {
    changes: BTreeMap<HealthCode, Change>,
    /// Time since which there are failovers to tell.
    failovers_since: Option<Steady>,
}

impl Notifier {
    /// Returns the events of the next notice. Empty if there is nothing to tell now.
    pub fn next_notice(&mut self, now: Now, map: &NoticeMap, overview: &Overview) -> Vec<NoticeEvent> {
        if map.targets.is_empty() {
            *self = Notifier::default();
            return Vec::new();
        }
        let checks = &overview.status.health.checks;
        self.compare(now.steady, map, checks);
        let failovers = failovers(map, &overview.vms);
        self.failovers_since = self.failovers_since.or(Some(now.steady)).filter(|_| !failovers.is_empty());

        let has_lasted = |since: Steady, time| since + time <= now.steady;
        let is_news = |(code, change): (&HealthCode, &Change)| {
            let is_error = checks.get(code).is_some_and(|check| check.severity == Severity::Error);
            change.is_worse && has_lasted(change.since, if is_error { ERROR_LASTS } else { WARNING_LASTS })
        };
        let has_news = self.changes.iter().any(is_news)
            || self.failovers_since.is_some_and(|since| has_lasted(since, ERROR_LASTS));
        let better = || self.changes.values().filter(|change| !change.is_worse).map(|change| change.since);
        let is_calm = better().max().is_some_and(|youngest| has_lasted(youngest, CALM))
            || better().min().is_some_and(|oldest| has_lasted(oldest, CALM_MAX));
        if !(has_news || is_calm) || !may_send(now.wall, &map.recent) {
            return Vec::new();
        }
        let is_told =
            |change: &Change| if change.is_worse { has_news } else { has_lasted(change.since, CALM) };
        let told = self.changes.iter().filter(|(_, change)| is_told(change));
        let mut events: Vec<NoticeEvent> =
            told.map(|(code, _)| health_event(*code, checks.get(code))).collect();
        if has_news {
            events.extend(failovers);
        }
        events.truncate(EVENTS_MAX);
        events
    }

    /// Updates since when each check differs from what was told.
    fn compare(&mut self, now: Steady, map: &NoticeMap, checks: &BTreeMap<HealthCode, HealthCheck>) {
        let codes: BTreeSet<HealthCode> = map.told.keys().chain(checks.keys()).copied().collect();
        let before = std::mem::take(&mut self.changes);
        for code in codes {
            let (told, level) =
                (map.told.get(&code).copied(), checks.get(&code).map(|check| level(code, check)));
            if told != level {
                let is_worse = level > told;
                let known = before.get(&code).filter(|known| known.is_worse == is_worse);
                self.changes.insert(code, known.copied().unwrap_or(Change { is_worse, since: now }));
            }
        }
    }
}

/// How bad a failed check is. The numbers of objects and groups change all the time, and are no news.
fn level(code: HealthCode, check: &HealthCheck) -> Level {
    let is_counted = matches!(
        code,
        HealthCode::NodeDown
            | HealthCode::VmDown
            | HealthCode::MonDown
            | HealthCode::OsdDown
            | HealthCode::OsdHostDown
            | HealthCode::OsdFull
            | HealthCode::OsdSlowDisk
            | HealthCode::NetworkFault
            | HealthCode::RecentCrash
            | HealthCode::AuthExpires
    );
    Level { severity: check.severity, count: if is_counted { check.count } else { 1 } }
}

fn health_event(code: HealthCode, check: Option<&HealthCheck>) -> NoticeEvent {
    NoticeEvent::Health {
        code,
        level: check.map(|check| level(code, check)),
        summary: check.map(|check| check.summary.clone()).unwrap_or_default(),
        next_step: check.map(|check| check.next_step.clone()).unwrap_or_default(),
    }
}

/// The failovers that have not been told.
fn failovers(map: &NoticeMap, vms: &cairn_ha::State) -> Vec<NoticeEvent> {
    let is_new = |name: &VmName, vm: &cairn_ha::Vm, failover: &Failover| {
        let told = map.failovers.get(name);
        failover.ended >= map.since && told.is_none_or(|told| *told < vm.placement.incarnation)
    };
    let found = vms.vms.iter().filter_map(|(name, vm)| {
        Some((name, vm, Failover::of(vm).filter(|failover| is_new(name, vm, failover))?))
    });
    let event = |(n, (name, vm, failover)): (usize, (&VmName, &cairn_ha::Vm, Failover))| {
        let moments = vm.placement.timeline.iter().filter(|_| n < TIMELINES_MAX);
        NoticeEvent::Failover {
            vm: name.clone(),
            incarnation: vm.placement.incarnation,
            node: failover.node,
            took_ms: failover.took_ms,
            timeline: moments.map(|(at, what)| (*at, what.to_string())).collect(),
        }
    };
    found.enumerate().map(event).collect()
}

/// Doubles a pause for each time but the first.
fn pause_ms(first_ms: u64, times: u32, max_ms: u64) -> u64 {
    match times.checked_sub(1) {
        None => 0,
        Some(doubled) => (first_ms << doubled.min(20)).min(max_ms),
    }
}

/// Whether another notice may be sent. A clock that was set back delays nothing.
fn may_send(now: Timestamp, recent: &[Timestamp]) -> bool {
    let count = recent.iter().filter(|at| now.since_ms(**at) < 3_600_000).count() as u32;
    let pause_ms = pause_ms(PAUSE_MS, count, PAUSE_MAX_MS);
    recent.last().is_none_or(|last| now < *last || now.since_ms(*last) >= pause_ms)
}

/// Returns what has to be sent now.
pub fn messages(now: Timestamp, map: &NoticeMap) -> Vec<Message> {
    let is_due = |target: &Target| {
        target.failure.as_ref().is_none_or(|failure| {
            let pause_ms = pause_ms(RETRY_MS, failure.tries, RETRY_MAX_MS);
            now < failure.last || now.since_ms(failure.last) >= pause_ms
        })
    };
    let message = |(name, target): (&String, &Target)| {
        let waiting = || map.waiting(name);
        let events = waiting()
            .flat_map(|(id, notice)| notice.events.iter().map(move |event| (id, notice.at, event.clone())));
        Some(Message {
            target: name.clone(),
            address: target.address.clone(),
            id: waiting().last()?.0,
            lost: target.lost,
            events: events.collect(),
        })
    };
    map.targets.iter().filter(|(_, target)| is_due(target)).filter_map(message).collect()
}

#[cfg(test)]
mod tests;
