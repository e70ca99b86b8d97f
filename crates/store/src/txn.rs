//! Transactions: atomic changes to the store.

use crate::limits::{BLOCK_BYTES, SHARD_BLOCKS, SHARD_COPY_BYTES, SHARED_BLOCK_BYTES, XATTRS_BYTES_MAX};
use bytes::Bytes;
use cairn_types::{ObjectKey, PgId};
use smallvec::SmallVec;

/// Checksums of consecutive blocks. Those of a small write need no allocation.
pub type Sums = SmallVec<u32, 4>;

/// Generous estimate of the index space for an object's name and fixed fields, or for a run of its blocks, in
/// bytes.
const INDEX_ENTRY_BYTES: u64 = 256;

/// Edits of one object. Those of a small write need no allocation.
pub type Edits = SmallVec<Edit, 2>;

/// One change within a [`Transaction`]. Objects live in collections, one per placement group.
#[derive(Clone, Debug)]
pub enum Op {
    /// Creates a collection, which must not exist.
    CreateCollection(PgId),
    /// Removes a collection, which must exist and be empty.
    RemoveCollection(PgId),
    /// Changes the journal of a collection.
    Journal(PgId, JournalChange),
    /// Edits an object of a collection, in order.
    Object(PgId, ObjectKey, Edits),
    /// Makes `child` consist of a part of the objects of `parent`, in constant time. Objects with hash 0 stay where
    /// they are, and `child` must have no others of its own.
    ///
    /// Both have that part until `parent` is split with itself as the child. A collection that is created again while
    /// its former children exist needs that, too. The store must be upgraded.
    SplitCollection {
        /// Collection that has the objects.
        parent: PgId,
        /// Existing collection that gets them.
        child: PgId,
        /// Number of low bits in which their hashes equal the child's seed.
        bits: u8,
    },
}

impl Op {
    /// A single edit of an object.
    pub fn edit(pg: PgId, object: ObjectKey, edit: Edit) -> Op {
        Op::Object(pg, object, [edit].into())
    }

    /// Its edits; none if it is about a collection.
    pub fn edits(&self) -> &[Edit] {
        if let Op::Object(_, _, edits) = self { edits } else { &[] }
    }
}

/// One change of an object.
///
/// `Touch`, `Write`, `Zero`, `Truncate`, `SetXattrs`, `OmapSet`, `OmapSetHeader` and clones create an object that
/// does not exist. All other edits require the object to exist, and clones their source. Otherwise the transaction
/// is rejected before anything is logged.
#[derive(Clone, Debug)]
pub enum Edit {
    /// Creates an empty object if it does not exist.
    Touch,
    /// Writes bytes, and grows the object if needed.
    ///
    /// If offset and length are multiples of 4 KiB, the caller may provide `checksums`: one CRC-32 (IEEE) per
    /// 4 KiB block, which it has compared with the data. They are stored, and verified on reads. Without them
    /// the store computes its own.
    Write {
        /// Byte offset in the object.
        offset: u64,
        /// Bytes to write. The store copies them, and keeps no buffer of the caller.
        data: Bytes,
        /// One checksum per 4 KiB block, or `None`.
        checksums: Option<Sums>,
    },
    /// Frees blocks that another object has, too, by sharing them. No content changes.
    ///
    /// The caller knows which blocks of both are the same, from another store. A block is shared if its checksum
    /// agrees here, and none of the other object's blocks in these ranges was found damaged.
    Dedupe {
        /// Object of the same collection to share with. It need not exist.
        like: ObjectKey,
        /// Byte ranges (offset, length). Only whole blocks are shared.
        ranges: Vec<(u64, u64)>,
    },
    /// Makes a range read as zeros and frees its space. Grows the object to `offset + len` if it is shorter.
    Zero {
        /// Byte offset in the object.
        offset: u64,
        /// Length in bytes.
        len: u64,
    },
    /// Sets the size. Growth reads as zeros.
    Truncate {
        /// New size in bytes.
        size: u64,
    },
    /// Removes the object with its xattrs and omap.
    Remove,
    /// Copies a range of `source`. Whole blocks are shared until either object changes them.
    CloneRange {
        /// Object of the same collection to copy from.
        source: ObjectKey,
        /// Byte offset in the source.
        source_offset: u64,
        /// Length in bytes.
        len: u64,
        /// Byte offset in this object.
        target_offset: u64,
    },
    /// Replaces the object with a copy of `source`: data (shared) and xattrs, but no omap.
    Clone {
        /// Object of the same collection to copy.
        source: ObjectKey,
    },
    /// Moves the object to another name, in the same or another collection. The target must not exist. Later edits
    /// are about the old name.
    Rename {
        /// New collection.
        target_pg: PgId,
        /// New name.
        target: ObjectKey,
    },
    /// Sets extended attributes.
    SetXattrs(Vec<(String, Bytes)>),
    /// Removes an extended attribute, if it exists.
    RemoveXattr(String),
    /// Sets omap entries.
    OmapSet(Vec<(Bytes, Bytes)>),
    /// Removes omap entries, as far as they exist.
    OmapRemove(Vec<Bytes>),
    /// Removes the omap entries with `first <= key < end`.
    OmapRemoveRange {
        /// First key to remove.
        first: Bytes,
        /// First key to keep.
        end: Bytes,
    },
    /// Removes all omap entries and the omap header.
    OmapClear,
    OmapSetHeader(Bytes),
}

