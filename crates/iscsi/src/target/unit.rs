//! A disk: its lease, and the execution of commands.
//!
//! A command runs only if it has arrived within [`LEASE`] after this owner last asked for its lock and still had it. A
//! new owner takes the lock, and then waits a little longer than that. So two owners never accept commands at the same
//! time, whatever the monitors know. It is the arrival that counts, so that a slow answer still serves those who waited.

use super::aborts::{Abort, Then};
use super::ranges::Ranges;
use super::{Effect, Io, Stage, Step, Target, TaskId};
use crate::Canary;
use crate::scsi::command::{self, Access, Cdb, Kind, require};
use crate::scsi::reservations::Consequences;
use crate::scsi::{Failure, Identifier, Reservations, Sense, pages};
use cairn_core::Steady;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

pub const LEASE: Duration = Duration::from_secs(1);
/// Clocks may run 1 % fast or slow.
const TAKEOVER: Duration = Duration::from_millis(1_050);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Opening,
    Unavailable,
    /// With the time by which the former owner's lease has ended.
    Open(Steady),
}

pub(super) struct Unit {
    identifier: Identifier,
    physical_4k: bool,
    state: State,
    size: u64,
    lease_end: Steady,
    is_confirming: bool,
    queue: VecDeque<TaskId>,
    pub ranges: Ranges,
    reservations: Reservations,
    /// The task whose change of the reservations is being stored. No other command begins meanwhile.
    saving: Option<TaskId>,
    /// The port that has sent RESERVE(6) or RESERVE(10). That lasts until its session ends, or a reset.
    pub reserved_by: Option<Arc<str>>,
}

/// The reply's data, or `None` if the command goes on.
type Executed = Result<Option<Vec<u8>>, Failure>;

impl Target {
    pub(super) fn add_unit(&mut self, lun: u8, identifier: Identifier, physical_4k: bool) {
        let unit = Unit {
            identifier,
            physical_4k,
            state: State::Opening,
            size: 0,
            lease_end: Steady(0),
            is_confirming: false,
            queue: VecDeque::new(),
            ranges: Ranges::default(),
            reservations: Reservations::default(),
            saving: None,
            reserved_by: None,
        };
        self.remove_unit(lun);
        self.units.insert(lun, unit);
    }

    pub(super) fn open_unit(&mut self, lun: u8, opened: Option<(u64, Reservations)>) {
        let Some(unit) = self.units.get_mut(&lun) else { return };
        unit.state = State::Unavailable;
        if let Some(opened) = opened {
            let wait = if Canary::OwnerDoesNotWait.is_on() { Duration::ZERO } else { TAKEOVER };
            unit.state = State::Open(self.now + wait);
            (unit.size, unit.reservations) = opened;
        }
        self.agenda.push(Step::Unit(lun));
    }

    pub(super) fn resize_unit(&mut self, lun: u8, size: u64) {
        let Some(unit) = self.units.get_mut(&lun) else { return };
        if std::mem::replace(&mut unit.size, size) != size {
            self.tell_all(lun, Sense::CAPACITY_CHANGED);
        }
    }

    pub(super) fn remove_unit(&mut self, lun: u8) {
        self.abort_all(|_, task| (task.command.lun() == Some(lun)).then_some(Abort::WithStatus));
        self.units.remove(&lun);
        self.sessions.values_mut().for_each(|session| session.note_luns_changed(lun));
    }

    pub(super) fn confirm(&mut self, lun: u8, asked_at: Steady) {
        if let Some(unit) = self.units.get_mut(&lun) {
            (unit.is_confirming, unit.lease_end) = (false, unit.lease_end.max(asked_at + LEASE));
            self.agenda.push(Step::Unit(lun));
        }
    }

    /// Takes a task that has all its data.
    pub(super) fn submit(&mut self, id: TaskId) {
        let Some(task) = self.tasks.get_mut(&id) else { return };
        task.stage = Stage::Waiting;
        let (cdb, lun) = (task.cdb(), task.command.lun().filter(|lun| self.units.contains_key(lun)));
        let unit = lun.and_then(|lun| self.units.get_mut(&lun));
        let session = self.sessions.get_mut(&task.session);
        // These tell nothing that another owner could have changed.
        let reply = match (command::kind_of(&cdb), unit) {
            (Ok(Kind::Inquiry), unit) => pages::inquiry(&cdb, &self.name, unit.map(|unit| &unit.identifier)),
            (Ok(Kind::ReportLuns), _) => {
                session.into_iter().for_each(|session| session.have_luns_changed = false);
                pages::luns(&cdb, self.units.keys().copied())
            }
            (Ok(Kind::RequestSense), _) => require(cdb[1] == 0).map(|()| {
                let attention = |lun| session.and_then(|session| session.take_attention(lun));
                let sense = lun.map_or(Sense::NO_SUCH_UNIT, |lun| attention(lun).unwrap_or(Sense::NONE));
                pages::cut(sense.fixed().to_vec(), &cdb[4..5])
            }),
            (_, None) => Err(Sense::NO_SUCH_UNIT),
            (_, Some(unit)) => {
                unit.queue.push_back(id);
                return self.agenda.extend(lun.map(Step::Unit));
            }
        };
        self.finish(id, reply.map(|data| vec![data.into()]).map_err(Failure::from));
    }

    pub(super) fn advance_unit(&mut self, lun: u8) {
        while let Some(id) = self.admit(lun) {
            match self.execute(id, lun) {
                Ok(None) => {}
                Ok(Some(data)) => self.finish(id, Ok(vec![data.into()])),
                Err(failure) => self.finish(id, Err(failure)),
            }
        }
    }

