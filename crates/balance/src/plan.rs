//! One round of the balancer, and its limits.

use crate::Model;
use cairn_types::{OsdId, PgId, PgState, Ratio};
use std::collections::{BTreeMap, BTreeSet};

/// A changed PG peers, which delays its I/O. One round changes at most one of this many.
const PGS_PER_CHANGE: usize = 8;
/// PGs that a round may change however few there are.
const CHANGES_MIN: usize = 8;
/// Most PGs whose later moves are counted for [`Plan::objects_later`]. It bounds the time of a round.
const FORECAST_PGS_MAX: usize = 4096;

cairn_types::canaries! {
    /// A deliberate bug that the simulator must find.
    pub enum Canary {
        /// Replicas and primaries move whether or not that gains anything, so the planner never rests.
        NoHysteresis,
    }
}

/// What one round may do.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Share of all bytes that may be misplaced. Above 0, one replica may move even if it is larger. Replicas that
    /// are misplaced already can always get another destination.
    pub misplaced: Ratio,
    /// Most PGs in a plan.
    pub pgs: usize,
    /// Most upmaps in the map.
    pub upmaps: usize,
}

impl Limits {
    /// Limits with these values.
    pub fn new(misplaced: Ratio, pgs: usize, upmaps: usize) -> Limits {
        Limits { misplaced, pgs, upmaps }
    }
}

/// The result of a round.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// New up sets, the primary first.
    pub sets: BTreeMap<PgId, Vec<OsdId>>,
    /// Whether the limits have held back moves.
    pub is_partial: bool,
    /// Estimate of the object replicas that later rounds will move.
    pub objects_later: u64,
}

/// A plan while it is made.
pub(crate) struct Round<'a> {
    pub model: Model<'a>,
    pub limits: Limits,
    changed: BTreeSet<usize>,
    pub upmaps: usize,
    pub misplaced_bytes: f64,
    pub misplaced_bytes_max: f64,
}

impl Model<'_> {
    /// Plans the next changes. While sizes stay the same, repeated rounds end with an empty plan.
    pub fn plan(self, limits: Limits) -> Plan {
        let all_bytes: f64 = self.pgs.iter().map(|pg| pg.bytes * pg.set.len() as f64).sum();
        let is_moving = self.pgs.iter().any(|pg| pg.receivers().next().is_some());
        let mut round = Round {
            limits: Limits {
                pgs: limits.pgs.min(CHANGES_MIN.max(self.pgs.len() / PGS_PER_CHANGE)),
                ..limits
            },
            changed: BTreeSet::new(),
            upmaps: self.upmaps(),
            // A PG that waits for room moves nothing, and may wait for these very moves.
            misplaced_bytes: (self.pgs.iter().filter(|pg| !pg.report.state.has(PgState::BACKFILL_TOOFULL)))
                .map(|pg| pg.bytes * pg.receivers().count() as f64)
                .sum(),
            misplaced_bytes_max: all_bytes * limits.misplaced.as_f64(),
            model: self,
        };
        round.move_replicas();
        let (sets, objects) = (round.sets(), round.misplaced_objects());
        if is_moving || !sets.is_empty() || limits.misplaced == Ratio(0) {
            round.changed.clear();
            round.limits = Limits { misplaced: Ratio::ONE, pgs: FORECAST_PGS_MAX, ..limits };
            round.misplaced_bytes_max = f64::INFINITY;
            round.move_replicas();
            let objects_later = round.misplaced_objects().saturating_sub(objects);
            return Plan { sets, is_partial: !round.changed.is_empty(), objects_later };
        }
        // Only now: each move of a replica would undo some of this.
        round.choose_primaries();
        round.lift_idle_upmaps();
        Plan { sets: round.sets(), is_partial: round.is_full(), objects_later: 0 }
    }
}

impl Round<'_> {
    pub fn is_full(&self) -> bool {
        self.changed.len() >= self.limits.pgs
    }

    pub fn has_changed(&self, pg: usize) -> bool {
        self.changed.contains(&pg)
    }

    /// Gives a PG this legal set. Behind the primary, its order may change.
    pub fn assign(&mut self, index: usize, set: Vec<i32>) {
        let pg = &self.model.pgs[index];
        let set = Some(in_crush_order(&pg.by_crush, &set))
            .filter(|set| self.model.rule(pg).check(set).is_ok())
            .unwrap_or(set);
        let pg = &mut self.model.pgs[index];
        let has_upmap = set != pg.by_crush;
        self.upmaps = self.upmaps + usize::from(has_upmap) - usize::from(pg.has_upmap);
        pg.has_upmap = has_upmap;
        pg.set = set;
        self.changed.insert(index);
    }

    /// Removes upmaps that change neither the members nor the primary.
    fn lift_idle_upmaps(&mut self) {
        for index in 0..self.model.pgs.len() {
            let pg = &self.model.pgs[index];
            let is_idle = pg.has_upmap && in_crush_order(&pg.by_crush, &pg.set) == pg.by_crush;
            if is_idle && !self.is_full() && self.model.rule(pg).check(&pg.by_crush).is_ok() {
                self.assign(index, pg.by_crush.clone());
            }
        }
    }

    fn sets(&self) -> BTreeMap<PgId, Vec<OsdId>> {
        let pgs = self.changed.iter().map(|index| &self.model.pgs[*index]);
        pgs.map(|pg| (pg.report.pg, pg.set.iter().copied().map(OsdId).collect())).collect()
    }

    fn misplaced_objects(&self) -> u64 {
        let pgs = self.model.pgs.iter();
        cairn_types::saturating_sum(
            pgs.map(|pg| pg.report.objects.saturating_mul(pg.receivers().count() as u64)),
        )
    }
}

/// Orders a set like CRUSH's as far as its primary allows. It then needs a smaller upmap, or none.
fn in_crush_order(by_crush: &[i32], set: &[i32]) -> Vec<i32> {
    let mut others = set.iter().copied().filter(|osd| !by_crush.contains(osd));
    let mut ordered: Vec<i32> = by_crush
        .iter()
        .filter_map(|osd| if set.contains(osd) { Some(*osd) } else { others.next() })
        .collect();
    ordered.extend(others);
    if let Some(primary) = ordered.iter().position(|osd| Some(osd) == set.first()) {
        ordered.swap(0, primary);
    }
    ordered
}
