//! Entries for what only the leader sees: its election, the quorum, the health, and damage that OSDs report.

use cairn_mon_api::log::Importance::{Info, Warning};
use cairn_mon_api::log::{Entry, LoggedHealth, Source};
use cairn_types::{Health, HealthCode, OsdId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The cluster as the leader sees it at one moment.
#[derive(Clone, Debug)]
pub struct Observation {
    /// When it was elected, and the entry for that.
    pub election: (Timestamp, Entry),
    /// The monitors that do not answer. `None` until they have had time to.
    pub absent: Option<BTreeSet<String>>,
    pub health: Health,
    /// Whether machines and mgrs have had time to report to this leader.
    pub is_settled: bool,
    /// The damaged objects that each OSD has found since its start. `None` without a mgr.
    pub damaged: Option<BTreeMap<OsdId, u64>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Logged {
    elected: Timestamp,
    absent: BTreeSet<String>,
    health: LoggedHealth,
    damaged: BTreeMap<OsdId, u64>,
}

/// Whether health may leave a check out only because it names the cause instead.
fn is_covered(code: HealthCode, health: &Health) -> bool {
    use HealthCode::{MonDown, NetworkFault, NodeDown, OsdDown, OsdHostDown, RoomDark, RoomRedundancy};
    let has = |cause| health.checks.contains_key(&cause);
    match code {
        MonDown | OsdDown | OsdHostDown => has(NodeDown) || has(NetworkFault),
        RoomRedundancy => has(RoomDark),
        _ => false,
    }
}

impl Logged {
    /// Returns the entries that bring the log up to date.
    pub fn follow(&mut self, seen: &Observation) -> Vec<Entry> {
        let (elected, election) = &seen.election;
        let mut entries = Vec::new();
        if std::mem::replace(&mut self.elected, *elected) != *elected {
            entries.push(election.clone());
        }
        if let Some(absent) = &seen.absent {
            for name in absent.symmetric_difference(&self.absent) {
                let (importance, what) = if absent.contains(name) {
                    (Warning, "is out of the quorum: it does not answer the leader")
                } else {
                    (Info, "is no longer missing from the quorum")
                };
                entries.push(Entry::new(importance, Source::Mon, name, &format!("mon.{name} {what}")));
            }
            self.absent.clone_from(absent);
            let needs_mgr = |code: HealthCode| {
                ["PG_", "OBJECT_", "SHARDS_"].iter().any(|it| code.as_str().starts_with(it))
            };
            let is_known = |code| {
                seen.is_settled
                    && (seen.damaged.is_some() || !needs_mgr(code))
                    && !is_covered(code, &seen.health)
            };
            entries.extend(self.health.follow(&seen.health, is_known));
        }
        for (osd, count) in seen.damaged.iter().flatten() {
            // An OSD counts from 0 when it restarts.
            let before =
                if *count > 0 { self.damaged.insert(*osd, *count) } else { self.damaged.remove(osd) };
            let what = match count.saturating_sub(before.unwrap_or(0)) {
                0 => continue,
                1 => "a damaged object".to_owned(),
                more => format!("{more} damaged objects"),
            };
            let text = format!("{osd} found {what} on its disk; other copies repair them");
            entries.push(Entry::new(Warning, Source::Osd, format_args!("{osd} damage"), &text));
        }
        entries
    }
}
