//! What can still be written, and whether a loss can be healed. It needs only the OSD map and the mgr's digest.

use crate::shards::{REPLICATED_SHARE, forced_moves, has_room_without};
use crate::sizes::{SizedPg, hash_share, of_pgs};
use cairn_crush::layout::{Layout, LayoutError};
use cairn_crush::{CrushMap, Scratch};
use cairn_types::{Digest, OsdFlag, OsdId, OsdMap, OsdStat, PoolFlag, PoolId, ShardSet, Weight};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Machines, and disks, whose loss is tried for each pool: the largest ones.
const LOSSES_TRIED: usize = 12;

/// The space of a pool.
#[derive(Clone, PartialEq, Debug)]
pub struct PoolSpace {
    /// Bytes that clients can add before an OSD is full or the quota is reached, if no other pool grows.
    pub writable_bytes: u64,
    /// The OSD that is full then; `None` if the quota comes first.
    pub first_full: Option<OsdId>,
    /// The worst loss among its largest machines.
    pub machine: Option<Loss>,
    /// The worst loss among its largest disks.
    pub disk: Option<Loss>,
}

/// What follows if a machine or a disk is lost for good.
#[derive(Clone, PartialEq, Debug)]
pub struct Loss {
    /// Name of the machine or OSD.
    pub name: String,
    /// Whether all replicas are restored.
    pub healing: Healing,
}

/// Whether a pool gets all its replicas back. Worse outcomes compare greater.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
pub enum Healing {
    /// It does. The fullest OSD that receives data is this full then, from 0 to 1.
    Heals(f64),
    /// An OSD would have to be this full, and refuses backfill before.
    NoSpace(f64),
    /// Too few failure domains are left.
    NoDomain,
    /// Some PG has no other replica, or too few shards, on OSDs that are up.
    DataLost,
}

/// The OSDs of each machine.
pub fn machines(crush: &CrushMap) -> BTreeMap<String, Vec<i32>> {
    let host = crush.type_by_name("host");
    let buckets = crush.buckets.iter().flatten();
    let hosts = buckets.filter(|bucket| Some(i32::from(bucket.kind)) == host && !crush.is_shadow(bucket.id));
    hosts
        .filter_map(|host| Some((crush.item_names.get(&host.id)?.clone(), crush.devices_below(host.id))))
        .collect()
}

/// Estimates the space of each pool that has an OSD that has reported.
pub fn of_pools(map: &OsdMap, digest: &Digest) -> Result<BTreeMap<PoolId, PoolSpace>, LayoutError> {
    let layout = Layout::of(map)?;
    let survey = Survey::new(map, digest, &layout);
    let disks = map.osds.keys().map(|osd| (osd.to_string(), vec![osd.0])).collect();
    let (mut machine, mut disk) = (survey.worst(machines(layout.crush()))?, survey.worst(disks)?);
    let space = |id: &PoolId| {
        let (writable_bytes, first_full) = survey.writable(*id)?;
        Some((
            *id,
            PoolSpace { writable_bytes, first_full, machine: machine.remove(id), disk: disk.remove(id) },
        ))
    };
    Ok(map.pools.keys().filter_map(space).collect())
}

struct Survey<'a> {
    map: &'a OsdMap,
    digest: &'a Digest,
    pgs: Vec<SizedPg>,
    /// The share of each pool that each OSD has.
    shares: BTreeMap<PoolId, BTreeMap<i32, f64>>,
    /// Bytes that each OSD uses once the running moves have ended.
    used: BTreeMap<i32, f64>,
}

