//! Cores of several OSDs in one process, with simulated stores, network, monitor and clients.

mod ceph;
mod deltas;
mod fast_path;
mod hostile;
mod links;
mod local_reads;
mod loss;
mod networks;
mod pace;
mod passing;
mod queue;
mod refill;
mod reserve;
mod scrub;
mod slots;
mod snapshots;
mod storm;
mod trim;
mod unfound;
mod world;

use bytes::Bytes;
use cairn_osd::core::*;
use cairn_types::*;
use cairn_wire::op::*;
use cairn_wire::{ErrorCode, Payload};
use world::{MS, POOL, SECOND, World};

#[test]
fn what_is_written_is_read_and_on_every_copy() {
    let mut world = World::started(1, 3);
    let block: Vec<u8> = (0..10_000u32).map(|n| n as u8).collect();
    assert_eq!(world.write(1, "a", 0, &block).code, ErrorCode::OK);
    assert_eq!(world.write(1, "a", 4096, b"in the middle").code, ErrorCode::OK);
    let mut expected = block;
    expected[4096..4109].copy_from_slice(b"in the middle");
    assert_eq!(world.read(1, "a"), (ErrorCode::OK, expected));
    assert_eq!(world.read(1, "b").0, ErrorCode::NOENT);
    let (reply, _) = world.ask(1, "a", vec![OpKind::Delete], Payload::none());
    assert_eq!(reply.code, ErrorCode::OK);
    assert_eq!(world.read(1, "a").0, ErrorCode::NOENT);
    assert_eq!(world.write(1, "a", 0, b"anew").code, ErrorCode::OK);
    assert_eq!(world.read(1, "a"), (ErrorCode::OK, b"anew".to_vec()));
    world.check_copies();
}

#[test]
fn a_request_sent_again_is_done_once() {
    let mut world = World::started(2, 3);
    let data = Payload::of(0, Bytes::from_static(b"x"));
    let tid = world.call(1, "a", vec![OpKind::Append { len: 1 }], data);
    world.send_call(tid);
    world.run(SECOND);
    let first = world.calls[&tid].answer.clone().expect("an answer");
    world.calls.get_mut(&tid).expect("a call").answer = None;
    world.send_call(tid);
    world.run(SECOND);
    let again = world.calls[&tid].answer.clone().expect("an answer");
    assert_eq!((first.0.code, first.0.user_version), (again.0.code, again.0.user_version));
    assert_eq!(world.read(1, "a"), (ErrorCode::OK, b"x".to_vec()));
}

/// Regression: logs filled the index of a small store, which stopped its OSD.
#[test]
fn logs_of_all_groups_fit_into_the_store_also_while_a_copy_is_away() {
    let mut world = World::new(5, 3);
    world.config.log_entries_least = 4;
    world.log_entries_max = 8 * 16;
    for osd in (0..3).map(OsdId) {
        world.start(osd);
    }
    assert!(world.run_until_clean(30), "{}", world.state());
    world.kill(OsdId(2), 4);
    for n in 0..400 {
        world.write(1, &format!("o{}", n % 40), 0, b"again");
    }
    let entries = |world: &World, osd: i32| -> usize {
        let groups = &world.nodes[&OsdId(osd)].store.durable.groups;
        groups.values().filter_map(|group| group.meta.as_ref()).map(|meta| meta.log.len()).sum()
    };
    for osd in 0..2 {
        let kept = entries(&world, osd);
        assert!((8 * 8..=8 * 17).contains(&kept), "osd.{osd} keeps {kept} entries");
    }
    // Changes that were trimmed from the log are found by comparing the copies.
    world.start(OsdId(2));
    assert!(world.run_until_clean(60), "{}", world.state());
    world.check_copies();
}

#[test]
fn blind_writes_follow_one_another_without_waiting() {
    let mut world = World::started(3, 3);
    world.write(1, "a", 0, b"");
    let tids: Vec<u64> = (0..20u8)
        .map(|n| world.call(1, "a", vec![OpKind::Append { len: 1 }], Payload::of(0, vec![n].into())))
        .collect();
    world.run(2 * SECOND);
    assert!(tids.iter().all(|tid| world.calls[tid].answer.is_some()));
    assert_eq!(
        world.read(1, "a").1,
        (0..20).collect::<Vec<u8>>(),
        "each at the end that the one before left"
    );
}

#[test]
fn a_killed_osd_is_noticed_and_recovers_by_its_log() {
    let mut world = World::started(4, 3);
    for n in 0..20 {
        world.write(1, &format!("o{n}"), 0, b"before");
    }
    let killed_at = world.now;
    world.kill(OsdId(1), 0);
    assert!(world.run_until(3, |world| !world.map().is_up(OsdId(1))), "its peers say so");
    assert!(world.now - killed_at < SECOND, "a refused connection is told at once");
    for n in 0..20 {
        assert_eq!(world.write(1, &format!("o{n}"), 3, b"after").code, ErrorCode::OK);
    }
    world.start(OsdId(1));
    world.check_copies();
    for n in 0..20 {
        assert_eq!(world.read(1, &format!("o{n}")).1, b"befafter");
    }
    let pushed: u64 =
        world.nodes.values().filter_map(|n| n.reports.last()).map(|r| r.counters.recovered_objects).sum();
    assert!(pushed >= 20, "{pushed} were recovered");
}

