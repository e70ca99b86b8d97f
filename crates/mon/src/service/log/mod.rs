//! The service for the cluster log. No request writes to it: the leader adds to each transaction the entries for what it
//! changes, so that neither can be lost without the other.

mod changes;
mod observe;
#[cfg(test)]
mod tests;

pub use observe::Observation;

use super::services::{Change, Service};
use super::transaction::{changes, set};
use super::{ApplyError, ClusterState, Genesis, Refusal, Transaction};
use cairn_mon_api::log::{Entry, LOG_LEVEL, LogQuery, PAGE_MAX, Reasons};
use cairn_mon_api::{Query, Reading};
use cairn_types::{SharedMap, Timestamp};
use observe::Logged;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Size of the log, as [`size_of_entry`] counts it: about 7,000 entries.
const BYTES_MAX: usize = 1 << 20;
/// Entries about one subject, each within [`QUIET_MS`] of the one before, from which on a new one replaces the last.
const BURST_MAX: usize = 24;
const QUIET_MS: u64 = 3_600_000;

/// The newest entries.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClusterLog {
    last_id: u64,
    entries: SharedMap<u64, Entry>,
    /// What the entries have told of things that are not in the state. The next leader continues from here.
    logged: Logged,
}

/// What a transaction adds and drops.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogChange {
    last_id: u64,
    entries: BTreeMap<u64, Option<Entry>>,
    logged: Option<Logged>,
}

impl Service for ClusterLog {
    type Draft = ();
    type Change = LogChange;
    type Watch = ();

    fn new(_: &Genesis) -> Self {
        ClusterLog::default()
    }

    fn absent() -> Option<Self> {
        Some(ClusterLog::default())
    }

    fn is_stored(&self) -> bool {
        self.last_id > 0
    }

    fn draft(&self) {}

    fn changes(&self, (): (), _: Timestamp) -> Option<LogChange> {
        None
    }

    fn apply(&mut self, change: &LogChange) -> Result<(), ApplyError> {
        self.last_id = change.last_id;
        set(&mut self.entries, &change.entries);
        if let Some(logged) = &change.logged {
            self.logged.clone_from(logged);
        }
        Ok(())
    }

    fn read(&self, query: Query) -> Option<Result<Reading, Refusal>> {
        let Query::Log(query) = query else { return None };
        Some(Ok(Reading::Log(self.page(query))))
    }
}

fn size_of_entry(entry: &Entry) -> usize {
    entry.text.as_str().len() + entry.subject.as_str().len() + 32
}

impl ClusterLog {
    /// The newest entries that fit, with their numbers, the oldest first.
    pub fn page(
        &self,
        LogQuery { after, before, since, until, least, count }: LogQuery,
    ) -> Vec<(u64, Entry)> {
        let newest = self.entries.iter().rev().take_while(|(id, _)| **id > after);
        let fitting = newest.filter(|(id, entry)| {
            **id < before && (since..=until).contains(&entry.at) && entry.importance >= least
        });
        let mut page: Vec<_> =
            fitting.take(count.min(PAGE_MAX) as usize).map(|(id, entry)| (*id, entry.clone())).collect();
        page.reverse();
        page
    }

    fn append(&mut self, new: Vec<Entry>, now: Timestamp) {
        let mut by_subject: BTreeMap<_, Vec<u64>> =
            new.iter().map(|entry| ((entry.source, entry.subject.clone()), Vec::new())).collect();
        let mut bytes = 0;
        for (id, entry) in &self.entries {
            bytes += size_of_entry(entry);
            by_subject.entry((entry.source, entry.subject.clone())).and_modify(|ids| ids.push(*id));
        }
        for entry in new {
            let ids = by_subject.entry((entry.source, entry.subject.clone())).or_default();
            let mut entry = Entry { at: now, ..entry };
            if let Some(id) = self.replaced_by(&entry, ids)
                && let Some(replaced) = self.entries.remove(&id)
            {
                entry.replaces = replaced.replaces.saturating_add(1);
                bytes -= size_of_entry(&replaced);
                ids.retain(|other| *other != id);
            }
            self.last_id += 1;
            bytes += size_of_entry(&entry);
            ids.push(self.last_id);
            self.entries.insert(self.last_id, entry);
        }
        while bytes > BYTES_MAX
            && let Some((&oldest, entry)) = self.entries.iter().next()
        {
            bytes -= size_of_entry(entry);
            self.entries.remove(&oldest);
        }
    }

    /// The entry that a new one replaces, among the `earlier` ones of its subject. So the log keeps the beginning of a
    /// burst and its latest state, and whatever flaps pushes nothing else out.
    fn replaced_by(&self, new: &Entry, earlier: &[u64]) -> Option<u64> {
        let mut later_at = new.at;
        let newest = earlier.iter().rev().filter_map(|id| Some((*id, self.entries.get(id)?)));
        let burst: Vec<_> = newest
            .take_while(|(_, entry)| std::mem::replace(&mut later_at, entry.at).since_ms(entry.at) < QUIET_MS)
            .collect();
        // Replacing leaves a gap, so that the burst is told by its count from then on.
        let is_burst = burst.len() >= BURST_MAX || burst.iter().any(|(_, entry)| entry.replaces > 0);
        let like = burst.iter().find(|(_, entry)| entry.importance == new.importance);
        like.filter(|_| is_burst).map(|(id, _)| *id)
    }
}

/// Adds to a transaction the entries for its changes, and for what the leader has observed.
pub fn record(
    before: &ClusterState,
    transaction: &mut Transaction,
    reasons: Reasons,
    seen: Option<&Observation>,
) {
    if before.level() < LOG_LEVEL {
        return;
    }
    let (log, mut after) = (&before.services.log, before.services.clone());
    let mut next = log.clone();
    let mut entries = seen.map_or_else(Vec::new, |seen| next.logged.follow(seen));
    if after.apply(&transaction.changes).is_ok() {
        entries.extend(changes::between(&before.services, &after, reasons));
    }
    if !entries.is_empty() {
        next.append(entries, transaction.made);
    } else if next.logged == log.logged {
        return;
    }
    let ClusterLog { last_id, entries, logged } = next;
    let (entries, logged) = (changes(&log.entries, &entries), (logged != log.logged).then_some(logged));
    transaction.changes.push(Change::Log(LogChange { last_id, entries, logged }));
}

/// Whether the log lacks something of an observation.
pub fn is_news(state: &ClusterState, seen: &Observation) -> bool {
    let mut logged = state.services.log.logged.clone();
    logged.follow(seen);
    logged != state.services.log.logged
}

/// The last time at which the state shows that a monitor was leading.
pub fn last_sign_of_life(state: &ClusterState) -> Timestamp {
    let logged = state.services.log.entries.iter().next_back().map_or(Timestamp(0), |(_, entry)| entry.at);
    logged.max(state.osd_map().modified).max(state.services.vms.history.observed)
}
