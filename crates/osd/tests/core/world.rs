//! Several OSDs with their stores, one monitor, the network and clients, in one thread with virtual time.

use crate::core::hostile::{Heard, Liar, garble_message, garble_request};
use crate::crush::crush;
use crate::store::{Store, Write, write_of};
use bytes::Bytes;
use cairn_ceph::osd::Effect as CephEffect;
use cairn_core::kit::Rng;
use cairn_core::kit::timeline::Timeline;
use cairn_core::{Core, Now, Steady};
use cairn_crush::placement::object_hash;
use cairn_mon_api::{DaemonNews, Evidence, MapBatch, OsdCommand, PgCommand, Reply as MonReply, Request};
use cairn_osd::core::*;
use cairn_osd::message::{from_frame, to_frame};
use cairn_osd::object::Sender;
use cairn_types::*;
use cairn_wire::op::*;
use cairn_wire::{ErrorCode, Frame, Lane, Payload, RequestId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

pub const MS: u64 = 1_000;
pub const SECOND: u64 = 1_000 * MS;
pub const POOL: PoolId = PoolId(1);

#[derive(Debug)]
enum Ev {
    Osd {
        osd: OsdId,
        life: u64,
        event: Box<Event>,
    },
    /// The oldest write of a store becomes durable.
    Harden {
        osd: OsdId,
        life: u64,
    },
    Wake {
        osd: OsdId,
        life: u64,
    },
    Query {
        osd: OsdId,
        life: u64,
        pgid: PgId,
        token: QueryToken,
        query: Query,
    },
    Connect {
        from: OsdId,
        life: u64,
        attempt: Attempt,
        peer: OsdId,
        addr: EntityAddr,
    },
    /// Message over a connection between OSDs; `to` is the receiver.
    Peer {
        conn: ConnId,
        to: OsdId,
        message: Box<PeerMessage>,
    },
    Maps(OsdId),
    Monitors {
        osd: OsdId,
        life: u64,
        tag: MonitorTag,
        request: Box<Request>,
    },
    News(DaemonNews),
    ToClient {
        conn: ConnId,
        what: Box<Answered>,
    },
    Retry {
        tid: u64,
        attempt: u32,
    },
}

#[derive(Debug)]
enum Answered {
    Reply(OpReply, Payload),
    Watch(WatchEvent),
    Backoff(Backoff),
}

pub struct Node {
    pub osd: Option<Osd>,
    pub store: Store,
    pub life: u64,
    pub stopped: Option<StopReason>,
    pub isolated: bool,
    pub sent_epoch: Epoch,
    last_harden: u64,
    wake_at: Option<u64>,
    pub reports: Vec<OsdReport>,
}

#[derive(Clone, Copy)]
struct Conn {
    ends: [(OsdId, u64); 2],
}

/// Client's connection to one incarnation of an OSD.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ClientConn {
    client: u64,
    osd: OsdId,
    life: u64,
}

pub struct Call {
    pub client: u64,
    pub object: ObjectId,
    pub pg: PgId,
    ops: Vec<OpKind>,
    payload: Payload,
    attempt: u32,
    first_sent: Option<u64>,
    pub attempts_max: u32,
    pub answer: Option<(OpReply, Payload)>,
    pub answered_at: u64,
}

pub struct World {
    pub rng: Rng,
    pub now: u64,
    seq: u64,
    line: Timeline<Ev>,
    /// All epochs of the map.
    pub maps: Vec<OsdMap>,
    pub nodes: BTreeMap<OsdId, Node>,
    conns: BTreeMap<ConnId, Conn>,
    /// Connections between public addresses.
    public_conns: BTreeSet<ConnId>,
    next_conn: u64,
    last_delivery: BTreeMap<(ConnId, OsdId, u8), u64>,
    client_conns: BTreeMap<ConnId, ClientConn>,
    pub calls: BTreeMap<u64, Call>,
    /// Clients that send requests in the name of another session.
    pub claims: BTreeMap<u64, u64>,
    /// Flags that clients add to their requests, and the keys of those that have their own.
    pub flags: BTreeMap<u64, OpFlags>,
    pub keys: BTreeMap<u64, KeyHash>,
    /// Whether clients resend what is not answered for a while.
    pub resends: bool,
    /// Whether one message in 30 between OSDs takes up to 20 ms.
    pub links_stall: bool,
    pub heard: Vec<(u64, ConnId, WatchEvent)>,
    pub backoffs: Vec<Backoff>,
    /// Effects for Ceph clients, each with the epoch of its OSD.
    pub to_ceph: BTreeMap<ConnId, Vec<(Epoch, CephEffect)>>,
    pub config: Config,
    /// Snapshots that clients name with their requests.
    pub snaps: SnapContext,
    /// Log entries that fit into the index of each store.
    pub log_entries_max: u64,
    /// Bytes in use, out of 1 GiB, for stores that are not empty.
    pub used_bytes: BTreeMap<OsdId, u64>,
    /// Whether clients have used their share of each index.
    pub is_index_full: bool,
    /// Stores whose index may be full for all they know, and the time of the checkpoint that ends this.
    pub vague_until: BTreeMap<OsdId, u64>,
    /// Queries that stores have answered.
    pub queries: Vec<Query>,
    pub digest: u64,
    /// Whether the digest covers all events.
    pub is_recorded: bool,
    pub oldest: Epoch,
    /// Write rate of each disk, bytes per millisecond. Without it the size of a write does not matter.
    pub disk_bytes_per_ms: Option<u64>,
    /// Messages between OSDs on this lane take a second longer.
    pub slow_lane: Option<Lane>,
    /// Delay on the slow lane, microseconds.
    pub lane_delay: u64,
    /// Lanes of connections that deliver nothing, and report no error.
    stalled: BTreeSet<(ConnId, u8)>,
    /// An OSD that gets no map after this epoch.
    pub lagging: Option<(OsdId, Epoch)>,
    /// What a store answers for clients takes up to 3 s to arrive, so recovery overtakes it.
    pub has_late_answers: bool,
    /// OSD that gets the first attempt of each call, as a read from a replica.
    pub local: Option<OsdId>,
    /// Epoch that clients name, if it is not the newest.
    pub client_epoch: Option<Epoch>,
    /// The public addresses of the OSDs are on another network than their cluster addresses.
    pub has_public_network: bool,
    is_public_network_cut: bool,
    /// The OSD whose cluster network is broken.
    cluster_fault: Option<(OsdId, Cable)>,
    /// Connections that the cluster network has lost.
    pub lost_conns: usize,
    /// Random numbers for changing some of the messages and requests in flight.
    pub hostile: Option<Rng>,
    /// Number of messages and requests that were changed.
    pub garbled: u64,
    /// Sends changed messages to copies of OSDs.
    pub liar: Option<Box<Liar>>,
    trace: bool,
}