#[test]
fn a_silent_osd_is_noticed_after_the_grace() {
    let mut world = World::started(5, 3);
    world.nodes.get_mut(&OsdId(2)).expect("a node").isolated = true;
    let from = world.now;
    assert!(world.run_until(10, |world| !world.map().is_up(OsdId(2))));
    let took = world.now - from;
    assert!((2_500 * MS..4_000 * MS).contains(&took), "{took} us");
    world.nodes.get_mut(&OsdId(2)).expect("a node").isolated = false;
    world.change(|_| {});
    world.check_copies();
}

/// A process that hangs is silent, too, but its system still acknowledges what it is sent.
#[test]
fn a_machine_without_power_is_noticed_before_the_grace() {
    let mut world = World::started(5, 3);
    world.cut_network(OsdId(2));
    let from = world.now;
    assert!(world.run_until(10, |world| !world.map().is_up(OsdId(2))));
    let took = world.now - from;
    assert!((SECOND..1_600 * MS).contains(&took), "{took} us");
    assert!(world.map().is_up(OsdId(0)) && world.map().is_up(OsdId(1)), "nobody else is blamed");
    world.nodes.get_mut(&OsdId(2)).expect("a node").isolated = false;
    world.change(|_| {});
    world.check_copies();
}

#[test]
fn an_osd_that_comes_anew_is_backfilled() {
    let mut world = World::started(6, 4);
    world.config.pg.log_min_entries = 10;
    for n in 0..100 {
        world.write(1, &format!("o{n}"), 0, format!("content {n}").as_bytes());
    }
    world.kill(OsdId(0), 4);
    assert!(world.run_until(5, |world| !world.map().is_up(OsdId(0))));
    world.change(|map| map.osds.get_mut(&OsdId(0)).expect("an OSD").weight = Weight::ZERO);
    for n in 0..100 {
        world.write(1, &format!("o{n}"), 8, format!("{n:03} later").as_bytes());
    }
    world.check_copies();
    // The OSD returns with its old copies. The other OSDs have changed theirs or removed them.
    world.change(|map| map.osds.get_mut(&OsdId(0)).expect("an OSD").weight = Weight::ONE);
    world.start(OsdId(0));
    world.check_copies();
    for n in 0..100 {
        assert_eq!(world.read(1, &format!("o{n}")).1, format!("content {n:03} later").as_bytes());
    }
    let left = world.nodes.values().map(|node| node.store.durable.groups.len()).sum::<usize>();
    assert_eq!(left, 3 * 8, "copies that are not needed any more are removed");
}

#[test]
fn an_object_larger_than_a_message_is_recovered_and_backfilled() {
    let mut world = World::new(20, 3);
    (world.config.pg.log_min_entries, world.config.pg.log_max_entries) = (10, 10);
    world.start_all();
    let set = |world: &mut World, n: u8| {
        let entries: Vec<_> =
            (0..4u8).map(|part| (vec![n, part].into(), Bytes::from(vec![n; 60 << 10]))).collect();
        let (reply, _) =
            world.ask(1, "a", vec![OpKind::OmapSet { entries: entries.into() }], Payload::none());
        assert_eq!(reply.code, ErrorCode::OK);
    };
    world.write(1, "a", 4096, &[7; 10_000]);
    // Recovery of 6 MiB by log, to an OSD that missed the last change.
    (0..25).for_each(|n| set(&mut world, n));
    world.kill(OsdId(2), 4);
    assert!(world.run_until(5, |world| !world.map().is_up(OsdId(2))));
    set(&mut world, 25);
    world.start(OsdId(2));
    world.check_copies();
    // Backfill to an OSD that the log does not reach back to; also to a primary, which pulls the object.
    for away in (0..3).map(OsdId) {
        world.kill(away, 4);
        assert!(world.run_until(5, |world| !world.map().is_up(away)));
        (0..25).for_each(|n| set(&mut world, n));
        world.start(away);
        world.check_copies();
    }
}

/// All OSDs connect at the same moment: at the start, after a crash and when a connection breaks.
#[test]
fn two_osds_have_one_connection() {
    let mut world = World::started(21, 4);
    let shared = |world: &World| {
        let pairs = world.conns_of_pairs();
        pairs.len() == 6 && pairs.values().all(|conns| *conns == 1)
    };
    assert!(world.run_until(2, shared), "{:?}", world.conns_of_pairs());
    world.kill(OsdId(1), 4);
    assert!(world.run_until(5, |world| !world.map().is_up(OsdId(1))));
    world.start(OsdId(1));
    assert!(world.run_until_clean(30), "{}", world.state());
    assert!(world.run_until(2, shared), "{:?}", world.conns_of_pairs());
    (0..6).for_each(|_| world.break_some_conn());
    assert!(world.run_until(2, shared), "{:?}", world.conns_of_pairs());
    world.change(|map| map.osds.get_mut(&OsdId(2)).expect("an OSD").up = false);
    assert!(world.run_until_clean(30), "{}", world.state());
    assert!(world.run_until(2, shared), "{:?}", world.conns_of_pairs());
}

