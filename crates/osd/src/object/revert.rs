//! The change that makes an unfound object from an older version. What has changed since becomes lost.

use super::change::Builder;
use super::execute::coarsen;
use super::state::{
    GAPS_XATTR, INFO_XATTR, LOST_RANGES_MAX, LOST_XATTR, ObjectState, SNAPS_XATTR, encode_gaps, encode_lost,
    encode_snaps,
};
use super::{Stamp, check};
use cairn_coding::SECTOR;
use cairn_pg::{Blob, DirtyRange, Origin, Reversion, Version};
use cairn_types::{PgId, SnapId, SnapRanges, subtract, union};
use cairn_wire::ErrorCode;
use cairn_wire::op::OBJECT_LEN_MAX;
use cairn_wire::rbd::gaps::Parts;
use cairn_wire::rbd::object_map::MAP_PREFIX;
use std::sync::Arc;

const DATA_PREFIX: &str = "rbd_data.";
const ID_PREFIX: &str = "rbd_id.";
/// More snapshots than fit into the attributes of a clone.
const SNAPS_MAX: usize = cairn_store::limits::XATTRS_BYTES_MAX;

/// What a revert needs to know besides its base.
pub(crate) struct Circumstances<'a> {
    pub pg: PgId,
    pub stamp: Stamp,
    /// See [`cairn_wire::op::Revert::len`].
    pub len: Option<u64>,
    pub removed: &'a SnapRanges,
}

/// Returns the change and the number of lost bytes, or `None` if the object is to be deleted. `state` is that of the
/// base. RANGE if the object's size is unknown, and MSGSIZE if it cannot be stored.
pub(crate) fn revert(
    reversion: &Reversion,
    mut state: ObjectState,
    around: &Circumstances<'_>,
) -> Result<Option<(Blob, u64)>, ErrorCode> {
    let Reversion { object, base, missed, least_len, .. } = reversion;
    let missed = missed.as_ref().filter(|missed| state.exists || missed.origin == Origin::Nothing);
    let (size, dirty, snap_seq) = match missed {
        Some(missed) => (
            state.size.saturating_add_signed(missed.len_change),
            &missed.dirty[..],
            state.info.snap_seq.max(missed.snap_seq),
        ),
        // Behind its end, the object would read as zeros.
        None => {
            (around.len.ok_or(ErrorCode::RANGE)?.max(state.size).max(*least_len), &[DirtyRange::ALL][..], 0)
        }
    };
    let size = size.min(OBJECT_LEN_MAX);
    // A gap with a changed byte may have been filled.
    let gaps = state.gaps();
    let touched = |range: &DirtyRange| gaps.touching(range.begin.into()..range.end.into());
    let filled = dirty.iter().map(touched).fold(Parts::default(), |all, parts| all | parts);
    let changed = union(&sectors(dirty), &filled.ranges());
    let mut lost = subtract(&union(state.lost(), &changed), &[(size, u64::MAX - size)]);
    // Clients do without a map, but would trust an outdated one. The directory has the ids too.
    let is_derived =
        object.name.starts_with(MAP_PREFIX) || object.name.starts_with(ID_PREFIX) && !lost.is_empty();
    // An empty data object hides the parent of its image.
    let is_empty = !state.exists && size == 0 && !object.name.starts_with(DATA_PREFIX);
    if is_derived || is_empty {
        return Ok(None);
    }

    let mut change = Builder::new();
    match base.as_ref().filter(|_| state.exists) {
        Some(base) if base == object => {}
        Some(clone) => {
            change.roll_back(clone.snap, state.size);
            state.snaps = None;
        }
        None => change.remove(true),
    }
    change.touch();
    if size != state.size {
        change.truncate(size);
    }
    // Too low a number only makes the object visible in snapshots from before it existed.
    state.info.snap_seq = if snap_seq < object.snap.0 { snap_seq } else { 0 };
    if object.snap != SnapId::HEAD && state.snaps.is_none() {
        let snaps = possible_snaps(object.snap, state.info.snap_seq, around.removed);
        change.set_xattr("", SNAPS_XATTR, &encode_snaps(&snaps));
        state.snaps = Some(Arc::new(snaps));
    }
    if !state.has_room_for_lost(lost.len()) {
        coarsen(&mut lost, LOST_RANGES_MAX);
    }
    if !state.has_room_for_snaps() {
        return Err(ErrorCode::MSGSIZE);
    }
    if lost.is_empty() {
        change.remove_xattr("", LOST_XATTR);
    } else {
        change.set_xattr("", LOST_XATTR, &encode_lost(&lost));
    }
    // Joined ranges may cover further gaps, which still show the right data.
    if !filled.is_empty() {
        change.set_xattr("", GAPS_XATTR, &encode_gaps(gaps - filled));
    }
    if let Some(coded) = state.coded.as_mut().map(Arc::make_mut) {
        lost.iter().for_each(|(offset, len)| coded.clear(*offset..offset + len));
        coded.clear(size.next_multiple_of(SECTOR)..u64::MAX);
    }
    // The shards of an outdated version may be gone.
    state.coded.take_if(|coded| coded.blocks().is_empty());
    state.info.user_version = around.stamp.user_version.max(state.info.user_version.saturating_add(1));
    state.info.mtime = around.stamp.now;
    change.set_xattr("", INFO_XATTR, &state.info.encode_with(state.coded()));
    let change = change.finish(false, None);
    check(&change, around.pg, &[(object.clone(), Some(Version::ZERO))], around.stamp.record_bytes_max)
        .map_err(|_| ErrorCode::MSGSIZE)?;
    Ok(Some((change, lost.iter().map(|(_, len)| len).sum())))
}

/// The sectors that some ranges touch, as (offset, length).
fn sectors(ranges: &[DirtyRange]) -> Vec<(u64, u64)> {
    let whole = |range: &DirtyRange| {
        let begin = u64::from(range.begin) / SECTOR * SECTOR;
        (begin, u64::from(range.end).next_multiple_of(SECTOR) - begin)
    };
    ranges.iter().filter(|range| range.begin < range.end).map(whole).collect()
}

/// The snapshots that a clone may preserve, newest first. Only its writer knew which of the pool's are of this object.
fn possible_snaps(clone: SnapId, snap_seq: u64, removed: &SnapRanges) -> Vec<SnapId> {
    let older = (snap_seq + 1..clone.0).rev().map(SnapId).filter(|snap| !removed.contains(*snap));
    std::iter::once(clone).chain(older).take(SNAPS_MAX).collect()
}
