//! Faults of the network paths between machines, by the reports of OSDs. `docs/internals/network.md` has the rules.
//!
//! Every monitor gets the reports and keeps them in memory, so that a new leader lets no machine in whose path is still
//! faulty. Only the leader acts on them.
//!
//! | behaviour | module |
//! |---|---|
//! | what is known of each path | here |
//! | which machines go out, and when they may return | `isolate` |
//! | the smallest set of machines that has an end of each faulty path | `cover` |
//! | whether a leader on one of two machines may trust its own port | `witness` |
//! | which of two rooms goes on | `rooms` |
//! | the words for operators | `health` |

mod cover;
mod health;
mod isolate;
mod rooms;
mod witness;

pub use health::Findings;
pub(super) use health::check;

use super::ClusterState;
use super::osd::crush::Topology;
use super::timing::REPORT_LIFETIME_MS;
use super::watch::ms;
use cairn_core::Steady;
use cairn_mon_api::timing::BEACON_INTERVAL_MS;
use cairn_mon_api::{Evidence, FailureReport, PathReport};
use cairn_types::{EntityAddr, Network, OsdId, PathFault, PathProbe};
use std::collections::{BTreeMap, BTreeSet};

/// Most paths that are tracked: those between two rooms of 64 machines.
const PATHS_MAX: usize = 4_096;
/// Time for which a message shows that a machine is alive.
const ALIVE_MS: u64 = BEACON_INTERVAL_MS + 2_000;
/// Age up to which a report shows that a fault still exists. It covers two probes.
const FRESH_MS: u64 = 4_000;
/// Time after a repair within which reports may come from probes that began before it.
const OVERTAKEN_MS: u64 = 2 * PathProbe::TIMEOUT_MS;
/// Time for which a path must work before its machine returns. It doubles each time that the path takes one out.
const PROBATION_MS: u64 = 5_000;
/// The same for a fault that probes cannot see. Only the return shows whether it is over, and that stalls I/O.
const BLIND_PROBATION_MS: u64 = 60_000;
/// How often a probation doubles.
const DOUBLINGS_MAX: u32 = 7;
/// Time after its probation at which a path is forgotten.
const FORGOTTEN_MS: u64 = 3_600_000;

/// A network, and the names of two machines in order.
type Key = (Network, [String; 2]);

/// A path that has or had a fault. Times are milliseconds of this monitor's clock.
///
/// It is *faulty* until `until`, which each report extends and a repair cuts short. If it took a machine out, it is
/// then *on probation*. After that only `isolations` matters, until the path is forgotten.
#[derive(Clone, Debug)]
struct Path {
    fault: PathFault,
    /// For each end, whether large packets do not reach it.
    misses_large: [bool; 2],
    /// For each end, whether it has reported this fault.
    accuses: [bool; 2],
    /// Whether OSDs at its ends have reported each other as failed. Only the leader knows.
    breaks_links: bool,
    since: u64,
    reported_at: u64,
    /// Until when loss explains probes without any answer.
    lossy_until: u64,
    until: u64,
    /// For each end, the times of its first and last message during this fault.
    heard: [Option<(u64, u64)>; 2],
    /// Whether this fault took a machine out.
    has_isolated: bool,
    /// Number of its faults that did.
    isolations: u32,
    /// Whether an OSD that may have missed writes was admitted during this fault. It needs the other end to recover.
    has_admitted: bool,
    /// For each end, until when it must yield: a witness loses packets to it, or the other has the newest writes.
    blamed_until: [u64; 2],
}

impl Path {
    fn is_faulty(&self, now: u64) -> bool {
        now < self.until
    }

    fn is_fresh(&self, now: u64) -> bool {
        self.is_faulty(now) && now < self.reported_at + FRESH_MS
    }

    fn probation_end(&self) -> u64 {
        let first_ms = if self.fault == PathFault::Stalled { BLIND_PROBATION_MS } else { PROBATION_MS };
        let doublings = self.isolations.saturating_sub(1).min(DOUBLINGS_MAX);
        self.until + if self.has_isolated { first_ms << doublings } else { 0 }
    }

