//! Simulation of three and five monitors with message loss, delay, reordering and duplication, network
//! partitions and power failures, generated from a seed.

#[path = "simulation/hostile.rs"]
mod hostile;
#[path = "simulation/levels.rs"]
mod levels;
#[path = "simulation/rejections.rs"]
mod rejections;
#[path = "simulation/slow.rs"]
mod slow;

use crate::harness::{Client, Habit, MS, Weather, World, addr};
use cairn_mon_api::{
    Answer, AuthCommand, Call, DaemonNews, Evidence, FailureReport, MonCommand, Once, OsdCommand,
    PoolCommand, Query, Readiness, Reading, Reply, Request,
};
use cairn_paxos::MonId;
use cairn_types::{EntityAddr, Epoch, MonMap, OsdId, OsdUuid, SnapId, Weight};
use cairn_wire::RequestId;
use std::collections::BTreeSet;

const STORM: Weather =
    Weather { loss_permille: 60, dup_permille: 60, slow_permille: 100, slow_us: 400 * MS, flush_us: 8 * MS };

fn seeds(default: u64) -> Vec<u64> {
    cairn_core::kit::seeds::range(1..default + 1).collect()
}

fn once(tid: u64, born: u64) -> Option<Once> {
    Some(Once { id: RequestId { client: 999, incarnation: 0, tid }, born })
}

fn make_pool() -> Request {
    Request::Pool(PoolCommand::Create {
        name: "vms".to_owned(),
        size: None,
        min_size: None,
        pg_num: None,
        rule: None,
        application: "rbd".to_owned(),
    })
}

/// Runs one seed. Clients request numbers during faults, then all faults end.
fn storm(seed: u64, count: u16, habit: Habit) -> World {
    const CLIENTS: u64 = 3;
    const COMMANDS: u64 = 40;
    let mut world = World::new(seed, count);
    assert!(world.run_until_true(5_000, |world| world.leader().is_some()), "seed {seed}: no first leader");
    assert!(matches!(world.ask(MonId(0), once(1, 0), make_pool()), Answer::Done { .. }));
    world.clients = (0..CLIENTS).map(|n| Client::new(n + 1, COMMANDS, habit)).collect();
    for n in 0..CLIENTS as usize {
        world.wake_client(n, 1);
    }
    world.weather = STORM;
    for _ in 0..25 {
        let id = MonId(world.rng.below(count.into()) as u32);
        match world.rng.below(6) {
            0 | 1 => world.crash(id),
            2 | 3 => {
                let down: Vec<MonId> =
                    world.hosts.iter().filter(|(_, h)| h.monitor.is_none()).map(|(id, _)| *id).collect();
                down.into_iter().for_each(|id| world.start(id));
            }
            4 => world.isolate(id),
            _ => world.cut.clear(),
        }
        let pause = 50 + world.rng.below(1_500);
        world.run_ms(pause);
    }
    // End all faults.
    world.weather = Weather::default();
    world.cut.clear();
    for n in 0..count {
        world.start(MonId(n.into()));
    }
    let done = world.run_until_true(60_000, |world| world.clients.iter().all(Client::done) && world.even());
    // Calls whose clients have stopped waiting must be forgotten as well.
    let clear = world
        .run_until_true(11_000, |world| (0..count).all(|n| world.monitor(MonId(n.into())).backlog() == 0));
    let failures = std::mem::take(&mut world.check.failures);
    assert!(failures.is_empty(), "seed {seed}: {failures:?}");
    assert!(clear, "seed {seed}: calls are left behind");
    assert!(done, "seed {seed}: the faults ended a minute ago, but not all is well");
    world
}

/// Returns the number of commands started, the number of distinct replies, and the pool's own counter.
fn count_of_commands(world: &World) -> (u64, u64, u64) {
    let asked = world.clients.iter().map(|client| client.begun).sum();
    let given: BTreeSet<SnapId> =
        world.clients.iter().flat_map(|client| client.snaps.iter().copied()).collect();
    let state = world.monitor(MonId(0)).state().expect("a state");
    (asked, given.len() as u64, state.osd_map().pool_by_name("vms").expect("the pool").1.snap_seq.0)
}

