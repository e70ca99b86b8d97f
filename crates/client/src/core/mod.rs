//! The logic of the client as a pure state machine, without clock, sockets or runtime. Events and the current
//! time go in, effects come out.
//!
//! A request is sent to the acting primary of its object's placement group. It is sent again, with the same
//! request id, until it has a reply: when the group's interval has changed, when the connection was lost,
//! when the OSD has a newer map than the client (STALE) or is too busy (BUSY). OSDs execute each request only
//! once. Requests are sent, and sent again, in the order of submission.
//!
//! | what | file |
//! |---|---|
//! | the map, and the OSD that serves an object | `target` |
//! | requests, from call to reply | `ops` |
//! | reads from the replica on the same machine | `local` |
//! | operations held back for an OSD | `backoff` |
//! | connections to OSDs | `sessions` |
//! | watches and notifications | `watches` |
//! | checks of requests and replies | `check` |
//! | limits and timeouts | `limits` |

mod backoff;
mod check;
mod effect;
pub mod limits;
mod local;
mod ops;
mod sessions;
mod target;
#[cfg(test)]
mod tests;
mod watches;

pub use check::{check, cost_bytes};
pub use effect::{ConnId, Effect, Event, NoticeId, Submit};
pub use target::MapError;

use crate::io::OpError;
use backoff::Backoffs;
use cairn_core::RingMap;
use cairn_core::Steady;
use cairn_types::{
    EntityName, Epoch, HostName, KeyHash, OsdId, OsdMap, OsdMapIncremental, PoolId, SessionId, SortedMap,
};
use ops::{Owner, Pending, State};
use sessions::Session;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use target::Maps;
use watches::Watching;

/// Reason for delaying all requests to an object. They wait in order until it has passed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stall {
    /// The OSD was too busy: wait until this time.
    Until(Steady),
    /// The OSD has a newer map: wait until the client has it.
    Map(Epoch),
}

/// Objects by pool and hash. Objects with the same hash are delayed together, which does no harm.
type StallKey = (PoolId, u32);

/// Reason for which the client rejects all further requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ended {
    Blocklisted,
    Revoked,
    Stopped,
}

/// State machine of a client. Ceph has the same name for it. `C` is the token by which the driver finds the caller of an operation.
pub struct Objecter<C> {
    client: u64,
    host: Option<HostName>,
    own_addresses: Vec<IpAddr>,
    /// The OSDs in the client's room, if the cluster has two.
    near_osds: BTreeSet<OsdId>,
    /// Name and key in the client's certificate.
    certificate: Option<(EntityName, KeyHash)>,
    now: cairn_core::Now,
    maps: Option<Maps>,
    /// Unanswered requests by tid, which is the order of submission.
    ops: RingMap<u64, Box<Pending<C>>>,
    /// Numbers of those that were last sent to a replica, and of those that the primary has to order.
    local_reads: usize,
    ordered: usize,
    last_tid: u64,
    sessions: SortedMap<OsdId, Session>,
    /// Connections on which nothing has come yet. A reply on any other need not search for its session.
    silent: BTreeSet<ConnId>,
    last_conn: u64,
    /// Time of the next search for idle sessions.
    idle_check_due: Option<Steady>,
    stalls: BTreeMap<StallKey, Stall>,
    backoffs: Backoffs,
    /// Requests that were rejected and then got a new tid: from the new tid to the key in `ops`.
    renumbered: BTreeMap<u64, u64>,
    /// No request has an earlier deadline. A tick that comes too early costs less than an index of them.
    deadline_due: Option<Steady>,
    /// Watches by cookie.
    watches: BTreeMap<u64, Watching>,
    /// The earliest time of stalls, sessions and watches. To find it takes a look at each OSD, which is too much for each
    /// request.
    timers_due: Option<Steady>,
    ended: Option<Ended>,
    /// Effects of the event that is being handled.
    effects: Vec<Effect<C>>,
}

impl<C> cairn_core::Core for Objecter<C> {
    type Event = Event<C>;
    type Effect = Effect<C>;

    fn tick() -> Event<C> {
        Event::Tick
    }

