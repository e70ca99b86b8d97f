//! Scenarios for a group, one in each test.

mod full;
mod salvage;

use crate::authority::Authority;
use crate::checker::Action;
use crate::world::{MS, PG, Setup, Violation, World, sim_config};
use bytes::Bytes;
use cairn_core::{Core, Now};
use cairn_pg::{
    Body, Canary, ClientOp, Config, Effect, Event, Message, OpId, OpKind, Outcome, Pg, PgTransaction,
    Position, RequestLimits, State, Witness,
};
use cairn_types::{Epoch, OsdId};
use cairn_wire::RequestId;

const SECOND: u64 = 1_000 * MS;

/// Clean group with three copies on `osds` OSDs.
fn cluster(osds: usize, config: Config) -> World {
    cluster_of(osds, 3, config)
}

fn cluster_of(osds: usize, size: usize, config: Config) -> World {
    cluster_from(7, osds, size, config)
}

fn cluster_from(seed: u64, osds: usize, size: usize, config: Config) -> World {
    let setup = Setup { osds, size, min_size: 2, objects: 8, clients: 2, config };
    let mut world = World::new(seed, setup);
    assert!(world.run_while(5 * SECOND, World::is_clean), "{}", world.state());
    world
}

fn primary(world: &World) -> OsdId {
    world.authority.latest().primary.expect("a primary")
}

fn replicas(world: &World) -> Vec<OsdId> {
    world.authority.latest().acting[1..].to_vec()
}

/// Carries out an action of client 1, which gets new maps quickly, and returns the answer.
fn done(world: &mut World, object: usize, action: Action) -> Vec<u64> {
    let request = world.request(1, object, action);
    assert!(
        world.run_while(5 * SECOND, |world| world.answer(request).is_some()),
        "{action:?}: {}",
        world.state()
    );
    let answer = world.answer(request).expect("answered");
    answer.as_chunks::<8>().0.iter().map(|v| u64::from_be_bytes(*v)).collect()
}

fn becomes_clean(world: &mut World) {
    if let Err(violation) = world.settle() {
        panic!("{violation:?}");
    }
    world.check_copies().expect("copies alike");
}

#[test]
fn a_primary_that_is_cut_off_stops_answering_before_another_writes() {
    let mut world = cluster(3, sim_config());
    done(&mut world, 0, Action::Set(1));
    let old = primary(&world);
    world.isolate(old);
    // Client 0 does not have the new map and continues to ask the old primary.
    for _ in 0..40 {
        world.request(0, 0, Action::Read);
        world.run_until(world.now + 10 * MS);
    }
    done(&mut world, 0, Action::Set(2));
    assert_ne!(primary(&world), old);
    let late = world.request(0, 0, Action::Read);
    world.run_until(world.now + SECOND);
    world.heal(old);
    becomes_clean(&mut world);
    assert_eq!(world.answer(late).as_deref(), Some(&2u64.to_be_bytes()[..]));
}

/// Lets a client with an old map read from a replica that is cut off, after the others have written.
fn read_from_isolated_replica(seed: u64, canary: Option<Canary>) -> Result<(), Violation> {
    Canary::set(canary);
    let mut world = cluster_from(seed, 3, 3, sim_config());
    // Every other read then asks a replica, each in turn. That gives them leases.
    world.spoils = true;
    done(&mut world, 0, Action::Set(1));
    for _ in 0..12 {
        done(&mut world, 0, Action::Read);
    }
    world.isolate(replicas(&world)[0]);
    done(&mut world, 0, Action::Set(2));
    world.run_until(world.now + MS);
    for _ in 0..6 {
        world.request(0, 0, Action::Read);
    }
    world.run_until(world.now + SECOND);
    world.settle()
}

#[test]
fn a_replica_that_is_cut_off_stops_answering_before_the_others_write() {
    for seed in 0..10 {
        assert_eq!(read_from_isolated_replica(seed, None), Ok(()), "seed {seed}");
    }
    let with_canary = |seed| read_from_isolated_replica(seed, Some(Canary::ReplicaOutlivesLease));
    assert!((0..10).any(|seed| with_canary(seed) == Err(Violation::NotLinearizable { object: 0 })));
}

#[test]
fn writes_do_not_wait_for_maps_in_which_the_group_is_the_same() {
    let mut world = cluster(4, sim_config());
    let acting = world.authority.latest().acting.clone();
    let spare = *world.nodes.keys().find(|osd| !acting.contains(osd)).expect("a spare OSD");
    for late in acting {
        world.hold_maps(late);
        let epoch = world.authority.epoch();
        world.authority.up_thru(spare, epoch);
        assert!(world.authority.epoch() > epoch);
        world.publish_maps();
        world.run_until(world.now + SECOND);
        done(&mut world, 0, Action::Set(1));
        done(&mut world, 0, Action::Read);
        world.give_maps(late);
    }
    becomes_clean(&mut world);
}

#[test]
fn what_is_called_clean_is_durable() {
    let mut world = cluster(3, sim_config());
    let old = primary(&world);
    world.crash(old, 50);
    for object in 0..8 {
        done(&mut world, object, Action::Set(1));
    }
    // The old primary returns, leads again and pulls the objects that it missed.
    world.restart(old);
    assert!(world.run_while(5 * SECOND, |world| primary(world) == old), "{}", world.state());
    let end = world.now + 5 * SECOND;
    while !world.is_called_clean() {
        assert!(world.now < end, "{}", world.state());
        world.run_until(world.now + MS / 50);
    }
    let acting = &world.authority.latest().acting;
    let stored = |osd: &OsdId| &world.nodes[osd].store.durable.objects;
    assert!(acting.iter().all(|osd| stored(osd) == stored(&old)), "clean, and not yet in every store");
}

