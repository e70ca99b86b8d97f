//! Requests of the OSD to its driver, as data.

use super::message::PeerMessage;
use super::superblock::Superblock;
use super::{Attempt, CloneSearch, ConnId, MonitorTag, QueryToken};
use crate::object::ReadNeeded;
use cairn_mon_api::{DaemonNews, Request};
use cairn_pg::{Base, ListRange, ObjectKey, Patch, PgTransaction, Position, Progress};
use cairn_types::{EntityAddr, Epoch, OsdId, OsdMap, OsdMapIncremental, OsdReport, PgId, SnapRanges};
use cairn_wire::op::{Backoff, OpReply, WatchEvent};
use cairn_wire::{GoodbyeReason, Lane, Payload};
use smallvec::SmallVec;
use std::sync::Arc;
use thiserror::Error;

/// Limit of maps removed by one [`Effect::KeepMaps`]. Later ones remove the rest.
pub const KEEP_MAPS_STEP: usize = 256;

/// Query to the store. Its answer reflects at least every transaction for which [`super::Event::Persisted`]
/// was handed in before the query.
#[derive(Clone, PartialEq, Debug)]
pub enum Query {
    /// Data that an execution needs of an object.
    Reads {
        /// Object to read.
        object: ObjectKey,
        /// Parts of the object that the execution lacks.
        needed: SmallVec<ReadNeeded, 2>,
    },
    /// A piece of an object, packed for another copy, with the object's version. The object does not change
    /// meanwhile.
    Object {
        /// Object to read.
        object: ObjectKey,
        /// Position where the piece begins.
        from: Progress,
        /// Limit for the record of a transaction that stores the piece, bytes. Only the smallest possible
        /// piece may exceed it.
        step_bytes: usize,
        /// Ranges (offset, length) that no copy has. They are left out, and the piece says so.
        lost: Vec<(u64, u64)>,
    },
    /// As [`Query::Object`], without the data that older clones have: the piece names them as its bases.
    Delta {
        /// Object to read.
        object: ObjectKey,
        /// Position where the piece begins.
        from: Progress,
        /// Limit for the record of a transaction that stores the piece, bytes.
        step_bytes: usize,
        /// Set if the base should be the receiver's outdated head instead.
        patch: Option<Patch>,
    },
    /// Whether the store has the bases of a delta from another copy.
    Bases {
        /// Object of the delta.
        object: ObjectKey,
        /// Clones to compare by version and digest; at least one.
        bases: Vec<Base>,
        /// Whether to read their blocks, too, to find damage.
        reads_data: bool,
    },
    /// Objects with their versions, in order, without the group's own metadata.
    List {
        /// Range of objects to list.
        range: ListRange,
    },
    /// A page of clones, and whether snapshots still need them.
    Clones {
        /// Where to look.
        search: CloneSearch,
        /// Removed snapshots of the pool.
        removed: SnapRanges,
    },
    /// State of an object after a complete read.
    Scrub {
        /// Object to read.
        object: ObjectKey,
    },
    /// A page of objects with their sizes.
    Sizes {
        /// End of the previous page.
        after: Position,
    },
    /// A query of erasure coding. Its group may be the collection of a shelf.
    Coding(Box<super::CodingQuery>),
}

/// Reason why the core has stopped. The process then ends.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum StopReason {
    /// Clean shutdown on request.
    #[error("stopped")]
    Clean,
    #[error("the store has stopped; see its error above")]
    StoreFailed,
    /// The store no longer answers, without having reported an error.
    #[error("the disk has not answered a request for {} s", .for_ms / 1_000)]
    StoreHangs {
        /// Age of the oldest unanswered request, milliseconds.
        for_ms: u64,
    },
    /// The monitors will never let this incarnation boot.
    #[error("the monitors do not take this OSD: {why}")]
    Refused {
        /// The monitors' explanation.
        why: String,
    },
    /// The map assigns this OSD number to another store, or does not have it.
    #[error("{osd} is not this store's number any more: it was destroyed, removed or given to another disk")]
    NotOurs {
        /// Number of this OSD.
        osd: OsdId,
    },
    /// A map is invalid.
    #[error("the map of {epoch} cannot be used: {why}")]
    BadMap {
        /// Epoch of the map.
        epoch: Epoch,
        /// Description of the problem.
        why: String,
    },
}

