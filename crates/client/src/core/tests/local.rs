//! Reads from the replica on the client's machine.

use super::*;
use cairn_types::{Level, Room, Stretch, Weight};

/// A client beside the second replica of object `a`, with its connections to the primary and to that replica.
fn beside_replica(change: impl FnOnce(&mut OsdMap, OsdId)) -> (Bench, ConnId, Option<ConnId>) {
    let mut bench = Bench::new();
    let target = bench.core.maps.as_mut().unwrap().target(POOL, object("a").hash).unwrap();
    let replica = target.full_acting_set().unwrap()[1];
    bench.core = Objecter::new(CLIENT, None).with_own_addresses(vec![addr(replica.0, 1).socket.ip()]);
    bench.map.levels.cluster = Level::NEWEST;
    change(&mut bench.map, replica);
    bench.event(Event::Maps { full: Some(Box::new(bench.map.clone())), increments: Vec::new() });
    bench.submit(1, "a", None);
    let conn = |is_local| {
        bench.connects.iter().find(|(_, osd, _)| (*osd == replica) == is_local).map(|(conn, ..)| *conn)
    };
    let (primary, local) = (conn(false).unwrap(), conn(true));
    bench.connect_all();
    (bench, primary, local)
}

fn delete(bench: &mut Bench, done: u64) {
    let (ops, data, flags) = (vec![OpKind::Delete.into()], Payload::none(), OpFlags::default());
    bench.event(Event::Submit(Submit {
        object: object("a"),
        snaps: None,
        ops,
        data,
        flags,
        timeout: None,
        done,
    }));
}

#[test]
fn a_read_goes_to_the_primary_if_the_replica_does_not_answer() {
    for code in [Some(ErrorCode::STALE), Some(ErrorCode::BUSY), Some(ErrorCode::IO), None] {
        let (mut bench, primary, local) = beside_replica(|_, _| {});
        let (conn, request) = bench.request();
        assert_eq!((Some(conn), request.flags), (local, OpFlags::REPLICA_READ));
        match code {
            Some(code) => bench.answer(conn, &request, code, Vec::new()),
            None => bench.event(Event::Closed(conn)),
        }
        let (conn, request) = bench.request();
        assert_eq!((conn, request.flags, bench.done.len()), (primary, OpFlags::default(), 0));
    }
}

#[test]
fn reads_keep_their_order_with_writes() {
    let (mut bench, primary, _) = beside_replica(|_, _| {});
    let (local, read) = bench.request();
    delete(&mut bench, 2);
    bench.submit(3, "a", None);
    let sent: Vec<_> = bench.requests().iter().map(|(conn, request)| (*conn, request.request.tid)).collect();
    assert_eq!(sent, [(primary, 1), (primary, 2), (primary, 3)]);
    bench.answer(local, &read, ErrorCode::NOENT, vec![ok()]);
    assert!(bench.done.is_empty(), "the replica may have seen the deletion");
}

#[test]
fn pool_and_affinity_keep_reads_at_the_primary() {
    let changes: [fn(&mut OsdMap, OsdId); 2] = [
        |map, _| map.pools.get_mut(&POOL).unwrap().primary_reads = true,
        |map, osd| map.osds.get_mut(&osd).unwrap().primary_affinity = Weight::ZERO,
    ];
    for change in changes {
        let (mut bench, primary, local) = beside_replica(change);
        assert_eq!((bench.request().0, local), (primary, None));
    }
}

#[test]
fn a_client_without_a_replica_reads_in_its_room() {
    let mut bench = Bench::new();
    bench.map.pools.get_mut(&POOL).unwrap().size = 2;
    bench.core = Objecter::new(CLIENT, None);
    bench.event(Event::Maps { full: Some(Box::new(bench.map.clone())), increments: Vec::new() });
    let target = bench.core.maps.as_mut().unwrap().target(POOL, object("a").hash).unwrap();
    let &[primary, replica] = target.full_acting_set().unwrap() else { panic!("not two replicas") };
    let own = OsdId(3 - primary.0 - replica.0);
    let room = |osds: &[OsdId]| Room {
        name: osds[0].to_string(),
        machines: osds.iter().map(|osd| (osd.to_string(), [*osd].into())).collect(),
    };
    for (rooms, expected) in [
        ([room(&[primary]), room(&[own, replica])], replica),
        ([room(&[own, primary]), room(&[replica])], primary),
    ] {
        bench.map.stretch = Some(Stretch { rooms, witness: String::new() }.into());
        bench.core = Objecter::new(CLIENT, None).with_own_addresses(vec![addr(own.0, 1).socket.ip()]);
        bench.event(Event::Maps { full: Some(Box::new(bench.map.clone())), increments: Vec::new() });
        assert_eq!(bench.core.local_replica(&target).map_or(primary, |(osd, _)| osd), expected);
    }
}
