//! Checks of the shelves against the replicas. A primary repairs a missing shard by itself, so clients would rarely
//! notice what these find.

use super::{Kind, World};
use cairn_coding::shelf::{Shelf, shard_name};
use cairn_osd::core::ShelfChange;
use cairn_osd::object::ObjectState;
use cairn_store::ReadError;
use cairn_types::{ObjectKey, OsdId, PgId};
use std::collections::BTreeSet;

/// Most PGs for which shards are checked all the time, and not only in the end.
const WATCHED_PGS_MAX: usize = 16;

impl World {
    /// The shards that a replica names, with the ids of their codes.
    fn named_shards(&mut self, osd: OsdId, pgid: PgId) -> Option<BTreeSet<(u16, ObjectKey)>> {
        let engine = self.osds.get_mut(&osd)?.disk.engine()?;
        let mut named = BTreeSet::new();
        for object in
            engine.list(pgid, None, usize::MAX).ok()?.iter().filter(|object| object.pool == pgid.pool)
        {
            let state = ObjectState::from_stored(engine.stat(pgid, object).ok()).ok()?;
            named.extend(state.coded().map(|coded| (coded.code, shard_name(object, coded.generation))));
        }
        Some(named)
    }

    /// The shards that replicas of clean PGs name, each at its complete holder.
    fn needed_shards(&mut self) -> BTreeSet<(OsdId, PgId, ObjectKey)> {
        let (Some(map), mut needed) = (self.checks.newest_map().cloned(), BTreeSet::new()) else {
            return BTreeSet::new();
        };
        let clean: Vec<_> =
            self.led().filter(|stats| stats.epoch == map.epoch && stats.state.clean).collect();
        for (pgid, osd) in clean.iter().flat_map(|stats| stats.acting.iter().map(|osd| (stats.pgid, *osd))) {
            for (code, shard) in self.named_shards(osd, pgid).unwrap_or_default() {
                let Some(set) = map.shard_sets(pgid).iter().find(|set| set.code.id == code) else {
                    self.fail(
                        Kind::Safety,
                        format!("{osd} names {shard} in code {code}, which {pgid} has retired"),
                    );
                    continue;
                };
                for (position, holder) in (0..).zip(&set.holders) {
                    needed.extend(holder.complete().map(|osd| {
                        (osd, Shelf { pool: pgid.pool, code, position }.collection(), shard.clone())
                    }));
                }
            }
        }
        needed
    }

    fn watches_shards(&self) -> bool {
        self.checks.newest_map().is_some_and(|map| (1..=WATCHED_PGS_MAX).contains(&map.shards.len()))
    }

    /// Each complete holder has each shard that is named.
    pub(super) fn check_shards(&mut self) -> Result<(), String> {
        if !self.watches_shards() {
            return Ok(());
        }
        for (osd, shelf, shard) in self.needed_shards() {
            let is_up = self.checks.newest_map().is_some_and(|map| map.is_up(osd));
            let engine = self
                .osds
                .get_mut(&osd)
                .filter(|node| is_up && !node.hurt)
                .and_then(|node| node.disk.engine());
            if let Some(Err(ReadError::NoObject { .. })) = engine.map(|engine| engine.stat(shelf, &shard)) {
                return Err(format!("{osd} lacks the shard {shard} of {:?}", Shelf::of(shelf)));
            }
        }
        Ok(())
    }

    /// No shard is removed while a replica names it.
    pub(super) fn shelf_changes(&mut self, osd: OsdId, shelf: Shelf, change: &ShelfChange) {
        match change {
            ShelfChange::Put { .. } => self.shards_stored += 1,
            // All positions get the same request.
            ShelfChange::Remove(shards) if shelf.position == 0 && self.shape.verifies => {
                let needed = self.needed_shards();
                if let Some(shard) =
                    shards.iter().find(|shard| needed.contains(&(osd, shelf.collection(), (*shard).clone())))
                {
                    self.fail(
                        Kind::Safety,
                        format!("{osd} removes the shard {shard}, which a replica names"),
                    );
                }
            }
            _ => {}
        }
    }

    /// At rest all is folded or unfolded, all holders are complete, and the shelves have exactly what is named.
    pub(super) fn shards_unsettled(&mut self) -> Option<String> {
        let map =
            self.checks.newest_map().filter(|map| map.pools.values().any(|pool| pool.coding.last_id > 0))?;
        for stats in self.led() {
            let (pgid, sets) = (stats.pgid, map.shard_sets(stats.pgid));
            let stat = self.osds[stats.acting.first()?].core.as_ref()?.coding_stat(pgid).unwrap_or_default();
            let is_whole = sets.iter().all(|set| set.serving(map).count() == set.code.width());
            // An edit of CRUSH may have left too few OSDs for the code.
            if sets.iter().any(|set| set.has_target())
                || (!is_whole || stat.busy_pgs > 0) && !self.shape.grows
            {
                return Some(format!("{pgid} has {stat:?} in {sets:?}"));
            }
        }
        let mut stored = BTreeSet::new();
        for (osd, node) in &mut self.osds {
            let engine = node.disk.engine()?;
            for shelf in engine.collections().into_iter().filter(|pg| Shelf::of(*pg).is_some()) {
                stored.extend(
                    engine
                        .list(shelf, None, usize::MAX)
                        .ok()?
                        .into_iter()
                        .map(|shard| (*osd, shelf, shard.into())),
                );
            }
        }
        let needed = self.needed_shards();
        let entry @ (osd, shelf, shard) = stored.symmetric_difference(&needed).next()?;
        Some(format!(
            "{osd} {} {shard} on {:?}",
            if needed.contains(entry) { "lacks" } else { "has the garbage" },
            Shelf::of(*shelf)
        ))
    }
}
