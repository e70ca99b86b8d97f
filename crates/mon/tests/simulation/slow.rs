//! Monitors whose round trips are longer than the leader's lease.

use super::{make_pool, once, seeds};
use crate::harness::{MS, World};
use cairn_ha::{BootId, Capacity, Command, Guest, Host, Placement, Renewal, Spec};
use cairn_mon_api::{Answer, Call, DaemonNews, Hardware, NodeCommand, Query, Reading, Request, VmCommand};
use cairn_paxos::{MonId, Steady};

const MACHINES: [&str; 3] = ["n1", "n2", "n3"];

fn done(world: &mut World, request: Request) -> u64 {
    match world.ask(MonId(0), once(world.now_us, 0), request) {
        Answer::Done { version, .. } => version,
        other => panic!("{other:?}"),
    }
}

fn slow_cluster(seed: u64, one_way_ms: u64) -> World {
    let mut world = World::new(seed, 3);
    world.run_ms(2_000);
    world.latency_us = one_way_ms * MS;
    world.run_ms(45_000);
    world
}

fn leader(world: &World) -> MonId {
    world.monitor(MonId(0)).log().leader().expect("a leader")
}

#[test]
fn changes_and_reads_are_answered() {
    for seed in seeds(12) {
        let mut world = slow_cluster(seed, 250 + seed % 12 * 100);
        let Answer::Done { version, .. } = world.ask(MonId(1), once(1, 0), make_pool()) else {
            panic!("seed {seed}")
        };
        for mon in (0..3).map(MonId) {
            let tag = world.call(mon, Call::Read(Query::Version));
            world.run_ms(10_000);
            // The cluster log may have added some.
            let is_read = |version| world.answers[&tag] == Answer::Read(Reading::Version(version).into());
            assert!((version..version + 5).any(is_read), "seed {seed}: {:?}", world.answers[&tag]);
            assert!(!world.monitor(mon).turns_callers_away(), "seed {seed}");
        }
    }
}

#[test]
fn round_trips_just_within_the_election_timeout_turn_no_caller_away() {
    for (seed, one_way_ms) in [(168, 250), (167, 265), (167, 280), (169, 295)] {
        let mut world = slow_cluster(seed, one_way_ms);
        for _ in 0..200 {
            world.run_ms(50);
            assert_eq!(world.monitor(leader(&world)).quorum().members.len(), 3, "{one_way_ms} ms");
            for mon in (0..3).map(MonId) {
                assert!(!world.monitor(mon).turns_callers_away(), "{one_way_ms} ms");
            }
        }
    }
}

#[test]
fn a_leader_that_is_cut_off_answers_nothing_while_it_waits() {
    let mut world = slow_cluster(1, 1_500);
    let former = leader(&world);
    world.latency_us = 0;
    world.run_ms(3_000);
    world.isolate(former);
    world.run_ms(1_000);
    assert!(world.monitor(former).log().leading().is_some());
    let tag = world.call(former, Call::Read(Query::Version));
    world.run_ms(12_000);
    assert_eq!(world.answers[&tag], Answer::TimedOut);
}

fn placements(world: &World) -> Vec<Placement> {
    let vms = &world.monitor(MonId(0)).state().expect("a state").services.vms.ha.vms;
    vms.values().map(|vm| vm.placement.clone()).collect()
}

/// Has the first machines renew their leases twice a second, each at its own monitor.
fn renew(world: &mut World, machines: usize, seconds: usize) {
    for (mon, name) in (0..).zip(MACHINES).take(machines).cycle().take(2 * seconds * machines) {
        let node = name.parse().expect("a name");
        let own = placements(world).into_iter().filter(|it| it.node.as_ref() == Some(&node));
        let guests = own.map(|it| (it.incarnation, Guest::Running)).collect();
        let host = Some(Host { features: Hardware::new(1).needs(), ..Host::default() });
        let capacity = Capacity { memory_mib: 65_536, host, ..Capacity::default() };
        let renewal =
            Renewal { boot: BootId(1), sent: Steady(world.now_us), capacity, guests, ..Renewal::default() };
        world.news(MonId(mon), DaemonNews::Renewal { node, renewal: renewal.into() });
        world.run_ms(500 / machines as u64);
    }
}

#[test]
fn vms_leave_only_a_machine_that_is_dead() {
    for seed in seeds(6) {
        let mut world = slow_cluster(seed, 0);
        for (number, name) in (1..).zip(MACHINES) {
            let put = NodeCommand::Put {
                name: name.parse().expect("a name"),
                public: vec![[10, 0, 0, number].into()],
                cluster: Vec::new(),
                version: "1".to_owned(),
                labels: None,
                authority: None,
            };
            done(&mut world, Request::Node(put));
        }
        for (number, name) in (1..).zip(["a", "b", "c"]) {
            let vm = || name.parse().expect("a name");
            let create = VmCommand::Create {
                vm: vm(),
                hardware: Hardware { memory_mib: 1_024, ..Hardware::new(number) }.into(),
                spec: Spec::default(),
            };
            done(&mut world, Request::Vm(create));
            renew(&mut world, 3, 2);
            done(&mut world, Request::Vm(VmCommand::Ha(Command::Start { vm: vm() })));
        }
        renew(&mut world, 3, 5);
        let places = |world: &World| -> Vec<_> {
            placements(world).into_iter().map(|it| (it.node.expect("a place"), it.incarnation)).collect()
        };
        let before = places(&world);
        assert!(before.iter().any(|(node, _)| node.as_str() == "n3"), "{before:?}");
        for _ in 0..30 {
            world.latency_us = world.rng.below(1_400) * MS;
            renew(&mut world, 3, 4);
        }
        assert_eq!(places(&world), before, "seed {seed}");
        world.latency_us = 500 * MS;
        renew(&mut world, 2, 20);
        assert!(places(&world).iter().all(|(node, _)| node.as_str() != "n3"), "seed {seed}");
    }
}
