//! Writes the data of `cluster.tar.gz`. `make` compiles this against 8da68bb and runs it once for each step.

mod pattern;

use bytes::Bytes;
use cairn_client::image::{self, CreateOptions, Image, LockPolicy, OpenMode};
use cairn_client::{Client, ClientOptions, ObjectIo, Pool, objects};
use cairn_conf::ClientConf;
use cairn_mon::service::Request;
use cairn_types::OsdId;
use cairn_wire::Payload;
use cairn_wire::op::{OpFlags, OpKind};
use futures_util::{StreamExt, stream};
use pattern::pattern;

async fn put(pool: &Pool, name: &str, generation: u32, len: usize) {
    objects::put(pool, name, pattern(name, generation, len).into()).await.unwrap();
}

async fn run(pool: &Pool, name: &str, op: OpKind, data: Payload) {
    pool.operate(name, vec![op.into()], data, OpFlags::default()).await.unwrap();
}

async fn open(pool: &Pool, name: &str) -> Image<Pool> {
    Image::open(pool, name, OpenMode::ReadWrite(LockPolicy::Keep)).await.unwrap()
}

fn entry(at: u32) -> (Bytes, Bytes) {
    (format!("key-{at:04}").into(), format!("value-{at}").into())
}

async fn first(disks: &Pool, things: &Pool, single: &Pool) {
    for pool in [disks, things] {
        for at in 0..8 {
            for kind in ["kept", "early", "late", "deleted-early", "deleted-late"] {
                put(pool, &format!("{kind}-{at}"), 1, 5000).await;
            }
        }
    }
    put(single, "alone", 1, 9000).await;
    put(disks, "thrice", 1, 3 * 4096).await;
    put(things, "empty", 1, 0).await;
    put(things, "large", 1, (1 << 20) + 70_001).await;
    put(things, "rbd_id.not an image", 1, 100).await;
    let far = Payload::of(9 << 20, pattern("sparse", 1, 100).into());
    run(things, "sparse", OpKind::Write { offset: 9 << 20, len: 100 }, far).await;
    run(things, "sparse", OpKind::Truncate { size: 10 << 20 }, Payload::none()).await;
    put(things, "rich", 1, 10).await;
    for op in [
        OpKind::SetXattr { name: "colour".into(), value: "green".into() },
        OpKind::OmapSetHeader { value: "header".into() },
        OpKind::OmapSet { entries: (0..750).map(entry).collect::<Vec<_>>().into() },
        OpKind::OmapSet { entries: (750..1500).map(entry).collect::<Vec<_>>().into() },
    ] {
        run(things, "rich", op, Payload::none()).await;
    }
    for (name, size, order) in
        [("system", (2 << 20) + 1000, 16), ("blank", 1 << 30, 22), ("busy", 1 << 20, 16)]
    {
        image::create(disks, name, CreateOptions { size, order }).await.unwrap();
    }
    let system = open(disks, "system").await;
    system.write(0, pattern("system", 1, 400_000).into()).await.unwrap();
    system.write(2 << 20, pattern("end", 1, 1000).into()).await.unwrap();
    let entries = vec![("metadata_owner".into(), "ada".into())].into();
    run(disks, &format!("rbd_header.{}", system.info().id), OpKind::OmapSet { entries }, Payload::none())
        .await;
    system.close().await.unwrap();
    // What an interrupted `image create` leaves.
    objects::put(disks, "rbd_id.half", Bytes::from_static(b"\x09\0\0\0100000007")).await.unwrap();
    // Data of an image that has lost its name and its header.
    put(disks, "rbd_data.2000000000.0000000000000000", 1, 10).await;
}

async fn change(pools: [&Pool; 2], when: &str) {
    for pool in pools {
        for at in 0..8 {
            put(pool, &format!("{when}-{at}"), 2, 4500).await;
            put(pool, &format!("new-{when}-{at}"), 1, 100).await;
            objects::rm(pool, &format!("deleted-{when}-{at}")).await.unwrap();
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let conf = ClientConf::load(".cairn/cairn.toml".as_ref()).unwrap();
    let options = ClientOptions { identity: conf.load_identity().unwrap(), monitors: conf.monitors.into() };
    let client = Client::connect(&options).await.unwrap();
    let (disks, things) = (client.pool("disks").await.unwrap(), client.pool("things").await.unwrap());
    match std::env::args().nth(1).unwrap().as_str() {
        "first" => {
            first(&disks, &things, &client.pool("single").await.unwrap()).await;
            // The monitors write a checkpoint every 256 changes.
            for _ in 0..260 {
                client.mon().change(Request::Session).await.unwrap();
            }
        }
        "namespace" => put(&things, "kept-0", 7, 300).await,
        "early" => {
            change([&disks, &things], "early").await;
            for at in 0..300 {
                put(&things, &format!("backlog-{at}"), 1, 20).await;
            }
        }
        // Ends as soon as osd.1 serves again, so that its recovery can be interrupted.
        "returned" => {
            while !client.refresh().await.unwrap().osds[&OsdId(1)].up {}
            let stat = async |at| _ = objects::stat(&things, &format!("kept-{at}")).await.unwrap();
            stream::iter(0..8).for_each_concurrent(8, stat).await;
        }
        "late" => {
            change([&disks, &things], "late").await;
            run(&things, "rich", OpKind::OmapRemove { keys: vec![entry(3).0].into() }, Payload::none()).await;
            let system = open(&disks, "system").await;
            system.write(5000, pattern("system", 2, 70_000).into()).await.unwrap();
            system.discard(100_000, 150_000).await.unwrap();
            system.close().await.unwrap();
        }
        // Prints the number of each block when its write is acknowledged.
        "busy" => {
            let (busy, all) = (&open(&disks, "busy").await, &Bytes::from(pattern("busy", 1, 1 << 20)));
            let write = |at: usize| async move {
                busy.write(at as u64 * 4096, all.slice(at * 4096..(at + 1) * 4096)).await.unwrap();
                println!("{at}");
            };
            stream::iter(0..256).for_each_concurrent(8, write).await;
        }
        step => panic!("unknown step {step}"),
    }
}
