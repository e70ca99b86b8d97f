//! What a monitor does about faulty network paths: it isolates machines if it leads, and sends its callers to other
//! monitors if it is badly placed itself.

use super::{Effect, Monitor, PeerMessage, ProbeTarget, fresh};
use cairn_core::Steady;
use cairn_mon_api::{DaemonNews, Evidence, FailureReport, PathReport, Request};
use cairn_paxos::{Event as LogEvent, MonId};
use cairn_types::{EntityAddr, MonInfo, Network, PathFault, PathProbe};

/// Time without a leader after which callers are sent away. Even a few failed elections take less.
const LEADERLESS_MAX_MS: u64 = 5_000;
/// The same if another monitor has a leader, so that only the path to it is at fault.
const BYPASSED_MAX_MS: u64 = 500;
/// Time for which a leader's announcement shows that it does not hear this monitor. It sends one each second.
const UNHEARD_MS: u64 = 1_500;
/// Least time between two resignations.
const RESIGN_INTERVAL_MS: u64 = 5_000;
/// Probes that a monitor makes at once.
const PROBES_MAX: usize = 8;

impl Monitor {
    pub(super) fn take_path_report(&mut self, report: PathReport) {
        let (Some(state), now) = (&self.state, self.now) else { return };
        self.paths.report(state, report, now.steady);
        if self.lead.is_none() || self.is_lossy() && self.resign() || self.doubts_own_port() {
            return;
        }
        self.choose_room();
        let quorum = self.quorum();
        let (Some(state), Some(lead)) = (&self.state, &mut self.lead) else { return };
        for command in self.paths.isolate(state, &quorum, fresh(&self.digest, now), now.steady) {
            lead.want(Request::Leader(command));
        }
    }

    /// Leaves the lead to a monitor that is better connected. Returns whether it did.
    pub(super) fn resign(&mut self) -> bool {
        // With fewer than three, the others need this monitor for each decision anyway.
        let resigns =
            self.lead.is_some() && self.mon_map().mons.len() > 2 && self.now.steady >= self.may_resign_at;
        if resigns {
            self.may_resign_at = self.now.steady.plus_ms(RESIGN_INTERVAL_MS);
            self.tell_log(LogEvent::Resign);
        }
        resigns
    }

    fn doubts_own_port(&mut self) -> bool {
        let Some(state) = &self.state else { return false };
        let own = state.mon_map().name_of(self.node.id());
        own.is_some_and(|own| self.paths.doubts_own_port(state, own, self.now.steady))
    }

    /// The witness, if this monitor is on one of two machines.
    fn witness(&mut self) -> Option<&MonInfo> {
        let state = self.state.as_ref()?;
        let witness = self.paths.witness_of(state, state.mon_map().name_of(self.node.id())?)?;
        state.mon_map().mons.get(witness)
    }

    pub(super) fn take_failure_report(&mut self, report: FailureReport) {
        self.choose_room();
        let (quorum, now, is_in_doubt) = (self.quorum(), self.now.steady, self.doubts_own_port());
        let (Some(state), Some(lead)) = (&self.state, &mut self.lead) else { return };
        self.paths.heard(state, report.reporter, now);
        self.paths.note_failure(state, &report);
        // One report suffices between two machines, and the faulty one may be the first. Probes decide that better.
        let target = lead.osds().host_judged_alone(report.target);
        let is_left_to_probes = target.is_some_and(|host| match report.evidence {
            Evidence::Unanswered { .. } | Evidence::Silence { .. } if is_in_doubt => true,
            Evidence::Unanswered { .. } => {
                quorum.members.contains(&host) || !self.paths.is_unreachable(&host, now)
            }
            Evidence::Silence { .. } => self.paths.loses_packets(&host, now),
            _ => false,
        });
        if !is_left_to_probes {
            let stalled = lead.osds().stalled_path(state, &report, now);
            lead.take_news(DaemonNews::Failure(report), state, self.now);
            stalled.into_iter().for_each(|report| self.take_path_report(report));
        }
    }

    /// Two machines alone cannot tell whose port loses packets. A monitor on a machine without OSDs probes both, and
    /// their monitors probe it.
    pub(super) fn probe_with_witness(&mut self, report: PathReport, out: &mut Vec<Effect>) {
        if report.fault.is_none() || report.network != Network::Public {
            return;
        }
        if let Some((mon, addr)) = self.witness().map(|info| (info.id, info.addrs.first().copied())) {
            return self.probe(ProbeTarget::Mon(mon), addr, out);
        }
        let Some(state) = &self.state else { return };
        if !state.mon_map().name_of(self.node.id()).is_some_and(|own| self.paths.is_witness(state, own)) {
            return;
        }
        let addr = |osd| (osd, state.osd_map().osds.get(&osd).and_then(|info| info.public));
        for (osd, addr) in [report.reporter, report.target].map(addr) {
            self.probe(ProbeTarget::Osd(osd), addr, out);
        }
    }

