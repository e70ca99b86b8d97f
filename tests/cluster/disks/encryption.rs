//! Disks and machines are stolen, and keys are needed.
//!
//! Needs: root, qemu-utils

use super::adoption::{cluster, cluster_with, has, import, new_disk, reinstall};
use super::{content, words};
use crate::harness::guest::Guest;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::load::{Blocks, Load};
use crate::harness::served::Served;
use crate::harness::{Cluster, SOON, is_clean, soon, tools};
use cairn_store::keys::RecoveryKey;
use serde_json::json;
use std::path::Path;
use std::time::Duration;

const MARKER: &str = "the-secret-of-a-guest";

fn contains(disk: impl AsRef<Path>, text: &str) -> bool {
    let found = tools::run("grep", &["-qaF", text, disk.as_ref().to_str().unwrap()]);
    assert!(matches!(found.status.code(), Some(0 | 1)), "{found:?}");
    found.status.success()
}

pub(super) fn states(host: &Host) -> Vec<String> {
    let status = host.json(&["encryption", "status"]);
    status["osds"].as_array().unwrap().iter().map(|osd| osd["state"].as_str().unwrap().to_owned()).collect()
}

/// Turns protection on, and saves what that prints as the file `key` of each machine.
pub(super) fn protect(hosts: &Hosts, options: &[&str]) {
    let printed = hosts.all()[0].ok(&[&["encryption", "protect"], options].concat());
    hosts.all().iter().for_each(|host| std::fs::write(host.path("key"), &printed).unwrap());
}

fn wrong_key(host: &Host) {
    std::fs::write(host.path("wrong"), RecoveryKey::generate().text()).unwrap();
}

fn log_has(host: &Host, daemon: &str, text: &str) -> bool {
    std::fs::read_to_string(host.path(&format!("cluster/log/{daemon}.log"))).unwrap().contains(text)
}

// Needs: e2fsprogs, guests
#[test]
fn what_a_guest_writes_is_only_on_the_disk_that_is_not_encrypted() {
    let cluster = Cluster::new();
    cluster.run(&words("up --detach --mons 1 --osds 0"));
    for option in ["", "", " --no-encryption"] {
        cluster.ok(&words(&format!("osd create --size 256MiB{option}")));
    }
    cluster.ok(&words("pool create vms --pg-num 8"));
    cluster.ok(&words("image create vms/a-secret-name --size 64MiB"));
    let mut served = Served::start(&cluster, "vms/a-secret-name");
    let write =
        |size| format!("yes {MARKER} | dd of=/dev/vda {size} iflag=fullblock conv=fsync || say failed\n");
    let script =
        ["bs=1M count=8", "bs=4k count=1 seek=4000", "bs=512 count=1 seek=50001"].map(write).concat();
    let mut guest = Guest::start(&cluster, &served.uri(), &format!("{script}say written"));
    guest.says("written");
    guest.wait();
    assert!(served.stop().success());
    cluster.wait_until_clean(SOON);
    cluster.refused(&words("encryption protect"), "cairn node init");
    assert!(cluster.ok(&words("encryption status")).contains("needs a cluster of `cairn node init`"));
    cluster.refused(&words("osd replace 2"), "its data has no other place");
    cluster.ok(&["down"]);
    for text in [MARKER, "a-secret-name", "rbd_data"] {
        let found = [0, 1, 2].map(|osd| contains(cluster.path(&format!(".cairn/osd.{osd}/store")), text));
        assert_eq!(found, [false, false, true], "{text}");
    }
}

#[test]
fn any_two_machines_start_unattended_and_one_needs_the_recovery_key() {
    let hosts = Hosts::new(3);
    let (all @ [first, second, _], disks) = (hosts.all(), cluster(&hosts)) else { panic!() };
    protect(&hosts, &[]);
    assert_eq!(states(first), ["protected"; 3]);
    assert_eq!(first.json(&["encryption", "protect"])["recovery_key"], json!(null), "it is printed once");
    first.refused(&words("osd create --dir DIR --size 256MiB --no-encryption"), "must be encrypted");
    for off in 0..3 {
        all.iter().for_each(Host::switch_off);
        let [one, other] = [1, 2].map(|n| &all[(off + n) % 3]);
        [one, other].into_iter().for_each(Host::switch_on);
        soon("both serve", || one.status().is_some() && has(one, "vms/old", 48));
    }

    all.iter().for_each(Host::switch_off);
    first.switch_on();
    soon("its OSD waits", || first.path("cluster/osd.0/unlock").exists());
    let sum = || tools::succeed("cksum", &[&disks[0]]);
    let before = sum();
    first.refused(
        &words("store fsck cluster/osd.0/store"),
        "needs two of the machines n1, n2, n3, or recovery key",
    );
    first.refused(&words("store dump data"), "is encrypted and locked");
    wrong_key(first);
    for command in ["store fsck data --repair", "store info data", "encryption unlock --dir DIR"] {
        first.refused(&words(&format!("{command} --recovery-key wrong")), "wrong recovery key");
    }
    assert!(first.ok(&words("store dump data --recovery-key key")).contains("rbd_id.old"));
    first.ok(&words("store fsck data --deep --recovery-key key"));
    let typed =
        first.run(&["osd", "adopt", "--device", "data", "--recovery-key", &"0123-".repeat(11)]).stderr;
    assert!(
        String::from_utf8(typed).is_ok_and(|said| said.contains("takes a file") && !said.contains("0123"))
    );
    assert_eq!(sum(), before);
    assert_eq!(first.json(&words("encryption unlock --dir DIR --recovery-key key"))["unlocked"], json!([0]));
    soon("it has its store", || !first.path("cluster/osd.0/unlock").exists());

    // Two holders need no quorum.
    std::fs::remove_file(second.path("cluster/log/osd.1.log")).unwrap();
    first.ok(&words("dev stop mon.n1 --dir DIR"));
    second.switch_on();
    soon("its OSD starts", || {
        second.path("cluster/log/osd.1.log").exists() && log_has(second, "osd.1", "starting osd=")
    });
    first.ok(&words("dev start mon.n1 --dir DIR"));
    first.ok(&words("dev stop osd.0 --dir DIR"));
    first.ok(&words("store fsck data"));
    first.ok(&words("dev start osd.0 --dir DIR"));
    first.wait_for("both are up", |status| status["osd"]["up"] == 2);
    first.ok(&words("encryption unprotect --yes"));
    soon("those that run have followed", || states(first) == ["open", "open", "outdated"]);
}

