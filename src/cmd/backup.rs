//! `cairn backup`: backups of VMs in a directory.

use super::output::columns;
use super::session::{block_on, now_ms};
use super::{Context, Format, act, print, print_json, print_line, text};
use crate::cmd::ask;
use anyhow::bail;
use cairn_admin::Call;
use cairn_admin::actions::{backup, backup_job, backup_restore, backup_target};
use cairn_admin::document::backups::{Backup, Backups};
use cairn_admin::queries::vms::ListBackupJobs;
use cairn_admin::vm::disks::Name;
use cairn_admin::vm::targets::{self, Place, Selection, named};
use std::collections::{BTreeMap, BTreeSet};

/// Subcommands of `cairn backup`.
#[derive(clap::Subcommand)]
pub enum Command {
    Create(Call<backup::Create>),
    /// List backups, also those of VMs that were removed
    Ls(Ls),
    Restore(Call<backup_restore::Restore>),
    Serve(super::backup_serve::Args),
    Verify(Call<backup::Verify>),
    Rm(Call<backup::Remove>),
    /// Manage backup targets
    #[command(subcommand)]
    Target(TargetCommand),
    /// Manage jobs that back up many VMs
    #[command(subcommand)]
    Job(JobCommand),
}

/// Subcommands of `cairn backup job`.
#[derive(clap::Subcommand)]
pub enum JobCommand {
    Add(Call<backup_job::Add>),
    Set(Call<backup_job::Set>),
    /// List the jobs with their results
    Ls,
    Rm(Call<backup_job::Remove>),
}

/// Subcommands of `cairn backup target`.
#[derive(clap::Subcommand)]
pub enum TargetCommand {
    Add(Call<backup_target::Add>),
    /// List the targets, as this machine sees them
    Ls,
    Rm(Call<backup_target::Remove>),
}

/// Which backups are listed.
#[derive(clap::Args)]
pub struct Ls {
    /// Name of the VM, image or group [default: all]
    name: Option<Name>,
    #[command(flatten)]
    place: Place,
}

/// Runs a subcommand of `cairn backup`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Create(call) => act(context, &call),
        Command::Ls(args) => ls(context, &args),
        Command::Restore(call) => act(context, &call),
        Command::Verify(call) => match block_on(call.request.offline())? {
            Some(done) => print_line(context.format, &done.text, &done.output),
            None => act(context, &call),
        },
        Command::Rm(call) => act(context, &call),
        Command::Serve(args) => block_on(super::backup_serve::run(context, &args)),
        Command::Job(JobCommand::Add(call)) => act(context, &call),
        Command::Job(JobCommand::Set(call)) => act(context, &call),
        Command::Job(JobCommand::Ls) => jobs(context),
        Command::Job(JobCommand::Rm(call)) => act(context, &call),
        Command::Target(TargetCommand::Add(call)) => act(context, &call),
        Command::Target(TargetCommand::Ls) => targets(context),
        Command::Target(TargetCommand::Rm(call)) => act(context, &call),
    }
}

async fn read(context: &Context, Ls { name, place }: &Ls) -> anyhow::Result<Backups> {
    let mut selection = Selection { name: name.clone(), ..Selection::default() };
    let all = match place.path.as_ref().map(|path| path.to_string_lossy()).zip(place.directory()?) {
        Some((path, directory)) => Backups::read(&path, &path, &directory, Some(&selection))?,
        None => {
            let mon = context.session().await?.mon;
            let targets = match &place.target {
                Some(target) => [named(&mon, Some(target)).await?].into_iter().collect(),
                None => targets::all(&mon).await?,
            };
            let vms = mon.vm_outlines().await?;
            selection.uuid =
                vms.iter().find(|vm| Some(&vm.name) == name.as_ref().and_then(Name::vm)).map(|vm| vm.uuid);
            let all = targets.iter().map(|(name, target)| Backups::of(name, target, Some(&selection)));
            Backups::from_iter(all).with_names(&vms)
        }
    };
    let is_unknown = selection.uuid.is_none()
        && all.backups.is_empty()
        && all.targets.iter().all(|it| it.problem.is_none());
    name.as_ref().filter(|_| is_unknown).map_or(Ok(all), |name| Err(selection.lacks(name)))
}

