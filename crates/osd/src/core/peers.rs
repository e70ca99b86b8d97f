//! Other OSDs: links with them, heartbeats, and failure reports to the monitors.

pub(super) mod fallback;
mod traffic;
mod watchdog;

use self::fallback::Route;
use self::watchdog::Watchdog;
use super::lease::LeaseMail;
use super::message::PeerMessage;
use super::network::link::{Connection, Incarnation, Receiver, Sender, is_before};
use super::network::paths::{LATE_MS, Suspicion};
use super::space::fullness::{FreeSpace, SpaceCheck};
use super::{Amount, Attempt, Config, ConnId, Effect};
use cairn_core::Steady;
use cairn_mon_api::timing::UNANSWERED_MS;
use cairn_mon_api::{DaemonNews, Evidence, FailureReport};
use cairn_pg::{Canary, Message};
use cairn_types::{EntityAddr, Epoch, Network, OsdId, OsdMap, PgId, SortedMap};
use cairn_wire::op::{Ping, Pong};
use cairn_wire::{GoodbyeReason, Lane};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;

/// Time for which an OSD with two addresses is not reported after the connection to one of them has failed: twice
/// the head start of the first one.
const OTHER_ADDRESS_MS: u64 = 500;

/// Incarnation of another OSD according to the newest map.
#[derive(Clone, Debug)]
struct Peer {
    addr: EntityAddr,
    up_from: Epoch,
    sender: Sender,
    watchdog: Watchdog,
    /// `None` if it takes links on one network only.
    route: Option<Route>,
    /// Lease messages to send to it.
    leases: LeaseMail,
    /// Time of its last heartbeat message.
    heard: Steady,
    /// Whether it was reported to the monitors as dead.
    reported: bool,
    /// Whether attempts to connect are refused.
    refused: bool,
    /// Time since which its machine acknowledges nothing. Ends with its next heartbeat message.
    unanswered: Option<Steady>,
    /// Whether it contradicted itself. This incarnation is then not trusted any more.
    contradicted: bool,
    next_ping: u64,
    /// Time of the oldest ping without an answer.
    pinged: Option<Steady>,
}

impl Peer {
    /// The evidence that its machine is silent, if it has been for long enough.
    fn unanswered(&self, now: Steady) -> Option<Evidence> {
        let for_ms = now.ms_since(self.unanswered?);
        (for_ms >= UNANSWERED_MS).then_some(Evidence::Unanswered { for_ms })
    }
}

/// Connection with another OSD, made by either side. It carries one link in each direction, each begun by a
/// greeting.
#[derive(Clone, Copy, Debug)]
struct Shared {
    osd: OsdId,
    network: Network,
    /// This OSD has sent a greeting on it. It never sends two, since messages of the earlier link may still
    /// arrive on other lanes.
    greeted: bool,
    /// The other OSD has sent a greeting on it.
    was_greeted: bool,
}

/// Message for a group.
#[derive(Clone, Debug)]
pub(super) struct Incoming {
    pub from: OsdId,
    pub pgid: PgId,
    pub message: Message,
}

/// State of this OSD when a message arrives.
#[derive(Clone, Copy, Debug)]
pub(super) struct Here {
    pub epoch: Epoch,
    /// There is memory for a message that has to wait.
    pub may_come: bool,
    /// Free space in the store.
    pub left: FreeSpace,
}

#[derive(Clone, Debug)]
pub(super) struct Peers {
    whoami: OsdId,
    cluster: EntityAddr,
    config: Config,
    peers: SortedMap<OsdId, Peer>,
    receivers: SortedMap<OsdId, Receiver>,
    conns: SortedMap<ConnId, Shared>,
    attempts: BTreeMap<Attempt, OsdId>,
    /// OSDs that are pinged.
    watched: BTreeSet<OsdId>,
    /// Newest incarnations in the map, used to refuse older ones.
    newest: BTreeMap<OsdId, Incarnation>,
    /// Epoch since which this OSD is up.
    pub up_from: Option<Epoch>,
    /// OSDs that the map has down.
    down: BTreeSet<OsdId>,
    /// OSDs to send an acknowledgement and a credit announcement at once.
    to_hear: BTreeSet<OsdId>,
    /// OSDs for which there are lease messages.
    lease_mail: BTreeSet<OsdId>,
    /// Replies to writes, with their receivers. They leave before the event ends, and before any other message.
    durable: Vec<(OsdId, super::Durable)>,
    next_link: u64,
    next_attempt: u64,
    /// Earliest time of the next connection attempt.
    connect_at: Option<Steady>,
    /// Times at which to acknowledge received messages, in order. Some may have been acknowledged since.
    acks: VecDeque<(Steady, OsdId)>,
    /// Time of the next heartbeat; `None` while this OSD is not up.
    heartbeat_at: Option<Steady>,
    /// Time for which this OSD's disk has hung, if it does. Other OSDs must then not take this one for alive.
    pub hangs_ms: Option<u64>,
    /// OSDs whose paths are to be probed.
    pub suspects: Vec<(OsdId, Suspicion)>,
    /// Addresses on the cluster network to which probes have found a fault.
    faulty: BTreeSet<IpAddr>,
}

