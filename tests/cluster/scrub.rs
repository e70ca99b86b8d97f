//! Damaged disks: clients read the right data at once, and scrubs repair the copies.
//!
//! Needs: qemu-utils

use crate::harness::served::Served;
use crate::harness::tools::succeed;
use crate::harness::{Cluster, SOON, soon};
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;

const BLOCK: usize = 4096;
const BLOCKS: usize = 64 << 8; // 64 MiB

/// Content of the image. Each block differs from all others, already in its first word.
static CONTENT: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut content = Vec::with_capacity(BLOCKS * BLOCK);
    for at in (1..=BLOCKS * BLOCK).step_by(8) {
        content.extend_from_slice(&at.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
    }
    content
});

fn block(number: usize) -> &'static [u8] {
    &CONTENT[number * BLOCK..][..BLOCK]
}

fn store(cluster: &Cluster, osd: usize) -> File {
    let path = cluster.path(&format!(".cairn/osd.{osd}/store"));
    OpenOptions::new().read(true).write(true).open(path).unwrap()
}

/// Positions of the image's blocks in the store of an OSD.
fn positions(cluster: &Cluster, osd: usize) -> Vec<(usize, u64)> {
    let store = store(cluster, osd);
    let first_words = (0..BLOCKS).map(|number| (&block(number)[..8], number));
    let numbers: std::collections::HashMap<&[u8], usize> = first_words.collect();
    let (mut found, mut chunk) = (Vec::new(), vec![0; 256 * BLOCK]);
    for offset in (0..store.metadata().unwrap().len()).step_by(chunk.len()) {
        let len = store.read_at(&mut chunk, offset).unwrap();
        for (at, content) in chunk[..len].as_chunks::<BLOCK>().0.iter().enumerate() {
            // Most of the store is empty.
            if content[..8] == [0; 8] {
                continue;
            }
            if let Some(number) = numbers.get(&content[..8]).filter(|number| block(**number) == content) {
                found.push((*number, offset + (at * BLOCK) as u64));
            }
        }
    }
    found
}

/// Damages each hundredth block in the stores of all OSDs, other ones on each. Returns the number of blocks.
fn rot(cluster: &Cluster, first: usize) -> usize {
    let mut damaged = 0;
    for osd in 0..3 {
        let store = store(cluster, osd);
        for (_, offset) in positions(cluster, osd).iter().filter(|(number, _)| number % 100 == first + osd) {
            store.write_all_at(b"rotten", offset + 1_000).unwrap();
            damaged += 1;
        }
        store.sync_all().unwrap();
    }
    damaged
}

#[test]
fn three_disks_that_rot_in_different_places_serve_an_image_and_are_repaired() {
    // The blocks are found by their content. `disks::sectors` damages encrypted stores.
    let cluster = Cluster::new();
    cluster.ok(&["up", "--detach", "--osd-size", "1GiB", "--no-encryption"]);
    cluster.ok(&["image", "create", "vms/disk", "--size", "64MiB"]);
    let path = cluster.path("disk.raw");
    std::fs::write(&path, &*CONTENT).unwrap();
    let (path, mut served) = (path.to_str().unwrap(), Served::start(&cluster, "vms/disk"));
    let uri = served.uri();
    succeed("qemu-img", &["convert", "-n", "-f", "raw", "-O", "raw", path, &uri]);
    let compare = || succeed("qemu-img", &["compare", "-f", "raw", "-F", "raw", path, &uri]);
    // Until then, blocks may be in the log or in memory.
    soon("every store has all blocks in place", || {
        (0..3).all(|osd| positions(&cluster, osd).len() >= BLOCKS)
    });

    assert!(rot(&cluster, 10) >= 3 * (BLOCKS / 100));
    compare();
    // A repair moves blocks, and the status may be older than its start. A scrub waits for each PG itself.
    cluster.ok(&["osd", "scrub", "osd.0"]);
    assert_eq!(cluster.json(&["osd", "scrub", "osd.0"])["damaged"], 0);
    cluster.wait_until_clean(SOON);

    assert!(rot(&cluster, 20) >= 3 * (BLOCKS / 100));
    let found = cluster.json(&["osd", "scrub", "osd.0"]);
    assert!(found["damaged"].as_u64().unwrap() >= 3 * 16, "each copy of each object: {found}");
    let repairable = found["copies"].as_array().unwrap().iter().all(|copy| copy["osd"].is_number());
    assert!(repairable, "{found}");
    cluster.wait_until_clean(SOON);
    let found = cluster.json(&["osd", "scrub", "osd.0"]);
    assert_eq!(found["damaged"], 0, "{found}");
    compare();
    let health = cluster.status().unwrap()["health"]["checks"]["OSD_TOO_MANY_REPAIRS"].clone();
    assert_eq!(health["count"], 3, "{health}");

    assert!(served.stop().success());
    cluster.ok(&["down"]);
    for osd in 0..3 {
        cluster.ok(&["store", "fsck", "--deep", &format!(".cairn/osd.{osd}/store")]);
    }
}

#[test]
fn snapshots_still_share_their_blocks_after_all_replicas_were_repaired() {
    const SNAPSHOTS: usize = 10;
    let cluster = Cluster::new();
    cluster.ok(&["up", "--detach", "--mons", "1", "--osd-size", "256MiB", "--no-encryption"]);
    let content = &CONTENT[..1024 * BLOCK];
    std::fs::write(cluster.path("raw"), content).unwrap();
    cluster.ok(&["image", "import", "raw", "vms/disk"]);
    let mut served = Served::start(&cluster, "vms/disk");
    for snap in 0..SNAPSHOTS {
        cluster.ok(&["image", "snap", "create", &format!("vms/disk@{snap}")]);
        succeed("qemu-io", &["-f", "raw", "-c", &format!("write -P {} 0 4k", snap + 1), &served.uri()]);
    }
    assert!(served.stop().success());
    for osd in 0..3 {
        let (_, offset) =
            positions(&cluster, osd).into_iter().find(|(number, _)| *number == 300 * (osd + 1)).unwrap();
        let store = store(&cluster, osd);
        store.write_all_at(b"rotten", offset).and_then(|()| store.sync_all()).unwrap();
    }
    assert_ne!(cluster.json(&["osd", "scrub", "osd.0"])["damaged"], 0);
    cluster.wait_until_clean(SOON);
    assert_eq!(cluster.json(&["osd", "scrub", "osd.0"])["damaged"], 0);
    for snap in 0..SNAPSHOTS {
        let found = cluster.run(&["image", "export", &format!("vms/disk@{snap}"), "-"]).stdout;
        assert!(found[BLOCK..] == content[BLOCK..] && (snap == 0 || found[..BLOCK] == [snap as u8; BLOCK]));
    }
    cluster.ok(&["down"]);
    for osd in 0..3 {
        let report = cluster.json(&["store", "fsck", &format!(".cairn/osd.{osd}/store")]);
        assert!(report["used_bytes"].as_u64().unwrap() < 1124 * BLOCK as u64, "{report}");
    }
}
