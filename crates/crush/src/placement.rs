//! Mapping of an object to its OSDs, as in Ceph's OSD map: name → placement group → raw → up → acting.
//!
//! The steps and their order are those of `OSDMap::_pg_to_up_acting_osds` (Ceph's `src/osd/OSDMap.cc`).

mod map;

use crate::hash::{PartialHash, hash_bytes, hash2};
use crate::{NO_ITEM, Placer, Scratch};
use cairn_types::{OsdId, OsdSet, PgId, PoolId, Weight};
use std::collections::BTreeMap;

/// Separator between namespace and name in the hashed string.
const NAMESPACE_SEPARATOR: u8 = 0x1f;

/// Properties of a pool that affect placement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pool {
    pub id: PoolId,
    /// Number of replicas, or of chunks of an erasure code.
    pub size: u32,
    /// Number of placement groups, above 0.
    pub pg_num: u32,
    /// Number of placement groups that are placed independently of each other: above 0, at most `pg_num`.
    pub pgp_num: u32,
    /// Number of the pool's CRUSH rule.
    pub rule: usize,
    /// Whether positions matter, as for erasure codes, so that a lost OSD leaves a hole. In a replicated pool
    /// the other OSDs move up.
    pub is_positional: bool,
    /// Whether the pool ID is part of the placement hash (`hashpspool` in Ceph, set for every pool since
    /// 2013). Without it the placement groups of all pools are on the same OSDs.
    pub is_seeded: bool,
}

impl Pool {
    /// Placement group of an object, by the hash of its name.
    pub fn pg_of_hash(&self, hash: u32) -> PgId {
        PgId { pool: self.id, seed: stable_mod(hash, self.pg_num) }
    }

    /// Input to CRUSH for a placement group's seed, or for the whole hash of an object in the group.
    pub fn placement_seed(&self, seed: u32) -> u32 {
        let seed = stable_mod(seed, self.pgp_num);
        // Ceph uses only the lower half of the pool ID.
        let pool = self.id.0 as u32;
        if self.is_seeded { hash2(seed, pool) } else { seed.wrapping_add(pool) }
    }
}

/// Hash that determines the placement of an object. It covers the locator key if there is one, or else the
/// name, preceded by the namespace if there is one.
pub fn object_hash(namespace: &str, key: &str, name: &str) -> u32 {
    let placed_by = if key.is_empty() { name } else { key };
    match namespace {
        "" => hash_bytes(&[placed_by.as_bytes()]),
        _ => hash_bytes(&[namespace.as_bytes(), &[NAMESPACE_SEPARATOR], placed_by.as_bytes()]),
    }
}

/// [`object_hash`] for names with a common beginning, which is hashed only once.
#[derive(Clone, Debug)]
pub struct NameHasher {
    namespace: String,
    /// The state after so many bytes of the name; `None` if no block ends within the common ones.
    begun: Option<(PartialHash, usize)>,
}

impl NameHasher {
    pub fn new(namespace: &str, beginning: &str) -> NameHasher {
        let separator: &[u8] = if namespace.is_empty() { &[] } else { &[NAMESPACE_SEPARATOR] };
        let (common, mut hash) =
            ([namespace.as_bytes(), separator, beginning.as_bytes()].concat(), PartialHash::EMPTY);
        let hashed = beginning.len().checked_sub(hash.add(&common).len());
        NameHasher { namespace: namespace.to_owned(), begun: hashed.map(|hashed| (hash, hashed)) }
    }

    /// The hash of a name with that beginning.
    #[inline]
    pub fn hash(&self, name: &str) -> u32 {
        match self.begun {
            Some((hash, hashed)) => hash.finish(&name.as_bytes()[hashed..]),
            None => object_hash(&self.namespace, "", name),
        }
    }
}

/// `x` modulo `count`, computed such that most results stay the same when `count` grows by one: only values
/// that get the new number change. `count` must be above 0.
pub fn stable_mod(x: u32, count: u32) -> u32 {
    let mask = u32::MAX.checked_shr((count - 1).leading_zeros()).unwrap_or(0);
    if x & mask < count { x & mask } else { x & (mask >> 1) }
}

/// Properties of an OSD that affect placement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OsdState {
    pub exists: bool,
    pub is_up: bool,
    /// In-weight: 1.0 is fully in, 0 is out.
    pub weight: Weight,
    /// Share of its placement groups for which the OSD may be primary: 1.0 for all.
    pub primary_affinity: Weight,
}

