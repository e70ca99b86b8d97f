//! Clients of the Ceph protocol.
//!
//! Each has a [`Connection`], which acts towards the rest of the core like a native client. It gets the effects that
//! are meant for that client within the same event.

use super::client::{CLIENT_PART, Op, no_output};
use super::hosted_pg::HostedPg;
use super::view::{Places, View};
use super::{ConnId, Effect, Osd};
use cairn_ceph::osd::{Connection, Effect as CephEffect, Placement, Refusal, Standing, Work};
use cairn_core::Steady;
use cairn_pg::{Canary, OpId};
use cairn_types::{Epoch, OsdId, PgId, SessionId, SortedMap};
use cairn_wire::ErrorCode;
use cairn_wire::op::OpResult;
use std::collections::{BTreeMap, BTreeSet};

/// Part (1/n) of the OSD's byte budget that a client keeps while all together have used it up: enough for its watches
/// and small requests.
const SCARCE_PART: usize = 512;

#[derive(Clone, Debug)]
struct Client {
    connection: Connection,
    /// Its entry in [`CephClients::wakeups`].
    wakes_at: Option<Steady>,
    /// Its part of [`CephClients::cost_bytes`].
    cost_bytes: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct CephClients {
    clients: BTreeMap<ConnId, Client>,
    sessions: BTreeMap<SessionId, ConnId>,
    /// Connections that have had an input during this event.
    due: BTreeSet<ConnId>,
    wakeups: BTreeSet<(Steady, ConnId)>,
    cost_bytes: usize,
}

impl CephClients {
    /// A connection that is about to get an input.
    pub fn input(&mut self, conn: ConnId) -> Option<&mut Connection> {
        let client = self.clients.get_mut(&conn)?;
        self.due.insert(conn);
        Some(&mut client.connection)
    }

    pub fn wake_at(&self) -> Option<Steady> {
        self.wakeups.first().map(|(at, _)| *at)
    }

    pub fn tick(&mut self, now: Steady) {
        self.due.extend(self.wakeups.iter().take_while(|(at, _)| *at <= now).map(|(_, conn)| *conn));
    }

    pub fn on_map(&mut self) {
        self.due.extend(self.clients.keys());
    }

    /// Returns whether the session's messages wait unread.
    pub fn is_paused(&self, session: SessionId) -> bool {
        let client = self.sessions.get(&session).and_then(|conn| self.clients.get(conn));
        client.is_some_and(|client| client.connection.is_paused())
    }

    pub fn remove(&mut self, conn: ConnId) {
        let Some(client) = self.clients.remove(&conn) else { return };
        self.sessions.remove(&client.connection.session());
        self.cost_bytes -= client.cost_bytes;
        if let Some(at) = client.wakes_at {
            self.wakeups.remove(&(at, conn));
        }
    }
}

struct KnownPlacement<'a> {
    whoami: OsdId,
    view: Option<&'a View>,
    pgs: &'a SortedMap<PgId, HostedPg>,
    places: &'a mut Places,
}

impl Placement for KnownPlacement<'_> {
    fn epoch(&self) -> Epoch {
        self.view.map_or(Epoch(0), |view| view.epoch)
    }

    fn osds_changed_in(&self) -> Epoch {
        self.view.map_or(Epoch(0), |view| view.osds_changed_in)
    }

    fn standing(&mut self, pg: PgId, since: Epoch) -> Standing {
        let Some(view) = self.view else { return Standing::Unknown };
        let group = self.pgs.get(&pg);
        let primary = match group {
            Some(group) => group.map.as_ref().and_then(|map| map.primary),
            // It is created when its earlier replica here has been removed.
            None => view.group(pg, self.places).and_then(|map| map.primary),
        };
        match view.hash_bits(pg).filter(|_| primary == Some(self.whoami)) {
            None if since < view.epoch => Standing::Moved,
            Some(_) if group.is_some_and(|group| since < group.moved_in) => Standing::Moved,
            Some(hash_bits) if group.is_none_or(|group| since >= group.followed_from) => {
                Standing::Here { hash_bits }
            }
            _ => Standing::Unknown,
        }
    }
}

