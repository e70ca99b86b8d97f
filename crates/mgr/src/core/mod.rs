//! State machine of the mgr. Its inputs are reports, maps and the time; its outputs are beacons, digests and
//! requests to the monitors.

mod balancing;
pub mod figures;
pub(crate) mod load;
mod movement;
pub mod notices;
mod overview;
mod pgs;
pub mod quorum;
mod rates;
pub mod rbd_perf;
pub mod schedules;
pub mod trash;

use balancing::Balancer;
pub use balancing::{Balancing, Planned, Round};
use cairn_core::{Core, Now, Steady};
use cairn_mon_api::Request;
use cairn_types::{
    ClusterLoad, Digest, EntityAddr, Epoch, ImageKey, IoRates, Level, MgrMap, OsdCounters, OsdId, OsdMap,
    OsdMapIncremental, OsdReport, OsdStat, PgState, PoolId, Unheard,
};
use movement::Progress;
pub use overview::{Failover, Overview};
use pgs::Pgs;
pub use pgs::{PROBLEMS_MAX, SCRUB_LATE_MS};
use rates::Rates;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval between beacons. The monitors replace a mgr after 5 s without one (`mon_mgr_beacon_grace_ms`), so
/// four may be lost.
pub const BEACON_INTERVAL: Duration = Duration::from_secs(1);
/// Least milliseconds between two forecasts of space, in all and for each PG. A forecast maps all of them.
const FORECAST_PAUSE_MS: (u64, u64) = (4_000, 10);
/// Interval between digests. The output of `status` is at most this much older than the reports.
pub const DIGEST_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a report is stale: three are missing, since OSDs report every 2 s. Health tells with the next digest.
pub const REPORT_LIFETIME: Duration = Duration::from_secs(7);
/// Interval at which the monitors are asked for an overview. Prometheus reads the metrics every 15 s or less
/// often.
pub const OVERVIEW_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which an overview no longer shows the cluster. It outlasts an election.
pub const OVERVIEW_LIFETIME: Duration = Duration::from_secs(15);

/// An input of the mgr.
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// A wake-up.
    Tick,
    /// A new mgr map. It determines which mgr is active.
    MgrMap(MgrMap),
    /// Consecutive OSD maps: optionally a full map, followed by increments.
    OsdMaps {
        /// Full map to start from, if present.
        full: Option<OsdMap>,
        /// Increments for the following epochs.
        increments: Vec<OsdMapIncremental>,
    },
    /// A report from an OSD.
    Report {
        /// The OSD named in the sender's certificate.
        from: OsdId,
        /// Contents of the report.
        report: Box<OsdReport>,
    },
    /// New answers of the monitors.
    Overview(Arc<Overview>),
    /// The options that are set for this mgr.
    Config(BTreeMap<String, String>),
    /// The result of [`Effect::Plan`].
    Planned(Box<Planned>),
    /// The names that were found for an [`Effect::NameImages`].
    ImageNames(Vec<(ImageKey, String)>),
}

/// An action for the driver.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect {
    /// A beacon to send to the monitors.
    Beacon,
    /// Statistics to send to the monitors.
    Digest(Box<Digest>),
    /// Queries to the monitors for an [`Overview`].
    AskOverview,
    /// A request for the newest OSD map in full, because the received maps are not consecutive.
    AskOsdMap,
    /// A report was rejected and has changed nothing.
    Rejected(ReportRejected),
    /// A request to send to the monitors, once. Its result shows in the maps.
    Request(Request),
    /// A round to run. The next one waits for its [`Event::Planned`].
    Plan(Box<Round>),
    /// Images whose names are to be looked up. It is repeated if there is no answer.
    NameImages(Vec<ImageKey>),
}

/// The reason a report was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReportRejected {
    /// The sender reports for another OSD.
    #[error("{from} sent a report in the name of {named}")]
    NotItself {
        /// The OSD named in the sender's certificate.
        from: OsdId,
        named: OsdId,
    },
    /// This mgr is a standby.
    #[error("this mgr is not the active one")]
    Standby,
    /// The report comes from an earlier incarnation of the OSD.
    #[error("the report of {osd} is from incarnation {reported}, but the map has {known}")]
    OldRun {
        /// The OSD that sent the report.
        osd: OsdId,
        /// Incarnation in the report.
        reported: Epoch,
        /// Newest known incarnation.
        known: Epoch,
    },
    /// The OSD does not exist.
    #[error("{osd} is not in the map")]
    Unknown {
        /// The OSD that sent the report.
        osd: OsdId,
    },
}

