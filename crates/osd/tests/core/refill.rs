//! An empty OSD is filled, and a second failure happens meanwhile.

use crate::core::world::{MS, SECOND, World};
use crate::store::Store;
use bytes::Bytes;
use cairn_osd::core::Superblock;
use cairn_types::OsdId;
use cairn_wire::op::OpKind;
use cairn_wire::{ErrorCode, Payload};

const OBJECTS: usize = 96;
const OBJECT_LEN: usize = 16 << 10;
/// The disks take 4 ms for an object, so the refill lasts long enough to be interrupted.
const DISK_BYTES_PER_MS: u64 = 4 << 10;
const NEW: OsdId = OsdId(2);

impl World {
    /// Gives a stopped OSD an empty store.
    pub fn replace_disk(&mut self, osd: OsdId) {
        let store = &mut self.nodes.get_mut(&osd).expect("a node").store;
        let old = store.durable.superblock;
        *store = Store::new(Superblock::new(old.fsid, old.uuid, osd), store.reads_see_pending);
    }
}

fn name(n: usize) -> String {
    format!("o{n}")
}

fn objects_on(world: &World, osd: OsdId) -> usize {
    world.nodes[&osd].store.durable.groups.values().map(|group| group.objects.len()).sum()
}

/// Replaces a disk. When the new one has `after` objects, `victim` is killed and started again. Clients overwrite
/// objects on both sides of the backfill's position.
fn refill_with_a_kill(seed: u64, victim: OsdId, after: usize) {
    let mut world = World::started(seed, 3);
    let mut contents: Vec<Vec<u8>> = (0..OBJECTS).map(|n| vec![n as u8; OBJECT_LEN]).collect();
    for (n, content) in contents.iter().enumerate() {
        world.write(1, &name(n), 0, content);
    }
    world.disk_bytes_per_ms = Some(DISK_BYTES_PER_MS);
    world.kill(NEW, 4);
    assert!(world.run_until(5, |world| !world.map().is_up(NEW)));
    world.replace_disk(NEW);
    world.start(NEW);
    let until = world.now + 20 * SECOND;
    while objects_on(&world, NEW) < after {
        assert!(world.now < until, "{}", world.state());
        world.run(MS);
    }
    assert!(world.state().contains("backfill") && objects_on(&world, NEW) < OBJECTS, "{}", world.state());

    // These writes are on their way when the OSD dies. Without a source, they wait for its return.
    let writes: Vec<u64> = (0..OBJECTS)
        .step_by(3)
        .map(|n| {
            contents[n][..4].copy_from_slice(b"late");
            let data = Payload::of(0, Bytes::from_static(b"late"));
            world.call(2, &name(n), vec![OpKind::Write { offset: 0, len: 4 }], data)
        })
        .collect();
    world.run(2 * MS);
    world.kill(victim, seed as usize % 5);
    assert!(world.run_until(5, |world| !world.map().is_up(victim)));
    world.run(500 * MS);
    world.start(victim);

    let answer = |world: &World, write| world.calls[write].answer.as_ref().map(|(reply, _)| reply.code);
    let are_done = |world: &World| writes.iter().all(|write| answer(world, write) == Some(ErrorCode::OK));
    assert!(world.run_until(60, are_done), "seed {seed}: {}", world.state());
    world.check_copies();
    assert!(world.map().pg_temp.is_empty() && objects_on(&world, NEW) == OBJECTS, "{}", world.state());
    for (n, content) in contents.iter().enumerate() {
        assert!(world.read(1, &name(n)) == (ErrorCode::OK, content.clone()), "seed {seed}: {}", name(n));
    }
}

/// Kills an OSD early, in the middle and late in the refill.
fn at_several_points(victim: OsdId) {
    for (seed, after) in (1..).zip([1, OBJECTS / 4, OBJECTS / 2, OBJECTS / 2 + 5, OBJECTS * 3 / 4]) {
        refill_with_a_kill(seed, victim, after);
    }
}

#[test]
fn the_new_osd_dies_while_it_is_filled() {
    at_several_points(NEW);
}

#[test]
fn a_source_dies_while_it_fills_a_new_osd() {
    at_several_points(OsdId(0));
    at_several_points(OsdId(1));
}
