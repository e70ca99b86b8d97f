//! The cluster of one seed: processes around the project's cores, and the events that happen to them.
//!
//! | what | where |
//! |---|---|
//! | events, time, paused processes, the log | here |
//! | connections between processes, and datagrams between monitors | `net` |
//! | hosts: clocks, power | `power` |
//! | monitors; those that come and go | `mon`, `members` |
//! | faults that wait for a moment in the monitors' agreement | `ambush` |
//! | the mgr | `mgr` |
//! | sessions with the monitors | `session` |
//! | OSDs; their stores | `osd`, `disk` |
//! | clients and what they do | `client` |
//! | clients with large, crowded and hostile operations | `bulk` |
//! | the client with a model; checks of shards | `verifier`; `shards` |
//! | clients of images: the image code in virtual time | `image` |
//! | the operator: set-up, actions, clean-up | `operator` |
//! | splits, upmaps and edits of CRUSH | `growth` |
//! | faults from the plan | `fault` |
//! | lasting partial faults; what must hold during them | `partial`; `progress` |
//! | two rooms, and what must hold while one is lost; their VMs | `rooms`; `vms` |
//! | the rise of the level | `upgrade` |
//! | checks of the state, for verdicts | `judge` |

mod advice;
mod ageing;
mod agreement;
mod ambush;
mod bulk;
mod client;
mod disk;
mod fault;
mod growth;
mod image;
mod judge;
mod log;
mod members;
mod mgr;
mod mon;
mod net;
mod operator;
mod osd;
mod partial;
mod power;
mod progress;
mod rooms;
mod session;
#[cfg(test)]
mod shard_tests;
mod shards;
mod upgrade;
mod verifier;
mod vms;

pub use agreement::{FastPath, Trace};

use crate::canary::Canary;
use crate::check::{Checks, Wait};
use crate::network::{HostId, Network, Weather};
use crate::plan::{Phase, Planned, Proc};
use crate::rng::Rng;
use crate::shape::Shape;
use crate::timeline::{Instant, Timeline};
use crate::watch::{Beat, Pulse};
use ambush::Lurking;
use cairn_mgr::core::Mgr;
use cairn_mon_client::{
    Update,
    core::{Outcome, Ticket},
};
use cairn_osd::core::QueryToken;
use cairn_osd::persist::Answering;
use cairn_paxos::MonId;
use cairn_types::{OsdId, PgId, PoolId, SocketAddrs};
use client::ClientProc;
pub use log::Listener;
use log::Log;
use mon::Mon;
use net::{ConnKey, Conns, Packet};
use operator::Operator;
use osd::OsdProc;
use power::Machine;
use std::collections::{BTreeMap, VecDeque};

/// The severity of a failure.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// Something happened that must never happen.
    Safety,
    /// Something did not happen although nothing prevented it.
    Liveness,
    /// A core stopped with an error or panicked.
    Crash,
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Kind::Safety => "safety",
            Kind::Liveness => "liveness",
            Kind::Crash => "crash",
        })
    }
}

/// The first failure of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The severity.
    pub kind: Kind,
    /// The time of the failure.
    pub at: Instant,
    /// A description for people.
    pub what: String,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {}: {}", self.kind, self.at, self.what)
    }
}

