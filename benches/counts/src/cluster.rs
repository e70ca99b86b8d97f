//! OSDs, a monitor that agrees to everything, and one client. The clock stands still once they are clean.

use crate::OBJECT_BYTES;
use crate::meter::uncounted;
use crate::node::Node;
use bytes::Bytes;
use cairn_core::{Core, Now, Steady};
use cairn_crush::build::{ReplicaMode, SimpleRule};
use cairn_crush::placement::{object_hash, stable_mod};
use cairn_crush::{Algorithm, CrushMap, Tunables, binary};
use cairn_mon_api::{MapBatch, OsdCommand, PgCommand, Reply, Request};
use cairn_osd::core::{ConnId, Effect, Event, MonitorAnswer, Superblock};
use cairn_osd::message::{from_frame, reply_frame, to_frame};
use cairn_osd::object::Sender;
use cairn_store::device::AlignedBuf;
use cairn_types::*;
use cairn_wire::op::{OpKind, OpRequest, SnapContext};
use cairn_wire::{ErrorCode, Frame, Payload, RequestId};
use std::collections::BTreeMap;
use std::hint::black_box;

const POOL: PoolId = PoolId(1);
const CLIENT: ConnId = ConnId(u64::MAX);

/// The size of a cluster. Each OSD has all objects.
#[derive(Clone, Copy)]
pub struct Shape {
    pub osds: u8,
    pub pgs: u32,
    pub objects: u64,
    pub store_bytes: u64,
    pub index_cache_bytes: usize,
}

pub struct Cluster {
    pub shape: Shape,
    pub nodes: Vec<Node>,
    now: Now,
    map: OsdMap,
    /// The ends of each connection between OSDs, by its number.
    conns: Vec<[usize; 2]>,
    primaries: BTreeMap<PgId, usize>,
    effects: Vec<Effect>,
    snaps: SnapContext,
    sent: u64,
    answered: u64,
}

fn first_map(client: &Sender, Shape { osds, pgs, .. }: Shape) -> OsdMap {
    let mut crush = CrushMap::new(Tunables::default());
    let root = crush.add_bucket("default", "root", Algorithm::Straw2).expect("a root");
    for osd in 0..osds.into() {
        crush.add_device(osd, &format!("osd.{osd}"), Weight::ONE, None, root).expect("a device");
    }
    let (name, root, mode) = ("replicated", "default", ReplicaMode::Firstn);
    let rule = SimpleRule { name, root, failure_domain: "osd", class: None, mode, is_erasure: false };
    crush.add_simple_rule(&rule).expect("a rule");
    let mut map =
        OsdMap::new(Fsid([1; 16]), Timestamp(1), CrushBlob::new(1, binary::encode(&crush).expect("encode")));
    let key = AuthKey { hash: client.key, expires: Timestamp(u64::MAX) };
    map.auth.insert(client.entity.clone(), AuthEntity::new(key, Rights::Operator));
    (map.pool_max, map.levels.cluster) = (POOL, Level::NEWEST);
    map.pools.insert(POOL, Pool::new("vms", osds, pgs));
    map.osds.extend((0..osds).map(|osd| (OsdId(osd.into()), OsdInfo::new(OsdUuid([osd + 1; 16])))));
    map
}

impl Cluster {
    pub fn start(shape: Shape) -> Cluster {
        let client = Sender {
            client: 1,
            addr: EntityAddr { socket: ([10, 0, 1, 1], 0).into(), nonce: 1 },
            entity: EntityName::new(EntityKind::Client, "admin").expect("a name"),
            key: KeyHash([1; 32]),
            is_ceph: false,
            host: None,
        };
        let (map, now) = (first_map(&client, shape), Now { steady: Steady(1), wall: Timestamp(1) });
        let superblocks =
            map.osds.iter().flat_map(|(osd, info)| Some(Superblock::new(map.fsid, info.uuid?, *osd)));
        let nodes = superblocks.map(|superblock| Node::new(now, superblock, shape)).collect();
        let (conns, primaries, effects, snaps) = Default::default();
        let mut cluster =
            Cluster { shape, nodes, now, map, conns, primaries, effects, snaps, sent: 0, answered: 0 };
        let batch = MapBatch { full: Some(cluster.map.clone()), increments: Vec::new(), oldest: Epoch(1) };
        cluster.tell_all(|| Event::Maps(batch.clone()));
        for _ in 0..100 {
            cluster.now.steady.0 += 100_000;
            cluster.tell_all(|| Event::Tick);
            cluster.settle();
        }
        for (at, node) in cluster.nodes.iter().enumerate() {
            let clean = node.osd.groups().filter_map(|group| group.stats()).filter(|stats| stats.state.clean);
            cluster.primaries.extend(clean.map(|stats| (stats.pgid, at)));
        }
        assert_eq!(cluster.primaries.len(), shape.pgs as usize, "clean groups");
        cluster.tell_all(|| Event::ClientOpened { conn: CLIENT, sender: client.clone() });
        cluster
    }

    /// Writes all objects. They are zeros, which take no memory.
    pub fn fill(&mut self) {
        let whole = Payload::of(0, Bytes::from_owner(AlignedBuf::new(OBJECT_BYTES as usize)));
        for object in 0..self.shape.objects {
            self.send(|| (object, OpKind::Write { offset: 0, len: OBJECT_BYTES }, whole.clone()));
            self.settle();
        }
    }

