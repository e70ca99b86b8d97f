//! Snapshots on several OSDs: clones are the same everywhere, and are deleted with their last snapshot.

use crate::core::world::{MS, POOL, SECOND, World};
use cairn_osd::object::INFO_XATTR;
use cairn_types::{ObjectId, ObjectKey, OsdId, SnapId};
use cairn_wire::op::{OpKind, OpOutput, SnapContext};
use cairn_wire::{ErrorCode, Lane, Payload};

impl World {
    /// Takes a snapshot of all objects: clients name it with each request from now on.
    pub fn take_snapshot(&mut self) -> SnapId {
        let mut taken = SnapId(0);
        self.change(|map| {
            let pool = map.pools.get_mut(&POOL).expect("a pool");
            pool.snap_seq = SnapId(pool.snap_seq.0 + 1);
            taken = pool.snap_seq;
        });
        let ids = std::iter::once(taken).chain(self.snaps.ids.iter().copied()).collect::<Vec<_>>();
        self.snaps = SnapContext { seq: taken.0, ids: ids.into(), since: 0 };
        taken
    }

    /// Removes a snapshot. Clients go on to name it until [`World::forget_removed_snapshots`].
    pub fn remove_snapshot(&mut self, snap: SnapId) {
        self.change(|map| {
            let epoch = map.epoch;
            let pool = map.pools.get_mut(&POOL).expect("a pool");
            pool.removed_snaps.insert(snap);
            pool.snap_removed_at = epoch;
        });
    }

    pub fn forget_removed_snapshots(&mut self) {
        let removed = &self.map().pools[&POOL].removed_snaps;
        let left = self.snaps.ids.iter().copied().filter(|snap| !removed.contains(*snap));
        self.snaps.ids = left.collect::<Vec<_>>().into();
    }

    /// Number of entries in the clone indexes of all OSDs.
    pub fn clone_entries(&self) -> usize {
        let groups = self.nodes.values().flat_map(|node| node.store.durable.groups.values());
        groups.flat_map(|group| group.index.values()).map(|index| index.omap.len()).sum()
    }

    /// Number of clones in the stores of all OSDs.
    pub fn clones(&self) -> usize {
        let groups = self.nodes.values().flat_map(|node| node.store.durable.groups.values());
        groups.flat_map(|group| group.objects.keys()).filter(|object| object.snap != SnapId::HEAD).count()
    }
}

#[test]
fn a_rollback_waits_until_every_copy_has_the_clone() {
    for seed in 0..10 {
        let mut world = World::started(seed, 3);
        let away = OsdId(2);
        world.write(1, "a", 0, b"old and long");
        world.kill(away, 4);
        assert!(world.run_until(5, |world| !world.map().is_up(away)));
        let snap = world.take_snapshot();
        world.write(1, "a", 0, b"new");
        world.start(away);
        assert!(world.run_until(5, |world| world.map().is_up(away)));
        let reply = world.ask(1, "a", vec![OpKind::Rollback { snap }], Payload::none()).0;
        assert_eq!(reply.code, ErrorCode::OK);
        world.check_copies();
        assert_eq!(world.read(1, "a").1, b"old and long");
        // The copy that was away serves.
        world.kill(OsdId(0), 4);
        assert!(world.run_until(5, |world| !world.map().is_up(OsdId(0))));
        assert_eq!(world.read(1, "a").1, b"old and long");
    }
}

/// A primary that is about to recover 20 objects of one group, and their clones. Returns their names.
fn with_recovering_primary(seed: u64) -> (World, Vec<String>, SnapId) {
    let mut world = World::started(seed, 3);
    let names = (0..).map(|n| format!("o{n}")).filter(|name| world.pg_of(&world.object(name)).seed == 3);
    let names: Vec<String> = names.take(20).collect();
    let away = world.primary(&world.object(&names[0])).expect("a primary");
    world.kill(away, 4);
    assert!(world.run_until(5, |world| !world.map().is_up(away)));
    names.iter().for_each(|name| drop(world.write(1, name, 0, b"old")));
    let snap = world.take_snapshot();
    names.iter().for_each(|name| drop(world.write(1, name, 0, b"new")));
    (world.has_late_answers, world.slow_lane) = (true, Some(Lane::Recovery));
    world.start(away);
    while world.primary(&world.object(&names[0])) != Some(away) {
        world.run(MS);
    }
    (world, names, snap)
}

/// Sends requests during the recovery, and waits for all answers.
fn during_recovery(world: &mut World, mut call: impl FnMut(&mut World, usize) -> u64) -> Vec<u64> {
    let mut calls = Vec::new();
    for n in 0..20 {
        calls.push(call(world, n));
        world.run(MS);
    }
    assert!(world.run_until(60, |world| calls.iter().all(|tid| world.calls[tid].answer.is_some())));
    calls
}

