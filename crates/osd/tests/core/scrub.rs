//! Scrubs: damaged copies are found and repaired without clients.

use crate::core::world::{SECOND, World};
use cairn_types::{ObjectId, ObjectKey, Timestamp};
use cairn_wire::op::{OpKind, OpOutput, ScrubStatus};
use cairn_wire::{ErrorCode, Payload};

const BLOCK: usize = 4096;

/// Requests a scrub of the group of an object, or its state.
fn scrub(world: &mut World, name: &str, begins: bool) -> ScrubStatus {
    let reply = world.ask(1, name, vec![OpKind::Scrub { begins }], Payload::none()).0;
    assert_eq!(reply.code, ErrorCode::OK);
    match reply.results.iter().next().map(|result| &result.output) {
        Some(OpOutput::Scrub(status)) => (**status).clone(),
        other => panic!("{other:?}"),
    }
}

/// Scrubs the group of an object and returns the result.
pub fn scrubbed(world: &mut World, name: &str) -> ScrubStatus {
    let mut status = scrub(world, name, true);
    for _ in 0..1_000 {
        if !status.is_pending {
            return status;
        }
        world.run(SECOND / 100);
        status = scrub(world, name, false);
    }
    panic!("the scrub does not end: {status:?}");
}

#[test]
fn a_requested_scrub_repairs_damage_and_reports_it() {
    let mut world = World::started(3, 3);
    let content: Vec<u8> = (0..5 * BLOCK).map(|at| (at / 7) as u8).collect();
    world.write(1, "a", 0, &content);
    let pg = world.pg_of(&world.object("a"));
    let acting = world.acting(pg);
    let whole = scrubbed(&mut world, "a");
    assert_eq!((whole.objects, whole.damaged), (1, 0));
    assert!(whole.last > Timestamp(0));

    world.rot(acting[1], "a", 2);
    let found = scrubbed(&mut world, "a");
    assert_eq!((found.objects, found.damaged), (1, 1));
    assert_eq!(found.copies.iter().next().and_then(|copy| copy.osd), Some(acting[1]));
    world.check_copies();

    // Each copy has lost another block.
    for (block, osd) in (0..).zip(&acting) {
        world.rot(*osd, "a", 3 - block);
    }
    assert_eq!(scrubbed(&mut world, "a").damaged, 3);
    world.check_copies();
    assert_eq!(world.read(1, "a"), (ErrorCode::OK, content));
    let stat = |osd| world.nodes[osd].reports.last().expect("a report").stat.damaged_objects;
    assert_eq!(acting.iter().map(stat).collect::<Vec<_>>(), [1, 2, 1]);
}

#[test]
fn a_scrub_goes_on_after_a_replica_has_died_in_it() {
    let mut world = World::started(3, 3);
    world.write(1, "a", 0, &[1; BLOCK]);
    world.check_copies();
    let replica = world.acting(world.pg_of(&world.object("a")))[1];
    world.kill(replica, 0);
    assert!(scrub(&mut world, "a", true).is_pending);
    world.run(SECOND);
    world.start(replica);
    world.check_copies();
    world.run(5 * SECOND);
    let status = scrub(&mut world, "a", false);
    assert_eq!((status.is_pending, status.objects), (false, 1));
}

#[test]
fn a_damaged_object_is_served_from_the_good_parts_of_its_copies() {
    let mut world = World::started(4, 3);
    let content = vec![9; 6 * BLOCK];
    world.write(1, "a", 0, &content);
    let acting = world.acting(world.pg_of(&world.object("a")));
    for (block, osd) in (1..).zip(&acting) {
        world.rot(*osd, "a", block);
    }
    assert_eq!(world.read(1, "a"), (ErrorCode::OK, content));
    world.check_copies();
}

/// Reads a block of an object.
fn read_block(world: &mut World, name: &str, block: usize) -> Result<Vec<u8>, ErrorCode> {
    let op = OpKind::Read { offset: (block * BLOCK) as u64, len: BLOCK as u64 };
    let (reply, data) = world.ask(1, name, vec![op], Payload::none());
    match reply.code {
        ErrorCode::OK => Ok(data.segments().iter().flat_map(|segment| segment.data().to_vec()).collect()),
        code => Err(code),
    }
}

