//! Tests of a single monitor, event by event: publications, rejections, writes and restarts.

use cairn_core::Core;
use cairn_ha::{BootId, Capacity, Command, Guest, Incarnation, Order, Phase, Renewal, Spec, VmName};
use cairn_mon::monitor::{
    Checkpoint, Effect, Event, Fault, MAX_CALLS, MAX_UNACKNOWLEDGED_EPOCHS, Monitor, Now, PeerMessage, Setup,
    Subscriber, Subscription, WriteBatch,
};
use cairn_mon::service::{Genesis, Refusal};
use cairn_mon_api::message::MonSubscribe;
use cairn_mon_api::{
    Answer, Call, CallTag, ConfigCommand, ConfigSection, DaemonNews, Hardware, Need, NodeCommand, Once,
    OsdCommand, PgCommand, PoolCommand, Publication, Query, Readiness, Reading, Reply, Request, VmCommand,
};
use cairn_paxos::{DurableState, Message, MonId, Slot, Steady, Timing};
use cairn_types::{
    Digest, EntityAddr, Epoch, Fsid, HostName, MonMap, OsdId, OsdUuid, PgId, PgState, PoolId, Timestamp,
    Weight,
};
use cairn_wire::{ErrorCode, RequestId};
use std::collections::BTreeMap;

fn addr(port: u16) -> EntityAddr {
    EntityAddr { socket: ([10, 0, 0, 1], port).into(), nonce: 1 }
}

/// A cluster of one monitor whose disk has no latency.
struct Solo {
    monitor: Monitor,
    disk: DurableState,
    checkpoint: Option<Checkpoint>,
    now_ms: u64,
    tags: u64,
    answers: BTreeMap<CallTag, Answer>,
    published: Vec<Publication>,
    checkpoints: usize,
}

impl Solo {
    fn new() -> Self {
        let mons = [("a".to_owned(), vec![addr(3300)])].into();
        let genesis = Genesis { fsid: Fsid([1; 16]), now: Timestamp(0), mons, auth: Default::default() };
        let setup = Setup::founding(MonId(0), 1, Timing::default(), genesis).expect("sound");
        let (disk, checkpoint) = (setup.log.clone(), setup.checkpoint.clone());
        let mut solo = Solo {
            monitor: Monitor::start(setup, Self::clock(0)).expect("it starts"),
            disk,
            checkpoint,
            now_ms: 0,
            tags: 0,
            answers: BTreeMap::new(),
            published: Vec::new(),
            checkpoints: 0,
        };
        solo.wait(2_000);
        solo
    }

    fn restart(&mut self, listen: Option<cairn_types::SocketAddrs>) {
        let setup = Setup {
            id: MonId(0),
            incarnation: 2,
            timing: Timing::default(),
            log: self.disk.clone(),
            checkpoint: self.checkpoint.clone(),
            mon_map: self.monitor.mon_map().clone(),
            listen,
        };
        self.monitor = Monitor::start(setup, Solo::clock(self.now_ms)).expect("it starts again");
    }

    fn clock(ms: u64) -> Now {
        Now { wall: Timestamp(1_000_000 + ms), steady: Steady(ms * 1_000) }
    }