#[test]
fn a_broken_connection_loses_nothing() {
    let mut world = World::started(7, 3);
    let mut tids = Vec::new();
    for n in 0..200u32 {
        let data = Payload::of(0, Bytes::from(vec![n as u8]));
        tids.push(world.call(1, &format!("o{}", n % 5), vec![OpKind::Append { len: 1 }], data));
        world.run(2 * MS);
        if n % 3 == 0 {
            world.break_some_conn();
        }
    }
    let epoch = world.map().epoch;
    assert!(world.run_until(10, |world| tids.iter().all(|tid| world.calls[tid].answer.is_some())));
    assert_eq!(world.map().epoch, epoch, "nobody was taken for dead");
    for o in 0..5u32 {
        let expected: Vec<u8> = (0..200).filter(|n| n % 5 == o).map(|n| n as u8).collect();
        let mut found = world.read(1, &format!("o{o}")).1;
        found.sort_unstable();
        assert_eq!(found, expected);
    }
    world.check_copies();
}

#[test]
fn a_group_that_serves_nobody_starves_no_other_of_its_primary() {
    let mut world = World::new(31, 5);
    world.config.client_ops_max = 64;
    (0..5).for_each(|osd| world.start(OsdId(osd)));
    assert!(world.run_until_clean(30), "{}", world.state());
    for osd in [OsdId(0), OsdId(1)] {
        world.kill(osd, 4);
        assert!(world.run_until(5, |world| !world.map().is_up(osd)));
    }
    world.run(2 * SECOND);
    // A group needs two of its three copies.
    let names: Vec<String> = (0..100).map(|n| format!("o{n}")).collect();
    let acting = |world: &World, name: &str| world.acting(world.pg_of(&world.object(name)));
    let blocked = names.iter().find(|name| acting(&world, name).len() == 1).expect("a group with one copy");
    let primary = acting(&world, blocked)[0];
    let served = names.iter().find(|name| {
        let acting = acting(&world, name);
        acting.len() > 1 && acting[0] == primary
    });
    let served = served.expect("a group that serves, of the same primary");

    let append = || (vec![OpKind::Append { len: 1 }], Payload::of(0, Bytes::from_static(b"x")));
    let waiting: Vec<u64> = (0..200)
        .map(|_| {
            let (ops, data) = append();
            world.call(1, blocked, ops, data)
        })
        .collect();
    world.run(2 * SECOND);
    for _ in 0..20 {
        let from = world.now;
        let (ops, data) = append();
        assert_eq!(world.ask(2, served, ops, data).0.code, ErrorCode::OK);
        assert!(world.now - from < 200 * MS, "as fast as ever");
    }
    assert!(world.backoffs.iter().all(|backoff| !backoff.is_over) && !world.backoffs.is_empty());
    // A client that has disconnected waits for nothing.
    world.disconnect_client(1);
    (0..2).for_each(|osd| world.start(OsdId(osd)));
    assert!(world.run_until(20, |world| waiting.iter().all(|tid| world.calls[tid].answer.is_some())));
    assert_eq!(world.read(2, blocked).1.len(), 200, "each once");
}

/// The client may have had the map in which the group moves before the backoff began.
#[test]
fn a_backoff_ends_when_its_group_is_led_elsewhere() {
    let mut world = World::new(32, 3);
    world.config.client_ops_max = 64;
    world.start_all();
    let pg = world.pg_of(&world.object("a"));
    let [primary, _, last] = world.acting(pg)[..] else { panic!("three copies") };
    world.change(|map| map.pools.get_mut(&POOL).expect("a pool").min_size = 3);
    world.kill(last, 4);
    assert!(world.run_until(5, |world| !world.map().is_up(last)));
    for _ in 0..100 {
        world.call(1, "a", vec![OpKind::Append { len: 1 }], Payload::of(0, Bytes::from_static(b"x")));
    }
    world.run(SECOND);
    let said = |world: &World, is_over| world.backoffs.iter().any(|b| b.pg == pg && b.is_over == is_over);
    assert!(said(&world, false) && !said(&world, true));
    world.change(|map| {
        map.osds.get_mut(&primary).expect("an OSD").primary_affinity = Weight::ZERO;
    });
    world.run(SECOND);
    assert!(said(&world, true), "nobody hears that it is over");
}

fn watch(timeout_ms: u32) -> Vec<OpKind> {
    vec![OpKind::Watch { cookie: 5, action: WatchAction::Watch { timeout_ms } }]
}

fn notify(timeout_ms: u32) -> Vec<OpKind> {
    vec![OpKind::Notify { payload: Bytes::from_static(b"hear"), timeout_ms }]
}

/// Watchers that acknowledged, with their replies, and those that did not.
type Notified = (Vec<(u64, u64, Bytes)>, Vec<(u64, u64)>);

fn notified(reply: &OpReply) -> Notified {
    assert_eq!(reply.code, ErrorCode::OK);
    let OpOutput::Notified { acknowledged, missed } = &reply.results[0].output else { panic!("{reply:?}") };
    let heard = acknowledged.iter().map(|ack| (ack.client, ack.cookie, ack.reply.clone()));
    let mut heard: Vec<_> = heard.collect();
    heard.sort();
    (heard, missed.to_vec())
}

