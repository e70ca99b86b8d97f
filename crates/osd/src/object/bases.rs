//! Edits that give an object the blocks of the bases of a delta (`docs/internals/format/objects.md`).

use super::change::BadChange;
use cairn_pg::Base;
use cairn_store::Edit;
use cairn_store::limits::BLOCK_BYTES;
use cairn_types::{ObjectId, SnapId, subtract};

/// Limit of bases in one piece. A version has several only after a rollback.
pub const BASES_MAX: usize = 8;

/// Whole blocks of a range (offset, length), if it has any.
pub(crate) fn whole_blocks((offset, len): (u64, u64)) -> Option<(u64, u64)> {
    let (begin, end) = (offset.next_multiple_of(BLOCK_BYTES), (offset + len) / BLOCK_BYTES * BLOCK_BYTES);
    (begin < end).then(|| (begin, end - begin))
}

/// Extends ranges over the `fillers` that adjoin them. No two of all these may overlap.
pub(crate) fn extend_over(
    ranges: &[(u64, u64)],
    fillers: impl IntoIterator<Item = (u64, u64)>,
) -> Vec<(u64, u64)> {
    let mut all: Vec<_> = ranges.iter().map(|range| (*range, true)).collect();
    all.extend(fillers.into_iter().map(|range| (range, false)));
    all.sort_unstable();
    let runs = all.chunk_by(|((offset, len), _), ((next, _), _)| offset + len == *next);
    let runs = runs.filter(|run| run.iter().any(|(_, is_range)| *is_range));
    runs.map(|run| (run[0].0.0, run.iter().map(|((_, len), _)| len).sum())).collect()
}

/// Edits that come before the writes of the piece's `extents`. They share whole blocks, so the store reads nothing.
pub(super) fn share(
    bases: &[Base],
    object: &ObjectId,
    size: u64,
    extents: &[(u64, u64)],
) -> Result<Vec<Edit>, BadChange> {
    let Some((first, others)) = bases.split_first() else { return Ok(Vec::new()) };
    check(bases, object, size, extents)?;
    // The store shares one long range with less metadata than many short ones. So the first base also gives the blocks
    // that are replaced afterwards, as it did at the source.
    let written = extents.iter().copied().filter_map(whole_blocks);
    let long = extend_over(&first.ranges, written.chain(others.iter().flat_map(|base| base.ranges.clone())));
    let mut edits = Vec::new();
    for (base, ranges) in [(first, &long)].into_iter().chain(others.iter().map(|base| (base, &base.ranges))) {
        let source = base.of(object);
        edits.extend(ranges.iter().map(|&(offset, len)| Edit::CloneRange {
            source: source.clone(),
            source_offset: offset,
            len,
            target_offset: offset,
        }));
    }
    Ok(edits)
}

/// Edits that come before the writes of the piece's `extents` if the object is its own base. They clear all else.
pub(super) fn keep(
    base: &Base,
    object: &ObjectId,
    size: u64,
    extents: &[(u64, u64)],
) -> Result<Vec<Edit>, BadChange> {
    check(std::slice::from_ref(base), object, size, extents)?;
    let written: Vec<_> = extents.iter().copied().filter_map(whole_blocks).collect();
    let holes = subtract(&subtract(&[(0, size / BLOCK_BYTES * BLOCK_BYTES)], &base.ranges), &written);
    Ok(holes.into_iter().map(|(offset, len)| Edit::Zero { offset, len }).collect())
}

/// Checks that each block of the object has at most one origin, which also limits the number of ranges.
fn check(bases: &[Base], object: &ObjectId, size: u64, extents: &[(u64, u64)]) -> Result<(), BadChange> {
    let is_blocks = |&(offset, len): &(u64, u64)| {
        offset.checked_add(len).is_some_and(|end| end <= size)
            && whole_blocks((offset, len)) == Some((offset, len))
    };
    let is_valid = |Base { clone, ranges, .. }: &Base| {
        let is_patch = *clone == SnapId::HEAD && bases.len() == 1;
        (*clone < object.snap || is_patch)
            && !ranges.is_empty()
            && ranges.is_sorted()
            && ranges.iter().all(is_blocks)
    };
    if bases.len() > BASES_MAX || !bases.iter().all(is_valid) {
        return Err(BadChange::Malformed);
    }
    let mut all: Vec<&(u64, u64)> = bases.iter().flat_map(|base| &base.ranges).chain(extents).collect();
    all.sort_unstable();
    if all.is_sorted_by(|(offset, len), (next, _)| offset + len <= *next) {
        Ok(())
    } else {
        Err(BadChange::Malformed)
    }
}
