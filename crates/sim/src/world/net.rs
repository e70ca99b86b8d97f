//! Connections between processes, with the guarantees of the real transport: each lane delivers in order and
//! once, or the connection ends and both ends learn of it sooner or later.

use super::partial::Transit;
use super::{Ev, Kind, World};
use crate::network::{Fate, StreamId};
use crate::plan::Proc;
use crate::timeline::Instant;
use cairn_mon_api::message::{MonAnswer, MonCall, MonNews, MonPublication, MonSubscribe};
use cairn_osd::core::{Attempt, PeerMessage};
use cairn_types::EntityAddr;
use cairn_wire::op::{Backoff, NotifyAck, OpReply, OpRequest, WatchEvent};
use cairn_wire::{Lane, Payload};
use std::collections::{BTreeMap, VecDeque};

/// Timeout of a connection attempt, as in the real transport.
const CONNECT_TIMEOUT_MS: u64 = 5_000;
/// Times at which Linux repeats an unanswered SYN. Only the clients of two rooms do so here, whose waits have a limit of
/// seconds. All others must cope with an attempt that hangs until its timeout.
const SYN_RETRANSMITS_MS: [u64; 2] = [1_000, 3_000];
/// Time after which the system of a process gives up a connection whose other end acknowledges nothing, as in the real
/// transport: a second after the next keep-alive.
const UNANSWERED_MS: u64 = 1_500;
/// Time between two keep-alive messages. After a restart, a host answers the next one for a connection it
/// does not know, which ends the connection.
pub(super) const KEEP_ALIVE_MS: u64 = 500;
/// Time after which the transport ends a connection whose control lane, or whose data lane, is not acknowledged.
const STALLED_MS: [u64; 2] = [1_200, 1_750];
/// Round trips that a handshake needs.
const HANDSHAKE_ROUNDS: usize = 3;

/// The name of a connection; never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct ConnKey(pub u64);

/// The opener's purpose for a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    /// A session with the monitors.
    Monitor(cairn_mon_client::core::Attempt),
    /// A connection between two OSDs.
    Peer(Attempt),
    /// A connection of a client to an OSD.
    Objects(cairn_client::core::ConnId),
}

/// A message on a connection.
#[derive(Debug)]
pub(super) enum Packet {
    MonCall(Box<MonCall>),
    MonNews(Box<MonNews>),
    MonSubscribe(MonSubscribe),
    MonAnswer(Box<MonAnswer>),
    MonPublication(Box<MonPublication>),
    Peer(Box<PeerMessage>),
    Request(Box<OpRequest>, Payload),
    Reply(Box<OpReply>, Payload),
    Watch(Box<WatchEvent>),
    Backoff(Box<Backoff>),
    NotifyAck(Box<NotifyAck>),
    /// The other end has closed the connection.
    Fin,
}

#[derive(Debug)]
struct End {
    who: Proc,
    life: u64,
    open: bool,
}

#[derive(Debug)]
struct Conn {
    ends: [End; 2],
    purpose: Purpose,
    /// The expected incarnation of the target; `None` accepts any.
    nonce: Option<u64>,
    /// The opener knows that the connection is established.
    stands: bool,
    /// The target has accepted the connection.
    accepted: bool,
    /// Messages from each end that wait for a cut link.
    held: [VecDeque<(Lane, Packet)>; 2],
    cut_since: Option<Instant>,
    /// For each end, the lanes on which nothing arrives any more.
    stalled: [[bool; Lane::ALL.len()]; 2],
}

#[derive(Debug, Default)]
pub(super) struct Conns {
    all: BTreeMap<ConnKey, Conn>,
    last: u64,
}

impl Conns {
    pub fn process(&self, key: ConnKey, end: usize) -> Option<Proc> {
        self.all.get(&key).map(|conn| conn.ends[end].who)
    }

    /// The open end that belongs to a process.
    fn end_of(&self, key: ConnKey, who: Proc) -> Option<usize> {
        let conn = self.all.get(&key)?;
        conn.ends.iter().position(|end| end.who == who && end.open)
    }

