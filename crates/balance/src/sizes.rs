//! The bytes that each PG has allocated in a replica, and in each position of its shards.
//!
//! Primaries count them; until then, they report the lengths of their objects. The figures are scaled to what the OSDs
//! of their rule use, which includes metadata. That ratio does not depend on where PGs are, so finished moves do not
//! change it.

use cairn_crush::Scratch;
use cairn_crush::layout::Layout;
use cairn_crush::placement::{PgMapping, Pool};
use cairn_types::{CodingStat, Digest, OsdId, OsdMap, OsdStat, PgId, PgReport, PoolId, ShardSet, SpaceStat};
use std::collections::BTreeMap;

/// A PG with its place and its size.
pub struct SizedPg {
    pub id: PgId,
    /// Where it belongs. Data may still be on its way there.
    pub set: Vec<i32>,
    /// The OSDs that have it now.
    pub holders: Vec<OsdId>,
    /// Estimate of its bytes.
    pub space: SpaceStat,
}

/// The space of PGs whose primaries do not count it as at level 4. `set` is one of their shard sets.
fn estimated(stored_bytes: u64, coding: Option<&CodingStat>, set: Option<&ShardSet>) -> SpaceStat {
    match coding.filter(|stat| stat.coded_bytes > 0).zip(set) {
        Some((&CodingStat { replicated_bytes, coded_bytes, .. }, ShardSet { code, .. })) => SpaceStat {
            replicated_bytes,
            coded_bytes,
            compressed_bytes: coded_bytes,
            shard_bytes: (coded_bytes / u64::from(code.data)).saturating_mul(code.width() as u64),
            ..SpaceStat::default()
        },
        None => SpaceStat { replicated_bytes: stored_bytes, ..SpaceStat::default() },
    }
}

pub fn reported(map: &OsdMap, report: &PgReport) -> SpaceStat {
    let set = || map.used_shard_sets(report.pg).next();
    report.space.unwrap_or_else(|| estimated(report.stored_bytes, report.coding.as_ref(), set()))
}

pub fn of_pool(map: &OsdMap, digest: &Digest, pool: PoolId) -> SpaceStat {
    let stat = digest.pools.get(&pool).copied().unwrap_or_default();
    if stat.space != SpaceStat::default() {
        return stat.space;
    }
    let set = map.all_used_shard_sets().find(|(pg, _)| pg.pool == pool).map(|(_, set)| set);
    estimated(stat.stored_bytes, digest.coding.get(&pool), set)
}

/// The sets of a PG that have data, each with the bytes of one position.
pub fn positions<'a>(
    map: &'a OsdMap,
    pg: PgId,
    space: &SpaceStat,
) -> impl Iterator<Item = (&'a ShardSet, u64)> + use<'a> {
    let (wanted, sets) = (map.pools.get(&pg.pool).and_then(|pool| pool.coding.code), map.used_shard_sets(pg));
    let outdated = sets.clone().filter(|set| Some(set.code) != wanted).count() as u64;
    let outdated_bytes = match outdated {
        0 => 0,
        all if all == sets.clone().count() as u64 => space.shard_bytes,
        _ => space.outdated_bytes.min(space.shard_bytes),
    };
    let wanted_bytes = space.shard_bytes - outdated_bytes;
    sets.map(move |set| {
        let bytes = if Some(set.code) == wanted { wanted_bytes } else { outdated_bytes / outdated };
        (set, bytes / set.code.width() as u64)
    })
}

/// The holders of a PG's shards, each with its bytes.
pub(crate) fn in_shards<'a>(
    map: &'a OsdMap,
    pg: PgId,
    space: &SpaceStat,
) -> impl Iterator<Item = (OsdId, u64)> + use<'a> {
    positions(map, pg, space)
        .flat_map(|(set, bytes)| set.holders.iter().filter_map(move |holder| Some((holder.osd?, bytes))))
}

pub(crate) fn scaled(space: SpaceStat, factor: f64) -> SpaceStat {
    space.zip(space, |bytes, _| (bytes as f64 * factor).round() as u64)
}

