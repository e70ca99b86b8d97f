//! Lasting partial faults, and what TCP, the transport and probes make of them.

use super::{Ev, World};
use crate::canary::Canary;
use crate::network::HostId;
use crate::plan::{Damage, Partial, Proc};
use crate::rng::Rng;
use crate::timeline::Instant;
use cairn_mon::monitor::{Event as MonEvent, ProbeTarget};
use cairn_paxos::MonId;
use cairn_types::{EntityAddr, PathFault, PathProbe, SocketAddrs};
use cairn_wire::Lane;

/// Linux's shortest retransmission timeout. It doubles with each loss in a row.
const RETRANSMISSION_MS: u64 = 200;
/// Timeouts in a row after which the transport gives a connection up.
const TIMEOUTS_MAX: u32 = 3;

/// The partial fault of a run.
pub(super) struct HalfBroken {
    /// The fault and its beginning, until it ends.
    pub fault: Option<(Instant, Partial)>,
    /// Data messages that a stall has counted.
    counted: u64,
    rng: Rng,
}

/// What becomes of a message on a connection.
pub(super) enum Transit {
    /// It arrives, so many milliseconds later than usual.
    Late(u64),
    /// Neither it nor anything behind it arrives, and TCP times out.
    TimesOut,
    /// The same, but TCP notices nothing.
    Vanishes,
}

impl HalfBroken {
    pub fn new(seed: u64) -> HalfBroken {
        HalfBroken { fault: None, counted: 0, rng: Rng::fork(seed, "partial") }
    }

    pub fn damage(&self, from: HostId, to: HostId) -> Option<Damage> {
        let Some((_, Partial::Path { host, peer, directions, damage })) = self.fault else { return None };
        let is_hit = |near, far| near == host && far != host && peer.is_none_or(|peer| peer == far);
        (directions[0] && is_hit(from, to) || directions[1] && is_hit(to, from)).then_some(damage)
    }

    fn loses(&mut self, from: HostId, to: HostId) -> bool {
        matches!(self.damage(from, to), Some(Damage::Loss(permille)) if self.rng.permille(permille))
    }

    /// Sends a segment until it is acknowledged.
    pub fn retransmit(&mut self, from: HostId, to: HostId) -> Transit {
        let mut arrival = None;
        for timeouts in 0..TIMEOUTS_MAX {
            if !self.loses(from, to) {
                let late_ms = *arrival.get_or_insert(RETRANSMISSION_MS * ((1 << timeouts) - 1));
                if !self.loses(to, from) {
                    return Transit::Late(late_ms);
                }
            }
        }
        Transit::TimesOut
    }
}

impl World {
    pub(super) fn begin_partial(&mut self, fault: Partial) {
        self.half_broken.fault = Some((self.now(), fault));
        let hosts: Vec<HostId> = self.shape.all_hosts().collect();
        for (from, to) in hosts.iter().flat_map(|from| hosts.iter().map(move |to| (*from, *to))) {
            if self.half_broken.damage(from, to) == Some(Damage::Cut) {
                self.network.cut(from, to, true);
            }
        }
        self.links_cut();
        self.line.after_us(self.half_broken.rng.below(super::net::KEEP_ALIVE_MS * 1_000), Ev::KeepAlives);
    }

    /// Whether a firewall keeps a process from the public port of another.
    pub(super) fn is_filtered(&self, from: Proc, to: Proc) -> bool {
        matches!(self.half_broken.fault, Some((_, Partial::Firewall(osd))) if to == Proc::Osd(osd))
            && self.host_of(from) != self.host_of(to)
    }

    /// Whether keep-alives and probes, which fill their packets, are lost on a link.
    fn drops_padding(&self, from: HostId, to: HostId) -> bool {
        self.half_broken.damage(from, to) == Some(Damage::DropsLarge)
            && self.canary != Some(Canary::SmallPings)
    }

