//! The cluster log, the archive for whoever helps, and errors for scripts.

use crate::harness::tools::succeed;
use crate::harness::{Cluster, SOON, soon};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;

#[test]
fn the_log_is_followed_and_outlives_all_monitors() {
    let cluster = Cluster::up("1GiB");
    cluster.ok(&["osd", "set", "noout"]);
    let mut watch = cluster.command(&["watch"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.next().unwrap().contains("noout"), "it begins with the present problems");
    cluster.ok(&["dev", "stop", "osd.1"]);
    assert!(lines.find(|line| line.contains("osd.1 is down")).unwrap().ends_with(": it was stopped"));
    watch.kill().unwrap();
    watch.wait().unwrap();

    cluster.kill_all();
    cluster.ok(&["up", "--detach"]);
    cluster.wait_until_clean(SOON);
    cluster.log_tells(&["osd.1 is down", "knows of no leader after", "osd.1 is up"]);
    let warnings = cluster.json(&["log", "--level", "warning", "--since", "1h"]);
    assert!(warnings.as_array().unwrap().iter().all(|entry| entry["level"] != "info"), "{warnings}");
    assert_eq!(cluster.json(&["log", "-n", "2"]).as_array().unwrap().len(), 2);
    assert_eq!(cluster.json(&["log", "--until", "1h"]), serde_json::json!([]));
}

#[test]
fn a_lost_quorum_and_a_hung_osd_are_explained() {
    let cluster = Cluster::up("1GiB");
    let gaps = || cluster.ok(&["log", "--level", "warning"]).matches(" is the leader: ").count();
    // The leader is among the two in at least one round, and the survivor in another.
    for (round, mons) in [["mon.a", "mon.b"], ["mon.b", "mon.c"], ["mon.a", "mon.c"]].into_iter().enumerate()
    {
        mons.iter().for_each(|mon| drop(cluster.ok(&["dev", "pause", mon])));
        // The survivor turns clients away once it has noticed.
        let status = cluster.run(&["status"]);
        let said = String::from_utf8(status.stderr).unwrap();
        assert_eq!(status.status.code(), Some(1), "{said}");
        assert!(said.contains("is a majority of them running"), "{said}");
        mons.iter().for_each(|mon| drop(cluster.ok(&["dev", "resume", mon])));
        soon("the log has the gap", || cluster.run(&["status"]).status.success() && gaps() > round);
    }
    cluster.log_tells(&["had no quorum for"]);

    cluster.wait_until_clean(SOON);
    cluster.ok(&["image", "create", "vms/a", "--size", "256MiB"]);
    let mut bench = cluster.command(&["bench", "image", "vms/a", "--workload", "randwrite", "--force"]);
    let mut writer = bench.stdout(Stdio::null()).spawn().unwrap();
    soon("it writes", || cluster.json(&["image", "top"]) != serde_json::json!([]));
    cluster.ok(&["dev", "pause", "osd.1"]);
    soon("its requests are sent again", || {
        let slow = cluster.json(&["osd", "slow-ops", "0"]);
        slow["operations"].as_array().unwrap().iter().any(|op| op["resend_us"].as_u64() > Some(500_000))
    });
    cluster.ok(&["dev", "resume", "osd.1"]);
    writer.wait().unwrap();
}

/// The text of each file below a directory.
fn texts(dir: &Path) -> Vec<(String, String)> {
    let of = |path: std::path::PathBuf| match std::fs::read(&path) {
        Ok(bytes) => vec![(path.display().to_string(), String::from_utf8_lossy(&bytes).into_owned())],
        Err(_) => texts(&path),
    };
    std::fs::read_dir(dir).unwrap().flat_map(|entry| of(entry.unwrap().path())).collect()
}

#[test]
fn a_report_has_no_secret_and_needs_no_quorum() {
    let cluster = Cluster::up("1GiB");
    let plant = |name: &str| {
        let secret = format!("planted-{name}-7f3a9c");
        std::fs::write(cluster.path(name), &secret).unwrap();
        secret
    };
    let mut secrets = ["password", "data", "guest-password"].map(plant).to_vec();
    cluster.ok(&["user", "create", "anna", "--role", "admin", "--password-file", "password"]);
    cluster.ok(&["object", "put", "vms", "it", "data"]);
    cluster.ok(&["image", "import", "data", "vms/disk", "--raw"]);
    let vm = "vm create web --disk 1MiB --net none --no-start --user anna --password-file guest-password";
    cluster.ok(&vm.split(' ').collect::<Vec<_>>());
    cluster.ok(&["notify", "add", "webhook", "hook", "http://127.0.0.1:9/planted-hook-7f3a9c"]);
    secrets.push("planted-hook".to_owned());
    let token = cluster.json(&["token", "create", "robot", "--role", "admin"]);
    secrets.push(token["token"].as_str().unwrap().to_owned());
    cluster.ok(&["ceph", "enable"]);
    cluster.ok(&["auth", "create", "hv", "--kind", "hypervisor", "--pool", "vms", "--ceph", "--out", "hv"]);
    for (name, text) in [texts(&cluster.path("hv")), texts(&cluster.path(".cairn/ca"))].concat() {
        let line = text.lines().nth(1).filter(|_| text.contains("PRIVATE KEY") || name.ends_with("keyring"));
        secrets.extend(line.and_then(|line| line.split_whitespace().last()).map(str::to_owned));
    }
    assert!(secrets.len() >= 8, "{secrets:?}");

    let report = |name: &str| {
        let missing = cluster.json(&["report", &format!("{name}.tar.gz")])["missing"].clone();
        let [archive, dir] = [format!("{name}.tar.gz"), name.to_owned()].map(|it| cluster.path(&it));
        std::fs::create_dir(&dir).unwrap();
        succeed("tar", &["-xf", archive.to_str().unwrap(), "-C", dir.to_str().unwrap()]);
        let files = texts(&dir);
        for ((file, text), secret) in files.iter().flat_map(|file| secrets.iter().map(move |it| (file, it))) {
            assert!(!text.contains(secret), "{file} has {secret}");
        }
        (missing, move |end: &str, words: &str| {
            files.iter().any(|(name, text)| name.ends_with(end) && text.contains(words))
        })
    };
    cluster.ok(&["dev", "stop", "osd.2"]);
    cluster.log_tells(&["osd.2 is down"]);
    let (missing, has) = report("whole");
    assert_eq!(missing, serde_json::json!([]));
    assert!(
        has("cluster/log.txt", "osd.2 is down")
            && has("status.json", "HEALTH_")
            && has("cpuinfo.txt", "processor")
    );

    soon("a mgr has saved the map", || {
        report(&format!("wait-{}", std::time::UNIX_EPOCH.elapsed().unwrap().as_millis())).1(
            "last-osd-map.txt",
            "vms",
        )
    });
    for mon in ["mon.a", "mon.b"] {
        cluster.ok(&["dev", "kill", mon]);
    }
    let (missing, has) = report("headless");
    assert!(missing[0].as_str().unwrap().starts_with("cluster: "), "{missing}");
    assert!(has("mon.c.log", "osd.2 is down") && has("last-osd-map.txt", "vms") && has("osd.0.log", "INFO"));
}

#[test]
fn errors_are_json_with_a_code() {
    let cluster = Cluster::small("1GiB");
    cluster.ok(&["image", "create", "vms/a", "--size", "1MiB"]);
    cluster.ok(&["auth", "create", "eyes", "--kind", "monitoring", "--out", "eyes"]);
    let _served = crate::harness::served::Served::start(&cluster, "vms/a");
    for (line, code, status) in [
        ("image info vms/b", "not_found", 1),
        ("image ls none", "not_found", 1),
        ("vm show none", "not_found", 1),
        ("image create vms/a --size 1MiB", "exists", 1),
        ("pool create vms", "exists", 1),
        ("image rm vms/a", "in_use", 1),
        ("pool create more --conf eyes/cairn.toml", "forbidden", 1),
        ("image limit vms/a --bps 5", "invalid", 1),
        ("image create vms/c --size much", "invalid", 2),
        ("dev kill osd.9", "not_found", 1),
        ("status --conf none.toml", "not_found", 1),
        ("report eyes/cairn.toml", "exists", 1),
        ("log --since 2099-01-01", "invalid", 1),
    ] {
        let output = cluster.run(&line.split(' ').chain(["--format", "json"]).collect::<Vec<_>>());
        let said: Value =
            serde_json::from_slice(&output.stderr).unwrap_or_else(|_| panic!("{line}: {output:?}"));
        assert_eq!(
            (&said["error"]["code"], output.status.code()),
            (&code.into(), Some(status)),
            "{line}: {said}"
        );
        assert!(output.stdout.is_empty() && said["error"]["message"].is_string(), "{line}: {output:?}");
    }
}
