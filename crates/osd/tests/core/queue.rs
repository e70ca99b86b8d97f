//! Shares of clients under overload, their load in the reports, and the causes of slow operations.

use crate::core::world::{MS, SECOND, World};
use crate::store::Write;
use bytes::Bytes;
use cairn_pg::PersistToken;
use cairn_types::{AuthEntity, AuthKey, KeyHash, OsdFlag, PgId, Rights, Timestamp};
use cairn_wire::op::{OpFlags, OpKind};
use cairn_wire::probe::SlowOp;
use cairn_wire::{Lane, Payload};
use std::collections::BTreeMap;

const MIB: usize = 1 << 20;
/// No flood has this length.
const SMALL_LEN: usize = 2048;
const GUEST: u64 = 1;

/// A client that keeps so many writes in flight.
struct Flood {
    client: u64,
    data: Bytes,
    depth: usize,
    flags: OpFlags,
    /// Whether all its objects have one primary. Each OSD has its own shares.
    has_one_primary: bool,
    open: Vec<u64>,
    done: usize,
}

impl Flood {
    fn new(client: u64, len: usize, depth: usize) -> Flood {
        Flood {
            client,
            data: vec![7; len].into(),
            depth,
            flags: OpFlags::default(),
            has_one_primary: false,
            open: Vec::new(),
            done: 0,
        }
    }

    fn step(&mut self, world: &mut World) {
        self.done += self.open.extract_if(.., |tid| world.calls[tid].answer.is_some()).count();
        while self.open.len() < self.depth {
            let name = format!("f{}.{}", self.client, world.rng.between(0, 63));
            if self.has_one_primary && world.primary(&world.object(&name)) != Some(cairn_types::OsdId(0)) {
                continue;
            }
            let write = vec![OpKind::Write { offset: 0, len: self.data.len() as u64 }];
            world.flags.insert(self.client, self.flags);
            self.open.push(world.call(self.client, &name, write, Payload::of(0, self.data.clone())));
        }
    }
}

fn run(world: &mut World, floods: &mut [Flood], us: u64) {
    for _ in 0..us / 200 {
        floods.iter_mut().for_each(|flood| flood.step(world));
        world.run(200);
    }
}

/// Disks write 200 MB/s, and take 0.3 ms for each write besides. Each OSD has served the guest.
fn started() -> World {
    let mut world = World::new(96, 3);
    (world.disk_bytes_per_ms, world.is_recorded, world.resends) = (Some(200_000), false, false);
    world.links_stall = false;
    world.start_all();
    (0..16).for_each(|n| drop(world.write(GUEST, &format!("g{n}"), 0, &[1; SMALL_LEN])));
    world
}

/// Writes once as the guest. Returns the bytes of other clients that its primary has made durable between the write's
/// arrival and its record, and the latency.
fn small_write(world: &mut World, floods: &mut [Flood], n: usize) -> (u64, u64) {
    let name = format!("g{}", n % 16);
    let primary = world.primary(&world.object(&name)).unwrap();
    let write = vec![OpKind::Write { offset: 0, len: SMALL_LEN as u64 }];
    let (tid, sent) = (world.call(GUEST, &name, write, Payload::of(0, vec![1; SMALL_LEN].into())), world.now);
    // Its way to the OSD.
    world.run(299);
    let (mut ahead, mut is_ordered) = (BTreeMap::<(PgId, PersistToken), u64>::new(), false);
    while world.calls[&tid].answer.is_none() {
        for write in &world.nodes[&primary].store.pending {
            is_ordered |= write.data_len() / SMALL_LEN as u64 == 1;
            if let Write::Group(pg, txn) = write
                && !is_ordered
                && world.acting(*pg)[0] == primary
            {
                ahead.insert((*pg, txn.token), write.data_len());
            }
        }
        run(world, floods, 200);
    }
    assert!(is_ordered);
    (ahead.values().sum(), world.now - sent)
}

