//! What can still be written, and whether a loss can be healed. It needs only the OSD map and the mgr's digest.

use crate::forecast::{Outcome, Survey};
use crate::shards::{REPLICATED_SHARE, has_room_without};
use crate::sizes::{hash_share, of_pool};
use cairn_crush::CrushMap;
use cairn_crush::layout::{Layout, LayoutError};
use cairn_types::{Digest, OsdFlag, OsdId, OsdMap, OsdStat, PoolFlag, PoolId, ShardSet, Shortage};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Machines, and disks, whose loss is tried for each pool: the largest ones.
const LOSSES_TRIED: usize = 12;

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
    /// See [`least_overwritable`].
    pub overwritable: Option<(String, u64)>,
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
    /// This OSD would have to be this full, and refuses backfill before.
    NoSpace(f64, OsdId),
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

/// Of the machines that are off, or else of all, the one with which the least of a pool can be overwritten, and how much that is.
pub fn least_overwritable(
    survey: &Survey<'_>,
    outcome: &Outcome,
    layout: &Layout,
    pool: PoolId,
) -> Option<(String, u64)> {
    outcome.map.pools.get(&pool)?.coding.code.filter(|code| code.per_domain == code.parity)?;
    let overwritable = |(name, osds): (String, Vec<i32>)| {
        Some((name, survey.overwritable(outcome, pool, &Vec::from_iter(osds.into_iter().map(OsdId)))?))
    };
    let mut machines = machines(layout.crush());
    let is_off = |osds: &[i32]| osds.iter().any(|osd| survey.is_awaited(OsdId(*osd)));
    if machines.values().any(|osds| is_off(osds)) {
        machines.retain(|_, osds| is_off(osds));
    }
    machines.into_iter().filter_map(overwritable).min_by_key(|(_, bytes)| *bytes)
}

/// Estimates the space of each pool that has an OSD that has reported.
pub fn of_pools(map: &OsdMap, digest: &Digest) -> Result<BTreeMap<PoolId, PoolSpace>, LayoutError> {
    let layout = Layout::of(map)?;
    let estimate = Estimate::new(map, digest, &layout);
    let (mut machine, mut disk) =
        (estimate.worst(machines(layout.crush()), |_| true)?, estimate.worst(disks(map), |_| true)?);
    let space = |id: &PoolId| {
        let converted = estimate.converted(*id);
        let (writable_bytes, first_full) = estimate.writable(*id, converted.as_ref())?;
        // What waits for an OSD is not folded.
        let has_down = map.osds.keys().any(|osd| estimate.survey.is_awaited(*osd));
        let outcome = converted.as_ref().map(|converted| if has_down { &estimate.moved } else { converted });
        let overwritable =
            outcome.and_then(|outcome| least_overwritable(&estimate.survey, outcome, &layout, *id));
        let (machine, disk) = (machine.remove(id), disk.remove(id));
        Some((*id, PoolSpace { writable_bytes, first_full, machine, disk, overwritable }))
    };
    Ok(map.pools.keys().filter_map(space).collect())
}

/// Where the loss of one disk, or a change of a pool's code that has begun, would not find the room that it needs.
pub fn shortages(map: &OsdMap, digest: &Digest) -> Result<Vec<Shortage>, LayoutError> {
    let layout = Layout::of(map)?;
    let estimate = Estimate::new(map, digest, &layout);
    let shortage = |pool, (osd, fill): (OsdId, f64), without| Shortage {
        pool,
        osd,
        percent: (100.0 * fill).round() as u32,
        without,
    };
    let mut found = Vec::new();
    for (pool, Loss { name, healing }) in
        estimate.worst(disks(map), |healing| matches!(healing, Healing::NoSpace(..)))?
    {
        if let Healing::NoSpace(fill, osd) = healing {
            found.push(shortage(
                pool,
                (osd, fill),
                map.osds.keys().copied().find(|osd| osd.to_string() == name),
            ));
        }
    }
    for &pool in map.pools.keys() {
        let overfilled = estimate
            .converted(pool)
            .and_then(|outcome| estimate.survey.overfilled(&outcome, &estimate.moved));
        found.extend(overfilled.map(|fullest| shortage(pool, fullest, None)));
    }
    Ok(found)
}