/// What a broken cluster network does to new connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cable {
    /// Attempts time out.
    Cut,
    /// A firewall refuses them.
    Refuses,
    /// They succeed, and the connections hang at the first message of a group, as with a wrong MTU.
    DropsData,
}

/// Host of all public addresses when `has_public_network` is set.
const PUBLIC_HOST: [u8; 4] = [192, 168, 0, 1];

pub fn addr(port: u16, nonce: u64) -> EntityAddr {
    EntityAddr { socket: ([10, 0, 0, 1], port).into(), nonce }
}

/// Key of every client.
const KEY: KeyHash = KeyHash([1; 32]);
/// Clients that may use all pools.
const OPERATORS: u64 = 64;

/// A client as an OSD sees it. Each OSD sees a different address.
fn sender(client: u64, osd: OsdId) -> Sender {
    let addr = EntityAddr { socket: ([10, osd.0 as u8, 1, client as u8], 0).into(), nonce: client };
    let entity = EntityName::new(EntityKind::Client, &format!("c{client}")).expect("a name");
    Sender { client, addr, entity, key: KEY, is_ceph: false, host: format!("h{client}").parse().ok() }
}

fn uuid(osd: OsdId) -> OsdUuid {
    OsdUuid([osd.0 as u8 + 1; 16])
}

impl World {
    /// Creates `osds` OSDs and a pool with three copies. No OSD is started.
    pub fn new(seed: u64, osds: i32) -> World {
        let fsid = Fsid([9; 16]);
        let mut map = OsdMap::new(fsid, Timestamp(1), crush(osds));
        for client in 0..OPERATORS {
            let key = AuthKey { hash: KEY, expires: Timestamp(u64::MAX) };
            map.auth.insert(sender(client, OsdId(0)).entity, AuthEntity::new(key, Rights::Operator));
        }
        let pool = Pool::new("vms", 3, 8);
        map.pool_max = POOL;
        map.levels.cluster = Level::NEWEST;
        map.pools.insert(POOL, pool);
        let mut nodes = BTreeMap::new();
        for osd in (0..osds).map(OsdId) {
            map.osds.insert(osd, OsdInfo::new(uuid(osd)));
            let superblock = Superblock::new(fsid, uuid(osd), osd);
            let node = Node {
                osd: None,
                store: Store::new(superblock, seed.is_multiple_of(2)),
                life: 0,
                stopped: None,
                isolated: false,
                sent_epoch: Epoch(0),
                last_harden: 0,
                wake_at: None,
                reports: Vec::new(),
            };
            nodes.insert(osd, node);
        }
        World {
            rng: Rng::new(seed),
            now: 0,
            seq: 0,
            line: Timeline::default(),
            maps: vec![map],
            nodes,
            conns: BTreeMap::new(),
            public_conns: BTreeSet::new(),
            next_conn: 0,
            last_delivery: BTreeMap::new(),
            client_conns: BTreeMap::new(),
            calls: BTreeMap::new(),
            claims: BTreeMap::new(),
            flags: BTreeMap::new(),
            keys: BTreeMap::new(),
            resends: true,
            links_stall: true,
            heard: Vec::new(),
            backoffs: Vec::new(),
            to_ceph: BTreeMap::new(),
            config: Config { full_map_interval: 4, ..Config::default() },
            snaps: SnapContext::default(),
            log_entries_max: 1 << 20,
            used_bytes: BTreeMap::new(),
            is_index_full: false,
            vague_until: BTreeMap::new(),
            queries: Vec::new(),
            digest: 0xcbf2_9ce4_8422_2325,
            is_recorded: true,
            oldest: Epoch(1),
            disk_bytes_per_ms: None,
            slow_lane: None,
            lane_delay: SECOND,
            stalled: BTreeSet::new(),
            lagging: None,
            has_late_answers: false,
            local: None,
            client_epoch: None,
            has_public_network: false,
            is_public_network_cut: false,
            cluster_fault: None,
            lost_conns: 0,
            hostile: None,
            garbled: 0,
            liar: None,
            trace: cairn_core::kit::seeds::is_traced(),
        }
    }

    /// Creates the OSDs, starts them, and waits until every group is clean.
    pub fn started(seed: u64, osds: i32) -> World {
        let mut world = World::new(seed, osds);
        world.start_all();
        world
    }

