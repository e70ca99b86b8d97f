//! Where shards go. The map has a table of their holders anyway, so they are placed by load and not by hash: evenly,
//! and nothing moves that need not. The pool's CRUSH rule gives the OSDs and their failure domains.

pub use crate::sites::{REPLICATED_SHARE, Sites, codes_in_use};
use crate::sizes::hash_share;
use cairn_crush::layout::Layout;
use cairn_types::{
    Code, Epoch, Holder, OsdFlag, OsdId, OsdMap, PgId, PoolId, Pressure, Ratio, ShardLoads, ShardSet,
};
use std::collections::BTreeMap;

/// Fullness of an OSD from which on its pools fold.
pub const FOLD_FROM: Ratio = Ratio::percent(60);
/// How far it must fall below a threshold before the pressure does.
const HYSTERESIS: Ratio = Ratio::percent(2);
/// Share of a target that stays free below its limit, since the size of a position is an estimate.
const MARGIN: Ratio = Ratio(5_000);
/// Most sets that one step changes.
const CHANGES_MAX: usize = 256;
/// Most positions that an OSD receives at once: to restore redundancy, and to even the load out. Their PGs do not fold.
const INCOMING_MAX: (usize, usize) = (8, 1);

/// Whether a pool's shards could all be placed without some OSDs.
pub fn has_room_without(map: &OsdMap, layout: &Layout, pool: PoolId, gone: &[OsdId]) -> bool {
    let Some(code) = map.pools.get(&pool).and_then(|pool| pool.coding.code) else { return true };
    let mut sites = Sites::of(map, layout, pool, |osd| osd);
    sites.remove(gone);
    sites.holds(code)
}

/// The pools whose code has too few OSDs without some, each in a sentence.
pub fn shortages(map: &OsdMap, layout: &Layout, gone: &[OsdId]) -> Vec<String> {
    let short = map.pools.iter().filter(|(id, _)| !has_room_without(map, layout, **id, gone));
    let sentence = |pool: &cairn_types::Pool| {
        Some(format!(
            "pool '{}' has too few OSDs left for code {}, so some of its shards cannot move",
            pool.name, pool.coding.code?
        ))
    };
    short.filter_map(|(_, pool)| sentence(pool)).collect()
}

/// The PGs whose coded data would be lost with some OSDs, even if all others return.
pub fn lost_with(map: &OsdMap, gone: &[OsdId]) -> impl Iterator<Item = PgId> {
    let is_lost = |set: &ShardSet| {
        let left = set.holders.iter().filter_map(Holder::complete).filter(|osd| !gone.contains(osd)).count();
        !set.is_unused
            && left < set.code.data.into()
            && set.holders.iter().filter_map(|holder| holder.osd).any(|osd| gone.contains(&osd))
    };
    map.shards.iter().filter(move |(_, sets)| sets.iter().any(is_lost)).map(|(pg, _)| *pg)
}

/// What a plan knows about the space of OSDs.
#[derive(Clone, Debug)]
pub struct Room<'a> {
    fills: BTreeMap<OsdId, Ratio>,
    /// `None` at level 3, whose monitors reserve nothing.
    loads: Option<&'a ShardLoads>,
    /// Positions that each OSD is receiving, and their bytes.
    incoming: BTreeMap<OsdId, (usize, u64)>,
}

impl<'a> Room<'a> {
    /// For a plan of level 3.
    pub fn of_fills(fills: BTreeMap<OsdId, Ratio>) -> Self {
        Room { fills, loads: None, incoming: BTreeMap::new() }
    }

    /// For a plan that reserves the bytes of each position on its target.
    pub fn of_loads(loads: &'a ShardLoads) -> Self {
        let one = u128::from(Ratio::ONE.0);
        let fill = |&(used, total): &(u64, u64)| {
            Ratio((u128::from(used) * one / u128::from(total.max(1))).min(one) as u32)
        };
        Room {
            loads: Some(loads),
            ..Room::of_fills(loads.osds.iter().map(|(osd, bytes)| (*osd, fill(bytes))).collect())
        }
    }

    fn reserve(&mut self, osd: OsdId, pg: PgId, is_new: bool) {
        let bytes = self.loads.filter(|_| is_new).and_then(|loads| loads.positions.get(&pg));
        let (count, reserved) = self.incoming.entry(osd).or_default();
        (*count, *reserved) = (*count + 1, reserved.saturating_add(bytes.copied().unwrap_or(0)));
    }

    fn is_below(&self, osd: OsdId, limit: Ratio) -> bool {
        self.fills.get(&osd).is_none_or(|fill| *fill < limit)
    }

