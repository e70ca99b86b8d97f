//! The switch of the Ceph protocol, and its secrets. They are not in the OSD map, which every client receives.

use super::{Command, Draft, OsdState, Refusal, Working};
use cairn_mon_api::Reply;
use cairn_mon_api::ceph::{CephCommand, Key};
use cairn_types::{EntityKind, EntityName, Fenced, KeyHash, OsdMap};
use cairn_wire::ErrorCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What Ceph's clients are told besides the maps.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Announced {
    /// Rises whenever librbd has to read the settings of pools again.
    pub settings_version: u64,
    /// The monitors that also listen on Ceph's usual port.
    pub on_usual_port: BTreeSet<String>,
}

impl Command<OsdState> for CephCommand {
    fn run(&self, draft: &mut Draft<'_>) -> Result<Reply, Refusal> {
        let next = &mut *draft.next;
        match self {
            // Rebuilt monitors may have only one of the two.
            CephCommand::Enable(_) if next.osd_map.ceph_since.and(next.ticket_secret).is_some() => {}
            CephCommand::Enable(secret) => {
                (next.osd_map.ceph_since, next.ticket_secret) = (Some(next.osd_map.epoch), Some(*secret));
            }
            CephCommand::Disable => (next.osd_map.ceph_since, next.ticket_secret) = (None, None),
            CephCommand::RefreshPoolSettings => {
                next.announced.settings_version = draft.now.0.max(next.announced.settings_version + 1)
            }
            CephCommand::UsualPort((name, listens)) => {
                let (names, map) = (&mut next.announced.on_usual_port, draft.base.mon_map());
                names.insert(name.clone());
                names.retain(|known| map.mons.contains_key(known) && (known != name || *listens));
            }
            CephCommand::SetKey { name, beside, key } => {
                if name.kind() != EntityKind::Client || next.osd_map.rights(name, beside).is_none() {
                    return Err(Refusal::NoEntity { name: name.clone() });
                }
                next.cephx_keys.insert(*beside, *key);
            }
        }
        Ok(Reply::Done)
    }
}

/// Refuses to fence the owner of a lock that may be silent only because the protocol is off.
pub(super) fn spare_waiting(draft: &mut Draft<'_>, who: &Fenced) -> Result<(), Refusal> {
    let (state, map) = (&draft.base.services.osd, &draft.next.osd_map);
    let Fenced::Session(session) = who else { return Ok(()) };
    if map.ceph_since.is_some() || state.cephx_keys.is_empty() || map.blocklist.contains_key(who) {
        return Ok(());
    }
    *draft.work += map.auth.len();
    let owner =
        map.auth.keys().find(|name| session.belongs_to(name) && !state.cephx_keys_of(name).is_empty());
    let Some(owner) = owner else { return Ok(()) };
    let why = format!(
        "{owner} has the image, and may be waiting for `cairn ceph enable`; if it has ended, run \
         `cairn osd blocklist add {who}`"
    );
    Err(Refusal::OfService { code: ErrorCode::BUSY, why })
}

/// Forgets the cephx keys whose certificates a request has revoked. So the limits on those bound these.
pub(super) fn forget_revoked(before: &OsdMap, next: &mut Working) {
    for (_, old, new) in before.auth.changes(&next.osd_map.auth) {
        for key in old.iter().flat_map(|entity| &entity.keys) {
            if new.is_none_or(|entity| !entity.has_key(&key.hash)) {
                next.cephx_keys.remove(&key.hash);
            }
        }
    }
}

impl OsdState {
    /// The secret for the keys of tickets; `None` while the Ceph protocol is off.
    pub fn ticket_secret(&self) -> Option<Key> {
        self.maps.current().ceph_since.and(self.ticket_secret)
    }

    /// The cephx keys of a client, the newest last.
    pub fn cephx_keys_of(&self, name: &EntityName) -> Vec<(KeyHash, Key)> {
        let keys = self.maps.current().auth.get(name).into_iter().flat_map(|entity| &entity.keys);
        keys.filter_map(|key| Some((key.hash, *self.cephx_keys.get(&key.hash)?))).collect()
    }
}
