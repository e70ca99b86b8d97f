//! How the keys of encrypted OSDs are protected, and how far each OSD follows that. Only a [`ClusterKey`] is secret.
//!
//! `docs/internals/disk-keys.md` has the protocol.

use cairn_types::{
    BasicRecipients, HostName, KeyRecipients, Level, OsdId, OsdMap, OsdUuid, SharedMap, Since, Stretch,
    Timestamp, VariantSince,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Fewest holders with which OSDs still start while one is down.
pub const HOLDERS_MIN: usize = 3;
/// The level that has basic protection, and the task that erases keys.
pub const BASIC_LEVEL: Level = Level(4);

/// What opens the disks. The values are the public part of the recovery key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Protection {
    /// Nobody has chosen, or the monitors were rebuilt without the choice. OSDs keep what they have.
    #[default]
    Unset,
    /// Each disk has its key in the open, unless the policy has [`Basic`] protection.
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

/// The default protection: one system disk opens the disks, and so do the disks of two machines together.
///
/// It is no variant of [`Protection`], so that clients of level 3 can still read the list of machines.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Basic {
    /// The public part of the recovery key.
    pub recovery: [u8; 32],
    /// The public parts of the cluster keys: one, or one and its successor.
    pub keys: Vec<[u8; 32]>,
    /// If not, each disk also has its key in the open, as on one machine.
    pub is_sealed: bool,
}

/// An X25519 key that opens all disks with basic protection.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterKey {
    /// The public part.
    pub public: [u8; 32],
    /// The secret.
    pub private: [u8; 32],
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterKey").field("public", &self.public).finish_non_exhaustive()
    }
}

/// The cluster keys of basic protection, and who has them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClusterKeys {
    /// Those that the policy names. Only [`crate::Query::ClusterKeys`] returns them.
    pub secrets: Vec<ClusterKey>,
    /// The machines that have stored them.
    pub stored_by: BTreeSet<HostName>,
    /// Whether a machine or a disk has left the cluster with the newest one, or with a share of it.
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
    /// Basic protection. With it, `protection` is off.
    #[serde(default, with = "Since::<4>")]
    pub basic: Option<Basic>,
    /// See [`KeyRecipients::barred`].
    #[serde(default, with = "Since::<4>")]
    pub barred: BTreeSet<[String; 2]>,
}

impl KeyPolicy {
    /// The recovery key of any kind of protection.
    pub fn recovery(&self) -> Option<[u8; 32]> {
        self.protection.recovery().or(self.basic.as_ref().map(|basic| basic.recovery))
    }

    /// Whether disks are to have no key in the open.
    pub fn is_sealed(&self) -> bool {
        self.protection.recovery().is_some() || self.basic.as_ref().is_some_and(|basic| basic.is_sealed)
    }

    /// The recipients for a disk of this machine; `None` if it has only the open key.
    pub fn recipients_on(&self, machine: &str) -> Option<KeyRecipients> {
        let Some(Basic { recovery, keys, is_sealed }) = self.basic.clone() else { return self.recipients() };
        Some(KeyRecipients::basic(recovery, BasicRecipients { keys, machine: machine.to_owned(), is_sealed }))
    }

    /// The recipients that [`Protection`] names.
    pub fn recipients(&self) -> Option<KeyRecipients> {
        let holders = self.holders.iter().filter(|_| matches!(self.protection, Protection::Machines(_)));
        let holders = holders.map(|(name, holder)| (name.to_string(), holder.key)).collect();
        let mut recipients = KeyRecipients::new(self.protection.recovery()?, holders);
        let are_holders = |pair: &&[String; 2]| pair.iter().all(|name| recipients.holders.contains_key(name));
        recipients.barred = self.barred.iter().filter(are_holders).cloned().collect();
        Some(recipients)
    }

