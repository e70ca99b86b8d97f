//! Messages between OSDs, as plain data. `crate::message` encodes them.
//!
//! Each pair of OSDs has one *link* in each direction. A link outlives its connections: unreceived messages
//! are resent over the next one. So a group's messages arrive in order and once, from one incarnation to
//! another (`link.rs`).

use super::space::credit::Credit;
use cairn_coding::shelf::{Answer, Request};
use cairn_pg::Message;
use cairn_types::{EntityAddr, Epoch, PgId};
use cairn_wire::op::{Ping, Pong};
use serde::{Deserialize, Serialize};

/// Received part of a link: the number of the last message on each lane that groups use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Received {
    /// Last message on [`cairn_wire::Lane::Client`].
    pub client: u64,
    /// Last message on [`cairn_wire::Lane::Recovery`].
    pub recovery: u64,
}

/// Read lease message of one group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lease {
    /// Group that asks or grants.
    pub pgid: PgId,
    /// Epoch that the receiver needs, as in [`Message::epoch`].
    pub epoch: Epoch,
    /// Number of the request.
    pub seq: u64,
}

/// A replica has all changes of a group up to a version durably, as in [`cairn_pg::Body::RepOpReply`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Durable {
    /// Group of the changes.
    pub pgid: PgId,
    /// Epoch that the receiver needs, as in [`Message::epoch`].
    pub epoch: Epoch,
    /// Version of the last change.
    pub version: cairn_pg::Version,
}

/// The replies in one message. Most have few.
pub type Durables = smallvec::SmallVec<Durable, 4>;

impl Durable {
    /// Most of them in one message.
    pub const COUNT_MAX: usize = 256;
}

/// Message between two OSDs.
#[allow(clippy::large_enum_variant, reason = "a box would be an allocation per write")]
#[derive(Clone, PartialEq, Debug)]
pub enum PeerMessage {
    /// Greeting that begins a link on a connection, on the control lane. The sender sends nothing else of the
    /// link before the answer.
    Hello {
        /// Number of the link within the sender's incarnation. A higher one replaces a lower one.
        link: u64,
        /// Address and incarnation of the sender.
        from: EntityAddr,
        /// Epoch since which the sender is up. If two incarnations or stores use one OSD number, the later
        /// one counts.
        up_from: Epoch,
        /// Address and incarnation of the intended receiver.
        to: EntityAddr,
    },
    /// Answer to [`PeerMessage::Hello`], on the control lane. The link is now open.
    Welcome {
        /// Messages of the link received so far; zeros if it is new.
        received: Received,
        /// Space for what is sent over the link.
        credit: Credit,
    },
    /// Message from one copy of a group to another, on the lane of [`cairn_pg::Body::lane`].
    Pg {
        /// Number of the message on this link and lane, from 1.
        seq: u64,
        /// Group that the message is for.
        pgid: PgId,
        /// Message of the group.
        message: Message,
    },
    /// Acknowledgement by the receiver of a link, on the control lane.
    Ack {
        /// Messages received so far.
        received: Received,
        /// Space for what is sent next.
        credit: Credit,
    },
    /// Confirmation by the sender of a link, on the control lane: the newest credit announcement received.
    Heard {
        /// Number of the announcement.
        credit: u64,
    },
    /// Read lease messages of groups, on the control lane.
    Leases {
        /// Requests to answer reads for the time of a lease.
        requests: Vec<Lease>,
        /// Grants of earlier requests.
        grants: Vec<Lease>,
    },
    /// Heartbeat, on the control lane.
    Ping(Ping),
    /// Answer to a heartbeat.
    Pong(Pong),
    /// A fast-path write for a replica, on the client lane.
    Write {
        /// As in [`PeerMessage::Pg`].
        seq: u64,
        /// Description of the write.
        header: super::WriteHeader,
        /// Data to write.
        data: cairn_wire::Segment,
        /// Coded sectors of the object afterwards.
        coded: Option<std::sync::Arc<cairn_coding::Coded>>,
    },
    /// Replies of a replica to writes, on the client lane.
    Durable {
        /// As in [`PeerMessage::Pg`].
        seq: u64,
        /// The replies, in order.
        writes: Durables,
    },
    /// A request for shards, or its answer.
    Shelf {
        /// As in [`PeerMessage::Pg`].
        seq: u64,
        message: Box<ShelfMessage>,
    },
}

/// Name of a request to a shelf, which its answer repeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShelfTag {
    /// Epoch since which the requester is up. An answer may reach its next incarnation.
    pub up_from: Epoch,
    /// Number of the request.
    pub number: u64,
    /// Whether a client waits for it.
    pub is_urgent: bool,
}

/// Message between an OSD and a holder of shards.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ShelfMessage {
    /// To the holder.
    Request(ShelfTag, Box<Request>),
    /// From the holder.
    Answer(ShelfTag, Answer),
    /// Between a primary and the other members of its PG.
    #[serde(with = "cairn_types::VariantSince::<4>")]
    Handover(Box<super::HandoverMessage>),
}

impl ShelfMessage {
    /// The lane that it takes.
    pub fn lane(&self) -> cairn_wire::Lane {
        match self {
            ShelfMessage::Request(tag, _) | ShelfMessage::Answer(tag, _) if !tag.is_urgent => {
                cairn_wire::Lane::Recovery
            }
            _ => cairn_wire::Lane::Client,
        }
    }
}
