//! The tasks of this machine: which to claim, to begin and to give up.
//!
//! The monitors give each task to one incarnation of the agent, so a task begins only after they have accepted its
//! claim. A task of an agent that has ended is done again if that does no harm, and has failed otherwise.

use super::Effect;
use cairn_mon_api::{Output, Task, TaskId, TaskState, Work};
use std::collections::BTreeMap;

/// Most tasks that this machine does at the same time.
const RUNNING_MAX: usize = 16;

/// The monitors' answer to a claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Claimed {
    /// The task is this agent's.
    Accepted,
    /// The task has ended, or was claimed by another incarnation.
    Rejected,
}

/// A task that this agent has claimed, or is about to.
#[derive(Debug)]
struct Job {
    work: Work,
    step: Step,
    /// Whether the cluster has ended it. Nothing about it is reported any more.
    is_given_up: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// The claim is not answered yet.
    Claiming {
        is_resumed: bool,
    },
    Working,
    /// The result is being told to the monitors.
    Telling,
}

/// The tasks of this machine.
#[derive(Debug)]
pub(super) struct Tasks {
    agent: u64,
    /// Open tasks as last heard, without those that this agent is done with.
    listed: BTreeMap<TaskId, Task>,
    jobs: BTreeMap<TaskId, Job>,
}

impl Tasks {
    pub fn new(agent: u64) -> Self {
        Tasks { agent, listed: BTreeMap::new(), jobs: BTreeMap::new() }
    }

    /// Takes the newest list of open tasks. What this agent does and is not in it was ended by an operator.
    pub fn listed(&mut self, tasks: Vec<(TaskId, Task)>, effects: &mut Vec<Effect>) {
        self.listed = tasks.into_iter().collect();
        for (id, job) in self.jobs.iter_mut().filter(|(id, _)| !self.listed.contains_key(id)) {
            if job.step == Step::Working && !job.is_given_up {
                effects.push(Effect::Cancel(*id));
            }
            job.is_given_up = true;
        }
    }

    pub fn claimed(&mut self, id: TaskId, claimed: Claimed, effects: &mut Vec<Effect>) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let Step::Claiming { is_resumed } = job.step else { return };
        if claimed == Claimed::Rejected || job.is_given_up {
            return self.forget(id);
        }
        if is_resumed && !job.work.is_repeatable() {
            job.step = Step::Telling;
            let advice = match job.work {
                Work::EditNetwork(_) => "an unfinished change is rolled back",
                _ => "look what is there, and ask again",
            };
            let why = format!("the node agent of the machine ended before the task did; {advice}");
            return effects.push(Effect::End(id, Err(why)));
        }
        job.step = Step::Working;
        effects.push(Effect::Work(id, job.work.clone()));
    }

    pub fn ended(&mut self, id: TaskId, result: Result<Output, String>, effects: &mut Vec<Effect>) {
        let Some(job) = self.jobs.get_mut(&id).filter(|job| job.step == Step::Working) else { return };
        if job.is_given_up {
            return self.forget(id);
        }
        job.step = Step::Telling;
        effects.push(Effect::End(id, result));
    }

    pub fn told(&mut self, id: TaskId) {
        self.forget(id);
    }

    /// An older list may still have the task. It is only looked at again when a newer one has it.
    fn forget(&mut self, id: TaskId) {
        self.jobs.remove(&id);
        self.listed.remove(&id);
    }

    /// Claims the tasks that can begin.
    pub fn go_on(&mut self, effects: &mut Vec<Effect>) {
        for (id, task) in &self.listed {
            let is_resumed = match &task.state {
                TaskState::Waiting => None,
                TaskState::Running { agent, .. } if *agent != self.agent => Some(*agent),
                _ => continue,
            };
            let mut earlier = self.listed.range(..id).map(|(_, task)| &task.work);
            let is_excluded = earlier.any(|work| work.excludes(&task.work))
                || self.jobs.values().any(|job| job.work.excludes(&task.work));
            if self.jobs.contains_key(id) || is_excluded || self.jobs.len() >= RUNNING_MAX {
                continue;
            }
            let job = Job {
                work: task.work.clone(),
                step: Step::Claiming { is_resumed: is_resumed.is_some() },
                is_given_up: false,
            };
            self.jobs.insert(*id, job);
            effects.push(Effect::Claim { task: *id, after: is_resumed });
        }
    }
}
