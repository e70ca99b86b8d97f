//! Brings the coded sectors of a version back to its replicas.

use crate::Coded;
use crate::blocks::{BLOCK, BlockSet, Blocks};
use crate::diff::same_blocks;
use crate::reader::Reader;
use crate::shelf::{Answer, Reservation, Verb};
use crate::task::{Call, Context, Conversion, Error, Result, Stored};
use cairn_types::{ObjectKey, OsdId, ShardSet, SpaceStat};

/// What becomes of blocks that have too few intact shards.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Losses {
    /// They stay coded, since a read may fail only once.
    Fail,
    /// They become lost ranges of the replicas.
    Record,
}

/// Those of some blocks that are not lost.
async fn read(cx: &Context, version: &Stored, coded: &Coded, wanted: &BlockSet) -> Result<Blocks> {
    // An outdated replica whose PG was given up may name a retired code.
    let Ok(mut reader) = Reader::new(cx, &version.object, coded) else { return Ok(Blocks::new()) };
    let mut blocks = match reader.content(coded, wanted).await {
        Err(Error::Lost) => Blocks::new(),
        all => all?,
    };
    for single in (*wanted - blocks.keys().copied().collect()).parts(1) {
        match reader.content(coded, &single).await {
            Err(Error::Lost) => {}
            found => blocks.extend(found?),
        }
    }
    blocks.retain(|block, _| wanted.contains(*block));
    Ok(blocks)
}

/// Fails unless all replicas have room for the coded bytes of an object with these versions, which take `space`.
pub(crate) async fn reserve(
    cx: &Context,
    object: &ObjectKey,
    versions: &[Stored],
    space: SpaceStat,
) -> Result<()> {
    let is_used = |set: &&ShardSet| versions.iter().flat_map(|it| &it.coded).any(|it| it.code == set.code.id);
    let Some(set) =
        cx.setting.sets.iter().find(is_used).filter(|_| cx.setting.is_level_4 && space.coded_bytes > 0)
    else {
        return Ok(());
    };
    let ask = |osd: &OsdId| {
        let shards = set.osds().filter(|holder| holder == osd).count() as u64;
        let freed_bytes = shards * space.shard_bytes / set.holders.len() as u64;
        let wanted = Reservation { bytes: space.coded_bytes, freed_bytes, relieves: cx.setting.relieves };
        cx.ask(set, (0, *osd), object, Verb::Reserve(wanted))
    };
    for ticket in Vec::from_iter(cx.setting.replicas.iter().map(ask)) {
        if cx.answer(ticket).await != Answer::Done {
            return Err(Error::NotStored);
        }
    }
    Ok(())
}

/// Whole blocks that both versions have.
fn within_both(one: &Stored, other: &Stored) -> BlockSet {
    BlockSet::touching(&[(0, one.size.min(other.size) / BLOCK * BLOCK)])
}

/// Unfolds a version. Its blocks are shared with the next `older` one where their bytes are equal, or else snapshots
/// would take many times the space that they took before they were folded. If that one was just unfolded, the blocks
/// that their shards share are not read again.
pub(crate) async fn unfold(
    cx: &Context,
    version: &Stored,
    older: Option<(&Stored, bool)>,
    losses: Losses,
) -> Result<()> {
    let Some(coded) = &version.coded else { return Ok(()) };
    if coded.blocks().is_empty() {
        return cx
            .commit(version, Conversion::Unfold { blocks: Blocks::new(), like: None, lost: Box::default() })
            .await;
    }
    let mut left = coded.blocks();
    if let Some((older @ Stored { coded: Some(theirs), .. }, true)) = older {
        let same = same_blocks(cx, &version.object, theirs, coded).await?;
        let same = (same & within_both(older, version)) - coded.mixed();
        for part in same.parts(cx.setting.step_blocks) {
            let like = Some((older.object.snap, part.into()));
            cx.commit(version, Conversion::Unfold { blocks: Blocks::new(), like, lost: Box::default() })
                .await?;
        }
        left = left - same;
    }
    // A mixed block takes up to four writes.
    let step =
        if coded.mixed.is_empty() { cx.setting.step_blocks } else { cx.setting.step_blocks.div_ceil(8) };
    for part in left.parts(step) {
        let blocks = read(cx, version, coded, &part).await?;
        let lost = part - blocks.keys().copied().collect();
        if !lost.is_empty() && losses == Losses::Fail {
            return Err(Error::Lost);
        }
        let mut like = None;
        if let Some((older, _)) = older {
            let in_both = within_both(older, version);
            let stored =
                older.replicated | older.coded.as_ref().map_or(BlockSet::EMPTY, |coded| coded.blocks());
            let theirs = cx.read_replica(&older.object, &(part & in_both & stored)).await.unwrap_or_default();
            let equal: BlockSet = theirs
                .iter()
                .filter(|(block, data)| blocks.get(*block) == Some(*data))
                .map(|(block, _)| *block)
                .collect();
            like = (!equal.is_empty()).then(|| (older.object.snap, equal.into()));
        }
        cx.commit(version, Conversion::Unfold { blocks, like, lost: lost.into() }).await?;
        if !lost.is_empty() {
            // That marks the PG as inconsistent.
            cx.call(Call::Suspect(version.object.clone())).await?;
        }
    }
    Ok(())
}
