//! Client requests to objects, and their replies.
//!
//! The object model is that of RADOS. A request contains a list of operations on one object, which are
//! applied atomically and in order. Reads see the effects of earlier operations of the same request. If an
//! operation fails, the request ends there and changes nothing, unless the operation has `fail_ok` set.
//!
//! Object data travels in the payload of the frame, with one segment for each operation that has any, in
//! order. Everything else (xattrs, omap, class calls) travels in the message.

use crate::codec::List;
use crate::envelope::{ErrorCode, RequestId};
use bytes::Bytes;
use cairn_types::{EntityAddr, Epoch, ObjectId, OsdId, PgId, SnapId, Timestamp, UnitSince, VariantSince};
use serde::{Deserialize, Serialize};

/// Maximum number of operations in a request.
pub const OPS_MAX: usize = 64;
/// The same for the Ceph protocol. librbd copies an object with one operation for each extent and each hole.
pub const CEPH_OPS_MAX: usize = 4096;
/// Maximum size of an object in bytes, almost four times that of an image's objects. Objects are recovered
/// whole, and a frame carries 16 MiB.
pub const OBJECT_LEN_MAX: u64 = 15 << 20;
/// Maximum length of an object name, namespace or locator key, in bytes.
pub const OBJECT_NAME_LEN_MAX: usize = 1024;
/// Maximum length of an xattr name, in bytes.
pub const XATTR_NAME_LEN_MAX: usize = 255;
/// Maximum length of an xattr value, in bytes.
pub const XATTR_LEN_MAX: usize = 64 << 10;
/// Maximum length of an omap key, in bytes.
pub const OMAP_KEY_LEN_MAX: usize = 1024;
/// Maximum length of an omap value, in bytes.
pub const OMAP_VALUE_LEN_MAX: usize = 64 << 10;
/// Maximum number of omap entries that an operation returns. For more, the caller continues after the last
/// key.
pub const OMAP_ENTRIES_MAX: u32 = 1024;
/// Maximum length of the input or output of a class method and of a notification, in bytes.
pub const CALL_LEN_MAX: usize = 1 << 20;
/// Maximum length of a watcher's reply to a notification, in bytes. One message carries the replies of all
/// watchers.
pub const NOTIFY_REPLY_LEN_MAX: usize = 16 << 10;

/// Snapshots for which a write may have to preserve the old data, as in RADOS. `ids` are in descending order,
/// none above `seq`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SnapContext {
    /// Newest snapshot known to the sender.
    pub seq: u64,
    /// Existing snapshots after `since`, newest first.
    pub ids: List<SnapId>,
    /// Older snapshots are left out up to this one, so that writes stay short however many there are. If an
    /// object was last written before it, the request fails with [`ErrorCode::RESTART`] and must be sent
    /// again with all snapshots.
    pub since: u64,
}

impl SnapContext {
    /// The same snapshots without the oldest if there are more than `count`.
    #[must_use]
    pub fn newest(&self, count: usize) -> SnapContext {
        let (ids, since) = match self.ids.get(count) {
            Some(left_out) => (self.ids[..count].to_vec().into(), left_out.0),
            None => (self.ids.clone(), self.since),
        };
        SnapContext { seq: self.seq, ids, since }
    }
}

/// A request to one object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpRequest {
    /// Id of the request, the same in every resend.
    pub request: RequestId,
    /// The sender has received the replies to all of its requests to this group with a lower tid. OSDs keep
    /// the results of the others.
    pub answered_below: u64,
    /// Time since the sender first sent this request, in milliseconds. OSDs reject a resend so old that they
    /// may have executed the request and discarded its result.
    pub age_ms: u64,
    /// Epoch of the OSD map by which the sender chose the OSD.
    pub epoch: Epoch,
    /// Placement group of the object in that map.
    pub pg: PgId,
    /// Target object. `snap` is [`SnapId::HEAD`] or, if the request only reads, a snapshot.
    pub object: ObjectId,
    /// Snapshot context for writes.
    pub snaps: SnapContext,
    /// Time on the sender's clock. It becomes the modification time of the object.
    pub mtime: Timestamp,
    /// Options of the request.
    pub flags: OpFlags,
    /// Operations to apply, at most [`OPS_MAX`].
    pub ops: List<Op>,
}

impl OpRequest {
    /// Returns whether the request reads only the data or the size of its object.
    pub fn is_simple_read(&self) -> bool {
        self.ops
            .iter()
            .all(|op| matches!(op.kind, OpKind::Read { .. } | OpKind::SparseRead { .. } | OpKind::Stat))
    }