    fn hand(&mut self, event: Event) {
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            for effect in self.effects(event) {
                match effect {
                    Effect::Write(batch) => {
                        batch.records.iter().for_each(|record| self.disk.absorb(record));
                        events.push(Event::Persisted { batch: batch.number });
                    }
                    Effect::Save(save) => {
                        self.checkpoint = Some(save.encode());
                        self.checkpoints += 1;
                        events.push(Event::Saved { slot: save.slot });
                    }
                    Effect::Answer(tag, answer) => drop(self.answers.insert(tag, answer)),
                    Effect::Publish(_, publication) => self.published.push(publication),
                    Effect::Send(..)
                    | Effect::Probe(..)
                    | Effect::Dial { .. }
                    | Effect::Inform(_)
                    | Effect::Notice(_) => {}
                }
            }
        }
    }

    /// Hands an event to the monitor and carries out none of the effects.
    fn effects(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.monitor.handle(Self::clock(self.now_ms), event, &mut effects);
        effects
    }

    /// Like [`Solo::effects`], but returns only the answers.
    fn answers(&mut self, event: Event) -> Vec<(CallTag, Answer)> {
        let answer = |effect| match effect {
            Effect::Answer(tag, answer) => Some((tag, answer)),
            _ => None,
        };
        self.effects(event).into_iter().filter_map(answer).collect()
    }

    fn wait(&mut self, ms: u64) {
        for _ in 0..ms / 50 {
            self.now_ms += 50;
            self.hand(Event::Tick);
        }
    }

    fn call(&mut self, call: Call) -> CallTag {
        self.tags += 1;
        self.hand(Event::Call { tag: CallTag(self.tags), call });
        CallTag(self.tags)
    }

    fn ask(&mut self, request: Request) -> Answer {
        let id = RequestId { client: 1, incarnation: 0, tid: self.tags };
        let born = self.monitor.state().expect("a state").version();
        let tag = self.call(Call::Change { once: Some(Once { id, born }), request });
        self.answers.remove(&tag).expect("alone, it answers at once")
    }

    fn ok(&mut self, request: Request) -> Reply {
        match self.ask(request) {
            Answer::Done { reply, .. } => reply,
            other => panic!("{other:?}"),
        }
    }

    fn read(&mut self, query: Query) -> Reading {
        let tag = self.call(Call::Read(query));
        match self.answers.remove(&tag) {
            Some(Answer::Read(reading)) => *reading,
            other => panic!("{other:?}"),
        }
    }

    fn subscribe(&mut self, osd_map: Option<(Epoch, Need)>) {
        let who = "osd.0".parse().expect("a name");
        let (mon_map, mgr_map, config) = (Some(Epoch(0)), Some(Epoch(0)), Some(0));
        let maps = MonSubscribe { osd_map, mon_map, mgr_map, config, ..MonSubscribe::default() };
        let wants = Subscription { who, maps };
        self.hand(Event::Subscribe { subscriber: Subscriber(1), wants });
    }
}

fn pool(name: &str, pg_num: u32) -> Request {
    Request::Pool(PoolCommand::Create {
        name: name.to_owned(),
        size: None,
        min_size: None,
        pg_num: Some(pg_num),
        rule: None,
        application: String::new(),
    })
}

fn snap() -> Request {
    Request::Pool(PoolCommand::NextSnap { name: "vms".to_owned() })
}

#[test]
fn a_subscriber_is_told_of_each_committed_change_once() {
    let mut solo = Solo::new();
    solo.subscribe(Some((Epoch(0), Need::Newest)));
    let first = std::mem::take(&mut solo.published);
    assert!(matches!(&first[..], [Publication::OsdMaps(_), Publication::MonMap(_)]), "{first:?}");
    solo.ok(pool("vms", 8));
    let maps = std::mem::take(&mut solo.published);
    let [Publication::OsdMaps(batch)] = &maps[..] else { panic!("{maps:?}") };
    assert_eq!((batch.full.is_none(), batch.increments.len()), (true, 1));
    let (section, option) = (ConfigSection::Global, "osd_heartbeat_grace_ms".to_owned());
    solo.ok(Request::Config(ConfigCommand::Set {
        section,
        option: option.clone(),
        value: "3000".to_owned(),
    }));
    let values = [(option, "3000".to_owned())].into();
    assert_eq!(std::mem::take(&mut solo.published), [Publication::Config { version: 1, values }]);
    solo.hand(Event::News(DaemonNews::MgrBeacon { name: "x".to_owned(), addr: addr(9000) }));
    let mgr = std::mem::take(&mut solo.published);
    assert!(matches!(&mgr[..], [Publication::MgrMap(map)] if map.active.is_some()), "{mgr:?}");
    solo.hand(Event::Unsubscribe { subscriber: Subscriber(1) });
    solo.ok(snap());
    assert_eq!(solo.published, []);
}

#[test]
fn a_slow_subscriber_has_a_bounded_number_of_epochs_under_way() {
    let mut solo = Solo::new();
    solo.ok(pool("vms", 8));
    solo.subscribe(Some((Epoch(0), Need::EveryEpoch)));
    solo.published.clear();
    let have = solo.monitor.state().expect("a state").osd_map().epoch;
    solo.subscribe(Some((have, Need::EveryEpoch)));
    for _ in 0..3 * MAX_UNACKNOWLEDGED_EPOCHS {
        solo.ok(snap());
    }
    let sent = |solo: &Solo| -> usize {
        let batches = solo.published.iter().filter_map(|publication| match publication {
            Publication::OsdMaps(batch) => Some(batch.increments.len()),
            _ => None,
        });
        batches.sum()
    };
    assert_eq!(sent(&solo), MAX_UNACKNOWLEDGED_EPOCHS as usize);
    solo.subscribe(Some((Epoch(have.0 + MAX_UNACKNOWLEDGED_EPOCHS), Need::EveryEpoch)));
    assert_eq!(sent(&solo), 2 * MAX_UNACKNOWLEDGED_EPOCHS as usize);
}

