//! More fails at once than the cluster can tolerate: everything, two of three OSDs, or a disk for good. No
//! acknowledged write is lost, and no write is acknowledged that could be lost.

use crate::harness::load::{BLOCK_LEN, Blocks, Ended, Load};
use crate::harness::served::Served;
use crate::harness::{Cluster, SOON, is_clean, report_time};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

const MIB: usize = 1 << 20;
const LOADED_LEN: usize = 32 * MIB;
/// Number of blocks that the load uses. They fill whole objects, so that there is something to recover: 8
/// objects of 4 MiB.
const COUNT: usize = LOADED_LEN / BLOCK_LEN;

/// A cluster with a disk.
fn cluster() -> Cluster {
    let cluster = Cluster::up("2GiB");
    cluster.ok(&["image", "create", "vms/disk", "--size", "64MiB"]);
    cluster
}

fn load(served: &Served, blocks: Blocks) -> Load {
    let load = Load::start(&served.socket, blocks);
    load.wait_for_answers(3000, SOON);
    load
}

/// Stops the cluster and checks every store offline.
fn check_stores(cluster: &Cluster) {
    cluster.ok(&["down"]);
    for osd in 0..3 {
        cluster.ok(&["store", "fsck", &format!(".cairn/osd.{osd}/store")]);
    }
}

#[test]
fn everything_is_killed_at_once_under_load_and_what_was_answered_is_there() {
    let cluster = cluster();

    // The gateway on the hypervisor's machine survives the cluster's failure. Its disk only waits.
    let mut served = Served::start(&cluster, "vms/disk");
    let under_load = load(&served, Blocks::zeros(COUNT));
    cluster.kill_all();
    assert_eq!(cluster.json(&["up", "--detach"])["health"], "HEALTH_OK");
    under_load.wait_for_answers(1000, SOON);
    let Ended { mut blocks, is_cut_off } = under_load.stop();
    assert!(!is_cut_off);
    blocks.verify(&served.socket);

    // The gateway fails too. Another one takes over its lock after its watch has expired.
    let under_load = load(&served, blocks);
    cluster.kill_all();
    served.kill();
    let Ended { mut blocks, is_cut_off } = under_load.stop();
    assert!(is_cut_off);
    assert_eq!(cluster.json(&["up", "--detach"])["health"], "HEALTH_OK");
    served = Served::start(&cluster, "vms/disk");
    blocks.verify(&served.socket);

    // The gateway stops on request even if there is no cluster that could release its lock.
    cluster.kill_all();
    let begun = Instant::now();
    assert_eq!(served.stop().code(), Some(1));
    report_time("until a gateway without a cluster stops", begun.elapsed());
    check_stores(&cluster);
}

#[test]
fn health_tells_when_no_osd_is_left_to_report_the_others() {
    let cluster = Cluster::up("1GiB");
    cluster.ok(&["osd", "set", "nodown"]);
    for osd in ["osd.0", "osd.1", "osd.2"] {
        cluster.ok(&["dev", "kill", osd]);
    }
    let begun = Instant::now();
    let status = cluster
        .wait_for("health names them", SOON, |status| status["health"]["checks"]["OSD_SILENT"]["count"] == 3);
    report_time("until health tells that all OSDs are killed", begun.elapsed());
    cluster.log_tells(&["flags: nodown", "OSD_SILENT: "]);
    assert_eq!(status["osd"]["up"], 3, "the flag stands in for OSDs that end at the same moment");
}