    /// The whole blocks around the one range of a head that the request reads or writes, if it does nothing else. A read
    /// and a write need no order unless these overlap.
    #[inline]
    pub fn blocks(&self) -> Option<std::ops::Range<u64>> {
        let (last, others) = self.ops.split_last()?;
        let is_preamble = |op: &Op| matches!(op.kind, OpKind::Stat | OpKind::SetAllocHint { .. });
        let (offset, len) = match last.kind {
            OpKind::Read { offset, len } | OpKind::SparseRead { offset, len } if others.is_empty() => {
                (offset, len)
            }
            OpKind::Write { offset, len } if others.iter().all(is_preamble) => (offset, len),
            _ => return None,
        };
        let (block, end) = (crate::BLOCK_LEN as u64, offset.saturating_add(len));
        let is_plain = self.object.snap == SnapId::HEAD && len > 0 && end <= OBJECT_LEN_MAX;
        is_plain.then(|| offset / block * block..end.next_multiple_of(block))
    }
}

/// Option bits of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OpFlags(pub u32);

impl OpFlags {
    /// Executes the request even if the cluster or the pool is full. For operations that free space.
    pub const FULL_TRY: OpFlags = OpFlags(1);
    /// Lets a replica answer if [`OpRequest::is_simple_read`]. Its STALE sends the client to the primary.
    pub const REPLICA_READ: OpFlags = OpFlags(2);
    /// Lets a write wait for shards, so that it is not replicated first. OSDs without erasure coding ignore it.
    pub const BULK: OpFlags = OpFlags(4);
    /// Lets the request yield to those without this flag. It may pass earlier ones of its client that lack it.
    pub const BACKGROUND: OpFlags = OpFlags(8);

    /// Returns whether all bits of `other` are set.
    pub fn contains(self, other: OpFlags) -> bool {
        self.0 & other.0 == other.0
    }
}

/// An operation, and whether the request continues if it fails.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Op {
    /// Action to perform.
    pub kind: OpKind,
    /// Whether the request continues, and may succeed, if this operation fails.
    pub fail_ok: bool,
}

impl From<OpKind> for Op {
    fn from(kind: OpKind) -> Self {
        Op { kind, fail_ok: false }
    }
}