fn acknowledged_commands_count_once(count: u16, default_seeds: u64) {
    let mut reads = 0;
    for seed in seeds(default_seeds) {
        let world = storm(seed, count, Habit::SameId);
        let (asked, given, counted) = count_of_commands(&world);
        assert_eq!((asked, asked), (given, counted), "seed {seed}: asked, distinct numbers given, counted");
        reads += world.clients.iter().map(|client| client.reads).sum::<u64>();
    }
    assert!(reads > 0, "reads were among it");
}

#[test]
fn three_monitors_lose_nothing_and_do_nothing_twice() {
    acknowledged_commands_count_once(3, 40);
}

#[test]
fn five_monitors_lose_nothing_and_do_nothing_twice() {
    acknowledged_commands_count_once(5, 20);
}

#[test]
fn a_client_that_sends_again_under_a_new_id_is_found_out() {
    let twice = (1..=20).any(|seed| {
        let (asked, _, counted) = count_of_commands(&storm(seed, 3, Habit::NewId));
        assert!(counted >= asked);
        counted > asked
    });
    assert!(twice, "the storms are too weak to make anything count twice");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let runs = [0, 1].map(|_| {
        let world = storm(5, 3, Habit::SameId);
        (world.digest, world.steps, world.now_us)
    });
    assert_eq!(runs[0], runs[1]);
}

/// Returns a cluster without faults that has a leader and the pool.
fn calm(count: u16) -> World {
    calm_by(1, count)
}

fn calm_by(seed: u64, count: u16) -> World {
    let mut world = World::new(seed, count);
    assert!(world.run_until_true(5_000, |world| world.leader().is_some()));
    assert!(matches!(world.ask(MonId(0), once(1, 0), make_pool()), Answer::Done { .. }));
    world
}

fn finish(world: &World) {
    assert_eq!(world.check.failures, Vec::<String>::new());
}

#[test]
fn a_single_monitor_serves() {
    let mut world = calm(1);
    assert!(world.run_until_true(1_000, World::even));
    finish(&world);
}

#[test]
fn every_monitor_takes_calls_and_answers_reads() {
    let mut world = calm(3);
    for at in 0..3 {
        let tag = world.call(MonId(at), Call::Read(Query::Health));
        assert!(world.run_until_true(1_000, |world| world.answers.contains_key(&tag)));
        let Some(Answer::Read(reading)) = world.answers.remove(&tag) else { panic!("an answer") };
        let Reading::Health(health) = *reading else { panic!("the health") };
        assert!(!health.checks.contains_key(&cairn_types::HealthCode::MonDown), "{health:?}");
        assert!(health.checks.contains_key(&cairn_types::HealthCode::TooFewOsds), "{health:?}");
    }
    // Changes without an id and changes reserved for the leader are rejected.
    let refused = world.ask(MonId(1), None, make_pool());
    assert!(matches!(refused, Answer::Refused { code: cairn_wire::ErrorCode::INVAL, .. }), "{refused:?}");
    let full = Request::Leader(cairn_mon_api::LeaderCommand::OsdFull { full: true });
    let refused = world.ask(MonId(1), None, full);
    assert!(matches!(refused, Answer::Refused { code: cairn_wire::ErrorCode::PERM, .. }), "{refused:?}");
    finish(&world);
}

#[test]
fn a_resend_to_another_monitor_after_the_leader_died_gets_the_first_answer() {
    let mut world = calm(3);
    let request = Request::Pool(PoolCommand::NextSnap { name: "vms".to_owned() });
    let first = world.ask(MonId(2), once(2, 0), request.clone());
    let leader = world.leader().expect("a leader");
    world.crash(leader);
    let other = MonId(if leader == MonId(1) { 2 } else { 1 });
    let again = world.ask(other, once(2, 0), request.clone());
    assert_eq!(snap_of(Some(&first)), 1);
    let Answer::Done { reply, .. } = again else { panic!("{again:?}") };
    assert_eq!(reply, Reply::Snap { snap: SnapId(1) });
    let next = world.ask(other, once(3, 2), request);
    assert!(matches!(next, Answer::Done { reply: Reply::Snap { snap: SnapId(2) }, .. }), "{next:?}");
    finish(&world);
}

