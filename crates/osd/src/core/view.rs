//! OSD map in the form that groups use: their placement, and the states of OSDs. One epoch, and the change to
//! the next.

use super::maps::MapsError;
use cairn_crush::placement::{self, Osds, Overrides, PgMapping, Placement};
use cairn_crush::{Placer, Scratch, binary};
use cairn_pg::{OsdState, PgMap};
use cairn_types::{CrushBlob, Epoch, OsdId, OsdInfo, OsdMap, OsdMapIncremental, PgId, PoolId, Weight};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

#[derive(Clone, PartialEq, Eq, Debug)]
struct PoolView {
    placement: placement::Pool,
    size: usize,
    min_size: usize,
    first_pg_num: Option<u32>,
}

impl PoolView {
    fn of(id: PoolId, pool: &cairn_types::Pool) -> PoolView {
        PoolView {
            placement: placement::Pool::of_map(id, pool),
            size: usize::from(pool.size),
            min_size: usize::from(pool.min_size),
            first_pg_num: pool.first_pg_num,
        }
    }
}

/// One epoch in the form that groups use. Clones share their data until it changes.
#[derive(Clone)]
pub(super) struct View {
    pub epoch: Epoch,
    /// Newest epoch in which an OSD went down or came up.
    pub osds_changed_in: Epoch,
    placer: Arc<Placer>,
    osds: Arc<Osds>,
    states: Arc<BTreeMap<OsdId, OsdState>>,
    overrides: Arc<Overrides>,
    pools: Arc<BTreeMap<PoolId, PoolView>>,
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View").field("epoch", &self.epoch).finish_non_exhaustive()
    }
}

/// Groups that a change of the map may have moved.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) enum Moved {
    #[default]
    Nobody,
    Only(BTreeSet<PgId>),
    Everybody,
}

impl Moved {
    pub fn add(&mut self, other: Moved) {
        match (&mut *self, other) {
            (_, Moved::Nobody) | (Moved::Everybody, _) => {}
            (Moved::Only(all), Moved::Only(more)) => all.extend(more),
            (_, other) => *self = other,
        }
    }
}

/// New values by group; `None` removes the value.
type ByPg<T> = Vec<(PgId, Option<T>)>;

/// Change from one epoch to the next.
#[derive(Default)]
pub(super) struct Change {
    placer: Option<Arc<Placer>>,
    pools: Vec<(PoolId, Option<PoolView>)>,
    osds: Vec<(OsdId, Option<(placement::OsdState, OsdState)>)>,
    up_thru: Vec<(OsdId, Epoch)>,
    weights: Vec<(OsdId, Weight)>,
    pg_temp: ByPg<Vec<i32>>,
    primary_temp: ByPg<OsdId>,
    upmap: ByPg<Vec<i32>>,
    upmap_items: ByPg<Vec<(i32, i32)>>,
}

impl fmt::Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Change").field("moves", &self.moves()).finish_non_exhaustive()
    }
}

impl Change {
    pub fn of(change: &OsdMapIncremental) -> Result<Change, MapsError> {
        let numbers = |osds: &Vec<OsdId>| osds.iter().map(|osd| osd.0).collect();
        let pairs = |items: &Vec<(OsdId, OsdId)>| items.iter().map(|(from, to)| (from.0, to.0)).collect();
        let pools = change.pools.iter().map(|(&id, pool)| (id, Some(PoolView::of(id, pool))));
        let osds = change.osds.iter().map(|(&osd, info)| (osd, Some((placed(info), state(info)))));
        Ok(Change {
            placer: change.crush.as_ref().map(|crush| placer(change.epoch, crush)).transpose()?,
            pools: pools.chain(change.removed_pools.iter().map(|pool| (*pool, None))).collect(),
            osds: osds.chain(change.removed_osds.iter().map(|osd| (*osd, None))).collect(),
            up_thru: change.up_thru.iter().map(|(&osd, &epoch)| (osd, epoch)).collect(),
            weights: change.weights.iter().map(|(&osd, &weight)| (osd, weight)).collect(),
            pg_temp: change.pg_temp.iter().map(|(&pg, osds)| (pg, osds.as_ref().map(numbers))).collect(),
            primary_temp: change.primary_temp.iter().map(|(&pg, &osd)| (pg, osd)).collect(),
            upmap: change.upmap.iter().map(|(&pg, osds)| (pg, osds.as_ref().map(numbers))).collect(),
            upmap_items: change
                .upmap_items
                .iter()
                .map(|(&pg, items)| (pg, items.as_ref().map(pairs)))
                .collect(),
        })
    }

