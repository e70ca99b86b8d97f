//! Where shards go. The map has a table of their holders anyway, so they are placed by load and not by hash: evenly,
//! and nothing moves that need not. The pool's CRUSH rule gives the OSDs and their failure domains.

use crate::sizes::hash_share;
use cairn_crush::layout::Layout;
use cairn_types::{Code, Epoch, Holder, OsdFlag, OsdId, OsdMap, PgId, PoolId, Pressure, Ratio, ShardSet};
use std::collections::{BTreeMap, BTreeSet};

/// Fullness of an OSD from which on its pools fold.
pub const FOLD_FROM: Ratio = Ratio::percent(60);
/// Share of a pool that stays replicated under writes, besides its stale shards.
pub const REPLICATED_SHARE: f64 = 0.05;
/// How far it must fall below a threshold before the pressure does.
const HYSTERESIS: Ratio = Ratio::percent(2);
/// Most sets that one step changes.
const CHANGES_MAX: usize = 256;
/// Most positions that an OSD receives at once: to restore redundancy, and to even the load out. Their PGs do not fold.
const INCOMING_MAX: (usize, usize) = (8, 1);
/// Factor by which an OSD must exceed the load of another before a position moves.
const TOLERANCE: f64 = 1.02;

#[derive(Clone, Debug)]
struct Site {
    domain: i32,
    /// The first OSD on the same disk.
    disk: OsdId,
    weight: f64,
    /// Sum of the shares of the pool that it has or gets.
    load: f64,
}

/// The OSDs that may hold the shards of a pool.
#[derive(Clone, Debug)]
pub struct Sites(BTreeMap<OsdId, Site>);

impl Sites {
    /// `disk` gives one name to all OSDs that share a disk.
    pub fn of(map: &OsdMap, layout: &Layout, pool: PoolId, disk: impl Fn(OsdId) -> OsdId) -> Sites {
        let items = layout
            .crush()
            .buckets
            .iter()
            .flatten()
            .flat_map(|bucket| bucket.items.iter().zip(bucket.item_weights()));
        let site = |(&item, weight): (&i32, u32)| {
            let (osd, info) = map
                .osds
                .get(&OsdId(item))
                .filter(|info| !info.is_destroyed())
                .map(|info| (OsdId(item), info))?;
            let site = Site {
                domain: layout.rule(pool)?.domain(item)?,
                disk: disk(osd),
                weight: f64::from(weight) * info.weight.as_f64(),
                load: 0.0,
            };
            (site.weight > 0.0).then_some((osd, site))
        };
        Sites(items.filter_map(site).collect())
    }

    /// The OSDs.
    pub fn osds(&self) -> impl Iterator<Item = OsdId> {
        self.0.keys().copied()
    }

    /// Number of disks in each failure domain.
    pub fn disks(&self) -> Vec<usize> {
        let disks = Vec::from_iter(
            self.0.values().map(|site| (site.disk, site.domain)).collect::<BTreeMap<_, _>>().into_values(),
        );
        BTreeSet::from_iter(&disks)
            .into_iter()
            .map(|domain| disks.iter().filter(|other| *other == domain).count())
            .collect()
    }

    /// The code with the fewest shards in a failure domain that these OSDs can hold; `None` if the loss of one domain
    /// would then lose data.
    pub fn fit(&self, data: u8, parity: u8) -> Option<Code> {
        (1..=parity)
            .map(|per_domain| Code::new(0, data, parity, per_domain))
            .find(|code| code.is_valid() && self.holds(*code))
    }

    /// Whether there are enough disks and failure domains for a code.
    pub fn holds(&self, code: Code) -> bool {
        self.disks().into_iter().map(|disks| disks.min(code.per_domain.into())).sum::<usize>() >= code.width()
    }

    /// A code that survives what three replicas do: a failure domain and another disk. From five domains on, one is
    /// spare, so that its loss can be healed.
    pub fn automatic(&self) -> Option<Code> {
        let (data, parity) = match self.disks().len() {
            ..=3 => (3, 3),
            4 | 5 => (2, 2),
            6 => (3, 2),
            _ => (4, 2),
        };
        self.fit(data, parity).filter(|code| code.per_domain < code.parity)
    }

    /// Whether an OSD may have a position beside those that have the others.
    fn admits(&self, code: Code, others: &[OsdId], osd: OsdId) -> bool {
        let Some(site) = self.0.get(&osd) else { return false };
        let others = || others.iter().filter_map(|other| self.0.get(other));
        others().all(|other| other.disk != site.disk)
            && others().filter(|other| other.domain == site.domain).count() < code.per_domain.into()
    }

