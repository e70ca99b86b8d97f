//! Placement groups as reported by their primaries, and summaries of them.

use super::REPORT_LIFETIME;
use cairn_balance::sizes::reported;
use cairn_core::Steady;
use cairn_types::{
    Digest, Epoch, Level, OsdId, OsdMap, PgId, PgProblem, PgReport, PgState, PoolId, PoolStat, SpaceStat,
    saturating_sum,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Largest number of placement groups listed in a digest. The counts include all of them.
pub const PROBLEMS_MAX: usize = 100;

/// Most OSDs that a digest lists as awaited by one PG.
const BLOCKERS_MAX: usize = 16;
/// Most PGs whose sizes a digest lists.
const SIZES_MAX: u32 = 16_384;
/// Most runs of PGs with the same state that a digest lists.
const STATE_RUNS_MAX: usize = 32_768;

/// Time without a scrub after which the monitors warn, milliseconds: two weeks.
pub const SCRUB_LATE_MS: u64 = 14 * 24 * 3_600_000;

#[derive(Clone, PartialEq, Debug)]
struct ReportedPg {
    from: OsdId,
    /// Time of the last report.
    at: Steady,
    /// Time of the first report with the current state.
    since: Steady,
    /// Shared with a running round of the balancer.
    report: Arc<PgReport>,
}

impl ReportedPg {
    /// Returns the current state. It is stale if the report has expired, its OSD is down, or an OSD of the acting set
    /// has started again since: that one may miss objects.
    fn state(&self, now: Steady, map: &OsdMap) -> PgState {
        let started = |osd: &OsdId| map.osds.get(osd).is_some_and(|info| info.up_from > self.report.epoch);
        let is_old = self.report.acting.iter().any(started);
        if now > self.at + REPORT_LIFETIME || !map.is_up(self.from) || is_old {
            self.report.state | PgState::STALE
        } else {
            self.report.state
        }
    }
}

/// The last report of each placement group.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Pgs(BTreeMap<PgId, ReportedPg>);

fn exists(pg: PgId, map: &OsdMap) -> bool {
    map.pools.get(&pg.pool).is_some_and(|pool| pg.seed < pool.pg_num)
}

impl Pgs {
    /// Stores an OSD's reports about the placement groups for which it is primary. If two OSDs report the
    /// same one, the report with the newer epoch is kept.
    pub(super) fn take(&mut self, at: Steady, from: OsdId, reports: Vec<PgReport>, map: Option<&OsdMap>) {
        for mut report in reports {
            // The pool may exist only in a newer map. The placement group is included with the next report
            // then.
            if !map.is_some_and(|map| exists(report.pg, map)) {
                continue;
            }
            let known = self.0.get(&report.pg);
            if known.is_some_and(|known| known.from != from && known.report.epoch > report.epoch) {
                continue;
            }
            // A new primary has yet to count. If the size changed meanwhile, the balancer would move the PG again.
            if let Some(stat) = report
                .coding
                .as_mut()
                .filter(|stat| stat.busy_pgs > 0 && (stat.coded_bytes, stat.replicated_bytes) == (0, 0))
                && let Some(before) = known.and_then(|known| known.report.coding.as_ref())
            {
                (stat.coded_bytes, stat.replicated_bytes) = (before.coded_bytes, before.replicated_bytes);
            }
            if let Some(known) = known.filter(|known| report.space.is_none() && known.report.space.is_some())
            {
                (report.space, report.stored_bytes) = (known.report.space, known.report.stored_bytes);
            }
            let since = match known {
                Some(known) if known.report.state == report.state => known.since,
                // A PG that peers again and again has not served since the first time.
                Some(known) if !(known.report.state | report.state).has(PgState::ACTIVE) => known.since,
                _ => at,
            };
            self.0.insert(report.pg, ReportedPg { from, at, since, report: Arc::new(report) });
        }
    }

    /// Returns the number of placement groups by pool and state.
    pub(super) fn by_pool(&self, now: Steady, map: &OsdMap) -> BTreeMap<PoolId, BTreeMap<PgState, u64>> {
        let mut pools: BTreeMap<PoolId, BTreeMap<PgState, u64>> = BTreeMap::new();
        for (pg, group) in &self.0 {
            *pools.entry(pg.pool).or_default().entry(group.state(now, map)).or_default() += 1;
        }
        pools
    }

    pub(super) fn report(&self, pg: PgId) -> Option<&PgReport> {
        self.0.get(&pg).map(|group| &*group.report)
    }

    pub(super) fn states(&self, now: Steady, map: &OsdMap) -> impl Iterator<Item = (&PgReport, PgState)> {
        self.0.values().map(move |group| (&*group.report, group.state(now, map)))
    }

    pub(super) fn with_short_up_set(&self, map: &OsdMap) -> impl Iterator<Item = PgId> {
        let size = |pg: &PgId| map.pools.get(&pg.pool).map_or(0, |pool| usize::from(pool.size));
        self.0.iter().filter(move |(pg, group)| group.report.up.len() < size(pg)).map(|(pg, _)| *pg)
    }

    /// One figure of each PG, for the pools whose PGs have all reported. See [`Digest::pg_bytes`].
    pub(super) fn sizes(&self, map: &OsdMap, figure: fn(SpaceStat) -> u64) -> BTreeMap<PoolId, Vec<u64>> {
        let (mut left, averages) = (SIZES_MAX, self.averages());
        let pools = map.pools.iter().filter_map(|(&pool, entry)| {
            left = left.checked_sub(entry.pg_num)?;
            let size = |seed| Some(figure(space(map, self.report(PgId { pool, seed })?, &averages).1));
            Some((pool, (0..entry.pg_num).map(size).collect::<Option<_>>()?))
        });
        pools.collect()
    }

    /// The sums over the PGs of each pool that are counted and have objects.
    fn averages(&self) -> BTreeMap<PoolId, PoolStat> {
        let mut pools = BTreeMap::<_, PoolStat>::new();
        for ReportedPg { report, .. } in self.0.values().filter(|group| group.report.objects > 0) {
            if let Some(space) = report.space {
                let sum = pools.entry(report.pg.pool).or_default();
                sum.objects = sum.objects.saturating_add(report.objects);
                sum.stored_bytes = sum.stored_bytes.saturating_add(report.stored_bytes);
                sum.space.add(space);
            }
        }
        pools
    }

    /// See [`Digest::state_runs`].
    pub(super) fn state_runs(&self, now: Steady, map: &OsdMap) -> BTreeMap<PoolId, BTreeMap<u32, PgState>> {
        let mut pools: BTreeMap<PoolId, BTreeMap<u32, PgState>> = BTreeMap::new();
        let states: Vec<_> = self.0.iter().map(|(pg, group)| (*pg, group.state(now, map))).collect();
        let runs = states
            .chunk_by(|(a, first), (b, second)| (a.pool, a.seed + 1, first) == (b.pool, b.seed, second));
        for run in runs.take(STATE_RUNS_MAX) {
            let (pg, state) = run[0];
            // A run that follows without a gap overwrites the end.
            let end = (pg.seed + run.len() as u32, PgState::UNKNOWN);
            pools.entry(pg.pool).or_default().extend([(pg.seed, state), end]);
        }
        pools
    }

    /// Object replicas that recovery and backfill have to copy. Those without an OSD to go to do not count.
    pub(super) fn objects_to_copy(&self) -> u64 {
        let recovery = PgState::RECOVERING | PgState::RECOVERY_WAIT | PgState::RECOVERY_TOOFULL;
        saturating_sum(self.0.values().map(|ReportedPg { report, .. }| {
            let replicas = |count: usize| report.objects.saturating_mul(count as u64);
            let backfill = replicas(report.up.iter().filter(|osd| !report.acting.contains(osd)).count());
            let absent = report.counts.copies.saturating_sub(replicas(report.acting.len()));
            let missing = report.counts.degraded.saturating_sub(absent);
            backfill.saturating_add(if report.state.has_any(recovery) { missing } else { 0 })
        }))
    }

    /// Removes placement groups that are not in the map.
    pub(super) fn retain(&mut self, map: &OsdMap) {
        self.0.retain(|pg, _| exists(*pg, map));
    }

    pub(super) fn sum_up(&self, now: Steady, map: &OsdMap, digest: &mut Digest) {
        let mut pools: BTreeMap<PoolId, PoolStat> =
            map.pools.keys().map(|pool| (*pool, PoolStat::default())).collect();
        let mut clean_min: Option<Epoch> = None;
        let (mut problems, averages) = (Vec::new(), self.averages());
        for (pg, group) in &self.0 {
            let state = group.state(now, map);
            *digest.pg_states.entry(state).or_default() += 1;
            let report = &group.report;
            clean_min =
                Some(clean_min.map_or(report.last_epoch_clean, |min| min.min(report.last_epoch_clean)));
            let created = map.pools.get(&pg.pool).map_or(digest.made, |pool| pool.created);
            let scrubbed = report.last_scrub.max(created);
            digest.unscrubbed += u64::from(digest.made.0.saturating_sub(scrubbed.0) > SCRUB_LATE_MS);
            let pool = pools.entry(pg.pool).or_default();
            let (stored_bytes, space) = space(map, report, &averages);
            let used_bytes = space.used_bytes(report.acting.len() as u64);
            if map.levels.cluster >= Level(4) {
                pool.space.add(space);
                if report.space.is_none() {
                    pool.estimated_bytes = pool.estimated_bytes.saturating_add(stored_bytes);
                }
            }
            let (sum, counts) = (&mut pool.counts, report.counts);
            for (sum, more) in [
                (&mut pool.objects, report.objects),
                (&mut pool.stored_bytes, stored_bytes),
                (&mut pool.used_bytes, used_bytes),
                (&mut sum.copies, counts.copies),
                (&mut sum.degraded, counts.degraded),
                (&mut sum.misplaced, counts.misplaced),
                (&mut sum.unfound, counts.unfound),
            ] {
                // An OSD may report any number.
                *sum = sum.saturating_add(more);
            }
            if let Some(coding) = &report.coding {
                digest.coding.entry(pg.pool).or_default().add(coding);
            }
            let blocked_by: Vec<OsdId> = report.blocked_by.iter().take(BLOCKERS_MAX).copied().collect();
            if !is_well(state) || !blocked_by.is_empty() {
                let since = if state.has(PgState::STALE) && !report.state.has(PgState::STALE) {
                    group.at
                } else {
                    group.since
                };
                let for_ms = now.since(since).as_millis() as u64;
                problems.push(PgProblem {
                    pg: *pg,
                    state,
                    acting: report.acting.clone(),
                    for_ms,
                    blocked_by,
                });
            }
        }
        // A PG that is unfolded has no shard set any more.
        for (pg, group) in self.0.iter().filter(|(_, group)| group.report.coding.is_none()) {
            if let Some(stat) = digest.coding.get_mut(&pg.pool) {
                stat.replicated_bytes =
                    stat.replicated_bytes.saturating_add(reported(map, &group.report).replicated_bytes);
            }
        }
        let wanted: u64 = map.pools.values().map(|pool| u64::from(pool.pg_num)).sum();
        // A placement group without a report may need any old map.
        digest.last_epoch_clean_min = clean_min.filter(|_| self.0.len() as u64 == wanted);
        problems.sort_by_key(|problem| (rank(problem.state), u64::MAX - problem.for_ms, problem.pg));
        problems.truncate(PROBLEMS_MAX);
        digest.problems = problems;
        digest.pools = pools;
    }
}

/// The stored bytes and the space of a PG. Until it is counted, its objects are taken to be like the others of its pool.
fn space(map: &OsdMap, report: &PgReport, averages: &BTreeMap<PoolId, PoolStat>) -> (u64, SpaceStat) {
    let Some(others) = averages.get(&report.pg.pool).filter(|_| report.space.is_none()) else {
        return (report.stored_bytes, reported(map, report));
    };
    let share = |bytes: u64| (bytes / others.objects).saturating_mul(report.objects);
    let space = SpaceStat { provisioned_bytes: 0, ..others.space.zip(others.space, |bytes, _| share(bytes)) };
    (share(others.stored_bytes).min(report.stored_bytes), space)
}

/// Checks whether a state needs no attention: `active+clean`, with or without scrubbing or snapshot trimming.
fn is_well(state: PgState) -> bool {
    let harmless = PgState::SCRUBBING | PgState::DEEP | PgState::SNAPTRIM;
    let wanted = PgState::ACTIVE | PgState::CLEAN;
    state.has(wanted) && state.0 & !(wanted | harmless).0 == 0
}

/// Returns the severity of a state, with 0 as the worst: data may be lost (0), data is unavailable (1), data
/// has fewer copies than it should (2), others (3).
fn rank(state: PgState) -> u8 {
    let unfound = PgState::RECOVERY_UNFOUND | PgState::BACKFILL_UNFOUND;
    let lost = unfound | PgState::INCOMPLETE | PgState::DOWN | PgState::INCONSISTENT;
    if state.has_any(lost) {
        0
    } else if state.has(PgState::STALE) || !state.has(PgState::ACTIVE) {
        1
    } else if state.has_any(PgState::UNDERSIZED | PgState::DEGRADED) {
        2
    } else {
        3
    }
}
