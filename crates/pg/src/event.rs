//! Events that the driver hands to a group.

use crate::blob::Blob;
use crate::effect::IndexChange;
use crate::interval::PgMap;
use crate::log::EntryNote;
use crate::message::Message;
use crate::passing::Reach;
use crate::patch::DirtyRange;
use crate::piece::Piece;
use crate::recount::SizePage;
use crate::revert::Reverted;
use crate::scrub::CopyState;
use crate::version::{Position, Version};
use bytes::Bytes;
use cairn_types::{Epoch, ObjectKey, OsdId};
use cairn_wire::RequestId;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::collections::BTreeSet;

/// Id of one arrival of a client's operation at this OSD. The driver chooses it and never reuses it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct OpId(pub u64);

/// Ordering of an operation among others on its object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpKind {
    /// Changes nothing. Sees only what every copy has.
    Read,
    /// Changes the object without reading it, so it may follow an unfinished write at once.
    Write,
    /// Reads and changes the object, so it waits until earlier writes are durable everywhere.
    ReadWrite,
    /// As `ReadWrite`, but does not wait for replicas that miss the object if it only deletes it.
    Removal,
    /// Deletes a clone, or nothing. It overtakes operations that wait, and does not need the head.
    Trim,
}

/// Client's operation. Only the driver knows its contents.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientOp {
    /// Id of this arrival.
    pub id: OpId,
    /// Map epoch of the client when it sent the operation. One that was sent in an earlier interval is
    /// rejected: it may have been answered since, so long ago that this is forgotten.
    pub epoch: Epoch,
    /// Id of the request, the same for every resend.
    pub request: RequestId,
    /// Confirmation by the client: it has the answers to all requests of its session to this group below this
    /// tid.
    pub answered_below: u64,
    /// Milliseconds since the request was first sent and may have been carried out; 0 if it was not sent
    /// before.
    pub age_ms: u64,
    /// Head of the object that the operation works on. An operation on a clone is ordered with those on the
    /// head.
    pub object: ObjectKey,
    /// Ordering of the operation.
    pub kind: OpKind,
    /// Its bytes, if it only reads or only overwrites one range of the head.
    pub reach: Reach,
}

/// Change of one object by an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectChange {
    pub object: ObjectKey,
    /// Size before the change, bytes; `None` if the object did not exist.
    pub len_before: Option<u64>,
    /// Size after the change, bytes; `None` if the object is removed.
    pub len_after: Option<u64>,
    /// Version stored with the object, [`Version::ZERO`] if it does not exist. Used when the log no longer
    /// has the object; may lag behind unfinished writes.
    pub stored_version: Version,
    /// Bytes that change; `None` if recovery has to replace the whole object.
    pub dirty: Option<DirtyRange>,
    /// Further facts about the change.
    pub note: EntryNote,
}

/// Outcome of executing an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Nothing changed, and the answer need not be remembered.
    Answer(Bytes),
    /// Objects change, atomically. `payload` is applied to every copy's store; `result` is remembered and
    /// returned when all copies are durable.
    Change {
        /// Changed versions of the operation's object. If two change, the first is a new clone that preserves
        /// the second, the head.
        changes: SmallVec<ObjectChange, 1>,
        /// Encoded change, opaque to the group.
        payload: Blob,
        /// Answer to the client.
        result: Bytes,
    },
    /// The operation failed or changed nothing, and a resend must get the same answer.
    Failed(Bytes),
    /// The operation needs another version of its object, which some copy misses. It is recovered first, and
    /// the operation executed again.
    Lacks(ObjectKey),
    /// The operation concerns more than its [`ClientOp::reach`]. It is executed again, alone on its object.
    ReachesFurther,
    /// The data that the operation needs cannot be read here. The object is fetched from another copy and the
    /// operation executed again. If no other copy has it, the outcome is `otherwise`.
    Unreadable {
        /// Version of the operation's object that cannot be read.
        object: ObjectKey,
        /// Version stored with the object, if that could be read.
        stored_version: Option<Version>,
        /// Outcome if there is no other copy.
        otherwise: Box<Outcome>,
    },
}

