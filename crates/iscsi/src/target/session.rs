//! A session with its one connection: requests, data transfers and responses.

use super::aborts::{Abort, Then};
use super::{Effect, End, SessionId, Stage, Step, Target, Task, TaskId};
use crate::discovery::Texts;
use crate::login::Agreed;
use crate::pdu::{FINAL, Header, NO_TAG, Pdu, Violation, WINDOW, field, opcode};
use crate::scsi::command::Cdb;
use crate::scsi::{BLOCK, Failure, Sense, TRANSFER_MAX};
use bytes::{Bytes, BytesMut};
use cairn_core::Steady;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const SESSIONS_MAX: usize = 512;
const SESSIONS_OF_INITIATOR_MAX: usize = 64;
/// A session begins no further command while those that it has begun transfer so many bytes.
const ACTIVE_BYTES_MAX: u64 = 16 << 20;
/// Immediate commands, which the window does not limit.
const IMMEDIATE_MAX: u32 = 8;
/// Silence after which the target pings. The answers also show the monitors that initiators reach this owner.
const PING_AFTER: Duration = Duration::from_secs(3);
const PING_TIMEOUT: Duration = Duration::from_secs(25);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

const READS: u8 = 0x40;
const WRITES: u8 = 0x20;
const ORDERED: u8 = 2;
const OVERFLOW: u8 = 0x04;
const UNDERFLOW: u8 = 0x02;
const HAS_STATUS: u8 = 0x01;

pub(super) struct Session {
    agreed: Agreed,
    pub port: Arc<str>,
    texts: Texts,
    attentions: Vec<(u8, Sense)>,
    pub have_luns_changed: bool,
    queue: VecDeque<TaskId>,
    /// The tasks that wait for data, by their tags.
    receiving: BTreeMap<u32, TaskId>,
    outstanding: u32,
    /// The tasks that have left the queue, and their bytes.
    active: u32,
    active_bytes: u64,
    /// Whether the one active task is an ordered one.
    is_ordered: bool,
    /// Whether changes of the initiator's earlier sessions are still running.
    pub is_held: bool,
    is_congested: bool,
    heard_at: Steady,
    pinged_at: Option<Steady>,
}

impl Session {
    pub fn tell(&mut self, lun: u8, sense: Sense) {
        if !self.attentions.contains(&(lun, sense)) {
            self.attentions.push((lun, sense));
        }
    }

    pub fn note_luns_changed(&mut self, lun: u8) {
        self.attentions.retain(|(other, _)| *other != lun);
        self.have_luns_changed = true;
    }

    pub fn take_attention(&mut self, lun: u8) -> Option<Sense> {
        match self.attentions.iter().position(|(other, _)| *other == lun) {
            Some(at) => Some(self.attentions.remove(at).1),
            None => std::mem::take(&mut self.have_luns_changed).then_some(Sense::LUNS_CHANGED),
        }
    }

    pub fn status(&mut self, header: Header, data: Bytes) -> Pdu {
        self.agreed.sequence.reopen(self.outstanding);
        self.agreed.sequence.status(header, data)
    }

    /// Sends the data of a command in sequences of the agreed lengths. The last PDU has the status.
    fn send_data(&mut self, mut parts: Vec<Bytes>, len: usize, last: Header, mut send: impl FnMut(Pdu)) {
        // Initiators expect whole words in all segments but the last.
        if parts.len() > 1 && parts.iter().any(|part| !(part.len() as u64).is_multiple_of(BLOCK)) {
            parts = vec![parts.concat().into()];
        }
        let (mut offset, mut data_sn, burst_max) = (0, 0, self.agreed.burst_max);
        for mut part in parts {
            while !part.is_empty() && offset < len {
                let room = (len - offset).min(burst_max - offset % burst_max).min(self.agreed.data_max);
                let data = part.split_to(part.len().min(room));
                let end = offset + data.len();
                let flags = if end % burst_max == 0 { FINAL } else { 0 };
                let header =
                    if end == len { last } else { Header::new(opcode::DATA_IN, flags, last.task_tag()) };
                let header = header
                    .with(field::TRANSFER_TAG, NO_TAG)
                    .with(field::DATA_SN, data_sn)
                    .with(field::BUFFER_OFFSET, offset as u32);
                send(if end == len {
                    self.status(header, data)
                } else {
                    Pdu { header: self.agreed.sequence.stamp(header), data }
                });
                (offset, data_sn) = (end, data_sn + 1);
            }
        }
    }

