//! Events that the driver hands to the OSD.

use super::message::PeerMessage;
use super::superblock::Superblock;
use super::{Attempt, ClonePage, ConnId, MonitorTag, QueryToken};
use crate::object::{ReadResult, Sender};
use cairn_mon_api::{MapBatch, Reply};
use cairn_pg::{CopyState, ObjectKey, PersistToken, PersistedPg, Piece, SizePage, Version};
use cairn_types::{EntityAddr, OsdId, OsdMap, OsdMapIncremental, PgId};
use cairn_wire::op::{NotifyAck, OpRequest};
use cairn_wire::{ErrorCode, Payload};
use smallvec::SmallVec;

/// Usage of one part of the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Space {
    /// Capacity, bytes.
    pub total_bytes: u64,
    /// Bytes in use for certain.
    pub used_bytes: u64,
    /// Upper bound of the bytes in use, including writes that the store has accepted but not settled. Later
    /// readings narrow it down.
    pub used_at_most_bytes: u64,
    /// Bytes of the capacity that clients' writes must leave free, for removals and what they need.
    pub reserve_bytes: u64,
}

/// Usage of the whole store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Space for objects' data.
    pub data: Space,
    /// Space for everything else: names, attributes, omap, locations of data, groups' logs.
    pub index: Space,
    /// Limit of log entries for all groups together, from the size of the index.
    pub log_entries_max: u64,
    /// Limit of a long list's bytes that one transaction stores or removes.
    pub step_bytes: u64,
    /// Present if the index grows into the space for data. Only that can then run out.
    pub growth: Option<Growth>,
    /// A number that changes while the disk completes its requests.
    pub device_progress: u64,
    /// A number that changes while writes wait for a hard disk to catch up with its log on flash.
    pub holds: u64,
    /// What the store has found in its own metadata.
    pub damage: cairn_store::MetadataDamage,
    /// Reads of data that the disk has failed since the start.
    pub read_errors: u64,
}

/// Usage of an index that can grow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Growth {
    /// Bytes of the device that are set aside for its entries.
    pub metadata_bytes: u64,
    /// The part of them that counts as used space for data.
    pub overflow_bytes: u64,
}

/// Share of the index that clients have used, in percent, from which on it determines the reported usage. A store
/// with a full index accepts no writes, however much data space is free. Below this value the index says nothing
/// about the space that people ask for. It is the ratio at which the monitors warn.
const INDEX_COUNTS_PERCENT: u64 = 85;

impl Usage {
    /// The usage of a store whose file system has only `room_bytes` for it, if that is a limit.
    #[must_use]
    pub fn within(mut self, room_bytes: Option<u64>) -> Usage {
        let Space { total_bytes, used_bytes, reserve_bytes, .. } = &mut self.data;
        if let Some(room) = room_bytes
            && *used_bytes + *reserve_bytes + room < *total_bytes
        {
            // The reserve is in the part that the file system has no room for.
            (*total_bytes, *reserve_bytes) = ((*used_bytes + room).max(1), 0);
        }
        self
    }

    /// Capacity reported to the cluster, bytes.
    pub fn total_bytes(&self) -> u64 {
        self.data.total_bytes
    }

    /// Usage reported to the cluster, bytes: of data or index, whichever runs out first.
    pub fn used_bytes(&self) -> u64 {
        let (data, (used, total)) = (self.data, self.metadata());
        if self.growth.is_some() || used < total / 100 * INDEX_COUNTS_PERCENT {
            return data.used_bytes;
        }
        let share = u128::from(data.total_bytes) * u128::from(used) / u128::from(total);
        data.used_bytes.max(u64::try_from(share).unwrap_or(u64::MAX).min(data.total_bytes))
    }

    /// Bytes of the device that are set aside for the entries of the index.
    pub fn metadata_bytes(&self) -> u64 {
        let fixed = self.index.used_bytes.saturating_mul(cairn_store::limits::INDEX_FILL_SHARE);
        self.growth.map_or(fixed, |growth| growth.metadata_bytes)
    }

    /// Share of the space for metadata that clients have used, in percent.
    pub fn metadata_percent(&self) -> u8 {
        let free = self.data.total_bytes.saturating_sub(self.data.used_bytes);
        let growing = |growth: Growth| (growth.overflow_bytes, (growth.overflow_bytes + free).max(1));
        let (used, total) = self.growth.map_or(self.metadata(), growing);
        u8::try_from(u128::from(used) * 100 / u128::from(total)).unwrap_or(u8::MAX).min(100)
    }

