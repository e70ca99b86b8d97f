//! The bytes that a replica of each PG has allocated.
//!
//! PGs report the lengths of their objects, with holes and without snapshots. These are scaled to what the OSDs of
//! their rule use. That ratio does not depend on where PGs are, so finished moves do not change it. A PG with
//! erasure-coded data reports what its replicas still have, and its shards count on their holders.

use cairn_crush::Scratch;
use cairn_crush::layout::Layout;
use cairn_crush::placement::{PgMapping, Pool};
use cairn_types::{Digest, OsdId, OsdMap, OsdStat, PgId, PgReport, PoolId};
use std::collections::BTreeMap;

/// A PG with its place and its size.
pub struct SizedPg {
    /// The PG.
    pub id: PgId,
    /// Where it belongs. Data may still be on its way there.
    pub set: Vec<i32>,
    /// The OSDs that have it now.
    pub holders: Vec<OsdId>,
    /// Estimate for one replica.
    pub bytes: f64,
    /// Estimate for its data shards together.
    pub coded_bytes: f64,
}

/// The bytes that a PG reports for a replica, and for its data shards together.
pub fn reported(report: &PgReport) -> (u64, u64) {
    let coding = report.coding.as_ref().filter(|stat| stat.coded_bytes > 0);
    coding.map_or((report.stored_bytes, 0), |stat| (stat.replicated_bytes, stat.coded_bytes))
}

/// The holders of a PG's shards, each with its bytes.
pub(crate) fn in_shards(map: &OsdMap, pg: PgId, coded_bytes: f64) -> impl Iterator<Item = (OsdId, f64)> {
    map.shard_sets(pg).last().into_iter().flat_map(move |set| {
        set.holders
            .iter()
            .filter_map(move |holder| Some((holder.osd?, coded_bytes / f64::from(set.code.data))))
    })
}

/// Places and sizes all PGs by the mgr's digest. `layout` must be that of `map`.
pub fn of_pgs(map: &OsdMap, layout: &Layout, digest: &Digest) -> Vec<SizedPg> {
    let (mut pgs, mut scratch, mut now) = (Vec::new(), Scratch::new(), PgMapping::default());
    for (&pool, entry) in &map.pools {
        let lengths = digest.pg_bytes.get(&pool).filter(|lengths| lengths.len() == entry.pg_num as usize);
        let (stored, coded) = match digest.coding.get(&pool).filter(|stat| stat.coded_bytes > 0) {
            Some(stat) => (stat.replicated_bytes as f64, stat.coded_bytes as f64),
            None => (digest.pools.get(&pool).map_or(0.0, |stat| stat.stored_bytes as f64), 0.0),
        };
        for id in (0..entry.pg_num).map(|seed| PgId { pool, seed }) {
            layout.placement().map(&Pool::of_map(pool, entry), id.seed, &mut scratch, &mut now);
            let down = now.raw.iter().filter(|osd| !map.is_up(OsdId(**osd)));
            let holders = now.acting.iter().chain(down).copied().map(OsdId).collect();
            let bytes =
                lengths.map_or(stored * hash_share(id, entry.pg_num), |all| all[id.seed as usize] as f64);
            pgs.push(SizedPg {
                id,
                set: now.raw.clone(),
                holders,
                bytes,
                coded_bytes: coded * hash_share(id, entry.pg_num),
            });
        }
    }
    let scales = scales(
        map,
        layout,
        &digest.osds,
        pgs.iter().map(|pg| (pg.id, &pg.holders[..], [pg.bytes, pg.coded_bytes])),
    );
    for pg in &mut pgs {
        pg.bytes *= scales[&pg.id.pool];
        pg.coded_bytes *= scales[&pg.id.pool];
    }
    pgs
}

/// The share of a pool's hashes that belongs to a PG.
pub(crate) fn hash_share(pg: PgId, pg_num: u32) -> f64 {
    1.0 / (1_u64 << pg.hash_bits(pg_num)) as f64
}

/// Allocated bytes per reported byte in each pool. `pgs` has the holders and the [`reported`] bytes of every PG.
pub(crate) fn scales<'a>(
    map: &OsdMap,
    layout: &Layout,
    stats: &BTreeMap<OsdId, OsdStat>,
    pgs: impl Iterator<Item = (PgId, &'a [OsdId], [f64; 2])>,
) -> BTreeMap<PoolId, f64> {
    let mut reported: BTreeMap<OsdId, f64> = BTreeMap::new();
    for (pg, holders, [bytes, coded]) in pgs {
        in_shards(map, pg, coded).for_each(|(osd, bytes)| *reported.entry(osd).or_default() += bytes);
        holders.iter().for_each(|osd| *reported.entry(*osd).or_default() += bytes);
    }
    let scale = |pool| {
        let (mut used, mut lengths) = (0.0, 0.0);
        for osd in layout.rule(pool)?.osds().map(OsdId).filter(|osd| map.is_up(*osd)) {
            if let Some(stat) = stats.get(&osd).filter(|stat| stat.total_bytes > 0) {
                used += stat.used_bytes as f64;
                lengths += reported.get(&osd).unwrap_or(&0.0);
            }
        }
        (lengths > 0.0).then(|| used / lengths)
    };
    let mut by_rule = BTreeMap::new();
    map.pools
        .iter()
        .map(|(&id, pool)| (id, by_rule.entry(pool.crush_rule).or_insert_with(|| scale(id)).unwrap_or(1.0)))
        .collect()
}
