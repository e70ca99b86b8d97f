//! The service for the machines' tasks.

mod lease;

use super::draft::clip_to;
use super::services::{Command, Service, ServiceDraft};
use super::timing::TASK_CLAIM_TIMEOUT_MS;
use super::transaction::{changes, set};
use super::watch::{Due, Observe, keep, ms};
use super::{ApplyError, ClusterState, Genesis, Refusal};
use cairn_core::Steady;
use cairn_mon_api::message::MonSubscribe;
use cairn_mon_api::timing::STOP_LEASE_MS;
use cairn_mon_api::{
    LeaderCommand, Outcome, Output, Progress, Publication, Query, Reading, Reply, StopLease,
    TASK_TEXT_LEN_MAX, Task, TaskCommand, TaskId, TaskMap, TaskState, Work,
};
use cairn_types::{Digest, EntityKind, EntityName, HostName, Since, Timestamp};
use cairn_wire::ErrorCode;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

/// Open tasks of one machine.
const MAX_OPEN_PER_NODE: usize = 64;
/// Open tasks of all machines.
const MAX_OPEN: usize = 1 << 12;
/// Ended tasks that are kept. With the open ones, all fit into one message.
const MAX_ENDED: usize = 1 << 9;
/// Machines for which the version of their tasks is kept, as many as a cluster has.
const MAX_CHANGED: usize = 1 << 12;

/// The reason a request about tasks was rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
enum Rejected {
    #[error("there is no machine {node}; `cairn node ls` lists them")]
    NoNode { node: HostName },
    #[error("there is no task {task}; `cairn task ls` lists those that are kept")]
    NoTask { task: TaskId },
    #[error("a machine cannot do that: {work}")]
    BadWork { work: String },
    #[error("the command of a task has at most {TASK_TEXT_LEN_MAX} bytes")]
    LongCommand,
    #[error("task {task} has ended already")]
    Ended { task: TaskId },
    #[error("task {task} is not for this node agent")]
    NotYours { task: TaskId },
    #[error("task {task} was not claimed in time; ask for it again")]
    TooLate { task: TaskId },
}

impl From<Rejected> for Refusal {
    fn from(rejected: Rejected) -> Refusal {
        let code = match rejected {
            Rejected::NoNode { .. } | Rejected::NoTask { .. } => ErrorCode::NOENT,
            Rejected::BadWork { .. } | Rejected::LongCommand => ErrorCode::INVAL,
            Rejected::Ended { .. } | Rejected::NotYours { .. } | Rejected::TooLate { .. } => ErrorCode::STALE,
        };
        Refusal::OfService { code, why: rejected.to_string() }
    }
}

/// What a transaction changes about tasks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TasksChange {
    last_id: u64,
    /// Changed tasks. `None` removes a task.
    tasks: BTreeMap<TaskId, Option<Task>>,
    /// The lease after the change.
    #[serde(default, with = "Since::<2>")]
    lease: Option<StopLease>,
}

/// What the leader keeps about tasks.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    /// The tasks that wait, each with the time at which this monitor learned of it.
    waiting: BTreeMap<TaskId, ((), u64)>,
    /// The last renewal of the lease, and the time at which this monitor learned of it.
    renewed: Option<(u64, u64)>,
}

impl Observe for Watch {
    fn observe(&mut self, state: &ClusterState, now: Steady) {
        let tasks = state.services.tasks.tasks.iter();
        let waiting = tasks.filter(|(_, task)| task.state == TaskState::Waiting);
        keep(&mut self.waiting, waiting.map(|(id, _)| (*id, ((), ms(now)))));
        let known =
            |renewed| self.renewed.filter(|(known, _)| *known == renewed).unwrap_or((renewed, ms(now)));
        self.renewed = state.services.tasks.lease.as_ref().map(|lease| known(lease.renewed));
    }

    fn tick(&mut self, _: &ClusterState, _: Option<&Digest>, now: Steady, due: &mut Due) {
        if let Some((renewed, since_ms)) = self.renewed
            && due.reached(since_ms + STOP_LEASE_MS, now)
        {
            due.ask(LeaderCommand::StopLeaseExpired(renewed));
        }
        for (&task, (_, since_ms)) in &self.waiting {
            if due.reached(since_ms + TASK_CLAIM_TIMEOUT_MS, now) {
                due.ask(LeaderCommand::TaskExpired { task });
            }
        }
    }
}

impl Service for TaskMap {
    type Draft = TaskMap;
    type Change = TasksChange;
    type Watch = Watch;

    fn new(_: &Genesis) -> Self {
        TaskMap::default()
    }

    fn absent() -> Option<Self> {
        Some(TaskMap::default())
    }

    fn draft(&self) -> TaskMap {
        self.clone()
    }

    fn lead(draft: &mut ServiceDraft<'_, Self>, command: &LeaderCommand) -> Option<Result<Reply, Refusal>> {
        if let LeaderCommand::StopLeaseExpired(renewed) = command {
            lease::expire(draft, *renewed);
            return Some(Ok(Reply::Done));
        }
        let LeaderCommand::TaskExpired { task } = command else { return None };
        if draft.next.tasks.get(task).is_some_and(|task| task.state == TaskState::Waiting) {
            end(draft, *task, Outcome::Expired);
        }
        Some(Ok(Reply::Done))
    }

