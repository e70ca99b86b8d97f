//! Tasks of machines.

use cairn_mon_api::{Outcome, Output, TaskId, TaskState};
use cairn_types::{EntityName, HostName, OsdId, Timestamp};
use serde::Serialize;
use utoipa::ToSchema;

/// Work that a machine does for the cluster.
#[derive(Debug, Serialize, ToSchema)]
pub struct Task {
    /// Number of the task.
    #[schema(value_type = u64)]
    pub task: TaskId,
    /// The machine that does it.
    #[schema(value_type = String)]
    pub node: HostName,
    /// What it does.
    pub work: String,
    /// The command that does the same.
    pub command: String,
    /// Who asked for it, as in the audit log.
    pub user: String,
    /// The certificate with which it was asked for.
    #[schema(value_type = String)]
    pub asked_by: EntityName,
    /// Time at which it was asked for, in milliseconds since 1970.
    #[schema(value_type = u64)]
    pub asked_ms: Timestamp,
    /// How far it is.
    #[serde(flatten)]
    pub state: Progress,
}

/// How far a task is. Times are in milliseconds since 1970.
#[derive(Debug, Serialize, ToSchema)]
#[serde(tag = "state", rename_all = "lowercase")]
pub enum Progress {
    /// The machine has not begun it yet.
    Waiting,
    /// The machine does it.
    Running {
        /// Time of the begin.
        #[schema(value_type = u64)]
        since_ms: Timestamp,
        /// Share that is done, if it is known.
        percent: Option<u8>,
        /// The current step.
        step: String,
    },
    /// It is done.
    Done {
        /// Time of the end.
        #[schema(value_type = u64)]
        ended_ms: Timestamp,
        /// The OSD that it has created.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<i32>)]
        osd: Option<OsdId>,
        /// What it has done, if that depends on the machine.
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    },
    /// It failed.
    Failed {
        /// Time of the end.
        #[schema(value_type = u64)]
        ended_ms: Timestamp,
        /// The reason.
        why: String,
    },
    /// Somebody stopped it.
    Stopped {
        /// Time of the end.
        #[schema(value_type = u64)]
        ended_ms: Timestamp,
    },
    /// The machine did not begin it in time.
    Expired {
        /// Time of the end.
        #[schema(value_type = u64)]
        ended_ms: Timestamp,
    },
}

impl Task {
    /// Describes a task.
    pub fn new(id: TaskId, task: &cairn_mon_api::Task) -> Task {
        Task {
            task: id,
            node: task.node.clone(),
            work: task.work.to_string(),
            command: task.command.clone(),
            user: task.user.clone().unwrap_or_else(|| task.asked_by.to_string()),
            asked_by: task.asked_by.clone(),
            asked_ms: task.asked_at,
            state: progress(&task.state),
        }
    }
}

fn progress(state: &TaskState) -> Progress {
    match state {
        TaskState::Waiting => Progress::Waiting,
        TaskState::Running { since, progress, .. } => {
            Progress::Running { since_ms: *since, percent: progress.percent, step: progress.step.clone() }
        }
        TaskState::Ended { at, outcome } => {
            let ended_ms = *at;
            match outcome {
                Outcome::Done(output) => {
                    let (osd, note) = match output {
                        Output::Nothing => (None, None),
                        Output::Osd(osd) => (Some(*osd), None),
                        Output::Osds((osd, note)) => (Some(*osd), Some(note.clone())),
                        Output::Note(note) => (None, Some(note.clone())),
                    };
                    Progress::Done { ended_ms, osd, note }
                }
                Outcome::Failed(why) => Progress::Failed { ended_ms, why: why.clone() },
                Outcome::Stopped => Progress::Stopped { ended_ms },
                Outcome::Expired => Progress::Expired { ended_ms },
            }
        }
    }
}