/// The check of a clone that had to wait for the lease is ordered as a read, and needs the clone on all copies. The
/// driver would execute it again and again, and handle nothing else.
#[test]
fn a_read_that_lacks_an_object_on_another_copy_waits_for_it() {
    let mut world = cluster(3, sim_config());
    let (away, primary) = (replicas(&world)[0], primary(&world));
    world.crash(away, 50);
    (1..8).for_each(|object| drop(done(&mut world, object, Action::Set(1))));
    world.restart(away);
    let [read, lacking] = [0, 7].map(|object| world.keys[object].clone());
    for _ in 0..50_000 {
        world.request(1, 0, Action::Read);
        world.run_until(world.now + MS / 10);
        let node = &world.nodes[&primary];
        let Some(mut pg) = node.pg.clone().filter(|pg| pg.is_degraded(&lacking)) else { continue };
        let mut executes = |event| {
            let mut effects = Vec::new();
            pg.handle(node.clock(world.now), event, &mut effects);
            effects.iter().any(|effect| matches!(effect, Effect::Execute(op) if op.id == OpId(u64::MAX)))
        };
        let (id, request) = (OpId(u64::MAX), RequestId { client: 9, incarnation: 0, tid: 1 });
        let (epoch, object, kind) = (world.authority.epoch(), read.clone(), OpKind::Read);
        if executes(Event::Op(ClientOp {
            id,
            epoch,
            request,
            reach: None,
            answered_below: 1,
            age_ms: 0,
            object,
            kind,
        })) {
            assert!(!executes(Event::Executed { op: id, outcome: Outcome::Lacks(lacking) }));
            return;
        }
    }
    panic!("no read ran during the recovery: {}", world.state());
}

#[test]
fn a_paused_primary_wakes_up_to_no_lease() {
    let mut world = cluster(3, sim_config());
    done(&mut world, 0, Action::Set(1));
    done(&mut world, 0, Action::Read);
    let old = primary(&world);
    let asked = world.request(0, 0, Action::Read);
    world.pause(old, 2_500);
    done(&mut world, 0, Action::Set(2));
    becomes_clean(&mut world);
    assert!(world.answer(asked).is_some());
}

#[test]
fn a_copy_is_not_removed_while_a_later_primary_asks_it() {
    for removal_waits_too in [false, true] {
        asked_while_told_to_go(removal_waits_too);
    }
}

fn asked_while_told_to_go(removal_waits_too: bool) {
    let mut authority = Authority::new((0..4).map(OsdId).collect(), 3, 2);
    authority.mark_down(OsdId(0));
    let mut stray = Pg::new(OsdId(3), PG, Epoch(1), Epoch(0), sim_config());
    let mut handle = |event| {
        let (mut effects, mut seen) = (Vec::new(), 0);
        stray.handle(Now::default(), event, &mut effects);
        while let Some(effect) = effects.get(seen) {
            seen += 1;
            if let Effect::Persist(PgTransaction { token, .. }) = *effect {
                stray.handle(Now::default(), Event::Persisted(token), &mut effects);
            }
        }
        effects
    };
    let message = |from, epoch, body| Event::Message {
        from: OsdId(from),
        message: Message { epoch: Epoch(epoch), body },
    };
    let is_removed = |effects: &[Effect]| effects.iter().any(|effect| matches!(effect, Effect::Remove));
    handle(Event::Map(authority.map(1).clone()));
    let (removal, query) = (message(0, 1, Body::RemoveCopy), message(1, 2, Body::QueryInfo));
    let events =
        if removal_waits_too { [removal, query, Event::ActOnMap] } else { [Event::ActOnMap, query, removal] };
    for event in events {
        assert!(!is_removed(&handle(event)), "{removal_waits_too}");
    }
    handle(Event::Map(authority.map(2).clone()));
    let effects = handle(Event::ActOnMap);
    let is_answer = |effect: &Effect| {
        matches!(effect, Effect::Send { to: OsdId(1), message: Message { body: Body::Info { .. }, .. } })
    };
    assert!(effects.iter().any(is_answer), "{effects:?}");
    assert!(is_removed(&handle(message(1, 2, Body::RemoveCopy))));
}

/// Client 0 appends and is cut off before the answer. Client 1 then appends until that entry is trimmed from
/// the log.
fn write_on_while_client_0_is_cut_off(world: &mut World) -> u64 {
    let lost = world.request(0, 0, Action::Append(1_000));
    let has_it = |world: &World| {
        let store = &world.nodes[&primary(world)].store.durable;
        store.objects.values().any(|(_, content)| content.ends_with(&1_000_u64.to_be_bytes()))
    };
    // The answer is in flight.
    while !has_it(world) {
        world.run_until(world.now + MS / 100);
    }
    world.cut_client(0, true);
    for value in 0..40 {
        done(world, value as usize % 8, Action::Append(value));
    }
    lost
}

fn short_log() -> Config {
    Config { log_min_entries: 8, log_max_entries: 12, ..sim_config() }
}

#[test]
fn a_resend_is_known_however_much_others_wrote_meanwhile() {
    let mut world = cluster(3, short_log());
    let lost = write_on_while_client_0_is_cut_off(&mut world);
    world.cut_client(0, false);
    becomes_clean(&mut world);
    assert_eq!(world.answer(lost).as_deref(), Some(&1_000_u64.to_be_bytes()[..]));
}

#[test]
fn a_resend_is_carried_out_twice_if_only_the_log_knows_it() {
    Canary::set(Some(Canary::ForgetTrimmedRequests));
    let config = short_log();
    let mut world = cluster(3, config);
    write_on_while_client_0_is_cut_off(&mut world);
    world.cut_client(0, false);
    assert_eq!(world.settle(), Err(Violation::NotLinearizable { object: 0 }));
}

#[test]
fn a_resend_is_known_to_a_copy_that_was_backfilled_and_restarted() {
    let mut world = cluster(3, short_log());
    let lost = write_on_while_client_0_is_cut_off(&mut world);
    let old = primary(&world);
    world.wipe(old);
    for value in 40..60 {
        done(&mut world, value as usize % 8, Action::Append(value));
    }
    world.restart(old);
    assert!(
        world.run_while(20 * SECOND, |world| primary(world) == old && world.is_clean()),
        "{}",
        world.state()
    );
    world.crash(old, 50);
    world.restart(old);
    assert!(
        world.run_while(20 * SECOND, |world| primary(world) == old && world.is_clean()),
        "{}",
        world.state()
    );
    world.cut_client(0, false);
    becomes_clean(&mut world);
    assert_eq!(world.answer(lost).as_deref(), Some(&1_000_u64.to_be_bytes()[..]));
}