impl Peers {
    pub fn new(whoami: OsdId, cluster: EntityAddr, config: Config) -> Peers {
        Peers {
            whoami,
            cluster,
            config,
            peers: SortedMap::default(),
            receivers: SortedMap::default(),
            conns: SortedMap::default(),
            attempts: BTreeMap::new(),
            watched: BTreeSet::new(),
            newest: BTreeMap::new(),
            up_from: None,
            down: BTreeSet::new(),
            to_hear: BTreeSet::new(),
            lease_mail: BTreeSet::new(),
            durable: Vec::new(),
            next_link: 0,
            next_attempt: 0,
            connect_at: None,
            acks: VecDeque::new(),
            heartbeat_at: None,
            hangs_ms: None,
            suspects: Vec::new(),
            faulty: BTreeSet::new(),
        }
    }

    /// Time at which [`Peers::tick`] has something to do.
    pub fn wake_at(&self) -> Option<Steady> {
        let ack = self.acks.front().map(|(at, _)| *at);
        super::earliest([self.connect_at, ack, self.heartbeat_at])
    }

    /// Schedules a connection attempt at `at`.
    fn connect_later(&mut self, osd: OsdId, at: Steady) {
        if let Some(peer) = self.peers.get_mut(&osd) {
            peer.sender.connection = Connection::Idle(at);
            self.connect_at = Some(self.connect_at.map_or(at, |other| other.min(at)));
        }
    }

    /// Handles a new map: ends the links to past incarnations. `wanted`: OSDs to ping; `None` while this OSD
    /// is not up.
    pub fn on_map(
        &mut self,
        now: Steady,
        map: &OsdMap,
        wanted: Option<BTreeSet<OsdId>>,
        out: &mut Vec<Effect>,
    ) {
        let newest = map.osds.iter().filter_map(|(osd, info)| Some((*osd, (info.cluster?, info.up_from))));
        self.newest = newest.collect();
        self.down = map.osds.iter().filter(|(_, info)| !info.up).map(|(osd, _)| *osd).collect();
        if wanted.is_some() && self.heartbeat_at.is_none() {
            // Others have ended their links when this OSD went down, and some will never return the credit.
            self.receivers.values_mut().filter(|it| it.conn.is_none()).for_each(|it| it.room.revoke());
        }
        self.heartbeat_at = match &wanted {
            Some(_) => self.heartbeat_at.or(Some(now.plus_ms(self.config.heartbeat_interval_ms))),
            None => None,
        };
        self.watched = wanted.unwrap_or_default();
        let watched = &self.watched;
        let gone = |(osd, peer): (&OsdId, &Peer)| {
            let info = map.osds.get(osd);
            let same = info.is_some_and(|info| {
                info.up && info.cluster == Some(peer.addr) && info.up_from == peer.up_from
            });
            let needed = watched.contains(osd) || !peer.sender.is_empty();
            (!same || !needed).then_some(*osd)
        };
        let gone: Vec<OsdId> = self.peers.iter().filter_map(gone).collect();
        for osd in gone {
            self.drop_peer(now, osd, out);
        }
        self.drop_removed_senders(now, map, out);
        for (osd, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.route.is_none()) {
            peer.route = Route::new(now, map, *osd);
        }
        for osd in self.watched.clone() {
            self.peer(now, osd, map);
        }
        self.connect(now, out);
    }

    /// Ends the links from removed OSDs, which frees their credit. An OSD that came up after `map` is not removed,
    /// but yet to be created: this OSD is catching up with old maps.
    fn drop_removed_senders(&mut self, now: Steady, map: &OsdMap, out: &mut Vec<Effect>) {
        if Canary::ForgetEarlyLink.is_on() || Canary::KeepForgottenLink.is_on() {
            self.receivers.remove_if(|osd, _| !map.osds.contains_key(osd));
            return;
        }
        let is_removed =
            |osd: &OsdId, receiver: &Receiver| !map.osds.contains_key(osd) && receiver.from.1 <= map.epoch;
        // Nothing would take the messages of a connection that stays open.
        for conn in self.receivers.remove_if(is_removed).into_iter().filter_map(|receiver| receiver.conn) {
            self.close(now, conn, out);
        }
    }

    fn drop_peer(&mut self, now: Steady, osd: OsdId, out: &mut Vec<Effect>) {
        let Some(peer) = self.peers.remove(&osd) else { return };
        // If the other side still needs a connection, it makes a new one.
        peer.sender.conn().into_iter().for_each(|conn| self.close(now, conn, out));
        // If a pending attempt succeeds, its connection is closed.
        self.attempts.retain(|_, to| *to != osd);
    }