/// Change of a collection's journal: a list of byte strings with consecutive numbers, and a short header.
///
/// Afterwards the journal has the entries `first..end`. Those that are not in the change must have been there
/// before. So entries can be added at both ends, and removed from both.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct JournalChange {
    pub header: Bytes,
    /// Number of the first entry afterwards.
    pub first: u64,
    /// Number after the last entry afterwards.
    pub end: u64,
    /// Number of the first of `entries`.
    pub at: u64,
    /// Entries to add, or to put in the place of others.
    pub entries: SmallVec<Bytes, 1>,
}

impl JournalChange {
    /// Allowance for the length of an entry, in bytes.
    pub(crate) const BYTES_PER_ENTRY: usize = 8;

    /// Length of the header and the entries, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.header.len()
            + self.entries.iter().map(|entry| Self::BYTES_PER_ENTRY + entry.len()).sum::<usize>()
    }
}

/// Changes that are applied in order, all or none. Later operations see the effects of earlier ones.
#[derive(Clone, Debug, Default)]
pub struct Transaction {
    /// The changes, in order.
    pub ops: Vec<Op>,
}

impl Transaction {
    /// The edits of all objects, in order.
    pub fn edits(&self) -> impl Iterator<Item = &Edit> {
        self.ops.iter().flat_map(Op::edits)
    }

    /// Length of each change of a journal, in bytes.
    pub(crate) fn journal_bytes(&self) -> impl Iterator<Item = usize> {
        self.ops
            .iter()
            .filter_map(|op| if let Op::Journal(_, change) = op { Some(change.bytes()) } else { None })
    }

    /// Length of the data, attributes, omap and journal entries that it brings, in bytes.
    pub fn payload_bytes(&self) -> usize {
        self.edits().map(Edit::payload_bytes).chain(self.journal_bytes()).sum()
    }

    /// Upper bounds of the additional bytes that the transaction takes: (data, index).
    ///
    /// They are computed without looking at the stored objects, so data that is overwritten counts as new, and every
    /// object as one that has clones. The shards of a whole clone are not included, because their number is unknown.
    pub fn takes_at_most(&self) -> (u64, u64) {
        let journals = self.journal_bytes().map(|bytes| INDEX_ENTRY_BYTES + bytes as u64).sum();
        let takes = self.edits().map(Edit::takes_at_most);
        takes.fold((0, journals), |sum, (data, index)| (sum.0 + data, sum.1 + index))
    }
}

/// Most index bytes for copies of common shards when `len` bytes of an object change; `None`: all up to its end.
pub fn shard_copy_bytes(offset: u64, len: Option<u64>) -> u64 {
    partial_units(offset, len, SHARD_BLOCKS as u64 * BLOCK_BYTES) * SHARD_COPY_BYTES
}

/// Most data bytes for copies of shared blocks when `len` bytes of an object are zeroed; `None`: all up to its end.
pub fn block_copy_bytes(offset: u64, len: Option<u64>) -> u64 {
    partial_units(offset, len, BLOCK_BYTES) * BLOCK_BYTES
}

/// Number of units of `unit` bytes of which a range covers only a part: 0, 1 or 2.
fn partial_units(offset: u64, len: Option<u64>, unit: u64) -> u64 {
    let within = |at: u64| (!at.is_multiple_of(unit)).then_some(at / unit);
    let (first, last) = (within(offset), len.and_then(|len| within(offset.saturating_add(len))));
    u64::from(first.is_some()) + u64::from(last.is_some() && last != first)
}

impl Edit {
    pub(crate) fn payload_bytes(&self) -> usize {
        match self {
            Edit::Write { data, .. } => data.len(),
            Edit::SetXattrs(xattrs) => xattrs.iter().map(|(name, value)| name.len() + value.len()).sum(),
            Edit::OmapSet(entries) => entries.iter().map(|(key, value)| key.len() + value.len()).sum(),
            Edit::OmapSetHeader(header) => header.len(),
            _ => 0,
        }
    }

    fn takes_at_most(&self) -> (u64, u64) {
        let entry = |overhead: usize| (0, INDEX_ENTRY_BYTES + (self.payload_bytes() + overhead) as u64);
        match self {
            Edit::Write { offset, data, .. } => {
                let blocks = (offset % BLOCK_BYTES + data.len() as u64).div_ceil(BLOCK_BYTES);
                let copies = shard_copy_bytes(*offset, Some(data.len() as u64));
                (blocks * BLOCK_BYTES, INDEX_ENTRY_BYTES + 16 * blocks + copies)
            }
            Edit::Zero { offset, len } => {
                (block_copy_bytes(*offset, Some(*len)), shard_copy_bytes(*offset, Some(*len)))
            }
            Edit::Truncate { size } => (block_copy_bytes(*size, None), shard_copy_bytes(*size, None)),
            Edit::Clone { .. } => entry(XATTRS_BYTES_MAX),
            Edit::CloneRange { len, .. } => {
                let blocks = len.div_ceil(BLOCK_BYTES) + 1;
                (blocks * BLOCK_BYTES, INDEX_ENTRY_BYTES + SHARED_BLOCK_BYTES * blocks + 2 * SHARD_COPY_BYTES)
            }
            Edit::Dedupe { ranges, .. } => {
                (0, SHARED_BLOCK_BYTES * ranges.iter().map(|(_, len)| len / BLOCK_BYTES).sum::<u64>())
            }
            Edit::SetXattrs(xattrs) => entry(8 * xattrs.len()),
            Edit::OmapSet(entries) => entry(16 * entries.len()),
            Edit::Touch | Edit::OmapSetHeader(_) => entry(0),
            _ => (0, 0),
        }
    }
}