impl OsdState {
    /// An OSD that is up, in, and may be primary.
    pub const READY: OsdState =
        OsdState { exists: true, is_up: true, weight: Weight::ONE, primary_affinity: Weight::ONE };
    /// An OSD that does not exist.
    pub const ABSENT: OsdState =
        OsdState { exists: false, is_up: false, weight: Weight::ZERO, primary_affinity: Weight::ONE };
}

/// States of all OSDs by ID. The weights are also stored separately, as CRUSH needs them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Osds {
    states: Vec<OsdState>,
    weights: Vec<Weight>,
}

impl Osds {
    /// Creates the table from the states, which are indexed by OSD ID.
    pub fn new(states: Vec<OsdState>) -> Self {
        let weights = states.iter().map(|state| state.weight).collect();
        Osds { states, weights }
    }

    /// State of an OSD. It is [`OsdState::ABSENT`] for IDs beyond the last one and for [`NO_ITEM`].
    pub fn state(&self, osd: i32) -> OsdState {
        let state = usize::try_from(osd).ok().and_then(|osd| self.states.get(osd));
        state.copied().unwrap_or(OsdState::ABSENT)
    }

    /// Sets the state of an OSD, and adds the OSD if it is new.
    pub fn set(&mut self, osd: OsdId, state: OsdState) {
        let Ok(index) = usize::try_from(osd.0) else { return };
        if self.states.len() <= index {
            self.states.resize(index + 1, OsdState::ABSENT);
            self.weights.resize(index + 1, Weight::ZERO);
        }
        self.states[index] = state;
        self.weights[index] = state.weight;
    }

    /// In-weights by OSD ID.
    pub fn weights(&self) -> &[Weight] {
        &self.weights
    }

    fn is_up(&self, osd: i32) -> bool {
        let state = self.state(osd);
        state.exists && state.is_up
    }

    /// Whether the OSD is known and out, so that an override must not use it.
    fn is_out(&self, osd: i32) -> bool {
        usize::try_from(osd).ok().and_then(|osd| self.weights.get(osd)).is_some_and(|&weight| weight.0 == 0)
    }
}

/// Exceptions to the placement by CRUSH.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Overrides {
    /// Complete OSD lists of placement groups (`pg-upmap`). An entry is ignored while any of its OSDs is out.
    pub upmap: BTreeMap<PgId, Vec<i32>>,
    /// Replacements of single OSDs of placement groups (`pg-upmap-items`), as (from, to), applied in order. A
    /// pair is ignored while its second OSD is out or already holds the group.
    pub upmap_items: BTreeMap<PgId, Vec<(i32, i32)>>,
    /// Acting sets that serve placement groups until the up set is ready.
    pub pg_temp: BTreeMap<PgId, Vec<i32>>,
    /// Primaries that replace the first OSD of a placement group.
    pub primary_temp: BTreeMap<PgId, OsdId>,
}

/// Location of one placement group. Reuse it for the next group, so that no more memory is allocated once it
/// has grown.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PgMapping {
    /// OSDs according to CRUSH and the upmaps, including those that are down. Here and below [`NO_ITEM`] is a
    /// hole.
    pub raw: Vec<i32>,
    /// OSDs that should hold the group now.
    pub up: Vec<i32>,
    /// OSD that should be primary.
    pub up_primary: Option<OsdId>,
    /// OSDs that hold the group now.
    pub acting: Vec<i32>,
    /// OSD that is primary now.
    pub acting_primary: Option<OsdId>,
}

impl PgMapping {
    /// The up set and the acting set.
    pub fn sets(&self) -> (OsdSet, OsdSet) {
        let set =
            |osds: &[i32]| OsdSet::with_holes(osds.iter().map(|&osd| (osd != NO_ITEM).then_some(OsdId(osd))));
        (set(&self.up), set(&self.acting))
    }
}

/// The parts of an OSD map that determine placement.
#[derive(Clone, Copy)]
pub struct Placement<'a> {
    /// The prepared CRUSH map.
    pub placer: &'a Placer,
    /// States of the OSDs.
    pub osds: &'a Osds,
    /// Exceptions to the placement by CRUSH.
    pub overrides: &'a Overrides,
}