/// The space of each PG of a pool, by seed, as it is reported.
pub fn of_seeds(map: &OsdMap, digest: &Digest, pool: PoolId) -> Vec<SpaceStat> {
    let (all, pg_num) = (of_pool(map, digest, pool), map.pools.get(&pool).map_or(0, |pool| pool.pg_num));
    let sizes = |lists: &BTreeMap<PoolId, Vec<u64>>, sum: u64| match lists.get(&pool) {
        Some(list) if list.len() == pg_num as usize => Vec::from_iter(list.iter().map(|bytes| *bytes as f64)),
        _ => Vec::from_iter((0..pg_num).map(|seed| sum as f64 * hash_share(PgId { pool, seed }, pg_num))),
    };
    let (replicated, coded) =
        (sizes(&digest.pg_bytes, all.replicated_bytes), sizes(&digest.pg_coded_bytes, all.coded_bytes));
    let is_changing = |seed: &u32| map.used_shard_sets(PgId { pool, seed: *seed }).count() > 1;
    let changing: f64 = (0..pg_num).filter(is_changing).map(|seed| coded[seed as usize]).sum();
    let has_only_outdated = |seed: &u32| {
        let wanted = map.pools[&pool].coding.code;
        !is_changing(seed)
            && map.used_shard_sets(PgId { pool, seed: *seed }).any(|set| Some(set.code) != wanted)
    };
    let unchanged: f64 = (0..pg_num).filter(has_only_outdated).map(|seed| coded[seed as usize]).sum();
    let per_coded = |bytes: u64| bytes as f64 / all.coded_bytes.max(1) as f64;
    let outdated = (all.outdated_bytes as f64 - unchanged * per_coded(all.shard_bytes)) / changing.max(1.0);
    let unfoldable = all.unfoldable_bytes as f64 / all.replicated_bytes.max(1) as f64;
    let space = |(replicated, coded): (f64, f64)| SpaceStat {
        replicated_bytes: replicated as u64,
        unfoldable_bytes: (replicated * unfoldable.min(1.0)) as u64,
        coded_bytes: coded as u64,
        compressed_bytes: (coded * per_coded(all.compressed_bytes)) as u64,
        shard_bytes: (coded * per_coded(all.shard_bytes)) as u64,
        outdated_bytes: (coded * outdated) as u64,
        provisioned_bytes: 0,
    };
    replicated.into_iter().zip(coded).map(space).collect()
}

/// Places and sizes all PGs by the mgr's digest. `layout` must be that of `map`.
pub fn of_pgs(map: &OsdMap, layout: &Layout, digest: &Digest) -> Vec<SizedPg> {
    let (mut pgs, mut scratch, mut now) = (Vec::new(), Scratch::new(), PgMapping::default());
    for (&pool, entry) in &map.pools {
        for (seed, space) in (0..).zip(of_seeds(map, digest, pool)) {
            layout.placement().map(&Pool::of_map(pool, entry), seed, &mut scratch, &mut now);
            let down = now.raw.iter().filter(|osd| !map.is_up(OsdId(**osd)));
            let holders = now.acting.iter().chain(down).copied().map(OsdId).collect();
            pgs.push(SizedPg { id: PgId { pool, seed }, set: now.raw.clone(), holders, space });
        }
    }
    let scales = scales(map, layout, &digest.osds, pgs.iter().map(|pg| (pg.id, &pg.holders[..], pg.space)));
    pgs.iter_mut().for_each(|pg| pg.space = scaled(pg.space, scales[&pg.id.pool]));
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
    pgs: impl Iterator<Item = (PgId, &'a [OsdId], SpaceStat)>,
) -> BTreeMap<PoolId, f64> {
    let mut reported: BTreeMap<OsdId, f64> = BTreeMap::new();
    for (pg, holders, space) in pgs {
        let replicas = holders.iter().map(|osd| (*osd, space.replicated_bytes));
        in_shards(map, pg, &space)
            .chain(replicas)
            .for_each(|(osd, bytes)| *reported.entry(osd).or_default() += bytes as f64);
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
