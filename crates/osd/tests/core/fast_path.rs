//! The counts of the fast path. The simulator compares its effects with those of the general one.

use crate::core::world::World;
use cairn_osd::core::Declined;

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
