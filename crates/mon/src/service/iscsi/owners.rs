//! Changes of a target's owner. The session of the former one enters the blocklist in the same transaction.

use super::{invalid, refused, target};
use crate::Canary;
use crate::service::vms::fence::entry;
use crate::service::{ClusterState, Refusal};
use cairn_mon_api::iscsi::{Decision, IscsiMap, Ownership};
use cairn_mon_api::log::{Entry, Importance, Reasons, Source};
use cairn_types::{Fenced, HostName, SessionId};
use cairn_wire::ErrorCode;

/// Begins a new term. A session that is still registered is fenced.
fn replace(map: &mut IscsiMap, name: &str, owner: Option<HostName>, why: String) {
    map.version += 1;
    let Some(target) = map.targets.get_mut(name) else { return };
    let next = Ownership { term: map.version, owner, session: None, next: None, why };
    if let Ownership { owner: Some(former), session: Some(session), .. } =
        std::mem::replace(&mut target.ownership, next)
        && !Canary::IscsiOwnerNotFenced.is_on()
    {
        map.fenced.insert(session, former);
    }
}

fn assign(map: &mut IscsiMap, name: &str, to: &HostName, is_forced: bool, why: &str) {
    match map.targets.get_mut(name).map(|target| &mut target.ownership) {
        Some(ownership) if ownership.session.is_some() && !is_forced => {
            (ownership.next, ownership.why) = (Some(to.clone()), why.to_owned());
            map.version += 1;
        }
        _ => replace(map, name, Some(to.clone()), why.to_owned()),
    }
}

pub(super) fn decide(map: &mut IscsiMap, decision: &Decision) {
    match decision {
        Decision::Assign { name, term, to, is_forced, why } => {
            if map.targets.get(name).is_some_and(|target| target.ownership.term == *term) {
                assign(map, name, to, *is_forced, why);
            }
        }
        Decision::Ended(session) => map.version += u64::from(map.fenced.remove(session).is_some()),
    }
}

pub(super) fn in_maintenance(state: &ClusterState, gateway: &HostName) -> bool {
    state.services.nodes.nodes.get(gateway).is_some_and(|node| node.maintenance_since.is_some())
}

pub(super) fn request_move(
    map: &mut IscsiMap,
    state: &ClusterState,
    name: &str,
    to: &HostName,
) -> Result<(), Refusal> {
    let is_there = target(map, name)?.ownership.owner.as_ref() == Some(to);
    if !map.portals.contains_key(to) {
        return Err(invalid(format!("iSCSI is not enabled on {to}; run `cairn iscsi enable {to}=ADDRESS`")));
    }
    if in_maintenance(state, to) {
        return Err(refused(ErrorCode::BUSY, format!("{to} is in maintenance; choose another machine")));
    }
    if !is_there {
        assign(map, name, to, false, "an operator has moved it");
    }
    Ok(())
}

pub(super) fn register(map: &mut IscsiMap, name: &str, term: u64, session: SessionId) -> Result<(), Refusal> {
    let before = target(map, name)?.ownership.clone();
    if before.term != term || before.owner.is_none() {
        return Err(refused(ErrorCode::STALE, format!("iSCSI target {name} has another owner by now")));
    }
    let why = if before.session.is_some() { "its gateway has begun again".to_owned() } else { before.why };
    replace(map, name, before.owner, why);
    target(map, name)?.ownership.session = Some(session);
    Ok(())
}

pub(super) fn release(map: &mut IscsiMap, name: &str, session: SessionId, is_idle: bool) {
    let ownership = map.targets.get_mut(name).map(|target| &mut target.ownership);
    let Some(ownership) = ownership.filter(|it| it.session == Some(session)) else { return };
    ownership.session.take_if(|_| is_idle);
    let (next, why) = match (ownership.next.take(), &ownership.owner) {
        (None, Some(owner)) => (None, format!("{owner} has stopped serving it")),
        (next, _) => (next, ownership.why.clone()),
    };
    replace(map, name, next, why);
}

/// Forgets a machine that was removed. Its certificates are revoked, so its sessions need no lasting entries.
pub(in crate::service) fn forget_gateway(map: &mut IscsiMap, gateway: &HostName) {
    let before = (map.portals.remove(gateway).is_some(), map.fenced.len());
    map.fenced.retain(|_, other| other != gateway);
    map.version += u64::from(before != (false, map.fenced.len()));
}

/// The entries of the blocklist that follow from a change, with their durations in milliseconds.
pub(in crate::service) fn fences(before: &IscsiMap, after: &IscsiMap) -> Vec<(Fenced, u64)> {
    before.fenced.changes(&after.fenced).map(|(session, _, now)| entry(*session, now.is_some())).collect()
}

pub(in crate::service) fn log_entries(
    before: &IscsiMap,
    after: &IscsiMap,
    reasons: &mut Reasons,
) -> Vec<Entry> {
    let mut entries = Vec::new();
    for (name, last, target) in before.targets.changes(&after.targets) {
        let Some((last, now)) = last.zip(target).map(|(last, now)| (&last.ownership, &now.ownership)) else {
            continue;
        };
        let fenced = last.session.filter(|session| after.fenced.contains_key(session));
        if let Some((session, former)) = fenced.zip(last.owner.as_ref()) {
            reasons
                .fenced
                .insert(Fenced::Session(session), format!("{former} may still serve iSCSI target {name}"));
        }
        if last.owner != now.owner || fenced.is_some() {
            let importance = if fenced.is_some() { Importance::Warning } else { Importance::Info };
            let what =
                now.owner.as_ref().map_or("has no owner".to_owned(), |owner| format!("goes to {owner}"));
            let why = if now.why.is_empty() { String::new() } else { format!(": {}", now.why) };
            entries.push(Entry::new(importance, Source::Iscsi, name, &format!("target {name} {what}{why}")));
        }
    }
    entries
}