#[test]
fn without_min_size_writes_wait_until_an_osd_is_back() {
    let cluster = cluster();
    let mut served = Served::start(&cluster, "vms/disk");
    let load = load(&served, Blocks::zeros(COUNT));
    cluster.ok(&["dev", "kill", "osd.1"]);
    cluster.ok(&["dev", "kill", "osd.2"]);
    // Writes that had already reached all copies are acknowledged, then no others.
    cluster.wait_for("two OSDs are missed", SOON, |status| status["osd"]["up"] == 1);
    sleep(Duration::from_secs(2));
    let writes = load.writes();
    sleep(Duration::from_secs(5));
    assert_eq!(load.writes(), writes, "a write was answered that one copy has");
    let health = &cluster.status().unwrap()["health"];
    assert!(health["checks"]["PG_AVAILABILITY"].is_object(), "{health:#}");

    cluster.ok(&["dev", "start", "osd.1"]);
    load.wait_for_answers(1000, SOON);
    assert!(load.writes() > writes);
    let status = cluster.status().unwrap();
    assert_eq!(status["osd"]["up"], 2);

    cluster.ok(&["dev", "start", "osd.2"]);
    cluster.wait_until_clean(SOON);
    let Ended { mut blocks, is_cut_off } = load.stop();
    assert!(!is_cut_off);
    blocks.verify(&served.socket);
    assert!(served.stop().success());
    check_stores(&cluster);
}

#[test]
fn a_cluster_starts_without_its_destroyed_osd() {
    let cluster = Cluster::new();
    cluster.ok(&["up", "--detach", "--mons", "1", "--osds", "4", "--osd-size", "1GiB"]);
    cluster.ok(&["osd", "out", "0"]);
    cluster.wait_until_clean(SOON);
    cluster.ok(&["dev", "stop", "osd.0"]);
    cluster.wait_for("the OSD is down", SOON, |status| status["osd"]["up"] == 3);
    cluster.ok(&["osd", "destroy", "0", "--yes"]);
    cluster.ok(&["down"]);
    cluster.ok(&["up", "--detach"]);
    assert_eq!(cluster.json(&["status"])["osd"]["up"], 3);
}

#[test]
fn a_destroyed_osd_is_replaced_and_filled_again() {
    let cluster = cluster();
    let mut served = Served::start(&cluster, "vms/disk");
    let under_load = load(&served, Blocks::zeros(COUNT));
    cluster.ok(&["dev", "kill", "osd.1"]);
    std::fs::remove_file(cluster.path(".cairn/osd.1/store")).unwrap();
    cluster.wait_for("the OSD is missed", SOON, |status| status["osd"]["up"] == 2);
    // The OSD does not start without its disk, and the error says what to do.
    let output = cluster.run(&["dev", "start", "osd.1"]);
    assert_eq!(output.status.code(), Some(1));
    cluster.ok(&["osd", "destroy", "1", "--yes"]);
    // It keeps its place when another disk cannot be written.
    let (dir, aside) = (cluster.path(".cairn/osd.1"), cluster.path("aside"));
    std::fs::rename(&dir, &aside).unwrap();
    std::fs::File::create(cluster.path("disk")).unwrap().set_len(1 << 30).unwrap();
    let limited = "trap '' XFSZ; ulimit -f 128; exec \"$0\" osd create --id 1 --device disk";
    let mut create = Command::new("sh");
    create.args(["-c", limited, env!("CARGO_BIN_EXE_cairn")]).current_dir(cluster.path("."));
    let said = create.env_remove("CAIRN_CONF").output().unwrap().stderr;
    assert!(String::from_utf8_lossy(&said).contains("cannot create osd.1"), "{said:?}");
    assert_eq!(cluster.json(&["osd", "ls"])["osds"][1]["state"], "destroyed");
    std::fs::rename(aside, dir).unwrap();
    cluster.ok(&["osd", "create", "--id", "1", "--size", "2GiB"]);
    let status = cluster.wait_until_clean(SOON);
    assert_eq!(status["osd"]["total"], 3);
    under_load.wait_for_answers(1000, SOON);

    // The new copy is complete: it serves while each of the others is down in turn.
    for other in ["osd.0", "osd.2"] {
        cluster.wait_until_clean(SOON);
        cluster.ok(&["dev", "kill", other]);
        cluster.wait_for("the OSD is missed", SOON, |status| status["osd"]["up"] == 2);
        under_load.wait_for_answers(1000, SOON);
        cluster.ok(&["dev", "start", other]);
    }
    cluster.wait_for("all is well", SOON, |status| {
        is_clean(status) && status["health"]["status"] == "HEALTH_OK"
    });
    let Ended { mut blocks, is_cut_off } = under_load.stop();
    assert!(!is_cut_off);
    blocks.verify(&served.socket);
    assert!(served.stop().success());
    check_stores(&cluster);
}
