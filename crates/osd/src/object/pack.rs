//! Pieces of an object that is sent to another copy (`docs/internals/format/objects.md`).
//!
//! A piece is limited by what its receiver stores in one transaction, and has at most [`PIECE_DATA_LEN`] of
//! data. Most objects are one piece. Otherwise the receiver collects the pieces in an object of its own until
//! the last one has come.

use super::OWN_POOL;
use super::bases::{keep, share};
use super::change::{BadChange, bounded, in_object, whole_block_sums};
use super::state::{LOST_XATTR, SNAPS_XATTR, VERSION_XATTR, decode_lost, encode_version};
use bytes::Bytes;
use cairn_pg::{Blob, Piece, Progress, Version};
use cairn_store::limits::{BLOCK_BYTES, DIRECT_BYTES_MIN};
use cairn_store::{Edit, Edits, Op, ReadData, Stat, Transaction};
use cairn_types::{ObjectId, ObjectKey, PgId, SnapId};
use cairn_wire::ceph::{Reader, Writer};
use cairn_wire::op::{OMAP_KEY_LEN_MAX, OMAP_VALUE_LEN_MAX};
use cairn_wire::{BLOCK_LEN, Segment};

const FORMAT: u8 = 3;
/// Kind of a piece that is not the first, of an object that has lost parts.
const LATER_WITH_LOST: u8 = 2;

/// Limit of the data in a piece, bytes: the size of an image's object. However fragmented, a piece has no
/// more extents than a frame has segments.
pub const PIECE_DATA_LEN: u64 = 4 << 20;

/// Record bytes for an extent besides its data and checksums, or for an omap entry besides key and value.
const ENTRY_BYTES: usize = 96;

/// Record bytes for a block besides its data: its checksum, and half of a range that is shared with a clone,
/// since every other block may begin one.
const NOTE_BYTES: usize = 4 + 32;

/// The data that was read does not match the store's list of extents.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the object changed while it was read: its extent at {offset} has {found} bytes, not {expected}")]
pub struct Changed {
    /// Offset of the extent, bytes.
    pub offset: u64,
    /// Length in the list of extents, bytes.
    pub expected: u64,
    /// Length that was read, bytes.
    pub found: usize,
}

/// Chooses the contents of a piece by the remaining size of the record in which its receiver stores it.
#[derive(Clone, Copy, Debug)]
pub struct PieceLimit {
    bytes: usize,
    is_empty: bool,
}

impl PieceLimit {
    /// Creates the budget for a piece that begins at `from`.
    pub fn new(stat: &Stat, from: &Progress, step_bytes: usize) -> PieceLimit {
        let xattrs = stat.xattrs.iter().map(|(name, value)| name.len() + value.len());
        let head = xattrs.sum::<usize>() + stat.omap_header.len();
        let head =
            if *from == Progress::START { head } else { stat.xattrs.get(LOST_XATTR).map_or(0, Bytes::len) };
        PieceLimit { bytes: step_bytes.saturating_sub(head), is_empty: true }
    }

    /// Takes `bytes` from the budget if they fit. The first part always does.
    fn takes(&mut self, bytes: usize) -> bool {
        if bytes > self.bytes && !self.is_empty {
            return false;
        }
        (self.bytes, self.is_empty) = (self.bytes.saturating_sub(bytes), false);
        true
    }

    /// First extents that fit, the last one perhaps shortened, and the offset at which the rest begins.
    pub fn extents(&mut self, extents: &[(u64, u64)]) -> (Vec<(u64, u64)>, Option<u64>) {
        let mut chosen = Vec::new();
        let mut data_left = PIECE_DATA_LEN;
        for &(offset, len) in extents {
            // Long extents are written outside the record.
            let fits = len.min(data_left);
            let blocks = fits.div_ceil(BLOCK_BYTES) as usize;
            let is_long = fits >= (DIRECT_BYTES_MIN + BLOCK_LEN) as u64;
            let in_record = if is_long { BLOCK_LEN } else { blocks * BLOCK_LEN };
            let taken = if fits > 0 && self.takes(ENTRY_BYTES + blocks * NOTE_BYTES + in_record) {
                fits
            } else {
                // As many whole blocks as fit.
                let left = self.bytes.saturating_sub(ENTRY_BYTES) / (BLOCK_LEN + NOTE_BYTES);
                let taken = (left as u64 * BLOCK_BYTES).min(fits / BLOCK_BYTES * BLOCK_BYTES);
                self.bytes = 0;
                taken
            };
            if taken > 0 {
                chosen.push((offset, taken));
                data_left -= taken;
            }
            if taken < len {
                return (chosen, Some(offset + taken));
            }
        }
        (chosen, None)
    }

    /// Takes the ranges of a delta's bases from the budget.
    pub fn take_ranges(&mut self, count: usize) {
        self.bytes = self.bytes.saturating_sub(count * ENTRY_BYTES);
    }

    /// Takes an omap entry from the budget if it fits.
    pub fn takes_entry(&mut self, key: &Bytes, value: &Bytes) -> bool {
        self.takes(ENTRY_BYTES + key.len() + value.len())
    }
}

