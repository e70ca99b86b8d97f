//! Model of librados and its sockets.
//!
//! It has no time-out. It resends over a new connection, after a split, to a new primary, and when the cluster is no
//! longer full. It asks the monitors for maps only while it cannot send.

use super::wire::{BALANCE_READS, FULL_TRY, Notice, Op, Reply, Request, WRITE};
use crate::core::world::{MS, POOL, World};
use cairn_ceph::Message;
use cairn_ceph::osd::Effect;
use cairn_crush::placement::{Osds, Overrides, PgMapping, Placement, Pool};
use cairn_crush::{Placer, Scratch, binary};
use cairn_osd::core::{ConnId, Event};
use cairn_types::{Epoch, OsdFlag, OsdId, OsdMap, PgId};
use std::collections::{BTreeMap, VecDeque};

#[derive(Clone, Copy, PartialEq, Eq)]
struct Target {
    pg: PgId,
    hash_bits: u8,
    /// `None` while the request cannot be sent.
    osd: Option<OsdId>,
}

struct Call {
    request: Request,
    target: Target,
    attempts: u32,
    is_due: bool,
}

enum Incoming {
    Message(Message),
    Maps(Epoch),
    End,
}

struct Socket {
    conn: ConnId,
    osd: OsdId,
    life: u64,
    to_osd: VecDeque<Message>,
    to_client: VecDeque<Incoming>,
    is_paused: bool,
    /// The client has closed it. What it had sent may still arrive.
    is_abandoned: bool,
}

pub struct Client {
    pub id: u64,
    map: OsdMap,
    /// Acting set of each group.
    acting: Vec<Vec<OsdId>>,
    calls: BTreeMap<u64, Call>,
    last_tid: u64,
    sockets: Vec<Socket>,
    /// While set, it reads nothing.
    pub is_deaf: bool,
    pub replies: BTreeMap<u64, Reply>,
    pub notices: Vec<Notice>,
    /// Number of times that an OSD stopped reading it, and that one closed its connection.
    pub pauses: usize,
    pub closes: usize,
}

fn acting_sets(map: &OsdMap) -> Vec<Vec<OsdId>> {
    let placer = Placer::new(&binary::decode(map.crush.bytes()).expect("a CRUSH map")).expect("a valid one");
    let placement = Placement { placer: &placer, osds: &Osds::from(map), overrides: &Overrides::from(map) };
    let (pool, mut scratch, mut mapping) =
        (Pool::of_map(POOL, &map.pools[&POOL]), Scratch::new(), PgMapping::default());
    let acting = |seed| {
        placement.map(&pool, seed, &mut scratch, &mut mapping);
        mapping.sets().1.to_vec()
    };
    (0..pool.pg_num).map(acting).collect()
}

impl Client {
    pub fn new(world: &World, id: u64) -> Client {
        let (map, acting) = (world.map().clone(), acting_sets(world.map()));
        let (calls, sockets, replies, notices) = Default::default();
        Client {
            id,
            map,
            acting,
            calls,
            last_tid: 0,
            sockets,
            is_deaf: false,
            replies,
            notices,
            pauses: 0,
            closes: 0,
        }
    }

    pub fn epoch(&self) -> Epoch {
        self.map.epoch
    }

    pub fn in_flight(&self) -> usize {
        self.calls.len()
    }

    pub fn submit(&mut self, request: Request) -> u64 {
        self.last_tid += 1;
        self.calls.insert(
            self.last_tid,
            Call { target: self.target(&request), request, attempts: 0, is_due: true },
        );
        self.last_tid
    }

    pub fn call(&mut self, world: &World, name: &str, flags: u32, ops: Vec<Op>) -> u64 {
        self.submit(Request { object: world.object(name), flags, ops, snaps: world.snaps.clone() })
    }

    pub fn ask(&mut self, world: &mut World, name: &str, flags: u32, op: Op) -> Reply {
        let tid = self.call(world, name, flags, vec![op]);
        self.wait(world, tid)
    }

    pub fn wait(&mut self, world: &mut World, tid: u64) -> Reply {
        for _ in 0..30_000 {
            if let Some(reply) = self.replies.remove(&tid) {
                return reply;
            }
            self.run(world, 1);
        }
        panic!("request {tid} is not answered: {}", world.state());
    }

    pub fn run(&mut self, world: &mut World, ms: u64) {
        for _ in 0..ms {
            self.step(world);
            world.run(MS);
        }
    }

    fn target(&self, request: &Request) -> Target {
        let pg_num = self.map.pools[&POOL].pg_num;
        let pg = PgId { pool: POOL, seed: request.object.hash }.ancestor(pg_num);
        let is_paused = self.map.flags.has(OsdFlag::Full) && request.flags & (WRITE | FULL_TRY) == WRITE;
        let osd = self.acting[pg.seed as usize].get(usize::from(request.flags & BALANCE_READS != 0));
        Target { pg, hash_bits: pg.hash_bits(pg_num), osd: osd.copied().filter(|_| !is_paused) }
    }

