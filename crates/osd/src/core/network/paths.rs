//! Probes of the network paths to other machines, and reports of their faults to the monitors.
//!
//! A late answer may come from a busy peer as well as from a bad path, and only the second is a reason to take a
//! machine out. So it only causes a probe. A faulty path is probed until it works, also while either end is down.

use super::port_probes;
use crate::core::{Effect, Osd};
use cairn_core::Steady;
use cairn_mon_api::{DaemonNews, PathReport};
use cairn_pg::Canary;
use cairn_types::{Network, OsdId, OsdInfo, OsdMap, PathFault, PathProbe, PathVerdict, SocketAddrs};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Round trip of a ping that causes a probe: Linux's shortest retransmission timeout, less the clocks' error.
pub(in crate::core) const LATE_MS: u64 = 190;
/// Time from one probe to the next while the monitors decide.
const QUICK_MS: u64 = 350;
/// Number of probes at that pace.
const QUICK_PROBES: u32 = 12;
/// Time from one probe of a lasting fault to the next.
const LASTING_MS: u64 = 1_500;
/// Least time between probes that find nothing. An overloaded cluster always has late answers.
const REST_MS: u64 = 2_000;
/// Refused probes in a row that show a firewall, if the OSD answers on its link after the first of them.
const REFUSALS_MAX: u8 = 4;
/// Reports that a path works again. They may get lost.
const REPAIR_REPORTS: u8 = 3;
/// Time for which a probe of the other room counts for a boot.
const PROOF_MS: u64 = 1_000;

/// The reason to probe a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core) enum Suspicion {
    /// Nothing is wrong, and it is the port's turn.
    Routine,
    /// A ping or a message was answered late, or not yet.
    Late,
    /// A connection or an OSD has failed.
    Failed,
}

/// The path to one address of another machine. It rests, waits for `next_at`, or has one probe under way.
#[derive(Clone, Debug)]
struct Path {
    network: Network,
    /// The OSD whose port is probed.
    target: OsdId,
    verdict: PathVerdict,
    is_probing: bool,
    next_at: Option<Steady>,
    started_at: Option<Steady>,
    ended_at: Option<Steady>,
    /// Probes since it last rested.
    probes: u32,
    repair_reports: u8,
    /// Whether only [`Suspicion::Routine`] has caused these probes.
    is_routine: bool,
    /// The time of the first of the refusals in a row by a target that is up, and their number.
    refusals: Option<(Steady, u8)>,
}

/// The paths that were ever probed, by the address of the other machine.
#[derive(Clone, Debug, Default)]
pub(in crate::core) struct Paths {
    paths: BTreeMap<IpAddr, Path>,
    wake_at: Option<Steady>,
    /// The next round of routine probes begins with the first tick from this time on.
    probe_ports_at: Steady,
    round: usize,
}

impl Paths {
    pub fn wake_at(&self) -> Option<Steady> {
        self.wake_at
    }

    /// Whether only one machine has OSDs up, and the monitors have long been told that the path to it is faulty.
    pub fn is_cut_from_last_machine(&self, map: &OsdMap) -> bool {
        let mut up =
            map.osds.values().filter(|info| info.up).filter_map(|info| Some(info.public?.socket.ip()));
        let path = up.next().filter(|first| up.all(|ip| ip == *first)).and_then(|ip| self.paths.get(&ip));
        path.is_some_and(|path| path.verdict.fault().is_some() && path.probes > QUICK_PROBES)
    }

    fn reschedule(&mut self) {
        debug_assert!(self.paths.values().all(|path| !path.is_probing || path.next_at.is_none()));
        self.wake_at = self.paths.values().filter_map(|path| path.next_at).min();
    }
}

/// An OSD's address on a network. With one network there is only the public one.
fn address(info: &OsdInfo, network: Network) -> Option<SocketAddrs> {
    let (public, cluster) = (info.public?.socket, info.cluster?.socket);
    match network {
        Network::Public => Some(public),
        Network::Cluster => (cluster.ip() != public.ip()).then_some(cluster),
    }
}

/// Chooses the OSD to probe at an address: one that is up if there is any, and otherwise the same as before.
fn target(map: &OsdMap, ip: IpAddr, path: &Path) -> Option<(OsdId, SocketAddrs)> {
    let all = map.osds.iter().filter_map(|(osd, info)| Some((*osd, address(info, path.network)?)));
    all.filter(|(_, addr)| addr.ip() == ip).max_by_key(|(osd, _)| (map.is_up(*osd), *osd == path.target))
}