    /// State of an OSD, created if the map has the OSD up.
    fn peer(&mut self, now: Steady, osd: OsdId, map: &OsdMap) -> Option<&mut Peer> {
        if osd == self.whoami {
            return None;
        }
        if !self.peers.contains_key(&osd) {
            let info = map.osds.get(&osd).filter(|info| info.up)?;
            self.next_link += 1;
            let peer = Peer {
                addr: info.cluster?,
                up_from: info.up_from,
                sender: Sender::new(self.next_link, now),
                watchdog: Watchdog::default(),
                route: Route::new(now, map, osd),
                leases: LeaseMail::default(),
                heard: now,
                reported: false,
                refused: false,
                unanswered: None,
                contradicted: false,
                next_ping: 0,
                pinged: None,
            };
            self.peers.insert(osd, peer);
            self.connect_at = Some(now);
        }
        self.peers.get_mut(&osd)
    }

    /// Makes the connections that are due, or uses those that the other OSDs have made.
    fn connect(&mut self, now: Steady, out: &mut Vec<Effect>) {
        if self.connect_at.is_none_or(|at| at > now) {
            return;
        }
        self.connect_at = None;
        let incarnation = (self.cluster, self.up_from.unwrap_or_default());
        for (&osd, peer) in self.peers.iter_mut() {
            let Connection::Idle(at) = peer.sender.connection else { continue };
            if at > now {
                self.connect_at = Some(self.connect_at.map_or(at, |other| other.min(at)));
            } else {
                let receiver = self.receivers.get(&osd).filter(|receiver| receiver.from.0 == peer.addr);
                let conn = receiver.and_then(|receiver| receiver.conn);
                if let Some(conn) = conn
                    && let Some(shared) = self.conns.get_mut(&conn).filter(|shared| !shared.greeted)
                {
                    shared.greeted = true;
                    peer.sender.greet(conn, incarnation, peer.addr, out);
                    continue;
                }
                self.next_attempt += 1;
                let attempt = Attempt(self.next_attempt);
                let effect = if let Some(route) = &mut peer.route {
                    let at = now.plus_ms(fallback::HEAD_START_MS);
                    peer.sender.connection = Connection::Idle(at);
                    self.connect_at = Some(self.connect_at.map_or(at, |other| other.min(at)));
                    route.connect(attempt, osd, peer.addr)
                } else {
                    peer.sender.connection = Connection::Connecting(attempt);
                    Some(Effect::Connect { attempt, peer: osd, addr: peer.addr })
                };
                if let Some(effect) = effect {
                    self.attempts.insert(attempt, osd);
                    out.push(effect);
                }
            }
        }
    }

    /// Connects anew to the OSDs of a machine whose path works again. An earlier attempt waits for TCP's backoff.
    pub fn redial(&mut self, now: Steady, is_there: impl Fn(OsdId) -> bool) {
        let waiting = self.peers.iter().filter(|(osd, peer)| peer.sender.conn().is_none() && is_there(**osd));
        for osd in Vec::from_iter(waiting.map(|(osd, _)| *osd)) {
            self.attempts.retain(|_, to| *to != osd);
            self.peers.get_mut(&osd).into_iter().flat_map(|peer| &mut peer.route).for_each(Route::abandon);
            self.connect_later(osd, now);
        }
    }

    pub fn on_connected(&mut self, now: Steady, attempt: Attempt, conn: ConnId, out: &mut Vec<Effect>) {
        if let Some(to) = self.end_routed(attempt) {
            return self.route_connected(now, to, conn, out);
        }
        let osd = self.attempts.remove(&attempt);
        let peer = osd.and_then(|osd| Some((osd, self.peers.get_mut(&osd)?)));
        match peer {
            Some((osd, peer)) if peer.sender.connection == Connection::Connecting(attempt) => {
                self.conns.insert(
                    conn,
                    Shared { osd, network: Network::Cluster, greeted: true, was_greeted: false },
                );
                let incarnation = (self.cluster, self.up_from.unwrap_or_default());
                peer.sender.greet(conn, incarnation, peer.addr, out);
            }
            _ => out.push(Effect::ClosePeer { conn, reason: GoodbyeReason::Done }),
        }
    }

    pub fn on_unreachable(&mut self, now: Steady, attempt: Attempt, refused: bool, out: &mut Vec<Effect>) {
        if let Some(to) = self.end_routed(attempt) {
            return self.route_unreachable(now, to, refused, out);
        }
        let Some(osd) = self.attempts.remove(&attempt) else { return };
        let Some(peer) = self.peers.get_mut(&osd) else { return };
        if peer.sender.connection != Connection::Connecting(attempt) {
            return;
        }
        // Reported at once, and then with every heartbeat.
        let first = refused && !peer.refused;
        peer.refused = refused;
        if first && self.heartbeat_at.is_some() {
            peer.reported = true;
            out.push(report(self.whoami, osd, peer.up_from, Evidence::Refused));
        }
        self.connect_later(osd, now.plus_ms(self.config.reconnect_ms));
    }

