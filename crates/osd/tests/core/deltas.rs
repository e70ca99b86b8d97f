//! Recovery and backfill move the blocks that versions share once.

use crate::core::world::{MS, World};
use cairn_osd::core::Query;
use cairn_types::{ObjectId, OsdFlag, OsdId};
use cairn_wire::op::OpKind;
use cairn_wire::{Lane, Payload};

const BLOCK: u64 = 4096;
const BLOCKS: u64 = 4;
const AWAY: OsdId = OsdId(2);

pub fn stop(world: &mut World, osd: OsdId) {
    world.kill(osd, 4);
    assert!(world.run_until(5, |world| !world.map().is_up(osd)));
}

/// Blocks that an OSD writes from its start until all replicas are equal.
fn blocks_to_catch_up(world: &mut World, osd: OsdId, meanwhile: impl FnOnce(&mut World)) -> u64 {
    let before = world.nodes[&osd].store.written_bytes;
    world.start(osd);
    meanwhile(world);
    world.check_copies();
    (world.nodes[&osd].store.written_bytes - before) / BLOCK
}

/// Objects with one new block after each snapshot, which [`AWAY`] has missed.
fn with_history(objects: u64, snapshots: u64) -> World {
    let mut world = World::new(objects, 3);
    world.start_all();
    stop(&mut world, AWAY);
    for round in 0..=snapshots {
        let data = vec![round as u8; (if round == 0 { BLOCKS * BLOCK } else { BLOCK }) as usize];
        (0..objects).for_each(|n| drop(world.write(1, &format!("o{n}"), round % BLOCKS * BLOCK, &data)));
        world.take_snapshot();
    }
    world
}

#[test]
fn each_block_is_written_once_and_not_read_again() {
    for (objects, is_backfill) in [(1, true), (10, true), (1, false), (10, false)] {
        let mut world = with_history(objects, 19);
        if is_backfill {
            world.replace_disk(AWAY);
        }
        assert_eq!(blocks_to_catch_up(&mut world, AWAY, |_| {}), objects * (BLOCKS + 19));
        assert!(!world.queries.iter().any(|query| matches!(query, Query::Bases { reads_data: true, .. })));
    }
}

#[test]
fn a_head_that_a_client_waits_for_follows_its_clones() {
    let mut world = with_history(10, 5);
    let written = blocks_to_catch_up(&mut world, AWAY, |world| {
        while !world.map().is_up(AWAY) {
            world.run(MS);
        }
        for n in 0..10 {
            world.call(1, &format!("o{n}"), vec![OpKind::Truncate { size: 0 }], Payload::none());
        }
    });
    assert_eq!(written, 10 * (BLOCKS + 5));
}

/// The OSD at this place of the acting set has an object's clone, and misses its head.
fn with_missing_head(seed: u64, place: usize) -> (World, OsdId, ObjectId) {
    let mut world = World::started(seed, 3);
    world.write(1, "a", 0, &[1; (BLOCKS * BLOCK) as usize]);
    let clone = ObjectId { snap: world.take_snapshot(), ..world.object("a") };
    world.write(1, "a", 0, b"two");
    let osd = world.acting(world.pg_of(&clone))[place];
    stop(&mut world, osd);
    // No patch can do this, so the clone is the base.
    let mut data = vec![1; (BLOCKS * BLOCK) as usize];
    data[..5].copy_from_slice(b"three");
    world.write(1, "a", 0, &data);
    (world, osd, clone)
}

#[test]
fn a_receiver_with_a_damaged_clone_gets_all_data() {
    for place in [0, 1] {
        let (mut world, osd, clone) = with_missing_head(1, place);
        world.rot_version(osd, clone.clone(), 2);
        let written = blocks_to_catch_up(&mut world, osd, |world| {
            // The replicas are equal once the clone is deleted, which waits for the recovery.
            world.remove_snapshot(clone.snap);
            assert!(world.run_until(20, |world| world.clones() == 0));
        });
        assert_eq!(written, BLOCKS);
    }
}

/// A full cluster deletes clones during recovery: before the delta arrives, or while its bases are checked.
#[test]
fn a_receiver_whose_clone_is_deleted_meanwhile_gets_all_data() {
    let mut refused = 0;
    for seed in 0..16 {
        let (mut world, osd, clone) = with_missing_head(seed, seed as usize / 2 % 2);
        world.change(|map| map.flags = map.flags.with(OsdFlag::Full, true));
        world.slow_lane = Some(Lane::Recovery);
        let written = blocks_to_catch_up(&mut world, osd, |world| {
            let is_time = |query: &Query| match query {
                Query::Delta { .. } => seed < 4,
                query => matches!(query, Query::Bases { .. }),
            };
            world.has_late_answers = seed >= 4;
            assert!(world.run_until(20, |world| world.queries.iter().any(is_time)));
            world.has_late_answers = false;
            world.remove_snapshot(clone.snap);
        });
        refused += u64::from(written == BLOCKS);
    }
    assert!(refused > 8, "{refused}");
}

#[test]
fn an_outdated_replica_gets_only_the_blocks_that_it_missed() {
    let blocks = 2;
    for snapshots in 0..3 {
        let mut world = World::new(snapshots, 3);
        world.start_all();
        let names: Vec<String> = (0..12).map(|n| format!("o{n}")).collect();
        names.iter().for_each(|name| drop(world.write(1, name, 0, &vec![1; 32 * BLOCK as usize])));
        stop(&mut world, AWAY);
        for (block, needs) in [(3, 2), (20, 1)] {
            if snapshots >= needs {
                world.take_snapshot();
            }
            names.iter().for_each(|name| drop(world.write(1, name, block * BLOCK + 512, b"missed")));
        }
        assert_eq!(blocks_to_catch_up(&mut world, AWAY, |_| {}), 12 * blocks, "{snapshots} snapshots");
    }
}

#[test]
fn a_replica_that_has_missed_more_than_the_log_holds_gets_only_the_blocks_that_it_missed() {
    for has_snapshot in [false, true] {
        let mut world = World::new(1, 3);
        (world.config.pg.log_min_entries, world.config.pg.log_max_entries) = (8, 16);
        world.start_all();
        let names: Vec<String> = (0..12).map(|n| format!("o{n}")).collect();
        names.iter().for_each(|name| drop(world.write(1, name, 0, &vec![1; 32 * BLOCK as usize])));
        // The log still has some of these changes when the replica leaves.
        names.iter().for_each(|name| drop(world.write(1, name, 0, &vec![99; 30 * BLOCK as usize])));
        stop(&mut world, AWAY);
        for round in 0..40 {
            if has_snapshot && round == 1 {
                world.take_snapshot();
            }
            let block = if round == 0 { 3 } else { 20 };
            names
                .iter()
                .for_each(|name| drop(world.write(1, name, block * BLOCK, &[round + 2; BLOCK as usize])));
        }
        assert_eq!(blocks_to_catch_up(&mut world, AWAY, |_| {}), 12 * 2, "snapshot: {has_snapshot}");
        assert!(world.queries.iter().any(|query| matches!(query, Query::List { .. })), "it was a backfill");
    }
}