/// Part of a piece that an older clone of its object shares. Its receiver shares it, too, if it has that clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shared {
    /// Number of the clone; 0 if nothing is shared.
    pub clone: SnapId,
    /// Ranges of whole blocks as (offset, length), ascending, each within an extent.
    pub ranges: Vec<(u64, u64)>,
}

impl Default for Shared {
    fn default() -> Shared {
        Shared { clone: SnapId(0), ranges: Vec::new() }
    }
}

/// Packs a piece that begins at `from`. `reads` has the data of each extent. Ranges without stored data stay
/// so in the copy.
///
/// # Errors
/// [`Changed`] if `reads` does not match `extents`.
pub fn pack(
    stat: &Stat,
    from: &Progress,
    extents: &[(u64, u64)],
    reads: &[ReadData],
    omap: &[(Bytes, Bytes)],
    shared: &Shared,
) -> Result<Blob, Changed> {
    let mut meta = Writer::with_capacity(256);
    let is_first = *from == Progress::START;
    // The first piece may have come from a copy that does not know of the loss.
    let lost = stat.xattrs.get(LOST_XATTR).filter(|_| !is_first);
    meta.u8(FORMAT).u8(if lost.is_some() { LATER_WITH_LOST } else { is_first.into() }).u64(stat.size);
    if let Some(lost) = lost {
        meta.bytes(lost);
    }
    if is_first {
        // The receiver records the version that comes with the piece.
        let xattrs = stat.xattrs.iter().filter(|(name, _)| *name != VERSION_XATTR);
        meta.u32(xattrs.clone().count() as u32);
        for (name, value) in xattrs {
            meta.string(name).bytes(value);
        }
        meta.bytes(&stat.omap_header);
    }
    meta.u32(omap.len() as u32);
    for (key, value) in omap {
        meta.bytes(key).bytes(value);
    }
    meta.u32(extents.len() as u32);
    let mut segments = Vec::with_capacity(extents.len());
    for (index, &(offset, len)) in extents.iter().enumerate() {
        meta.u64(offset).u32(len as u32);
        let found = reads.get(index).map_or(0, |read| read.data.len());
        let segment = reads.get(index).filter(|_| found as u64 == len).and_then(|read| segment(offset, read));
        segments.push(segment.ok_or(Changed { offset, expected: len, found })?);
    }
    meta.u64(shared.clone.0).u32(shared.ranges.len() as u32);
    for (offset, len) in &shared.ranges {
        meta.u64(*offset).u32(*len as u32);
    }
    Ok(Blob { meta: meta.finish(), data: segments.into_iter().collect() })
}

/// Data of an extent with the store's checksums. They are computed anew if the extent does not consist of
/// whole blocks.
fn segment(offset: u64, read: &ReadData) -> Option<Segment> {
    let data = read.data.clone();
    let is_whole = data.len().is_multiple_of(BLOCK_LEN) && offset.is_multiple_of(BLOCK_LEN as u64);
    if !is_whole || read.checksums.len() != data.len() / BLOCK_LEN {
        return Segment::new(offset, data).ok();
    }
    let sums = read.checksums.iter().flat_map(|sum| sum.to_le_bytes()).collect::<Vec<u8>>();
    Segment::with_sums(0, data, sums.into()).ok()
}

/// Name of the object that collects the pieces. Its pool id differs from those of clients' objects.
pub fn partial_object(object: &ObjectId) -> ObjectKey {
    ObjectKey::new(ObjectId { pool: OWN_POOL, ..object.clone() })
}

/// Appends the store operations that store a piece. The last piece completes the object and replaces any
/// earlier one.
///
/// # Errors
/// [`BadChange`]. `out` is then unchanged.
pub fn unpack(
    piece: &Piece,
    pg: PgId,
    object: &ObjectKey,
    version: Version,
    out: &mut Transaction,
) -> Result<(), BadChange> {
    let before = out.ops.len();
    let result = unpack_into(piece, pg, object, version, &mut out.ops);
    if result.is_err() {
        out.ops.truncate(before);
    }
    result
}

/// An object is created first, since a store rejects the removal of one that does not exist.
const REMOVAL: [Edit; 2] = [Edit::Touch, Edit::Remove];

/// Removes an object, if it exists.
pub fn remove(pg: PgId, object: ObjectKey, out: &mut Vec<Op>) {
    out.push(Op::Object(pg, object, REMOVAL.into()));
}

/// Replaces an object by a clone that preserves it.
pub fn restore(pg: PgId, object: &ObjectKey, clone: &ObjectKey, version: Version, out: &mut Vec<Op>) {
    remove(pg, object.clone(), out);
    // A store rejects the renaming of what does not exist, and stops.
    out.push(Op::edit(pg, clone.clone(), Edit::Touch));
    out.push(Op::edit(pg, clone.clone(), Edit::Rename { target_pg: pg, target: object.clone() }));
    let version = (VERSION_XATTR.to_owned(), encode_version(version));
    let edits = [Edit::RemoveXattr(SNAPS_XATTR.to_owned()), Edit::SetXattrs(vec![version])];
    out.push(Op::Object(pg, object.clone(), edits.into()));
}