    fn handle(&mut self, now: cairn_core::Now, event: Event<C>, effects: &mut Vec<Effect<C>>) {
        self.now = now;
        std::mem::swap(&mut self.effects, effects);
        let mut may_set_timer = !matches!(event, Event::Submit(_));
        match event {
            Event::Submit(submit) => self.submit(submit),
            Event::Watch { cookie, object } => self.watch(cookie, object),
            Event::Unwatch { cookie, done } => self.unwatch(cookie, done),
            Event::Acknowledge { notice, reply } => self.acknowledge(notice, reply),
            Event::Maps { full, increments } => self.take_maps(full, increments),
            Event::Connected(conn) => self.connected(conn),
            Event::Closed(conn) => self.closed(conn),
            Event::Reply { conn, reply, data } => may_set_timer = self.reply(conn, reply, data),
            Event::WatchEvent { conn, event } => self.watch_event(conn, event),
            Event::Backoff { conn, backoff } => self.backoff(conn, backoff),
            Event::Tick => self.on_tick(),
            Event::Revoked => self.end(Ended::Revoked),
            Event::Stop => self.end(Ended::Stopped),
        }
        if may_set_timer {
            self.timers_due = self.earliest_timer();
        }
        debug_assert!(self.earliest_timer().is_none_or(|at| self.timers_due.is_some_and(|due| due <= at)));
        std::mem::swap(&mut self.effects, effects);
    }

    fn next_wakeup(&self) -> Option<Steady> {
        earlier(self.timers_due, self.deadline_due)
    }
}

#[inline]
fn earlier(one: Option<Steady>, other: Option<Steady>) -> Option<Steady> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}

impl<C> Objecter<C> {
    fn earliest_timer(&self) -> Option<Steady> {
        let stalls = self.stalls.values().filter_map(|stall| match *stall {
            Stall::Until(until) => Some(until),
            Stall::Map(_) => None,
        });
        let sessions = self.sessions.values().filter_map(Session::wakeup);
        let watches = self.watches.values().filter_map(Watching::wakeup);
        stalls.chain(sessions).chain(watches).chain(self.idle_check_due).min()
    }

    /// Creates a client without a map. `client` is its session number, `host` the host name that OSDs see.
    pub fn new(client: u64, host: Option<HostName>) -> Self {
        Objecter {
            client,
            host,
            own_addresses: Vec::new(),
            near_osds: BTreeSet::new(),
            certificate: None,
            now: cairn_core::Now::default(),
            maps: None,
            ops: RingMap::default(),
            local_reads: 0,
            ordered: 0,
            last_tid: 0,
            sessions: SortedMap::default(),
            silent: BTreeSet::new(),
            last_conn: 0,
            idle_check_due: None,
            stalls: BTreeMap::new(),
            backoffs: Backoffs::default(),
            renumbered: BTreeMap::new(),
            deadline_due: None,
            watches: BTreeMap::new(),
            timers_due: None,
            ended: None,
            effects: Vec::new(),
        }
    }

    /// Sets the name and the key in the client's certificate, so that it notices when a map revokes them.
    #[must_use]
    pub fn with_certificate(self, name: EntityName, key: KeyHash) -> Self {
        Objecter { certificate: Some((name, key)), ..self }
    }

    /// Newest map received; `None` before the first one.
    pub fn map(&self) -> Option<&Arc<OsdMap>> {
        self.maps.as_ref().map(Maps::map)
    }

    /// Number of unanswered requests, including those of watches.
    pub fn ops_in_flight(&self) -> usize {
        self.ops.len()
    }

    /// Describes the unanswered requests and their state, for diagnosis.
    pub fn unanswered(&self) -> impl Iterator<Item = String> {
        self.ops.values().map(|op| match self.stalls.get(&op.stall_key()) {
            Some(stall) => format!("{}, stalled {stall:?}", op.describe()),
            None => op.describe(),
        })
    }

    fn on_tick(&mut self) {
        self.give_up_late();
        self.release(|stall, now, _| matches!(stall, Stall::Until(until) if until <= now));
        self.retry_sessions();
        self.ping_watches();
        self.close_idle_sessions();
    }

