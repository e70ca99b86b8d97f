//! What Ceph's clients get from monitors and mgrs.
//!
//! Needs: rbd

use crate::harness::ceph::{self, CephClient};
use crate::harness::{soon, tools};
use serde_json::Value;
use std::io::Write;
use std::process::Stdio;

#[test]
fn commands_answer_within_the_rights_of_the_client() {
    let cluster = ceph::cluster();
    let (client, operator) = (CephClient::hypervisor(&cluster, "hv"), CephClient::operator(&cluster, "op"));
    let json =
        |line: &str| serde_json::from_str::<Value>(&client.ok(&format!("ceph {line} -f json"))).unwrap();
    operator.ok("ceph osd pool create other 2");
    assert_eq!(json("osd pool get other pg_num")["pg_num"], 2);
    assert_eq!(json("fsid")["fsid"], cluster.json(&["ceph", "status"])["fsid"]);
    soon("the pool has space", || json("df")["pools"][0]["stats"]["max_avail"].as_u64() > Some(500 << 20));
    assert_eq!(json("df")["pools"].as_array().unwrap().len(), 1, "only its own");

    let remove = "ceph osd pool rm other other --yes-i-really-really-mean-it";
    for line in [remove, "ceph osd blocklist add 127.0.0.1", "ceph auth get-key client.op"] {
        client.refused(line, "EACCES");
    }
    operator.refused("ceph osd pool rm other", "give its name twice");
    operator.ok(remove);
    // This ends as soon as it has the maps. librados logs an error if the mgr's hello arrives during its shutdown.
    cluster.ok(&["dev", "pause", "mgr.a"]);
    assert_eq!(client.ok("rados lspools"), "vms\n");
    cluster.ok(&["dev", "resume", "mgr.a"]);
    client.refused("rbd mirror snapshot schedule status", "No handler found");

    cluster.ok(&["auth", "rotate", "hv", "--out", "new key"]);
    client.ok("rbd pool init vms");
    cluster.ok(&["auth", "revoke", "hv", "--old-key"]);
    client.refused("rbd ls vms", "Permission denied");
    client.ok("rbd ls vms --conf /dev/stdin <'new key/ceph.conf'");

    operator.ok("ceph osd blocklist range add 127.0.0.0/8");
    operator.refused("rbd ls vms", "(108)");
    cluster.ok(&["osd", "blocklist", "rm", "network:127.0.0.0/8"]);
    operator.ok("rbd ls vms");
}

#[test]
fn a_running_client_outlives_its_tickets_and_the_secret_behind_them() {
    let cluster = ceph::cluster();
    let client = CephClient::hypervisor(&cluster, "hv");
    let clock = cluster.path("clock.so");
    tools::move_clock(&clock, 0);
    // Without the time-out it would take the jump of its clock for a dead monitor.
    let line = "-p vms put log - -b 1 --mon_client_ping_interval 0.2 --mon_client_ping_timeout 0 --log-file log --debug-ms 1";
    let mut command = client.command("rados");
    command.args(line.split(' ')).env("LD_PRELOAD", "clock.so").env("LD_LIBRARY_PATH", cluster.path(""));
    let mut rados = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut append = |all: &str| {
        rados.stdin.as_mut().unwrap().write_all(&all.as_bytes()[all.len() - 1..]).unwrap();
        soon("the byte is written", || client.run("rados -p vms get log -").stdout == all.as_bytes());
    };
    append("a");

    tools::move_clock(&clock, 13 * 3_600);
    let log = || String::from_utf8_lossy(&std::fs::read(cluster.path("log")).unwrap()).into_owned();
    soon("it renews its tickets", || log().contains("auth_reply(proto 2 0"));
    for osd in ["osd.0", "osd.1", "osd.2"] {
        cluster.ok(&["dev", "kill", osd]);
        cluster.ok(&["dev", "start", osd]);
    }
    append("ab");

    cluster.ok(&["ceph", "disable"]);
    cluster.ok(&["ceph", "enable"]);
    client.ok("rados -p vms stat log");
    append("abc");
    assert!(rados.wait().unwrap().success());
}
