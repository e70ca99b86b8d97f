//! Replicas for which CRUSH finds no OSD.
//!
//! CRUSH gives up after some tries, which can all miss a machine that is much smaller than the others. Such a PG
//! would stay degraded, and the balancer would wait for it.

use cairn_crush::Scratch;
use cairn_crush::layout::Layout;
use cairn_types::{OsdId, OsdMap, PgId};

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
