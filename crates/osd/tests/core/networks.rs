//! Lanes and networks between OSDs.

use crate::core::world::{Cable, MS, SECOND, World};
use cairn_types::{Network, OsdId, Unheard};
use cairn_wire::op::OpKind;
use cairn_wire::{ErrorCode, Lane, Payload};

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

/// Two OSDs of three run, and then the cluster network between them breaks.
fn broken(seed: u64, cable: Cable) -> World {
    let mut world = World::new(seed, 3);
    world.has_public_network = true;
    world.start_all();
    world.kill(OsdId(2), 0);
    assert!(world.run_until(1, |world| !world.map().is_up(OsdId(2))), "a dead process is noticed at once");
    world.run(5 * SECOND);
    world.set_cluster_fault(Some((OsdId(1), cable)));
    world
}

pub fn writes_within(world: &mut World, seconds: u64) -> bool {
    let tid =
        world.call(1, "a", vec![OpKind::Append { len: 1 }], Payload::of(0, bytes::Bytes::from_static(b"x")));
    world.run_until(seconds, |world| world.calls[&tid].answer.is_some())
}

#[test]
fn links_move_to_the_public_network_and_back_without_a_new_map() {
    for (seed, cable) in (0..6).zip([Cable::Cut, Cable::Refuses].into_iter().cycle()) {
        let mut world = broken(seed, cable);
        let epoch = world.map().epoch;
        assert!(writes_within(&mut world, 2), "{seed}: {}", world.state());
        world.run(20 * SECOND);
        assert!(unheard(&world).contains(&Unheard { osd: OsdId(1), network: Network::Cluster }), "{seed}");
        world.set_cluster_fault(None);
        world.run(12 * SECOND);
        assert!(writes_within(&mut world, 1), "{seed}");
        assert_eq!((unheard(&world), world.cluster_conns(), world.map().epoch), (vec![], 1, epoch), "{seed}");
        assert_eq!(world.read(1, "a").1, b"xx");
    }
}

#[test]
fn an_osd_starts_and_recovers_without_the_cluster_network() {
    for cable in [Cable::Cut, Cable::Refuses] {
        let mut world = broken(2, cable);
        assert!(writes_within(&mut world, 2));
        world.kill(OsdId(1), 0);
        world.start(OsdId(1));
        world.start(OsdId(2));
        assert!(world.run_until_clean(20), "{cable:?}: {}", world.state());
        world.check_copies();
    }
}

#[test]
fn a_network_that_drops_data_is_tried_ever_more_rarely() {
    let mut world = broken(3, Cable::DropsData);
    for _ in 0..150 {
        assert!(writes_within(&mut world, 4), "{}", world.state());
        world.run(2 * SECOND);
    }
    assert!((3..=12).contains(&world.lost_conns), "{}", world.lost_conns);
}
