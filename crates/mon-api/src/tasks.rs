//! Tasks: work that a machine does for the cluster. The monitors keep a task, so it needs neither a terminal nor
//! a browser that stays open.
//!
//! The machine's node agent claims a task before it begins, so that no task is done twice.

use crate::network::BridgeChange;
use crate::network_edit::NetworkEdit;
use crate::power::{PowerJob, Shutdown};
use crate::{LeaseCommand, StopLease};
use cairn_ha::VmName;
use cairn_types::{
    EntityKind, EntityName, HostName, Level, OsdId, SharedMap, ShellWord, Since, Timestamp, VariantSince,
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Number of a task. It is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TaskId(pub u64);

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What a machine does in a task.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Work {
    /// Creates an OSD and starts it.
    CreateOsd {
        /// Number of a destroyed OSD whose place it takes. Default: a free number.
        id: Option<OsdId>,
        /// Where it keeps its data.
        disk: NewDisk,
        /// Device class. Default: that of the disk.
        #[serde(default, with = "Since::<2>")]
        class: Option<String>,
        /// Whether its store is not encrypted.
        #[serde(default, with = "Since::<3>")]
        is_plain: bool,
        /// Whether the machine chooses the number of OSDs for the disk.
        #[serde(default, with = "Since::<4>")]
        fits_count: bool,
    },
    /// Starts a daemon that is stopped.
    StartDaemon(EntityName),
    /// Stops a daemon, also for the time after a restart of the machine.
    StopDaemon(EntityName),
    /// Stops a daemon and starts it again.
    RestartDaemon(EntityName),
    /// Removes the files of an OSD that was destroyed, and its store from the disk.
    RemoveOsd(OsdId),
    /// Does something to a VM that runs there.
    ActOnVm {
        vm: VmName,
        /// What to do.
        action: VmAction,
    },
    /// Restarts the daemons of a machine one by one, with tasks of their own.
    RestartNode(HostName),
    /// Replaces the disk of an OSD, with tasks of their own.
    ReplaceOsd {
        osd: OsdId,
        /// The new disk. Without it, the work ends when the old one may be taken out.
        disk: Option<NewDisk>,
    },
    /// Makes a light of a disk blink, so that somebody finds it in the machine.
    BlinkDisk(Blink),
    /// Creates or removes a bridge.
    #[serde(with = "VariantSince::<2>")]
    ChangeBridge(BridgeChange),
    /// As `ReplaceOsd`, for OSDs that share the old disk and the new one.
    #[serde(with = "VariantSince::<3>")]
    ReplaceOsds((Vec<OsdId>, Option<NewDisk>)),
    /// Takes over the OSD on the disk with this path.
    #[serde(with = "VariantSince::<3>")]
    AdoptOsd(String),
    /// Erases the disk of an OSD that was destroyed, and creates that OSD on it again, encrypted.
    #[serde(with = "VariantSince::<3>")]
    EncryptOsd(OsdId),
    /// Converts all OSDs that are not encrypted, with tasks of their own. With `true`, they are not drained.
    #[serde(with = "VariantSince::<3>")]
    EncryptOsds(bool),
    /// Changes the machine's network.
    #[serde(with = "VariantSince::<3>")]
    EditNetwork(Box<NetworkEdit>),
    /// Reboots machines or powers one off, with tasks of their own.
    #[serde(with = "VariantSince::<3>")]
    Power(PowerJob),
    /// Has systemd shut this machine down.
    #[serde(with = "VariantSince::<3>")]
    Shutdown(Shutdown),
    /// As `ReplaceOsds`, also for one OSD. It fails rather than give up a working OSD whose data has no other place.
    #[serde(with = "VariantSince::<4>")]
    DrainAndReplace((Vec<OsdId>, Option<NewDisk>)),
    /// Erases the key on the disk of this destroyed OSD, or of each that the machine has.
    #[serde(with = "VariantSince::<4>")]
    EraseKeys(Option<OsdId>),
}

/// A disk that somebody looks for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Blink {
    /// Path on the machine.
    pub path: String,
    /// Serial number that the disk must have.
    pub serial: Option<String>,
    /// Time after which it ends, at most [`BLINK_MAX_S`].
    pub seconds: u32,
}

