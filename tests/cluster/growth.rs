//! A cluster gets more disks, and can use their space without an operator's help.
//!
//! Needs: fio

use crate::harness::fio::Fio;
use crate::harness::served::Served;
use crate::harness::tools::succeed;
use crate::harness::{Cluster, is_clean, report_time, soon};
use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;
/// Data in the cluster before it grows.
const FIRST_MIB: u64 = 64;
const BALANCED_WITHIN: Duration = Duration::from_secs(1200);

/// Writes or verifies a range of an image, given in MiB.
fn fio(served: &Served, mib: Range<u64>, mode: &str) {
    let job = format!(
        "--name=fill --ioengine=nbd --rw=write --bs=128k --iodepth=8 --verify=crc32c --verify_fatal=1 \
         --verify_state_save=0 --offset={}M --size={}M {mode}",
        mib.start,
        mib.end - mib.start
    );
    let uri = format!("--uri={}", served.uri());
    succeed("fio", &job.split_whitespace().chain([uri.as_str()]).collect::<Vec<_>>());
}

/// Waits until the pool has split and the balancer rests. Returns whether the status has shown a time left.
fn wait_until_balanced(cluster: &Cluster) -> bool {
    let (begun, mut has_shown_time) = (Instant::now(), false);
    loop {
        let pool = cluster.json(&["pool", "show", "vms"]);
        let (balancer, status) = (cluster.json(&["balancer", "status"]), cluster.json(&["status"]));
        eprintln!("{} s: {} {balancer}", begun.elapsed().as_secs(), status["pg"]["states"]);
        has_shown_time |= status["movement"]["seconds_left"].is_u64();
        if pool["pgp_num"].as_u64() >= Some(256) && balancer["state"] == "balanced" && is_clean(&status) {
            report_time("from the last new OSD to balance", begun.elapsed());
            return has_shown_time;
        }
        assert!(begun.elapsed() < BALANCED_WITHIN, "{status:#}");
        sleep(Duration::from_secs(3));
    }
}

#[test]
#[ignore = "takes minutes: ./test --long growth"]
fn a_cluster_grows_to_twelve_unequal_osds_and_fills_them() {
    let cluster = Cluster::new();
    cluster.ok(&["up", "--detach", "--mons", "1", "--osd-size", "256MiB", "--timeout", "3min"]);
    cluster.ok(&["config", "set", "mgr_balancer_interval_ms", "3s"]);
    cluster.ok(&["config", "set", "mgr_balancer_steady_ms", "20s"]);
    // Small objects, so that these small OSDs have many, as real disks do.
    cluster.ok(&["image", "create", "vms/data", "--size", "4GiB", "--object-size", "128KiB"]);
    cluster.ok(&["image", "create", "vms/busy", "--size", "2MiB", "--object-size", "4KiB"]);
    let (data, busy) = (Served::start(&cluster, "vms/data"), Served::start(&cluster, "vms/busy"));
    fio(&data, 0..FIRST_MIB, "--do_verify=0");

    let load = Fio::start(&busy);
    for size in ["256MiB", "512MiB", "1GiB"] {
        for host in ["n1", "n2", "n3"] {
            cluster.ok(&["osd", "create", "--size", size, "--host", host]);
        }
    }
    assert!(wait_until_balanced(&cluster), "the status never showed the time left");
    load.stop("while the cluster grows");
    eprintln!("{}{}", cluster.ok(&["osd", "df"]), cluster.ok(&["df"]));
    assert_eq!(cluster.json(&["osd", "df"])["osds"][11]["machine"], "n3");

    let space = cluster.json(&["df"]);
    let (total, pool) = (space["total_bytes"].as_u64().unwrap(), &space["pools"][0]);
    assert!(pool["disk_loss"]["heals"] == true && pool["machine_loss"]["heals"] == false, "{pool}");
    let end = (total * 85 / 100 / 3).div_ceil(MIB);
    assert!(pool["writable_bytes"].as_u64() >= Some((end - FIRST_MIB) * MIB), "{space}");
    let parts = || (0..end).step_by(FIRST_MIB as usize).map(|start| start..end.min(start + FIRST_MIB));
    parts().skip(1).for_each(|part| fio(&data, part, "--do_verify=0"));
    parts().for_each(|part| fio(&data, part, "--verify_only"));
    soon("85 % are in use", || cluster.json(&["df"])["used_bytes"].as_u64() >= Some(total * 85 / 100));
    eprintln!("{}{}", cluster.ok(&["osd", "df"]), cluster.ok(&["df"]));
    assert_eq!(cluster.json(&["df"])["pools"][0]["disk_loss"]["heals"], false);
}
