//! The subcommands of `cairn vm` for snapshots, clones, schedules and mirrors.

use crate::cmd::ask;
use crate::cmd::output::columns;
use crate::cmd::session::now_ms;
use crate::cmd::{Context, act, text};
use cairn_admin::Call;
use cairn_admin::queries::vms::{ListMirrors, ListSchedules, ListSnapshots};
use cairn_admin::vm::actions::{clone, mirror, schedule, snapshot};
use cairn_ha::VmName;

#[derive(clap::Subcommand)]
pub enum Command {
    /// Manage the snapshots of a VM
    #[command(subcommand)]
    Snap(Snap),
    Clone(Call<clone::CloneVm>),
    Template(Call<clone::Template>),
    /// Manage scheduled snapshots, backups and mirroring of VMs
    #[command(subcommand)]
    Schedule(Schedule),
    /// Show the mirrors of other clusters' VMs
    #[command(subcommand)]
    Mirror(Mirror),
    Promote(Call<mirror::Promote>),
    Demote(Call<mirror::Demote>),
}

#[derive(clap::Subcommand)]
pub enum Snap {
    Create(Call<snapshot::Create>),
    /// List the snapshots of a VM, oldest first
    Ls {
        /// Name of the VM
        name: VmName,
    },
    Rm(Call<snapshot::Remove>),
    Rollback(Call<snapshot::Rollback>),
}

#[derive(clap::Subcommand)]
pub enum Schedule {
    Add(Call<schedule::Add>),
    Set(Call<schedule::Set>),
    /// List the schedules of VMs with their results
    Ls,
    Run(Call<schedule::Run>),
    Rm(Call<schedule::Remove>),
}

#[derive(clap::Subcommand)]
pub enum Mirror {
    /// List the mirrors that this cluster could promote
    Ls,
}

pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Snap(Snap::Create(call)) => act(context, &call),
        Command::Snap(Snap::Ls { name }) => snapshots(context, &name),
        Command::Snap(Snap::Rm(call)) => act(context, &call),
        Command::Snap(Snap::Rollback(call)) => act(context, &call),
        Command::Clone(call) => act(context, &call),
        Command::Template(call) => act(context, &call),
        Command::Schedule(Schedule::Add(call)) => act(context, &call),
        Command::Schedule(Schedule::Set(call)) => act(context, &call),
        Command::Schedule(Schedule::Ls) => schedules(context),
        Command::Schedule(Schedule::Run(call)) => act(context, &call),
        Command::Schedule(Schedule::Rm(call)) => act(context, &call),
        Command::Mirror(Mirror::Ls) => mirrors(context),
        Command::Promote(call) => act(context, &call),
        Command::Demote(call) => act(context, &call),
    }
}

fn age(at_ms: u64) -> String {
    text::age(now_ms().saturating_sub(at_ms))
}

fn yes_or_no(is_so: bool) -> String {
    if is_so { "yes" } else { "no" }.to_owned()
}

fn snapshots(context: &Context, name: &VmName) -> anyhow::Result<()> {
    ask(context, &ListSnapshots { name: name.clone() }, |all| {
        let rows = all.into_iter().map(|it| {
            let note = match it.lost.first() {
                Some(image) => format!("UNUSABLE: its part of {image} is gone"),
                None if it.complete => it.note,
                None => "incomplete".to_owned(),
            };
            [it.name, age(it.created_ms), yes_or_no(it.frozen), note]
        });
        columns(["NAME", ">AGE", "FROZEN", "NOTE"], rows)
    })
}

fn schedules(context: &Context) -> anyhow::Result<()> {
    ask(context, &ListSchedules {}, |all| {
        let rows = all.into_iter().map(|it| {
            let by = it.job_id.map(|id| format!(" by job {id}")).unwrap_or_default();
            let what = match (it.backup, it.to) {
                (Some(target), _) => format!("backup to {target}{by}"),
                (None, Some(to)) => format!("mirror in {to}"),
                (None, None) => "snapshot".to_owned(),
            };
            let newest = it.newest_ms.map_or("-".to_owned(), |at| format!("{} ago", age(at)));
            [
                it.vm,
                what,
                text::age(it.every_ms),
                it.at,
                it.keep,
                newest,
                it.failure.unwrap_or("-".to_owned()),
            ]
        });
        columns(["VM", "WHAT", ">EVERY", "AT (UTC)", "KEEP", ">LAST RUN", "PROBLEM"], rows)
    })
}

fn mirrors(context: &Context) -> anyhow::Result<()> {
    ask(context, &ListMirrors {}, |all| {
        let rows = all
            .into_iter()
            .map(|it| [it.vm, it.pool, it.snapshot, age(it.created_ms), yes_or_no(it.demoted), it.uuid]);
        columns(["VM", "POOL", "SNAPSHOT", ">AGE", "DEMOTED THERE", "UUID"], rows)
    })
}