    /// For each end, since when it is known to be alive.
    fn alive(&self, now: u64) -> [Option<u64>; 2] {
        self.heard.map(|heard| heard.filter(|(_, last)| now < last + ALIVE_MS).map(|(first, _)| first))
    }

    /// The end that is blamed, if the other is not.
    fn faulty_end(&self, now: u64) -> Option<usize> {
        let [first, second] = self.blamed_until.map(|until| now < until);
        (first != second).then_some(second.into())
    }

    /// Whether an end takes no connections from the other, and has no complaint itself: it has a firewall.
    fn is_closed(&self, end: usize) -> bool {
        matches!(self.fault, PathFault::Unanswered | PathFault::Stalled) && !self.accuses[end]
    }

    /// Whether only new connections, or only clients, are known to suffer.
    fn spares_links(&self) -> bool {
        matches!(self.fault, PathFault::Unanswered | PathFault::Stalled) && !self.breaks_links
    }

    /// For how long the fault was reported while both machines were alive. Before that, one may have been off.
    fn mutual_ms(&self, now: u64) -> Option<u64> {
        let [first, second] = self.alive(now);
        Some(self.reported_at.saturating_sub(first?.max(second?)))
    }
}

/// What one monitor knows of faulty paths.
#[derive(Clone, Debug, Default)]
pub struct Paths {
    paths: BTreeMap<Key, Path>,
    /// Machines that only the leader probes, each with the time until which its fault is shown.
    monitors_missing_large: BTreeMap<String, u64>,
    topology: Topology,
    crush_version: Option<u32>,
    /// The machines that this monitor, as the leader, last chose to do without.
    culprits: BTreeSet<String>,
    /// Earliest time at which the PGs of machines are counted again.
    weigh_at: u64,
    own_port: witness::OwnPort,
    rooms: rooms::Rooms,
}

impl Paths {
    fn follow(&mut self, state: &ClusterState) {
        let crush = &state.osd_map().crush;
        if self.crush_version.replace(crush.version) != Some(crush.version) {
            self.topology = Topology::of(crush);
        }
    }

    /// Takes the report of an OSD, which may be down.
    pub fn report(&mut self, state: &ClusterState, report: PathReport, now: Steady) {
        self.follow(state);
        let (at, osds) = (ms(now), [report.reporter, report.target]);
        self.paths.retain(|_, path| {
            at < path.probation_end() + if path.isolations > 0 { FORGOTTEN_MS } else { FRESH_MS }
        });
        let mut hosts = osds.map(|osd| self.topology.host(osd).into_owned());
        if hosts[0] != hosts[1]
            && osds.iter().all(|osd| state.osd_map().osds.contains_key(osd))
            && !self.has_old_address(state, report.target)
        {
            let reporter = usize::from(hosts[0] > hosts[1]);
            hosts.sort();
            self.record((report.network, hosts), reporter, report.fault, at);
        }
        self.heard(state, report.reporter, now);
    }

    /// Whether an OSD is down at an address that the OSDs which are up on its machine do not have.
    fn has_old_address(&self, state: &ClusterState, osd: OsdId) -> bool {
        let ip = |osd: &OsdId| Some(state.osd_map().osds.get(osd)?.public?.socket.ip());
        !state.osd_map().is_up(osd)
            && self
                .up(state)
                .get(&*self.topology.host(osd))
                .is_some_and(|up| up.iter().all(|it| ip(it) != ip(&osd)))
    }

    /// Forgets the paths of a machine whose OSD boots at a new address. Its peers probe the old one until it is up.
    pub fn note_address(&mut self, state: &ClusterState, osd: OsdId, public: EntityAddr) {
        let known = state.osd_map().osds.get(&osd).and_then(|info| info.public);
        if known.is_some_and(|known| known.socket.ip() != public.socket.ip()) {
            let host = self.topology.host(osd);
            self.paths.retain(|(_, hosts), _| hosts.iter().all(|name| *name != host));
        }
    }