/// OSD maps do not follow the one known here.
struct MapGap;

/// The latest data about an OSD.
#[derive(Clone, PartialEq, Debug)]
pub struct OsdSeen {
    /// Incarnation of the OSD: the epoch in which it was marked up.
    pub up_from: Epoch,
    /// Time of its last report.
    pub at: Steady,
    /// Current state of the OSD.
    pub stat: OsdStat,
    /// Counters since the OSD started.
    pub counters: OsdCounters,
    /// OSDs that it can reach on only one of the two networks.
    unheard: Vec<Unheard>,
    rates: Rates,
}

/// State machine of one mgr.
#[derive(Debug)]
pub struct Mgr {
    name: String,
    addr: EntityAddr,
    mgr_map: MgrMap,
    osd_map: Option<OsdMap>,
    overview: Option<Arc<Overview>>,
    /// When the monitors last answered, or made this mgr the active one.
    answered_at: Steady,
    osds: BTreeMap<OsdId, OsdSeen>,
    groups: Pgs,
    balancer: Balancer,
    progress: Progress,
    loads: load::Loads,
    /// The result of the last forecast, and the time of the next.
    shortages: Vec<cairn_types::Shortage>,
    forecast_at: Steady,
    beacon_at: Steady,
    digest_at: Steady,
    overview_at: Steady,
}

impl Mgr {
    /// Creates the mgr `name` (`a` for `mgr.a`) at `addr`, without any data.
    pub fn new(name: &str, addr: EntityAddr) -> Mgr {
        Mgr {
            name: name.to_owned(),
            addr,
            mgr_map: MgrMap::default(),
            osd_map: None,
            overview: None,
            answered_at: Steady(0),
            osds: BTreeMap::new(),
            groups: Pgs::default(),
            balancer: Balancer::default(),
            progress: Progress::default(),
            loads: Default::default(),
            shortages: Vec::new(),
            forecast_at: Steady(0),
            beacon_at: Steady(0),
            digest_at: Steady(0),
            overview_at: Steady(0),
        }
    }

    /// Returns it with other settings of the balancer and the autoscaler.
    #[must_use]
    pub fn with_balancing(mut self, settings: Balancing) -> Mgr {
        self.set_balancing(settings);
        self
    }

    /// Changes the settings of the balancer and the autoscaler.
    pub fn set_balancing(&mut self, settings: Balancing) {
        self.balancer.settings = settings;
    }

    /// Whether the balancer and the autoscaler have found nothing to do in the newest map.
    pub fn is_at_rest(&self) -> bool {
        self.osd_map.as_ref().is_some_and(|map| self.balancer.is_at_rest(map))
    }

    /// Name without `mgr.`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Address and incarnation of this mgr.
    pub fn addr(&self) -> EntityAddr {
        self.addr
    }

    /// Checks whether this incarnation of this mgr is the active one.
    pub fn is_active(&self) -> bool {
        let active = self.mgr_map.active.as_ref();
        active.is_some_and(|(name, info)| *name == self.name && info.addr == self.addr)
    }

    /// The newest mgr map.
    pub fn mgr_map(&self) -> &MgrMap {
        &self.mgr_map
    }

    /// The newest OSD map.
    pub fn osd_map(&self) -> Option<&OsdMap> {
        self.osd_map.as_ref()
    }

    /// The newest answers of the monitors.
    pub fn overview(&self) -> Option<&Arc<Overview>> {
        self.overview.as_ref()
    }

    /// Whether the monitors have not answered for [`OVERVIEW_LIFETIME`], as without a quorum.
    pub fn has_lost_monitors(&self, now: Now) -> bool {
        now.steady > self.answered_at + OVERVIEW_LIFETIME
    }

    /// Who has caused the load of the last seconds.
    pub fn load(&self) -> &ClusterLoad {
        self.loads.sum()
    }

    /// The OSDs that have reported.
    pub fn osds(&self) -> &BTreeMap<OsdId, OsdSeen> {
        &self.osds
    }

    fn tick(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if due(&mut self.beacon_at, now, BEACON_INTERVAL) {
            effects.push(Effect::Beacon);
        }
        if self.is_active() {
            if due(&mut self.digest_at, now, DIGEST_INTERVAL) {
                let mut digest = self.digest(now);
                self.balance(now.steady, &mut digest, effects);
                effects.push(Effect::Digest(Box::new(digest)));
            }
            if due(&mut self.overview_at, now, OVERVIEW_INTERVAL) {
                effects.push(Effect::AskOverview);
            }
        }
    }