/// Action of an operation. New variants are added at the end. Offsets and lengths are in bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OpKind {
    /// Returns size and modification time as [`OpOutput::Stat`]. ENOENT if the object does not exist.
    Stat,
    /// Returns the bytes of a range in the payload, fewer at the end of the object. Length 0 reads to the
    /// end.
    Read {
        offset: u64,
        len: u64,
    },
    /// Returns the stored extents of a range as [`OpOutput::Extents`], with one payload segment for each.
    SparseRead {
        offset: u64,
        len: u64,
    },
    /// Creates the object if it does not exist. EEXIST if it exists and `exclusive` is set.
    Create {
        exclusive: bool,
    },
    /// Writes the payload segment at `offset`. `len` is the length of the segment. With length 0 there is no
    /// segment, and only the modification time changes.
    Write {
        offset: u64,
        len: u64,
    },
    /// Replaces the object's data with the payload segment.
    WriteFull {
        len: u64,
    },
    /// Appends the payload segment to the object.
    Append {
        len: u64,
    },
    /// Zeroes a range and frees its space. Has no effect after the end of the object or if the object does
    /// not exist.
    Zero {
        offset: u64,
        len: u64,
    },
    /// Sets the size. ENOENT if the object does not exist, except by the Ceph protocol.
    Truncate {
        size: u64,
    },
    /// Removes the object. ENOENT if it does not exist.
    Delete,
    /// Sets the expected object size and write size. Stored as a hint.
    SetAllocHint {
        object_len: u64,
        write_len: u64,
    },
    /// Continues only if the object's data at `offset` equals the payload segment. Data after the end of the
    /// object counts as zeros. Otherwise fails with CANCELED and returns the offset of the first difference
    /// as [`OpOutput::Number`].
    CompareExtent {
        offset: u64,
        len: u64,
    },
    /// Continues only if the object has this user version. Otherwise fails: OVERFLOW if the object's version
    /// is newer, RANGE if it is older.
    AssertVersion {
        version: u64,
    },
    /// Returns an xattr as [`OpOutput::Bytes`]. NODATA if it does not exist.
    GetXattr {
        name: String,
    },
    /// Returns all client xattrs as [`OpOutput::Entries`].
    GetXattrs,
    SetXattr {
        name: String,
        value: Bytes,
    },
    /// Removes an xattr. NODATA if it does not exist.
    RemoveXattr {
        name: String,
    },
    /// Continues only if the xattr has this value. A missing xattr counts as empty. Otherwise fails with
    /// CANCELED.
    CompareXattr {
        name: String,
        value: Bytes,
    },
    /// Returns at most `max` omap keys after `after` as [`OpOutput::Keys`].
    OmapGetKeys {
        after: Bytes,
        max: u32,
    },
    /// Returns at most `max` omap entries after `after` whose keys start with `prefix`, as
    /// [`OpOutput::Entries`].
    OmapGetVals {
        after: Bytes,
        prefix: Bytes,
        max: u32,
    },
    /// Returns the omap entries that exist for these keys, as [`OpOutput::Entries`].
    OmapGetValsByKeys {
        keys: List<Bytes>,
    },
    OmapSet {
        entries: List<(Bytes, Bytes)>,
    },
    /// Removes omap entries.
    OmapRemove {
        keys: List<Bytes>,
    },
    /// Removes the omap entries with `first <= key < end`. OVERFLOW if there are more than
    /// [`OMAP_ENTRIES_MAX`].
    OmapRemoveRange {
        first: Bytes,
        end: Bytes,
    },
    /// Removes all omap entries and the omap header.
    OmapClear,
    /// Returns the omap header as [`OpOutput::Bytes`].
    OmapGetHeader,
    OmapSetHeader {
        value: Bytes,
    },
    /// Continues only if the omap key has this value. A missing key counts as empty. Otherwise fails with
    /// CANCELED.
    OmapCompare {
        key: Bytes,
        value: Bytes,
    },
    /// Calls a method of an object class and returns its output as [`OpOutput::Bytes`]. The method's
    /// registration determines whether it writes. OPNOTSUPP if there is no such method.
    Call {
        class: String,
        method: String,
        input: Bytes,
    },
    /// Registers, renews or ends a watch, identified by the sender's `cookie`.
    Watch {
        cookie: u64,
        action: WatchAction,
    },
    /// Sends `payload` to all watchers and replies when all have acknowledged it or after `timeout_ms`, with
    /// [`OpOutput::Notified`]. Must be the only operation of its request.
    Notify {
        payload: Bytes,
        timeout_ms: u32,
    },
    /// Returns the watchers as [`OpOutput::Watchers`].
    ListWatchers,
    /// Lists at most `max` objects of the group after a position, as [`OpOutput::Listed`]. The request's
    /// object has no name. Must be the only operation of its request.
    ListObjects {
        after: Option<Box<ObjectId>>,
        max: u32,
    },
    /// Lists at most `max` objects of the group that have no known copy, after a position, as
    /// [`OpOutput::Unfound`]. Must be the only operation of its request.
    ListUnfound {
        after: Option<Box<ObjectId>>,
        max: u32,
    },
    /// Gives up objects without a known copy: deletes as many as one request can and returns
    /// [`OpOutput::GivenUp`]. CANCELED if an OSD that may have a copy is down or has not been asked, unless
    /// `is_forced` is set. Must be the only operation of its request.
    GiveUpUnfound {
        is_forced: bool,
    },
    /// Makes the object what it was at a snapshot, or removes it if it did not exist then. Must be the only
    /// operation of its request.
    Rollback {
        snap: SnapId,
    },
    /// Returns the state of the group's scrub as [`OpOutput::Scrub`], and begins one if `begins` is set. Must
    /// be the only operation of its request.
    Scrub {
        begins: bool,
    },
    /// Compares the object with what it was at an older snapshot, or with nothing if that is 0. Returns
    /// [`OpOutput::Diff`], also if the object does not exist. Must be the only operation of its request.
    Diff {
        since: SnapId,
    },
    /// Returns the clones and the head of the object as [`OpOutput::Snaps`]. ENOENT if it has neither. Must be the
    /// only operation of a request to the head.
    #[serde(with = "UnitSince::<2>")]
    ListSnaps,
    /// Takes an object without a known copy back to the newest version that is left, and marks what has changed since
    /// as lost. Returns the object's lost bytes as [`OpOutput::Number`], or [`OpOutput::GivenUp`] if it was deleted
    /// because nothing of use is left. ENOENT if it is not missing, and CANCELED as for [`OpKind::GiveUpUnfound`]. Older
    /// clones must come first. Must be the only operation of its request.
    #[serde(with = "VariantSince::<4>")]
    RevertUnfound(Box<Revert>),
}