    /// Groups that the change may move.
    pub fn moves(&self) -> Moved {
        let is_general = self.placer.is_some()
            || !self.pools.is_empty()
            || !self.osds.is_empty()
            || !self.weights.is_empty();
        if is_general {
            return Moved::Everybody;
        }
        let temp = self.pg_temp.iter().map(|(pg, _)| *pg).chain(self.primary_temp.iter().map(|(pg, _)| *pg));
        let upmap = self.upmap.iter().map(|(pg, _)| *pg).chain(self.upmap_items.iter().map(|(pg, _)| *pg));
        let groups: BTreeSet<PgId> = temp.chain(upmap).collect();
        if groups.is_empty() { Moved::Nobody } else { Moved::Only(groups) }
    }

    pub fn makes_pool(&self, pool: PoolId) -> bool {
        self.pools.iter().any(|(id, made)| *id == pool && made.is_some())
    }
}

fn placer(epoch: Epoch, crush: &CrushBlob) -> Result<Arc<Placer>, MapsError> {
    let bad = |why: String| MapsError::Bad { epoch, why };
    let crush = binary::decode(crush.bytes()).map_err(|error| bad(error.to_string()))?;
    Ok(Arc::new(Placer::new(&crush).map_err(|error| bad(error.to_string()))?))
}

fn state(info: &OsdInfo) -> OsdState {
    OsdState { up: info.up, up_from: info.up_from, up_thru: info.up_thru, lost_at: info.lost_at }
}

fn placed(info: &OsdInfo) -> placement::OsdState {
    placement::OsdState::from(info)
}

fn set<K: Ord + Copy, V: Clone>(map: &mut BTreeMap<K, V>, changes: &[(K, Option<V>)]) {
    for (key, value) in changes {
        match value {
            Some(value) => drop(map.insert(*key, value.clone())),
            None => drop(map.remove(key)),
        }
    }
}

impl View {
    pub fn of(map: &OsdMap) -> Result<View, MapsError> {
        Ok(View {
            epoch: map.epoch,
            osds_changed_in: map
                .osds
                .values()
                .map(|info| info.up_from.max(info.down_at))
                .max()
                .unwrap_or_default(),
            placer: placer(map.epoch, &map.crush)?,
            osds: Arc::new(Osds::from(map)),
            states: Arc::new(map.osds.iter().map(|(&osd, info)| (osd, state(info))).collect()),
            overrides: Arc::new(Overrides::from(map)),
            pools: Arc::new(map.pools.iter().map(|(&id, pool)| (id, PoolView::of(id, pool))).collect()),
        })
    }

    /// Applies the change to the next epoch.
    pub fn follow(&mut self, change: &Change) {
        let Change { placer, pools, osds, up_thru, weights, pg_temp, primary_temp, upmap, upmap_items } =
            change;
        self.epoch = self.epoch.next();
        if let Some(placer) = placer {
            self.placer = Arc::clone(placer);
        }
        if !pools.is_empty() {
            set(Arc::make_mut(&mut self.pools), pools);
        }
        if !osds.is_empty() || !weights.is_empty() {
            let table = Arc::make_mut(&mut self.osds);
            for (osd, new) in osds {
                table.set(*osd, new.map_or(placement::OsdState::ABSENT, |(placed, _)| placed));
            }
            for (osd, weight) in weights {
                table.set(*osd, placement::OsdState { weight: *weight, ..table.state(osd.0) });
            }
        }
        if !osds.is_empty() || !up_thru.is_empty() {
            let states = Arc::make_mut(&mut self.states);
            for (osd, new) in osds {
                let incarnation = |state: &OsdState| state.up.then_some(state.up_from);
                if states.get(osd).and_then(incarnation) != new.and_then(|(_, state)| incarnation(&state)) {
                    self.osds_changed_in = self.epoch;
                }
                set(states, &[(*osd, new.map(|(_, state)| state))]);
            }
            for (osd, epoch) in up_thru {
                states.entry(*osd).and_modify(|state| state.up_thru = *epoch);
            }
        }
        let has_overrides =
            !pg_temp.is_empty() || !primary_temp.is_empty() || !upmap.is_empty() || !upmap_items.is_empty();
        if has_overrides {
            let overrides = Arc::make_mut(&mut self.overrides);
            set(&mut overrides.pg_temp, pg_temp);
            set(&mut overrides.primary_temp, primary_temp);
            set(&mut overrides.upmap, upmap);
            set(&mut overrides.upmap_items, upmap_items);
        }
    }