/// Longest time for which a disk blinks, in seconds.
pub const BLINK_MAX_S: u32 = 3600;

impl Blink {
    /// The command that does this on a machine.
    pub fn command(&self, node: &HostName) -> String {
        let serial = self.serial.as_ref().map(|serial| format!(" --serial {}", ShellWord(serial)));
        let (path, seconds) = (ShellWord(&self.path), self.seconds);
        format!("cairn node blink {node} {path}{} --for {seconds}s", serial.unwrap_or_default())
    }
}

/// Something that a user does to a running VM, and that the monitors need not know.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VmAction {
    /// Press the reset button.
    Reset,
    /// Stop the processors.
    Pause,
    /// Let the processors go on.
    Resume,
    /// Have the guest agent freeze the file systems. The number identifies this freeze.
    #[serde(with = "VariantSince::<2>")]
    Freeze(u64),
    /// End that freeze. Fails if it has ended before.
    #[serde(with = "VariantSince::<2>")]
    Thaw(u64),
    /// Give the guest its new hardware now.
    #[serde(with = "cairn_types::UnitSince::<2>")]
    Reconfigure,
    /// Bring its firewall up to date. Ends when the kernel has the rules.
    #[serde(with = "cairn_types::UnitSince::<4>")]
    UpdateFirewall,
}

/// The disk of a new OSD.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NewDisk {
    File {
        /// Size of the file.
        size_bytes: u64,
    },
    /// A block device, or a file that has its length already.
    Device {
        /// Path on the machine.
        path: String,
        /// Serial number that the disk must have, because paths change when disks are added.
        serial: Option<String>,
        /// Whether to lose what is on the disk.
        wipe: bool,
    },
    /// Partitions of a disk.
    #[serde(with = "VariantSince::<3>")]
    Shared(SharedDisk),
    /// A hard disk, with log and index on flash.
    #[serde(with = "VariantSince::<4>")]
    Logged(Box<LoggedDisk>),
}

/// A hard disk whose OSD has its log and index on another disk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoggedDisk {
    /// As in [`NewDisk::Device`].
    pub path: String,
    /// As in [`NewDisk::Device`].
    pub serial: Option<String>,
    /// Whether to lose what is on the hard disk, and on a flash disk without logs that is named by its serial number.
    pub wipe: bool,
    /// The other disk.
    pub log: LogDisk,
}

/// A flash disk for logs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogDisk {
    /// As in [`NewDisk::Device`].
    pub path: String,
    /// As in [`NewDisk::Device`].
    pub serial: Option<String>,
    /// The part of it that the OSD gets. Default: a fair share.
    pub size_bytes: Option<u64>,
}

impl LoggedDisk {
    /// The level that has such disks.
    pub const LEVEL: Level = Level(4);
}

/// A disk that is divided equally among OSDs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SharedDisk {
    /// As in [`NewDisk::Device`].
    pub path: String,
    /// As in [`NewDisk::Device`].
    pub serial: Option<String>,
    /// As in [`NewDisk::Device`].
    pub wipe: bool,
    /// Number of partitions.
    pub count: u8,
    /// The partition that gets an OSD, from 1; all if `None`.
    pub only: Option<u8>,
}

impl SharedDisk {
    /// Most OSDs on one disk.
    pub const COUNT_MAX: u8 = 16;
}

impl NewDisk {
    /// Whether a machine can have such a disk.
    fn is_valid(&self) -> bool {
        match self {
            NewDisk::File { .. } => true,
            NewDisk::Shared(disk) => {
                is_disk(&disk.path, disk.serial.as_deref())
                    && (2..=SharedDisk::COUNT_MAX).contains(&disk.count)
            }
            NewDisk::Device { path, serial, .. } => is_disk(path, serial.as_deref()),
            NewDisk::Logged(disk) => {
                is_disk(&disk.path, disk.serial.as_deref())
                    && is_disk(&disk.log.path, disk.log.serial.as_deref())
            }
        }
    }

