//! Messages between the OSDs of a group, as plain data. The OSD transports them.

use crate::blob::Blob;
use crate::delta::RefusedDelta;
use crate::event::{SlotKind, SlotPriority};
use crate::info::{History, PgInfo, Tally};
use crate::log::{LogEntry, LogSegment};
use crate::missed::Missed;
use crate::missing::MissingItem;
use crate::piece::{Piece, Progress};
use crate::replica_reads::Confirmation;
use crate::requests::SentRequests;
use crate::scrub::CopyState;
use crate::version::{Position, Version};
use cairn_types::{Epoch, ObjectKey, OsdId, Since, VariantSince};
use cairn_wire::Lane;
use serde::{Deserialize, Serialize};

/// Message with the map epoch that its receiver needs. Between the copies of an activation this is the epoch
/// of the activation, otherwise the sender's. The receiver drops the message if its own interval began later,
/// and holds it until it has a map of this epoch.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Message {
    /// Epoch that the receiver needs.
    pub epoch: Epoch,
    /// Contents of the message.
    pub body: Body,
}

/// Time for which an OSD may still answer reads under a lease of an earlier interval.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeaseBound {
    /// Holder of the lease; `None` if the sender restarted and no longer knows.
    pub holder: Option<OsdId>,
    /// Remaining milliseconds when the message was sent. Its travel time only makes the bound safer.
    pub remaining_ms: u64,
}

/// Data with which a copy joins an activation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Activation {
    /// Facts about the group as a whole.
    pub history: History,
    /// Epoch to record as last epoch started, unless there are too few copies to serve.
    pub started: Option<Epoch>,
    /// Authoritative log, from where the copy's log certainly agrees with it.
    pub segment: LogSegment,
    /// Set to begin a backfill: the segment replaces the log, these replace the remembered requests, and all
    /// objects count as unknown.
    pub reset: Option<SentRequests>,
    /// Whether the copy should remember its rolled-back changes, because no client can have seen the group
    /// without them.
    pub keeps_undone: bool,
    /// Leases that others may hold.
    pub leases: Vec<LeaseBound>,
}

