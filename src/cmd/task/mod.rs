//! `cairn task`: the work that the cluster has given to its machines.

pub mod show;

use super::Context;
use crate::cmd::act;
use cairn_admin::Call;
use cairn_admin::actions::node::{StopTask, parse_task};
use cairn_mon_api::TaskId;

/// Subcommands of `cairn task`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// List pending, running and recently finished tasks
    Ls(show::LsArgs),
    /// Show the details of a task
    Show(One),
    Stop(Call<StopTask>),
}

/// Runs a subcommand of `cairn task`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Ls(args) => show::ls(context, &args),
        Command::Show(args) => show::show(context, args.task),
        Command::Stop(call) => act(context, &call),
    }
}

/// Selects a task.
#[derive(clap::Args)]
pub struct One {
    /// Number of the task
    #[arg(value_name = "TASK", value_parser = parse_task)]
    task: TaskId,
}
