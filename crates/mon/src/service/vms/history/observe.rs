//! Compares what the leader sees with the last recorded events. It needs no memory, so the next leader continues it.

use super::subjects;
use crate::service::ClusterState;
use cairn_ha::{Halt, Line, Moment, NoPlace, Phase, Reason, State, Vm};
use cairn_mon_api::history::{Event, Key, Standing, Subject, Update};
use cairn_mon_api::{NodeId, SILENT_MAX};
use cairn_types::{HostName, Timestamp};
use std::collections::BTreeMap;

/// Events of one VM or machine.
pub(super) const EVENTS_MAX: usize = 200;
/// Events of all of them, which share it equally: at most 8 MiB.
const ALL_EVENTS_MAX: usize = 1 << 15;
/// An update ends after so many events, to fit into a log entry. The next one has the rest.
const UPDATE_EVENTS_MAX: usize = 1000;
/// Interval at which the leader records that it is watching.
const HEARTBEAT_MS: u64 = 60_000;

/// Returns what the history lacks. `vms` has the status of each guest. `silence` returns for how many milliseconds a
/// machine has not reported, and whether it has to this leader at all.
pub fn update(
    state: &ClusterState,
    vms: &State,
    silence: impl Fn(NodeId) -> Option<(u64, bool)>,
    now: Timestamp,
) -> Option<Update> {
    let history = &state.services.vms.history;
    let subjects: BTreeMap<Key, Subject> = subjects(state).collect();
    let share = (ALL_EVENTS_MAX / subjects.len().max(1)).clamp(2, EVENTS_MAX);
    let has_gap = history.version > 0 && now.since_ms(history.observed) > 2 * HEARTBEAT_MS;
    let gone = history.events.keys().filter(|key| !subjects.contains_key(key));
    let mut update = Update {
        after: history.version,
        observed: now,
        events: gone.map(|key| (*key, Vec::new())).collect(),
    };
    let mut size = 0;
    for (key, subject) in &subjects {
        let known = history.events.get(key).map_or(&[][..], Vec::as_slice);
        let last = known.last();
        let new = match subject {
            _ if has_gap => {
                let is_open = last.is_some_and(|last| matches!(last.standing, Standing::Up | Standing::Down));
                let why = "the cluster was off, or had no quorum";
                Vec::from_iter(is_open.then(|| event(history.observed, Standing::Unknown, None, why)))
            }
            Subject::Vm(name) => {
                vms.vms.get(name).map(|vm| of_vm(vm, last, vms.lease_ms, now)).unwrap_or_default()
            }
            Subject::Node(name) => {
                let node = &state.services.nodes.nodes[name];
                let is_planned = node.maintenance_since.is_some() || vms.shutdown.is_some();
                Vec::from_iter(silence(node.id).and_then(|silence| of_node(silence, is_planned, last, now)))
            }
        };
        if new.is_empty() && known.len() <= share {
            continue;
        }
        let events = appended(known, new, share, now);
        size += events.len();
        update.events.push((*key, events));
        if size >= UPDATE_EVENTS_MAX {
            update.observed = if has_gap { history.observed } else { now };
            break;
        }
    }
    (!update.events.is_empty() || now.0.abs_diff(history.observed.0) >= HEARTBEAT_MS).then_some(update)
}

fn event(at: Timestamp, standing: Standing, node: Option<&HostName>, reason: &str) -> Event {
    Event { at, standing, node: node.cloned(), reason: Line::new(reason) }
}

/// Times stay in order and in the past, whatever the clocks of the leaders did.
fn appended(known: &[Event], new: Vec<Event>, share: usize, now: Timestamp) -> Vec<Event> {
    let surplus = (known.len() + new.len()).saturating_sub(share);
    let mut floor = Timestamp(0);
    let in_order = |event: Event| {
        floor = event.at.clamp(floor, now);
        Event { at: floor, ..event }
    };
    known.iter().cloned().chain(new).skip(surplus).map(in_order).collect()
}

fn of_node(
    (silent_ms, has_reported): (u64, bool),
    is_planned: bool,
    last: Option<&Event>,
    now: Timestamp,
) -> Option<Event> {
    let (standing, reason) = match u128::from(silent_ms) > SILENT_MAX.as_millis() {
        true if is_planned => (Standing::Off, "maintenance or shutdown"),
        true => (Standing::Down, "it stopped reporting"),
        false if has_reported => (Standing::Up, "it reports"),
        false => return None,
    };
    let before = last.map(|last| last.standing);
    let at = if before == Some(Standing::Up) { Timestamp(now.0.saturating_sub(silent_ms)) } else { now };
    (before != Some(standing)).then(|| event(at, standing, None, reason))
}

