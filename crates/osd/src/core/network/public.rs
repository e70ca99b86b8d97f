//! Heartbeats on the public network, if it differs from the cluster network. Clients reach an OSD over one
//! and OSDs reach it over the other, so an OSD that answers on only one of them has a fault. `peers` handles
//! silence on the cluster network, and this module reports silence on the public one to the monitors.
//! Operators are told which network is affected.

use super::paths::{LATE_MS, Suspicion};
use crate::core::message::PeerMessage;
use crate::core::peers::report;
use crate::core::{Attempt, Config, ConnId, Effect, Osd};
use cairn_core::Steady;
use cairn_mon_api::Evidence;
use cairn_types::{EntityAddr, Epoch, Network, OsdId, OsdMap, Unheard};
use cairn_wire::op::{Ping, Pong};
use cairn_wire::{GoodbyeReason, Lane};
use std::collections::{BTreeMap, BTreeSet};

/// Lowest number of connection attempts on the public network.
const FIRST_ATTEMPT: u64 = 1 << 63;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Line {
    Idle(Steady),
    Connecting(Attempt),
    Open(ConnId),
}

#[derive(Clone, Debug)]
struct Peer {
    addr: EntityAddr,
    line: Line,
    heard: Steady,
}

/// Pinged OSDs whose public address is on a separate network.
#[derive(Clone, Debug)]
pub(in crate::core) struct PublicPings {
    config: Config,
    peers: BTreeMap<OsdId, Peer>,
    /// Connections made by other OSDs.
    accepted: BTreeMap<ConnId, Option<OsdId>>,
    next_attempt: u64,
    next_ping: u64,
    at: Option<Steady>,
    /// Time of the last round of pings.
    pinged: Steady,
    /// OSDs whose paths are to be probed.
    pub suspects: Vec<(OsdId, Suspicion)>,
}

impl PublicPings {
    pub fn new(config: Config) -> PublicPings {
        let (peers, accepted, pinged, suspects) = Default::default();
        PublicPings {
            config,
            peers,
            accepted,
            next_attempt: FIRST_ATTEMPT,
            next_ping: 0,
            at: None,
            pinged,
            suspects,
        }
    }

    pub fn wake_at(&self) -> Option<Steady> {
        self.at
    }

    /// Updates the OSDs to ping after a new map.
    pub fn on_map(&mut self, now: Steady, map: &OsdMap, watched: &BTreeSet<OsdId>, out: &mut Vec<Effect>) {
        let place = |osd: &OsdId| {
            let info = map.osds.get(osd)?;
            let (public, cluster) = (info.public?, info.cluster?);
            (public.socket.ip() != cluster.socket.ip()).then_some(public)
        };
        let wanted: BTreeMap<OsdId, EntityAddr> =
            watched.iter().filter_map(|osd| Some((*osd, place(osd)?))).collect();
        self.peers.retain(|osd, peer| {
            let stays = wanted.get(osd) == Some(&peer.addr);
            if let (false, Line::Open(conn)) = (stays, peer.line) {
                out.push(Effect::ClosePeer { conn, reason: GoodbyeReason::Done });
            }
            stays
        });
        for (osd, addr) in wanted {
            self.peers.entry(osd).or_insert(Peer { addr, line: Line::Idle(now), heard: now });
        }
        self.at = if self.peers.is_empty() { None } else { self.at.or(Some(now)) };
    }

    pub fn on_accepted(&mut self, conn: ConnId, osd: Option<OsdId>) {
        self.accepted.insert(conn, osd);
    }

    /// Gives a connection up if `message` begins a link on it. Returns the OSD that made it.
    pub fn release_link(&mut self, conn: ConnId, message: &PeerMessage) -> Option<OsdId> {
        let PeerMessage::Hello { .. } = message else { return None };
        let osd = (*self.accepted.get(&conn)?)?;
        self.accepted.remove(&conn);
        Some(osd)
    }

    /// Time of an OSD's last answer.
    pub fn heard_at(&self, osd: OsdId) -> Option<Steady> {
        self.peers.get(&osd).map(|peer| peer.heard)
    }

    /// Handles a successful attempt. Returns whether it was on the public network.
    pub fn on_connected(&mut self, attempt: Attempt, conn: ConnId, out: &mut Vec<Effect>) -> bool {
        match self.peers.values_mut().find(|peer| peer.line == Line::Connecting(attempt)) {
            Some(peer) => peer.line = Line::Open(conn),
            None if attempt.0 >= FIRST_ATTEMPT => {
                out.push(Effect::ClosePeer { conn, reason: GoodbyeReason::Done });
            }
            None => return false,
        }
        true
    }