    /// Whether an OSD stays below a limit with a position of a PG, and with all that it is receiving.
    fn fits(&self, osd: OsdId, pg: PgId, limit: Ratio) -> bool {
        let Some(loads) = self.loads else { return self.is_below(osd, limit) };
        let Some(&bytes) = loads.positions.get(&pg) else { return false };
        let reserved = self.incoming.get(&osd).map_or(0, |(_, reserved)| *reserved);
        loads.osds.get(&osd).is_none_or(|&(used, total)| {
            !Ratio(limit.0.saturating_sub(MARGIN.0))
                .reached_by(used.saturating_add(reserved).saturating_add(bytes), total)
        })
    }
}

/// Takes one step toward the wanted placement of all shards. `epoch` is that of the changed map. Returns whether
/// anything has changed.
pub fn step(
    map: &mut OsdMap,
    layout: &Layout,
    epoch: Epoch,
    mut room: Room<'_>,
    disk: impl Fn(OsdId) -> OsdId,
) -> bool {
    let (before, mut changes) = (map.clone(), 0);
    for (pg, set) in before.all_used_shard_sets().filter(|(_, set)| can_rebuild(&before, set)) {
        for holder in &set.holders {
            holder.target.into_iter().for_each(|(osd, _)| room.reserve(osd, pg, Some(osd) != holder.osd));
        }
    }
    for (&id, pool) in before.pools.iter().filter(|(_, pool)| pool.coding.last_id > 0) {
        let mut planner = Planner::new(&before, id, Sites::of(&before, layout, id, &disk), &mut room, epoch);
        let fullest = planner.sites.osds().filter_map(|osd| planner.room.fills.get(&osd)).max();
        let pressure = fullest.map_or(pool.coding.pressure, |fullest| pressure(&before, pool, *fullest));
        if pressure != pool.coding.pressure
            && let Some(pool) = map.pools.get_mut(&id)
        {
            (pool.coding.pressure, pool.last_change, changes) = (pressure, epoch, changes + 1);
        }
        let mut pgs: Vec<PgId> = (0..pool.pg_num).map(|seed| PgId { pool: id, seed }).collect();
        // Those closest to a loss are rebuilt first, and balancing waits for all of them.
        let lacking = |pg: &PgId| {
            before
                .shard_sets(*pg)
                .iter()
                .map(|set| set.code.width() - set.serving(&before).count())
                .max()
                .unwrap_or(0)
        };
        pgs.sort_by_cached_key(|pg| std::cmp::Reverse(lacking(pg)));
        let balances = pgs.first().is_some_and(|worst| lacking(worst) == 0)
            && !before.flags.has(OsdFlag::NoRebalance)
            && pgs.iter().all(|pg| before.shard_sets(*pg).iter().map(|set| set.code).eq(pool.coding.code));
        for pg in pgs {
            let mut sets = before.shard_sets(pg).to_vec();
            sets.iter_mut().for_each(|set| planner.tend(pg, set, pressure, balances));
            let unplaced = pool.coding.code.filter(|code| sets.iter().all(|set| set.code != *code));
            sets.extend(unplaced.and_then(|code| planner.place(pg, code)));
            if sets != before.shard_sets(pg) {
                map.shards.insert(pg, sets);
                changes += 1;
            }
            if changes >= CHANGES_MAX {
                return true;
            }
        }
    }
    changes > 0
}

/// Places all shards as they will be once they have moved, before any balancing. A position for which no OSD has room
/// goes where it would otherwise.
pub(crate) fn settle(map: &mut OsdMap, layout: &Layout, loads: &ShardLoads) {
    let (before, mut room) = (map.clone(), Room::of_loads(loads));
    for (&id, pool) in &before.pools {
        let pgs = (0..pool.pg_num).map(|seed| PgId { pool: id, seed });
        if pool.coding.code.is_none() && pgs.clone().all(|pg| before.shard_sets(pg).is_empty()) {
            continue;
        }
        let mut planner =
            Planner::new(&before, id, Sites::of(&before, layout, id, |osd| osd), &mut room, before.epoch);
        for pg in pgs {
            let mut sets = before.shard_sets(pg).to_vec();
            sets.iter_mut().for_each(|set| planner.settle(pg, set));
            let unplaced = pool.coding.code.filter(|code| sets.iter().all(|set| set.code != *code));
            sets.extend(unplaced.and_then(|code| planner.place(pg, code)));
            if sets != before.shard_sets(pg) {
                map.shards.insert(pg, sets);
            }
        }
    }
}

