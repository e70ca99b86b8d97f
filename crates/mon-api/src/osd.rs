//! Requests about OSDs and the CRUSH map, and reports of failed OSDs.

use crate::CrushEdit;
use bytes::Bytes;
use cairn_types::{EntityAddr, Epoch, Network, OsdId, OsdUuid, PathFault, Since, VariantSince, Weight};
use serde::{Deserialize, Serialize};

/// A position in the CRUSH hierarchy: type and name of each bucket above an item, such as `root=default
/// host=n1`, in any order.
pub type Location = Vec<(String, String)>;

/// A change to OSDs or to the CRUSH map.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OsdCommand {
    /// Assigns a number and a location to a new store. Repeating the command for the same store returns the
    /// same number.
    Create {
        /// Identifier of the store.
        uuid: OsdUuid,
        /// Number of a destroyed OSD to replace, or a free number. Chosen automatically if `None`.
        id: Option<OsdId>,
        /// Device class, such as `ssd`.
        class: Option<String>,
        /// CRUSH weight, by convention the capacity in TiB.
        weight: Weight,
        /// Location in the CRUSH hierarchy.
        location: Location,
    },
    /// An OSD reports that it is running and wants to be marked up.
    Boot {
        /// Number of the OSD.
        osd: OsdId,
        /// Identifier of its store. It must match the one registered for the OSD.
        uuid: OsdUuid,
        /// Address for clients.
        public: EntityAddr,
        /// Address for other OSDs.
        cluster: EntityAddr,
        /// Epochs `[begin, end)` of the interval that ended with a clean shutdown, if there was one.
        clean: Option<(Epoch, Epoch)>,
        /// Incarnations of this store that may be the newest one in the map. If the incarnation that was last
        /// up is missing, the store is an old copy or was restored from a backup.
        incarnations: Vec<u64>,
        /// Speed of its disk, and whether its copies are needed.
        ready: Readiness,
    },
    /// An OSD reports that it is about to stop.
    Stopping {
        /// Number of the OSD.
        osd: OsdId,
        /// Address of the incarnation that stops.
        public: EntityAddr,
    },
    /// Marks OSDs out, so that their data moves to other OSDs.
    Out {
        /// The OSDs to mark out.
        osds: Vec<OsdId>,
    },
    /// Marks OSDs in again.
    In {
        /// The OSDs to mark in.
        osds: Vec<OsdId>,
    },
    /// Marks OSDs down. A running OSD boots again by itself.
    Down {
        /// The OSDs to mark down.
        osds: Vec<OsdId>,
    },
    /// Abandons an OSD's store. A new store can take over its number and location.
    Destroy {
        /// The OSD to destroy.
        osd: OsdId,
        /// Confirms that the data on the OSD is lost permanently.
        confirmed: bool,
    },
    /// Removes an OSD together with its number and location.
    Purge {
        /// The OSD to remove.
        osd: OsdId,
        /// Confirms that the data on the OSD is lost permanently.
        confirmed: bool,
    },
    /// Declares the data of a down OSD lost, so that peering no longer waits for it.
    Lost {
        /// The OSD to declare lost.
        osd: OsdId,
        /// Confirms that writes stored only on this OSD are lost.
        confirmed: bool,
    },
    /// Sets the fraction of its CRUSH weight for which an OSD receives data.
    Reweight {
        /// The OSD to change.
        osd: OsdId,
        /// Fraction from 0 to 1.
        weight: Weight,
    },
    /// Sets how readily an OSD is chosen as primary.
    PrimaryAffinity {
        /// The OSD to change.
        osd: OsdId,
        /// Fraction from 0 (never, if avoidable) to 1.
        affinity: Weight,
    },
    /// Moves an OSD in the CRUSH hierarchy, or changes its CRUSH weight or device class.
    CrushPlace {
        /// The OSD to change.
        osd: OsdId,
        /// New CRUSH weight, if it changes.
        weight: Option<Weight>,
        /// New device class, if it changes.
        class: Option<String>,
        location: Location,
    },
    /// Replaces the whole CRUSH map.
    CrushSet {
        /// Encoded CRUSH map. The bytes are shared, because requests are copied each time they are forwarded.
        bytes: Bytes,
    },
    /// Edits a known version of the CRUSH map.
    #[serde(with = "VariantSince::<2>")]
    CrushEdit(CrushEdit),
    /// Lets another machine run an OSD that is down, and revokes its certificate.
    #[serde(with = "cairn_types::VariantSince::<3>")]
    Adopt(Adoption),
}

