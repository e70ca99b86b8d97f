//! Operations that only Ceph's clients have, or that differ for them.

use super::client::Client;
use super::started;
use super::wire::{BALANCE_READS, Op, READ, Request, WRITE, encoded};
use crate::core::world::{POOL, SECOND, World};
use cairn_types::{ObjectId, SnapId};
use cairn_wire::ceph::{Malformed, Reader};

#[test]
fn results_are_those_of_rados() {
    let (world, client) = &mut started();
    let omap_equals =
        |value| Op::new(0x1219, &[], &encoded(|out| out.u32(1).string("k").string(value).u32(1)));
    for (what, op, code) in [
        ("truncation of nothing", Op::new(0x2203, &[9], &[]), 0),
        ("which creates nothing", Op::delete(), -2),
        ("pattern", Op::new(0x2226, &[1, 6, 2], b"ab"), 0),
        ("cut pattern", Op::new(0x2226, &[1, 5, 2], b"ab"), -22),
        ("no pattern", Op::new(0x2226, &[1, 5, 0], b""), -22),
        ("endless pattern", Op::new(0x2226, &[0, 1 << 60, 2], b"ab"), -27),
        ("equal data", Op::new(0x1220, &[0, 8], b"\0ababab\0"), 0),
        ("other data", Op::new(0x1220, &[1, 4], b"abaX"), -4095 - 3),
        ("omap", Op::new(0x2215, &[], &encoded(|out| out.u32(1).string("k").string("v"))), 0),
        ("equal value", omap_equals("v"), 0),
        ("other value", omap_equals("w"), -125),
        ("short data", Op::new(0x2201, &[0, 3], b"ab"), -22),
        ("copy-from", Op::new(0x221a, &[], &[]), -95),
        ("unknown class", Op::call("journal", "create", &[]), -95),
    ] {
        assert_eq!(client.ask(world, "new", WRITE, op).code, code, "{what}");
    }
    let sparse = client.ask(world, "new", READ, Op::new(0x1205, &[2, 99], &[]));
    assert_eq!(sparse.data, encoded(|out| out.u32(1).u64(2).u64(5).string("babab")));
}

#[test]
fn a_replica_answers_reads_of_data_and_sends_all_else_to_the_primary() {
    const AGAIN: i32 = -11;
    let world = &mut World::new(1, 3);
    world.start_all();
    let mut client = Client::new(world, 1);
    for written in 1..=20 {
        assert_eq!(client.ask(world, "a", WRITE, Op::append(b"x")).code, 0);
        let read = client.ask(world, "a", READ | BALANCE_READS, Op::read());
        assert_eq!((read.code, read.data.len()), (0, written));
    }
    assert_eq!(client.ask(world, "absent", READ | BALANCE_READS, Op::read()).code, -2);
    assert_eq!(client.ask(world, "a", READ | BALANCE_READS, Op::new(0x1220, &[0, 1], b"x")).code, AGAIN);
}

#[test]
fn a_long_request_is_recognised_after_its_log_entry_is_gone() {
    let world = &mut World::new(1, 3);
    world.config.pg.log_min_entries = 4;
    world.start_all();
    let mut client = Client::new(world, 1);
    client.is_deaf = true;
    let tid = client.call(world, "a", WRITE, vec![Op::append(b"x"); 600]);
    client.run(world, 2_000);
    (0..20).for_each(|_| drop(world.write(9, "a", 0, b"x")));
    client.is_deaf = false;
    client.disconnect();
    let reply = client.wait(world, tid);
    assert_eq!((reply.code, reply.attempt, world.read(9, "a").1.len()), (0, 1, 600));
}