#[test]
fn a_small_write_passes_a_flood_which_keeps_its_throughput() {
    for (len, depth, us) in [(MIB, 32, 2 * SECOND), (4096, 256, SECOND)] {
        let (mut alone, mut flood) = (started(), [Flood::new(2, len, depth)]);
        alone.disconnect_client(GUEST);
        run(&mut alone, &mut flood, us);
        let rate_alone = flood[0].done as f64 / us as f64;

        let (mut world, mut flood) = (started(), [Flood::new(2, len, depth)]);
        let (began, mut small) = (world.now, Vec::new());
        while world.now < began + us {
            run(&mut world, &mut flood, 20 * MS);
            small.push(small_write(&mut world, &mut flood, small.len()));
        }
        let share = flood[0].done as f64 / (world.now - began) as f64 / rate_alone;
        let most = small.iter().map(|(ahead, _)| *ahead).max().unwrap();
        let mean_us = small.iter().map(|(_, us)| us).sum::<u64>() / small.len() as u64;
        let flood_us = (depth as f64 / rate_alone) as u64;
        eprintln!(
            "{len} B at depth {depth}: at most {most} B ahead, {mean_us} µs instead of {flood_us}, share {share:.3}"
        );
        assert!(most <= 2 * MIB as u64 && share > 0.9 && mean_us < flood_us / 3);
    }
}

/// Bytes and operations that each flood has written, as the queue counts them.
fn shares(world: &mut World, floods: &mut [Flood]) -> Vec<f64> {
    run(world, floods, 200 * MS);
    floods.iter_mut().for_each(|flood| flood.done = 0);
    run(world, floods, SECOND);
    let costs = floods.iter().map(|flood| (flood.done * (flood.data.len() + (16 << 10))) as f64);
    costs.clone().map(|cost| cost / costs.clone().sum::<f64>()).collect()
}

#[test]
fn keys_get_equal_shares_whatever_their_clients_depths_and_sizes() {
    let mut world = started();
    let key = AuthKey { hash: KeyHash([2; 32]), expires: Timestamp(u64::MAX) };
    world.change(|map| {
        drop(map.auth.insert("client.c9".parse().unwrap(), AuthEntity::new(key, Rights::Operator)))
    });
    world.keys.insert(9, key.hash);
    world.run(20 * MS);
    let floods =
        &mut [Flood::new(2, 256 << 10, 96), Flood::new(3, 64 << 10, 64), Flood::new(9, 128 << 10, 64)];
    floods.iter_mut().for_each(|flood| flood.has_one_primary = true);
    let shares = shares(&mut world, floods);
    let is_near = |(share, wanted): (&f64, f64)| (share - wanted).abs() < 0.04;
    assert!(shares.iter().zip([0.25, 0.25, 0.5]).all(is_near), "{shares:?}");
}

#[test]
fn a_copy_yields_to_a_guest_but_does_not_starve() {
    let mut world = started();
    let floods = &mut [
        Flood::new(2, 64 << 10, 32),
        Flood { flags: OpFlags::BACKGROUND, ..Flood::new(3, 256 << 10, 32) },
    ];
    let share = shares(&mut world, floods)[1];
    assert!((0.02..0.25).contains(&share), "{share}");
    let (beside, copy) = (floods[1].done, &mut floods[1..]);
    shares(&mut world, copy);
    assert!(copy[0].done > 4 * beside, "{} alone, {beside} beside the guest", copy[0].done);
}

#[test]
fn a_fence_stops_the_writes_that_wait_in_the_queue() {
    let (mut world, mut flood) = (started(), [Flood::new(2, MIB, 48)]);
    run(&mut world, &mut flood, 400);
    let entry = cairn_types::BlocklistEntry { until: Timestamp(u64::MAX), addr: None };
    world.change(|map| {
        map.blocklist.insert(cairn_types::Fenced::Session(cairn_types::SessionId(2)), entry);
    });
    world.run(SECOND);
    let is_done = |tid: &&u64| world.calls[tid].answer.as_ref().unwrap().0.code == cairn_wire::ErrorCode::OK;
    assert!(flood[0].open.iter().filter(is_done).count() <= 6);
}