    pub fn on_accepted(&mut self, conn: ConnId, osd: OsdId, network: Network) {
        self.conns.insert(conn, Shared { osd, network, greeted: false, was_greeted: false });
    }

    pub fn on_closed(&mut self, now: Steady, conn: ConnId, out: &mut Vec<Effect>) {
        let Some(Shared { osd, .. }) = self.conns.remove(&conn) else { return };
        if let Some(receiver) = self.receivers.get_mut(&osd).filter(|r| r.conn == Some(conn)) {
            receiver.conn = None;
            receiver.ack_at = None;
        }
        if let Some(peer) = self.peers.get(&osd).filter(|peer| peer.sender.conn() == Some(conn)) {
            // Reconnects at once after an open connection: if the process is gone, the attempt is refused. A
            // peer that did not answer a greeting will not do so immediately, either.
            let was_open = peer.sender.open_conn().is_some();
            let wait_ms = if was_open { 0 } else { self.config.reconnect_ms };
            self.connect_later(osd, now.plus_ms(wait_ms));
            self.connect(now, out);
        }
    }

    /// Time since which an OSD's machine acknowledges nothing on the cluster network.
    pub fn unanswered_since(&self, osd: OsdId) -> Option<Steady> {
        self.peers.get(&osd)?.unanswered
    }

    /// Reports an OSD whose machine acknowledges nothing, now and with every heartbeat. `conn` is about to
    /// close. `pinged` gives the time of an OSD's last answer on the public network.
    pub fn on_unanswered(
        &mut self,
        now: Steady,
        conn: ConnId,
        pinged: impl Fn(OsdId) -> Option<Steady>,
        out: &mut Vec<Effect>,
    ) {
        let Some(Shared { osd, network, .. }) = self.conns.get(&conn).copied() else { return };
        // A machine that was paused may find its own timers over before it looks at what has arrived.
        let is_awake = self.heartbeat_at.is_some_and(|at| !self.has_overslept(now, at));
        let Some(peer) = self.peers.get_mut(&osd).filter(|peer| is_awake && peer.sender.conn() == Some(conn))
        else {
            return;
        };
        if let Some(route) = &mut peer.route {
            route.failed(network);
            // It has answered since, so its machine has power.
            let pinged = pinged(osd).filter(|at| now.ms_since(*at) < UNANSWERED_MS);
            if let (Some(at), Network::Cluster) = (pinged, network) {
                peer.heard = peer.heard.max(at);
                return;
            }
        }
        // Another address is tried first. That takes little longer than its head start.
        let retry_ms = if peer.addr.socket.second.is_some() { OTHER_ADDRESS_MS } else { 0 };
        peer.unanswered = Some(Steady(now.0.saturating_sub(UNANSWERED_MS * 1_000)).plus_ms(retry_ms));
        if let Some(evidence) = peer.unanswered(now) {
            peer.reported = true;
            out.push(report(self.whoami, osd, peer.up_from, evidence));
        }
    }

    /// Whether this process was paused, if its heartbeat was due at `at`. It cannot know then who was silent.
    fn has_overslept(&self, now: Steady, at: Steady) -> bool {
        now.ms_since(at) > self.config.heartbeat_grace_ms / 2
    }

    fn close(&mut self, now: Steady, conn: ConnId, out: &mut Vec<Effect>) {
        out.push(Effect::ClosePeer { conn, reason: GoodbyeReason::Done });
        self.on_closed(now, conn, out);
    }

    /// Handles a protocol violation: closes the connection. A new one follows after a delay.
    fn misbehaved(&mut self, now: Steady, conn: ConnId, out: &mut Vec<Effect>) {
        let later = now.plus_ms(self.config.reconnect_ms);
        let Some(Shared { osd, .. }) = self.conns.get(&conn).copied() else { return };
        if self.sends_over(osd) == Some(conn) {
            self.connect_later(osd, later);
        }
        self.close(now, conn, out);
    }