#[test]
fn what_is_on_disk_is_the_checkpoint_and_the_log_beyond_it() {
    let mut solo = Solo::new();
    solo.ok(pool("vms", 8));
    for _ in 0..1_100 {
        solo.ok(snap());
    }
    assert!(solo.checkpoints >= 4 && solo.monitor.log().trimmed().0 > 0);
    let hash = solo.monitor.state().expect("a state").hash();
    let setup = Setup {
        id: MonId(0),
        incarnation: 2,
        timing: Timing::default(),
        log: solo.disk.clone(),
        checkpoint: solo.checkpoint.clone(),
        mon_map: solo.monitor.mon_map().clone(),
        listen: None,
    };
    assert!(setup.checkpoint.as_ref().expect("one").slot < solo.monitor.applied());
    let mut again = Monitor::start(setup, Solo::clock(0)).expect("it starts again");
    again.handle(Solo::clock(0), Event::Tick, &mut Vec::new());
    assert_eq!(again.state().expect("a state").hash(), hash);
    assert_eq!(again.applied(), again.log().decided());
}

#[test]
fn only_an_address_that_others_can_reach_enters_the_monitor_map() {
    for (listen, enters) in [("0.0.0.0:3300", false), ("10.0.0.9:0", false), ("10.0.0.9:3300", true)] {
        let mut solo = Solo::new();
        let before = solo.monitor.mon_map().clone();
        solo.restart(Some(listen.parse().expect("an address")));
        solo.wait(20_000);
        assert_eq!(*solo.monitor.mon_map() != before, enters, "{listen}");
    }
}

#[test]
fn more_calls_than_fit_are_told_so_and_those_that_wait_time_out() {
    let mut solo = Solo::new();
    // The disk does not respond, so nothing more is decided.
    for n in 0..MAX_CALLS as u64 + 1 {
        let id = RequestId { client: 9, incarnation: 0, tid: n };
        let call = Call::Change { once: Some(Once { id, born: 0 }), request: Request::Session };
        let tag = CallTag(1_000 + n);
        let answers = solo.answers(Event::Call { tag, call });
        solo.answers.extend(answers);
    }
    assert_eq!(solo.answers, [(CallTag(1_000 + MAX_CALLS as u64), Answer::Busy)].into());
    solo.now_ms += 10_000;
    let late = solo.answers(Event::Tick);
    assert_eq!(late.len(), MAX_CALLS);
    assert!(late.iter().all(|(_, answer)| *answer == Answer::TimedOut));
}

/// Returns a monitor that joins the cluster, and has not received a state yet.
fn joining(solo: &Solo) -> Monitor {
    let setup = Setup::joining(MonId(1), 1, Timing::default(), solo.monitor.mon_map().clone());
    Monitor::start(setup, Solo::clock(0)).expect("it starts")
}

#[test]
fn a_monitor_without_a_state_forwards_nothing() {
    let mut solo = Solo::new();
    solo.monitor = joining(&solo);
    let digest = DaemonNews::Digest { mgr: "x".to_owned(), digest: Box::default() };
    let forwards = |effect: &Effect| matches!(effect, Effect::Send(_, PeerMessage::News(_)));
    assert!(!solo.effects(Event::News(digest)).iter().any(forwards));
    for (n, call) in [Call::Read(Query::Status), Call::Change { once: None, request: Request::Session }]
        .into_iter()
        .enumerate()
    {
        let tag = CallTag(n as u64);
        assert_eq!(solo.answers(Event::Call { tag, call }), [(tag, Answer::TimedOut)]);
    }
    assert_eq!(solo.monitor.backlog(), 0);
}