#[test]
fn without_a_majority_calls_time_out_and_no_read_is_answered() {
    let mut world = calm(3);
    let leader = world.leader().expect("a leader");
    for id in (0..3).map(MonId).filter(|id| *id != leader) {
        world.crash(id);
    }
    world.run_ms(1_000);
    let read = world.call(leader, Call::Read(Query::Status));
    let answer =
        world.ask(leader, once(2, 0), Request::Pool(PoolCommand::NextSnap { name: "vms".to_owned() }));
    assert_eq!(answer, Answer::TimedOut);
    assert_eq!(world.answers.get(&read), Some(&Answer::TimedOut));
    finish(&world);
}

#[test]
fn a_monitor_that_was_away_for_long_catches_up_by_a_whole_state() {
    let mut world = calm(3);
    world.clients = (1..4).map(|n| Client::new(n, 500, Habit::SameId)).collect();
    (0..3).for_each(|n| world.wake_client(n, 1));
    let away = (0..3).map(MonId).find(|id| Some(*id) != world.leader()).expect("a follower");
    world.crash(away);
    assert!(world.run_until_true(120_000, |world| world.clients.iter().all(Client::done)));
    let leader = world.leader().expect("a leader");
    assert!(world.monitor(leader).log().trimmed().0 > 0, "the log was trimmed");
    world.start(away);
    assert!(world.run_until_true(10_000, World::even), "it catches up");
    assert!(world.installs > 0, "by a whole state, since the entries are gone");
    finish(&world);
}

/// Checks whether the leader knows of no monitor that is joining or leaving.
fn settled(world: &World) -> bool {
    world.leader().is_some_and(|id| world.monitor(id).mon_map().change.is_none())
}

#[test]
fn a_monitor_that_never_comes_is_not_waited_for() {
    // A cluster grows from one monitor to two. If the second became a member before it runs, the first could
    // no longer lead.
    let mut world = calm(1);
    let added = world.ask(MonId(0), once(2, 0), World::add_mon_command("d", 3303));
    assert!(matches!(added, Answer::Done { reply: Reply::Mon { mon: MonId(1) }, .. }), "{added:?}");
    world.run_ms(5_000);
    assert_eq!(snap_of(Some(&world.ask(MonId(0), once(3, 0), snap()))), 1);
    assert!(!settled(&world));
    let other = World::add_mon_command("e", 3304);
    let refused = world.ask(MonId(0), once(4, 0), other.clone());
    assert!(matches!(refused, Answer::Refused { code: cairn_wire::ErrorCode::AGAIN, .. }), "{refused:?}");
    let back = Request::Mon(MonCommand::Remove { name: "d".to_owned() });
    assert!(matches!(world.ask(MonId(0), once(5, 0), back), Answer::Done { .. }));
    assert!(world.run_until_true(1_000, settled));
    // The monitor starts after all, with a number whose addition was cancelled.
    world.add_joining(MonId(1));
    world.run_ms(5_000);
    assert!(world.monitor(MonId(0)).log().configs().newest().is_some_and(|(_, now)| now.members.len() == 1));
    let added = world.ask(MonId(0), once(6, 0), other);
    assert!(matches!(added, Answer::Done { reply: Reply::Mon { mon: MonId(2) }, .. }), "{added:?}");
    finish(&world);
}

#[test]
fn monitors_join_and_leave_at_run_time() {
    let mut world = calm(3);
    let added = world.ask(MonId(1), once(2, 0), World::add_mon_command("d", 3303));
    assert!(matches!(added, Answer::Done { reply: Reply::Mon { mon: MonId(3) }, .. }), "{added:?}");
    world.add_joining(MonId(3));
    let joined = |world: &World| {
        let members = world.leader().and_then(|id| {
            world.monitor(id).log().configs().newest().map(|(_, newest)| newest.members.len())
        });
        members == Some(4) && world.even() && settled(world)
    };
    assert!(world.run_until_true(10_000, joined), "it votes and has the state");
    let removed = world.ask(MonId(3), once(3, 0), Request::Mon(MonCommand::Remove { name: "a".to_owned() }));
    assert!(matches!(removed, Answer::Done { .. }), "{removed:?}");
    assert!(world.run_until_true(10_000, |world| world.hosts[&MonId(0)].retired), "it is told to stop");
    // Two of the remaining three monitors form a majority.
    world.crash(MonId(1));
    let snap = Request::Pool(PoolCommand::NextSnap { name: "vms".to_owned() });
    let answer = world.ask(MonId(3), once(4, 0), snap);
    assert!(matches!(answer, Answer::Done { .. }), "{answer:?}");
    finish(&world);
}

