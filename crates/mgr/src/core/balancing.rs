//! When the balancer and the autoscaler run. `round` decides what they ask of the monitors.
//!
//! Nothing waits for an answer. Each round starts from the newest map, so a lost or refused request is planned again.

mod round;

use super::pgs::Pgs;
use cairn_balance::Limits;
use cairn_core::Steady;
use cairn_mon_api::limits::{MAX_PGS_PER_REQUEST, MAX_UPMAPS};
use cairn_mon_api::{OptionSpec, Request, timing};
use cairn_types::{BalancerState, Epoch, OsdFlag, OsdId, OsdMap, OsdStat, Ratio, Weight};
pub use round::{Planned, Round};
use std::collections::BTreeMap;
use std::time::Duration;

/// Flags under which moves would not end, or are not wanted.
const STOPPING_FLAGS: [OsdFlag; 4] =
    [OsdFlag::NoRebalance, OsdFlag::NoBackfill, OsdFlag::NoRecover, OsdFlag::Pause];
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
        Limits::new(self.misplaced, MAX_PGS_PER_REQUEST, MAX_UPMAPS)
    }
}

#[derive(Debug, Default)]
pub(super) struct Balancer {
    pub settings: Balancing,
    options: BTreeMap<String, String>,
    /// The result of the last round, without its requests.
    pub planned: Planned,
    running: Running,
    /// Time and map of the last round.
    last: Option<(Steady, Epoch)>,
    /// Each OSD with its state and incarnation, and the time since which they are the same.
    members: Option<(Vec<Member>, Steady)>,
}

/// Whether the driver has a round. It never has two.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Running {
    #[default]
    No,
    Yes,
    /// Its result must not be used.
    CalledOff,
}

type Member = (OsdId, bool, Epoch, Weight);

impl Balancer {
    /// Forgets all but the settings.
    pub(super) fn reset(&mut self) {
        self.call_off();
        *self = Balancer {
            running: self.running,
            settings: self.settings,
            options: std::mem::take(&mut self.options),
            ..Balancer::default()
        };
    }

    pub(super) fn is_at_rest(&self, map: &OsdMap) -> bool {
        self.running == Running::No
            && matches!(self.planned.state, BalancerState::Balanced | BalancerState::Off)
            && self.last.is_some_and(|(_, epoch)| epoch == map.epoch)
    }

    /// Returns a round if one is due.
    pub(super) fn tick(
        &mut self,
        now: Steady,
        map: &OsdMap,
        groups: &Pgs,
        stats: &BTreeMap<OsdId, OsdStat>,
    ) -> Option<Round> {
        let settings = self.settings.with_options(&self.options);
        let is_steady = self.steady_time(now, map) >= settings.steady_for;
        let pgs: u64 = map.pools.values().map(|pool| u64::from(pool.pg_num)).sum();
        let pause = settings.interval.saturating_mul(1 + (pgs / PGS_PER_INTERVAL) as u32);
        // Waiting costs nothing, so the state follows the cluster at once.
        let waits = match STOPPING_FLAGS.into_iter().find(|flag| map.flags.has(*flag)) {
            _ if !settings.is_enabled => Some(BalancerState::Off),
            Some(flag) => Some(BalancerState::Flag(flag)),
            None => (!is_steady).then_some(BalancerState::Unsteady),
        };
        if let Some(state) = waits {
            self.call_off();
            (self.planned.state, self.planned.objects_later, self.last) = (state, 0, Some((now, map.epoch)));
            return None;
        }
        if matches!(self.planned.state, BalancerState::Flag(_) | BalancerState::Unsteady) {
            self.planned.state = BalancerState::Unknown;
        }
        if self.running != Running::No || self.last.is_some_and(|(at, _)| now.since(at) < pause) {
            return None;
        }
        (self.running, self.last) = (Running::Yes, Some((now, map.epoch)));
        Some(Round {
            settings,
            now,
            map: map.clone(),
            groups: groups.clone(),
            stats: stats.clone(),
            previous: self.planned.clone(),
        })
    }

    /// Takes the result of a round, and returns its requests.
    pub(super) fn conclude(&mut self, planned: Planned) -> Vec<Request> {
        if std::mem::take(&mut self.running) == Running::Yes {
            self.planned = planned;
        }
        std::mem::take(&mut self.planned.requests)
    }

    pub(super) fn set_options(&mut self, options: BTreeMap<String, String>) {
        if self.settings.with_options(&options) != self.settings.with_options(&self.options) {
            self.call_off();
        }
        self.options = options;
    }

    fn call_off(&mut self) {
        if self.running == Running::Yes {
            (self.running, self.last) = (Running::CalledOff, None);
        }
    }

    fn steady_time(&mut self, now: Steady, map: &OsdMap) -> Duration {
        // An OSD that is out holds nothing up, even if it restarts all the time.
        let osds = map.osds.iter().filter(|(_, info)| info.is_in());
        let members: Vec<Member> =
            osds.map(|(osd, info)| (*osd, info.up, info.up_from, info.weight)).collect();
        self.members.take_if(|(known, _)| *known != members);
        now.since(self.members.get_or_insert((members, now)).1)
    }
}

#[cfg(test)]
mod tests;