impl Osd {
    /// Schedules a probe of the paths to an OSD's machine.
    pub(in crate::core) fn suspect(&mut self, osd: OsdId, suspicion: Suspicion) {
        let Some(map) = self.maps.current() else { return };
        let Some(info) = map.osds.get(&osd).filter(|_| !Canary::NoPathProbes.is_on()) else {
            return;
        };
        let own = self.boot.addresses();
        for network in [Network::Public, Network::Cluster] {
            let is_routine = suspicion == Suspicion::Routine;
            let ip = address(info, network)
                .map(|addr| addr.ip())
                .filter(|_| !is_routine || network == Network::Public);
            let Some(ip) = ip.filter(|ip| !ip.is_loopback() && !own.contains(ip)) else { continue };
            let path = self.paths.paths.entry(ip).or_insert(Path {
                network,
                target: osd,
                verdict: PathVerdict::default(),
                is_probing: false,
                next_at: None,
                started_at: None,
                ended_at: None,
                probes: 0,
                repair_reports: 0,
                is_routine,
                refusals: None,
            });
            let rest_ms = if suspicion == Suspicion::Late { REST_MS } else { QUICK_MS };
            let has_rested = is_routine
                || path.is_routine
                || path.started_at.is_none_or(|at| self.now.steady.ms_since(at) >= rest_ms);
            if has_rested && !path.is_probing && path.next_at.is_none() {
                (path.target, path.next_at, path.is_routine) = (osd, Some(self.now.steady), is_routine);
                self.paths.wake_at = path.next_at;
            }
        }
    }

    /// Schedules probes of all machines. They show whether a fault is that of one path or of this machine.
    pub(in crate::core) fn suspect_all(&mut self, suspicion: Suspicion) {
        let Some(map) = self.maps.current().cloned() else { return };
        map.osds.iter().filter(|(_, info)| info.up).for_each(|(osd, _)| self.suspect(*osd, suspicion));
    }

    /// Whether the paths to the other room have just been probed, or are known to be faulty. Starts the missing probes.
    /// An OSD that boots behind a cut link would stop its groups until it is marked down again.
    pub(in crate::core) fn has_probed_other_room(&mut self) -> bool {
        let Some(map) = self.maps.current().cloned() else { return true };
        let stretch = map.stretch.as_deref();
        let other = stretch.and_then(|it| Some(&it.rooms[1 - it.room_of_osd(self.whoami())?]));
        let mut has_probed = true;
        for osds in other.into_iter().flat_map(|room| room.machines.values()) {
            let Some(&osd) = osds.iter().find(|osd| map.is_up(**osd)) else { continue };
            let Some(ip) = address(&map.osds[&osd], Network::Public).map(|addr| addr.ip()) else { continue };
            let now = self.now.steady;
            let is_known = |path: &Path| {
                path.verdict.fault().is_some() || path.ended_at.is_some_and(|at| now < at.plus_ms(PROOF_MS))
            };
            if !self.paths.paths.get(&ip).is_some_and(is_known) {
                self.suspect(osd, Suspicion::Failed);
                has_probed &= !self.paths.paths.contains_key(&ip);
            }
        }
        has_probed
    }

    /// Probes the machines of OSDs that went down. The monitors learn the cause even if these cannot report.
    pub(in crate::core) fn paths_on_map(&mut self, before: Option<&OsdMap>) {
        let (Some(before), Some(map)) = (before, self.maps.current().cloned()) else { return };
        for (osd, old, new) in before.osds.changes(&map.osds) {
            if old.is_some_and(|old| old.up) && new.is_some_and(|new| !new.up) {
                self.suspect(*osd, Suspicion::Failed);
            }
        }
    }

    fn patrol(&mut self) {
        let Some(map) = self.maps.current().filter(|_| self.paths.probe_ports_at <= self.now.steady) else {
            return;
        };
        self.paths.probe_ports_at = self.now.steady.next_round_ms(port_probes::ROUND_MS);
        self.paths.round = self.paths.round.wrapping_add(1);
        let up = map
            .osds
            .iter()
            .filter_map(|(osd, info)| Some((info.public.filter(|_| info.up)?.socket.ip(), *osd)));
        for osd in port_probes::targets(up.collect(), self.whoami(), self.paths.round) {
            self.suspect(osd, Suspicion::Routine);
        }
    }