fn is_failure(why: &Reason) -> bool {
    matches!(why, Reason::MachineLost(_) | Reason::MachineRestarted(_) | Reason::Failed(_) | Reason::Rebuilt)
}

/// `None` while it is between two standings, or nobody knows.
fn standing(vm: &Vm, before: Option<Standing>) -> Option<Standing> {
    let placement = &vm.placement;
    let is_arriving = matches!(placement.timeline.last(), Some((_, Moment::TakenOver(_))));
    match (placement.phase, &placement.waits_for) {
        (Phase::Started | Phase::Migrate, _) => match placement.status.halt {
            None if placement.status.service.is_some() => Some(Standing::Down),
            None => Some(Standing::Up),
            Some(Halt::MachineSilent) => None,
            Some(Halt::Paused) => Some(Standing::Off),
            Some(_) => Some(Standing::Down),
        },
        (Phase::Stopping | Phase::Relocate, _) => None,
        (Phase::Starting, _) if is_arriving => None,
        (Phase::Recovery, Some(NoPlace::Shutdown | NoPlace::Maintenance(_))) => Some(Standing::Off),
        (Phase::Error, _) => Some(Standing::Down),
        // A start that was just asked for interrupts nothing.
        (Phase::Recovery, Some(_)) if placement.why != Reason::Asked => Some(Standing::Down),
        _ if is_failure(&placement.why) => Some(Standing::Down),
        (Phase::Stopped, _) => Some(Standing::Off),
        _ if before != Some(Standing::Up) => None,
        _ if placement.why == Reason::Asked => Some(Standing::Off),
        _ => Some(Standing::Down),
    }
}

fn of_vm(vm: &Vm, last: Option<&Event>, lease_ms: u64, now: Timestamp) -> Vec<Event> {
    let (placement, before) = (&vm.placement, last.map(|last| last.standing));
    let Some(standing) = standing(vm, before) else { return Vec::new() };
    let is_new = |at: &Timestamp| last.is_some_and(|last| *at > last.at && *at <= now);
    let former = last.and_then(|last| last.node.as_ref());
    let has = |test: fn(&Moment) -> bool| placement.timeline.iter().any(|(_, moment)| test(moment));
    let was_frozen = has(|it| *it == Moment::Frozen);
    let has_moved = has(|it| matches!(it, Moment::Moves(_)));
    // A machine counts as lost one lease after it was last heard.
    let last_heard = |lost: Timestamp| Timestamp(lost.0.saturating_sub(lease_ms));
    let interruption = match placement.timeline.first() {
        Some((at, Moment::Interrupted(why))) if is_new(at) && !has_moved && before == Some(Standing::Up) => {
            Some((
                if matches!(why, Reason::MachineLost(_)) && !was_frozen { last_heard(*at) } else { *at },
                why,
            ))
        }
        _ => None,
    };
    if standing != Standing::Up {
        let at = match (interruption, placement.status.halt) {
            (Some((at, _)), _) => at,
            (None, Some(Halt::MachineLost)) => last_heard(now),
            (None, _) => now,
        };
        let reason = match (placement.status.halt, former) {
            (Some(Halt::MachineLost), Some(node)) => Reason::MachineLost(node.clone()).to_string(),
            (None, _) if let Some(fault) = &placement.status.service => fault.to_string(),
            _ => vm.describe(),
        };
        return Vec::from_iter((before != Some(standing)).then(|| event(at, standing, former, &reason)));
    }
    // It may have begun and ended since the last look.
    let mut new = Vec::from_iter(interruption.map(|(at, why)| match why {
        Reason::Asked => event(at, Standing::Off, former, &why.to_string()),
        _ if was_frozen => event(at, Standing::Down, former, "it was frozen while its machine had no lease"),
        _ => event(at, Standing::Down, former, &vm.describe()),
    }));
    let runs_on = before == Some(Standing::Up) && new.is_empty();
    if !runs_on || former != placement.occupies() {
        let started = placement.timeline.last().map(|(at, _)| *at).filter(is_new);
        let reason = match former {
            Some(former) if runs_on => format!("migrated from {former}: {}", placement.why),
            _ if started.is_some() && !was_frozen => "started".to_owned(),
            _ => "it runs".to_owned(),
        };
        new.push(event(started.unwrap_or(now), Standing::Up, placement.occupies(), &reason));
    }
    new
}