    /// Handles a failed attempt. Returns whether it was on the public network.
    pub fn on_unreachable(&mut self, now: Steady, attempt: Attempt) -> bool {
        let later = now.plus_ms(self.config.reconnect_ms);
        if let Some(peer) = self.peers.values_mut().find(|peer| peer.line == Line::Connecting(attempt)) {
            peer.line = Line::Idle(later);
        }
        attempt.0 >= FIRST_ATTEMPT
    }

    /// Handles a closed connection. Returns whether it was on the public network.
    pub fn on_closed(&mut self, now: Steady, conn: ConnId) -> bool {
        let later = now.plus_ms(self.config.reconnect_ms);
        let peer = self.peers.values_mut().find(|peer| peer.line == Line::Open(conn));
        let is_ours = peer.is_some();
        peer.into_iter().for_each(|peer| peer.line = Line::Idle(later));
        self.accepted.remove(&conn).is_some() || is_ours
    }

    /// Handles a message. Returns it if its connection is not on the public network. `answers`: this OSD is
    /// healthy and replies to pings.
    pub fn on_message(
        &mut self,
        now: Steady,
        conn: ConnId,
        message: PeerMessage,
        (epoch, answers): (Epoch, bool),
        out: &mut Vec<Effect>,
    ) -> Option<PeerMessage> {
        if self.accepted.contains_key(&conn) {
            match message {
                PeerMessage::Ping(Ping { seq, .. }) if answers => {
                    let message = PeerMessage::Pong(Pong { seq, epoch });
                    out.push(Effect::Send { conn, lane: Lane::Control, message });
                }
                PeerMessage::Ping(_) => {}
                _ => out.push(Effect::ClosePeer { conn, reason: GoodbyeReason::Done }),
            }
            return None;
        }
        match self.peers.values_mut().find(|peer| peer.line == Line::Open(conn)) {
            Some(peer) => {
                if matches!(message, PeerMessage::Pong(_)) {
                    peer.heard = now;
                }
                None
            }
            None => Some(message),
        }
    }

    /// Pings the others if that is due. Returns whether it was.
    pub fn tick(&mut self, now: Steady, epoch: Epoch, out: &mut Vec<Effect>) -> bool {
        let Some(at) = self.at.filter(|at| *at <= now) else { return false };
        self.at = Some(now.next_round_ms(self.config.heartbeat_interval_ms));
        // This process was paused, so it cannot know which OSDs were silent.
        let overslept = now.ms_since(at) > self.config.heartbeat_grace_ms / 2;
        let pinged = std::mem::replace(&mut self.pinged, now);
        for (&osd, peer) in &mut self.peers {
            if !(pinged..pinged.plus_ms(LATE_MS)).contains(&peer.heard) {
                self.suspects.push((osd, Suspicion::Late));
            }
            if overslept {
                peer.heard = now;
            }
            match peer.line {
                Line::Idle(at) if at <= now => {
                    self.next_attempt += 1;
                    let attempt = Attempt(self.next_attempt);
                    peer.line = Line::Connecting(attempt);
                    out.push(Effect::ConnectPublic { attempt, peer: osd, addr: peer.addr });
                }
                Line::Open(conn) => {
                    self.next_ping += 1;
                    let message = PeerMessage::Ping(Ping { seq: self.next_ping, epoch });
                    out.push(Effect::Send { conn, lane: Lane::Control, message });
                }
                Line::Idle(_) | Line::Connecting(_) => {}
            }
        }
        true
    }
}

impl Osd {
    /// Reports OSDs to the monitors that answer other OSDs, but cannot be reached by clients. If none answers
    /// here, this OSD may be the one whose public network is cut.
    pub(in crate::core) fn report_public_silence(&mut self) {
        let Some(map) = self.maps.current().filter(|_| self.up_from().is_some()) else { return };
        let now = self.now.steady;
        let is_heard = |peer: &Peer| now.ms_since(peer.heard) < self.config.heartbeat_grace_ms;
        if !self.public_pings.peers.values().any(is_heard) {
            return;
        }
        let silent = self.unheard().into_iter().filter(|silent| silent.network == Network::Public);
        for Unheard { osd, .. } in silent {
            let heard = self.public_pings.peers.get(&osd).map(|peer| peer.heard);
            let up_from = map.osds.get(&osd).filter(|info| info.up).map(|info| info.up_from);
            if let (Some(heard), Some(up_from)) = (heard, up_from) {
                let evidence = Evidence::Silence { for_ms: now.ms_since(heard) };
                self.out.push(report(self.superblock.whoami, osd, up_from, evidence));
            }
        }
    }