    /// Begins the probes that are due.
    pub(in crate::core) fn tick_paths(&mut self) {
        let suspects = [&mut self.peers.suspects, &mut self.public_pings.suspects].map(std::mem::take);
        suspects.into_iter().flatten().for_each(|(osd, suspicion)| self.suspect(osd, suspicion));
        self.patrol();
        let now = self.now.steady;
        let Some(map) = self.maps.current().filter(|_| self.paths.wake_at.is_some_and(|at| at <= now)) else {
            return;
        };
        self.paths.paths.retain(|ip, path| {
            if path.next_at.take_if(|at| *at <= now).is_none() {
                return true;
            }
            let Some((osd, addr)) = target(map, *ip, path) else {
                self.peers.set_cluster_path(now, *ip, true, &mut self.out);
                return false;
            };
            path.refusals.take_if(|_| osd != path.target);
            (path.target, path.is_probing, path.started_at) = (osd, true, Some(now));
            self.out.push(Effect::ProbePath { addr });
            true
        });
        self.paths.reschedule();
    }

    pub(in crate::core) fn path_probed(&mut self, addr: SocketAddrs, mut probe: PathProbe) {
        let (reporter, is_up, now) = (self.whoami(), self.is_up(), self.now.steady);
        let Some(path) = self.paths.paths.get_mut(&addr.ip()).filter(|path| path.is_probing) else { return };
        let is_target_up = self.maps.current().is_some_and(|map| map.is_up(path.target));
        let (since, count) = path.refusals.take().unwrap_or((now, 0));
        // An OSD that has ended refuses as well. That matters only to one that is kept down while the other stays up.
        if probe == PathProbe::Failed(PathFault::Refused) && (is_up || !is_target_up) {
            let runs = self.peers.has_answered(path.target, since.plus_ms(QUICK_MS));
            let counts = is_target_up && path.network == Network::Public && (runs || count < REFUSALS_MAX);
            path.refusals = counts.then_some((since, count.saturating_add(1)));
            probe = if counts && count >= REFUSALS_MAX {
                PathProbe::Failed(PathFault::Stalled)
            } else {
                PathProbe::CLEAN
            };
        }
        let (was_clean, was_faulty) = (path.verdict.is_clean(), path.verdict.fault().is_some());
        path.verdict.update(probe);
        let fault = path.verdict.fault();
        if let Some(map) = self.maps.current().filter(|_| was_faulty && fault.is_none()) {
            let ip_of = |osd| Some(address(map.osds.get(&osd)?, path.network)?.ip());
            self.peers.redial(now, |osd| ip_of(osd) == Some(addr.ip()));
        }
        // A fault is reported only with new evidence, so that one that has just ended takes nobody out.
        if fault.map_or(path.repair_reports > 0, |_| probe != PathProbe::CLEAN) {
            let report = PathReport { reporter, target: path.target, network: path.network, fault };
            self.out.push(Effect::Tell(DaemonNews::Path(report)));
        }
        path.repair_reports = fault.map_or(path.repair_reports.saturating_sub(1), |_| REPAIR_REPORTS);
        let goes_on = !path.verdict.is_clean() || path.repair_reports > 0 || path.refusals.is_some();
        path.probes = if goes_on { path.probes.saturating_add(1) } else { 0 };
        let interval_ms =
            if path.probes <= QUICK_PROBES || probe == PathProbe::CLEAN { QUICK_MS } else { LASTING_MS };
        path.next_at = path.started_at.filter(|_| goes_on).map(|at| at.plus_ms(interval_ms).max(now));
        (path.is_probing, path.ended_at) = (false, Some(now));
        if path.network == Network::Cluster {
            // Links stay if the public network is no better. A machine without power then ends them, which is evidence.
            let public =
                self.maps.current().and_then(|map| address(map.osds.get(&path.target)?, Network::Public));
            let public = public.and_then(|addr| self.paths.paths.get(&addr.ip()));
            let is_better = public.is_some_and(|path| path.verdict.is_clean() && !path.is_probing);
            if fault.is_none() || is_better {
                self.peers.set_cluster_path(now, addr.ip(), fault.is_none(), &mut self.out);
            }
        }
        self.paths.reschedule();
        if was_clean && !matches!(probe, PathProbe::Lost(0 | 1)) {
            self.suspect_all(Suspicion::Failed);
        }
    }
}
