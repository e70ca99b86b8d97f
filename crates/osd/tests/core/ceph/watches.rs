//! Watches, notifications and fences.

use super::client::Client;
use super::started;
use super::wire::{Notice, Op, READ, WRITE, encoded};
use crate::core::world::{SECOND, World};
use cairn_types::{BlocklistEntry, Fenced, OsdMap, SessionId, Subnet, Timestamp};
use std::net::IpAddr;

const COOKIE: u64 = 77;
const END: u64 = 0;
const BEGIN: u64 = 3;
const RECONNECT: u64 = 5;

fn watch(world: &mut World, client: &mut Client, action: u64) -> i32 {
    client.ask(world, "a", WRITE, Op::new(0x220f, &[COOKIE, 0, action], &[])).code
}

fn watchers(world: &mut World) -> Vec<u8> {
    Client::new(world, 2).ask(world, "a", READ, Op::new(0x1209, &[], &[])).data.split_off(10)
}

#[test]
fn a_watch_lasts_30_s_without_its_connection_and_a_reconnect_makes_none() {
    let (world, client) = &mut started();
    assert_eq!([RECONNECT, BEGIN].map(|action| watch(world, client, action)), [-107, 0]);
    for (away_ms, code) in [(28_000, 0), (32_000, -107)] {
        client.disconnect();
        client.run(world, away_ms);
        assert_eq!(watch(world, client, RECONNECT), code);
    }
}

#[test]
fn a_notification_gets_its_id_at_once_and_its_result_later() {
    let (world, watcher) = &mut started();
    let mut notifier = Client::new(world, 2);
    watch(world, watcher, BEGIN);
    for (reaction, code, data) in [
        ("answers", 0, encoded(|out| out.u32(1).u64(1).u64(COOKIE).string("yes").u32(0))),
        ("is silent", -110, encoded(|out| out.u32(0).u32(1).u64(1).u64(COOKIE))),
        ("leaves", 0, vec![0; 8]),
    ] {
        let notify = Op::new(0x1206, &[5], &encoded(|out| out.u32(1).u32(2).string("hi")));
        let id = u64::from_le_bytes(notifier.ask(world, "a", READ, notify).data.try_into().unwrap());
        watcher.run(world, 50);
        assert_eq!(
            watcher.notices.pop(),
            Some(Notice { event: 1, cookie: COOKIE, id, code: 0, data: "hi".into() })
        );
        let ack = Op::new(0x1207, &[], &encoded(|out| out.u64(id).u64(COOKIE).string("yes")));
        match reaction {
            "answers" => assert_eq!(watcher.ask(world, "a", READ, ack).code, 0),
            "leaves" => assert_eq!(watch(world, watcher, END), 0),
            _ => world.run(2 * SECOND),
        }
        notifier.run(world, 50);
        assert_eq!(
            notifier.notices.pop(),
            Some(Notice { event: 2, cookie: 5, id, code, data }),
            "{reaction}"
        );
    }
}

#[test]
fn an_owner_has_the_address_of_its_watch_although_osds_see_it_on_other_networks() {
    let (world, client) = &mut started();
    let lock = |method, args: Vec<u8>| Op::call("lock", method, &encoded(|out| out.u8(1).u8(1).bytes(&args)));
    watch(world, client, BEGIN);
    world.kill(world.primary(&world.object("a")).unwrap(), 4);
    let take = lock("lock", encoded(|out| out.string("l").u8(1).put(&[0; 21])));
    assert_eq!(client.ask(world, "a", WRITE, take.clone()).code, 0);
    assert_eq!(Client::new(world, 2).ask(world, "a", WRITE, take).code, -16, "this EBUSY is an answer");
    let info = client.ask(world, "a", READ, lock("get_info", encoded(|out| out.string("l")))).data;
    let address = watchers(world).split_off(27);
    assert!(info.windows(address.len()).any(|part| part == address), "{info:?} {address:?}");
    let (port, nonce) = SessionId(1).as_port_and_nonce();
    assert_eq!((&address[11..15], &address[21..23]), (&nonce.to_le_bytes()[..], &port.to_be_bytes()[..]));
}

#[test]
fn a_fence_of_the_session_the_host_or_the_network_ends_writes_and_watches() {
    const ENTRY: BlocklistEntry = BlocklistEntry { until: Timestamp(u64::MAX), addr: None };
    let fences: [fn(&mut OsdMap); 3] = [
        |map| _ = map.blocklist.insert(Fenced::Session(SessionId(1)), ENTRY),
        |map| _ = map.blocklist.insert(Fenced::Host("h1".parse().unwrap()), ENTRY),
        |map| {
            map.blocklist
                .extend((0..3).map(|osd| (Subnet::from(IpAddr::from([10, osd, 1, 1])).into(), ENTRY)))
        },
    ];
    for fence in fences {
        let (world, client) = &mut started();
        watch(world, client, BEGIN);
        world.change(fence);
        client.run(world, 200);
        assert_eq!(client.notices.pop().map(|notice| notice.event), Some(3));
        assert_eq!(client.ask(world, "a", WRITE, Op::append(b"x")).code, -108);
        assert_eq!(world.write(1, "a", 0, b"native").code.0, -108);
        assert_eq!(watchers(world), b"");
    }
}
