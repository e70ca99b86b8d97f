//! No two VMs get one address unasked, a restore loses nothing unsaid, and user data run once.
//!
//! Needs: root, e2fsprogs, nftables, guests

use super::*;
use crate::harness::soon;
use crate::vm_host::one_machine;

const SMALL: &str = "--disk 4MiB --memory 64MiB --no-start";
const NET: &str = "--net user,mac=02:00:00:00:00:01";
const IP: &str = "--ip 192.0.2.5/24";

fn current(host: &Host, vm: &str) -> Value {
    json(host, &format!("vm show {vm}"))["current"].take()
}

#[test]
fn a_duplicate_address_needs_force() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    sh(host, &format!("cairn vm create old {SMALL} {NET} {IP} && cairn vm snap create old one"));
    sh(host, "mkdir nas && cairn backup target add nas --path nas && cairn backup create old");
    refused(host, &format!("vm create new {SMALL} {NET}"), "same MAC address 02:00:00:00:00:01 as VM old");
    refused(host, &format!("vm clone old new {IP}"), "same address 192.0.2.5 as VM old");
    sh(host, "cairn vm net set old net0 --net user,mac=02:00:00:00:00:02");
    assert_eq!(current(host, "old")["guest"]["ip"][0], "192.0.2.5/24");
    sh(host, &format!("cairn vm set old --ip dhcp && cairn vm create new {SMALL} {NET} {IP}"));

    let lines = [
        &format!("vm set old {IP}"),
        &format!("vm net add old {NET}"),
        "vm snap rollback old one",
        "backup restore old --replace",
    ];
    lines.iter().for_each(|line| refused(host, line, "as VM new"));
    let generation = current(host, "old")["vmgenid"].take();
    assert!(sh(host, "cairn vm snap rollback old one --force 2>&1").contains("do not run both"));
    assert_ne!(current(host, "old")["vmgenid"], generation);

    sh(host, "cairn vm rm old --disks");
    refused(host, "backup restore old --as copy", "as VM new");
    let said = sh(host, "cairn backup restore old --as copy --unique 2>&1");
    assert!(said.contains("restored without static address 192.0.2.5/24"), "{said}");
    assert_ne!(identity(host, "copy")[1], identity(host, "new")[1]);
}

#[test]
fn a_restored_vm_has_its_schedule_and_its_labels() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    sh(host, &format!("cairn vm create db {SMALL} && mkdir nas && cairn backup target add nas --path nas"));
    sh(host, "cairn vm schedule add db --every 7d --keep 3w");
    soon("it has run", || !json(host, "vm schedule ls")[0]["newest_ms"].is_null());
    sh(host, "cairn backup create db && cairn vm rm db --disks && cairn backup restore db");
    assert_eq!(column(&json(host, "vm schedule ls"), "keep"), ["3w"]);

    sh(host, "cairn vm set db --tag prod --notes 'of Ann' --start-order 2 && cairn backup create db");
    assert!(sh(host, "cairn backup restore db --as copy 2>&1").contains("without the schedule of snapshots"));
    let copy = json(host, "vm show copy");
    assert_eq!(
        format!("{} {} {}", copy["tags"], copy["notes"], copy["start_order"]),
        r#"["prod"] "of Ann" 2"#
    );
}

#[test]
fn user_data_go_to_one_instance() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    let script_at_start = |vm: &str| {
        let grep = "grep -aoh 'SCRIPT-.' $(ls -t $(find cluster -type f -name seed) | head -n 1)";
        sh(host, &format!("cairn vm start {vm} >&2 && {{ {grep}; cairn vm stop {vm} >&2; }}"))
    };
    sh(host, r"for n in 1 2; do printf '#!/bin/sh\necho SCRIPT-%s\n' $n >$n.sh; done");
    sh(host, &format!("cairn vm create web {SMALL} --user-data 1.sh && cairn vm set web {IP}"));
    assert_eq!(script_at_start("web"), "SCRIPT-1");
    sh(host, "mkdir nas && cairn backup target add nas --path nas && cairn backup create web");
    sh(
        host,
        "cairn vm clone web clone && cairn backup restore web --as copy && cairn vm set web --dns 192.0.2.1",
    );
    assert_eq!(["web", "clone", "copy"].map(script_at_start), [""; 3]);

    assert!(sh(host, "cairn vm user-data web").ends_with("SCRIPT-1"));
    sh(
        host,
        "cairn vm clone web other --user-data 2.sh && cairn vm set web --user-data 2.sh && cairn vm set web --user ann",
    );
    sh(host, "cairn vm template clone && cairn vm clone clone fresh");
    assert_eq!(["web", "other", "fresh"].map(script_at_start), ["SCRIPT-2", "SCRIPT-2", "SCRIPT-1"]);
    sh(host, "cairn vm set web --no-user-data");
    refused(host, "vm user-data web", "has no user data");
}

#[test]
fn a_new_vm_has_a_generation_id_and_cpu_defences_and_is_warned_about_dns() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    let said = sh(host, &format!("cairn vm create web {SMALL} --dns 192.0.2.1 2>&1 && cairn vm start web"));
    let (qemu, _) = crate::harness::vm::processes(host, "guest=")[0];
    let line = std::fs::read_to_string(format!("/proc/{qemu}/cmdline")).unwrap();
    assert_eq!(
        [line.contains("vmgenid,"), line.contains("smep"), said.contains("ignore --dns")],
        [true; 3],
        "{line}"
    );
}
