//! Moves, rebuilds and scrubs the shards of one object in one code. Each generation is handled as its difference from
//! the one before, so shared blocks are read once and stay shared.

use crate::blocks::{BlockSet, Blocks, zeros};
use crate::fold::{Patch, put};
use crate::reader::Reader;
use crate::shelf::{Answer, BLOCKS_MAX, Layout, Verb, shard_name};
use crate::stripe::{Codec, rows_of, widen};
use crate::task::{Context, Error, Result, Stored};
use crate::{Canary, Coded, Generation};
use cairn_types::{ObjectKey, OsdId, ShardSet};
use std::collections::BTreeSet;

/// A shelf that lacks shards of the object.
pub(crate) struct Gap {
    pub shelf: (usize, OsdId),
    /// The generations that it has intact.
    pub has: BTreeSet<Generation>,
}

/// The generations that versions name, oldest version first, each with the rows that any of them reads.
pub(crate) fn generations<'a>(set: &ShardSet, versions: &'a [Stored]) -> Vec<(&'a Coded, BlockSet)> {
    let mut all: Vec<(&Coded, BlockSet)> = Vec::new();
    for coded in versions
        .iter()
        .filter_map(|version| version.coded.as_deref())
        .filter(|coded| coded.code == set.code.id)
    {
        let rows = rows_of(set.code, &widen(&coded.blocks(), &coded.packed()));
        match all.iter_mut().rfind(|(known, _)| known.generation == coded.generation) {
            Some((_, known)) => *known |= rows,
            None => all.push((coded, rows)),
        }
    }
    all
}

/// Fills the gaps: from the position's holder where that can read, and otherwise from k others. Blocks that nobody
/// can read are marked as lost, but not overwritten. Returns whether all data can be read.
pub(crate) async fn rebuild(
    cx: &Context,
    set: &ShardSet,
    versions: &[Stored],
    gaps: &[Gap],
    distrusted: Option<usize>,
) -> Result<bool> {
    let Some(Stored { object, .. }) = versions.first() else { return Ok(true) };
    rebuild_generations(cx, set, (object, generations(set, versions)), gaps, distrusted).await
}