    fn changes(&self, next: TaskMap, _: Timestamp) -> Option<TasksChange> {
        let change = TasksChange {
            last_id: next.last_id,
            tasks: changes(&self.tasks, &next.tasks),
            lease: next.lease,
        };
        (change.last_id != self.last_id || !change.tasks.is_empty() || change.lease != self.lease)
            .then_some(change)
    }

    fn apply(&mut self, change: &TasksChange) -> Result<(), ApplyError> {
        self.version += 1;
        self.last_id = change.last_id;
        self.lease.clone_from(&change.lease);
        for (id, task) in &change.tasks {
            let both = [self.tasks.get(id), task.as_ref()];
            if let Some(task) = both.into_iter().flatten().find(|task| task.is_open()) {
                self.changed.insert(task.node.clone(), self.version);
            }
        }
        set(&mut self.tasks, &change.tasks);
        while self.changed.len() > MAX_CHANGED {
            // If that machine still has open tasks, it may not learn of them, and they expire.
            let oldest = self.changed.iter().min_by_key(|(_, version)| **version);
            let Some((oldest, _)) = oldest.map(|(node, version)| (node.clone(), *version)) else { break };
            self.changed.remove(&oldest);
        }
        Ok(())
    }

    fn read(&self, query: Query) -> Option<Result<Reading, Refusal>> {
        let Query::Tasks(only) = query else { return None };
        let copy = |(id, task): (&TaskId, &Task)| (*id, task.clone());
        let tasks = match only {
            None => self.tasks.iter().map(copy).collect(),
            Some(id) => match self.tasks.get(&id) {
                Some(task) => vec![(id, task.clone())],
                None => return Some(Err(Rejected::NoTask { task: id }.into())),
            },
        };
        Some(Ok(Reading::Tasks(tasks)))
    }

    fn publish(&self, who: &EntityName, wants: &mut MonSubscribe) -> Option<Publication> {
        let have = wants.tasks.as_mut().filter(|_| who.kind() == EntityKind::Client)?;
        let node = who.id().parse().ok()?;
        let version = self.changed.get::<HostName>(&node).copied().filter(|version| version > have)?;
        *have = version;
        let own = self.tasks.iter().filter(|(_, task)| task.node == node && task.is_open());
        Some(Publication::Tasks { version, tasks: own.map(|(id, task)| (*id, task.clone())).collect() })
    }
}

impl Command<TaskMap> for TaskCommand {
    fn run(&self, draft: &mut ServiceDraft<'_, TaskMap>) -> Result<Reply, Refusal> {
        match self {
            TaskCommand::Create { node, work, asked_by, command, user } => {
                create(draft, node, work, (asked_by, user.as_deref()), command)
            }
            TaskCommand::Lease(command) => command.run(draft),
            TaskCommand::Stop { task } => {
                if !find(draft.next, *task)?.is_open() {
                    return Err(Rejected::Ended { task: *task }.into());
                }
                end(draft, *task, Outcome::Stopped);
                Ok(Reply::Done)
            }
            TaskCommand::Claim { task, node, agent, after } => {
                claim(draft, *task, node, *agent, *after)?;
                lease::extend_for(draft, *task);
                Ok(Reply::Done)
            }
            TaskCommand::Progress { task, node, agent, progress } => {
                let since = running(draft.next, *task, node, *agent)?;
                let percent = progress.percent.map(|percent| percent.min(100));
                let progress = Progress { percent, step: clip_to(&progress.step, TASK_TEXT_LEN_MAX) };
                change(draft.next, *task, TaskState::Running { agent: *agent, since, progress });
                Ok(Reply::Done)
            }
            TaskCommand::End { task, node, agent, result } => {
                running(draft.next, *task, node, *agent)?;
                let outcome = match result {
                    Ok(Output::Note(note)) => Outcome::Done(Output::Note(clip_to(note, TASK_TEXT_LEN_MAX))),
                    Ok(Output::Osds((osd, note))) => {
                        Outcome::Done(Output::Osds((*osd, clip_to(note, TASK_TEXT_LEN_MAX))))
                    }
                    Ok(output) => Outcome::Done(output.clone()),
                    Err(why) => Outcome::Failed(clip_to(why, TASK_TEXT_LEN_MAX)),
                };
                end(draft, *task, outcome);
                Ok(Reply::Done)
            }
        }
    }
}

/// The sender of a request, and the user of the API for whom it asks.
type Asker<'a> = (&'a EntityName, Option<&'a str>);