/// A monitor with three OSDs and three pools of 65,536 PGs.
fn with_large_pools() -> Solo {
    let mut solo = Solo::new();
    // Without OSDs there is no limit on placement groups per OSD.
    solo.ok(pool("p", 1 << 16));
    solo.ok(pool("q", 1 << 16));
    solo.ok(pool("r", 1 << 16));
    let location = vec![("root".to_owned(), "default".to_owned()), ("host".to_owned(), "n1".to_owned())];
    for n in 0..3u8 {
        let (osd, uuid) = (OsdId(n.into()), OsdUuid([n + 1; 16]));
        let location = location.clone();
        let create = OsdCommand::Create { uuid, id: None, class: None, weight: Weight::ONE, location };
        solo.ok(Request::Osd(create));
        let (public, cluster) = (addr(6800 + u16::from(n)), addr(6900 + u16::from(n)));
        let incarnations = Vec::new();
        solo.ok(Request::Osd(OsdCommand::Boot {
            osd,
            uuid,
            public,
            cluster,
            clean: None,
            incarnations,
            ready: Readiness::default(),
        }));
    }
    solo
}

/// The `n`th of 48 requests that give the large pools temporary acting sets.
fn temporary_sets(n: u32) -> Request {
    let pgs = (0..4096).map(|at| PgId { pool: PoolId(i64::from(n % 3) + 1), seed: (n / 3) * 4096 + at });
    let sets = pgs.map(|pg| (pg, vec![OsdId(2), OsdId(1), OsdId(0)])).collect();
    Request::Pg(PgCommand::Temp { from: OsdId(0), sets })
}

#[test]
fn the_next_leader_knows_that_a_change_was_too_large() {
    let mut solo = with_large_pools();
    for n in 0..24 {
        solo.ok(temporary_sets(n));
    }
    let born = solo.monitor.state().expect("a state").version();
    let once = Some(Once { id: RequestId { client: 7, incarnation: 0, tid: 1 }, born });
    // It removes all sets.
    let request = Request::Osd(OsdCommand::Down { osds: [0, 1, 2].map(OsdId).into() });
    let answer = |solo: &mut Solo| {
        let tag = solo.call(Call::Change { once, request: request.clone() });
        solo.wait(200);
        solo.answers.remove(&tag).expect("an answer")
    };
    let first = answer(&mut solo);
    assert!(matches!(first, Answer::Refused { code: ErrorCode::OVERFLOW, .. }), "{first:?}");
    solo.ok(Request::Pool(PoolCommand::Remove { name: "p".to_owned(), confirm: "p".to_owned() }));
    solo.restart(None);
    solo.wait(2_000);
    assert_eq!(answer(&mut solo), first);
    solo.ok(request);
}

#[test]
fn a_batch_that_is_too_large_for_the_log_is_split() {
    let mut solo = with_large_pools();
    let before = solo.monitor.state().expect("a state").version();
    // The first call gets an entry of its own. The others wait for it, because the disk reports it later, and
    // are then too many for one entry.
    let mut last = WriteBatch::default();
    for n in 0..36u32 {
        let (tag, call) =
            (CallTag(5_000 + n as u64), Call::Change { once: None, request: temporary_sets(n) });
        for effect in solo.effects(Event::Call { tag, call }) {
            if let Effect::Write(batch) = effect {
                last = batch;
            }
        }
    }
    for record in &last.records {
        solo.disk.absorb(record);
    }
    solo.hand(Event::Persisted { batch: last.number });
    solo.wait(200);
    assert_eq!(solo.answers.len(), 36);
    assert!(solo.answers.values().all(|answer| matches!(answer, Answer::Done { .. })));
    let state = solo.monitor.state().expect("a state");
    assert_eq!(state.osd_map().pg_temp.len(), 36 * 4096);
    assert!((4..=9).contains(&(state.version() - before)), "{} entries", state.version() - before);
}

#[test]
fn a_late_copy_of_a_refused_call_is_refused_whatever_has_changed_since() {
    let mut solo = Solo::new();
    solo.ok(pool("vms", 8));
    let once = Some(Once { id: RequestId { client: 7, incarnation: 0, tid: 1 }, born: 0 });
    let call = Call::Change { once, request: pool("vms", 8) };
    let first = solo.call(call.clone());
    let first = solo.answers.remove(&first).expect("an answer");
    assert!(matches!(first, Answer::Refused { code: ErrorCode::EXIST, .. }), "{first:?}");
    solo.ok(Request::Pool(PoolCommand::Remove { name: "vms".to_owned(), confirm: "vms".to_owned() }));
    // The second of these is a copy of the first.
    for _ in 0..2 {
        let message = PeerMessage::Call { incarnation: 5, tag: CallTag(1), call: call.clone() };
        let effects = solo.effects(Event::Peer { from: MonId(9), message });
        assert!(effects.iter().any(|effect| {
            matches!(effect, Effect::Send(MonId(9), PeerMessage::Answer { answer, .. }) if *answer == first)
        }));
    }
    assert!(solo.monitor.state().expect("a state").osd_map().pools.is_empty());
}

