//! Backup jobs: one schedule for all VMs, or for those with a tag.

use super::prelude::*;
use super::vm_schedule::Timing;
use crate::dependants::schedules;
use crate::vm::targets;
use cairn_mon_api::Query;
use cairn_mon_api::hardware::parse_tag;
use cairn_mon_api::vm_schedules::{BackupJob, VmScheduleCommand, parse_target_name};

outputs! {
    /// A backup job. Without a tag it covers all VMs.
    ChangedJob { target: String, tag: Option<String> }
}

#[derive(clap::Args)]
struct Which {
    /// Only the VMs with this tag [default: all VMs]
    #[arg(long, value_parser = parse_tag)]
    tag: Option<String>,
    /// The backup target, if there are several
    #[arg(long, value_name = "NAME", value_parser = parse_target_name)]
    target: Option<String>,
}

impl Which {
    async fn job(&self, admin: &Admin) -> anyhow::Result<BackupJob> {
        Ok(BackupJob {
            target: targets::named(admin.mon(), self.target.as_deref()).await?.0,
            tag: self.tag.clone(),
        })
    }

    fn vms(&self) -> String {
        self.tag.as_ref().map_or("all VMs".to_owned(), |tag| format!("the VMs with tag {tag}"))
    }
}

/// Add or change a job that backs up all VMs, or those with a tag
///
/// It also covers VMs that are created, restored or tagged later. A VM's own schedule for the same target takes
/// precedence. Options that are left out keep their value.
#[derive(clap::Args)]
pub struct Add {
    #[command(flatten)]
    which: Which,
    #[command(flatten)]
    timing: Timing,
}

impl Action for Add {
    const COMMAND: &str = "backup job add";
    const RIGHT: &str = VMS;
    type Output = ChangedJob;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let (job, map) = (self.which.job(admin).await?, schedules(admin.mon(), Query::Schedules).await?);
        let plan = self.timing.plan(admin, map.jobs.get(&job), true).await?;
        let (every, keep) = (text::time_in_words(Duration::from_millis(plan.every_ms)), plan.keep.in_words());
        admin.change(VmScheduleCommand::Job((job.clone(), Some(plan))).into()).await?;
        let (BackupJob { target, tag }, vms) = (job, admin.mon().vm_outlines().await?);
        let count = vms.iter().filter(|vm| tag.as_ref().is_none_or(|tag| vm.tags.contains(tag))).count();
        let text = format!(
            "A job backs up {} ({count} now) to {target} every {every}. Retention: {keep}.",
            self.which.vms()
        );
        done(text, ChangedJob { target, tag })
    }
}

/// Remove a backup job; its backups are kept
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
        let job = self.which.job(admin).await?;
        admin.change(VmScheduleCommand::Job((job.clone(), None)).into()).await?;
        let BackupJob { target, tag } = job;
        done(
            format!("The job for {} in {target} is removed. Its backups stay.", self.which.vms()),
            ChangedJob { target, tag },
        )
    }
}
