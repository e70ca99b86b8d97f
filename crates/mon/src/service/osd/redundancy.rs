//! Checks whether placement groups have enough copies without one of their OSDs.

use super::crush;
use super::timing::MISSED_AFTER_MS;
use cairn_crush::placement::{self, Osds, Overrides, PgMapping, Placement};
use cairn_crush::{Placer, Scratch};
use cairn_mon_api::timing::COPIES_LEFT_MIN;
use cairn_types::ShardSet;
use cairn_types::{Digest, OsdId, OsdMap, PgId, PgProblem, PgState, Pool, PoolId};
use std::collections::BTreeMap;

/// Checks whether all copies of a placement group exist and are up.
fn is_complete(state: PgState) -> bool {
    let lacks = PgState::STALE | PgState::UNDERSIZED | PgState::DEGRADED;
    state.has(PgState::ACTIVE | PgState::CLEAN) && !state.has_any(lacks)
}

/// Returns the number of placement groups whose state is unknown: they have not reported, or have a problem and are
/// not in the list, which the mgr truncates.
pub(in crate::service) fn unknown_pgs(map: &OsdMap, digest: Option<&Digest>) -> u64 {
    let wanted: u64 = map.pools.values().map(|pool| u64::from(pool.pg_num)).sum();
    let Some(digest) = digest else { return wanted };
    let incomplete = digest.pgs_where(|state| !is_complete(state));
    let listed = digest.problems.iter().filter(|problem| !is_complete(problem.state)).count() as u64;
    wanted.saturating_sub(digest.pg_total()) + incomplete.saturating_sub(listed)
}

/// Checks whether the state of all placement groups is known and those on `osd` have all their copies.
pub(super) fn has_all_copies(map: &OsdMap, digest: &Digest, osd: OsdId) -> bool {
    let mut incomplete = digest.problems.iter().filter(|problem| !is_complete(problem.state));
    unknown_pgs(map, Some(digest)) == 0
        && incomplete.all(|problem| problem.state.has(PgState::ACTIVE) && !problem.acting.contains(&osd))
}

/// Checks whether a placement group on `osd` would have too few copies without it, if all have all their copies now.
pub(super) fn is_needed_by_pools(map: &OsdMap, digest: &Digest, osd: OsdId) -> bool {
    let copies_min = |pool: &Pool| pool.min_size.max(COPIES_LEFT_MIN);
    // Most pools can always do without one copy.
    let is_tight = map.pools.values().any(|pool| pool.size.saturating_sub(1) < copies_min(pool));
    // As with replicas, one more loss must be survived.
    let needs_shard = |set: &ShardSet| {
        set.serving(map).any(|other| other == osd)
            && set.serving(map).count() < usize::from(set.code.data) + 2
    };
    map.all_used_shard_sets().any(|(_, set)| needs_shard(set))
        || is_tight && !needed_pgs(map, digest, &BTreeMap::from([(osd, ())]), copies_min).is_empty()
}

/// Counts the placement groups that would have fewer than `copies_min` complete copies, or too few shards, without a set of OSDs, for
/// each set and pool. `sets` has the set of each OSD. Computes where all placement groups are.
pub(in crate::service) fn needed_pgs<K: Ord + Clone>(
    map: &OsdMap,
    digest: &Digest,
    sets: &BTreeMap<OsdId, K>,
    copies_min: impl Fn(&Pool) -> u8,
) -> BTreeMap<(K, PoolId), u64> {
    if sets.is_empty() {
        return BTreeMap::new();
    }
    let Some(placer) = crush::decode(&map.crush).ok().and_then(|crush| Placer::new(&crush).ok()) else {
        // The monitors accept no such map. Without one, every group may need every OSD.
        let all = |set: &K| {
            map.pools.iter().map(|(id, pool)| ((set.clone(), *id), pool.pg_num.into())).collect::<Vec<_>>()
        };
        return sets.values().flat_map(all).collect();
    };
    let mut needed = BTreeMap::new();
    let (osds, overrides) = (Osds::from(map), Overrides::from(map));
    let placement = Placement { placer: &placer, osds: &osds, overrides: &overrides };
    let problems: BTreeMap<PgId, &PgProblem> =
        digest.problems.iter().map(|problem| (problem.pg, problem)).collect();
    let (mut scratch, mut mapping) = (Scratch::new(), PgMapping::default());
    for (&id, pool) in &map.pools {
        let (copies_min, place) = (usize::from(copies_min(pool)), placement::Pool::of_map(id, pool));
        for seed in 0..pool.pg_num {
            placement.map(&place, seed, &mut scratch, &mut mapping);
            let acting = || mapping.acting.iter().map(|osd| OsdId(*osd));
            let problem = problems.get(&PgId { pool: id, seed }).copied();
            let complete = || acting().filter(|osd| is_copy_complete(map, digest, problem, *osd));
            let shards = map.used_shard_sets(PgId { pool: id, seed });
            let mut touched: Vec<&K> = acting()
                .chain(shards.clone().flat_map(|shards| shards.serving(map)))
                .filter_map(|osd| sets.get(&osd))
                .collect();
            touched.sort_unstable();
            touched.dedup();
            for set in touched {
                let stays = |osd: &OsdId| sets.get(osd) != Some(set);
                let lacks_shards =
                    |shards: &ShardSet| shards.serving(map).filter(stays).count() < shards.code.data.into();
                if complete().filter(stays).count() < copies_min || shards.clone().any(lacks_shards) {
                    *needed.entry((set.clone(), id)).or_default() += 1;
                }
            }
        }
    }
    needed
}

/// Checks whether an OSD in the acting set has all objects of a placement group, by what the group has reported.
fn is_copy_complete(map: &OsdMap, digest: &Digest, problem: Option<&PgProblem>, osd: OsdId) -> bool {
    // The report does not say which OSDs miss objects, so none counts as complete.
    let is_missing_some = |state: PgState| {
        let recovers = PgState::RECOVERY_WAIT | PgState::RECOVERING | PgState::RECOVERY_TOOFULL;
        let lacks = PgState::STALE | PgState::RECOVERY_UNFOUND | PgState::BACKFILL_UNFOUND;
        let is_degraded = state.has(PgState::DEGRADED) && !state.has(PgState::UNDERSIZED);
        !state.has(PgState::ACTIVE) || state.has_any(recovers | lacks) || is_degraded
    };
    let has_reported = map.osds.get(&osd).is_some_and(|info| info.up_from <= digest.osdmap_epoch);
    has_reported
        && problem.is_none_or(|problem| !is_missing_some(problem.state) && problem.acting.contains(&osd))
}

/// Checks whether a placement group has been inactive or missing objects for longer than peering takes. Any
/// OSD that is down may then have the missing data.
pub(in crate::service) fn has_inactive_pgs(digest: &Digest) -> bool {
    let lost = PgState::RECOVERY_UNFOUND | PgState::BACKFILL_UNFOUND | PgState::DOWN | PgState::INCOMPLETE;
    let lacks = |state: PgState| !state.has(PgState::ACTIVE) || state.has_any(lost);
    digest.problems.iter().any(|problem| lacks(problem.state) && problem.for_ms >= MISSED_AFTER_MS)
}
