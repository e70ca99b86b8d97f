//! Monitors of four releases in one cluster. They are upgraded and downgraded under faults, then the level rises.
//!
//! An old monitor is this code, given only what a program of its level can read. The world fails if one
//! would have to store anything newer.

use super::{count_of_commands, make_pool, once, seeds};
use crate::harness::{Client, Habit, MS, Weather, World, addr};
use cairn_mon::monitor::LevelCanary;
use cairn_mon_api::notices::{Address, NoticeEvent, Secret};
use cairn_mon_api::{Answer, Call, ClusterCommand, DaemonNews, NoticeCommand, Query, Request};
use cairn_paxos::MonId;
use cairn_types::{HealthCode, Level, Levels};
use cairn_wire::ErrorCode;

const RAISE: Request =
    Request::Cluster(ClusterCommand::Raise(Levels { cluster: Level::NEWEST, clients: Level::FIRST }));

fn ids() -> [MonId; 3] {
    [0, 1, 2].map(MonId)
}

/// A cluster of the first level with a pool, whose monitors have these levels.
fn begin(seed: u64, levels: [u8; 3], canary: Option<LevelCanary>) -> World {
    let mut world = World::of_releases(seed, levels.map(Level), canary);
    assert!(world.run_until_true(5_000, |world| world.leader().is_some()), "seed {seed}: no first leader");
    world
}

fn level(world: &World, id: MonId) -> Level {
    world.monitor(id).state().expect("a state").level()
}

fn replace(world: &mut World, id: MonId, level: Level) {
    world.crash(id);
    world.hosts.get_mut(&id).expect("a host").level = Some(level);
    world.start(id);
}

/// A request whose result can only be stored at the second level.
fn new_feature(world: &mut World, at: MonId, tid: u64) -> u64 {
    let (code, summary, next_step) = (HealthCode::MixedVersions, String::new(), String::new());
    let events = vec![NoticeEvent::Health { code, level: None, summary, next_step }];
    let request = Request::Notice(NoticeCommand::Record { mgr: "a".to_owned(), after: 0, events });
    world.call(at, Call::Change { once: once(tid, 0), request })
}

/// Adds the target and the active mgr that [`new_feature`] needs.
fn prepare_feature(world: &mut World, at: MonId, tid: u64) {
    let address =
        Address::Webhook { url: Secret("https://ops.example/".to_owned()), token: None, payload: None };
    let request = Request::Notice(NoticeCommand::Add { name: "ops".to_owned(), address });
    world.call(at, Call::Change { once: once(tid, 0), request });
    world.news(at, DaemonNews::MgrBeacon { name: "a".to_owned(), addr: addr(6000) });
    world.run_ms(100);
}

fn fault(world: &mut World) {
    let id = MonId(world.rng.below(3) as u32);
    match world.rng.below(6) {
        0 => world.crash(id),
        1 => world.isolate(id),
        2 => ids().into_iter().for_each(|id| world.crash(id)),
        _ => {
            world.cut.clear();
            ids().into_iter().for_each(|id| world.start(id));
        }
    }
}

/// Runs one seed, and returns the first failure.
fn upgrade(seed: u64, canary: Option<LevelCanary>) -> Result<(), String> {
    let mut world = begin(seed, [1, 1, 1], canary);
    assert!(matches!(world.ask(MonId(0), once(1, 0), make_pool()), Answer::Done { .. }));
    world.clients = (1..=2).map(|n| Client::new(n, 60, Habit::SameId)).collect();
    (0..2).for_each(|n| world.wake_client(n, 1));
    world.weather = Weather {
        loss_permille: 30,
        dup_permille: 30,
        slow_permille: 50,
        slow_us: 200 * MS,
        flush_us: 8 * MS,
    };
    let mut tid = 1;
    // Forwards and back, as often as it happens. New features are asked for all the time.
    for _ in 0..12 {
        let (id, level) =
            (MonId(world.rng.below(3) as u32), Level([1, 2, 3, 4][world.rng.below(4) as usize]));
        replace(&mut world, id, level);
        fault(&mut world);
        let pause = world.rng.below(1_500);
        world.run_ms(pause);
        tid += 2;
        prepare_feature(&mut world, id, tid - 1);
        new_feature(&mut world, id, tid);
        world.run_ms(300);
    }
    // Only forwards, while an operator tries to finish too early. The power fails while the level rises.
    for round in 0..12 {
        let id = MonId(world.rng.below(3) as u32);
        if round > 3 && world.hosts[&id].level < Some(Level::NEWEST) {
            replace(&mut world, id, Level::NEWEST);
        }
        let (pause, step_us) = (world.rng.below(2_500), world.rng.below(25 * MS));
        world.run_ms(pause);
        tid += 1;
        world.call(id, Call::Change { once: once(tid, 0), request: RAISE });
        world.run_until(world.now_us + step_us);
        fault(&mut world);
    }
    (world.weather, world.cut) = Default::default();
    ids().into_iter().for_each(|id| replace(&mut world, id, Level::NEWEST));
    for _ in 0..10 {
        world.run_ms(3_000);
        tid += 1;
        world.call(MonId(0), Call::Change { once: once(tid, 0), request: RAISE });
    }
    let is_done =
        world.run_until_true(60_000, |world| world.clients.iter().all(Client::done) && world.even());
    if let Some(failure) = world.check.failures.first() {
        return Err(failure.clone());
    }
    assert!(is_done, "seed {seed}: not all is well");
    assert_eq!(ids().map(|id| level(&world, id)), [Level::NEWEST; 3], "seed {seed}");
    let (asked, given, counted) = count_of_commands(&world);
    assert_eq!((asked, asked), (given, counted), "seed {seed}");
    Ok(())
}

