//! Errors of the store, one type per interface.

use crate::device::file::OpenError;
use crate::format::features::FeatureBits;
use crate::keys::{KeyError, Locked};
use cairn_types::{ObjectId, PgId};
use std::io;
use std::sync::Arc;
use thiserror::Error;

/// Reason why a store cannot be created, opened or used any more.
#[derive(Clone, Debug, Error)]
pub enum StoreError {
    /// The file or block device cannot be opened.
    #[error(transparent)]
    Open(#[from] Arc<OpenError>),
    /// The device reported an error.
    #[error("cannot {action} at device offset {offset}: {source}")]
    Device {
        /// Attempted action, such as "write the log".
        action: &'static str,
        /// Byte offset on the device.
        offset: u64,
        /// The device's error.
        source: Arc<io::Error>,
    },
    /// A flush failed, so the device may have lost what was written.
    #[error("cannot flush the device: {0}")]
    Flush(Arc<io::Error>),
    /// Neither copy of the superblock is valid.
    #[error(
        "this is not a cairn store: no superblock found; check the path, or replace the OSD if this was its disk"
    )]
    NotAStore,
    /// The device already holds a store.
    #[error("this is already the store of osd.{osd}; overwrite it with --force")]
    AlreadyAStore {
        /// ID of the OSD that it belongs to.
        osd: i32,
    },
    /// The store has another format version.
    #[error(
        "the store has format version {found}, but this cairn reads {known}; use the release that wrote it"
    )]
    Version {
        /// Version in the superblock.
        found: u32,
        /// Version that this program supports.
        known: u32,
    },
    /// The store uses features without which it cannot be read.
    #[error("cannot read the store: it uses the unknown incompat feature {0}; use the release that wrote it")]
    IncompatFeatures(FeatureBits),
    /// The store uses features that a writer must support.
    #[error(
        "cannot write to the store: it uses the unknown ro_compat feature {0}; use the release that wrote it"
    )]
    ReadOnlyFeatures(FeatureBits),
    /// The device is smaller than when the store was created.
    #[error(
        "the store needs {wanted} bytes, but the device has {found}: it was truncated, or this is another device"
    )]
    Truncated {
        /// Size in the superblock, in bytes.
        wanted: u64,
        /// Size of the device, in bytes.
        found: u64,
    },
    /// The device has larger sectors than the one on which the store was created, so that a power cut tears
    /// larger units.
    #[error(
        "the store was created for sectors of {made} bytes, but the device has {found}; use a device with the original sector size, or recreate the OSD"
    )]
    Sector {
        /// Sector size in the superblock, in bytes.
        made: u32,
        /// Sector size of the device, in bytes.
        found: u32,
    },
    /// The store belongs to another cluster.
    #[error("the store belongs to cluster {found}, not to {wanted}")]
    OtherCluster {
        /// Cluster ID in the superblock.
        found: String,
        /// Expected cluster ID.
        wanted: String,
    },
    /// The device is too small, or a region does not fit.
    #[error("{what}: {given} bytes, must be at least {least}")]
    TooSmall {
        /// Description of what does not fit.
        what: &'static str,
        /// Available bytes.
        given: u64,
        /// Required bytes.
        least: u64,
    },
    /// The log is larger than any store has.
    #[error("the log is too large: {wanted} bytes, must be at most {most}")]
    LogTooLarge {
        /// Requested bytes.
        wanted: u64,
        /// Largest possible log, in bytes.
        most: u64,
    },
    /// Stored data is inconsistent.
    #[error("the store is damaged: {0}; check it with `cairn store fsck`, or destroy and recreate the OSD")]
    Damaged(Damage),
    /// The index library reports an error.
    #[error("the index failed: {0}")]
    Index(Arc<redb::Error>),
    /// A panic in the store: either the index has a page with a valid checksum but impossible content, or
    /// there is a bug.
    #[error("a panic in the store: {0}; check it with `cairn store fsck`")]
    Panicked(Arc<str>),
    /// An earlier write, flush or index error stopped the store. Nothing has been written since.
    #[error("the store stopped after an error and must be reopened: {0}")]
    Poisoned(Arc<StoreError>),
    /// A transaction was rejected, and later ones may depend on it. See `OpenOptions::stops_at_refusal`.
    #[error("a change was rejected: {0}")]
    Refused(Arc<TransactionError>),
    /// The thread that owns the store has ended.
    #[error("the store is closed")]
    Closed,
}

/// Ends the last words of an OSD that has failed because of its disk. Its agent then pauses longer between starts.
pub const DISK_FAULT: &str = "check its disk with `dmesg` and `smartctl -a`, or use `cairn osd replace`";

impl StoreError {
    /// The store, if it only lacks its key.
    pub fn locked(&self) -> Option<&Locked> {
        let StoreError::Open(error) = self else { return None };
        if let OpenError::Key(KeyError::Locked(locked)) = &**error { Some(locked) } else { None }
    }

    /// Whether the disk fails or has lost data. Being absent or full is no such fault.
    pub fn is_disk_fault(&self) -> bool {
        let is_fault = |error: &io::Error| {
            !matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        };
        match self {
            StoreError::Device { source, .. } | StoreError::Flush(source) => is_fault(source),
            StoreError::Index(error) => !matches!(&**error, redb::Error::Io(source) if !is_fault(source)),
            StoreError::Damaged(_) => true,
            StoreError::Poisoned(cause) => cause.is_disk_fault(),
            StoreError::Refused(cause) => {
                matches!(&**cause, TransactionError::Store(cause) if cause.is_disk_fault())
            }
            _ => false,
        }
    }

