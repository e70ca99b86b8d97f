//! Robustness tests. A client or OSD with a valid certificate may send anything that can be decoded, and must
//! never be able to stop a monitor. Messages from other monitors must never cause a panic.
//!
//! The tests alter a few bytes of calls, notifications and messages in transit, so that they fit the current
//! situation. Some clusters run on with the altered messages. In other runs only copies of single monitors
//! receive them, which is a thousand times cheaper.

use crate::harness::{LoneMonitor, MS, World, addr, carries_values};
use cairn_core::Steady;
use cairn_core::kit::Rng;
use cairn_core::kit::storms;
use cairn_ha::{BootId, Capacity, Command, Guest, Incarnation, Renewal, Rule, Spec, VmName};
use cairn_mon::monitor::{Event, Monitor, PeerMessage, Subscriber, Subscription};
use cairn_mon::service::ClusterState;
use cairn_mon_api::message::MonSubscribe;
use cairn_mon_api::{
    AuthCommand, Call, CallTag, ClusterCommand, ConfigCommand, ConfigSection, DaemonNews, Evidence,
    FailureReport, Hardware, MonCommand, Need, NodeCommand, Once, OsdCommand, PgCommand, PoolCommand,
    PoolSetting, Query, Readiness, Request, VmCommand,
};
use cairn_paxos::MonId;
use cairn_types::{
    AuthKey, Epoch, Fenced, KeyHash, OsdFlag, OsdId, OsdUuid, PgId, PoolId, Rights, SessionId, Timestamp,
    Weight,
};
use cairn_wire::RequestId;
use cairn_wire::fuzzing::garble;
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

fn requests(n: u64) -> Vec<Request> {
    let osd = OsdId(n as i32 % 8);
    let pool = || "vms".to_owned();
    let pg = PgId { pool: PoolId(1), seed: n as u32 % 8 };
    let create = OsdCommand::Create {
        uuid: OsdUuid([n as u8 % 8 + 1; 16]),
        id: None,
        class: None,
        weight: Weight::ONE,
        location: vec![("root".into(), "default".into()), ("host".into(), format!("h{}", n % 3))],
    };
    vec![
        Request::Osd(create),
        Request::Osd(OsdCommand::Boot {
            osd,
            uuid: OsdUuid([n as u8 % 8 + 1; 16]),
            public: addr(7_000),
            cluster: addr(8_000),
            clean: None,
            incarnations: vec![n % 4],
            ready: Readiness { commit_us: Some(n as u32), is_needed: n.is_multiple_of(3) },
        }),
        Request::Osd(OsdCommand::Reweight { osd, weight: Weight::ONE }),
        Request::Osd(OsdCommand::In { osds: vec![osd] }),
        Request::Osd(OsdCommand::Down { osds: vec![osd] }),
        Request::Osd(OsdCommand::Lost { osd, confirmed: true }),
        Request::Osd(OsdCommand::Purge { osd, confirmed: true }),
        Request::Osd(OsdCommand::PrimaryAffinity { osd, affinity: Weight::ZERO }),
        Request::Osd(OsdCommand::CrushPlace {
            osd,
            weight: Some(Weight::ONE),
            class: Some("ssd".into()),
            location: vec![("root".into(), "default".into()), ("host".into(), format!("h{}", n % 3))],
        }),
        Request::Osd(OsdCommand::Out { osds: vec![osd] }),
        Request::Osd(OsdCommand::Destroy { osd, confirmed: true }),
        Request::Pool(PoolCommand::Create {
            name: pool(),
            size: Some(3),
            min_size: Some(2),
            pg_num: Some(8),
            rule: None,
            application: "rbd".to_owned(),
        }),
        Request::Pool(PoolCommand::Set { name: pool(), setting: PoolSetting::MinSize(1) }),
        Request::Pool(PoolCommand::Set { name: pool(), setting: PoolSetting::Size(n as u8 % 4) }),
        Request::Pool(PoolCommand::Set { name: pool(), setting: PoolSetting::PgNum(n as u32) }),
        Request::Pool(PoolCommand::Set { name: pool(), setting: PoolSetting::QuotaBytes(n) }),
        Request::Pool(PoolCommand::NextSnap { name: pool() }),
        Request::Pool(PoolCommand::Remove { name: pool(), confirm: pool() }),
        Request::Pg(PgCommand::UpThru { osd, up_from: Epoch(3), want: Epoch(4) }),
        Request::Pg(PgCommand::Temp { from: osd, sets: [(pg, vec![osd, OsdId(1)])].into() }),
        Request::Pg(PgCommand::Upmap { pg, set: Some(vec![osd, OsdId(1), OsdId(2)]) }),
        Request::Pg(PgCommand::UpmapItems { pg, items: Some(vec![(osd, OsdId(1))]) }),
        Request::Cluster(ClusterCommand::Flag { flag: OsdFlag::NoOut, on: n.is_multiple_of(2) }),
        Request::Cluster(ClusterCommand::Block {
            who: Fenced::Session(SessionId(n)),
            addr: None,
            for_ms: 1_000 * n,
        }),
        Request::Cluster(ClusterCommand::Unblock { who: Fenced::Session(SessionId(n)) }),
        Request::Auth(AuthCommand::Create {
            name: "client.a".parse().expect("a name"),
            key: AuthKey { hash: KeyHash([7; 32]), expires: Timestamp(1) },
            rights: Rights::Operator,
        }),
        Request::Auth(AuthCommand::Remove { name: "client.a".parse().expect("a name") }),
        Request::Mon(MonCommand::Add { name: "z".to_owned(), addrs: vec![addr(4_000)] }),
        Request::Mon(MonCommand::Remove { name: "a".to_owned() }),
        Request::Session,
        Request::Config(ConfigCommand::Set {
            section: ConfigSection::Global,
            option: "mon_mgr_beacon_grace_ms".to_owned(),
            value: n.to_string(),
        }),
        Request::Node(NodeCommand::Put {
            name: "n1".parse().expect("a name"),
            public: vec![[10, 0, 0, 1].into()],
            cluster: vec![],
            version: "1".to_owned(),
            labels: None,
            authority: None,
        }),
        Request::Vm(VmCommand::Create {
            vm: vm(n),
            hardware: Hardware::new(1).into(),
            spec: Spec::default(),
        }),
        Request::Vm(VmCommand::Ha(Command::Start { vm: vm(n) })),
        Request::Vm(VmCommand::Ha(Command::Stop { vm: vm(n), at_once: true })),
        Request::Vm(VmCommand::Ha(Command::AddRule {
            rule: Rule::Apart([vm(0), vm(1)].into()),
            accepts_moves: true,
        })),
    ]
}

