//! Where an OSD map puts each placement group, and where its rule would allow it.

use crate::binary::{self, BinaryError};
use crate::legal::{RuleCheck, Violation};
use crate::placement::{Osds, Overrides, Placement, Pool};
use crate::{CrushMap, MapError, Placer, Scratch};
use cairn_types::{OsdId, OsdMap, PgId, PoolId};
use std::collections::BTreeMap;
use thiserror::Error;

/// Most pairs in one entry of `upmap_items`. Beyond them a full upmap is smaller.
const PAIRS_MAX: usize = 5;

/// The CRUSH map inside an OSD map is unusable. The monitors publish no such map.
#[derive(Debug, Error)]
pub enum LayoutError {
    /// It cannot be decoded.
    #[error(transparent)]
    Decode(#[from] BinaryError),
    /// It is invalid.
    #[error(transparent)]
    Map(#[from] MapError),
}

/// An OSD map, prepared for planning. Sets include OSDs that are down, and are empty for an unknown pool.
pub struct Layout {
    crush: CrushMap,
    placer: Placer,
    osds: Osds,
    overrides: Overrides,
    pools: BTreeMap<PoolId, Pool>,
    /// By rule and pool size.
    rules: BTreeMap<(usize, u32), RuleCheck>,
}

impl Layout {
    /// Prepares a map.
    pub fn of(map: &OsdMap) -> Result<Layout, LayoutError> {
        let crush = binary::decode(map.crush.bytes())?;
        let (placer, osds) = (Placer::new(&crush)?, Osds::from(map));
        let pools: BTreeMap<_, _> =
            map.pools.iter().map(|(&id, pool)| (id, Pool::of_map(id, pool))).collect();
        let mut rules = BTreeMap::new();
        for &Pool { rule, size, .. } in pools.values() {
            rules.entry((rule, size)).or_insert_with(|| RuleCheck::new(&crush, rule, size as usize, &osds));
        }
        Ok(Layout { crush, placer, osds, overrides: Overrides::from(map), pools, rules })
    }

    /// The decoded CRUSH map.
    pub fn crush(&self) -> &CrushMap {
        &self.crush
    }

    /// For up sets, acting sets and primaries.
    pub fn placement(&self) -> Placement<'_> {
        Placement { placer: &self.placer, osds: &self.osds, overrides: &self.overrides }
    }

    pub fn rule(&self, pool: PoolId) -> Option<&RuleCheck> {
        self.pools.get(&pool).and_then(|pool| self.rules.get(&(pool.rule, pool.size)))
    }

    /// The OSDs of a group without its upmap.
    pub fn by_crush(&self, pg: PgId, scratch: &mut Scratch) -> Vec<i32> {
        let mut set = Vec::new();
        if let Some(pool) = self.pools.get(&pg.pool) {
            self.placement().map_raw(pool, pool.placement_seed(pg.seed), scratch, &mut set);
        }
        set
    }

    /// The OSDs of a group.
    pub fn set(&self, pg: PgId, scratch: &mut Scratch) -> Vec<i32> {
        self.upmapped(pg, self.by_crush(pg, scratch))
    }

    /// Applies the upmap of a group to the result of [`Layout::by_crush`].
    pub fn upmapped(&self, pg: PgId, mut by_crush: Vec<i32>) -> Vec<i32> {
        self.placement().apply_upmap(pg, &mut by_crush);
        by_crush
    }

    /// Checks that a set obeys the rule of a group, and has no fewer copies than CRUSH finds. The choice of CRUSH
    /// itself always passes.
    pub fn check(&self, pg: PgId, set: &[i32], scratch: &mut Scratch) -> Result<(), Violation> {
        let obeys = self.rule(pg.pool).map_or(Err(Violation::TooMany(0)), |rule| rule.check(set));
        if obeys.is_ok() && self.pools.get(&pg.pool).is_some_and(|pool| set.len() == pool.size as usize) {
            return Ok(());
        }
        match self.by_crush(pg, scratch) {
            own if own == set => Ok(()),
            own if own.len() > set.len() => obeys.and(Err(Violation::TooFew(own.len()))),
            _ => obeys,
        }
    }

    /// A legal set that keeps what it can of `old`, and takes the rest from `by_crush`.
    pub fn nearest(&self, pool: PoolId, old: &[i32], by_crush: &[i32]) -> Vec<i32> {
        let mut others = by_crush.to_vec();
        others.sort_by_key(|&osd| !self.osds.state(osd).is_up);
        let set = self.rule(pool).map_or(Vec::new(), |rule| rule.select(old.iter().copied().chain(others)));
        // If the group changes anyway, its order is not worth an entry in the map.
        let saves_nothing = set != old && set.iter().all(|osd| by_crush.contains(osd));
        if saves_nothing || set.len() < by_crush.len() { by_crush.to_vec() } else { set }
    }
}

/// Gives a group the set `wanted`, or that of CRUSH if it is empty. Pairs are preferred to a full upmap, because the
/// other copies then follow CRUSH.
pub fn write_upmap(map: &mut OsdMap, pg: PgId, by_crush: &[i32], wanted: &[i32]) {
    map.upmap.remove(&pg);
    map.upmap_items.remove(&pg);
    if wanted.is_empty() || wanted == by_crush {
        return;
    }
    let changed = by_crush.iter().zip(wanted).filter(|(from, to)| from != to);
    let pairs: Vec<_> = changed.map(|(&from, &to)| (OsdId(from), OsdId(to))).collect();
    let times = |osd: OsdId| by_crush.iter().filter(|&&other| other == osd.0).count();
    let is_plain = pairs.iter().all(|&(from, to)| times(from) == 1 && times(to) == 0);
    if is_plain && by_crush.len() == wanted.len() && pairs.len() <= PAIRS_MAX {
        map.upmap_items.insert(pg, pairs);
    } else {
        map.upmap.insert(pg, wanted.iter().copied().map(OsdId).collect());
    }
}
