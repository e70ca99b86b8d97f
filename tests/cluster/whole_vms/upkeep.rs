//! Backups that are listed can be restored: damage, verification, jobs, encryption, single disks.
//!
//! Needs: root, qemu-utils, e2fsprogs, nftables, guests

use super::*;
use crate::harness::soon;
use crate::vm_host::{becomes, health_forgets, one_machine};
use std::io::BufRead;

/// Whether each backup of a VM is listed as intact.
fn intact(host: &Host, vm: &str) -> Vec<bool> {
    let all = json(host, &format!("backup ls {vm}"));
    all["backups"].as_array().unwrap().iter().map(|it| it["problem"].is_null()).collect()
}

#[test]
fn no_backup_builds_on_a_cut_file_and_health_tells() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    create_web(host);
    sh(host, "mkdir nas && cairn backup target add nas --path nas && cairn backup create web");
    sh(host, "truncate -s 0 nas/web-*/0000000000000000-*.zst && cairn backup create web");
    sh(host, "cairn backup restore web --as copy");
    assert_eq!(content(host, "copy", ""), content(host, "web", ""));
    assert_eq!(intact(host, "web"), [false, true]);
    host.wait_for_health("1 of the backups of VM web in nas cannot be restored");

    sh(host, "rm nas/web-*/*.json; ! cairn backup verify");
    host.wait_for_health("VM web has no restorable backup in nas");
    soon("the metric has both", || host.metric("cairn_vm_backups_damaged") == 2.0);
    sh(host, "cairn backup create web && cairn backup rm web --damaged");
    health_forgets(host, "BACKUP_");
    assert_eq!(intact(host, "web"), [true]);
}

#[test]
fn a_job_covers_tagged_vms_verifies_and_starts_afresh() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    create_web(host);
    sh(host, "mkdir nas && cairn backup target add nas --path nas");
    sh(host, "cairn backup job add --tag prod --every 7d --keep 200h --verify-every 1s");
    assert_eq!(column(&json(host, "vm schedule ls"), "vm"), [""; 0]);
    sh(host, "cairn vm set web --tag prod");
    soon("the job has run", || !json(host, "vm schedule ls")[0]["newest_ms"].is_null());

    // As a disk would: the file keeps its length and its time.
    let flip = "cp -p $f old && printf x | dd of=$f conv=notrunc status=none && touch -r old $f";
    sh(host, &format!("for f in nas/web-*/*.zst; do {flip}; done; cairn vm schedule run web --backup nas"));
    host.wait_for_health("BACKUP_DAMAGED");
    soon("it has made a whole one", || intact(host, "web").starts_with(&[false, false, true]));

    sh(host, "cairn backup job set --tag prod --full-every 1s && cairn vm schedule run web --backup nas");
    soon("it has run again", || intact(host, "web").len() > 3);
    assert!(json(host, "backup ls web")["backups"][3]["stored"].as_u64() > Some(128 << 10));
    sh(host, "cairn backup restore web --as copy");
    assert_eq!(content(host, "copy", ""), content(host, "web", ""));
    assert_eq!(column(&json(host, "vm schedule ls"), "vm"), ["copy", "web"]);
    sh(host, "cairn vm set copy --tag no-backup");
    assert_eq!(column(&json(host, "vm schedule ls"), "vm"), ["web"]);
}

#[test]
fn an_encrypted_backup_is_restored_and_served_only_with_its_key() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    create_web(host);
    sh(host, "mkdir nas && cairn backup target add nas --path nas --key-file key --new-key");
    scatter(host, "vms/web.data", 1, 5, 1 << 20);
    sh(host, "cairn backup create web --note confidential && ! grep -r confidential nas");
    scatter(host, "vms/web.data", 2, 3, 3 << 20);
    sh(host, "cairn backup create web && cairn backup verify && printf '%064d' 0 >wrong");
    refused(host, "backup target rm nas", "forget the key");
    sh(host, "cairn backup target rm nas --force");
    refused(host, "backup ls --path nas", "--key-file");
    refused(host, "backup target add nas --path nas --key-file wrong", "wrong key");
    sh(host, "cairn backup restore web --as copy --path nas --key-file key");
    assert_eq!(content(host, "copy", ""), content(host, "web", ""));

    let serve = "backup serve web --path nas --key-file key --socket disk.sock --disk";
    refused(host, &format!("{serve} disk7"), "only disk0, disk2");
    let mut server = host.command(&words(&format!("{serve} disk2"))).stdout(Stdio::piped()).spawn().unwrap();
    std::io::BufReader::new(server.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let uri = "'nbd+unix:///?socket=disk.sock'";
    sh(
        host,
        &format!("cairn image export vms/web.data - >data && qemu-img compare -f raw -F raw data {uri}"),
    );
    sh(host, &format!("! qemu-io -f raw -c 'write 0 512' {uri} && kill {}", server.id()));
    assert!(server.wait().unwrap().success());
}

#[test]
fn a_backup_has_a_disk_whose_detachment_is_pending() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    sh(host, "cairn vm create web --disk 8MiB --memory 64MiB --os other --no-start");
    sh(host, "cairn vm disk add web --size 4MiB && cairn vm start web");
    becomes(host, "running");
    assert!(sh(host, "cairn vm disk detach web disk1").contains("Pending"));
    sh(host, "mkdir nas && cairn backup target add nas --path nas && cairn backup create web --no-freeze");
    assert_eq!(json(host, "backup ls")["backups"][0]["size"], 12 << 20);
    refused(host, "vm disk detach web disk0", "nothing to boot from");
}

#[test]
fn only_what_is_damaged_now_is_removed_and_a_vanished_folder_is_noticed() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    create_web(host);
    sh(host, "mkdir nas && cairn backup target add nas --path nas --key-file key --new-key");
    sh(host, "cairn backup create web && mkdir rescue && cp -a nas/web-* rescue && printf '%064d' 0 >wrong");
    for key in ["", " --key-file wrong"] {
        refused(host, &format!("backup rm web --damaged --path rescue{key}"), "may be intact");
    }
    sh(host, "cairn backup verify --path rescue --key-file key");

    sh(host, "truncate -s 9 nas/web-*/*.zst && ! cairn backup verify && cp rescue/web-*/*.zst nas/web-*/");
    sh(host, "cairn backup rm web --damaged");
    assert_eq!(intact(host, "web"), [true]);

    sh(host, "rm -r nas/web-*");
    refused(host, "backup verify", "all backups of VM web have vanished");
    host.wait_for_health("VM web has no restorable backup in nas");
    sh(host, "cairn backup rm web --damaged");
    health_forgets(host, "BACKUP_");

    sh(host, "cairn backup create web && rm -r nas/web-* && cairn backup job add --every 7d");
    host.wait_for_health("BACKUP_DAMAGED");
    soon("it says why", || sh(host, "cairn vm schedule ls").contains("all earlier ones have vanished"));
}
