//! Backup jobs: a schedule for all VMs, or for those with a tag.

use super::prelude::*;
use crate::dependants::schedules;
use crate::vm::actions::schedule::{Timing, require_series};
use crate::vm::disks::{DiskSet, require_pool};
use crate::vm::targets;
use cairn_mon_api::Query;
use cairn_mon_api::hardware::parse_tag;
use cairn_mon_api::vm_schedules::{BackupJob, Plan, VmScheduleCommand, parse_target_name};

outputs! {
    /// A backup job. Without a tag or images it covers all VMs. It has no number below cluster level 4.
    ChangedJob { id: Option<u32>, target: String, tag: Option<String>, images: Option<String> }
}

#[derive(clap::Args)]
struct Scope {
    /// Only the VMs with this tag [default: all VMs]
    #[arg(long, value_parser = parse_tag)]
    tag: Option<String>,
    /// Instead of VMs: the images and groups of a POOL or a POOL/NAMESPACE/, one POOL/IMAGE, or group:POOL/GROUP
    #[arg(long, value_name = "IMAGES", conflicts_with = "tag")]
    images: Option<String>,
    /// The backup target, if there are several
    #[arg(long, value_name = "NAME", value_parser = parse_target_name)]
    target: Option<String>,
}

impl Scope {
    async fn new_job(&self, admin: &Admin) -> anyhow::Result<BackupJob> {
        let (target, _) = targets::named(admin.mon(), self.target.as_deref()).await?;
        Ok(BackupJob { target, tag: self.tag.clone(), number: None, images: self.images.clone() })
    }
}

/// The jobs that are accepted, oldest first.
async fn jobs(admin: &Admin, accept: impl Fn(&BackupJob) -> bool) -> anyhow::Result<Vec<(BackupJob, Plan)>> {
    let all = schedules(admin.mon(), Query::Schedules).await?.jobs;
    Ok(all.iter().filter(|(job, _)| accept(job)).map(|(job, plan)| (job.clone(), plan.clone())).collect())
}

async fn siblings(admin: &Admin, of: &BackupJob) -> anyhow::Result<Vec<(BackupJob, Plan)>> {
    jobs(admin, |job| job.target == of.target && job.tag == of.tag && job.images == of.images).await
}

#[derive(clap::Args)]
struct Which {
    /// Number of the job; without it, the only job with that tag and target
    #[arg(conflicts_with_all = ["tag", "images", "target"])]
    job: Option<u32>,
    #[command(flatten)]
    scope: Scope,
}

impl Which {
    async fn find(&self, admin: &Admin) -> anyhow::Result<(BackupJob, Plan)> {
        let mut found = match self.job {
            Some(number) => jobs(admin, |job| job.number == Some(number)).await?,
            None => siblings(admin, &self.scope.new_job(admin).await?).await?,
        };
        if let [(first, _), _, ..] = &found[..] {
            let numbers: Vec<_> = found.iter().filter_map(|(job, _)| Some(job.number?.to_string())).collect();
            let (vms, numbers) = (vms_of(first), numbers.join(" or "));
            return Err(invalid(format!("several jobs back up {vms}: give the number of one, {numbers}")));
        }
        found
            .pop()
            .ok_or_else(|| missing("there is no such backup job; `cairn backup job ls` lists all".to_owned()))
    }
}

fn vms_of(job: &BackupJob) -> String {
    let vms = || job.tag.as_ref().map_or("all VMs".to_owned(), |tag| format!("the VMs with tag {tag}"));
    job.images.clone().unwrap_or_else(vms)
}

fn name_of(job: &BackupJob) -> String {
    job.number.map_or("The job".to_owned(), |number| format!("Job {number}"))
}

fn changed(BackupJob { target, tag, number, images }: BackupJob) -> ChangedJob {
    ChangedJob { id: number, target, tag, images }
}

async fn describe(admin: &Admin, job: &BackupJob, plan: &Plan) -> anyhow::Result<String> {
    let (every, keep) = (text::time_in_words(Duration::from_millis(plan.every_ms)), plan.keep.in_words());
    let vms = admin.mon().vm_outlines().await?;
    let count = match &job.images {
        Some(scope) => DiskSet::covered_by(admin, scope).await?.len(),
        None => vms.iter().filter(|vm| job.tag.as_ref().is_none_or(|tag| vm.tags.contains(tag))).count(),
    };
    let (name, vms, target) = (name_of(job), vms_of(job), &job.target);
    Ok(format!("{name} backs up {vms} ({count} now) to {target} every {every}. Retention: {keep}."))
}

/// Add a job that backs up all VMs, those with a tag, or the images of other hypervisors
///
/// It also covers VMs that are created, restored or tagged later. It runs beside other jobs and the VMs' own schedules,
/// and prunes only its own backups. Nothing is added if the same job exists.
#[derive(clap::Args)]
pub struct Add {
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    timing: Timing,
}

impl Action for Add {
    const COMMAND: &str = "backup job add";
    const RIGHT: &str = VMS;
    type Output = ChangedJob;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (new, plan) = (self.scope.new_job(admin).await?, self.timing.plan(None, true)?);
        if let Some(scope) = &new.images {
            require_series(admin, "a job for images").await?;
            require_pool(admin, scope.trim_start_matches("group:"))?;
            DiskSet::covered_by(admin, scope).await?.iter().try_for_each(|set| set.require(admin))?;
        }
        let is_another = |(job, other): &(BackupJob, Plan)| job.tag != new.tag || !other.is_like(&plan);
        if jobs(admin, |job| job.target == new.target).await?.iter().any(is_another) {
            require_series(admin, &format!("a further job in {}", new.target)).await?;
        }
        admin.change(VmScheduleCommand::Job((new.clone(), Some(plan.clone()))).into()).await?;
        let (same, others): (Vec<_>, Vec<_>) =
            siblings(admin, &new).await?.into_iter().partition(|(_, other)| other.is_like(&plan));
        let (job, _) =
            same.into_iter().next().context("another request has removed or changed the new job")?;
        let mut text = describe(admin, &job, &plan).await?;
        for (other, _) in &others {
            text += &format!(" {} runs beside it, and keeps its own backups.", name_of(other));
        }
        done(text, changed(job))
    }
}

/// Change a backup job
///
/// Options that are left out keep their value. With a shorter retention, its next runs remove its older backups.
#[derive(clap::Args)]
pub struct Set {
    #[command(flatten)]
    which: Which,
    #[command(flatten)]
    timing: Timing,
}

impl Action for Set {
    const COMMAND: &str = "backup job set";
    const RIGHT: &str = VMS;
    type Output = ChangedJob;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (job, known) = self.which.find(admin).await?;
        let plan = self.timing.plan(Some(&known), true)?;
        admin.change(VmScheduleCommand::Job((job.clone(), Some(plan.clone()))).into()).await?;
        done(describe(admin, &job, &plan).await?, changed(job))
    }
}

/// Remove a backup job; its backups are kept, and no other job prunes them
#[derive(clap::Args)]
pub struct Remove {
    #[command(flatten)]
    which: Which,
}

impl Action for Remove {
    const COMMAND: &str = "backup job rm";
    const RIGHT: &str = VMS;
    type Output = ChangedJob;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (job, _) = self.which.find(admin).await?;
        admin.change(VmScheduleCommand::Job((job.clone(), None)).into()).await?;
        let text =
            format!("{} for {} in {} is removed. Its backups stay.", name_of(&job), vms_of(&job), job.target);
        done(text, changed(job))
    }
}