    /// Handles a message. Returns a message for a group if there is room for it. Otherwise the connection is
    /// closed, and the peer resends the message later.
    pub fn on_message(
        &mut self,
        now: Steady,
        conn: ConnId,
        message: PeerMessage,
        here: Here,
        out: &mut Vec<Effect>,
    ) -> Option<Incoming> {
        let Here { epoch, may_come, left } = here;
        let Shared { osd, greeted, was_greeted, .. } = *self.conns.get(&conn)?;
        match message {
            PeerMessage::Hello { link, from, up_from, to } if !was_greeted => {
                self.greeted(now, conn, osd, (link, (from, up_from), to), left, out);
            }
            PeerMessage::Pg { seq, pgid, message } if was_greeted => {
                let numbered = (message.body.lane(), seq, super::space::credit::Price::of(&message));
                return Some(Incoming {
                    from: self.receive_numbered(now, conn, numbered, may_come, out)?,
                    pgid,
                    message,
                });
            }
            PeerMessage::Ping(Ping { seq, .. }) if was_greeted => {
                if self.hangs_ms.is_none() {
                    let message = PeerMessage::Pong(Pong { seq, epoch });
                    out.push(Effect::Send { conn, lane: Lane::Control, message });
                }
                // A peer without messages to send learns of free space, too.
                self.to_hear.insert(osd);
                self.heard(now, osd, out);
            }
            PeerMessage::Heard { credit } if was_greeted => {
                let receiver = self.receivers.get_mut(&osd).filter(|r| r.conn == Some(conn))?;
                receiver.room.heard(credit);
            }
            PeerMessage::Welcome { received, credit } if greeted => {
                self.welcomed(now, conn, osd, received, out);
                let peer = self.peers.get_mut(&osd).filter(|peer| peer.sender.open_conn() == Some(conn))?;
                peer.sender.room.told(now, credit);
            }
            PeerMessage::Ack { received, credit } if greeted => {
                let peer = self.peers.get_mut(&osd).filter(|peer| peer.sender.open_conn() == Some(conn))?;
                if !peer.sender.acknowledged(received) {
                    self.misbehaved(now, conn, out);
                    return None;
                }
                let is_lower = peer.sender.room.is_lowered_by(credit);
                peer.sender.room.told(now, credit);
                if let Some(credit) = peer.sender.room.heard().filter(|_| is_lower) {
                    // The other OSD may wait for this space.
                    out.push(Effect::Send {
                        conn,
                        lane: Lane::Control,
                        message: PeerMessage::Heard { credit },
                    });
                }
            }
            PeerMessage::Pong(_) if greeted => {
                let pinged = self.peers.get_mut(&osd).and_then(|peer| peer.pinged.take());
                self.suspects
                    .extend(pinged.filter(|at| now.ms_since(*at) >= LATE_MS).map(|_| (osd, Suspicion::Late)));
                self.heard(now, osd, out);
            }
            _ => self.misbehaved(now, conn, out),
        }
        None
    }

    fn greeted(
        &mut self,
        now: Steady,
        conn: ConnId,
        osd: OsdId,
        (link, from, to): (u64, Incarnation, EntityAddr),
        left: FreeSpace,
        out: &mut Vec<Effect>,
    ) {
        let known = self.receivers.get(&osd);
        let is_old = self.newest.get(&osd).is_some_and(|newest| is_before(from, *newest))
            || known.is_some_and(|known| {
                is_before(from, known.from) || from.0.nonce == known.from.0.nonce && link < known.link
            });
        if to != self.cluster || is_old {
            self.misbehaved(now, conn, out);
            return;
        }
        let same = known.is_some_and(|known| known.from.0 == from.0 && known.link == link);
        let before = known.and_then(|known| known.conn);
        let was_shared = before.is_some() && before == self.sends_over(osd);
        if let Some(before) = before.filter(|_| !was_shared) {
            self.close(now, before, out);
        }
        if !same {
            self.receivers.insert(osd, Receiver::new(from, link, conn));
        }
        let (others, senders) = self.promised_beside(osd);
        if let Some(receiver) = self.receivers.get_mut(&osd) {
            receiver.from = from;
            let credit = receiver.room.say(left, others, senders);
            receiver.welcome(conn, credit, out);
        }
        if let Some(shared) = self.conns.get_mut(&conn) {
            shared.was_greeted = true;
        }
        self.share(now, osd, conn, was_shared, out);
    }

    fn sends_over(&self, osd: OsdId) -> Option<ConnId> {
        self.peers.get(&osd).and_then(|peer| peer.sender.conn())
    }

    /// Decides over which connection to send, now that the other OSD sends over `conn`. Two OSDs need only
    /// one. This OSD switches to `conn` if it has none, or if the other side has left the shared one. If both
    /// connect at the same moment, both keep the connection of the lower OSD number.
    fn share(&mut self, now: Steady, osd: OsdId, conn: ConnId, was_shared: bool, out: &mut Vec<Effect>) {
        let incarnation = (self.cluster, self.up_from.unwrap_or_default());
        let is_same = |peer: &&mut Peer| self.receivers.get(&osd).is_some_and(|r| r.from.0 == peer.addr);
        let Some(peer) = self.peers.get_mut(&osd).filter(is_same) else { return };
        let Some(shared) = self.conns.get_mut(&conn).filter(|shared| !shared.greeted) else { return };
        // An attempt that began during a fault of the network may hang for seconds after the repair.
        let before = peer.sender.conn();
        if was_shared || osd < self.whoami || before.is_none() {
            shared.greeted = true;
            peer.sender.greet(conn, incarnation, peer.addr, out);
            before.into_iter().for_each(|conn| self.close(now, conn, out));
        }
    }

