//! A read and a write of one object wait for each other only if they overlap.

use crate::core::world::{MS, World};
use cairn_types::OsdId;
use cairn_wire::op::OpKind;
use cairn_wire::{ErrorCode, Lane, Payload};

const BLOCK: u64 = 4096;
/// Time in which a write does not end, and a read that does not wait for it does.
const MOMENT: u64 = 20 * MS;

/// A cluster with an object of eight blocks of ones, in which writes take long. Returns its acting set, too.
fn with_slow_writes() -> (World, Vec<OsdId>) {
    let mut world = World::started(1, 3);
    world.write(1, "a", 0, &[1; 8 * BLOCK as usize]);
    let acting = world.acting(world.pg_of(&world.object("a")));
    for osd in &acting {
        let tid = read(&mut world, *osd, 0);
        assert!(world.run_until(1, |world| world.calls[&tid].answer.is_some()));
    }
    (world.slow_lane, world.lane_delay) = (Some(Lane::Client), 100 * MS);
    (world, acting)
}

fn read(world: &mut World, osd: OsdId, block: u64) -> u64 {
    world.local = Some(osd);
    let tid = world.call(2, "a", vec![OpKind::Read { offset: block * BLOCK, len: BLOCK }], Payload::none());
    world.local = None;
    world.calls.get_mut(&tid).unwrap().attempts_max = 1;
    tid
}

fn write(world: &mut World, block: u64) -> u64 {
    let (offset, data) = (block * BLOCK, vec![2; BLOCK as usize].into());
    world.call(1, "a", vec![OpKind::Write { offset, len: BLOCK }], Payload::of(offset, data))
}

/// The first byte of the answer to a read, if it has come.
fn answer(world: &World, tid: u64) -> Option<u8> {
    let (reply, data) = world.calls[&tid].answer.as_ref()?;
    assert_eq!(reply.code, ErrorCode::OK);
    Some(data.segments().first().map_or(0, |segment| segment.data()[0]))
}

#[test]
fn a_read_waits_only_for_the_write_that_it_overlaps() {
    for has_fast_path in [true, false] {
        let (mut world, acting) = with_slow_writes();
        world
            .nodes
            .values_mut()
            .flat_map(|node| &mut node.osd)
            .for_each(|osd| osd.set_fast_path(has_fast_path));
        let written = write(&mut world, 3);
        world.run(MOMENT);
        let waits = read(&mut world, acting[0], 3);
        world.run(MOMENT);
        // These also pass the read that waits.
        let others = [2, 4].map(|block| read(&mut world, acting[0], block));
        world.run(MOMENT);
        assert!(world.calls[&written].answer.is_none());
        assert_eq!((answer(&world, waits), others.map(|tid| answer(&world, tid))), (None, [Some(1); 2]));
        assert!(world.run_until(1, |world| answer(world, waits) == Some(2)));
    }
}

#[test]
fn a_read_of_the_hole_before_a_write_waits_for_it() {
    let (mut world, acting) = with_slow_writes();
    write(&mut world, 12);
    world.run(MOMENT);
    let reads = [7, 9, 13].map(|block| read(&mut world, acting[0], block));
    world.run(MOMENT);
    assert_eq!(reads.map(|tid| answer(&world, tid)), [Some(1), None, Some(0)]);
}

#[test]
fn a_replica_answers_all_reads_beside_a_steady_writer() {
    let (mut world, acting) = with_slow_writes();
    let mut reads = Vec::new();
    for round in 0..60 {
        write(&mut world, round % 4);
        reads.push(read(&mut world, acting[1], 4 + round % 4));
        world.run(MOMENT / 2);
        assert!(round < 2 || answer(&world, reads[round as usize - 2]) == Some(1), "round {round}");
    }
}