    /// Nobody else probes a machine without OSDs, and a wrong MTU makes it look switched off.
    pub(super) fn probe_silent_monitor(&mut self, mon: MonId, out: &mut Vec<Effect>) {
        if self.lead.is_some() {
            let addr = self
                .mon_map()
                .peers()
                .find(|(_, info)| info.id == mon)
                .and_then(|(_, info)| info.addrs.first().copied());
            self.probe(ProbeTarget::Mon(mon), addr, out);
        }
    }

    fn probe(&mut self, target: ProbeTarget, addr: Option<EntityAddr>, out: &mut Vec<Effect>) {
        if let Some(addr) = addr.filter(|_| self.probing.len() < PROBES_MAX && self.probing.insert(target)) {
            out.push(Effect::Probe(target, addr.socket));
        }
    }

    pub(super) fn take_probe(&mut self, target: ProbeTarget, probe: PathProbe, out: &mut Vec<Effect>) {
        if !self.probing.remove(&target) {
            return;
        }
        if self.witness().is_some_and(|info| target == ProbeTarget::Mon(info.id))
            && self.paths.probed_witness(probe, self.now.steady)
            && self.state.as_ref().is_some_and(|state| self.paths.divide_osds(state, self.now.steady))
        {
            self.resign();
        }
        match (target, probe) {
            (_, PathProbe::Lost(0 | 1) | PathProbe::Failed(PathFault::Refused)) => {}
            (ProbeTarget::Osd(osd), _) => {
                self.paths.witnessed_loss(osd, self.now.steady);
                out.extend(self.peers().into_iter().map(|peer| Effect::Send(peer, PeerMessage::LossTo(osd))));
            }
            (
                ProbeTarget::Mon(mon),
                PathProbe::Failed(PathFault::LargeInbound | PathFault::LargeOutbound),
            ) => {
                if let Some(host) = self.mon_map().name_of(mon).map(str::to_owned) {
                    self.paths.monitor_misses_large(host, self.now.steady);
                }
            }
            (ProbeTarget::Mon(_), _) => {}
        }
    }

    /// A machine's monitor has its name.
    fn is_lossy(&self) -> bool {
        self.mon_map().name_of(self.node.id()).is_some_and(|own| self.paths.is_lossy(own, self.now.steady))
    }

    /// Whether maps and answers reach this follower over a lossy path, while a third monitor has a better one.
    fn follows_over_loss(&self) -> bool {
        let (Some(state), Some(leader), map) = (&self.state, self.node.leader(), self.mon_map()) else {
            return false;
        };
        let ends = map.name_of(self.node.id()).zip(map.name_of(leader)).filter(|_| map.mons.len() > 2);
        ends.is_some_and(|ends| self.paths.is_only_loss(state, ends.into(), self.now.steady))
    }

    /// A leader announces its map only to the monitors that it misses. What those pass on to it is lost.
    pub(super) fn note_missed_by(&mut self, sender: MonId) {
        if self.node.leader() == Some(sender) {
            let now = self.now.steady;
            self.unheard = Some((self.unheard_span().map_or(now, |(first, _)| first), now));
        }
    }

    fn unheard_span(&self) -> Option<(Steady, Steady)> {
        self.unheard.filter(|(_, last)| self.now.steady < last.plus_ms(UNHEARD_MS))
    }

    /// Announcements that arrive together have only waited for this monitor.
    fn is_unheard(&self) -> bool {
        self.unheard_span().is_some_and(|(first, last)| last.ms_since(first) > BYPASSED_MAX_MS)
    }

    /// Time from which on a monitor without a leader serves no callers.
    pub(super) fn serves_until(&self) -> Option<Steady> {
        let wait_ms = if self.node.is_bypassed() { BYPASSED_MAX_MS } else { LEADERLESS_MAX_MS };
        Some(self.leaderless_since?.plus_ms(wait_ms))
    }

    /// Whether the driver must close and refuse the connections of all but monitors, so that they try another one.
    pub fn turns_callers_away(&self) -> bool {
        self.serves_until().is_some_and(|until| until <= self.now.steady)
            || self.lead.is_none() && (self.is_lossy() || self.is_unheard() || self.follows_over_loss())
    }
}