fn mon_name(world: &World, mon: MonId) -> String {
    world.monitor(mon).mon_map().name_of(mon).expect("a member").to_owned()
}

fn revoke(mon: &str) -> Request {
    Request::Auth(AuthCommand::Revoke { name: format!("mon.{mon}").parse().expect("a name") })
}

#[test]
fn a_monitor_that_the_others_need_is_neither_removed_nor_revoked() {
    let mut world = calm(3);
    let leader = world.leader().expect("a leader");
    let [other, dead] = [1, 2].map(|n| MonId((leader.0 + n) % 3));
    let [own, other, dead_one] = [leader, other, dead].map(|mon| mon_name(&world, mon));
    let remove = |name: &str| Request::Mon(MonCommand::Remove { name: name.to_owned() });
    world.crash(dead);
    world.run_ms(2_000);
    for (tid, request) in (10..).zip([remove(&other), remove(&own), revoke(&other), revoke(&own)]) {
        let refused = world.ask(leader, once(tid, 0), request);
        assert!(matches!(refused, Answer::Refused { code: cairn_wire::ErrorCode::AGAIN, .. }), "{refused:?}");
    }
    // One that is dead is not needed. Then, either of two is enough to go on without the other.
    for (tid, name) in [(20, dead_one), (21, other)] {
        let removed = world.ask(leader, once(tid, 0), remove(&name));
        assert!(matches!(removed, Answer::Done { .. }), "{removed:?}");
        assert!(world.run_until_true(10_000, settled));
    }
    assert_eq!(snap_of(Some(&world.ask(leader, once(30, 0), snap()))), 1);
    finish(&world);
}

#[test]
fn of_three_monitors_only_one_can_be_revoked() {
    let mut world = calm(3);
    let leader = world.leader().expect("a leader");
    let calls = [1, 2].map(|n| {
        let request = revoke(&mon_name(&world, MonId((leader.0 + n) % 3)));
        world.call(leader, Call::Change { once: once(10 + u64::from(n), 0), request })
    });
    world.run_ms(1_000);
    let answers = calls.map(|call| world.answers.remove(&call));
    let again = cairn_wire::ErrorCode::AGAIN;
    assert!(
        matches!(&answers, [Some(Answer::Done { .. }), Some(Answer::Refused { code, .. })] if *code == again),
        "{answers:?}"
    );
    finish(&world);
}

#[test]
fn monitors_that_start_at_other_addresses_find_each_other() {
    for count in [1, 3] {
        let mut world = calm(count);
        // Most of them move at once: the others cannot agree on a new map without them.
        let moved = (0..count).map(|n| MonId(n.into())).take(usize::from(count / 2) + 1);
        let moved: Vec<(MonId, u16)> = moved.zip(4_400..).collect();
        for &(mon, port) in &moved {
            world.crash(mon);
            world.hosts.get_mut(&mon).expect("a host").listen = Some(addr(port).socket);
        }
        moved.iter().for_each(|(mon, _)| world.start(*mon));
        let is_known = |world: &World| {
            let map = world.leader().map(|leader| world.monitor(leader).mon_map().clone());
            let has = |map: &MonMap, (mon, port): &(MonId, u16)| {
                map.peers().any(|(_, known)| known.id == *mon && known.addrs[0].socket.port() == *port)
            };
            map.is_some_and(|map| moved.iter().all(|moved| has(&map, moved))) && world.even()
        };
        assert!(world.run_until_true(10_000, is_known), "{count}");
        finish(&world);
    }
}

fn osd_addr(osd: u16, nonce: u64) -> EntityAddr {
    EntityAddr { socket: ([127, 0, 0, 1], 6800 + osd).into(), nonce }
}

