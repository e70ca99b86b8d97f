//! Links over the public network, while the cluster network does not carry them.
//!
//! A link resends over any new connection what the last one lost, so groups do not notice a change of network.

use super::{Connection, Peers, Shared, report};
use crate::core::{Attempt, ConnId, Effect};
use cairn_core::Steady;
use cairn_mon_api::Evidence;
use cairn_types::{EntityAddr, Network, OsdId, OsdMap};
use cairn_wire::GoodbyeReason;
use std::net::IpAddr;

/// Time after which the other network is tried as well. It leaves time for a second address on the first.
pub(super) const HEAD_START_MS: u64 = 500;
/// Shortest stay on the public network, and the interval between attempts to return.
const STAY_MS: u64 = 2_000;
/// How often the stay doubles, to 17 minutes. A network with a wrong MTU takes connections and drops their data, and
/// each return to it holds writes up.
const DOUBLINGS_MAX: u32 = 9;
/// Time on the cluster network after which its failures are forgotten.
const FORGOTTEN_MS: u64 = 600_000;

/// The address at which an OSD takes links if its cluster network fails.
pub(in crate::core) fn address(map: &OsdMap, osd: OsdId) -> Option<EntityAddr> {
    let info = map.osds.get(&osd)?;
    let (public, cluster) = (info.public?, info.cluster?);
    (public.socket.ip() != cluster.socket.ip()).then_some(public)
}

/// Choice between the two networks of another OSD.
///
/// A link without a connection stays [`Connection::Idle`] and tries them in turns, with at most one attempt on
/// each. The first connection wins. A link on the public network tries the other one from `return_at` on.
#[derive(Clone, Debug)]
pub(super) struct Route {
    public: EntityAddr,
    /// Network of the next attempt.
    next: Network,
    on_cluster: Option<Attempt>,
    on_public: Option<Attempt>,
    /// Network on which the link was last open, and since when.
    used: (Network, Steady),
    return_at: Steady,
    doublings: u32,
    /// The cluster network has failed since the link was open on it. Otherwise it may only have been slower.
    has_failed: bool,
}

impl Route {
    pub fn new(now: Steady, map: &OsdMap, osd: OsdId) -> Option<Route> {
        Some(Route {
            public: address(map, osd)?,
            next: Network::Cluster,
            on_cluster: None,
            on_public: None,
            used: (Network::Cluster, now),
            return_at: now,
            doublings: 0,
            has_failed: false,
        })
    }

    /// Tries the network whose turn it is, unless an attempt on it is under way.
    pub fn connect(&mut self, attempt: Attempt, peer: OsdId, cluster: EntityAddr) -> Option<Effect> {
        let (pending, effect) = match self.next {
            Network::Cluster => (&mut self.on_cluster, Effect::Connect { attempt, peer, addr: cluster }),
            Network::Public => {
                (&mut self.on_public, Effect::ConnectPublic { attempt, peer, addr: self.public })
            }
        };
        self.next = other(self.next);
        (*pending.get_or_insert(attempt) == attempt).then_some(effect)
    }

    /// Returns the network of an attempt that has ended, if this route made it.
    fn ended(&mut self, attempt: Attempt) -> Option<Network> {
        let take = |pending: &mut Option<Attempt>| pending.take_if(|pending| *pending == attempt);
        let cluster = take(&mut self.on_cluster).map(|_| Network::Cluster);
        cluster.or(take(&mut self.on_public).map(|_| Network::Public))
    }

    /// Forgets the attempts that are under way.
    pub fn abandon(&mut self) {
        (self.on_cluster, self.on_public) = (None, None);
    }

    /// An attempt or a connection on `network` got no answer.
    pub fn failed(&mut self, network: Network) {
        self.next = other(network);
        self.has_failed |= network == Network::Cluster;
    }

    /// The link is open on `network`.
    pub fn opened(&mut self, now: Steady, network: Network) {
        self.next = network;
        self.has_failed &= network == Network::Public;
        let (before, since) = self.used;
        if network == before {
            return;
        }
        self.used = (network, now);
        if network == Network::Public {
            let doublings = if now.ms_since(since) < FORGOTTEN_MS { self.doublings } else { 0 };
            self.return_at = now.plus_ms(STAY_MS << doublings);
            self.doublings = (doublings + 1).min(DOUBLINGS_MAX);
        }
    }
}

fn other(network: Network) -> Network {
    match network {
        Network::Cluster => Network::Public,
        Network::Public => Network::Cluster,
    }
}

impl Peers {
    fn network_to(&self, osd: OsdId) -> Option<Network> {
        Some(self.conns.get(&self.sends_over(osd)?)?.network)
    }