    fn welcomed(
        &mut self,
        now: Steady,
        conn: ConnId,
        osd: OsdId,
        received: super::Received,
        out: &mut Vec<Effect>,
    ) {
        let Some(peer) = self.peers.get_mut(&osd).filter(|peer| peer.sender.conn() == Some(conn)) else {
            return;
        };
        peer.refused = false;
        if peer.sender.welcomed(conn, received, out) {
            if let (Some(route), Some(shared)) = (&mut peer.route, self.conns.get(&conn)) {
                route.opened(now, shared.network);
            }
            self.heard(now, osd, out);
            return;
        }
        self.next_link += 1;
        let link = self.next_link;
        if let Some(peer) = self.peers.get_mut(&osd) {
            peer.sender.renew(link);
        }
        self.misbehaved(now, conn, out);
    }

    /// Records that a peer and its disk are alive. Only pings and pongs prove that: other messages also come
    /// from a process whose disk hangs.
    fn heard(&mut self, now: Steady, osd: OsdId, out: &mut Vec<Effect>) {
        let Some(peer) = self.peers.get_mut(&osd) else { return };
        peer.heard = now;
        peer.unanswered = None;
        // After a refusal the peer counts as dead until its connection works again.
        if peer.reported && !peer.refused && !peer.contradicted {
            peer.reported = false;
            out.push(report(self.whoami, osd, peer.up_from, Evidence::Alive));
        }
    }

    /// Reports a peer that contradicted itself to the monitors, now and with every heartbeat.
    pub fn contradicted(&mut self, osd: OsdId, out: &mut Vec<Effect>) {
        let Some(peer) = self.peers.get_mut(&osd).filter(|peer| !peer.contradicted) else { return };
        (peer.contradicted, peer.reported) = (true, true);
        out.push(report(self.whoami, osd, peer.up_from, Evidence::Contradiction));
    }

    /// Handles timers that are due.
    pub fn tick(
        &mut self,
        now: Steady,
        (epoch, up_from): (Epoch, Option<Epoch>),
        left: FreeSpace,
        out: &mut Vec<Effect>,
    ) {
        while let Some((_, osd)) = self.acks.pop_front_if(|(at, _)| *at <= now) {
            if self.receivers.get(&osd).is_some_and(|receiver| receiver.ack_at.is_some_and(|at| at <= now)) {
                self.to_hear.insert(osd);
            }
        }
        self.tell_room(left, out);
        if let Some(at) = self.heartbeat_at.filter(|at| *at <= now) {
            self.heartbeat_at = Some(now.next_round_ms(self.config.heartbeat_interval_ms));
            let overslept = self.has_overslept(now, at);
            self.heartbeat(now, epoch, overslept, out);
            self.reconnect_stalled(now, out);
            self.try_to_return(now, out);
            if let (Some(for_ms), Some(up_from)) = (self.hangs_ms, up_from) {
                out.push(report(self.whoami, self.whoami, up_from, Evidence::DiskHangs { for_ms }));
            }
        }
        self.connect(now, out);
    }

    /// Checks whether a change fits into the store of another OSD, after others that are sent `before` it.
    pub fn has_room_for(&self, osd: OsdId, takes: Amount, before: Amount) -> SpaceCheck {
        self.peers.get(&osd).map_or(SpaceCheck::Unknown, |peer| peer.sender.room.has_room_for(takes, before))
    }

    /// Whether it certainly fits into the stores of all these OSDs.
    #[inline(always)]
    pub fn have_room_for(&self, osds: &[OsdId], takes: Amount, before: Amount) -> bool {
        osds.iter().all(|osd| self.has_room_for(*osd, takes, before) == SpaceCheck::Yes)
    }

    /// The same for `bytes` of a small change that may use the reserve of the other OSD's index.
    pub fn has_reserve_for(&self, now: Steady, osd: OsdId, bytes: u64, before: u64) -> SpaceCheck {
        let peer = self.peers.get(&osd);
        peer.map_or(SpaceCheck::Unknown, |peer| peer.sender.room.has_reserve_for(now, bytes, before))
    }

    /// Peers that may send changes. Those that are down in the map are excluded: their messages belong to
    /// past intervals. So is a peer that has no connection and shares no group with this OSD: before it leads
    /// such a group it connects and receives a new limit.
    fn senders(&self) -> impl Iterator<Item = (OsdId, &Receiver)> {
        let is_over = |osd: &OsdId, receiver: &Receiver| {
            if receiver.conn.is_none() && !self.watched.contains(osd) {
                return true;
            }
            self.newest.get(osd).is_some_and(|newest| {
                let is_newest = receiver.from.0.nonce == newest.0.nonce;
                is_before(receiver.from, *newest) || is_newest && self.down.contains(osd)
            })
        };
        let all = self.receivers.iter().filter(move |(osd, receiver)| !is_over(osd, receiver));
        all.map(|(osd, receiver)| (*osd, receiver))
    }

