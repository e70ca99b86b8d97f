//! Task management. I/O cannot be called back, so an abort is complete when the I/O of its tasks has ended.

use super::{Effect, End, SessionId, Stage, Step, Target, Task, TaskId};
use crate::pdu::{FINAL, Header, Violation, field, opcode};
use crate::scsi::{Failure, Sense};
use bytes::Bytes;
use std::collections::BTreeSet;

const ABORT_TASK: u8 = 1;
const ABORT_TASK_SET: u8 = 2;
const CLEAR_TASK_SET: u8 = 4;
const UNIT_RESET: u8 = 5;
const WARM_RESET: u8 = 6;
const COLD_RESET: u8 = 7;

const COMPLETE: u8 = 0;
const NO_SUCH_TASK: u8 = 1;
const NO_SUCH_UNIT: u8 = 2;
const UNSUPPORTED: u8 = 5;

/// Requests of one session that may wait at a time.
const WAITING_MAX: usize = 256;

/// How the initiator of an aborted task learns of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Abort {
    /// By the status TASK ABORTED, since another one has asked for it.
    WithStatus,
    Silently,
}

/// What is done when some tasks have ended.
pub enum Then {
    Respond {
        session: SessionId,
        request: Header,
        response: u8,
    },
    /// PREEMPT AND ABORT is complete.
    Finish(TaskId),
    /// A new session may begin.
    Admit(SessionId),
}

pub struct Waiter {
    tasks: BTreeSet<TaskId>,
    then: Then,
}

impl Waiter {
    pub fn is_of(&self, id: SessionId) -> bool {
        matches!(self.then, Then::Respond { session, .. } | Then::Admit(session) if session == id)
    }
}

impl Target {
    /// Aborts the tasks for which `how` says so. Returns those that are still running.
    pub(super) fn abort_all(&mut self, how: impl Fn(TaskId, &Task) -> Option<Abort>) -> BTreeSet<TaskId> {
        let (mut running, mut idle) = (BTreeSet::new(), Vec::new());
        for (id, task) in &mut self.tasks {
            let Some(abort) = how(*id, task) else { continue };
            task.abort = task.abort.max(Some(abort));
            match task.stage {
                Stage::Running(_) | Stage::Saving(_) | Stage::Preempting => _ = running.insert(*id),
                _ => idle.push((*id, task.command.lun())),
            }
        }
        for (id, lun) in idle {
            lun.into_iter().for_each(|lun| self.release_range(id, lun));
            self.finish(id, Err(Failure::Aborted));
        }
        running
    }

    /// Does something once these tasks have ended. They must have been aborted.
    pub(super) fn after(&mut self, mut tasks: BTreeSet<TaskId>, then: Then) {
        tasks.retain(|id| self.tasks.contains_key(id));
        if !tasks.is_empty() {
            return self.waiters.push(Waiter { tasks, then });
        }
        match then {
            Then::Finish(task) => self.finish(task, Ok(Vec::new())),
            Then::Admit(id) => {
                self.sessions.entry(id).and_modify(|session| session.is_held = false);
                self.agenda.push(Step::Session(id));
            }
            Then::Respond { session: id, request, response } => {
                let Some(session) = self.sessions.get_mut(&id) else { return };
                let header = Header::new(opcode::MANAGEMENT_RESPONSE, FINAL, request.task_tag());
                self.out.push(Effect::Send(id, session.status(header.with_byte(2, response), Bytes::new())));
                if request.flags() & 0x7f == COLD_RESET {
                    for id in Vec::from_iter(self.sessions.keys().copied()) {
                        self.close(id, End::ColdReset);
                    }
                }
            }
        }
    }

    /// Notes the end of an aborted task.
    pub(super) fn note_aborted(&mut self, id: TaskId) {
        let is_last = |waiter: &mut Waiter| waiter.tasks.remove(&id) && waiter.tasks.is_empty();
        for Waiter { tasks, then } in Vec::from_iter(self.waiters.extract_if(.., is_last)) {
            self.after(tasks, then);
        }
    }

    pub(super) fn manage(&mut self, session: SessionId, request: Header) -> Result<(), End> {
        if self.waiters.iter().filter(|waiter| waiter.is_of(session)).count() >= WAITING_MAX {
            return Err(Violation::Protocol("it has too many task management requests").into());
        }
        let (function, tag) = (request.flags() & 0x7f, request.word(field::REFERENCED_TAG));
        let lun = request.lun().filter(|lun| self.units.contains_key(lun));
        let is_hit = |task: &Task| match function {
            ABORT_TASK => task.session == session && task.command.task_tag() == tag,
            ABORT_TASK_SET | CLEAR_TASK_SET => task.session == session && task.command.lun() == lun,
            UNIT_RESET => task.command.lun() == lun,
            _ => true,
        };
        let response = match function {
            ABORT_TASK if !self.tasks.values().any(is_hit) => NO_SUCH_TASK,
            ABORT_TASK_SET | CLEAR_TASK_SET | UNIT_RESET if lun.is_none() => NO_SUCH_UNIT,
            ABORT_TASK | ABORT_TASK_SET | CLEAR_TASK_SET | UNIT_RESET | WARM_RESET | COLD_RESET => COMPLETE,
            _ => UNSUPPORTED,
        };
        let running = self.abort_all(|_, task| {
            let abort = if task.session == session { Abort::Silently } else { Abort::WithStatus };
            (response == COMPLETE && is_hit(task)).then_some(abort)
        });
        if response == COMPLETE && function >= UNIT_RESET {
            let sense = if function == UNIT_RESET { Sense::UNIT_RESET } else { Sense::POWER_ON_OR_RESET };
            let reset = self.units.keys().copied().filter(|it| function != UNIT_RESET || lun == Some(*it));
            for lun in Vec::from_iter(reset) {
                self.units.entry(lun).and_modify(|unit| unit.reserved_by = None);
                self.tell_all(lun, sense);
            }
        }
        self.after(running, Then::Respond { session, request, response });
        Ok(())
    }
}
