//! The protection that a cluster has without any command: what a pulled disk reveals, and what still opens it.
//!
//! Needs: root, qemu-utils

use super::adoption::{cluster, has, import, new_disk, reinstall};
use super::encryption::states;
use super::words;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::{is_clean, soon};
use crate::vm_host::sh;
use serde_json::json;

/// Each store has objects with such a name.
const MARKER: &str = "rbd_data.";

fn init(host: &Host, more: &str) -> String {
    let (public, between) = (&host.address, &host.cluster_address);
    format!("node init --dir DIR --detach --address {public} --cluster-address {between} {more}")
}

/// Three machines with a disk each, and a pool with one replica, so that no disk can be spared.
fn sealed_cluster(hosts: &Hosts) -> Vec<String> {
    let (disks, first) = (cluster(hosts), &hosts.all()[0]);
    first.ok(&words("pool create single --size 1 --pg-num 8"));
    import(first, "single/disk", 16);
    soon("all keys are sealed", || states(first) == ["protected"; 3]);
    disks
}

/// Whether a store opens on a machine that has nothing of its cluster but these options.
fn opens(host: &Host, disk: &str, options: &str) -> bool {
    let said = sh(host, &format!("CAIRN_CONF=nothing cairn store dump {disk} {options} 2>&1 || true"));
    assert!(
        said.contains(MARKER) || said.contains("it needs") || said.contains("needs a system disk"),
        "{said}"
    );
    said.contains(MARKER)
}

#[test]
fn no_disk_of_two_machines_opens_by_itself_and_each_way_in_works() {
    let hosts = Hosts::new(2);
    let [first, second] = hosts.all() else { panic!() };
    let _ = ["one", "two"].map(|name| new_disk(first, name));
    std::fs::write(first.path("key"), first.ok(&words(&init(first, "--single --device one")))).unwrap();
    first.ok(&words("osd create --dir DIR --device two"));
    first.wait_for("both are in use", |status| is_clean(status) && status["osd"]["up"] == 2);
    import(first, "vms/old", 64);
    soon("one machine has its keys in the open", || states(first) == ["open"; 2]);
    assert_eq!(first.json(&words("encryption status"))["protection"], "off");

    second.join_with(&first.invite(), &["--device", &new_disk(second, "data")]);
    soon("all keys are sealed", || states(first) == ["protected"; 3]);
    assert_eq!(first.json(&words("encryption status"))["protection"], "basic");
    first.ok(&words("dev stop osd.0 --dir DIR"));
    assert!(opens(first, "one", "--recovery-key key"));
    first.ok(&words("dev start osd.0 --dir DIR"));
    first.wait_for("it is back", |status| status["osd"]["up"] == 3);
    // An upgraded cluster begins with such disks.
    first.ok(&words("encryption unprotect --yes"));
    soon("they have their keys", || states(first) == ["open"; 3]);
    std::fs::write(first.path("key"), first.ok(&words("encryption protect --basic"))).unwrap();
    soon("they are sealed again", || states(first) == ["protected"; 3]);
    second.ok(&words("osd create --dir DIR --size 256MiB"));
    soon("a file on the system disk is not protected", || states(first)[3] == "open");

    // Each machine opens its disks without the other one.
    hosts.all().iter().for_each(Host::switch_off);
    first.ok(&words("store fsck one"));
    second.ok(&words("store export-share data share"));
    sh(first, "cairn store export-share two share && cp cluster/cluster.key own.key && mv cluster gone");
    let disk = "one";
    assert!(opens(first, disk, "--recovery-key key"));
    for options in ["", "--unlock-with one", "--unlock-with two", "--unlock-with share"] {
        assert!(!opens(first, disk, options), "{options}");
    }
    for source in ["../n2/data", "../n2/share", "own.key", "../n2/cluster/cluster.key"] {
        assert!(opens(first, disk, &format!("--unlock-with {source}")), "{source}");
    }
    first.refused(&words("store dump one --unlock-with key"), "a recovery key needs --recovery-key");
}