#[test]
fn a_removed_machine_gets_no_share_and_the_others_replace_their_keys() {
    let hosts = Hosts::new(3);
    let ([first, second, third], _) = (hosts.all(), cluster(&hosts)) else { panic!() };
    protect(&hosts, &[]);
    let keys = || [first, second].map(|host| std::fs::read(host.path("cluster/ca/holder.key")).unwrap());
    let before = keys();
    third.switch_off();
    third.ok(&words("store info data"));
    first.wait_for_health("NODE_DOWN");
    first.ok(&words("node rm n3"));
    third.refused(&words("store info cluster/osd.2/store"), "was removed");
    soon("both have only new keys", || {
        keys().iter().zip(&before).all(|(new, old)| new.len() == 32 && new != old)
    });
    first.wait_for_health("only two machines hold keys");
    hosts.all().iter().for_each(Host::switch_off);
    [first, second].into_iter().for_each(Host::switch_on);
    soon("both serve", || first.status().is_some() && has(first, "vms/old", 48));

    second.ok(&words("dev stop osd.1 --dir DIR"));
    first.wait_for("it is down", |status| status["osd"]["up"] == 1);
    first.ok(&words("osd destroy 1 --yes --force"));
    second.refused(&words("store info cluster/osd.1/store"), "was destroyed");
    second.run(&words("dev start osd.1 --dir DIR"));
    soon("it does not wait for a key", || log_has(second, "osd.1", "is not this store's number any more"));
}

#[test]
fn one_machine_is_unlocked_by_hand_and_reinstalled_with_the_recovery_key() {
    let hosts = Hosts::new(1);
    let [host] = hosts.all() else { panic!() };
    let init = |more: &str| format!("node init --dir DIR --detach --address {} {more}", host.address);
    let _ = ["one", "two"].map(|name| new_disk(host, name));
    host.ok(&words(&init("--single --device one")));
    host.refused(&words("encryption protect"), "--manual-unlock");
    protect(&hosts, &["--manual-unlock"]);
    host.ok(&words("osd create --dir DIR --device two"));
    host.wait_for("both are in use", |status| is_clean(status) && status["osd"]["up"] == 2);
    import(host, "vms/old", 8);
    std::fs::rename(host.path("key"), host.path("wrong")).unwrap();
    protect(&hosts, &["--new-recovery-key"]);

    host.switch_off();
    host.switch_on();
    host.wait_for_health("2 OSDs locked");
    host.refused(&words("encryption unlock --dir DIR --recovery-key wrong"), "wrong recovery key");
    assert!(host.shell("cairn encryption unlock --dir cluster --recovery-key - <key").status.success());
    assert!(has(host, "vms/old", 8));

    reinstall(host);
    host.refused(&words(&init("--adopt one,two")), "--recovery-key");
    host.refused(&words(&init("--adopt one,two --recovery-key wrong")), "wrong recovery key");
    assert!(!host.path("cluster").exists());
    host.ok(&words(&init("--adopt one,two --recovery-key key")));
    assert!(has(host, "vms/old", 8));
    host.wait_for_health("new OSDs would not be");
    assert_eq!(states(host), ["protected"; 2]);
}

