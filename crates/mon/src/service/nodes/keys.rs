//! The protection of disk keys: its policy, the holders, and what encrypted OSDs report.

use super::basic;
use crate::service::Refusal;
use crate::service::health::{View, add, count_of};
use crate::service::transaction::{changes, set};
use cairn_mon_api::NodeMap;
use cairn_mon_api::keys::{
    ClusterKeys, HOLDERS_MIN, Holder, KeyCommand, KeyMap, KeyPolicy, KeyState, OsdKey, Protection,
};
use cairn_types::{
    Health, HealthCode, HostName, KeyRecipients, OsdId, OsdMap, Severity, Since, Stretch, Timestamp,
};
use cairn_wire::ErrorCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Time that OSDs have to follow a new policy before health names them.
const FOLLOW_MS: u64 = 60_000;

/// Change of the keys in a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct KeysChange {
    policy: KeyPolicy,
    osds: BTreeMap<OsdId, Option<OsdKey>>,
    converting: Option<OsdId>,
    /// The cluster keys, if they have changed.
    #[serde(default, with = "Since::<4>")]
    cluster_keys: Option<ClusterKeys>,
}

impl KeysChange {
    pub fn between(before: &KeyMap, after: KeyMap) -> Option<Self> {
        let osds = changes(&before.osds, &after.osds);
        let KeyMap { policy, converting, cluster_keys, .. } = after;
        let cluster_keys = Some(cluster_keys).filter(|keys| *keys != before.cluster_keys);
        (policy != before.policy
            || converting != before.converting
            || !osds.is_empty()
            || cluster_keys.is_some())
        .then_some(KeysChange { policy, osds, converting, cluster_keys })
    }

    pub fn apply(&self, keys: &mut KeyMap) {
        (keys.policy, keys.converting) = (self.policy.clone(), self.converting);
        set(&mut keys.osds, &self.osds);
        self.cluster_keys.iter().for_each(|changed| keys.cluster_keys.clone_from(changed));
    }
}

pub(super) fn refused(code: ErrorCode, why: impl ToString) -> Refusal {
    Refusal::OfService { code, why: why.to_string() }
}

pub(super) fn changed_meanwhile() -> Refusal {
    refused(ErrorCode::BUSY, "key protection was changed by another command; retry")
}

/// Changes the policy, and raises its version if OSDs have to follow.
pub(super) fn change_policy(policy: &mut KeyPolicy, now: Timestamp, change: impl FnOnce(&mut KeyPolicy)) {
    let binding = |policy: &KeyPolicy| (policy.protection, policy.recipients(), policy.basic.clone());
    let before = binding(policy);
    change(policy);
    if before != binding(policy) {
        (policy.version, policy.changed) = (policy.version + 1, now);
    }
}

/// Keeps the holders of one room from opening a disk together.
pub(in crate::service) fn follow_rooms(policy: &mut KeyPolicy, stretch: Option<&Stretch>, now: Timestamp) {
    let barred = stretch.map(|stretch| policy.pairs_in_one_room(stretch)).unwrap_or_default();
    if barred != policy.barred {
        change_policy(policy, now, |policy| policy.barred = barred);
    }
}

pub(super) fn run(
    nodes: &mut NodeMap,
    command: &KeyCommand,
    map: &OsdMap,
    now: Timestamp,
) -> Result<(), Refusal> {
    let keys = &mut nodes.keys;
    let holders = &keys.policy.holders;
    match command {
        KeyCommand::Protect { from, to } => {
            if *from != keys.policy.protection || *to == Protection::Unset {
                return Err(changed_meanwhile());
            }
            let begins = matches!(to, Protection::Machines(_)) && !matches!(from, Protection::Machines(_));
            if begins && holders.len() < HOLDERS_MIN {
                let why = format!(
                    "key protection needs {HOLDERS_MIN} machines with a monitor, and has {}: add machines or a witness, \
                     or use --manual-unlock",
                    holders.len()
                );
                return Err(refused(ErrorCode::INVAL, why));
            }
            change_policy(&mut keys.policy, now, |policy| (policy.protection, policy.basic) = (*to, None));
            keys.cluster_keys = ClusterKeys::default();
        }
        KeyCommand::Hold(node, key) => {
            if !nodes.nodes.contains_key(node) {
                return Err(super::Rejected::NoNode { name: node.clone() }.into());
            }
            if !holders.contains_key(node) && holders.len() >= KeyRecipients::HOLDERS_MAX {
                return Err(Refusal::TooMany { what: "key holders", limit: KeyRecipients::HOLDERS_MAX });
            }
            match holders.iter().find(|(_, holder)| holder.key == *key) {
                Some((owner, _)) if owner == node => {}
                // One machine would open the disks alone.
                Some((owner, _)) => {
                    return Err(refused(
                        ErrorCode::EXIST,
                        format!("{node} has a copy of the holder key of {owner}"),
                    ));
                }
                None => change_policy(&mut keys.policy, now, |policy| {
                    policy.holders.insert(node.clone(), Holder { key: *key, is_outdated: false });
                }),
            }
        }
        KeyCommand::Release(node) if holders.len() > HOLDERS_MIN => {
            change_policy(&mut keys.policy, now, |policy| _ = policy.holders.remove(node));
        }
        KeyCommand::Release(_) => {}
        KeyCommand::Report(osd, record) => {
            if !record.is_present(map, *osd) {
                return Err(refused(
                    ErrorCode::NOENT,
                    format!("this is not the store of {osd}, or it was destroyed"),
                ));
            }
            forget_destroyed(keys, map);
            keys.osds.insert(*osd, *record);
        }
        KeyCommand::Converting(osd) => keys.converting = *osd,
        KeyCommand::BeginBasic(begin) => basic::begin(keys, begin, now)?,
        KeyCommand::Stored((node, newest)) => basic::stored(nodes, node, *newest),
        KeyCommand::Rotate(successor) => basic::rotate(keys, successor, now),
    }
    Ok(())
}

