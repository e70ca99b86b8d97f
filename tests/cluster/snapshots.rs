//! Snapshots and clones of disks, used with the commands and with QEMU's tools.
//!
//! Needs: qemu-utils

use crate::harness::served::Served;
use crate::harness::tools::{run, succeed};
use crate::harness::{Cluster, soon};
use serde_json::json;
use std::time::{Duration, Instant};

const MIB: usize = 1 << 20;

fn noise(len: usize, seed: u64) -> Vec<u8> {
    let word = |n: u64| (n + seed).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes();
    (1..=len as u64 / 8).flat_map(word).collect()
}

/// The content of an image or a snapshot.
#[track_caller]
fn content(cluster: &Cluster, name: &str) -> Vec<u8> {
    let output = cluster.run(&["image", "export", name, "-"]);
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

#[track_caller]
fn qemu_io(uri: &str, command: &str) {
    let said = succeed("qemu-io", &["-f", "raw", "-c", command, uri]);
    assert!(!said.contains("failed") && !said.contains("error"), "{command}: {said}");
}

#[test]
fn a_disk_goes_back_to_a_snapshot_and_its_clones_stay() {
    let cluster = Cluster::up("2GiB");
    let old = noise(24 * MIB, 1);
    std::fs::write(cluster.path("old"), &old).unwrap();
    cluster.ok(&["image", "import", "old", "vms/disk"]);
    let mut served = Served::start(&cluster, "vms/disk");
    // The server has the lock, so it makes the snapshot.
    cluster.ok(&["image", "snap", "create", "vms/disk@monday"]);
    qemu_io(&served.uri(), "write -P 9 1M 6M");
    qemu_io(&served.uri(), "discard 12M 8M");
    cluster.ok(&["image", "snap", "create", "vms/disk@tuesday"]);
    qemu_io(&served.uri(), "write -P 8 0 24M");
    let mut tuesday = old.clone();
    tuesday[MIB..7 * MIB].fill(9);
    tuesday[12 * MIB..20 * MIB].fill(0);
    assert!(content(&cluster, "vms/disk@monday") == old);
    assert!(content(&cluster, "vms/disk@tuesday") == tuesday);
    assert!(content(&cluster, "vms/disk") == vec![8; 24 * MIB]);

    // A snapshot is served, too, and nobody can write to it.
    let snap = Served::start(&cluster, "vms/disk@monday");
    let compared = ["compare", "-f", "raw", "-F", "raw"];
    let file = cluster.path("old");
    succeed("qemu-img", &[&compared[..], &[&snap.uri(), file.to_str().unwrap()]].concat());
    assert!(!run("qemu-io", &["-f", "raw", "-c", "write 0 4k", &snap.uri()]).status.success());

    cluster.refused(&["image", "snap", "rollback", "vms/disk@monday"], "is in use");
    assert!(served.stop().success());
    cluster.ok(&["image", "snap", "rollback", "vms/disk@monday"]);
    assert!(content(&cluster, "vms/disk") == old);
    assert!(content(&cluster, "vms/disk@tuesday") == tuesday);

    // Whoever still reads a removed snapshot gets the right data or an error, never zeros.
    cluster.ok(&["image", "snap", "rm", "vms/disk@monday"]);
    soon("the snapshot cannot be read", || {
        let compared = run("qemu-img", &[&compared[..], &[&snap.uri(), file.to_str().unwrap()]].concat());
        assert_ne!(compared.status.code(), Some(1), "it has other data");
        !compared.status.success()
    });
    drop(snap);

    cluster.ok(&["image", "clone", "vms/disk@tuesday", "vms/clone"]);
    let clone = Served::start(&cluster, "vms/clone");
    qemu_io(&clone.uri(), "write -P 5 2M 64k");
    tuesday[2 * MIB..2 * MIB + 65536].fill(5);
    assert!(content(&cluster, "vms/clone") == tuesday);
    let children = cluster.json(&["image", "children", "vms/disk"]);
    assert_eq!(children, json!([{"snapshot": "tuesday", "pool": "vms", "name": "clone"}]));
    cluster.refused(&["image", "snap", "rm", "vms/disk@tuesday"], "`cairn image flatten vms/clone`");
    cluster.refused(&["image", "rm", "vms/disk"], "`cairn image snap rm --all vms/disk`");
    // The clone is in use meanwhile.
    cluster.ok(&["image", "flatten", "vms/clone"]);
    drop(clone);
    cluster.ok(&["image", "snap", "rm", "--all", "vms/disk"]);
    cluster.ok(&["image", "rm", "vms/disk"]);
    assert!(content(&cluster, "vms/clone") == tuesday);
    soon("the server is known to be dead", || cluster.run(&["image", "rm", "vms/clone"]).status.success());
    let objects = cluster.ok(&["object", "ls", "vms"]);
    assert!(!objects.contains("rbd_data") && !objects.contains("rbd_header"), "{objects}");
}

#[test]
fn a_copy_follows_a_disk_by_what_has_changed() {
    let cluster = Cluster::up("2GiB");
    let mut disk = noise(24 * MIB, 1);
    std::fs::write(cluster.path("old"), &disk).unwrap();
    cluster.ok(&["image", "import", "old", "vms/disk"]);
    cluster.ok(&["image", "snap", "create", "vms/disk@monday"]);
    cluster.ok(&["image", "export-diff", "vms/disk@monday", "monday.diff"]);
    cluster.ok(&["image", "create", "vms/copy", "--size", "1MiB"]);
    cluster.ok(&["image", "import-diff", "monday.diff", "vms/copy"]);
    assert!(content(&cluster, "vms/copy") == disk);

    let served = Served::start(&cluster, "vms/disk");
    qemu_io(&served.uri(), "write -P 9 1M 64k");
    qemu_io(&served.uri(), "discard 12M 8M");
    cluster.ok(&["image", "snap", "create", "vms/disk@tuesday"]);
    disk[MIB..MIB + 65_536].fill(9);
    disk[12 * MIB..20 * MIB].fill(0);
    let range = |offset: usize, len: usize, kind| json!({"offset": offset, "length": len, "type": kind});
    let changes =
        [range(MIB, 65_536, "data"), range(12 * MIB, 4 * MIB, "zero"), range(16 * MIB, 4 * MIB, "zero")];
    assert_eq!(cluster.json(&["image", "diff", "vms/disk", "--from-snap", "monday"]), json!(changes));
    let used = cluster.json(&["image", "du", "vms/disk"]);
    let used: Vec<_> = [0, 1, 2].iter().map(|n| used[n]["used"].as_u64().unwrap()).collect();
    assert_eq!(used, [24 * MIB as u64, 65_536, 0]);

    cluster.ok(&["image", "export-diff", "vms/disk@tuesday", "tuesday.diff", "--from-snap", "monday"]);
    let diff = std::fs::read(cluster.path("tuesday.diff")).unwrap();
    assert!(diff.len() < 65_536 + 200, "{} bytes", diff.len());
    std::fs::write(cluster.path("cut.diff"), &diff[..60_000]).unwrap();
    cluster.refused(&["image", "import-diff", "cut.diff", "vms/copy"], "is incomplete");
    cluster.refused(&["image", "import-diff", "tuesday.diff", "vms/disk"], "is in use");
    cluster.refused(
        &["image", "import", "tuesday.diff", "vms/new"],
        "`cairn image import-diff tuesday.diff vms/new`",
    );
    assert!(content(&cluster, "vms/copy") != disk);
    cluster.ok(&["image", "import-diff", "tuesday.diff", "vms/copy"]);
    assert!(content(&cluster, "vms/copy@tuesday") == disk);
    cluster.refused(&["image", "import-diff", "tuesday.diff", "vms/copy"], "already has snapshot 'tuesday'");

    // An image with its snapshots in one file.
    cluster.ok(&["image", "export", "--export-format", "2", "vms/copy", "copy.image"]);
    cluster.ok(&["image", "import", "copy.image", "vms/whole"]);
    assert!(content(&cluster, "vms/whole@monday") == std::fs::read(cluster.path("old")).unwrap());
    assert!(content(&cluster, "vms/whole") == disk);
}

/// fio checks each block that it reads. Its writes go on while snapshots come and go.
// Needs: fio
#[test]
fn a_busy_disk_gets_and_loses_snapshots() {
    let cluster = Cluster::up("2GiB");
    cluster.ok(&["image", "create", "vms/fio", "--size", "64MiB"]);
    let served = Served::start(&cluster, "vms/fio");
    let uri = format!("--uri={}", served.uri());
    let fio = std::thread::spawn(move || {
        succeed(
            "fio",
            &[
                "--name=busy",
                "--ioengine=nbd",
                &uri,
                "--rw=randwrite",
                "--bs=4k",
                "--iodepth=8",
                "--size=32m",
                "--loops=3",
                "--verify=crc32c",
                "--verify_state_save=0",
                "--verify_fatal=1",
                "--output-format=json",
            ],
        )
    });
    let mut made = 0;
    let begun = Instant::now();
    while !fio.is_finished() {
        cluster.ok(&["image", "snap", "create", &format!("vms/fio@s{made}")]);
        if made > 2 {
            cluster.ok(&["image", "snap", "rm", &format!("vms/fio@s{}", made - 3)]);
        }
        made += 1;
        std::thread::sleep(Duration::from_millis(200));
    }
    fio.join().unwrap();
    println!("{made} snapshots in {:?}", begun.elapsed());
    let last = format!("vms/fio@s{}", made - 1);
    let then = content(&cluster, &last);
    qemu_io(&served.uri(), "write -P 1 0 64M");
    assert!(content(&cluster, &last) == then, "a snapshot does not change");
}