    /// The options of commands that name it.
    pub fn options(&self) -> String {
        match self {
            NewDisk::File { size_bytes } => format!(" --size {size_bytes}"),
            NewDisk::Logged(disk) => {
                let LoggedDisk { path, serial, wipe, log } = LoggedDisk::clone(disk);
                let mut options = NewDisk::Device { path, serial, wipe }.options();
                options += &format!(" --log-device {}", ShellWord(&log.path));
                options.extend(log.serial.map(|serial| format!(" --log-serial {}", ShellWord(&serial))));
                options.extend(log.size_bytes.map(|size| format!(" --log-size {size}")));
                options
            }
            NewDisk::Device { path, serial, wipe }
            | NewDisk::Shared(SharedDisk { path, serial, wipe, .. }) => {
                let mut options = format!(" --device {}", ShellWord(path));
                if *wipe {
                    options += " --wipe";
                }
                if let Some(serial) = serial {
                    options += &format!(" --serial {}", ShellWord(serial));
                }
                options
            }
        }
    }
}

/// Whether a disk can have this path and serial number.
fn is_disk(path: &str, serial: Option<&str>) -> bool {
    let serial_len = serial.map_or(0, str::len);
    path.starts_with('/') && path.len() <= TASK_TEXT_LEN_MAX && serial_len <= TASK_TEXT_LEN_MAX
}

impl Work {
    /// The level at which [`Work::CreateOsd`] has `fits_count`.
    pub const FITTING_LEVEL: Level = Level(4);
    /// The level that has [`Work::DrainAndReplace`].
    pub const DRAIN_LEVEL: Level = Level(4);

    /// Whether it can be done again from the start after it was interrupted.
    pub fn is_repeatable(&self) -> bool {
        !matches!(
            self,
            Work::CreateOsd { .. }
                | Work::ActOnVm { action: VmAction::Reset, .. }
                | Work::ChangeBridge(_)
                | Work::EditNetwork(_)
        )
    }

    /// The daemon that it concerns; `None` for a daemon that is yet to be created.
    pub fn daemon(&self) -> Option<EntityName> {
        match self {
            Work::CreateOsd { id, .. } => id.map(EntityName::from),
            Work::StartDaemon(name) | Work::StopDaemon(name) | Work::RestartDaemon(name) => {
                Some(name.clone())
            }
            Work::RemoveOsd(osd) | Work::EncryptOsd(osd) => Some((*osd).into()),
            Work::EraseKeys(osd) => osd.map(EntityName::from),
            Work::ActOnVm { .. }
            | Work::RestartNode(_)
            | Work::ReplaceOsd { .. }
            | Work::ReplaceOsds(_)
            | Work::DrainAndReplace(_)
            | Work::BlinkDisk(_)
            | Work::AdoptOsd(_)
            | Work::EncryptOsds(_)
            | Work::EditNetwork(_)
            | Work::Power(_)
            | Work::Shutdown(_)
            | Work::ChangeBridge(_) => None,
        }
    }

    /// The daemon that it stops, for good or for a moment.
    pub fn stops(&self) -> Option<&EntityName> {
        match self {
            Work::StopDaemon(name) | Work::RestartDaemon(name) => Some(name),
            _ => None,
        }
    }

    /// Whether it has other tasks done.
    fn is_job(&self) -> bool {
        matches!(
            self,
            Work::RestartNode(_)
                | Work::ReplaceOsd { .. }
                | Work::ReplaceOsds(_)
                | Work::DrainAndReplace(_)
                | Work::EncryptOsds(_)
                | Work::Power(_)
        )
    }

    /// Whether one has to wait until the other has ended. OSDs are created one after the other, because each takes
    /// the next free number.
    pub fn excludes(&self, other: &Work) -> bool {
        let both_create = !self.is_repeatable() && !other.is_repeatable();
        let are_jobs = self.is_job() && other.is_job();
        both_create || are_jobs || self.daemon().is_some_and(|daemon| other.daemon() == Some(daemon))
    }

