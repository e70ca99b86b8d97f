//! iSCSI targets, their initiators, and the gateways that serve them. A gateway has the name of its machine's mgr.

use crate::hardware::ImageId;
use crate::notices::Secret;
use cairn_types::{HostName, SessionId, SharedMap, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

pub const PORT: u16 = 3260;
/// Time between two beacons of a gateway, in milliseconds.
pub const BEACON_MS: u64 = 500;
/// Windows takes no other lengths.
pub const SECRET_LEN: RangeInclusive<usize> = 12..=16;

/// The CHAP secrets of an initiator.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Secrets {
    pub initiator: Secret,
    /// For mutual CHAP.
    pub target: Secret,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lun {
    /// It always has an id.
    pub image: ImageId,
    /// What initiators know the disk by. It follows from the ids of cluster, pool and image.
    pub identifier: [u8; 16],
    /// Random. The reservations in the image count only with the same value.
    pub binding: [u8; 16],
    /// Whether it announces physical blocks of 4 KiB.
    pub physical_4k: bool,
}

/// Who serves a target.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Ownership {
    /// The version of the map in which the owner or its session last changed. Late requests name an older one.
    pub term: u64,
    pub owner: Option<HostName>,
    /// The one session with which the owner may use the images.
    pub session: Option<SessionId>,
    /// The gateway to which the owner is to hand over.
    pub next: Option<HostName>,
    /// The reason for the last change.
    pub why: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Target {
    pub iqn: String,
    pub luns: BTreeMap<u8, Lun>,
    pub initiators: BTreeSet<String>,
    pub ownership: Ownership,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IscsiMap {
    /// It increases with every change.
    pub version: u64,
    /// The addresses on which each gateway listens.
    pub portals: SharedMap<HostName, Vec<SocketAddr>>,
    /// The initiators that some target allows.
    pub initiators: SharedMap<String, Secrets>,
    pub targets: SharedMap<String, Target>,
    /// Sessions of former owners that may still exist.
    pub fenced: SharedMap<SessionId, HostName>,
}

impl IscsiMap {
    /// All LUNs, each with the name of its target.
    pub fn luns(&self) -> impl Iterator<Item = (&String, u8, &Lun)> {
        let targets = self.targets.iter();
        targets.flat_map(|(name, target)| target.luns.iter().map(move |(number, lun)| (name, *number, lun)))
    }
}

/// Changes of a target. They apply together or not at all.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Edit {
    /// Each gets the lowest number that was free before the edit.
    pub add: Vec<Lun>,
    pub remove: Vec<u8>,
    /// An initiator that is known keeps its secrets.
    pub allow: BTreeMap<String, Secrets>,
    pub deny: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum IscsiCommand {
    /// Replaces the addresses of these gateways. One without any stops.
    SetPortals(BTreeMap<HostName, Vec<SocketAddr>>),
    Create {
        name: String,
        iqn: String,
        edit: Edit,
    },
    Edit {
        name: String,
        edit: Edit,
    },
    Remove {
        name: String,
    },
    SetSecrets {
        initiators: Vec<String>,
        secrets: Secrets,
    },
    Move {
        name: String,
        to: HostName,
    },
    /// The owner announces its session. An earlier one is fenced.
    Register {
        name: String,
        term: u64,
        session: SessionId,
    },
    /// The owner has stopped serving. It is fenced unless all its I/O has ended.
    Release {
        name: String,
        session: SessionId,
        is_idle: bool,
    },
}

/// What the leader decides by itself.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Decision {
    /// Gives a target another owner: at once with a fence, or when the present one has released it.
    Assign { name: String, term: u64, to: HostName, is_forced: bool, why: String },
    /// A fenced session no longer exists.
    Ended(SessionId),
}

/// What an owner says of a target.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Served {
    /// Whether each LUN is open, or has a fault.
    pub is_ready: bool,
    /// Whether an initiator was heard in the last two seconds.
    pub is_used: bool,
    /// For how long it has waited for the cluster without any progress.
    pub stalled_ms: u64,
    /// The number of sessions of each initiator that has any.
    pub sessions: BTreeMap<String, u16>,
    /// The LUNs that are open.
    pub luns: BTreeSet<u8>,
    /// Why LUNs cannot be opened.
    pub faults: BTreeMap<u8, String>,
}

/// A login that a gateway has refused.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Refusal {
    pub at: Timestamp,
    pub initiator: String,
    pub from: IpAddr,
    pub why: String,
}

/// A gateway's sign of life.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Beacon {
    /// The version of the map that it follows.
    pub version: u64,
    pub is_stopping: bool,
    /// Its portals, each with the reason if it cannot listen there.
    pub portals: BTreeMap<SocketAddr, Option<String>>,
    pub targets: BTreeMap<String, Served>,
    /// The targets to whose owners it has sent an initiator since the last beacon.
    pub redirected: BTreeSet<String>,
    /// The newest one.
    pub refusal: Option<Refusal>,
    /// Its fenced sessions that no longer exist.
    pub ended: BTreeSet<SessionId>,
}

impl Beacon {
    pub fn listens(&self) -> bool {
        !self.is_stopping && self.portals.values().any(Option::is_none)
    }
}

/// The map without secrets, with the last beacons of the gateways that are not silent.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IscsiStatus {
    pub map: IscsiMap,
    pub beacons: BTreeMap<HostName, Beacon>,
}

impl IscsiStatus {
    /// What the owner of a target says of it.
    pub fn served(&self, name: &str) -> Option<&Served> {
        let owner = self.map.targets.get(name)?.ownership.owner.as_ref()?;
        self.beacons.get(owner)?.targets.get(name)
    }
}

/// Checks the name of a target, which becomes the end of its IQN.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if (1..=63).contains(&name.len()) && name.chars().all(is_allowed) && !name.starts_with('-') {
        return Ok(());
    }
    Err("invalid target name: must be 1 to 63 lower-case letters, digits and '-', and not start with '-'"
        .into())
}

/// Checks an iSCSI name. Windows builds its own from the host's name, so that may have underscores.
pub fn check_iqn(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-.:_".contains(c);
    let has_type = ["iqn.", "eui.", "naa."].iter().any(|start| name.starts_with(start));
    if has_type && (5..=223).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err("invalid iSCSI name: must be such as iqn.1998-01.com.vmware:esx1; Linux has its own in \
         /etc/iscsi/initiatorname.iscsi"
        .into())
}