/// Arguments of [`OpKind::RevertUnfound`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Revert {
    /// The unfound object.
    pub object: ObjectId,
    /// Bytes that count as lost if the group does not know what has changed. Without it, the request then fails with
    /// RANGE.
    pub len: Option<u64>,
    /// Whether to go on although an OSD that may have a copy is down.
    pub is_forced: bool,
}

impl OpKind {
    /// Length of the payload segment that belongs to this operation; 0 if it has none.
    pub fn segment_len(&self) -> u64 {
        match *self {
            OpKind::Write { len, .. }
            | OpKind::WriteFull { len }
            | OpKind::Append { len }
            | OpKind::CompareExtent { len, .. } => len,
            _ => 0,
        }
    }
}

/// Action of a watch operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WatchAction {
    /// Registers a watch, or resumes it after a lost connection. The watch expires after `timeout_ms` without
    /// a ping.
    Watch {
        /// Timeout in milliseconds.
        timeout_ms: u32,
    },
    /// Keeps the watch alive. ENOENT if it no longer exists; the client must then register it again.
    Ping,
    /// Ends the watch.
    Unwatch,
}

/// Reply to an [`OpRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpReply {
    pub request: RequestId,
    /// Epoch of the OSD's map. With [`ErrorCode::STALE`], the client must resend with a map at least as new.
    pub epoch: Epoch,
    /// Result of the request. It is OK, the error of the operation that ended the request, or a reason for
    /// not executing it:
    ///
    /// - STALE: the client's map is too old, see `epoch`.
    /// - BUSY: retry later.
    /// - AGAIN: retry after the end of a [`Backoff`].
    /// - BLOCKLISTED: the client is fenced.
    /// - NOSPC: there is no free space.
    /// - NOTRECOVERABLE: the request may have been executed long ago.
    /// - RESTART: send all snapshots, see [`SnapContext::since`].
    /// - NODATA: the snapshot that it reads was removed.
    /// - MSGSIZE: the request exceeds a limit.
    pub code: ErrorCode,
    /// Version of the object after the request, as seen by clients. Every change increases it; 0 if the
    /// object never existed.
    pub user_version: u64,
    /// Results of the operations that were executed, in order.
    pub results: List<OpResult>,
}

/// Result of one operation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpResult {
    /// OK or an error.
    pub code: ErrorCode,
    /// Data returned by the operation.
    pub output: OpOutput,
}

/// Data returned by an operation. New variants are added at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OpOutput {
    /// The operation returns no data.
    None,
    /// The next payload segment, which has this length. Length 0 means no segment.
    Data {
        len: u64,
    },
    /// The next payload segments, one for each pair of offset and length.
    Extents(List<(u64, u64)>),
    Stat {
        size: u64,
        mtime: Timestamp,
    },
    Number(u64),
    Bytes(Bytes),
    Keys {
        keys: List<Bytes>,
        more: bool,
    },
    Entries {
        entries: List<(Bytes, Bytes)>,
        more: bool,
    },
    Watchers(List<Watcher>),
    Notified {
        acknowledged: List<NotifyReply>,
        missed: List<(u64, u64)>,
    },
    /// Part of a listing. The next request continues after `next`; `None` at the end.
    Listed {
        objects: List<ObjectId>,
        next: Option<Box<ObjectId>>,
    },
    Unfound(Box<Unfound>),
    /// Number of objects deleted by this request, and of those left.
    GivenUp {
        deleted: u64,
        left: u64,
    },
    Scrub(Box<ScrubStatus>),
    Diff(Box<ObjectDiff>),
    #[serde(with = "VariantSince::<2>")]
    Snaps(Box<SnapSet>),
}

/// All versions of an object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapSet {
    /// Newest snapshot that does not show the head.
    pub seq: u64,
    /// Clones, oldest first, and then the head if it exists.
    pub versions: List<ObjectVersion>,
}

/// A clone or a head.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ObjectVersion {
    /// Number of the clone, or [`SnapId::HEAD`].
    pub id: SnapId,
    /// Existing snapshots that show the clone, oldest first.
    pub snaps: List<SnapId>,
    /// Ranges (offset, length) in which the next version is known to be equal, ascending.
    pub overlap: List<(u64, u64)>,
    /// Size in bytes.
    pub size: u64,
}

/// Result of a scrub, which may be in progress.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScrubStatus {
    /// Whether a requested scrub has not ended.
    pub is_pending: bool,
    /// End of the last complete scrub; 0 if there was none.
    pub last: Timestamp,
    /// Number of objects compared by the current or the last scrub.
    pub objects: u64,
    /// Number of damaged copies that it found.
    pub damaged: u64,
    /// These copies. There may be too many to list.
    pub copies: List<DamagedCopy>,
}