#[test]
fn watchers_are_notified_and_run_out() {
    let mut world = World::started(8, 3);
    world.write(1, "w", 0, b"header");
    for client in [2, 3] {
        assert_eq!(world.ask(client, "w", watch(20_000), Payload::none()).0.code, ErrorCode::OK);
    }
    let tid = world.call(1, "w", notify(5_000), Payload::none());
    assert!(world.run_until(1, |world| world.heard.len() == 2));
    // Writes do not wait for the notification.
    assert_eq!(world.write(1, "w", 0, b"HEADER").code, ErrorCode::OK);
    for (_, conn, event) in std::mem::take(&mut world.heard) {
        assert!(matches!(&event.what, WatchNews::Notify { notifier: 1, payload, .. } if payload == "hear"));
        world.acknowledge(conn, &event, b"yes");
    }
    world.run(100 * MS);
    let (reply, _) = world.calls[&tid].answer.clone().expect("an answer");
    let yes = Bytes::from_static(b"yes");
    assert_eq!(notified(&reply), (vec![(2, 5, yes.clone()), (3, 5, yes)], vec![]));

    // One watcher is gone: the notification waits for the requested time and then names it.
    world.disconnect_client(3);
    let from = world.now;
    let tid = world.call(1, "w", notify(700), Payload::none());
    assert!(world.run_until(1, |world| !world.heard.is_empty()));
    let (_, conn, event) = world.heard.remove(0);
    world.acknowledge(conn, &event, b"");
    assert!(world.run_until(2, |world| world.calls[&tid].answer.is_some()));
    assert!(world.now - from >= 700 * MS);
    let (reply, _) = world.calls[&tid].answer.clone().expect("an answer");
    assert_eq!(notified(&reply), (vec![(2, 5, Bytes::new())], vec![(3, 5)]));

    // Pings keep a watch alive; silence ends it on every copy.
    for _ in 0..12 {
        world.run(2 * SECOND);
        let ping = vec![OpKind::Watch { cookie: 5, action: WatchAction::Ping }];
        assert_eq!(world.ask(2, "w", ping, Payload::none()).0.code, ErrorCode::OK);
    }
    let (reply, _) = world.ask(1, "w", vec![OpKind::ListWatchers], Payload::none());
    let OpOutput::Watchers(watchers) = &reply.results[0].output else { panic!("{reply:?}") };
    assert_eq!(watchers.iter().map(|watcher| watcher.client).collect::<Vec<_>>(), [2]);
    world.run(25 * SECOND);
    let ended = world.heard.pop().expect("the watcher is told");
    assert_eq!(ended.2.what, WatchNews::Ended);
    let ping = vec![OpKind::Watch { cookie: 5, action: WatchAction::Ping }];
    assert_eq!(world.ask(2, "w", ping, Payload::none()).0.code, ErrorCode::NOENT);
    world.check_copies();
}

/// Regression: two watchers' answers, each short enough for a message but too long together, stopped the OSD.
#[test]
fn a_watcher_whose_answer_is_too_long_counts_as_one_that_did_not_answer() {
    static LONG: [u8; 3 << 20] = [1; 3 << 20];
    let mut world = World::started(8, 3);
    world.write(1, "w", 0, b"header");
    for client in [2, 3, 4] {
        assert_eq!(world.ask(client, "w", watch(20_000), Payload::none()).0.code, ErrorCode::OK);
    }
    let tid = world.call(1, "w", notify(5_000), Payload::none());
    assert!(world.run_until(1, |world| world.heard.len() == 3));
    let mut heard = std::mem::take(&mut world.heard);
    heard.sort_by_key(|(_, conn, _)| *conn);
    for ((_, conn, event), answer) in heard.into_iter().zip([&LONG[..], &LONG[..], &LONG[..16 << 10]]) {
        world.acknowledge(conn, &event, answer);
    }
    assert!(world.run_until(1, |world| world.calls[&tid].answer.is_some()));
    let (reply, _) = world.calls[&tid].answer.clone().expect("an answer");
    let (answered, mut missed) = notified(&reply);
    missed.sort_unstable();
    assert_eq!(
        (answered, missed),
        (vec![(4, 5, Bytes::from_static(&LONG[..16 << 10]))], vec![(2, 5), (3, 5)])
    );
}

#[test]
fn what_is_too_much_for_one_request_is_an_error_and_every_osd_goes_on() {
    let mut world = World::started(20, 3);
    let entries =
        |count: u32| (0..count).map(|n| (Bytes::from(format!("{n:08}")), vec![1; 192].into())).collect();
    let set = |count| vec![OpKind::OmapSet { entries: entries(count) }];
    assert_eq!(world.ask(1, "a", set(19_400), Payload::none()).0.code, ErrorCode::MSGSIZE);
    assert_eq!(world.read(1, "a").0, ErrorCode::NOENT);
    assert_eq!(world.ask(1, "a", set(15_000), Payload::none()).0.code, ErrorCode::OK);
    let create =
        OpKind::Call { class: "rbd".into(), method: "dir_add_image".into(), input: add_image(2_000) };
    assert_eq!(world.ask(1, "rbd_directory", vec![create], Payload::none()).0.code, ErrorCode(-36));
    world.check_copies();
    assert!(world.nodes.values().all(|node| node.stopped.is_none()));
}