/// The store has not found the clone, and the clone is no longer missing when its answer arrives.
#[test]
fn a_clone_that_is_recovered_during_a_read_is_read() {
    for seed in 0..5 {
        let (mut world, names, snap) = with_recovering_primary(seed);
        let reads = during_recovery(&mut world, |world, n| {
            let object = ObjectId { snap, ..world.object(&names[19 - n]) };
            world.call_object(1, object, vec![OpKind::Read { offset: 0, len: 3 }], Payload::none())
        });
        for tid in reads {
            let (reply, data) = world.calls[&tid].answer.as_ref().expect("an answer");
            assert_eq!(reply.code, ErrorCode::OK, "seed {seed}");
            assert_eq!(data.segments()[0].data(), &b"old"[..], "seed {seed}");
        }
    }
}

#[test]
fn a_clone_that_is_recovered_during_a_rollback_replaces_its_object() {
    for seed in 0..5 {
        let (mut world, names, snap) = with_recovering_primary(seed);
        during_recovery(&mut world, |world, n| {
            world.call(1, &names[19 - n], vec![OpKind::Rollback { snap }], Payload::none())
        });
        world.has_late_answers = false;
        for name in &names {
            assert_eq!(world.read(1, name), (ErrorCode::OK, b"old".to_vec()), "seed {seed}");
        }
    }
}

#[test]
fn objects_that_are_recovered_during_a_listing_are_listed() {
    for seed in 0..5 {
        let (mut world, names, _) = with_recovering_primary(seed);
        let listings = during_recovery(&mut world, |world, n| {
            world.call(1, &names[n], vec![OpKind::ListObjects { after: None, max: 100 }], Payload::none())
        });
        for tid in listings {
            let (reply, _) = world.calls[&tid].answer.as_ref().expect("an answer");
            let OpOutput::Listed { objects, .. } = &reply.results[0].output else { panic!("{reply:?}") };
            assert_eq!(objects.len(), names.len(), "seed {seed}");
        }
    }
}

/// Makes the state of an object unusable on its primary.
pub fn spoil_attributes(world: &mut World, object: &ObjectId) {
    let (pg, primary) = (world.pg_of(object), world.primary(object).expect("a primary"));
    let store = &mut world.nodes.get_mut(&primary).expect("a node").store;
    for state in [&mut store.durable, &mut store.view] {
        let objects = &mut state.groups.get_mut(&pg).expect("a group").objects;
        let stored = objects.get_mut(&ObjectKey::new(object.clone())).expect("an object");
        stored.xattrs.insert(INFO_XATTR.into(), "garbage".into());
    }
}

#[test]
fn writes_and_removals_of_snapshots_do_not_ask_for_unusable_attributes_for_ever() {
    let mut world = World::started(1, 3);
    world.write(1, "a", 0, b"old");
    let head = world.object("a");
    spoil_attributes(&mut world, &head);
    let snap = world.take_snapshot();
    assert_eq!(world.write(1, "a", 0, b"new").code, ErrorCode::OK);
    spoil_attributes(&mut world, &ObjectId { snap, ..head });
    world.remove_snapshot(snap);
    assert!(world.run_until(20, |world| world.clones() == 0));
    world.check_copies();
}

/// The head is fine, so recovering it would not help, however often.
#[test]
fn a_clone_with_unusable_attributes_is_recovered_when_it_is_read() {
    let mut world = World::started(1, 3);
    world.write(1, "a", 0, b"old");
    let snap = world.take_snapshot();
    world.write(1, "a", 0, b"new");
    let clone = ObjectId { snap, ..world.object("a") };
    spoil_attributes(&mut world, &clone);
    let tid = world.call_object(1, clone, vec![OpKind::Read { offset: 0, len: 3 }], Payload::none());
    assert!(world.run_until(2, |world| world.calls[&tid].answer.is_some()));
    let (_, data) = world.calls[&tid].answer.as_ref().expect("an answer");
    assert_eq!(data.segments()[0].data(), &b"old"[..]);
    world.check_copies();
}

#[test]
fn a_removed_snapshot_leaves_nothing() {
    let mut world = World::started(5, 3);
    let names: Vec<String> = (0..20).map(|n| format!("o{n}")).collect();
    names.iter().for_each(|name| drop(world.write(1, name, 0, b"first")));
    let (one, two) = (world.take_snapshot(), world.take_snapshot());
    names.iter().for_each(|name| drop(world.write(1, name, 0, b"second")));
    assert_eq!(world.clones(), 3 * 20);
    world.remove_snapshot(one);
    world.run(10 * SECOND);
    assert_eq!(world.clones(), 3 * 20, "they are needed for the other snapshot");
    world.kill(OsdId(1), 4);
    world.remove_snapshot(two);
    assert!(world.run_until(5, |world| !world.map().is_up(OsdId(1))));
    world.start(OsdId(1));
    assert!(world.run_until(60, |world| world.clones() == 0), "{} clones", world.clones());
    world.check_copies();

    // Some client does not know of the removals.
    let three = world.take_snapshot();
    world.remove_snapshot(three);
    world.run(10 * SECOND);
    names.iter().for_each(|name| drop(world.write(1, name, 0, b"third!")));
    assert_eq!(world.clones(), 0);
    assert_eq!(world.read(1, "o1").1, b"third!");
}