#[test]
fn a_resend_that_may_have_been_forgotten_is_refused() {
    let requests = RequestLimits { session_max: 8, total_max: 0, total_min: 0, keep_ms: 0 };
    let mut world = cluster(3, Config { requests, ..short_log() });
    let lost = write_on_while_client_0_is_cut_off(&mut world);
    world.cut_client(0, false);
    becomes_clean(&mut world);
    assert_eq!((world.answer(lost), world.faults.get("forgotten")), (None, Some(&1)));
}

#[test]
fn an_interrupted_backfill_goes_on_where_it_was() {
    let mut world = cluster(3, Config { log_min_entries: 4, log_max_entries: 6, ..sim_config() });
    for value in 0..30 {
        done(&mut world, value as usize % 8, Action::Set(value));
    }
    let target = replicas(&world)[1];
    world.wipe(target);
    for value in 30..50 {
        done(&mut world, value as usize % 8, Action::Set(value));
    }
    world.restart(target);
    let halfway = |world: &World| {
        let meta = world.nodes[&target].store.durable.meta.as_ref();
        meta.is_some_and(|meta| matches!(meta.info.last_backfill, Position::At(_)))
    };
    // Runs in small time steps, since a backfill of eight objects is short.
    while !halfway(&world) {
        assert!(world.now < 60 * SECOND, "no backfill began: {}", world.state());
        world.run_until(world.now + MS / 2);
    }
    world.crash(target, 50);
    let reached =
        world.nodes[&target].store.durable.meta.as_ref().expect("a copy").info.last_backfill.clone();
    world.run_until(world.now + SECOND);
    world.restart(target);
    let resumed = |world: &World| {
        let pg = world.nodes[&target].pg.as_ref();
        pg.is_some_and(|pg| pg.state() == State::ReplicaActive)
    };
    while !resumed(&world) {
        assert!(world.now < 90 * SECOND, "{}", world.state());
        world.run_until(world.now + MS / 2);
    }
    let begins = world.nodes[&target].pg.as_ref().expect("a copy").info().last_backfill.clone();
    assert!(begins >= reached, "began again from {begins:?}, was at {reached:?}");
    becomes_clean(&mut world);
}

/// Clean group of `objects` objects whose third copy is down. A step holds about ten objects, and the log has
/// at least `log_entries` entries.
fn large_group(objects: usize, log_entries: usize) -> (World, OsdId) {
    let steps = Config { step_bytes: 2_000, backfill_chunk: 8, backfill_scan_max: 20, ..sim_config() };
    let (log_min_entries, log_max_entries) = (log_entries, log_entries.max(steps.log_max_entries));
    let config = Config { log_min_entries, log_max_entries, ..steps };
    let setup = Setup { osds: 3, size: 3, min_size: 2, objects, clients: 2, config };
    let mut world = World::new(7, setup);
    for object in 0..objects {
        done(&mut world, object, Action::Set(1));
    }
    let away = replicas(&world)[1];
    world.crash(away, 20);
    (world, away)
}

/// Peering merges logs, and each new group in a store leaves less space for the logs of the others.
#[test]
fn a_log_that_is_too_long_is_shortened_without_a_write() {
    let mut world = cluster(3, sim_config());
    let longest = |world: &World| {
        let logs = world.nodes.values().filter_map(|node| node.store.durable.meta.as_ref());
        logs.map(|meta| meta.log.len()).max()
    };
    let away = replicas(&world)[0];
    world.crash(away, 50);
    for value in 0..30 {
        done(&mut world, value as usize % 8, Action::Set(value));
    }
    assert!(longest(&world) >= Some(24));
    let (min, max) = (4, 8);
    world.config = Config { log_min_entries: min, log_max_entries: max, ..world.config };
    for pg in world.nodes.values_mut().filter_map(|node| node.pg.as_mut()) {
        assert!(pg.bound_log(min, max, world.config.step_bytes));
    }
    world.restart(away);
    becomes_clean(&mut world);
    assert_eq!(longest(&world), Some(max));
}

#[test]
fn a_copy_that_was_away_while_everything_was_deleted_comes_back() {
    let (mut world, away) = large_group(200, 8);
    for object in 0..200 {
        done(&mut world, object, Action::Delete);
    }
    // An object that the other copies lack.
    done(&mut world, 100, Action::Set(2));
    world.restart(away);
    becomes_clean(&mut world);
    assert_eq!(world.nodes[&away].store.durable.objects.len(), 1);
}

#[test]
fn a_copy_that_misses_more_than_a_message_names_comes_back() {
    let (mut world, away) = large_group(200, 500);
    let missing = |world: &World| {
        let meta = world.nodes[&away].store.durable.meta.as_ref();
        meta.map_or(0, |meta| meta.missing.len())
    };
    // Each time the copy learns which objects it misses, and crashes before it has recovered.
    for first in [0, 40, 80, 120, 160] {
        for object in first..first + 40 {
            done(&mut world, object, Action::Set(2));
        }
        world.restart(away);
        let before = missing(&world);
        while missing(&world) <= before + 30 {
            assert!(world.now < 60 * SECOND, "{} missing: {}", missing(&world), world.state());
            world.run_until(world.now + MS / 5);
        }
        world.crash(away, 20);
    }
    assert!(missing(&world) > 120);
    let mut again = world;
    again.restart(away);
    becomes_clean(&mut again);
}

#[test]
fn a_copy_that_misses_much_begins_anew_when_the_log_does_not_reach_back_to_it() {
    let (mut world, away) = large_group(200, 8);
    for first in [0, 40, 80, 120, 160] {
        for object in first..first + 40 {
            done(&mut world, object, Action::Set(2));
        }
        world.restart(away);
        let head = |world: &World, osd: OsdId| world.nodes[&osd].pg.as_ref().map(|pg| pg.log().head());
        let first = primary(&world);
        while head(&world, away) != head(&world, first) {
            assert!(world.now < 60 * SECOND, "{}", world.state());
            world.run_until(world.now + MS / 5);
        }
        world.run_until(world.now + 4 * MS);
        world.crash(away, 20);
    }
    for object in 0..100 {
        done(&mut world, object, Action::Set(3));
    }
    world.restart(away);
    becomes_clean(&mut world);
}

