//! The changes that move sectors between replicas and shards. They keep all that a client can see, and make no clone.

use super::change::Builder;
use super::state::{INFO_XATTR, LOST_XATTR, ObjectState, encode_lost};
use cairn_coding::{BLOCK, BlockSet, Blocks, Coded, SECTOR};
use cairn_pg::Blob;
use cairn_types::{SnapId, union};
use cairn_wire::Segment;
use std::sync::Arc;

fn finish(mut change: Builder, state: &mut ObjectState, coded: Option<Coded>) -> Blob {
    state.coded = coded.map(Arc::new);
    change.set_xattr("", INFO_XATTR, &state.info.encode_with(state.coded()));
    change.finish(false, None)
}

/// Makes a version name a new generation, and frees the `replicated` blocks that it encodes, unless they were
/// `rewritten`. It takes at most `steps_max` steps, and leaves the rest to the next fold.
pub fn fold(
    state: &mut ObjectState,
    mut coded: Coded,
    [replicated, rewritten]: [&BlockSet; 2],
    steps_max: usize,
) -> Blob {
    // A step includes the holes between its blocks, of which an object may have thousands.
    let wanted = *replicated - *rewritten;
    let span: BlockSet = wanted
        .iter()
        .next()
        .zip(wanted.iter().last())
        .into_iter()
        .flat_map(|(first, last)| first..=last)
        .collect();
    let steps: Vec<_> = (span - *rewritten).ranges().take(steps_max).collect();
    coded.take_over(state.coded(), &(wanted & BlockSet::touching(&steps)));
    coded.clear(state.size.next_multiple_of(SECTOR)..u64::MAX);
    let mut change = Builder::new();
    steps.iter().for_each(|(offset, len)| change.zero(*offset, *len));
    // Only a whole block is freed, which extends an object that ends in it.
    if steps.last().is_some_and(|(offset, len)| offset + len > state.size) {
        change.truncate(state.size);
    }
    finish(change, state, Some(coded))
}

/// Stands in for the change of a write whose blocks are in a new generation. `state` is that after the write.
pub fn written_to_shards(state: &mut ObjectState, mut coded: Coded, (offset, len): (u64, u64)) -> Blob {
    coded.take_over(state.coded(), &BlockSet::touching(&[(offset, len)]));
    let mut change = Builder::new();
    change.touch();
    change.zero(offset, len);
    change.truncate(state.size);
    finish(change, state, Some(coded))
}

/// Gives the replicas those sectors of some blocks that are coded, and marks those of the `lost` ones. `like` is a
/// clone with its equal blocks. Returns `None` if an object cannot have so many lost ranges.
pub fn unfold(
    state: &mut ObjectState,
    (blocks, lost): (&Blocks, &BlockSet),
    (like, equal): (SnapId, &BlockSet),
) -> Option<Blob> {
    let (mut coded, mut change) = (state.coded().cloned().unwrap_or_default(), Builder::new());
    let gone: Vec<_> =
        lost.ranges().flat_map(|(start, len)| coded.ranges(start..state.size.min(start + len))).collect();
    if !gone.is_empty() {
        let ranges =
            Some(union(state.lost(), &gone)).filter(|ranges| state.has_room_for_lost(ranges.len()))?;
        change.set_xattr("", LOST_XATTR, &encode_lost(&ranges));
        state.lost = Some(Arc::new(ranges));
    }
    let all: BlockSet = blocks.keys().copied().collect();
    let shared = (*equal & coded.blocks()) - coded.mixed();
    shared.ranges().for_each(|(offset, len)| change.share(like, offset, len));
    let written = all - shared;
    for ((start, len), run) in written.ranges().zip(written.pack(blocks).segments()) {
        for (offset, len) in coded.ranges(start..state.size.min(start + len)) {
            let data = run.data().slice((offset - start) as usize..(offset - start + len) as usize);
            change.write(offset, Segment::new(offset, data).expect("a range is not empty"));
        }
    }
    (all | shared | *lost)
        .iter()
        .for_each(|block| coded.clear(block as u64 * BLOCK..(block as u64 + 1) * BLOCK));
    coded.whole_at = 0;
    Some(finish(change, state, Some(coded).filter(|coded| !coded.blocks().is_empty())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::Config;
    use cairn_types::{PgId, PoolId};

    #[test]
    fn the_fold_of_every_other_block_fits_a_record() {
        let mut state = ObjectState { exists: true, size: 8 << 20, ..ObjectState::absent() };
        let (replicated, rewritten) = ((0..2_048).step_by(2).collect(), (9..11).collect());
        let change = fold(&mut state, Coded::default(), [&replicated, &rewritten], 256);
        assert_eq!(state.coded().unwrap().blocks(), replicated - rewritten);
        let object = (cairn_coding::shelf::start_of(PoolId(1), 0).head(), Some(state.version));
        assert_eq!(
            crate::object::check(
                &change,
                PgId { pool: PoolId(1), seed: 0 },
                &[object],
                Config::default().record_bytes_max
            ),
            Ok(())
        );
    }
}
