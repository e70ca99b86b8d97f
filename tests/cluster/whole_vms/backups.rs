//! Backups of a stopped VM, and targets that fail.
//!
//! Needs: root, e2fsprogs, nftables, guests

use super::*;
use crate::harness::soon;
use crate::vm_host::{health_forgets, one_machine};

/// The bytes of all files in the target.
pub fn used(host: &Host) -> u64 {
    sh(host, "find nas -type f -printf '%s\\n'").lines().map(|len| len.parse::<u64>().unwrap()).sum()
}

/// Backs `web` up after this many bytes were written, and returns the id.
#[track_caller]
pub fn back_up_changes(host: &Host, changed: u64) -> String {
    let packets = || sh(host, "cat /sys/class/net/lo/statistics/rx_bytes").parse::<u64>().unwrap();
    let (before, sent, made) = (used(host), packets(), json(host, "backup create web"));
    let (sent, read, stored) = (packets() - sent, made["read"].as_u64().unwrap(), used(host) - before);
    eprintln!("{changed} bytes changed: {read} read, {stored} stored, {sent} in all packets of the cluster");
    assert!([read, stored].iter().all(|bytes| (changed..=changed * 12 / 10).contains(bytes)));
    made["backup"].as_str().unwrap().to_owned()
}

fn ids(host: &Host) -> Vec<String> {
    column(&json(host, "backup ls")["backups"], "id")
}

/// Flips a bit in the largest file of the target.
pub fn flip(host: &Host) {
    let path = host.path(&sh(host, "ls -S nas/*/*.zst | head -n 1"));
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[50_000] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

#[test]
fn backups_are_incremental_and_survive_their_target_failing() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    create_web(host);
    refused(host, "backup create web", "there is no backup target");
    refused(host, "backup target add nas --path nas", "there is no directory");
    sh(host, "mkdir nas && cairn backup target add nas --path nas && cairn backup create web");
    scatter(host, "vms/web", 1, 100, 20 << 12);
    let (second, then) = (back_up_changes(host, 100 << 12), content(host, "web", ""));
    sh(host, "cairn image resize vms/web.data --size 12MiB");
    scatter(host, "vms/web.data", 2, 60, 50 << 12);

    // Each script has its own mounts.
    let full = "cp -a nas kept && mount -t tmpfs -o size=$(($(du -sk kept | cut -f1) + 64))k full nas &&
                cp -a kept/. nas && ! cairn backup create web 2>&1 && diff -r kept nas";
    assert!(sh(host, full).contains("is full; older backups are intact"));
    let unmounted = "mount -t tmpfs empty nas && ! cairn backup create web 2>&1 && [ -z \"$(ls nas)\" ]";
    assert!(sh(host, unmounted).contains("is it mounted?"));
    let missing = "mv nas away && ! cairn backup create web 2>&1 && [ ! -e nas ] && mv away nas";
    assert!(sh(host, missing).contains("there is no directory"));
    back_up_changes(host, 60 << 12);
    assert_eq!(column(&json(host, "vm snap ls web"), "kind"), ["backup"]);

    sh(host, &format!("cairn backup rm web {}", ids(host)[0]));
    refused(host, "backup restore web", "VM web exists");
    sh(host, "mount --bind -o ro nas nas && cairn backup restore web --path nas --as copy");
    assert_eq!(content(host, "copy", ""), content(host, "web", ""));
    assert_ne!(identity(host, "copy"), identity(host, "web"));

    flip(host);
    let images = json(host, "image ls vms");
    refused(host, "backup verify --path nas --conf none", "2 of 2 backups cannot be restored");
    refused(host, "backup restore web --as other", "is damaged");
    assert_eq!(json(host, "image ls vms"), images);
    flip(host);
    assert_eq!(json(host, "backup verify")["verified"], 2);
    sh(host, &format!("cairn backup restore web --backup {second} --replace"));
    assert_eq!(content(host, "web", ".2"), then);

    assert!(sh(host, "cairn vm rename web shop && cairn backup ls shop").contains("web (now shop)"));
    let said = sh(host, "cairn backup create shop && cairn vm rm shop --disks");
    assert!(said.contains("had earlier are left: vms/web, vms/web.iso, vms/web.uefi."), "{said}");
    assert_eq!(column(&json(host, "backup ls shop")["backups"], "vm"), ["web", "web", "shop"]);
    refused(host, "backup ls shpo", "there is no backup of VM shpo");
    let listed = sh(host, "cairn vm rename copy shop && cairn backup create shop && cairn backup ls shop");
    assert_eq!(listed.matches("gone)").count(), 3, "{listed}");

    refused(host, "vm create copy", "VM shop has it");

    // Neither of these images has the name that a new one would get.
    for change in ["vm set shop --tpm on && cairn vm rename shop db", "backup restore db --replace"] {
        sh(host, &format!("cairn {change} && cairn backup create db"));
        let before = json(host, "vm show db")["current"].take();
        sh(host, "cairn vm set db --tpm off && cairn vm set db --tpm on");
        assert_eq!(json(host, "vm show db")["current"], before);
        assert!(!sh(host, "cairn image ls vms").contains("db.tpm"));
    }
}