    fn respond(&mut self, task: &Task, reply: Result<Vec<Bytes>, Failure>, mut send: impl FnMut(Pdu)) {
        let found = reply.iter().flatten().map(|part| part.len() as u64).sum::<u64>();
        let has_residual = matches!(reply, Ok(_) | Err(Failure::Check(Sense::INVALID_FIELD_IN_COMMAND)));
        let transfers = if has_residual { task.transfers.max(found) } else { 0 };
        let expected = task.expected_len();
        let flags = FINAL
            | if transfers > expected { OVERFLOW } else { 0 }
            | if transfers < expected { UNDERFLOW } else { 0 };
        let header = |opcode, flags| {
            let residual = transfers.abs_diff(expected) as u32;
            Header::new(opcode, flags, task.command.task_tag()).with(field::RESIDUAL, residual)
        };
        match (reply, found.min(task.room()) as usize) {
            (Ok(_), 0) => send(self.status(header(opcode::RESPONSE, flags), Bytes::new())),
            (Ok(parts), len) => self.send_data(parts, len, header(opcode::DATA_IN, flags | HAS_STATUS), send),
            (Err(failure), _) => {
                let sense = failure.sense_data().map(|data| [&[0, data.len() as u8], &data[..]].concat());
                let header = header(opcode::RESPONSE, flags).with_byte(3, failure.status());
                send(self.status(header, sense.unwrap_or_default().into()));
            }
        }
    }
}

impl Task {
    pub(super) fn cdb(&self) -> Cdb {
        *self.command.0.last_chunk().expect("a header ends with the CDB")
    }

    fn expected_len(&self) -> u64 {
        self.command.word(field::EXPECTED_LEN).into()
    }

    /// The bytes that the initiator takes.
    pub(super) fn room(&self) -> u64 {
        if self.command.flags() & (READS | WRITES) == READS { self.expected_len() } else { 0 }
    }

    /// The bytes that the initiator sends.
    fn sent_len(&self) -> u64 {
        if self.command.flags() & WRITES == 0 { 0 } else { self.expected_len() }
    }

    fn cost_bytes(&self) -> u64 {
        self.expected_len().min(TRANSFER_MAX)
    }
}

impl Target {
    pub(super) fn log_in(&mut self, id: SessionId, agreed: Agreed) {
        let port: Arc<str> = agreed.port().into();
        if let Some((former, _)) = self.sessions.iter().find(|(_, session)| session.port == port) {
            self.close(*former, End::Reinstated);
        }
        let own = self.sessions.values().filter(|other| other.agreed.initiator == agreed.initiator).count();
        if self.sessions.len() >= SESSIONS_MAX || own >= SESSIONS_OF_INITIATOR_MAX {
            return self.out.push(Effect::Close(id, End::TooMany));
        }
        // An initiator that has restarted must not read a block that one of its old writes changes later.
        let is_own =
            |task: &Task| task.port.strip_prefix(&agreed.initiator).is_some_and(|it| it.starts_with(",i,"));
        let orphans = self.tasks.iter().filter(|(_, task)| {
            !self.sessions.contains_key(&task.session)
                && matches!(&task.stage, Stage::Running(job) if job.changes())
                && is_own(task)
        });
        let orphans = orphans.map(|(id, _)| *id).collect();
        let session = Session {
            agreed,
            port,
            texts: Texts::default(),
            attentions: self.units.keys().map(|lun| (*lun, Sense::POWER_ON_OR_RESET)).collect(),
            have_luns_changed: false,
            queue: VecDeque::new(),
            receiving: BTreeMap::new(),
            outstanding: 0,
            active: 0,
            active_bytes: 0,
            is_ordered: false,
            is_held: true,
            is_congested: false,
            heard_at: self.now,
            pinged_at: None,
        };
        self.sessions.insert(id, session);
        self.after(orphans, Then::Admit(id));
        self.wake(self.now + SWEEP_INTERVAL);
    }

    pub(super) fn close(&mut self, id: SessionId, end: End) {
        self.out.push(Effect::Close(id, end));
        self.forget_session(id);
    }

    pub(super) fn forget_session(&mut self, id: SessionId) {
        let Some(session) = self.sessions.remove(&id) else { return };
        for unit in self.units.values_mut() {
            unit.reserved_by.take_if(|port| *port == session.port);
        }
        self.waiters.retain(|waiter| !waiter.is_of(id));
        self.abort_all(|_, task| (task.session == id).then_some(Abort::Silently));
    }

