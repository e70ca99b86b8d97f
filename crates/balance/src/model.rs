//! The cluster as the planners see it.

use crate::capacity::capacities;
use crate::sizes::{in_shards, positions, reported, scaled, scales};
use cairn_crush::Scratch;
use cairn_crush::layout::Layout;
use cairn_crush::legal::RuleCheck;
use cairn_types::{OsdId, OsdMap, OsdStat, PgId, PgReport, PgState, PoolId};
use std::collections::BTreeMap;
use std::ops::Range;

/// Why nothing can be planned yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ModelError {
    /// An OSD that is up and in has not reported its size.
    UnreportedOsd(OsdId),
    /// A PG has no report that agrees with the map.
    UnreportedPg(PgId),
}

#[derive(Clone, Default)]
pub(crate) struct Osd {
    /// Bytes by which its load is measured; at least 1.
    pub capacity: f64,
    /// Sum of the projected sizes of its PGs.
    pub projected: f64,
    /// Bytes that it can receive before it refuses backfill.
    pub room: f64,
    /// Indexes into [`Model::pgs`].
    pub pgs: Vec<usize>,
}

impl Osd {
    pub fn load_with(&self, more: f64) -> f64 {
        (self.projected + more) / self.capacity
    }

    pub fn load(&self) -> f64 {
        self.load_with(0.0)
    }
}

/// What pools with the same rule and size have in common.
pub(crate) struct Scope<'a> {
    pub rule: &'a RuleCheck,
    /// OSDs that can receive replicas.
    pub targets: Vec<i32>,
    /// The index of each target's failure domain, by OSD id.
    pub domain_of: Vec<Option<usize>>,
    pub domains: usize,
    /// Sum over the targets; at least 1.
    pub capacity: f64,
}

pub(crate) struct Pool<'a> {
    pub id: PoolId,
    pub entry: &'a cairn_types::Pool,
    pub scope: usize,
    pub pgs: Range<usize>,
    /// Share of its OSDs' space that it is expected to take.
    pub share: f64,
    /// Bytes of all its shards. The monitors spread them evenly.
    pub shard_bytes: f64,
}

pub(crate) struct Pg<'a> {
    pub pool: usize,
    pub report: &'a PgReport,
    pub by_crush: Vec<i32>,
    /// Where it is planned to be, the primary first.
    pub set: Vec<i32>,
    /// Estimate of the bytes that one replica has allocated.
    pub bytes: f64,
    /// The same once the cluster is full.
    pub projected: f64,
    pub has_upmap: bool,
}

impl Pg<'_> {
    pub fn is_stored_on(&self, osd: i32) -> bool {
        self.report.acting.contains(&OsdId(osd))
    }

    /// OSDs that have yet to receive it.
    pub fn receivers(&self) -> impl Iterator<Item = i32> {
        self.set.iter().copied().filter(|osd| !self.is_stored_on(*osd))
    }

    /// Whether a change would waste a running backfill, copy damage, or free no space: an undersized PG keeps its
    /// former OSDs.
    pub fn must_stay(&self) -> bool {
        self.report.state.has_any(PgState::BACKFILLING | PgState::INCONSISTENT | PgState::UNDERSIZED)
    }
}

/// The placement and the size of all PGs in one epoch.
pub struct Model<'a> {
    pub(crate) map: &'a OsdMap,
    /// By id.
    pub(crate) osds: Vec<Osd>,
    pub(crate) scopes: Vec<Scope<'a>>,
    pub(crate) pools: Vec<Pool<'a>>,
    pub(crate) pgs: Vec<Pg<'a>>,
}