    /// Whether a position is, or is coming, where the rule and the code allow it.
    pub fn is_placed(&self, set: &ShardSet, position: usize) -> bool {
        let others = set
            .holders
            .iter()
            .enumerate()
            .filter(|(at, _)| *at != position)
            .filter_map(|(_, holder)| holder.osds().last());
        set.holders[position]
            .osds()
            .last()
            .is_some_and(|osd| self.admits(set.code, &others.collect::<Vec<_>>(), osd))
    }

    fn level(&self, osd: OsdId, more: f64) -> f64 {
        self.0.get(&osd).map_or(f64::INFINITY, |site| (site.load + more) / site.weight)
    }

    /// The level below which another OSD must stay to get a position of this one. Positions only cross the mean, so
    /// that none moves twice.
    fn level_to_leave_for(&self, osd: OsdId) -> Option<f64> {
        let sum = |of: fn(&Site) -> f64| self.0.values().map(of).sum::<f64>();
        let (own, mean) = (self.level(osd, 0.0), sum(|site| site.load) / sum(|site| site.weight));
        (own > mean).then(|| (own / TOLERANCE).min(mean.next_up()))
    }

    fn add(&mut self, osd: OsdId, share: f64) {
        self.0.entry(osd).and_modify(|site| site.load += share);
    }

    /// The least loaded among some OSDs. Ties are broken anew for each PG, so that an OSD has many partners in a rebuild.
    fn lightest(&self, pg: PgId, share: f64, is_allowed: impl Fn(OsdId) -> bool) -> Option<OsdId> {
        let rank = |osd: &OsdId| {
            (self.level(*osd, share).to_bits(), cairn_crush::hash::hash2(pg.seed, osd.0 as u32))
        };
        self.osds().filter(|osd| is_allowed(*osd)).min_by_key(rank)
    }
}

/// Whether a pool's shards could all be placed without some OSDs.
pub fn has_room_without(map: &OsdMap, layout: &Layout, pool: PoolId, gone: &[OsdId]) -> bool {
    let Some(code) = map.pools.get(&pool).and_then(|pool| pool.coding.code) else { return true };
    let mut sites = Sites::of(map, layout, pool, |osd| osd);
    sites.0.retain(|osd, _| !gone.contains(osd));
    sites.holds(code)
}

/// A position that cannot stay where it is.
#[derive(Clone, Copy, Debug)]
pub struct ForcedMove {
    /// Its PG.
    pub pg: PgId,
    /// Its holder, if that is not destroyed.
    pub from: Option<OsdId>,
    /// The OSD that will probably get it.
    pub to: OsdId,
    /// Its size as a share of the PG's coded bytes.
    pub share: f64,
}

/// The moves of a pool's shards whose OSDs are out, or where the rule does not allow them.
pub fn forced_moves(map: &OsdMap, layout: &Layout, pool: PoolId) -> Vec<ForcedMove> {
    let (mut sites, pg_num, mut moves) =
        (Sites::of(map, layout, pool, |osd| osd), map.pools[&pool].pg_num, Vec::new());
    for pg in (0..pg_num).map(|seed| PgId { pool, seed }) {
        let Some(set) = map.shard_sets(pg).last() else { continue };
        let (load, mut osds, mut leaving) = (hash_share(pg, pg_num), Vec::new(), Vec::new());
        for holder in &set.holders {
            match holder.osd.filter(|osd| sites.admits(set.code, &osds, *osd)) {
                Some(osd) => osds.push(osd),
                None => leaving.push(holder.osd),
            }
        }
        for from in leaving {
            let Some(to) = sites.lightest(pg, load, |osd| sites.admits(set.code, &osds, osd)) else { break };
            osds.push(to);
            sites.add(to, load);
            moves.push(ForcedMove { pg, from, to, share: 1.0 / f64::from(set.code.data) });
        }
    }
    moves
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
        left < set.code.data.into()
            && set.holders.iter().filter_map(|holder| holder.osd).any(|osd| gone.contains(&osd))
    };
    map.shards.iter().filter(move |(_, sets)| sets.iter().any(is_lost)).map(|(pg, _)| *pg)
}