    pub(super) fn set_congested(&mut self, id: SessionId, is_congested: bool) {
        self.sessions.entry(id).and_modify(|session| session.is_congested = is_congested);
        self.agenda.push(Step::Session(id));
    }

    pub(super) fn ping_sessions(&mut self) {
        let mut silent = Vec::new();
        for (id, session) in &mut self.sessions {
            match session.pinged_at {
                Some(at) if at + PING_TIMEOUT <= self.now => silent.push(*id),
                None if session.heard_at + PING_AFTER <= self.now => {
                    session.pinged_at = Some(self.now);
                    let ping = Header::new(opcode::NOP_IN, FINAL, NO_TAG).with(field::TRANSFER_TAG, 1);
                    self.out.push(Effect::Send(*id, Pdu::bare(session.agreed.sequence.stamp(ping))));
                }
                _ => {}
            }
        }
        silent.into_iter().for_each(|id| self.close(id, End::Silent));
        if !self.sessions.is_empty() {
            self.wake(self.now + SWEEP_INTERVAL);
        }
    }

    pub(super) fn receive(&mut self, id: SessionId, pdu: Pdu) -> Result<(), End> {
        let Some(session) = self.sessions.get_mut(&id) else { return Ok(()) };
        (session.heard_at, session.pinged_at) = (self.now, None);
        let (request, agreed) = (pdu.header, &mut session.agreed);
        match request.opcode() {
            opcode::DATA_OUT => {
                self.receive_data(id, &pdu);
                return Ok(());
            }
            opcode::NOP_OUT..=opcode::LOGOUT if !agreed.sequence.admit(&request) => return Ok(()),
            opcode::COMMAND => return self.receive_command(id, pdu),
            opcode::MANAGEMENT => return self.manage(id, request),
            _ => agreed.sequence.reopen(session.outstanding),
        }
        let response = match request.opcode() {
            opcode::NOP_OUT => agreed.sequence.echo(&pdu, agreed.data_max),
            opcode::TEXT => {
                Some(session.texts.answer(&pdu, agreed, |_| (vec![self.name.clone()], Vec::new())))
            }
            opcode::LOGOUT => Some(agreed.sequence.logout(&request)),
            _ => Some(agreed.sequence.reject(&request)),
        };
        self.out.extend(response.map(|response| Effect::Send(id, response)));
        if request.opcode() == opcode::LOGOUT { Err(End::Logout) } else { Ok(()) }
    }

    fn receive_command(&mut self, id: SessionId, Pdu { header, data }: Pdu) -> Result<(), End> {
        let Some(session) = self.sessions.get_mut(&id) else { return Ok(()) };
        let (port, stage) = (session.port.clone(), Stage::Queued);
        let task = Task {
            session: id,
            port,
            command: header,
            data,
            arrived: self.now,
            stage,
            steps: 0,
            transfers: 0,
            abort: None,
        };
        if task.data.len() as u64 > task.sent_len() {
            return Err(Violation::Protocol("a command has more data than it announces").into());
        }
        if header.is_immediate() && session.outstanding >= WINDOW + IMMEDIATE_MAX {
            return Err(Violation::Protocol("it has too many immediate commands").into());
        }
        self.last_task += 1;
        session.outstanding += 1;
        session.queue.push_back(self.last_task);
        self.tasks.insert(self.last_task, task);
        self.agenda.push(Step::Session(id));
        Ok(())
    }

    /// Begins the session's next commands, as far as its limits allow.
    pub(super) fn advance_session(&mut self, id: SessionId) {
        while let Some(session) = self.sessions.get_mut(&id)
            && let Some(&next) = session.queue.front()
            && !(session.is_held || session.is_congested || session.is_ordered || self.is_draining)
            && session.active_bytes < ACTIVE_BYTES_MAX
        {
            let task = self.tasks.get_mut(&next).expect("a task leaves the queue when it ends");
            let is_ordered = task.command.flags() & 7 == ORDERED;
            if is_ordered && session.active > 0 {
                return;
            }
            session.queue.pop_front();
            session.is_ordered = is_ordered;
            session.active += 1;
            session.active_bytes += task.cost_bytes();
            task.stage = Stage::Waiting;
            let (len, tag) = (task.sent_len(), task.command.task_tag());
            if len == task.data.len() as u64 {
                self.submit(next);
            } else if len > TRANSFER_MAX {
                self.finish(next, Err(Sense::INVALID_FIELD_IN_CDB.into()));
            } else if session.receiving.insert(tag, next).is_some() {
                self.close(id, Violation::Protocol("two commands have the same tag").into());
            } else {
                let mut buffer = BytesMut::with_capacity(len as usize);
                buffer.extend_from_slice(&std::mem::take(&mut task.data));
                task.stage = Stage::Receiving { burst_end: buffer.len(), buffer, data_sn: None, r2t_sn: 0 };
                self.go_on_receiving(id, next);
            }
        }
    }

