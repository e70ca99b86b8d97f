//! Input events and output effects of a [`crate::Node`].

use cairn_types::MonId;
use thiserror::Error;

use crate::ballot::{Ballot, Slot};
use crate::command::{Payload, ProposalId, Request};
use crate::limits::PAYLOAD_BYTES_MAX;
use crate::membership::ChangeRefused;
use crate::message::Message;
use crate::state::{Applied, Record};

/// An input to [`crate::Node::handle`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Event {
    /// Time has passed. Due at [`crate::Node::next_wakeup`]; early and repeated ticks are harmless.
    Tick,
    /// A message arrived over the authenticated connection of `from`.
    Message {
        /// The sender.
        from: MonId,
        /// The received message.
        message: Message,
    },
    /// The records of this batch and of all earlier batches are durable.
    Persisted {
        /// Number from [`Effects::batch`].
        batch: u64,
    },
    /// Reading or writing the durable state failed. The monitor stops answering permanently.
    StorageFailed,
    /// The application or an operator proposes a request. The result appears in [`Effects::outcomes`].
    Propose {
        /// Identifier of the proposal. Use the same one for retries.
        id: ProposalId,
        /// Value of [`crate::Node::decided`] when the proposal was first made. Retries keep it.
        born: Slot,
        /// The application command or membership change to decide.
        request: Request,
    },
    /// The reply to [`Notice::NeedSnapshot`]: the application's state after applying everything up to `slot`.
    Snapshot {
        /// Last slot that the state includes.
        slot: Slot,
        /// The application's encoded state.
        state: Payload,
    },
    /// The application's durable state includes everything up to `upto`, so entries up to there may be
    /// dropped. Keep some entries, so that a monitor that was briefly unavailable can catch up without a full
    /// state.
    Trim {
        /// The last slot to drop.
        upto: Slot,
    },
    /// The process is about to stop, or is badly connected. A leader gives up leadership, and is the last to
    /// campaign; other monitors ignore the event.
    Resign,
}

/// A message to send.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Send {
    /// The receiver.
    pub to: MonId,
    /// The message to deliver.
    pub message: Message,
}

/// Work for the application, in log order.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Apply {
    /// A slot was decided.
    Slot {
        /// Position of the decided command in the log.
        slot: Slot,
        /// Effect of the command on the application.
        applied: Applied,
    },
    /// A full state that replaces the application's current one.
    Install {
        /// Last slot that the new state includes.
        slot: Slot,
        /// The application's encoded state.
        state: Payload,
    },
}

/// The result of a proposal.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Outcome {
    /// The proposal is in the log exactly once.
    Decided {
        /// Slot in which it was decided.
        slot: Slot,
    },
    /// The proposal is in the log, but the membership change was rejected.
    ChangeRefused {
        /// Slot in which it was decided.
        slot: Slot,
        /// Reason for the rejection.
        reason: ChangeRefused,
    },
    /// The proposal is not in the log and never will be, because its window has passed. Propose it under a
    /// new id.
    Lost,
    /// The window passed so long ago that the log no longer knows whether the proposal was decided.
    Forgotten,
    /// The proposal timed out. It may still be decided. Propose it again with the same id and the same
    /// `born`.
    Uncertain,
    /// The proposal was rejected before it reached the log.
    Refused(Refused),
}

/// The reason a proposal was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Error)]
pub enum Refused {
    /// Too many proposals are waiting here or at the leader.
    #[error("too many proposals are waiting; try again in a moment")]
    Busy,
    /// The payload exceeds [`PAYLOAD_BYTES_MAX`].
    #[error("a proposal may have at most {PAYLOAD_BYTES_MAX} bytes")]
    TooLarge,
    /// Its `born` is above the decided slot.
    #[error("the proposal says it was made at a slot that is not decided yet")]
    BornInFuture,
    /// This monitor cannot accept proposals: it is joining, was removed, or has stopped answering.
    #[error("this monitor is not part of the quorum; ask another one")]
    NotServing,
}

/// The reason a monitor stopped answering permanently.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Error)]
pub enum Poison {
    /// The driver reported [`Event::StorageFailed`].
    #[error("the monitor's storage failed; replace the disk, remove this monitor and add a new one")]
    Storage,
    /// The monitor's history differs from the leader's at this slot.
    #[error("the monitor's log differs from the leader's at {0}; remove this monitor and add a new one")]
    Diverged(Slot),
}

/// A notification for the driver.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Notice {
    /// This monitor became leader. Reads may have to wait for the first replies; see
    /// [`crate::Node::can_read`].
    BecameLeader {
        /// The ballot that won.
        ballot: Ballot,
    },
    /// This monitor does not lead, or the leader it follows has changed.
    BecameFollower {
        /// The leader it follows, if it knows one.
        leader: Option<MonId>,
    },
    /// Another monitor needs the full state. Reply with [`Event::Snapshot`]. The notice is repeated if that
    /// monitor asks again.
    NeedSnapshot,
    /// This monitor was removed and its peers no longer need it. Stop it.
    Retired,
    /// This monitor stopped answering permanently.
    Poisoned(Poison),
}

/// The actions a monitor requests, collected over one or more events.
///
/// The driver must keep this order:
/// 1. Send `early`. Nothing in it depends on this batch being durable.
/// 2. Make `persist` and the application's own changes for `apply` durable in one atomic batch.
/// 3. Hand in [`Event::Persisted`] with `batch`, then send `after`.
///
/// Several batches may be in progress if they become durable in order. While [`Effects::must_flush`] is
/// false, the records may wait for a later batch.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Effects {
    /// Number of this batch. Numbers increase.
    pub batch: u64,
    /// Messages to send without waiting for the disk.
    pub early: Vec<Send>,
    /// Records to make durable, in order.
    pub persist: Vec<Record>,
    /// Messages to send once this batch is durable.
    pub after: Vec<Send>,
    /// Decided slots, to be applied immediately and in order. A quorum holds them, so they stay decided even
    /// if this monitor fails.
    pub apply: Vec<Apply>,
    /// Results of proposals made at this monitor. Deliver them after `apply`.
    pub outcomes: Vec<(ProposalId, Outcome)>,
    /// Notifications for the driver.
    pub notices: Vec<Notice>,
    pub(crate) votes: bool,
}

impl Effects {
    /// Checks whether a message or a vote waits for this batch to be durable.
    #[must_use]
    pub fn must_flush(&self) -> bool {
        self.votes || !self.after.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.early.clear();
        self.persist.clear();
        self.after.clear();
        self.apply.clear();
        self.outcomes.clear();
        self.notices.clear();
        self.votes = false;
    }
}