    /// Takes the next task from a disk's queue, if it may run.
    fn admit(&mut self, lun: u8) -> Option<TaskId> {
        let unit = self.units.get_mut(&lun).filter(|unit| unit.saving.is_none() && !self.is_draining)?;
        let arrived = loop {
            match self.tasks.get(unit.queue.front()?) {
                Some(task) => break task.arrived,
                None => _ = unit.queue.pop_front(),
            }
        };
        let serves_at = match unit.state {
            State::Opening => return None,
            State::Unavailable => return unit.queue.pop_front(),
            State::Open(serves_at) => serves_at,
        };
        if self.now < serves_at {
            self.wake(serves_at);
            return None;
        }
        if arrived + LEASE / 2 >= unit.lease_end && !std::mem::replace(&mut unit.is_confirming, true) {
            self.out.push(Effect::Confirm(lun, self.now));
        }
        unit.queue.pop_front_if(|_| arrived < unit.lease_end || Canary::ServesWithoutLease.is_on())
    }

    fn execute(&mut self, id: TaskId, lun: u8) -> Executed {
        let (Some(task), Some(unit)) = (self.tasks.get_mut(&id), self.units.get_mut(&lun)) else {
            return Ok(None);
        };
        if unit.state == State::Unavailable {
            return Err(Sense::BECOMING_READY.into());
        }
        if let Some(sense) = self.sessions.get_mut(&task.session).and_then(|it| it.take_attention(lun)) {
            return Err(sense.into());
        }
        let cdb = task.cdb();
        let kind = command::kind_of(&cdb)?;
        let is_reserved = unit.reserved_by.as_ref().is_some_and(|port| *port != task.port);
        if is_reserved && kind.access() != Access::Nothing
            || !unit.reservations.allows(&task.port, kind.access())
        {
            return Err(Failure::Conflict);
        }
        let data = std::mem::take(&mut task.data);
        task.transfers = command::announced_len(kind, &cdb).unwrap_or(data.len() as u64);
        if let Some(reply) = unit.answer(kind, &cdb, &task.port)? {
            return Ok(Some(reply));
        }
        if kind == Kind::ReserveOut {
            let change = unit.reservations.change(&task.port, &cdb, &data)?;
            unit.saving = Some(id);
            if change.0 == unit.reservations || Canary::ReservationsNotStored.is_on() {
                self.saved(id, lun, Some(change));
            } else {
                self.out.push(Effect::Io(id, lun, Io::Save(Box::new(change.0.clone()))));
                task.stage = Stage::Saving(Box::new(change));
            }
            return Ok(None);
        }
        let job = command::decode(kind, &cdb, data, task.room(), unit.size)?;
        let Some(job) = job else { return Ok(Some(Vec::new())) };
        self.begin_step(id, lun, job);
        Ok(None)
    }

    /// Puts a change of the reservations into effect once it is stored, even if its task was aborted meanwhile.
    pub(super) fn saved(&mut self, id: TaskId, lun: u8, change: Option<(Reservations, Consequences)>) {
        let unit =
            self.units.get_mut(&lun).and_then(|unit| unit.saving.take_if(|it| *it == id).map(|_| unit));
        self.agenda.push(Step::Unit(lun));
        let (Some(unit), Some((next, follows))) = (unit, change) else {
            return self.finish(id, Err(Sense::WRITE_ERROR.into()));
        };
        unit.reservations = next;
        for (port, sense) in &follows.attentions {
            let own = self.sessions.values_mut().filter(|session| *session.port == **port);
            own.for_each(|session| session.tell(lun, *sense));
        }
        self.tasks.entry(id).and_modify(|task| task.stage = Stage::Preempting);
        let mut running = self.abort_all(|other, task| {
            let is_preempted = follows.aborted.iter().any(|port| **port == *task.port);
            (is_preempted && other != id && task.command.lun() == Some(lun)).then_some(Abort::WithStatus)
        });
        if Canary::AbortDoesNotWait.is_on() {
            running.clear();
        }
        self.after(running, Then::Finish(id));
    }
}

impl Unit {
    /// Executes a command that needs no I/O.
    fn answer(&mut self, kind: Kind, cdb: &Cdb, port: &Arc<str>) -> Executed {
        let conflicts = match kind {
            Kind::Reserve | Kind::Release => self.reservations.has_registrations(),
            Kind::ReserveIn | Kind::ReserveOut => self.reserved_by.is_some(),
            _ => false,
        };
        if conflicts {
            return Err(Failure::Conflict);
        }
        match kind {
            Kind::ReadCapacity => return Ok(Some(pages::capacity(cdb, self.size, self.physical_4k))),
            Kind::ModeSense => return Ok(Some(pages::mode_sense(cdb, self.size)?)),
            Kind::ReportOpcodes => return Ok(Some(pages::opcodes(cdb)?)),
            Kind::ReserveIn => return Ok(Some(self.reservations.report(cdb))),
            // Neither for a third party, nor for a part of the disk.
            Kind::Reserve => {
                require(cdb[1] & 0x11 == 0)?;
                self.reserved_by = Some(port.clone());
            }
            Kind::Release => _ = self.reserved_by.take_if(|holder| holder == port),
            // Other initiators still need the disk, so it never stops.
            Kind::TestUnitReady | Kind::StartStop => {}
            _ => return Ok(None),
        }
        Ok(Some(Vec::new()))
    }
}
