//! Two clusters. One of them is lost under load, and the copies in the other one take over.
//!
//! Needs: qemu-utils

use crate::harness::guest::Guest;
use crate::harness::served::Served;
use crate::harness::tools::{run, succeed};
use crate::harness::{Cluster, soon};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const EAST: &str = "east/cairn.toml";
const WEST: &str = "west/cairn.toml";
const DISK: &str = "vms/disk";

/// Writes files with their checksum, says so, and goes on writing until it is killed.
const LOAD: &str = "
/sbin/mke2fs -q -t ext4 -F /dev/vda && mount -t ext4 /dev/vda /disk || say failed
dd if=/dev/urandom of=/disk/noise bs=1M count=8 2>/dev/null
sha256sum </disk/noise >/disk/sum
sync
say written $(cat /disk/sum)
while true; do dd if=/dev/urandom of=/disk/more.$RANDOM bs=16k count=8 2>/dev/null; done
";

fn start(cluster: &Cluster, dir: &str) {
    let size = ["--mons", "1", "--osds", "1", "--osd-size", "1GiB"];
    // With one copy of everything, its health is not HEALTH_OK.
    cluster.run(&[&["up", "--detach", "--dir", dir][..], &size].concat());
}

/// Runs a command in the cluster of a configuration.
#[track_caller]
fn at(cluster: &Cluster, conf: &str, command: &str) -> Value {
    let words: Vec<&str> = command.split(' ').chain(["--conf", conf]).collect();
    cluster.json(&words)
}

/// What a schedule says about the copy of the disk.
fn copy(cluster: &Cluster, conf: &str, key: &str) -> Value {
    at(cluster, conf, "schedule ls")[0][key].clone()
}

/// Lets one cluster make copies in the other.
fn join(cluster: &Cluster, conf: &str, other: &str) {
    let string = cluster.ok(&["peer", "invite", "--pool", "vms", "--dir", other]);
    cluster.ok(&["peer", "add", other, string.trim(), "--conf", conf]);
}

fn content(cluster: &Cluster, conf: &str) -> Vec<u8> {
    cluster.run(&["image", "export", DISK, "-", "--conf", conf]).stdout
}

