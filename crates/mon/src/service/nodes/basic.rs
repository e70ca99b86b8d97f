//! Basic protection of disk keys: when disks are sealed, and how the cluster key is replaced.
//!
//! No step may take a way in before its replacement exists. `docs/internals/disk-keys.md` has the protocol.

use super::keys::{change_policy, changed_meanwhile, forget_destroyed, refused};
use crate::service::{ClusterState, Refusal};
use cairn_mon_api::NodeMap;
use cairn_mon_api::keys::{Basic, BeginBasic, ClusterKey, ClusterKeys, KeyMap, Protection};
use cairn_types::{BasicRecipients, HostName, OsdId, OsdMap, Rights, Timestamp};
use cairn_wire::ErrorCode;
use std::collections::BTreeMap;

impl ClusterState {
    /// Gives the first state of a cluster's monitors basic protection.
    pub fn with_basic_protection(mut self, basic: &BeginBasic, now: Timestamp) -> Result<Self, Refusal> {
        begin(&mut self.services.nodes.keys, basic, now).map(|()| self)
    }
}

pub(super) fn begin(keys: &mut KeyMap, begin: &BeginBasic, now: Timestamp) -> Result<(), Refusal> {
    if begin.from != keys.policy.recovery() {
        return Err(changed_meanwhile());
    }
    if !(1..=BasicRecipients::KEYS_MAX).contains(&begin.keys.len()) {
        return Err(refused(ErrorCode::INVAL, "basic protection needs one or two cluster keys"));
    }
    let recovery = begin.recovery;
    let basic = if let Some(basic) = keys.policy.basic.clone() {
        Basic { recovery, ..basic }
    } else {
        let (secrets, is_outdated) = (begin.keys.clone(), begin.is_continued);
        keys.cluster_keys = ClusterKeys { secrets, is_outdated, ..ClusterKeys::default() };
        // A disk that is sealed must not have its key in the open for a while: an SSD may keep a copy.
        let is_sealed = begin.is_continued || keys.policy.is_sealed();
        Basic { recovery, keys: public(keys), is_sealed }
    };
    change_policy(&mut keys.policy, now, |policy| {
        (policy.protection, policy.basic) = (Protection::Off, Some(basic));
    });
    Ok(())
}

fn public(keys: &KeyMap) -> Vec<[u8; 32]> {
    keys.cluster_keys.secrets.iter().map(|key| key.public).collect()
}

fn change(keys: &mut KeyMap, is_sealed: bool, now: Timestamp) {
    let public = public(keys);
    change_policy(&mut keys.policy, now, |policy| {
        if let Some(basic) = &mut policy.basic {
            (basic.keys, basic.is_sealed) = (public, is_sealed);
        }
    });
}

pub(super) fn stored(nodes: &mut NodeMap, node: &HostName, newest: [u8; 32]) {
    if nodes.nodes.contains_key(node) && public(&nodes.keys).last() == Some(&newest) {
        nodes.keys.cluster_keys.stored_by.insert(node.clone());
    }
}

/// Takes the first offer. With at most one successor at a time, any two disks have shares of a common key.
pub(super) fn rotate(keys: &mut KeyMap, successor: &ClusterKey, now: Timestamp) {
    let ClusterKeys { secrets, stored_by, is_outdated } = &mut keys.cluster_keys;
    if *is_outdated && secrets.len() == 1 && secrets[0].public != successor.public {
        secrets.push(successor.clone());
        stored_by.clear();
        *is_outdated = false;
        let is_sealed = keys.policy.is_sealed();
        change(keys, is_sealed, now);
    }
}

/// Takes the steps that are due.
pub(super) fn advance(NodeMap { nodes, keys, .. }: &mut NodeMap, map: &OsdMap, now: Timestamp) {
    let Some(was_sealed) = keys.policy.basic.as_ref().map(|basic| basic.is_sealed) else { return };
    forget_destroyed(keys, map);
    let all_store = keys.all_store(nodes.keys());
    let is_sealed = if nodes.len() > 1 {
        was_sealed || all_store && each_machine_has_share(keys, map)
    } else {
        // The other machines are being reinstalled, and their disks will be adopted.
        let awaits_adoption =
            |osd| !map.is_up(osd) && machine_of(map, osd).is_none_or(|name| !nodes.contains_key(name));
        was_sealed && keys.states(map).any(|(osd, _)| awaits_adoption(osd))
    };
    if keys.cluster_keys.secrets.len() > 1 && all_store && keys.all_follow(map) {
        keys.cluster_keys.secrets.remove(0);
    }
    change(keys, is_sealed, now);
}

fn machine_of(map: &OsdMap, osd: OsdId) -> Option<&HostName> {
    match &map.auth.get(&osd.into())?.rights {
        Rights::Daemon { machine } => machine.as_ref(),
        _ => None,
    }
}

/// Whether each machine with data has a disk that can help to open those of another one.
fn each_machine_has_share(keys: &KeyMap, map: &OsdMap) -> bool {
    let mut machines = BTreeMap::new();
    for (osd, state) in keys.states(map) {
        if map.osds.get(&osd).is_some_and(|info| info.up_from.0 > 0) {
            *machines.entry(machine_of(map, osd)).or_default() |=
                state.is_some_and(|state| keys.is_current(state));
        }
    }
    machines.into_values().all(|has_share: bool| has_share)
}
