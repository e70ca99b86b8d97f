//! Who causes the load, for both protocols, and the limits that hold it back.
//!
//! Needs: rbd, fio

use crate::harness::ceph::{self, CephClient};
use crate::harness::served::Served;
use crate::harness::{Cluster, soon};
use serde_json::Value;
use std::process::{Child, Command, Stdio};

/// fio, until this is dropped.
struct Job(Child);

impl Job {
    fn start(mut fio: Command, options: &str) -> Self {
        let always = "--name=load --thread --size=8M --time_based --runtime=10m";
        Job(fio.args(always.split(' ').chain(options.split(' '))).stdout(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

fn row(cluster: &Cluster, image: &str) -> Value {
    let top = cluster.json(&["image", "top"]);
    top.as_array().unwrap().iter().find(|row| row["name"] == image).cloned().unwrap_or_default()
}

/// Whether the writes to an image have this size, and are counted.
fn has_writes_of(cluster: &Cluster, image: &str, bytes: f64) -> bool {
    let row = row(cluster, image);
    let (ops, rate) = (row["write_ops_per_s"].as_f64(), row["write_bytes_per_s"].as_f64());
    ops.zip(rate).is_some_and(|(ops, rate)| ops > 5.0 && (rate / ops / bytes - 1.0).abs() < 0.02)
}

#[test]
fn each_tool_names_the_images_and_clients_behind_a_load() {
    let cluster = ceph::cluster();
    let (hypervisor, operator) =
        (CephClient::hypervisor(&cluster, "hv"), CephClient::operator(&cluster, "op"));
    for image in ["vms/own", "vms/rbd", "vms/idle"] {
        cluster.ok(&["image", "create", image, "--size", "8MiB"]);
    }
    let served = Served::start(&cluster, "vms/own");
    let _jobs = [
        Job::start(
            Command::new("fio"),
            &format!("--ioengine=nbd --uri={} --rw=randwrite --bs=4k --rate_iops=50", served.uri()),
        ),
        Job::start(
            hypervisor.command("fio"),
            "--ioengine=rbd --clientname=hv --pool=vms --rbdname=rbd --direct=1 --rw=randwrite --bs=16k --rate_iops=20",
        ),
    ];
    soon("both are counted", || {
        has_writes_of(&cluster, "vms/own", 4096.0) && has_writes_of(&cluster, "vms/rbd", 16384.0)
    });
    let by_rbd = row(&cluster, "vms/rbd");
    assert!(by_rbd["clients"][0].as_str().unwrap().contains("hv@"), "{by_rbd}");
    assert!(
        by_rbd["write_p99_us"].as_u64() >= by_rbd["write_p50_us"].as_u64() && by_rbd["write_p50_us"] != 0
    );
    assert!(row(&cluster, "vms/idle").is_null());

    let page = cluster.metrics().unwrap();
    for series in
        ["cairn_image_bytes_per_second{", "cairn_pool_latency_seconds{", "cairn_client_ops_per_second{"]
    {
        assert!(page.contains(series), "{series}");
    }
    let listed = operator.json("rbd perf image iostat vms --iterations 1");
    let names: Vec<_> = listed.as_array().unwrap().iter().map(|image| image["image"].clone()).collect();
    assert!(names.contains(&"own".into()) && names.contains(&"rbd".into()), "{listed}");
    let pools = operator.json("ceph osd pool stats vms");
    assert!(pools[0]["client_io_rate"]["write_op_per_sec"].as_f64() > Some(0.0), "{pools}");
    assert!(operator.ok("ceph log last 100").contains("osd.2 is up"));
    assert!(cluster.json(&["osd", "slow-ops"])["operations"].is_array());
}

#[test]
fn limits_hold_whoever_has_set_them() {
    let cluster = ceph::cluster();
    let client = CephClient::hypervisor(&cluster, "hv");
    cluster.ok(&["image", "create", "vms/a", "--size", "8MiB"]);
    // A slow machine can only make it take longer.
    let takes_seconds = |block: &str, ops: &str| {
        let run = ["bench", "image", "vms/a", "--force", "--workload", "randwrite", "--duration", "1min"];
        let result = cluster.json(&[&run[..], &["--block-size", block, "--ops", ops]].concat());
        result["ops"].as_f64().unwrap() / result["ops_per_s"].as_f64().unwrap()
    };
    client.ok("rbd config pool set vms rbd_qos_write_iops_limit 20");
    assert!(takes_seconds("4KiB", "80") > 2.9);
    let shown = cluster.ok(&["image", "limit", "vms/a", "--bps", "1MiB"]);
    assert!(shown.contains("bps 1 MiB/s") && shown.contains("write-iops 20 (from its pool)"), "{shown}");
    assert_eq!(client.ok("rbd config image get vms/a rbd_qos_bps_limit").trim(), "1048576");
    assert!(takes_seconds("1MiB", "5") > 2.9);
    cluster.ok(&["image", "limit", "vms/a", "--clear"]);
    cluster.ok(&["pool", "limit", "vms", "--clear"]);
    assert_eq!(cluster.ok(&["image", "limit", "vms/a"]).trim(), "Image vms/a has no limits.");
}