    fn record(&mut self, key: Key, reporter: usize, fault: Option<PathFault>, at: u64) {
        let has_room = self.paths.len() < PATHS_MAX;
        let known = self.paths.get_mut(&key);
        let Some(fault) = fault else {
            return known.into_iter().for_each(|path| path.until = path.until.min(at));
        };
        let path = match known {
            Some(path) if path.is_faulty(at) => path,
            Some(path) if at < path.until + OVERTAKEN_MS => return,
            // An OSD that has just ended refuses, too.
            _ if fault == PathFault::Refused => return,
            None if !has_room => return,
            known => {
                let path = Path {
                    fault,
                    misses_large: [false; 2],
                    accuses: [false; 2],
                    breaks_links: false,
                    since: at,
                    reported_at: at,
                    lossy_until: 0,
                    until: at,
                    heard: [None; 2],
                    has_admitted: false,
                    blamed_until: [0; 2],
                    has_isolated: known.as_ref().is_some_and(|path| at < path.probation_end()),
                    isolations: known.map_or(0, |path| path.isolations),
                };
                self.paths.entry(key).insert_entry(path).into_mut()
            }
        };
        // A probe says more than the silence that follows from its fault.
        match fault {
            PathFault::Stalled => {}
            PathFault::Unanswered if at < path.lossy_until => {}
            PathFault::Lossy => (path.fault, path.lossy_until) = (fault, at + REPORT_LIFETIME_MS),
            _ => path.fault = fault,
        }
        path.accuses[reporter] = true;
        path.misses_large[reporter] |= fault == PathFault::LargeInbound;
        path.misses_large[1 - reporter] |= fault == PathFault::LargeOutbound;
        (path.reported_at, path.until) = (at, at + REPORT_LIFETIME_MS);
    }

    /// Notes whether the report of one OSD about another shows that the path breaks their link.
    pub fn note_failure(&mut self, state: &ClusterState, report: &FailureReport) {
        let grace_ms: u64 = state.config().of_monitors("osd_heartbeat_grace_ms");
        match report.evidence {
            Evidence::Unanswered { .. } => {}
            // An OSD that only pauses is silent to all, and down by then.
            Evidence::Silence { for_ms }
                if for_ms >= 2 * grace_ms && state.osd_map().is_up(report.target) => {}
            _ => return,
        }
        let mut hosts = [report.reporter, report.target].map(|osd| self.topology.host(osd).into_owned());
        hosts.sort();
        self.paths.entry((Network::Public, hosts)).and_modify(|path| path.breaks_links = true);
    }

    /// Notes that the machine of an OSD is alive.
    pub fn heard(&mut self, state: &ClusterState, osd: OsdId, now: Steady) {
        if self.paths.is_empty() {
            return;
        }
        self.follow(state);
        let (host, at) = (self.topology.host(osd), ms(now));
        for ((_, hosts), path) in &mut self.paths {
            if let Some(end) = hosts.iter().position(|name| *name == host) {
                path.heard[end] = Some((path.alive(at)[end].unwrap_or(at), at));
            }
        }
    }

    /// The paths of the public network. Links leave a faulty cluster network by themselves.
    fn public(&self) -> impl Iterator<Item = ([&str; 2], &Path)> {
        let public = self.paths.iter().filter(|((network, _), _)| *network == Network::Public);
        public.map(|((_, hosts), path)| (hosts.each_ref().map(String::as_str), path))
    }

    /// The OSDs that are up, by machine.
    fn up(&self, state: &ClusterState) -> BTreeMap<String, Vec<OsdId>> {
        let mut up: BTreeMap<String, Vec<OsdId>> = BTreeMap::new();
        for (osd, _) in state.osd_map().osds.iter().filter(|(_, info)| info.up) {
            up.entry(self.topology.host(*osd).into_owned()).or_default().push(*osd);
        }
        up
    }

