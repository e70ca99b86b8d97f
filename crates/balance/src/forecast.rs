//! How full each OSD will be once the data has followed a change. All commands and checks that ask use this.

use crate::shards::settle;
use crate::sizes::{SizedPg, hash_share, of_pgs, positions};
use cairn_crush::Scratch;
use cairn_crush::layout::{Layout, LayoutError};
use cairn_types::{Code, Digest, OsdId, OsdMap, PgId, PoolId, ShardLoads, ShardSet, Weight};
use std::collections::BTreeMap;

/// The cluster as it is.
pub struct Survey<'a> {
    pub(crate) map: &'a OsdMap,
    pub(crate) digest: &'a Digest,
    /// All PGs, in the order of their ids.
    pub pgs: Vec<SizedPg>,
}

/// A replica on an OSD, or a position in a code.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Part {
    /// The replica that this OSD gets.
    Replica(OsdId),
    /// The id of the code, and the position.
    Shard(u16, usize),
}

/// The cluster once all data has moved, before any balancing.
#[derive(Clone)]
pub struct Outcome {
    /// The map, with the final holders of all shards.
    pub map: OsdMap,
    /// The OSDs of each of [`Survey::pgs`].
    pub sets: Vec<Vec<i32>>,
    /// Used and total bytes of each OSD that has reported.
    pub osds: BTreeMap<OsdId, (f64, f64)>,
    /// What has to be copied, with its receiver and its bytes.
    pub copies: BTreeMap<(PgId, Part), (OsdId, u64)>,
}

impl Outcome {
    fn add(&mut self, osd: OsdId, bytes: f64) {
        self.osds.entry(osd).and_modify(|(used, _)| *used += bytes);
    }

    /// How full an OSD is; 1 is its size.
    pub fn fill(&self, osd: OsdId) -> Option<f64> {
        self.osds.get(&osd).map(|(used, total)| used.max(0.0) / total)
    }

    /// The fullest of some OSDs.
    pub fn fullest(&self, osds: impl Iterator<Item = OsdId>) -> Option<(OsdId, f64)> {
        osds.filter_map(|osd| Some((osd, self.fill(osd)?))).max_by(|a, b| a.1.total_cmp(&b.1))
    }

    pub fn fullest_in(&self) -> Option<(OsdId, f64)> {
        self.fullest(self.map.osds.iter().filter(|(_, info)| info.is_in()).map(|(osd, _)| *osd))
    }
}

/// The map in which some OSDs are out.
pub fn without(map: &OsdMap, osds: &[OsdId]) -> OsdMap {
    let mut after = map.clone();
    for osd in osds {
        if let Some(info) = after.osds.get_mut(osd) {
            info.weight = Weight::ZERO;
        }
    }
    after
}

impl<'a> Survey<'a> {
    /// Maps all PGs. `layout` must be that of `map`.
    pub fn new(map: &'a OsdMap, layout: &Layout, digest: &'a Digest) -> Self {
        Survey { map, digest, pgs: of_pgs(map, layout, digest) }
    }

    /// Whether an OSD is down, and its data stays where it is.
    pub(crate) fn is_awaited(&self, osd: OsdId) -> bool {
        self.map.osds.get(&osd).is_some_and(|info| !info.up && info.is_in())
    }

    /// The end of the moves that have begun.
    pub fn unchanged(&self, layout: &Layout) -> Outcome {
        self.moved(self.map, layout, |pg| pg.set.clone())
    }

    /// The end of the moves that follow from another map with the same pools.
    pub fn after(&self, after: &OsdMap, layout: &Layout) -> Outcome {
        let mut scratch = Scratch::new();
        self.moved(after, layout, |pg| layout.set(pg.id, &mut scratch))
    }

    /// The end of the moves that follow if some OSDs go out. CRUSH chooses the new places, since the balancer waits
    /// while PGs are degraded.
    pub fn without(&self, osds: &[OsdId]) -> Result<(Outcome, Layout), LayoutError> {
        let after = without(self.map, osds);
        let (layout, mut scratch) = (Layout::of(&after)?, Scratch::new());
        let outcome = self.moved(&after, &layout, |pg| {
            if pg.set.iter().any(|osd| osds.contains(&OsdId(*osd))) {
                layout.nearest(pg.id.pool, &pg.set, &layout.by_crush(pg.id, &mut scratch))
            } else {
                pg.set.clone()
            }
        });
        Ok((outcome, layout))
    }

    /// The end of a change of a pool's code. `layout` must be that of the map as it is.
    pub fn with_code(&self, layout: &Layout, pool: PoolId, code: Option<Code>) -> Outcome {
        let mut after = self.map.clone();
        after.pools.get_mut(&pool).into_iter().for_each(|pool| pool.coding.code = code);
        let mut outcome = self.moved(&after, layout, |pg| pg.set.clone());
        self.convert(&mut outcome, pool);
        outcome
    }

