//! The lease under which a job stops daemons.
//!
//! A job takes it, reads the cluster's state, and only then decides on a stop. It keeps the lease until the maps show
//! that stop. So no job decides without knowing the stops of all others.

use super::{Command, Rejected, ServiceDraft, add, create, end};
use crate::service::draft::clip_to;
use crate::service::{ClusterState, Refusal};
use cairn_mon_api::{
    LeaseCommand, Outcome, Reply, StopLease, TASK_TEXT_LEN_MAX, Task, TaskId, TaskMap, TaskState, Work,
};
use cairn_types::{EntityKind, EntityName};
use cairn_wire::ErrorCode;
use std::collections::BTreeMap;

/// Daemons that are stopped under one lease. No machine has more.
const STOPPED_MAX: usize = 512;

type Draft<'a> = ServiceDraft<'a, TaskMap>;

impl Command<TaskMap> for LeaseCommand {
    fn run(&self, draft: &mut Draft<'_>) -> Result<Reply, Refusal> {
        let renewed = draft.base.version() + 1;
        let own = |job: &u64| {
            let why = "the job has lost its lease for stopping daemons: run the command again".to_owned();
            let lease = draft.next.lease.clone().filter(|lease| lease.job == *job);
            lease
                .map(|lease| StopLease { renewed, ..lease })
                .ok_or(Refusal::OfService { code: ErrorCode::STALE, why })
        };
        match self {
            LeaseCommand::Take { job, command, asked_by, user } => {
                if let Some(other) = draft.next.lease.as_ref().filter(|lease| lease.job != *job) {
                    let who = other.user.clone().unwrap_or_else(|| other.asked_by.to_string());
                    let why = format!("`{}` of {who} is stopping daemons", other.command);
                    return Err(Refusal::OfService { code: ErrorCode::BUSY, why });
                }
                let (command, asked_by) = (clip_to(command, TASK_TEXT_LEN_MAX), asked_by.clone());
                let user = user.as_ref().map(|user| clip_to(user, TASK_TEXT_LEN_MAX));
                let new = StopLease {
                    job: *job,
                    command,
                    asked_by,
                    renewed,
                    task: None,
                    stopped: BTreeMap::new(),
                    user,
                };
                draft.next.lease = Some(own(job).unwrap_or(new));
            }
            LeaseCommand::Renew { job } => draft.next.lease = Some(own(job)?),
            LeaseCommand::Stop { job, node, work } => {
                let mut lease = own(job)?;
                if work.stops().is_none() {
                    return Err(
                        Rejected::BadWork { work: clip_to(&work.to_string(), TASK_TEXT_LEN_MAX) }.into()
                    );
                }
                if let Work::StopDaemon(daemon) = work {
                    lease.stopped.insert(daemon.clone(), node.clone());
                }
                if lease.stopped.len() > STOPPED_MAX {
                    return Err(Refusal::TooMany { what: "stopped daemons of a job", limit: STOPPED_MAX });
                }
                let reply =
                    create(draft, node, work, (&lease.asked_by, lease.user.as_deref()), &lease.command)?;
                draft.next.lease = Some(StopLease { task: Some(TaskId(draft.next.last_id)), ..lease });
                return Ok(reply);
            }
            LeaseCommand::Release { job } => {
                let Ok(lease) = own(job) else { return Ok(Reply::Done) };
                let task = lease.task.and_then(|task| draft.next.tasks.get(&task));
                // The daemon may be about to go down.
                if !task.is_some_and(|task| matches!(task.state, TaskState::Running { .. })) {
                    finish(draft);
                }
            }
        }
        Ok(Reply::Done)
    }
}

/// Renews the lease when a machine begins its task, so that the maps show the stop before another job decides.
pub(super) fn extend_for(draft: &mut Draft<'_>, task: TaskId) {
    if let Some(lease) = draft.next.lease.as_mut().filter(|lease| lease.task == Some(task)) {
        lease.renewed = draft.base.version() + 1;
    }
}

pub(super) fn expire(draft: &mut Draft<'_>, renewed: u64) {
    if draft.next.lease.as_ref().is_some_and(|lease| lease.renewed == renewed) {
        finish(draft);
    }
}

/// Ends the lease and its task, and starts what the job has left stopped.
fn finish(draft: &mut Draft<'_>) {
    let Some(StopLease { command, asked_by, user, task, stopped, .. }) = draft.next.lease.take() else {
        return;
    };
    if let Some(task) = task.filter(|task| draft.next.tasks.get(task).is_some_and(Task::is_open)) {
        end(draft, task, Outcome::Stopped);
    }
    for (daemon, node) in stopped {
        if is_member(draft.base, &daemon) {
            add(draft, &node, &Work::StartDaemon(daemon), (&asked_by, user.as_deref()), &command);
        }
    }
}

fn is_member(state: &ClusterState, daemon: &EntityName) -> bool {
    match daemon.osd_id() {
        Some(osd) => state.osd_map().osds.get(&osd).is_some_and(|info| !info.is_destroyed()),
        None => daemon.kind() != EntityKind::Mon || state.mon_map().mons.contains_key(daemon.id()),
    }
}
