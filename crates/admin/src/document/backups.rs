//! Backups and their targets. These functions read directories, and block while a NAS hangs.

use crate::sentence;
use crate::vm::targets::{self, Selection};
use cairn_backup::Target;
use cairn_mon_api::{VmOutline, vm_schedules};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A directory for backups, as the machine that answers sees it.
#[derive(Debug, Serialize, ToSchema)]
pub struct BackupTarget {
    /// Its name in the cluster.
    pub name: String,
    /// Its path on the machines.
    pub path: String,
    /// The NFS export that they mount there.
    pub nfs: Option<String>,
    /// Free space in bytes.
    pub free: Option<u64>,
    /// Whether the cluster has a key with which it encrypts the backups there.
    pub encrypted: bool,
    /// Why it cannot be used.
    pub problem: Option<String>,
}

/// A backup of a VM.
#[derive(Debug, Serialize, ToSchema)]
pub struct Backup {
    /// The name that the VM had, or `POOL/IMAGE`, or `group:POOL/GROUP`.
    pub vm: String,
    /// The name that it has now; none if the cluster does not have it.
    pub vm_now: Option<String>,
    /// Tells VMs of the same name apart.
    pub uuid: String,
    /// Its name in commands.
    pub id: String,
    /// Name of its target.
    pub target: String,
    /// The moment that it shows, milliseconds since 1970.
    pub created_ms: u64,
    /// Size of all images in bytes.
    pub size: u64,
    /// Bytes that it has added to the target.
    pub stored: u64,
    /// Whether a schedule made it, and may prune it.
    pub scheduled: bool,
    /// Number of the job that made it, if that is recorded.
    pub job_id: Option<u32>,
    /// Whether the guest's file systems were frozen.
    pub frozen: bool,
    /// The operator's remark.
    pub note: String,
    /// When it was last found to be intact.
    pub verified_ms: Option<u64>,
    /// Why it cannot be restored, if that is known.
    pub problem: Option<String>,
}

/// Backups, and the targets in which they were looked for.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct Backups {
    /// The backups of a target with a problem are missing from the list.
    pub targets: Vec<BackupTarget>,
    /// For each target and VM, the oldest comes first.
    pub backups: Vec<Backup>,
}

impl Backups {
    /// Reads a target. Without a selection, only its state is read.
    pub fn of(name: &str, known: &vm_schedules::BackupTarget, selection: Option<&Selection>) -> Backups {
        let read = targets::open(name, known)
            .and_then(|target| Backups::read(name, &known.path, &target, selection));
        let mut all = read.unwrap_or_else(|error| Backups::unreadable(name, &known.path, sentence(&error)));
        all.targets[0].encrypted = known.key.is_some();
        all.targets[0].nfs = known.nfs.as_ref().map(|export| export.source.clone());
        all
    }

    /// A target with a problem.
    pub fn unreadable(name: &str, path: &str, problem: String) -> Backups {
        let target = BackupTarget {
            name: name.to_owned(),
            path: path.to_owned(),
            free: None,
            encrypted: false,
            nfs: None,
            problem: Some(problem),
        };
        Backups { targets: vec![target], backups: Vec::new() }
    }

    /// Adds the present names of VMs.
    pub fn with_names(mut self, vms: &[VmOutline]) -> Backups {
        let names: BTreeMap<_, _> = vms.iter().map(|vm| (format!("{:032x}", vm.uuid), &vm.name)).collect();
        for backup in &mut self.backups {
            backup.vm_now = names.get(&backup.uuid).map(ToString::to_string);
        }
        self
    }

    /// Reads any directory.
    pub fn in_directory(path: &std::path::Path, selection: &Selection) -> anyhow::Result<Backups> {
        let name = path.to_string_lossy();
        Backups::read(&name, &name, &Target::open(path)?, Some(selection))
    }