/// Whether a rebuild would not just wait for holders that are down.
fn can_rebuild(map: &OsdMap, set: &ShardSet) -> bool {
    let holders = || set.holders.iter().filter_map(|holder| holder.osd);
    holders().filter(|osd| map.is_up(*osd)).count() >= holders().count().min(set.code.data.into())
}

fn pressure(map: &OsdMap, pool: &cairn_types::Pool, fullest: Ratio) -> Pressure {
    let before = pool.coding.pressure;
    let is_reached = |(level, from): &(Pressure, Ratio)| {
        fullest.0 >= from.0.saturating_sub(if before >= *level { HYSTERESIS.0 } else { 0 })
    };
    [(Pressure::Urgent, pool.coding.urgent_from(map)), (Pressure::High, FOLD_FROM)]
        .into_iter()
        .find(is_reached)
        .map_or(Pressure::Low, |(level, _)| level)
}

struct Planner<'a, 'b> {
    map: &'a OsdMap,
    sites: Sites,
    room: &'a mut Room<'b>,
    epoch: Epoch,
    pg_num: u32,
}

impl<'a, 'b> Planner<'a, 'b> {
    fn new(map: &'a OsdMap, id: PoolId, sites: Sites, room: &'a mut Room<'b>, epoch: Epoch) -> Self {
        let pool = &map.pools[&id];
        // Shards that are about to go must not push those of the new code aside.
        let staying = pool.coding.code.filter(|_| room.loads.is_some());
        let mut planner = Planner { map, sites, room, epoch, pg_num: pool.pg_num };
        for pg in (0..pool.pg_num).map(|seed| PgId { pool: id, seed }) {
            let sets = map.shard_sets(pg).iter().filter(|set| staying.is_none_or(|code| set.code == code));
            sets.for_each(|set| planner.count(pg, set));
        }
        planner
    }

    fn count(&mut self, pg: PgId, set: &ShardSet) {
        set.holders
            .iter()
            .filter_map(|holder| holder.osds().last())
            .for_each(|osd| self.sites.add(osd, hash_share(pg, self.pg_num)));
    }

    fn shift(&mut self, pg: PgId, from: Option<OsdId>, to: OsdId) {
        let share = hash_share(pg, self.pg_num);
        from.into_iter().for_each(|old| self.sites.add(old, -share));
        self.sites.add(to, share);
    }

    fn is_below(&self, osd: OsdId, ratio: Ratio) -> bool {
        self.map.is_up(osd) && self.room.is_below(osd, ratio)
    }

    /// The fill from which on a target takes no more shards, as its OSD sees it.
    fn limit(&self, is_holder: bool) -> Ratio {
        match self.room.loads {
            None => self.map.ratios.full,
            Some(_) if is_holder => self.map.ratios.almost_full(),
            Some(_) => self.map.ratios.backfillfull,
        }
    }

    fn place(&mut self, pg: PgId, code: Code) -> Option<ShardSet> {
        let mut osds = Vec::new();
        for _ in 0..code.width() {
            osds.push(
                self.sites
                    .lightest(pg, hash_share(pg, self.pg_num), |osd| self.sites.admits(code, &osds, osd))?,
            );
        }
        // Data shards serve the reads, and parity takes most writes.
        osds.rotate_left(pg.seed as usize % code.width());
        let mut set = ShardSet::new(code, self.epoch, osds);
        set.is_unused = self.room.loads.is_some();
        self.count(pg, &set);
        Some(set)
    }

    fn tend(&mut self, pg: PgId, set: &mut ShardSet, pressure: Pressure, balances: bool) {
        let (map, before, k) = (self.map, set.clone(), usize::from(set.code.data));
        let is_paused = [OsdFlag::NoBackfill, OsdFlag::NoRecover].into_iter().any(|flag| map.flags.has(flag));
        let lets_folds_go_on = pressure == Pressure::Urgent && set.serving(map).count() > k;
        if set.is_unused {
            let is_placed = (0..set.code.width()).all(|position| self.sites.is_placed(set, position));
            self.tend_unused(pg, set, lets_folds_go_on, balances && is_placed);
            set.changed = if *set == before { set.changed } else { self.epoch };
            return;
        }
        for holder in &mut set.holders {
            let own = holder.osd;
            let is_serving = holder.complete().is_some_and(|osd| map.is_up(osd));
            // A target that is given up removes its shards. Those of a rebuild may be needed by then.
            let may_give_up = is_serving || lets_folds_go_on;
            holder.target.take_if(|(osd, _)| {
                let is_stuck = is_paused || !self.is_below(*osd, self.limit(Some(*osd) == own));
                if Some(*osd) == own {
                    is_stuck
                } else {
                    is_stuck && may_give_up || !self.sites.contains(*osd)
                }
            });
            holder.is_complete &= !lets_folds_go_on || own.is_some_and(|osd| map.is_up(osd));
        }
        // Balancing could take the OSD that a misplaced shard needs.
        let balances = balances && (0..set.code.width()).all(|position| self.sites.is_placed(set, position));
        // Each change makes the primary begin its pass again, so only a rebuild joins one that runs.
        let may_begin = |holder: Holder| {
            holder.target.is_none()
                && !(before.has_target() && holder.complete().is_some_and(|osd| map.is_up(osd)))
        };
        for position in (0..set.code.width()).filter(|position| {
            !is_paused && can_rebuild(map, &before) && may_begin(before.holders[*position])
        }) {
            if let Some(osd) = self.target(pg, set, position, balances) {
                let holder = &mut set.holders[position];
                holder.target = Some((osd, self.epoch));
                self.shift(pg, holder.osd, osd);
                self.room.reserve(osd, pg, Some(osd) != holder.osd);
            }
        }
        if *set != before {
            set.changed = self.epoch;
        }
    }

