//! Schedules of whole VMs, and the directories that take their backups.

use crate::notices::Secret;
use crate::schedules::{Destination, Keep, ScheduleFailure};
use cairn_ha::VmName;
use cairn_types::{Level, PoolId, Since, Timestamp, VariantSince};
use serde::{Deserialize, Serialize};

/// Most schedules of VMs in a cluster.
pub const VM_SCHEDULES_MAX: usize = 1 << 11;
/// Most backup targets in a cluster.
pub const TARGETS_MAX: usize = 16;
/// Most backup jobs in a cluster.
pub const JOBS_MAX: usize = 64;
/// Longest name of the images of a job or a backup, in bytes.
pub const IMAGES_LEN_MAX: usize = 512;
/// Most backup jobs for the same VMs in one target. Each gives each of them a schedule.
pub const SIBLING_JOBS_MAX: usize = 8;
/// The level from which a VM can have several schedules in one target, each with its own [`Series`].
pub const SERIES_LEVEL: Level = Level(4);
/// The tag of VMs that no backup job covers.
pub const NO_BACKUP: &str = "no-backup";
/// Length of the path of a backup target in bytes.
pub const PATH_LEN_MAX: usize = 1024;

/// A directory for backups, at the same path on all machines.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupTarget {
    /// Its absolute path.
    pub path: String,
    /// The number in its marker file. An empty mount point lacks it.
    pub id: u64,
    /// The key that encrypts its backups, in hexadecimal digits. It is empty for those who may not read secrets.
    #[serde(default, with = "Since::<3>")]
    pub key: Option<Secret>,
    /// What each machine mounts at the path when it needs the target.
    #[serde(default, with = "Since::<3>")]
    pub nfs: Option<NfsExport>,
}

/// A directory of an NFS server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NfsExport {
    /// As `mount` takes it: `SERVER:/PATH`.
    pub source: String,
    /// One of [`NfsExport::VERSIONS`]. Default: the newest that the server has.
    pub version: Option<String>,
}

impl NfsExport {
    /// The versions of the protocol.
    pub const VERSIONS: [&str; 5] = ["3", "4", "4.0", "4.1", "4.2"];
    const SOURCE_LEN_MAX: usize = 512;

    /// Whether it is safe as arguments of `mount`.
    pub fn is_valid(&self) -> bool {
        let is_server = |server: &str| match server.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
            Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
            None => {
                server.starts_with(|c: char| c.is_ascii_alphanumeric())
                    && server.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
            }
        };
        self.source.len() <= Self::SOURCE_LEN_MAX
            && self.source.split_once(":/").is_some_and(|(server, path)| {
                is_server(server) && !path.starts_with('/') && !path.contains(char::is_control)
            })
            && self.version.as_deref().is_none_or(|version| Self::VERSIONS.contains(&version))
    }
}

/// Identifies a job that backs up many VMs, also those that are created later.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct BackupJob {
    pub target: String,
    /// The tag of its VMs; `None` for all VMs.
    pub tag: Option<String>,
    /// Its number. The monitors give one to each job that lacks it, from [`SERIES_LEVEL`] on.
    #[serde(default, with = "Since::<4>")]
    pub number: Option<u32>,
    /// The images that it backs up instead of VMs, as the operator has named them.
    #[serde(default, with = "Since::<4>")]
    pub images: Option<String>,
}

/// Marks the backups of one job, or of one schedule of a VM. No other prunes them, not even a successor.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Series {
    /// Time at which the job or schedule was added.
    pub since: Timestamp,
    /// Number of the job.
    pub job: Option<u32>,
}

/// The backups of a VM in a target, as the last command or schedule that worked on them has found them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupState {
    /// When that was.
    pub checked: Timestamp,
    /// The moment that the newest backup without known damage shows.
    pub newest: Option<Timestamp>,
    /// Number of backups that cannot be restored.
    pub damaged: u32,
}

/// Checks the name of a backup target, which may become part of a path.
pub fn parse_target_name(name: &str) -> Result<String, String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if (1..=64).contains(&name.len()) && name.chars().all(is_plain) && !name.starts_with('-') {
        Ok(name.to_owned())
    } else {
        Err("a backup target's name has 1 to 64 letters, digits, '-' and '_', and no '-' first".to_owned())
    }
}

/// Identifies a schedule. A VM has at most one for snapshots, one of its own for each backup target, and one for
/// each job that covers it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct VmJob {
    pub vm: VmName,
    /// Name of the backup target; `None` for snapshots.
    pub backup: Option<String>,
    /// Number of the [`BackupJob`] that it comes from.
    #[serde(default, with = "Since::<4>")]
    pub job: Option<u32>,
    /// The images of other hypervisors that it is about. `vm` then names no VM.
    #[serde(default, with = "Since::<4>")]
    pub images: Option<String>,
}

