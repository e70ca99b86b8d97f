//! Problems that a check can find in a store, with messages for people.

use crate::error::{Damage, ReadError, StoreError};
use cairn_types::PgId;
use thiserror::Error;

/// One problem of a store.
#[derive(Clone, Debug, Error)]
pub enum Finding {
    /// One copy of the superblock is damaged; the other is good.
    #[error("the superblock copy at device offset {offset} is damaged or differs from the other")]
    Superblock {
        /// Device offset of the copy.
        offset: u64,
    },
    /// The index could not be read further. What was not reached is not checked.
    #[error("cannot read the whole index, so the check is incomplete: {0}")]
    Index(StoreError),
    /// An entry of the index does not decode.
    #[error("{0}")]
    Entry(Damage),
    /// An object is in a collection that does not exist.
    #[error("object {object} is in placement group {pg}, which the store does not have")]
    NoCollection {
        object: Box<str>,
        /// Placement group of the object.
        pg: PgId,
    },
    /// Two objects have the same number, and thus the same blocks, or the same omap.
    #[error("object {object} has number {number}, which is also used by another object")]
    NumberTwice {
        /// The second of the two objects.
        object: Box<str>,
        /// The common number.
        number: u64,
    },
    /// An object has a block outside the data region.
    #[error(
        "object {object} has byte {offset} at device offset {device_offset}, which is not in the data region"
    )]
    OutOfRange {
        object: Box<str>,
        /// Byte offset in the object.
        offset: u64,
        /// Byte offset on the device.
        device_offset: u64,
    },
    /// An object has a block after its end.
    #[error("object {object} of {size} bytes has a block at byte {offset} (device offset {device_offset})")]
    BeyondEnd {
        object: Box<str>,
        /// Its size in bytes.
        size: u64,
        /// Byte offset in the object.
        offset: u64,
        /// Byte offset on the device.
        device_offset: u64,
    },
    /// Two slots refer to the same block, and not both mark it as shared.
    #[error(
        "object {object} has byte {offset} at device offset {device_offset}, which is also used elsewhere but not marked as shared"
    )]
    CrossLinked {
        /// The second user of the block.
        object: Box<str>,
        /// Byte offset in the object.
        offset: u64,
        /// Byte offset on the device.
        device_offset: u64,
    },
    /// Two users of a shared block have different checksums for it.
    #[error(
        "object {object} has checksum {expected:08x} for byte {offset}, but another user of the block at device offset {device_offset} has {other:08x}"
    )]
    ChecksumsDiffer {
        /// The second user of the block.
        object: Box<str>,
        /// Byte offset in the object.
        offset: u64,
        /// Byte offset on the device.
        device_offset: u64,
        /// Checksum according to this object.
        expected: u32,
        /// Checksum according to the first user.
        other: u32,
    },
    /// The reference count of a shared block is wrong.
    #[error("the block at device offset {device_offset} is used {counted} times, but the index has {found}")]
    WrongRefs {
        /// Byte offset on the device.
        device_offset: u64,
        /// Number of references found.
        counted: u32,
        /// Count in the index; 1 if it has none.
        found: u32,
    },
    /// The number of objects that have a common shard is wrong.
    #[error(
        "common part {shard} (of 1 MiB) of number {nid} is used by {counted} objects, but the index has {found}"
    )]
    WrongShardRefs {
        /// Number of the object that had it first.
        nid: u64,
        /// Index of the shard, in units of 1 MiB of the object.
        shard: u32,
        /// Number of objects found.
        counted: u32,
        /// Number in the index; 0 if it has none.
        found: u32,
    },
    /// An object uses blocks that are free in the free map, so that they could be allocated again.
    #[error(
        "object {object} has {blocks} block(s) from byte {offset} at device offset {device_offset} that the free map marks as free"
    )]
    UsedButFree {
        object: Box<str>,
        /// Offset of the first byte in the object.
        offset: u64,
        /// Offset of the first byte on the device.
        device_offset: u64,
        /// Number of blocks.
        blocks: u64,
    },
    /// Blocks are marked as used but are unused.
    #[error("{blocks} block(s) at device offset {device_offset} are marked as used but are unused")]
    Leaked {
        /// Offset of the first byte on the device.
        device_offset: u64,
        /// Number of blocks.
        blocks: u64,
    },
    /// There are blocks for an object that does not exist.
    #[error("part {shard} (of 1 MiB) of number {nid} belongs to no object")]
    OrphanShard {
        /// Number of the missing object.
        nid: u64,
        /// Index of the shard, in units of 1 MiB of the object.
        shard: u32,
    },
    /// There is an omap for an object that does not exist.
    #[error("omap {0} belongs to no object")]
    OrphanOmap(u64),
    /// There is a journal of a collection that does not exist.
    #[error("the store has a journal but no collection of placement group {0}")]
    OrphanJournal(PgId),
    /// The index has a wrong number of objects.
    #[error("there are {counted} objects, but the index has {found}")]
    ObjectCount {
        /// Number of objects found.
        counted: u64,
        /// Number in the index.
        found: u64,
    },
    /// The index would assign a number again that is in use.
    #[error("number {used} is in use, but the index would assign {next} next")]
    NextNumber {
        /// Highest number in use.
        used: u64,
        /// Next number according to the index.
        next: u64,
    },
    /// A block of data does not match its checksum, or cannot be read.
    #[error("{0}")]
    Data(ReadError),
    /// So many blocks of the index are damaged in one of their two copies.
    #[error("{0} block(s) of the index have one damaged copy")]
    IndexCopies(u64),
}

impl Finding {
    /// Whether a repair can fix the problem without losing anything that an object refers to.
    pub fn is_repairable(&self) -> bool {
        match self {
            Finding::Superblock { .. }
            | Finding::IndexCopies(_)
            | Finding::WrongRefs { .. }
            | Finding::WrongShardRefs { .. }
            | Finding::UsedButFree { .. }
            | Finding::Leaked { .. }
            | Finding::OrphanShard { .. }
            | Finding::OrphanOmap(_)
            | Finding::OrphanJournal(_)
            | Finding::ObjectCount { .. }
            | Finding::NextNumber { .. } => true,
            Finding::Index(_)
            | Finding::Entry(_)
            | Finding::NoCollection { .. }
            | Finding::NumberTwice { .. }
            | Finding::OutOfRange { .. }
            | Finding::BeyondEnd { .. }
            | Finding::CrossLinked { .. }
            | Finding::ChecksumsDiffer { .. }
            | Finding::Data(_) => false,
        }
    }

    /// Whether the problem hides references, so that blocks and omaps that seem unused may be in use.
    pub(super) fn hides_references(&self) -> bool {
        matches!(self, Finding::Index(_) | Finding::Entry(_))
    }
}