#[test]
fn statistics_count_while_they_are_fresh_and_from_the_active_mgr() {
    let mut solo = Solo::new();
    solo.ok(pool("vms", 8));
    solo.hand(Event::News(DaemonNews::MgrBeacon { name: "x".to_owned(), addr: addr(9000) }));
    let clean = "active+clean".parse().expect("a state");
    let digest = Box::new(Digest { pg_states: [(clean, 8)].into(), ..Digest::default() });
    let unknown = |solo: &mut Solo| {
        let Reading::Status(status) = solo.read(Query::Status) else { panic!("status") };
        status.pg.states.contains_key(&PgState::UNKNOWN)
    };
    solo.hand(Event::News(DaemonNews::Digest { mgr: "y".to_owned(), digest: digest.clone() }));
    assert!(unknown(&mut solo), "y is not active");
    solo.hand(Event::News(DaemonNews::Digest { mgr: "x".to_owned(), digest }));
    assert!(!unknown(&mut solo));
    solo.wait(7_950);
    assert!(!unknown(&mut solo));
    solo.wait(50);
    assert!(unknown(&mut solo), "it is 8 s old");
}

#[test]
fn every_query_is_answered_and_an_epoch_that_is_gone_is_named() {
    let mut solo = Solo::new();
    solo.ok(pool("vms", 8));
    for query in [
        Query::Version,
        Query::Status,
        Query::Health,
        Query::OsdTree,
        Query::OsdMap(None),
        Query::OsdMap(Some(Epoch(1))),
        Query::MonMap,
        Query::MgrMap,
        Query::Config,
        Query::Auth,
        Query::Digest,
        Query::Nodes,
        Query::NodeStopChecks,
        Query::OsdStopCheck(Vec::new()),
    ] {
        let reading = format!("{:?}", solo.read(query.clone()));
        let name = format!("{query:?}");
        let name = name.split('(').next().expect("a name");
        assert!(reading.starts_with(name), "{name} got {reading}");
    }
    let tag = solo.call(Call::Read(Query::OsdMap(Some(Epoch(9)))));
    let why = Refusal::NoEpoch { epoch: Epoch(9), first: Epoch(1), last: Epoch(2) }.to_string();
    assert_eq!(solo.answers.remove(&tag), Some(Answer::Refused { code: ErrorCode::NOENT, why }));
}

#[test]
fn a_state_that_cannot_be_read_leaves_the_disk_as_it_was() {
    let mut solo = Solo::new();
    solo.ok(pool("vms", 8));
    let learn = PeerMessage::Log(Message::LearnRequest { from: Slot::ZERO });
    let sent = solo.effects(Event::Peer { from: MonId(1), message: learn });
    let chunk = sent.into_iter().find_map(|effect| match effect {
        Effect::Send(MonId(1), PeerMessage::Log(message @ Message::SnapshotChunk { .. })) => Some(message),
        _ => None,
    });
    let Some(Message::SnapshotChunk { slot, offset, ledger, .. }) = chunk else { panic!("a state is sent") };
    // A later version. The message has its FNV-1a hash.
    let bytes = [0xff, 0xff];
    let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    let (len, bytes) = (bytes.len() as u64, bytes.to_vec().into());
    let newer = Message::SnapshotChunk { slot, offset, len, hash, ledger, bytes };
    solo.monitor = joining(&solo);
    let effects = solo.effects(Event::Peer { from: MonId(0), message: PeerMessage::Log(newer) });
    assert_eq!(solo.monitor.fault(), Some(Fault::Unreadable { slot }));
    // Otherwise the log there would be ahead of the state, and an updated monitor could not start.
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Write(_))), "{effects:?}");
}