impl<'a> Survey<'a> {
    fn new(map: &'a OsdMap, digest: &'a Digest, layout: &Layout) -> Self {
        let mut used: BTreeMap<_, _> =
            digest.osds.iter().map(|(osd, stat)| (osd.0, stat.used_bytes as f64)).collect();
        let mut shares: BTreeMap<PoolId, BTreeMap<i32, f64>> = BTreeMap::new();
        let pgs = of_pgs(map, layout, digest);
        for pg in &pgs {
            let (shares, share) =
                (shares.entry(pg.id.pool).or_default(), hash_share(pg.id, map.pools[&pg.id.pool].pg_num));
            pg.set.iter().for_each(|osd| *shares.entry(*osd).or_default() += share);
            if map.pg_temp.contains_key(&pg.id) {
                pg.set.iter().for_each(|osd| *used.entry(*osd).or_default() += pg.bytes);
                pg.holders.iter().for_each(|osd| *used.entry(osd.0).or_default() -= pg.bytes);
            }
        }
        Survey { map, digest, pgs, shares, used }
    }

    fn stat(&self, osd: i32) -> Option<&OsdStat> {
        self.digest.osds.get(&OsdId(osd)).filter(|stat| stat.total_bytes > 0)
    }

    /// The share of a pool's bytes that each OSD has once they are folded; `None` without a code in place.
    fn folded_shares(&self, id: PoolId) -> Option<BTreeMap<i32, f64>> {
        let (pool, mut shares) = (self.map.pools.get(&id)?, self.shares.get(&id)?.clone());
        shares.values_mut().for_each(|share| *share *= REPLICATED_SHARE);
        for pg in (0..pool.pg_num).map(|seed| cairn_types::PgId { pool: id, seed }) {
            let set = self.map.shard_sets(pg).iter().find(|set| Some(set.code) == pool.coding.code)?;
            for osd in set.holders.iter().filter_map(|holder| holder.osds().last()) {
                *shares.entry(osd.0).or_default() += hash_share(pg, pool.pg_num) / f64::from(set.code.data);
            }
        }
        Some(shares)
    }

    fn writable(&self, id: PoolId) -> Option<(u64, Option<OsdId>)> {
        let (replicas, folded) = (self.shares.get(&id)?, self.folded_shares(id));
        let to_fold =
            self.digest.coding.get(&id).map_or(0.0, |stat| {
                stat.replicated_bytes as f64 - stat.coded_bytes as f64 * REPLICATED_SHARE
            });
        let until_full = |(&osd, share): (&i32, &f64)| {
            let stat = self.stat(osd)?;
            // Space that a move will free cannot be written yet.
            let used = self.used[&osd].max(stat.used_bytes as f64)
                + to_fold * (share - replicas.get(&osd).unwrap_or(&0.0));
            Some((
                ((stat.total_bytes as f64 * self.map.ratios.full.as_f64() - used) / share) as u64,
                Some(OsdId(osd)),
            ))
        };
        let by_space = folded.as_ref().unwrap_or(replicas).iter().filter_map(until_full).min()?;
        let pool = self.map.pools.get(&id)?;
        if self.map.flags.has(OsdFlag::Full) {
            // One full OSD stops all pools.
            let is_full = |stat: &OsdStat| self.map.ratios.full.reached_by(stat.used_bytes, stat.total_bytes);
            let mut osds = self.map.osds.iter().filter(|(_, info)| info.is_in()).map(|(osd, _)| *osd);
            return Some((0, osds.find(|osd| self.stat(osd.0).is_some_and(is_full)).or(by_space.1)));
        }
        let by_quota = match pool.quota_bytes {
            _ if pool.flags.has(PoolFlag::Full) => 0,
            0 => return Some(by_space),
            quota => quota.saturating_sub(self.digest.pools.get(&id).map_or(0, |stat| stat.stored_bytes)),
        };
        Some(by_space.min((by_quota, None)))
    }