/// Token of a read that the group requested.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReadToken(pub u64);

/// Token of a transaction handed to the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PersistToken(pub u64);

/// Purpose of a timer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Timer {
    /// Renew the read lease if clients read.
    Lease,
    /// The leases of earlier intervals have expired.
    PriorLease,
    /// Repeat a request to the monitors that was not granted yet.
    Monitor,
    /// Repeat requests for slots, and revoke slots that are no longer confirmed.
    Slots,
    /// A read has waited too long at a replica.
    ReplicaRead,
    /// Peering has waited too long for another OSD.
    Peering,
    /// A revert has taken too long.
    Revert,
}

/// Purpose of moving objects.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum SlotKind {
    /// Recovery by log.
    Recovery,
    Backfill,
}

impl SlotKind {
    pub const ALL: [SlotKind; 2] = [SlotKind::Recovery, SlotKind::Backfill];
}

/// Priority for a free slot. The largest value comes first.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub enum SlotPriority {
    /// All copies exist, some on OSDs that should not have them.
    #[default]
    Misplaced,
    /// Copies are missing.
    Degraded,
    /// Clients are not served, since there are fewer copies than `min_size`.
    Inactive,
    /// Clients are served, but only one copy is complete. It ranks between the two before it.
    #[serde(with = "cairn_types::UnitSince::<4>")]
    LastCopy,
}

impl Ord for SlotPriority {
    fn cmp(&self, other: &SlotPriority) -> std::cmp::Ordering {
        let rank = |priority: &SlotPriority| match priority {
            SlotPriority::Misplaced => 0,
            SlotPriority::Degraded => 1,
            SlotPriority::LastCopy => 2,
            SlotPriority::Inactive => 3,
        };
        rank(self).cmp(&rank(other))
    }
}

impl PartialOrd for SlotPriority {
    fn partial_cmp(&self, other: &SlotPriority) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// Slot of this OSD.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Reservation {
    /// For the recovery of a group whose primary this OSD is.
    LocalRecovery,
    /// For a group of which this OSD has a copy that receives missing objects.
    RemoteRecovery,
    /// For the backfill of a group whose primary this OSD is.
    LocalBackfill,
    /// For a group whose backfill target this OSD is.
    RemoteBackfill,
}

impl Reservation {
    /// Slot that a primary needs on its own OSD.
    pub fn local(kind: SlotKind) -> Reservation {
        match kind {
            SlotKind::Recovery => Reservation::LocalRecovery,
            SlotKind::Backfill => Reservation::LocalBackfill,
        }
    }

    /// Slot that a primary needs on another copy's OSD.
    pub fn remote(kind: SlotKind) -> Reservation {
        match kind {
            SlotKind::Recovery => Reservation::RemoteRecovery,
            SlotKind::Backfill => Reservation::RemoteBackfill,
        }
    }

    /// Kind of the slot, and whether it is for a primary on this OSD.
    pub fn parts(self) -> (SlotKind, bool) {
        match self {
            Reservation::LocalRecovery => (SlotKind::Recovery, true),
            Reservation::RemoteRecovery => (SlotKind::Recovery, false),
            Reservation::LocalBackfill => (SlotKind::Backfill, true),
            Reservation::RemoteBackfill => (SlotKind::Backfill, false),
        }
    }
}