#[test]
fn a_monitor_that_was_replaced_stops_and_is_told() {
    let solo = Solo::new();
    let own = solo.monitor.mon_map().clone();
    let hand = |map: &MonMap| {
        let mut monitor = solo.monitor.clone();
        let mut effects = Vec::new();
        monitor.handle(Solo::clock(solo.now_ms), Event::MonMap(map.clone()), &mut effects);
        let informed = effects.into_iter().find_map(|effect| match effect {
            Effect::Inform(former) => Some(former),
            _ => None,
        });
        (monitor.fault(), informed)
    };
    // All monitors of the cluster were lost, and others continue with a log of their own.
    let rebuilt = MonMap { epoch: Epoch(own.epoch.0 + 1_000), created: Timestamp(9), ..own.clone() };
    assert_eq!(hand(&rebuilt), (Some(Fault::Replaced), None));
    // The other way round, the sender does not know yet.
    let former = MonMap { epoch: Epoch(0), created: Timestamp(9), ..own.clone() };
    assert_eq!(hand(&former), (None, Some(former)));
    let newer = MonMap { epoch: own.epoch.next(), ..own };
    assert_eq!(hand(&newer), (None, None));
}

#[test]
fn machines_renew_leases_while_there_are_vms() {
    let mut solo = Solo::new();
    let node: HostName = "n1".parse().expect("a name");
    let maps = MonSubscribe { vms: Some(false), lease: true, ..MonSubscribe::default() };
    let wants = Subscription { who: "client.n1".parse().expect("a name"), maps };
    solo.hand(Event::Subscribe { subscriber: Subscriber(1), wants });
    let renew = |solo: &mut Solo, guests| {
        let sent = Steady(solo.now_ms);
        let capacity = Capacity {
            memory_mib: 65_536,
            host: Some(cairn_ha::Host { features: Hardware::new(1).needs(), ..Default::default() }),
            ..Capacity::default()
        };
        let renewal = Renewal { boot: BootId(1), sent, capacity, guests, ..Renewal::default() };
        solo.hand(Event::News(DaemonNews::Renewal { node: node.clone(), renewal: Box::new(renewal) }));
        std::mem::take(&mut solo.published)
    };
    solo.ok(Request::Node(NodeCommand::Put {
        name: node.clone(),
        public: vec![[10, 0, 0, 1].into()],
        cluster: vec![],
        version: "1".to_owned(),
        labels: None,
        authority: None,
    }));
    let version = solo.monitor.state().expect("a state").version();
    assert_eq!(renew(&mut solo, BTreeMap::new()), [], "there is no VM");
    solo.wait(5_000);
    assert_eq!(solo.monitor.state().expect("a state").version(), version, "it costs nothing");

    let vm: VmName = "web".parse().expect("a name");
    let create =
        VmCommand::Create { vm: vm.clone(), hardware: Hardware::new(1).into(), spec: Spec::default() };
    solo.ok(Request::Vm(create));
    assert_eq!(std::mem::take(&mut solo.published), [Publication::HasVms(true)]);
    let lease = |published: &[Publication]| match published {
        [.., Publication::Lease(answer)] => answer.orders.values().map(|vm| vm.order).collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    assert_eq!(lease(&renew(&mut solo, BTreeMap::new())), []);
    solo.ok(Request::Vm(VmCommand::Ha(Command::Start { vm: vm.clone() })));
    assert_eq!(lease(&std::mem::take(&mut solo.published)), [Order::Start], "without another renewal");
    let incarnation = Incarnation(1);
    renew(&mut solo, [(incarnation, Guest::Running)].into());
    let Reading::Vms(state) = solo.read(Query::Vms) else { panic!("the VMs") };
    assert_eq!(state.vms[&vm].placement.phase, Phase::Started);
    // The machine stays silent. There is no other one, so the VM is not fenced.
    solo.wait(10_000);
    let Reading::Vms(state) = solo.read(Query::Vms) else { panic!("the VMs") };
    assert_eq!(state.vms[&vm].placement.incarnation, incarnation);
    assert_eq!(state.vms[&vm].placement.status.halt, Some(cairn_ha::Halt::MachineLost));
}

#[test]
fn a_container_without_its_root_is_not_started() {
    let mut solo = Solo::new();
    let vm: VmName = "box".parse().expect("a name");
    let hardware = Hardware { is_container: true, ..Hardware::new(1) };
    solo.ok(Request::Vm(VmCommand::Create {
        vm: vm.clone(),
        hardware: hardware.into(),
        spec: Spec::default(),
    }));
    let answer = solo.ask(Request::Vm(VmCommand::Ha(Command::Start { vm })));
    let why = "container box has no root file system: attach one as disk0".to_owned();
    assert_eq!(answer, Answer::Refused { code: ErrorCode::INVAL, why });
}
