//! Classes, racks and weights on a running cluster.

use crate::harness::{Cluster, SOON, soon};
use serde_json::Value;

const MIB: u64 = 1 << 20;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn up_sets(cluster: &Cluster) -> Vec<Value> {
    cluster.json(&["pg", "ls"]).as_array().unwrap().iter().map(|pg| pg["up"].clone()).collect()
}

/// Three hosts with one OSD each, on which nothing moves by itself.
fn cluster() -> Cluster {
    let cluster = Cluster::new();
    cluster.ok(&words("up --detach --mons 1 --osd-size 1GiB"));
    cluster.ok(&words("config set mgr_balancer 0"));
    cluster.ok(&words("pool set vms autoscale false"));
    cluster
}

#[test]
fn a_forecast_has_the_bytes_that_move() {
    let cluster = cluster();
    let json = |line: &str| cluster.json(&words(line));
    let used = |osd: usize| json("osd df")["osds"][osd]["used_bytes"].as_u64();
    std::fs::write(cluster.path("data"), vec![7; 96 * MIB as usize]).unwrap();
    json("image import data vms/disk");
    json("osd crush class ssd 0 1 2");
    assert_eq!(json("pool set vms --class ssd --no-pin")["forecast"]["moved_pgs"], 0);
    let before = up_sets(&cluster);
    json("osd create --size 1GiB --host n1 --class hdd");
    json("osd create --size 1GiB --host n2 --class hdd");
    json("osd create --size 1GiB --host n2 --class hdd");
    assert_eq!(up_sets(&cluster), before);
    soon("all OSDs have reported", || {
        (0..6).all(|osd| used(osd) >= Some(if osd < 3 { 96 * MIB } else { 0 }))
    });
    soon("all groups have reported", || {
        json("pool show vms")["stats"]["stored_bytes"].as_u64() >= Some(96 * MIB)
    });
    let widened = json("pool set vms --class any --dry-run");
    assert!(widened["forecast"]["warnings"][0].as_str().unwrap().contains("hdd and ssd"), "{widened}");
    assert!(widened["forecast"]["balancer_bytes"].as_u64() > Some(50 * MIB), "{widened}");
    assert_eq!(widened["forecast"]["moved_bytes"], 0);
    json("config ratios 1% 2% 95%");
    cluster.refused(&words("pool set vms --class any --no-pin"), "takes no data above 2 %");
    json("config ratios 85% 90% 95%");
    assert_eq!(up_sets(&cluster), before);

    let (edit, receivers) = ("pool set vms --class any --no-pin", &[3, 4, 5]);
    let sum = |osds: &[usize]| osds.iter().filter_map(|osd| used(*osd)).sum::<u64>();
    let (had, forecast) = (sum(receivers), json(edit)["forecast"]["moved_bytes"].as_u64().unwrap());
    let sets = up_sets(&cluster);
    let pgs = |osd: usize| sets.iter().filter(|up| up.as_array().unwrap().contains(&osd.into())).count();
    // An OSD reports its bytes one report later than its groups.
    soon("the receivers report the data", || sum(receivers).saturating_sub(had) * 21 >= forecast * 20);
    soon("each OSD reports its new groups and no others", || {
        let df = json("osd df");
        let total = df["total"]["used_bytes"].as_u64().unwrap();
        (0..6).all(|osd| df["osds"][osd]["pgs"] == pgs(osd)) && total.abs_diff(3 * 96 * MIB) < MIB
    });
    cluster.wait_until_clean(SOON);
    let moved = sum(receivers) - had;
    println!("{edit}: forecast {forecast} bytes, moved {moved}");
    assert!(moved > 0 && forecast.abs_diff(moved) * 20 <= moved);

    assert!(cluster.status().unwrap()["health"]["checks"]["POOL_MIXED_CLASSES"].is_object());
    json("image export vms/disk back");
    assert!(std::fs::read(cluster.path("back")).unwrap() == std::fs::read(cluster.path("data")).unwrap());
}