/// Contents of a message.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Body {
    /// From the primary to any OSD that may have a copy: requests its info.
    QueryInfo,
    /// From the primary to the holder of the authoritative log: requests the entries after `since`.
    QueryLog { since: Version },
    /// To the primary, as an answer or unasked: this copy's info, which was durable when it was sent, and the
    /// leases that it knows.
    Info { info: PgInfo, leases: Vec<LeaseBound> },
    /// To the primary: the requested log.
    Log { info: PgInfo, segment: LogSegment },
    /// From the primary to every acting member and backfill target: requests to make the log agree with the
    /// segment.
    Activate(Activation),
    /// To the primary: the activation is durable, and these objects are missing; `more` may follow. The copy
    /// accepts pieces of up to `step_bytes`.
    Activated { last_update: Version, missing: Vec<(ObjectKey, MissingItem)>, more: bool, step_bytes: u32 },
    /// From the primary to a member that has `more`: requests the missing objects after this one.
    QueryMissing { after: ObjectKey },
    /// To the primary: further missing objects; `more` may follow.
    Missing { missing: Vec<(ObjectKey, MissingItem)>, more: bool },
    /// From the primary to all copies: new facts about the group, after all copies were activated or became
    /// clean. All changes up to `committed_to` are durable on the whole acting set.
    Share { history: History, committed_to: Version },
    /// From the primary to the other copies: requests to log `entries` after the one at `follows`. `payload`
    /// is applied with them, unless this copy's backfill has not reached the object. Entries up to `trim_to`
    /// are to be dropped. All changes up to `committed_to` are durable on the whole acting set.
    RepOp {
        follows: Version,
        entries: Vec<LogEntry>,
        payload: Option<Blob>,
        trim_to: Version,
        committed_to: Version,
    },
    /// From the primary to the other copies, in place of a [`Body::RepOp`]: requests to log `entries`, which
    /// were rolled back before. A copy whose store still has their result has the object; for the others it
    /// becomes missing. `within` is false if this copy's backfill has not reached the object.
    Redo { follows: Version, entries: Vec<LogEntry>, within: bool, trim_to: Version, committed_to: Version },
    /// To the primary: all changes up to `version` are durable.
    RepOpReply { version: Version },
    /// From the primary to a copy that should have this version of the object: requests the piece that begins
    /// at `from`, of up to `step_bytes`. No copy has the ranges `lost` (offset, length): they are left out, and
    /// the object says so. With `is_delta`, the piece may have bases. The primary has version `have` of the head.
    Pull {
        object: ObjectKey,
        need: Version,
        from: Progress,
        step_bytes: u32,
        lost: Vec<(u64, u64)>,
        #[serde(default, with = "Since::<2>")]
        is_delta: bool,
        #[serde(default, with = "Since::<2>")]
        have: Version,
    },
    /// To the primary: the copy does not have that version.
    PullFailed { object: ObjectKey, need: Version },
    /// Piece of an object, as an answer to a pull, or from the primary to a copy that misses the object.
    Push { object: ObjectKey, version: Version, piece: Piece },
    /// To the primary: the pushed object is durable up to `next`, or completely if that is `None`.
    PushReply { object: ObjectKey, version: Version, next: Option<Progress> },
    /// From the primary to a copy: requests a slot for sending objects. Repeated as long as the slot is
    /// needed. The answer follows when the copy's OSD has a free slot, or has no space.
    ReserveSlot { kind: SlotKind, priority: SlotPriority, round: u32 },
    /// To the primary: the slot is granted. Repeated when `rivals` changes.
    SlotGranted {
        kind: SlotKind,
        round: u32,
        /// Number of other groups that are backfilled to the copy's OSD.
        #[serde(default, with = "Since::<4>")]
        rivals: u8,
    },
    /// To the primary: the slot is refused or revoked for lack of space.
    SlotRefused { kind: SlotKind, round: u32 },
    /// From the primary to a copy: releases the slot.
    ReleaseSlot { kind: SlotKind },
    /// From the primary to a backfill target: requests a list of its objects in `(begin, end]`.
    BackfillScan { begin: Position, end: Position },
    /// To the primary: the listed objects with their versions. `end` is lower than requested if one message
    /// cannot hold them all.
    BackfillObjects { begin: Position, end: Position, objects: Vec<(ObjectKey, Version)> },
    /// From the primary to a backfill target: the copy is complete up to `through`, once it has removed
    /// `remove` and except for `missing`.
    BackfillProgress { through: Position, remove: Vec<ObjectKey>, missing: Vec<(ObjectKey, MissingItem)> },
    /// To the primary: the progress is durable.
    BackfillAck { through: Position },
    /// From a member to the rest of the acting set: requests the promise that no later interval writes before the
    /// sender's read lease has expired.
    LeaseRequest { seq: u64 },
    /// The promise.
    LeaseGrant { seq: u64 },
    /// From the primary to a stray when the group is clean: its copy is no longer needed.
    RemoveCopy,
    /// From the primary to a copy: requests to read an object completely.
    ScrubObject { object: ObjectKey, round: u64 },
    /// To the primary: the state of the object.
    ObjectScrubbed { round: u64, copy: CopyState },
    /// From the primary to a copy that is damaged or wrong: requests to count the object as missing. The
    /// answer is [`Body::PullFailed`].
    MarkMissing { object: ObjectKey, need: Version },
    /// To the primary, in place of a [`Body::PushReply`]: the copy cannot use the bases, and needs all data.
    #[serde(with = "VariantSince::<2>")]
    DeltaRefused(RefusedDelta),
    /// From the primary to all copies: the size of the group after this version, as counted after a split.
    #[serde(with = "VariantSince::<2>")]
    Recounted((Version, Tally)),
    /// From a replica to the primary: requests a [`Body::Confirmed`] that is at least this far.
    #[serde(with = "VariantSince::<2>")]
    Confirm(Confirmation),
    /// From the primary to a replica, behind all changes that it has ordered so far.
    #[serde(with = "VariantSince::<2>")]
    Confirmed(Confirmation),
    /// From a replica to the primary: a client's read has found the object damaged.
    #[serde(with = "VariantSince::<2>")]
    Suspect(ObjectKey),
    /// From the primary to a copy: it has this version, and no copy can read more of it. The answer is
    /// [`Body::PushReply`].
    #[serde(with = "VariantSince::<4>")]
    Reinstate((ObjectKey, Version)),
    /// From a stray to the primary, before it answers the read of a revert: the summary in its missing set.
    #[serde(with = "VariantSince::<4>")]
    Missed((ObjectKey, Box<Missed>)),
}

impl Body {
    /// Lane for the message. Each lane keeps its order, and no order between lanes is needed. A pull or push
    /// begins only after the copies have reported that they are active. Its object does not change until it
    /// is answered, and messages that end it (activation, progress of a backfill, removal) are sent after the
    /// answer. Leases are requested when all copies are active, and lease messages of past intervals are
    /// dropped.
    pub fn lane(&self) -> Lane {
        match self {
            Body::Pull { .. }
            | Body::PullFailed { .. }
            | Body::Push { .. }
            | Body::PushReply { .. }
            | Body::DeltaRefused(_)
            | Body::ScrubObject { .. }
            | Body::ObjectScrubbed { .. }
            | Body::Reinstate(_)
            | Body::Missed(_)
            | Body::MarkMissing { .. } => Lane::Recovery,
            Body::LeaseRequest { .. } | Body::LeaseGrant { .. } => Lane::Control,
            _ => Lane::Client,
        }
    }
}
