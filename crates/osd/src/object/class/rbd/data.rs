//! Methods on the data objects of an image.

use super::{Answer, Bytes, Call, ErrorCode, FBIG, fail, nothing, segment};
use cairn_types::SnapId;
use cairn_wire::ceph::Reader;
use cairn_wire::op::OBJECT_LEN_MAX;
use cairn_wire::{BLOCK_LEN, SEGMENTS_MAX};

/// Most extents that are written one by one. The other segments of a change are left to the writes that follow.
const EXTENTS_MAX: usize = SEGMENTS_MAX / 2;

/// Creates an object of a clone with its parent's data, unless it exists.
pub fn copyup(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    if !call.work.state.exists {
        let data = (!input.is_empty()).then(|| segment(0, input.clone())).transpose()?;
        call.work.write_full(data)?;
    }
    nothing()
}

/// As [`copyup`], with a list of extents before the data.
pub fn sparse_copyup(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let count = from.count(16)?;
    let (mut extents, mut data) = (Reader::new(from.take(16 * count)?), Reader::new(from.bytes()?));
    if call.work.state.exists {
        return nothing();
    }
    call.work.effort.entries(count)?;
    call.work.touch();
    let mut joined = Vec::new();
    for _ in 0..count {
        let (offset, len) = (extents.u64()?, extents.u64()?);
        if offset.saturating_add(len) > OBJECT_LEN_MAX {
            return fail(FBIG);
        }
        let part = data.take(len as usize)?;
        if count > EXTENTS_MAX {
            joined.resize(joined.len().max((offset + len) as usize), 0);
            joined[offset as usize..][..part.len()].copy_from_slice(part);
        } else if len > 0 {
            call.work.write(offset, segment(offset, input.slice_ref(part))?)?;
        }
    }
    if !joined.is_empty() {
        call.work.write(0, segment(0, joined.into())?)?;
    }
    nothing()
}

/// Frees the parts of a given length that are all zeros.
pub fn sparsify(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (part_len, may_remove) = (from.u64()?, from.u8()? != 0);
    // The store frees nothing smaller than a block.
    let part_len = part_len.clamp(BLOCK_LEN as u64, OBJECT_LEN_MAX);
    call.work.need()?;
    let size = call.work.state.size;
    let (stored, data) = (call.work.extents(0, size), call.work.read(0, size));
    let (stored, data) = (stored?, data?);
    let (mut holes, mut end) = (Vec::new(), 0);
    for (n, part) in data.chunks(part_len as usize).enumerate() {
        if part.iter().fold(0, |any, byte| any | byte) != 0 {
            let start = n as u64 * part_len;
            holes.extend((end < start).then_some(end..start));
            end = start + part.len() as u64;
        }
    }
    // Only the operation `Delete` can end watches.
    if end == 0 && may_remove && call.work.state.watchers().is_empty() {
        call.work.remove();
        return nothing();
    }
    for hole in holes {
        // A change without effect would still make a clone for the snapshots.
        let next = stored.partition_point(|(offset, len)| offset + len <= hole.start);
        if stored.get(next).is_some_and(|(offset, _)| *offset < hole.end) {
            call.work.zero(hole.start, hole.end - hole.start)?;
        }
    }
    if end < size {
        call.work.truncate(end)?;
    }
    nothing()
}

/// ERANGE unless the object was (1) or was not (0) written since a snapshot. A migration so copies each version once.
pub fn assert_snapc_seq(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    let mut from = Reader::new(input);
    let (seq, wanted) = (from.u64()?, from.u8()?);
    if wanted > 1 {
        return fail(ErrorCode::OPNOTSUPP);
    }
    let was_written = if call.work.state.exists {
        call.work.state.info.snap_seq >= seq
    } else {
        // Only its clones remember a deleted object.
        seq < SnapId::HEAD.0 && call.work.version(SnapId(seq.max(1)))?.at != SnapId::HEAD
    };
    if was_written == (wanted == 1) { nothing() } else { fail(ErrorCode::RANGE) }
}
