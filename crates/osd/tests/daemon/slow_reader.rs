//! A client that requests much data and receives it slowly.

use super::support::{Cluster, test};
use super::{read, write};
use cairn_crush::placement::{object_hash, stable_mod};
use cairn_net::{Config, Delivery, Endpoint, Expect, Receive};
use cairn_types::{Epoch, ObjectId, OsdMap, PgId, SnapId, Timestamp};
use cairn_wire::op::{OpFlags, OpKind, OpReply, OpRequest, SnapContext};
use cairn_wire::{ErrorCode, Frame, Lane, LaneSet, Payload, RequestId};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

const OBJECT_LEN: usize = 4 << 20;
/// Number of reads. Together they exceed the queue of a connection (32 MiB) and its socket buffers, but not
/// what one client may request at once.
const READS: u64 = 28;

fn request(session: u64, map: &OsdMap, name: &str, tid: u64) -> OpRequest {
    let (&pool, info) = map.pools.iter().next().expect("a pool");
    let hash = object_hash("", "", name);
    let (namespace, key) = (String::new(), String::new());
    OpRequest {
        request: RequestId { client: session, incarnation: 0, tid },
        answered_below: tid,
        age_ms: 0,
        epoch: map.epoch,
        pg: PgId { pool, seed: stable_mod(hash, info.pg_num) },
        object: ObjectId { pool, hash, namespace, key, name: name.into(), snap: SnapId::HEAD },
        snaps: SnapContext::default(),
        mtime: Timestamp(1),
        flags: OpFlags::default(),
        ops: vec![OpKind::Read { offset: 0, len: OBJECT_LEN as u64 }.into()].into(),
    }
}

#[test]
fn a_slow_reader_gets_all_its_answers_and_holds_up_nobody() {
    test(async {
        let cluster = Cluster::start(1).await;
        let client = cluster.client().await;
        let pool = cluster.make_pool_of(&client, "vms", Some(1)).await;
        write(&pool, "large", Box::leak(vec![7; OBJECT_LEN].into_boxed_slice())).await;
        write(&pool, "small", b"small").await;

        let map = cluster.osd_map(&client).await;
        let osd = map.osds.values().next().and_then(|osd| osd.public).expect("the OSD is up");
        let owner = cluster.client().await;
        let session = owner.session();
        let mut config =
            Config { incarnation: session, ..Config::new(cluster.identity("client.admin"), None) };
        // An OSD that gets little CPU time is silent while it reads all this. A real client would connect again.
        config.tuning.silent_intervals_max = u32::MAX;
        let slow = Endpoint::bind(config).await.expect("an endpoint");
        let (inbox, mut answers) = mpsc::channel(1);
        let expect = Expect::Entity("osd.0".parse().expect("a name"));
        let connection = slow.connect(osd.socket, &expect, LaneSet::CLIENT, Receive::Channel(inbox)).await;
        let connection = connection.expect("a connection");
        for tid in 1..=READS {
            let frame = Frame::new(&request(session, &map, "large", tid), Payload::none()).expect("a frame");
            connection.send(Lane::Client, frame).await.expect("it is sent");
        }
        // The client receives nothing for a while. Other clients are served.
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(3) {
            assert_eq!(read(&pool, "small").await, b"small");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let mut answered = BTreeSet::new();
        while answered.len() < READS as usize {
            let frame = match answers.recv().await.expect("the endpoint is there") {
                Delivery::Frame { frame, .. } => frame,
                Delivery::Closed { reason, .. } => panic!("after {} answers: {reason}", answered.len()),
            };
            let reply: OpReply = frame.message().expect("a reply");
            assert_eq!((reply.code, frame.payload().len()), (ErrorCode::OK, OBJECT_LEN));
            assert!(reply.epoch >= Epoch(1) && answered.insert(reply.request.tid));
        }
    });
}