/// Request of the OSD to its driver. The driver carries effects out in order.
#[derive(Clone, PartialEq, Debug)]
#[allow(clippy::large_enum_variant, reason = "the commonest effects are the large ones")]
pub enum Effect {
    /// Hand a transaction to the store, creating the group's collection if there is none. Transactions become
    /// durable in the order given, over all groups.
    Persist {
        /// Group that the transaction belongs to.
        pgid: PgId,
        /// Changes to store.
        txn: PgTransaction,
        /// Whether messages to other copies precede this effect. They should reach their sockets first.
        after_messages: bool,
    },
    /// As [`Effect::Persist`] for the transaction that this converts to.
    PersistWrite(super::LoggedWrite),
    /// Change a shelf. Ordered with the other writes; [`super::Event::ShelfPersisted`] reports when it is durable.
    PersistShelf(cairn_coding::shelf::Shelf, super::ShelfChange),
    /// Remove a group. First make durable that it is gone (after a restart, [`super::Setup::removing`] names
    /// it), then remove its objects in the background.
    RemovePg {
        /// Group to remove.
        pgid: PgId,
    },
    /// Store these maps and delete those before `remove_before`. Ordered with the other writes.
    KeepMaps {
        /// A whole map to store.
        full: Option<Arc<OsdMap>>,
        /// Incremental maps to store.
        increments: Vec<OsdMapIncremental>,
        /// Oldest epoch to keep; the store has a whole map of it.
        remove_before: Option<Epoch>,
    },
    /// Replace the superblock. Ordered with the other writes; [`super::Event::SuperblockSaved`] reports when
    /// it is durable.
    SaveSuperblock(Superblock),
    /// Query the store.
    Query {
        /// Token to return with the answer.
        token: QueryToken,
        /// Group whose objects are read.
        pgid: PgId,
        /// Data to read.
        query: Query,
    },
    /// Ask the store for its usage.
    AskUsage,
    /// Reply to a client.
    Reply {
        /// Connection of the client.
        conn: ConnId,
        /// Reply message.
        reply: OpReply,
        /// Data that belongs to the reply.
        payload: Payload,
    },
    /// Send a watch event to a client.
    WatchEvent {
        /// Connection of the client.
        conn: ConnId,
        /// Event to send.
        event: WatchEvent,
    },
    /// Tell a client to hold back operations, or to resume.
    Backoff {
        /// Connection of the client.
        conn: ConnId,
        /// Start or end of the backoff.
        backoff: Backoff,
    },
    /// Act on the connection of a Ceph client. Of the other effects, only [`Effect::CloseClient`] applies to it.
    Ceph {
        /// Connection of the client.
        conn: ConnId,
        /// What to do.
        effect: cairn_ceph::osd::Effect,
    },
    /// Close a client's connection.
    CloseClient {
        /// Connection to close.
        conn: ConnId,
        /// Reason to tell the client.
        reason: GoodbyeReason,
    },
    /// Connect to an OSD. The answer is [`super::Event::PeerConnected`] or [`super::Event::PeerUnreachable`].
    Connect {
        /// Token to return with the answer.
        attempt: Attempt,
        /// OSD that the certificate must name.
        peer: OsdId,
        /// Address and incarnation of the OSD.
        addr: EntityAddr,
    },
    /// Connect to an OSD's public address over the public network. Otherwise like [`Effect::Connect`].
    ConnectPublic {
        /// Token to return with the answer.
        attempt: Attempt,
        /// OSD that the certificate must name.
        peer: OsdId,
        /// Address and incarnation of the OSD.
        addr: EntityAddr,
    },
    /// Probe the network path to another OSD. Answer with [`Event::PathProbed`](super::Event::PathProbed).
    ProbePath {
        /// Address of that OSD.
        addr: cairn_types::SocketAddrs,
    },
    /// Send a message to an OSD. Messages of one lane arrive in order.
    Send {
        /// Connection to the OSD.
        conn: ConnId,
        /// Lane to send on.
        lane: Lane,
        /// Message to send.
        message: PeerMessage,
    },
    /// Close the connection with an OSD. Afterwards the driver hands in nothing more from it, except perhaps
    /// [`super::Event::PeerClosed`].
    ClosePeer {
        /// Connection to close.
        conn: ConnId,
        /// Reason to tell the OSD.
        reason: GoodbyeReason,
    },
    /// Subscribe to every epoch of the OSD map after `have`.
    Subscribe {
        /// Newest epoch that this OSD has.
        have: Epoch,
    },
    /// Send a request to the monitors. All of these requests may be repeated.
    AskMonitors {
        /// Token to return with the answer.
        tag: MonitorTag,
        /// Request to send.
        request: Request,
    },
    /// Send a notification to the monitors, without an answer.
    Tell(DaemonNews),
    /// Log that another OSD contradicts itself. The monitors are told separately.
    PeerFault {
        /// OSD at fault.
        osd: OsdId,
        /// Group that detected it.
        pgid: PgId,
        /// Explanation for the log.
        why: &'static str,
    },
    /// Send a report to the mgr, if there is one.
    Report(Box<OsdReport>),
    /// The core has stopped. This is the last effect.
    Stopped(StopReason),
}
