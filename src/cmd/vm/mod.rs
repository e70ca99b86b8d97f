//! `cairn vm`: manages virtual machines.

mod change;
mod console;
mod run;
pub mod show;
mod top;
mod whole;

use super::Context;
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::vm::actions::{bulk, container, create, guest, import, lifecycle, settings};

/// Subcommands of `cairn vm`.
#[derive(clap::Subcommand)]
pub enum Command {
    Create(Box<Call<create::Create>>),
    Import(Call<import::Import>),
    /// List the VMs
    Ls(show::Filter),
    /// List the load of the running VMs, the busiest first
    Top,
    /// Show the availability and the outages of a VM
    History {
        /// Name of the VM
        name: cairn_ha::VmName,
    },
    /// Show the details of a VM
    Show(show::One),
    /// Show what happened when a VM was last started or interrupted
    Why(show::One),
    Start(Call<lifecycle::Start>),
    Shutdown(Call<lifecycle::Shutdown>),
    Stop(Call<lifecycle::Stop>),
    Reset(Call<lifecycle::Reset>),
    Pause(Call<lifecycle::Pause>),
    Resume(Call<lifecycle::Resume>),
    Migrate(Call<lifecycle::Migrate>),
    Bulk(Call<bulk::Bulk>),
    UserData(Call<guest::ShowUserData>),
    Console(console::Args),
    Set(Box<Call<settings::Set>>),
    #[command(flatten)]
    Change(change::Command),
    Rm(Call<lifecycle::Remove>),
    #[command(flatten)]
    Whole(whole::Command),
    /// Manage the kernels of containers
    #[command(subcommand)]
    Kernel(KernelCommand),
    #[command(hide = true)]
    Run(run::Args),
}

/// Subcommands of `cairn vm kernel`.
#[derive(clap::Subcommand)]
pub enum KernelCommand {
    Import(Call<container::ImportKernel>),
}

/// Runs a subcommand of `cairn vm`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Create(call) => act(context, &call),
        Command::History { name } => {
            super::ask(context, &cairn_admin::queries::vms::ShowHistory { name }, super::history::text)
        }
        Command::Import(call) => act(context, &call),
        Command::Top => top::run(context),
        Command::Ls(filter) => show::ls(context, &filter),
        Command::Bulk(call) => act(context, &call),
        Command::UserData(call) => act(context, &call),
        Command::Show(args) => show::show(context, &args),
        Command::Why(args) => show::why(context, &args),
        Command::Start(call) => act(context, &call),
        Command::Shutdown(call) => act(context, &call),
        Command::Stop(call) => act(context, &call),
        Command::Reset(call) => act(context, &call),
        Command::Pause(call) => act(context, &call),
        Command::Resume(call) => act(context, &call),
        Command::Migrate(call) => act(context, &call),
        Command::Console(args) => console::run(context, &args),
        Command::Set(call) => act(context, &call),
        Command::Change(command) => change::run(context, command),
        Command::Rm(call) => act(context, &call),
        Command::Whole(command) => whole::run(context, command),
        Command::Kernel(KernelCommand::Import(call)) => act(context, &call),
        Command::Run(args) => run::run(context, &args),
    }
}