fn adopt_the_others(hosts: &Hosts, disks: &[String]) {
    let first = &hosts.all()[0];
    for (host, disk) in hosts.all().iter().zip(disks).skip(1) {
        host.join_with(&first.invite(), &["--adopt", disk]);
    }
    first.wait_for("all is clean", |status| is_clean(status) && status["osd"]["up"] == 3);
    assert!(has(first, "single/disk", 16) && has(first, "vms/old", 48));
    soon("all keys are sealed", || states(first) == ["protected"; 3]);
    hosts.all().iter().for_each(Host::switch_off);
    hosts.all().iter().for_each(Host::switch_on);
    first.wait_for("all start by themselves", |status| is_clean(status) && status["osd"]["up"] == 3);
}

#[test]
fn one_system_disk_is_enough_without_the_recovery_key() {
    let hosts = Hosts::new(3);
    let (disks, first) = (sealed_cluster(&hosts), &hosts.all()[0]);
    hosts.all().iter().for_each(Host::switch_off);
    for host in &hosts.all()[1..] {
        reinstall(host);
        host.refused(&words("store export-maps data maps"), "--unlock-with");
        host.ok(&words("store export-maps data maps --unlock-with ../n1/cluster/cluster.key"));
    }
    std::fs::remove_file(first.path("cluster/log/osd.0.log")).unwrap();
    first.switch_on();
    soon("its OSD runs", || sh(first, "cat cluster/log/osd.0.log || true").contains("starting osd="));
    first.ok(&words("dev stop mon.n1 --dir DIR"));
    first.ok(&words("mon rebuild --yes --maps ../n2/maps,../n3/maps"));
    ["n2", "n3"].into_iter().for_each(|node| _ = first.ok(&["node", "rm", node, "--keep-osds"]));
    adopt_the_others(&hosts, &disks);
}

#[test]
fn the_data_disks_are_enough_without_the_recovery_key() {
    let hosts = Hosts::new(3);
    let (disks, [first, second, third]) = (sealed_cluster(&hosts), hosts.all()) else { panic!() };
    hosts.all().iter().for_each(Host::switch_off);
    for (host, disk) in hosts.all().iter().zip(&disks) {
        reinstall(host);
        assert!(!opens(host, disk, ""));
        host.ok(&words("store export-share data share"));
    }
    for host in [second, third] {
        host.ok(&words("store export-maps data maps --unlock-with ../n1/share"));
    }
    let init = init(first, "--adopt data --maps ../n2/maps,../n3/maps");
    first.refused(&words(&init), "--unlock-with");
    first.refused(&words(&format!("{init} --unlock-with share")), "share does not unlock it");
    first.ok(&words(&format!("{init} --unlock-with ../n3/share")));
    adopt_the_others(&hosts, &disks);
}

#[test]
fn the_disks_of_one_machine_continue_with_the_recovery_key() {
    let hosts = Hosts::new(2);
    let [first, second] = hosts.all() else { panic!() };
    new_disk(first, "data");
    std::fs::write(first.path("key"), first.ok(&words(&init(first, "--single --device data")))).unwrap();
    second.join_with(&first.invite(), &["--device", &new_disk(second, "data")]);
    first.ok(&words("pool create two --size 2 --min-size 1 --pg-num 8"));
    first.wait_for("both have all data", |status| is_clean(status) && status["osd"]["up"] == 2);
    import(first, "two/old", 8);
    soon("the keys are sealed", || states(first) == ["protected"; 2]);
    hosts.all().iter().for_each(reinstall);
    let init = init(first, "--adopt data --without 1");
    first.refused(&words(&init), "--recovery-key");
    first.ok(&words(&format!("{init} --recovery-key key")));
    soon("the image is back", || has(first, "two/old", 8));
}

