//! Requests that cannot be executed now, or not at all.

use super::client::Client;
use super::started;
use super::wire::{FULL_TRY, Op, READ, WRITE, encoded};
use crate::core::world::{POOL, SECOND, World};
use cairn_types::{OsdFlag, OsdId, PoolAccess, PoolId, Rights};

fn fill(world: &mut World, used_bytes: u64) {
    (0..3).for_each(|osd| world.fill(OsdId(osd), used_bytes));
}

#[test]
fn writes_wait_for_space_while_reads_and_deletions_go_on() {
    for is_flagged in [false, true] {
        let (world, client) = &mut started();
        world.write(9, "b", 0, b"x");
        fill(world, 1 << 30);
        world.change(|map| map.flags = map.flags.with(OsdFlag::Full, is_flagged));
        let writes = [b"1", b"2"].map(|data| client.call(world, "a", WRITE, vec![Op::append(data)]));
        client.run(world, 8_000);
        assert_eq!(client.ask(world, "a", READ, Op::read()).data, b"0");
        assert_eq!(client.ask(world, "b", WRITE | FULL_TRY, Op::append(b"x")).code, -28);
        assert_eq!(client.ask(world, "b", WRITE | FULL_TRY, Op::delete()).code, 0);
        assert_eq!(client.in_flight(), 2);
        fill(world, 0);
        if is_flagged {
            world.change(|map| map.flags = map.flags.with(OsdFlag::Full, false));
        }
        assert_eq!(writes.map(|tid| client.wait(world, tid).code), [0, 0]);
        assert_eq!(world.read(9, "a").1, b"012");
    }
}

#[test]
fn a_client_with_too_many_requests_is_not_read_and_its_writes_do_not_outlive_it() {
    let world = &mut World::new(1, 3);
    world.config.client_ops_max = 32;
    world.start_all();
    world.write(9, "a", 0, b"0");
    fill(world, 1 << 30);
    let mut client = Client::new(world, 1);
    for _ in 0..20 {
        client.call(world, "a", WRITE, vec![Op::append(b"x")]);
    }
    client.run(world, 1_000);
    assert_eq!(client.pauses, 1);
    drop(client);
    world.run(20 * SECOND);
    fill(world, 0);
    world.run(5 * SECOND);
    assert_eq!(world.read(9, "a").1, b"0");
}

#[test]
fn the_loss_of_a_replica_needs_no_resend() {
    let (world, client) = &mut started();
    world.kill(world.acting(world.pg_of(&world.object("a")))[2], 0);
    let reply = client.ask(world, "a", WRITE, Op::append(b"1"));
    assert_eq!((reply.code, reply.attempt, client.closes), (0, 0, 0));
    assert_eq!(world.read(9, "a").1, b"01");
}

#[test]
fn a_revoked_key_ends_the_connection_and_opens_no_pool() {
    let (world, client) = &mut started();
    assert_eq!(client.ask(world, "a", READ, Op::read()).code, 0);
    world.change(|map| map.auth.get_mut(&"client.c1".parse().unwrap()).unwrap().keys.clear());
    client.run(world, 100);
    assert_eq!((client.closes, client.ask(world, "a", READ, Op::read()).code), (1, -1));
}

#[test]
fn only_the_links_of_its_own_clones_lead_a_hypervisor_beyond_its_pools() {
    const OWN: i64 = 7;
    let (world, client) = &mut started();
    let children = |pool| Op::call("rbd", "get_children", &encoded(|out| out.i64(pool).string("p").u64(1)));
    let link = |method, pool| {
        let child = encoded(|out| out.i64(pool).string("c").string(""));
        Op::call("rbd", method, &encoded(|out| out.u64(1).u8(2).u8(1).bytes(&child)))
    };
    for reads in [false, true] {
        let pools =
            reads.then_some((POOL, PoolAccess::Read)).into_iter().chain([(PoolId(OWN), PoolAccess::Write)]);
        let rights = Rights::Hypervisor { pools: pools.collect() };
        world.change(|map| map.auth.get_mut(&"client.c1".parse().unwrap()).unwrap().rights = rights);
        world.run(SECOND);
        for (object, ops, is_allowed) in [
            ("rbd_children", vec![children(OWN)], true),
            ("rbd_children", vec![children(OWN + 1)], reads),
            ("rbd_children", vec![children(OWN), Op::read()], reads),
            ("other", vec![children(OWN)], reads),
            ("rbd_header.p", vec![link("child_attach", OWN)], reads),
            ("rbd_header.p", vec![link("child_detach", OWN)], reads),
            ("rbd_header.p", vec![link("child_detach", POOL.0)], false),
            ("rbd_header.p", vec![link("child_attach", OWN), Op::delete()], false),
        ] {
            let tid = client.call(world, object, READ, ops);
            assert_eq!(client.wait(world, tid).code, if is_allowed { -2 } else { -1 }, "request {tid}");
        }
    }
}

/// With no request to send, the model asks no monitor, like a client whose monitor is dead.
#[test]
fn an_idle_connection_tells_of_a_dead_osd_but_not_of_other_epochs() {
    let (world, client) = &mut started();
    assert_eq!(client.ask(world, "a", READ, Op::read()).code, 0);
    let (known, connected) = (client.epoch(), world.primary(&world.object("a")).unwrap());
    world.change(|map| map.flags = map.flags.with(OsdFlag::NoOut, true));
    client.run(world, 500);
    assert_eq!(client.epoch(), known, "each snapshot is an epoch, and would go from each OSD to each client");

    let dead = OsdId((connected.0 + 1) % 3);
    world.kill(dead, 4);
    world.mark_down(dead);
    let down_at = world.map().epoch;
    client.run(world, 500);
    assert!(client.epoch() >= down_at, "{:?} is before {down_at:?}", client.epoch());
}