#[test]
fn the_crush_map_is_edited_by_commands_and_as_text() {
    let cluster = cluster();
    let (ok, refused) = (|line| cluster.ok(&words(line)), |line, why| cluster.refused(&words(line), why));
    let before = up_sets(&cluster);
    std::fs::write(cluster.path("old"), ok("osd crush get")).unwrap();
    refused("pool create fast --class ssd", "no OSD has class 'ssd'");
    ok("osd crush class ssd 1 2");
    ok("osd crush class ssd 0");
    ok("osd crush class none 0");
    assert!(ok("osd crush get").contains("device 0 osd.0\n"));
    for line in ["osd create --class none", "pool set vms --class none"] {
        assert_eq!(cluster.run(&words(line)).status.code(), Some(2));
    }
    ok("osd crush class hdd 0");
    refused("pool set vms size 4", "accept that with --yes");
    assert!(ok("pool set vms size 4 --yes").contains("only 3 of its 4 replicas"));
    assert!(!ok("pool set vms size 3").contains("Warning"));
    refused("pool create fast --class ssd", "only 2 of the 3 failure domains");
    ok("osd crush rack r1 n1");
    ok("osd crush rack r2 n2 n3");
    refused("pool set vms --failure-domain rack", "only 2 of the 3 failure domains");
    ok("osd crush rack r3 n3");
    assert!(ok("pool set vms --failure-domain osd --dry-run").contains("may share a host"));
    assert!(!ok("pool set vms --failure-domain rack --dry-run").contains("may share"));
    ok("pool set vms --failure-domain rack");
    assert!(ok("pool set vms rule replicated_rule --dry-run").contains("may share a rack"));
    refused("osd crush rack none n1", "could not place all copies");
    refused("osd crush rack r1 n9", "no host 'n9'");
    refused("pool set vms size 2 --dry-run", "apply only to");

    refused("osd crush set old", "edit it again");
    let (text, tree) = (ok("osd crush get"), ok("osd tree"));
    std::fs::write(cluster.path("new"), text.replace("default_rack", "apart")).unwrap();
    assert!(ok("osd crush set new --dry-run").contains("No data moves"));
    ok("osd crush set new");
    assert_eq!((ok("osd tree"), up_sets(&cluster)), (tree, before));
    assert_eq!(cluster.json(&words("pool show vms"))["rule"], "apart");
    ok("pool set vms rule replicated_rule");

    ok("pool create fast --class ssd --size 2 --pg-num 4");
    assert!(up_sets(&cluster)[32..].iter().all(|up| up[0] != 0 && up[1] != 0));
    refused("pool set fast size 3", "only 2 of the 3 failure domains");
    ok("pool set fast --failure-domain rack");
    assert_eq!(cluster.json(&words("pool show fast"))["rule"], "default_rack_ssd");
    ok("osd create --size 1GiB");
    assert!(cluster.status().unwrap()["health"]["checks"]["NODE_NO_RACK"].is_object());
    ok("osd crush weight 3 512MiB");
    ok("osd crush rack r1 n4");
    ok("pool set fast pg_num 7");
    ok("pool set fast pgp_num 7");
    refused("pool set fast pg_num 4", "cannot be lowered");
    cluster.wait_until_clean(SOON);
}

#[test]
fn a_crush_map_is_read_as_editors_save_it() {
    let cluster = cluster();
    let text = format!("\u{feff}{}", cluster.ok(&words("osd crush get")).replace('\n', "\r\n"));
    for bytes in [text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into_bytes()] {
        std::fs::write(cluster.path("map"), bytes).unwrap();
        assert!(cluster.ok(&words("osd crush set map --dry-run")).contains("No data moves"));
    }
}

#[test]
fn an_osd_gets_another_host_only_by_force() {
    let cluster = cluster();
    let get = || cluster.ok(&words("osd crush get"));
    let text = get();
    let swapped =
        text.replace("item osd.0", "@").replace("item osd.1", "item osd.0").replace('@', "item osd.1");
    for edited in [text.replace("n1", "n9"), swapped] {
        std::fs::write(cluster.path("map"), edited).unwrap();
        cluster.refused(&words("osd crush set map"), "changes the host of osd.0");
    }
    assert_eq!(get(), text);
    assert_eq!(cluster.json(&words("osd crush set map --force"))["applied"], true);
}
