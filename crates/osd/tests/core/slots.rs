//! Slots for recovery and backfill.

use crate::core::world::{SECOND, World};
use cairn_osd::core::Osd;
use cairn_pg::PgStats;
use cairn_types::{OsdFlag, OsdId, Weight};
use cairn_wire::ErrorCode;

/// State of all groups as reported by their primaries in the newest map.
fn groups(world: &World) -> Vec<PgStats> {
    let epoch = world.map().epoch;
    let cores = world.nodes.iter().filter_map(|(osd, node)| Some((*osd, node.osd.as_ref()?)));
    let stats =
        cores.flat_map(|(osd, core)| Osd::groups(core).filter_map(move |pg| Some((osd, pg.stats()?))));
    let led = stats.filter(|(osd, stats)| stats.epoch == epoch && stats.acting.first() == Some(osd));
    led.map(|(_, stats)| stats).collect()
}

#[test]
fn groups_that_move_to_a_full_osd_do_not_hold_up_the_others() {
    let mut world = World::new(21, 5);
    world.config.pg.log_min_entries = 4;
    world.config.pg.log_max_entries = 6;
    let weigh = |world: &mut World, weight| {
        world.change(|map| {
            for osd in [OsdId(3), OsdId(4)] {
                map.osds.get_mut(&osd).expect("an OSD").weight = weight;
            }
        });
    };
    weigh(&mut world, Weight::ZERO);
    (0..5).map(OsdId).for_each(|osd| world.start(osd));
    assert!(world.run_until_clean(30), "{}", world.state());
    for n in 0..200 {
        world.write(1, &format!("o{}", n % 50), 0, b"here");
    }
    // Clients may still write there, but other OSDs' objects may not move there.
    world.fill(OsdId(3), (1 << 30) / 100 * 92);
    weigh(&mut world, Weight::ONE);
    let goes_to_full = |group: &PgStats| group.up.contains(&OsdId(3));
    let rest_is_clean = |world: &World| {
        let groups = groups(world);
        groups.len() == 8 && groups.iter().all(|group| goes_to_full(group) || group.state.clean)
    };
    assert!(world.run_until(30, rest_is_clean), "{}", world.state());
    let (waiting, moved): (Vec<_>, Vec<_>) = groups(&world).into_iter().partition(goes_to_full);
    assert!(moved.iter().any(|group| group.up.contains(&OsdId(4))), "some went to the other new one");
    assert!(waiting.iter().any(|group| group.state.backfill_toofull), "{}", world.state());
    world.fill(OsdId(3), 1 << 20);
    assert!(world.run_until_clean(60), "{}", world.state());
    world.check_copies();
}

#[test]
fn a_group_below_min_size_is_backfilled_beyond_the_backfillfull_ratio() {
    let mut world = World::new(22, 3);
    world.config.pg.log_min_entries = 4;
    world.config.pg.log_max_entries = 6;
    (0..3).map(OsdId).for_each(|osd| world.start(osd));
    assert!(world.run_until_clean(30), "{}", world.state());
    world.kill(OsdId(2), 4);
    assert!(world.run_until(5, |world| !world.map().is_up(OsdId(2))));
    for n in 0..400 {
        world.write(1, &format!("o{}", n % 50), 0, b"here");
    }
    world.kill(OsdId(1), 4);
    assert!(world.run_until(5, |world| !world.map().is_up(OsdId(1))));
    world.change(|map| map.flags = map.flags.with(OsdFlag::NoBackfill, true));
    world.start(OsdId(2));
    world.fill(OsdId(2), (1 << 30) / 100 * 92);
    world.run(5 * SECOND);
    assert!(groups(&world).iter().any(|group| group.acting.len() == 1), "{}", world.state());
    world.change(|map| map.flags = map.flags.with(OsdFlag::NoBackfill, false));
    let has_min_size =
        |world: &World| groups(world).iter().filter(|group| group.acting.len() == 2).count() == 8;
    assert!(world.run_until(30, has_min_size), "{}", world.state());
    assert_eq!(world.write(1, "o1", 0, b"again").code, ErrorCode::OK);
}

#[test]
fn a_write_does_not_wait_for_heartbeats_when_its_object_needs_space_that_was_granted_to_others() {
    for phase in 0..8 {
        let mut world = World::started(23, 3);
        world.kill(OsdId(2), 4);
        assert!(world.run_until(5, |world| !world.map().is_up(OsdId(2))));
        world.write(1, "o", 0, b"later");
        world.change(|map| map.flags = map.flags.with(OsdFlag::NoRecover, true));
        world.start(OsdId(2));
        world.run(5 * SECOND + phase * SECOND / 4);
        // Less is left than the other two were granted.
        world.fill(OsdId(2), 1 << 29);
        let began = world.now;
        assert_eq!(world.write(1, "o", 0, b"again").code, ErrorCode::OK);
        assert!(world.now - began < SECOND / 5, "phase {phase}: {} µs", world.now - began);
    }
}

#[test]
fn without_recovery_only_what_a_client_asks_for_is_recovered() {
    let mut world = World::started(22, 3);
    world.kill(OsdId(2), 4);
    assert!(world.run_until(5, |world| !world.map().is_up(OsdId(2))));
    for n in 0..20 {
        world.write(1, &format!("o{n}"), 0, b"later");
    }
    world.change(|map| map.flags = map.flags.with(OsdFlag::NoRecover, true));
    world.start(OsdId(2));
    world.run(5 * SECOND);
    let missing = |world: &World| groups(world).iter().map(|group| group.degraded_copies).sum::<usize>();
    assert_eq!(missing(&world), 20, "{}", world.state());
    assert!(groups(&world).iter().any(|group| group.state.recovery_wait));
    assert_eq!(world.write(1, "o3", 0, b"again").code, ErrorCode::OK);
    assert_eq!(missing(&world), 19);
    world.change(|map| map.flags = map.flags.with(OsdFlag::NoRecover, false));
    world.check_copies();
}

/// The most groups that are backfilled to one OSD at the same time, after `change`.
fn backfills_at_once(osd: OsdId, change: impl FnOnce(&mut World)) -> usize {
    let mut world = World::new(25, 5);
    (world.config.pg.log_min_entries, world.config.pg.log_max_entries) = (4, 4);
    world.disk_bytes_per_ms = Some(4 << 10);
    world.start_all();
    change(&mut world);
    let mut most = 0;
    let is_done = world.run_until(60, |world| {
        let fills = |group: &&PgStats| {
            group.state.backfilling && group.up.contains(&osd) && !group.acting.contains(&osd)
        };
        most = most.max(groups(world).iter().filter(fills).count());
        most > 0 && world.is_clean()
    });
    assert!(is_done, "{}", world.state());
    world.check_copies();
    most
}

fn write_much(world: &mut World) {
    for n in 0..200 {
        world.write(1, &format!("o{n}"), 0, &[7; 32 << 10]);
    }
}

#[test]
fn an_osd_gets_lost_copies_from_several_others_at_once() {
    let osd = OsdId(4);
    let restoring = backfills_at_once(osd, |world| {
        world.kill(osd, 4);
        assert!(world.run_until(5, |world| !world.map().is_up(osd)));
        write_much(world);
        world.start(osd);
    });
    let moving = backfills_at_once(osd, |world| {
        let weigh = |world: &mut World, weight| {
            world.change(|map| map.osds.get_mut(&osd).expect("an OSD").weight = weight);
        };
        weigh(world, Weight::ZERO);
        assert!(world.run_until_clean(30), "{}", world.state());
        write_much(world);
        weigh(world, Weight::ONE);
    });
    assert_eq!((restoring, moving), (3, 1));
}