impl Placement<'_> {
    /// Maps a placement group, given by its seed or by the hash of one of its objects.
    pub fn map(&self, pool: &Pool, seed: u32, scratch: &mut Scratch, mapping: &mut PgMapping) {
        let pg = pool.pg_of_hash(seed);
        let placement_seed = pool.placement_seed(seed);
        self.map_raw(pool, placement_seed, scratch, &mut mapping.raw);
        self.apply_upmap(pg, &mut mapping.raw);

        mapping.up.clear();
        for &osd in &mapping.raw {
            match (self.osds.is_up(osd), pool.is_positional) {
                (true, _) => mapping.up.push(osd),
                (false, true) => mapping.up.push(NO_ITEM),
                (false, false) => {}
            }
        }
        mapping.up_primary = first_of(&mapping.up);
        self.apply_affinity(pool, placement_seed, mapping);

        mapping.acting.clear();
        for &osd in self.overrides.pg_temp.get(&pg).map_or(&[][..], Vec::as_slice) {
            match (self.osds.is_up(osd), pool.is_positional) {
                (true, _) => mapping.acting.push(osd),
                (false, true) => mapping.acting.push(NO_ITEM),
                (false, false) => {}
            }
        }
        let primary_temp = self.overrides.primary_temp.get(&pg).copied();
        mapping.acting_primary = primary_temp.or_else(|| first_of(&mapping.acting));
        if mapping.acting.is_empty() {
            mapping.acting.extend_from_slice(&mapping.up);
            mapping.acting_primary = mapping.acting_primary.or(mapping.up_primary);
        }
    }

    /// Maps a group by CRUSH, and removes OSDs that do not exist.
    pub(crate) fn map_raw(
        &self,
        pool: &Pool,
        placement_seed: u32,
        scratch: &mut Scratch,
        raw: &mut Vec<i32>,
    ) {
        let choose_args = self.placer.choose_args(pool.id.0);
        let weights = self.osds.weights();
        let size = pool.size as usize;
        let placed = self.placer.place(pool.rule, placement_seed as i32, size, weights, choose_args, scratch);
        raw.clear();
        for &osd in placed {
            match (self.osds.state(osd).exists, pool.is_positional) {
                (true, _) => raw.push(osd),
                (false, true) => raw.push(NO_ITEM),
                (false, false) => {}
            }
        }
    }

    pub(crate) fn apply_upmap(&self, pg: PgId, raw: &mut Vec<i32>) {
        if let Some(wanted) = self.overrides.upmap.get(&pg) {
            if wanted.iter().any(|&osd| osd != NO_ITEM && self.osds.is_out(osd)) {
                return;
            }
            raw.clear();
            raw.extend_from_slice(wanted);
        }
        for &(from, to) in self.overrides.upmap_items.get(&pg).map_or(&[][..], Vec::as_slice) {
            if raw.contains(&to) || to != NO_ITEM && self.osds.is_out(to) {
                continue;
            }
            if let Some(place) = raw.iter_mut().find(|osd| **osd == from) {
                *place = to;
            }
        }
    }

    /// Chooses the primary by affinity. Skips OSDs with a low affinity, depending on a hash of group and OSD.
    /// If all are skipped, the first OSD is primary.
    fn apply_affinity(&self, pool: &Pool, placement_seed: u32, mapping: &mut PgMapping) {
        let affinity = |osd: i32| self.osds.state(osd).primary_affinity;
        if mapping.up.iter().all(|&osd| osd == NO_ITEM || affinity(osd) == Weight::ONE) {
            return;
        }
        let is_willing = |osd: i32| {
            let affinity = affinity(osd);
            affinity >= Weight::ONE || hash2(placement_seed, osd as u32) >> 16 < affinity.0
        };
        let is_osd = |osd: i32| osd != NO_ITEM;
        let willing = mapping.up.iter().position(|&osd| is_osd(osd) && is_willing(osd));
        let Some(place) = willing.or_else(|| mapping.up.iter().position(|&osd| is_osd(osd))) else { return };
        mapping.up_primary = Some(OsdId(mapping.up[place]));
        if !pool.is_positional {
            mapping.up[..=place].rotate_right(1);
        }
    }
}