    fn is_open(&self, key: ConnKey, end: usize) -> bool {
        self.all.get(&key).is_some_and(|conn| conn.ends[end].open)
    }
}

fn stream(key: ConnKey, end: usize, lane: Lane) -> StreamId {
    StreamId(key.0 * 8 + end as u64 * 4 + u64::from(lane.number()))
}

impl World {
    /// Connects to the process that listens at an address.
    pub(super) fn connect(&mut self, from: Proc, to: Proc, nonce: Option<u64>, purpose: Purpose) -> ConnKey {
        self.conns.last += 1;
        let key = ConnKey(self.conns.last);
        let life = self.life(from).unwrap_or_default();
        let ends = [End { who: from, life, open: true }, End { who: to, life: 0, open: false }];
        let conn = Conn {
            ends,
            purpose,
            nonce,
            stands: false,
            accepted: false,
            held: Default::default(),
            cut_since: None,
            stalled: Default::default(),
        };
        self.conns.all.insert(key, conn);
        self.line.after_us(CONNECT_TIMEOUT_MS * 1_000, Ev::ConnectTimeout { conn: key });
        if self.shape.rooms.is_some() && matches!(purpose, Purpose::Objects(_)) {
            for ms in SYN_RETRANSMITS_MS {
                self.line.after_us(ms * 1_000, Ev::RetransmitSyn { conn: key });
            }
        }
        let mut late_ms = 0;
        for _ in 0..HANDSHAKE_ROUNDS {
            let Transit::Late(ms) = self.half_broken.retransmit(self.host_of(from), self.host_of(to)) else {
                return key;
            };
            late_ms += ms;
        }
        if let Some(at) = self.late_passage(key, 0, Lane::Control, late_ms) {
            self.line.at(at, Ev::Syn { conn: key });
        }
        key
    }

    /// The arrival time of a message that `end` sends now; `None` while the link is cut.
    fn passage(&mut self, key: ConnKey, end: usize, lane: Lane) -> Option<Instant> {
        self.late_passage(key, end, lane, 0)
    }

    fn late_passage(&mut self, key: ConnKey, end: usize, lane: Lane, late_ms: u64) -> Option<Instant> {
        let conn = self.conns.all.get(&key)?;
        let (from, to) = (self.host_of(conn.ends[end].who), self.host_of(conn.ends[1 - end].who));
        let now = self.now();
        match self.network.stream(now.plus_ms(late_ms), from, to, stream(key, end, lane)) {
            Fate::Arrives(times) => times.first().copied(),
            Fate::Held | Fate::Lost => None,
        }
    }

    pub(super) fn retransmit_syn(&mut self, key: ConnKey) {
        let Some(conn) = self.conns.all.get(&key).filter(|conn| conn.ends[0].open && !conn.stands) else {
            return;
        };
        let (end, event) =
            if conn.accepted { (1, Ev::SynAck { conn: key }) } else { (0, Ev::Syn { conn: key }) };
        if let Some(at) = self.passage(key, end, Lane::Control) {
            self.line.at(at, event);
        }
    }

    pub(super) fn syn(&mut self, key: ConnKey) {
        let Some(conn) = self.conns.all.get(&key) else { return };
        let (to, nonce, purpose) = (conn.ends[1].who, conn.nonce, conn.purpose);
        if !self.is_powered(self.host_of(to)) || conn.accepted || self.is_blocked(conn) {
            return;
        }
        let life = self.life(to).filter(|life| nonce.is_none_or(|nonce| nonce == *life));
        let listens = life.filter(|_| self.takes_connections(to, purpose));
        let Some(life) = listens else {
            if let Some(at) = self.passage(key, 1, Lane::Control) {
                self.line.at(at, Ev::Refused { conn: key });
            }
            return;
        };
        let Some(conn) = self.conns.all.get_mut(&key) else { return };
        conn.ends[1].life = life;
        conn.ends[1].open = true;
        conn.accepted = true;
        let from = conn.ends[0].who;
        if let Some(at) = self.passage(key, 1, Lane::Control) {
            self.line.at(at, Ev::SynAck { conn: key });
        }
        match (to, from, purpose) {
            (Proc::Osd(osd), Proc::Osd(peer), Purpose::Peer(_)) => self.osd_accepted_peer(osd, key, peer),
            (Proc::Osd(osd), Proc::Client(client), Purpose::Objects(_)) => {
                self.osd_accepted_client(osd, key, client);
            }
            _ => {}
        }
    }

