//! The availability history of VMs and machines. No decision depends on it.

mod observe;
#[cfg(test)]
mod tests;

pub use observe::update;

use crate::service::transaction::{changes, set};
use crate::service::{ClusterState, Refusal};
use cairn_mon_api::history::{Availability, Event, History, Key, PERIODS, Record, Standing, Subject, Update};
use cairn_types::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Events in an answer about all VMs and machines.
const NEWEST_MAX: usize = 200;

/// What a transaction changes about the history.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HistoryChange {
    version: u64,
    observed: Timestamp,
    events: BTreeMap<Key, Option<Vec<Event>>>,
}

impl HistoryChange {
    pub(super) fn between(before: &History, after: &History) -> Option<Self> {
        let History { version, observed, ref events } = *after;
        (before.version != version).then(|| HistoryChange {
            version,
            observed,
            events: changes(&before.events, events),
        })
    }

    pub(super) fn apply(&self, history: &mut History) {
        (history.version, history.observed) = (self.version, self.observed);
        set(&mut history.events, &self.events);
    }
}

pub(super) fn record(history: &mut History, update: &Update) {
    if update.after != history.version {
        return;
    }
    (history.version, history.observed) = (history.version + 1, update.observed);
    for (key, events) in &update.events {
        if events.is_empty() {
            history.events.remove(key)
        } else {
            history.events.insert(*key, events.clone())
        };
    }
}

fn subjects(state: &ClusterState) -> impl Iterator<Item = (Key, Subject)> {
    let (vms, nodes) = (state.services.vms.hardware.iter(), state.services.nodes.nodes.iter());
    vms.map(|(name, hardware)| (Key::Vm(hardware.uuid), Subject::Vm(name.clone())))
        .chain(nodes.map(|(name, node)| (Key::Node(node.id), Subject::Node(name.clone()))))
}

/// Returns all events of one subject, or the newest of all.
pub fn read(state: &ClusterState, only: Option<&Subject>, now: Timestamp) -> Result<Vec<Record>, Refusal> {
    let stored = &state.services.vms.history.events;
    let chosen = subjects(state).filter(|(_, subject)| only.is_none_or(|only| only == subject));
    let chosen: Vec<_> =
        chosen.map(|(key, subject)| (subject, stored.get(&key).map_or(&[][..], Vec::as_slice))).collect();
    if let Some(unknown) = only.filter(|_| chosen.is_empty()) {
        return Err(super::refused(match unknown.clone() {
            Subject::Vm(vm) => cairn_ha::Refusal::NoVm { vm },
            Subject::Node(node) => cairn_ha::Refusal::NoNode { node },
        }));
    }
    let times = chosen
        .iter()
        .enumerate()
        .flat_map(|(index, (_, events))| events.iter().map(move |event| (event.at, index)));
    let (mut times, mut counts) = (times.collect::<Vec<_>>(), vec![0; chosen.len()]);
    times.sort_unstable();
    times.iter().rev().take(NEWEST_MAX).for_each(|(_, index)| counts[*index] += 1);
    let records = chosen.into_iter().zip(counts).map(|((subject, events), count)| Record {
        subject,
        availability: PERIODS
            .map(|(_, ms)| availability(events, Timestamp(now.0.saturating_sub(ms)), now))
            .into(),
        events: events[events.len() - count..].to_vec(),
    });
    Ok(records.collect())
}

fn availability(events: &[Event], from: Timestamp, now: Timestamp) -> Availability {
    let mut sum = Availability::default();
    let ends = events.iter().skip(1).map(|next| next.at).chain([now]);
    for (event, end) in events.iter().zip(ends).filter(|(_, end)| *end > from) {
        let ms = end.min(now).since_ms(event.at.max(from));
        match event.standing {
            Standing::Up => sum.up_ms += ms,
            Standing::Down => (sum.down_ms, sum.outages) = (sum.down_ms + ms, sum.outages + 1),
            Standing::Off | Standing::Unknown => {}
        }
    }
    sum
}
