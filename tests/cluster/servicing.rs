//! What operators do with machines and disks while guests use the cluster.
//!
//! Needs: root

use crate::harness::hosts::{Host, Hosts};
use crate::harness::load::{Blocks, Load};
use crate::harness::{SOON, is_clean, soon};
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

/// Time in which a removed machine would have come back.
const A_WHILE: Duration = Duration::from_secs(5);

/// Makes a cluster with an OSD on each machine.
fn cluster(hosts: &[Host]) {
    let [first, others @ ..] = hosts else { panic!() };
    first.init();
    for host in others {
        host.join(&first.invite());
    }
    for host in hosts {
        host.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
    }
    soon("the cluster is whole", || {
        let whole = |status: &serde_json::Value| {
            is_clean(status) && status["mon"]["quorum"].as_array().unwrap().len() == hosts.len()
        };
        first.status().is_some_and(|status| whole(&status))
    });
}

#[test]
fn machines_and_disks_are_serviced_replaced_and_removed_under_load() {
    let hosts = Hosts::new(3);
    let [first, second, third] = hosts.all() else { panic!() };
    cluster(hosts.all());
    first.ok(&["image", "create", "vms/disk", "--size", "16MiB"]);
    let socket = first.path("disk.sock");
    let serve = ["nbd", "serve", "vms/disk", "--socket", socket.to_str().unwrap()];
    let mut gateway = first.command(&serve).stdout(Stdio::null()).spawn().unwrap();
    soon("the disk is served", || socket.exists());
    let load = Load::start(&socket, Blocks::zeros(4096));
    let is_safe = |host: &Host, node: &str| match host.run(&["node", "safe-to-stop", node]).status.code() {
        Some(0) => true,
        Some(3) => false,
        other => panic!("{other:?}"),
    };
    soon("any machine may be stopped", || is_safe(third, "n2"));

    // Each daemon restarts, and the load does not stop.
    let runs = || first.json(&["osd", "ls"])["osds"][1]["up_from"].clone();
    let before = runs();
    first.ok(&["node", "restart", "n2"]);
    assert_ne!(runs(), before);
    let codes = || {
        first.status().unwrap()["health"]["checks"].as_object().unwrap().keys().cloned().collect::<Vec<_>>()
    };
    assert_eq!(first.json(&["node", "maintenance", "on", "n2"])["safe"], true);
    assert!(codes().contains(&"NODE_MAINTENANCE".to_owned()));
    second.ok(&["node", "maintenance", "off", "n2"]);
    assert!(!codes().contains(&"NODE_MAINTENANCE".to_owned()));

    // A disk is replaced from another machine.
    let store = || first.json(&["osd", "ls"])["osds"][2]["uuid"].clone();
    let before = store();
    first.refused(&["osd", "replace", "2", "--size", "1GiB"], "its data has no other place");
    assert_eq!(store(), before);
    assert_eq!(first.json(&["osd", "replace", "2", "--size", "1GiB", "--allow-degraded"])["filled"], true);
    assert_ne!(store(), before);
    assert!(first.status().is_some_and(|status| is_clean(&status)));

    // A machine is gone for good.
    first.refused(&["node", "rm", "n3"], "pool 'vms' has too few machines for its copies");
    third.switch_off();
    let summary = || first.status().map(|status| status["health"]["checks"]["NODE_DOWN"]["summary"].clone());
    soon("the machine is named", || {
        let summary = summary().and_then(|summary| summary.as_str().map(str::to_owned));
        summary.is_some_and(|summary| summary.starts_with("n3 does not answer: 1 OSD, 1 monitor."))
    });
    assert!(!is_safe(first, "n2"));
    first.ok(&["node", "rm", "n3"]);
    third.switch_on();
    sleep(A_WHILE);
    let names = || {
        first
            .json(&["node", "ls"])
            .as_array()
            .unwrap()
            .iter()
            .map(|node| node["name"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(names(), ["n1", "n2"]);
    assert!(third.status().is_none());
    // With its old data it is told so. As a new machine it is welcome.
    let token = first.invite();
    third.refused(
        &["node", "join", &token, "--address", &third.address, "--dir", "DIR"],
        "If it was removed with `cairn node rm`",
    );
    third.switch_off();
    std::fs::remove_dir_all(third.path("cluster")).unwrap();
    third.join(&token);
    soon("it is back", || names() == ["n1", "n2", "n3"]);

    load.wait_for_answers(100, SOON);
    load.stop().blocks.verify(&socket);
    gateway.kill().unwrap();
    gateway.wait().unwrap();
}

#[test]
fn osds_that_share_a_disk_are_created_reported_and_replaced_together() {
    let hosts = Hosts::new(3);
    let [first, second, third] = hosts.all() else { panic!() };
    cluster(hosts.all());
    // All machines see both.
    let (old, new) = (second.attach_disk("data", 1 << 30), third.attach_disk("", 1 << 30));
    let create = |count| vec!["osd", "create", "--node", "n3", "--device", &old, "--osds-per-device", count];
    first.refused(&create("2"), "is not empty");
    first.refused(&[create("4"), vec!["--wipe"]].concat(), "too small for 4 OSDs");
    assert!(first.ok(&[create("2"), vec!["--wipe"]].concat()).contains("2 OSDs are made"));
    for count in ["2", "3"] {
        first.refused(&[create(count), vec!["--wipe"]].concat(), "is in use");
    }
    let health = || first.status().map(|status| status["health"]["checks"].to_string()).unwrap_or_default();

    first.ok(&["pool", "create", "close", "--failure-domain", "osd", "--pg-num", "4"]);
    soon("health warns", || health().contains("pool 'close' may have replicas on both osd.3 and osd.4"));
    let replace = ["osd", "replace", "3", "--with", "4", "--device", &new];
    first.refused(&replace, "pool 'close' has the failure domain osd");
    first.ok(&["pool", "rm", "close", "--confirm", "close"]);
    first.refused(&["osd", "replace", "3", "--with", "1"], "cannot share a disk");
    first.wait_for("it is clean", is_clean);

    for osd in ["osd.3", "osd.4"] {
        third.ok(&["dev", "stop", osd, "--dir", "DIR"]);
    }
    soon("health names the disk", || {
        ["is down; it shares its disk with osd.3", "cairn osd replace 3 --with 4 --device"]
            .iter()
            .all(|text| health().contains(text))
    });
    for _ in 0..2 {
        assert!(first.ok(&["osd", "replace", "3"]).contains("must stay: it still has osd.4"));
    }
    let stores = || [3, 4].map(|osd| first.json(&["osd", "ls"])["osds"][osd]["uuid"].clone());
    let [replaced, repeated] = [(); 2].map(|()| {
        assert!(first.ok(&replace).contains("osd.3, osd.4 have a new disk"));
        stores()
    });
    assert_eq!(replaced, repeated);
    assert!(first.ok(&["osd", "df", "--format", "json"]).contains(&format!("{new}p2")));
    assert!(first.ok(&["osd", "replace", "2", "--with", "3"]).contains("must stay: it still has osd.4"));
    first.refused(&replace[..5], "osd.4 still works, and its data has no other place");
    let last = first.ok(&[&replace[..5], &["--allow-degraded"]].concat());
    assert!(last.contains("The disk of osd.3, osd.4 may be taken out"));

    std::fs::write(format!("{new}p2"), "data").unwrap();
    let osds = || first.json(&["osd", "ls"])["osds"].as_array().unwrap().len();
    let before = osds();
    first.refused(
        &["osd", "create", "--node", "n3", "--device", &new, "--osds-per-device", "2"],
        "p2 is not empty",
    );
    assert_eq!(osds(), before);
}