/// Regression: each of these two requests took the one thread that serves all clients for more than a minute.
/// They are repeated so often that the test would then count as hanging.
#[test]
fn one_request_does_not_hold_up_an_osd_for_long() {
    let mut world = World::started(21, 3);
    world.write(1, "a", 0, b"there");
    let mut arguments = cairn_wire::ceph::Writer::default();
    arguments.u64(256_000_000).u8(1);
    let input = arguments.finish();
    let resize = OpKind::Call { class: "rbd".into(), method: "object_map_resize".into(), input };
    let keys = |count: u32| (0..count).map(|n| Bytes::from(format!("{n:08}"))).collect();
    for _ in 0..64 {
        assert_eq!(world.ask(1, "map", vec![resize.clone()], Payload::none()).0.code, ErrorCode(-27));
    }
    for (count, code) in [(50_000, ErrorCode::OK), (200_000, ErrorCode::MSGSIZE)].repeat(6) {
        let get = vec![OpKind::OmapGetValsByKeys { keys: keys(count) }];
        assert_eq!(world.ask(1, "a", get, Payload::none()).0.code, code);
    }
}

/// Arguments: a name, and an id of this many letters.
fn add_image(id_len: usize) -> Bytes {
    let mut out = cairn_wire::ceph::Writer::default();
    out.string("vm").string(&"a".repeat(id_len));
    out.finish()
}

#[test]
fn a_watch_outlives_its_connection_for_five_seconds() {
    let mut world = World::started(8, 3);
    world.write(1, "w", 0, b"header");
    let watching = |world: &mut World| {
        let (reply, _) = world.ask(1, "w", vec![OpKind::ListWatchers], Payload::none());
        let OpOutput::Watchers(watchers) = &reply.results[0].output else { panic!("{reply:?}") };
        watchers.iter().map(|watcher| watcher.client).collect::<Vec<_>>()
    };
    for client in [2, 3] {
        world.ask(client, "w", watch(30_000), Payload::none());
    }
    // One of them reconnects in time.
    world.disconnect_client(2);
    world.disconnect_client(3);
    world.run(4 * SECOND);
    assert_eq!(watching(&mut world), [2, 3]);
    world.ask(3, "w", watch(30_000), Payload::none());
    world.run(2 * SECOND);
    assert_eq!(watching(&mut world), [3]);
    world.run(20 * SECOND);
    assert_eq!(watching(&mut world), [3], "its connection is open");
}

#[test]
fn nobody_acts_in_the_name_of_another_session() {
    let mut world = World::started(12, 3);
    world.write(1, "w", 0, b"header");
    world.ask(2, "w", watch(30_000), Payload::none());
    let unwatch = vec![OpKind::Watch { cookie: 5, action: WatchAction::Unwatch }];
    world.claims.insert(3, 2);
    assert_eq!(world.ask(3, "w", unwatch, Payload::none()).0.code, ErrorCode::ACCES);
    let (reply, _) = world.ask(1, "w", vec![OpKind::ListWatchers], Payload::none());
    let OpOutput::Watchers(watchers) = &reply.results[0].output else { panic!("{reply:?}") };
    assert_eq!(watchers.len(), 1);
}

#[test]
fn a_watch_that_is_renewed_stays_although_its_end_was_decided() {
    let mut world = World::started(8, 3);
    world.write(1, "w", 0, b"header");
    world.ask(2, "w", watch(1_000), Payload::none());
    // A copy does not answer for a moment: the write and all later operations on the object wait.
    let copy = world.acting(world.pg_of(&world.object("w")))[1];
    world.nodes.get_mut(&copy).expect("a node").isolated = true;
    let write = world.call(1, "w", vec![OpKind::Append { len: 1 }], Payload::of(0, Bytes::from_static(b"!")));
    world.run(1_150 * MS);
    let renewed = world.call(2, "w", watch(20_000), Payload::none());
    world.run(1_000 * MS);
    world.nodes.get_mut(&copy).expect("a node").isolated = false;
    assert!(world.run_until(5, |world| [write, renewed].iter().all(|tid| world.calls[tid].answer.is_some())));
    world.run(2 * SECOND);
    let (reply, _) = world.ask(1, "w", vec![OpKind::ListWatchers], Payload::none());
    let OpOutput::Watchers(watchers) = &reply.results[0].output else { panic!("{reply:?}") };
    assert_eq!(watchers.iter().map(|watcher| watcher.client).collect::<Vec<_>>(), [2]);
}

/// Regression: while its group did not serve, the watch was renewed until the same moment, without end.
#[test]
fn a_watch_without_a_timeout_does_not_hang_its_osd() {
    // The copies must fail after they have the watch and before they have its end.
    for delay in 1..20 {
        let mut world = World::started(8, 3);
        world.write(1, "w", 0, b"header");
        world.call(2, "w", watch(0), Payload::none());
        world.run(delay * MS / 4);
        for copy in world.acting(world.pg_of(&world.object("w"))).into_iter().skip(1) {
            world.kill(copy, 4);
            world.mark_down(copy);
        }
        world.run(5 * SECOND);
        (0..3).for_each(|osd| world.start(OsdId(osd)));
        assert!(world.run_until_clean(30), "{}", world.state());
        // The new primary learns of the watch when it reads the object, and ends it.
        world.ask(1, "w", vec![OpKind::ListWatchers], Payload::none());
        world.run(2 * SECOND);
        let (reply, _) = world.ask(1, "w", vec![OpKind::ListWatchers], Payload::none());
        assert!(matches!(&reply.results[0].output, OpOutput::Watchers(watchers) if watchers.is_empty()));
    }
}