fn first_of(osds: &[i32]) -> Option<OsdId> {
    osds.iter().find(|&&osd| osd != NO_ITEM).map(|&osd| OsdId(osd))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::build::{ReplicaMode, SimpleRule};
    use crate::{Algorithm, CrushMap, Tunables};

    const OSDS: i32 = 8;

    fn placer() -> Placer {
        let mut map = CrushMap::new(Tunables::default());
        let root = map.add_bucket("default", "root", Algorithm::Straw2).unwrap();
        for osd in 0..OSDS {
            map.add_device(osd, &format!("osd.{osd}"), Weight::ONE, None, root).unwrap();
        }
        for (name, mode) in [("replicated", ReplicaMode::Firstn), ("erasure", ReplicaMode::Indep)] {
            let rule = SimpleRule {
                name,
                root: "default",
                failure_domain: "osd",
                class: None,
                mode,
                is_erasure: false,
            };
            map.add_simple_rule(&rule).unwrap();
        }
        Placer::new(&map).unwrap()
    }

    fn pool(is_positional: bool) -> Pool {
        Pool {
            id: PoolId(3),
            size: 3,
            pg_num: 64,
            pgp_num: 64,
            rule: usize::from(is_positional),
            is_positional,
            is_seeded: true,
        }
    }

    fn map(pool: &Pool, seed: u32, osds: &Osds, overrides: &Overrides) -> PgMapping {
        let placer = placer();
        let mut mapping = PgMapping::default();
        Placement { placer: &placer, osds, overrides }.map(pool, seed, &mut Scratch::new(), &mut mapping);
        mapping
    }

    fn all_ready() -> Osds {
        Osds::new(vec![OsdState::READY; OSDS as usize])
    }

    #[test]
    fn names_are_hashed_with_namespace_and_key() {
        assert_eq!(object_hash("", "", "x"), 0xd6d9_af33);
        assert_eq!(object_hash("ns1", "", "x"), 0x5850_e139);
        assert_eq!(object_hash("ns1", "x", "anything"), 0x5850_e139);
        assert_eq!(object_hash("", "", "obj1"), 0x6cf8_deff);
    }

    #[test]
    fn stable_mod_moves_objects_only_to_new_groups() {
        for count in 1..300 {
            for x in 0..2000 {
                let (before, after) = (stable_mod(x, count), stable_mod(x, count + 1));
                assert!(before < count && (after == before || after == count), "{x} {count}");
            }
        }
        assert_eq!(stable_mod(u32::MAX, u32::MAX), 0x7fff_ffff);
        assert_eq!(stable_mod(12, 1), 0);
    }

    #[test]
    fn a_down_osd_leaves_a_hole_or_the_others_move_up() {
        for is_positional in [false, true] {
            let pool = pool(is_positional);
            let whole = map(&pool, 5, &all_ready(), &Overrides::default());
            assert_eq!((whole.raw.len(), &whole.acting), (3, &whole.up));
            let mut osds = all_ready();
            osds.set(OsdId(whole.up[0]), OsdState { is_up: false, ..OsdState::READY });
            let mapping = map(&pool, 5, &osds, &Overrides::default());
            assert_eq!(mapping.raw, whole.raw);
            let rest = &whole.up[1..];
            let expected = if is_positional { [&[NO_ITEM], rest].concat() } else { rest.to_vec() };
            assert_eq!(mapping.up, expected);
            let second = mapping.sets().1.positions().position(|osd| osd == Some(OsdId(whole.up[1])));
            assert_eq!(second, Some(usize::from(is_positional)));
            assert_eq!(mapping.up_primary, Some(OsdId(whole.up[1])));
        }
    }

    #[test]
    fn upmaps_apply_while_their_targets_are_in() {
        let pool = pool(false);
        let pg = pool.pg_of_hash(9);
        let mut osds = all_ready();
        let crush = map(&pool, 9, &osds, &Overrides::default()).raw;
        let spare: Vec<i32> = (0..OSDS).filter(|osd| !crush.contains(osd)).collect();
        let mut overrides = Overrides::default();
        overrides
            .upmap_items
            .insert(pg, vec![(crush[1], spare[0]), (crush[2], crush[0]), (spare[1], spare[2])]);
        // The second pair would use one OSD twice. The third starts from an OSD that does not hold the group.
        assert_eq!(map(&pool, 9, &osds, &overrides).up, [crush[0], spare[0], crush[2]]);
        overrides.upmap.insert(pg, vec![spare[1], crush[1], spare[2]]);
        assert_eq!(map(&pool, 9, &osds, &overrides).up, [spare[1], spare[0], spare[2]]);
        osds.set(OsdId(spare[0]), OsdState { weight: Weight::ZERO, ..OsdState::READY });
        assert_eq!(map(&pool, 9, &osds, &overrides).up, [spare[1], crush[1], spare[2]]);
        osds.set(OsdId(spare[2]), OsdState { weight: Weight::ZERO, ..OsdState::READY });
        let raw = map(&pool, 9, &osds, &Overrides::default()).raw;
        assert_eq!(map(&pool, 9, &osds, &overrides).up, raw);
    }

    #[test]
    fn an_osd_without_primary_affinity_is_primary_only_as_a_last_resort() {
        for is_positional in [false, true] {
            let pool = pool(is_positional);
            let plain = map(&pool, 7, &all_ready(), &Overrides::default()).up;
            let mut osds = all_ready();
            let unwilling = OsdState { primary_affinity: Weight::ZERO, ..OsdState::READY };
            osds.set(OsdId(plain[0]), unwilling);
            let mapping = map(&pool, 7, &osds, &Overrides::default());
            assert_eq!(mapping.up_primary, Some(OsdId(plain[1])));
            let moved = [plain[1], plain[0], plain[2]];
            assert_eq!(mapping.up, if is_positional { plain.clone() } else { moved.to_vec() });
            let mapping = map(&pool, 7, &Osds::new(vec![unwilling; OSDS as usize]), &Overrides::default());
            assert_eq!((mapping.up_primary, mapping.up), (Some(OsdId(plain[0])), plain));
        }
    }

    #[test]
    fn half_the_primary_affinity_halves_the_number_of_primaries() {
        let pool = Pool { pg_num: 4096, pgp_num: 4096, ..pool(false) };
        let half = OsdState { primary_affinity: Weight(0x8000), ..OsdState::READY };
        let mut osds = all_ready();
        osds.set(OsdId(0), half);
        let (placer, overrides) = (placer(), Overrides::default());
        let (mut scratch, mut mapping) = (Scratch::new(), PgMapping::default());
        let mut led = [0_u32; 2];
        for seed in 0..pool.pg_num {
            for (led, osds) in led.iter_mut().zip([&all_ready(), &osds]) {
                Placement { placer: &placer, osds, overrides: &overrides }.map(
                    &pool,
                    seed,
                    &mut scratch,
                    &mut mapping,
                );
                *led += u32::from(mapping.up_primary == Some(OsdId(0)));
            }
        }
        // Half of the groups should keep the primary, within four standard deviations of sqrt(n / 4).
        let expected = f64::from(led[0]) / 2.0;
        assert!((f64::from(led[1]) - expected).abs() < 4.0 * (f64::from(led[0]) / 4.0).sqrt(), "{led:?}");
    }

    #[test]
    fn pg_temp_applies_while_its_osds_are_up() {
        let pool = pool(false);
        let pg = pool.pg_of_hash(3);
        let mut osds = all_ready();
        let up = map(&pool, 3, &osds, &Overrides::default()).up;
        let spare: Vec<i32> = (0..OSDS).filter(|osd| !up.contains(osd)).collect();
        let mut overrides = Overrides::default();
        overrides.pg_temp.insert(pg, vec![spare[0], up[1]]);
        let mapping = map(&pool, 3, &osds, &overrides);
        assert_eq!((&mapping.up, mapping.up_primary), (&up, Some(OsdId(up[0]))));
        assert_eq!((mapping.acting, mapping.acting_primary), (vec![spare[0], up[1]], Some(OsdId(spare[0]))));
        overrides.primary_temp.insert(pg, OsdId(up[1]));
        assert_eq!(map(&pool, 3, &osds, &overrides).acting_primary, Some(OsdId(up[1])));
        overrides.primary_temp.clear();
        osds.set(OsdId(spare[0]), OsdState { is_up: false, ..OsdState::READY });
        assert_eq!(map(&pool, 3, &osds, &overrides).acting, [up[1]]);
        osds.set(OsdId(up[1]), OsdState { is_up: false, ..OsdState::READY });
        let mapping = map(&pool, 3, &osds, &overrides);
        assert_eq!(mapping.acting, mapping.up);
    }
}
