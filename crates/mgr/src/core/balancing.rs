//! When the balancer and the autoscaler run, and what they ask of the monitors. `cairn-balance` makes the plans.
//!
//! Nothing waits for an answer. Each round starts from the newest map, so a lost or refused request is planned again.

use super::groups::Groups;
use cairn_balance::{Limits, Model, Scaling, complete_set};
use cairn_core::Steady;
use cairn_crush::Scratch;
use cairn_crush::layout::Layout;
use cairn_mon_api::limits::{MAX_PGS_PER_REQUEST, MAX_UPMAPS};
use cairn_mon_api::{OptionSpec, PgCommand, PoolCommand, Request, ScaleStep, UpmapPlan, timing};
use cairn_types::{BalancerState, Epoch, Level, OsdFlag, OsdId, OsdMap, OsdStat, PgState, Ratio, Weight};
use std::collections::BTreeMap;
use std::time::Duration;

/// Flags under which moves would not end, or are not wanted.
const STOPPING_FLAGS: [OsdFlag; 4] =
    [OsdFlag::NoRebalance, OsdFlag::NoBackfill, OsdFlag::NoRecover, OsdFlag::Pause];
/// Most up sets that a round completes. Each looks at all OSDs.
const COMPLETED_MAX: usize = 256;
/// A round maps every PG. For each this many, the pause between rounds grows by one interval.
const PGS_PER_INTERVAL: u64 = 65_536;

/// Settings of the balancer and the autoscaler. The cluster's options override them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Balancing {
    /// Whether the balancer and the autoscaler run at all.
    pub is_enabled: bool,
    /// Whether the balancer runs.
    pub moves_data: bool,
    /// Time between rounds.
    pub interval: Duration,
    /// Time for which no OSD must have come, gone or changed its weight.
    pub steady_for: Duration,
    /// Replicas of PGs that the autoscaler wants on an OSD.
    pub pgs_per_osd: u32,
    /// Share of the data that may be misplaced.
    pub misplaced: Ratio,
    /// A deliberate bug.
    #[cfg(feature = "canary")]
    pub canary: Option<cairn_balance::Canary>,
}

impl Default for Balancing {
    fn default() -> Self {
        Balancing {
            is_enabled: true,
            moves_data: true,
            interval: Duration::from_millis(timing::BALANCER_INTERVAL_MS),
            steady_for: Duration::from_millis(timing::BALANCER_STEADY_MS),
            pgs_per_osd: 100,
            misplaced: timing::BALANCER_MISPLACED_SHARE,
            #[cfg(feature = "canary")]
            canary: None,
        }
    }
}

impl Balancing {
    /// Settings with which the mgr requests nothing.
    pub fn off() -> Self {
        Balancing { is_enabled: false, ..Balancing::default() }
    }

    fn with_options(self, options: &BTreeMap<String, String>) -> Self {
        let get = |name: &str| OptionSpec::find(name)?.parse(options.get(name)?);
        Balancing {
            moves_data: get("mgr_balancer").map_or(self.moves_data, |value| value != 0),
            interval: get("mgr_balancer_interval_ms").map_or(self.interval, Duration::from_millis),
            steady_for: get("mgr_balancer_steady_ms").map_or(self.steady_for, Duration::from_millis),
            misplaced: get("mgr_balancer_misplaced_ratio")
                .map_or(self.misplaced, |share| Ratio(share as u32)),
            ..self
        }
    }

    fn limits(&self) -> Limits {
        let limits = Limits::new(self.misplaced, MAX_PGS_PER_REQUEST, MAX_UPMAPS);
        #[cfg(feature = "canary")]
        let limits = Limits { canary: self.canary, ..limits };
        limits
    }
}

#[derive(Debug, Default)]
pub(super) struct Balancer {
    pub settings: Balancing,
    pub options: BTreeMap<String, String>,
    pub state: BalancerState,
    /// Object replicas that later rounds will move.
    pub objects_later: u64,
    /// Time and map of the last round.
    last: Option<(Steady, Epoch)>,
    /// Each OSD with its state and incarnation, and the time since which they are the same.
    members: Option<(Vec<Member>, Steady)>,
    /// The last request of the autoscaler.
    scaling: Option<Request>,
}

type Member = (OsdId, bool, Epoch, Weight);