#[test]
fn a_watch_outlives_its_primary() {
    let mut world = World::started(9, 3);
    world.write(1, "w", 0, b"header");
    world.ask(2, "w", watch(30_000), Payload::none());
    let primary = world.primary(&world.object("w")).expect("a primary");
    world.kill(primary, 4);
    assert!(world.run_until(5, |world| !world.map().is_up(primary)));
    // The watcher has not reconnected to the new primary yet: the notification waits for it and is sent when
    // it does.
    let tid = world.call(1, "w", notify(10_000), Payload::none());
    world.run(2 * SECOND);
    assert!(world.calls[&tid].answer.is_none() && world.heard.is_empty());
    world.ask(2, "w", watch(30_000), Payload::none());
    assert!(world.run_until(1, |world| !world.heard.is_empty()));
    let (_, conn, event) = world.heard.remove(0);
    world.acknowledge(conn, &event, b"late");
    assert!(world.run_until(1, |world| world.calls[&tid].answer.is_some()));
}

#[test]
fn a_fenced_client_does_nothing_any_more() {
    for fenced in [Fenced::Session(SessionId(2)), Fenced::Host("h2".parse().expect("a name"))] {
        fence_client_2(fenced);
    }
}

fn fence_client_2(fenced: Fenced) {
    let mut world = World::started(10, 3);
    world.write(2, "a", 0, b"mine");
    world.ask(2, "a", watch(30_000), Payload::none());
    world.change(|map| {
        map.blocklist.insert(fenced, BlocklistEntry { until: Timestamp(u64::MAX), addr: None });
    });
    assert_eq!(world.write(1, "a", 0, b"ours").code, ErrorCode::OK);
    assert_eq!(world.write(2, "a", 0, b"late").code, ErrorCode::BLOCKLISTED);
    assert_eq!(world.read(2, "a").0, ErrorCode::BLOCKLISTED);
    assert_eq!(world.read(1, "a"), (ErrorCode::OK, b"ours".to_vec()));
    world.run(2 * SECOND);
    let (reply, _) = world.ask(1, "a", vec![OpKind::ListWatchers], Payload::none());
    let OpOutput::Watchers(watchers) = &reply.results[0].output else { panic!("{reply:?}") };
    assert!(watchers.is_empty(), "its watch is ended");
}

/// Regression: the new primary kept such a watch for all of its time. Until then nobody could break the lock of
/// a machine that was lost.
#[test]
fn a_new_primary_ends_the_watch_of_a_client_that_was_fenced_before() {
    let mut world = World::started(12, 3);
    world.write(1, "w", 0, b"header");
    world.ask(2, "w", watch(30_000), Payload::none());
    let primary = world.primary(&world.object("w")).expect("a primary");
    world.kill(primary, 4);
    world.change(|map| {
        let entry = BlocklistEntry { until: Timestamp(u64::MAX), addr: None };
        map.blocklist.insert(Fenced::Session(SessionId(2)), entry);
    });
    assert!(world.run_until(5, |world| !world.map().is_up(primary)));
    // It learns of the watch when it reads the object.
    world.ask(1, "w", vec![OpKind::ListWatchers], Payload::none());
    world.run(SECOND);
    let (reply, _) = world.ask(1, "w", vec![OpKind::ListWatchers], Payload::none());
    assert!(
        matches!(&reply.results[0].output, OpOutput::Watchers(watchers) if watchers.is_empty()),
        "{reply:?}"
    );
}

#[test]
fn a_full_cluster_is_read_but_not_written() {
    let mut world = World::started(11, 3);
    world.write(1, "a", 0, b"there");
    world.change(|map| map.flags = map.flags.with(OsdFlag::Full, true));
    let reply = world.write(1, "a", 0, b"more");
    assert_eq!((reply.code, reply.results[0].code), (ErrorCode::NOSPC, ErrorCode::NOSPC));
    assert_eq!(world.read(1, "a").1, b"there");
    world.change(|map| map.flags = map.flags.with(OsdFlag::Full, false));
    assert_eq!(world.write(1, "a", 0, b"again").code, ErrorCode::OK);
}

/// Usage of a store of 1 GiB that leaves less than two blocks below 97 %.
const FULL: u64 = (1 << 30) / 100 * 97 - 4_096;

#[test]
fn a_copy_that_is_full_is_asked_before_anything_is_written() {
    for full in (0..3).map(OsdId) {
        let mut world = World::started(18, 3);
        world.write(1, "a", 0, b"there");
        world.write(1, "b", 0, b"there");
        world.fill(full, FULL);
        world.run(2 * SECOND);
        // The primary may be any of the three.
        let data = [7; 20_000];
        for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
            assert_eq!(world.write(1, name, 0, &data).code, ErrorCode::NOSPC, "{name}, {full} is full");
        }
        assert_eq!(world.read(1, "a").1, b"there");
        assert_eq!(world.ask(1, "b", vec![OpKind::Delete], Payload::none()).0.code, ErrorCode::OK);
        world.check_copies();
        world.fill(full, 1 << 20);
        world.run(2 * SECOND);
        assert_eq!(world.write(1, "a", 0, &data).code, ErrorCode::OK);
    }
}