/// Copy of an object that is damaged, or differs from the others.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DamagedCopy {
    /// Object concerned.
    pub object: ObjectId,
    /// OSD whose copy other copies replace; `None` if all copies are damaged in the same place, or it is
    /// unknown which is right.
    pub osd: Option<OsdId>,
}

/// How an object differs from what it was at an older snapshot. Ranges are pairs of offset and length,
/// ascending.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ObjectDiff {
    /// Whether the object existed at the older snapshot.
    pub existed: bool,
    /// Whether the version that was asked for exists.
    pub exists: bool,
    /// Ranges with data that the older version does not share. Some may have been written with the same bytes.
    pub data: List<(u64, u64)>,
    /// Ranges that have no data, but had some in the older version.
    pub zeros: List<(u64, u64)>,
    /// Newest snapshot at which the object is the same as in the version that was asked for. [`SnapId::HEAD`] if
    /// it has not changed since.
    pub until: SnapId,
}

/// Objects of a group that have no known copy, and the OSDs that may have one.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Unfound {
    /// Number of unfound objects.
    pub total: u64,
    /// Number of objects that the primary misses and for which the search is not finished.
    pub searched: u64,
    /// Some of the unfound objects.
    pub objects: List<UnfoundObject>,
    /// Position after which the next request continues; `None` at the end.
    pub next: Option<Box<ObjectId>>,
    /// OSDs that held a copy of the group when one of these objects was last changed, or later. They are also named
    /// before the search, if all members miss an object.
    pub witnesses: List<UnfoundWitness>,
}

/// An object without a known copy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnfoundObject {
    pub object: ObjectId,
    /// Version of the missing change: epoch and counter.
    pub need: (Epoch, u64),
}

/// An OSD that may have, or may have had, copies of unfound objects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnfoundWitness {
    /// Number of the OSD.
    pub osd: OsdId,
    /// Progress of the search on this OSD.
    pub state: WitnessState,
}

/// Progress of the search for unfound objects on an OSD. New variants are added at the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WitnessState {
    /// It replied and has none of the objects.
    Asked,
    /// It is up and has not replied yet.
    Silent,
    /// It is down and may have some of the objects.
    Down,
}

/// A watch on an object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Watcher {
    /// Session of the client.
    pub client: u64,
    /// Id of the watch, chosen by the client.
    pub cookie: u64,
    /// Address of the client.
    pub addr: EntityAddr,
    /// Time without a ping after which the watch expires, in milliseconds.
    pub timeout_ms: u32,
}

/// Reply of one watcher to a notification.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NotifyReply {
    /// Session of the watcher.
    pub client: u64,
    /// Id of its watch.
    pub cookie: u64,
    /// Data that it replied.
    pub reply: Bytes,
}

/// Message to a watcher: a notification, or the end of its watch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WatchEvent {
    /// Watched object.
    pub object: ObjectId,
    /// Id of the watch, chosen by the client.
    pub cookie: u64,
    /// Event on the object.
    pub what: WatchNews,
}

/// Event on a watched object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WatchNews {
    /// A notification. The watcher must reply with [`NotifyAck`].
    Notify {
        /// Id of the notification, unique at this OSD.
        id: u64,
        /// Session of the sender.
        notifier: u64,
        /// Data from the sender.
        payload: Bytes,
    },
    /// The watch has expired, or the object was removed.
    Ended,
}

/// Acknowledgement of a notification by a watcher.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NotifyAck {
    /// Watched object.
    pub object: ObjectId,
    /// Id of the watch, chosen by the client.
    pub cookie: u64,
    /// Id of the notification.
    pub id: u64,
    /// Reply data, at most [`NOTIFY_REPLY_LEN_MAX`] bytes. A watcher with a longer reply counts as not having
    /// acknowledged.
    pub reply: Bytes,
}

/// Tells a client to hold back operations until a second message ends the backoff, the connection closes, or
/// the group's interval ends.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Backoff {
    /// Affected placement group.
    pub pg: PgId,
    /// Affected object; `None` for the whole group.
    pub object: Option<Box<ObjectId>>,
    /// Whether the backoff ends and the client should send the operations now.
    pub is_over: bool,
}

/// Heartbeat between OSDs, on the control lane.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ping {
    /// Sequence number, repeated in the reply.
    pub seq: u64,
    /// Newest map epoch of the sender.
    pub epoch: Epoch,
}

/// Reply to a [`Ping`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pong {
    /// Sequence number of the ping.
    pub seq: u64,
    /// Newest map epoch of the sender.
    pub epoch: Epoch,
}