/// Id, snapshots, overlap as offsets and lengths, and size of each version; then the newest snapshot.
fn list_snaps(world: &mut World, client: &mut Client) -> Result<String, Malformed> {
    world.run(SECOND / 100);
    let object = ObjectId { snap: SnapId(u64::MAX), ..world.object("a") };
    let ops = vec![Op::new(0x120a, &[], &[])];
    let tid = client.submit(Request { object, flags: READ, ops, snaps: Default::default() });
    let reply = client.wait(world, tid);
    if reply.code != 0 {
        return Ok(reply.code.to_string());
    }
    let (mut text, (_, mut from)) = (String::new(), Reader::new(&reply.data).section(2)?);
    for _ in 0..from.u32()? {
        let (_, mut version) = from.section(1)?;
        let id = version.i64()?;
        let mut list =
            |each| (0..each * version.u32()?).map(|_| version.u64()).collect::<Result<Vec<_>, _>>();
        text += &format!("{id} {:?} {:?} ", list(1)?, list(2)?);
        text += &format!("{}; ", version.u64()?);
    }
    Ok(format!("{text}{}", from.u64()?))
}

#[test]
fn clones_are_listed_with_their_existing_snapshots_and_overlaps() -> Result<(), Malformed> {
    let (world, client) = &mut started();
    client.ask(world, "a", WRITE, Op::write(0, &[1; 12_288]));
    assert_eq!(list_snaps(world, client)?, "-2 [] [] 12288; 0");
    let (first, second) = (world.take_snapshot(), world.take_snapshot());
    client.ask(world, "a", WRITE, Op::write(4_096, b"x"));
    let third = world.take_snapshot();
    client.ask(world, "a", WRITE, Op::new(0x2203, &[8_192], &[]));
    let all = "2 [1, 2] [0, 4096, 8192, 4096] 12288; 3 [3] [0, 8192] 12288; -2 [] [] 8192; 3";
    assert_eq!(list_snaps(world, client)?, all);
    world.remove_snapshot(second);
    world.remove_snapshot(third);
    assert_eq!(list_snaps(world, client)?, "2 [1] [0, 4096] 12288; -2 [] [] 8192; 3");
    client.ask(world, "a", WRITE, Op::delete());
    assert!(world.run_until(30, |world| world.clones() == 3));
    assert_eq!(list_snaps(world, client)?, "2 [1] [] 12288; 2");
    world.remove_snapshot(first);
    assert_eq!(list_snaps(world, client)?, "-2");
    Ok(())
}

#[test]
fn an_overlap_ends_at_the_byte_where_an_object_grew_or_shrank() -> Result<(), Malformed> {
    let (world, client) = &mut started();
    let zero = |offset, len| Op::new(0x2204, &[offset, len], &[]);
    for op in [Op::append(b"1234"), Op::write(4, b"xy"), zero(2, 4), zero(0, 1)] {
        world.take_snapshot();
        client.ask(world, "a", WRITE, op);
    }
    assert_eq!(
        list_snaps(world, client)?,
        "1 [1] [0, 1] 1; 2 [2] [0, 4] 5; 3 [3] [0, 2] 6; 4 [4] [] 2; -2 [] [] 2; 4"
    );
    Ok(())
}

#[test]
fn a_listing_has_each_object_once_although_the_pool_splits() -> Result<(), Malformed> {
    let (world, client) = &mut started();
    let mut names: Vec<_> = (10..60).map(|n| format!("o{n}")).collect();
    names.iter().for_each(|name| drop(world.write(9, name, 0, b"x")));
    names.insert(0, "a".into());
    let (mut cursor, mut found) = (vec![0; 33], Vec::new());
    loop {
        let mut from = Reader::new(&cursor);
        let (_key, _name, _snap, hash) = (from.bytes()?, from.bytes()?, from.u64()?, from.u32()?);
        if from.u8()? == 1 {
            break;
        }
        let ops = vec![Op::new(0x1505, &[2], &encoded(|out| out.u8(4).u8(3).bytes(&cursor)))];
        let object = ObjectId { hash, ..world.object("") };
        let tid = client.submit(Request { object, flags: READ, ops, snaps: Default::default() });
        let reply = client.wait(world, tid);
        let (_, mut page) = Reader::new(&reply.data).section(1)?;
        cursor = page.section(4)?.1.rest().to_vec();
        for _ in 0..page.u32()? {
            found.push([page.string()?, page.string()?, page.string()?].concat());
        }
        world.split(21.min(world.map().pools[&POOL].pg_num + 1));
    }
    found.sort();
    assert_eq!(found, names);
    Ok(())
}
