//! `cairn task ls` and `cairn task show`.

use crate::cmd::ask;
use crate::cmd::output::columns;
use crate::cmd::session::{block_on, now_ms};
use crate::cmd::{Context, table, text};
use cairn_admin::document::tasks::{Progress, Task};
use cairn_admin::queries::nodes::ListTasks;
use cairn_admin::task::{find, progress};
use cairn_mon_api::TaskId;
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
    ask(context, &ListTasks { node: args.node.clone(), open: Some(args.open) }, |tasks| {
        let row = |it: Task| {
            [it.task.to_string(), it.node.to_string(), it.work, age(it.asked_ms), state(&it.state)]
        };
        columns([">TASK", "NODE", "WORK", ">AGE", "STATE"], tasks.into_iter().map(row))
    })
}

pub fn show(context: &Context, id: TaskId) -> anyhow::Result<()> {
    let task = Task::new(id, &block_on(async { find(&context.session().await?, id).await })?);
    crate::cmd::show(context.format, task, |task| {
        table(&[
            ("task", id.to_string()),
            ("node", task.node.to_string()),
            ("work", task.work),
            ("command", task.command),
            ("asked by", task.user),
            ("age", age(task.asked_ms)),
            ("state", state(&task.state)),
        ])
    })
}

fn age(since: Timestamp) -> String {
    text::age(Timestamp(now_ms()).since_ms(since))
}

fn state(state: &Progress) -> String {
    match state {
        Progress::Waiting => "waits".to_owned(),
        Progress::Running { percent, step, .. } => {
            format!("runs{}", progress(&cairn_mon_api::Progress { percent: *percent, step: step.clone() }))
        }
        Progress::Done { osd: Some(osd), .. } => format!("done: {osd}"),
        Progress::Done { note: Some(note), .. } => format!("done: {note}"),
        Progress::Done { .. } => "done".to_owned(),
        Progress::Failed { why, .. } => format!("failed: {why}"),
        Progress::Stopped { .. } => "stopped".to_owned(),
        Progress::Expired { .. } => "expired: the machine did not begin it in time".to_owned(),
    }
}