/// A future event.
enum Ev {
    MonPeer {
        to: u16,
        from: MonId,
        message: Box<cairn_mon::monitor::PeerMessage>,
    },
    MonTimer {
        mon: u16,
        generation: u64,
    },
    MonFlushed {
        mon: u16,
        life: u64,
    },
    /// A request to open a connection reaches its target.
    Syn {
        conn: ConnKey,
    },
    /// The opener learns that the connection is established.
    SynAck {
        conn: ConnKey,
    },
    /// The opener learns that the connection was refused.
    Refused {
        conn: ConnKey,
    },
    /// The opener repeats an unanswered SYN.
    RetransmitSyn {
        conn: ConnKey,
    },
    /// The opener's connection attempt times out.
    ConnectTimeout {
        conn: ConnKey,
    },
    Packet {
        conn: ConnKey,
        end: usize,
        packet: Packet,
    },
    /// A connection has been idle for too long. Both ends detect it on their own.
    Silence {
        conn: ConnKey,
        since: Instant,
    },
    /// One end detects on its own that the other is gone.
    Dropped {
        conn: ConnKey,
        end: usize,
        /// The other end's machine acknowledges nothing.
        is_unanswered: bool,
    },
    SessionTick {
        who: Proc,
        life: u64,
        generation: u64,
    },
    /// A session has an answer or an update for its process.
    SessionFinished {
        who: Proc,
        life: u64,
        ticket: Ticket,
        outcome: Box<Outcome>,
    },
    SessionUpdate {
        who: Proc,
        life: u64,
        update: Box<Update>,
    },
    OsdWake {
        osd: OsdId,
        life: u64,
        generation: u64,
    },
    OsdRestart {
        osd: OsdId,
        life: u64,
    },
    Probed {
        who: Proc,
        life: u64,
        addr: SocketAddrs,
        probe: cairn_types::PathProbe,
    },
    /// Connections send keep-alives over a damaged path.
    KeepAlives,
    MgrTick,
    RoomsTick,
    StorePoll {
        osd: OsdId,
        life: u64,
    },
    StoreRest {
        osd: OsdId,
        life: u64,
        /// The latest token of the store when the event was scheduled. It shows whether anything was
        /// requested since.
        asked: u64,
    },
    StoreQuery {
        osd: OsdId,
        life: u64,
        token: QueryToken,
        answering: Box<Answering>,
    },
    StoreUsage {
        osd: OsdId,
        life: u64,
    },
    StoreSweep {
        osd: OsdId,
        life: u64,
        pgid: PgId,
    },
    ClientWake {
        client: u16,
        life: u64,
        generation: u64,
    },
    ClientThink {
        client: u16,
        life: u64,
    },
    /// The woken tasks of a client's image code run.
    ImageRun {
        client: u16,
        life: u64,
    },
    /// A sleep of the image code ends.
    ImageAlarm {
        client: u16,
        life: u64,
        sleep: u64,
    },
    /// A fenced client restarts.
    ClientRenew {
        client: u16,
        life: u64,
    },
    /// A process dies at the moment that a fault was waiting for.
    Strike {
        process: Proc,
        down_ms: u64,
    },
    /// The operator repeats its request.
    OperatorAsks,
    /// The operator sends a request that was prepared earlier.
    Demand(Box<cairn_mon_api::Request>),
    /// A step of the plan is due.
    Step(usize),
    Undo(fault::Undo),
    /// The periodic check of the cluster is due.
    Look,
}

impl Ev {
    /// The process that handles the event. If it is paused, the event waits.
    fn process(&self, conns: &Conns) -> Option<Proc> {
        match self {
            Ev::MonPeer { to: mon, .. } | Ev::MonTimer { mon, .. } | Ev::MonFlushed { mon, .. } => {
                Some(Proc::Mon(*mon))
            }
            Ev::Syn { conn } => conns.process(*conn, 1),
            Ev::SynAck { conn }
            | Ev::Refused { conn }
            | Ev::RetransmitSyn { conn }
            | Ev::ConnectTimeout { conn } => conns.process(*conn, 0),
            Ev::Packet { conn, end, .. } | Ev::Dropped { conn, end, .. } => conns.process(*conn, *end),
            Ev::Probed { who, .. }
            | Ev::SessionTick { who, .. }
            | Ev::SessionFinished { who, .. }
            | Ev::SessionUpdate { who, .. } => Some(*who),
            Ev::OsdWake { osd, .. }
            | Ev::StorePoll { osd, .. }
            | Ev::StoreRest { osd, .. }
            | Ev::StoreQuery { osd, .. }
            | Ev::StoreUsage { osd, .. }
            | Ev::StoreSweep { osd, .. } => Some(Proc::Osd(*osd)),
            Ev::ClientWake { client, .. }
            | Ev::ClientThink { client, .. }
            | Ev::ImageRun { client, .. }
            | Ev::ImageAlarm { client, .. } => Some(Proc::Client(*client)),
            Ev::Silence { .. }
            | Ev::OsdRestart { .. }
            | Ev::ClientRenew { .. }
            | Ev::Strike { .. }
            | Ev::OperatorAsks
            | Ev::Demand(_)
            | Ev::KeepAlives
            | Ev::MgrTick
            | Ev::RoomsTick
            | Ev::Step(_)
            | Ev::Undo(_)
            | Ev::Look => None,
        }
    }
}