fn disks(map: &OsdMap) -> BTreeMap<String, Vec<i32>> {
    map.osds.keys().map(|osd| (osd.to_string(), vec![osd.0])).collect()
}

struct Estimate<'a> {
    map: &'a OsdMap,
    digest: &'a Digest,
    survey: Survey<'a>,
    /// The end of the running moves.
    moved: Outcome,
    /// The share of each pool that each OSD has in replicas, and in the shards of its code.
    shares: BTreeMap<PoolId, BTreeMap<OsdId, (f64, f64)>>,
}

impl<'a> Estimate<'a> {
    fn new(map: &'a OsdMap, digest: &'a Digest, layout: &Layout) -> Self {
        let survey = Survey::new(map, layout, digest);
        let moved = survey.unchanged(layout);
        let mut shares: BTreeMap<PoolId, BTreeMap<OsdId, (f64, f64)>> = BTreeMap::new();
        for pg in &survey.pgs {
            let pool = &map.pools[&pg.id.pool];
            let (shares, share) = (shares.entry(pg.id.pool).or_default(), hash_share(pg.id, pool.pg_num));
            pg.set.iter().for_each(|osd| shares.entry(OsdId(*osd)).or_default().0 += share);
            for set in moved.map.shard_sets(pg.id).iter().filter(|set| Some(set.code) == pool.coding.code) {
                set.osds()
                    .for_each(|osd| shares.entry(osd).or_default().1 += share / f64::from(set.code.data));
            }
        }
        Estimate { map, digest, survey, moved, shares }
    }

    fn stat(&self, osd: OsdId) -> Option<&OsdStat> {
        self.digest.osds.get(&osd).filter(|stat| stat.total_bytes > 0)
    }

    /// The end of a pool's conversion; `None` if it has neither a code nor shards.
    fn converted(&self, pool: PoolId) -> Option<Outcome> {
        self.moved.map.shards.keys().find(|pg| pg.pool == pool)?;
        let mut outcome = self.moved.clone();
        self.survey.convert(&mut outcome, pool);
        Some(outcome)
    }

    fn writable(&self, id: PoolId, converted: Option<&Outcome>) -> Option<(u64, Option<OsdId>)> {
        let (shares, ratios) = (self.shares.get(&id)?, self.map.ratios);
        let folds = shares.values().any(|(_, in_shards)| *in_shards > 0.0);
        let space = of_pool(self.map, self.digest, id);
        let foldable =
            space.coded_bytes.saturating_add(space.replicated_bytes).saturating_sub(space.unfoldable_bytes);
        let until_full = |(&osd, &(replicated, in_shards)): (&OsdId, &(f64, f64))| {
            let (stat, (used, total)) = (self.stat(osd)?, *converted.unwrap_or(&self.moved).osds.get(&osd)?);
            // Space that a move will free cannot be written yet.
            let used = used + (stat.used_bytes as f64 - self.moved.osds[&osd].0).max(0.0);
            let hot = if folds { replicated * REPLICATED_SHARE } else { 0.0 };
            let share = if folds { hot + in_shards } else { replicated };
            let limit = if in_shards > replicated { ratios.backfillfull } else { ratios.full };
            let room = total * limit.as_f64() - used - hot * foldable as f64;
            (share > 0.0).then_some(((room / share) as u64, Some(osd)))
        };
        let by_space = shares.iter().filter_map(until_full).min()?;
        let pool = self.map.pools.get(&id)?;
        if self.map.flags.has(OsdFlag::Full) {
            // One full OSD stops all pools.
            let is_full = |stat: &OsdStat| ratios.full.reached_by(stat.used_bytes, stat.total_bytes);
            let mut osds = self.map.osds.iter().filter(|(_, info)| info.is_in()).map(|(osd, _)| *osd);
            return Some((0, osds.find(|osd| self.stat(*osd).is_some_and(is_full)).or(by_space.1)));
        }
        let by_quota = match pool.quota_bytes {
            _ if pool.flags.has(PoolFlag::Full) => 0,
            0 => return Some(by_space),
            quota => quota.saturating_sub(self.digest.pools.get(&id).map_or(0, |stat| stat.stored_bytes)),
        };
        Some(by_space.min((by_quota, None)))
    }

