//! Guests, machines and whole clusters shut down. The guest's disk tells whether it had the time.
//!
//! Needs: root, e2fsprogs, nftables, guests

use crate::harness::guest::write_system;
use crate::harness::hosts::{Host, Hosts};
use crate::harness::released::{MACHINES, document, isolated};
use crate::harness::vm::{console, processes, signal, why};
use crate::harness::wait::next_of;
use crate::harness::{SOON, is_clean, soon};
use crate::releases::WEB;
use crate::users::ask;
use serde_json::{Value, json};

/// Says how it ended last. It needs two leases to shut down, and its disk at the end.
const GUEST: &str = "
mark() { printf '%-512s' $1 | dd of=/dev/vda bs=512 count=1 conv=fsync 2>/dev/null; }
last=$(dd if=/dev/vda bs=512 count=1 2>/dev/null | tr -d ' \\0')
mark dirty
for button in /dev/input/event*; do
  (dd if=$button of=/dev/null bs=24 count=1 2>/dev/null; sleep 6; mark clean; poweroff -f) &
done
while sleep 0.5; do say was ${last:-new}; done
";

/// Three machines with a VM that may run only on the first.
fn cluster() -> Hosts {
    let hosts = Hosts::with_cluster(3, "1GiB");
    let host = &hosts.all()[0];
    let kernel = write_system(&host.path("initramfs"), GUEST);
    let output = host.shell(&format!(
        "cairn vm create web --no-start --disk 1MiB --net none --memory 128MiB --cpus 1 --kernel {} --initrd initramfs \
         --append 'console=ttyS0 no_timer_check quiet'",
        kernel.display()
    ));
    assert!(output.status.success(), "{output:?}");
    host.ok(&["rule", "add", "nodes", "web", "--on", &host.name, "--strict"]);
    host.ok(&["vm", "start", "web"]);
    assert_eq!(last_end(host), "new");
    hosts
}

/// Waits until the guest is up, and returns what it found on its disk.
fn last_end(host: &Host) -> String {
    soon("the VM runs", || {
        let has_qemu = !processes(host, "qemu-system").is_empty();
        let shown = host.run(&["vm", "show", "web", "--format", "json"]).stdout;
        has_qemu && serde_json::from_slice::<Value>(&shown).is_ok_and(|vm| vm["state"] == "started")
    });
    let lines = console(host, "web");
    loop {
        if let Some(end) = next_of(&lines, SOON).unwrap().strip_prefix("guest: was ") {
            return end.to_owned();
        }
    }
}

/// Does what systemd does at a reboot.
fn reboot(hosts: &[Host]) {
    hosts.iter().rev().for_each(|host| signal(host, "node run", "-TERM"));
    soon("the agents have ended", || hosts.iter().all(|host| processes(host, "node run").is_empty()));
    hosts.iter().for_each(Host::switch_off);
    hosts.iter().for_each(Host::switch_on);
}

#[test]
fn guests_shut_down_before_storage_and_quorum_go() {
    let hosts = cluster();
    let (all, host) = (hosts.all(), &hosts.all()[0]);
    reboot(all);
    assert_eq!(last_end(host), "clean");

    host.refused(&["cluster", "shutdown", "--timeout", "25h"], "must be 1s to 24h");
    let done = json!({"safe": true, "stopped": ["web"], "power_cut": [], "unreachable": []});
    assert_eq!(host.json(&["cluster", "shutdown"]), done);
    assert!(processes(host, "qemu-system").is_empty());
    all.iter().for_each(Host::switch_off);
    all.iter().for_each(Host::switch_on);
    assert_eq!(last_end(host), "clean");

    signal(host, "node run", "-STOP");
    let answer = all[1].run(&["cluster", "shutdown"]);
    let said = String::from_utf8_lossy(&answer.stdout);
    assert_eq!(answer.status.code(), Some(3), "{answer:?}");
    assert!(said.contains("machines are lost: web") && !said.contains("No VM runs"), "{said}");
    all[1].ok(&["cluster", "shutdown", "--cancel"]);
}

