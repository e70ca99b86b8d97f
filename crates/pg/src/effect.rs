//! Requests of a group to its driver, as data.

use crate::blob::Blob;
use crate::delta::Base;
use crate::event::{ClientOp, ListRange, OpId, PersistToken, ReadToken, Reservation, SlotPriority};
use crate::info::PgInfo;
use crate::interval::PastIntervals;
use crate::log::{LogEntry, PgLog};
use crate::message::Message;
use crate::missing::{MissingItem, MissingSet};
use crate::patch::Patch;
use crate::piece::{Piece, Progress};
use crate::requests::{RequestMemory, RequestsChange};
use crate::revert::Reversion;
use crate::stats::PgStats;
use crate::version::Version;
use cairn_types::{Epoch, ObjectKey, OsdId, PgId, SnapId};
use smallvec::SmallVec;
use std::collections::BTreeSet;

/// Outcome of an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// Carried out, with this answer.
    Done(crate::ResultBytes),
    /// Not carried out: this OSD is not the primary in the map of this epoch.
    NotPrimary(Epoch),
    /// The interval changed before or during the operation. Resend it with a map at least as new as this
    /// epoch. It may have been carried out; a resend of the same request never happens twice.
    Again(Epoch),
    /// Too many operations wait here; resend it later.
    Busy,
    /// Not carried out: no copy has the object now. [`crate::Pg::is_unfound`] tells when this ends.
    Unfound,
    /// Not carried out now. It was carried out before, or may have been, and the answer is no longer
    /// remembered.
    Forgotten,
    /// Not carried out: the group has lost all current replicas, and is not given up.
    Lost,
}

/// Change of a stored object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StoreChange {
    /// Apply a client's change. The driver records each version with its object.
    Apply {
        /// Encoded change, opaque to the group.
        payload: Blob,
        /// Objects that it changes, with the version to record; `None` if it removes the object. Of two, the
        /// first is a new clone of the second.
        objects: SmallVec<(ObjectKey, Option<Version>), 1>,
    },
    /// Store a piece of an object from another copy. The pieces of an object come in order and are stored
    /// beside its present state; the last one replaces that.
    Put {
        /// Object that the piece belongs to.
        object: ObjectKey,
        /// Version to record with the object.
        version: Version,
        /// Piece as another copy read it.
        piece: Piece,
    },
    /// Remove the stored pieces of an incomplete object.
    Discard(ObjectKey),
    /// Record another version with an existing object.
    Relabel {
        /// Object to relabel.
        object: ObjectKey,
        /// Version to record.
        version: Version,
    },
    /// Replace an object by a clone that preserves it as it was before its latest changes. The other way
    /// round, a missing clone gets the outdated head.
    Restore {
        /// Object to replace.
        object: ObjectKey,
        /// Clone that takes its place.
        clone: ObjectKey,
        /// Version to record.
        version: Version,
    },
    /// Remove the object if it exists.
    Remove(ObjectKey),
    /// Change this copy's clone index.
    Index(IndexChange),
    /// From now on the group consists of those objects of this group that [`PgInfo::split_bits`] gives it. It is
    /// the parent, which may be the group itself.
    SplitFrom(PgId),
}

/// Change of the index from snapshots to clones. Each copy has its own, which the driver maintains.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct IndexChange {
    /// Entries to remove, if they exist.
    pub remove: Vec<(SnapId, ObjectKey)>,
    /// Entries to add afterwards.
    pub add: Vec<(SnapId, ObjectKey)>,
    /// Whether every clone has an entry from now on.
    pub completes: bool,
}

impl StoreChange {
    /// Objects that the change creates, modifies or removes.
    pub fn changed(&self) -> SmallVec<&ObjectKey, 1> {
        match self {
            StoreChange::Apply { objects, .. } => objects.iter().map(|(object, _)| object).collect(),
            // A piece that does not complete the object is stored beside it.
            StoreChange::Put { piece, .. } if piece.next.is_some() => SmallVec::new(),
            StoreChange::Discard(_) | StoreChange::Index(_) | StoreChange::SplitFrom(_) => SmallVec::new(),
            StoreChange::Restore { object, clone, .. } => SmallVec::from([object, clone]),
            StoreChange::Put { object, .. }
            | StoreChange::Remove(object)
            | StoreChange::Relabel { object, .. } => SmallVec::from([object]),
        }
    }
}

