//! Objects that are damaged on all copies.

use super::*;

#[test]
fn copies_that_are_damaged_in_different_places_repair_each_other() {
    for seed in 0..10 {
        let mut world = cluster_from(seed, 3, 3, sim_config());
        for value in 0..24 {
            done(&mut world, value as usize % 8, Action::Append(value));
        }
        assert_eq!(world.scrub_damage(), Ok(()), "{seed}");
        assert_eq!(world.check_copies(), Ok(()), "{seed}");
        // The damage is also found by reading.
        for (block, osd) in [primary(&world)].into_iter().chain(replicas(&world)).enumerate() {
            world.rot_block(osd, 0, block);
        }
        done(&mut world, 0, Action::Read);
        becomes_clean(&mut world);
        assert_eq!(world.check_copies(), Ok(()), "{seed}");
    }
}

#[test]
fn what_no_copy_has_is_reported_and_left_out() {
    let mut world = cluster(3, sim_config());
    done(&mut world, 0, Action::Append(7));
    done(&mut world, 1, Action::Append(7));
    for osd in [primary(&world)].into_iter().chain(replicas(&world)) {
        world.rot(osd, 0);
    }
    let first = primary(&world);
    while world.scrubs == 0 {
        world.drive(first, Event::Scrub { begins: false });
        world.run_until(world.now + MS);
    }
    becomes_clean(&mut world);
    let stats = world.nodes[&first].stats.clone().expect("it reports");
    assert!(stats.state.inconsistent, "{}", stats.state);
    assert!(world.nodes.values().all(|node| node.store.rotten.is_empty()), "every copy is replaced");
}

#[test]
fn the_next_primary_reports_lost_data() {
    for canary in [None, Some(Canary::ForgetLostData)] {
        Canary::set(canary);
        let mut world = cluster(3, sim_config());
        done(&mut world, 0, Action::Append(7));
        // The cluster's level rises meanwhile.
        world.run_until(world.now + 1_000 * MS);
        let first = primary(&world);
        for osd in [first].into_iter().chain(replicas(&world)) {
            world.rot(osd, 0);
        }
        while world.scrubs == 0 {
            world.drive(first, Event::Scrub { begins: false });
            world.run_until(world.now + MS);
        }
        becomes_clean(&mut world);
        world.crash(first, 10);
        world.run_until(world.now + 5_000 * MS);
        assert_ne!(primary(&world), first);
        let stats = world.nodes[&primary(&world)].stats.clone().expect("it reports");
        assert_eq!(stats.state.inconsistent, canary.is_none(), "{}", stats.state);
    }
}

/// Clients read the damage before any scrub finds it.
#[test]
fn an_object_that_all_copies_have_lost_in_part_is_salvaged() {
    let mut world = cluster(3, sim_config());
    done(&mut world, 0, Action::Append(7));
    done(&mut world, 0, Action::Append(8));
    for osd in [primary(&world)].into_iter().chain(replicas(&world)) {
        world.rot(osd, 0);
    }
    let first = primary(&world);
    world.request(0, 0, Action::Read);
    let is_unfound =
        |world: &World| world.nodes[&first].pg.as_ref().is_some_and(|pg| pg.unfound_count() == 1);
    assert!(world.run_while(20 * SECOND, is_unfound), "{}", world.state());
    world.drive(first, Event::SalvageUnfound);
    becomes_clean(&mut world);
    assert!(!is_unfound(&world) && world.open_requests() == 0);
    assert_eq!(world.check_copies(), Ok(()));
}

/// What was lost once is not lost in a later life of the object.
#[test]
fn a_salvage_that_fails_leaves_nothing_out_of_a_later_repair() {
    let mut world = cluster(3, sim_config());
    done(&mut world, 0, Action::Append(7));
    done(&mut world, 0, Action::Append(8));
    let first = primary(&world);
    let copies: Vec<OsdId> = [first].into_iter().chain(replicas(&world)).collect();
    let unfound = |world: &World| world.nodes[&first].pg.as_ref().map_or(0, |pg| pg.unfound_count());
    copies.iter().for_each(|osd| world.rot_block(*osd, 0, 0));
    let read = world.request(0, 0, Action::Read);
    assert!(world.run_while(20 * SECOND, |world| unfound(world) == 1), "{}", world.state());
    world.drive(first, Event::SalvageUnfound);
    // Other blocks fail after the copies were compared.
    assert!(world.run_while(SECOND, |world| unfound(world) == 0), "{}", world.state());
    copies.iter().for_each(|osd| world.rot_block(*osd, 0, 1));
    assert!(world.run_while(20 * SECOND, |world| unfound(world) == 1), "{}", world.state());

    world.give_up_unfound();
    assert!(world.run_while(5 * SECOND, |world| world.answer(read).is_some()), "{}", world.state());
    done(&mut world, 0, Action::Append(9));
    becomes_clean(&mut world);
    copies.iter().for_each(|osd| world.rot_block(*osd, 0, 0));
    world.request(0, 0, Action::Read);
    assert!(world.run_while(20 * SECOND, |world| unfound(world) == 1), "the damage is not left out");
}

