//! One target at its owner: all sessions, disks and tasks.
//!
//! A task waits in its session for memory and for its data, then in its disk for the lease. Its job then does one I/O
//! after the other, and each change first waits for earlier ones of the same bytes.
//!
//! | what | where |
//! |---|---|
//! | requests, data transfers and responses | `session` |
//! | the lease, unit attentions and the execution of commands | `unit` |
//! | the I/O of commands on blocks | `job`, `ranges` |
//! | task management, and all that waits for aborted tasks | `aborts` |
//! | the time without progress | `stalls` |

mod aborts;
mod job;
mod ranges;
mod session;
mod stalls;
mod unit;

use crate::login::Agreed;
use crate::pdu::{Header, Pdu, Violation};
use crate::scsi::command::Job;
use crate::scsi::reservations::Consequences;
use crate::scsi::{Identifier, Reservations, Sense};
use aborts::Waiter;
use bytes::{Bytes, BytesMut};
use cairn_core::{Core, Now, Steady};
use session::Session;
use std::collections::BTreeMap;
use std::sync::Arc;
use unit::Unit;

pub use unit::LEASE;

/// The driver's number of a session. It never uses one twice.
pub type SessionId = u64;
pub type TaskId = u64;

/// An operation on a disk's image. Offsets and lengths are in bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Io {
    Read {
        offset: u64,
        len: u32,
    },
    Write {
        offset: u64,
        data: Bytes,
    },
    /// The range must read as zeros afterwards.
    Discard {
        offset: u64,
        len: u64,
    },
    Status {
        offset: u64,
        len: u64,
        extents_max: usize,
    },
    /// Stores the reservations durably.
    Save(Box<Reservations>),
}

/// The result of an [`Io`]. An owner that has lost the image must end its sessions instead of reporting an error.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    Done,
    Data(Vec<Bytes>),
    /// Lengths, each with whether it is a hole.
    Extents(Vec<(u64, bool)>),
    NoSpace,
    Failed,
}

#[derive(Debug)]
pub enum Event {
    Tick,
    /// A disk joins the target. Its commands wait until it is opened.
    Added {
        lun: u8,
        identifier: Identifier,
        /// Whether it announces physical blocks of 4 KiB.
        physical_4k: bool,
    },
    /// This owner has the lock of the image, and has then read its reservations.
    Opened {
        lun: u8,
        size: u64,
        reservations: Reservations,
    },
    /// The image cannot be opened for now.
    Unavailable(u8),
    Resized(u8, u64),
    Removed(u8),
    /// The answer to [`Effect::Confirm`], with its time.
    Confirmed(u8, Steady),
    LoggedIn(SessionId, Box<Agreed>),
    Received(SessionId, Pdu),
    /// Whether the session has so much to send that it should begin nothing more.
    Congested(SessionId, bool),
    Disconnected(SessionId),
    Done(TaskId, Outcome),
    /// No further command begins, so that the target can be handed over.
    Drain,
}

#[derive(Debug)]
pub enum Effect {
    Send(SessionId, Pdu),
    /// Ends a connection after what was sent.
    Close(SessionId, End),
    Io(TaskId, u8, Io),
    /// Asks the cluster whether this owner still has the lock of the image.
    Confirm(u8, Steady),
}

/// The reason why a session ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum End {
    #[error("it has logged out")]
    Logout,
    #[error("it has logged in again")]
    Reinstated,
    #[error("an initiator has reset the target")]
    ColdReset,
    #[error("it does not answer")]
    Silent,
    #[error("the target, or this initiator, has too many sessions")]
    TooMany,
    #[error(transparent)]
    Violation(#[from] Violation),
}

struct Task {
    session: SessionId,
    /// The name of the initiator's port. Its session may have ended.
    port: Arc<str>,
    command: Header,
    data: Bytes,
    arrived: Steady,
    stage: Stage,
    /// The number of its I/Os that have ended.
    steps: u32,
    /// The bytes that its CDB says it transfers, if that is not the length of its reply.
    transfers: u64,
    /// Whether it ends without a result when its I/O does.
    abort: Option<aborts::Abort>,
}

