//! A part of the cluster half works. I/O goes on meanwhile, and health names the culprit.
//!
//! Needs: root, e2fsprogs, nftables, guests

use crate::harness::faults::Damage;
use crate::harness::guest::write_system;
use crate::harness::hosts::{Host, Hosts, Network};
use crate::harness::load::{Blocks, Load};
use crate::harness::served::Served;
use crate::harness::vm::console;
use crate::harness::{Cluster, SOON, is_clean, report_time, soon};
use crate::vms::{create, last, next};
use rustix::process::Signal;
use serde_json::Value;
use std::thread::sleep;
use std::time::{Duration, Instant};

fn check<'a>(status: &'a Value, code: &str) -> &'a Value {
    &status["health"]["checks"][code]
}

fn says(status: &Value, code: &str, words: &str) -> bool {
    check(status, code).to_string().contains(words)
}

fn is_healthy(status: &Value) -> bool {
    is_clean(status) && status["health"]["status"] == "HEALTH_OK"
}

fn leader(all: &[Host]) -> usize {
    let status = all[0].wait_for("there are three monitors", |status| {
        is_healthy(status) && status["mon"]["quorum"].as_array().is_some_and(|all| all.len() == 3)
    });
    all.iter().position(|host| status["mon"]["leader"] == host.name.as_str()).unwrap()
}

/// Runs a load on one of three machines during a fault. `fault` gets the machine with the leading monitor, another
/// one and that of the client. It returns what health must say, if a machine has to go out.
fn serves_during(what: &str, fault: impl Fn(&Host, &Host, &Host) -> Option<String>) {
    serves_on(&Hosts::new(3), what, fault);
}

fn serves_on(hosts: &Hosts, what: &str, fault: impl Fn(&Host, &Host, &Host) -> Option<String>) {
    hosts.make_cluster("1GiB");
    let all = hosts.all();
    let leader = leader(all);
    let [first, second, client] = [0, 1, 2].map(|at| &all[(leader + at) % 3]);
    client.ok(&["image", "create", "vms/disk", "--size", "64MiB"]);
    let served = Served::on(client, "vms/disk");
    let load = Load::paced(&served.socket, Blocks::zeros(16_384), Duration::from_millis(5));
    load.wait_for_answers(500, SOON);
    load.longest_wait();

    let words = fault(first, second, client);
    if let Some(words) = &words {
        let status =
            client.wait_for(words, |status| says(status, "NETWORK_FAULT", words) && status["osd"]["up"] == 2);
        assert!(!says(&status, "NETWORK_FAULT", &client.name), "{}", status["health"]);
        for code in ["OSD_DOWN", "OSD_HOST_DOWN", "NODE_DOWN", "SLOW_OPS"] {
            assert!(check(&status, code).is_null(), "{}", status["health"]);
        }
        // Longer than a report lasts.
        for _ in 0..6 {
            load.wait_for_answers(400, SOON);
            assert_ne!(client.json(&["status"])["osd"]["up"], 3, "it is kept out");
        }
    }
    load.wait_for_answers(1_000, SOON);
    report_time(&format!("longest wait after {what}"), load.longest_wait());
    all.iter().for_each(Host::repair_network);
    client.wait_for("the cluster heals by itself", is_healthy);
    if let Some(words) = &words {
        client.log_tells(&[words, "NETWORK_FAULT is resolved"]);
        client.log_tells(&[" is down (", " is up (", "the cluster is now HEALTH_OK"]);
    }
    load.stop().blocks.verify(&served.socket);
}

#[test]
fn two_of_three_machines_lose_each_other() {
    serves_during("a cut between two machines", |first, second, _| {
        first.damage([second], Damage::Cut);
        Some("cannot reach each other".into())
    });
}

#[test]
fn one_direction_between_two_machines_is_cut() {
    serves_during("a one-way cut", |first, second, _| {
        first.damage_from(second, Damage::Cut);
        Some("cannot reach each other".into())
    });
}

#[test]
fn the_port_of_the_leader_drops_large_packets() {
    serves_during("a wrong MTU", |first, second, client| {
        first.damage([second, client], Damage::DropsLarge);
        Some(format!("large packets do not reach {} from 2 other", first.name))
    });
}

#[test]
fn the_port_of_the_leader_loses_many_packets() {
    serves_during("30 % loss", |first, second, client| {
        first.damage([second, client], Damage::Loss(30));
        Some(format!("many packets are lost between {} and 2 other", first.name))
    });
}

#[test]
fn a_firewall_drops_new_connections() {
    serves_on(&Hosts::with_one_network(3), "a firewall that drops new connections", |_, second, _| {
        second.drop_packets("iif != lo tcp flags & (syn | ack) == syn");
        Some(format!("cannot connect to the OSDs of {}", second.name))
    });
}