#[test]
fn nothing_is_given_up_while_the_intact_copy_is_down() {
    let mut world = cluster(3, sim_config());
    done(&mut world, 0, Action::Append(7));
    let (first, others) = (primary(&world), replicas(&world));
    world.crash(others[1], 10);
    world.run_until(world.now + 5_000 * MS);
    [first, others[0]].into_iter().for_each(|osd| world.rot(osd, 0));
    let object = world.nodes[&first].store.rotten.keys().next().unwrap().clone();
    world.drive(first, Event::Suspect(object));
    world.run_until(world.now + 1_000 * MS);
    assert!(world.nodes[&first].stats.as_ref().unwrap().state.inconsistent);
    assert_eq!(world.nodes[&first].store.rotten.len(), 1, "the copy is left as it is");
    world.restart(others[1]);
    becomes_clean(&mut world);
    done(&mut world, 0, Action::Read);
}

fn unfound(world: &World) -> usize {
    world.nodes[&primary(world)].pg.as_ref().map_or(0, |pg| pg.unfound_count())
}

/// Stops before the next message or read can complete.
fn run_just_until(world: &mut World, is_done: impl Fn(&World) -> bool) {
    let end = world.now + SECOND;
    while !is_done(world) {
        assert!(world.now < end, "{}", world.state());
        world.run_until(world.now + 10);
    }
}

fn salvage_for(world: &mut World, seconds: u64) {
    for _ in 0..seconds {
        world.drive(primary(world), Event::SalvageUnfound);
        world.run_until(world.now + SECOND);
    }
}

fn fail_reads(world: &mut World) {
    for osd in [primary(world)].into_iter().chain(replicas(world)) {
        world.rot(osd, 0);
        world.nodes.get_mut(&osd).unwrap().store.has_read_errors = true;
    }
}

fn end_read_errors(world: &mut World) {
    world.nodes.values_mut().for_each(|node| node.store.rotten.clear());
}

fn make_unfound(world: &mut World) {
    // A newer one would reinstate the object, unless a backfill needed it.
    world.level = cairn_types::Level(3);
    done(world, 0, Action::Append(7));
    fail_reads(world);
    world.request(0, 0, Action::Read);
    assert!(world.run_while(20 * SECOND, |world| unfound(world) == 1), "{}", world.state());
}

#[test]
fn read_errors_that_spare_the_comparison_do_not_leave_an_object_unfound() {
    for canary in [None, Some(Canary::SalvageOnce)] {
        Canary::set(canary);
        let mut world = cluster(3, sim_config());
        make_unfound(&mut world);
        end_read_errors(&mut world);
        world.drive(primary(&world), Event::SalvageUnfound);
        run_just_until(&mut world, |world| unfound(world) == 0);
        fail_reads(&mut world);
        assert!(world.run_while(20 * SECOND, |world| unfound(world) == 1), "{}", world.state());
        end_read_errors(&mut world);
        salvage_for(&mut world, 10);
        assert_eq!(world.is_clean() && world.open_requests() == 0, canary.is_none(), "{}", world.state());
    }
}

#[test]
fn read_errors_get_ten_minutes_in_each_life_of_an_object() {
    for canary in [None, Some(Canary::GiveUpAtReadError)] {
        Canary::set(canary);
        let mut world = cluster(3, sim_config());
        make_unfound(&mut world);
        salvage_for(&mut world, 400);
        assert_eq!(unfound(&world) == 1, canary.is_none());
        if canary.is_none() {
            world.give_up_unfound();
            becomes_clean(&mut world);
            make_unfound(&mut world);
            salvage_for(&mut world, 500);
            assert_eq!(unfound(&world), 1);
            salvage_for(&mut world, 250);
            assert!(world.is_clean(), "{}", world.state());
        }
    }
}

#[test]
fn an_outvoted_copy_does_not_spread_while_the_others_cannot_read() {
    for (canary, place) in
        [None, Some(Canary::TrustOutvotedCopy)].into_iter().flat_map(|it| [(it, 0), (it, 1)])
    {
        Canary::set(canary);
        let mut world = cluster(3, sim_config());
        done(&mut world, 0, Action::Append(7));
        let outvoted = [primary(&world), replicas(&world)[0]][place];
        let store = &mut world.nodes.get_mut(&outvoted).unwrap().store;
        let right = store.durable.objects.clone();
        let object = right.keys().next().unwrap().clone();
        for state in [&mut store.durable, &mut store.view] {
            let content = &mut state.objects.get_mut(&object).unwrap().1;
            *content = vec![0; content.len()].into();
        }
        world.drive(primary(&world), Event::Suspect(object.clone()));
        let is_marked =
            |world: &World| world.nodes[&outvoted].pg.as_ref().unwrap().missing().contains(&object);
        run_just_until(&mut world, is_marked);
        fail_reads(&mut world);
        world.nodes.get_mut(&outvoted).unwrap().store.rotten.clear();
        salvage_for(&mut world, 10);
        end_read_errors(&mut world);
        salvage_for(&mut world, 10);
        assert!(world.is_clean(), "{}", world.state());
        assert_eq!(world.nodes.values().all(|node| node.store.durable.objects == right), canary.is_none());
    }
}
