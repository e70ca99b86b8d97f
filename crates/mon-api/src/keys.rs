//! How the keys of encrypted OSDs are protected, and how far each OSD follows that. Nothing here is secret.
//!
//! `docs/decisions/disk-keys.md` has the protocol.

use cairn_types::{HostName, KeyRecipients, OsdId, OsdMap, OsdUuid, SharedMap, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Fewest holders with which OSDs still start while one is down.
pub const HOLDERS_MIN: usize = 3;

/// What opens the disks. The values are the public part of the recovery key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Protection {
    /// Nobody has chosen, or the monitors were rebuilt without the choice. OSDs keep what they have.
    #[default]
    Unset,
    /// Each disk has its key in the open.
    Off,
    /// Any two holders, or the recovery key.
    Machines([u8; 32]),
    /// Only the recovery key.
    Manual([u8; 32]),
}

impl Protection {
    /// The recovery key, if protection is on.
    pub fn recovery(self) -> Option<[u8; 32]> {
        match self {
            Protection::Unset | Protection::Off => None,
            Protection::Machines(key) | Protection::Manual(key) => Some(key),
        }
    }
}

/// A machine that has a share of each disk's key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Holder {
    /// Its public key.
    pub key: [u8; 32],
    /// Whether a machine was removed since. Together with that one, this key would still open old disks.
    pub is_outdated: bool,
}

/// What OSDs seal their keys to.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyPolicy {
    /// It rises with each change that OSDs have to follow.
    pub version: u64,
    /// Time of that change.
    pub changed: Timestamp,
    /// What opens the disks.
    pub protection: Protection,
    /// The holders. They register also while protection is off.
    pub holders: BTreeMap<HostName, Holder>,
}

impl KeyPolicy {
    /// The recipients for a new disk; `None` if its key lies in the open.
    pub fn recipients(&self) -> Option<KeyRecipients> {
        let holders = self.holders.iter().filter(|_| matches!(self.protection, Protection::Machines(_)));
        let holders = holders.map(|(name, holder)| (name.to_string(), holder.key)).collect();
        Some(KeyRecipients::new(self.protection.recovery()?, holders))
    }

    /// The next step of an OSD whose disk is sealed to `has`, and of which the monitors have `recorded`.
    pub fn follow(&self, has: Option<&KeyRecipients>, recorded: Option<KeyState>) -> Follow {
        let wanted = self.recipients();
        let state = if has.is_some() { KeyState::Sealed(self.version) } else { KeyState::Open(self.version) };
        match recorded {
            // Without a record, a holder could delete the key that this policy names.
            None => Follow::Report(KeyState::Unknown),
            Some(_) if self.protection != Protection::Unset && wanted.as_ref() != has => Follow::Seal(wanted),
            Some(recorded) if recorded != state => Follow::Report(state),
            Some(_) => Follow::Nothing,
        }
    }
}

/// What an OSD does about the policy. It reads the policy again afterwards.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Follow {
    /// It follows the policy, and the monitors know that.
    Nothing,
    /// Rewrite the key area.
    Seal(Option<KeyRecipients>),
    /// Tell the monitors.
    Report(KeyState),
}

/// What an encrypted OSD has reported. The numbers are versions of the policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KeyState {
    /// It has not compared its disk with the policy yet.
    Unknown,
    /// Its key lies in the open.
    Open(u64),
    /// Its key is sealed.
    Sealed(u64),
    /// It waits for its key.
    Locked,
}

/// The record of an encrypted store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OsdKey {
    /// The store. The record ends with it.
    pub uuid: OsdUuid,
    /// Its last report.
    pub state: KeyState,
}

/// The monitors' state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyMap {
    /// What the OSDs have to follow.
    pub policy: KeyPolicy,
    /// The encrypted stores.
    pub osds: SharedMap<OsdId, OsdKey>,
    /// The OSD whose conversion has begun.
    pub converting: Option<OsdId>,
}

impl KeyMap {
    /// The last report of an OSD's present store; `None` if that is not encrypted.
    pub fn state(&self, map: &OsdMap, osd: OsdId) -> Option<KeyState> {
        let uuid = map.osds.get(&osd)?.uuid?;
        self.osds.get(&osd).filter(|record| record.uuid == uuid).map(|record| record.state)
    }

    /// The same for all OSDs that are not destroyed.
    pub fn states<'a>(&'a self, map: &'a OsdMap) -> impl Iterator<Item = (OsdId, Option<KeyState>)> + 'a {
        let existing = map.osds.iter().filter(|(_, info)| !info.is_destroyed());
        existing.map(|(osd, _)| (*osd, self.state(map, *osd)))
    }

    /// The OSDs that wait for their keys.
    pub fn locked<'a>(&'a self, map: &'a OsdMap) -> impl Iterator<Item = OsdId> + 'a {
        let locked =
            self.states(map).filter(|(osd, state)| *state == Some(KeyState::Locked) && !map.is_up(*osd));
        locked.map(|(osd, _)| osd)
    }

    /// Whether an OSD in this state has the newest policy on its disk.
    pub fn is_current(&self, state: KeyState) -> bool {
        matches!(state, KeyState::Open(version) | KeyState::Sealed(version) if version == self.policy.version)
    }
}

/// A change to the [`KeyMap`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KeyCommand {
    /// Changes the protection, unless somebody else has done so since it was `from`.
    Protect {
        /// What the sender has seen.
        from: Protection,
        /// The new protection.
        to: Protection,
    },
    /// A machine becomes a holder, or has a new key. It must have stored the private key.
    Hold(HostName, [u8; 32]),
    /// A machine without a monitor stops being a holder, if enough others are left.
    Release(HostName),
    /// Records the state of an encrypted store.
    Report(OsdId, OsdKey),
    /// Begins or ends the conversion of an OSD.
    Converting(Option<OsdId>),
}
