//! Pace of recovery while clients are active.

use crate::core::world::{MS, POOL, SECOND, World};
use bytes::Bytes;
use cairn_types::{OsdId, RecoveryPriority};
use cairn_wire::Payload;
use cairn_wire::op::OpKind;

/// Number of objects that an OSD misses. Its disk takes 8 ms to write one.
const MISSED: usize = 150;
const OBJECT_LEN: usize = 32 << 10;
const DISK_BYTES_PER_MS: u64 = 4 << 10;

/// Sends small writes one after the other while `goes_on` is true. Returns their rate per second.
fn writes_per_s(world: &mut World, goes_on: impl Fn(&World) -> bool) -> f64 {
    let (began, mut count) = (world.now, 0);
    while goes_on(world) {
        let data = Payload::of(0, Bytes::from_static(b"small"));
        let write =
            world.call(1, &format!("c{}", count % 16), vec![OpKind::Write { offset: 0, len: 5 }], data);
        let mut sent = world.now;
        while world.calls[&write].answer.is_none() {
            world.run(MS / 10);
            // Each finished backfill begins an interval. A real client resends with the map, not by a slow timer.
            if !world.map().pg_temp.is_empty() && world.now > sent + 10 * MS {
                world.send_call(write);
                sent = world.now;
            }
        }
        count += 1;
    }
    count as f64 * SECOND as f64 / (world.now - began) as f64
}

/// Write rate of a client before and during the recovery of an OSD, and the duration of the recovery in
/// milliseconds.
fn refill(set: impl FnOnce(&mut World)) -> (f64, f64, u64) {
    let mut world = World::new(24, 3);
    set(&mut world);
    world.disk_bytes_per_ms = Some(DISK_BYTES_PER_MS);
    world.start_all();
    let until = world.now + 2 * SECOND;
    let alone = writes_per_s(&mut world, |world| world.now < until);
    world.kill(OsdId(2), 4);
    assert!(world.run_until(5, |world| !world.map().is_up(OsdId(2))));
    for n in 0..MISSED {
        world.write(2, &format!("o{n}"), 0, &[7; OBJECT_LEN]);
    }
    world.start(OsdId(2));
    let recovers =
        |world: &World| ["recovering", "backfilling"].iter().any(|word| world.state().contains(word));
    assert!(world.run_until(10, recovers), "{}", world.state());
    let (began, until) = (world.now, world.now + 60 * SECOND);
    let meanwhile = writes_per_s(&mut world, |world| !world.is_clean() && world.now < until);
    let took_ms = (world.now - began) / MS;
    world.check_copies();
    (alone, meanwhile, took_ms)
}

fn prefer(world: &mut World, priority: RecoveryPriority) {
    world.change(|map| map.background.recovery = priority);
}

fn shorten_logs(world: &mut World) {
    (world.config.pg.log_min_entries, world.config.pg.log_max_entries) = (4, 4);
}

#[test]
fn recovery_leaves_a_client_half_of_its_speed() {
    let (alone, meanwhile, took_ms) = refill(|_| ());
    eprintln!("alone {alone:.0}/s, beside recovery {meanwhile:.0}/s for {took_ms} ms");
    assert!(meanwhile > alone / 2.0 && took_ms < 30_000, "{meanwhile} of {alone}/s, {took_ms} ms");
    // Without pauses the client keeps less than half of its rate.
    let (alone, meanwhile, took_ms) = refill(|world| prefer(world, RecoveryPriority::Recovery));
    eprintln!("alone {alone:.0}/s, beside recovery without pauses {meanwhile:.0}/s for {took_ms} ms");
    assert!(meanwhile < alone / 2.0, "{meanwhile} of {alone}/s");
}

#[test]
fn a_backfill_that_restores_a_copy_takes_two_fifths_of_the_time() {
    let (alone, meanwhile, took_ms) = refill(shorten_logs);
    let disk_ms = (MISSED * OBJECT_LEN) as u64 / DISK_BYTES_PER_MS;
    eprintln!(
        "alone {alone:.0}/s, beside a backfill {meanwhile:.0}/s for {took_ms} ms; the disk needs {disk_ms}"
    );
    assert!(meanwhile > alone / 2.0 && took_ms < 3 * disk_ms, "{meanwhile} of {alone}/s, {took_ms} ms");
}

#[test]
fn the_priority_orders_the_rates_of_rebuild_and_client() {
    let [clients, balanced, recovery] = RecoveryPriority::ALL.map(|priority| {
        let (alone, meanwhile, took_ms) = refill(|world| {
            shorten_logs(world);
            prefer(world, priority);
        });
        eprintln!("{priority}: {:.0} % for the client, {took_ms} ms", 100.0 * meanwhile / alone);
        (meanwhile / alone, took_ms)
    });
    assert!(clients.0 > 0.8 && clients.0 > balanced.0 && balanced.0 > recovery.0);
    assert!(clients.1 > 2 * balanced.1 && 2 * balanced.1 > 3 * recovery.1);
}

#[test]
fn a_last_copy_is_restored_at_full_speed_whatever_the_priority() {
    let [clients, _, recovery] = RecoveryPriority::ALL.map(|priority| {
        let (.., took_ms) = refill(|world| {
            shorten_logs(world);
            prefer(world, priority);
            world.change(|map| {
                let pool = map.pools.get_mut(&POOL).expect("a pool");
                (pool.size, pool.min_size) = (2, 1);
            });
        });
        took_ms
    });
    assert_eq!(clients, recovery);
}