    /// Exchanges the holders of a set without data at once.
    fn tend_unused(&mut self, pg: PgId, set: &mut ShardSet, lets_folds_go_on: bool, balances: bool) {
        for position in 0..set.code.width() {
            let own = set.holders[position].osd;
            let level_max = if !self.sites.is_placed(set, position) {
                Some(f64::INFINITY)
            } else {
                own.filter(|_| balances).and_then(|own| self.sites.level_to_leave_for(own))
            };
            let other = level_max.and_then(|level_max| self.elsewhere(pg, set, position, level_max, None));
            other.into_iter().for_each(|osd| self.shift(pg, own, osd));
            match other.or(own).filter(|osd| self.map.is_up(*osd)) {
                Some(osd) => set.holders[position] = Holder::new(osd),
                None => set.holders[position].is_complete &= !lets_folds_go_on,
            }
        }
    }

    fn settle(&mut self, pg: PgId, set: &mut ShardSet) {
        for position in 0..set.code.width() {
            let holder = set.holders[position];
            let mut osd = holder.osds().last();
            if !self.sites.is_placed(set, position) {
                let elsewhere = |fill_max| self.elsewhere(pg, set, position, f64::INFINITY, fill_max);
                let fill_max = (!set.is_unused).then_some(self.map.ratios.backfillfull);
                let Some(other) = elsewhere(fill_max).or_else(|| elsewhere(None)) else { continue };
                self.shift(pg, osd.replace(other), other);
            }
            let Some(osd) = osd else { continue };
            self.room.reserve(osd, pg, Some(osd) != holder.osd && !set.is_unused);
            set.holders[position] = Holder::new(osd);
        }
    }

    /// The best other OSD for a position that stays below a load, and perhaps a fill.
    fn elsewhere(
        &self,
        pg: PgId,
        set: &ShardSet,
        position: usize,
        level_max: f64,
        fill_max: Option<Ratio>,
    ) -> Option<OsdId> {
        let others = set.holders.iter().filter(|other| **other != set.holders[position]);
        let others: Vec<_> = others.filter_map(|other| other.osds().last()).collect();
        let share = hash_share(pg, self.pg_num);
        self.sites.lightest(pg, share, |osd| {
            self.sites.level(osd, share) < level_max
                && self.map.is_up(osd)
                && fill_max.is_none_or(|fill_max| self.room.fits(osd, pg, fill_max))
                && set.osds().all(|other| other != osd)
                && self.sites.admits(set.code, &others, osd)
        })
    }

    fn target(&self, pg: PgId, set: &ShardSet, position: usize, balances: bool) -> Option<OsdId> {
        let (holder, ratios) = (set.holders[position], self.map.ratios);
        let has_slot = |osd: &OsdId, most| self.room.incoming.get(osd).is_none_or(|(count, _)| *count < most);
        let elsewhere = |level_max, fill_max| self.elsewhere(pg, set, position, level_max, Some(fill_max));
        let returned = holder.osd.filter(|osd| !holder.is_complete && self.is_below(*osd, self.limit(true)));
        match self.sites.is_placed(set, position) {
            false => elsewhere(f64::INFINITY, ratios.backfillfull)
                .or(returned)
                .filter(|osd| has_slot(osd, INCOMING_MAX.0)),
            true if balances => elsewhere(self.sites.level_to_leave_for(holder.osd?)?, ratios.nearfull)
                .filter(|osd| has_slot(osd, INCOMING_MAX.1)),
            true => returned.filter(|osd| has_slot(osd, INCOMING_MAX.0)),
        }
    }
}