fn with_osds(count: u16) -> World {
    let mut world = calm(3);
    for n in 0..count {
        let uuid = OsdUuid([n as u8 + 1; 16]);
        let location = vec![("root".to_owned(), "default".to_owned()), ("host".to_owned(), format!("n{n}"))];
        let create = OsdCommand::Create { uuid, id: None, class: None, weight: Weight::ONE, location };
        let made = world.ask(MonId(n as u32 % 3), None, Request::Osd(create));
        let Answer::Done { reply: Reply::Osd { osd }, .. } = made else { panic!("{made:?}") };
        let (public, cluster) = (osd_addr(n, 1), osd_addr(100 + n, 1));
        let boot = OsdCommand::Boot {
            osd,
            uuid,
            public,
            cluster,
            clean: None,
            incarnations: Vec::new(),
            ready: Readiness::default(),
        };
        let booted = world.ask(MonId(n as u32 % 3), None, Request::Osd(boot));
        assert!(matches!(booted, Answer::Done { reply: Reply::Done, .. }), "{booted:?}");
    }
    world
}

fn is_up(world: &World, osd: OsdId) -> bool {
    let state = world.monitor(world.leader().expect("a leader")).state().expect("a state");
    state.osd_map().is_up(osd)
}

#[test]
fn reports_that_come_to_followers_mark_an_osd_down_and_its_silence_marks_it_out() {
    let mut world = with_osds(4);
    let dead = OsdId(3);
    let leader = world.leader().expect("a leader");
    let state = world.monitor(leader).state().expect("a state");
    let up_from: Epoch = state.osd_map().osds[&dead].up_from;
    let follower = (0..3).map(MonId).find(|id| *id != leader).expect("a follower");
    for reporter in [OsdId(0), OsdId(1)] {
        let report = FailureReport { reporter, target: dead, up_from, evidence: Evidence::Refused };
        world.news(follower, DaemonNews::Failure(report));
    }
    assert!(world.run_until_true(1_000, |world| !is_up(world, dead)), "two hosts say that it is dead");
    // The other OSDs stay up because of their beacons.
    let is_in = |world: &World| {
        let leader = world.leader().expect("a leader");
        world.monitor(leader).state().expect("a state").osd_map().osds[&dead].is_in()
    };
    for seconds in (0..700).step_by(10) {
        for n in 0..3 {
            let osd = OsdId(n);
            let leader = world.leader().expect("a leader");
            let up_from = world.monitor(leader).state().expect("a state").osd_map().osds[&osd].up_from;
            world.news(MonId(n as u32), DaemonNews::OsdBeacon { osd, up_from });
        }
        world.run_ms(10_000);
        if seconds != 590 {
            assert_eq!(is_in(&world), seconds < 590, "after {seconds} to {} s", seconds + 10);
        }
    }
    assert!((0..3).all(|n| is_up(&world, OsdId(n))));
    finish(&world);
}

#[test]
fn a_leader_that_is_cut_off_answers_no_read_after_its_lease() {
    let mut world = calm(3);
    let old = world.leader().expect("a leader");
    world.isolate(old);
    world.run_ms(550);
    assert!(world.monitor(old).log().leading().is_some(), "it does not know yet");
    let read = world.call(old, Call::Read(Query::Version));
    assert!(!world.answers.contains_key(&read));
    world.run_ms(2_000);
    assert!(!world.answers.contains_key(&read));
    world.cut.clear();
    assert!(world.run_until_true(2_000, |world| world.answers.contains_key(&read)), "the new leader answers");
    finish(&world);
}

fn snap() -> Request {
    Request::Pool(PoolCommand::NextSnap { name: "vms".to_owned() })
}

fn snap_of(answer: Option<&Answer>) -> u64 {
    match answer {
        Some(Answer::Done { reply: Reply::Snap { snap }, .. }) => snap.0,
        other => panic!("{other:?}"),
    }
}

/// Isolates a leader with an entry in progress and waits for another leader. Returns both leaders and the
/// call.
fn leader_cut_off_with_an_entry(seed: u64) -> (World, MonId, MonId, u64) {
    let mut world = calm_by(seed, 3);
    // The cluster log has an entry of its own in progress at first.
    world.run_ms(1_000);
    let old = world.leader().expect("a leader");
    world.isolate(old);
    let call = world.call(old, Call::Change { once: once(50, 0), request: snap() });
    assert!(world.run_until_true(5_000, |world| world.leader().is_some_and(|leader| leader != old)));
    let new = world.leader().expect("a leader");
    (world, old, new, call)
}

