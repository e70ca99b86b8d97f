//! Failure reports. They determine when an OSD is marked down because of what other OSDs observe.
//!
//! A refused connection counts immediately, silence only after the grace period, or after two fifths of it if
//! not even the system of the target's machine answers. A report names the
//! incarnation it refers to (`up_from`), so that a report about an earlier incarnation cannot affect the
//! current one. Reporters are counted by host. [`REPORTER_HOSTS`] hosts are needed, or one if only one host
//! besides the target's has an OSD up. When two rooms lose each other, each accuses the other: for a while, the
//! winner's OSDs are only marked down if one of their own room agrees.

use super::crush::Topology;
use super::limits::MAX_REPORTERS;
use super::timing::{REPORT_LIFETIME_MS, REPORTER_HOSTS};
use cairn_mon_api::timing::{HEARTBEAT_GRACE_MS, UNANSWERED_MS};
use cairn_mon_api::{Evidence, FailureReport};
use cairn_types::{Epoch, OsdFlag, OsdId, OsdInfo, OsdMap, Room, SharedMap};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// Reporters that the log names.
const REPORTERS_NAMED: usize = 4;

/// The result of checking the reports about an OSD.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The OSD must be marked down.
    Dead,
    /// More hosts must report the OSD.
    Waiting {
        /// Number of hosts that report it.
        hosts: usize,
        /// Number of hosts required.
        needed: usize,
    },
    /// The report does not count: it refers to another incarnation, comes from an OSD that is down, or the
    /// silence was too short.
    Ignored,
    /// Enough hosts report the OSD, but the flag `nodown` or the minimum ratio of OSDs that are up prevents
    /// marking it down.
    Held,
}

/// Locations of the OSDs and number of OSDs up on each host. Updated with each map, because every report
/// needs them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Hosts {
    pub topology: Topology,
    crush_version: Option<u32>,
    /// Number of OSDs that are up, for each host with at least one.
    up: BTreeMap<String, u32>,
}

impl Hosts {
    /// Updates the data for a changed map. `before` holds the OSDs of the previous one.
    pub fn observe(&mut self, before: &SharedMap<OsdId, OsdInfo>, map: &OsdMap) {
        if self.crush_version != Some(map.crush.version) {
            self.topology = Topology::of(&map.crush);
            self.crush_version = Some(map.crush.version);
            self.up.clear();
            map.osds.iter().filter(|(_, info)| info.up).for_each(|(osd, _)| self.add(*osd));
            return;
        }
        for (&osd, old, new) in before.changes(&map.osds) {
            match (old.is_some_and(|info| info.up), new.is_some_and(|info| info.up)) {
                (false, true) => self.add(osd),
                (true, false) => self.remove(osd),
                _ => {}
            }
        }
    }

    fn add(&mut self, osd: OsdId) {
        *self.up.entry(self.topology.host(osd).into_owned()).or_default() += 1;
    }

    fn remove(&mut self, osd: OsdId) {
        let host = self.topology.host(osd);
        if let Some(up) = self.up.get_mut(&*host) {
            *up -= 1;
            if *up == 0 {
                self.up.remove(&*host);
            }
        }
    }

    /// Number of hosts that must report an OSD: [`REPORTER_HOSTS`], or fewer if not enough other hosts have
    /// an OSD up, but at least one.
    pub fn needed(&self, target: OsdId) -> usize {
        let own = self.up.contains_key(&*self.topology.host(target));
        (self.up.len() - usize::from(own)).clamp(1, REPORTER_HOSTS)
    }
}

/// The data that reports are checked against.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules<'a> {
    pub map: &'a OsdMap,
    pub hosts: &'a Hosts,
    pub grace_ms: u64,
    /// The silence that counts: `grace_ms`, or more in an overloaded cluster.
    pub silence_ms: u64,
    /// Whether the minimum ratio of OSDs that are up allows marking another one down.
    pub may_lose_one: bool,
    /// The room that goes on if the two lose each other.
    pub winner: Option<&'a Room>,
}

impl Rules<'_> {
    /// Time after which a machine whose system acknowledges nothing counts as silent.
    fn unanswered_ms(self) -> u64 {
        self.grace_ms * UNANSWERED_MS / HEARTBEAT_GRACE_MS
    }

    /// Returns the verdict for an OSD with sufficient evidence against it.
    fn dead(self) -> Verdict {
        let is_held = self.map.flags.has(OsdFlag::NoDown) || !self.may_lose_one;
        if is_held { Verdict::Held } else { Verdict::Dead }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Case {
    up_from: Epoch,
    /// Time of the first of its reports.
    since_ms: u64,
    /// For each reporter, the leader's monotonic time in milliseconds at which its report expires.
    reporters: BTreeMap<OsdId, u64>,
    /// What the last of them has reported.
    evidence: Evidence,
}

/// The valid reports by target.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Reports {
    cases: BTreeMap<OsdId, Case>,
    /// What OSDs have reported about themselves, and when that expires.
    own: BTreeMap<OsdId, (Evidence, u64)>,
}