    /// Space in this store that is granted to other OSDs.
    pub fn promised(&self) -> Amount {
        self.senders().fold(Amount::ZERO, |sum, (_, receiver)| sum.plus(receiver.room.open()))
    }

    /// An upper bound of [`Peers::promised`] that needs no lookups.
    pub fn promised_at_most(&self) -> Amount {
        self.receivers.values().fold(Amount::ZERO, |sum, receiver| sum.plus(receiver.room.open()))
    }

    /// Space granted to all senders except `osd`, and the number of senders including it.
    fn promised_beside(&self, osd: OsdId) -> (Amount, u64) {
        let others = self.senders().filter(|(other, _)| *other != osd);
        others.fold((Amount::ZERO, 1), |(sum, count), (_, receiver)| {
            (sum.plus(receiver.room.open()), count + 1)
        })
    }

    /// Schedules an announcement for each sender whose credit can rise, after a new reading of the store's
    /// usage.
    pub fn room_changed(&mut self, left: FreeSpace) {
        let senders = self.senders().count() as u64;
        let poor = self.senders().filter(|(_, receiver)| receiver.room.could_rise(left, senders));
        let poor: Vec<OsdId> = poor.map(|(osd, _)| osd).collect();
        self.to_hear.extend(poor);
    }

    /// Schedules an announcement for all senders, so that they give back what is more than their share by now.
    pub fn reclaim_room(&mut self) {
        let senders: Vec<OsdId> = self.senders().map(|(osd, _)| osd).collect();
        self.to_hear.extend(senders);
    }

    pub fn has_nothing_to_tell(&self) -> bool {
        self.to_hear.is_empty()
    }

    /// Sends acknowledgements and credit announcements that are due. Call it only when all received changes
    /// are handed to the store, so that their bytes do not count as free space.
    pub fn tell_room(&mut self, left: FreeSpace, out: &mut Vec<Effect>) {
        for osd in std::mem::take(&mut self.to_hear) {
            let (others, senders) = self.promised_beside(osd);
            if let Some(receiver) = self.receivers.get_mut(&osd).filter(|receiver| receiver.conn.is_some()) {
                let credit = receiver.room.say(left, others, senders);
                receiver.acknowledge(credit, out);
            }
        }
        let receivers = &self.receivers;
        let is_over = |(at, osd): &mut (Steady, OsdId)| {
            receivers.get(osd).is_none_or(|receiver| receiver.ack_at != Some(*at))
        };
        while self.acks.pop_front_if(is_over).is_some() {}
    }

    /// Time of an OSD's last heartbeat message.
    pub fn heard_at(&self, osd: OsdId) -> Option<Steady> {
        self.peers.get(&osd).map(|peer| peer.heard)
    }

    /// Whether the link to an OSD is open, and has carried an answer after this time.
    pub fn has_answered(&self, osd: OsdId, after: Steady) -> bool {
        self.peers.get(&osd).is_some_and(|peer| peer.heard > after && peer.sender.open_conn().is_some())
    }

    /// Sends the groups' lease messages. Those for unreachable OSDs wait.
    pub fn tell_leases(&mut self, out: &mut Vec<Effect>) {
        if self.lease_mail.is_empty() {
            return;
        }
        self.lease_mail.retain(|osd| {
            let Some(peer) = self.peers.get_mut(osd) else { return false };
            let conn = peer.sender.open_conn();
            conn.into_iter().for_each(|conn| peer.leases.send(conn, out));
            conn.is_none()
        });
    }

    pub fn osd_of(&self, conn: ConnId) -> Option<OsdId> {
        self.conns.get(&conn).map(|shared| shared.osd)
    }

    /// OSD that has sent a greeting over the connection. Any other connection is closed.
    #[inline(always)]
    pub fn sender_of(&mut self, now: Steady, conn: ConnId, out: &mut Vec<Effect>) -> Option<OsdId> {
        match self.conns.get(&conn) {
            Some(Shared { osd, was_greeted: true, .. }) => Some(*osd),
            _ => {
                self.misbehaved(now, conn, out);
                None
            }
        }
    }

