//! Erasure coding on unequal and full disks, and the figures of space.

use crate::harness::{Cluster, SOON, soon};
use cairn_core::kit::Rng;
use serde_json::Value;
use std::time::Duration;

const MIB: u64 = 1 << 20;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// One OSD for each machine, and a pool `p` that folds as soon as it has a code.
fn cluster(osds: u32, size: &str) -> Cluster {
    cluster_of(osds, size, 32)
}

fn cluster_of(osds: u32, size: &str, pgs: u32) -> Cluster {
    let cluster = Cluster::new();
    for line in [
        &format!("up --detach --mons 1 --osds {osds} --osd-size {size}"),
        "pool rm vms --confirm vms",
        &format!("pool create p --pg-num {pgs} --application rbd"),
        "pool set p autoscale off",
        "pool set p coding_eager on",
    ] {
        cluster.ok(&words(line));
    }
    cluster
}

/// Imports an image in which each 16 KiB begin with some random bytes.
fn import(cluster: &Cluster, image: &str, mib: u64, random_bytes: usize) {
    let mut rng = Rng::new(mib);
    let mut data: Vec<u8> = (0..mib * MIB / 8).flat_map(|_| rng.below(u64::MAX).to_le_bytes()).collect();
    data.chunks_mut(16 << 10).for_each(|chunk| chunk[random_bytes..].fill(b'x'));
    // Only a diff goes into an image with small objects, which spread evenly over small disks.
    let len = (mib * MIB).to_le_bytes();
    let diff = [&b"rbd diff v1\ns"[..], &len, b"w", &[0; 8], &len, &data, b"e"].concat();
    std::fs::write(cluster.path("data"), data).unwrap();
    std::fs::write(cluster.path("diff"), diff).unwrap();
    cluster.ok(&["image", "create", image, "--size", &format!("{mib}MiB"), "--object-size", "256KiB"]);
    cluster.ok(&["image", "import-diff", "diff", image]);
}

fn assert_image(cluster: &Cluster, image: &str) {
    let exported = cluster.run(&["image", "export", image, "-"]).stdout;
    assert!(exported == std::fs::read(cluster.path("data")).unwrap());
}

/// Returns the pool's part of `df` once it passes a test.
fn wait_for_pool(cluster: &Cluster, what: &str, test: impl Fn(&Value) -> bool) -> Value {
    let mut pool = Value::Null;
    soon(what, || {
        std::thread::sleep(Duration::from_secs(1));
        pool = cluster.json(&["df"])["pools"][0].take();
        println!("{pool}");
        test(&pool)
    });
    pool
}

fn wait_until_folded(cluster: &Cluster, code: &str, mib: u64) -> Value {
    wait_for_pool(cluster, "all is folded", |pool| {
        let summary = pool["coding"]["summary"].as_str().unwrap_or_default();
        pool["coding"]["coded_bytes"] == mib * MIB
            && summary.ends_with(&format!("folding with code {code} is done"))
    })
}

fn fullest_percent(cluster: &Cluster) -> u64 {
    let percent = |osd: &Value| Some(100 * osd["used_bytes"].as_u64()? / osd["total_bytes"].as_u64()?.max(1));
    cluster.json(&words("osd df"))["osds"].as_array().unwrap().iter().filter_map(percent).max().unwrap()
}

fn wait_for_check(cluster: &Cluster, code: &str) {
    cluster.wait_for(code, SOON, |status| status["health"]["checks"][code].is_object());
}

#[test]
fn a_code_that_small_disks_cannot_carry_is_refused() {
    let cluster = cluster_of(3, "256MiB", 128);
    // A forecast leaves out its moves, which begin after a minute.
    cluster.ok(&words("balancer off"));
    for host in ["n1", "n2", "n3"] {
        cluster.ok(&["osd", "create", "--size", "64MiB", "--host", host]);
    }
    cluster.wait_until_clean(SOON);
    import(&cluster, "p/disk", 160, 16 << 10);
    wait_for_pool(&cluster, "it is counted", |pool| pool["stored_bytes"].as_u64() >= Some(160 * MIB));
    cluster.refused(&words("pool set p coding auto"), "3+3 would give about 42 % less space");
    cluster.refused(&words("pool set p coding 3+3"), "does not fit in code 3+3");
    // The loss of a large disk would leave its machine with a fifth of its space.
    wait_for_check(&cluster, "POOL_CANNOT_HEAL");

    let forecast =
        cluster.json(&words("pool set p coding 2+1"))["forecast"]["fullest_ratio"].as_f64().unwrap();
    wait_until_folded(&cluster, "2+1", 160);
    soon("the forecast has come true", || fullest_percent(&cluster).abs_diff((100.0 * forecast) as u64) <= 5);
    assert_image(&cluster, "p/disk");
}

#[test]
fn a_rebuild_leaves_the_clients_their_room() {
    let cluster = cluster(5, "96MiB");
    assert!(cluster.ok(&words("pool set p coding auto")).contains("Code 2+2"));
    let mib = cluster.wait_until_clean(SOON)["usage"]["total_bytes"].as_u64().unwrap() * 39 / 100 / MIB;
    import(&cluster, "p/disk", mib, 16 << 10);
    wait_until_folded(&cluster, "2+2", mib);
    wait_for_check(&cluster, "POOL_CANNOT_HEAL");
    cluster.ok(&words("dev kill osd.4"));
    assert!(cluster.ok(&words("osd out 4")).contains("so some data cannot move"));
    soon("the rebuild has begun", || fullest_percent(&cluster) >= 85);
    for _ in 0..15 {
        std::thread::sleep(Duration::from_secs(1));
        assert!(fullest_percent(&cluster) <= 91);
    }
    assert_image(&cluster, "p/disk");
    cluster.ok(&words("bench image p/disk --workload randwrite --ops 20 --force"));
    wait_for_check(&cluster, "SHARDS_DEGRADED");
}

