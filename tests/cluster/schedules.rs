//! Snapshots at regular times.
//!
//! Needs: qemu-utils

use crate::harness::served::Served;
use crate::harness::tools::succeed;
use crate::harness::{Cluster, soon};
use cairn_client::{Client, ClientOptions, image};
use serde_json::Value;

/// Names of the scheduled snapshots of an image, oldest first.
fn scheduled(cluster: &Cluster, image: &str) -> Vec<String> {
    let all = cluster.json(&["image", "snap", "ls", image]);
    let names = all.as_array().unwrap().iter().map(|snap| snap["snapshot"].as_str().unwrap().to_owned());
    names.filter(|name| name.starts_with("scheduled-")).collect()
}

#[test]
fn a_disk_in_use_gets_snapshots_also_from_the_next_mgr() {
    let cluster = Cluster::up("1GiB");
    for image in ["vms/disk", "vms/gone"] {
        cluster.ok(&["image", "create", image, "--size", "16MiB"]);
    }
    cluster.refused(&["schedule", "add", "vms/none", "--every", "5s"], "there is no image 'vms/none'");
    cluster.refused(&["schedule", "add", "vms/disk", "--every", "1s"], "must be 5 s to 7 days");
    cluster.refused(&["schedule", "rm", "vms/disk"], "has no schedule");

    cluster.ok(&["schedule", "add", "vms/gone", "--every", "5s", "--keep", "1h"]);
    soon("the other disk has a snapshot", || !scheduled(&cluster, "vms/gone").is_empty());
    // As an older command does it, which tells the monitors nothing.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let conf = cairn_conf::ClientConf::load(&cluster.path(".cairn/cairn.toml")).unwrap();
    let options = ClientOptions { identity: conf.load_identity().unwrap(), monitors: conf.monitors.into() };
    let pool = async || Client::connect(&options).await.unwrap().pool("vms").await.unwrap();
    soon("the other disk is removed", || {
        cluster.ok(&["image", "snap", "rm", "--all", "vms/gone"]);
        runtime.block_on(async { image::remove(&pool().await, "gone", |_, _| {}).await.is_ok() })
    });
    drop(runtime);
    cluster.ok(&["image", "create", "vms/gone", "--size", "16MiB"]);

    let served = Served::start(&cluster, "vms/disk");
    succeed("qemu-io", &["-f", "raw", "-c", "write -P 7 0 16M", &served.uri()]);
    cluster.ok(&["image", "snap", "create", "vms/disk@mine"]);
    cluster.ok(&["schedule", "add", "vms/disk", "--every", "5s", "--keep", "6s"]);
    soon("the disk has a snapshot", || !scheduled(&cluster, "vms/disk").is_empty());
    let first = scheduled(&cluster, "vms/disk").remove(0);
    let content = cluster.run(&["image", "export", &format!("vms/disk@{first}"), "-"]).stdout;
    assert!(content == vec![7; 16 << 20]);

    let active = cluster.status().unwrap()["mgr"]["active"].as_str().unwrap().to_owned();
    cluster.ok(&["dev", "kill", &format!("mgr.{active}")]);
    // Old ones are removed one after the other.
    soon("the next mgr replaces the snapshots", || {
        let all = scheduled(&cluster, "vms/disk");
        !all.contains(&first) && (1..=3).contains(&all.len())
    });
    cluster.ok(&["image", "info", "vms/disk"]);
    cluster.ok(&["image", "snap", "protect", "vms/disk@mine"]);

    let failed = || {
        let health = cluster.status().unwrap()["health"]["checks"]["SCHEDULE_FAILED"]["summary"].clone();
        health.as_str().is_some_and(|said| said.contains("there is no image 'vms/gone'"))
    };
    soon("health names the disk that is gone", failed);
    assert!(scheduled(&cluster, "vms/gone").is_empty(), "a namesake has inherited the schedule");
    cluster.ok(&["schedule", "rm", "vms/gone"]);
    let listed = cluster.json(&["schedule", "ls"]);
    assert_eq!((listed.as_array().unwrap().len(), &listed[0]["failure"]), (1, &Value::Null), "{listed}");
}

#[test]
fn a_schedule_follows_its_pool_and_prunes_it_when_it_is_full() {
    let cluster = Cluster::up("1GiB");
    cluster.ok(&["image", "create", "vms/disk", "--size", "16MiB"]);
    let served = Served::start(&cluster, "vms/disk");
    succeed("qemu-io", &["-f", "raw", "-c", "write -P 7 0 4M", &served.uri()]);
    cluster.ok(&["schedule", "add", "vms/disk", "--every", "5s", "--keep", "1h"]);
    cluster.ok(&["pool", "set", "vms", "name", "old"]);
    cluster.ok(&["pool", "create", "vms", "--pg-num", "8"]);
    cluster.ok(&["image", "create", "vms/other", "--size", "1MiB"]);
    cluster.ok(&["image", "snap", "create", "vms/other@mine"]);
    soon("the gateway takes snapshots in the renamed pool", || scheduled(&cluster, "old/disk").len() >= 2);

    cluster.ok(&["pool", "set", "old", "quota_bytes", "1MiB"]);
    soon("snapshots fail", || !cluster.json(&["schedule", "ls"])[0]["failure"].is_null());
    cluster.ok(&["schedule", "set", "old/disk", "--every", "5s", "--keep", "1s"]);
    soon("only the newest is left", || scheduled(&cluster, "old/disk").len() == 1);
    assert!(cluster.run(&["image", "export", "vms/other@mine", "-"]).stdout == vec![0; 1 << 20]);
}