    /// State of a group in this epoch; `None` if it does not exist.
    pub fn group(&self, pgid: PgId, scratch: &mut Places) -> Option<PgMap> {
        let pool = self.pools.get(&pgid.pool)?;
        if pgid.seed >= pool.placement.pg_num {
            return None;
        }
        let Places { scratch, mapping } = scratch;
        let placement = Placement { placer: &self.placer, osds: &self.osds, overrides: &self.overrides };
        placement.map(&pool.placement, pgid.seed, scratch, mapping);
        let (up, acting) = mapping.sets();
        Some(PgMap {
            since: self.epoch,
            epoch: self.epoch,
            up,
            up_primary: mapping.up_primary,
            acting,
            primary: mapping.acting_primary,
            size: pool.size,
            min_size: pool.min_size,
            split_bits: pgid.split_bits(pool.first_pg_num, pool.placement.pg_num),
            osds: Arc::clone(&self.states),
        })
    }

    /// The group that has the objects of `pgid` in this epoch: itself, or the one that it splits from later.
    pub fn ancestor(&self, pgid: PgId) -> PgId {
        self.pools.get(&pgid.pool).map_or(pgid, |pool| pgid.ancestor(pool.placement.pg_num))
    }

    pub fn states(&self) -> &Arc<BTreeMap<OsdId, OsdState>> {
        &self.states
    }

    /// All groups of all pools.
    pub fn groups(&self) -> impl Iterator<Item = PgId> {
        self.pools
            .iter()
            .flat_map(|(&pool, view)| (0..view.placement.pg_num).map(move |seed| PgId { pool, seed }))
    }

    pub fn has_pool(&self, pool: PoolId) -> bool {
        self.pools.contains_key(&pool)
    }

    pub fn has_pg(&self, pgid: PgId) -> bool {
        self.pools.get(&pgid.pool).is_some_and(|pool| pgid.seed < pool.placement.pg_num)
    }

    /// See [`PgId::hash_bits`]; `None` if the pool does not exist.
    pub fn hash_bits(&self, pgid: PgId) -> Option<u8> {
        Some(pgid.hash_bits(self.pools.get(&pgid.pool)?.placement.pg_num))
    }

    /// Group of an object with this hash; `None` if the pool does not exist.
    pub fn group_of(&self, pool: PoolId, hash: u32) -> Option<PgId> {
        Some(self.pools.get(&pool)?.placement.pg_of_hash(hash))
    }

    /// Returns whether this equals the view of `map`, which shows that all changes were applied correctly.
    pub fn is_of(&self, map: &OsdMap) -> bool {
        let pools = map.pools.iter().map(|(&id, pool)| (id, PoolView::of(id, pool)));
        let states = map.osds.iter().map(|(&osd, info)| (osd, state(info)));
        self.epoch == map.epoch
            && states.eq(self.states.iter().map(|(&osd, &state)| (osd, state)))
            && pools.eq(self.pools.iter().map(|(&id, pool)| (id, pool.clone())))
            && map.osds.iter().all(|(osd, info)| self.osds.state(osd.0) == placed(info))
            && *self.overrides == Overrides::from(map)
    }
}

/// Memory for computing placements, reused between calls.
pub(super) struct Places {
    scratch: Scratch,
    mapping: PgMapping,
}

impl Clone for Places {
    fn clone(&self) -> Places {
        Places::new()
    }
}

impl fmt::Debug for Places {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Places")
    }
}

impl Places {
    pub fn new() -> Places {
        Places { scratch: Scratch::new(), mapping: PgMapping::default() }
    }
}