    /// Whether OSDs that are up cannot reach each other. Their PGs may then look active and serve nobody.
    pub fn divide_osds(&self, state: &ClusterState, now: Steady) -> bool {
        let mut faulty = self.public().filter(|(_, path)| path.is_faulty(ms(now))).peekable();
        faulty.peek().is_some() && {
            let up = self.up(state);
            faulty.any(|(hosts, _)| hosts.iter().all(|host| up.contains_key(*host)))
        }
    }

    fn lossy(&self, now: Steady) -> impl Iterator<Item = ([&str; 2], &Path)> {
        self.public().filter(move |(_, path)| path.fault == PathFault::Lossy && path.is_fresh(ms(now)))
    }

    /// Whether any path of a machine loses packets.
    pub fn loses_packets(&self, host: &str, now: Steady) -> bool {
        self.lossy(now).any(|(hosts, _)| hosts.contains(&host))
    }

    /// Whether no probe gets through to a machine, and a witness blames it or it has no complaint itself.
    pub fn is_unreachable(&self, host: &str, now: Steady) -> bool {
        self.public().filter(|(_, path)| path.is_fresh(ms(now))).any(|(hosts, path)| {
            let Some(own) = hosts.iter().position(|name| *name == host) else { return false };
            path.fault != PathFault::Lossy
                && path.faulty_end(ms(now)).map_or(!path.accuses[own], |end| end == own)
        })
    }

    /// Whether the path between two machines is the only one that loses packets, and one of them is out already.
    pub fn is_only_loss(&self, state: &ClusterState, mut ends: [&str; 2], now: Steady) -> bool {
        ends.sort_unstable();
        self.lossy(now).map(|(hosts, _)| hosts).eq([ends]) && !self.divide_osds(state, now)
    }

    /// Notes that large packets are lost between the leader and the monitor of a machine.
    pub fn monitor_misses_large(&mut self, host: String, now: Steady) {
        self.monitors_missing_large.retain(|_, until| ms(now) < *until);
        self.monitors_missing_large.insert(host, ms(now) + FRESH_MS);
    }

    /// Whether a machine loses packets on its paths to several others, which do not among themselves.
    pub fn is_lossy(&self, host: &str, now: Steady) -> bool {
        let (own, others): (Vec<_>, Vec<_>) = self.lossy(now).partition(|(hosts, _)| hosts.contains(&host));
        own.len() + usize::from(self.is_blamed(host, ms(now))) > 1 && others.is_empty()
    }

    /// Whether a machine is the third beside two that have all OSDs.
    pub fn is_witness(&mut self, state: &ClusterState, host: &str) -> bool {
        self.follow(state);
        let hosts = self.topology.by_host();
        hosts.len() == 2 && !hosts.contains_key(host)
    }

    /// Notes that a witness has lost packets on its path to the machine of an OSD.
    pub fn witnessed_loss(&mut self, osd: OsdId, now: Steady) {
        let host = self.topology.host(osd);
        for ((_, hosts), path) in &mut self.paths {
            if let Some(end) = hosts.iter().position(|name| *name == host) {
                path.blamed_until[end] = ms(now) + REPORT_LIFETIME_MS;
            }
        }
    }

    fn is_blamed(&self, host: &str, now: u64) -> bool {
        self.public().any(|(hosts, path)| path.faulty_end(now).is_some_and(|end| hosts[end] == host))
    }

    /// How much speaks for keeping a machine, before anything else. A choice stays unless a witness contradicts it.
    /// Further faults of a machine count against it even before they are confirmed.
    fn standing(&self, host: &str, is_up: bool, now: u64) -> u64 {
        let fresh = self.public().filter(|(_, path)| path.is_fresh(now));
        let own =
            fresh.filter_map(|(hosts, path)| Some((hosts.iter().position(|name| *name == host)?, path)));
        let faults: usize = own.map(|(end, path)| 2 + usize::from(path.is_closed(end))).sum();
        let class = if self.is_blamed(host, now) { 1 } else { 2 + usize::from(is_up) };
        (class * 3 * PATHS_MAX - faults) as u64
    }
}
