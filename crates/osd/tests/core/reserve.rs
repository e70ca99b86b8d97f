//! What a cluster without space still does, so that it can get some back.

use crate::core::world::{SECOND, World};
use cairn_types::{OsdFlag, OsdId, SnapId};
use cairn_wire::op::OpKind;
use cairn_wire::{ErrorCode, Payload};

const AWAY: OsdId = OsdId(2);

/// A cluster with 40 objects, each with a clone.
fn with_clones() -> (World, SnapId) {
    let mut world = World::started(5, 3);
    (0..40).for_each(|n| drop(world.write(1, &format!("o{n}"), 0, &[1; 8192])));
    let snap = world.take_snapshot();
    (0..40).for_each(|n| drop(world.write(1, &format!("o{n}"), 0, b"second")));
    (world, snap)
}

fn lose_an_osd(world: &mut World) {
    world.run(SECOND);
    world.kill(AWAY, 4);
    assert!(world.run_until(5, |world| !world.map().is_up(AWAY)));
}

fn fill_indexes(world: &mut World) {
    world.is_index_full = true;
    world.change(|map| map.flags = map.flags.with(OsdFlag::Full, true));
    world.run(3 * SECOND);
}

#[test]
fn clones_are_deleted_without_an_osd_only_when_space_is_short() {
    let (mut world, snap) = with_clones();
    lose_an_osd(&mut world);
    world.remove_snapshot(snap);
    world.run(20 * SECOND);
    assert_eq!(world.clones(), 3 * 40);
    fill_indexes(&mut world);
    assert!(world.run_until(20, |world| world.clones() == 40), "{} clones", world.clones());
}

/// Brings an OSD back that is too full to recover anything.
fn return_full(world: &mut World) {
    world.used_bytes.insert(AWAY, (1 << 30) / 100 * 99);
    world.start(AWAY);
    assert!(world.run_until(5, |world| world.map().is_up(AWAY)));
    world.run(5 * SECOND);
}

#[test]
fn clones_are_deleted_while_their_heads_wait_for_space() {
    let (mut world, snap) = with_clones();
    lose_an_osd(&mut world);
    (0..40).for_each(|n| drop(world.write(1, &format!("o{n}"), 0, b"third")));
    return_full(&mut world);
    // These wait for recovery, ahead of the deletions.
    for n in 0..40 {
        world.call(1, &format!("o{n}"), vec![OpKind::Truncate { size: 1 }], Payload::none());
    }
    world.remove_snapshot(snap);
    assert!(world.run_until(60, |world| world.clones() == 0), "{} clones\n{}", world.clones(), world.state());
    world.fill(AWAY, 0);
    assert!(world.run_until_clean(60), "{}", world.state());
    world.check_copies();
}

#[test]
fn objects_that_a_full_osd_misses_are_deleted() {
    let mut world = World::started(5, 3);
    let names: Vec<String> = (0..40).map(|n| format!("o{n}")).collect();
    names.iter().step_by(2).for_each(|name| drop(world.write(1, name, 0, &[1; 8192])));
    lose_an_osd(&mut world);
    names.iter().for_each(|name| drop(world.write(1, name, 0, b"second")));
    return_full(&mut world);
    let led = names.iter().filter(|name| world.primary(&world.object(name)) == Some(AWAY)).count();
    assert!((1..40).contains(&led), "the OSD is the primary of some, and a replica of others");
    for name in &names {
        assert_eq!(world.ask(1, name, vec![OpKind::Delete], Payload::none()).0.code, ErrorCode::OK, "{name}");
        assert_eq!(world.read(1, name).0, ErrorCode::NOENT);
    }
    assert!(world.run_until_clean(60), "{}", world.state());
    world.check_copies();
}

#[test]
fn a_discard_does_not_get_the_reserve_before_the_clones_of_removed_snapshots_are_gone() {
    let (mut world, snap) = with_clones();
    // Groups that wait for recovery delete no clones.
    lose_an_osd(&mut world);
    (0..40).for_each(|n| drop(world.write(1, &format!("o{n}"), 0, b"third")));
    world.change(|map| map.flags = map.flags.with(OsdFlag::NoRecover, true));
    world.start(AWAY);
    assert!(world.run_until(5, |world| world.map().is_up(AWAY)));
    fill_indexes(&mut world);
    world.remove_snapshot(snap);
    world.forget_removed_snapshots();
    let discard = |world: &mut World| {
        world.ask(1, "o0", vec![OpKind::Zero { offset: 0, len: 4096 }], Payload::none()).0.code
    };
    assert_eq!(discard(&mut world), ErrorCode::NOSPC);
    world.change(|map| map.flags = map.flags.with(OsdFlag::NoRecover, false));
    assert!(world.run_until(60, |world| world.clones() == 0), "{} clones", world.clones());
    world.run(10 * SECOND);
    assert_eq!(discard(&mut world), ErrorCode::OK);
}

/// The removal of an unfinished image creates its header. A discard in a clone creates empty data objects.
#[test]
fn the_reserve_has_room_for_a_header_but_not_for_empty_data_objects() {
    let mut world = World::started(5, 3);
    fill_indexes(&mut world);
    let mut create =
        |name| world.ask(1, name, vec![OpKind::Create { exclusive: true }], Payload::none()).0.code;
    assert_eq!(create("rbd_header.1f"), ErrorCode::OK);
    assert_eq!(create("rbd_data.1f.0000000000000000"), ErrorCode::NOSPC);
}