    /// Reads a directory that is open.
    pub fn read(
        name: &str,
        path: &str,
        target: &Target,
        selection: Option<&Selection>,
    ) -> anyhow::Result<Backups> {
        let state = BackupTarget {
            name: name.to_owned(),
            path: path.to_owned(),
            free: target.free(),
            encrypted: false,
            nfs: None,
            problem: None,
        };
        let mut all = Backups { targets: vec![state], backups: Vec::new() };
        let Some(selection) = selection else { return Ok(all) };
        for folder in selection.folders(target)? {
            let contents = folder.contents()?;
            for backup in selection.among(&folder, &contents.backups) {
                let manifest = backup.manifest.as_ref().ok();
                all.backups.push(Backup {
                    vm: backup.name.clone(),
                    vm_now: None,
                    uuid: format!("{:032x}", folder.uuid),
                    id: backup.id.to_string(),
                    target: name.to_owned(),
                    created_ms: backup.id.time().0,
                    size: manifest
                        .iter()
                        .flat_map(|it| &it.images)
                        .map(|it| it.size)
                        .fold(0, u64::saturating_add),
                    stored: manifest.map_or(0, |it| it.stored),
                    scheduled: manifest.is_some_and(|it| it.scheduled),
                    job_id: manifest.and_then(|it| it.series?.job),
                    frozen: manifest.is_some_and(|it| it.frozen),
                    note: manifest.map(|it| it.note.clone()).unwrap_or_default(),
                    verified_ms: backup.verified.map(|at| at.0),
                    problem: contents.problem(backup),
                });
            }
        }
        Ok(all)
    }
}

impl FromIterator<Backups> for Backups {
    fn from_iter<I: IntoIterator<Item = Backups>>(parts: I) -> Backups {
        let mut all = Backups::default();
        for Backups { targets, backups } in parts {
            all.targets.extend(targets);
            all.backups.extend(backups);
        }
        all
    }
}

/// A job that backs up many VMs.
#[derive(Debug, Serialize, ToSchema)]
pub struct BackupJob {
    /// Its number; none below cluster level 4.
    pub id: Option<u32>,
    /// Name of its target.
    pub target: String,
    /// The tag of its VMs; none for all VMs.
    pub tag: Option<String>,
    /// The images that it backs up instead of VMs.
    pub images: Option<String>,
    /// Time between two runs, milliseconds.
    pub every_ms: u64,
    /// Time of day in UTC from which intervals count, such as 02:30.
    pub at: String,
    /// Its retention, such as 24h,7d,4w.
    pub keep: String,
    /// Time between two full backups, milliseconds; none for never.
    pub full_every_ms: Option<u64>,
    /// Time between two verifications, likewise.
    pub verify_every_ms: Option<u64>,
    /// Number of VMs that it backs up now.
    pub vms: usize,
    /// Start time of its last successful run for any of them, milliseconds since 1970.
    pub newest_ms: Option<u64>,
    /// The VMs whose last run failed, each with the reason.
    pub failures: BTreeMap<String, String>,
}

/// All backup jobs, oldest first.
pub fn jobs(map: &cairn_mon_api::ScheduleMap) -> Vec<BackupJob> {
    let describe = |(job, plan): (&vm_schedules::BackupJob, &vm_schedules::Plan)| {
        // Below level 4, only its settings tell which job a VM follows.
        let runs = map.vms.iter().filter(|(key, it)| {
            it.is_of_job
                && key.job == job.number
                && key.backup.as_ref() == Some(&job.target)
                && it.plan.is_like(plan)
        });
        BackupJob {
            id: job.number,
            target: job.target.clone(),
            tag: job.tag.clone(),
            images: job.images.clone(),
            every_ms: plan.every_ms,
            at: super::vm_snapshots::time_of_day(plan.at_ms),
            keep: plan.keep.to_string(),
            full_every_ms: plan.upkeep.full_every_ms,
            verify_every_ms: plan.upkeep.verify_every_ms,
            vms: runs.clone().filter(|(key, _)| key.images.is_none()).count(),
            newest_ms: runs.clone().filter_map(|(_, it)| Some(it.last?.at.0)).max(),
            failures: runs
                .filter_map(|(key, it)| {
                    Some((
                        key.images.clone().unwrap_or_else(|| key.vm.to_string()),
                        it.failure.as_ref()?.why.clone(),
                    ))
                })
                .collect(),
        }
    };
    let mut all: Vec<BackupJob> = map.jobs.iter().map(describe).collect();
    all.sort_by_key(|job| job.id);
    all
}