    /// Starts all OSDs and waits until every group is clean.
    pub fn start_all(&mut self) {
        for osd in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.start(osd);
        }
        assert!(self.run_until_clean(30), "{}", self.state());
    }

    pub fn map(&self) -> &OsdMap {
        self.maps.last().expect("a map")
    }

    // Time.

    fn at(&mut self, at: u64, ev: Ev) {
        self.seq += 1;
        self.line.at(Steady(at.max(self.now)), ev);
    }

    fn after(&mut self, from: u64, to: u64, ev: Ev) {
        let at = self.now + self.rng.between(from, to);
        self.at(at, ev);
    }

    pub fn run(&mut self, us: u64) {
        let until = self.now + us;
        while let Some(ev) = self.line.next_until(Steady(until)) {
            self.now = self.line.now().0;
            // Recording takes longer than everything else. Runs with a liar can be repeated by their seed
            // instead.
            if self.is_recorded && self.liar.is_none() || self.trace {
                self.note(&format!("{ev:?}"));
            }
            self.dispatch(ev);
        }
        self.now = until;
    }

    /// Runs until `done` returns true, for at most `seconds`. Returns whether it did.
    pub fn run_until(&mut self, seconds: u64, mut done: impl FnMut(&World) -> bool) -> bool {
        let until = self.now + seconds * SECOND;
        while self.now < until {
            if done(self) {
                return true;
            }
            self.run(20 * MS);
        }
        done(self)
    }

    pub fn run_until_clean(&mut self, seconds: u64) -> bool {
        self.run_until(seconds, World::is_clean)
    }

    fn note(&mut self, text: &str) {
        for byte in text.bytes().chain(self.now.to_le_bytes()) {
            self.digest = (self.digest ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        }
        if self.trace {
            println!("{:>12.3} {text}", self.now as f64 / 1000.0);
        }
    }

    // OSDs.

    pub fn usage(&self, osd: OsdId) -> Usage {
        let used_bytes = self.used_bytes.get(&osd).copied().unwrap_or_default();
        let used = Space { used_bytes, used_at_most_bytes: used_bytes, ..Space::default() };
        let is_vague = self.vague_until.get(&osd).is_some_and(|until| self.now < *until);
        let used_at_most_bytes = if is_vague { 1 << 36 } else { 0 };
        let half = if self.is_index_full { 1 << 35 } else { 0 };
        Usage {
            data: Space { total_bytes: 1 << 30, ..used },
            index: Space { total_bytes: 1 << 36, used_bytes: half, used_at_most_bytes, reserve_bytes: half },
            log_entries_max: self.log_entries_max,
            step_bytes: 1 << 30,
            ..Usage::default()
        }
    }

    /// Sets the usage of a store and reports it to the OSD.
    pub fn fill(&mut self, osd: OsdId, used_bytes: u64) {
        self.used_bytes.insert(osd, used_bytes);
        let usage = self.usage(osd);
        self.drive(osd, Event::Usage(usage));
    }

    pub fn start(&mut self, osd: OsdId) {
        let now = self.now_of();
        let config = self.config;
        let usage = self.usage(osd);
        let node = self.nodes.get_mut(&osd).expect("a node");
        node.life += 1;
        node.stopped = None;
        node.sent_epoch = Epoch(0);
        node.wake_at = None;
        node.last_harden = 0;
        node.reports.clear();
        let life = node.life;
        let stored = &node.store.durable;
        let public = EntityAddr { socket: (PUBLIC_HOST, 7000 + osd.0 as u16).into(), nonce: life };
        let setup = Setup {
            superblock: stored.superblock,
            maps: stored.maps(),
            groups: stored.groups.values().filter_map(|group| group.meta.clone()).collect(),
            removing: Vec::new(),
            public: if self.has_public_network { public } else { addr(public.socket.port(), life) },
            cluster: addr(8000 + osd.0 as u16, life),
            usage,
        };
        let core = Osd::new(now, setup, config).expect("stored maps are good");
        node.osd = Some(core);
        self.drive(osd, Event::Start);
    }

    /// Kills the process. `survive`: quarters of its pending writes that become durable.
    pub fn kill(&mut self, osd: OsdId, survive: usize) {
        let node = self.nodes.get_mut(&osd).expect("a node");
        if node.osd.take().is_none() {
            return;
        }
        let count = node.store.pending.len() * survive / 4;
        node.store.crash(count);
        node.life += 1;
        self.note(&format!("kill {osd}"));
        let conns: Vec<ConnId> = self
            .conns
            .iter()
            .filter(|(_, conn)| conn.ends.iter().any(|end| end.0 == osd))
            .map(|(id, _)| *id)
            .collect();
        conns.into_iter().for_each(|conn| self.break_conn(conn));
        self.client_conns.retain(|_, conn| conn.osd != osd);
    }

    /// Damages a block of an object in the store of an OSD.
    pub fn rot(&mut self, osd: OsdId, name: &str, block: u64) {
        self.rot_version(osd, self.object(name), block);
    }

    /// The same for a head or a clone.
    pub fn rot_version(&mut self, osd: OsdId, object: ObjectId, block: u64) {
        let object = ObjectKey::new(object);
        let pg = self.pg_of(&object);
        let store = &mut self.nodes.get_mut(&osd).expect("a node").store;
        for state in [&mut store.durable, &mut store.view] {
            let object = state.groups.get_mut(&pg).and_then(|group| group.objects.get_mut(&object));
            object.expect("the object is there").damaged_at = Some(block * 4096);
        }
    }

    /// Breaks a connection. Messages in flight on it are lost.
    pub fn break_conn(&mut self, conn: ConnId) {
        let Some(Conn { ends }) = self.conns.remove(&conn) else { return };
        for (osd, life) in ends {
            let event = Box::new(Event::PeerClosed { conn, is_unanswered: false });
            self.after(0, 2 * MS, Ev::Osd { osd, life, event });
        }
    }

    /// Cuts the network of an OSD's machine. The systems at both ends notice that nothing is acknowledged.
    pub fn cut_network(&mut self, osd: OsdId) {
        self.nodes.get_mut(&osd).expect("a node").isolated = true;
        self.lose_conns(osd, true);
    }

    /// Breaks the cluster network of one OSD, or repairs it.
    pub fn set_cluster_fault(&mut self, fault: Option<(OsdId, Cable)>) {
        self.cluster_fault = fault;
        fault.into_iter().for_each(|(osd, _)| self.lose_conns(osd, false));
    }

    /// Stalls a lane of all present connections.
    pub fn stall(&mut self, lane: Lane) {
        self.stalled.extend(self.conns.keys().map(|conn| (*conn, lane.number())));
    }

    /// Number of connections that were ever made.
    pub fn conns_made(&self) -> u64 {
        self.next_conn
    }

    fn cable(&self, ends: [OsdId; 2]) -> Option<Cable> {
        self.cluster_fault.filter(|(osd, _)| ends.contains(osd)).map(|(_, cable)| cable)
    }

    /// Number of connections on the cluster network.
    pub fn cluster_conns(&self) -> usize {
        self.conns.keys().filter(|conn| !self.public_conns.contains(conn)).count()
    }

    fn lose_conns(&mut self, osd: OsdId, public_too: bool) {
        let conns = self.conns.extract_if(.., |id, conn| {
            conn.ends.iter().any(|end| end.0 == osd) && (public_too || !self.public_conns.contains(id))
        });
        for (conn, Conn { ends }) in conns.collect::<Vec<_>>() {
            self.lost_conns += 1;
            for (osd, life) in ends {
                let event = Box::new(Event::PeerClosed { conn, is_unanswered: true });
                // A second after the first message, which follows within half a second.
                self.after(SECOND, SECOND + 500 * MS, Ev::Osd { osd, life, event });
            }
        }
    }

    /// Cuts all OSDs off from each other on the public network.
    pub fn cut_public_network(&mut self) {
        self.is_public_network_cut = true;
        std::mem::take(&mut self.public_conns).into_iter().for_each(|conn| self.break_conn(conn));
    }

    /// Number of connections between each pair of OSDs.
    pub fn conns_of_pairs(&self) -> BTreeMap<BTreeSet<OsdId>, usize> {
        let mut pairs = BTreeMap::new();
        for conn in self.conns.values() {
            *pairs.entry(conn.ends.iter().map(|end| end.0).collect()).or_default() += 1;
        }
        pairs
    }

    pub fn break_some_conn(&mut self) {
        let conns: Vec<ConnId> = self.conns.keys().copied().collect();
        if let Some(conn) = self.rng.choose(&conns).copied() {
            self.note(&format!("break {conn:?}"));
            self.break_conn(conn);
        }
    }

    fn now_of(&self) -> Now {
        Now { steady: Steady(5 * SECOND + self.now), wall: Timestamp(1_700_000_000_000 + self.now / 1_000) }
    }

    pub fn is_alive(&self, osd: OsdId, life: u64) -> bool {
        let node = &self.nodes[&osd];
        node.life == life && node.osd.is_some()
    }

    pub fn drive(&mut self, osd: OsdId, event: Event) {
        let now = self.now_of();
        let node = self.nodes.get_mut(&osd).expect("a node");
        let Some(core) = node.osd.as_mut() else { return };
        let mut effects = Vec::new();
        core.handle(now, event, &mut effects);
        // A group may be inconsistent after it received changed messages.
        for pg in core.groups().filter(|_| self.hostile.is_none() && self.liar.is_none()) {
            pg.check().expect("a group agrees with itself");
        }
        let life = node.life;
        let wake_at = core.next_wakeup().map(|at| at.0.saturating_sub(5 * SECOND).max(self.now + 1));
        for effect in effects {
            if self.trace {
                println!("{:>16} {osd} {effect:?}", "");
            }
            self.carry_out(osd, life, effect);
        }
        let node = self.nodes.get_mut(&osd).expect("a node");
        if wake_at != node.wake_at {
            node.wake_at = wake_at;
            if let Some(at) = wake_at {
                self.at(at, Ev::Wake { osd, life });
            }
        }
    }

    fn carry_out(&mut self, osd: OsdId, life: u64, effect: Effect) {
        let effect = match write_of(effect) {
            Ok(write) => {
                let delay = if self.rng.one_in(20) {
                    self.rng.between(1, 30) * MS
                } else {
                    self.rng.between(100, 2 * MS)
                };
                let now = self.now;
                let node = self.nodes.get_mut(&osd).expect("a node");
                let at = match self.disk_bytes_per_ms {
                    Some(rate) => now.max(node.last_harden) + 300 + write.data_len() * MS / rate,
                    None => (now + delay).max(node.last_harden + 1),
                };
                node.store.submit(write);
                node.last_harden = at;
                return self.at(at, Ev::Harden { osd, life });
            }
            Err(effect) => *effect,
        };
        match effect {
            Effect::Query { token, pgid, query } => {
                self.after(20, 500, Ev::Query { osd, life, pgid, token, query });
            }
            Effect::AskUsage => {
                let event = Box::new(Event::Usage(self.usage(osd)));
                self.after(MS, 2 * MS, Ev::Osd { osd, life, event });
            }
            Effect::Reply { conn, reply, payload } => {
                Frame::new(&reply, payload.clone()).expect("an answer fits into a message");
                self.after(50, MS, Ev::ToClient { conn, what: Box::new(Answered::Reply(reply, payload)) });
            }
            Effect::WatchEvent { conn, event } => {
                Frame::new(&event, Payload::none()).expect("it fits into a message");
                self.after(50, MS, Ev::ToClient { conn, what: Box::new(Answered::Watch(event)) });
            }
            Effect::Backoff { conn, backoff } => {
                self.after(50, MS, Ev::ToClient { conn, what: Box::new(Answered::Backoff(backoff)) });
            }
            Effect::CloseClient { conn, .. } => {
                if self.client_conns.remove(&conn).is_none() {
                    self.carry_out(osd, life, Effect::Ceph { conn, effect: CephEffect::Close("revoked") });
                }
            }
            Effect::Ceph { conn, effect } => {
                let map = self.nodes[&osd].osd.as_ref().and_then(Osd::map);
                self.to_ceph.entry(conn).or_default().push((map.map_or(Epoch(0), |map| map.epoch), effect));
            }
            Effect::Connect { attempt, peer, addr } | Effect::ConnectPublic { attempt, peer, addr } => {
                self.after(100, MS, Ev::Connect { from: osd, life, attempt, peer, addr });
            }
            // Only the simulation of whole clusters has monitors that act on probes.
            Effect::ProbePath { .. } => {}
            Effect::Send { conn, lane, message } => self.send(osd, conn, lane, message),
            Effect::ClosePeer { conn, .. } => {
                if let Some(Conn { ends }) = self.conns.remove(&conn) {
                    for (other, life) in ends.into_iter().filter(|end| end.0 != osd) {
                        let event = Box::new(Event::PeerClosed { conn, is_unanswered: false });
                        self.after(0, 2 * MS, Ev::Osd { osd: other, life, event });
                    }
                }
            }
            Effect::Subscribe { have } => {
                self.nodes.get_mut(&osd).expect("a node").sent_epoch = have;
                self.after(100, MS, Ev::Maps(osd));
            }
            Effect::AskMonitors { tag, request } => {
                self.after(MS, 5 * MS, Ev::Monitors { osd, life, tag, request: Box::new(request) });
            }
            Effect::Tell(news) => self.after(MS, 5 * MS, Ev::News(news)),
            Effect::PeerFault { osd: peer, pgid, why } => {
                assert!(self.hostile.is_some(), "{pgid} on {osd} does not believe {peer}: {why}");
            }
            Effect::Report(report) => self.nodes.get_mut(&osd).expect("a node").reports.push(*report),
            Effect::Stopped(reason) => {
                assert!(self.hostile.is_none(), "{osd} was ended by what it was sent: {reason}");
                let node = self.nodes.get_mut(&osd).expect("a node");
                node.stopped = Some(reason);
                let pending = node.store.pending.len();
                node.store.crash(pending);
                self.kill(osd, 4);
            }
            _ => unreachable!("writes were taken out"),
        }
    }

    fn send(&mut self, from: OsdId, conn: ConnId, lane: Lane, message: PeerMessage) {
        let Some(&Conn { ends }) = self.conns.get(&conn) else { return };
        if let Some((osd, Cable::DropsData)) = self.cluster_fault
            && ends.iter().any(|end| end.0 == osd)
            && !self.public_conns.contains(&conn)
            && matches!(
                message,
                PeerMessage::Pg { .. } | PeerMessage::Write { .. } | PeerMessage::Durable { .. }
            )
        {
            return self.lose_conns(osd, false);
        }
        if self.stalled.contains(&(conn, lane.number())) {
            return;
        }
        let frame = to_frame(message.clone()).expect("it fits into a message");
        from_frame(lane, frame).expect("whoever gets it takes it");
        let to = if ends[0].0 == from { ends[1].0 } else { ends[0].0 };
        let delay = if self.links_stall && self.rng.one_in(30) {
            self.rng.between(1, 20) * MS
        } else {
            self.rng.between(50, MS)
        };
        let delay = if self.slow_lane == Some(lane) { delay + self.lane_delay } else { delay };
        let last = self.last_delivery.entry((conn, to, lane.number())).or_default();
        let at = (self.now + delay).max(*last + 1);
        *last = at;
        self.at(at, Ev::Peer { conn, to, message: Box::new(message) });
    }

    /// Lets copies of an OSD receive changed events when an event reaches it.
    fn lie_beside(&mut self, osd: OsdId, from: Option<OsdId>, event: &Event) {
        if let Some(mut liar) = self.liar.take() {
            let now_comes = Heard { from, event: event.clone() };
            liar.meets(&self.nodes[&osd], (self.now_of(), self.usage(osd)), osd, now_comes);
            self.liar = Some(liar);
        }
    }

    fn dispatch(&mut self, ev: Ev) {
        match ev {
            Ev::Osd { osd, life, mut event } => {
                if let (Some(rng), Event::ClientRequest { request, .. }) = (&mut self.hostile, &mut *event)
                    && rng.one_in(4)
                    && let Some(changed) = garble_request(rng, request)
                {
                    **request = changed;
                    self.garbled += 1;
                }
                if self.is_alive(osd, life) {
                    self.lie_beside(osd, None, &event);
                    self.drive(osd, *event);
                }
            }
            Ev::Wake { osd, life } => {
                if self.is_alive(osd, life) && self.nodes[&osd].wake_at == Some(self.now) {
                    self.nodes.get_mut(&osd).expect("a node").wake_at = None;
                    self.drive(osd, Event::Tick);
                }
            }
            Ev::Harden { osd, life } => {
                if !self.is_alive(osd, life) {
                    return;
                }
                match self.nodes.get_mut(&osd).and_then(|node| node.store.harden()) {
                    Some(Write::Group(pgid, txn)) => {
                        self.drive(osd, Event::Persisted { pgid, token: txn.token });
                    }
                    Some(Write::Remove(pgid)) => self.drive(osd, Event::PgRemoved { pgid }),
                    Some(Write::Superblock(_)) => self.drive(osd, Event::SuperblockSaved),
                    _ => {}
                }
            }
            Ev::Query { osd, life, pgid, token, query } => {
                if self.is_alive(osd, life) {
                    let answer = self.nodes[&osd].store.query(pgid, &query);
                    let event = Box::new(Event::Queried { token, answer });
                    let is_late =
                        self.has_late_answers && !matches!(query, Query::Object { .. } | Query::Delta { .. });
                    self.queries.push(query);
                    self.after(20, if is_late { 3 * SECOND } else { 300 }, Ev::Osd { osd, life, event });
                }
            }
            Ev::Connect { from, life, attempt, peer, addr } => self.connect(from, life, attempt, peer, addr),
            Ev::Peer { conn, to, message } => {
                let Some(&Conn { ends }) = self.conns.get(&conn) else { return };
                if ends.iter().any(|end| self.nodes[&end.0].isolated) {
                    return self.break_conn(conn);
                }
                let life = ends.iter().find(|end| end.0 == to).expect("an end").1;
                let changed = self.hostile.as_mut().filter(|_| self.seq.is_multiple_of(8));
                let changed = changed.and_then(|rng| garble_message(rng, &message));
                self.garbled += u64::from(changed.is_some());
                let message = changed.unwrap_or(*message);
                if self.is_alive(to, life) {
                    let from = ends.iter().map(|end| end.0).find(|end| *end != to);
                    let event = Event::Peer { conn, message };
                    self.lie_beside(to, from, &event);
                    self.drive(to, event);
                }
            }
            Ev::Maps(osd) => self.send_maps(osd),
            Ev::Monitors { osd, life, tag, request } => {
                if self.nodes[&osd].isolated {
                    return;
                }
                let answer = self.decide(*request);
                let event = Box::new(Event::Monitors { tag, answer });
                self.after(MS, 3 * MS, Ev::Osd { osd, life, event });
            }
            Ev::News(news) => self.news(news),
            Ev::ToClient { conn, what } => self.client_hears(conn, *what),
            Ev::Retry { tid, attempt } => {
                if self.calls.get(&tid).is_some_and(|call| call.answer.is_none() && call.attempt == attempt) {
                    self.send_call(tid);
                }
            }
        }
    }

    fn connect(&mut self, from: OsdId, life: u64, attempt: Attempt, peer: OsdId, addr: EntityAddr) {
        let other = &self.nodes[&peer];
        let is_public = addr.socket.ip() == IpAddr::from(PUBLIC_HOST);
        let cut = other.isolated || self.nodes[&from].isolated || (is_public && self.is_public_network_cut);
        let other_life = other.life;
        if let Some(cable @ (Cable::Cut | Cable::Refuses)) = self.cable([from, peer]).filter(|_| !is_public) {
            let refused = cable == Cable::Refuses;
            let (event, wait) = (
                Box::new(Event::PeerUnreachable { attempt, refused }),
                if refused { MS } else { 5 * SECOND },
            );
            return self.after(wait, wait + MS, Ev::Osd { osd: from, life, event });
        }
        if cut || other.osd.is_none() || addr.nonce != other_life {
            let event = Box::new(Event::PeerUnreachable { attempt, refused: !cut });
            return self.after(MS, 5 * MS, Ev::Osd { osd: from, life, event });
        }
        self.next_conn += 1;
        let conn = ConnId(self.next_conn);
        self.conns.insert(conn, Conn { ends: [(from, life), (peer, other_life)] });
        if self.is_alive(from, life) {
            if is_public {
                self.public_conns.insert(conn);
                self.drive(peer, Event::PublicOsdAccepted { conn, osd: from });
            } else {
                self.drive(peer, Event::PeerAccepted { conn, osd: from });
            }
            self.drive(from, Event::PeerConnected { attempt, conn });
        }
    }

    // The monitor.

    /// Makes the next epoch.
    pub fn change(&mut self, change: impl FnOnce(&mut OsdMap)) {
        let mut next = self.map().clone();
        next.epoch = next.epoch.next();
        change(&mut next);
        next.check().expect("a map that can be");
        self.maps.push(next);
        for osd in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.after(100, 5 * MS, Ev::Maps(osd));
        }
    }

    pub fn split(&mut self, pg_num: u32) {
        self.change(|map| map.pools.get_mut(&POOL).expect("a pool").split_to(pg_num));
    }

    pub fn send_maps(&mut self, osd: OsdId) {
        let epoch = self.lagging.filter(|(late, _)| *late == osd).map_or(self.map().epoch, |(_, last)| last);
        let node = &self.nodes[&osd];
        if node.isolated || node.osd.is_none() || node.sent_epoch >= epoch {
            return;
        }
        let have = node.sent_epoch.max(Epoch(self.oldest.0 - 1));
        let full = (have != node.sent_epoch || have == Epoch(0)).then(|| self.maps[have.0 as usize].clone());
        let start = full.as_ref().map_or(have, |full| full.epoch);
        let increments =
            (start.0..epoch.0).map(|at| self.maps[at as usize - 1].diff(&self.maps[at as usize])).collect();
        self.nodes.get_mut(&osd).expect("a node").sent_epoch = epoch;
        self.drive(osd, Event::Maps(MapBatch { full, increments, oldest: self.oldest }));
    }

    fn decide(&mut self, request: Request) -> MonitorAnswer {
        match request {
            Request::Osd(OsdCommand::Boot {
                osd,
                uuid,
                public,
                cluster,
                clean: _,
                incarnations: _,
                ready: _,
            }) => {
                let info = self.map().osds[&osd];
                assert_eq!(info.uuid, Some(uuid));
                if info.up && info.public == Some(public) {
                    return MonitorAnswer::Done(MonReply::Done);
                }
                if info.up {
                    self.mark_down(osd);
                    return MonitorAnswer::Done(MonReply::BootLater { epoch: self.map().epoch });
                }
                self.change(|map| {
                    let epoch = map.epoch;
                    let info = map.osds.get_mut(&osd).expect("an OSD");
                    (info.up, info.up_from) = (true, epoch);
                    (info.public, info.cluster) = (Some(public), Some(cluster));
                });
            }
            Request::Osd(OsdCommand::Stopping { osd, .. }) => self.mark_down(osd),
            Request::Pg(PgCommand::UpThru { osd, up_from, want }) => {
                let info = self.map().osds[&osd];
                if info.up && info.up_from == up_from && info.up_thru < want {
                    self.change(|map| map.osds.get_mut(&osd).expect("an OSD").up_thru = want);
                }
            }
            Request::Pg(PgCommand::Temp { sets, .. }) => self.change(|map| {
                for (pg, set) in sets {
                    if set.is_empty() {
                        drop(map.pg_temp.remove(&pg))
                    } else {
                        drop(map.pg_temp.insert(pg, set))
                    }
                }
            }),
            other => panic!("OSDs do not ask for {other:?}"),
        }
        MonitorAnswer::Done(MonReply::Done)
    }

    pub fn mark_down(&mut self, osd: OsdId) {
        if self.map().is_up(osd) {
            self.change(|map| {
                let epoch = map.epoch;
                let info = map.osds.get_mut(&osd).expect("an OSD");
                (info.up, info.down_at) = (false, epoch);
                let up: BTreeSet<OsdId> =
                    map.osds.iter().filter(|(_, info)| info.up).map(|(osd, _)| *osd).collect();
                map.pg_temp.retain(|_, set| set.iter().any(|osd| up.contains(osd)));
            });
        }
    }

    fn news(&mut self, news: DaemonNews) {
        let DaemonNews::Failure(report) = news else { return };
        if self.nodes[&report.reporter].isolated || report.evidence == Evidence::Alive {
            return;
        }
        let info = self.map().osds[&report.target];
        if info.up && info.up_from == report.up_from && self.map().is_up(report.reporter) {
            self.mark_down(report.target);
        }
    }

    // Clients.

    pub fn object(&self, name: &str) -> ObjectId {
        let hash = object_hash("", "", name);
        let (namespace, key) = (String::new(), String::new());
        ObjectId { pool: POOL, hash, namespace, key, name: name.into(), snap: SnapId::HEAD }
    }

    pub fn pg_of(&self, object: &ObjectId) -> PgId {
        PgId { pool: POOL, seed: cairn_crush::placement::stable_mod(object.hash, 8) }
    }

    pub fn acting(&self, pg: PgId) -> Vec<OsdId> {
        // As reported by an OSD that has the newest map.
        let groups = self.nodes.values().filter_map(|node| node.osd.as_ref());
        let epoch = self.map().epoch;
        let stats =
            groups.flat_map(Osd::groups).filter(|group| group.pgid() == pg).filter_map(|group| group.stats());
        stats.filter(|stats| stats.epoch == epoch).map(|stats| stats.acting).next().unwrap_or_default()
    }

    pub fn primary(&self, object: &ObjectId) -> Option<OsdId> {
        self.acting(self.pg_of(object)).first().copied()
    }

    fn client_conn(&mut self, client: u64, osd: OsdId) -> Option<ConnId> {
        let life = self.nodes[&osd].life;
        let wanted = ClientConn { client, osd, life };
        if let Some((conn, _)) = self.client_conns.iter().find(|(_, conn)| **conn == wanted) {
            return Some(*conn);
        }
        self.nodes[&osd].osd.as_ref()?;
        self.next_conn += 1;
        let conn = ConnId(self.next_conn);
        self.client_conns.insert(conn, wanted);
        let key = self.keys.get(&client).copied().unwrap_or(KEY);
        self.drive(osd, Event::ClientOpened { conn, sender: Sender { key, ..sender(client, osd) } });
        Some(conn)
    }

    pub fn open_ceph(&mut self, client: u64, osd: OsdId) -> ConnId {
        self.next_conn += 1;
        let conn = ConnId(self.next_conn);
        self.drive(
            osd,
            Event::ClientOpened { conn, sender: Sender { is_ceph: true, ..sender(client, osd) } },
        );
        conn
    }

    /// Breaks all connections of a client.
    pub fn disconnect_client(&mut self, client: u64) {
        let conns = self.client_conns.iter().filter(|(_, conn)| conn.client == client);
        let conns: Vec<(ConnId, ClientConn)> = conns.map(|(id, conn)| (*id, *conn)).collect();
        for (conn, ClientConn { osd, life, .. }) in conns {
            self.client_conns.remove(&conn);
            if self.is_alive(osd, life) {
                self.drive(osd, Event::ClientClosed { conn });
            }
        }
    }

    /// Sends a client's request, and resends it until it is answered. Returns its number.
    pub fn call(&mut self, client: u64, name: &str, ops: Vec<OpKind>, data: Payload) -> u64 {
        self.call_object(client, self.object(name), ops, data)
    }

    /// As [`World::call`], for any version of an object.
    pub fn call_object(&mut self, client: u64, object: ObjectId, ops: Vec<OpKind>, data: Payload) -> u64 {
        let tid = self.calls.len() as u64 + 1;
        let pg = self.pg_of(&object);
        let call = Call {
            client,
            object,
            pg,
            ops,
            payload: data,
            attempt: 0,
            first_sent: None,
            attempts_max: u32::MAX,
            answer: None,
            answered_at: 0,
        };
        self.calls.insert(tid, call);
        self.send_call(tid);
        tid
    }

    pub fn send_call(&mut self, tid: u64) {
        let Some(call) = self.calls.get_mut(&tid).filter(|call| call.attempt < call.attempts_max) else {
            return;
        };
        call.attempt += 1;
        let attempt = call.attempt;
        let (client, pg) = (call.client, call.pg);
        if self.resends {
            self.after(250 * MS, 400 * MS, Ev::Retry { tid, attempt });
        }
        let local = self.local.filter(|_| attempt == 1);
        let Some(osd) = local.or(self.acting(pg).first().copied()) else { return };
        let Some(conn) = self.client_conn(client, osd) else { return };
        let now = self.now;
        let is_open = |call: &Call| call.client == client && call.pg == pg && call.first_sent.is_some();
        let mut open = self.calls.iter().filter(|(_, call)| is_open(call) && call.answer.is_none());
        let answered_below = open.next().map_or(tid, |(first, _)| tid.min(*first));
        let Some(call) = self.calls.get_mut(&tid) else { return };
        let age_ms = call.first_sent.map_or(0, |at| ((now - at) / MS).max(1));
        call.first_sent.get_or_insert(now);
        let call = &self.calls[&tid];
        let makes_room =
            matches!(call.ops[..], [OpKind::Delete | OpKind::Zero { .. } | OpKind::Create { .. }]);
        let flags =
            if makes_room { OpFlags::FULL_TRY } else { self.flags.get(&client).copied().unwrap_or_default() };
        let request = OpRequest {
            request: RequestId {
                client: self.claims.get(&client).copied().unwrap_or(client),
                incarnation: 0,
                tid,
            },
            answered_below,
            age_ms,
            epoch: self.client_epoch.unwrap_or(self.map().epoch),
            pg,
            object: call.object.clone(),
            snaps: self.snaps.clone(),
            mtime: Timestamp(7),
            flags: local.map_or(flags, |_| OpFlags::REPLICA_READ),
            ops: call.ops.iter().cloned().map(Op::from).collect::<Vec<_>>().into(),
        };
        let event = Event::ClientRequest { conn, request: Box::new(request), payload: call.payload.clone() };
        let life = self.nodes[&osd].life;
        // A fixed delay keeps requests in order on the connection.
        let at = self.now + 300;
        self.at(at, Ev::Osd { osd, life, event: Box::new(event) });
    }

    fn client_hears(&mut self, conn: ConnId, what: Answered) {
        if !self.client_conns.contains_key(&conn) {
            return;
        }
        match what {
            Answered::Watch(event) => self.heard.push((self.now, conn, event)),
            Answered::Backoff(backoff) => self.backoffs.push(backoff),
            Answered::Reply(reply, payload) => {
                let now = self.now;
                let tid = reply.request.tid;
                let Some(call) = self.calls.get_mut(&tid).filter(|call| call.answer.is_none()) else {
                    return;
                };
                if [ErrorCode::STALE, ErrorCode::BUSY, ErrorCode::AGAIN].contains(&reply.code)
                    && reply.results.is_empty()
                {
                    let attempt = call.attempt;
                    return self.after(5 * MS, 40 * MS, Ev::Retry { tid, attempt });
                }
                call.answered_at = now;
                call.answer = Some((reply, payload));
            }
        }
    }

    /// Acknowledges a notification in the name of a watcher.
    pub fn acknowledge(&mut self, conn: ConnId, event: &WatchEvent, reply: &'static [u8]) {
        let WatchNews::Notify { id, .. } = event.what else { panic!("no notification: {event:?}") };
        let ClientConn { osd, life, .. } = self.client_conns[&conn];
        let ack = NotifyAck {
            object: event.object.clone(),
            cookie: event.cookie,
            id,
            reply: Bytes::from_static(reply),
        };
        let event = Box::new(Event::NotifyAck { conn, ack });
        self.after(100, MS, Ev::Osd { osd, life, event });
    }

    /// Sends a request and waits for the answer.
    pub fn ask(&mut self, client: u64, name: &str, ops: Vec<OpKind>, data: Payload) -> (OpReply, Payload) {
        let tid = self.call(client, name, ops, data);
        let answered = self.run_until(30, |world| world.calls[&tid].answer.is_some());
        assert!(answered, "{name} is not answered: {}", self.state());
        self.calls[&tid].answer.clone().expect("an answer")
    }

    pub fn write(&mut self, client: u64, name: &str, offset: u64, data: &[u8]) -> OpReply {
        let payload = Payload::of(offset, Bytes::copy_from_slice(data));
        self.ask(client, name, vec![OpKind::Write { offset, len: data.len() as u64 }], payload).0
    }

    pub fn read(&mut self, client: u64, name: &str) -> (ErrorCode, Vec<u8>) {
        let (reply, payload) =
            self.ask(client, name, vec![OpKind::Read { offset: 0, len: 0 }], Payload::none());
        (reply.code, payload.segments().iter().flat_map(|segment| segment.data().to_vec()).collect())
    }

    // Checks.

    /// Returns whether every group is clean in the newest map.
    pub fn is_clean(&self) -> bool {
        let epoch = self.map().epoch;
        let running = self.nodes.iter().filter(|(osd, _)| self.map().is_up(**osd));
        let groups = running.filter_map(|(_, node)| node.osd.as_ref()).flat_map(Osd::groups);
        let stats = groups.filter_map(|group| group.stats());
        let led = stats.filter(|stats| stats.epoch == epoch && stats.state.clean);
        led.map(|stats| stats.pgid).collect::<BTreeSet<_>>().len() == 8
    }

    pub fn state(&self) -> String {
        let mut text = format!("{} ", self.map().epoch);
        for (osd, node) in &self.nodes {
            let Some(core) = &node.osd else { continue };
            let epoch = core.map().map(|map| map.epoch);
            text += &format!("\n{osd} {epoch:?} up {}:", self.map().is_up(*osd));
            for group in core.groups() {
                text += &format!(" {}={:?}", group.pgid(), group.state());
                if let Some(stats) = group.stats().filter(|stats| stats.acting.first() == Some(osd)) {
                    text += &format!("[{} {:?}/{:?}]", stats.state, stats.up, stats.acting);
                }
            }
        }
        text
    }

    /// Checks that all copies of every group are equal, and that no other OSD has one.
    pub fn check_copies(&mut self) {
        self.run(SECOND);
        assert!(self.run_until_clean(30), "{}", self.state());
        self.run(SECOND);
        for seed in 0..8 {
            let pg = PgId { pool: POOL, seed };
            let acting = self.acting(pg);
            assert_eq!(acting.len(), usize::from(self.map().pools[&POOL].size), "{pg}");
            let group = &self.nodes[&acting[0]].store.durable.groups[&pg];
            let first = &group.objects;
            let tally = group.meta.as_ref().expect("a group").info.tally;
            assert_eq!(tally.objects, first.len() as u64, "{pg} knows how much it has");
            for osd in &acting[1..] {
                assert_eq!(&self.nodes[osd].store.durable.groups[&pg].objects, first, "{pg} on {osd}");
            }
        }
    }
}
