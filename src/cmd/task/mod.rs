//! `cairn task`: the work that the cluster has given to its machines.

pub mod show;

pub use cairn_admin::task::*;

use super::session::block_on;
use super::{Context, print_line};
use cairn_mon_api::{Request, TaskCommand, TaskId};
use serde_json::json;
use std::process::ExitCode;

/// Subcommands of `cairn task`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// List the tasks that wait or run, and the last ones that have ended
    Ls(show::LsArgs),
    /// Show all of one task
    Show(One),
    /// End a task; what was done by then stays
    Stop(One),
}

/// Selects a task.
#[derive(clap::Args)]
pub struct One {
    /// Number of the task
    #[arg(value_name = "TASK", value_parser = parse_task)]
    task: TaskId,
}

fn parse_task(text: &str) -> Result<TaskId, String> {
    text.parse().map(TaskId).map_err(|_| format!("'{text}' is not the number of a task"))
}

/// Runs a subcommand of `cairn task`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Ls(args) => show::ls(context, &args)?,
        Command::Show(One { task }) => show::show(context, task)?,
        Command::Stop(One { task }) => {
            block_on(async {
                let session = context.session().await?;
                Ok(session.mon.change(Request::Task(TaskCommand::Stop { task })).await?)
            })?;
            print_line(context.format, &format!("Task {task} is stopped."), &json!({"stopped": task}))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