#[test]
fn monitors_go_forwards_and_back_and_then_raise_the_level() {
    for seed in seeds(20) {
        assert_eq!(upgrade(seed, None), Ok(()), "seed {seed}");
    }
}

#[cfg(feature = "canary")]
#[test]
fn a_new_form_that_is_written_too_early_is_found() {
    for (canary, level) in [
        (LevelCanary::WritesNewestForm, "level 4"),
        (LevelCanary::AcceptsNewFeature, "level 2"),
        (LevelCanary::RaisesBlindly, "was written"),
    ] {
        let found = (1..=20).find_map(|seed| upgrade(seed, Some(canary)).err());
        assert!(found.as_ref().is_some_and(|failure| failure.contains(level)), "{canary:?}: {found:?}");
    }
}

#[track_caller]
fn refusal(world: &mut World, tag: u64) -> (ErrorCode, String) {
    world.run_until_true(5_000, |world| world.answers.contains_key(&tag));
    match world.answers.remove(&tag) {
        Some(Answer::Refused { code, why }) => (code, why),
        other => panic!("{other:?}"),
    }
}

/// Restarts leaders until a monitor with this level leads, and returns it.
fn lead_at(world: &mut World, level: Level) -> MonId {
    loop {
        assert!(world.run_until_true(10_000, World::even));
        let leader = world.leader().expect("a leader");
        if world.hosts[&leader].level == Some(level) {
            return leader;
        }
        world.crash(leader);
        assert!(world.run_until_true(10_000, |world| world.leader().is_some()));
        world.start(leader);
    }
}

#[test]
fn a_new_feature_is_refused_with_the_command_that_raises_the_level() {
    let mut world = begin(1, [4, 4, 4], None);
    prepare_feature(&mut world, MonId(0), 1);
    let tag = new_feature(&mut world, MonId(1), 2);
    let says = "this needs level 2, but the cluster has level 1: `cairn upgrade finish` raises it";
    assert_eq!(refusal(&mut world, tag), (ErrorCode::OPNOTSUPP, says.to_owned()));

    // The mgr's build is unknown until it connects.
    let tag = world.call(MonId(1), Call::Change { once: once(3, 0), request: RAISE });
    let (code, why) = refusal(&mut world, tag);
    assert!(code == ErrorCode::AGAIN && why.contains("whether mgr.a can read"), "{why}");
    let follower = ids().into_iter().find(|id| Some(*id) != world.leader()).expect("three");
    world.connect(follower, "mgr.a", Level::NEWEST);
    world.run_ms(1_100);
    assert!(matches!(world.ask(MonId(1), once(4, 0), RAISE), Answer::Done { .. }));
    assert_eq!(world.written, Level::NEWEST, "older monitors must not read on");
    let tag = new_feature(&mut world, MonId(1), 5);
    world.run_ms(100);
    assert!(matches!(world.answers[&tag], Answer::Done { .. }));
}

#[test]
fn the_level_does_not_rise_above_a_daemon_but_above_a_client() {
    let mut world = begin(1, [4, 4, 3], None);
    let leader = lead_at(&mut world, Level::NEWEST);
    world.connect(leader, "client.hypervisor", Level::FIRST);
    world.connect(MonId(1 - leader.0), "osd.7", Level::FIRST);
    world.run_ms(1_100);
    let tag = world.call(leader, Call::Change { once: once(1, 0), request: RAISE });
    let (code, why) = refusal(&mut world, tag);
    assert!(code == ErrorCode::BUSY && why.starts_with("level 4 is too new for mon.c, osd.7: "), "{why}");

    ids().into_iter().filter(|id| *id != leader).for_each(|id| replace(&mut world, id, Level::NEWEST));
    world.run_ms(5_000);
    assert!(matches!(world.ask(leader, once(2, 0), RAISE), Answer::Done { .. }));
}

#[test]
fn a_call_that_the_leader_cannot_read_gets_an_error() {
    let mut world = begin(1, [2, 1, 1], None);
    lead_at(&mut world, Level::FIRST);
    let tag = world.call(MonId(0), Call::Read(Query::Versions));
    let (code, why) = refusal(&mut world, tag);
    assert!(code == ErrorCode::OPNOTSUPP && why.contains("runs cairn 0.1.0"), "{why}");
}