    fn take_maps(&mut self, full: Option<Box<OsdMap>>, increments: Vec<OsdMapIncremental>) {
        if self.ended.is_some() {
            return;
        }
        let before = self.maps.as_ref().map_or(Epoch(0), Maps::epoch);
        if let Err(error) = self.advance(full, increments) {
            self.effects.push(Effect::BadMap(error));
        }
        let Some(maps) = &self.maps else { return };
        let (map, epoch) = (maps.map().clone(), maps.epoch());
        if epoch <= before {
            return;
        }
        self.find_room(&map);
        self.effects.push(Effect::NewMap(map.clone()));
        if map.is_blocklisted(SessionId(self.client), self.host.as_ref()) {
            return self.end(Ended::Blocklisted);
        }
        if self.certificate.as_ref().is_some_and(|(name, key)| map.is_revoked(name, key)) {
            return self.end(Ended::Revoked);
        }
        self.drop_sessions(&map);
        // OSDs forget waiting requests when an interval ends. If epochs were skipped, an interval may have
        // ended and an identical one begun in between.
        let skipped = epoch.0 - before.0 > 1;
        self.stalls.retain(|_, stall| matches!(stall, Stall::Map(wanted) if *wanted > epoch));
        self.end_backoffs_of_before(skipped);
        let tids: Vec<u64> = self.ops.iter().map(|(tid, _)| *tid).collect();
        for tid in tids {
            self.retarget(tid, skipped);
        }
        self.retarget_watches(skipped);
    }

    fn advance(
        &mut self,
        full: Option<Box<OsdMap>>,
        increments: Vec<OsdMapIncremental>,
    ) -> Result<(), MapError> {
        if let Some(map) = full
            && self.maps.as_ref().is_none_or(|maps| maps.epoch() < map.epoch)
        {
            self.maps = Some(Maps::new(*map)?);
        }
        for change in increments {
            let maps = self.maps.as_mut().ok_or(MapError::NoMap)?;
            if change.epoch > maps.epoch() {
                maps.apply(&change)?;
            }
        }
        Ok(())
    }

    fn end(&mut self, why: Ended) {
        if self.ended == Some(Ended::Stopped) {
            return;
        }
        self.ended = Some(why);
        self.stalls.clear();
        self.idle_check_due = None;
        (self.deadline_due, self.local_reads, self.ordered) = (None, 0, 0);
        let error = self.end_error(why);
        for op in std::mem::take(&mut self.ops).into_values() {
            if let Owner::Caller(done) | Owner::Unwatch(done) = op.owner {
                self.effects.push(Effect::Done(done, Err(error.clone())));
            }
        }
        for (cookie, watch) in std::mem::take(&mut self.watches) {
            self.effects.push(watch.end(cookie, error.clone()));
        }
        for session in self.sessions.remove_if(|_, _| true) {
            self.effects.push(Effect::Disconnect(session.conn));
        }
    }

    fn end_error(&self, why: Ended) -> OpError {
        match why {
            Ended::Blocklisted => OpError::Blocklisted { session: SessionId(self.client) },
            Ended::Revoked => OpError::Revoked,
            Ended::Stopped => OpError::Closed,
        }
    }

    /// Returns the error for all requests after the end of the client.
    pub fn refusal(&self) -> Option<OpError> {
        self.ended.map(|why| self.end_error(why))
    }

    /// Ends the delays for which `over` is true, and sends the waiting requests in the order of submission.
    fn release(&mut self, over: impl Fn(Stall, Steady, Epoch) -> bool) {
        if self.stalls.is_empty() {
            return;
        }
        let (now, epoch) = (self.now.steady, self.maps.as_ref().map_or(Epoch(0), Maps::epoch));
        let before = self.stalls.len();
        self.stalls.retain(|_, stall| !over(*stall, now, epoch));
        if self.stalls.len() == before {
            return;
        }
        let stalled = |op: &Pending<C>| op.state == State::Stalled;
        let tids: Vec<u64> = self.ops.iter().filter(|(_, op)| stalled(op)).map(|(&tid, _)| tid).collect();
        for tid in tids {
            self.send(tid);
        }
    }
}