fn unpack_into(
    piece: &Piece,
    pg: PgId,
    object: &ObjectKey,
    version: Version,
    out: &mut Vec<Op>,
) -> Result<(), BadChange> {
    let (is_first, is_last) = (piece.is_first(), piece.next.is_none());
    let is_whole = is_first && is_last;
    let target = if is_whole { object.clone() } else { partial_object(object) };
    let mut edits = Edits::new();
    let all = &piece.data.meta;
    let mut from = Reader::new(all);
    let format = from.u8()?;
    if format != FORMAT {
        return Err(BadChange::Format { found: format });
    }
    let kind = from.u8()?;
    if kind != u8::from(is_first) && (is_first || kind != LATER_WITH_LOST) {
        return Err(BadChange::Malformed);
    }
    let size = from.u64()?;
    in_object(size, 0)?;
    if kind == LATER_WITH_LOST {
        let lost = bounded(&mut from, all, cairn_store::limits::XATTRS_BYTES_MAX)?;
        decode_lost(&lost)?;
        edits.push(Edit::SetXattrs(vec![(LOST_XATTR.to_owned(), lost)]));
    }
    // A patch that is one piece changes the head in place, at the cost of the writes that it replaces.
    let in_place = match &piece.bases[..] {
        [base] if is_whole && base.clone == object.snap => Some(base),
        _ => None,
    };
    if in_place.is_some() {
        // The last block is sent if it is not full. Without the old one, the store reads nothing to write it.
        let cut = Edit::Truncate { size: size / BLOCK_BYTES * BLOCK_BYTES };
        edits.extend([Edit::Touch, cut, Edit::OmapClear, Edit::RemoveXattr(LOST_XATTR.to_owned())]);
    } else if is_whole {
        edits.extend(REMOVAL);
    }
    if is_first {
        let mut xattrs = Vec::new();
        for _ in 0..from.count(8)? {
            let name = from.string()?;
            if name.is_empty()
                || name.len() > cairn_store::limits::XATTR_NAME_BYTES_MAX
                || name == VERSION_XATTR
            {
                return Err(BadChange::Malformed);
            }
            xattrs.push((name.to_owned(), bounded(&mut from, all, cairn_store::limits::XATTRS_BYTES_MAX)?));
        }
        xattrs.push((VERSION_XATTR.to_owned(), encode_version(version)));
        edits.push(Edit::SetXattrs(xattrs));
        edits.push(Edit::Truncate { size });
        let header = bounded(&mut from, all, OMAP_VALUE_LEN_MAX)?;
        if !header.is_empty() {
            edits.push(Edit::OmapSetHeader(header));
        }
    }
    let count = from.count(8)?;
    let mut entries = Vec::with_capacity(count);
    for _ in 0..count {
        let key = bounded(&mut from, all, OMAP_KEY_LEN_MAX)?;
        entries.push((key, bounded(&mut from, all, OMAP_VALUE_LEN_MAX)?));
    }
    if !entries.is_empty() {
        edits.push(Edit::OmapSet(entries));
    }
    let mut segments = piece.data.data.segments().iter();
    let (mut extents, mut writes, mut end_before) = (Vec::new(), Vec::new(), 0);
    for _ in 0..from.count(12)? {
        let (offset, len) = (from.u64()?, from.u32()?);
        let end = offset.checked_add(len.into()).filter(|end| *end <= size).ok_or(BadChange::Malformed)?;
        if offset < end_before || len == 0 {
            return Err(BadChange::Malformed);
        }
        end_before = end;
        let segment = segments.next().filter(|segment| segment.data().len() == len as usize);
        let segment = segment.ok_or(BadChange::Data { expected: len.into() })?;
        let (data, checksums) = (segment.data().clone(), whole_block_sums(offset, segment));
        extents.push((offset, len.into()));
        writes.push(Edit::Write { offset, data, checksums });
    }
    edits.extend(match in_place {
        Some(base) => keep(base, object, size, &extents)?,
        None => share(&piece.bases, object, size, &extents)?,
    });
    edits.extend(writes);
    let clone = SnapId(from.u64()?);
    let count = from.count(12)?;
    let (mut ranges, mut end_before) = (Vec::with_capacity(count), 0);
    for _ in 0..count {
        let (offset, len) = (from.u64()?, u64::from(from.u32()?));
        if offset < end_before || offset.checked_add(len).is_none_or(|end| end > size) {
            return Err(BadChange::Malformed);
        }
        end_before = offset + len;
        ranges.push((offset, len));
    }
    from.end()?;
    if !ranges.is_empty() {
        let like = ObjectKey::new(ObjectId { snap: clone, ..ObjectId::clone(object) });
        edits.push(Edit::Dedupe { like, ranges });
    }
    if segments.next().is_some() {
        return Err(BadChange::Data { expected: 0 });
    }
    out.push(Op::Object(pg, target.clone(), edits));
    if is_last && !is_whole {
        remove(pg, object.clone(), out);
        out.push(Op::edit(pg, target, Edit::Rename { target_pg: pg, target: object.clone() }));
    }
    Ok(())
}
