//! A request that was rejected never takes effect, however late a copy of it arrives.

use super::{STORM, calm_by, finish, once, seeds};
use crate::harness::{Weather, World};
use cairn_mon::Canary;
use cairn_mon_api::{Answer, Call, PoolCommand, Request};
use cairn_paxos::MonId;

const POOLS: u64 = 8;

fn create(pool: u64) -> Request {
    let (name, application) = (format!("p{pool}"), "rbd".to_owned());
    Request::Pool(PoolCommand::Create {
        name,
        size: None,
        min_size: None,
        pg_num: Some(1),
        rule: None,
        application,
    })
}

/// It is rejected until the pool exists.
fn snap(pool: u64) -> Call {
    Call::Change {
        once: once(100 + pool, 0),
        request: Request::Pool(PoolCommand::NextSnap { name: format!("p{pool}") }),
    }
}

fn snaps_of(world: &World, mon: MonId, pool: u64) -> u64 {
    let map = world.monitor(mon).state().expect("a state").osd_map();
    map.pool_by_name(&format!("p{pool}")).map_or(0, |(_, pool)| pool.snap_seq.0)
}

fn start_all(world: &mut World) {
    (0..3).for_each(|n| world.start(MonId(n)));
}

/// Sends copies of requests during faults. Returns how many were rejected, and how many of those took effect.
fn rejected_and_done(seed: u64, canary: Option<Canary>) -> (usize, usize) {
    Canary::set(canary);
    let mut world = calm_by(seed, 3);
    start_all(&mut world);
    world.weather = STORM;
    let mut calls = Vec::new();
    for pool in 0..POOLS {
        let created_at = world.rng.below(3);
        for step in 0..3 {
            let [victim, called, creator] = [(); 3].map(|()| MonId(world.rng.below(3) as u32));
            world.cut.clear();
            match world.rng.below(3) {
                0 => world.crash(victim),
                1 => world.isolate(victim),
                _ => {}
            }
            start_all(&mut world);
            calls.push((pool, world.call(called, snap(pool))));
            if step == created_at {
                world.call(creator, Call::Change { once: once(200 + pool, 0), request: create(pool) });
            }
            let pause = 50 + world.rng.below(2_500);
            world.run_ms(pause);
        }
    }
    world.weather = Weather::default();
    world.cut.clear();
    world.run_ms(11_000);
    assert!(world.run_until_true(10_000, World::even), "seed {seed}");
    finish(&world);
    let is_rejected = |pool: &u64| {
        calls
            .iter()
            .any(|(of, tag)| of == pool && matches!(world.answers.get(tag), Some(Answer::Refused { .. })))
    };
    let rejected: Vec<u64> = (0..POOLS).filter(is_rejected).collect();
    (rejected.len(), rejected.iter().filter(|pool| snaps_of(&world, MonId(0), **pool) > 0).count())
}

#[test]
fn a_rejected_request_never_takes_effect() {
    let mut all = 0;
    for seed in seeds(20) {
        let (rejected, done) = rejected_and_done(seed, None);
        assert_eq!(done, 0, "seed {seed}");
        all += rejected;
    }
    assert!(all > 0, "nothing was rejected");
}

#[test]
fn a_rejection_that_is_not_stored_is_found_out() {
    assert!((1..=20).any(|seed| rejected_and_done(seed, Some(Canary::RejectionNotStored)).1 > 0));
}
