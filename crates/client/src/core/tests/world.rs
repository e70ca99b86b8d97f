//! A simulated cluster: maps that change, OSDs that receive them late, connections that break.
//!
//! OSDs follow the rules of `docs/internals/pg.md` on which clients rely. A request is executed only once, and only by
//! the primary of the current interval. A request from an earlier interval is not executed. Waiting requests
//! are forgotten when the interval ends.

use super::super::target::{Maps, Target};
use super::super::{ConnId, Effect, Event, Objecter, Submit};
use crate::fixture::{CLIENT, POOL, map, object};
use cairn_core::kit::Rng;
use cairn_core::{Core, Now, Steady};
use cairn_types::{EntityAddr, Epoch, OsdId, OsdMap, OsdMapIncremental, PgId, Timestamp};
use cairn_wire::op::{Backoff, OpFlags, OpKind, OpOutput, OpReply, OpRequest, OpResult};
use cairn_wire::{ErrorCode, Payload, RequestId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

const OSDS: usize = 4;

/// Process of one OSD.
struct Osd {
    addr: EntityAddr,
    epoch: Epoch,
    /// Groups that accept no requests now, with the connections that were told.
    backed_off: BTreeMap<PgId, BTreeSet<ConnId>>,
    /// Requests received but not executed yet.
    waiting: VecDeque<(ConnId, OpRequest)>,
}

/// A connection with the messages in transit in both directions, in order.
struct Link {
    osd: usize,
    up: VecDeque<OpRequest>,
    down: VecDeque<Down>,
}

enum Down {
    Reply(OpReply),
    Backoff(Backoff),
}

pub(super) struct World {
    pub(super) rng: Rng,
    now_ms: u64,
    core: Objecter<u64>,
    /// Maps by epoch, from 1.
    maps: Vec<Maps>,
    changes: Vec<OsdMapIncremental>,
    client_epoch: usize,
    osds: Vec<Osd>,
    runs: u64,
    connecting: Vec<(ConnId, EntityAddr)>,
    links: BTreeMap<ConnId, Link>,
    /// Executed requests by object, in order.
    applied: BTreeMap<String, Vec<u64>>,
    remembered: BTreeSet<RequestId>,
    submitted: BTreeMap<String, Vec<u64>>,
    tokens: u64,
    pub(super) done: BTreeMap<u64, u32>,
    /// Whether OSDs may reply BUSY. They do not preserve the order then.
    may_be_busy: bool,
    pub(super) resends: u64,
    pub(super) lost_links: u64,
}

impl World {
    pub(super) fn new(seed: u64, may_be_busy: bool) -> Self {
        let addrs: Vec<_> = (0..OSDS).map(|osd| addr(osd, 1)).collect();
        let first = map(&addrs, 8, 3);
        let osds = addrs.iter().map(|&addr| Osd {
            addr,
            epoch: Epoch(1),
            backed_off: BTreeMap::new(),
            waiting: VecDeque::new(),
        });
        World {
            rng: Rng::new(seed),
            now_ms: 0,
            core: Objecter::new(CLIENT, None),
            maps: vec![Maps::new(first).unwrap()],
            changes: Vec::new(),
            client_epoch: 0,
            osds: osds.collect(),
            runs: 1,
            connecting: Vec::new(),
            links: BTreeMap::new(),
            applied: BTreeMap::new(),
            remembered: BTreeSet::new(),
            submitted: BTreeMap::new(),
            tokens: 0,
            done: BTreeMap::new(),
            may_be_busy,
            resends: 0,
            lost_links: 0,
        }
    }

    /// Lets one random event happen.
    pub(super) fn step(&mut self) {
        self.now_ms += self.rng.below(3);
        match self.rng.below(100) {
            0..25 => self.submit(),
            25..27 => self.change_map(),
            27..32 => self.tell_client_maps(),
            32..40 => self.tell_osd_maps(),
            40..46 => self.connect(),
            46..47 => self.lose_link(),
            47..48 => self.end_backoffs(),
            48..67 => self.deliver_up(),
            67..77 => self.carry_out(),
            77..97 => self.deliver_down(),
            _ => self.tick(),
        }
    }

    /// Ends all failures, and lets every process make progress until all requests are answered.
    pub(super) fn settle(&mut self) {
        self.may_be_busy = false;
        let mut next = self.next_change();
        let osds = self.newest().map().osds.clone();
        for (&osd, &info) in &osds {
            let mut info = info;
            if !info.up {
                info.up = true;
                info.up_from = next.epoch;
                next.osds.insert(osd, info);
            }
        }
        self.publish(next);
        for _ in 0..2_000 {
            if self.core.ops_in_flight() == 0 {
                return;
            }
            self.now_ms += 20;
            for _ in 0..4 {
                self.tell_client_maps();
                self.connect();
            }
            for osd in &mut self.osds {
                osd.epoch = Epoch(self.maps.len() as u32);
            }
            self.end_backoffs();
            for _ in 0..50 {
                self.deliver_up();
                self.carry_out();
                self.deliver_down();
            }
            self.tick();
        }
        panic!("{} operations are never answered", self.core.ops_in_flight());
    }

    pub(super) fn check(&self) {
        for (token, answers) in &self.done {
            assert_eq!(*answers, 1, "operation {token}");
        }
        assert_eq!(self.done.len() as u64, self.tokens, "each operation has a reply");
        for (object, submitted) in &self.submitted {
            let mut applied = self.applied.get(object).cloned().unwrap_or_default();
            if !self.remembered.contains(&BUSY_MARK) {
                assert_eq!(&applied, submitted, "{object}: in order, each once");
            }
            applied.sort_unstable();
            assert_eq!(&applied, submitted, "{object}: each once");
        }
    }

    fn event(&mut self, event: Event<u64>) {
        let now = Now { steady: Steady(self.now_ms * 1_000), wall: Timestamp(self.now_ms) };
        let mut effects = Vec::new();
        self.core.handle(now, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Connect { conn, addr, .. } => self.connecting.push((conn, addr)),
                Effect::Disconnect(conn) => {
                    self.links.remove(&conn);
                    self.connecting.retain(|(other, _)| *other != conn);
                }
                Effect::Send(conn, frame) => {
                    let link = self.links.get_mut(&conn).expect("sent over a connection that stands");
                    link.up.push_back(frame.message().unwrap());
                }
                Effect::Done(token, result) => {
                    result.unwrap_or_else(|error| panic!("operation {token}: {error}"));
                    *self.done.entry(token).or_default() += 1;
                }
                Effect::NeedMap(epoch) => assert!(epoch.0 as usize <= self.maps.len()),
                Effect::NewMap(_) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    fn submit(&mut self) {
        if self.core.ops_in_flight() >= 64 {
            return;
        }
        self.tokens += 1;
        let name = format!("object{}", self.rng.below(12));
        self.submitted.entry(name.clone()).or_default().push(self.tokens);
        let submit = Submit {
            object: object(&name),
            snaps: None,
            ops: vec![OpKind::AssertVersion { version: self.tokens }.into()],
            data: Payload::default(),
            flags: OpFlags::default(),
            timeout: None,
            done: self.tokens,
        };
        self.event(Event::Submit(submit));
    }

    fn tick(&mut self) {
        if self.core.next_wakeup().is_some_and(|at| at <= Steady(self.now_ms * 1_000)) {
            self.event(Event::Tick);
        }
    }

    fn newest(&mut self) -> &mut Maps {
        self.maps.last_mut().unwrap()
    }

    fn next_change(&self) -> OsdMapIncremental {
        let map: &OsdMap = self.maps.last().unwrap().map();
        OsdMapIncremental::empty(map.epoch.next(), map.fsid, Timestamp(self.now_ms))
    }

    fn publish(&mut self, next: OsdMapIncremental) {
        let map = self.newest().map().apply(&next).unwrap();
        self.maps.push(Maps::new(map).unwrap());
        self.changes.push(next);
    }

    fn change_map(&mut self) {
        let mut next = self.next_change();
        let osd = self.rng.below(OSDS as u64) as usize;
        let id = OsdId(osd as i32);
        let mut info = self.newest().map().osds[&id];
        match self.rng.below(4) {
            0 if info.up && self.newest().map().up_count() > 1 => {
                info.up = false;
                next.osds.insert(id, info);
            }
            // The OSD comes back, either as the same incarnation or as a new one.
            0 | 1 if !info.up => {
                if self.rng.permille(500) {
                    self.runs += 1;
                    self.osds[osd].addr = addr(osd, self.runs);
                    self.forget(osd, |_| true);
                    self.break_links(osd);
                }
                info.up = true;
                info.up_from = next.epoch;
                info.public = Some(self.osds[osd].addr);
                info.cluster = info.public;
                next.osds.insert(id, info);
            }
            2 => {
                let pg = PgId { pool: POOL, seed: self.rng.below(8) as u32 };
                let temp = self.newest().map().pg_temp.contains_key(&pg);
                next.pg_temp.insert(pg, (!temp).then(|| vec![id]));
            }
            _ => {}
        }
        self.publish(next);
    }

    fn tell_client_maps(&mut self) {
        let newest = self.maps.len();
        if self.client_epoch == newest {
            return;
        }
        if self.client_epoch == 0 || self.rng.permille(100) {
            self.client_epoch = newest;
            let full = Some(Box::new(OsdMap::clone(self.newest().map())));
            return self.event(Event::Maps { full, increments: Vec::new() });
        }
        let missing = (newest - self.client_epoch) as u64;
        let count = 1 + self.rng.below(missing) as usize;
        let increments = self.changes[self.client_epoch - 1..][..count].to_vec();
        self.client_epoch += count;
        self.event(Event::Maps { full: None, increments });
    }

    fn tell_osd_maps(&mut self) {
        let osd = self.rng.below(OSDS as u64) as usize;
        let epoch = self.osds[osd].epoch;
        if (epoch.0 as usize) < self.maps.len() {
            self.osds[osd].epoch = epoch.next();
            let mut ended = BTreeSet::new();
            for seed in 0..8 {
                if self.target(epoch, seed) != self.target(epoch.next(), seed) {
                    ended.insert(seed);
                }
            }
            self.forget(osd, |request| ended.contains(&request.pg.seed) && request.epoch <= epoch);
        }
    }

    fn forget(&mut self, osd: usize, gone: impl Fn(&OpRequest) -> bool) {
        self.osds[osd].waiting.retain(|(_, request)| !gone(request));
    }

    fn target(&mut self, epoch: Epoch, seed: u32) -> Arc<Target> {
        self.maps[epoch.0 as usize - 1].target(POOL, seed).unwrap()
    }

    fn interval_start(&mut self, epoch: Epoch, seed: u32) -> Epoch {
        let mut first = epoch;
        while first.0 > 1 && self.target(Epoch(first.0 - 1), seed) == self.target(first, seed) {
            first = Epoch(first.0 - 1);
        }
        first
    }

    fn connect(&mut self) {
        let Some((conn, addr)) = self.connecting.pop() else { return };
        let osd = self.osds.iter().position(|osd| osd.addr == addr);
        match osd.filter(|_| !self.rng.permille(200)) {
            Some(osd) => {
                let link = Link { osd, up: VecDeque::new(), down: VecDeque::new() };
                self.links.insert(conn, link);
                self.event(Event::Connected(conn));
            }
            None => self.event(Event::Closed(conn)),
        }
    }

    fn some_link(&mut self) -> Option<ConnId> {
        let count = self.links.len() as u64;
        if count == 0 {
            return None;
        }
        let n = self.rng.below(count) as usize;
        self.links.keys().nth(n).copied()
    }

    fn lose_link(&mut self) {
        let Some(conn) = self.some_link() else { return };
        self.links.remove(&conn);
        self.lost_links += 1;
        self.event(Event::Closed(conn));
    }

    fn break_links(&mut self, osd: usize) {
        let broken: Vec<_> =
            self.links.iter().filter(|(_, link)| link.osd == osd).map(|(&conn, _)| conn).collect();
        for conn in broken {
            self.links.remove(&conn);
            self.event(Event::Closed(conn));
        }
    }

    fn deliver_up(&mut self) {
        let Some(conn) = self.some_link() else { return };
        let link = self.links.get_mut(&conn).unwrap();
        let osd = link.osd;
        if let Some(request) = link.up.pop_front() {
            self.osds[osd].waiting.push_back((conn, request));
        }
    }

    /// Lets an OSD handle its first waiting request.
    fn carry_out(&mut self) {
        let osd = self.rng.below(OSDS as u64) as usize;
        let Some((conn, request)) = self.osds[osd].waiting.pop_front() else { return };
        let (epoch, seed) = (self.osds[osd].epoch, request.pg.seed);
        let newest = Epoch(self.maps.len() as u32);
        let interval = self.interval_start(epoch, seed);
        let leads = |target: &Target| target.primary.is_some_and(|(id, _)| id.0 as usize == osd);
        if request.epoch > epoch {
            // The OSD waits for the map.
            return self.osds[osd].waiting.push_front((conn, request));
        }
        let target = self.target(epoch, seed);
        if request.epoch < interval || !leads(&target) {
            return self.answer(conn, &request, epoch, ErrorCode::STALE);
        }
        if target != self.target(newest, seed) {
            // The other copies have a newer map. Nothing is acknowledged until this OSD has it too.
            return self.osds[osd].waiting.push_front((conn, request));
        }
        if self.may_be_busy && self.rng.permille(200) {
            self.remembered.insert(BUSY_MARK);
            return self.answer(conn, &request, epoch, ErrorCode::BUSY);
        }
        let begins = self.may_be_busy && self.rng.permille(30);
        if begins || self.osds[osd].backed_off.contains_key(&request.pg) {
            self.remembered.insert(BUSY_MARK);
            self.osds[osd].backed_off.entry(request.pg).or_default().insert(conn);
            self.tell(conn, Down::Backoff(Backoff { pg: request.pg, object: None, is_over: false }));
            return self.answer(conn, &request, epoch, ErrorCode::AGAIN);
        }
        if self.remembered.insert(request.request) {
            let OpKind::AssertVersion { version: token } = request.ops[0].kind else { panic!() };
            self.applied.entry(request.object.name.clone()).or_default().push(token);
        } else {
            self.resends += 1;
        }
        self.answer(conn, &request, epoch, ErrorCode::OK);
        if self.rng.permille(100) {
            self.answer(conn, &request, epoch, ErrorCode::OK);
        }
    }

    fn answer(&mut self, conn: ConnId, request: &OpRequest, epoch: Epoch, code: ErrorCode) {
        let looked_at = code == ErrorCode::OK;
        let results = looked_at.then_some(OpResult { code, output: OpOutput::None });
        let results = results.into_iter().collect();
        let reply = OpReply { request: request.request, epoch, code, user_version: 1, results };
        self.tell(conn, Down::Reply(reply));
    }

    fn tell(&mut self, conn: ConnId, what: Down) {
        if let Some(link) = self.links.get_mut(&conn) {
            link.down.push_back(what);
        }
    }

    fn end_backoffs(&mut self) {
        for osd in 0..OSDS {
            for (pg, conns) in std::mem::take(&mut self.osds[osd].backed_off) {
                for conn in conns {
                    self.tell(conn, Down::Backoff(Backoff { pg, object: None, is_over: true }));
                }
            }
        }
    }

    fn deliver_down(&mut self) {
        let Some(conn) = self.some_link() else { return };
        match self.links.get_mut(&conn).and_then(|link| link.down.pop_front()) {
            Some(Down::Reply(reply)) => self.event(Event::Reply { conn, reply, data: Payload::default() }),
            Some(Down::Backoff(backoff)) => self.event(Event::Backoff { conn, backoff }),
            None => {}
        }
    }
}

/// Entry in `remembered` that records that an OSD was too busy at least once.
const BUSY_MARK: RequestId = RequestId { client: 0, incarnation: 0, tid: 0 };

fn addr(osd: usize, run: u64) -> EntityAddr {
    EntityAddr { socket: ([10, 0, 0, osd as u8 + 1], 6800).into(), nonce: run }
}