/// The store of an OSD, as the machine that takes it over has found it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Adoption {
    /// Number of the OSD.
    pub osd: OsdId,
    /// Id of its store.
    pub uuid: OsdUuid,
    /// The incarnations that the store knows. An outdated copy lacks the newest.
    pub incarnations: Vec<u64>,
    /// Its new place in the CRUSH map; `None` keeps the old one.
    pub location: Option<Location>,
}

/// The condition of an OSD that asks to boot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Readiness {
    /// Mean duration of a store commit while the OSD was down, in microseconds. `None` if it has not measured
    /// long enough.
    pub commit_us: Option<u32>,
    /// Whether a placement group with a copy on this OSD has too few other copies that are up.
    pub is_needed: bool,
}

/// The observation of a reporter.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Evidence {
    /// The target sends nothing.
    Silence {
        /// Duration of the silence in milliseconds.
        for_ms: u64,
    },
    /// The target's host refuses connections to its port, so the process is dead.
    Refused,
    /// The target sends messages again. This withdraws the report.
    Alive,
    /// The target contradicts its own earlier statement to a placement group, or what the group agreed on.
    Contradiction,
    /// An OSD reports its own disk as unresponsive, so it cannot serve requests.
    DiskHangs {
        /// Time since the disk last responded, in milliseconds.
        for_ms: u64,
    },
    /// The system of the target's machine acknowledges nothing, so the machine has lost power or its network.
    Unanswered {
        /// Duration of the silence in milliseconds.
        for_ms: u64,
    },
}

/// A report by one OSD about another, or about its own disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailureReport {
    /// The OSD that sends the report.
    pub reporter: OsdId,
    /// The OSD it is about.
    pub target: OsdId,
    /// Incarnation of the target: its `up_from` in the reporter's map.
    pub up_from: Epoch,
    /// The reporter's observation.
    pub evidence: Evidence,
}

impl std::fmt::Display for Evidence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seconds = |ms: &u64| *ms as f64 / 1e3;
        match self {
            Evidence::Silence { for_ms } => write!(f, "it has been silent for {:.1} s", seconds(for_ms)),
            Evidence::Refused => f.write_str("its port refuses connections"),
            Evidence::Alive => f.write_str("it answers"),
            Evidence::Contradiction => f.write_str("it contradicts itself"),
            Evidence::DiskHangs { for_ms } => {
                write!(f, "its disk has not answered for {:.1} s", seconds(for_ms))
            }
            Evidence::Unanswered { for_ms } => {
                write!(f, "its machine has acknowledged no packet for {:.1} s", seconds(for_ms))
            }
        }
    }
}

/// What an OSD has found on the network path to the machine of another.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PathReport {
    /// The OSD that has probed the path. It may be down.
    pub reporter: OsdId,
    /// An OSD at the other end.
    pub target: OsdId,
    pub network: Network,
    /// `None` if the path works again.
    pub fault: Option<PathFault>,
}

/// One line of the OSD tree.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TreeNode {
    /// Number of the bucket (negative) or OSD.
    pub id: i32,
    /// Number of levels above the item.
    pub depth: usize,
    /// Name of the bucket or OSD.
    pub name: String,
    /// Type of the item, such as `host` or `osd`.
    pub kind: String,
    /// Device class of an OSD.
    pub class: Option<String>,
    /// CRUSH weight.
    pub weight: Weight,
    /// The other OSDs on the disk of an OSD.
    #[serde(default, with = "Since::<3>")]
    pub same_disk: Vec<OsdId>,
    /// Serial number or path of the flash disk with the log of an OSD, and the other OSDs that have theirs there.
    #[serde(default, with = "Since::<4>")]
    pub log_disk: Option<(String, Vec<OsdId>)>,
}