#[test]
fn a_replica_that_comes_back_with_divergent_writes_forgets_them() {
    let mut world = cluster(3, sim_config());
    done(&mut world, 0, Action::Set(1));
    let old = primary(&world);
    for replica in replicas(&world) {
        world.isolate(replica);
    }
    // Logged and stored by the primary alone: not acknowledged.
    let alone = world.request(1, 0, Action::Append(2));
    let made = world.request(1, 5, Action::Set(3));
    world.run_until(world.now + 60 * MS);
    assert!(world.answer(alone).is_none() && world.answer(made).is_none());
    let divergent = world.nodes[&old].pg.as_ref().expect("a copy").log().head();
    world.isolate(old);
    let others: Vec<OsdId> = world.nodes.keys().copied().filter(|osd| *osd != old).collect();
    for osd in others {
        world.heal(osd);
    }
    // The clients resend to the new primary, which carries the requests out once.
    assert!(
        world.run_while(10 * SECOND, |world| world.answer(alone).is_some() && world.answer(made).is_some())
    );
    world.heal(old);
    becomes_clean(&mut world);
    let log = world.nodes[&old].pg.as_ref().expect("a copy").log();
    assert!(log.get(divergent).is_none(), "{divergent} is still there");
    assert_eq!(done(&mut world, 0, Action::Read), [1, 2]);
}

/// Simulates a power loss on all OSDs, with the loss of messages in flight and the end of partitions. Returns
/// as soon as the group is active.
fn power_fails_until_they_agree(world: &mut World) {
    for osd in world.nodes.keys().copied().collect::<Vec<_>>() {
        world.crash(osd, 10);
        world.heal(osd);
        world.restart(osd);
    }
    while !world.state().starts_with("active") {
        assert!(world.now < 60 * SECOND, "{}", world.state());
        world.run_until(world.now + MS / 5);
    }
}

#[test]
fn a_change_that_reached_one_store_alone_dies_with_it() {
    let mut world = cluster(3, sim_config());
    done(&mut world, 0, Action::Set(1));
    let old = primary(&world);
    for replica in replicas(&world) {
        world.isolate(replica);
    }
    let stored = |world: &World| world.nodes[&old].store.durable.meta.as_ref().map(|meta| meta.log.head());
    let before = stored(&world);
    world.request(1, 0, Action::Append(2));
    while stored(&world) == before {
        world.run_until(world.now + MS / 5);
    }
    power_fails_until_they_agree(&mut world);
    // At this moment the one store is lost.
    world.wipe(old);
    // Acknowledged changes survive on the other stores and are served.
    let value = done(&mut world, 0, Action::Read);
    assert!(value == [1] || value == [1, 2], "{value:?}");
    becomes_clean(&mut world);
}

#[test]
fn a_change_that_two_of_three_stores_have_outlives_the_third() {
    let mut world = cluster(3, sim_config());
    done(&mut world, 0, Action::Set(1));
    let third = replicas(&world)[1];
    world.isolate(third);
    let stored =
        |world: &World, osd: OsdId| world.nodes[&osd].store.durable.meta.as_ref().map(|meta| meta.log.head());
    let before = stored(&world, third);
    let others: Vec<OsdId> = world.nodes.keys().copied().filter(|osd| *osd != third).collect();
    world.request(1, 0, Action::Append(2));
    while others.iter().any(|osd| stored(&world, *osd) == before) {
        world.run_until(world.now + MS / 5);
    }
    power_fails_until_they_agree(&mut world);
    // At this moment the store without the change is lost.
    world.wipe(third);
    assert_eq!(done(&mut world, 0, Action::Read), [1, 2]);
    becomes_clean(&mut world);
}

/// One of `size` stores returns in an earlier state after a power loss on all OSDs.
fn a_store_forgets(size: usize, canary: Option<Canary>) -> Result<(), Violation> {
    Canary::set(canary);
    let mut world = cluster_of(size, size, sim_config());
    done(&mut world, 0, Action::Set(1));
    world.run_until(world.now + SECOND);
    let all: Vec<OsdId> = world.nodes.keys().copied().collect();
    let liar = primary(&world);
    let then = world.nodes[&liar].store.durable.clone();
    for value in 2..6 {
        done(&mut world, value as usize % 2, Action::Set(value));
    }
    for osd in &all {
        world.crash(*osd, 10);
    }
    let store = &mut world.nodes.get_mut(&liar).expect("a node").store;
    (store.durable, store.view) = (then.clone(), then);
    for osd in &all {
        world.restart(*osd);
    }
    world.settle()
}

#[test]
fn a_store_that_forgets_what_it_acknowledged_is_not_followed() {
    for size in [3, 2] {
        assert_eq!(a_store_forgets(size, None), Ok(()), "{size} copies");
        assert!(a_store_forgets(size, Some(Canary::TakeOldestLog)).is_err(), "{size} copies");
    }
    // With two copies, their knowledge of the group's commits decides; with three, the other two copies.
    assert!(a_store_forgets(2, Some(Canary::IgnoreCommittedTo)).is_err());
    assert_eq!(a_store_forgets(3, Some(Canary::IgnoreCommittedTo)), Ok(()));
}

/// Fate of the only other copy of an object, after one copy has rolled back a change of it.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Fate {
    Rots,
    IsReplaced,
}

/// Number of objects that a copy misses and for which it has rolled-back changes.
fn undone(world: &World, osd: OsdId) -> usize {
    let pg = world.nodes[&osd].pg.as_ref();
    pg.map_or(0, |pg| pg.missing().iter().filter(|(_, item)| !item.undone.is_empty()).count())
}

