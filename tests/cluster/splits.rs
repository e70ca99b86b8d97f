//! A pool with snapshots and clones gets more PGs while it is in use.

use crate::harness::load::{Blocks, Load};
use crate::harness::served::Served;
use crate::harness::{Cluster, SOON, tools};
use serde_json::Value;
use std::path::Path;
use std::process::Command;

const IMAGE_LEN: u32 = 16 << 20;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Lets a program make a cluster with an image that was overwritten after its snapshot, and a clone of that.
pub fn fill(cluster: &Cluster, program: &Path) {
    for line in [
        "up --detach --mons 1 --osds 4 --osd-size 2GiB",
        "pool rm vms --confirm vms",
        "pool create p --pg-num 32",
        "image create p/load --size 1MiB --object-size 4KiB",
        "image create p/base --size 16MiB --object-size 32KiB",
        "bench image p/base --workload write --block-size 32KiB --ops 512",
        "image export p/base first",
        "image snap create p/base@first",
        "image snap protect p/base@first",
        "image clone p/base@first p/clone",
        "bench image p/base --workload randwrite --ops 500 --force",
        "bench image p/clone --workload randwrite --ops 100 --force",
        "image export p/base base",
        "image export p/clone clone",
    ] {
        // The previous release overwrites an image without this option, and does not know it.
        let line =
            if program == crate::harness::program() { line } else { line.trim_end_matches(" --force") };
        let mut command = Command::new(program);
        command.args(words(line)).current_dir(cluster.path("")).env_remove("CAIRN_CONF");
        let output = tools::output(&mut command).unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

fn wait_for_groups(cluster: &Cluster, count: u64, state: &str) {
    cluster.wait_for(&format!("{count} PGs are {state}"), SOON, |status| {
        let states = status["pg"]["states"].as_object().unwrap().iter();
        states.filter(|(name, _)| name.contains(state)).filter_map(|(_, pgs)| pgs.as_u64()).sum::<u64>()
            == count
    });
}

fn objects(cluster: &Cluster) -> Vec<Value> {
    let mut all = cluster.json(&words("object ls p")).as_array().unwrap().clone();
    all.sort_by_key(Value::to_string);
    all
}

/// Splits the pool of [`fill`] to 256 PGs under load and kills. One OSD misses all of it.
pub fn split(cluster: &Cluster) {
    let ok = |line| cluster.ok(&words(line));
    let recovered = || cluster.of_osds("cairn_osd_recovery_bytes_total").values().sum::<f64>();
    let check_images = || {
        let export = |image| cluster.run(&["image", "export", image, "-"]).stdout;
        assert!(export("p/base@first") == std::fs::read(cluster.path("first")).unwrap());
        assert!(export("p/base") == std::fs::read(cluster.path("base")).unwrap());
        assert!(export("p/clone") == std::fs::read(cluster.path("clone")).unwrap());
    };
    ok("osd set noout");
    ok("dev kill osd.3");
    cluster.wait_for("the OSD is missed", SOON, |status| status["osd"]["up"] == 3);
    let (before, recovered_before) = (objects(cluster), recovered());
    let served = Served::start(cluster, "p/load");
    let load = Load::start(&served.socket, Blocks::zeros(256));
    load.wait_for_answers(500, SOON);

    ok("pool set p pg_num 100");
    wait_for_groups(cluster, 100, "active");
    // Only writes that were in flight are recovered.
    let copied = recovered() - recovered_before;
    println!("the split has copied {copied} bytes");
    assert!(
        copied <= f64::from(IMAGE_LEN / 16) && cluster.of_osds("cairn_osd_recovery_bytes_total").len() >= 3
    );

    ok("pool set p pg_num 256");
    for osd in ["osd.0", "osd.1"] {
        cluster.ok(&["dev", "kill", osd]);
        cluster.ok(&["dev", "start", osd]);
        load.wait_for_answers(500, SOON);
    }
    wait_for_groups(cluster, 256, "active");
    let mut ended = load.stop();
    assert!(!ended.is_cut_off);
    check_images();
    let mut after = objects(cluster);
    after.retain(|object| before.contains(object));
    assert_eq!(after, before);

    // Now the OSD that was away has to serve.
    ok("dev start osd.3");
    wait_for_groups(cluster, 256, "clean");
    ok("dev kill osd.0");
    ended.blocks.verify(&served.socket);
    check_images();
}

#[test]
fn a_pool_splits_under_load_and_kills_while_an_osd_is_down() {
    let cluster = Cluster::new();
    fill(&cluster, env!("CARGO_BIN_EXE_cairn").as_ref());
    split(&cluster);
}