    /// Used and usable bytes of the index. Between two checkpoints of the store, the upper bound of what is used can
    /// be several times as much.
    fn metadata(&self) -> (u64, u64) {
        let index = self.index;
        (index.used_bytes, index.total_bytes.saturating_sub(index.reserve_bytes).max(1))
    }
}

/// Initial state of an OSD: the store's contents, and the addresses of this incarnation.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Stored superblock.
    pub superblock: Superblock,
    /// Stored maps: one whole map and every stored change after it, in order.
    pub maps: Option<(OsdMap, Vec<OsdMapIncremental>)>,
    /// All stored groups.
    pub groups: Vec<PersistedPg>,
    /// Groups whose removal has begun and not finished. The driver resumes it and hands in
    /// [`Event::PgRemoved`].
    pub removing: Vec<PgId>,
    /// Address for clients. Its nonce is the incarnation that [`super::Incarnations::begin`] returned.
    pub public: EntityAddr,
    /// Address for OSDs, with the same nonce.
    pub cluster: EntityAddr,
    /// Usage of the store.
    pub usage: Usage,
}

/// Answer of the monitors to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MonitorAnswer {
    /// The request was carried out.
    Done(Reply),
    /// The request was rejected.
    Refused {
        /// Reason for programs.
        code: ErrorCode,
        /// Reason for people.
        why: String,
    },
    /// No monitor answered.
    Failed,
}

/// Answer of the store to a query.
#[derive(Clone, Debug)]
pub enum QueryAnswer {
    /// To [`super::Query::Reads`]: one result for each read, in their order.
    Reads(SmallVec<ReadResult, 2>),
    /// To [`super::Query::Object`] and [`super::Query::Delta`]: the stored version of the object, and the piece;
    /// `None` if the object is absent or damaged.
    Object(Option<(Version, Piece)>),
    /// To [`super::Query::Bases`].
    Bases {
        /// Whether all are there as described, and intact.
        are_usable: bool,
    },
    /// To [`super::Query::List`]: objects with their versions, in order.
    Listed(Vec<(ObjectKey, Version)>),
    /// To [`super::Query::Clones`]; `None` if the search needs the clone index, and that is incomplete.
    Clones(Option<ClonePage>),
    /// To [`super::Query::Scrub`].
    Scrubbed(CopyState),
    /// To [`super::Query::Sizes`].
    Sizes(SizePage),
    /// To [`super::Query::Coding`].
    Coding(Box<super::CodingAnswer>),
    /// The data is damaged and cannot be read. Never the answer to [`super::Query::Object`] and
    /// [`super::Query::Scrub`]. If the store has stopped, the driver hands in [`Event::StoreFailed`] instead.
    Damaged,
}

