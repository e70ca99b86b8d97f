//! The rule for space: work in the background never takes the clients' last room.
//!
//! | work | fills this OSD up to |
//! |---|---|
//! | a rebuild or a move; a conversion that leaves it fuller | `backfillfull` |
//! | an object that leaves it below `backfillfull` once it is unfolded, or no fuller | just below `full` |
//! | shards that it has missed; the rest of an object that was begun or is overwritten | a point below `full` |
//! | a conversion that leaves it fuller, in a cluster that is full | the same |
//! | a conversion that leaves it emptier in the end | the fill of the fullest OSD that the object's PG empties |
//! | the conversion of a PG that empties it | just below `full` |
//! | either of these in a cluster that is full; a repair | what recovery may use |
//!
//! So the fullest OSD is emptied first, and other PGs cannot use up the room that this takes.

use super::set_of;
use crate::core::{Amount, Osd};
use cairn_coding::shelf::{Answer, Put, Request, Reservation, Shelf, Verb};
use cairn_coding::{BLOCK, Canary};
use cairn_store::limits::{SHARD_COPY_BYTES, SHARED_BLOCK_BYTES};
use cairn_types::{OsdFlag, OsdId, OsdMap, PgId, PoolId, Ratio, ShardSet};

/// How much fuller than the OSD that it empties a conversion may make another. Equally full ones must not wait for each
/// other.
const TOLERANCE: Ratio = Ratio::percent(1);
/// Least room below `full` that other PGs leave to those that empty this OSD.
const HEADROOM: Ratio = Ratio(2_500);
/// Time for which room stays reserved for unfolding. A reading of the store may come before the object's blocks do.
const RESERVED_MS: u64 = 2_000;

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
        let share = if Canary::FoldPricedAsWrite.is_on() {
            self.config.failsafe_full
        } else {
            self.config.recovery_full
        };
        let is_allowed = replaces
            || blocks == 0
            || self.may_take(self.used_bytes(), takes.data, |map| self.limit_for_shard(map, place, put));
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

    /// Answers the requests that need no store.
    pub(super) fn answer_about_room(&mut self, request: &Request) -> Option<Answer> {
        match request.verb {
            Verb::Reserve(wanted) => Some(self.reserve(request.shelf.pool, wanted)),
            Verb::Fill => {
                let (usage, one) = (self.fullness.usage(), u128::from(Ratio::ONE.0));
                let fill = u128::from(usage.used_bytes()) * one / u128::from(usage.total_bytes().max(1));
                Some(Answer::Fill(Ratio(fill.min(one) as u32)))
            }
            _ => None,
        }
    }

    fn reserve(&mut self, pool: PoolId, Reservation { bytes, freed_bytes, relieves }: Reservation) -> Answer {
        let (promised, until) = self.coding.unfolded_use;
        let used = self.used_bytes().max(if self.now.steady < until { promised } else { 0 });
        let total = self.fullness.usage().total_bytes().max(1);
        let after = used.saturating_add(bytes).saturating_sub(freed_bytes);
        let stays_below_limit =
            self.maps.current().is_some_and(|map| !map.ratios.backfillfull.reached_by(after, total));
        let is_allowed = if after <= used || stays_below_limit {
            // So an object that was interrupted halfway does not keep both its shards and its blocks.
            self.may_take(used, bytes, |map| self.limit_for_relief(map))
        } else {
            // The way back begins with a shard beside these blocks. It has at most half of their size.
            let with_shard = bytes.saturating_add(bytes / 2);
            self.may_take(used, with_shard, |map| self.limit_for_conversion(map, pool, bytes, relieves))
        };
        if !is_allowed {
            self.fullness.ask(&mut self.out);
            return Answer::Unavailable;
        }
        // All of the bytes count until the next reading.
        self.fullness.handed_in(Amount { data: bytes.min(total), index: 0 });
        self.coding.unfolded_use = (after, self.now.steady.plus_ms(RESERVED_MS));
        Answer::Done
    }

    /// The most that the store may use, with the writes in its queue.
    fn used_bytes(&self) -> u64 {
        let usage = self.fullness.usage();
        let queued = usage.data.used_at_most_bytes.saturating_sub(usage.data.used_bytes);
        self.fullness.used_at_most().saturating_add(queued)
    }

    /// The OSDs that have less of a PG once that is as its pool wants it.
    pub(super) fn relieved_by_conversion(&self, map: &OsdMap, pgid: PgId) -> Vec<OsdId> {
        let code = map.pools.get(&pgid.pool).and_then(|pool| pool.coding.code);
        let replicas =
            self.pgs.get(&pgid).and_then(|group| group.map.as_ref()).map_or(&[][..], |pg| &pg.acting);
        let wanted = map.shard_sets(pgid).iter().find(|set| Some(set.code) == code);
        let mut relieved = Vec::new();
        for set in map.used_shard_sets(pgid).filter(|set| Some(set.code) != code) {
            let gets_more = |osd: &OsdId| match wanted {
                Some(new) => new.code.data < set.code.data && new.osds().any(|other| other == *osd),
                None => replicas.contains(osd),
            };
            relieved.extend(set.osds().filter(|osd| !gets_more(osd)));
        }
        // Beside a change of the code, replicas have little to fold.
        if map.used_shard_sets(pgid).all(|set| Some(set.code) == code) { replicas.to_vec() } else { relieved }
    }

    /// `limit` is asked only from `backfillfull` on. An OSD that refuses has reached its limit, so that the monitors
    /// see why work stands still, or else the bytes would make it full.
    fn may_take(&self, used: u64, bytes: u64, limit: impl FnOnce(&OsdMap) -> Option<Ratio>) -> bool {
        let Some(map) = self.maps.current() else { return false };
        let total = self.fullness.usage().total_bytes().max(1);
        let stays_below_full = !map.ratios.full.reached_by(used.saturating_add(bytes), total);
        if stays_below_full && !map.ratios.backfillfull.reached_by(used, total)
            || Canary::ShardsFillOsds.is_on()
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
        if self.relieved_by_conversion(map, pgid).contains(&self.whoami()) {
            return self.limit_for_relief(map);
        }
        let limit =
            self.limit_for_conversion(map, shelf.pool, put.written.len() as u64 * BLOCK, put.relieves)?;
        Some(if put.base.is_some() { limit.max(map.ratios.almost_full()) } else { limit })
    }

    fn limit_for_conversion(
        &self,
        map: &OsdMap,
        pool: PoolId,
        bytes: u64,
        relieves: Option<Ratio>,
    ) -> Option<Ratio> {
        if self.gains_by_conversion(map, pool) {
            let level = relieves.map_or(0, |fill| fill.0.saturating_add(TOLERANCE.0));
            let share =
                bytes.saturating_mul(Ratio::ONE.0.into()) / self.fullness.usage().total_bytes().max(1);
            let headroom = u32::try_from(share.saturating_mul(3)).unwrap_or(u32::MAX).max(HEADROOM.0);
            let limit = self.limit_for_relief(map)?.0.saturating_sub(headroom).min(level);
            return Some(Ratio(limit).max(map.ratios.backfillfull));
        }
        // Only the conversion may be able to empty the OSD that has stopped all clients.
        Some(if map.flags.has(OsdFlag::Full) { map.ratios.almost_full() } else { map.ratios.backfillfull })
    }

    fn limit_for_relief(&self, map: &OsdMap) -> Option<Ratio> {
        (!map.flags.has(OsdFlag::Full) && !self.counts_as_full()).then_some(map.ratios.full)
    }

    fn has_replica(&self, pgid: PgId) -> bool {
        let map = self.pgs.get(&pgid).and_then(|group| group.map.as_ref());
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