impl VmJob {
    /// A VM's own schedule. It also stands for all backups of the VM in the target.
    pub fn own(vm: VmName, backup: Option<String>) -> VmJob {
        VmJob { vm, backup, job: None, images: None }
    }

    /// Stands for backups of images. `key` tells those of the same name apart.
    pub fn of_images(key: u128, images: &str, target: &str) -> VmJob {
        let vm = format!("{key:x}").parse().expect("32 digits are a name");
        VmJob { images: Some(images.to_owned()), ..VmJob::own(vm, Some(target.to_owned())) }
    }

    /// What it is about, in words.
    pub fn subject(&self) -> String {
        self.images.clone().unwrap_or_else(|| format!("VM {}", self.vm))
    }

    /// The same VM and target, whatever the job.
    pub fn without_job(&self) -> VmJob {
        VmJob { job: None, ..self.clone() }
    }
}

/// What an operator decides about a schedule.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    /// Time between two runs, milliseconds.
    pub every_ms: u64,
    /// Time after midnight UTC at which an interval begins, milliseconds.
    pub at_ms: u64,
    /// Which snapshots or backups stay.
    pub keep: Keep,
    /// The pool of another cluster that gets the snapshots, with its number there.
    pub to: Option<(Destination, PoolId)>,
    /// How its backups are kept restorable.
    #[serde(default, with = "Since::<3>")]
    pub upkeep: Upkeep,
    /// The mark of its backups. The monitors set it.
    #[serde(default, with = "Since::<4>")]
    pub series: Option<Series>,
    /// Whether it made the VM's scheduled backups that have no mark, before it got a series.
    #[serde(default, with = "Since::<4>")]
    pub owns_unmarked: bool,
}

impl Plan {
    /// Whether it may prune a scheduled backup with this mark.
    pub fn owns(&self, mark: Option<Series>) -> bool {
        mark == self.series || (mark.is_none() && self.owns_unmarked)
    }

    /// Its settings, with the backups of another plan.
    pub fn with_series_of(&self, other: &Plan) -> Plan {
        Plan { series: other.series, owns_unmarked: other.owns_unmarked, ..self.clone() }
    }

    /// Whether both have the same settings.
    pub fn is_like(&self, other: &Plan) -> bool {
        self.with_series_of(other) == *other
    }
}

/// Intervals of a backup schedule in milliseconds. `None` means never.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Upkeep {
    /// A run makes a full backup if the last one is this old.
    pub full_every_ms: Option<u64>,
    /// A run verifies all backups if one has not been verified for this long.
    pub verify_every_ms: Option<u64>,
}

/// A run that has made its snapshot or backup, or had nothing to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastRun {
    /// Time at which it began.
    pub at: Timestamp,
    /// The value of [`VmSchedule::requests`] then.
    pub requests: u32,
}

/// A schedule with its results.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VmSchedule {
    /// Its settings.
    pub plan: Plan,
    /// Time at which it was added.
    pub since: Timestamp,
    /// Counts the requests for a run out of turn.
    pub requests: u32,
    /// The last run that succeeded.
    pub last: Option<LastRun>,
    /// What fails.
    pub failure: Option<ScheduleFailure>,
    /// Whether a [`BackupJob`] has added it, and changes and ends it.
    #[serde(default, with = "Since::<3>")]
    pub is_of_job: bool,
}

impl VmSchedule {
    /// A schedule that has not run yet.
    pub fn new(plan: Plan, since: Timestamp) -> VmSchedule {
        VmSchedule { plan, since, requests: 0, last: None, failure: None, is_of_job: false }
    }
}

/// A change to the schedules of VMs, or to backup targets.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VmScheduleCommand {
    /// Adds a schedule, or replaces its settings.
    Set(VmJob, Plan),
    /// Ends a schedule. What it has made stays.
    Remove(VmJob),
    /// Asks for a run now.
    Run(VmJob),
    /// Records a run. It has both a result and a failure if only the pruning failed.
    Record(VmJob, Option<LastRun>, Option<String>),
    /// Adds a backup target, or replaces its directory.
    SetTarget(String, BackupTarget),
    /// Forgets a backup target. No schedule may use it.
    RemoveTarget(String),
    /// Adds a backup job, changes the one with that number, or with `None` ends it.
    #[serde(with = "VariantSince::<3>")]
    Job((BackupJob, Option<Plan>)),
    /// Records the state of a VM's backups in a target.
    #[serde(with = "VariantSince::<3>")]
    Checked((VmJob, BackupState)),
}

impl From<VmScheduleCommand> for crate::Request {
    fn from(command: VmScheduleCommand) -> Self {
        crate::Request::Schedule(crate::ScheduleCommand::Vm(Box::new(command)))
    }
}