#[test]
fn reports_have_the_load_of_each_image_and_client() {
    let mut world = World::started(5, 3);
    for n in 0..30 {
        world.write(1 + n % 2, &format!("rbd_data.abc.{n:016x}"), 0, &[1; 1000]);
        world.read(1, &format!("rbd_data.abc.{n:016x}"));
    }
    world.write(1, "rbd_header.abc", 0, b"x");
    world.run(3 * SECOND);
    let mut sums = BTreeMap::<_, [u64; 3]>::new();
    for part in world.nodes.values().flat_map(|node| &node.reports).flat_map(|report| &report.load.parts) {
        let sum = sums
            .entry((part.image.clone().map(|(_, id)| id), part.client.as_ref().unwrap().to_string()))
            .or_default();
        *sum = [sum[0] + part.reads.bytes, sum[1] + part.writes.bytes, sum[2] + part.writes.latency.count()];
    }
    let key = |image: Option<&str>, client: &str| (image.map(str::to_owned), client.to_owned());
    let expected = [
        (key(None, "client.c1@h1"), [0, 1, 1]),
        (key(Some("abc"), "client.c1@h1"), [30_000, 15_000, 15]),
        (key(Some("abc"), "client.c2@h2"), [0, 15_000, 15]),
    ];
    assert_eq!(sums, expected.into());
}

/// The slowest operation of all OSDs, and its longest stage.
fn slowest(world: &World) -> (&'static str, SlowOp) {
    let all =
        world.nodes.values().filter_map(|node| node.osd.as_ref()).flat_map(|osd| osd.slow_ops(Timestamp(0)));
    let op = all.max_by_key(SlowOp::total_us).unwrap();
    let stages =
        [(op.queue_us, "queue"), (op.recovery_us, "recovery"), (op.disk_us, "disk"), (op.peer_us, "peer")];
    let (us, stage) = stages.into_iter().max().unwrap();
    assert!(us > op.total_us() * 3 / 4, "{op:?}");
    (stage, op)
}

#[test]
fn a_slow_operation_tells_what_it_has_waited_for() {
    let mut world = started();
    world.disk_bytes_per_ms = Some(100);
    world.write(GUEST, "g0", 0, &[1; 16_000]);
    assert_eq!(slowest(&world).0, "disk");

    let mut world = started();
    (world.slow_lane, world.lane_delay) = (Some(Lane::Client), 300 * MS);
    let tid =
        world.call(GUEST, "g0", vec![OpKind::Write { offset: 0, len: 1 }], Payload::of(0, vec![1].into()));
    world.run(590 * MS);
    assert!(matches!(slowest(&world), ("peer", SlowOp { is_pending: true, peer: Some(_), .. })));
    world.run_until(1, |world| world.calls[&tid].answer.is_some());
    assert!(matches!(slowest(&world), ("peer", SlowOp { is_pending: false, peer: Some(_), .. })));

    let mut world = started();
    run(&mut world, &mut [Flood::new(2, MIB, 48)], SECOND);
    assert_eq!(slowest(&world).0, "queue");

    let mut world = started();
    let replica = world.acting(world.pg_of(&world.object("g0")))[2];
    world.change(|map| map.flags = map.flags.with(OsdFlag::NoRecover, true));
    world.kill(replica, 4);
    assert!(world.run_until(5, |world| !world.map().is_up(replica)));
    world.resends = true;
    world.write(GUEST, "g0", 0, &[2; SMALL_LEN]);
    world.start(replica);
    world.run(5 * SECOND);
    (world.slow_lane, world.resends) = (Some(Lane::Recovery), false);
    world.write(GUEST, "g0", 0, &[3; SMALL_LEN]);
    assert_eq!(slowest(&world).0, "recovery");
}
