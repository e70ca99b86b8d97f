//! Schedules: images that get snapshots by themselves, how often, and which of these stay. The monitors keep the
//! schedules with their results. The active mgr carries them out.

use crate::hardware::ImageId;
pub use crate::keep::{Keep, ParseKeepError};
use crate::notices::Secret;
use crate::vm_schedules::{BackupJob, BackupState, BackupTarget, Plan, VmJob, VmSchedule, VmScheduleCommand};
use cairn_types::{DAY_MS, Fsid, PoolId, SharedMap, Since, Timestamp, VariantSince};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;

/// Most schedules in a cluster. With the limits below, all of them fit into one message.
pub const SCHEDULES_MAX: usize = 1 << 12;
/// Length of the name of a pool or an image in bytes.
pub const NAME_LEN_MAX: usize = 255;
/// Most other clusters in which this one makes copies.
pub const PEERS_MAX: usize = 16;
/// Most monitors that are kept of another cluster.
pub const PEER_MONITORS_MAX: usize = 16;
/// Length of a certificate or key in bytes.
pub const PEM_LEN_MAX: usize = 16 << 10;
/// Length of the reason of a failure in bytes.
pub const WHY_LEN_MAX: usize = 512;
/// Shortest time between two snapshots.
pub const EVERY_MIN_MS: u64 = 5_000;
/// Longest time between two snapshots: a week.
pub const EVERY_MAX_MS: u64 = 7 * DAY_MS;
/// Most snapshots that a schedule keeps of an image.
pub const KEPT_MAX: u64 = 1_000;
/// Start of the names of scheduled snapshots. The time follows, and the line of an image with copies elsewhere.
pub const SNAPSHOT_PREFIX: &str = "scheduled-";

/// Returns the name of a scheduled snapshot: `scheduled-2026-12-24T05:00:00Z`.
///
/// If the image has copies in other clusters, its line follows: `scheduled-2026-12-24T05:00:00Z-3f2a91c0`. Each promotion
/// draws another one. So snapshots with the same name have the same content, in whatever cluster.
pub fn snapshot_name(at: Timestamp, line: Option<u32>) -> String {
    let time = at.to_string();
    let line = line.map(|line| format!("-{line:08x}")).unwrap_or_default();
    format!("{SNAPSHOT_PREFIX}{}Z{line}", time.split('.').next().unwrap_or_default())
}

fn parse(name: &str) -> Option<(Timestamp, Option<u32>)> {
    let (time, line) = name.strip_prefix(SNAPSHOT_PREFIX)?.split_once('Z')?;
    let line = match line {
        "" => None,
        line => Some(u32::from_str_radix(line.strip_prefix('-')?, 16).ok()?),
    };
    let at = format!("{time}.000Z").parse().ok()?;
    // There is one way to write a name.
    (snapshot_name(at, line) == name).then_some((at, line))
}

/// Returns the time in the name of a scheduled snapshot; `None` for all other names.
pub fn snapshot_time(name: &str) -> Option<Timestamp> {
    parse(name).map(|(at, _)| at)
}

/// Returns the line in the name of a scheduled snapshot, if it has one.
pub fn snapshot_line(name: &str) -> Option<u32> {
    parse(name)?.1
}

/// An image by the names of its pool and itself.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ImagePath {
    pub pool: String,
    pub image: String,
}

impl fmt::Display for ImagePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.pool, self.image)
    }
}

/// Failed attempts since the last one that succeeded.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScheduleFailure {
    /// Time of the first of them.
    pub since: Timestamp,
    /// Their number.
    pub tries: u32,
    /// Reason of the last of them.
    pub why: String,
}

/// Another cluster in which this one makes copies of images.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Peer {
    /// Id of the cluster.
    pub fsid: Fsid,
    /// Addresses of its monitors.
    pub monitors: Vec<SocketAddr>,
    /// Certificates of its authority.
    pub ca_pem: String,
    /// The certificate of this cluster there.
    pub cert_pem: String,
    /// The private key for it.
    pub key_pem: Secret,
}