    /// The pairs of holders that may stand in one room. None is barred while no other pair could start an OSD.
    pub fn pairs_in_one_room(&self, stretch: &Stretch) -> BTreeSet<[String; 2]> {
        let names: Vec<&str> = self.holders.keys().map(HostName::as_str).collect();
        let are_apart = |pair: &[&str; 2]| {
            let rooms = pair.map(|name| stretch.room_of(name));
            pair.contains(&stretch.witness.as_str())
                || matches!(rooms, [Some(one), Some(other)] if one != other)
        };
        let pairs = names.iter().flat_map(|&one| names.iter().map(move |&other| [one, other]));
        let (apart, together): (Vec<_>, Vec<_>) =
            pairs.filter(|[one, other]| one < other).partition(are_apart);
        together.into_iter().filter(|_| !apart.is_empty()).map(|pair| pair.map(str::to_owned)).collect()
    }

    /// The next step of an OSD on `machine` whose disk has slots for `has`, and of which the monitors have `recorded`.
    pub fn follow(&self, machine: &str, has: Option<&KeyRecipients>, recorded: Option<KeyState>) -> Follow {
        let wanted = self.recipients_on(machine);
        let state = if has.is_some_and(KeyRecipients::is_sealed) {
            KeyState::Sealed(self.version)
        } else {
            KeyState::Open(self.version)
        };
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
    /// Whether the store has basic protection, but lies on the system disk, beside the cluster key.
    #[serde(default, with = "Since::<4>")]
    pub is_beside_key: bool,
}

impl OsdKey {
    /// The record of a store on a disk of its own.
    pub fn new(uuid: OsdUuid, state: KeyState) -> Self {
        OsdKey { uuid, state, is_beside_key: false }
    }

    /// Whether this is still the store of that OSD.
    pub fn is_present(&self, map: &OsdMap, osd: OsdId) -> bool {
        map.osds.get(&osd).is_some_and(|info| info.uuid == Some(self.uuid))
    }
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
    /// The keys of basic protection.
    #[serde(default, with = "Since::<4>")]
    pub cluster_keys: ClusterKeys,
}

impl KeyMap {
    /// The last report of an OSD's present store; `None` if that is not encrypted.
    pub fn state(&self, map: &OsdMap, osd: OsdId) -> Option<KeyState> {
        self.osds.get(&osd).filter(|record| record.is_present(map, osd)).map(|record| record.state)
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

    /// Whether each of these machines has stored the cluster keys.
    pub fn all_store<'a>(&self, mut machines: impl Iterator<Item = &'a HostName>) -> bool {
        machines.all(|machine| self.cluster_keys.stored_by.contains(machine))
    }

    /// Whether any OSD has last reported a key that is not in the open.
    pub fn has_sealed_disk(&self, map: &OsdMap) -> bool {
        self.states(map).any(|(_, state)| matches!(state, Some(KeyState::Sealed(_) | KeyState::Locked)))
    }

    /// Whether no disk needs a former key, or can still be sealed to one.
    pub fn all_follow(&self, map: &OsdMap) -> bool {
        // Rebuilt monitors may lack the record of an encrypted OSD until it runs.
        let follows =
            |(osd, state): (_, Option<_>)| state.map_or(map.is_up(osd), |state| self.is_current(state));
        self.policy.protection != Protection::Unset && self.states(map).all(follows)
    }
}

/// The start of basic protection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BeginBasic {
    /// The recovery key that the sender has seen.
    pub from: Option<[u8; 32]>,
    /// The public part of the new one.
    pub recovery: [u8; 32],
    /// The first cluster key. Several are those of disks that are sealed already.
    pub keys: Vec<ClusterKey>,
    /// Whether the disks have these keys already, so that they stay sealed.
    pub is_continued: bool,
}

/// A change to the [`KeyMap`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KeyCommand {
    /// Changes the protection, unless somebody else has done so since it was `from`.
    Protect {
        /// What the sender has seen.
        from: Protection,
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
    /// Begins basic protection. If that is on, only the recovery key changes.
    #[serde(with = "VariantSince::<4>")]
    BeginBasic(BeginBasic),
    /// A machine has stored the cluster keys, of which this is the newest. The monitors then take any step that is due.
    #[serde(with = "VariantSince::<4>")]
    Stored((HostName, [u8; 32])),
    /// Offers the successor of an outdated cluster key.
    #[serde(with = "VariantSince::<4>")]
    Rotate(ClusterKey),
}
