//! A pool with snapshots and clones is erasure-coded while it is in use, loses disks, and is unfolded again.

use crate::harness::load::{Blocks, Load};
use crate::harness::served::Served;
use crate::harness::{Cluster, SOON, soon};
use cairn_core::kit::Rng;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;

const IMAGE_LEN: u64 = 32 << 20;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn six_osds() -> Cluster {
    let (cluster, mut rng) = (Cluster::new(), Rng::new(1));
    // Half of each word is zeros.
    let data: Vec<u8> = (0..IMAGE_LEN / 8).flat_map(|_| rng.below(1 << 32).to_le_bytes()).collect();
    std::fs::write(cluster.path("first"), data).unwrap();
    for line in [
        "up --detach --mons 1 --osds 6 --osd-size 1GiB",
        "pool rm vms --confirm vms",
        "pool create p --pg-num 4",
        "pool set p autoscale off",
        "pool set p coding_eager on",
        "image import first p/base",
    ] {
        cluster.ok(&words(line));
    }
    cluster
}

fn wait_for_df(cluster: &Cluster, what: &str, test: impl Fn(u64, &Value) -> bool) {
    soon(what, || {
        let df = cluster.json(&["df"]);
        let (used, coding) = (df["used_bytes"].as_u64().unwrap(), &df["pools"][0]["coding"]);
        println!("{used} bytes used, {coding}");
        std::thread::sleep(Duration::from_secs(1));
        test(used, coding)
    });
}

fn assert_image(cluster: &Cluster, image: &str, file: &str) {
    assert!(
        cluster.run(&["image", "export", image, "-"]).stdout == std::fs::read(cluster.path(file)).unwrap(),
        "{image}"
    );
}

/// Offsets of the 4 KiB blocks in the output of `image diff`.
fn blocks_of(diff: &Value) -> BTreeSet<u64> {
    let blocks = |extent: &Value| {
        let [offset, len] = ["offset", "length"].map(|key| extent[key].as_u64().unwrap());
        (offset..offset + len).step_by(4096)
    };
    diff.as_array().unwrap().iter().flat_map(blocks).collect()
}

#[test]
fn a_pool_is_folded_rebuilt_and_unfolded_under_load() {
    let cluster = six_osds();
    let ok = |line| cluster.ok(&words(line));
    ok("image snap create p/base@first");
    ok("image snap protect p/base@first");
    ok("image clone p/base@first p/clone");
    ok("bench image p/base --workload randwrite --ops 50 --force");
    ok("image export p/base base");
    ok("image create p/load --size 1MiB");
    let difference = || cluster.json(&words("image diff p/base --from-snap first"));
    let before = difference();
    // While a shard is late, a diff has all rows that have changed in another shard. It never lacks a block.
    let check_difference = || {
        soon("the diff is as it was before folding", || {
            let now = difference();
            assert!(blocks_of(&now).is_superset(&blocks_of(&before)), "{now} lacks blocks of {before}");
            now == before
        });
    };
    let check = || {
        [("p/base", "base"), ("p/clone", "first")]
            .into_iter()
            .for_each(|(image, file)| assert_image(&cluster, image, file));
    };

    cluster.refused(&words("pool set p coding 8+2"), "it needs 10 disks");
    assert!(ok("pool set p coding auto --dry-run").contains("Code 3+2"));
    ok("pool set p coding 4+2");
    wait_for_df(&cluster, "a byte takes 1.55", |used, coding| {
        coding["coded_bytes"].as_u64() >= Some(IMAGE_LEN) && used <= IMAGE_LEN * 155 / 100
    });
    check_difference();

    // It has a shard of each PG, and replicas of some.
    assert_eq!(cluster.json(&words("osd scrub 3"))["groups"], 4);
    assert_eq!(cluster.json(&words("pg ls --osd 3")).as_array().unwrap().len(), 4);

    let served = Served::start(&cluster, "p/load");
    let load = Load::paced(&served.socket, Blocks::zeros(256), Duration::from_millis(20));
    load.wait_for_answers(300, SOON);
    ok("dev kill osd.1");
    cluster.wait_for("a shard is missed", SOON, |status| {
        status["health"]["checks"]["SHARDS_DEGRADED"].is_object()
    });
    assert!(ok("pg show 2.0").contains("osd.1 (down)"));
    check();
    ok("osd destroy 1 --yes");
    std::fs::remove_file(cluster.path(".cairn/osd.1/store")).unwrap();
    ok("osd create --id 1 --size 1GiB");
    cluster.wait_until_clean(SOON);
    check_difference();

    assert!(ok("osd out 2").contains("too few OSDs left for code 4+2"));
    ok("osd in 2");
    ok("dev kill osd.2");
    check();
    ok("dev start osd.2");
    ok("pool set p coding off");
    wait_for_df(&cluster, "the snapshot shares its blocks again", |used, coding| {
        coding.is_null() && (3 * IMAGE_LEN..IMAGE_LEN * 32 / 10).contains(&used)
    });
    check();
    assert_eq!(difference(), before);
    load.stop().blocks.verify(&served.socket);
}

#[test]
fn compressed_shards_survive_m_disks_and_one_more_is_reported() {
    let cluster = six_osds();
    let ok = |line| cluster.ok(&words(line));
    // The replicas outlast the shards.
    ok("pool set p min_size 1");
    ok("pool set p compression 0");
    ok("pool set p coding 5+1");
    wait_for_df(&cluster, "a byte takes less than one", |used, coding| {
        coding["coded_bytes"] == IMAGE_LEN && used < IMAGE_LEN
    });
    ok("dev kill osd.0");
    assert_image(&cluster, "p/base", "first");
    assert_eq!(cluster.run(&words("osd safe-to-stop 1")).status.code(), Some(3));
    ok("dev kill osd.1");
    cluster.wait_for("two are missed", SOON, |status| {
        status["health"]["checks"]["SHARDS_UNAVAILABLE"].is_object()
    });
    ok("osd destroy 0 --yes");
    cluster.refused(&words("osd destroy 1 --yes"), "with parts of p/base");
    ok("osd destroy 1 --yes --force");
    let id = cluster.json(&words("image info p/base"))["id"].as_str().unwrap().to_owned();
    cluster.wait_for("the image is named", SOON, |status| {
        status["health"].to_string().contains(&format!("image with id {id}"))
    });
    assert!(String::from_utf8_lossy(&cluster.run(&["health"]).stdout).contains("p/base: the image"));
    cluster.refused(&words("image export p/base lost"), "no disk has its");
}

#[test]
fn a_pool_folds_by_itself_when_its_disks_fill() {
    let cluster = Cluster::new();
    for line in [
        "up --detach --mons 1 --osds 3 --osd-size 128MiB",
        "pool set vms coding 2+1",
        "image create vms/disk --size 64MiB",
        "bench image vms/disk --workload write --block-size 256KiB --depth 2 --ops 256 --duration 200s",
    ] {
        cluster.ok(&words(line));
    }
    wait_for_df(&cluster, "some data is folded", |_, coding| coding["coded_bytes"].as_u64() > Some(0));
}
