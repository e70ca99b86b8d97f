//! Links that deliver nothing while pings pass.

use crate::core::networks::writes_within;
use crate::core::world::{MS, SECOND, World};
use cairn_pg::Canary;
use cairn_types::OsdId;
use cairn_wire::Lane;

fn world(seed: u64, canary: Option<Canary>) -> World {
    let world = World::new(seed, 3);
    Canary::set(canary);
    world
}

/// A new OSD greets one that then takes a map from before its creation. It has the lower id, so it keeps its connection.
fn grown(seed: u64, canary: Option<Canary>) -> World {
    let (mut world, late, new) = (world(seed, canary), OsdId(2), OsdId(0));
    let info = world.maps[0].osds[&new];
    world.maps[0].osds.remove(&new);
    world.start(late);
    world.start(OsdId(1));
    world.run(5 * SECOND);
    assert!(writes_within(&mut world, 5), "{}", world.state());

    let before = world.map().epoch;
    world.lagging = Some((late, before));
    world.change(|_| {});
    world.change(|map| _ = map.osds.insert(new, info));
    world.start(new);
    assert!(world.run_until(5, |world| world.conns_of_pairs().contains_key(&[late, new].into())));
    world.run(seed * 60 * MS);
    for lagging in [Some((late, before.next())), None] {
        world.lagging = lagging;
        world.send_maps(late);
    }
    world
}

#[test]
fn a_link_from_a_new_osd_outlasts_older_maps() {
    for seed in 1..=6 {
        // The deadline would hide the fault.
        let mut world = grown(seed, Some(Canary::KeepStalledLink));
        assert!(world.run_until_clean(4), "{seed}: {}", world.state());
        world.check_copies();
    }
}

/// The OSDs of 0.2.0 forget such a link.
#[test]
fn a_link_that_its_receiver_has_forgotten_is_made_anew() {
    for seed in 1..=6 {
        let mut world = grown(seed, Some(Canary::ForgetEarlyLink));
        assert!(!world.run_until_clean(4), "{seed}: the canary is not found");
        assert!(world.run_until_clean(6), "{seed}: {}", world.state());
        (0..16).for_each(|n| _ = world.write(1, &format!("o{n}"), 0, b"new"));
        world.check_copies();
    }
}

#[test]
fn writes_go_on_after_a_lane_has_stalled() {
    for seed in 0..3 {
        let mut world = World::started(seed, 3);
        let epoch = world.map().epoch;
        // The deadline is as short as before once the link has worked again.
        for _ in 0..3 {
            world.stall(Lane::Client);
            assert!(writes_within(&mut world, 6), "{seed}: {}", world.state());
            world.run(10 * SECOND);
        }
        assert_eq!((world.read(1, "a").1, world.map().epoch), (b"xxx".to_vec(), epoch));
    }
}

#[test]
fn a_stalled_link_that_is_kept_is_found() {
    let mut world = world(0, Some(Canary::KeepStalledLink));
    world.start_all();
    world.stall(Lane::Client);
    assert!(!writes_within(&mut world, 30));
}

#[test]
fn a_path_that_is_slower_than_the_deadline_delivers() {
    let mut world = World::started(1, 3);
    (world.slow_lane, world.lane_delay) = (Some(Lane::Client), 8 * SECOND);
    assert!(writes_within(&mut world, 40), "{}", world.state());
}

#[test]
fn a_link_that_makes_progress_keeps_its_connection() {
    let mut world = World::started(2, 3);
    assert!(writes_within(&mut world, 5));
    let made = world.conns_made();
    world.slow_lane = Some(Lane::Client);
    for _ in 0..60 {
        writes_within(&mut world, 0);
        world.run(300 * MS);
    }
    assert!(writes_within(&mut world, 200));
    world.run(20 * SECOND);
    assert_eq!(world.conns_made(), made);
}