/// Takes one step toward the wanted placement of all shards. `fills` says how full OSDs are, and `epoch` is that of the
/// changed map. Returns whether anything has changed.
pub fn step(
    map: &mut OsdMap,
    layout: &Layout,
    epoch: Epoch,
    fills: &BTreeMap<OsdId, Ratio>,
    disk: impl Fn(OsdId) -> OsdId,
) -> bool {
    let (before, mut incoming, mut changes) = (map.clone(), BTreeMap::new(), 0);
    let targets = before
        .shards
        .values()
        .flatten()
        .filter(|set| can_rebuild(&before, set))
        .flat_map(|set| &set.holders)
        .filter_map(|holder| holder.target);
    targets.for_each(|(osd, _)| *incoming.entry(osd).or_default() += 1);
    for (&id, pool) in before.pools.iter().filter(|(_, pool)| pool.coding.last_id > 0) {
        let sites = Sites::of(&before, layout, id, &disk);
        let fullest = sites.osds().filter_map(|osd| fills.get(&osd)).max();
        let pressure = fullest.map_or(pool.coding.pressure, |fullest| pressure(&before, pool, *fullest));
        if pressure != pool.coding.pressure
            && let Some(pool) = map.pools.get_mut(&id)
        {
            (pool.coding.pressure, pool.last_change, changes) = (pressure, epoch, changes + 1);
        }
        let mut planner =
            Planner { map: &before, sites, fills, incoming: &mut incoming, epoch, pg_num: pool.pg_num };
        let mut pgs: Vec<PgId> = (0..pool.pg_num).map(|seed| PgId { pool: id, seed }).collect();
        pgs.iter().for_each(|pg| before.shard_sets(*pg).iter().for_each(|set| planner.count(*pg, set)));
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

struct Planner<'a> {
    map: &'a OsdMap,
    sites: Sites,
    fills: &'a BTreeMap<OsdId, Ratio>,
    incoming: &'a mut BTreeMap<OsdId, usize>,
    epoch: Epoch,
    pg_num: u32,
}

impl Planner<'_> {
    fn count(&mut self, pg: PgId, set: &ShardSet) {
        set.holders
            .iter()
            .filter_map(|holder| holder.osds().last())
            .for_each(|osd| self.sites.add(osd, hash_share(pg, self.pg_num)));
    }

    fn is_below(&self, osd: OsdId, ratio: Ratio) -> bool {
        self.map.is_up(osd) && self.fills.get(&osd).is_none_or(|fill| *fill < ratio)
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
        let set = ShardSet::new(code, self.epoch, osds);
        self.count(pg, &set);
        Some(set)
    }

    fn tend(&mut self, pg: PgId, set: &mut ShardSet, pressure: Pressure, balances: bool) {
        let (map, before, k) = (self.map, set.clone(), usize::from(set.code.data));
        let is_paused = [OsdFlag::NoBackfill, OsdFlag::NoRecover].into_iter().any(|flag| map.flags.has(flag));
        let lets_folds_go_on = pressure == Pressure::Urgent && set.serving(map).count() > k;
        for holder in &mut set.holders {
            let own = holder.osd;
            let is_serving = holder.complete().is_some_and(|osd| map.is_up(osd));
            // A target that is given up removes its shards. Those of a rebuild may be needed by then.
            let may_give_up = is_serving || lets_folds_go_on;
            holder.target.take_if(|(osd, _)| {
                let is_stuck = is_paused || !self.is_below(*osd, map.ratios.full);
                match Some(*osd) == own {
                    true => is_stuck,
                    false => is_stuck && may_give_up || !self.sites.0.contains_key(osd),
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
                let (holder, share) = (&mut set.holders[position], hash_share(pg, self.pg_num));
                holder.target = Some((osd, self.epoch));
                holder.osd.into_iter().for_each(|old| self.sites.add(old, -share));
                self.sites.add(osd, share);
                *self.incoming.entry(osd).or_default() += 1;
            }
        }
        if *set != before {
            set.changed = self.epoch;
        }
    }

    fn target(&self, pg: PgId, set: &ShardSet, position: usize, balances: bool) -> Option<OsdId> {
        let (holder, share, ratios) = (set.holders[position], hash_share(pg, self.pg_num), self.map.ratios);
        let has_slot = |osd: &OsdId, most| self.incoming.get(osd).is_none_or(|count| *count < most);
        let elsewhere = |level_max: f64, fill_max| {
            let others: Vec<_> = set
                .holders
                .iter()
                .filter(|other| **other != holder)
                .filter_map(|other| other.osds().last())
                .collect();
            self.sites.lightest(pg, share, |osd| {
                self.sites.level(osd, share) < level_max
                    && self.is_below(osd, fill_max)
                    && set.osds().all(|other| other != osd)
                    && self.sites.admits(set.code, &others, osd)
            })
        };
        let returned = holder.osd.filter(|osd| !holder.is_complete && self.is_below(*osd, ratios.full));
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
