//! Pools keep their redundancy, and what is created takes the place of nothing.

use crate::harness::{Cluster, SOON, soon, tools};
use std::process::Stdio;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn sizes(cluster: &Cluster, pool: &str) -> [u64; 2] {
    let shown = cluster.json(&["pool", "show", pool]);
    ["size", "min_size"].map(|key| shown[key].as_u64().unwrap())
}

#[test]
fn redundancy_drops_only_on_request() {
    let cluster = Cluster::new();
    let (ok, refused) = (|line| cluster.ok(&words(line)), |line, why| cluster.refused(&words(line), why));
    ok("up --detach --mons 1 --osd-size 1GiB");
    ok("pool create p --size 2 --pg-num 1");
    assert_eq!(sizes(&cluster, "p"), [2, 2]);
    refused("pool set p size 1", "accept that with --yes");
    refused("pool set p size 4", "only 3 of its 4 replicas, and would be degraded");
    refused("pool set p size 9 --yes", "all its I/O would wait for min_size 5");
    refused("pool set p size 3 pg_num 0", "placement groups");
    refused("pool set p size 3 quota_bytes 50", "invalid quota_bytes");
    refused("pool set p size 3 name vms", "'vms'");
    assert_eq!(sizes(&cluster, "p"), [2, 2]);

    ok("group set team --role viewer@/pools/p");
    ok("pool set p min_size 1 name q size 3");
    assert_eq!(sizes(&cluster, "q"), [3, 1]);
    assert_eq!(cluster.json(&["group", "ls"])[0]["roles"][0]["path"], "/pools/q");
    let check = |status: &serde_json::Value| status["health"]["checks"]["POOL_MIN_SIZE"].clone();
    cluster.wait_for("health names the pool", SOON, |status| check(status).to_string().contains("pool 'q'"));
    ok("pool set q size 1 --yes");
    assert_eq!(sizes(&cluster, "q"), [1, 1]);
    ok("pool set q size 3");
    assert_eq!(sizes(&cluster, "q"), [3, 2]);
    cluster.wait_for("health is content", SOON, |status| check(status).is_null());
}

#[test]
fn a_pool_of_one_replica_serves_while_it_gets_three() {
    let cluster = Cluster::new();
    let ok = |line| cluster.ok(&words(line));
    ok("up --detach --mons 1 --osd-size 1GiB");
    ok("pool create p --size 1 --pg-num 1");
    // More writes than the log keeps, so that new replicas need a backfill.
    ok("bench write p --objects 8 --object-size 4KiB --ops 6000 --keep --duration 10m");
    soon("the mgr has counted them", || {
        cluster.json(&words("pool show p"))["stats"]["objects"].as_u64() > Some(0)
    });
    ok("osd set nobackfill");
    let growing = cluster.command(&words("pool set p size 3")).stdout(Stdio::null()).spawn().unwrap();
    soon("the PG serves and waits for its backfill", || {
        let state = cluster.json(&words("pg ls --pool p"))[0]["state"].to_string();
        state.contains("active") && state.contains("backfill")
    });
    std::fs::write(cluster.path("file"), "data").unwrap();
    ok("object put p thing file");
    assert_eq!(sizes(&cluster, "p"), [3, 1]);
    ok("osd unset nobackfill");
    assert!(tools::ended(growing).status.success());
    assert_eq!(sizes(&cluster, "p"), [3, 2]);
}

#[test]
fn groups_and_backup_targets_are_not_replaced_by_namesakes() {
    let cluster = Cluster::small("1GiB");
    let (ok, refused) = (|line| cluster.ok(&words(line)), |line, why| cluster.refused(&words(line), why));
    for dir in ["one", "two"] {
        std::fs::create_dir(cluster.path(dir)).unwrap();
    }
    ok("backup target add nas --path one");
    ok("backup target add nas --path one/");
    refused("backup target add nas --path two", "there is a backup target 'nas' already");
    assert!(!ok("backup target ls").contains("/two"));
    ok("backup target add nas --path two --replace");
    assert!(ok("backup target ls").contains("/two"));

    ok("group create ops --role viewer@/pools/vms");
    refused("group create ops --role admin", "there is a group 'ops' already");
    refused("group set ops --role admin@/pools/nope", "there is no pool 'nope'");
    refused("user create anna --role admin@/nodes/nope", "there is no machine 'nope'");
    assert_eq!(cluster.json(&["group", "ls"])[0]["roles"][0]["role"], "viewer");
    ok("user create anna --role vm-operator@/vms/planned");
}
