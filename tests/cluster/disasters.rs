//! Clusters that lose machines, cables and monitors, most of them under a load that checks every block.

use crate::harness::hosts::{Host, Hosts, Network};
use crate::harness::load::{Blocks, Load};
use crate::harness::served::Served;
use crate::harness::{Cluster, SOON, is_clean, report_time, soon};
use serde_json::Value;
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

const BLOCKS: usize = 4096;

/// Serves a new image on a machine, and starts a load on it.
fn start_load(host: &Host) -> (Served, Load) {
    host.ok(&["image", "create", "vms/disk", "--size", "16MiB"]);
    let served = Served::on(host, "vms/disk");
    let load = Load::start(&served.socket, Blocks::zeros(BLOCKS));
    (served, load)
}

fn quorum(status: &Value) -> usize {
    status["mon"]["quorum"].as_array().unwrap().len()
}

/// Bytes that the OSDs of all machines have copied since they started.
fn recovered_bytes(host: &Host) -> f64 {
    host.metric("cairn_osd_recovery_bytes_total")
}

// Needs: root
#[test]
fn a_load_elsewhere_survives_a_machine_and_its_cables() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let [first, second, third] = hosts.all() else { panic!() };
    first.wait_for("three monitors agree", |status| quorum(status) == 3);
    // Data that nobody changes while a machine is away: four times as much as the load does.
    std::fs::write(first.path("data"), vec![7; 4 << 20]).unwrap();
    for n in 0..16 {
        first.ok(&["object", "put", "vms", &format!("still-{n}"), "data"]);
    }
    let (served, load) = start_load(first);
    load.wait_for_answers(1_000, SOON);

    load.longest_gap();
    second.switch_off();
    load.wait_for_answers(1_000, SOON);
    first.wait_for_health("n2 does not answer");
    report_time("no answer after a machine is switched off", load.longest_gap());
    let before = recovered_bytes(first);
    second.switch_on();
    first.wait_for("all is clean again", is_clean);
    let copied = recovered_bytes(first) - before;
    eprintln!("it comes back: {} MiB are copied", copied / f64::from(1 << 20));
    assert!(copied < f64::from(32 << 20), "more than the changed objects were copied: {copied}");
    first.wait_for("three monitors agree", |status| quorum(status) == 3);

    let cut = |what: &str, network: Network, cut: &dyn Fn(bool)| {
        load.longest_gap();
        cut(true);
        let name = if network == Network::Public { "public" } else { "cluster" };
        let (host, silent) = ("on host n3 does not answer", format!("on the {name} network"));
        first.wait_for_health(&format!("{host} 2 OSDs {silent}"));
        load.wait_for_answers(1_000, SOON);
        report_time(&format!("no answer after {what} is cut"), load.longest_gap());
        match network {
            Network::Public => first.wait_for("its OSD is down", |status| status["osd"]["up"] == 2),
            Network::Cluster => {
                first.wait_for("its OSD serves over the other network", |status| status["osd"]["up"] == 3)
            }
        };
        sleep(Duration::from_secs(5));
        report_time(&format!("no answer while {what} stays cut"), load.longest_gap());
        cut(false);
        first.wait_for("all is clean again", |status| {
            is_clean(status) && quorum(status) == 3 && status["health"]["checks"]["OSD_UNREACHABLE"].is_null()
        });
    };
    cut("the cluster network", Network::Cluster, &|is_cut| third.cable(Network::Cluster, !is_cut));
    cut("the public network", Network::Public, &|is_cut| third.cable(Network::Public, !is_cut));
    cut("one direction of the cluster network", Network::Cluster, &|is_cut| {
        [first, second].into_iter().for_each(|to| third.mute(Network::Cluster, to, is_cut));
    });
    first.log_tells(&[
        "osd.1 is down",
        "osd.1 is up",
        "on the cluster network",
        "on the public network",
        "is resolved",
    ]);
    second.switch_off();
    third.cable(Network::Cluster, false);
    first.wait_for_health("on host n3 does not answer 1 OSD on the cluster network");
    load.wait_for_answers(1_000, SOON);
    load.stop().blocks.verify(&served.socket);
}

/// The machine that fails has the leading monitor and the active mgr.
// Needs: root
#[test]
fn a_load_elsewhere_survives_a_machine_without_power() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let [first, second, third] = hosts.all() else { panic!() };
    third.wait_for("three monitors agree", |status| quorum(status) == 3);
    let (served, load) = start_load(third);
    for lost in [first, second] {
        load.wait_for_answers(1_000, SOON);
        load.longest_gap();
        lost.cut_power();
        load.wait_for_answers(1_000, SOON);
        report_time(&format!("no answer after {} loses power", lost.name), load.longest_gap());
        third.wait_for_health(&format!("{} does not answer", lost.name));
        lost.switch_on();
        third.wait_for("all is clean again", |status| is_clean(status) && quorum(status) == 3);
        third.log_tells(&[&format!("host={}) is down", lost.name), "OSD_DOWN is resolved", "HEALTH_OK"]);
    }
    load.stop().blocks.verify(&served.socket);
}

