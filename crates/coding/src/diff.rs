//! Differences between versions that have coded sectors.

use crate::blocks::{BLOCK, BlockSet};
use crate::reader::Reader;
use crate::stripe::{chunk_range, widen};
use crate::task::{Context, Error, Result};
use crate::{Canary, Coded};
use cairn_types::{ObjectKey, subtract, union};

/// Pairs of offset and length, ascending and without overlap.
pub type Ranges = Vec<(u64, u64)>;

/// Blocks of which both versions have the same sectors coded, with the same content.
pub(crate) async fn same_blocks(
    cx: &Context,
    object: &ObjectKey,
    old: &Coded,
    new: &Coded,
) -> Result<BlockSet> {
    let alike: BlockSet =
        old.blocks().iter().filter(|block| old.sectors(*block) == new.sectors(*block)).collect();
    if old.code != new.code {
        return Ok(BlockSet::EMPTY);
    }
    if old.generation == new.generation || alike.is_empty() || Canary::DiffIgnoresShards.is_on() {
        return Ok(alike);
    }
    let changed = match Reader::new(cx, object, new)?.data_layout(Some(old.generation)).await {
        // Whoever copies the difference learns of the loss by reading it.
        Err(Error::Lost) => alike,
        layout => layout?.changed,
    };
    let (either, both) = (old.packed() | new.packed(), old.packed() & new.packed());
    Ok(alike - widen(&changed, &both) - (either - both).iter().flat_map(chunk_range).collect())
}

/// Corrects the difference between the replicas of two versions, which are given with their sizes, the older first.
/// `data` is what the newer one does not share, and `zeros` what only the older one has.
pub async fn correct_diff(
    cx: &Context,
    object: &ObjectKey,
    [(old, old_size), (new, new_size)]: [(Option<&Coded>, u64); 2],
    data: &mut Ranges,
    zeros: &mut Ranges,
) -> Result<()> {
    let mut same = match old.zip(new) {
        Some((old, new)) => same_blocks(cx, object, old, new).await?,
        None => BlockSet::EMPTY,
    };
    if old_size != new_size {
        same = same - [(old_size.min(new_size) / BLOCK) as usize].into_iter().collect();
    }
    same = same - BlockSet::touching(zeros);
    let [before, after] = [old, new].map(|coded| coded.map_or(BlockSet::EMPTY, Coded::blocks));
    // The replicated sectors of a mixed block may be shared, and so in neither list.
    let changed = (after | old.map_or(BlockSet::EMPTY, Coded::mixed)) - same;
    *data = union(data, &changed.ranges_in(0..new_size));
    *zeros = subtract(&union(zeros, &(before - same).ranges_in(0..old_size)), data);
    Ok(())
}