fn create(
    draft: &mut ServiceDraft<'_, TaskMap>,
    node: &HostName,
    work: &Work,
    asker: Asker<'_>,
    command: &str,
) -> Result<Reply, Refusal> {
    if !draft.base.services.nodes.nodes.contains_key(node) {
        return Err(Rejected::NoNode { node: node.clone() }.into());
    }
    if !work.is_valid() {
        return Err(Rejected::BadWork { work: clip_to(&work.to_string(), TASK_TEXT_LEN_MAX) }.into());
    }
    if command.len() > TASK_TEXT_LEN_MAX {
        return Err(Rejected::LongCommand.into());
    }
    let map = &mut *draft.next;
    *draft.work += map.tasks.len();
    let open = || map.tasks.values().filter(|task| task.is_open());
    if open().filter(|task| task.node == *node).count() >= MAX_OPEN_PER_NODE {
        return Err(Refusal::TooMany { what: "open tasks of a machine", limit: MAX_OPEN_PER_NODE });
    }
    if open().count() >= MAX_OPEN {
        return Err(Refusal::TooMany { what: "open tasks", limit: MAX_OPEN });
    }
    Ok(Reply::Task { task: add(draft, node, work, asker, command) })
}

fn add(
    draft: &mut ServiceDraft<'_, TaskMap>,
    node: &HostName,
    work: &Work,
    (asked_by, user): Asker<'_>,
    command: &str,
) -> TaskId {
    let task = Task {
        node: node.clone(),
        work: work.clone(),
        asked_by: asked_by.clone(),
        asked_at: draft.now,
        command: command.to_owned(),
        state: TaskState::Waiting,
        user: user.map(|user| clip_to(user, TASK_TEXT_LEN_MAX)),
    };
    draft.next.last_id += 1;
    let id = TaskId(draft.next.last_id);
    draft.next.tasks.insert(id, task);
    id
}

/// Ends the open tasks of a removed machine, so that no namesake does them.
pub(super) fn forget_node(map: &mut TaskMap, node: &HostName, now: Timestamp) {
    for (id, _) in map.tasks.clone().iter().filter(|(_, task)| task.node == *node && task.is_open()) {
        end_at(map, *id, Outcome::Stopped, now);
    }
    if let Some(lease) = &mut map.lease {
        lease.stopped.retain(|_, on| on != node);
    }
}

/// Gives a task to a node agent. The agent says in which state it saw the task, so that of two claims one is
/// rejected.
fn claim(
    draft: &mut ServiceDraft<'_, TaskMap>,
    id: TaskId,
    node: &HostName,
    agent: u64,
    after: Option<u64>,
) -> Result<(), Rejected> {
    let task = find(draft.next, id)?;
    let progress = match &task.state {
        _ if task.node != *node => return Err(Rejected::NotYours { task: id }),
        TaskState::Ended { .. } => return Err(Rejected::Ended { task: id }),
        // The leader measures the time that a task waits, but a new leader starts anew.
        TaskState::Waiting if task.asked_at.plus_ms(TASK_CLAIM_TIMEOUT_MS) < draft.now => {
            return Err(Rejected::TooLate { task: id });
        }
        TaskState::Waiting if after.is_none() => Progress::default(),
        TaskState::Running { agent: before, progress, .. } if after == Some(*before) && agent != *before => {
            progress.clone()
        }
        _ => return Err(Rejected::NotYours { task: id }),
    };
    change(draft.next, id, TaskState::Running { agent, since: draft.now, progress });
    Ok(())
}

fn find(map: &TaskMap, id: TaskId) -> Result<&Task, Rejected> {
    map.tasks.get(&id).ok_or(Rejected::NoTask { task: id })
}

/// Checks that this agent does the task. Returns the time since which it does.
fn running(map: &TaskMap, id: TaskId, node: &HostName, agent: u64) -> Result<Timestamp, Rejected> {
    let task = find(map, id)?;
    match task.state {
        TaskState::Running { agent: current, since, .. } if current == agent && task.node == *node => {
            Ok(since)
        }
        TaskState::Ended { .. } => Err(Rejected::Ended { task: id }),
        _ => Err(Rejected::NotYours { task: id }),
    }
}

fn change(map: &mut TaskMap, id: TaskId, state: TaskState) {
    if let Some(task) = map.tasks.get(&id).cloned() {
        map.tasks.insert(id, Task { state, ..task });
    }
}

/// Ends a task, and drops an old ended one if there are too many.
fn end(draft: &mut ServiceDraft<'_, TaskMap>, id: TaskId, outcome: Outcome) {
    *draft.work += draft.next.tasks.len();
    end_at(draft.next, id, outcome, draft.now);
}

fn end_at(map: &mut TaskMap, id: TaskId, outcome: Outcome, at: Timestamp) {
    change(map, id, TaskState::Ended { at, outcome });
    let (mut done, mut others) = (BTreeSet::new(), BTreeSet::new());
    for (id, task) in map.tasks.iter() {
        match task.state {
            TaskState::Ended { at, outcome: Outcome::Done(_) } => done.insert((at, *id)),
            TaskState::Ended { at, .. } => others.insert((at, *id)),
            _ => continue,
        };
    }
    // The audit log learns of a failure from its task, so routine work must not push that out.
    let larger = if done.len() > others.len() { &done } else { &others };
    if let Some((_, oldest)) = larger.first().filter(|_| done.len() + others.len() > MAX_ENDED) {
        map.tasks.remove(oldest);
    }
}

#[cfg(test)]
mod tests;