/// A dead disk keeps its share. It must not fit that of a disk which another machine gives away later.
pub(super) fn forget_destroyed(keys: &mut KeyMap, map: &OsdMap) {
    let gone = keys.osds.iter().filter(|(osd, record)| !record.is_present(map, **osd));
    for osd in gone.map(|(osd, _)| *osd).collect::<Vec<_>>() {
        keys.osds.remove(&osd);
        keys.cluster_keys.is_outdated |= keys.policy.basic.is_some();
    }
}

/// A removed machine may be in other hands, with its key and its disks. So all keys are replaced.
pub(super) fn forget_node(keys: &mut KeyMap, node: &HostName, now: Timestamp) {
    keys.cluster_keys.stored_by.remove(node);
    keys.cluster_keys.is_outdated |= keys.policy.basic.is_some();
    change_policy(&mut keys.policy, now, |policy| {
        policy.holders.remove(node);
        let was_used = policy.protection != Protection::Unset;
        policy.holders.values_mut().for_each(|holder| holder.is_outdated |= was_used);
    });
}

pub(super) fn check(view: View<'_>, health: &mut Health) {
    let (keys, map) = (&view.state.services.nodes.keys, view.state.osd_map());
    let (protection, holders) = (keys.policy.protection, keys.policy.holders.len());
    let detail: Vec<String> =
        keys.locked(map).map(|osd| format!("{osd} waits for the key of its disk")).collect();
    let summary = format!("{} locked", count_of(detail.len() as u64, "OSD"));
    let step = match protection {
        Protection::Machines(_) if holders > 1 => {
            "start the machines that the OSD's log names, or run `cairn encryption unlock --recovery-key FILE` on its machine"
        }
        _ if keys.policy.basic.is_some() => {
            "start the node agent of the OSD's machine, or run `cairn encryption unlock --recovery-key FILE` there"
        }
        _ => "run `cairn encryption unlock --recovery-key FILE` on the OSD's machine",
    };
    add(health, HealthCode::OsdLocked, Severity::Warning, summary, detail, step);

    let (is_on, is_late) =
        (protection.recovery().is_some(), view.now.since_ms(keys.policy.changed) >= FOLLOW_MS);
    let line = |(osd, state): (OsdId, Option<KeyState>)| {
        let has_run = map.osds.get(&osd).is_some_and(|info| info.up_from.0 > 0);
        let problem = match state.filter(|_| has_run) {
            None if is_on && has_run => "is not encrypted: `cairn encryption convert`",
            Some(KeyState::Sealed(_)) if protection == Protection::Unset => {
                "is protected, but new OSDs would not be: `cairn encryption protect`, with or without --basic"
            }
            Some(KeyState::Open(_)) if keys.policy.is_sealed() && is_late => {
                "still has its key on its disk: start or destroy it"
            }
            // The cluster key changes with each destroyed OSD, and one that is down then is no worse off than before.
            Some(state @ KeyState::Sealed(_))
                if is_late && !keys.is_current(state) && keys.policy.basic.is_none() =>
            {
                "still opens with former keys: start or destroy it"
            }
            _ => return None,
        };
        Some(format!("{osd} {problem}"))
    };
    let few = match (protection, holders) {
        (Protection::Machines(_), 0 | 1) => {
            Some("no two machines hold keys, so OSDs start only with the recovery key")
        }
        (Protection::Machines(_), 2) => {
            Some("only two machines hold keys, so OSDs start only while both run")
        }
        _ => None,
    };
    let few = few.map(|problem| format!("{problem}: add a machine"));
    let detail: Vec<String> = few.into_iter().chain(keys.states(map).filter_map(line)).collect();
    let summary = match &detail[..] {
        [one] => one.clone(),
        several => format!("{} problems with the protection of disk keys", several.len()),
    };
    let step = "`cairn encryption status` shows the key holders and each OSD";
    add(health, HealthCode::KeyProtection, Severity::Warning, summary, detail, step);
}