fn vm(n: u64) -> VmName {
    format!("vm{}", n % 3).parse().expect("a name")
}

/// A machine with a guest that the monitors may know.
fn renewal(incarnation: u64) -> DaemonNews {
    let renewal = Renewal {
        unreachable: None,
        boot: BootId(1),
        sent: Steady(incarnation),
        capacity: Capacity {
            memory_mib: 65_536,
            host: Some(cairn_ha::Host { features: Hardware::new(1).needs(), ..Default::default() }),
            ..Capacity::default()
        },
        guests: [(Incarnation(incarnation), Guest::Running)].into(),
        shuts_down: incarnation.is_multiple_of(7),
        statuses: [(Incarnation(incarnation), cairn_ha::Status { is_emulated: true, ..Default::default() })]
            .into(),
        first_version: incarnation,
    };
    DaemonNews::Renewal { node: "n1".parse().expect("a name"), renewal: Box::new(renewal) }
}

/// Runs three monitors while requests, notifications or their own messages are altered in transit.
fn storm(seed: u64, lies: Lies) -> u64 {
    let mut world = World::new(seed, 3);
    assert!(world.run_until_true(5_000, |world| world.leader().is_some()), "no first leader");
    let (mut rng, mut changed) = (Rng::new(seed ^ 0xbad), 0);
    world.liar = (lies == Lies::OfMonitors).then(|| rng.clone());
    for n in 0..60 {
        let at = MonId(rng.below(3) as u32);
        let mut all = requests(rng.below(64));
        let request = all.swap_remove(rng.below(all.len() as u64) as usize);
        let call = match rng.below(8) {
            0 => Call::Read(Query::Version),
            _ => Call::Change { once: None, request },
        };
        let call = if rng.permille(700) { garble(&call, |bound| rng.below(bound)) } else { Some(call) };
        if let Some(call) = call {
            changed += 1;
            world.call(at, call);
        }
        let report = FailureReport {
            reporter: OsdId(n % 4),
            target: OsdId(1),
            up_from: Epoch(3),
            evidence: Evidence::Refused,
        };
        for news in [DaemonNews::Failure(report), renewal(rng.below(4))] {
            if let Some(news) = garble(&news, |bound| rng.below(bound)) {
                changed += 1;
                world.news(at, news);
            }
        }
        world.run_until(world.now_us + rng.below(60 * MS));
    }
    world.run_ms(3_000);
    // Paxos trusts other monitors. A monitor whose log differs from the others' must stop and report it.
    if lies == Lies::OfClients {
        assert!(world.check.failures.is_empty(), "{:?}", world.check.failures);
        assert!(world.leader().is_some(), "nobody leads");
    }
    changed + world.lies
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Lies {
    /// Messages from clients and OSDs.
    OfClients,
    OfMonitors,
}

/// Number of copies of a monitor at one moment, and of events sent to each.
const COPIES: u64 = 16;
const LIFE: u64 = 32;
/// Recent messages per monitor that can be altered.
const HEARD_MAX: usize = 32;

/// Returns a malicious message from a client or OSD.
fn lie(rng: &mut Rng, state: &ClusterState, tid: u64) -> Option<Event> {
    let mut all = requests(rng.below(64));
    all.push(Request::Osd(OsdCommand::CrushSet { bytes: state.osd_map().crush.bytes().to_vec().into() }));
    let request = all.swap_remove(rng.below(all.len() as u64) as usize);
    let osd = OsdId(rng.below(4) as i32);
    let event = match rng.below(16) {
        0 => {
            let evidence = Evidence::Silence { for_ms: rng.below(9_000) };
            let report = FailureReport { reporter: OsdId(1), target: osd, up_from: Epoch(3), evidence };
            Event::News(garble(&DaemonNews::Failure(report), |bound| rng.below(bound))?)
        }
        1 => {
            let news = match rng.below(3) {
                2 => renewal(rng.below(4)),
                0 => DaemonNews::OsdBeacon { osd, up_from: Epoch(3) },
                _ => DaemonNews::MgrBeacon { name: "a".to_owned(), addr: addr(9_000) },
            };
            Event::News(garble(&news, |bound| rng.below(bound))?)
        }
        2 => {
            let epoch = |rng: &mut Rng| Epoch([0, 1, rng.below(64) as u32, u32::MAX][rng.below(4) as usize]);
            let need = if rng.permille(500) { Need::EveryEpoch } else { Need::Newest };
            let wants = Subscription {
                who: "osd.0".parse().expect("a name"),
                maps: MonSubscribe {
                    osd_map: Some((epoch(rng), need)),
                    mon_map: Some(epoch(rng)),
                    mgr_map: Some(epoch(rng)),
                    config: Some(rng.below(9)),
                    tasks: Some(rng.below(9)),
                    vms: Some(rng.permille(500)),
                    lease: rng.permille(500),
                    schedules: Some(rng.below(9)),
                },
            };
            Event::Subscribe { subscriber: Subscriber(rng.below(4)), wants }
        }
        3 => {
            let call = garble(&Call::Read(Query::OsdMap(Some(Epoch(1)))), |bound| rng.below(bound))?;
            Event::Call { tag: CallTag(tid), call }
        }
        _ => {
            let request = garble(&request, |bound| rng.below(bound))?;
            let id = RequestId { client: 7, incarnation: 0, tid };
            let once = Once { id, born: state.version() };
            let once = if rng.permille(50) { garble(&once, |bound| rng.below(bound))? } else { once };
            Event::Call { tag: CallTag(tid), call: Call::Change { once: Some(once), request } }
        }
    };
    Some(event)
}

/// Sends malicious requests to copies of a single monitor, which decides accepted ones immediately.
fn siege_by_clients(seed: u64) -> u64 {
    let mut world = World::new(seed, 1);
    assert!(world.run_until_true(5_000, |world| world.leader().is_some()), "no first leader");
    let (mut rng, mut lies, mut tid) = (Rng::new(seed ^ 0xbad), 0, 1 << 32);
    for n in 0..60 {
        let mut all = requests(rng.below(64));
        // Create OSDs and a pool first.
        let at =
            if n < 12 { [0, 1, 10][n % 3].min(all.len() - 1) } else { rng.below(all.len() as u64) as usize };
        tid += 1;
        let once = Once { id: RequestId { client: 8, incarnation: 0, tid }, born: 0 };
        world.call(MonId(0), Call::Change { once: Some(once), request: all.swap_remove(at) });
        world.run_ms(rng.below(40));
        let host = &world.hosts[&MonId(0)];
        let Some(state) = host.monitor.as_ref().and_then(Monitor::state) else { break };
        for _ in 0..COPIES {
            let Some(mut lone) = LoneMonitor::of(host, world.now_us) else { break };
            for _ in 0..LIFE {
                tid += 1;
                match rng.below(16) {
                    0 => lone.tick(),
                    1..=3 => lone.go_on(8),
                    _ => {
                        let lie = lie(&mut rng, state, tid);
                        lies += u64::from(lie.is_some());
                        lie.into_iter().for_each(|lie| lone.tell(lie));
                    }
                }
            }
            lone.settle();
        }
    }
    lies
}

/// Sends altered messages to copies of three monitors while these decide changes.
fn siege_by_monitors(seed: u64) -> u64 {
    let mut world = World::new(seed, 3);
    let lies = Rc::new(Cell::new(0));
    let (told, mut rng) = (lies.clone(), Rng::new(seed ^ 0xbad));
    let mut heard: BTreeMap<MonId, VecDeque<(MonId, PeerMessage)>> = BTreeMap::new();
    world.listener = Some(Box::new(move |host, now_us, from, message| {
        let Some(id) = host.monitor.as_ref().map(|monitor| monitor.log().id()) else { return };
        let heard = heard.entry(id).or_default();
        // Do not alter values to be decided: the monitors cannot detect such changes.
        if carries_values(message) {
            return;
        }
        heard.truncate(HEARD_MAX);
        heard.push_front((from, message.clone()));
        if !rng.permille(250) {
            return;
        }
        let Some(mut lone) = LoneMonitor::of(host, now_us) else { return };
        lone.may_stop = true;
        for _ in 0..LIFE {
            match rng.below(16) {
                0 => lone.tick(),
                1..=3 => lone.go_on(8),
                _ => {
                    let at = if rng.permille(300) { 0 } else { rng.below(heard.len() as u64) as usize };
                    let (from, message) = &heard[at];
                    let Some(message) = garble(message, |bound| rng.below(bound)) else { continue };
                    if carries_values(&message) {
                        continue;
                    }
                    told.set(told.get() + 1);
                    lone.tell(Event::Peer { from: *from, message });
                }
            }
            if lone.has_stopped {
                return;
            }
        }
        lone.settle();
    }));
    assert!(world.run_until_true(5_000, |world| world.leader().is_some()), "no first leader");
    for n in 0..60 {
        let at = MonId(world.rng.below(3) as u32);
        let mut all = requests(world.rng.below(64));
        let at_request = world.rng.below(all.len() as u64) as usize;
        let once = Once { id: RequestId { client: 8, incarnation: 0, tid: n + 1 }, born: 0 };
        world.call(at, Call::Change { once: Some(once), request: all.swap_remove(at_request) });
        if world.rng.permille(50) {
            world.crash(at);
            world.run_ms(300);
            world.start(at);
        }
        let pause = world.rng.below(60);
        world.run_ms(pause);
    }
    lies.get()
}

/// Runs the expensive test for every eighth seed and the cheap one for all others.
fn either(seed: u64, storm: impl FnOnce(u64) -> u64, siege: impl FnOnce(u64) -> u64) -> u64 {
    if seed.is_multiple_of(8) { storm(seed) } else { siege(seed) }
}

#[test]
fn no_request_that_decodes_ends_a_monitor() {
    storms(|seed| either(seed, |seed| storm(seed, Lies::OfClients), siege_by_clients));
}

#[test]
fn no_message_of_a_monitor_that_decodes_makes_another_panic() {
    storms(|seed| either(seed, |seed| storm(seed, Lies::OfMonitors), siege_by_monitors));
}