#[test]
#[ignore = "boots a guest; the simulator has the same case"]
fn a_machine_is_not_safe_to_stop_while_its_vm_has_no_other_place() {
    let hosts = cluster();
    let host = &hosts.all()[0];
    soon("another machine may stop", || host.run(&["node", "safe-to-stop", "n2"]).status.success());
    let answer = host.run(&["node", "safe-to-stop", "n1"]);
    let said = String::from_utf8_lossy(&answer.stdout);
    assert_eq!(answer.status.code(), Some(3), "{said}");
    assert!(said.contains("VM web has no other place: it waits for a machine that rule 1 allows"), "{said}");
    host.ok(&["rule", "rm", "1"]);
    soon("its machine may stop", || host.run(&["node", "safe-to-stop", "n1"]).status.success());

    assert!(host.ok(&["ha", "whatif", "n1"]).contains("starts on"));
    hosts.all()[2].switch_off();
    soon("the VM would have no monitors", || {
        let plan = host.run(&["ha", "whatif", "n1"]).stdout;
        String::from_utf8_lossy(&plan).contains("cannot start: the monitors would lose their quorum")
    });
    assert_eq!(host.json(&["ha", "whatif", "n1"])[0]["node"], Value::Null);
}

#[test]
fn the_api_knows_that_a_vm_needs_its_machine() {
    isolated("shutdown::the_api_knows_that_a_vm_needs_its_machine", "80fdb4b4", 60, |mut clusters| {
        clusters.start(&MACHINES);
        clusters.ok("vm create web --no-start --disk 1MiB --net none --memory 128MiB --cpus 1");
        clusters.ok("rule add nodes web --on n1 --strict");
        clusters.ok("vm start web");
        let secrets = document(clusters.release, "secrets.json");
        let bearer = format!("Authorization: Bearer {}", secrets["tokens"][0]["token"].as_str().unwrap());
        soon("only its machine is needed", || {
            let (_, all) = ask(WEB, "/api/v1/safe-to-stop", &["--header", &bearer], None);
            all[0]["reasons"].to_string().contains("VM web has no other place") && all[1]["safe"] == true
        });
        assert_eq!(clusters.run("node safe-to-stop n1").status.code(), Some(3));
        clusters.ok("vm stop web");
    });
}

#[test]
#[ignore = "boots a guest twice; the simulator has the same case"]
fn a_machine_in_maintenance_shuts_its_guest_down() {
    let hosts = cluster();
    let host = &hosts.all()[0];
    assert_eq!(host.json(&["node", "maintenance", "on", "n1"])["safe"], false);
    reboot(&hosts.all()[..1]);
    host.wait_for("the machine is back", is_clean);
    host.ok(&["node", "maintenance", "off", "n1"]);
    assert_eq!(last_end(host), "clean");
}

#[test]
#[ignore = "boots a guest four times"]
fn a_shutdown_is_heard_or_says_that_it_cut_the_power() {
    let hosts = cluster();
    let host = &hosts.all()[0];
    host.ok(&["vm", "pause", "web"]);
    assert_eq!(host.ok(&["vm", "shutdown", "web"]).trim(), "VM web is stopped.");
    host.ok(&["vm", "start", "web"]);
    assert_eq!(last_end(host), "clean");

    assert!(host.ok(&["vm", "shutdown", "web", "--timeout", "1s", "--force"]).contains("its power was cut"));
    assert_eq!(why(host, "web"), ["requested", "it did not shut down: its power was cut"]);
    assert_eq!(host.json(&["vm", "shutdown", "web"])["power_cut"], false, "it was off already");

    // It still boots, and misses the first press.
    host.ok(&["vm", "start", "web"]);
    assert_eq!(host.json(&["vm", "shutdown", "web", "--timeout", "4m"])["power_cut"], false);
    host.ok(&["vm", "start", "web"]);
    assert_eq!(last_end(host), "clean");

    assert_eq!(host.json(&["cluster", "shutdown", "--timeout", "1s"])["power_cut"], json!(["web"]));
    host.wait_for_health("cairn cluster shutdown --cancel");
    host.ok(&["cluster", "shutdown", "--cancel"]);
    soon("the VM runs again", || host.json(&["vm", "show", "web"])["condition"] == "running");
}
