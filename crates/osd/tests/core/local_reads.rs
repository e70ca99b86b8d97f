//! Reads that a replica answers.

use crate::core::world::{MS, SECOND, World};
use cairn_pg::Canary;
use cairn_types::{BlocklistEntry, Epoch, Fenced, ObjectId, OsdId, SessionId, SnapId, Timestamp};
use cairn_wire::op::OpKind;
use cairn_wire::{ErrorCode, Payload};

/// A cluster with the object `a`, its primary, and another of its OSDs.
fn with_object(canary: Option<Canary>) -> (World, OsdId, OsdId) {
    let mut world = World::new(1, 3);
    Canary::set(canary);
    world.start_all();
    world.write(1, "a", 0, b"one");
    let acting = world.acting(world.pg_of(&world.object("a")));
    (world, acting[0], acting[1])
}

/// What a replica answers; `None` if it sends the client to the primary.
fn read_at(world: &mut World, osd: OsdId, snap: SnapId) -> Option<Vec<u8>> {
    world.local = Some(osd);
    let object = ObjectId { snap, ..world.object("a") };
    let tid = world.call_object(1, object, vec![OpKind::Read { offset: 0, len: 0 }], Payload::none());
    world.local = None;
    world.calls.get_mut(&tid).unwrap().attempts_max = 1;
    world.run(300 * MS);
    let (_, data) = world.calls.get_mut(&tid).unwrap().answer.take()?;
    Some(data.segments().iter().flat_map(|segment| segment.data().to_vec()).collect())
}

/// Keeps new maps from an OSD. Returns the epoch that it has.
fn hold_maps(world: &mut World, osd: OsdId) -> Epoch {
    std::mem::replace(&mut world.nodes.get_mut(&osd).unwrap().sent_epoch, Epoch(u32::MAX))
}

#[test]
fn a_replica_answers_after_a_write_a_pause_and_a_new_map() {
    let (mut world, _, replica) = with_object(None);
    assert_eq!(read_at(&mut world, replica, SnapId::HEAD).unwrap(), b"one");
    let snap = world.take_snapshot();
    world.write(1, "a", 0, b"two");
    assert_eq!(read_at(&mut world, replica, SnapId::HEAD).unwrap(), b"two");
    world.run(5 * SECOND);
    assert_eq!(read_at(&mut world, replica, snap).unwrap(), b"one");
}

#[test]
fn no_write_of_a_fenced_client_follows_a_read_of_its_successor() {
    for canary in [None, Some(Canary::ReplicaReadsBeforeFence)] {
        let (mut world, primary, replica) = with_object(canary);
        read_at(&mut world, replica, SnapId::HEAD).unwrap();
        let old = hold_maps(&mut world, primary);
        let entry = BlocklistEntry { until: Timestamp(u64::MAX), addr: None };
        world.change(|map| _ = map.blocklist.insert(Fenced::Session(SessionId(2)), entry));
        let read = read_at(&mut world, replica, SnapId::HEAD);
        world.client_epoch = Some(old);
        assert_eq!(world.write(2, "a", 0, b"late").code, ErrorCode::OK);
        assert_eq!(read.is_some(), canary.is_some());
    }
}

#[test]
fn a_replica_with_an_old_map_does_not_answer_for_a_deleted_clone() {
    let (mut world, _, replica) = with_object(None);
    let snap = world.take_snapshot();
    world.write(1, "a", 0, b"two");
    read_at(&mut world, replica, snap).unwrap();
    world.client_epoch = Some(hold_maps(&mut world, replica));
    world.remove_snapshot(snap);
    while world.clones() > 0 {
        read_at(&mut world, replica, SnapId::HEAD);
    }
    assert_eq!(read_at(&mut world, replica, snap), None);
}

#[test]
fn damage_that_a_replica_finds_is_repaired() {
    let (mut world, _, replica) = with_object(None);
    world.rot(replica, "a", 0);
    assert_eq!(read_at(&mut world, replica, SnapId::HEAD), None);
    assert_eq!(read_at(&mut world, replica, SnapId::HEAD).unwrap(), b"one");
}
