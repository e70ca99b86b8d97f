//! The work that the cluster gives to its machines.

use crate::progress::spinner;
use crate::session::{Session, unexpected};
use anyhow::bail;
use cairn_mon_api::{Outcome, Output, Progress, Reply, Request, Task, TaskCommand, TaskId, TaskState, Work};
use cairn_types::HostName;
use std::time::Duration;
use tokio::time::sleep;

/// Time between two questions for a task that a command waits for.
const INTERVAL: Duration = Duration::from_millis(300);
/// Longest wait for a machine that sends no reports. Its task stays open until it is back, which may be never.
const SILENT_MAX: Duration = Duration::from_secs(5 * 60);
const REPORTS_INTERVAL: Duration = Duration::from_secs(10);

/// Gives a machine a task. `command` is the command that does the same.
pub async fn create(
    session: &Session,
    node: &HostName,
    work: Work,
    mut command: String,
) -> anyhow::Result<TaskId> {
    // It only informs, so its length must not fail the work.
    command.truncate(command.floor_char_boundary(cairn_mon_api::TASK_TEXT_LEN_MAX));
    let (node, asked_by, user) = (node.clone(), session.name.clone(), session.user.clone());
    let request = Request::Task(TaskCommand::Create { node, work, asked_by, command, user });
    match session.mon.change(request).await? {
        Reply::Task { task } => Ok(task),
        other => Err(unexpected(&other)),
    }
}

/// Waits until a task has ended, and fails with its reason if it did. Also fails if its machine stays silent. The task
/// continues then, and if this is interrupted.
pub async fn wait(session: &Session, id: TaskId) -> anyhow::Result<Output> {
    unless_silent(session, id, SILENT_MAX, outcome(session, id)).await
}

/// As [`wait`], for a task that takes its machine off the network for at most `away`, which may be this one.
pub async fn wait_through_outage(session: &Session, id: TaskId, away: Duration) -> anyhow::Result<Output> {
    let session = &Session { mon: session.mon.with_timeout(away), ..session.share() };
    unless_silent(session, id, away, outcome(session, id)).await
}

/// Waits likewise until a task that lasts for a while has reached its first step, and returns that.
pub async fn wait_for_step(session: &Session, id: TaskId) -> anyhow::Result<String> {
    unless_silent(session, id, SILENT_MAX, first_step(session, id)).await
}

async fn unless_silent<T>(
    session: &Session,
    id: TaskId,
    silent_max: Duration,
    wait: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let silence = async {
        loop {
            sleep(REPORTS_INTERVAL).await;
            // One that has not begun expires by itself.
            let Task { node, state: TaskState::Running { .. }, .. } = find(session, id).await? else {
                continue;
            };
            let status = session.mon.node_reports().await?.into_iter().find(|status| status.name == node);
            if status.is_none_or(|status| Duration::from_millis(status.silent_ms) >= silent_max) {
                bail!(
                    "{node} has stopped reporting, and task {id} is still open: start {node}, or run `cairn task stop {id}`"
                );
            }
        }
    };
    tokio::select! {
        result = wait => result,
        error = silence => error,
    }
}

/// As [`wait`], for a caller that limits the time.
pub async fn outcome(session: &Session, id: TaskId) -> anyhow::Result<Output> {
    let spinner = spinner();
    loop {
        let Task { node, state, work, .. } = &find(session, id).await?;
        match state {
            TaskState::Waiting => spinner.set_message(format!("task {id} waits for {node}")),
            TaskState::Running { progress, .. } => {
                spinner.set_message(format!("task {id} runs on {node}{}", self::progress(progress)));
            }
            TaskState::Ended { outcome: Outcome::Done(output), .. } => return Ok(output.clone()),
            TaskState::Ended { outcome: Outcome::Failed(why), .. } => bail!("{node}: {why}"),
            TaskState::Ended { outcome: Outcome::Stopped, .. } if matches!(work, Work::EditNetwork(_)) => {
                bail!("task {id} was stopped: {node} rolls an unfinished change back")
            }
            TaskState::Ended { outcome: Outcome::Stopped, .. } => bail!("task {id} was stopped"),
            TaskState::Ended { outcome: Outcome::Expired, .. } => {
                bail!(
                    "{node} did not begin task {id} in time: is it on, and does `cairn node run` run there?"
                )
            }
        }
        spinner.tick();
        sleep(INTERVAL).await;
    }
}

async fn first_step(session: &Session, id: TaskId) -> anyhow::Result<String> {
    loop {
        match find(session, id).await?.state {
            TaskState::Running { progress, .. } if !progress.step.is_empty() => return Ok(progress.step),
            TaskState::Waiting | TaskState::Running { .. } => sleep(INTERVAL).await,
            TaskState::Ended { .. } => match outcome(session, id).await? {
                Output::Note(note) => return Ok(note),
                Output::Nothing | Output::Osd(_) | Output::Osds(_) => {
                    bail!("task {id} ended early: `cairn task show {id}`")
                }
            },
        }
    }
}

/// Reads a task.
pub async fn find(session: &Session, id: TaskId) -> anyhow::Result<Task> {
    let task = session.mon.tasks(Some(id)).await?.pop();
    task.map(|(_, task)| task).ok_or_else(|| crate::error::missing(format!("there is no task {id}")))
}

/// How far a running task is, for the end of a line. Empty if that is not known.
pub fn progress(progress: &Progress) -> String {
    let percent = progress.percent.map(|percent| format!(", {percent} %")).unwrap_or_default();
    let step = if progress.step.is_empty() { "" } else { ": " };
    format!("{percent}{step}{}", progress.step)
}