#[test]
fn writes_go_on_soon_after_the_checkpoint_that_shows_the_space_of_a_copy() {
    const CHECKPOINT: u64 = 300 * MS;
    // Reports, which read the usage too, are two seconds apart.
    for after_ms in [0, 500, 1_000, 1_500] {
        let mut world = World::started(18, 3);
        let copy = world.acting(world.pg_of(&world.object("a")))[2];
        world.write(1, "a", 0, b"there");
        world.run(after_ms * MS);
        let settled = world.now + CHECKPOINT;
        world.vague_until.insert(copy, settled);
        world.fill(copy, 0);
        let mut slowest = 0;
        while world.now < settled {
            let begun = world.now;
            assert_eq!(world.write(1, "a", 0, b"more").code, ErrorCode::OK);
            slowest = slowest.max(world.now - begun);
        }
        assert!((CHECKPOINT / 3..2 * CHECKPOINT).contains(&slowest), "{slowest} us, after {after_ms} ms");
    }
}

#[test]
fn a_write_that_does_not_fit_waits_for_the_map_to_say_full() {
    let mut world = World::started(18, 3);
    let data = [7; 20_000];
    world.write(1, "a", 0, b"there");
    for osd in (0..3).map(OsdId) {
        let before = world.nodes[&osd].reports.len();
        world.fill(osd, FULL);
        world.run(20 * MS);
        let reports = &world.nodes[&osd].reports;
        assert_eq!(reports.len(), before + 1, "the mgr hears at once of {osd}");
        assert_eq!(reports[before].stat.used_bytes, FULL);
    }
    let set_full = |world: &mut World, is_full| {
        world.change(|map| map.flags = map.flags.with(OsdFlag::Full, is_full));
        world.run(SECOND);
    };
    let takes = |world: &mut World| {
        let begun = world.now;
        assert_eq!(world.write(1, "a", 0, &data).code, ErrorCode::NOSPC);
        world.now - begun
    };
    for _ in 0..2 {
        let payload = Payload::of(0, Bytes::copy_from_slice(&data));
        let tid = world.call(1, "a", vec![OpKind::Write { offset: 0, len: data.len() as u64 }], payload);
        world.run(4 * SECOND);
        assert!(world.calls[&tid].answer.is_none(), "it waits");
        set_full(&mut world, true);
        assert_eq!(world.calls[&tid].answer.as_ref().expect("an answer").0.code, ErrorCode::NOSPC);
        // The store is full again before any process has noticed.
        set_full(&mut world, false);
    }
    // Without a mgr the monitors do not learn of it.
    let first = takes(&mut world);
    assert!((5 * SECOND..6 * SECOND).contains(&first), "{first} us");
    for _ in 0..3 {
        world.run(40 * SECOND);
        assert!(takes(&mut world) < SECOND / 2);
    }
}

#[test]
fn an_object_waits_for_room_at_the_copy_that_misses_it() {
    let mut world = World::started(19, 3);
    world.kill(OsdId(2), 4);
    assert!(world.run_until(20, |world| !world.map().is_up(OsdId(2))));
    let data = [7; 20_000];
    assert_eq!(world.write(1, "a", 0, &data).code, ErrorCode::OK);
    // The store has less space than recovery may use.
    world.used_bytes.insert(OsdId(2), (1 << 30) / 1_000 * 986);
    world.start(OsdId(2));
    assert!(!world.run_until_clean(20));
    assert_eq!(world.nodes[&OsdId(2)].stopped, None);
    assert_eq!(world.read(1, "a").1, data);
    world.fill(OsdId(2), 1 << 20);
    assert!(world.run_until_clean(20), "{}", world.state());
    world.check_copies();
}

#[test]
fn what_was_carried_out_is_answered_so_although_the_cluster_is_full_by_now() {
    let mut world = World::started(11, 3);
    let data = Payload::of(0, Bytes::from_static(b"x"));
    let tid = world.call(1, "a", vec![OpKind::Append { len: 1 }], data);
    assert!(world.run_until(5, |world| world.calls[&tid].answer.is_some()));
    world.change(|map| map.flags = map.flags.with(OsdFlag::Full, true));
    // As if a closed connection had lost the answer.
    world.calls.get_mut(&tid).expect("a call").answer = None;
    world.send_call(tid);
    assert!(world.run_until(5, |world| world.calls[&tid].answer.is_some()));
    let (reply, _) = world.calls[&tid].answer.clone().expect("an answer");
    assert_eq!(reply.code, ErrorCode::OK);
    assert_eq!(world.read(1, "a").1, b"x");
}