#[test]
fn disks_that_leave_the_cluster_open_for_nobody() {
    let hosts = Hosts::new(4);
    let (disks, [first, second, third, fourth]) = (sealed_cluster(&hosts), hosts.all()) else { panic!() };
    let spare = [third, fourth].map(|host| new_disk(host, "spare"));
    for (host, disk) in [third, fourth].into_iter().zip(&spare) {
        host.ok(&["osd", "create", "--dir", "DIR", "--device", disk]);
    }
    first.wait_for("all is clean", |status| is_clean(status) && status["osd"]["up"] == 5);
    sh(first, "cp cluster/cluster.key former.key");
    let is_erased = |disk: &str| {
        first.refused(&["store", "info", disk, "--unlock-with", "former.key"], "its key was erased")
    };

    first.ok(&words("node rm n4"));
    is_erased(&spare[1]);
    third.ok(&words("dev stop osd.3 --dir DIR"));
    first.wait_for("it is down", |status| status["osd"]["up"] == 3);
    assert!(first.ok(&words("osd destroy 3 --yes --force")).contains("The key on its disk is erased"));
    is_erased(&spare[0]);

    // The removed machine still has the former key on its system disk.
    let keys = |host: &Host| std::fs::read(host.path("cluster/cluster.key")).unwrap();
    soon("the cluster has only a new key", || {
        let (now, left) = (keys(first), keys(fourth));
        now.len() == 32
            && keys(second) == now
            && !left.chunks(32).any(|key| key == now)
            && states(first) == ["protected"; 3]
    });
    hosts.all().iter().for_each(Host::switch_off);
    assert!(!opens(fourth, &disks[0], "--unlock-with cluster/cluster.key"));
    assert!(opens(second, &disks[0], "--unlock-with cluster/cluster.key"));
}

#[test]
fn new_backup_targets_are_encrypted_and_open_with_the_recovery_key() {
    let hosts = Hosts::new(2);
    let [first, second] = hosts.all() else { panic!() };
    new_disk(first, "data");
    std::fs::write(first.path("key"), first.ok(&words(&init(first, "--single --device data")))).unwrap();
    sh(first, "mkdir alone nas clear && cairn vm create web --disk 8MiB --memory 128MiB --no-start");
    let add = |options: &str| first.json(&words(&format!("backup target add {options}")))["key"].clone();
    assert_eq!(add("alone --path alone"), json!(null));
    second.join(&first.invite());
    std::fs::write(first.path("nas.key"), add("nas --path nas").as_str().expect("a key")).unwrap();
    sh(first, "echo Saved with other words: $(cat nas.key) >nas.txt");
    assert_eq!([add("alone"), add("clear --path clear --no-encryption")], [json!(null), json!(null)]);
    sh(first, "for target in nas clear; do cairn backup create web --target $target || exit; done");
    assert_eq!(sh(first, "grep -rl '^cairn-encrypted1' nas clear | cut -d/ -f1 | sort -u"), "nas");

    let verify = |file| format!("backup verify --path nas --key-file {file}");
    first.refused(&words("backup verify --path nas"), "are encrypted");
    ["key", "nas.key", "nas.txt"].into_iter().for_each(|file| _ = first.ok(&words(&verify(file))));
    std::fs::write(first.path("new"), first.ok(&words("encryption protect --new-recovery-key"))).unwrap();
    assert_eq!(first.json(&words("encryption status"))["holders"], json!([]), "it stays basic");
    ["key", "new"].into_iter().for_each(|file| _ = first.ok(&words(&verify(file))));
    first.ok(&words("backup create web --target nas"));
    first.ok(&words(&verify("new")));
    first.refused(&words(&verify("key")), "wrong recovery key");
    let said = sh(first, "cairn encryption protect --new-recovery-key 2>&1 >/dev/full || true");
    assert!(said.contains("was replaced, but not shown"), "{said}");
}