/// Changes of the stored log, in the order of these fields.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogChange {
    /// Remove all entries and start with this tail.
    pub reset_to: Option<Version>,
    /// Remove entries newer than this.
    pub rewind_to: Option<Version>,
    /// Entries to insert at the front, with the new tail.
    pub prepend: Option<(Version, Vec<LogEntry>)>,
    /// Entries to append.
    pub append: Vec<LogEntry>,
    /// Remove entries up to and including this.
    pub trim_to: Option<Version>,
}

/// Changes that must become durable together.
#[derive(Clone, PartialEq, Debug)]
pub struct PgTransaction {
    /// Token to return in [`crate::Event::Persisted`].
    pub token: PersistToken,
    pub objects: Vec<StoreChange>,
    pub log: LogChange,
    /// Changes of the requests that are remembered beyond the log.
    pub requests: RequestsChange,
    /// Entries of the missing set to store, or to remove where `None`.
    pub missing: Vec<(ObjectKey, Option<MissingItem>)>,
    /// Info after the transaction.
    pub info: PgInfo,
    /// Past intervals, if they changed.
    pub past_intervals: Option<PastIntervals>,
}

/// State that the driver stores for a group besides its objects, and returns when the group is loaded.
#[derive(Clone, PartialEq, Debug)]
pub struct PersistedPg {
    /// Info of the copy.
    pub info: PgInfo,
    /// Log of the copy.
    pub log: PgLog,
    /// Requests that are remembered beyond the log.
    pub requests: RequestMemory,
    /// Missing set of the copy.
    pub missing: MissingSet,
    /// Past intervals of the group.
    pub past_intervals: PastIntervals,
    /// Objects of which only some pieces are stored.
    pub partial: BTreeSet<ObjectKey>,
}

impl PersistedPg {
    /// State of a group for which nothing was stored yet.
    pub fn new(info: PgInfo) -> PersistedPg {
        PersistedPg {
            info,
            log: PgLog::default(),
            requests: RequestMemory::default(),
            missing: MissingSet::default(),
            past_intervals: PastIntervals::default(),
            partial: BTreeSet::new(),
        }
    }