    /// Whether the link to an OSD uses the public network because the other one has failed.
    pub fn has_fallen_back(&self, osd: OsdId) -> bool {
        let route = self.peers.get(&osd).and_then(|peer| peer.route.as_ref());
        // If the peer moved the link, and probes forbid a return, no attempt of this OSD ever fails.
        let is_faulty = self.peers.get(&osd).is_some_and(|peer| self.faulty.contains(&peer.addr.socket.ip()));
        route.is_some_and(|route| route.has_failed || is_faulty)
            && self.network_to(osd) == Some(Network::Public)
    }

    /// Records whether the cluster network works up to an address. Links leave a path that does not.
    pub fn set_cluster_path(&mut self, now: Steady, ip: IpAddr, works: bool, out: &mut Vec<Effect>) {
        if works {
            self.faulty.remove(&ip);
            return;
        }
        self.faulty.insert(ip);
        let there = self.peers.values_mut().filter(|peer| peer.addr.socket.ip() == ip);
        let leaving = there.filter_map(|peer| {
            let is_on_it =
                |conn: &ConnId| self.conns.get(conn).is_some_and(|it| it.network == Network::Cluster);
            let conn = peer.sender.open_conn().filter(is_on_it)?;
            peer.route.as_mut()?.failed(Network::Cluster);
            Some(conn)
        });
        for conn in leaving.collect::<Vec<_>>() {
            self.close(now, conn, out);
        }
    }

    /// Tries the cluster network for the links that have stayed on the public one for long enough.
    pub(super) fn try_to_return(&mut self, now: Steady, out: &mut Vec<Effect>) {
        for (&osd, peer) in self.peers.iter_mut() {
            let Some(route) = &mut peer.route else { continue };
            let is_away = route.used.0 == Network::Public && peer.sender.open_conn().is_some();
            let is_faulty = self.faulty.contains(&peer.addr.socket.ip());
            if is_away && !is_faulty && route.return_at <= now && route.on_cluster.is_none() {
                self.next_attempt += 1;
                let attempt = Attempt(self.next_attempt);
                self.attempts.insert(attempt, osd);
                route.on_cluster = Some(attempt);
                out.push(Effect::Connect { attempt, peer: osd, addr: peer.addr });
            }
        }
    }

    /// Ends an attempt if a [`Route`] made it, and returns its OSD and network.
    pub(super) fn end_routed(&mut self, attempt: Attempt) -> Option<(OsdId, Network)> {
        let osd = *self.attempts.get(&attempt)?;
        let network = self.peers.get_mut(&osd)?.route.as_mut()?.ended(attempt)?;
        self.attempts.remove(&attempt);
        Some((osd, network))
    }

    pub(super) fn route_connected(
        &mut self,
        now: Steady,
        (osd, network): (OsdId, Network),
        conn: ConnId,
        out: &mut Vec<Effect>,
    ) {
        let is_return = network == Network::Cluster && self.network_to(osd) == Some(Network::Public);
        let Some(peer) = self.peers.get_mut(&osd) else { return };
        let is_due = peer.route.as_ref().is_some_and(|route| route.return_at <= now);
        let before = peer.sender.conn();
        if before.is_some() && !(is_return && is_due) {
            return out.push(Effect::ClosePeer { conn, reason: GoodbyeReason::Done });
        }
        self.conns.insert(conn, Shared { osd, network, greeted: true, was_greeted: false });
        peer.sender.greet(conn, (self.cluster, self.up_from.unwrap_or_default()), peer.addr, out);
        before.into_iter().for_each(|conn| self.close(now, conn, out));
    }

    pub(super) fn route_unreachable(
        &mut self,
        now: Steady,
        (osd, network): (OsdId, Network),
        refused: bool,
        out: &mut Vec<Effect>,
    ) {
        let Some(peer) = self.peers.get_mut(&osd) else { return };
        let Some(route) = &mut peer.route else { return };
        let is_idle = matches!(peer.sender.connection, Connection::Idle(_));
        if is_idle || route.used.0 != network {
            route.failed(network);
        }
        match network {
            Network::Cluster if !is_idle => route.return_at = route.return_at.max(now.plus_ms(STAY_MS)),
            Network::Public if !is_idle => {}
            // A firewall may refuse, too. If the process is gone, the public address says so at once.
            Network::Cluster => self.connect_later(osd, now),
            Network::Public => {
                if refused && !peer.refused && self.heartbeat_at.is_some() {
                    peer.reported = true;
                    out.push(report(self.whoami, osd, peer.up_from, Evidence::Refused));
                }
                peer.refused = refused;
                self.connect_later(osd, now.plus_ms(self.config.reconnect_ms));
            }
        }
    }
}
