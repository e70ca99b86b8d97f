//! OSDs on block devices that udev examines, and that change their names.
//!
//! Needs: root

use crate::harness::{Cluster, SOON, soon, tools};
use std::fs::File;
use std::os::unix::fs::{FileExt, symlink};

/// A loop device.
struct Disk(String);

impl Disk {
    fn attach(cluster: &Cluster, name: &str) -> Disk {
        let file = cluster.path(name);
        File::create(&file).unwrap().set_len(1 << 30).unwrap();
        Disk(tools::succeed("losetup", &["--find", "--show", file.to_str().unwrap()]).trim().to_owned())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The kernel waits for the last user.
        let _ = std::process::Command::new("losetup").args(["--detach", &self.0]).status();
    }
}

fn wait_until_up(cluster: &Cluster, count: u64) {
    cluster.wait_for("the OSDs are up", SOON, |status| status["osd"]["up"] == count);
}

#[test]
fn an_osd_is_created_beside_udev_and_again_after_an_interruption() {
    let cluster = Cluster::small("1GiB");
    let disk = Disk::attach(&cluster, "disk");
    let udev = File::open(&disk.0).unwrap();
    udev.lock_shared().unwrap();
    let create = ["osd", "create", "--device", &disk.0];
    // The OSD cannot start without its log. With the link's former name, that is a creation killed at its last step.
    let log = cluster.path(".cairn/log/osd.1.log");
    std::fs::create_dir(&log).unwrap();
    cluster.refused(&create, "osd.1.log");
    std::fs::remove_dir(log).unwrap();
    let (link, half) = (cluster.path(".cairn/osd.1/store"), cluster.path(".cairn/osd.1/store.new"));
    std::fs::rename(&link, &half).unwrap();

    assert!(cluster.ok(&create).contains("osd.1"));
    wait_until_up(&cluster, 2);
    assert_eq!(cluster.status().unwrap()["osd"]["total"], 2);
    let tree = cluster.json(&["osd", "tree"]);
    let osd = tree.as_array().unwrap().iter().find(|node| node["id"] == 1).unwrap();
    let rotates = tools::succeed("lsblk", &["--noheadings", "--output", "ROTA", &disk.0]).trim() == "1";
    assert_eq!(osd["class"], if rotates { "hdd" } else { "ssd" });
    cluster.refused(&["store", "info", &disk.0], "is in use");

    // A store that has been in use is never taken for an incomplete one.
    cluster.ok(&["dev", "stop", "osd.1"]);
    std::fs::rename(link, half).unwrap();
    cluster.refused(&create, "store of osd.1");
}

#[test]
fn an_osd_finds_its_disk_under_another_name() {
    let cluster = Cluster::small("1GiB");
    let [replaced, own] = ["replaced", "own"].map(|name| Disk::attach(&cluster, name));
    let link = cluster.path(".cairn/osd.1/store");
    let stop = || {
        wait_until_up(&cluster, 2);
        cluster.ok(&["dev", "stop", "osd.1"]);
        wait_until_up(&cluster, 1);
        std::fs::remove_file(&link).unwrap();
    };
    cluster.ok(&["pool", "rm", "vms", "--confirm", "vms"]);
    cluster.ok(&["osd", "create", "--device", &replaced.0]);
    stop();
    cluster.ok(&["osd", "destroy", "1", "--yes"]);
    cluster.ok(&["osd", "create", "--id", "1", "--device", &own.0]);

    let mut agent = cluster.command(&["node", "run"]).spawn().unwrap();
    soon("the agent runs", || cluster.pids().iter().any(|(name, _)| name == "node"));
    for wrong in [cluster.path("gone"), replaced.0.clone().into()] {
        stop();
        symlink(wrong, &link).unwrap();
        cluster.ok(&["dev", "start", "osd.1"]);
        wait_until_up(&cluster, 2);
        assert_eq!(link.canonicalize().unwrap().to_str(), Some(own.0.as_str()));
    }
    cluster.ok(&["down"]);
    agent.wait().unwrap();
}

/// Gives a disk the superblock of md's format 0.90, which lies in its last 64 KiB.
fn make_raid_member(disk: &Disk) {
    let (at, mut words) = ((1 << 30) - (64 << 10), [0_u32; 1024]);
    words[..14].copy_from_slice(&[0xa92b_4efc, 0, 90, 0, 0, 1, 1_700_000_000, 1, at >> 10, 2, 2, 0, 0, 2]);
    let sum: u64 = words.iter().map(|word| u64::from(*word)).sum();
    words[38] = (sum as u32).wrapping_add((sum >> 32) as u32);
    let file = File::options().write(true).open(&disk.0).unwrap();
    file.write_all_at(words.map(u32::to_le_bytes).as_flattened(), at.into())
        .and_then(|()| file.sync_all())
        .unwrap();
}

#[test]
fn signatures_at_the_end_of_a_disk_are_found_and_wiped() {
    let cluster = Cluster::small("1GiB");
    let [raid, gpt] = ["raid", "gpt"].map(|name| Disk::attach(&cluster, name));
    make_raid_member(&raid);
    tools::succeed("sh", &["-c", "echo 'label: gpt' | sfdisk -q $0", &gpt.0]);
    cluster.refused(&["osd", "create", "--device", &raid.0], "linux_raid_member");
    for disk in [&raid, &gpt] {
        cluster.ok(&["osd", "create", "--device", &disk.0, "--wipe"]);
        assert_eq!(tools::succeed("wipefs", &["--force", &disk.0]), "");
    }
    wait_until_up(&cluster, 3);
    cluster.refused(&["store", "info", &raid.0], "(cairn)");
}