impl Balancer {
    /// Forgets all but the settings.
    pub(super) fn reset(&mut self) {
        *self = Balancer {
            settings: self.settings,
            options: std::mem::take(&mut self.options),
            ..Balancer::default()
        };
    }

    pub(super) fn is_at_rest(&self, map: &OsdMap) -> bool {
        matches!(self.state, BalancerState::Balanced | BalancerState::Off)
            && self.last.is_some_and(|(_, epoch)| epoch == map.epoch)
    }

    /// Runs a round if one is due.
    pub(super) fn tick(
        &mut self,
        now: Steady,
        map: &OsdMap,
        groups: &Groups,
        stats: &BTreeMap<OsdId, OsdStat>,
    ) -> Vec<Request> {
        let settings = self.settings.with_options(&self.options);
        let is_steady = self.steady_time(now, map) >= settings.steady_for;
        let pgs: u64 = map.pools.values().map(|pool| u64::from(pool.pg_num)).sum();
        let pause = settings.interval.saturating_mul(1 + (pgs / PGS_PER_INTERVAL) as u32);
        let mut requests = Vec::new();
        // Waiting costs nothing, so the state follows the cluster at once.
        let waits = match STOPPING_FLAGS.into_iter().find(|flag| map.flags.has(*flag)) {
            _ if !settings.is_enabled => Some(BalancerState::Off),
            _ if map.levels.cluster < Level(2) => Some(BalancerState::Unknown),
            Some(flag) => Some(BalancerState::Flag(flag)),
            None => (!is_steady).then_some(BalancerState::Unsteady),
        };
        if let Some(state) = waits {
            (self.state, self.objects_later) = (state, 0);
        } else if self.last.is_none_or(|(at, _)| now.since(at) >= pause) {
            self.state = self.round(settings, now, map, groups, stats, &mut requests);
        } else {
            return requests;
        }
        self.last = Some((now, map.epoch));
        requests
    }

    fn steady_time(&mut self, now: Steady, map: &OsdMap) -> Duration {
        // An OSD that is out holds nothing up, even if it restarts all the time.
        let osds = map.osds.iter().filter(|(_, info)| info.is_in());
        let members: Vec<Member> =
            osds.map(|(osd, info)| (*osd, info.up, info.up_from, info.weight)).collect();
        self.members.take_if(|(known, _)| *known != members);
        now.since(self.members.get_or_insert((members, now)).1)
    }

    fn round(
        &mut self,
        settings: Balancing,
        now: Steady,
        map: &OsdMap,
        groups: &Groups,
        stats: &BTreeMap<OsdId, OsdStat>,
        requests: &mut Vec<Request>,
    ) -> BalancerState {
        let count =
            |test: fn(PgState) -> bool| groups.states(now, map).filter(|state| test(*state)).count() as u64;
        let degraded = count(|state| {
            let is_stuck = !state.has_any(PgState::ACTIVE | PgState::PEERING);
            is_stuck || state.has_any(PgState::DEGRADED | PgState::UNDERSIZED)
        });
        let Ok(layout) = Layout::of(map) else { return BalancerState::InvalidCrush };
        // A PG need not be degraded for this: it keeps a former OSD while CRUSH names no new one.
        if settings.moves_data {
            requests.extend(complete_sets(map, &layout, groups));
        }
        if degraded > 0 {
            self.objects_later = 0;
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
        self.objects_later = 0;
        let mut limits = settings.limits();
        match scaling(&model, settings, map) {
            // If the monitors keep refusing it, the balancer must still work.
            Some(request) if self.scaling.as_ref() == Some(&request) => requests.push(request),
            // A PG that fits nowhere may have to be split first.
            Some(request)
                if count(|state| !state.has_any(PgState::CLEAN | PgState::BACKFILL_TOOFULL)) == 0 =>
            {
                requests.push(self.scaling.insert(request).clone());
                return BalancerState::Splitting;
            }
            // New moves would delay the split, and be too coarse.
            Some(_) => limits.misplaced = Ratio(0),
            None => self.scaling = None,
        }
        if !settings.moves_data {
            return BalancerState::Off;
        }
        let plan = model.plan(limits);
        self.objects_later = plan.objects_later;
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

/// Finds OSDs for the replicas that CRUSH does not place.
fn complete_sets(map: &OsdMap, layout: &Layout, groups: &Groups) -> Option<Request> {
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

#[cfg(test)]
mod tests;