impl<'a> Model<'a> {
    /// Maps all PGs. `layout` must be that of `map`.
    pub fn new(
        map: &'a OsdMap,
        layout: &'a Layout,
        stats: &BTreeMap<OsdId, OsdStat>,
        report: impl Fn(PgId) -> Option<&'a PgReport>,
    ) -> Result<Self, ModelError> {
        let osds = osds(map, layout, stats)?;
        let mut model = Model { map, osds, scopes: Vec::new(), pools: Vec::new(), pgs: Vec::new() };
        let (mut scopes, mut scratch) = (BTreeMap::new(), Scratch::new());
        for (&id, entry) in &map.pools {
            // PGs without any OSD never report.
            let Some(rule) = layout.rule(id).filter(|rule| rule.osds().next().is_some()) else { continue };
            let scope =
                *scopes.entry((entry.crush_rule, entry.size)).or_insert_with(|| model.add_scope(rule));
            let first = model.pgs.len();
            for pg in (0..entry.pg_num).map(|seed| PgId { pool: id, seed }) {
                let has_upmap = map.upmap.contains_key(&pg) || map.upmap_items.contains_key(&pg);
                let by_crush = layout.by_crush(pg, &mut scratch);
                let set = layout.upmapped(pg, by_crush.clone());
                let agrees = |report: &&PgReport| {
                    report.up.len() == set.len()
                        && set.iter().all(|&osd| map.is_up(OsdId(osd)) && report.up.contains(&OsdId(osd)))
                };
                let report = report(pg).filter(agrees).ok_or(ModelError::UnreportedPg(pg))?;
                let pool = model.pools.len();
                model.pgs.push(Pg { pool, report, by_crush, set, bytes: 0.0, projected: 0.0, has_upmap });
            }
            model.pools.push(Pool {
                id,
                entry,
                scope,
                pgs: first..model.pgs.len(),
                share: 0.0,
                shard_bytes: 0.0,
            });
        }
        // Its lengths would make a thin PG look larger than the counted ones.
        let uncounted = model.pgs.iter().find(|pg| pg.report.space.is_none() && pg.report.stored_bytes > 0);
        if let Some(pg) = uncounted.filter(|_| model.pgs.iter().any(|pg| pg.report.space.is_some())) {
            return Err(ModelError::UnreportedPg(pg.report.pg));
        }
        let scales = scales(
            map,
            layout,
            stats,
            model.pgs.iter().map(|pg| (pg.report.pg, &pg.report.acting[..], reported(map, pg.report))),
        );
        for pg in &mut model.pgs {
            let (id, space) = (pg.report.pg, reported(map, pg.report));
            pg.bytes = space.replicated_bytes as f64 * scales[&id.pool];
            let space = scaled(space, scales[&id.pool]);
            model.pools[pg.pool].shard_bytes +=
                in_shards(map, id, &space).map(|(_, bytes)| bytes as f64).sum::<f64>();
            // The monitors have reserved this room for shards.
            for (set, bytes) in positions(map, id, &space) {
                for (osd, _) in set.holders.iter().filter_map(|holder| holder.target) {
                    model.osds[osd.0 as usize].room -= bytes as f64;
                }
            }
        }
        model.project();
        for (index, pg) in model.pgs.iter().enumerate() {
            for &osd in &pg.set {
                model.osds[osd as usize].projected += pg.projected;
                model.osds[osd as usize].pgs.push(index);
            }
            pg.receivers().for_each(|osd| model.osds[osd as usize].room -= pg.bytes);
        }
        Ok(model)
    }

    fn add_scope(&mut self, rule: &'a RuleCheck) -> usize {
        let targets: Vec<i32> = rule.osds().filter(|osd| self.map.is_up(OsdId(*osd))).collect();
        let (mut domains, mut domain_of) = (BTreeMap::new(), vec![None; self.osds.len()]);
        for &osd in &targets {
            let next = domains.len();
            domain_of[osd as usize] = Some(*domains.entry(rule.domain(osd)).or_insert(next));
        }
        let capacity = targets.iter().map(|osd| self.osd(*osd).capacity).sum::<f64>().max(1.0);
        self.scopes.push(Scope { rule, targets, domain_of, domains: domains.len(), capacity });
        self.scopes.len() - 1
    }

    pub(crate) fn osd(&self, osd: i32) -> &Osd {
        &self.osds[osd as usize]
    }

    pub(crate) fn rule(&self, pg: &Pg<'_>) -> &'a RuleCheck {
        self.scopes[self.pools[pg.pool].scope].rule
    }

    pub(crate) fn upmaps(&self) -> usize {
        self.map.upmap.len() + self.map.upmap_items.len()
    }
}

fn osds(map: &OsdMap, layout: &Layout, stats: &BTreeMap<OsdId, OsdStat>) -> Result<Vec<Osd>, ModelError> {
    let capacities = capacities(map, layout.crush(), stats);
    let count = map.osds.keys().next_back().map_or(0, |last| last.0 as usize + 1);
    let mut osds = vec![Osd { capacity: 1.0, ..Osd::default() }; count];
    for (&id, _) in map.osds.iter().filter(|(_, info)| info.up && info.is_in()) {
        let stat = stats.get(&id).filter(|stat| stat.total_bytes > 0).ok_or(ModelError::UnreportedOsd(id))?;
        let osd = &mut osds[id.0 as usize];
        osd.capacity = capacities.get(&id).map_or(1.0, |bytes| bytes.max(1.0));
        osd.room = stat.total_bytes as f64 * map.ratios.backfillfull.as_f64() - stat.used_bytes as f64;
    }
    Ok(osds)
}