#[test]
fn old_osds_are_converted_under_load_by_a_command_that_is_killed() {
    let hosts = Hosts::new(3);
    let ([first, second, _], mut disks) = (hosts.all(), cluster_with(&hosts, &["--no-encryption"])) else {
        panic!()
    };
    std::fs::write(first.path("raw"), MARKER.repeat(1 << 18)).unwrap();
    first.ok(&words("image import raw vms/secret"));
    first.ok(&words("image create vms/busy --size 8MiB"));
    first.ok(&words("osd crush weight 1 0.0005"));
    let weight = || {
        let tree = first.json(&["osd", "tree"]);
        tree.as_array().unwrap().iter().find(|item| item["id"] == 1).unwrap()["crush_weight"].clone()
    };
    let weight_before = weight();
    protect(&hosts, &[]);
    first.wait_for_health("osd.2 is not encrypted");
    assert!(disks.iter().all(|disk| contains(disk, MARKER)));
    let served = Served::on(first, "vms/busy");
    let load = Load::paced(&served.socket, Blocks::zeros(2048), Duration::from_millis(20));

    // With a second disk, the first machine's data has another place.
    first.ok(&words("osd create --dir DIR --size 256MiB"));
    first.refused_after_steps(
        &words("encryption convert"),
        "osd.1 has no other place, so pool 'vms' would have 2 of 3",
    );
    assert_eq!(states(first), ["protected", "plain", "plain", "protected"]);

    let mut killed = first.command(&words("encryption convert --allow-degraded")).spawn().unwrap();
    soon("osd.1 is given up", || second.json(&["encryption", "status"])["converting"] == 1);
    killed.kill().and_then(|()| killed.wait()).unwrap();
    second.switch_off();
    second.switch_on();
    first.ok(&words("encryption convert --allow-degraded"));
    assert_eq!(states(first), ["protected"; 4]);
    first.wait_for_health("HEALTH_OK");

    load.stop().blocks.verify(&served.socket);
    assert!(first.run(&words("image export vms/old -")).stdout == content(48));
    assert_eq!(weight(), weight_before);
    disks.push(first.path("cluster/osd.3/store").display().to_string());
    assert!(!disks.iter().any(|disk| contains(disk, MARKER)));
}

/// Has one replica of each PG, so that no OSD can be spared. Returns the disks.
fn lose_system_disks(hosts: &Hosts, first_lost: usize) -> Vec<String> {
    let (disks, first) = (cluster(hosts), &hosts.all()[0]);
    first.ok(&words("pool create single --size 1 --pg-num 8"));
    import(first, "single/disk", 48);
    protect(hosts, &[]);
    let read = |name| std::fs::read(first.path(name)).unwrap();
    let public = RecoveryKey::find(&read("key")).unwrap().public();
    soon("the monitors' backup has the policy", || {
        read("cluster/mon.backup").windows(32).any(|part| part == public)
    });
    hosts.all().iter().for_each(Host::switch_off);
    hosts.all()[first_lost..].iter().for_each(reinstall);
    for host in &hosts.all()[1..] {
        host.refused(&words("store export-maps data maps"), "--recovery-key");
        host.ok(&words("store export-maps data maps --recovery-key key"));
        assert!(!host.run(&words("store export-maps data data --recovery-key key")).status.success());
    }
    disks
}

fn adopt_the_others(hosts: &Hosts, disks: &[String]) {
    let first = &hosts.all()[0];
    for (host, disk) in hosts.all().iter().zip(disks).skip(1) {
        host.join_with(&first.invite(), &["--adopt", disk, "--recovery-key", "key"]);
    }
    first.wait_for("all is clean", |status| is_clean(status) && status["osd"]["up"] == 3);
    assert!(has(first, "single/disk", 48) && has(first, "vms/old", 48));
}

#[test]
fn nothing_is_lost_with_two_of_three_system_disks() {
    let hosts = Hosts::new(3);
    let (disks, first) = (lose_system_disks(&hosts, 1), &hosts.all()[0]);
    first.switch_on();
    soon("its OSD waits", || first.path("cluster/osd.0/unlock").exists());
    first.ok(&words("encryption unlock --recovery-key key"));
    soon("its OSD runs", || !first.path("cluster/osd.0/unlock").exists());
    first.ok(&words("dev stop mon.n1 --dir DIR"));
    first.refused(&words("mon rebuild --yes --maps ../n2/maps"), "cairn store export-maps");
    first.refused(&words("mon rebuild --yes --maps ../n2/maps,key"), "it has no exported maps");
    first.ok(&words("mon rebuild --yes --maps ../n2/maps,../n3/maps"));
    ["n2", "n3"].into_iter().for_each(|node| _ = first.ok(&["node", "rm", node, "--keep-osds"]));
    adopt_the_others(&hosts, &disks);
    soon("all hold keys again", || {
        first.json(&["encryption", "status"])["holders"] == json!(["n1", "n2", "n3"])
            && states(first) == ["protected"; 3]
    });
}

#[test]
fn no_image_is_lost_with_all_system_disks() {
    let hosts = Hosts::new(3);
    let (disks, first) = (lose_system_disks(&hosts, 0), &hosts.all()[0]);
    let (public, between) = (&first.address, &first.cluster_address);
    let init =
        format!("node init --dir DIR --detach --address {public} --cluster-address {between} --adopt data");
    first.refused(
        &words(&format!("{init} --recovery-key key --maps ../n2/maps")),
        "osd.2 is on none of these disks",
    );
    first.ok(&words(&format!("{init} --recovery-key key --maps ../n2/maps,../n3/maps")));
    adopt_the_others(&hosts, &disks);
}
