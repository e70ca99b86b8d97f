//! The changes that move sectors between replicas and shards. They keep all that a client can see, and make no clone.

use super::change::Builder;
use super::state::{INFO_XATTR, ObjectState};
use cairn_coding::{BLOCK, BlockSet, Blocks, Coded, SECTOR};
use cairn_pg::Blob;
use cairn_types::SnapId;
use cairn_wire::Segment;
use std::sync::Arc;

fn finish(mut change: Builder, state: &mut ObjectState, coded: Option<Coded>) -> Blob {
    state.coded = coded.map(Arc::new);
    change.set_xattr("", INFO_XATTR, &state.info.encode_with(state.coded()));
    change.finish(false, None)
}

/// Makes a version name a new generation, and frees the blocks that this has `taken` in the replicas.
pub fn fold(state: &mut ObjectState, mut coded: Coded, taken: &BlockSet) -> Blob {
    coded.take_over(state.coded(), taken);
    coded.clear(state.size.next_multiple_of(SECTOR)..u64::MAX);
    let mut change = Builder::new();
    taken.ranges().for_each(|(offset, len)| change.zero(offset, len));
    // Only a whole block is freed, which extends an object that ends in it.
    if taken.ranges().any(|(offset, len)| offset + len > state.size) {
        change.truncate(state.size);
    }
    finish(change, state, Some(coded))
}

/// Gives the replicas those sectors of some blocks that are coded. `like` is a clone with its equal blocks.
pub fn unfold(state: &mut ObjectState, blocks: &Blocks, (like, equal): (SnapId, &BlockSet)) -> Blob {
    let (mut coded, mut change) = (state.coded().cloned().unwrap_or_default(), Builder::new());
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
    all.iter().for_each(|block| coded.clear(block as u64 * BLOCK..(block as u64 + 1) * BLOCK));
    coded.whole_at = 0;
    finish(change, state, Some(coded).filter(|coded| !coded.blocks().is_empty()))
}
