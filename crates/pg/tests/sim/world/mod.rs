//! Several OSDs with one group, their stores, monitors, network and clients, in one thread with virtual time.

mod checks;
mod clients;
mod driver;
mod events;
mod faults;
mod maps;

use crate::authority::Authority;
use crate::checker::{Action, Operation};
use crate::store::Store;
use cairn_core::kit::Rng;
use cairn_core::kit::timeline::Timeline;
use cairn_core::{Now, Steady};
use cairn_pg::*;
use cairn_types::{Epoch, ObjectId, OsdId, PgId, PoolId, SnapId};
use events::Ev;
use std::collections::BTreeMap;

pub const PG: PgId = PgId { pool: PoolId(1), seed: 0 };
pub const MS: u64 = 1_000;
/// Id of the operator's operation.
const OPERATOR: u64 = 0;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Violation {
    /// No order of the operations explains the answers for an object.
    NotLinearizable { object: usize },
    /// After the end of all faults the group is not clean, or requests are unanswered.
    Stuck { state: String, open: usize },
    /// Copies of a clean group differ.
    CopiesDiffer { osd: OsdId },
    /// A transaction exceeds the limits of stores, or a message those of the wire.
    TooLarge { osd: OsdId, what: &'static str, bytes: usize },
    /// A copy of a clean group has a wrong object count or size.
    Miscounted { osd: OsdId },
    /// A copy violates an invariant.
    Inconsistent(String),
    /// An object is still damaged after a scrub.
    NotRepaired { osd: OsdId },
    /// A part of an object counts as lost although a copy has it.
    GaveUp { osd: OsdId },
    /// An OSD keeps a slot although the group is clean.
    SlotKept { osd: OsdId, reservation: Reservation },
    /// A core has panicked on a violated invariant.
    Panicked,
}

pub struct Node {
    pub pg: Option<Pg>,
    pub store: Store,
    pub alive: bool,
    paused: bool,
    pub isolated: bool,
    /// Only maps of the monitors do not reach this OSD.
    maps_are_late: bool,
    life: u64,
    born: Epoch,
    /// Epoch since which this incarnation is up. The group does not act on earlier maps.
    boot_epoch: Epoch,
    map_epoch: u32,
    /// Speed of the clock in thousandths of true time. `offset_us` is its start.
    rate: u64,
    offset_us: u64,
    /// Time of the wake-up that is scheduled.
    wakes_at: Option<Steady>,
    held: Vec<Ev>,
    last_hardened: u64,
    pub stats: Option<PgStats>,
    /// Slots that are held or requested, with the number of the request.
    pub slots: BTreeMap<Reservation, u64>,
    /// Whether there is no space for objects from other OSDs.
    is_full: bool,
    /// Pieces that wait for space.
    pieces: Vec<Event>,
}

impl Node {
    pub fn clock(&self, now_us: u64) -> Now {
        let steady = Steady(self.offset_us + now_us * self.rate / 1_000);
        Now { steady, ..Now::default() }
    }

    fn true_time_us(&self, at: Steady) -> u64 {
        at.0.saturating_sub(self.offset_us) * 1_000 / self.rate + 1
    }
}

struct Request {
    client: usize,
    object: usize,
    at: usize,
    action: Action,
    snap: u64,
    attempt: u32,
    first_sent: Option<u64>,
    done: bool,
}

struct Client {
    /// Whether the client is cut off from all OSDs.
    is_cut: bool,
    map_epoch: u32,
    /// Delay until a new map reaches the client.
    map_delay_us: u64,
    open: usize,
}

pub struct Setup {
    pub osds: usize,
    pub size: usize,
    pub min_size: usize,
    pub objects: usize,
    pub clients: usize,
    pub config: Config,
}

pub struct World {
    pub rng: Rng,
    pub now: u64,
    line: Timeline<Ev>,
    seq: u64,
    pub authority: Authority,
    pub nodes: BTreeMap<OsdId, Node>,
    clients: Vec<Client>,
    requests: BTreeMap<u64, Request>,
    pub history: Vec<Vec<Operation>>,
    pub keys: Vec<ObjectKey>,
    /// Objects that an operator has given up, with the position of that in their histories.
    given_up: Vec<(usize, usize)>,
    /// Newest snapshot.
    pub snap: u64,
    /// Last delivery by sender, receiver and lane: each lane keeps its order.
    last_delivery: BTreeMap<(OsdId, OsdId, u8), u64>,
    /// Messages held back by a broken link. They arrive in order when it works again.
    cut: BTreeMap<(OsdId, OsdId), Vec<Ev>>,
    next_op: u64,
    pub config: Config,
    /// Time at which faults and new requests end.
    pub quiet_from: u64,
    /// Newest epoch in which the group was clean.
    clean_at: Epoch,
    wiped_at: Epoch,
    /// Whether rolled-back changes are sometimes all that is left of an object.
    pub spoils: bool,
    /// Level to which the cluster is raised.
    pub level: cairn_types::Level,
    is_spoiling: bool,
    /// Number of completed scrubs.
    pub scrubs: u64,
    /// Whether some copy has each part of every object.
    is_repairable: bool,
    /// No faults occur before this time.
    calm_until: u64,
    /// Digest of the log, if one is wanted: to write all events takes longer than to handle them.
    pub digest: Option<u64>,
    pub events: u64,
    pub faults: BTreeMap<&'static str, u64>,
    pub violation: Option<Violation>,
    pub trace: bool,
}

/// Small limits, so that short runs reach all of them.
pub fn sim_config() -> Config {
    Config {
        lease_ms: 200,
        // Fewer than the writes that happen while a client waits for its answer.
        log_min_entries: 8,
        log_max_entries: 24,
        max_ops: 64,
        recovery_limit: 2,
        backfill_chunk: 2,
        backfill_scan_max: 3,
        monitor_retry_ms: 300,
        slot_repeat_ms: 100,
        slot_retry_ms: 200,
        ..Config::default()
    }
}

impl World {
    pub fn new(seed: u64, setup: Setup) -> World {
        let mut rng = Rng::new(seed);
        let mut order: Vec<OsdId> = (0..setup.osds as i32).map(OsdId).collect();
        for at in (1..order.len()).rev() {
            order.swap(at, rng.below(at as u64 + 1) as usize);
        }
        let authority = Authority::new(order.clone(), setup.size, setup.min_size);
        let mut nodes = BTreeMap::new();
        for osd in &order {
            let node = Node {
                pg: None,
                store: Store { reads_see_pending: seed.is_multiple_of(2), ..Store::default() },
                alive: true,
                paused: false,
                isolated: false,
                maps_are_late: false,
                life: 0,
                born: Epoch(0),
                boot_epoch: Epoch(1),
                map_epoch: 0,
                rate: rng.between(992, 1008),
                offset_us: rng.below(1_000_000) * MS,
                wakes_at: None,
                held: Vec::new(),
                last_hardened: 0,
                stats: None,
                slots: BTreeMap::new(),
                is_full: false,
                pieces: Vec::new(),
            };
            nodes.insert(*osd, node);
        }
        let keys = (0..setup.objects).map(|n| {
            ObjectKey::new(ObjectId {
                pool: PG.pool,
                hash: rng.next() as u32,
                namespace: String::new(),
                key: String::new(),
                name: format!("object{n}"),
                snap: SnapId::HEAD,
            })
        });
        let keys: Vec<ObjectKey> = keys.collect();
        let mut clients = Vec::new();
        for n in 0..setup.clients {
            // The first client gets maps late and only reads. So it continues to ask former primaries, like a
            // client that is cut off together with one.
            let map_delay_us = if n == 0 { rng.between(300, 2_500) * MS } else { rng.between(1, 50) * MS };
            clients.push(Client { is_cut: false, map_epoch: 1, map_delay_us, open: 0 });
        }
        let mut world = World {
            rng,
            now: 0,
            line: Timeline::default(),
            seq: 0,
            authority,
            nodes,
            clients,
            requests: BTreeMap::new(),
            history: vec![Vec::new(); setup.objects],
            keys,
            given_up: Vec::new(),
            snap: 0,
            last_delivery: BTreeMap::new(),
            cut: BTreeMap::new(),
            next_op: 0,
            config: setup.config,
            quiet_from: u64::MAX,
            clean_at: Epoch(0),
            wiped_at: Epoch(0),
            spoils: false,
            level: cairn_types::Level::NEWEST,
            is_spoiling: false,
            scrubs: 0,
            is_repairable: false,
            calm_until: 0,
            digest: None,
            events: 0,
            faults: BTreeMap::new(),
            violation: None,
            trace: cairn_core::kit::seeds::is_traced(),
        };
        world.publish_maps();
        world
    }

    fn at(&mut self, at: u64, ev: Ev) {
        self.seq += 1;
        self.line.at(Steady(at.max(self.now)), ev);
    }

    fn after(&mut self, delay: u64, ev: Ev) {
        self.at(self.now + delay, ev);
    }

    fn log(&mut self, text: impl FnOnce() -> String) {
        if self.digest.is_none() && !self.trace {
            return;
        }
        let text = text();
        if let Some(digest) = &mut self.digest {
            for byte in text.bytes().chain(self.now.to_le_bytes()) {
                *digest = (*digest ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
            }
        }
        if self.trace {
            println!("{:>10.3} {text}", self.now as f64 / 1000.0);
        }
    }

    /// Runs until `until` (virtual microseconds) or the first violation.
    pub fn run_until(&mut self, until: u64) {
        while self.violation.is_none() {
            let Some(ev) = self.line.next_until(Steady(until)) else { break };
            self.now = self.line.now().0;
            self.events += 1;
            self.log(|| format!("{ev:?}"));
            self.dispatch(ev);
        }
        self.now = self.now.max(until);
    }

    /// Runs until `done` returns true, for at most `limit` microseconds. Returns whether it did.
    pub fn run_while(&mut self, limit: u64, mut done: impl FnMut(&World) -> bool) -> bool {
        let end = self.now + limit;
        while self.now < end && self.violation.is_none() {
            if done(self) {
                return true;
            }
            self.run_until(self.now + 20 * MS);
        }
        done(self)
    }

    fn node(&mut self, osd: OsdId) -> &mut Node {
        self.nodes.get_mut(&osd).expect("every OSD has a node")
    }

    /// Returns whether an event of this incarnation can be handled now. `Some(false)` if the process is
    /// paused and handles it later.
    fn can_run(&mut self, osd: OsdId, life: u64) -> Option<bool> {
        let node = self.node(osd);
        (node.alive && node.life == life).then_some(!node.paused)
    }
}