/// The operator's process, in addition to the clients of the shape.
pub(crate) const OPERATOR: Proc = Proc::Client(u16::MAX);

/// The cluster and its surroundings.
pub struct World {
    shape: Shape,
    plan: Vec<Planned>,
    canary: Option<Canary>,
    agreement: agreement::Agreement,
    line: Timeline<Ev>,
    network: Network,
    conns: Conns,
    machines: BTreeMap<HostId, Machine>,
    mons: BTreeMap<u16, Mon>,
    osds: BTreeMap<OsdId, OsdProc>,
    clients: BTreeMap<u16, ClientProc>,
    operator: Operator,
    mgr: Option<Mgr>,
    /// Requests of the mgr since the faults ended.
    calm_plans: u32,
    /// Events that wait for paused processes.
    paused: BTreeMap<Proc, VecDeque<Ev>>,
    pool: Option<PoolId>,
    /// The image was removed at the end of the run.
    image_is_gone: bool,
    /// Number of writes that failed for lack of space.
    refused_full: u64,
    guest: ageing::Guest,
    verifier: verifier::Verifier,
    shards_stored: u64,
    shard_requests: u64,
    rng_disk: Rng,
    rng_power: Rng,
    rng_mon: Rng,
    checks: Checks,
    log: Log,
    failure: Option<Failure>,
    faults: BTreeMap<&'static str, u64>,
    /// The faults have ended, and clients send nothing new.
    calm: bool,
    /// The next leader that reaches this phase dies, for this many milliseconds.
    doom: Option<(Phase, u64)>,
    lurking: Lurking,
    half_broken: partial::HalfBroken,
    progress: progress::Progress,
    rooms: rooms::RoomWatch,
    vms: vms::Vms,
    /// The monitors' addresses that starting processes read.
    conf: Vec<SocketAddrs>,
    /// Number of monitors created so far. Each listens at its own address.
    mons_made: u16,
    settled_at: Option<Instant>,
    events: u64,
    moment: Instant,
    events_now: u64,
    pulse: Pulse,
}

/// More events than this at one moment mean an endless loop.
const EVENTS_AT_ONCE_MAX: u64 = 100_000;
/// Time between two periodic checks of the cluster.
const LOOK_EVERY_MS: u64 = 500;

impl World {
    /// The cluster of a seed before it starts, with the faults of `plan` scheduled.
    pub fn new(
        seed: u64,
        shape: Shape,
        plan: Vec<Planned>,
        canary: Option<Canary>,
        trace: Option<Listener>,
    ) -> World {
        crate::canary::set(canary);
        let machines = power::machines(&shape, &mut Rng::fork(seed, "clocks"));
        let mut world = World {
            machines,
            canary,
            agreement: agreement::Agreement::new(seed),
            line: Timeline::default(),
            network: Network::new(Rng::fork(seed, "network"), Weather::CALM),
            conns: Conns::default(),
            mons: BTreeMap::new(),
            osds: BTreeMap::new(),
            clients: BTreeMap::new(),
            operator: Operator::default(),
            mgr: None,
            calm_plans: 0,
            paused: BTreeMap::new(),
            pool: None,
            image_is_gone: false,
            refused_full: 0,
            guest: ageing::Guest::default(),
            verifier: Default::default(),
            shards_stored: 0,
            shard_requests: 0,
            rng_disk: Rng::fork(seed, "disk"),
            rng_power: Rng::fork(seed, "power"),
            rng_mon: Rng::fork(seed, "mon"),
            checks: Checks::default(),
            log: Log::new(trace),
            failure: None,
            faults: BTreeMap::new(),
            calm: false,
            doom: None,
            lurking: Lurking::default(),
            half_broken: partial::HalfBroken::new(seed),
            progress: progress::Progress::default(),
            rooms: Default::default(),
            vms: Default::default(),
            conf: Vec::new(),
            mons_made: 0,
            settled_at: None,
            events: 0,
            moment: Instant(0),
            events_now: 0,
            pulse: Pulse::default(),
            shape,
            plan,
        };
        world.make_mons();
        world.make_osds(seed);
        world.make_clients(seed);
        world.begin_operator();
        world.begin_mgr();
        for (at, planned) in world.plan.iter().enumerate() {
            world.line.at(planned.at, Ev::Step(at));
        }
        world.line.after_us(LOOK_EVERY_MS * 1_000, Ev::Look);
        world
    }

