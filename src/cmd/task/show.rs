//! `cairn task ls` and `cairn task show`.

use crate::cmd::output::columns;
use crate::cmd::session::{block_on, now_ms};
use crate::cmd::{Context, Format, print, print_json, table, text};
use cairn_admin::task::{find, progress};
use cairn_api::document::tasks as document;
use cairn_mon_api::{Outcome, Output, Task, TaskId, TaskState};
use cairn_types::{HostName, Timestamp};

/// Selects tasks.
#[derive(clap::Args)]
pub struct LsArgs {
    /// Only those of this machine
    #[arg(long, value_name = "NAME")]
    node: Option<HostName>,
    /// Only pending and running tasks
    #[arg(long)]
    open: bool,
}

pub fn ls(context: &Context, args: &LsArgs) -> anyhow::Result<()> {
    let mut tasks = block_on(async { Ok(context.session().await?.mon.tasks(None).await?) })?;
    tasks.retain(|(_, task)| {
        args.node.as_ref().is_none_or(|node| *node == task.node) && (task.is_open() || !args.open)
    });
    match context.format {
        Format::Json => {
            print_json(&tasks.iter().map(|(id, task)| document::Task::new(*id, task)).collect::<Vec<_>>())
        }
        Format::Text => {
            let row = |(id, task): &(TaskId, Task)| {
                let (age, state) = (age(task.asked_at), state(&task.state));
                [id.to_string(), task.node.to_string(), task.work.to_string(), age, state]
            };
            print(&columns([">TASK", "NODE", "WORK", ">AGE", "STATE"], tasks.iter().map(row)))
        }
    }
}

pub fn show(context: &Context, id: TaskId) -> anyhow::Result<()> {
    let task = block_on(async { find(&context.session().await?, id).await })?;
    match context.format {
        Format::Json => print_json(&document::Task::new(id, &task)),
        Format::Text => print(&table(&[
            ("task", id.to_string()),
            ("node", task.node.to_string()),
            ("work", task.work.to_string()),
            ("command", task.command.clone()),
            ("asked by", document::Task::new(id, &task).user),
            ("age", age(task.asked_at)),
            ("state", state(&task.state)),
        ])),
    }
}

fn age(since: Timestamp) -> String {
    text::age(Timestamp(now_ms()).since_ms(since))
}

fn state(state: &TaskState) -> String {
    match state {
        TaskState::Waiting => "waits".to_owned(),
        TaskState::Running { progress: at, .. } => format!("runs{}", progress(at)),
        TaskState::Ended { outcome, .. } => match outcome {
            Outcome::Done(Output::Nothing) => "done".to_owned(),
            Outcome::Done(Output::Osd(osd)) => format!("done: {osd}"),
            Outcome::Done(Output::Note(note)) => format!("done: {note}"),
            Outcome::Failed(why) => format!("failed: {why}"),
            Outcome::Stopped => "stopped".to_owned(),
            Outcome::Expired => "expired: the machine did not begin it in time".to_owned(),
        },
    }
}