#[test]
fn a_firewall_rejects_the_clients_of_an_osd() {
    serves_on(&Hosts::with_one_network(3), "a firewall that rejects clients", |_, second, _| {
        let map = second.json(&["osd", "ls"]);
        let mut addrs = map["osds"].as_array().unwrap().iter().filter_map(|osd| osd["public_addr"].as_str());
        let addr = addrs.find(|addr| addr.starts_with(&second.address)).unwrap();
        second.reject_port(addr.split([':', '/']).nth(1).unwrap());
        Some(format!("cannot connect to the OSDs of {}", second.name))
    });
}

#[test]
fn one_connection_of_a_client_stalls() {
    serves_during("a stalled connection", |first, _, client| {
        first.stall_connection_from(client);
        None
    });
}

#[test]
fn a_vm_leaves_a_machine_that_reaches_only_the_witness() {
    let hosts = Hosts::new(3);
    let [n1, n2, witness] = hosts.all() else { unreachable!() };
    n1.init();
    n2.join(&n1.invite());
    witness.join_with(&n1.invite(), &["--witness"]);
    for host in [n1, n2] {
        host.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
    }
    n1.ok(&["pool", "create", "vms", "--size", "2", "--min-size", "1"]);
    leader(hosts.all());
    create(hosts.all());
    n1.ok(&["rule", "add", "nodes", "web", "--on", "n1", "--on", "n2", "--strict", "--move-vms"]);
    let runs_on = |host: &Host| {
        let vm = witness.json(&["vm", "show", "web"]);
        vm["state"] == "started" && vm["node"] == host.name.as_str()
    };
    soon("the VM runs beside an OSD", || runs_on(n1) || runs_on(n2));
    let (loser, winner, osd) = if runs_on(n1) { (n1, n2, "osd.0") } else { (n2, n1, "osd.1") };
    let lines = console(loser, "web");
    let synced = next(&lines, "synced");

    n1.ok(&["pool", "set", "vms", "min_size", "2"]);
    witness.wait_for("health knows the pool", |status| says(status, "VM_UNPROTECTED", "min_size"));
    n1.ok(&["pool", "set", "vms", "min_size", "1"]);

    // The monitors would rather keep the OSD beside the VM.
    loser.ok(&["dev", "stop", osd, "--dir", "DIR"]);
    n1.damage([n2], Damage::Cut);
    let begun = Instant::now();
    loser.ok(&["dev", "start", osd, "--dir", "DIR"]);
    soon("the VM has moved", || runs_on(winner));
    report_time("until a VM has left a machine without storage", begun.elapsed());
    assert!(next(&console(winner, "web"), "synced") > last(&lines).max(synced));
    witness
        .wait_for("health names the path", |status| says(status, "NETWORK_FAULT", "cannot reach each other"));
    hosts.all().iter().for_each(Host::repair_network);
    witness.wait_for("the cluster heals by itself", is_healthy);
}

/// Feeds a watchdog of 16 s after each write. The guests' kernel lacks the driver, so this writes the registers.
const FEEDER: &str = r#"
d=/sys/bus/pci/devices/0000:00:1a.0; echo 1 >$d/enable; read base rest <$d/resource
put() { devmem $((base+12)) 16 0x80; devmem $((base+12)) 16 0x86; devmem $((base+$1)) $2 $3; }
put 0 32 8192; put 4 32 8192; put 12 16 256; printf "\002" | dd of=$d/config bs=1 seek=104 conv=notrunc 2>/dev/null
n=0
while :; do
  dd if=/dev/urandom of=/dev/vda bs=4k count=1 oflag=direct 2>/dev/null; put 12 16 256
  n=$((n+1)); echo "guest: synced $n"; sleep 1
done
"#;

#[test]
fn the_watchdog_spares_a_guest_that_waits_for_storage() {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let [n1, n2, n3] = hosts.all() else { unreachable!() };
    leader(hosts.all());
    let kernel = write_system(&n1.path("initramfs"), FEEDER);
    let create = "vm create web --disk 1MiB --net none --memory 128MiB --cpus 1 --initrd initramfs --kernel";
    let more = [kernel.to_str().unwrap(), "--append", "console=ttyS0 no_timer_check quiet"];
    n1.ok(&create.split(' ').chain(more).collect::<Vec<_>>());
    let vm = || n1.json(&["vm", "show", "web"]);
    let node = vm()["node"].clone();
    let host = hosts.all().iter().find(|host| node == host.name.as_str()).unwrap();
    let lines = console(host, "web");
    next(&lines, "synced");

    let osds =
        |verb| [(n2, "osd.1"), (n3, "osd.2")].map(|(host, osd)| host.ok(&["dev", verb, osd, "--dir", "DIR"]));
    osds("stop");
    let log = || std::fs::read_to_string(host.path("cluster/log/vm.web.log")).unwrap();
    soon("the watchdog expires", || {
        let shown = vm().to_string();
        assert!(!shown.contains("watchdog has expired"), "the guest is killed: {shown}");
        log().contains("watchdog has expired")
    });
    assert_eq!(vm()["condition"], "waits-for-storage");
    assert!(n1.ok(&["pg", "show", "1.0"]).contains("waits for"));
    let before = last(&lines);
    osds("start");
    assert!(next(&lines, "synced") > before);
    assert_eq!(log().matches("starting QEMU").count(), 1);
}

