//! Single sectors of a store rot.
//!
//! Needs: root, qemu-utils

use super::{content, words};
use crate::harness::{Cluster, SOON, soon};
use cairn_core::kit::seeds;
use cairn_store::device::sim::SplitMix64;
use cairn_store::format::superblock::Superblock;
use std::fs::File;
use std::os::unix::fs::FileExt;

fn store(cluster: &Cluster, osd: u64) -> (File, Superblock) {
    let file = File::options()
        .read(true)
        .write(true)
        .open(cluster.path(&format!(".cairn/osd.{osd}/store")))
        .unwrap();
    let mut block = [0; 4096];
    file.read_exact_at(&mut block, 0).unwrap();
    (file, Superblock::decode(&block).unwrap().unwrap())
}

/// Bypasses the page cache, which would write back old neighbours of the sector.
fn damage(cluster: &Cluster, osd: u64, offset: u64) {
    let to = format!("of={}", cluster.path(&format!(".cairn/osd.{osd}/store")).display());
    let seek = format!("seek={}", offset / 4096);
    crate::harness::tools::succeed(
        "dd",
        &["if=/dev/urandom", &to, &seek, "bs=4096", "count=1", "conv=notrunc", "oflag=direct"],
    );
}

#[test]
fn a_damaged_sector_of_any_region_is_repaired() {
    let (mut rng, cases) = (SplitMix64::new(seeds::first(1)), seeds::runs(4));
    let cluster = Cluster::new();
    cluster.ok(&words("up --detach --mons 1 --osd-size 256MiB"));
    std::fs::write(cluster.path("raw"), content(16)).unwrap();
    cluster.ok(&words("image import raw vms/disk"));
    for case in 0..cases {
        let osd = rng.below(3);
        let (name, (file, layout)) = (&format!("osd.{osd}"), store(&cluster, osd));
        let start = || {
            cluster.ok(&["dev", "start", name]);
            cluster.wait_for("all is clean", SOON, |status| {
                status["osd"]["up"] == 3 && crate::harness::is_clean(status)
            });
        };
        cluster.ok(&["image", "snap", "create", &format!("vms/disk@{case}")]);
        let (index, data) = (layout.index_offset, layout.data_offset);
        let regions =
            [0..4096, index..data, data..layout.device_bytes, index..data, layout.log_offset..index];
        let mut word = [0; 8];
        let offsets = regions[case as usize % regions.len()].clone().step_by(4096);
        let written: Vec<u64> =
            offsets.filter(|at| file.read_exact_at(&mut word, *at).is_ok() && word != [0; 8]).collect();
        let (offset, is_stopped) = (written[rng.below(written.len() as u64) as usize], case % 4 >= 2);
        println!("{name} at {offset}, stopped: {is_stopped}");
        if is_stopped {
            cluster.ok(&["dev", "stop", name]);
        }
        damage(&cluster, osd, offset);
        if is_stopped {
            start();
        }
        assert!(cluster.run(&words("image export vms/disk -")).stdout == content(16));
        cluster.ok(&["osd", "scrub", name]);
        if offset == 0 {
            soon("the repair is counted", || {
                cluster.json(&["osd", "df"])["osds"][osd as usize]["metadata_repairs"] == 1
            });
        }
        assert_eq!(cluster.json(&["osd", "scrub", name])["damaged"], 0);
        assert!(cluster.alive().iter().any(|(daemon, _)| daemon == name));
        cluster.ok(&["dev", "stop", name]);
        cluster.ok(&["store", "fsck", "--deep", &format!(".cairn/{name}/store")]);
        start();
    }
}

#[test]
fn an_osd_that_cannot_open_its_store_says_why_in_health() {
    let cluster = Cluster::new();
    cluster.ok(&words("up --detach --nodes --osd-size 256MiB"));
    cluster.ok(&words("dev stop osd.1"));
    let (_, layout) = store(&cluster, 1);
    [0, layout.index_bytes / 2].into_iter().for_each(|copy| damage(&cluster, 1, layout.index_offset + copy));
    let mut agent = cluster.command(&["node", "run"]).spawn().unwrap();
    soon("the agent runs", || cluster.pids().iter().any(|(name, _)| name == "node"));
    cluster.run(&words("dev start osd.1"));
    cluster.wait_for("the reason is known", SOON, |status| {
        status["health"]["checks"]["OSD_DOWN"].to_string().contains("the head of the index")
    });
    cluster.ok(&["down"]);
    agent.wait().unwrap();
}