#[test]
#[ignore = "takes a minute"]
fn scheduled_backups_are_pruned_and_health_tells_of_a_missing_target() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    create_web(host);
    sh(host, "mkdir nas && cairn backup target add nas --path nas && cairn backup create web");
    sh(host, "cairn vm schedule add web --backup nas --every 5s --keep 5s");
    soon("a scheduled backup", || ids(host).len() > 1);
    let early = ids(host);
    soon("it is pruned", || !ids(host).contains(&early[1]));
    assert_eq!(ids(host)[0], early[0]);

    sh(host, "mv nas away && mkdir nas && cairn vm rename web shop");
    host.wait_for_health("the backup of VM shop to nas fails");
    // An image that guests only read has no snapshots, and its change is noticed all the same.
    scatter(host, "vms/web.iso", 1, 1, 0);
    sh(host, "rmdir nas && mv away nas");
    health_forgets(host, "SCHEDULE_FAILED");
    refused(host, "backup target rm nas", "VM shop is backed up");
    sh(host, "cairn backup verify && cairn backup restore shop --as copy");
    assert_eq!(content(host, "copy", ""), content(host, "web", ""));
}

// Needs: time
#[test]
#[ignore = "takes minutes"]
fn a_huge_disk_needs_little_memory_and_killed_commands_leave_nothing() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    sh(host, "head -c 300M /dev/urandom >noise && cairn vm create web --from noise --disk 64TiB --no-start");
    sh(host, "mkdir nas && cairn backup target add nas --path nas");
    let is_writing = || !sh(host, "find nas -name 'partial-*' -size +2M").is_empty();
    let measured = |line: &str| {
        let kib: u64 =
            sh(host, &format!("env time -f %M -o peak cairn {line} >/dev/null && cat peak")).parse().unwrap();
        eprintln!("{line}: {} MiB of memory", kib >> 10);
        assert!(kib < 256 << 10);
    };
    measured("backup create web");
    let (first, before) = (ids(host), used(host));
    kill_when(host, "backup create web --full", is_writing);
    assert_eq!(ids(host), first);
    scatter(host, "vms/web", 1, 1_000, 64 << 30);
    measured("backup create web");
    assert!(used(host) - before <= (1_000 << 12) * 12 / 10);
    assert_eq!(column(&json(host, "vm snap ls web"), "kind"), ["backup"]);
    measured("backup verify");

    let sum =
        || sh(host, "cairn image diff vms/web | cksum; cairn image export vms/web - | head -c 300M | cksum");
    let data = sum();
    sh(host, "cairn vm rm web --disks");
    let is_filling = || sh(host, "cairn object ls vms").matches("rbd_data").count() > 3;
    soon("the data is deleted", || !is_filling());
    kill_when(host, "backup restore web", is_filling);
    assert_eq!(json(host, "vm ls"), serde_json::json!([]));
    refused(host, "image export vms/web -", "is incomplete");
    // A mgr looks for such images soon after its start, and then once an hour.
    host.switch_off();
    host.switch_on();
    host.wait_for("the pool is clean", is_clean);
    soon("the mgr removes the image", || !sh(host, "cairn image ls vms").contains("web"));
    kill_when(host, "backup restore web", is_filling);
    measured("backup restore web");
    assert_eq!((column(&json(host, "image ls vms"), "name"), sum()), (vec!["web".to_owned()], data));
}
