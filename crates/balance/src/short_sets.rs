//! Replicas for which CRUSH finds no OSD.
//!
//! CRUSH gives up after some tries, which can all miss a machine that is much smaller than the others. Such a PG
//! would stay degraded, and the balancer would wait for it.

use cairn_crush::Scratch;
use cairn_crush::layout::{Layout, LayoutError};
use cairn_types::{OsdId, OsdInfo, OsdMap, PgId, PoolId, Weight};
use std::collections::BTreeMap;

/// A longer up set for a PG, if its rule allows one. No replica moves.
pub fn complete_set(map: &OsdMap, layout: &Layout, pg: PgId, scratch: &mut Scratch) -> Option<Vec<OsdId>> {
    let (rule, set) = (layout.rule(pg.pool)?, layout.set(pg, scratch));
    if set.len() >= rule.most_copies() {
        return None;
    }
    let mut others: Vec<i32> = rule.osds().filter(|osd| map.is_up(OsdId(*osd))).collect();
    others.sort_by_cached_key(|osd| cairn_crush::hash::hash2(pg.seed, *osd as u32));
    let longer = rule.select(set.iter().copied().chain(others));
    (longer.len() > set.len() && set.iter().all(|osd| longer.contains(osd)))
        .then(|| longer.into_iter().map(OsdId).collect())
}

/// The pools whose rule has fewer failure domains than they have replicas, even with all OSDs in. Each comes with the
/// number of replicas that it can place.
pub fn oversized_pools(map: &OsdMap) -> Result<BTreeMap<PoolId, usize>, LayoutError> {
    let osds = map.osds.iter().map(|(&osd, info)| (osd, OsdInfo { weight: Weight::ONE, ..*info })).collect();
    let layout = Layout::of(&OsdMap { osds, ..map.clone() })?;
    let most = map.pools.keys().filter_map(|&id| Some((id, layout.rule(id)?.most_copies())));
    Ok(most.filter(|(id, most)| *most < map.pools[id].size.into()).collect())
}