/// A pool of another cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Destination {
    /// Name of the cluster.
    pub peer: String,
    pub pool: String,
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.peer, self.pool)
    }
}

/// The copy of an image in another cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImageCopy {
    /// Where it is.
    pub to: Destination,
    /// Time of the newest snapshot that it has.
    pub newest: Option<Timestamp>,
    /// Time of the snapshot that is being sent.
    pub sending: Option<Timestamp>,
    /// What fails.
    pub failure: Option<ScheduleFailure>,
    /// Number of the pool in the other cluster. Without one, its name counts.
    #[serde(default, with = "Since::<2>")]
    pub pool: Option<PoolId>,
}

/// How often an image gets a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Schedule {
    /// Time between two snapshots, milliseconds.
    pub every_ms: u64,
    /// Which of them stay.
    pub keep: Keep,
    /// Time since which the schedule is as it is.
    pub since: Timestamp,
    /// Time of the last run that succeeded.
    pub last: Option<Timestamp>,
    /// Time of the newest snapshot. `None` also if the image is a copy, which gets its snapshots from elsewhere.
    pub newest: Option<Timestamp>,
    /// What fails.
    pub failure: Option<ScheduleFailure>,
    /// Its copy in another cluster.
    pub copy: Option<ImageCopy>,
    /// The image, whatever name it gets. Without this, its path counts.
    #[serde(default, with = "Since::<2>")]
    pub id: Option<ImageId>,
}

/// All schedules.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScheduleMap {
    /// Version that changes with each schedule or cluster that is set or removed, but not with the results.
    pub version: u64,
    pub schedules: SharedMap<ImagePath, Schedule>,
    /// Other clusters by the names that they have here.
    pub peers: SharedMap<String, Peer>,
    /// The schedules of whole VMs.
    #[serde(default, with = "Since::<2>")]
    pub vms: SharedMap<VmJob, VmSchedule>,
    /// Directories for backups, by name.
    #[serde(default, with = "Since::<2>")]
    pub targets: SharedMap<String, BackupTarget>,
    /// The backup jobs. Each has an entry in `vms` for each VM that it covers.
    #[serde(default, with = "Since::<3>")]
    pub jobs: SharedMap<BackupJob, Plan>,
    /// What is known of the backups of each VM in each target, scheduled or not.
    #[serde(default, with = "Since::<3>")]
    pub backups: SharedMap<VmJob, BackupState>,
    /// Number of the newest backup job.
    #[serde(default, with = "Since::<4>")]
    pub last_job: u32,
}

impl ScheduleMap {
    /// The schedules with the same VM and target: the VM's own first, then those of jobs.
    pub fn siblings(&self, of: &VmJob) -> impl Iterator<Item = (&VmJob, &VmSchedule)> {
        let is_of_images = of.images.is_some();
        let all = self.vms.range(of.without_job()..=VmJob { job: Some(u32::MAX), ..of.clone() });
        all.filter(move |(key, _)| key.images.is_some() == is_of_images)
    }

    pub fn without_results(&self) -> ScheduleMap {
        let reset = |(image, schedule): (&ImagePath, &Schedule)| {
            // What the copy has must not be removed here.
            let copy = schedule.copy.clone().map(|copy| ImageCopy { failure: None, ..copy });
            (image.clone(), Schedule { last: None, newest: None, failure: None, copy, ..schedule.clone() })
        };
        let vms = self
            .vms
            .iter()
            .map(|(job, it)| (job.clone(), VmSchedule { last: None, failure: None, ..it.clone() }));
        ScheduleMap {
            schedules: self.schedules.iter().map(reset).collect(),
            vms: vms.collect(),
            backups: SharedMap::new(),
            ..self.clone()
        }
    }