    /// Runs the balancer, and adds the fields of later levels to the digest.
    fn balance(&mut self, now: Steady, digest: &mut Digest, effects: &mut Vec<Effect>) {
        let Some(map) = &self.osd_map else { return };
        // Before the round: its moves are in the reports only some seconds later.
        let left = self.groups.objects_to_copy().saturating_add(self.balancer.planned.objects_later);
        self.progress.add(now, left);
        effects
            .extend(self.balancer.tick(now, map, &self.groups, &digest.osds).map(Box::new).map(Effect::Plan));
        (digest.balancer, digest.movement) = (self.balancer.planned.state, self.progress.movement());
        digest.pg_bytes = self.groups.sizes(map, |space| space.replicated_bytes);
        digest.state_runs = self.groups.state_runs(now, map);
        // An older monitor would reject the whole digest.
        if map.levels.cluster >= Level(4) {
            if !digest.coding.is_empty() {
                digest.pg_coded_bytes = self.groups.sizes(map, |space| space.coded_bytes);
                digest.pg_coded_bytes.retain(|pool, _| digest.coding.contains_key(pool));
            }
            if self.forecast_at <= now {
                self.forecast_at =
                    now.plus_ms(FORECAST_PAUSE_MS.0.max(FORECAST_PAUSE_MS.1 * digest.pg_total()));
                self.shortages = cairn_balance::space::shortages(map, digest).unwrap_or_default();
            }
            digest.shortages.clone_from(&self.shortages);
            let unnamed = self.loads.tick(now, map);
            effects.extend((!unnamed.is_empty()).then_some(Effect::NameImages(unnamed)));
            digest.load.clone_from(self.loads.sum());
        }
    }

    fn take_mgr_map(&mut self, map: MgrMap) {
        if map.epoch < self.mgr_map.epoch {
            return;
        }
        self.mgr_map = map;
        if !self.is_active() {
            // The active mgr has newer data. If this one becomes active later, it starts without any.
            self.osds.clear();
            self.groups = Pgs::default();
            self.overview = None;
            self.balancer.reset();
            self.progress = Progress::default();
            self.loads = Default::default();
        }
    }

    fn take_osd_maps(
        &mut self,
        full: Option<OsdMap>,
        increments: &[OsdMapIncremental],
    ) -> Result<(), MapGap> {
        let mut map = match (full, self.osd_map.take()) {
            (Some(full), Some(own)) if full.epoch < own.epoch => own,
            (Some(full), _) => full,
            (None, Some(own)) => own,
            (None, None) => return Err(MapGap),
        };
        for change in increments {
            if change.epoch <= map.epoch {
                continue;
            }
            match map.apply(change) {
                Ok(next) => map = next,
                Err(_) => {
                    self.osd_map = Some(map);
                    return Err(MapGap);
                }
            }
        }
        // The figures of a destroyed OSD would count for its next disk.
        self.osds.retain(|osd, _| map.osds.get(osd).is_some_and(|info| !info.is_destroyed()));
        self.groups.retain(&map);
        self.osd_map = Some(map);
        Ok(())
    }

    fn take_report(&mut self, now: Now, from: OsdId, report: OsdReport) -> Result<(), ReportRejected> {
        let osd = report.osd;
        if from != osd {
            return Err(ReportRejected::NotItself { from, named: osd });
        }
        if !self.is_active() {
            return Err(ReportRejected::Standby);
        }
        // The OSD may have a newer map. Check the report only if it is not newer than the map known here.
        if let Some(map) = self.osd_map.as_ref().filter(|map| map.epoch >= report.epoch) {
            let known = map.osds.get(&osd).ok_or(ReportRejected::Unknown { osd })?.up_from;
            if report.up_from < known {
                return Err(ReportRejected::OldRun { osd, reported: report.up_from, known });
            }
        }
        let mut rates = match self.osds.remove(&osd) {
            Some(seen) if seen.up_from > report.up_from => {
                let known = seen.up_from;
                self.osds.insert(osd, seen);
                return Err(ReportRejected::OldRun { osd, reported: report.up_from, known });
            }
            Some(seen) if seen.up_from == report.up_from => {
                self.progress
                    .count(report.counters.recovered_objects.saturating_sub(seen.counters.recovered_objects));
                seen.rates
            }
            _ => Rates::default(),
        };
        rates.add(now.steady, &report.counters);
        self.groups.take(now.steady, osd, report.pgs, self.osd_map.as_ref());
        self.loads.take(now.steady, osd, report.load, self.osd_map.as_ref());
        let OsdReport { up_from, stat, counters, unheard, .. } = report;
        self.osds.insert(osd, OsdSeen { up_from, at: now.steady, stat, counters, unheard, rates });
        Ok(())
    }