impl Reports {
    /// Stores a report and checks its target.
    pub fn take(&mut self, report: &FailureReport, rules: Rules<'_>, at_ms: u64) -> Verdict {
        let FailureReport { reporter, target, up_from, evidence } = *report;
        let meant = rules.map.osds.get(&target).is_some_and(|info| info.up && info.up_from == up_from);
        let on_itself = matches!(evidence, Evidence::DiskHangs { .. });
        if !meant || on_itself != (reporter == target) || !rules.map.is_up(reporter) {
            return Verdict::Ignored;
        }
        match evidence {
            Evidence::Alive => {
                if let Some(case) = self.cases.get_mut(&target) {
                    case.reporters.remove(&reporter);
                }
                return Verdict::Ignored;
            }
            Evidence::Silence { for_ms } if for_ms < rules.silence_ms => return Verdict::Ignored,
            Evidence::Unanswered { for_ms } if for_ms < rules.unanswered_ms() => return Verdict::Ignored,
            Evidence::DiskHangs { .. } => {
                self.own.insert(target, (evidence, at_ms + REPORT_LIFETIME_MS));
                return rules.dead();
            }
            Evidence::Silence { .. }
            | Evidence::Unanswered { .. }
            | Evidence::Refused
            | Evidence::Contradiction => {}
        }
        let new = || Case { up_from, since_ms: at_ms, reporters: BTreeMap::new(), evidence };
        let case = self.cases.entry(target).or_insert_with(new);
        if case.up_from != up_from || case.reporters.is_empty() {
            *case = new();
        }
        if case.reporters.len() < MAX_REPORTERS || case.reporters.contains_key(&reporter) {
            case.reporters.insert(reporter, at_ms + REPORT_LIFETIME_MS);
            case.evidence = evidence;
        }
        self.judge(target, rules, at_ms)
    }

    /// The reports about an OSD, in words.
    pub fn describe(&self, target: OsdId, at_ms: u64) -> Option<String> {
        if let Some((evidence, _)) = self.own.get(&target).filter(|(_, until)| *until > at_ms) {
            return Some(format!("{evidence}, as it reports itself"));
        }
        let case = self.cases.get(&target).filter(|case| !case.reporters.is_empty())?;
        let reporters: Vec<_> = case.reporters.keys().take(REPORTERS_NAMED).map(OsdId::to_string).collect();
        let more = if case.reporters.len() > REPORTERS_NAMED { " and others" } else { "" };
        Some(format!("{}, as reported by {}{more}", case.evidence, reporters.join(", ")))
    }

    /// Whether the last report about an OSD was of silence.
    pub fn is_silent(&self, target: OsdId) -> bool {
        self.cases.get(&target).is_some_and(|case| matches!(case.evidence, Evidence::Silence { .. }))
    }

    /// Whether a report of `reporter` about `target` holds.
    pub fn accuses(&self, reporter: OsdId, target: OsdId, at_ms: u64) -> bool {
        self.cases
            .get(&target)
            .and_then(|case| case.reporters.get(&reporter))
            .is_some_and(|until| *until > at_ms)
    }

    /// Checks a target against the stored reports.
    fn judge(&self, target: OsdId, rules: Rules<'_>, at_ms: u64) -> Verdict {
        let Some(case) = self.cases.get(&target) else { return Verdict::Ignored };
        let Rules { map, hosts, .. } = rules;
        let reporters = case.reporters.iter().filter(|(osd, until)| **until > at_ms && map.is_up(**osd));
        let mut reporters = reporters.map(|(osd, _)| *osd);
        let reporting: BTreeSet<Cow<'_, str>> =
            reporters.clone().map(|osd| hosts.topology.host(osd)).collect();
        let needed = hosts.needed(target);
        let is_overruled = rules.winner.is_some_and(|room| {
            at_ms < case.since_ms + rules.grace_ms && room.has(target) && !reporters.any(|osd| room.has(osd))
        });
        if reporting.len() < needed || is_overruled {
            return Verdict::Waiting { hosts: reporting.len(), needed };
        }
        rules.dead()
    }

    /// Removes reports that have expired or refer to an earlier incarnation. Returns the targets that must be
    /// marked down according to the rest, because a new map may have changed the number of reporters needed.
    pub fn sweep(&mut self, rules: Rules<'_>, at_ms: u64) -> Vec<OsdId> {
        self.cases.retain(|target, case| {
            // What an OSD has said before it went down must not count when it returns.
            case.reporters.retain(|reporter, until| *until > at_ms && rules.map.is_up(*reporter));
            let info = rules.map.osds.get(target);
            !case.reporters.is_empty() && info.is_some_and(|info| info.up && info.up_from == case.up_from)
        });
        self.own.retain(|_, (_, until)| *until > at_ms);
        let targets = self.cases.keys().copied();
        targets.filter(|target| self.judge(*target, rules, at_ms) == Verdict::Dead).collect()
    }

    /// The time at which the next report expires, in milliseconds.
    pub fn next_end_ms(&self) -> Option<u64> {
        self.cases.values().flat_map(|case| case.reporters.values()).min().copied()
    }
}