    /// Converts the payload of `catch_unwind`.
    pub(crate) fn of_panic(payload: &(dyn std::any::Any + Send)) -> Self {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
        StoreError::Panicked(text.unwrap_or("without a word").into())
    }
}

/// Place where stored data is inconsistent.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Damage {
    /// A value of the index does not decode.
    #[error("the {table} entry {key} does not decode")]
    Entry {
        /// Table of the index.
        table: &'static str,
        /// Key of the entry, in readable form.
        key: String,
    },
    /// The index has no checkpoint.
    #[error("the index has no checkpoint")]
    NoCheckpoint,
    /// A valid log record does not decode, or contradicts the state before it.
    #[error("log record {seq} at device offset {offset} does not apply: {why}")]
    Record {
        /// Sequence number of its first transaction.
        seq: u64,
        /// Byte offset on the device.
        offset: u64,
        /// Reason.
        why: &'static str,
    },
}

impl From<Damage> for StoreError {
    fn from(damage: Damage) -> Self {
        StoreError::Damaged(damage)
    }
}

impl<E: Into<redb::Error>> From<IndexError<E>> for StoreError {
    fn from(error: IndexError<E>) -> Self {
        StoreError::Index(Arc::new(error.0.into()))
    }
}

/// Converts any error of the index library to [`StoreError::Index`].
pub(crate) struct IndexError<E>(pub E);

/// Reason why a transaction was rejected. A rejected transaction has no effect.
#[derive(Clone, Debug, Error)]
pub enum TransactionError {
    /// The collection does not exist.
    #[error("placement group {0} is not in this store")]
    NoCollection(PgId),
    /// The collection exists already.
    #[error("placement group {0} is already in this store")]
    CollectionExists(PgId),
    /// The collection to remove still has objects.
    #[error("placement group {0} still has objects")]
    CollectionNotEmpty(PgId),
    /// The split is impossible.
    #[error(
        "cannot split placement group {child} from {parent}: it is no part of it, or the store is not upgraded"
    )]
    BadSplit {
        /// Collection that has the objects.
        parent: PgId,
        /// Collection that was to get some.
        child: PgId,
    },
    /// Another collection has had the object's hash since a split.
    #[error("object {object} does not belong to placement group {pg}")]
    OutsideSpan {
        /// Collection that was named.
        pg: PgId,
        object: Box<ObjectId>,
    },
    /// The journal would lack entries within its range.
    #[error("the change leaves a gap in the journal of placement group {0}")]
    JournalGap(PgId),
    /// The object does not exist.
    #[error("object {object} does not exist in {pg}")]
    NoObject {
        /// Collection of the object.
        pg: PgId,
        object: Box<ObjectId>,
    },
    /// The target of a rename exists already.
    #[error("object {object} already exists in {pg}")]
    ObjectExists {
        /// Collection of the object.
        pg: PgId,
        object: Box<ObjectId>,
    },
    /// A value exceeds a limit of the store.
    #[error("{what} of {given} exceeds the limit of {limit}")]
    TooLarge {
        /// Name of the limited value.
        what: &'static str,
        /// Requested value.
        given: u64,
        /// Maximum value.
        limit: u64,
    },
    /// The number of checksums does not match the data.
    #[error(
        "{given} checksums for a write of {len} bytes at {offset}: must be one for each whole 4 KiB block"
    )]
    Checksums {
        /// Number of checksums given.
        given: usize,
        /// Offset of the write.
        offset: u64,
        /// Length of the write.
        len: u64,
    },
    /// The data region is full.
    #[error("the store is full: {wanted} bytes needed, {free} free; remove objects or add disks")]
    NoSpace {
        /// Bytes needed for new blocks.
        wanted: u64,
        /// Bytes that are free.
        free: u64,
    },
    /// The index region is full.
    #[error("the index of the store is full; remove objects")]
    IndexFull,
    /// A block cannot be read that the transaction changes in part.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The store has stopped.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Reason why a read failed.
#[derive(Clone, Debug, Error)]
pub enum ReadError {
    /// The object does not exist.
    #[error("object {object} does not exist in {pg}")]
    NoObject {
        /// Collection of the object.
        pg: PgId,
        object: Box<ObjectId>,
    },
    /// The data read does not match its checksum.
    #[error(
        "object {object} is damaged at byte {offset}: the block at device offset {device_offset} has checksum {found:08x}, expected {expected:08x}"
    )]
    Corrupt {
        object: Box<str>,
        /// Byte offset in the object at which the block starts.
        offset: u64,
        /// Byte offset of the block on the device.
        device_offset: u64,
        /// Checksum in the index.
        expected: u32,
        /// Checksum of the data.
        found: u32,
    },
    /// The device failed to read the data.
    #[error("cannot read object {object} at byte {offset} (device offset {device_offset}): {source}")]
    Device {
        object: Box<str>,
        /// Byte offset in the object.
        offset: u64,
        /// Byte offset on the device.
        device_offset: u64,
        /// The device's error.
        source: Arc<io::Error>,
    },
    /// The store has stopped.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Reason why a request was not accepted.
#[derive(Clone, Debug, Error)]
pub enum SubmitError {
    /// The queue is full. Wait for completions and retry.
    #[error("the store's queue is full")]
    Busy,
    /// The store has stopped.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<KeyError> for StoreError {
    fn from(error: KeyError) -> Self {
        StoreError::Open(Arc::new(error.into()))
    }
}