    pub fn follow_maps(&mut self, world: &World, to: Epoch) {
        for map in world.maps.iter().take(to.0 as usize).skip(self.map.epoch.0 as usize) {
            (self.map, self.acting) = (map.clone(), acting_sets(map));
            let targets: Vec<_> = self.calls.values().map(|call| self.target(&call.request)).collect();
            for (call, target) in self.calls.values_mut().zip(targets) {
                call.is_due |= std::mem::replace(&mut call.target, target) != target;
            }
            self.sockets.iter_mut().for_each(|socket| socket.is_abandoned |= !map.is_up(socket.osd));
        }
    }

    /// As after a gap in the maps.
    pub fn resend_all(&mut self) {
        self.calls.values_mut().for_each(|call| call.is_due = true);
    }

    pub fn disconnect(&mut self) {
        self.sockets.iter_mut().for_each(|socket| socket.is_abandoned = true);
        self.resend_all();
    }

    pub fn step(&mut self, world: &mut World) {
        self.send(world);
        self.sockets.retain_mut(|socket| socket.transfer(world, &mut self.pauses));
        for at in 0..self.sockets.len() {
            while !self.is_deaf
                && !self.sockets[at].is_abandoned
                && !world.rng.one_in(4)
                && let Some(incoming) = self.sockets[at].to_client.pop_front()
            {
                self.receive(world, at, incoming);
            }
        }
        if self.calls.values().any(|call| call.is_due) && world.rng.one_in(20) {
            self.follow_maps(world, world.map().epoch);
        }
    }

    fn send(&mut self, world: &mut World) {
        for (tid, call) in self.calls.iter_mut().filter(|(_, call)| call.is_due) {
            let Some(osd) = call.target.osd else { continue };
            let is_open = |socket: &Socket| socket.osd == osd && !socket.is_abandoned;
            let life = self.map.osds[&osd].public.expect("it is up").nonce;
            if !self.sockets.iter().any(is_open) && world.is_alive(osd, life) {
                let (conn, (to_osd, to_client)) = (world.open_ceph(self.id, osd), Default::default());
                self.sockets.push(Socket {
                    conn,
                    osd,
                    life,
                    to_osd,
                    to_client,
                    is_paused: false,
                    is_abandoned: false,
                });
            }
            if let Some(socket) = self.sockets.iter_mut().find(|socket| is_open(socket)) {
                socket.to_osd.push_back(call.request.encode(
                    *tid,
                    call.attempts,
                    self.map.epoch,
                    call.target.pg,
                ));
                (call.attempts, call.is_due) = (call.attempts + 1, false);
            }
        }
    }

    fn receive(&mut self, world: &World, socket: usize, incoming: Incoming) {
        let osd = Some(self.sockets[socket].osd);
        match incoming {
            Incoming::Maps(to) => self.follow_maps(world, to),
            Incoming::End => {
                self.closes += 1;
                self.sockets[socket].is_abandoned = true;
                self.calls.values_mut().for_each(|call| call.is_due |= call.target.osd == osd);
            }
            Incoming::Message(message) if message.kind == 44 => {
                self.notices.push(Notice::decode(&message).expect("a notice"));
            }
            Incoming::Message(message) => {
                let reply = Reply::decode(&message).expect("a reply");
                let is_current = |call: &Call| call.target.osd == osd && call.attempts == reply.attempt + 1;
                if self.calls.get(&message.tid).is_some_and(is_current) {
                    self.calls.remove(&message.tid);
                    self.replies.insert(message.tid, reply);
                }
            }
        }
    }
}

impl Socket {
    /// Lets the OSD read and write. Returns whether the socket still exists.
    fn transfer(&mut self, world: &mut World, pauses: &mut usize) -> bool {
        let (conn, osd) = (self.conn, self.osd);
        loop {
            for (epoch, effect) in world.to_ceph.remove(&conn).unwrap_or_default() {
                match effect {
                    Effect::Send(message) => self.to_client.push_back(Incoming::Message(message)),
                    Effect::SendMaps(_) => self.to_client.push_back(Incoming::Maps(epoch)),
                    Effect::Pause => (self.is_paused, *pauses) = (true, *pauses + 1),
                    Effect::Resume => self.is_paused = false,
                    Effect::Close(_) => self.life = 0,
                }
            }
            if !world.is_alive(osd, self.life) {
                self.to_client.push_back(Incoming::End);
                return !self.is_abandoned;
            }
            if self.is_paused || world.rng.one_in(4) || self.is_abandoned && !world.rng.one_in(20) {
                return true;
            }
            match self.to_osd.pop_front() {
                Some(message) => world.drive(osd, Event::CephMessage { conn, message }),
                None if self.is_abandoned => {
                    world.drive(osd, Event::ClientClosed { conn });
                    return false;
                }
                None => return true,
            }
        }
    }
}