#[test]
fn a_snapshot_does_not_fence_a_gateway_that_pauses() {
    let cluster = Cluster::small("1GiB");
    cluster.ok(&["image", "create", "vms/disk", "--size", "8MiB"]);
    let served = Served::start(&cluster, "vms/disk");
    let load = Load::paced(&served.socket, Blocks::zeros(64), Duration::from_millis(5));
    load.wait_for_answers(50, SOON);
    served.signal(Signal::STOP);
    let mut snapshot = cluster.command(&["image", "snap", "create", "vms/disk@a"]).spawn().unwrap();
    sleep(Duration::from_secs(18));
    served.signal(Signal::CONT);
    assert!(snapshot.wait().unwrap().success());
    assert_eq!(cluster.json(&["osd", "blocklist", "ls"])["blocklist"], serde_json::json!([]));
    load.wait_for_answers(50, SOON);
    assert!(!load.stop().is_cut_off);
}

#[test]
fn a_crash_is_reported_until_it_is_archived() {
    let hosts = Hosts::new(1);
    let n1 = &hosts.all()[0];
    n1.init();
    n1.wait_for("the mgr runs", |status| status["mgr"]["active"].is_string());
    n1.signal_daemon("mon.n1", Signal::ABORT);
    n1.wait_for("health has the reason", |status| says(status, "RECENT_CRASH", "ended by signal 6"));
    n1.refused(&["crash", "archive", "7"], "there is no crash 7");
    n1.ok(&["crash", "archive", "--all"]);
    assert!(check(&n1.json(&["status"]), "RECENT_CRASH").is_null());
    let listed = n1.json(&["crash", "ls"]);
    assert!(listed[0]["daemon"] == "mon.n1" && listed[0]["archived"] == true, "{listed}");
}

#[test]
fn a_late_witness_votes_and_all_machines_move_to_another_subnet() {
    let hosts = Hosts::new(4);
    let [n1, n2, n3, witness] = hosts.all() else { unreachable!() };
    n1.init();
    [n2, n3].iter().for_each(|host| host.join(&n1.invite()));
    for host in [n1, n2, n3] {
        host.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
    }
    leader(hosts.all());
    n1.ok(&["image", "create", "vms/disk", "--size", "8MiB"]);
    witness.join_with(&n1.invite(), &["--witness"]);
    n1.wait_for("the witness has replaced a monitor", |status| {
        is_healthy(status) && status["mon"]["quorum"] == serde_json::json!(["n1", "n2", "n4"])
    });
    soon("the retired monitor is removed", || !n3.path("cluster/mon.n3").exists());

    witness.damage([n1, n2, n3], Damage::DropsLarge);
    let status =
        n3.wait_for("health names the MTU", |status| says(status, "NETWORK_FAULT", "switch ports of n4"));
    assert!(check(&status, "NODE_DOWN").is_null(), "{status}");
    hosts.all().iter().for_each(Host::repair_network);
    n3.wait_for("the witness is back", is_healthy);

    hosts.all().iter().for_each(Host::switch_off);
    for host in [n3, n2, witness, n1] {
        let address = host.address.replace("10.77.0.", "10.77.9.");
        host.cable(Network::Public, true);
        host.cable(Network::Cluster, true);
        host.change_address(Network::Public, &address);
        host.ok(&[
            "node",
            "rejoin",
            "--address",
            &address,
            "--peer",
            "10.77.9.1",
            "--dir",
            "DIR",
            "--detach",
        ]);
    }
    soon("all monitors have their addresses", || {
        n3.run(&["mon", "ls"]).stdout.windows(8).filter(|it| it == b"10.77.9.").count() == 3
    });
    n3.ok(&["image", "info", "vms/disk"]);
    n3.wait_for("the cluster is healthy", is_healthy);
    n3.ok(&["osd", "create", "--size", "1GiB", "--dir", "DIR"]);
}
