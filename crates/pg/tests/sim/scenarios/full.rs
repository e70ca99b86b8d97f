//! Copies without space, and what must not wait for them.

use super::*;

fn filled(seed: u64, osds: usize, canary: Option<Canary>) -> World {
    Canary::set(canary);
    let config = Config { log_min_entries: 4, log_max_entries: 6, ..sim_config() };
    let mut world = cluster_from(seed, osds, 3, config);
    for value in 0..30 {
        done(&mut world, value as usize % 8, Action::Set(value));
    }
    world
}

fn reaches(world: &mut World, state: &str) {
    assert!(world.run_while(10 * SECOND, |world| world.state().contains(state)), "{}", world.state());
}

fn accepts_write(world: &mut World, object: usize) -> bool {
    let request = world.request(1, object, Action::Set(99));
    world.run_while(20 * SECOND, |world| world.answer(request).is_some())
}

/// Checks that a story ends well, and does not with the canary.
fn needs_no_recovery(story: impl Fn(u64, Option<Canary>) -> bool) {
    (0..10).for_each(|seed| assert!(story(seed, None), "seed {seed}"));
    assert!(!story(0, Some(Canary::AwaitBlockedRecovery)));
}

#[test]
fn a_target_without_room_is_not_waited_for_with_a_slot() {
    let mut world = filled(7, 3, None);
    let target = replicas(&world)[1];
    world.wipe(target);
    world.set_full(target, true);
    world.restart(target);
    reaches(&mut world, "backfill_toofull");
    assert!(world.nodes.values().all(|node| node.slots.is_empty()), "others may have the slots");
    world.set_full(target, false);
    becomes_clean(&mut world);
}

#[test]
fn a_pg_leaves_a_full_member_that_misses_an_object() {
    for (member, is_awaited) in [(0, false), (0, true), (2, false), (2, true)] {
        needs_no_recovery(|seed, canary| {
            let mut world = filled(seed, 4, canary);
            let full = world.authority.latest().acting[member];
            world.crash(full, 50);
            done(&mut world, 0, Action::Set(30));
            world.set_full(full, true);
            world.restart(full);
            reaches(&mut world, "recovery_toofull");
            if is_awaited {
                world.request(1, 0, Action::Append(31));
            }
            world.authority.set_out(full, true);
            world.publish_maps();
            world.run_until(world.now + 10 * SECOND);
            let has_left = world.is_clean() && accepts_write(&mut world, 0);
            world.set_full(full, false);
            becomes_clean(&mut world);
            has_left
        });
    }
}

#[test]
fn one_backfilled_copy_lets_a_pg_serve_while_the_other_target_is_full() {
    needs_no_recovery(|seed, canary| {
        let mut world = filled(seed, 3, canary);
        let targets = replicas(&world);
        targets.iter().for_each(|osd| world.wipe(*osd));
        world.set_full(targets[0], true);
        targets.iter().for_each(|osd| world.restart(*osd));
        let serves = accepts_write(&mut world, 1);
        world.set_full(targets[0], false);
        becomes_clean(&mut world);
        serves
    });
}

#[test]
fn damage_on_the_last_copy_costs_only_its_object() {
    for is_full in [false, true] {
        needs_no_recovery(|seed, canary| {
            let mut world = filled(seed, 3, canary);
            let (last, targets) = (primary(&world), replicas(&world));
            world.rot(last, 0);
            world.set_full(last, is_full);
            targets.iter().for_each(|osd| world.wipe(*osd));
            targets.iter().for_each(|osd| world.restart(*osd));
            (1..8).all(|object| accepts_write(&mut world, object))
        });
    }
}

#[test]
fn an_interrupted_deletion_of_the_only_copy_leaves_nothing_unfound() {
    let mut world = cluster(3, sim_config());
    let (holder, [full, other]) = (primary(&world), replicas(&world)[..].try_into().expect("two replicas"));
    world.run_until(world.now + SECOND);
    world.authority.set_min_size(1);
    world.crash(full, 50);
    world.crash(other, 50);
    done(&mut world, 0, Action::Set(1));
    world.set_full(full, true);
    world.restart(full);
    reaches(&mut world, "recovery_toofull");

    world.nodes.get_mut(&full).expect("a node").store.is_stuck = true;
    world.request(1, 0, Action::Delete);
    world.run_until(world.now + 300 * MS);
    assert!(world.nodes[&holder].store.durable.objects.is_empty());
    let store = &mut world.nodes.get_mut(&full).expect("a node").store;
    store.pending.clear();
    store.is_stuck = false;
    world.crash(holder, 50);
    world.crash(full, 50);
    world.set_full(full, false);
    world.restart(full);
    done(&mut world, 1, Action::Set(2));
    reaches(&mut world, "unfound");

    becomes_clean(&mut world);
    assert!(world.nodes.values().all(|node| node.store.durable.objects.len() == 1));
}