    /// For each pool, the worst loss among the largest of these groups of OSDs.
    fn worst(
        &self,
        groups: BTreeMap<String, Vec<i32>>,
        counts: fn(Healing) -> bool,
    ) -> Result<BTreeMap<PoolId, Loss>, LayoutError> {
        let mut tried = BTreeSet::new();
        for shares in self.shares.values() {
            let size = |osds: &[i32]| {
                let own = osds.iter().map(|osd| OsdId(*osd)).filter(|osd| shares.contains_key(osd));
                cairn_types::saturating_sum(own.filter_map(|osd| Some(self.stat(osd)?.total_bytes)))
            };
            let mut by_size: Vec<_> = groups.iter().map(|(name, osds)| (Reverse(size(osds)), name)).collect();
            by_size.sort_unstable();
            tried.extend(by_size.into_iter().take(LOSSES_TRIED).map(|(_, name)| name));
        }
        let mut worst: BTreeMap<PoolId, Loss> = BTreeMap::new();
        for name in tried {
            for (pool, healing) in self.lose(&Vec::from_iter(groups[name].iter().map(|osd| OsdId(*osd))))? {
                if counts(healing) && worst.get(&pool).is_none_or(|known| healing > known.healing) {
                    worst.insert(pool, Loss { name: name.clone(), healing });
                }
            }
        }
        Ok(worst)
    }

    /// The outcomes for the PGs on these OSDs.
    fn lose(&self, lost: &[OsdId]) -> Result<Vec<(PoolId, Healing)>, LayoutError> {
        let ((outcome, layout), mut found) = (self.survey.without(lost)?, Vec::new());
        let is_gone = |osd: OsdId| lost.contains(&osd) || !self.map.is_up(osd);
        let is_unreadable = |set: &ShardSet| {
            set.serving(self.map).filter(|osd| !is_gone(*osd)).count() < set.code.data.into()
        };
        for (pg, set) in self.survey.pgs.iter().zip(&outcome.sets) {
            let (pool, is_hit) = (pg.id.pool, pg.set.iter().any(|osd| lost.contains(&OsdId(*osd))));
            if is_hit && pg.set.iter().all(|osd| is_gone(OsdId(*osd)))
                || self.map.used_shard_sets(pg.id).any(is_unreadable)
            {
                found.push((pool, Healing::DataLost));
            } else if is_hit && set.len() < usize::from(self.map.pools[&pool].size) {
                found.push((pool, Healing::NoDomain));
            }
        }
        let short =
            self.map.pools.keys().filter(|pool| !has_room_without(&outcome.map, &layout, **pool, &[]));
        found.extend(short.map(|pool| (*pool, Healing::NoDomain)));
        let copies = outcome.copies.iter().filter(|(part, _)| !self.moved.copies.contains_key(part));
        let mut receivers = BTreeMap::new();
        copies
            .for_each(|((pg, _), (osd, bytes))| *receivers.entry((pg.pool, *osd)).or_default() |= *bytes > 0);
        found.extend(receivers.into_iter().filter_map(|((pool, osd), gets_data): (_, bool)| {
            let fill = outcome.fill(osd)?;
            let fits = !gets_data || fill < self.map.ratios.backfillfull.as_f64();
            Some((pool, if fits { Healing::Heals(fill) } else { Healing::NoSpace(fill, osd) }))
        }));
        Ok(found)
    }
}