    fn is_blocked(&self, conn: &Conn) -> bool {
        matches!(conn.purpose, Purpose::Objects(_)) && self.is_filtered(conn.ends[0].who, conn.ends[1].who)
    }

    fn takes_connections(&self, to: Proc, purpose: Purpose) -> bool {
        match (to, purpose) {
            (Proc::Mon(n), Purpose::Monitor(_)) => !self.turns_callers_away(n),
            (Proc::Osd(_), Purpose::Peer(_) | Purpose::Objects(_)) => true,
            _ => false,
        }
    }

    pub(super) fn syn_ack(&mut self, key: ConnKey) {
        let Some(conn) = self.conns.all.get_mut(&key) else { return };
        if conn.stands || !conn.ends[0].open {
            return;
        }
        conn.stands = true;
        let (who, life, purpose) = (conn.ends[0].who, conn.ends[0].life, conn.purpose);
        self.keep_alive(key);
        if !self.lives(who, life) {
            return;
        }
        match (who, purpose) {
            (_, Purpose::Monitor(attempt)) => self.session_connected(who, attempt),
            (Proc::Osd(osd), Purpose::Peer(attempt)) => self.osd_connected(osd, attempt, key),
            (Proc::Client(n), Purpose::Objects(conn)) => self.client_connected(n, conn),
            _ => {}
        }
    }

    pub(super) fn connect_failed(&mut self, key: ConnKey, refused: bool) {
        let Some(conn) = self.conns.all.get_mut(&key) else { return };
        if conn.stands || !conn.ends[0].open {
            return;
        }
        conn.ends[0].open = false;
        let (who, life, purpose) = (conn.ends[0].who, conn.ends[0].life, conn.purpose);
        let accepted = conn.ends[1].open;
        if accepted {
            self.send_fin(key, 0);
        }
        self.bury(key);
        if !self.lives(who, life) {
            return;
        }
        match (who, purpose) {
            (_, Purpose::Monitor(attempt)) => self.session_lost(who, attempt),
            (Proc::Osd(osd), Purpose::Peer(attempt)) => self.osd_unreachable(osd, attempt, refused),
            (Proc::Client(n), Purpose::Objects(conn)) => self.client_closed(n, conn),
            _ => {}
        }
    }

    /// Sends a message; does nothing if the connection has ended.
    pub(super) fn send(&mut self, from: Proc, key: ConnKey, lane: Lane, packet: Packet) {
        let Some(end) = self.conns.end_of(key, from) else { return };
        self.send_from(key, end, lane, packet);
    }

    fn send_from(&mut self, key: ConnKey, end: usize, lane: Lane, packet: Packet) {
        let Some(conn) = self.conns.all.get(&key).filter(|conn| !conn.stalled[end][lane as usize]) else {
            return;
        };
        let (waits, is_link) = (!conn.held[end].is_empty(), matches!(conn.purpose, Purpose::Peer(_)));
        let hosts = [end, 1 - end].map(|end| self.host_of(conn.ends[end].who));
        if self.is_blocked(conn) {
            return self.stall(key, end, lane, &Transit::TimesOut);
        }
        let late_ms = match self.transit(hosts, lane, is_link) {
            Transit::Late(ms) => ms,
            lost => return self.stall(key, end, lane, &lost),
        };
        let at = if waits { None } else { self.late_passage(key, end, lane, late_ms) };
        match at {
            Some(at) => {
                self.line.at(at, Ev::Packet { conn: key, end: 1 - end, packet });
            }
            None => {
                let now = self.now();
                let Some(conn) = self.conns.all.get_mut(&key) else { return };
                conn.held[end].push_back((lane, packet));
                if conn.cut_since.is_none() {
                    conn.cut_since = Some(now);
                    self.line.after_us(UNANSWERED_MS * 1_000, Ev::Silence { conn: key, since: now });
                }
            }
        }
    }

