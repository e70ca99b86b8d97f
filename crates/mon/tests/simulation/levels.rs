//! Monitors of two releases in one cluster. They are upgraded and downgraded under faults, then the level rises.
//!
//! An old monitor is this code, given only what a program of its level can read. The world fails if one
//! would have to store anything newer.

use super::{count_of_commands, make_pool, once, seeds};
use crate::harness::{Client, Habit, MS, Weather, World, addr};
use cairn_mon::Canary;
use cairn_mon_api::firewall::{Direction, Rule, TagPatch, Verdict};
use cairn_mon_api::{Answer, Call, ClusterCommand, DaemonNews, Query, Reading, Request, VmCommand};
use cairn_paxos::MonId;
use cairn_types::{Level, Levels};
use cairn_wire::ErrorCode;

const RAISE: Request =
    Request::Cluster(ClusterCommand::Raise(Levels { cluster: Level::NEWEST, clients: Level::FIRST }));

fn ids() -> [MonId; 3] {
    [0, 1, 2].map(MonId)
}

/// A cluster of the last release, whose monitors have these levels.
fn begin(seed: u64, levels: [u8; 3]) -> World {
    Canary::set(None);
    let mut world = World::of_releases(seed, Level::RELEASED, levels.map(Level));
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

/// A request whose result only the newest level can store.
fn new_feature(world: &mut World, at: MonId, tid: u64) -> u64 {
    let rule = Rule {
        verdict: Verdict::Allow,
        direction: Direction::In,
        protocol: None,
        ports: Vec::new(),
        network: None,
        comment: String::new(),
    };
    let patch = TagPatch { tag: format!("t{tid}"), before: Vec::new(), after: vec![rule] };
    let request = Request::Vm(VmCommand::TagRules(patch.into()));
    world.call(at, Call::Change { once: once(tid, 0), request })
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
fn upgrade(seed: u64, canary: Option<Canary>) -> Result<(), String> {
    let mut world = begin(seed, [3, 3, 3]);
    assert!(matches!(world.ask(MonId(0), once(1, 0), make_pool()), Answer::Done { .. }));
    Canary::set(canary);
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
        let (id, level) = (MonId(world.rng.below(3) as u32), Level(3 + world.rng.below(2) as u8));
        replace(&mut world, id, level);
        fault(&mut world);
        let pause = world.rng.below(1_500);
        world.run_ms(pause);
        tid += 1;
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

#[test]
fn a_new_form_that_is_written_too_early_is_found() {
    for (canary, level) in [
        (Canary::WritesNewestForm, "level 4"),
        (Canary::AcceptsNewFeature, "level 4"),
        (Canary::RaisesBlindly, "was written"),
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
    let mut world = begin(1, [4, 4, 4]);
    world.news(MonId(0), DaemonNews::MgrBeacon { name: "a".to_owned(), addr: addr(6000) });
    world.run_ms(100);
    let tag = new_feature(&mut world, MonId(1), 2);
    let says = "this needs level 4, but the cluster has level 3: `cairn upgrade finish` raises it";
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
    let mut world = begin(1, [4, 4, 3]);
    let leader = lead_at(&mut world, Level::NEWEST);
    world.connect(leader, "client.hypervisor", Level::RELEASED);
    world.connect(MonId(1 - leader.0), "osd.7", Level::RELEASED);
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
    let mut world = begin(1, [4, 3, 3]);
    lead_at(&mut world, Level::RELEASED);
    let tag = new_feature(&mut world, MonId(0), 1);
    let (code, why) = refusal(&mut world, tag);
    assert!(code == ErrorCode::OPNOTSUPP && why.contains("runs cairn 0.3.0"), "{why}");
}

/// Starts a stopped cluster of a retired level, and cuts the power again and again while it does. Returns the
/// levels of the maps that were read meanwhile.
fn migrate(seed: u64) -> Vec<Level> {
    let stored = Level(1 + (seed % 2) as u8);
    let mut world = World::of_releases(seed, stored, [Level::NEWEST; 3]);
    world.weather.flush_us = 8 * MS;
    let mut reads = Vec::new();
    while ids().into_iter().any(|id| level(&world, id) == stored) {
        assert!(reads.len() < 3_000, "seed {seed}: the level does not rise");
        reads.extend(ids().map(|id| world.call(id, Call::Read(Query::OsdMap(None)))));
        world.run_until_true(5_000, |world| world.leader().is_some());
        // The entry is proposed, written by some, decided, or applied.
        let step_us = world.rng.below(40 * MS);
        world.run_until(world.now_us + step_us);
        fault(&mut world);
        world.cut.clear();
        ids().into_iter().for_each(|id| world.start(id));
    }
    assert!(world.run_until_true(10_000, World::even), "seed {seed}");
    reads.push(world.call(MonId(0), Call::Read(Query::OsdMap(None))));
    world.run_ms(3_000);
    assert_eq!(world.check.failures.first(), None, "seed {seed}");
    let level_read = |tag| match world.answers.get(tag)? {
        Answer::Read(reading) => match &**reading {
            Reading::OsdMap(map) => Some(map.levels.cluster),
            other => panic!("{other:?}"),
        },
        _ => None,
    };
    reads.iter().filter_map(level_read).collect()
}

#[test]
fn a_stopped_cluster_of_a_retired_level_is_raised_before_it_serves() {
    for seed in seeds(40) {
        let read = migrate(seed);
        assert!(
            !read.is_empty() && read.iter().all(|level| *level == Level::OLDEST_RUNNING),
            "seed {seed}: {read:?}"
        );
    }
}