    /// Runs the cluster until the verdict.
    pub fn run(&mut self) {
        while self.failure.is_none() && self.settled_at.is_none() {
            let Some(event) = self.line.next() else {
                return self.fail(Kind::Liveness, "nothing is left to happen".to_owned());
            };
            self.events += 1;
            self.events_now = if self.now() == self.moment { self.events_now + 1 } else { 0 };
            self.moment = self.now();
            if self.events_now > EVENTS_AT_ONCE_MAX {
                let who =
                    event.process(&self.conns).map_or_else(|| "the world".to_owned(), |who| who.to_string());
                return self.fail(Kind::Liveness, format!("{who} spins: time does not advance"));
            }
            self.pulse.beat(Beat { events: self.events, at: self.moment, who: event.process(&self.conns) });
            self.take(event);
        }
    }

    /// Sets the pulse that receives a heartbeat before each event.
    pub fn watched_by(&mut self, pulse: Pulse) {
        self.pulse = pulse;
    }

    fn take(&mut self, event: Ev) {
        if let Some(who) = event.process(&self.conns)
            && let Some(waiting) = self.paused.get_mut(&who)
        {
            return waiting.push_back(event);
        }
        match event {
            Ev::MonPeer { to, from, message } => self.mon_peer(to, from, *message),
            Ev::MonTimer { mon, generation } => self.mon_timer(mon, generation),
            Ev::MonFlushed { mon, life } => self.mon_flushed(mon, life),
            Ev::Syn { conn } => self.syn(conn),
            Ev::SynAck { conn } => self.syn_ack(conn),
            Ev::Refused { conn } => self.connect_failed(conn, true),
            Ev::RetransmitSyn { conn } => self.retransmit_syn(conn),
            Ev::ConnectTimeout { conn } => self.connect_failed(conn, false),
            Ev::Packet { conn, end, packet } => self.packet(conn, end, packet),
            Ev::Silence { conn, since } => self.silence(conn, since),
            Ev::Dropped { conn, end, is_unanswered } => self.dropped(conn, end, is_unanswered),
            Ev::SessionTick { who, life, generation } => self.session_tick(who, life, generation),
            Ev::SessionFinished { who, life, ticket, outcome } => {
                self.session_finished(who, life, ticket, *outcome);
            }
            Ev::SessionUpdate { who, life, update } => self.session_update(who, life, *update),
            Ev::OsdWake { osd, life, generation } => self.osd_wake(osd, life, generation),
            Ev::OsdRestart { osd, life } => self.osd_restart(osd, life),
            Ev::StorePoll { osd, life } => self.store_poll(osd, life),
            Ev::StoreRest { osd, life, asked } => self.store_rest(osd, life, asked),
            Ev::StoreQuery { osd, life, token, answering } => self.store_query(osd, life, token, answering),
            Ev::StoreUsage { osd, life } => self.store_usage(osd, life),
            Ev::StoreSweep { osd, life, pgid } => self.store_sweep(osd, life, pgid),
            Ev::ClientWake { client, life, generation } => self.client_wake(client, life, generation),
            Ev::ClientThink { client, life } => self.client_think(client, life),
            Ev::ImageRun { client, life } => self.image_run(client, life),
            Ev::ImageAlarm { client, life, sleep } => self.image_alarm(client, life, sleep),
            Ev::ClientRenew { client, life } => self.client_renew(client, life),
            Ev::Strike { process, down_ms } => self.strike(process, down_ms),
            Ev::OperatorAsks => self.ask_next(),
            Ev::Demand(request) => self.demand(*request),
            Ev::Probed { who, life, addr, probe } => self.probed(who, life, addr, probe),
            Ev::KeepAlives => self.keep_alives(),
            Ev::MgrTick => self.mgr_tick(),
            Ev::RoomsTick => self.rooms_tick(),
            Ev::Step(at) => self.step(at),
            Ev::Undo(undo) => self.undo(undo),
            Ev::Look => self.look(),
        }
    }

