//! The lock of an image: gateways are killed, rejected, or stopped while they wait, and must leave nothing
//! behind.

use crate::harness::load::{Blocks, Load};
use crate::harness::served::Served;
use crate::harness::{Cluster, SOON, report_time, soon, tools};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStderr, Stdio};
use std::time::Instant;

/// Starts `cairn nbd serve` for an image that another client has locked.
fn waiting(cluster: &Cluster, image: &str) -> (Child, BufReader<ChildStderr>) {
    let arguments = ["nbd", "serve", image, "--socket", "next.sock"];
    let mut child = cluster.command(&arguments).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let said = BufReader::new(child.stderr.take().unwrap());
    (child, said)
}

#[test]
fn a_killed_gateway_is_fenced_and_replaced() {
    let cluster = Cluster::up("1GiB");
    cluster.ok(&["image", "create", "vms/a", "--size", "64MiB"]);
    let mut served = Served::start(&cluster, "vms/a");
    served.kill();

    // A gateway that is stopped while it waits ends without an error.
    let (child, mut said) = waiting(&cluster, "vms/a");
    let mut line = String::new();
    said.read_line(&mut line).unwrap();
    assert!(line.starts_with("Waiting for the lock of vms/a: session "), "{line}");
    let asked = Instant::now();
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    assert!(tools::ended(child).status.success());
    report_time("until a gateway that waits for the lock stops", asked.elapsed());

    let begun = Instant::now();
    let mut next = Served::start(&cluster, "vms/a");
    report_time("until a gateway has the lock of a killed one", begun.elapsed());
    assert!(next.stop().success());
    cluster.log_tells(&["is fenced: ", "takes its lock"]);

    // Only the dead gateway is fenced. Operators can see and remove the entry.
    let list = || cluster.json(&["osd", "blocklist", "ls"])["blocklist"].as_array().unwrap().clone();
    let [fenced] = &list()[..] else { panic!("{:?}", list()) };
    assert_eq!((&fenced["addr"], &fenced["host"]), (&"127.0.0.1".into(), &serde_json::Value::Null));
    let who = fenced["who"].as_str().unwrap();
    assert_eq!(who, format!("session:{}", fenced["session"]));
    cluster.ok(&["osd", "blocklist", "rm", who]);
    assert!(list().is_empty());
    cluster.refused(&["osd", "blocklist", "rm", who], "is not in the blocklist");

    // A host entry fences every client on this machine, but not its OSDs.
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    let host = format!("host:{}", host.trim());
    cluster.ok(&["osd", "blocklist", "add", &host, "--for", "10m"]);
    cluster.refused(&["object", "ls", "vms"], "is in the blocklist");
    cluster.ok(&["osd", "blocklist", "rm", &host]);
    cluster.ok(&["object", "ls", "vms"]);
    assert_eq!(cluster.status().unwrap()["osd"]["up"], 3);
}

#[test]
fn a_gateway_that_shares_memory_with_osds_loses_nothing_when_it_is_killed_or_fenced() {
    let cluster = Cluster::up("1GiB");
    cluster.ok(&["image", "create", "vms/a", "--size", "64MiB"]);
    let busy = |served: &Served, blocks| {
        let load = Load::start(&served.socket, blocks);
        load.wait_for_answers(2000, SOON);
        assert!(served.shares_memory());
        load
    };
    let mut killed = Served::start(&cluster, "vms/a");
    let load = busy(&killed, Blocks::zeros(4096));
    killed.kill();
    let mut blocks = load.stop().blocks;

    let mut fenced = Served::start(&cluster, "vms/a");
    blocks.verify(&fenced.socket);
    let load = busy(&fenced, blocks);
    // It reads no answer from its rings any more.
    fenced.signal(Signal::STOP);
    std::fs::remove_file(&fenced.socket).unwrap();
    let next = Served::start(&cluster, "vms/a");
    fenced.kill();
    load.stop().blocks.verify(&next.socket);
    assert_eq!(cluster.json(&["osd", "blocklist", "ls"])["blocklist"].as_array().unwrap().len(), 2);
    assert_eq!(cluster.status().unwrap()["osd"]["up"], 3);
}

#[test]
fn a_gateway_that_is_refused_leaves_nothing_behind() {
    let cluster = Cluster::up("1GiB");
    cluster.ok(&["image", "create", "vms/a", "--size", "64MiB"]);

    // A wrong path is reported before the image is locked.
    cluster
        .refused(&["nbd", "serve", "vms/a", "--socket", "nowhere/a.sock"], "cannot listen on nowhere/a.sock");
    let begun = Instant::now();
    let mut first = Served::start(&cluster, "vms/a");
    report_time("until a gateway serves", begun.elapsed());

    cluster.refused(&["nbd", "serve", "vms/a", "--socket", "second.sock"], "in use by session ");
    assert!(!cluster.path("second.sock").exists());
    let asked = Instant::now();
    assert!(first.stop().success());
    report_time("until a gateway stops", asked.elapsed());
    soon("its socket is gone", || !first.socket.exists());
    assert!(cluster.json(&["osd", "blocklist", "ls"])["blocklist"].as_array().unwrap().is_empty());
}