    /// The fate of a keep-alive, or of a message between monitors, which travels behind one.
    pub(super) fn padded_transit(&mut self, from: HostId, to: HostId) -> Transit {
        if self.drops_padding(from, to) { Transit::TimesOut } else { self.half_broken.retransmit(from, to) }
    }

    /// The fate of a message. Those on data lanes count as large.
    pub(super) fn transit(&mut self, [from, to]: [HostId; 2], lane: Lane, is_link: bool) -> Transit {
        let (now, state) = (self.now(), &mut self.half_broken);
        match state.fault {
            None => Transit::Late(0),
            Some((_, Partial::Stall { after, is_acknowledged })) => {
                let counts = lane == Lane::Client && from != to && (is_link || !is_acknowledged);
                state.counted += u64::from(counts);
                let stalls = counts && state.counted == after + 1;
                if stalls {
                    // Until this message nothing was broken.
                    state.fault = Some((now, Partial::Stall { after, is_acknowledged }));
                }
                match stalls {
                    true if is_acknowledged => Transit::Vanishes,
                    true => Transit::TimesOut,
                    false => Transit::Late(0),
                }
            }
            _ if lane != Lane::Control && state.damage(from, to) == Some(Damage::DropsLarge) => {
                Transit::TimesOut
            }
            _ => state.retransmit(from, to),
        }
    }

    pub(super) fn begin_probe(&mut self, who: Proc, addr: SocketAddrs) {
        let peer = Self::listener(&EntityAddr { socket: addr, nonce: 0 });
        let (probe, us) = self.probe(who, peer);
        self.line.after_us(us, Ev::Probed { who, life: self.life(who).unwrap_or_default(), addr, probe });
    }

    pub(super) fn probed(&mut self, who: Proc, life: u64, addr: SocketAddrs, probe: PathProbe) {
        match (who, Self::listener(&EntityAddr { socket: addr, nonce: 0 })) {
            _ if !self.lives(who, life) => {}
            (Proc::Osd(osd), _) => self.tell_osd(osd, cairn_osd::core::Event::PathProbed { addr, probe }),
            (Proc::Mon(n), Proc::Osd(osd)) => {
                self.tell_mon(n, MonEvent::Probed(ProbeTarget::Osd(osd), probe))
            }
            (Proc::Mon(n), Proc::Mon(other)) => {
                self.tell_mon(n, MonEvent::Probed(ProbeTarget::Mon(MonId(other.into())), probe))
            }
            _ => {}
        }
    }

    /// The result of a probe, and its duration in microseconds.
    fn probe(&mut self, who: Proc, peer: Proc) -> (PathProbe, u64) {
        let (from, to, listens) = (self.host_of(who), self.host_of(peer), self.life(peer).is_some());
        let is_cut = self.network.is_cut(from, to) || self.network.is_cut(to, from);
        let is_blind = self.canary == Some(Canary::BlindMonitors) && matches!(who, Proc::Mon(_));
        let probe = if is_blind {
            PathProbe::CLEAN
        } else if is_cut || self.is_filtered(who, peer) || !self.is_powered(to) {
            PathProbe::Failed(PathFault::Unanswered)
        } else if !listens {
            return (PathProbe::Failed(PathFault::Refused), 1_000);
        } else if self.drops_padding(from, to) {
            PathProbe::Failed(PathFault::LargeOutbound)
        } else if self.drops_padding(to, from) {
            PathProbe::Failed(PathFault::LargeInbound)
        } else {
            let state = &mut self.half_broken;
            let connected =
                (0..PathProbe::TRIALS).filter(|_| !state.loses(from, to) && !state.loses(to, from)).count();
            let clean = (0..connected).filter(|_| !state.loses(from, to)).count() as u8;
            if connected == 0 {
                PathProbe::Failed(PathFault::Unanswered)
            } else {
                PathProbe::Lost(PathProbe::TRIALS - clean)
            }
        };
        (probe, if probe == PathProbe::CLEAN { 3_000 } else { (PathProbe::TIMEOUT_MS + 25) * 1_000 })
    }
}
