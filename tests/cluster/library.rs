//! The crate `cairn-client`, as another program uses it.

use crate::harness::{Cluster, SOON};
use cairn_client::{Client, ClientOptions, FENCE_DURATION, ObjectIo};
use cairn_conf::ClientConf;
use cairn_types::SessionId;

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
