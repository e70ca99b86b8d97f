//! Messages between monitors. They may be reordered, repeated or lost. The authenticated connection
//! identifies the sender, so messages do not repeat it.

use cairn_core::Steady;
use cairn_types::MonId;
use serde::{Deserialize, Serialize};

use crate::ballot::{Ballot, Slot};
use crate::command::{Command, Payload, Proposal, ProposalId};
use crate::state::{Accepted, Ledger};

/// A message between two monitors.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Message {
    /// Asks whether the receiver would promise to the sender. Changes nothing at the receiver.
    PreVote {
        /// Number of the attempt. Distinguishes its replies from older ones.
        attempt: u64,
        /// The sender's decided slot.
        decided: Slot,
    },
    /// Reply to [`Message::PreVote`].
    PreVoteReply {
        /// Number from the request.
        attempt: u64,
        /// Whether the voter would currently answer a prepare with a promise.
        granted: bool,
        /// Highest ballot the voter has promised. The sender must exceed it.
        promised: Ballot,
        /// The voter's decided slot.
        decided: Slot,
        /// The voter's current leader, if it has one.
        leader: Option<MonId>,
    },
    /// Phase 1a: asks for a promise.
    Prepare {
        /// The candidate's ballot.
        ballot: Ballot,
        /// The candidate's decided slot.
        decided: Slot,
    },
    /// Phase 1b: the sender accepts no lower ballot from now on.
    Promise {
        /// Ballot from the prepare.
        ballot: Ballot,
        /// The voter's decided slot. The promise covers only the slots above it.
        decided: Slot,
        /// All entries the voter accepted above `decided`, at most alpha.
        accepted: Vec<Accepted>,
    },
    /// Phase 2a. Also serves as the leader's heartbeat and announces decided slots.
    Accept {
        /// The leader's ballot.
        ballot: Ballot,
        /// The leader's clock. The reply returns it, and the lease counts from it.
        stamp: Steady,
        /// The leader's decided slot.
        decided: Slot,
        /// Hash of the history up to `decided`.
        hash: u64,
        /// Slots to accept, at most alpha. Often empty.
        entries: Vec<(Slot, Command)>,
    },
    /// Phase 2b. Also grants the lease.
    Accepted {
        /// Ballot from the accept.
        ballot: Ballot,
        /// Clock value from the accept.
        stamp: Steady,
        /// The follower's decided slot.
        decided: Slot,
        /// Slots that the follower has durably accepted in this ballot.
        slots: Vec<Slot>,
    },
    /// Rejects a prepare or an accept.
    Reject {
        /// Ballot of the rejected message.
        ballot: Ballot,
        /// Highest ballot the sender of this message has promised. The receiver must exceed it.
        promised: Ballot,
        /// Another monitor whose lease is still valid at the sender of this message.
        lessee: Option<MonId>,
    },
    /// The leader gives up its ballot and answers no more reads under it.
    Resign {
        /// The ballot that ends.
        ballot: Ballot,
    },
    /// Requests the decided entries from a slot on. Slot 0 requests the full state.
    LearnRequest {
        /// First slot requested.
        from: Slot,
    },
    /// Decided entries in consecutive slots.
    Learn {
        /// Decided entries, each with the ballot in which the sender accepted it.
        entries: Vec<Accepted>,
        /// The sender's decided slot. It may be higher than the last entry here.
        decided: Slot,
    },
    /// Requests the next chunk of a full state.
    SnapshotRequest {
        /// Last slot that the requested state includes.
        slot: Slot,
        /// Offset of the first byte requested.
        offset: u64,
    },
    /// A chunk of the full state.
    SnapshotChunk {
        /// Last slot that the state includes.
        slot: Slot,
        /// Offset of `bytes` in the state, in bytes.
        offset: u64,
        /// Length of the whole state, in bytes.
        len: u64,
        /// FNV-1a hash of the whole state.
        hash: u64,
        /// The log's own state at `slot`. Present only in the first chunk.
        ledger: Option<Box<Ledger>>,
        /// Contents of the chunk.
        bytes: Payload,
    },
    /// Forwards a proposal towards the leader.
    Forward {
        /// The monitor that tracks the outcome.
        origin: MonId,
        /// Number of times it was forwarded before.
        hops: u8,
        /// The forwarded proposal.
        proposal: Proposal,
    },
    /// The leader's queue is full. The origin retries later.
    Busy {
        /// Identifier of the rejected proposal.
        id: ProposalId,
    },
}