    fn heartbeat(&mut self, now: Steady, epoch: Epoch, overslept: bool, out: &mut Vec<Effect>) {
        for (&osd, peer) in self.peers.iter_mut() {
            if overslept {
                (peer.heard, peer.unanswered) = (now, None);
            }
            if peer.sender.open_conn().is_none() && !peer.refused && now.ms_since(peer.heard) >= LATE_MS {
                self.suspects.push((osd, Suspicion::Failed));
            } else if peer.pinged.is_some() || peer.watchdog.is_waiting() {
                self.suspects.push((osd, Suspicion::Late));
            }
            if let Some(conn) = peer.sender.open_conn().filter(|_| self.hangs_ms.is_none()) {
                peer.pinged.get_or_insert(now);
                peer.next_ping += 1;
                let message = PeerMessage::Ping(Ping { seq: peer.next_ping, epoch });
                out.push(Effect::Send { conn, lane: Lane::Control, message });
                if let Some(credit) = peer.sender.room.heard() {
                    let message = PeerMessage::Heard { credit };
                    out.push(Effect::Send { conn, lane: Lane::Control, message });
                }
            }
            let for_ms = now.ms_since(peer.heard);
            let evidence = match peer.refused {
                true => Some(Evidence::Refused),
                false if peer.contradicted => Some(Evidence::Contradiction),
                false if for_ms >= self.config.heartbeat_grace_ms => Some(Evidence::Silence { for_ms }),
                false => peer.unanswered(now),
            };
            if let Some(evidence) = evidence {
                peer.reported = true;
                out.push(report(self.whoami, osd, peer.up_from, evidence));
            }
        }
    }
}

pub(super) fn report(reporter: OsdId, target: OsdId, up_from: Epoch, evidence: Evidence) -> Effect {
    Effect::Tell(DaemonNews::Failure(FailureReport { reporter, target, up_from, evidence }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::{Fsid, OsdInfo, OsdUuid, Timestamp};

    const PEER: OsdId = OsdId(1);

    fn addr(osd: OsdId) -> EntityAddr {
        EntityAddr { socket: ([10, 0, 0, osd.0 as u8], 6800).into(), nonce: 1 }
    }

    fn map() -> OsdMap {
        let crush = cairn_types::CrushBlob::new(1, Vec::new());
        let mut map = OsdMap::new(Fsid([9; 16]), Timestamp(1), crush);
        for osd in [OsdId(0), PEER] {
            let at = Some(addr(osd));
            let info = OsdInfo::new(OsdUuid([osd.0 as u8 + 1; 16]));
            map.osds.insert(osd, OsdInfo { up: true, up_from: Epoch(1), public: at, cluster: at, ..info });
        }
        map
    }

    /// Its timers may be over before it has looked at what arrived meanwhile.
    #[test]
    fn a_machine_that_was_paused_does_not_blame_others() {
        let greeted = |pause_ms: u64| {
            let (mut peers, mut out) = (Peers::new(OsdId(0), addr(OsdId(0)), Config::default()), Vec::new());
            let (begin, conn) = (Steady(5_000_000), ConnId(1));
            peers.on_map(begin, &map(), Some([PEER].into()), &mut out);
            let attempt = out.iter().find_map(|effect| match effect {
                Effect::Connect { attempt, .. } => Some(*attempt),
                _ => None,
            });
            peers.on_connected(begin, attempt.expect("it connects"), conn, &mut out);
            out.clear();
            peers.on_unanswered(begin.plus_ms(pause_ms), conn, |_| None, &mut out);
            out
        };
        let evidence = Evidence::Unanswered { for_ms: UNANSWERED_MS };
        assert_eq!(greeted(400), [report(OsdId(0), PEER, Epoch(1), evidence)]);
        assert_eq!(greeted(60_000), []);
    }

    /// With hundreds of OSDs, those that had a group in common with this one at some time once held most of
    /// its room for ever.
    #[test]
    fn an_osd_without_a_connection_and_a_common_group_keeps_no_room() {
        let (mut peers, mut out) = (Peers::new(OsdId(0), addr(OsdId(0)), Config::default()), Vec::new());
        let (map, now, conn) = (map(), Steady(0), ConnId(1));
        let room = Amount { data: 1 << 30, index: 1 << 30 };
        let here = Here {
            epoch: Epoch(1),
            may_come: true,
            left: FreeSpace { at_most: room, at_least: room, with_reserve: 0 },
        };
        peers.on_map(now, &map, Some([PEER].into()), &mut out);
        peers.on_accepted(conn, PEER, Network::Cluster);
        let hello = PeerMessage::Hello { link: 1, from: addr(PEER), up_from: Epoch(1), to: addr(OsdId(0)) };
        peers.on_message(now, conn, hello, here, &mut out);
        assert_ne!(peers.promised(), Amount::ZERO);
        peers.on_closed(now, conn, &mut out);
        assert_ne!(peers.promised(), Amount::ZERO, "it comes back with what it has sent already");
        let mut returned = peers.clone();
        peers.on_map(now, &map, Some(BTreeSet::new()), &mut out);
        assert_eq!(peers.promised(), Amount::ZERO);

        returned.on_map(now, &map, None, &mut out);
        returned.on_map(now, &map, Some([PEER].into()), &mut out);
        assert_eq!(returned.promised(), Amount::ZERO, "credit ends when this OSD is marked down");
    }
}
