//! What operators have asked for: the actions of the audit log, joined with the tasks that machines do for them.

use super::tasks;
use crate::audit::is_stoppable;
use cairn_mon_api::activity::{ActivityLog, INTERRUPTED, SILENT_MAX_MS, STOPPED};
use cairn_mon_api::{Outcome, Task, TaskId, TaskState, Work};
use cairn_types::Timestamp;
use serde::Serialize;
use utoipa::ToSchema;

/// By so many milliseconds the begin of an action may seem later than that of its task.
const SLACK_MS: u64 = 2000;

/// An action of an operator, or a task that nobody has asked for by one.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct Operation {
    /// Tells it from the others of a list.
    pub key: String,
    /// The user, token or certificate that asked for it.
    pub user: String,
    /// The command that does the same.
    pub command: String,
    /// `running`, `done`, `failed` or `stopped`.
    pub state: &'static str,
    /// Its begin, in milliseconds since 1970.
    pub began_ms: u64,
    /// Its end, likewise.
    pub ended_ms: Option<u64>,
    /// Share that is done, if it runs and that is known.
    pub percent: Option<u8>,
    /// Its current step, or why it failed.
    pub detail: String,
    /// Its result and its warnings.
    pub output: String,
    /// While it can be stopped by `POST operations/RUN/stop`: the number for that request.
    pub run: Option<String>,
    /// What machines do for it, the oldest first.
    pub tasks: Vec<tasks::Task>,
}

impl Operation {
    fn end(&mut self, at: Timestamp, failure: Option<&str>) {
        self.state = match failure {
            None => "done",
            Some(STOPPED) => "stopped",
            Some(_) => "failed",
        };
        self.ended_ms = Some(at.0);
        (self.percent, self.detail) = (None, failure.unwrap_or_default().to_owned());
    }

    /// Takes the state of a task that it has not waited for.
    fn follow(&mut self, task: &Task) {
        match &task.state {
            TaskState::Waiting => {
                (self.state, self.ended_ms, self.detail) =
                    ("running", None, format!("waiting for {}", task.node))
            }
            TaskState::Running { progress, .. } => {
                (self.state, self.ended_ms, self.percent, self.detail) =
                    ("running", None, progress.percent, progress.step.clone());
            }
            TaskState::Ended { at, outcome: Outcome::Done(_) } => self.end(*at, None),
            TaskState::Ended { at, outcome: Outcome::Failed(why) } => self.end(*at, Some(why)),
            TaskState::Ended { at, outcome: Outcome::Expired } => {
                self.end(*at, Some(&format!("{} did not begin it in time", task.node)))
            }
            TaskState::Ended { at, outcome: Outcome::Stopped } => self.end(*at, Some(STOPPED)),
        }
    }
}

/// The key of the operation that has this entry in the audit log.
pub(super) fn entry_key(id: u64) -> String {
    format!("entry {id}")
}

/// All operations: those that run, and then the newest first.
pub fn all(log: &ActivityLog, tasks: &[(TaskId, Task)], now: Timestamp) -> Vec<Operation> {
    let new = |key, user: &str, command: &str, began_ms| Operation {
        key,
        user: user.to_owned(),
        command: command.to_owned(),
        state: "running",
        began_ms,
        ..Operation::default()
    };
    let mut all = Vec::new();
    for (id, entry) in &log.entries {
        let mut it =
            new(entry_key(*id), &entry.who, &entry.command, entry.at.0.saturating_sub(entry.took_ms));
        it.end(entry.at, entry.failure.as_deref());
        all.push(Operation { output: entry.output.clone(), ..it });
    }
    for (at, report) in log.running.values() {
        let mut it = new(
            format!("run {}", report.run),
            &report.who,
            &report.command,
            at.0.saturating_sub(report.took_ms),
        );
        match report.progress.clone().filter(|_| now.since_ms(*at) <= SILENT_MAX_MS) {
            Some(_) if report.failure.is_some() => it.detail = "stopping".to_owned(),
            Some(progress) => {
                (it.percent, it.detail) = (progress.percent, progress.step);
                it.run = is_stoppable(&report.command).then(|| report.run.to_string());
            }
            None => it.end(*at, Some(INTERRUPTED)),
        }
        all.push(Operation { output: report.output.clone(), ..it });
    }
    for (id, task) in tasks {
        let (shown, asked) = (tasks::Task::new(*id, task), task.asked_at.0);
        let is_cause = |it: &Operation| {
            it.began_ms <= asked + SLACK_MS
                && it.ended_ms.is_none_or(|end| asked <= end)
                && it.command == task.command
                && it.user == shown.user
        };
        let Some(cause) = all.iter_mut().find(|it| is_cause(it)) else {
            // Schedules freeze guests all day.
            if !matches!(task.work, Work::ActOnVm { .. }) {
                let mut it = new(format!("task {id}"), &shown.user, &task.command, asked);
                it.follow(task);
                all.push(Operation { tasks: vec![shown], ..it });
            }
            continue;
        };
        // Later tasks are steps of the first, or of the action.
        let is_settled = matches!(task.state, TaskState::Ended { at, .. } if cause.state != "done" && Some(at.0) <= cause.ended_ms);
        if cause.tasks.is_empty()
            && cause.state != "running"
            && !is_settled
            && !matches!(task.work, Work::ActOnVm { .. })
        {
            let end = cause.ended_ms;
            cause.follow(task);
            cause.ended_ms = cause.ended_ms.and(cause.ended_ms.max(end));
        }
        cause.tasks.push(shown);
    }
    all.sort_by_key(|it| std::cmp::Reverse((it.ended_ms.unwrap_or(u64::MAX), it.began_ms)));
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_mon_api::activity::Entry;

    #[test]
    fn an_action_that_does_not_wait_has_the_state_of_its_task() {
        let (mut log, command) = (ActivityLog::default(), "cairn node restart n1".to_owned());
        log.entries.insert(
            1,
            Entry {
                at: Timestamp(20),
                who: "anna".into(),
                command: command.clone(),
                failure: None,
                output: String::new(),
                took_ms: 15,
            },
        );
        let task = |id, at, state| {
            let (node, asked_by) =
                ("n1".parse::<cairn_types::HostName>().unwrap(), "client.n1".parse().unwrap());
            (
                TaskId(id),
                Task {
                    work: Work::RestartNode(node.clone()),
                    node,
                    asked_by,
                    asked_at: Timestamp(at),
                    command: command.clone(),
                    state,
                    user: Some("anna".into()),
                },
            )
        };
        let ended = |at, outcome| TaskState::Ended { at: Timestamp(at), outcome };
        let step = task(2, 30, ended(40, Outcome::Done(cairn_mon_api::Output::Nothing)));
        for (state, expected) in [
            (TaskState::Waiting, "running"),
            (ended(50, Outcome::Failed("no".into())), "failed"),
            (ended(50, Outcome::Stopped), "stopped"),
        ] {
            let found = all(&log, &[task(1, 10, state), step.clone()], Timestamp(60));
            assert_eq!(
                found.iter().map(|it| (it.state, it.tasks.len())).collect::<Vec<_>>(),
                [(expected, 2)]
            );
        }
    }
}