// Needs: e2fsprogs, guests
#[test]
fn a_copy_takes_over_when_its_cluster_is_lost_and_gives_back_what_has_changed() {
    let cluster = Cluster::new();
    std::thread::scope(|scope| {
        scope.spawn(|| start(&cluster, "east"));
        start(&cluster, "west");
    });
    join(&cluster, EAST, "west");
    cluster.refused(
        &["peer", "add", "x", "cairn-peer-1.x", "--conf", EAST],
        "not a string of `cairn peer invite`",
    );
    cluster.ok(&["image", "create", DISK, "--size", "96MiB", "--conf", EAST]);
    let to = |to| ["schedule", "add", DISK, "--every", "5s", "--keep", "1h", "--to", to, "--conf", EAST];
    cluster.refused(&to("north:vms"), "there is no cluster 'north'");
    cluster.refused(&to("west:none"), "none");

    let mut served = Served::start_as(&cluster, EAST, DISK);
    let mut guest = Guest::start(&cluster, &served.uri(), LOAD);
    cluster.ok(&to("west:vms"));
    let sum = guest.says("written");
    let written = at(&cluster, EAST, "status")["time"].as_u64().unwrap();
    soon("the copy has what was written", || copy(&cluster, EAST, "copied_ms").as_u64() > Some(written));
    cluster.refused(
        &["nbd", "serve", DISK, "--socket", "x", "--conf", WEST],
        "is a copy of vms/disk in cluster",
    );
    cluster.refused(&["image", "promote", DISK, "--conf", WEST], "may lack the last changes");

    // All of the first cluster is lost at once.
    for pid in std::fs::read_dir(cluster.path("east/run")).unwrap() {
        let pid = std::fs::read_to_string(pid.unwrap().path()).unwrap_or_default();
        if let Some(pid) = pid.trim().parse().ok().and_then(Pid::from_raw) {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
    guest.kill();
    served.kill();
    cluster.ok(&["image", "promote", "--force", DISK, "--conf", WEST]);
    // It comes back, and its disk still belongs to the lost server for half a minute.
    start(&cluster, "east");
    let file = cluster.path("file");
    let file = file.to_str().unwrap();
    cluster.ok(&["image", "export", DISK, file, "--conf", WEST]);
    // The journal is replayed, as at a start after a power cut.
    assert!(matches!(run("e2fsck", &["-p", file]).status.code(), Some(0 | 1)));
    succeed("e2fsck", &["-f", "-n", file]);
    let noise = cluster.path("noise");
    let noise = noise.to_str().unwrap();
    succeed("debugfs", &["-R", &format!("dump /noise {noise}"), file]);
    assert_eq!(succeed("sha256sum", &[noise]).split(' ').next(), sum.split(' ').next());

    // Both sides have changes of their own now.
    let mut served = Served::start_as(&cluster, WEST, DISK);
    succeed("qemu-io", &["-f", "raw", "-c", "write -P 7 90M 64k", &served.uri()]);
    assert!(served.stop().success());
    join(&cluster, WEST, "east");
    cluster
        .ok(&["schedule", "add", DISK, "--every", "5s", "--keep", "1h", "--to", "east:vms", "--conf", WEST]);
    let differ = |conf| {
        let failure = copy(&cluster, conf, "copy_failure");
        failure["why"].as_str().is_some_and(|why| why.contains("was changed in both clusters since"))
    };
    soon("both sides tell that they differ", || differ(EAST) && differ(WEST));
    // Either side may act first. Here the second one does, and the first one never sends its last state.
    let mgr = std::fs::read_to_string(cluster.path("east/run/mgr.a.pid")).unwrap();
    let mgr = Pid::from_raw(mgr.trim().parse().unwrap()).unwrap();
    kill_process(mgr, Signal::STOP).unwrap();
    let ended = cluster.ok(&["image", "demote", DISK, "--conf", EAST]);
    assert!(ended.contains("It follows vms/disk in cluster"), "{ended}");
    kill_process(mgr, Signal::CONT).unwrap();
    soon("the first cluster has the changes", || copy(&cluster, WEST, "copied_ms").is_u64());
    assert!(content(&cluster, EAST) == content(&cluster, WEST));
    let log = std::fs::read_to_string(cluster.path("west/log/mgr.a.log")).unwrap();
    let sent: Vec<&str> = log.lines().filter(|line| line.contains("changes were sent")).collect();
    assert!(matches!(sent[..], [one] if one.contains("bytes=65536")), "{sent:?}");

    // A planned change loses nothing, and needs no force.
    let ended = cluster.ok(&["image", "demote", DISK, "--conf", WEST]);
    assert!(ended.contains("`cairn image promote vms/disk` there"), "{ended}");
    cluster.ok(&["image", "promote", DISK, "--conf", EAST]);
}

#[test]
fn a_peer_gets_new_credentials_and_a_demotion_fails_without_it() {
    let cluster = Cluster::new();
    ["east", "west"].into_iter().for_each(|dir| start(&cluster, dir));
    join(&cluster, EAST, "west");
    at(&cluster, EAST, "image create vms/disk --size 1MiB");
    at(&cluster, EAST, "schedule add vms/disk --every 1h --to west:vms");
    soon("there is a copy", || copy(&cluster, EAST, "copied_ms").is_u64());
    join(&cluster, EAST, "west");
    at(&cluster, WEST, "pool create more --size 1 --pg-num 1");
    let string = cluster.ok(&["peer", "invite", "--pool", "more", "--dir", "west"]);
    cluster.refused(&["peer", "add", "west", string.trim(), "--conf", EAST], "may not use west:vms");

    // A planned failover is called off.
    at(&cluster, EAST, "image demote vms/disk");
    at(&cluster, EAST, "image promote vms/disk --force");
    cluster.refused(&["image", "promote", DISK, "--conf", WEST], "may lack the last changes");

    cluster.ok(&["down", "--dir", "west"]);
    cluster.refused(
        &["image", "demote", DISK, "--timeout", "2s", "--conf", EAST],
        "last changes have not arrived",
    );
}