    /// Applies a transaction's metadata, and so defines its meaning. A driver that stores log and missing set
    /// as keys changes its keys accordingly.
    pub fn apply(&mut self, txn: &PgTransaction) {
        let LogChange { reset_to, rewind_to, prepend, append, trim_to } = &txn.log;
        if let Some(tail) = reset_to {
            self.log = PgLog::from_parts(*tail, []);
        }
        if let Some(to) = rewind_to {
            self.log.rewind(*to);
        }
        if let Some((tail, older)) = prepend {
            let newer = self.log.iter().cloned().collect::<Vec<_>>();
            self.log = PgLog::from_parts(*tail, older.iter().cloned().chain(newer));
        }
        for entry in append {
            self.log.append(entry.clone());
        }
        if let Some(to) = trim_to {
            self.log.trim(*to);
        }
        self.requests.apply(&txn.requests);
        for (object, item) in &txn.missing {
            self.missing.set(object, item.clone());
        }
        for change in &txn.objects {
            match change {
                StoreChange::Put { object, piece, .. } if piece.next.is_some() => {
                    self.partial.insert(object.clone());
                }
                StoreChange::Put { object, .. } | StoreChange::Discard(object) => {
                    self.partial.remove(object);
                }
                StoreChange::Apply { .. }
                | StoreChange::Remove(_)
                | StoreChange::Index(_)
                | StoreChange::SplitFrom(_)
                | StoreChange::Relabel { .. }
                | StoreChange::Restore { .. } => {}
            }
        }
        self.info = txn.info.clone();
        self.log.set_tally(self.info.tally);
        if let Some(past) = &txn.past_intervals {
            self.past_intervals = past.clone();
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MonitorRequest {
    /// Record that this OSD is alive in this epoch.
    UpThru(Epoch),
    /// Set this acting set; an empty list restores the up set.
    PgTemp(Vec<OsdId>),
}

/// Progress of a scrub.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Scrubbed {
    /// The copies of an object were compared.
    Object {
        /// Object that was compared.
        object: ObjectKey,
        /// Its size, bytes.
        len: u64,
        /// OSDs whose copy was damaged or wrong, and is replaced by recovery.
        damaged: BTreeSet<OsdId>,
        /// Whether the copies differ, or are damaged in the same place, so that none can be repaired.
        is_inconsistent: bool,
    },
    /// All objects were compared.
    All,
}

/// Request of a group to its driver. The driver carries effects out in order.
#[derive(Clone, PartialEq, Debug)]
#[allow(clippy::large_enum_variant, reason = "the commonest effect; a box would be an allocation per write")]
pub enum Effect {
    /// Hand a transaction to the store. Transactions become durable in the order given. Until then reads may
    /// or may not see them.
    Persist(PgTransaction),
    /// Send a message. Messages to one OSD arrive in order and once, as long as neither side restarts.
    Send {
        /// Receiver.
        to: OsdId,
        /// Message to send.
        message: Message,
    },
    /// Execute an operation on the state that was handed to the store so far, and return the outcome.
    Execute(ClientOp),
    /// Reply to a client.
    Reply {
        /// Operation that is answered.
        op: OpId,
        /// Reply to send.
        reply: Reply,
    },
    /// Send a request to the monitors.
    Monitor(MonitorRequest),
    /// Read a piece of an object, with the object's version.
    ReadObject {
        /// Token to return with the answer.
        token: ReadToken,
        /// Object to read.
        object: ObjectKey,
        /// Position where the piece begins.
        from: Progress,
        /// Limit for the record of a transaction that stores the piece, bytes. Only the smallest possible
        /// piece may exceed it.
        step_bytes: usize,
        /// Ranges (offset, length) that no copy has. They are left out, and the piece says so.
        lost: Vec<(u64, u64)>,
        /// Whether the piece may have bases. Never together with `lost`.
        is_delta: bool,
        /// Set if the base of a delta should be the receiver's outdated head.
        patch: Option<Patch>,
    },
    /// Check that the store has the bases of a delta. The delta is stored as soon as the answer says so.
    CheckBases {
        /// Token to return with the answer.
        token: ReadToken,
        /// Object of the delta.
        object: ObjectKey,
        /// Clones to compare by version and digest.
        bases: Vec<Base>,
        /// Whether to read their blocks, too, to find damage.
        reads_data: bool,
    },
    /// Read an object completely, with its attributes and omap, and return what was found.
    ScrubObject {
        /// Token to return with the answer.
        token: ReadToken,
        /// Object to read.
        object: ObjectKey,
    },
    /// Make the change that reverts an unfound object, and answer [`crate::Event::Reverted`].
    Revert(Box<Reversion>),
    /// A step of a scrub has ended. [`crate::Event::Scrub`] begins the next one.
    Scrubbed(Scrubbed),
    /// This OSD's copy of an object is damaged. It is replaced by recovery.
    Damaged(ObjectKey),
    /// List objects with their versions, in order.
    List {
        /// Token to return with the answer.
        token: ReadToken,
        /// Range of objects to list.
        range: ListRange,
    },
    /// Request a slot from this OSD's reserver. Another request changes the priority, but keeps the place
    /// among equals.
    Reserve {
        /// Slot to request.
        reservation: Reservation,
        /// Priority among waiting groups.
        priority: SlotPriority,
    },
    /// Release the slot, or withdraw the request for it.
    Release(Reservation),
    /// A new interval has begun. Unanswered executions and reads are void, and cached objects may have been
    /// rolled back.
    NewInterval,
    /// A peer contradicts its earlier messages or the agreed state, so it has a bug or is malicious. Its
    /// message had no effect, and the group waits for an interval without this incarnation of it.
    Contradiction {
        /// Peer at fault.
        from: OsdId,
        /// Explanation for the log.
        why: &'static str,
    },
    /// Report a change of the state or the counts.
    Stats(PgStats),
    /// Remove the group and all its objects from the store. This is the last effect.
    Remove,
}