    /// OSDs that answer on only one of the two networks, and the network on which they are silent. One that
    /// was marked down for it stays in the list until it is up again.
    pub(in crate::core) fn unheard(&self) -> Vec<Unheard> {
        let is_silent = |heard: Steady| self.now.steady.ms_since(heard) >= self.config.heartbeat_grace_ms;
        let one_sided = |(osd, peer): (&OsdId, &Peer)| {
            let network = match (is_silent(peer.heard), is_silent(self.peers.heard_at(*osd)?)) {
                (true, false) => Network::Public,
                (false, true) => Network::Cluster,
                (false, false) if self.peers.has_fallen_back(*osd) => Network::Cluster,
                // It may be marked down for this before it counts as silent. Without power it is not heard here, either.
                (false, false)
                    if self.peers.unanswered_since(*osd).is_some_and(|since| peer.heard > since) =>
                {
                    Network::Cluster
                }
                _ => return None,
            };
            Some(Unheard { osd: *osd, network })
        };
        let silent = self.public_pings.peers.iter().filter_map(one_sided);
        let is_known = |lost: &&Unheard| !self.public_pings.peers.contains_key(&lost.osd);
        silent.chain(self.lost_on.iter().filter(is_known).copied()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::{CrushBlob, Fsid, OsdInfo, OsdUuid, Timestamp};

    fn map(public: &str) -> OsdMap {
        let mut map = OsdMap::new(Fsid([1; 16]), Timestamp(0), CrushBlob::new(1, Vec::new()));
        let cluster = Some("10.0.1.2:6801/7".parse().unwrap());
        let public = Some(public.parse().unwrap());
        map.osds.insert(OsdId(2), OsdInfo { up: true, public, cluster, ..OsdInfo::new(OsdUuid([2; 16])) });
        map
    }

    #[test]
    fn only_a_network_of_its_own_is_pinged_and_only_pongs_count() {
        let mut out = Vec::new();
        let mut pings = PublicPings::new(Config::default());
        let watched = BTreeSet::from([OsdId(2)]);
        pings.on_map(Steady(0), &map("10.0.1.2:6800/7"), &watched, &mut out);
        assert_eq!((pings.wake_at(), out.len()), (None, 0), "the same network");

        pings.on_map(Steady(0), &map("192.168.0.2:6800/7"), &watched, &mut out);
        pings.tick(Steady(0), Epoch(3), &mut out);
        let Some(Effect::ConnectPublic { attempt, peer: OsdId(2), .. }) = out.pop() else {
            panic!("{out:?}")
        };
        assert!(pings.on_connected(attempt, ConnId(5), &mut out));
        pings.tick(Steady(500_000), Epoch(3), &mut out);
        let ping = out.pop().unwrap();
        assert!(
            matches!(ping, Effect::Send { conn: ConnId(5), message: PeerMessage::Ping(_), .. }),
            "{ping:?}"
        );
        let pong = || PeerMessage::Pong(Pong { seq: 1, epoch: Epoch(3) });
        assert_eq!(pings.on_message(Steady(600_000), ConnId(5), pong(), (Epoch(3), true), &mut out), None);
        assert_eq!(pings.peers[&OsdId(2)].heard, Steady(600_000));
        assert_eq!(
            pings.on_message(Steady(700_000), ConnId(6), pong(), (Epoch(3), true), &mut out),
            Some(pong())
        );
        // A tick that is a little late changes nothing. After a long pause nobody counts as silent.
        pings.tick(Steady(1_010_000), Epoch(3), &mut out);
        assert_eq!(pings.peers[&OsdId(2)].heard, Steady(600_000));
        pings.tick(Steady(3_000_000), Epoch(3), &mut out);
        assert_eq!(pings.peers[&OsdId(2)].heard, Steady(3_000_000));
        assert!(pings.on_closed(Steady(800_000), ConnId(5)) && !pings.on_closed(Steady(800_000), ConnId(6)));
    }
}