#[test]
fn objects_of_a_group_are_listed_page_by_page() {
    let mut world = World::started(12, 3);
    let mut names: Vec<String> = (0..60).map(|n| format!("o{n}")).collect();
    names.retain(|name| world.pg_of(&world.object(name)).seed == 3);
    for name in &names {
        world.write(1, name, 0, b"x");
    }
    let any = names[0].clone();
    let (mut found, mut after) = (Vec::new(), None);
    loop {
        let (reply, _) = world.ask(1, &any, vec![OpKind::ListObjects { after, max: 3 }], Payload::none());
        let OpOutput::Listed { objects, next } = &reply.results[0].output else { panic!("{reply:?}") };
        assert!(objects.len() <= 3);
        found.extend(objects.iter().map(|object| object.name.clone()));
        after = next.clone();
        if after.is_none() {
            break;
        }
    }
    found.sort();
    names.sort();
    assert_eq!(found, names);
}

#[test]
fn an_osd_stops_in_good_order_and_says_so() {
    let mut world = World::started(13, 3);
    world.write(1, "a", 0, b"kept");
    let (from, up_from) = (world.now, world.map().osds[&OsdId(2)].up_from);
    world.drive(OsdId(2), Event::Stop);
    assert!(world.run_until(3, |world| world.nodes[&OsdId(2)].stopped.is_some()));
    assert_eq!(world.nodes[&OsdId(2)].stopped, Some(StopReason::Clean));
    assert!(world.now - from < 200 * MS, "the map says so at once");
    let (begin, end) = world.nodes[&OsdId(2)].store.durable.superblock.clean.expect("a clean interval");
    assert_eq!((begin, end), (up_from, world.map().osds[&OsdId(2)].down_at));
    world.start(OsdId(2));
    world.check_copies();
    assert_eq!(world.nodes[&OsdId(2)].store.durable.superblock.clean, None);
}

#[test]
fn one_wrongly_taken_for_dead_comes_back_by_itself() {
    let mut world = World::started(14, 3);
    world.write(1, "a", 0, b"kept");
    world.mark_down(OsdId(0));
    world.check_copies();
    assert!(world.map().is_up(OsdId(0)));
    assert_eq!(world.read(1, "a").1, b"kept");
}

#[test]
fn old_maps_are_forgotten_with_the_monitors() {
    let mut world = World::started(15, 3);
    for _ in 0..1_500 {
        world.change(|_| {});
        world.run(10 * MS);
    }
    world.oldest = world.map().epoch;
    for _ in 0..8 {
        world.change(|_| {});
        world.run(10 * MS);
    }
    world.run(SECOND);
    let kept = world.nodes[&OsdId(0)].store.durable.increments.len()
        + world.nodes[&OsdId(0)].store.durable.fulls.len();
    assert!(kept < 20, "{kept} are kept");
    world.kill(OsdId(0), 4);
    world.start(OsdId(0));
    world.check_copies();
}

#[test]
fn a_report_needs_no_higher_level_than_the_cluster_has() {
    use cairn_types::Level;
    for level in [Level::RELEASED, Level::NEWEST] {
        let mut world = World::new(16, 3);
        world.maps[0].levels.cluster = level;
        world.start_all();
        world.is_index_full = true;
        world.run(6 * SECOND);
        let report = cairn_osd::message::Report(world.nodes[&OsdId(0)].reports.last().unwrap().clone());
        let sent = cairn_wire::Frame::new(&report, Payload::none()).unwrap();
        let at = |level| cairn_wire::Frame::at(Level(level), &report, Payload::none()).unwrap();
        assert!(
            (2..=level.0).any(|lower| at(lower).message_bytes() == sent.message_bytes()),
            "level {level}"
        );
        assert!(report.0.stat.metadata_bytes > 0);
    }
}

#[test]
fn an_osd_boots_only_on_a_map_of_a_level_that_runs() {
    let mut world = World::new(16, 3);
    world.maps[0].levels.cluster = Level(2);
    (0..3).for_each(|osd| world.start(OsdId(osd)));
    let up = |world: &World| world.maps.last().unwrap().osds.values().filter(|osd| osd.up).count();
    world.run(10 * SECOND);
    assert_eq!(up(&world), 0);
    world.change(|map| map.levels.cluster = Level::OLDEST_RUNNING);
    assert!(world.run_until(10, |world| up(world) == 3));
}

#[test]
fn the_mgr_is_told() {
    let mut world = World::started(16, 3);
    for n in 0..30 {
        world.write(1, &format!("o{n}"), 0, &[7; 100]);
    }
    world.run(3 * SECOND);
    let reports: Vec<&OsdReport> = world.nodes.values().filter_map(|node| node.reports.last()).collect();
    let pgs: Vec<&PgReport> = reports.iter().flat_map(|report| &report.pgs).collect();
    assert_eq!((reports.len(), pgs.len()), (3, 8));
    assert_eq!(pgs.iter().map(|pg| pg.objects).sum::<u64>(), 30);
    assert_eq!(pgs.iter().map(|pg| pg.stored_bytes).sum::<u64>(), 3_000);
    assert!(pgs.iter().all(|pg| pg.state == PgState::ACTIVE | PgState::CLEAN && pg.counts.degraded == 0));
    assert_eq!(reports.iter().map(|report| report.counters.write_ops).sum::<u64>(), 30);
    assert_eq!(reports.iter().map(|report| report.counters.write_latency.count()).sum::<u64>(), 30);
}

#[test]
fn the_same_inputs_give_the_same_outputs() {
    let run = || {
        let mut world = World::started(17, 3);
        storm::run(&mut world, 40, false);
        world.digest
    };
    assert_eq!(run(), run());
}