impl Osd {
    pub(super) fn ceph_opened(&mut self, conn: ConnId, session: SessionId) {
        // What is left on the old connection could be executed long after the client has had it answered.
        if let Some(&old) = self.ceph.sessions.get(&session) {
            self.client_closed(old);
            self.out.push(Effect::Ceph { conn: old, effect: CephEffect::Close("it has connected again") });
        }
        self.ceph.sessions.insert(session, conn);
        self.ceph
            .clients
            .insert(conn, Client { connection: Connection::new(session), wakes_at: None, cost_bytes: 0 });
    }

    /// Keeps the order of a client's requests to an object: if this answer refuses one, those behind it are refused, too.
    pub(super) fn refuse_followers(&mut self, id: OpId, op: &Op, code: ErrorCode, results: &[OpResult]) {
        if op.sender.is_ceph && Refusal::of(code, results).is_some() && !Canary::OvertakeRefusedWrite.is_on()
        {
            for later in self.ops.values_from(id) {
                later.follows_refused |= later.conn == op.conn && later.object == op.object;
            }
            op.conn.into_iter().for_each(|conn| self.queue.refuse_followers(conn, &op.sender, &op.request));
        }
    }

    /// Exchanges requests and answers with the connections until neither side has more.
    pub(super) fn serve_ceph(&mut self) {
        let mut seen = 0;
        while !self.ceph.clients.is_empty() {
            self.divert_effects(seen);
            seen = self.out.len();
            let Some(&conn) = self.ceph.due.first() else { return };
            let mut maps = KnownPlacement {
                whoami: self.superblock.whoami,
                view: self.view.as_ref(),
                pgs: &self.pgs,
                places: &mut self.places,
            };
            let client = self.ceph.clients.get_mut(&conn);
            match client.and_then(|client| client.connection.next_work(self.now.steady, &mut maps)) {
                Some(Work::Request(request, payload)) => self.client_request(conn, request, payload),
                Some(Work::NotifyAck(ack)) => self.notify_ack(conn, ack),
                None => self.end_ceph_turn(conn),
            }
            self.settle();
            self.serve_queue();
        }
    }

    /// Hands the effects from position `from` on to the connections that they are for.
    fn divert_effects(&mut self, from: usize) {
        let (ceph, now) = (&mut self.ceph, self.now.steady);
        let passes_on = Canary::PassOnTryAgain.is_on();
        let diverted = self.out.extract_if(from.., |effect| match effect {
            Effect::Reply { conn, reply, payload } => {
                let Some(connection) = ceph.input(*conn) else { return false };
                if passes_on && reply.results.is_empty() {
                    reply.results = vec![no_output(reply.code)].into();
                }
                connection.answered(now, reply, payload);
                true
            }
            Effect::WatchEvent { conn, event } => ceph.input(*conn).map(|to| to.watch_event(event)).is_some(),
            // The connection tries again by itself.
            Effect::Backoff { conn, .. } => ceph.clients.contains_key(conn),
            _ => false,
        });
        diverted.for_each(drop);
    }

    fn end_ceph_turn(&mut self, conn: ConnId) {
        let CephClients { clients, due, wakeups, cost_bytes: total, .. } = &mut self.ceph;
        due.remove(&conn);
        let Some(Client { connection, wakes_at, cost_bytes }) = clients.get_mut(&conn) else { return };
        *total -= std::mem::replace(cost_bytes, connection.cost_bytes());
        *total += *cost_bytes;
        let (ops, bytes) = (self.config.client_ops_max, self.config.client_bytes_max);
        let part = if *total < bytes { CLIENT_PART } else { SCARCE_PART };
        connection.throttle(self.now.steady, ops.div_ceil(CLIENT_PART), bytes.div_ceil(part));
        if let Some(at) = std::mem::replace(wakes_at, connection.next_wakeup()) {
            wakeups.remove(&(at, conn));
        }
        wakeups.extend(wakes_at.map(|at| (at, conn)));
        let is_closed = connection.drain_effects().any(|effect| {
            let closes = matches!(effect, CephEffect::Close(_));
            self.out.push(Effect::Ceph { conn, effect });
            closes
        });
        if is_closed {
            self.client_closed(conn);
        }
    }
}
