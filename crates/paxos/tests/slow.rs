//! Round trips that are longer than the lease and the election timeout.

use crate::harness::world::{MS, Setup, Weather, World};
use cairn_paxos::{Canary, MonId, Timing};

/// Whether a cluster decides one write after the other, and mostly keeps its leader.
fn serves(world: &mut World) -> bool {
    let write = |world: &mut World| {
        world.run_ms(2_000);
        world.write(MonId(1))
    };
    (0..45).for_each(|_| _ = write(world));
    let round = |world: &World| world.node(MonId(1)).promised().round;
    let before = round(world);
    let writes: Vec<_> = (0..30).map(|_| write(world)).collect();
    world.run_ms(10_000);
    assert_eq!(world.failure, None);
    // A rare long wait may cause one more election, which takes two rounds if it is contested.
    writes.into_iter().all(|id| world.decided(id)) && round(world) <= before + 2
}

fn cluster(seed: u64, canary: Option<Canary>) -> World {
    let mut world =
        World::new(Setup { seed, canary, drift: true, ..Setup::calm([3, 5, 2][seed as usize % 3]) });
    world.run_ms(seed % 2 * 3_000);
    world
}

#[test]
fn slow_links_get_a_lasting_leader() {
    for (seed, one_way_ms) in (1..=36).map(|seed| (seed, 200 + 50 * seed)) {
        let mut world = cluster(seed, None);
        world.latency_us = one_way_ms * MS;
        assert!(serves(&mut world), "{one_way_ms} ms");
    }
}

#[test]
fn a_dead_follower_stops_being_responsive() {
    let mut world = cluster(3, None);
    let timing = Timing::default();
    world.crash(MonId(3));
    world.run_ms((timing.election + timing.heartbeat).as_millis() as u64 + 1);
    assert_eq!(world.node(MonId(1)).responsive(), [MonId(1), MonId(2)].into());
}

#[test]
fn slow_disks_get_a_lasting_leader() {
    for seed in 1..=36 {
        let mut world = cluster(seed, None);
        world.setup.group_commit = seed % 4 < 2;
        // With group commit, a record also waits for the flush before its own.
        let flush_us = if world.setup.group_commit { 1_000 * MS } else { 2_000 * MS };
        world.weather = Weather { flush_us, ..Weather::default() };
        assert!(serves(&mut world), "seed {seed}");
    }
}

#[test]
fn without_backoff_slow_links_get_no_leader() {
    let mut world = cluster(3, Some(Canary::NoBackoff));
    world.latency_us = 500 * MS;
    assert!(!serves(&mut world));
}

#[test]
fn the_timeout_returns_when_links_are_fast_again() {
    let mut world = cluster(3, None);
    world.latency_us = 1_500 * MS;
    assert!(serves(&mut world));
    world.latency_us = 0;
    world.run_ms(100_000);
    for mon in (1..=3).map(MonId) {
        assert_eq!(world.node(mon).election_timeout(), Timing::default().election);
    }
}

#[test]
fn silence_does_not_lengthen_the_timeout() {
    let mut world = cluster(3, None);
    world.crash(MonId(2));
    world.crash(MonId(3));
    world.run_ms(20_000);
    assert_eq!(world.node(MonId(1)).election_timeout(), Timing::default().election);
}