    /// Whether a machine can do it.
    pub fn is_valid(&self) -> bool {
        match self {
            Work::CreateOsd { class: Some(class), .. } if class.len() > TASK_TEXT_LEN_MAX => false,
            Work::CreateOsd { disk, .. } | Work::ReplaceOsd { disk: Some(disk), .. } => disk.is_valid(),
            Work::StartDaemon(name) | Work::StopDaemon(name) | Work::RestartDaemon(name) => {
                name.kind() != EntityKind::Client
            }
            Work::ChangeBridge(change) => change.is_valid(),
            Work::EditNetwork(edit) => edit.check().is_ok(),
            Work::Power(job) => job.is_valid(),
            Work::EncryptOsd(_) | Work::EncryptOsds(_) | Work::EraseKeys(_) | Work::Shutdown(_) => true,
            Work::AdoptOsd(path) => is_disk(path, None),
            Work::ReplaceOsds((osds, disk)) => {
                (2..=SharedDisk::COUNT_MAX.into()).contains(&osds.len()) && disk.iter().all(NewDisk::is_valid)
            }
            Work::DrainAndReplace((osds, disk)) => {
                (1..=SharedDisk::COUNT_MAX.into()).contains(&osds.len()) && disk.iter().all(NewDisk::is_valid)
            }
            Work::BlinkDisk(Blink { path, serial, seconds }) => {
                is_disk(path, serial.as_deref()) && (1..=BLINK_MAX_S).contains(seconds)
            }
            Work::RemoveOsd(_) | Work::ActOnVm { .. } | Work::RestartNode(_) | Work::ReplaceOsd { .. } => {
                true
            }
        }
    }
}

/// Longest text of a task, in bytes: its command, its progress and its result.
pub const TASK_TEXT_LEN_MAX: usize = 512;

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Work::CreateOsd { id, disk, .. } => {
                match id {
                    Some(osd) => write!(f, "create {osd} on ")?,
                    None => write!(f, "create an OSD on ")?,
                }
                match disk {
                    NewDisk::File { .. } => f.write_str("a new file"),
                    NewDisk::Device { path, .. } => f.write_str(path),
                    NewDisk::Logged(disk) => write!(f, "{} with its log on {}", disk.path, disk.log.path),
                    NewDisk::Shared(SharedDisk { path, only: Some(number), .. }) => {
                        write!(f, "partition {number} of {path}")
                    }
                    NewDisk::Shared(SharedDisk { path, count, .. }) => {
                        write!(f, "each of {count} partitions of {path}")
                    }
                }
            }
            Work::StartDaemon(name) => write!(f, "start {name}"),
            Work::StopDaemon(name) => write!(f, "stop {name}"),
            Work::RestartDaemon(name) => write!(f, "restart {name}"),
            Work::RemoveOsd(osd) => write!(f, "remove the files of {osd}"),
            Work::ActOnVm { vm, action } => {
                let verb = match action {
                    VmAction::Reset => "reset",
                    VmAction::Pause => "pause",
                    VmAction::Freeze(_) => "freeze the file systems of",
                    VmAction::Thaw(_) => "thaw the file systems of",
                    VmAction::Resume => "resume",
                    VmAction::Reconfigure => "reconfigure",
                    VmAction::UpdateFirewall => "update the firewall of",
                };
                write!(f, "{verb} VM {vm}")
            }
            Work::RestartNode(node) => write!(f, "restart the daemons of {node}"),
            Work::ReplaceOsd { osd, .. } => write!(f, "replace the disk of {osd}"),
            Work::BlinkDisk(Blink { path, .. }) => write!(f, "blink {path}"),
            Work::ChangeBridge(change) => change.fmt(f),
            Work::EditNetwork(edit) => edit.fmt(f),
            Work::Power(job) => {
                let nodes: Vec<_> = job.turns.iter().map(|turn| turn.node.as_str()).collect();
                write!(f, "{} {}", if job.stays_off { "power off" } else { "reboot" }, nodes.join(", "))
            }
            Work::Shutdown(_) => f.write_str("shut down"),
            Work::EncryptOsd(osd) => write!(f, "erase the disk of {osd} and encrypt it"),
            Work::EncryptOsds(_) => f.write_str("encrypt all OSDs"),
            Work::EraseKeys(Some(osd)) => write!(f, "erase the key of {osd}"),
            Work::EraseKeys(None) => f.write_str("erase the keys of removed OSDs"),
            Work::AdoptOsd(path) => write!(f, "adopt the OSD on {path}"),
            Work::ReplaceOsds((osds, _)) | Work::DrainAndReplace((osds, _)) => write!(
                f,
                "replace the disk of {}",
                osds.iter().map(OsdId::to_string).collect::<Vec<_>>().join(", ")
            ),
        }
    }
}