/// Checks that only one block of an object is lost, and heals it.
fn check_and_heal(world: &mut World, lost: usize) {
    for block in 0..4 {
        let expected = if block == lost { Err(ErrorCode::IO) } else { Ok(vec![1; BLOCK]) };
        assert_eq!(read_block(world, "a", block), expected, "{block}");
    }
    world.check_copies();
    let found = scrubbed(world, "a");
    let copies: Vec<_> = found.copies.iter().map(|copy| (copy.object.name.as_str(), copy.osd)).collect();
    assert_eq!(copies, [("a", None)]);
    assert!(world.state().contains("inconsistent"), "{}", world.state());

    // A part of the block can be read as soon as it is written.
    let at = (lost * BLOCK) as u64;
    world.write(1, "a", at, &[1; 100]);
    let op = OpKind::Read { offset: at, len: 100 };
    assert_eq!(world.ask(1, "a", vec![op], Payload::none()).0.code, ErrorCode::OK);
    assert_eq!(read_block(world, "a", lost), Err(ErrorCode::IO));
    world.write(1, "a", at + 100, &[1; BLOCK - 100]);
    assert_eq!(world.read(1, "a"), (ErrorCode::OK, vec![1; 4 * BLOCK]));
    assert_eq!(scrubbed(world, "a").damaged, 0);
    assert!(!world.state().contains("inconsistent"), "{}", world.state());
    world.check_copies();
}

#[test]
fn only_the_block_that_no_copy_has_is_lost_until_it_is_written() {
    let mut world = World::started(5, 3);
    world.write(1, "a", 0, &[1; 4 * BLOCK]);
    let acting = world.acting(world.pg_of(&world.object("a")));
    // A scrub finds it, and then clients do.
    acting.iter().for_each(|osd| world.rot(*osd, "a", 1));
    assert_eq!(scrubbed(&mut world, "a").damaged, 4);
    check_and_heal(&mut world, 1);
    acting.iter().for_each(|osd| world.rot(*osd, "a", 2));
    check_and_heal(&mut world, 2);
    // And again, in the same interval.
    acting.iter().for_each(|osd| world.rot(*osd, "a", 3));
    check_and_heal(&mut world, 3);
}

#[test]
fn a_write_into_a_block_that_no_copy_has_is_kept() {
    let mut world = World::started(5, 3);
    world.write(1, "a", 0, &[1; 4 * BLOCK]);
    let acting = world.acting(world.pg_of(&world.object("a")));
    acting.iter().for_each(|osd| world.rot(*osd, "a", 1));
    assert_eq!(world.write(1, "a", BLOCK as u64, &[1; 50]).code, ErrorCode::OK);
    let (reply, data) =
        world.ask(1, "a", vec![OpKind::Read { offset: BLOCK as u64, len: 50 }], Payload::none());
    assert_eq!(reply.code, ErrorCode::OK);
    assert_eq!(data.segments()[0].data()[..], [1; 50]);
    check_and_heal(&mut world, 1);
}

#[test]
fn a_damaged_object_is_replaced_without_a_repair() {
    let mut world = World::started(5, 3);
    world.write(1, "a", 0, &[1; 4 * BLOCK]);
    let acting = world.acting(world.pg_of(&world.object("a")));
    acting.iter().for_each(|osd| world.rot(*osd, "a", 1));
    let (op, data) = (OpKind::WriteFull { len: 5_000 }, Payload::of(0, vec![2; 5_000].into()));
    assert_eq!(world.ask(1, "a", vec![op], data).0.code, ErrorCode::OK);
    world.run(5 * SECOND);
    let found = |osd| world.nodes[osd].reports.last().expect("a report").stat.damaged_objects;
    assert_eq!(acting.iter().map(found).sum::<u64>(), 0);
}

#[test]
fn checks_of_partial_blocks_do_not_wait_for_earlier_writes() {
    let mut world = World::started(5, 3);
    world.write(1, "a", 0, &[1; 4 * BLOCK]);
    let primary = world.primary(&world.object("a")).expect("a primary");
    for offset in (0..4 * BLOCK as u64).step_by(512) {
        world.call(
            1,
            "a",
            vec![OpKind::Write { offset, len: 512 }],
            Payload::of(offset, vec![2; 512].into()),
        );
    }
    let in_flight = |_| {
        world.run(50);
        world.nodes[&primary].store.pending.len()
    };
    assert!((0..2_000).map(in_flight).max() > Some(2));
    assert_eq!(world.read(1, "a"), (ErrorCode::OK, vec![2; 4 * BLOCK]));
}

