//! `cairn backup`: backups of VMs in a directory.

use super::output::columns;
use super::session::{block_on, now_ms};
use super::{Context, Format, act, print, print_json, print_line, text};
use anyhow::bail;
use cairn_admin::Call;
use cairn_admin::actions::{backup, backup_restore, backup_target};
use cairn_admin::dependants::schedules;
use cairn_admin::document::backups::Backups;
use cairn_admin::whole::targets::{Place, Selection, named};
use cairn_ha::VmName;
use cairn_mon_api::Query;

/// Subcommands of `cairn backup`.
#[derive(clap::Subcommand)]
pub enum Command {
    Create(Call<backup::Create>),
    /// List backups, also those of VMs that were removed
    Ls(Ls),
    Restore(Call<backup_restore::Restore>),
    Verify(Call<backup::Verify>),
    Rm(Call<backup::Remove>),
    /// Manage the directories that take backups
    #[command(subcommand)]
    Target(TargetCommand),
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
    /// Name of the VM [default: all]
    name: Option<VmName>,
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
        Command::Target(TargetCommand::Add(call)) => act(context, &call),
        Command::Target(TargetCommand::Ls) => targets(context),
        Command::Target(TargetCommand::Rm(call)) => act(context, &call),
    }
}

async fn read(context: &Context, Ls { name, place }: &Ls) -> anyhow::Result<Backups> {
    let mut selection = Selection { name: name.clone(), ..Selection::default() };
    if let Some(path) = &place.path {
        return Backups::in_directory(path, &selection);
    }
    let mon = context.session().await?.mon;
    let targets = match &place.target {
        Some(target) => [named(&mon, Some(target)).await?].into_iter().collect(),
        None => schedules(&mon, Query::Schedules).await?.targets,
    };
    if let Some(name) = name {
        selection.uuid = mon.vm(name).await.ok().map(|vm| vm.hardware.uuid);
    }
    Ok(targets.iter().map(|(name, target)| Backups::of(name, target, Some(&selection))).collect())
}

fn ls(context: &Context, args: &Ls) -> anyhow::Result<()> {
    let all = block_on(read(context, args))?;
    match context.format {
        Format::Json => print_json(&all)?,
        Format::Text => print(&columns(
            ["VM", "BACKUP", "TARGET", ">SIZE", ">ADDED", "KIND", ">VERIFIED", "NOTE"],
            all.backups.into_iter().map(|it| {
                let verified = match (&it.problem, it.verified_ms) {
                    (Some(_), _) => "DAMAGED".to_owned(),
                    (None, Some(at)) => format!("{} ago", text::age(now_ms().saturating_sub(at))),
                    (None, None) => "-".to_owned(),
                };
                let kind = if it.scheduled { "scheduled" } else { "manual" }.to_owned();
                let (size, added) = (text::bytes(it.size), text::bytes(it.stored));
                [it.vm, it.id, it.target, size, added, kind, verified, it.problem.unwrap_or(it.note)]
            }),
        ))?,
    }
    match all.targets.into_iter().find_map(|target| target.problem) {
        Some(problem) => bail!("the list is incomplete: {problem}"),
        None => Ok(()),
    }
}

fn targets(context: &Context) -> anyhow::Result<()> {
    let map = block_on(async { schedules(&context.session().await?.mon, Query::Schedules).await })?;
    let Backups { targets, .. } =
        map.targets.iter().map(|(name, target)| Backups::of(name, target, None)).collect();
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