/// As [`rebuild`], for a list like that of [`generations`].
pub(crate) async fn rebuild_generations(
    cx: &Context,
    set: &ShardSet,
    (object, generations): (&ObjectKey, Vec<(&Coded, BlockSet)>),
    gaps: &[Gap],
    distrusted: Option<usize>,
) -> Result<bool> {
    let (mut before, mut is_whole, mut must_wait) = (None::<Reader<'_>>, true, false);
    for (coded, used) in generations {
        let mut reader = Reader::new(cx, object, coded)?;
        reader.distrusted = distrusted;
        let shelves: Vec<_> =
            gaps.iter().filter(|gap| !gap.has.contains(&coded.generation)).map(|gap| gap.shelf).collect();
        if shelves.is_empty() {
            before = Some(reader);
            continue;
        }
        let (layouts, mut base) = match reader.layouts(before.as_ref().map(Reader::generation)).await {
            Err(Error::Lost) => {
                (vec![(Layout { present: used, changed: used }, false); set.code.width()], None)
            }
            layouts => (layouts?, before.take()),
        };
        let changed = |position: usize| layouts[position].0.changed.iter().map(move |row| (position, row));
        if let Some(base) = &mut base {
            // Others know only which rows have changed, not which blocks.
            let unsure = shelves.iter().filter(|(position, _)| !layouts[*position].1);
            let unsure = unsure.flat_map(|(position, _)| changed(*position)).collect();
            base.fetch(unsure).await?;
            reader = base.clone();
            reader.advance(coded.generation, |(position, row)| layouts[position].0.changed.contains(row));
        }
        let wanted = shelves.iter().flat_map(|(position, _)| changed(*position)).collect();
        reader.fetch(wanted).await?;
        let mut patches = Vec::new();
        for shelf in shelves {
            let mut patch = Patch { shelf, rows: Blocks::new(), lost: BlockSet::EMPTY, is_in_place: false };
            for place in changed(shelf.0) {
                match reader.get(place) {
                    None => patch.lost.insert(place.1),
                    same if same == base.as_ref().and_then(|base| base.get(place)) => {}
                    Some(block) => drop(patch.rows.insert(place.1, block.clone())),
                }
            }
            is_whole &= (patch.lost & used).is_empty();
            if patch.lost.iter().any(|row| reader.is_unreadable((shelf.0, row))) {
                patch.is_in_place = set.holders[shelf.0].osds().next() == Some(shelf.1);
                // The end of a move removes the holder's shard.
                must_wait |= !patch.is_in_place && !cx.accepts_loss(object);
            }
            if base.is_some() && !patch.is_in_place {
                // Otherwise a read would find the blocks of the base there.
                patch.rows.extend(patch.lost.iter().map(|row| (row, zeros())));
            }
            patches.push(patch);
        }
        put(cx, set, &shard_name(object, coded.generation), base.as_ref().map(Reader::generation), &patches)
            .await?;
        // A shard with lost blocks is no base: they may be known in the next generation.
        before = patches.iter().all(|patch| patch.lost.is_empty()).then_some(reader);
    }
    if must_wait { Err(Error::Lost) } else { Ok(is_whole) }
}

/// What a scrub has found.
#[derive(Default)]
pub(crate) struct Verdict {
    /// Positions that cannot read a block, or lack a shard.
    pub damaged: BTreeSet<usize>,
    /// The position without which the others agree.
    pub wrong: Option<usize>,
    /// Whether shards disagree, and too few are left to tell which is wrong.
    pub is_inconsistent: bool,
    /// Whether a holder was not asked, or has not answered.
    pub is_partial: bool,
}

/// Has each holder verify its checksums, and checks parity by one sum from each.
pub(crate) async fn scrub(cx: &Context, set: &ShardSet, versions: &[Stored], seed: u64) -> Result<Verdict> {
    let (mut verdict, mut codec, mut before) = (Verdict::default(), Codec::new(set.code), None);
    for (coded, used) in generations(set, versions) {
        let reader = Reader::new(cx, &versions[0].object, coded)?;
        let rows = match reader.layouts(before.replace(coded.generation)).await {
            Err(Error::Lost) => used,
            layouts => layouts?.iter().fold(BlockSet::EMPTY, |rows, (layout, _)| rows | layout.changed),
        };
        for part in rows.parts(BLOCKS_MAX) {
            let complete = (0..set.code.width()).filter(|position| set.holders[*position].is_complete);
            let tickets: Vec<_> = complete
                .filter_map(|position| Some((position, reader.ask(position, Verb::Sum(part, seed))?)))
                .collect();
            verdict.is_partial |= tickets.len() < set.code.width();
            let mut sums = vec![None; set.code.width()];
            for (position, ticket) in tickets {
                match cx.answer(ticket).await {
                    Answer::Found(found) if found.damaged.is_empty() => {
                        sums[position] = found.blocks.unpack(&found.data).next()
                    }
                    Answer::Found(_) | Answer::Absent => drop(verdict.damaged.insert(position)),
                    _ => verdict.is_partial = true,
                }
            }
            let without = |left_out: Option<usize>| -> Vec<_> {
                let sums = sums.iter().enumerate();
                sums.map(|(position, sum)| {
                    sum.as_ref().filter(|_| Some(position) != left_out).map(|(_, sum)| &sum[..])
                })
                .collect()
            };
            if !codec.agrees(&without(None)) && !Canary::ScrubSkipsParity.is_on() {
                let suspects: Vec<_> =
                    (0..sums.len()).filter(|position| codec.agrees(&without(Some(*position)))).collect();
                match suspects[..] {
                    [wrong] if verdict.wrong.is_none_or(|known| known == wrong) => {
                        verdict.wrong = Some(wrong)
                    }
                    _ => verdict.is_inconsistent = true,
                }
            }
        }
    }
    Ok(verdict)
}