/// How far a task is.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    /// Share that is done, if it is known.
    pub percent: Option<u8>,
    /// The current step, for people.
    pub step: String,
}

/// What a task has made.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Output {
    /// Nothing that has a name.
    Nothing,
    Osd(OsdId),
    /// What it has done, for people.
    Note(String),
    /// The first OSD of a disk, and how many that has got, for people.
    #[serde(with = "VariantSince::<4>")]
    Osds((OsdId, String)),
}

/// The way a task ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The work is done.
    Done(Output),
    /// The work failed, with the reason for people.
    Failed(String),
    /// An operator stopped it. What was done by then stays.
    Stopped,
    /// No machine claimed it in time.
    Expired,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TaskState {
    /// The machine has not claimed it yet.
    Waiting,
    /// The machine does it.
    Running {
        /// Incarnation of the node agent that claimed it.
        agent: u64,
        /// Time at which it was claimed.
        since: Timestamp,
        /// How far it is.
        progress: Progress,
    },
    Ended {
        /// Time of the end.
        at: Timestamp,
        /// The way it ended.
        outcome: Outcome,
    },
}

/// A task of a machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Task {
    /// The machine that does it.
    pub node: HostName,
    /// What it does.
    pub work: Work,
    /// Who asked for it.
    pub asked_by: EntityName,
    /// Time at which it was asked for.
    pub asked_at: Timestamp,
    /// The command that does the same.
    pub command: String,
    /// How far it is.
    pub state: TaskState,
    /// The user or token for whom `asked_by` serves the API.
    #[serde(default, with = "Since::<3>")]
    pub user: Option<String>,
}

impl Task {
    /// Whether it has not ended yet.
    pub fn is_open(&self) -> bool {
        !matches!(self.state, TaskState::Ended { .. })
    }
}

/// All tasks of the cluster: those that wait or run, and the newest that have ended.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TaskMap {
    /// Version of the map. It increases with every change.
    pub version: u64,
    /// Number of the newest task.
    pub last_id: u64,
    /// The tasks by number.
    pub tasks: SharedMap<TaskId, Task>,
    /// For each machine, the version in which its open tasks last changed.
    pub changed: SharedMap<HostName, u64>,
    /// The job that may stop daemons now.
    #[serde(default, with = "Since::<2>")]
    pub lease: Option<StopLease>,
}

/// A change to the tasks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TaskCommand {
    /// Gives a machine a task.
    Create {
        /// The machine.
        node: HostName,
        /// What it is to do.
        work: Work,
        /// The sender of this request.
        asked_by: EntityName,
        /// The command that does the same.
        command: String,
        /// The user or token for whom `asked_by` serves the API.
        #[serde(default, with = "Since::<3>")]
        user: Option<String>,
    },
    /// Ends a task that waits or runs.
    Stop {
        /// The task to end.
        task: TaskId,
    },
    /// A node agent takes a task on. It must not begin before this is accepted.
    Claim {
        /// The task to take on.
        task: TaskId,
        /// The machine that sends this.
        node: HostName,
        /// Incarnation of its node agent.
        agent: u64,
        /// The incarnation before, if it had claimed the task and has ended since.
        after: Option<u64>,
    },
    /// A node agent tells how far a task is.
    Progress {
        /// The task that it does.
        task: TaskId,
        /// The machine that sends this.
        node: HostName,
        /// Incarnation of its node agent.
        agent: u64,
        /// How far it is.
        progress: Progress,
    },
    /// A node agent has ended a task.
    End {
        /// The task that it did.
        task: TaskId,
        /// The machine that sends this.
        node: HostName,
        /// Incarnation of its node agent.
        agent: u64,
        /// What it has made, or the reason why it failed.
        result: Result<Output, String>,
    },
    /// A job asks for the right to stop daemons, or uses it.
    #[serde(with = "VariantSince::<2>")]
    Lease(LeaseCommand),
}