    fn moved(&self, after: &OsdMap, layout: &Layout, place: impl FnMut(&SizedPg) -> Vec<i32>) -> Outcome {
        let stats = self.digest.osds.iter().filter(|(_, stat)| stat.total_bytes > 0);
        let osds =
            stats.map(|(osd, stat)| (*osd, (stat.used_bytes as f64, stat.total_bytes as f64))).collect();
        let mut outcome = Outcome { map: after.clone(), sets: Vec::new(), osds, copies: BTreeMap::new() };
        let sets: Vec<_> = self.pgs.iter().map(place).collect();
        let mut loads = ShardLoads::default();
        for (pg, set) in self.pgs.iter().zip(&sets) {
            let bytes = pg.space.replicated_bytes;
            for osd in set.iter().map(|osd| OsdId(*osd)).filter(|osd| !pg.holders.contains(osd)) {
                outcome.add(osd, bytes as f64);
                outcome.copies.insert((pg.id, Part::Replica(osd)), (osd, bytes));
            }
            let leaving = pg.holders.iter().filter(|osd| !set.contains(&osd.0));
            leaving.for_each(|osd| outcome.add(*osd, -(bytes as f64)));
            loads
                .positions
                .extend(positions(self.map, pg.id, &pg.space).map(|(_, bytes)| (pg.id, bytes)).max());
        }
        outcome.sets = sets;

        loads.osds =
            outcome.osds.iter().map(|(osd, (used, total))| (*osd, (*used as u64, *total as u64))).collect();
        settle(&mut outcome.map, layout, &loads);
        for pg in &self.pgs {
            for (set, bytes) in positions(self.map, pg.id, &pg.space) {
                let settled = outcome.map.shard_sets(pg.id).iter().find(|other| other.code == set.code);
                let ends =
                    Vec::from_iter(settled.into_iter().flat_map(|set| &set.holders).map(|holder| holder.osd));
                for (position, (holder, end)) in set.holders.iter().zip(ends).enumerate() {
                    let Some(end) = end.filter(|end| Some(*end) != holder.osd) else { continue };
                    holder.osd.into_iter().for_each(|osd| outcome.add(osd, -(bytes as f64)));
                    outcome.add(end, bytes as f64);
                    outcome.copies.insert((pg.id, Part::Shard(set.code.id, position)), (end, bytes));
                }
            }
        }
        outcome
    }

    /// Goes on until a pool is folded, recoded or unfolded as the map of the outcome wants it. What is compressed stays
    /// so in shards; nothing else is expected to shrink.
    pub(crate) fn convert(&self, outcome: &mut Outcome, pool: PoolId) {
        let map = outcome.map.clone();
        let wanted = map.pools.get(&pool).and_then(|pool| pool.coding.code);
        for (index, pg) in self.pgs.iter().enumerate().filter(|(_, pg)| pg.id.pool == pool) {
            let set_of = |code: Code| map.shard_sets(pg.id).iter().find(|set| set.code == code);
            let new = wanted.and_then(set_of);
            if wanted.is_some() && new.is_none() {
                continue;
            }
            let mut add = |set: Option<&ShardSet>, bytes: f64| {
                set.into_iter().flat_map(ShardSet::osds).for_each(|osd| outcome.add(osd, bytes));
            };
            // The data shards of thin objects have gaps, which any code has to cover with parity.
            let mut striped = 0.0;
            for (set, bytes) in positions(self.map, pg.id, &pg.space) {
                add(set_of(set.code), -(bytes as f64));
                striped += bytes as f64 * f64::from(set.code.data);
            }
            let foldable = pg.space.replicated_bytes.saturating_sub(pg.space.unfoldable_bytes) as f64;
            let replicated = match wanted {
                Some(code) => {
                    add(new, (striped + foldable) / f64::from(code.data));
                    -foldable
                }
                None => pg.space.coded_bytes as f64,
            };
            outcome.sets[index].clone().into_iter().for_each(|osd| outcome.add(OsdId(osd), replicated));
        }
    }

    /// The fullest OSD that would pass `backfillfull`, and be fuller than it is now and than `otherwise`. A change that
    /// relieves a full cluster has none.
    pub fn overfilled(&self, outcome: &Outcome, otherwise: &Outcome) -> Option<(OsdId, f64)> {
        let grows = |(osd, (used, _)): &(&OsdId, &(f64, f64))| {
            *used > otherwise.osds[*osd].0.max(self.digest.osds[*osd].used_bytes as f64) + 1.0
        };
        let fullest = outcome.fullest(outcome.osds.iter().filter(grows).map(|(osd, _)| *osd));
        fullest.filter(|(_, fill)| *fill >= outcome.map.ratios.backfillfull.as_f64())
    }

    /// The bytes of a pool that clients can overwrite while some OSDs are off, if that is less than it has in shards.
    /// With only k holders nothing is folded, so the new blocks stay beside the old shards.
    pub fn overwritable(&self, outcome: &Outcome, pool: PoolId, off: &[OsdId]) -> Option<u64> {
        let (entry, mut shares, mut stored) = (outcome.map.pools.get(&pool)?, BTreeMap::new(), 0_u64);
        for (pg, replicas) in self.pgs.iter().zip(&outcome.sets).filter(|(pg, _)| pg.id.pool == pool) {
            stored = stored.saturating_add(pg.space.coded_bytes).saturating_add(pg.space.replicated_bytes);
            let stops_folding = |set: &ShardSet| {
                Some(set.code) == entry.coding.code
                    && set.serving(&outcome.map).filter(|osd| !off.contains(osd)).count()
                        <= set.code.data.into()
            };
            if outcome.map.shard_sets(pg.id).iter().any(stops_folding) {
                for osd in replicas.iter().map(|osd| OsdId(*osd)).filter(|osd| !off.contains(osd)) {
                    *shares.entry(osd).or_insert(0.0) += hash_share(pg.id, entry.pg_num);
                }
            }
        }
        let full = outcome.map.ratios.full.as_f64();
        let until_full = |(osd, share): (OsdId, f64)| {
            outcome.osds.get(&osd).map(|(used, total)| ((total * full - used) / share) as u64)
        };
        shares.into_iter().filter_map(until_full).min().filter(|bytes| *bytes < stored)
    }
}