// Needs: root
#[test]
fn lost_monitors_are_rebuilt_from_the_osds() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let [first, second, third] = hosts.all() else { panic!() };
    second.wait_for("three monitors agree", |status| quorum(status) == 3);
    second.ok(&["osd", "blocklist", "add", "session:16912345"]);
    second.ok(&["auth", "revoke", "osd.77"]);
    let (served, load) = start_load(second);
    let rebuild = ["mon", "rebuild", "--dir", "DIR"];
    first.refused(&rebuild, "a monitor still runs");

    // The agents keep a copy of what OSDs do not have.
    soon("there is a copy", || first.path("cluster/mon.backup").exists());
    assert_eq!(first.path("cluster/mon.backup").metadata().unwrap().mode() & 0o777, 0o600);
    third.switch_off();
    for host in hosts.all() {
        // A running monitor creates its reserve again.
        let dir = host.path("cluster").join(format!("mon.{}", host.name));
        soon("its files are gone", || std::fs::remove_dir_all(&dir).is_ok());
    }
    let begun = Instant::now();
    let said = |host: &Host, says: &str| String::from_utf8_lossy(&host.run(&rebuild).stderr).contains(says);
    soon("an OSD that may know more is missed", || said(first, "may have newer maps and writes"));
    third.switch_on();
    soon("all OSDs answer, and nothing is done without a yes", || said(first, "confirm with --yes"));
    let answer = first.json(&[&rebuild[..], &["--yes"]].concat());
    assert_eq!(answer["mon"], "mon.n1");
    third.wait_for("all is as before", |status| is_clean(status) && quorum(status) == 3);
    report_time("from the loss of all monitors until all is clean", begun.elapsed());

    let fenced = third.ok(&["osd", "blocklist", "ls"]);
    assert!(fenced.contains("session:16912345"), "{fenced}");
    let revoked = third.ok(&["auth", "ls"]);
    assert!(revoked.contains("osd.77"), "{revoked}");
    load.wait_for_answers(1_000, SOON);
    load.stop().blocks.verify(&served.socket);
}

/// Asks to rebuild the monitors on a terminal, and does something before the answer. Returns what is printed.
fn rebuild_on_terminal(cluster: &Cluster, before_the_answer: impl FnOnce()) -> String {
    let rebuild = format!("{} mon rebuild", env!("CARGO_BIN_EXE_cairn"));
    let mut terminal = Command::new("script");
    terminal.args(["--quiet", "--command", &rebuild, "/dev/null"]).current_dir(cluster.path(""));
    terminal.env_remove("CAIRN_CONF").stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut terminal = terminal.spawn().unwrap();
    let (mut input, mut output) = (terminal.stdin.take().unwrap(), terminal.stdout.take().unwrap());
    let (mut printed, mut byte) = (Vec::new(), [0]);
    while !printed.ends_with(b"Type yes: ") {
        let len = output.read(&mut byte).unwrap();
        assert!(len == 1, "no question: {}", String::from_utf8_lossy(&printed));
        printed.push(byte[0]);
    }
    before_the_answer();
    input.write_all(b"yes\n").unwrap();
    output.read_to_end(&mut printed).unwrap();
    terminal.wait().unwrap();
    String::from_utf8(printed).unwrap()
}

// Needs: script
#[test]
fn monitors_that_come_back_before_the_answer_are_not_replaced() {
    let cluster = Cluster::small("1GiB");
    cluster.ok(&["dev", "kill", "mon.a"]);
    let printed = rebuild_on_terminal(&cluster, || {
        cluster.ok(&["dev", "start", "mon.a"]);
        cluster.ok(&["osd", "set", "noout"]);
        // The OSD gets the new map in this time.
        sleep(Duration::from_secs(2));
        cluster.ok(&["dev", "kill", "mon.a"]);
    });
    assert!(printed.contains("a monitor has given them newer maps"), "{printed}");
    let printed = rebuild_on_terminal(&cluster, || _ = cluster.ok(&["dev", "start", "mon.a"]));
    assert!(printed.contains("a monitor still runs"), "{printed}");
    assert!(cluster.ok(&["osd", "ls"]).contains("osd.0"));
    cluster.ok(&["dev", "kill", "mon.a"]);
    let printed = rebuild_on_terminal(&cluster, || {});
    assert!(printed.contains("mon.a continues from epoch"), "{printed}");
    cluster.wait_until_clean(SOON);
}

// Needs: root
#[test]
fn two_machines_and_a_witness_survive_each_of_them() {
    let hosts = Hosts::new(3);
    let [first, second, witness] = hosts.all() else { panic!() };
    first.init();
    second.join(&first.invite());
    witness.join_with(&first.invite(), &["--witness"]);
    witness.refused(&["osd", "create", "--size", "1GiB", "--dir", "DIR"], "keeps no data");
    for host in [first, second] {
        host.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
    }
    first.ok(&["pool", "create", "vms", "--size", "2", "--min-size", "1"]);
    let is_whole = |status: &Value| is_clean(status) && quorum(status) == 3;
    first.wait_for("all is clean, and three monitors agree", is_whole);

    // The load is on a machine that stays: on the witness while one with data is lost.
    let (mut blocks, mut gaps) = (Blocks::zeros(BLOCKS), Vec::new());
    first.ok(&["image", "create", "vms/disk", "--size", "16MiB"]);
    for (lost, on) in [(first, witness), (second, witness), (witness, first)] {
        let mut served = Served::on(on, "vms/disk");
        let load = Load::start(&served.socket, blocks);
        load.wait_for_answers(500, SOON);
        load.longest_gap();
        lost.switch_off();
        load.wait_for_answers(1_000, SOON);
        gaps.push((&lost.name, load.longest_gap()));
        lost.switch_on();
        on.wait_for("all is clean again", is_whole);
        blocks = load.stop().blocks;
        blocks.verify(&served.socket);
        assert!(served.stop().success());
    }
    gaps.iter().for_each(|(lost, gap)| {
        report_time(&format!("no answer after {lost} of two machines and a witness is lost"), *gap)
    });
}
