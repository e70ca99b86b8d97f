//! The counts of the fast path. The simulator compares its effects with those of the general one.

use crate::core::world::{SECOND, World};
use cairn_osd::core::Declined;
use cairn_types::{ObjectId, SnapId};
use cairn_wire::op::OpKind;
use cairn_wire::{ErrorCode, Payload};

#[test]
fn each_write_takes_the_fast_path_or_counts_for_its_reason() {
    let mut world = World::started(1, 3);
    let primary = world.primary(&world.object("a")).unwrap();
    let counts = |world: &World| world.nodes[&primary].osd.as_ref().unwrap().path_counts();
    world.write(1, "a", 0, &[1; 8192]);
    assert_eq!(counts(&world).declined_writes.of(Declined::NotCached), 1);
    world.write(1, "a", 100, &[2; 10]);
    assert_eq!(counts(&world).declined_writes.of(Declined::PartialBlock), 1);
    world.write(1, "a", 4096, &[3; 4096]);
    let counts = counts(&world);
    assert_eq!((counts.writes, counts.fast_writes), (3, 1), "{counts:?}");
    assert_eq!(format!("{:?}", counts.declined_writes), "{NotCached: 1, PartialBlock: 1}");
}

#[test]
fn reads_of_a_snapshot_take_the_fast_path_before_and_after_its_clone_is_made() {
    let mut world = World::started(1, 3);
    let primary = world.primary(&world.object("a")).unwrap();
    // Returns the code, the first byte, and whether it took the fast path.
    let read = |world: &mut World, snap| {
        let fast = |world: &World| world.nodes[&primary].osd.as_ref().unwrap().path_counts().short_reads;
        let (before, object) = (fast(world), ObjectId { snap, ..world.object("a") });
        let tid = world.call_object(1, object, vec![OpKind::Read { offset: 0, len: 4096 }], Payload::none());
        assert!(world.run_until(30, |world| world.calls[&tid].answer.is_some()));
        let (reply, data) = world.calls[&tid].answer.as_ref().unwrap();
        (reply.code, data.segments().first().map(|segment| segment.data()[0]), fast(world) > before)
    };
    let before_creation = world.take_snapshot();
    world.write(1, "a", 0, &[1; 4096]);
    let (older, newer) = (world.take_snapshot(), world.take_snapshot());
    for byte in [2, 3] {
        assert_eq!(read(&mut world, older).1, Some(1));
        assert_eq!([older, newer].map(|snap| read(&mut world, snap)), [(ErrorCode::OK, Some(1), true); 2]);
        assert_eq!(read(&mut world, before_creation).0, ErrorCode::NOENT);
        world.write(1, "a", 0, &[byte; 4096]);
        assert_eq!(read(&mut world, SnapId::HEAD), (ErrorCode::OK, Some(byte), true));
    }
    world.remove_snapshot(newer);
    world.run(SECOND);
    assert_eq!(read(&mut world, older).1, Some(1));
    assert_eq!(read(&mut world, newer), (ErrorCode::NODATA, None, false));
}
