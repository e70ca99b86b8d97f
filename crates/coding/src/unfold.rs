//! Brings the coded sectors of a version back to its replicas.

use crate::blocks::{BLOCK, BlockSet, Blocks};
use crate::reader::Reader;
use crate::task::{Context, Conversion, Result, Stored};

/// Unfolds a version. Its blocks are shared with the next `older` one where their bytes are equal, or else snapshots
/// would take many times the space that they took before they were folded.
pub(crate) async fn unfold(cx: &Context, version: &Stored, older: Option<&Stored>) -> Result<()> {
    let Some(coded) = &version.coded else { return Ok(()) };
    if coded.blocks().is_empty() {
        return cx.commit(version, Conversion::Unfold { blocks: Blocks::new(), like: None }).await;
    }
    // A mixed block takes up to four writes.
    let step =
        if coded.mixed.is_empty() { cx.setting.step_blocks } else { cx.setting.step_blocks.div_ceil(8) };
    for part in coded.blocks().parts(step) {
        let mut blocks = Reader::new(cx, &version.object, coded)?.content(coded, &part).await?;
        blocks.retain(|block, _| part.contains(*block));
        let mut like = None;
        if let Some(older) = older {
            let in_both = BlockSet::touching(&[(0, older.size.min(version.size) / BLOCK * BLOCK)]);
            let stored =
                older.replicated | older.coded.as_ref().map_or(BlockSet::EMPTY, |coded| coded.blocks());
            let theirs = cx.read_replica(&older.object, &(part & in_both & stored)).await.unwrap_or_default();
            let equal: BlockSet = theirs
                .iter()
                .filter(|(block, data)| blocks[*block] == **data)
                .map(|(block, _)| *block)
                .collect();
            like = (!equal.is_empty()).then(|| (older.object.snap, equal.into()));
        }
        cx.commit(version, Conversion::Unfold { blocks, like }).await?;
    }
    Ok(())
}