    /// Takes a snapshot, and lets a write make the clone of each object.
    pub fn snapshot(&mut self) {
        self.snaps = SnapContext { seq: 1, ids: vec![SnapId(1)].into(), since: 0 };
        let block = Payload::of(0, Bytes::from_static(&[0; 4096]));
        for object in 0..self.shape.objects {
            self.send(|| (object, OpKind::Write { offset: 0, len: 4096 }, block.clone()));
            if object % 16 == 15 {
                self.settle();
            }
        }
    }

    fn tell_all(&mut self, event: impl Fn() -> Event) {
        self.nodes.iter_mut().for_each(|node| node.inbox.push_back(event()));
    }

    /// Sends the operation that `make` returns, to the data object with that number.
    pub fn send(&mut self, make: impl FnOnce() -> (u64, OpKind, Payload)) {
        let (primary, frame) = uncounted(|| self.encode(make()));
        let request = Box::new(frame.flat_message().expect("decode"));
        let event = Event::ClientRequest { conn: CLIENT, request, payload: frame.into_payload() };
        self.nodes[primary].inbox.push_back(event);
    }

    fn encode(&mut self, (number, kind, payload): (u64, OpKind, Payload)) -> (usize, Frame) {
        let name = format!("rbd_data.10226b8b4567.{number:016x}");
        let (hash, (namespace, key)) = (object_hash("", "", &name), Default::default());
        self.sent += 1;
        let request = OpRequest {
            request: RequestId { client: 1, incarnation: 0, tid: self.sent },
            answered_below: self.answered + 1,
            age_ms: 0,
            epoch: self.map.epoch,
            pg: PgId { pool: POOL, seed: stable_mod(hash, self.shape.pgs) },
            object: ObjectId { pool: POOL, hash, namespace, key, name, snap: SnapId::HEAD },
            snaps: self.snaps.clone(),
            mtime: self.now.wall,
            flags: Default::default(),
            ops: vec![kind.into()].into(),
        };
        (self.primaries[&request.pg], Frame::new(&request, payload).expect("encode"))
    }

    /// Works until all operations are answered.
    pub fn settle(&mut self) {
        let mut effects = std::mem::take(&mut self.effects);
        while self.nodes.iter().any(|node| !node.inbox.is_empty()) {
            while let Some(at) = self.nodes.iter().position(|node| !node.inbox.is_empty()) {
                while let Some(event) = self.nodes[at].inbox.pop_front() {
                    self.nodes[at].osd.handle(self.now, event, &mut effects);
                    effects.drain(..).for_each(|effect| self.carry_out(at, effect));
                }
                black_box(self.nodes[at].osd.next_wakeup());
            }
            self.nodes.iter_mut().for_each(Node::turn_store);
        }
        self.effects = effects;
        assert_eq!(self.answered, self.sent, "answered operations");
    }

    fn carry_out(&mut self, at: usize, effect: Effect) {
        match effect {
            Effect::Send { conn, lane, message } => {
                let message = from_frame(lane, to_frame(message).expect("encode")).expect("decode");
                let ends = self.conns[conn.0 as usize];
                self.nodes[ends[usize::from(ends[0] == at)]].inbox.push_back(Event::Peer { conn, message });
            }
            Effect::Reply { reply, payload, .. } => {
                assert_eq!(reply.code, ErrorCode::OK);
                black_box(reply_frame(&reply, payload).expect("encode"));
                self.answered += 1;
            }
            Effect::Connect { attempt, peer, .. } => {
                let (conn, peer) = (ConnId(self.conns.len() as u64), peer.0 as usize);
                self.conns.push([at, peer]);
                self.nodes[peer].inbox.push_back(Event::PeerAccepted { conn, osd: OsdId(at as i32) });
                self.nodes[at].inbox.push_back(Event::PeerConnected { attempt, conn });
            }
            Effect::AskMonitors { tag, request } => {
                self.nodes[at]
                    .inbox
                    .push_back(Event::Monitors { tag, answer: MonitorAnswer::Done(Reply::Done) });
                self.agree(OsdId(at as i32), request);
            }
            Effect::ProbePath { addr } => {
                self.nodes[at].inbox.push_back(Event::PathProbed { addr, probe: PathProbe::CLEAN })
            }
            Effect::Subscribe { .. } | Effect::Tell(_) | Effect::Report(_) | Effect::ClosePeer { .. } => {}
            other => self.nodes[at].carry_out(other),
        }
    }

    fn agree(&mut self, osd: OsdId, request: Request) {
        let mut next = self.map.clone();
        next.epoch = next.epoch.next();
        let info = next.osds.get_mut(&osd).expect("an OSD");
        match request {
            Request::Osd(OsdCommand::Boot { public, cluster, .. }) => {
                (info.up, info.up_from, info.public, info.cluster) =
                    (true, next.epoch, Some(public), Some(cluster));
            }
            Request::Pg(PgCommand::UpThru { want, .. }) => info.up_thru = want,
            other => panic!("{other:?} in a healthy cluster"),
        }
        let batch = MapBatch { full: None, increments: vec![self.map.diff(&next)], oldest: Epoch(1) };
        self.tell_all(|| Event::Maps(batch.clone()));
        self.map = next;
    }
}