/// One of two copies has carried out changes of `count` objects (`change(object)`), which were not
/// acknowledged, when the power fails. It rolls them back when the two copies agree, and the function returns
/// at that moment.
///
/// Returns the world, that copy, the other copy and the requests; `None` if this seed does not put the wanted
/// copy ahead.
fn taken_back(
    seed: u64,
    by_primary: bool,
    count: usize,
    config: Config,
    change: impl Fn(u64) -> Action,
) -> Option<(World, OsdId, OsdId, Vec<u64>)> {
    let mut world = cluster_from(seed, 2, 2, config);
    for object in 0..count {
        done(&mut world, object, Action::Set(object as u64 + 1));
    }
    world.run_until(world.now + SECOND);
    let head =
        |world: &World, osd: OsdId| world.nodes[&osd].store.durable.meta.as_ref().map(|meta| meta.log.head());
    let (first, second) = (primary(&world), replicas(&world)[0]);
    let (ahead, behind) = if by_primary { (first, second) } else { (second, first) };
    let before = head(&world, first);
    if by_primary {
        world.isolate(second);
    } else {
        world.nodes.get_mut(&first).expect("a node").store.is_stuck = true;
    }
    let requests = (0..count).map(|object| world.request(1, object, change(object as u64 + 1))).collect();
    let all = |world: &World| {
        let meta = world.nodes[&ahead].store.durable.meta.as_ref();
        meta.is_some_and(|meta| meta.log.head().version == before.unwrap_or_default().version + count as u64)
    };
    while !all(&world) {
        world.run_until(world.now + MS / 5);
        if world.authority.epoch() != world.nodes[&first].pg.as_ref()?.stats()?.epoch {
            return None;
        }
    }
    world.nodes.get_mut(&first).expect("a node").store.is_stuck = false;
    world.nodes.get_mut(&behind).expect("a node").store.pending.clear();
    power_fails_until_they_agree(&mut world);
    (undone(&world, ahead) == count).then_some((world, ahead, behind, requests))
}

fn made_again(by_primary: bool, fate: Fate, canary: Option<Canary>) -> Result<Vec<u64>, Violation> {
    Canary::set(canary);
    let config = sim_config();
    let mut tries = (0..40).filter_map(|seed| taken_back(seed, by_primary, 1, config, |_| Action::Append(9)));
    let (mut world, _, behind, requests) = tries.next().expect("a seed");
    match fate {
        Fate::Rots => world.rot(behind, 0),
        Fate::IsReplaced => world.wipe(behind),
    }
    world.settle()?;
    assert!(world.answer(requests[0]).is_some());
    Ok(done(&mut world, 0, Action::Read))
}

#[test]
fn what_was_taken_back_is_made_again_when_nothing_else_is_left() {
    for by_primary in [true, false] {
        for fate in [Fate::Rots, Fate::IsReplaced] {
            assert_eq!(made_again(by_primary, fate, None), Ok(vec![1, 9]), "{by_primary} {fate:?}");
            // The client resends the request, which must be recognised.
            let forgotten = made_again(by_primary, fate, Some(Canary::ForgetRedoneRequests));
            assert!(forgotten.is_err(), "{by_primary} {fate:?} {forgotten:?}");
        }
    }
}

/// The only copy of an object has abandoned appends, and an operator gives the object up. Returns its content.
fn given_up_with(appends: &[u64], is_resent: bool, canary: Option<Canary>) -> Vec<u64> {
    Canary::set(canary);
    let mut world = cluster_of(2, 2, sim_config());
    world.authority.set_min_size(1);
    world.publish_maps();
    done(&mut world, 0, Action::Set(1));
    world.run_until(world.now + SECOND);
    let (ahead, behind) = (primary(&world), replicas(&world)[0]);
    world.nodes.get_mut(&behind).unwrap().store.is_stuck = true;
    let mut append = |value: &u64| {
        let request = world.request(1, 0, Action::Append(*value));
        world.run_until(world.now + 25 * MS);
        request
    };
    let requests: Vec<u64> = appends.iter().map(&mut append).collect();
    let store = &mut world.nodes.get_mut(&behind).unwrap().store;
    store.pending.clear();
    store.is_stuck = false;
    world.crash(ahead, 50);
    world.crash(behind, 50);
    world.cut_client(1, true);
    world.restart(behind);
    let read = world.request(0, 0, Action::Read);
    assert!(world.run_while(5 * SECOND, |world| world.answer(read).is_some()), "{}", world.state());
    assert_eq!(world.answer(read).unwrap()[..], 1_u64.to_be_bytes());

    world.rot(behind, 0);
    world.restart(ahead);
    world.run_until(world.now + 3 * SECOND);
    assert!(world.state().contains("recovery_unfound"), "{}", world.state());
    world.give_up_unfound();
    assert!(
        world.run_while(5 * SECOND, |world| world.has_given_up() && world.is_clean()),
        "{}",
        world.state()
    );
    requests.iter().filter(|_| !is_resent).for_each(|request| world.give_up(*request));
    world.cut_client(1, false);
    world.run_until(world.now + SECOND);
    assert!(requests.iter().all(|request| world.answer(*request).is_some() == is_resent));
    done(&mut world, 0, Action::Read)
}

#[test]
fn giving_up_keeps_an_object_that_is_stored_with_an_abandoned_change() {
    assert_eq!(given_up_with(&[9], false, None), [1, 9]);
}

#[test]
fn an_abandoned_change_that_is_kept_is_not_repeated_by_its_resend() {
    assert_eq!(given_up_with(&[9], true, None), [1, 9]);
    assert_eq!(given_up_with(&[8, 9], true, None), [1, 8, 9]);
    assert_eq!(given_up_with(&[9], true, Some(Canary::ForgetRedoneRequests)), [1, 9, 9]);
}

#[test]
fn a_removal_that_was_taken_back_is_made_again() {
    for by_primary in [true, false] {
        let mut tries =
            (0..40).filter_map(|seed| taken_back(seed, by_primary, 1, sim_config(), |_| Action::Delete));
        let (mut world, _, behind, requests) = tries.next().expect("a seed");
        world.wipe(behind);
        becomes_clean(&mut world);
        assert_eq!(world.answer(requests[0]).as_deref(), Some(&b"ok"[..]));
        assert_eq!(done(&mut world, 0, Action::Append(5)), [5]);
    }
}

#[test]
fn what_was_taken_back_is_known_after_another_power_cut_and_made_again_after_two() {
    for seed in 0..12 {
        let tried = taken_back(seed, true, 3, sim_config(), Action::Append);
        let Some((mut world, ahead, behind, requests)) = tried else { continue };
        for object in 0..3 {
            world.rot(behind, object);
        }
        // At every moment of the process.
        world.run_until(world.now + seed * 3 * MS);
        power_fails_until_they_agree(&mut world);
        world.run_until(world.now + seed * MS);
        power_fails_until_they_agree(&mut world);
        becomes_clean(&mut world);
        for (object, request) in requests.into_iter().enumerate() {
            assert!(world.answer(request).is_some());
            assert_eq!(done(&mut world, object, Action::Read), [object as u64 + 1; 2], "{seed} {ahead}");
        }
    }
}