#[test]
fn an_entry_of_a_leader_that_was_replaced_is_void_and_its_calls_are_done_anew() {
    let (mut world, old, new, call) = leader_cut_off_with_an_entry(1);
    let other = world.ask(new, once(51, 0), snap());
    assert_eq!(snap_of(Some(&other)), 1);
    world.cut.clear();
    assert!(world.run_until_true(5_000, |world| world.answers.contains_key(&call)));
    assert_eq!(snap_of(world.answers.get(&call)), 2);
    assert!(world.run_until_true(5_000, World::even));
    assert_eq!(world.monitor(old).void_entries(), 1, "the old entry came into the log after all");
    finish(&world);
}

#[test]
fn a_leader_whose_own_entry_is_void_drafts_its_calls_again() {
    let mut overtaken = 0;
    for delay in 0..40 {
        let (mut world, old, new, first) = leader_cut_off_with_an_entry(delay);
        world.cut.clear();
        // The old leader learns of the new one within a heartbeat and forwards its entry.
        assert!(world.run_until_true(1_000, |world| world.monitor(old).log().leader() == Some(new)));
        let until = world.now_us + delay % 20 * MS / 8;
        world.run_until(until);
        let second = world.call(new, Call::Change { once: once(51, 0), request: snap() });
        let both = |world: &World| [first, second].iter().all(|call| world.answers.contains_key(call));
        assert!(world.run_until_true(3_000, both), "delay {delay}");
        let mut snaps = [first, second].map(|call| snap_of(world.answers.get(&call)));
        let late = world.monitor(new).void_entries() > 0 && snaps == [1, 2];
        overtaken += u32::from(late);
        snaps.sort_unstable();
        assert_eq!(snaps, [1, 2], "each counts once");
        let clear = world.run_until_true(1_000, |world| world.monitor(new).backlog() == 0);
        assert!(clear, "delay {delay}: a call is left behind");
        finish(&world);
    }
    assert!(overtaken > 0, "no entry of the new leader was overtaken by one of the old");
}

#[test]
fn a_cluster_that_loses_power_goes_on_where_it_was() {
    let mut world = calm(3);
    for n in 0..20 {
        assert!(matches!(world.ask(MonId(n % 3), once(100 + u64::from(n), 0), snap()), Answer::Done { .. }));
    }
    for round in 0..3 {
        (0..3).for_each(|n| world.crash(MonId(n)));
        world.run_ms(100);
        (0..3).for_each(|n| world.start(MonId(n)));
        assert!(world.run_until_true(5_000, World::even));
        let next = world.ask(MonId(round), once(200 + u64::from(round), 0), snap());
        assert_eq!(snap_of(Some(&next)), 21 + u64::from(round));
    }
    finish(&world);
}

#[test]
fn idle_followers_flush_only_to_check_their_disks() {
    let mut world = World::new(7, 3);
    assert!(world.run_until_true(5_000, |world| world.leader().is_some()));
    assert!(matches!(world.ask(MonId(0), once(1, 0), make_pool()), Answer::Done { .. }));
    // Until the cluster log has all that health says.
    world.run_ms(300_000);
    let (leader, before) = (world.leader(), world.writes);
    world.run_ms(20 * cairn_mon::monitor::DISK_CHECK_MS);
    let writes = world.writes - before;
    assert!((2 * 19..=2 * 20).contains(&writes), "{writes} writes of two followers");
    assert_eq!(world.leader(), leader, "they answer heartbeats all the same");

    // A process that was killed may have written a vote without flushing it.
    let follower = (0..3).map(MonId).find(|mon| Some(*mon) != leader).expect("three");
    world.crash(follower);
    let before = world.writes;
    world.start(follower);
    world.run_ms(150);
    assert!(world.writes > before, "the first answer waits for a flush");
}

#[test]
fn a_burst_of_calls_becomes_few_entries() {
    let mut world = calm(3);
    let leader = world.leader().expect("a leader");
    let before = world.monitor(leader).state().expect("a state").version();
    let snap = Request::Pool(PoolCommand::NextSnap { name: "vms".to_owned() });
    let tags: Vec<u64> = (0..200)
        .map(|n| world.call(leader, Call::Change { once: once(10 + n, 0), request: snap.clone() }))
        .collect();
    assert!(world.run_until_true(2_000, |world| tags.iter().all(|tag| world.answers.contains_key(tag))));
    let after = world.monitor(leader).state().expect("a state").version();
    assert!(after - before <= 3, "200 calls took {} entries", after - before);
    finish(&world);
}