    fn receive_data(&mut self, id: SessionId, Pdu { header, data }: &Pdu) {
        // The data of an aborted task may still be on its way.
        let task = self.sessions.get(&id).and_then(|session| session.receiving.get(&header.task_tag()));
        let Some(&task) = task.filter(|task| transfer_tag(**task) == header.word(field::TRANSFER_TAG)) else {
            return;
        };
        if let Some(Task { stage: Stage::Receiving { buffer, burst_end, data_sn, .. }, .. }) =
            self.tasks.get_mut(&task)
        {
            let place = (Some(header.word(field::DATA_SN)), header.word(field::BUFFER_OFFSET) as usize);
            if place != (*data_sn, buffer.len()) || buffer.len() + data.len() > *burst_end {
                // As after a lost PDU: the command fails when the initiator has sent the rest of the burst.
                *data_sn = None;
                if header.flags() & FINAL != 0 {
                    self.finish(task, Err(Sense::DATA_OUT_OF_SEQUENCE.into()));
                }
                return;
            }
            buffer.extend_from_slice(data);
            *data_sn = data_sn.map(|number| number.wrapping_add(1));
            self.go_on_receiving(id, task);
        }
    }

    /// Asks for the next burst of a task's data, or passes the task on if it has all.
    fn go_on_receiving(&mut self, session_id: SessionId, id: TaskId) {
        let (Some(session), Some(task)) = (self.sessions.get_mut(&session_id), self.tasks.get_mut(&id))
        else {
            return;
        };
        let (len, tag) = (task.sent_len() as usize, task.command.task_tag());
        let Stage::Receiving { buffer, burst_end, data_sn, r2t_sn } = &mut task.stage else { return };
        if buffer.len() == len {
            task.data = std::mem::take(buffer).freeze();
            session.receiving.remove(&tag);
            // The lease has to cover the whole command, and the time until now was the initiator's.
            task.arrived = self.now;
            self.submit(id);
        } else if buffer.len() == *burst_end {
            let desired = session.agreed.burst_max.min(len - buffer.len());
            let header = Header::new(opcode::R2T, FINAL, tag)
                .with_lun_of(&task.command)
                .with(field::TRANSFER_TAG, transfer_tag(id))
                .with(field::DATA_SN, *r2t_sn)
                .with(field::BUFFER_OFFSET, buffer.len() as u32)
                .with(field::DESIRED_LEN, desired as u32);
            (*burst_end, *data_sn, *r2t_sn) = (*burst_end + desired, Some(0), *r2t_sn + 1);
            self.out.push(Effect::Send(session_id, Pdu::bare(session.agreed.sequence.stamp(header))));
        }
    }

    /// Ends a task that has no I/O and no range.
    pub(super) fn finish(&mut self, id: TaskId, reply: Result<Vec<Bytes>, Failure>) {
        let Some(task) = self.tasks.remove(&id) else { return };
        if let Some(session) = self.sessions.get_mut(&task.session) {
            session.outstanding -= 1;
            if let Stage::Queued = task.stage {
                session.queue.retain(|other| *other != id);
            } else {
                session.active -= 1;
                session.active_bytes -= task.cost_bytes();
                session.is_ordered = false;
            }
            if let Stage::Receiving { .. } = task.stage {
                session.receiving.remove(&task.command.task_tag());
            }
            let send = |pdu| self.out.push(Effect::Send(task.session, pdu));
            match task.abort {
                None => session.respond(&task, reply, send),
                Some(Abort::WithStatus) => session.respond(&task, Err(Failure::Aborted), send),
                Some(Abort::Silently) => {}
            }
            if !session.queue.is_empty() {
                self.agenda.push(Step::Session(task.session));
            }
        }
        if task.abort.is_some() {
            self.note_aborted(id);
        }
    }
}

/// A tag that differs from [`NO_TAG`], and from those of the tasks around it.
fn transfer_tag(task: TaskId) -> u32 {
    task as u32 & (NO_TAG >> 1)
}
