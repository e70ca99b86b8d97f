//! The rule for space: work in the background never takes the clients' last room.
//!
//! | work | fills this OSD up to |
//! |---|---|
//! | a rebuild or a move; a conversion that leaves it fuller | `backfillfull` |
//! | shards that it has missed; the rest of an object that was begun or is overwritten | a point below `full` |
//! | a conversion that leaves it fuller, in a cluster that is full | the same |
//! | a conversion that leaves it emptier; the fold of its own replica | just below `full` |
//! | the same in a cluster that is full; a repair | what recovery may use |

use super::set_of;
use crate::core::{Amount, Osd};
use cairn_coding::shelf::{Put, Shelf};
use cairn_coding::{BLOCK, Canary};
use cairn_store::limits::{SHARD_COPY_BYTES, SHARED_BLOCK_BYTES};
use cairn_types::{OsdFlag, OsdMap, PgId, PoolId, Ratio, ShardSet};

impl Osd {
    /// Takes the room for a shard, given with its shelf and its hash, if it may have it.
    pub(super) fn take_room_for_shard(
        &mut self,
        place: (Shelf, u32),
        put: &Put,
        replaces: bool,
        shared_blocks: u64,
    ) -> bool {
        let blocks = put.written.len() as u64;
        let takes = Amount {
            data: blocks * BLOCK,
            index: SHARD_COPY_BYTES + SHARED_BLOCK_BYTES * (blocks + 2 * shared_blocks),
        };
        let share = if Canary::FoldPricedAsWrite.is(self.config.coding_canary) {
            self.config.failsafe_full
        } else {
            self.config.recovery_full
        };
        let is_allowed =
            replaces || blocks == 0 || self.may_take(takes.data, |map| self.limit_for_shard(map, place, put));
        let fits = self.fullness.fits(takes, self.peers.promised(), share);
        if !fits {
            self.peers.reclaim_room();
        } else if is_allowed {
            self.fullness.handed_in(takes);
        }
        if !fits || !is_allowed || self.fullness.is_stale(self.left()) {
            self.fullness.ask(&mut self.out);
        }
        fits && is_allowed
    }

    /// Whether a replica here may get bytes back from the shards of a pool. They then count until the next reading.
    pub(super) fn has_room_for_replica(&mut self, pool: PoolId, bytes: u64) -> bool {
        let is_allowed = self.may_take(bytes, |map| self.limit_for_conversion(map, pool));
        match is_allowed {
            true => self.fullness.handed_in(Amount { data: bytes, index: 0 }),
            false => self.fullness.ask(&mut self.out),
        }
        is_allowed
    }

    /// `limit` is asked only from `backfillfull` on. An OSD that refuses has reached its limit, so that the monitors
    /// see why work stands still, or else the bytes would make it full.
    fn may_take(&self, bytes: u64, limit: impl FnOnce(&OsdMap) -> Option<Ratio>) -> bool {
        let Some(map) = self.maps.current() else { return false };
        let usage = self.fullness.usage();
        let queued = usage.data.used_at_most_bytes.saturating_sub(usage.data.used_bytes);
        let (used, total) = (self.fullness.used_at_most().saturating_add(queued), usage.total_bytes().max(1));
        let stays_below_full = !map.ratios.full.reached_by(used.saturating_add(bytes), total);
        if stays_below_full && !map.ratios.backfillfull.reached_by(used, total)
            || Canary::ShardsFillOsds.is(self.config.coding_canary)
        {
            return true;
        }
        limit(map).is_none_or(|limit| stays_below_full && !limit.reached_by(used, total))
    }

    fn limit_for_shard(&self, map: &OsdMap, (shelf, hash): (Shelf, u32), put: &Put) -> Option<Ratio> {
        let holder = set_of(map, shelf, hash)?.holders.get(usize::from(shelf.position))?;
        if holder.osd != Some(self.whoami()) {
            return Some(map.ratios.backfillfull);
        }
        if !holder.is_complete {
            return Some(map.ratios.almost_full());
        }
        let pgid = PgId { pool: shelf.pool, seed: hash }.ancestor(map.pools.get(&shelf.pool)?.pg_num);
        if self.has_replica(pgid) && map.used_shard_sets(pgid).count() == 1 {
            return self.limit_for_relief(map);
        }
        let limit = self.limit_for_conversion(map, shelf.pool)?;
        Some(if put.base.is_some() { limit.max(map.ratios.almost_full()) } else { limit })
    }

    fn limit_for_conversion(&self, map: &OsdMap, pool: PoolId) -> Option<Ratio> {
        if self.gains_by_conversion(map, pool) {
            return self.limit_for_relief(map);
        }
        // Only the conversion may be able to empty the OSD that has stopped all clients.
        Some(if map.flags.has(OsdFlag::Full) { map.ratios.almost_full() } else { map.ratios.backfillfull })
    }

    fn limit_for_relief(&self, map: &OsdMap) -> Option<Ratio> {
        (!map.flags.has(OsdFlag::Full) && !self.counts_as_full()).then_some(map.ratios.full)
    }

    fn has_replica(&self, pgid: PgId) -> bool {
        let map = self.groups.get(&pgid).and_then(|group| group.map.as_ref());
        map.is_some_and(|map| map.acting.contains(&self.whoami()))
    }

    /// Whether this OSD will have no more of a pool's data once that is as the pool wants it.
    fn gains_by_conversion(&self, map: &OsdMap, id: PoolId) -> bool {
        let Some(pool) = map.pools.get(&id) else { return false };
        let pgs = || map.shards.keys().copied().filter(|pgid| pgid.pool == id);
        let outdated = |pgid| map.used_shard_sets(pgid).find(|set| Some(set.code) != pool.coding.code);
        let is_changing = pgs().any(|pgid| outdated(pgid).is_some());
        let mut gain = 0.0;
        for pgid in pgs().filter(|pgid| !is_changing || outdated(*pgid).is_some()) {
            let share = |set: Option<&ShardSet>| match set {
                Some(set) => f64::from(set.osds().any(|osd| osd == self.whoami())) / f64::from(set.code.data),
                None => f64::from(self.has_replica(pgid)),
            };
            let wanted = map.shard_sets(pgid).iter().find(|set| Some(set.code) == pool.coding.code);
            gain += (share(outdated(pgid)) - share(wanted)) / f64::from(1_u32 << pgid.hash_bits(pool.pg_num));
        }
        gain >= 0.0
    }
}