#[test]
fn compressed_data_stays_so_in_another_code_and_all_figures_agree() {
    let cluster = cluster(4, "128MiB");
    for line in ["pool set p coding 3+1", "pool set p compression 0", "image create p/thin --size 1TiB"] {
        cluster.ok(&words(line));
    }
    import(&cluster, "p/disk", 48, 3_000);
    wait_for_pool(&cluster, "it is compressed", |pool| pool["coding"]["compressed_bytes"] == 12 * MIB);
    cluster.ok(&words("pool set p compression on"));
    cluster.ok(&words("pool set p coding 2+1"));
    let pool = wait_until_folded(&cluster, "2+1", 48);
    let bytes = |name: &str| pool[name].as_u64().unwrap();
    assert_eq!(pool["coding"]["compressed_bytes"], 12 * MIB);
    assert_eq!(bytes("saved_bytes"), (3 * 48 - 18) * MIB);
    assert_eq!(bytes("provisioned_bytes"), (1 << 40) + 48 * MIB);
    assert_eq!((bytes("stored_bytes") / MIB, bytes("used_bytes") / MIB), (48, 18));
    let listed = cluster.json(&words("pool ls"))[0]["stats"].take();
    assert_eq!(
        (&listed["stored_bytes"], &listed["used_bytes"]),
        (&pool["stored_bytes"], &pool["used_bytes"])
    );
    soon("the OSDs agree", || cluster.json(&["df"])["used_bytes"].as_u64().unwrap() / MIB <= 19);

    // Each of these makes an object, of 2 MiB on average.
    cluster.ok(&words("bench image p/thin --workload randwrite --ops 256 --force"));
    wait_for_pool(&cluster, "holes do not count", |now| {
        (now["stored_bytes"].as_u64().unwrap() - bytes("stored_bytes")).abs_diff(MIB) < MIB / 4
            && now["coding"]["busy_pgs"] == 0
    });
    assert_image(&cluster, "p/disk");
}

#[test]
fn a_code_that_cannot_fold_with_a_machine_off_says_what_can_be_overwritten() {
    let cluster = cluster(3, "96MiB");
    cluster.ok(&words("pool set p coding 2+1"));
    let mib = cluster.wait_until_clean(SOON)["usage"]["total_bytes"].as_u64().unwrap() * 4 / 10 / MIB;
    import(&cluster, "p/disk", mib, 16 << 10);
    let pool = wait_until_folded(&cluster, "2+1", mib);
    // The disks are 60 % full, and each has a replica of every write.
    let (limit, expected) = (pool["coding"]["overwritable_bytes"].as_u64().unwrap() / MIB, mib * 35 / 120);
    assert!(limit.abs_diff(expected) <= 3, "{limit} MiB, and not {expected}");
    for line in ["osd safe-to-stop 2", "pool set p coding 2+1 --dry-run", "df"] {
        assert!(cluster.ok(&words(line)).contains("writes fail once about"), "{line}");
    }
}

#[test]
fn a_change_of_the_code_goes_back_and_on_while_osds_are_down() {
    let cluster = cluster(6, "128MiB");
    cluster.ok(&words("pool set p coding 2+2"));
    import(&cluster, "p/disk", 16, 16 << 10);
    wait_until_folded(&cluster, "2+2", 16);
    cluster.ok(&words("dev kill osd.1"));
    wait_for_check(&cluster, "SHARDS_DEGRADED");
    assert!(cluster.ok(&words("pool set p coding 3+1")).contains("osd.1 is down"));
    wait_for_pool(&cluster, "it has begun", |pool| pool["coding"]["progress"].as_f64() > Some(0.0));
    cluster.ok(&words("pool set p coding 2+2"));
    cluster.ok(&words("pool set p coding 3+1"));
    cluster.ok(&words("osd out 1"));
    wait_until_folded(&cluster, "3+1", 16);
    assert!(cluster.status().unwrap()["health"]["checks"]["SHARDS_UNAVAILABLE"].is_null());
    assert_image(&cluster, "p/disk");
}

#[test]
fn shards_survive_the_room_that_the_rule_survives() {
    let cluster = cluster(6, "128MiB");
    cluster.ok(&words("osd crush rack a n1 n2 n3"));
    cluster.ok(&words("osd crush rack b n4 n5 n6"));
    let rule = "rule rooms {\n id 9\n type replicated\n step take default\n step choose firstn 2 type rack\n \
                step chooseleaf firstn 2 type host\n step emit\n}";
    let map = cluster.ok(&words("osd crush get")).replace("# end crush map", rule);
    std::fs::write(cluster.path("map"), map).unwrap();
    cluster.ok(&words("osd crush set map"));
    cluster.ok(&words("pool set p size 4"));
    cluster.ok(&words("pool set p coding 3+2"));
    cluster.refused(&words("pool set p rule rooms"), "could not be spread as its rule would demand");
    for line in ["pool set p coding off", "pool set p rule rooms", "pool set p min_size 2"] {
        cluster.ok(&words(line));
    }
    cluster.refused(&words("pool set p coding 3+2"), "would not survive what the rule of pool 'p' does");
    assert!(cluster.ok(&words("pool set p coding auto")).contains("or else of 1 rack"));
    cluster.wait_until_clean(SOON);
    import(&cluster, "p/disk", 16, 16 << 10);
    wait_until_folded(&cluster, "2+2", 16);
    for osd in ["osd.3", "osd.4", "osd.5"] {
        cluster.ok(&["dev", "stop", osd]);
    }
    assert_image(&cluster, "p/disk");
}