/// The client gives up, as a fenced one does, and another client reads. Then only rolled-back changes are
/// left of the object. Returns the result of that read and the final content.
fn seen_and_made_again(canary: Option<Canary>) -> (Vec<u64>, Vec<u64>) {
    Canary::set(canary);
    let config = sim_config();
    let mut tries = (0..40).filter_map(|seed| taken_back(seed, false, 1, config, |_| Action::Append(9)));
    let (mut world, ahead, behind, requests) = tries.next().expect("a seed");
    // Delays recovery.
    world.nodes.get_mut(&ahead).expect("a node").store.is_stuck = true;
    world.give_up(requests[0]);
    let read = world.request(1, 0, Action::Read);
    world.run_until(world.now + 2 * SECOND);
    let store = &mut world.nodes.get_mut(&ahead).expect("a node").store;
    store.is_stuck = false;
    store.pending.clear();
    world.rot(behind, 0);
    power_fails_until_they_agree(&mut world);
    becomes_clean(&mut world);
    let values = |bytes: Bytes| bytes.as_chunks::<8>().0.iter().map(|v| u64::from_be_bytes(*v)).collect();
    (world.answer(read).map(values).expect("answered"), done(&mut world, 0, Action::Read))
}

#[test]
fn what_was_seen_without_a_change_is_not_seen_with_it_later() {
    assert_eq!(seen_and_made_again(None), (vec![1, 9], vec![1, 9]));
    assert_eq!(seen_and_made_again(Some(Canary::ReadWhatMayBeRedone)), (vec![1], vec![1, 9]));
}

#[test]
fn what_cannot_be_read_is_fetched_from_another_copy() {
    let mut world = cluster(3, sim_config());
    for object in 0..3 {
        done(&mut world, object, Action::Set(object as u64 + 1));
    }
    let first = primary(&world);
    // The copy that is asked first.
    let second = replicas(&world).into_iter().min().expect("a replica");
    world.rot(first, 0);
    assert_eq!(done(&mut world, 0, Action::Read), [1]);
    world.rot(first, 1);
    world.rot(second, 1);
    assert_eq!(done(&mut world, 1, Action::Read), [2]);
    world.rot(first, 2);
    assert_eq!(done(&mut world, 2, Action::Append(9)), [3, 9]);
    becomes_clean(&mut world);
    assert!(world.nodes.values().all(|node| node.store.rotten.is_empty()));
}

#[test]
fn what_cannot_be_read_while_a_change_is_under_way_is_fetched_after_it() {
    let mut world = cluster(3, sim_config());
    done(&mut world, 0, Action::Set(1));
    let first = primary(&world);
    world.pause(replicas(&world)[0], 60);
    let before = world.request(1, 0, Action::Set(2));
    world.run_until(world.now + 10 * MS);
    world.rot(first, 0);
    // This blind write does not wait for the one before.
    let after = world.request(1, 0, Action::Set(3));
    world.run_until(world.now + 10 * MS);
    assert!(world.answer(before).is_none() && world.answer(after).is_none());
    becomes_clean(&mut world);
    let answers = [before, after].map(|request| world.answer(request).expect("answered"));
    assert_eq!(answers, ["ok", "ok"]);
    assert_eq!(done(&mut world, 0, Action::Read), [3]);
    assert!(world.nodes[&first].store.rotten.is_empty());
}

#[test]
fn a_copy_that_cannot_read_what_another_asks_for_knows_it_after_a_restart() {
    let mut world = cluster(3, sim_config());
    done(&mut world, 0, Action::Set(1));
    let others = replicas(&world);
    world.crash(others[1], 50);
    done(&mut world, 0, Action::Set(2));
    let first = primary(&world);
    // Neither copy of the new version can be read. The older version must not take its place.
    world.rot(first, 0);
    let waits = world.request(1, 0, Action::Read);
    world.rot(others[0], 0);
    world.run_until(world.now + 2 * SECOND);
    assert!(world.answer(waits).is_none());
    assert!(world.state().contains("recovery_unfound"), "{}", world.state());
    let lacks = |world: &World, osd: OsdId| {
        let meta = world.nodes[&osd].store.durable.meta.as_ref();
        meta.is_some_and(|meta| !meta.missing.is_empty())
    };
    assert!(lacks(&world, first) && lacks(&world, others[0]));
    world.crash(others[0], 50);
    world.restart(others[0]);
    world.run_until(world.now + 2 * SECOND);
    assert!(lacks(&world, others[0]) && world.answer(waits).is_none(), "{}", world.state());
}

#[test]
fn below_min_size_nothing_is_acknowledged_and_above_it_everything_goes_on() {
    let mut world = cluster(3, sim_config());
    done(&mut world, 0, Action::Set(1));
    let gone = replicas(&world);
    for osd in &gone {
        world.crash(*osd, 50);
    }
    world.run_until(world.now + SECOND);
    assert_eq!(world.state(), "undersized+degraded+peered");
    let waits = world.request(1, 0, Action::Append(2));
    world.run_until(world.now + 5 * SECOND);
    assert!(world.answer(waits).is_none());
    world.restart(gone[0]);
    assert!(world.run_while(5 * SECOND, |world| world.answer(waits).is_some()), "{}", world.state());
    assert_eq!(world.state(), "active+undersized+degraded");
    becomes_clean(&mut world);
}

