//! Programs that were written for the crate `cairn-client` of each release, compiled with today's crate.

#[allow(deprecated)]
#[path = "../releases/8da68bb/client.rs"]
mod of_8da68bb;

#[allow(deprecated)]
#[path = "../releases/80fdb4b4/client.rs"]
mod of_80fdb4b4;

#[allow(deprecated)]
#[path = "../releases/7ccfd938/client.rs"]
mod of_7ccfd938;

use crate::harness::{Cluster, SOON};
use cairn_client::{Client, ClientOptions, FENCE_DURATION, ObjectIo};
use cairn_conf::ClientConf;
use cairn_types::{EntityAddr, SessionId};

#[tokio::test]
async fn the_program_of_8da68bb_runs() {
    let cluster = Cluster::small("256MiB");
    let conf = cluster.path(".cairn/cairn.toml");
    of_8da68bb::run(&conf, &cluster.path("")).await.unwrap();

    // That release fenced all clients at an IP address this way. Fencing nobody instead would allow two writers.
    let conf = ClientConf::load(&conf).unwrap();
    let options = ClientOptions { identity: conf.load_identity().unwrap(), monitors: conf.monitors.into() };
    let pool = Client::connect(&options).await.unwrap().pool("vms").await.unwrap();
    let whole_host = EntityAddr { socket: ([127, 0, 0, 1], 0).into(), nonce: 0 };
    #[allow(deprecated)]
    let refused = pool.blocklist(whole_host, FENCE_DURATION).await.unwrap_err();
    assert!(refused.to_string().contains("names no session"), "{refused}");
}

#[tokio::test]
async fn the_program_of_80fdb4b4_runs() {
    let cluster = Cluster::small("256MiB");
    of_80fdb4b4::run(&cluster.path(".cairn/cairn.toml"), &cluster.path("")).await.unwrap();
}

#[tokio::test]
async fn the_program_of_7ccfd938_runs() {
    let cluster = Cluster::small("256MiB");
    cluster.ok(&["pool", "create", "mirrors", "--size", "1", "--pg-num", "1"]);
    of_7ccfd938::run(&cluster.path(".cairn/cairn.toml")).await.unwrap();
}

/// A fenced client takes no further maps, so nothing may wait for one.
#[tokio::test]
async fn a_fenced_client_waits_for_no_map() {
    let cluster = Cluster::small("256MiB");
    let conf = ClientConf::load(&cluster.path(".cairn/cairn.toml")).unwrap();
    let options = ClientOptions { identity: conf.load_identity().unwrap(), monitors: conf.monitors.into() };
    let client = Client::connect(&options).await.unwrap();
    let pool = client.pool("vms").await.unwrap();
    pool.fence(SessionId(client.session()), None, FENCE_DURATION).await.unwrap();
    let why = client.rejected().await;
    cluster.ok(&["pool", "create", "later", "--size", "1", "--pg-num", "1"]);

    let map = tokio::time::timeout(SOON, client.refresh()).await.expect("it returns").unwrap();
    assert!(map.pool_by_name("later").is_some());
    assert_eq!(pool.catch_up(map.epoch).await, Err(why.clone()));
    assert_eq!(client.wait_for_map(|_| false).await, Err(why));
}