enum Stage {
    /// In its session's queue.
    Queued,
    Receiving {
        buffer: BytesMut,
        burst_end: usize,
        /// `None` after data out of sequence.
        data_sn: Option<u32>,
        r2t_sn: u32,
    },
    /// In its disk's queue.
    Waiting,
    /// It waits for a range.
    Blocked(Job),
    Running(Job),
    Saving(Box<(Reservations, Consequences)>),
    /// It waits for the tasks that it has aborted.
    Preempting,
}

pub struct Target {
    /// Its iSCSI name.
    name: String,
    now: Steady,
    units: BTreeMap<u8, Unit>,
    sessions: BTreeMap<SessionId, Session>,
    tasks: BTreeMap<TaskId, Task>,
    last_task: TaskId,
    waiters: Vec<Waiter>,
    /// The oldest step of each disk that has any, and since when it should have ended.
    oldest: BTreeMap<u8, (stalls::Step, Steady)>,
    /// Work that an event has made possible. A list instead of recursion, since each step can lead to more.
    agenda: Vec<Step>,
    wake_at: Option<Steady>,
    is_draining: bool,
    out: Vec<Effect>,
}

enum Step {
    Session(SessionId),
    Unit(u8),
    /// The task has got its range.
    Granted(TaskId),
}

impl Core for Target {
    type Event = Event;
    type Effect = Effect;

    fn tick() -> Event {
        Event::Tick
    }

    fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        self.now = now.steady;
        std::mem::swap(&mut self.out, effects);
        match event {
            Event::Tick if self.wake_at.is_some_and(|at| at <= self.now) => {
                self.wake_at = None;
                self.ping_sessions();
                self.agenda.extend(self.units.keys().copied().map(Step::Unit));
            }
            Event::Tick => {}
            Event::Added { lun, identifier, physical_4k } => self.add_unit(lun, identifier, physical_4k),
            Event::Opened { lun, size, reservations } => self.open_unit(lun, Some((size, reservations))),
            Event::Unavailable(lun) => self.open_unit(lun, None),
            Event::Resized(lun, size) => self.resize_unit(lun, size),
            Event::Removed(lun) => self.remove_unit(lun),
            Event::Confirmed(lun, asked_at) => self.confirm(lun, asked_at),
            Event::LoggedIn(id, agreed) => self.log_in(id, *agreed),
            Event::Received(id, pdu) => {
                if let Err(end) = self.receive(id, pdu) {
                    self.close(id, end);
                }
            }
            Event::Congested(id, is_congested) => self.set_congested(id, is_congested),
            Event::Disconnected(id) => self.forget_session(id),
            Event::Done(task, outcome) => self.take_outcome(task, outcome),
            Event::Drain => self.is_draining = true,
        }
        while let Some(step) = self.agenda.pop() {
            match step {
                Step::Session(id) => self.advance_session(id),
                Step::Unit(lun) => self.advance_unit(lun),
                Step::Granted(task) => self.run_granted(task),
            }
        }
        std::mem::swap(&mut self.out, effects);
    }

    fn next_wakeup(&self) -> Option<Steady> {
        self.wake_at
    }
}

impl Target {
    pub fn new(name: String) -> Target {
        Target {
            name,
            now: Steady(0),
            units: BTreeMap::new(),
            sessions: BTreeMap::new(),
            tasks: BTreeMap::new(),
            last_task: 0,
            waiters: Vec::new(),
            oldest: BTreeMap::new(),
            agenda: Vec::new(),
            wake_at: None,
            is_draining: false,
            out: Vec::new(),
        }
    }

    fn wake(&mut self, at: Steady) {
        self.wake_at = Some(self.wake_at.map_or(at, |known| known.min(at)));
    }

    /// Gives all sessions a unit attention for a disk.
    fn tell_all(&mut self, lun: u8, sense: Sense) {
        self.sessions.values_mut().for_each(|session| session.tell(lun, sense));
    }
}
