//! Moves and rebuilds in a PG that is not [settled](cairn_pg::Settled): it has an unfound object, or too few replicas.
//!
//! Its objects do not tell which shards are needed then, but its complete holders do. They have each generation that
//! may ever be named, and take no new one once their map has a target. So the targets get all of these, and nothing is
//! removed.

use crate::blocks::BlockSet;
use crate::pass::{Progress, list};
use crate::repair::{Gap, rebuild_generations};
use crate::shelf::{SHARDS_MAX, shard_name};
use crate::stripe::rows_of;
use crate::task::{Context, Error, Result};
use crate::{Coded, Generation};
use cairn_types::{ObjectKey, OsdId, ShardSet};
use cairn_wire::op::OBJECT_LEN_MAX;
use std::collections::BTreeMap;

type Listing = Vec<(ObjectKey, bool)>;

/// The last name that all listings cover; `None` if they reach the end of the PG.
pub(crate) fn end_of<'a>(listings: impl Iterator<Item = &'a Listing>) -> Option<&'a ObjectKey> {
    listings.filter_map(|listing| listing.get(SHARDS_MAX - 1)).map(|(last, _)| last).min()
}

/// Ends a page before the object of its last shard, unless that fills the page.
pub(crate) fn next_page(end: &ObjectKey, after: &ObjectKey) -> ObjectKey {
    Some(shard_name(end, Generation(0))).filter(|start| start > after).unwrap_or_else(|| end.clone())
}

/// The next shards of a set on each shelf.
struct Inventory<'a> {
    set: &'a ShardSet,
    holders: Vec<Listing>,
    targets: Vec<((usize, OsdId), Listing)>,
}

impl<'a> Inventory<'a> {
    async fn take(cx: &Context, set: &'a ShardSet, from: (&ObjectKey, u8)) -> Result<Inventory<'a>> {
        let (mut holders, mut targets) = (Vec::new(), Vec::new());
        for (position, holder) in set.holders.iter().enumerate() {
            if let Some(osd) = holder.complete() {
                holders.extend(list(cx, set, (position, osd), from).await);
            }
            if let Some((osd, _)) = holder.target {
                targets.push((
                    (position, osd),
                    list(cx, set, (position, osd), from).await.ok_or(Error::Unavailable)?,
                ));
            }
        }
        (holders.len() >= set.code.data.into())
            .then_some(Inventory { set, holders, targets })
            .ok_or(Error::Unavailable)
    }

    fn end(&self) -> Option<&ObjectKey> {
        end_of(self.holders.iter().chain(self.targets.iter().map(|(_, listing)| listing)))
    }

    /// The generations of each object up to `end`. One with fewer than k shards is garbage.
    fn generations(&self, end: Option<&ObjectKey>) -> BTreeMap<ObjectKey, Vec<Coded>> {
        let mut names: Vec<_> = self.holders.iter().flatten().map(|(name, _)| name).collect();
        names.retain(|name| end.is_none_or(|end| *name <= end));
        names.sort_unstable();
        let (code, mut objects) = (self.set.code, BTreeMap::<_, Vec<_>>::new());
        for same in names.chunk_by(|a, b| a == b).filter(|same| same.len() >= code.data.into()) {
            let coded = Coded { code: code.id, generation: Generation(same[0].snap.0), ..Coded::default() };
            objects.entry(same[0].head()).or_default().push(coded);
        }
        objects
    }

    fn gaps(&self, object: &ObjectKey) -> Vec<Gap> {
        let gap = |(shelf, listing): &(_, Listing)| {
            let own = listing
                .iter()
                .filter(|(name, is_intact)| *is_intact && name.hash == object.hash && name.head() == *object);
            Gap { shelf: *shelf, has: own.map(|(name, _)| Generation(name.snap.0)).collect() }
        };
        self.targets.iter().map(gap).collect()
    }
}

/// Gives the targets the next shards of a PG that has `bits` of the hash.
pub async fn fill_targets(cx: &Context, after: ObjectKey, bits: u8) -> Result<Progress> {
    let mut inventories = Vec::new();
    for set in cx.setting.sets.iter().filter(|set| set.has_target()) {
        inventories.push(Inventory::take(cx, set, (&after, bits)).await?);
    }
    // The generations of an object share their blocks only within a page.
    let next = inventories.iter().filter_map(Inventory::end).min().map(|end| next_page(end, &after));
    let mut progress = Progress { next, is_unswept: true, ..Progress::default() };
    for inventory in &inventories {
        let rows = rows_of(inventory.set.code, &BlockSet::touching(&[(0, OBJECT_LEN_MAX)]));
        for (object, generations) in inventory.generations(progress.next.as_ref()) {
            let generations = generations.iter().map(|coded| (coded, rows)).collect();
            match rebuild_generations(
                cx,
                inventory.set,
                (&object, generations),
                &inventory.gaps(&object),
                None,
            )
            .await
            {
                Err(Error::Unavailable) => progress.is_incomplete = true,
                Err(Error::Lost) => {
                    progress.is_incomplete = true;
                    progress.unreadable.insert(object.head());
                }
                other => _ = other?,
            }
        }
    }
    Ok(progress)
}