#[test]
fn of_two_copies_the_one_that_missed_writes_never_serves_alone() {
    for primary_is_stale in [false, true] {
        let setup = Setup { osds: 2, size: 2, min_size: 1, objects: 8, clients: 2, config: sim_config() };
        let mut world = World::new(7, setup);
        assert!(world.run_while(5 * SECOND, World::is_clean), "{}", world.state());
        done(&mut world, 0, Action::Set(1));
        let (mut stale, mut newest) = (replicas(&world)[0], primary(&world));
        if primary_is_stale {
            std::mem::swap(&mut stale, &mut newest);
        }
        world.crash(stale, 50);
        done(&mut world, 0, Action::Set(2));
        world.crash(newest, 50);
        world.restart(stale);
        let waits = world.request(1, 0, Action::Read);
        world.run_until(world.now + 5 * SECOND);
        assert_eq!((world.state().as_str(), world.answer(waits)), ("down", None));
        world.restart(newest);
        assert_eq!(done(&mut world, 0, Action::Read), [2]);
        becomes_clean(&mut world);
    }
}

#[test]
fn an_acting_set_that_changes_under_a_write_applies_it_once() {
    let mut world = cluster(5, sim_config());
    let mut expected = Vec::new();
    for value in 0..12 {
        let request = world.request(1, 0, Action::Append(value));
        world.run_until(world.now + value * MS / 2);
        let leaving = world.authority.latest().up[value as usize % 3];
        world.authority.all_in();
        world.authority.set_out(leaving, true);
        world.publish_maps();
        assert!(world.run_while(10 * SECOND, |world| world.answer(request).is_some()), "{}", world.state());
        expected.push(value);
    }
    becomes_clean(&mut world);
    assert_eq!(done(&mut world, 0, Action::Read), expected);
}

#[test]
fn after_a_total_power_loss_everything_acknowledged_is_there() {
    let mut world = cluster(3, sim_config());
    world.start_clients();
    world.run_until(world.now + 3 * SECOND);
    let osds: Vec<OsdId> = world.nodes.keys().copied().collect();
    for osd in &osds {
        world.crash(*osd, 100);
    }
    world.run_until(world.now + SECOND);
    for osd in &osds {
        world.restart(*osd);
    }
    world.run_until(world.now + 2 * SECOND);
    becomes_clean(&mut world);
}

#[test]
fn an_interval_without_a_survivor_is_down_until_one_comes_back() {
    let mut world = cluster(4, sim_config());
    done(&mut world, 0, Action::Set(1));
    let members = world.authority.latest().acting.clone();
    for osd in &members {
        world.crash(*osd, 50);
    }
    world.run_until(world.now + SECOND);
    // A new member without data must not start with an empty group.
    world.authority.set_out(members[0], true);
    world.publish_maps();
    world.run_until(world.now + 2 * SECOND);
    assert_eq!(world.state(), "down");
    world.restart(members[1]);
    assert!(world.run_while(10 * SECOND, |world| world.state().starts_with("active")), "{}", world.state());
    assert_eq!(done(&mut world, 0, Action::Read), [1]);
    becomes_clean(&mut world);
}

#[test]
fn min_size_raised_and_lowered_again_loses_nothing() {
    let mut world = cluster(3, sim_config());
    world.crash(replicas(&world)[0], 50);
    done(&mut world, 0, Action::Set(1));
    world.authority.set_min_size(3);
    world.publish_maps();
    world.run_until(world.now + SECOND);
    let waits = world.request(1, 0, Action::Append(2));
    world.run_until(world.now + 2 * SECOND);
    assert!(world.answer(waits).is_none());
    world.authority.set_min_size(2);
    world.publish_maps();
    assert!(world.run_while(5 * SECOND, |world| world.answer(waits).is_some()), "{}", world.state());
    becomes_clean(&mut world);
}

#[test]
fn an_up_set_that_is_too_small_keeps_who_is_needed_and_comes_to_rest() {
    let mut world = cluster(3, sim_config());
    done(&mut world, 0, Action::Set(1));
    world.authority.set_out(replicas(&world)[1], true);
    world.publish_maps();
    world.run_until(world.now + 2 * SECOND);
    let (map, rests_at) = (world.authority.latest().clone(), world.authority.epoch());
    assert_eq!((map.up.len(), map.acting.len()), (2, 3));
    assert_eq!(world.state(), "active+clean+remapped");
    // The group sends no further requests to the monitors.
    world.run_until(world.now + 5 * SECOND);
    assert_eq!(world.authority.epoch(), rests_at);
    world.authority.all_in();
    becomes_clean(&mut world);
    assert_eq!(world.authority.latest().acting, world.authority.latest().up);
}

/// Group on three of four OSDs, with a log that is too short for a new copy. The newest version of object 0
/// is only on an OSD that is down.
fn with_an_unfound_object() -> (World, OsdId) {
    let mut world = cluster(4, Config { log_min_entries: 4, log_max_entries: 6, ..sim_config() });
    for value in 0..30 {
        done(&mut world, value as usize % 8, Action::Set(value));
    }
    let gone = replicas(&world)[1];
    world.crash(gone, 50);
    for osd in [primary(&world), replicas(&world)[0]] {
        world.rot(osd, 0);
    }
    (world, gone)
}

#[test]
fn an_object_that_nobody_has_does_not_hold_up_a_backfill() {
    let (mut world, gone) = with_an_unfound_object();
    let waits = world.request(1, 0, Action::Read);
    world.run_until(world.now + 2 * SECOND);
    assert!(world.state().contains("recovery_unfound"), "{}", world.state());
    world.authority.set_out(gone, true);
    world.publish_maps();
    // The fourth OSD takes its place and receives all other objects.
    let has_the_rest = |world: &World| {
        let copies = world.nodes.values().filter(|node| node.alive).map(|node| &node.store.durable);
        copies.filter(|store| store.objects.len() >= 7).count() == 3
    };
    assert!(world.run_while(20 * SECOND, has_the_rest), "{}", world.state());
    world.run_until(world.now + 2 * SECOND);
    assert!(world.state().contains("unfound") && !world.state().contains("backfilling"), "{}", world.state());
    assert!(world.answer(waits).is_none());
    for value in 30..40 {
        done(&mut world, value as usize % 7 + 1, Action::Set(value));
    }
    // The OSD with the object returns.
    world.restart(gone);
    assert!(world.run_while(20 * SECOND, |world| world.answer(waits).is_some()), "{}", world.state());
    assert_eq!(world.answer(waits).as_deref(), Some(&24u64.to_be_bytes()[..]));
    becomes_clean(&mut world);
}