    /// Returns a copy without secrets.
    pub fn hidden(&self) -> ScheduleMap {
        let hide = |(name, peer): (&String, &Peer)| {
            (name.clone(), Peer { key_pem: Secret(String::new()), ..peer.clone() })
        };
        let targets = self.targets.iter().map(|(name, target)| {
            (
                name.clone(),
                BackupTarget { key: target.key.as_ref().map(|_| Secret(String::new())), ..target.clone() },
            )
        });
        ScheduleMap {
            peers: self.peers.iter().map(hide).collect(),
            targets: targets.collect(),
            ..self.clone()
        }
    }
}

/// Settings of a schedule. Those that are `None` stay.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SchedulePatch {
    pub image: ImagePath,
    /// The image by id. The schedule of a former namesake is replaced.
    pub id: ImageId,
    /// Time between two snapshots, milliseconds. A new schedule needs it.
    pub every_ms: Option<u64>,
    /// Which of them stay. A new schedule has [`Keep::USUAL`].
    pub keep: Option<Keep>,
    /// Where a copy follows the image, with the number of that pool. `Some(None)` ends the copying.
    pub to: Option<Option<(Destination, PoolId)>>,
}

/// The name that a pool of another cluster has now.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NamedPool {
    /// The pool as schedules name it.
    pub from: Destination,
    /// Its number in the other cluster.
    pub id: PoolId,
    /// Its name there.
    pub to: String,
}

/// A change to schedules.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ScheduleCommand {
    /// Adds the schedule of an image, or replaces it.
    Set {
        image: ImagePath,
        /// Time between two snapshots, milliseconds.
        every_ms: u64,
        /// Which of them stay.
        keep: Keep,
        /// Where a copy follows the image.
        to: Option<Destination>,
    },
    /// Ends the schedule of an image. Its snapshots stay.
    Remove { image: ImagePath },
    /// Records what became of an attempt.
    Record {
        image: ImagePath,
        /// Time of the run, if it succeeded at least in part.
        run: Option<Timestamp>,
        /// Time of the newest snapshot after it.
        newest: Option<Timestamp>,
        /// Why something failed.
        failure: Option<String>,
    },
    /// Records how far the copy of an image is.
    RecordCopy {
        image: ImagePath,
        /// Time of the newest snapshot that the copy has, if there is a newer one.
        newest: Option<Timestamp>,
        /// Time of the snapshot that is being sent.
        sending: Option<Timestamp>,
        /// Why something failed.
        failure: Option<String>,
    },
    /// Makes a snapshot now, and sends it.
    Run { image: ImagePath },
    /// Adds another cluster, or gives a known one new addresses and credentials.
    AddPeer {
        /// Its name here.
        name: String,
        /// How it is reached.
        peer: Peer,
    },
    /// Removes another cluster. No schedule may use it.
    RemovePeer {
        /// Its name here.
        name: String,
    },
    /// Adds the schedule of an image, or changes some of its settings.
    #[serde(with = "VariantSince::<2>")]
    Patch(Box<SchedulePatch>),
    /// Updates the references to a pool of another cluster.
    #[serde(with = "VariantSince::<2>")]
    NamePool(NamedPool),
    /// Changes the schedules of whole VMs, or backup targets.
    #[serde(with = "VariantSince::<2>")]
    Vm(Box<VmScheduleCommand>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_scheduled_snapshots_have_a_time() {
        let at = Timestamp(1_798_088_400_000);
        for (line, name) in [
            (None, "scheduled-2026-12-24T05:00:00Z"),
            (Some(0x2a), "scheduled-2026-12-24T05:00:00Z-0000002a"),
        ] {
            assert_eq!(snapshot_name(at.plus_ms(999), line), name);
            assert_eq!((snapshot_time(name), snapshot_line(name)), (Some(at), line));
        }
        for name in [
            "monday",
            "scheduled-",
            "scheduled-monday",
            "2026-12-24T05:00:00Z",
            "scheduled-2026-12-24T05:00Z",
        ] {
            assert_eq!(snapshot_time(name), None, "{name}");
        }
    }
}
