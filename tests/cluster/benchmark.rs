//! The benchmark of a whole cluster, as an operator runs it.

use crate::harness::{Cluster, SOON, soon};
use rustix::process::{Pid, Signal, kill_process};
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::time::Duration;

const RUN: [&str; 5] = ["bench", "cluster", "vms", "--image-size", "64MiB"];

#[test]
fn a_cluster_is_measured_beside_its_disks_and_network_and_left_as_it_was() {
    let cluster = Cluster::up("1GiB");
    let picture = cluster.path("result.svg");
    // The image is filled in an eighth of this time, and only what was filled can be recovered.
    let options = ["--duration", "32s", "--recovery", "--svg", picture.to_str().unwrap()];
    let report = cluster.json(&[&RUN[..], &options].concat());
    let list = |name: &str| report[name].as_array().unwrap_or_else(|| panic!("{name} of {report}")).clone();
    let number = |value: &serde_json::Value| value.as_f64().unwrap_or_else(|| panic!("{value} of {report}"));

    let rows = list("rows");
    let loads: Vec<_> =
        rows.iter().map(|row| (row["work"].as_str().unwrap(), row["depth"].as_u64())).collect();
    let random = ["randwrite", "randread"].map(|work| [(work, Some(1)), (work, Some(32))]).concat();
    assert_eq!(loads, [&random[..], &[("write", Some(16)), ("read", Some(16))]].concat());
    for row in &rows {
        assert!(number(&row["ops"]) > 0.0 && number(&row["osds_cpu_us"]) > 0.0, "{row}");
        assert!(number(&row["latency"]["p99_us"]) >= number(&row["latency"]["p50_us"]), "{row}");
        assert!(
            row["hardware"].is_null() || number(&row["hardware"]["ops_per_s"]) >= number(&row["ops_per_s"]),
            "{row}"
        );
    }
    assert!(rows.iter().any(|row| !row["hardware"].is_null()), "{report}");
    // The benchmark's own writes to the object map are not those of other clients.
    assert!(!list("notes").iter().any(|note| note.to_string().contains("other clients")), "{report}");
    // The network is measured from here to each OSD, and from each OSD to the next.
    assert_eq!((list("disks").len(), list("network").len()), (3, 6), "{report}");
    // The OSD has missed a rewrite of the image, so most of its 64 MiB must be recovered.
    assert!(number(&report["recovery"]["bytes"]) >= f64::from(32 << 20), "{report}");
    let drawn = std::fs::read_to_string(&picture).unwrap();
    assert!(drawn.starts_with("<svg ") && drawn.contains("Recovery of osd."), "{drawn}");

    assert_eq!(cluster.json(&["image", "ls", "vms"]).as_array().unwrap().len(), 0);
    cluster.wait_until_clean(SOON);

    // A run that is stopped leaves nothing behind either, also if its terminal is gone.
    let images = || cluster.json(&["image", "ls", "vms"]).as_array().unwrap().len();
    for (on_hangup, signal) in [(libc::SIG_DFL, Signal::HUP), (libc::SIG_IGN, Signal::INT)] {
        let mut command = cluster.command(&RUN);
        // SAFETY: `signal` may be called between fork and exec.
        unsafe {
            command.pre_exec(move || {
                libc::signal(libc::SIGHUP, on_hangup);
                Ok(())
            })
        };
        let mut stopped = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        soon("it has begun", || images() == 1);
        std::thread::sleep(Duration::from_millis(500));
        if on_hangup == libc::SIG_IGN {
            // As under `nohup`.
            kill_process(Pid::from_child(&stopped), Signal::HUP).unwrap();
            std::thread::sleep(Duration::from_secs(2));
            assert!(stopped.try_wait().unwrap().is_none(), "it must go on");
        }
        kill_process(Pid::from_child(&stopped), signal).unwrap();
        assert_eq!(stopped.wait().unwrap().code(), Some(1), "{signal:?}");
        assert_eq!(images(), 0);
    }
}

#[test]
fn a_report_measures_in_its_own_pools_and_spares_the_data_of_others() {
    let cluster = Cluster::up("2GiB");
    cluster.ok(&["osd", "create", "--size", "1GiB", "--class", "archive"]);
    cluster.ok(&["pool", "rm", "vms", "--confirm", "vms"]);
    cluster.ok(&["osd", "crush", "class", "fast", "0", "1", "2"]);
    cluster.ok(&["pool", "create", "vms", "--class", "fast"]);
    cluster.ok(&["image", "create", "vms/disk", "--size", "256MiB"]);
    cluster.ok(&["bench", "image", "vms/disk", "--workload", "randwrite", "--ops", "256"]);
    cluster.ok(&["config", "set", "recovery_priority", "clients"]);
    cluster.wait_until_clean(SOON);
    let pools = || cluster.json(&["pool", "ls"]).as_array().unwrap().len();
    let run = [&RUN[..], &["--duration", "8s", "--report", "run.html"]].concat();

    let mut stopped = cluster.command(&run).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    soon("it measures the cost of replicas", || pools() == 3);
    kill_process(Pid::from_child(&stopped), Signal::INT).unwrap();
    assert_eq!(stopped.wait().unwrap().code(), Some(1));
    assert_eq!(pools(), 1);
    std::fs::rename(cluster.path("run.html"), cluster.path("stopped.html")).expect("its results are kept");

    let report = cluster.json(&[&run[..], &["--compare", "stopped.html"]].concat());
    let saved: serde_json::Value =
        serde_json::from_slice(&std::fs::read(cluster.path("run.json")).unwrap()).unwrap();
    assert_eq!(saved["depths"].as_array().unwrap().len(), 16);
    let kinds: Vec<_> =
        report["redundancy"].as_array().unwrap().iter().map(|it| it["name"].clone()).collect();
    assert_eq!(kinds, ["1 replica", "2 replicas", "3 replicas", "code 2+1"]);
    assert_eq!((&report["pool"]["osds"], report["timelines"].as_array().unwrap().len()), (&3.into(), 4));
    assert!(report["notes"].to_string().contains("has data of other pools"), "{}", report["notes"]);
    assert!(!cluster.ok(&["log", "--since", "1d"]).contains(" is down "));
    let page = std::fs::read_to_string(cluster.path("run.html")).unwrap();
    for impossible in ["NaN", " inf", "src=", "href="] {
        assert!(!page.contains(impossible), "{impossible}");
    }
    assert_eq!(pools(), 1);
    let options = cluster.json(&["config", "ls"]);
    assert!(
        options
            .as_array()
            .unwrap()
            .iter()
            .any(|it| it["option"] == "recovery_priority" && it["value"] == "clients")
    );
}