/// The VM of each backup. The start of its UUID tells namesakes apart.
fn labels(backups: &[Backup], has_cluster: bool) -> Vec<String> {
    let mut uuids: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for backup in backups {
        uuids.entry(&backup.vm).or_default().insert(&backup.uuid);
    }
    let label = |Backup { vm, vm_now, uuid, .. }: &Backup| match (vm_now, uuids[vm.as_str()].len() > 1) {
        (Some(now), _) if now != vm => format!("{vm} (now {now})"),
        (None, true) if has_cluster && !vm.contains('/') => format!("{vm} ({uuid:.8}, gone)"),
        (None, true) => format!("{vm} ({uuid:.8})"),
        (None, false) if has_cluster && !vm.contains('/') => format!("{vm} (gone)"),
        _ => vm.clone(),
    };
    backups.iter().map(label).collect()
}

fn ls(context: &Context, args: &Ls) -> anyhow::Result<()> {
    let all = block_on(read(context, args))?;
    match context.format {
        Format::Json => print_json(&all)?,
        Format::Text => print(&columns(
            ["VM", "BACKUP", "TARGET", ">SIZE", ">ADDED", "KIND", ">VERIFIED", "NOTE"],
            labels(&all.backups, args.place.path.is_none()).into_iter().zip(all.backups).map(|(vm, it)| {
                let verified = match (&it.problem, it.verified_ms) {
                    (Some(_), _) => "DAMAGED".to_owned(),
                    (None, Some(at)) => format!("{} ago", text::age(now_ms().saturating_sub(at))),
                    (None, None) => "-".to_owned(),
                };
                let kind = if it.scheduled { "scheduled" } else { "manual" };
                let kind = it.job_id.map_or(kind.to_owned(), |id| format!("job {id}"));
                let (size, added) = (text::bytes(it.size), text::bytes(it.stored));
                [vm, it.id, it.target, size, added, kind, verified, it.problem.unwrap_or(it.note)]
            }),
        ))?,
    }
    match all.targets.into_iter().find_map(|target| target.problem) {
        Some(problem) => bail!("the list is incomplete: {problem}"),
        None => Ok(()),
    }
}

fn targets(context: &Context) -> anyhow::Result<()> {
    let known = block_on(async { targets::all(&context.session().await?.mon).await })?;
    let Backups { targets, .. } =
        known.iter().map(|(name, target)| Backups::of(name, target, None)).collect();
    match context.format {
        Format::Json => print_json(&targets),
        Format::Text => print(&columns(
            ["NAME", "PATH", ">FREE", "PROBLEM"],
            targets.into_iter().map(|it| {
                [
                    it.name,
                    it.path,
                    it.free.map_or("-".to_owned(), text::bytes),
                    it.problem.unwrap_or("-".to_owned()),
                ]
            }),
        )),
    }
}

fn jobs(context: &Context) -> anyhow::Result<()> {
    let every = |ms: Option<u64>| {
        ms.map_or("never".to_owned(), |ms| text::time_in_words(std::time::Duration::from_millis(ms)))
    };
    ask(context, &ListBackupJobs {}, |jobs| {
        columns(
            ["JOB", "VMS", "TARGET", "EVERY", "AT", "KEEP", "FULL", "VERIFY", ">LAST RUN", "PROBLEM"],
            jobs.into_iter().map(|it| {
                let vms = it.tag.map_or("all".to_owned(), |tag| format!("tag {tag}"));
                let problem = it.failures.first_key_value().map(|(vm, why)| match it.images {
                    Some(_) => why.clone(),
                    None => format!("fails for {} of {} VMs, first {vm}: {why}", it.failures.len(), it.vms),
                });
                let ago = |at| format!("{} ago", text::age(now_ms().saturating_sub(at)));
                [
                    it.id.map_or("-".to_owned(), |id| id.to_string()),
                    it.images.map_or(vms, |images| format!("images {images}")),
                    it.target,
                    every(Some(it.every_ms)),
                    it.at,
                    it.keep,
                    every(it.full_every_ms),
                    every(it.verify_every_ms),
                    it.newest_ms.map_or("-".to_owned(), ago),
                    problem.unwrap_or("-".to_owned()),
                ]
            }),
        )
    })
}