/// Input to a group.
#[derive(Clone, Debug)]
pub enum Event {
    /// Next map. There is one for each run of epochs in which the group's state was the same, in order. It
    /// may be repeated when the run has become longer.
    Map(PgMap),
    /// All maps known so far were delivered: act on the last one.
    ActOnMap,
    /// Message from another OSD.
    Message {
        /// Sender of the message.
        from: OsdId,
        /// Message received.
        message: Message,
    },
    /// Operation of a client.
    Op(ClientOp),
    /// The client of an operation is gone. If the operation has not begun, it is dropped and answered
    /// [`crate::Reply::Busy`].
    Cancel {
        /// Operation to cancel.
        op: OpId,
        /// Object of the operation.
        object: ObjectKey,
    },
    /// An operator gives up unfound objects ([`crate::Pg::unfound`]): they are deleted.
    DeleteUnfound {
        /// Request of the operator. Its object and kind are ignored.
        op: ClientOp,
        /// Objects to delete. The reply is [`crate::Reply::Busy`] if one of them might still be found.
        objects: BTreeSet<ObjectKey>,
        /// Answer when every copy has deleted them.
        result: Bytes,
    },
    /// An operator gives up the missed changes of an unfound object. It needs [`crate::REVERT_LEVEL`].
    RevertUnfound {
        /// Request of the operator. Its object and kind are ignored.
        op: ClientOp,
        /// Object to revert. The reply is [`crate::Reply::Busy`] if it might still be found, or while an older clone is
        /// missing.
        object: ObjectKey,
    },
    /// Answer to [`crate::Effect::Revert`].
    Reverted {
        /// Request of the operator.
        op: OpId,
        /// What becomes of the object.
        reverted: Reverted,
        /// Answer to the operator.
        result: Bytes,
    },
    /// Ask these OSDs, which are up, whether they have a copy.
    FindCopies(Vec<OsdId>),
    /// No OSD is left that could have more of the unfound objects than the copies that are known. See
    /// [`crate::Pg::may_have_parts`].
    SalvageUnfound,
    /// The primary has met damage in an object outside any operation: compare its copies.
    Suspect(ObjectKey),
    /// An operation was executed.
    Executed {
        /// Operation that was executed.
        op: OpId,
        /// Outcome of the execution.
        outcome: Outcome,
    },
    /// A transaction is durable, and so are all before it.
    Persisted(PersistToken),
    /// Answer to [`crate::Effect::ReadObject`].
    ObjectRead {
        token: ReadToken,
        /// Stored version of the object, and the piece; `None` if the object does not exist or cannot be
        /// read.
        object: Option<(Version, Piece)>,
    },
    /// Answer to [`crate::Effect::CheckBases`].
    BasesChecked {
        /// Token of the check.
        token: ReadToken,
        /// Whether the store has all bases as described, and intact.
        are_usable: bool,
    },
    /// Answer to [`crate::Effect::List`].
    Listed {
        /// Token of the listing.
        token: ReadToken,
        /// Objects with their versions, in order, at most as many as requested.
        objects: Vec<(ObjectKey, Version)>,
    },
    /// Compare the copies of the next object. The answer is [`crate::Effect::Scrubbed`]. There is none if the
    /// objects cannot be listed, or if the interval ends.
    Scrub {
        /// Begin again with the first object.
        begins: bool,
    },
    /// Answer to [`crate::Effect::ScrubObject`].
    ObjectScrubbed { token: ReadToken, copy: CopyState },
    /// All that was preserved only for snapshots removed up to this epoch is deleted.
    SnapsTrimmed(Epoch),
    /// Store a change of the clone index, in order with the group's transactions.
    Index(IndexChange),
    /// A requested slot is granted.
    Reserved(Reservation),
    /// This OSD has no space for more objects: the slot is refused or revoked.
    ReservationRefused(Reservation),
    /// Beside this group, so many others are backfilled to this OSD now.
    BackfillRivals(u8),
    /// Time has passed.
    Tick,
    /// Change the limit of objects recovered at once (at least 1).
    SetRecoveryLimit(usize),
    /// Answer to [`crate::Pg::next_to_count`].
    Counted(SizePage),
    /// Read that any member may answer. One that is in doubt replies [`crate::Reply::NotPrimary`].
    ReplicaRead(ClientOp),
}

/// Range of objects to list: `(begin, end]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListRange {
    /// Position after which to start.
    pub begin: Position,
    /// Last position, included.
    pub end: Position,
    /// Limit of the number of objects.
    pub limit: usize,
}

impl From<OpId> for u64 {
    #[inline]
    fn from(id: OpId) -> u64 {
        id.0
    }
}