    /// Returns the number of reported placement groups by pool and state.
    pub fn pgs_by_pool(&self, now: Now) -> BTreeMap<PoolId, BTreeMap<PgState, u64>> {
        self.osd_map.as_ref().map(|map| self.groups.by_pool(now.steady, map)).unwrap_or_default()
    }

    /// Returns the current statistics.
    pub fn digest(&self, now: Now) -> Digest {
        let mut digest = Digest { made: now.wall, ..Digest::default() };
        if let Some(map) = &self.osd_map {
            digest.osdmap_epoch = map.epoch;
            self.groups.sum_up(now.steady, map, &mut digest);
        }
        digest.osds = self.osds.iter().map(|(osd, seen)| (*osd, seen.stat)).collect();
        let mut unheard: BTreeMap<Unheard, u32> = BTreeMap::new();
        let fresh = self.osds.values().filter(|seen| now.steady.since(seen.at) < REPORT_LIFETIME);
        fresh.flat_map(|seen| &seen.unheard).for_each(|one| *unheard.entry(*one).or_default() += 1);
        digest.unheard = unheard.into_iter().take(PROBLEMS_MAX).collect();
        digest.io = self.osds.values().fold(IoRates::default(), |sum, seen| {
            let own = seen.rates.at(now.steady);
            IoRates {
                read_bytes_per_s: sum.read_bytes_per_s.saturating_add(own.read_bytes_per_s),
                write_bytes_per_s: sum.write_bytes_per_s.saturating_add(own.write_bytes_per_s),
                read_ops_per_s: sum.read_ops_per_s.saturating_add(own.read_ops_per_s),
                write_ops_per_s: sum.write_ops_per_s.saturating_add(own.write_ops_per_s),
                recovery_bytes_per_s: sum.recovery_bytes_per_s.saturating_add(own.recovery_bytes_per_s),
                recovery_objects_per_s: sum.recovery_objects_per_s.saturating_add(own.recovery_objects_per_s),
            }
        });
        digest
    }
}

impl Core for Mgr {
    type Event = Event;
    type Effect = Effect;

    fn tick() -> Event {
        Event::Tick
    }

    fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        let outcome = match event {
            Event::Tick => {
                self.tick(now, effects);
                Ok(())
            }
            Event::MgrMap(map) => {
                if !self.is_active() {
                    self.answered_at = now.steady;
                }
                self.take_mgr_map(map);
                Ok(())
            }
            Event::OsdMaps { full, increments } => {
                self.take_osd_maps(full, &increments).map_err(|MapGap| Effect::AskOsdMap)
            }
            Event::Report { from, report } => self.take_report(now, from, *report).map_err(Effect::Rejected),
            Event::Planned(planned) => {
                effects.extend(self.balancer.conclude(*planned).into_iter().map(Effect::Request));
                Ok(())
            }
            Event::ImageNames(names) => {
                self.loads.named(now.steady, names);
                Ok(())
            }
            Event::Config(options) => {
                self.balancer.set_options(options);
                Ok(())
            }
            Event::Overview(overview) => {
                // It may come late, when this mgr is no longer active.
                self.overview = self.is_active().then_some(overview);
                self.answered_at = now.steady;
                Ok(())
            }
        };
        effects.extend(outcome.err());
    }

    fn next_wakeup(&self) -> Option<Steady> {
        Some(if self.is_active() {
            self.beacon_at.min(self.digest_at).min(self.overview_at)
        } else {
            self.beacon_at
        })
    }
}

/// Checks whether the time `at` was reached and, if so, advances it to the next round. Missed rounds are
/// skipped.
fn due(at: &mut Steady, now: Now, interval: Duration) -> bool {
    let is_due = *at <= now.steady;
    if is_due {
        *at = now.steady.next_round(interval);
    }
    is_due
}

#[cfg(test)]
pub(crate) mod tests;
