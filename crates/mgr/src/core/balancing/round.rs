//! One round of the balancer and the autoscaler.

use super::{Balancing, Pgs};
use cairn_balance::{Model, Scaling, complete_set, oversized_pools};
use cairn_core::Steady;
use cairn_crush::Scratch;
use cairn_crush::layout::Layout;
use cairn_mon_api::{PgCommand, PoolCommand, Request, ScaleStep, UpmapPlan};
use cairn_types::{BalancerState, OsdFlag, OsdId, OsdMap, OsdStat, PgReport, PgState, Ratio};
use std::collections::BTreeMap;

/// Most up sets that a round completes. Each looks at all OSDs.
const COMPLETED_MAX: usize = 256;

/// All that a round needs. It takes seconds in a large cluster, so the driver runs it beside the mgr's beacons.
#[derive(Clone, PartialEq, Debug)]
pub struct Round {
    pub(super) settings: Balancing,
    pub(super) now: Steady,
    pub(super) map: OsdMap,
    pub(super) groups: Pgs,
    pub(super) stats: BTreeMap<OsdId, OsdStat>,
    pub(super) previous: Planned,
}

/// The result of a [`Round`].
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Planned {
    pub(in crate::core) state: BalancerState,
    /// Object replicas that later rounds will move.
    pub(in crate::core) objects_later: u64,
    pub(super) requests: Vec<Request>,
    /// The last request of the autoscaler.
    last_step: Option<Request>,
}

impl Round {
    /// Plans. It does no I/O.
    pub fn run(mut self) -> Planned {
        let mut planned = std::mem::take(&mut self.previous);
        planned.state = self.plan(&mut planned);
        planned
    }

    fn plan(&self, Planned { objects_later, requests, last_step, .. }: &mut Planned) -> BalancerState {
        let Round { settings, now, ref map, ref groups, ref stats, .. } = *self;
        let (Ok(layout), Ok(oversized)) = (Layout::of(map), oversized_pools(map)) else {
            return BalancerState::InvalidCrush;
        };
        // Waiting would not heal an oversized pool, and would stop all others.
        let states: Vec<PgState> = groups
            .states(now, map)
            .filter(|(report, state)| {
                !oversized.get(&report.pg.pool).is_some_and(|most| rests_on(*most, report, *state))
            })
            .map(|(_, state)| state)
            .collect();
        let count = |test: fn(PgState) -> bool| states.iter().filter(|state| test(**state)).count() as u64;
        let degraded = count(|state| {
            let is_stuck = !state.has_any(PgState::ACTIVE | PgState::PEERING);
            // A PG without room heals only if the balancer makes some.
            let can_heal = !state.has(PgState::BACKFILL_TOOFULL);
            is_stuck || can_heal && state.has_any(PgState::DEGRADED | PgState::UNDERSIZED)
        });
        // A PG need not be degraded for this: it keeps a former OSD while CRUSH names no new one.
        if settings.moves_data {
            requests.extend(complete_sets(map, &layout, groups));
        }
        if degraded > 0 {
            *objects_later = 0;
            return BalancerState::Degraded(degraded);
        }
        if !requests.is_empty() {
            return BalancerState::Moving;
        }
        if count(|state| state.has(PgState::STALE) || !state.has(PgState::ACTIVE)) > 0 {
            return BalancerState::Unreported;
        }
        let Ok(model) = Model::new(map, &layout, stats, |pg| groups.report(pg)) else {
            return BalancerState::Unreported;
        };
        *objects_later = 0;
        let mut limits = settings.limits();
        match scaling(&model, settings, map) {
            // If the monitors keep refusing it, the balancer must still work.
            Some(request) if last_step.as_ref() == Some(&request) => requests.push(request),
            // A PG that fits nowhere may have to be split first.
            Some(request)
                if count(|state| !state.has_any(PgState::CLEAN | PgState::BACKFILL_TOOFULL)) == 0 =>
            {
                requests.push(last_step.insert(request).clone());
                return BalancerState::Splitting;
            }
            // New moves would delay the split, and be too coarse.
            Some(_) => limits.misplaced = Ratio(0),
            None => *last_step = None,
        }
        if !settings.moves_data {
            return BalancerState::Off;
        }
        let plan = model.plan(limits);
        *objects_later = plan.objects_later;
        if !plan.sets.is_empty() {
            requests.push(Request::Pg(PgCommand::Upmaps(UpmapPlan { epoch: map.epoch, sets: plan.sets })));
            BalancerState::Moving
        } else if plan.is_partial {
            BalancerState::Paced
        } else if count(|state| !state.has(PgState::CLEAN)) > 0 {
            BalancerState::Moving
        } else if requests.is_empty() {
            BalancerState::Balanced
        } else {
            BalancerState::Splitting
        }
    }
}

/// Whether a PG has this many complete replicas, and is getting no others.
fn rests_on(replicas: usize, report: &PgReport, state: PgState) -> bool {
    let recovery =
        PgState::RECOVERING | PgState::RECOVERY_WAIT | PgState::RECOVERY_TOOFULL | PgState::RECOVERY_UNFOUND;
    state.has_any(PgState::ACTIVE | PgState::PEERED)
        && !state.has_any(recovery | PgState::STALE)
        && report.up.iter().filter(|osd| report.acting.contains(osd)).count() >= replicas
}

/// Finds OSDs for the replicas that CRUSH does not place.
fn complete_sets(map: &OsdMap, layout: &Layout, groups: &Pgs) -> Option<Request> {
    let mut scratch = Scratch::new();
    let complete = |pg| Some((pg, complete_set(map, layout, pg, &mut scratch)?));
    let sets: BTreeMap<_, _> =
        groups.with_short_up_set(map).filter_map(complete).take(COMPLETED_MAX).collect();
    (!sets.is_empty()).then_some(Request::Pg(PgCommand::Upmaps(UpmapPlan { epoch: map.epoch, sets })))
}

/// The next request of the autoscaler.
fn scaling(model: &Model<'_>, settings: Balancing, map: &OsdMap) -> Option<Request> {
    // New PGs need space for their metadata.
    let step = match model.next_pg_num(settings.pgs_per_osd).filter(|_| !map.flags.has(OsdFlag::Full)) {
        Some(Scaling { pool, to }) => (pool, ScaleStep::PgNum(to)),
        // It pins or moves the PGs, and only the balancer lifts pins.
        None if settings.moves_data => {
            let Scaling { pool, to } = model.next_pgp_num(settings.limits())?;
            let moves = settings.misplaced != Ratio(0) && model.is_cheap_to_move(pool);
            (pool, if moves { ScaleStep::PgpNumUnpinned(to) } else { ScaleStep::PgpNum(to) })
        }
        None => return None,
    };
    Some(Request::Pool(PoolCommand::Scale(step)))
}