/// Input to the core.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "handed in by value, once")]
pub enum Event {
    /// The OSD starts. Handed in once, before all other events. Its effects are the start-up work.
    Start,
    /// The time of [`cairn_core::Core::next_wakeup`] has come. May also be handed in at other times.
    Tick,
    /// Maps from the monitors, as received.
    Maps(MapBatch),
    /// Answer to [`super::Effect::AskMonitors`].
    Monitors {
        /// Token of the request.
        tag: MonitorTag,
        answer: MonitorAnswer,
    },
    /// A client has connected and was authenticated.
    ClientOpened {
        /// Name of the connection, chosen by the driver.
        conn: ConnId,
        /// Name in the client's certificate, and a session that belongs to it.
        sender: Sender,
    },
    /// Request of a client. The driver has verified the payload's checksums.
    ClientRequest {
        /// Connection of the client.
        conn: ConnId,
        /// Request message.
        request: Box<OpRequest>,
        /// Data that belongs to the request.
        payload: Payload,
    },
    /// A client acknowledges a notification.
    NotifyAck {
        /// Connection of the client.
        conn: ConnId,
        /// Acknowledgement, with the number of the notification.
        ack: NotifyAck,
    },
    /// Message of a client that [uses the Ceph protocol](Sender::is_ceph). The driver has verified its checksums.
    CephMessage {
        /// Connection of the client.
        conn: ConnId,
        /// Message received.
        message: cairn_ceph::Message,
    },
    /// A client's connection has closed. Nothing more comes from it.
    ClientClosed {
        /// Connection that has closed.
        conn: ConnId,
    },
    /// Like [`Event::ClientClosed`], but this side has given the connection up. The client may only be paused.
    ClientSilent {
        /// Connection that has closed.
        conn: ConnId,
    },
    /// The answer to [`Effect::ProbePath`](super::Effect::ProbePath).
    PathProbed {
        /// Address that was probed.
        addr: cairn_types::SocketAddrs,
        /// The result.
        probe: cairn_types::PathProbe,
    },
    /// Another OSD has connected and was authenticated by its certificate.
    PeerAccepted {
        /// Name of the connection, chosen by the driver.
        conn: ConnId,
        /// OSD that connected.
        osd: OsdId,
    },
    /// Another OSD has connected to the public address, to send pings.
    PublicPeerAccepted {
        /// Name of the connection, chosen by the driver.
        conn: ConnId,
    },
    /// The same from a known OSD, which may also begin a link there if the cluster network fails.
    PublicOsdAccepted {
        /// Name of the connection, chosen by the driver.
        conn: ConnId,
        /// The OSD that its certificate names.
        osd: OsdId,
    },
    /// Answer to [`super::Effect::Connect`]: connected to the intended OSD.
    PeerConnected {
        /// Token of the attempt.
        attempt: Attempt,
        /// Name of the connection, chosen by the driver.
        conn: ConnId,
    },
    /// Answer to [`super::Effect::Connect`]: the attempt failed.
    PeerUnreachable {
        /// Token of the attempt.
        attempt: Attempt,
        /// The host answered that nothing listens there, or another process does: the intended incarnation is
        /// gone.
        refused: bool,
    },
    /// Message from another OSD.
    Peer {
        /// Connection to the OSD.
        conn: ConnId,
        /// Message received.
        message: PeerMessage,
    },
    /// The connection with another OSD has closed. Nothing more comes from it.
    PeerClosed {
        /// Connection that has closed.
        conn: ConnId,
        /// Whether it closed because the system of the other OSD's machine acknowledged nothing any more.
        is_unanswered: bool,
    },
    /// This transaction of the group is durable, and so are all transactions handed to the store before it.
    /// Handed in for every transaction, in order.
    Persisted {
        /// Group of the transaction.
        pgid: PgId,
        /// Token of the transaction.
        token: PersistToken,
    },
    /// Several [`Event::Persisted`] in a row. Each primary then gets one message for all its writes.
    PersistedAll(Vec<(PgId, PersistToken)>),
    /// Several [`Event::Queried`] in a row, each with the data of one range.
    DataRead(Vec<(QueryToken, cairn_store::ReadData)>),
    /// Answer to [`super::Effect::SaveSuperblock`]: the superblock is durable. Handed in for each one, in
    /// order.
    SuperblockSaved,
    /// Answer to [`super::Effect::PersistShelf`]. Handed in for each one, in order.
    ShelfPersisted,
    /// Answer to [`super::Effect::RemovePg`]: nothing of the group is left.
    PgRemoved {
        /// Group that was removed.
        pgid: PgId,
    },
    /// Answer to [`super::Effect::Query`]. Answers may come in any order.
    Queried {
        token: QueryToken,
        /// Answer of the store.
        answer: QueryAnswer,
    },
    /// Answer to [`super::Effect::AskUsage`]: the current usage of the store.
    Usage(Usage),
    /// The store has stopped. No further writes become durable.
    StoreFailed,
    /// Request for a clean shutdown.
    Stop,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_that_runs_out_counts_as_a_store_that_runs_out() {
        let usage = |used| {
            let data = Space { total_bytes: 1 << 30, used_bytes: 1 << 20, ..Space::default() };
            let (total_bytes, reserve_bytes, used_at_most_bytes) = (50 << 20, 10 << 20, 50 << 20);
            let index = Space { total_bytes, reserve_bytes, used_bytes: used, used_at_most_bytes };
            Usage { data, index, ..Usage::default() }
        };
        // What the store may have to settle yet makes nobody think that it is full.
        assert_eq!(usage(1 << 20).used_bytes(), 1 << 20);
        assert_eq!(usage(33 << 20).used_bytes(), 1 << 20);
        assert_eq!(usage(38 << 20).used_bytes(), (1 << 30) / 20 * 19 + 3, "95 %, rounded down");
        assert_eq!(usage(41 << 20).used_bytes(), 1 << 30);
        assert_eq!([1, 38, 41].map(|used| usage(used << 20).metadata_percent()), [2, 95, 100]);
    }
}