    /// For each pool, the worst loss among the largest of these groups of OSDs.
    fn worst(&self, groups: BTreeMap<String, Vec<i32>>) -> Result<BTreeMap<PoolId, Loss>, LayoutError> {
        let mut tried = BTreeSet::new();
        for shares in self.shares.values() {
            let size = |osds: &[i32]| {
                let own = osds.iter().filter(|osd| shares.contains_key(osd));
                cairn_types::saturating_sum(own.filter_map(|osd| Some(self.stat(*osd)?.total_bytes)))
            };
            let mut by_size: Vec<_> = groups.iter().map(|(name, osds)| (Reverse(size(osds)), name)).collect();
            by_size.sort_unstable();
            tried.extend(by_size.into_iter().take(LOSSES_TRIED).map(|(_, name)| name));
        }
        let mut worst: BTreeMap<PoolId, Loss> = BTreeMap::new();
        for name in tried {
            for (pool, healing) in self.lose(&groups[name])? {
                if worst.get(&pool).is_none_or(|known| healing > known.healing) {
                    worst.insert(pool, Loss { name: name.clone(), healing });
                }
            }
        }
        Ok(worst)
    }

    /// The outcome for each PG on these OSDs. CRUSH chooses the new places, since the balancer waits while PGs are
    /// degraded.
    fn lose(&self, lost: &[i32]) -> Result<Vec<(PoolId, Healing)>, LayoutError> {
        let mut after = self.map.clone();
        for osd in lost {
            if let Some(info) = after.osds.get_mut(&OsdId(*osd)) {
                info.weight = Weight::ZERO;
            }
        }
        let layout = Layout::of(&after)?;
        let (mut used, mut scratch) = (self.used.clone(), Scratch::new());
        let (mut outcomes, mut receivers) = (Vec::new(), BTreeSet::new());
        for pg in self.pgs.iter().filter(|pg| pg.set.iter().any(|osd| lost.contains(osd))) {
            let pool = pg.id.pool;
            if pg.set.iter().all(|osd| lost.contains(osd) || !self.map.is_up(OsdId(*osd))) {
                outcomes.push((pool, Healing::DataLost));
                continue;
            }
            let set = layout.nearest(pool, &pg.set, &layout.by_crush(pg.id, &mut scratch));
            if after.pools.get(&pool).is_some_and(|entry| set.len() < usize::from(entry.size)) {
                outcomes.push((pool, Healing::NoDomain));
            }
            for &osd in set.iter().filter(|osd| !pg.set.contains(osd)) {
                *used.entry(osd).or_default() += pg.bytes;
                receivers.insert((pool, osd));
            }
        }
        outcomes.extend(
            after
                .pools
                .keys()
                .filter(|pool| !has_room_without(&after, &layout, **pool, &[]))
                .map(|pool| (*pool, Healing::NoDomain)),
        );
        let is_unreadable = |set: &ShardSet| {
            set.serving(self.map).filter(|osd| !lost.contains(&osd.0)).count() < set.code.data.into()
        };
        let has_shards = |pool| self.digest.coding.get(&pool).is_some_and(|stat| stat.coded_bytes > 0);
        let unreadable =
            self.map.shards.iter().filter(|(pg, sets)| has_shards(pg.pool) && sets.iter().any(is_unreadable));
        outcomes.extend(unreadable.map(|(pg, _)| (pg.pool, Healing::DataLost)));
        for (&pool, stat) in self.digest.coding.iter().filter(|(pool, _)| after.pools.contains_key(pool)) {
            for step in forced_moves(&after, &layout, pool) {
                let (osd, share) = (step.to, step.share * hash_share(step.pg, after.pools[&pool].pg_num));
                *used.entry(osd.0).or_default() += share * stat.coded_bytes as f64;
                receivers.insert((pool, osd.0));
            }
        }
        outcomes.extend(receivers.into_iter().filter_map(|(pool, osd)| {
            let fill = used[&osd] / self.stat(osd)?.total_bytes as f64;
            let fits = fill < self.map.ratios.backfillfull.as_f64();
            Some((pool, if fits { Healing::Heals(fill) } else { Healing::NoSpace(fill) }))
        }));
        Ok(outcomes)
    }
}
