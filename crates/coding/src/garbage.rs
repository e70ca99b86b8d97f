//! Removes the shards that no version names.

use crate::listing::{end_of, next_page};
use crate::pass::{Progress, list, named, shelves, versions_of};
use crate::shelf::{Answer, Verb, shard_name};
use crate::task::{Call, Context, Error, Reply, Result, Stored};
use crate::{Canary, Generation};
use cairn_pg::Settled;
use cairn_types::{ObjectKey, ShardSet};
use std::collections::{BTreeMap, BTreeSet};

/// The first shard that a removal spares, however late it arrives.
async fn limit(cx: &Context, object: &ObjectKey) -> Result<ObjectKey> {
    let Reply::Generation(limit) = cx.call(Call::Limit(object.clone())).await? else {
        return Err(Error::Unavailable);
    };
    Ok(shard_name(object, if Canary::SweepNewerEpoch.is_on() { Generation(u64::MAX >> 1) } else { limit }))
}

async fn settled(cx: &Context, object: &ObjectKey) -> Result<Option<Settled>> {
    let Reply::Settled(period) = cx.call(Call::Settled(object.clone())).await? else {
        return Err(Error::Unavailable);
    };
    Ok(period)
}

/// Removes the other generations of an object below `limit`. Returns whether all shelves have.
async fn keep(cx: &Context, set: &ShardSet, limit: &ObjectKey, kept: &BTreeSet<Generation>) -> bool {
    let ask = |shelf| (shelf, cx.ask(set, shelf, limit, Verb::Keep(kept.iter().copied().collect())));
    let (mut pending, mut is_done): (Vec<_>, _) = (shelves(set).into_iter().map(ask).collect(), true);
    while let Some((shelf, ticket)) = pending.pop() {
        match cx.answer(ticket).await {
            Answer::Done => {}
            Answer::More => pending.push(ask(shelf)),
            _ => is_done = false,
        }
    }
    is_done
}

/// Removes the garbage of an object in a settled PG, and returns its versions.
pub(crate) async fn collect(
    cx: &Context,
    object: &ObjectKey,
    progress: &mut Progress,
) -> Result<Vec<Stored>> {
    let limit = limit(cx, object).await?;
    let versions = versions_of(cx, object).await?;
    let skipped = if Canary::DropWhatACloneNames.is_on() { versions.len().saturating_sub(1) } else { 0 };
    for set in &cx.setting.sets {
        progress.is_unswept |= !keep(cx, set, &limit, &named(set, &versions[skipped..])).await;
    }
    Ok(versions)
}

/// Removes the shards that deletions have left of some objects.
pub async fn release(cx: &Context, objects: &[ObjectKey]) -> Result<Progress> {
    let mut progress = Progress::default();
    cx.call(Call::Barrier).await?;
    for object in objects {
        collect(cx, object, &mut progress).await?;
    }
    Ok(progress)
}

/// Removes garbage among the next shards of a PG that has `bits` of the hash. The PG need not be settled, and no
/// shelf needs room, so this frees what a recovery or a rebuild waits for.
///
/// If space `is_short`, an object whose versions are unknown loses the generations that were removed while some
/// holders were away: k complete holders lack them, and the others could not decode them.
pub async fn make_room(cx: &Context, after: ObjectKey, bits: u8, is_short: bool) -> Result<Progress> {
    settled(cx, &after).await?;
    cx.call(Call::Barrier).await?;
    let mut listings = Vec::new();
    for set in &cx.setting.sets {
        for shelf @ (position, osd) in shelves(set) {
            let is_complete = set.holders[position].complete() == Some(osd);
            listings
                .extend(list(cx, set, shelf, (&after, bits)).await.map(|shards| (set, is_complete, shards)));
        }
    }
    let next = end_of(listings.iter().map(|(.., shards)| shards)).map(|end| next_page(end, &after));
    let is_in_page = |name: &ObjectKey| *name >= after && next.as_ref().is_none_or(|next| name <= next);
    for listings in listings.chunk_by(|a, b| a.0.code == b.0.code) {
        let (set, complete) =
            (listings[0].0, listings.iter().filter(|(_, is_complete, _)| *is_complete).count());
        // For each generation, the number of complete holders without it.
        let mut objects = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (_, is_complete, shards) in listings {
            for (shard, _) in shards.iter().filter(|(shard, _)| is_in_page(shard)) {
                let lacking = objects.entry(shard.head()).or_default().entry(Generation(shard.snap.0));
                *lacking.or_insert(complete) -= usize::from(*is_complete);
            }
        }
        let witnesses = usize::from(set.code.data.max(set.code.parity + 1));
        for (object, listed) in objects {
            let (limit, period) = (limit(cx, &object).await?, settled(cx, &object).await?);
            let kept = match period {
                Some(_) => match versions_of(cx, &object).await {
                    Ok(versions) if settled(cx, &object).await? == period => named(set, &versions),
                    _ => continue,
                },
                None if is_short
                    && is_in_page(&shard_name(&object, Generation(0)))
                    && is_in_page(&object) =>
                {
                    listed.keys().copied().filter(|generation| listed[generation] < witnesses).collect()
                }
                None => continue,
            };
            if let Some(last) = listed.keys().rfind(|generation| !kept.contains(generation)) {
                keep(cx, set, &limit.min(shard_name(&object, Generation(last.0.saturating_add(1)))), &kept)
                    .await;
            }
        }
    }
    Ok(Progress { next, ..Progress::default() })
}
