//! Lanes and networks between OSDs.

use crate::core::world::{MS, SECOND, World};
use cairn_types::{Network, OsdId, Unheard};
use cairn_wire::{ErrorCode, Lane};

#[test]
fn a_read_does_not_wait_behind_writes_between_copies() {
    let mut world = World::started(33, 3);
    world.write(1, "a", 0, b"there");
    // The read lease expires.
    world.run(5 * SECOND);
    world.slow_lane = Some(Lane::Client);
    let from = world.now;
    assert_eq!(world.read(1, "a"), (ErrorCode::OK, b"there".to_vec()));
    assert!(world.now - from < 200 * MS, "{} ms", (world.now - from) / MS);
}

/// OSDs that do not answer on one of two networks, from the last report of each OSD.
fn unheard(world: &World) -> Vec<Unheard> {
    let reports = world.nodes.values().filter_map(|node| node.reports.last());
    reports.flat_map(|report| report.unheard.clone()).collect()
}

#[test]
fn osds_that_hear_each_other_on_one_network_only_tell_which_one_is_lost() {
    let mut world = World::new(34, 3);
    world.has_public_network = true;
    world.start_all();
    world.run(30 * SECOND);
    assert_eq!(unheard(&world), []);
    world.cut_public_network();
    world.run(30 * SECOND);
    let unheard = unheard(&world);
    assert!(unheard.contains(&Unheard { osd: OsdId(0), network: Network::Public }), "{unheard:?}");
    assert!(unheard.iter().all(|one| one.network == Network::Public), "{unheard:?}");
    assert!(world.is_clean(), "they go on: {}", world.state());
}