#[test]
fn what_an_operator_gives_up_is_gone_also_when_a_copy_comes_back() {
    let (mut world, gone) = with_an_unfound_object();
    for osd in [primary(&world), replicas(&world)[0]] {
        world.rot(osd, 1);
    }
    let reads = [0, 1].map(|object| world.request(1, object, Action::Read));
    world.run_until(world.now + 2 * SECOND);
    let (first, epoch) = (primary(&world), world.authority.epoch());
    let pg = world.nodes[&first].pg.as_ref().expect("a copy");
    assert_eq!(pg.unfound(None).count(), 2);
    // The OSD that is down may have the objects, until its disk is known to be lost.
    let spare =
        *world.nodes.keys().find(|osd| !world.authority.map(1).acting.contains(osd)).expect("a spare");
    let until = world.authority.maps.iter().rfind(|map| map.acting.contains(&gone)).expect("a map").epoch;
    let had_copy = [(gone, until), (first, epoch), (spare, epoch)].into();
    let mut witnesses = vec![(gone, Witness::Down), (first, Witness::Asked), (spare, Witness::Silent)];
    witnesses.sort_by_key(|(osd, _)| *osd);
    assert_eq!(pg.witnesses(&had_copy), witnesses);
    assert_eq!(pg.witnesses(&[(gone, Epoch(0))].into()), []);
    assert_eq!(reads.map(|read| world.answer(read)), [None, None]);

    world.give_up_unfound();
    let has_answers = |world: &World| reads.iter().all(|read| world.answer(*read).is_some());
    assert!(world.run_while(5 * SECOND, has_answers), "{}", world.state());
    assert!(world.has_given_up() && !world.state().contains("unfound"), "{}", world.state());
    assert_eq!(world.answer(reads[0]).as_deref(), Some(&b"-"[..]));
    assert_eq!(done(&mut world, 1, Action::Append(99)), [99]);
    // The OSD with the objects returns.
    world.restart(gone);
    becomes_clean(&mut world);
    assert_eq!(done(&mut world, 1, Action::Read), [99]);
}

/// An object is about to be given up, perhaps while a new copy is being backfilled.
fn with_an_object_to_give_up(is_backfilling: bool) -> (World, OsdId) {
    let (mut world, gone) = with_an_unfound_object();
    world.request(1, 0, Action::Append(98));
    world.run_until(world.now + 2 * SECOND);
    if is_backfilling {
        world.authority.set_out(gone, true);
        world.publish_maps();
        let is_there = |world: &World| {
            let state = world.state();
            state.contains("backfilling") && state.contains("unfound")
        };
        assert!(world.run_while(20 * SECOND, is_there));
    }
    world.give_up_unfound();
    (world, gone)
}

#[test]
fn who_gives_up_an_object_is_interrupted_in_every_moment() {
    // The time that it takes without an interruption.
    let takes = [false, true].map(|is_backfilling| {
        let mut world = with_an_object_to_give_up(is_backfilling).0;
        let began = world.now;
        while !world.has_given_up() {
            assert!(world.now < began + 5 * SECOND, "{}", world.state());
            world.run_until(world.now + MS / 4);
        }
        world.now - began
    });
    let mut outcomes = [0, 0];
    for moment in 0..24 {
        let is_backfilling = moment % 2 == 0;
        let (mut world, gone) = with_an_object_to_give_up(is_backfilling);
        let first = primary(&world);
        world.run_until(world.now + takes[usize::from(is_backfilling)] * moment / 16);
        outcomes[usize::from(world.has_given_up())] += 1;
        world.crash(first, 20);
        world.run_until(world.now + 100 * MS);
        world.restart(gone);
        becomes_clean(&mut world);
    }
    assert!(outcomes.iter().all(|count| *count > 3), "{outcomes:?}");
}

#[test]
fn what_rots_before_a_backfill_has_copied_it_is_copied_with_all_its_changes() {
    for seed in 0..40 {
        let config = Config { log_min_entries: 4, log_max_entries: 6, ..sim_config() };
        let mut world = cluster_from(seed, 3, 3, config);
        for value in 0..16 {
            done(&mut world, value as usize % 8, Action::Set(value));
        }
        let target = replicas(&world)[1];
        world.crash(target, 50);
        for value in 16..48 {
            let action = if value % 3 == 0 { Action::Delete } else { Action::Append(value) };
            done(&mut world, value as usize % 8, action);
        }
        world.restart(target);
        let is_backfilling = |world: &World| world.state().contains("backfilling");
        assert!(world.run_while(5 * SECOND, is_backfilling), "{}", world.state());
        for value in 48..88 {
            let (first, rots, changes) = (primary(&world), world.rng.below(8), world.rng.below(8));
            if value % 4 == 0 && is_backfilling(&world) {
                world.rot(first, rots as usize);
            }
            world.request(1, changes as usize, Action::Append(value));
            world.run_until(world.now + MS);
        }
        let is_done = |world: &World| world.is_clean() && world.open_requests() == 0;
        assert!(world.run_while(20 * SECOND, is_done), "{seed}: {}", world.state());
        assert_eq!(world.check_copies(), Ok(()), "{seed}");
    }
}

#[test]
fn an_entry_from_a_future_epoch_does_not_stop_the_next_primary() {
    let mut world = cluster(3, sim_config());
    done(&mut world, 0, Action::Append(7));
    let (first, epoch) = (primary(&world), world.authority.latest().epoch);
    let mut entry = world.nodes[&first].pg.as_ref().unwrap().log().iter().last().unwrap().clone();
    let follows = entry.version;
    entry.version = cairn_pg::Version { epoch: Epoch(65_553), version: follows.version + 1 };
    (entry.kind, entry.request) = (cairn_pg::EntryKind::Error, None);
    let others = replicas(&world);
    world.crash(first, 10);
    for osd in others {
        let (entries, trim_to) = (vec![entry.clone()], cairn_pg::Version::ZERO);
        let body = Body::RepOp { follows, entries, payload: None, trim_to, committed_to: follows };
        world.drive(osd, Event::Message { from: first, message: Message { epoch, body } });
    }
    world.run_until(world.now + 5 * SECOND);
    done(&mut world, 0, Action::Append(8));
    assert!(world.nodes[&primary(&world)].pg.as_ref().unwrap().log().head() > entry.version);
}