    fn now(&self) -> Instant {
        self.line.now()
    }

    fn fail(&mut self, kind: Kind, what: String) {
        let at = self.now();
        if self.failure.is_none() {
            self.log.say(at, None, || format!("FAILED {kind}: {what}"));
            self.failure = Some(Failure { kind, at, what });
        }
    }

    /// Whether the process is running in this incarnation.
    fn lives(&self, who: Proc, life: u64) -> bool {
        match who {
            Proc::Mon(n) => self.mons.get(&n).is_some_and(|mon| mon.life == life && mon.monitor.is_some()),
            Proc::Osd(osd) => self.osds.get(&osd).is_some_and(|osd| osd.life == life && osd.core.is_some()),
            OPERATOR => life == 1,
            Proc::Client(n) => {
                self.clients.get(&n).is_some_and(|client| client.life == life && client.session.is_some())
            }
        }
    }

    /// The incarnation in which the process is running; `None` if it is not running.
    fn life(&self, who: Proc) -> Option<u64> {
        let life = match who {
            Proc::Mon(n) => self.mons.get(&n)?.life,
            Proc::Osd(osd) => self.osds.get(&osd)?.life,
            OPERATOR => 1,
            Proc::Client(n) => self.clients.get(&n)?.life,
        };
        self.lives(who, life).then_some(life)
    }

    fn host_of(&self, who: Proc) -> HostId {
        match who {
            Proc::Mon(n) => self.mons.get(&n).map_or(HostId(0), |mon| mon.host),
            Proc::Osd(osd) => self.osds.get(&osd).map_or(HostId(0), |osd| osd.host),
            OPERATOR => self.shape.client_host(self.shape.clients),
            Proc::Client(n) => self.shape.client_host(n),
        }
    }

    /// The first failure, if any.
    pub fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref()
    }

    /// Figures of the run so far.
    pub fn figures(&self) -> Figures {
        Figures {
            virtual_us: self.now().0,
            events: self.events,
            operations: self.checks.operations() + self.verifier.operations,
            monitors: self.checks.mon_map().map_or(0, |map| map.mons.len() as u64),
            refused_full: self.refused_full,
            shards: self.shards_stored,
            replaced_disks: self.osds.values().map(|node| u64::from(node.disks - 1)).sum(),
            longest_wait_us: self.checks.longest_wait_us(),
            waits: self.checks.waits().to_vec(),
            moves: self.checks.moves().to_vec(),
            faults: self.faults.clone(),
            digest: self.log.digest(),
        }
    }
}

/// Figures of a run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Figures {
    /// Virtual time that passed, in microseconds.
    pub virtual_us: u64,
    /// Number of events.
    pub events: u64,
    /// Number of operations that were checked.
    pub operations: u64,
    /// Number of monitors in the newest map.
    pub monitors: u64,
    /// Number of disks that were replaced.
    pub replaced_disks: u64,
    /// Number of shards that were stored.
    pub shards: u64,
    /// Number of writes that failed for lack of space.
    pub refused_full: u64,
    /// Longest time between an operation and its answer, in microseconds.
    pub longest_wait_us: u64,
    /// All answered reads and writes of blocks, in the order of the answers.
    pub waits: Vec<Wait>,
    /// Changes of OSDs in the monitors' map: when, which OSD, and whether it came up (`true`) or went down.
    pub moves: Vec<(Instant, OsdId, bool)>,
    /// Number of faults, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Digest of the log.
    pub digest: u64,
}