    fn stall(&mut self, key: ConnKey, end: usize, lane: Lane, how: &Transit) {
        let Some(conn) = self.conns.all.get_mut(&key) else { return };
        if !std::mem::replace(&mut conn.stalled[end][lane as usize], true) && matches!(how, Transit::TimesOut)
        {
            let (is_unanswered, ms) = (lane == Lane::Control, STALLED_MS[usize::from(lane != Lane::Control)]);
            self.line.after_us(ms * 1_000, Ev::Dropped { conn: key, end, is_unanswered });
            self.line.after_us(
                (ms + KEEP_ALIVE_MS) * 1_000,
                Ev::Dropped { conn: key, end: 1 - end, is_unanswered: false },
            );
        }
    }

    fn keep_alive(&mut self, key: ConnKey) {
        let Some(conn) = self.conns.all.get(&key).filter(|conn| conn.stands) else { return };
        let hosts = conn.ends.each_ref().map(|end| self.host_of(end.who));
        for end in [0, 1] {
            if let lost @ Transit::TimesOut = self.padded_transit(hosts[end], hosts[1 - end]) {
                self.stall(key, end, Lane::Control, &lost);
            }
        }
    }

    /// Keep-alives matter only while a partial fault may hit them.
    pub(super) fn keep_alives(&mut self) {
        if self.half_broken.fault.is_some() {
            self.conns
                .all
                .keys()
                .copied()
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|key| self.keep_alive(key));
            self.line.after_us(KEEP_ALIVE_MS * 1_000, Ev::KeepAlives);
        }
    }

    fn send_fin(&mut self, key: ConnKey, end: usize) {
        self.send_from(key, end, Lane::Control, Packet::Fin);
    }

    /// Closes this process's end.
    pub(super) fn close(&mut self, who: Proc, key: ConnKey) {
        let Some(end) = self.conns.end_of(key, who) else { return };
        let Some(conn) = self.conns.all.get_mut(&key) else { return };
        conn.ends[end].open = false;
        if conn.ends[1 - end].open {
            self.send_fin(key, end);
        }
        self.bury(key);
    }

    /// Closes the connection that a session opened with this attempt.
    pub(super) fn close_attempt(&mut self, who: Proc, attempt: cairn_mon_client::core::Attempt) {
        let purpose = Purpose::Monitor(attempt);
        let is_it = |conn: &Conn| conn.ends[0].who == who && conn.ends[0].open && conn.purpose == purpose;
        let found = self.conns.all.iter().find(|(_, conn)| is_it(conn)).map(|(key, _)| *key);
        if let Some(key) = found {
            self.close(who, key);
        }
    }

    /// The connection that a process's session with the monitors uses.
    pub(super) fn session_conn(&self, who: Proc) -> Option<ConnKey> {
        let is_it = |conn: &Conn| {
            conn.ends[0].who == who
                && conn.ends[0].open
                && conn.stands
                && matches!(conn.purpose, Purpose::Monitor(_))
        };
        self.conns.all.iter().rev().find(|(_, conn)| is_it(conn)).map(|(key, _)| *key)
    }

    /// The connection that a client's core knows by this id.
    pub(super) fn object_conn(&self, client: u16, id: cairn_client::core::ConnId) -> Option<ConnKey> {
        let who = Proc::Client(client);
        let is_it = |conn: &Conn| {
            conn.ends[0].who == who && conn.ends[0].open && conn.purpose == Purpose::Objects(id)
        };
        self.conns.all.iter().find(|(_, conn)| is_it(conn)).map(|(key, _)| *key)
    }

    /// The open connections to a process.
    pub(super) fn conns_to(&self, to: Proc) -> Vec<ConnKey> {
        let is_it = |conn: &Conn| conn.ends[1].who == to && conn.ends[1].open;
        self.conns.all.iter().filter(|(_, conn)| is_it(conn)).map(|(key, _)| *key).collect()
    }

    fn bury(&mut self, key: ConnKey) {
        let Some(conn) = self.conns.all.get(&key) else { return };
        if conn.ends.iter().any(|end| end.open) {
            return;
        }
        self.conns.all.remove(&key);
        for (end, lane) in [0, 1].into_iter().flat_map(|end| Lane::ALL.map(|lane| (end, lane))) {
            self.network.forget(stream(key, end, lane));
        }
    }

    pub(super) fn packet(&mut self, key: ConnKey, end: usize, packet: Packet) {
        if !self.conns.is_open(key, end) {
            return;
        }
        let Some(conn) = self.conns.all.get(&key) else { return };
        let (who, life, purpose) = (conn.ends[end].who, conn.ends[end].life, conn.purpose);
        if !self.lives(who, life) {
            return;
        }
        if let Packet::Fin = packet {
            return self.ended(key, end, false);
        }
        match (who, packet) {
            (Proc::Mon(n), Packet::MonCall(call)) => self.mon_call(n, key, *call),
            (Proc::Mon(n), Packet::MonNews(news)) => self.mon_news(n, *news),
            (Proc::Mon(n), Packet::MonSubscribe(wants)) => {
                if let Some(other) = self.conns.process(key, 0) {
                    self.mon_subscribe(n, key, other, wants);
                }
            }
            (_, Packet::MonAnswer(answer)) => {
                if let Purpose::Monitor(attempt) = purpose {
                    self.session_answer(who, attempt, *answer);
                }
            }
            (_, Packet::MonPublication(publication)) => {
                if let Purpose::Monitor(attempt) = purpose {
                    self.session_publication(who, attempt, publication.0);
                }
            }
            (Proc::Osd(osd), Packet::Peer(message)) => self.osd_peer(osd, key, *message),
            (Proc::Osd(osd), Packet::Request(request, payload)) => {
                self.osd_request(osd, key, request, payload)
            }
            (Proc::Osd(osd), Packet::NotifyAck(ack)) => self.osd_notify_ack(osd, key, *ack),
            (Proc::Client(n), Packet::Reply(reply, payload)) => {
                if let Purpose::Objects(conn) = purpose {
                    self.client_reply(n, conn, *reply, payload);
                }
            }
            (Proc::Client(n), Packet::Backoff(backoff)) => {
                if let Purpose::Objects(conn) = purpose {
                    self.client_backoff(n, conn, *backoff);
                }
            }
            (Proc::Client(n), Packet::Watch(event)) => {
                if let Purpose::Objects(conn) = purpose {
                    self.client_watch_event(n, conn, *event);
                }
            }
            (who, packet) => self.fail(Kind::Safety, format!("{who} was sent {packet:?}")),
        }
    }

    /// Tells an end that the connection has ended.
    fn ended(&mut self, key: ConnKey, end: usize, is_unanswered: bool) {
        let Some(conn) = self.conns.all.get_mut(&key) else { return };
        if !conn.ends[end].open {
            return;
        }
        conn.ends[end].open = false;
        let (who, life, purpose) = (conn.ends[end].who, conn.ends[end].life, conn.purpose);
        let stood = conn.stands || end == 1;
        self.bury(key);
        if !self.lives(who, life) {
            return;
        }
        match (who, purpose) {
            (Proc::Mon(n), _) => self.mon_closed(n, key),
            (_, Purpose::Monitor(attempt)) => self.session_lost(who, attempt),
            (Proc::Osd(osd), Purpose::Peer(_)) if stood => self.osd_peer_closed(osd, key, is_unanswered),
            (Proc::Osd(osd), Purpose::Peer(attempt)) => self.osd_unreachable(osd, attempt, true),
            (Proc::Osd(osd), Purpose::Objects(_)) => self.osd_client_closed(osd, key, is_unanswered),
            (Proc::Client(n), Purpose::Objects(conn)) => self.client_closed(n, conn),
            _ => {}
        }
    }

    pub(super) fn dropped(&mut self, key: ConnKey, end: usize, is_unanswered: bool) {
        self.ended(key, end, is_unanswered);
    }

    pub(super) fn silence(&mut self, key: ConnKey, since: Instant) {
        let Some(conn) = self.conns.all.get_mut(&key) else { return };
        if conn.cut_since != Some(since) {
            return;
        }
        conn.held = Default::default();
        for end in [0, 1] {
            // Each end detects it separately, since one of them may be paused.
            self.line.after_us(end as u64, Ev::Dropped { conn: key, end, is_unanswered: true });
        }
    }

    /// Handles cut links: connections over them are silent from now on.
    pub(super) fn links_cut(&mut self) {
        let now = self.now();
        let keys: Vec<ConnKey> = self.conns.all.keys().copied().collect();
        for key in keys {
            let Some(conn) = self.conns.all.get(&key) else { continue };
            let hosts = [self.host_of(conn.ends[0].who), self.host_of(conn.ends[1].who)];
            let is_cut = self.network.is_cut(hosts[0], hosts[1]) || self.network.is_cut(hosts[1], hosts[0]);
            if is_cut && conn.cut_since.is_none() {
                if let Some(conn) = self.conns.all.get_mut(&key) {
                    conn.cut_since = Some(now);
                }
                self.line.after_us(UNANSWERED_MS * 1_000, Ev::Silence { conn: key, since: now });
            }
        }
    }

    /// Handles restored links: messages that waited for them are delivered.
    pub(super) fn links_mended(&mut self) {
        let keys: Vec<ConnKey> = self.conns.all.keys().copied().collect();
        for key in keys {
            let Some(conn) = self.conns.all.get(&key) else { continue };
            let hosts = [self.host_of(conn.ends[0].who), self.host_of(conn.ends[1].who)];
            let cut = [self.network.is_cut(hosts[0], hosts[1]), self.network.is_cut(hosts[1], hosts[0])];
            for end in [0, 1] {
                if cut[end] {
                    continue;
                }
                let Some(conn) = self.conns.all.get_mut(&key) else { continue };
                for (lane, packet) in std::mem::take(&mut conn.held[end]) {
                    self.send_from(key, end, lane, packet);
                }
            }
            if cut == [false, false]
                && let Some(conn) = self.conns.all.get_mut(&key)
            {
                conn.cut_since = None;
            }
        }
    }

    /// Handles the end of a process. If its host still has power, it closes the process's connections.
    pub(super) fn process_gone(&mut self, who: Proc, power_cut: bool) {
        let keys: Vec<ConnKey> = self.conns.all.keys().copied().collect();
        for key in keys {
            let Some(end) = self.conns.end_of(key, who) else { continue };
            if !power_cut {
                self.close(who, key);
                continue;
            }
            let Some(conn) = self.conns.all.get_mut(&key) else { continue };
            conn.ends[end].open = false;
            conn.held[end].clear();
            if conn.ends[1 - end].open {
                let dropped = Ev::Dropped { conn: key, end: 1 - end, is_unanswered: true };
                self.line.after_us(UNANSWERED_MS * 1_000, dropped);
            }
            self.bury(key);
        }
    }

    /// Handles a host's power return: it rejects messages on connections from before.
    pub(super) fn reset_strangers(&mut self, host: crate::network::HostId) {
        let keys: Vec<ConnKey> = self.conns.all.keys().copied().collect();
        for key in keys {
            let Some(conn) = self.conns.all.get(&key) else { continue };
            for end in [0, 1] {
                if self.host_of(conn.ends[end].who) == host
                    && !conn.ends[end].open
                    && conn.ends[1 - end].open
                    && conn.accepted
                {
                    let dropped = Ev::Dropped { conn: key, end: 1 - end, is_unanswered: false };
                    self.line.after_us(KEEP_ALIVE_MS * 1_000, dropped);
                }
            }
        }
    }

    /// The OSD that listens at an address, which its port tells.
    pub(super) fn listener(addr: &EntityAddr) -> Proc {
        match addr.socket.port() {
            port @ 3300..7000 => Proc::Mon(port - 3300),
            port @ 7000..8000 => Proc::Osd(cairn_types::OsdId(i32::from(port) - 7000)),
            port => Proc::Osd(cairn_types::OsdId(i32::from(port) - 8000)),
        }
    }
}
