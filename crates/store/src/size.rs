//! Upper bounds of the space that a transaction takes in a log record, after and before it is planned.
//!
//! The planner rejects transactions by the first bound. Callers that must know beforehand use the second.
//! Both are computed with the constants here, and in debug builds the planner compares them for each
//! transaction.

use crate::format::mutation::Mutation;
use crate::format::values::Head;
use crate::limits::{BLOCK_BYTES, DIRECT_BYTES_MIN};
use crate::txn::{Edit, Op, Transaction};
use bytes::Bytes;
use cairn_types::ObjectId;

const BLOCK: usize = BLOCK_BYTES as usize;

/// Length field before a transaction's mutations.
const LEN: usize = 4;
/// `PutHead` without its key, attributes and omap header.
const PUT_HEAD: usize = 96;
/// `DropHead` or `DropOmapKey` without its key.
const DROP: usize = 16;
/// `PutOmap` without its key and value.
const PUT_OMAP: usize = 24;
/// `Map` without its checksums and payload, and the `Unflushed` that it may need.
const MAP: usize = 32;
/// Checksum of one block.
const CHECKSUM: usize = 4;
/// Any mutation of a fixed length.
const OTHER: usize = 64;

/// Division of a write into whole and partial blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Span {
    /// Bytes before the first whole block, or all bytes if the write lies within one block.
    pub front: usize,
    /// Number of whole blocks.
    pub whole: usize,
    /// Bytes after the last whole block.
    pub back: usize,
}

impl Span {
    pub fn of(offset: u64, len: usize) -> Span {
        let skew = (offset % BLOCK_BYTES) as usize;
        let front = if skew != 0 || len < BLOCK { len.min(BLOCK - skew) } else { 0 };
        Span { front, whole: (len - front) / BLOCK, back: (len - front) % BLOCK }
    }
}

/// Maximum payload in a record of at most `record_bytes_max`. Beyond it, ranges of several blocks are written
/// directly to newly allocated blocks, however short they are. Thus no payload is too long for a record.
fn payload_bytes_max(record_bytes_max: usize) -> usize {
    record_bytes_max / 4
}

/// Whether a range of blocks is written directly to newly allocated blocks, when the record already has
/// `logged` bytes of payload.
pub(crate) fn is_direct(len: usize, logged: usize, record_bytes_max: usize) -> bool {
    // A single block is always logged. It usually overwrites a block in place, which also works in a full
    // store.
    len >= DIRECT_BYTES_MIN || (len > BLOCK && logged + len > payload_bytes_max(record_bytes_max))
}

/// Upper bound of the bytes that a transaction's mutations take in a record.
pub(crate) fn record_bytes(mutations: &[Mutation]) -> usize {
    LEN + mutations.iter().map(encoded_bytes).sum::<usize>()
}

/// The same for one logged `Map` of whole blocks.
pub(crate) fn overwrite_bytes(blocks: usize) -> usize {
    LEN + MAP + blocks * (CHECKSUM + BLOCK)
}

/// What the head and the journal of a fast-path write add to these.
pub(crate) fn fast_write_bytes(key: &[u8], head: &Head, journal: &crate::JournalAppend) -> usize {
    PUT_HEAD + key.len() + head_bytes(head) + OTHER + journal.bytes()
}

fn encoded_bytes(mutation: &Mutation) -> usize {
    match mutation {
        Mutation::PutHead { key, head } => PUT_HEAD + key.len() + head_bytes(head),
        Mutation::DropHead { key } | Mutation::DropOmapKey { key, .. } => DROP + key.len(),
        Mutation::Map { crcs, payload, .. } => {
            MAP + CHECKSUM * crcs.len() + payload.as_ref().map_or(0, Bytes::len)
        }
        Mutation::PutOmap { key, value, .. } => PUT_OMAP + key.len() + value.len(),
        Mutation::Journal(_, change) => OTHER + change.bytes(),
        _ => OTHER,
    }
}

/// Length of a head's attributes and omap header, in bytes.
pub(crate) fn head_bytes(head: &Head) -> usize {
    head.omap_header.len() + head.xattrs.encoded_bytes()
}

/// Upper bound of the length of an index key. Every byte of a name may be escaped.
fn key_bytes(object: &ObjectId) -> usize {
    64 + 2 * (object.namespace.len() + object.key.len() + object.name.len())
}

/// Upper bound of the space that operations take together in a record, computed before they are planned.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RecordSize {
    /// Bytes that are not payload.
    bytes: usize,
    /// Number of single blocks, which are always logged.
    singles: usize,
    /// Bytes of longer ranges that may be logged.
    spans: usize,
}

impl RecordSize {
    /// Length of an attribute in its object's head, in bytes.
    pub fn xattr(name_len: usize, value_len: usize) -> usize {
        8 + name_len + value_len
    }

