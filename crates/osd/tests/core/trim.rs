//! Removing a snapshot costs what it has preserved, and leaves nothing.

use crate::core::deltas::stop;
use crate::core::scrub::scrubbed;
use crate::core::snapshots::spoil_attributes;
use crate::core::world::{MS, SECOND, World};
use crate::store::VISITS;
use cairn_types::{ObjectId, OsdId, SnapId};
use cairn_wire::Payload;
use cairn_wire::op::OpKind;

/// Changes some objects of one group.
fn change(world: &mut World, prefix: &str, count: usize) {
    let names =
        (0..).map(|n| format!("{prefix}{n}")).filter(|name| world.pg_of(&world.object(name)).seed == 7);
    for name in names.take(count).collect::<Vec<_>>() {
        world.ask(1, &name, vec![OpKind::Append { len: 1 }], Payload::of(0, vec![1].into()));
    }
}

/// Stopped OSDs with clones that have outlived their newest snapshot. Returns the one that keeps them, and ten
/// snapshots of another, empty image, which were taken between the two.
fn with_old_clones(count: usize) -> (World, SnapId, Vec<SnapId>) {
    let mut world = World::new(1, 3);
    world.start_all();
    change(&mut world, "o", count);
    let (kept, own) = (world.take_snapshot(), world.snaps.clone());
    let empty = (0..10).map(|_| world.take_snapshot()).collect();
    world.snaps = own;
    let newest = world.take_snapshot();
    change(&mut world, "o", count);
    world.remove_snapshot(newest);
    world.run(SECOND);
    stop_without_index(&mut world);
    assert_eq!((world.clones(), world.clone_entries()), (3 * count, 0));
    (world, kept, empty)
}

/// Leaves the stores as release 0.1.1 has, which had no clone index.
fn stop_without_index(world: &mut World) {
    (0..3).for_each(|osd| world.kill(OsdId(osd), 0));
    for node in world.nodes.values_mut() {
        for state in [&mut node.store.durable, &mut node.store.view] {
            state.groups.values_mut().for_each(|group| group.index.clear());
        }
    }
}

/// Without room, the index is not built.
fn start(world: &mut World, has_room: bool) {
    world.is_index_full = !has_room;
    (0..3).for_each(|osd| world.start(OsdId(osd)));
    world.run(6 * SECOND);
}

fn settle(world: &mut World) {
    world.check_copies();
    world.run(6 * SECOND);
}

/// Visits for the removal of an empty snapshot: after an upgrade; together with a restart of all OSDs; after each disk
/// was replaced. The last number is for a snapshot with five clones.
fn visits_beside(count: usize) -> Vec<usize> {
    let (mut world, kept, mut empty) = with_old_clones(count);
    let mut visits = Vec::new();
    let mut remove = |world: &mut World, snap: Option<SnapId>| {
        VISITS.set(0);
        world.remove_snapshot(snap.expect("a snapshot"));
        settle(world);
        visits.push(VISITS.get());
    };
    let osds = [0, 1, 2].map(OsdId);
    start(&mut world, true);
    settle(&mut world);
    remove(&mut world, empty.pop());
    osds.iter().for_each(|osd| world.kill(*osd, 0));
    osds.iter().for_each(|osd| world.start(*osd));
    remove(&mut world, empty.pop());
    for osd in osds {
        stop(&mut world, osd);
        world.replace_disk(osd);
        world.start(osd);
        settle(&mut world);
        remove(&mut world, empty.pop());
    }
    change(&mut world, "small", 5);
    let small = world.take_snapshot();
    change(&mut world, "small", 5);
    remove(&mut world, Some(small));
    assert_eq!((world.clones(), world.clone_entries()), (3 * count, 3 * count));
    world.remove_snapshot(kept);
    assert!(world.run_until(30, |world| world.clones() + world.clone_entries() == 0));
    visits
}

#[test]
fn a_removal_visits_no_other_clones() {
    let (few, many) = (visits_beside(20), visits_beside(200));
    println!("{few:?} {many:?}");
    assert!(few.iter().zip(&many).all(|(few, many)| 2 * many <= 3 * few && *many < 200), "{few:?} {many:?}");
}

#[test]
fn a_stream_of_removals_does_not_starve_an_earlier_one() {
    for has_room in [true, false] {
        let (mut world, kept, _) = with_old_clones(200);
        start(&mut world, has_room);
        world.remove_snapshot(kept);
        let mut removals = 0;
        while world.clones() > 0 {
            let snap = world.take_snapshot();
            world.remove_snapshot(snap);
            world.run(10 * MS);
            removals += 1;
            assert!(removals < 400, "{} clones are left", world.clones());
        }
    }
}

#[test]
fn a_store_without_space_for_the_index_deletes_clones() {
    let (mut world, kept, _) = with_old_clones(20);
    start(&mut world, false);
    assert_eq!(world.clone_entries(), 0);
    world.remove_snapshot(kept);
    assert!(world.run_until(10, |world| world.clones() == 0));
}

/// The log no longer has the clone's version, so only a scrub can repair it.
#[test]
fn a_clone_with_unreadable_attributes_is_deleted_after_its_repair() {
    for has_room in [true, false] {
        let mut world = World::new(1, 3);
        (world.config.pg.log_min_entries, world.config.pg.log_max_entries) = (4, 4);
        world.start_all();
        world.write(1, "a", 0, b"old");
        let clone = ObjectId { snap: world.take_snapshot(), ..world.object("a") };
        (0..20).for_each(|_| drop(world.write(1, "a", 0, b"new")));
        if !has_room {
            stop_without_index(&mut world);
            start(&mut world, false);
        }
        spoil_attributes(&mut world, &clone);
        world.remove_snapshot(clone.snap);
        world.run(6 * SECOND);
        assert_eq!(world.clones(), 3);
        scrubbed(&mut world, "a");
        assert!(world.run_until(10, |world| world.clones() == 0));
    }
}
