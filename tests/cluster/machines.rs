//! A cluster of three machines, from nothing, by the commands of the documents.
//!
//! Needs: root

use crate::harness::hosts::{Host, Hosts};
use crate::harness::{is_clean, soon};
use serde_json::{Value, json};

#[test]
fn three_machines_become_a_cluster_and_one_may_be_lost() {
    let hosts = Hosts::new(3);
    let [first, second, third] = hosts.all() else { panic!() };
    let init = ["node", "init", "--dir", "DIR", "--detach"];
    first.refused(&init, "this machine has several addresses: 10.77.0.1, 10.78.0.1");
    let addresses = ["--address", &first.address, "--cluster-address", &first.cluster_address];
    let created = first.json(&[&init[..], &addresses].concat());
    assert_eq!((&created["name"], &created["address"]), (&"n1".into(), &"10.77.0.1".into()));
    first.refused(&init, "belongs to a cluster already");

    let token = first.invite();
    second.join(&token);
    first.ok(&["node", "show", "n2"]);
    // A used join token leaves nothing behind.
    let again = ["node", "join", &token, "--address", &third.address, "--dir", "DIR"];
    third.refused(&again, "was used already");
    assert!(!third.path("cluster").exists());
    // It has no monitor yet, and so no CA key.
    third.join(&second.invite());

    // Monitors come by themselves, one after the other.
    soon("three monitors agree", || {
        third.status().is_some_and(|status| status["mon"]["quorum"].as_array().unwrap().len() == 3)
    });
    // One machine has two others create their OSDs at the same time.
    let there = |node| ["osd", "create", "--node", node, "--size", "1GiB"];
    third.refused(&there("n9"), "there is no machine n9");
    let made = std::thread::scope(|scope| {
        let both = ["n1", "n2"].map(|node| scope.spawn(move || third.json(&there(node))["osd"].as_i64()));
        both.map(|made| made.join().unwrap())
    });
    assert!([[Some(0), Some(1)], [Some(1), Some(0)]].contains(&made), "{made:?}");
    let tasks = second.json(&["task", "ls", "--node", "n2"]);
    let [task] = &tasks.as_array().unwrap()[..] else { panic!("{tasks}") };
    let command = "cairn osd create --node n2 --size 1073741824";
    let expected = json!(["done", made[1], "client.n3", command]);
    assert_eq!(json!([task["state"], task["osd"], task["asked_by"], task["command"]]), expected);
    // Every machine knows the disks of the others. One that has data is only taken when the operator says so.
    let disk = third.attach_disk("photos", 1 << 30);
    let state = |host: &Host| {
        let disks = host.json(&["node", "disks", "n3"]);
        let found = disks.as_array().unwrap().iter().find(|found| found["path"] == disk.as_str())?.clone();
        Some((found["state"].as_str()?.to_owned(), found["content"].as_str()?.to_owned()))
    };
    // A report that finds no leader is lost, and the next one comes after 10 s.
    soon("n3 has reported", || first.run(&["node", "disks", "n3"]).status.success());
    soon("the disk is reported", || state(first) == Some(("data".to_owned(), "unknown data".to_owned())));
    let on_disk = ["osd", "create", "--node", "n3", "--device", &disk];
    second.refused(&on_disk, "is not empty");
    second.ok(&[&on_disk[..], &["--wipe", "--class", "nvme"]].concat());
    let crush = second.ok(&["osd", "crush", "get"]);
    assert!(
        crush.contains("osd.2 class nvme") && !crush.contains("hdd") && !crush.contains("ssd"),
        "{crush}"
    );
    soon("it is in use", || state(first) == Some(("in use".to_owned(), "osd.2".to_owned())));
    assert_eq!(first.json(&["osd", "df"])["osds"][2]["device"], disk.as_str());
    third.ok(&["dev", "stop", "osd.2", "--dir", "DIR"]);
    second.refused(&[&on_disk[..], &["--wipe"]].concat(), "is in use: osd.2");
    third.ok(&["dev", "start", "osd.2", "--dir", "DIR"]);
    let ended = |task: &Value| task["state"].as_str().unwrap().to_owned();
    let tasks: Vec<_> = first.json(&["task", "ls"]).as_array().unwrap().iter().map(ended).collect();
    assert_eq!(tasks, ["done", "done", "failed", "done", "failed"]);
    soon("the pool is clean", || first.status().is_some_and(|status| is_clean(&status)));
    let expected = ["n1", "n2", "n3"].map(|name| json!([name, "up", 1]));
    soon("all machines are up", || {
        let nodes = second.json(&["node", "ls"]);
        let shown = |node: &Value| json!([node["name"], node["state"], node["osds_up"]]);
        nodes.as_array().unwrap().iter().map(shown).eq(expected.iter().cloned())
    });

    // The first machine is lost. The others continue, also with restarted daemons.
    std::fs::write(second.path("data"), "it").unwrap();
    second.ok(&["object", "put", "vms", "it", "data"]);
    first.switch_off();
    third.ok(&["object", "put", "vms", "other", second.path("data").to_str().unwrap()]);
    second.ok(&["dev", "kill", "mgr.n2", "--dir", "DIR"]);
    second.ok(&["dev", "start", "mgr.n2", "--dir", "DIR"]);
    assert_eq!(third.ok(&["object", "get", "vms", "it", "-"]), "it");

    // It comes back.
    first.switch_on();
    soon("all is clean again", || second.status().is_some_and(|status| is_clean(&status)));
    for host in hosts.all() {
        host.ok(&["down", "--dir", "DIR"]);
    }
}

#[test]
fn an_osd_that_was_given_up_is_created_again_in_its_directory() {
    let hosts = Hosts::new(1);
    let [host] = hosts.all() else { panic!() };
    host.init();
    host.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
    let is_up = |status: &Value| status["osd"]["up"] == 1;
    host.wait_for("it is up", is_up);
    host.ok(&["dev", "stop", "osd.0", "--dir", "DIR"]);
    host.ok(&["osd", "destroy", "0", "--yes"]);
    std::fs::remove_file(host.path("cluster/osd.0/store")).unwrap();
    host.ok(&["osd", "create", "--id", "0", "--dir", "DIR"]);
    host.wait_for("the cluster accepts its certificate", is_up);
}

#[test]
fn a_machine_alone_has_a_pool_if_it_is_asked_for() {
    let hosts = Hosts::new(1);
    let [host] = hosts.all() else { panic!() };
    let disk = host.attach_disk("", 1 << 30);
    let init = ["node", "init", "--single", "--address", &host.address, "--dir", "DIR", "--detach"];
    assert_eq!(host.run(&init).status.code(), Some(2), "there is no disk for the pool");
    let said = host.ok(&[&init[..], &["--device", &disk]].concat());
    assert!(said.contains("The pool vms keeps one copy"), "{said}");
    let status = host.wait_for("the pool is clean", is_clean);
    assert!(status["health"]["checks"]["POOL_NO_REDUNDANCY"].is_object(), "{status}");
    assert_eq!(host.json(&["pool", "show", "vms"])["size"], 1);
    host.ok(&["image", "create", "vms/disk", "--size", "8MiB"]);
}