#[test]
fn a_write_behind_a_rollback_into_a_block_that_no_copy_has_is_kept() {
    for seed in 0..12 {
        let mut world = World::started(seed, 3);
        world.write(1, "a", 0, &[1; 4 * BLOCK]);
        let snap = world.take_snapshot();
        world.write(1, "a", 0, &[2; 4 * BLOCK]);
        let clone = ObjectId { snap, ..world.object("a") };
        for osd in world.acting(world.pg_of(&clone)) {
            world.rot_version(osd, clone.clone(), 1);
        }
        world.call(1, "a", vec![OpKind::Rollback { snap }], Payload::none());
        assert_eq!(world.write(1, "a", BLOCK as u64, &[3; 512]).code, ErrorCode::OK);
        let read = OpKind::Read { offset: BLOCK as u64, len: 512 };
        let (reply, data) = world.ask(1, "a", vec![read], Payload::none());
        assert_eq!(reply.code, ErrorCode::OK, "seed {seed}");
        assert_eq!(data.segments()[0].data()[..], [3; 512]);
    }
}

#[test]
fn every_group_is_scrubbed_in_time_by_itself() {
    let mut world = World::new(6, 3);
    // A week in a minute.
    (world.config.scrub_after_ms, world.config.scrub_within_ms) = (17_000, 34_000);
    world.start_all();
    for n in 0..24 {
        world.write(1, &format!("o{n}"), 0, &[n; 2 * BLOCK]);
    }
    let osds: Vec<_> = world.nodes.keys().copied().collect();
    for n in 0..24 {
        world.rot(osds[n % 3], &format!("o{n}"), (n % 2) as u64);
    }
    // Clients stay active.
    for n in 0..1_500 {
        world.write(1, &format!("o{}", n % 24), 2 * BLOCK as u64, b"more");
        world.run(SECOND / 10);
    }
    world.check_copies();
}

#[test]
fn lost_data_is_remembered_by_the_next_primary_and_after_restarts() {
    let mut world = World::started(5, 3);
    world.write(1, "a", 0, &[1; 4 * BLOCK]);
    let acting = world.acting(world.pg_of(&world.object("a")));
    acting.iter().for_each(|osd| world.rot(*osd, "a", 1));
    scrubbed(&mut world, "a");
    let restart_each = |world: &mut World, is_lost: bool| {
        for osd in &acting {
            world.run(SECOND);
            world.kill(*osd, 0);
            world.mark_down(*osd);
            world.run(10 * SECOND);
            assert_eq!(world.state().contains("inconsistent"), is_lost, "{}", world.state());
            world.start(*osd);
            world.run(10 * SECOND);
            assert!(world.run_until_clean(60));
            assert_eq!(world.state().contains("inconsistent"), is_lost, "{}", world.state());
        }
    };
    restart_each(&mut world, true);
    check_and_heal(&mut world, 1);
    restart_each(&mut world, false);
}

#[test]
fn an_outvoted_primary_is_repaired() {
    let mut world = World::started(3, 3);
    world.write(1, "a", 0, &[1; BLOCK]);
    let object = world.object("a");
    let (pg, primary) = (world.pg_of(&object), world.primary(&object).expect("a primary"));
    let store = &mut world.nodes.get_mut(&primary).expect("a node").store;
    for state in [&mut store.durable, &mut store.view] {
        let objects = &mut state.groups.get_mut(&pg).expect("a group").objects;
        let stored = objects.get_mut(&ObjectKey::new(object.clone())).expect("an object");
        stored.xattrs.insert("stray".into(), "garbage".into());
    }
    assert_eq!(scrubbed(&mut world, "a").damaged, 1);
    world.check_copies();
    assert_eq!(scrubbed(&mut world, "a").damaged, 0);
    assert_eq!(world.read(1, "a"), (ErrorCode::OK, vec![1; BLOCK]));
}

#[test]
fn periodic_scrubs_keep_to_their_hours_and_requested_ones_do_not() {
    let mut world = World::new(3, 3);
    (world.config.scrub_after_ms, world.is_recorded) = (1_000, false);
    // The world begins at 22:13 UTC.
    world.change(|map| map.background.scrub_hours = cairn_types::Hours { from: 23, to: 6 });
    world.start_all();
    world.write(1, "a", 0, &[1; BLOCK]);
    world.run(150 * SECOND);
    assert_eq!(scrub(&mut world, "a", false).last, Timestamp(0));
    let requested = scrubbed(&mut world, "a").last;
    world.change(|map| map.background.scrub_hours.from = 22);
    world.run(70 * SECOND);
    assert!(Timestamp(0) < requested && requested < scrub(&mut world, "a", false).last);
}