    /// Adds `bytes`.
    pub fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Adds the change of an object, by any number of operations. The caller also adds its attributes (see
    /// [`Self::xattr`]) and its omap header, as they are afterwards.
    pub fn head(&mut self, object: &ObjectId) {
        self.bytes += PUT_HEAD + key_bytes(object);
    }

    /// Adds the removal of an object. If the same transaction creates it again, that needs another
    /// [`Self::head`].
    pub fn remove(&mut self, object: &ObjectId) {
        self.bytes += 2 * OTHER + DROP + key_bytes(object);
    }

    /// Adds a write of `len` bytes.
    #[inline(always)]
    pub fn write(&mut self, offset: u64, len: usize) {
        let Span { front, whole, back } = Span::of(offset, len);
        self.single(usize::from(front > 0) + usize::from(back > 0));
        if whole == 1 {
            return self.single(1);
        }
        self.blocks(whole);
        self.spans += if whole * BLOCK < DIRECT_BYTES_MIN { whole * BLOCK } else { 0 };
    }

    /// Adds the zeroing or truncation of a range: partial blocks at its ends, and the blocks between.
    pub fn zero(&mut self) {
        self.single(2);
        self.bytes += OTHER;
    }

    /// Adds the change of an omap entry.
    pub fn omap_set(&mut self, key_len: usize, value_len: usize) {
        self.bytes += PUT_OMAP + key_len + value_len;
    }

    /// Adds the replacement of an object by a clone of another one. The caller also adds the attributes of that
    /// one.
    pub fn clone_of(&mut self, target: &ObjectId) {
        self.head(target);
        // The old content and its omap, and the blocks to share.
        self.bytes += 3 * OTHER;
    }

    /// Adds the removal of an omap entry.
    pub fn omap_remove(&mut self, key_len: usize) {
        self.bytes += DROP + key_len;
    }

    /// Adds the removal of a whole omap.
    pub fn omap_clear(&mut self) {
        self.bytes += OTHER;
    }

    /// The upper bound in bytes, in a store whose records have at most `record_bytes_max`.
    pub fn at_most(&self, record_bytes_max: usize) -> usize {
        LEN + self.bytes + self.singles * BLOCK + self.spans.min(payload_bytes_max(record_bytes_max))
    }

    fn single(&mut self, count: usize) {
        self.singles += count;
        self.blocks(count);
    }

    /// In the worst case no two blocks are adjacent.
    fn blocks(&mut self, count: usize) {
        self.bytes += count * (MAP + CHECKSUM);
    }
}

impl Transaction {
    /// Upper bound of the space that the transaction takes in a record. The caller adds attributes and omap
    /// headers, see [`RecordSize::head`]. Returns `None` if it depends on stored data, which is the case for
    /// a range of omap keys.
    pub fn record_size(&self) -> Option<RecordSize> {
        let mut size = RecordSize::default();
        for op in &self.ops {
            match op {
                Op::CreateCollection(_) | Op::RemoveCollection(_) | Op::SplitCollection { .. } => {
                    size.add(OTHER)
                }
                Op::Journal(_, change) => size.add(OTHER + change.bytes()),
                Op::Object(_, object, edits) => size.edits(object, edits)?,
            }
        }
        Some(size)
    }
}

impl RecordSize {
    fn edits(&mut self, object: &ObjectId, edits: &[Edit]) -> Option<()> {
        // All edits change one head, until it is removed or replaced.
        let mut is_head_counted = false;
        for edit in edits {
            match edit {
                Edit::Write { offset, data, .. } => self.write(*offset, data.len()),
                Edit::Zero { .. } | Edit::Truncate { .. } => self.zero(),
                Edit::CloneRange { target_offset, len, .. } => {
                    self.write(*target_offset, usize::try_from(*len).unwrap_or(usize::MAX));
                    self.zero();
                }
                Edit::Dedupe { ranges, .. } => {
                    // In the worst case every other block is shared.
                    let runs = ranges.iter().map(|(_, len)| (*len as usize / BLOCK).div_ceil(2));
                    self.add(OTHER * runs.sum::<usize>());
                }
                Edit::Remove => self.remove(object),
                Edit::Rename { target, .. } => {
                    self.head(target);
                    self.remove(object);
                }
                Edit::Clone { .. } => self.clone_of(object),
                Edit::OmapSet(entries) => {
                    entries.iter().for_each(|(key, value)| self.omap_set(key.len(), value.len()))
                }
                Edit::OmapRemove(keys) => keys.iter().for_each(|key| self.omap_remove(key.len())),
                Edit::OmapClear => self.omap_clear(),
                Edit::OmapRemoveRange { .. } => return None,
                Edit::Touch | Edit::SetXattrs(_) | Edit::RemoveXattr(_) | Edit::OmapSetHeader(_) => {}
            }
            match edit {
                Edit::Remove | Edit::Rename { .. } | Edit::Clone { .. } => is_head_counted = false,
                Edit::Dedupe { .. } | Edit::OmapRemove(_) => {}
                _ if std::mem::replace(&mut is_head_counted, true) => {}
                _ => self.head(object),
            }
        }
        Some(())
    }
}
