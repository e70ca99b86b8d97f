//! Who gets in over the Ceph protocol, and in which modes.
//!
//! Needs: rbd

use crate::harness::ceph::{self, CephClient};
use crate::harness::nbd::{Command, Nbd};
use crate::harness::served::Served;
use crate::harness::soon;
use std::fs::{read, read_to_string, write};
use std::io::Write as _;
use std::process::Stdio;

const DENIED: &str = "Permission denied";
const NOT_PERMITTED: &str = "Operation not permitted";

#[test]
fn a_client_needs_a_valid_key_for_the_pool_and_the_protocol_enabled() {
    let cluster = ceph::cluster();
    let (client, operator) = (CephClient::hypervisor(&cluster, "hv"), CephClient::operator(&cluster, "op"));
    cluster.ok(&["pool", "create", "other", "--pg-num", "1"]);
    operator.ok("rbd create other/secret --size 4");
    client.ok("rbd create vms/own --size 4");
    for line in ["rbd info other/secret", "rados -p other ls", "rados -p other rm rbd_id.secret"] {
        client.refused(line, NOT_PERMITTED);
    }

    let wrong = read_to_string(operator.keyring()).unwrap().replace("client.op", "client.hv");
    write(cluster.path("wrong"), wrong).unwrap();
    client.refused("rbd ls vms --keyring wrong", DENIED);
    client.refused("rbd ls vms --auth_client_required none", DENIED);

    cluster.ok(&["auth", "revoke", "hv"]);
    client.refused("rbd ls vms", DENIED);
    operator.ok("rbd info other/secret");

    cluster.ok(&["ceph", "disable"]);
    operator.refused("rbd ls vms --client_mount_timeout 0.2", "couldn't connect");
    cluster.ok(&["ceph", "enable"]);
    soon("the same key works again", || operator.run("rbd ls vms").stdout == b"own\n");
}

#[test]
fn data_passes_in_crc_and_in_secure_mode() {
    let cluster = ceph::cluster();
    let client = CephClient::hypervisor(&cluster, "hv");
    // Its length is no multiple of a block of the cipher.
    let data: Vec<u8> = (0..5_000_003_u32).map(|at| (at % 251) as u8).collect();
    write(cluster.path("data"), &data).unwrap();
    let rbd =
        |mode, line| client.ok(&format!("rbd --ms_client_mode {mode} --ms_mon_client_mode {mode} {line}"));
    for (writer, reader) in [("crc", "secure"), ("secure", "crc")] {
        rbd(writer, format!("import data vms/{writer}"));
        rbd(reader, format!("export vms/{writer} {writer}"));
        assert!(read(cluster.path(writer)).unwrap() == data);
    }
}

#[test]
fn no_command_changes_a_disk_under_a_librbd_that_writes_it() {
    let cluster = ceph::cluster();
    let client = CephClient::hypervisor(&cluster, "hv");
    client.ok("rbd create vms/a --size 8");
    client.ok("rbd snap create vms/a@s");
    client.ok("rbd export-diff vms/a diff");
    let mut command = client.command("qemu-io");
    let mut qemu = command
        .args(["-f", "raw", "-t", "none", &client.uri("vms/a")])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    writeln!(qemu.stdin.as_ref().unwrap(), "write -P 7 4M 4k").unwrap();
    soon("it has the lock", || client.ok("rbd lock ls vms/a").contains("auto"));
    std::thread::scope(|scope| {
        for line in [
            "image snap rollback vms/a@s --force",
            "image resize vms/a --size 4MiB --allow-shrink --force",
            "image import-diff diff vms/a",
        ] {
            scope.spawn(|| cluster.refused(&Vec::from_iter(line.split(' ')), "in use by session"));
        }
    });
    assert!(qemu.wait().unwrap().success());
    client.ok(&format!("qemu-io -f raw -c 'read -P 7 4M 4k' '{}'", client.uri("vms/a")));
    cluster.ok(&["image", "snap", "rollback", "vms/a@s"]);
}

#[test]
fn rbd_reads_a_diff_that_ends_with_no_snapshot_and_a_gateway_takes_over_only_by_force() {
    let cluster = ceph::cluster();
    let client = CephClient::hypervisor(&cluster, "hv");
    for name in ["a", "b"] {
        client.ok(&format!("rbd create vms/{name} --size 1"));
        client.ok(&format!("rbd snap create vms/{name}@s"));
    }
    let write = |served: &Served| {
        let mut nbd = Nbd::connect(&served.socket).unwrap();
        nbd.send(1, Command::Write { offset: 0, data: &[7; 4096] }).unwrap();
        assert_eq!(nbd.reply().unwrap(), (1, 0));
    };
    let guest = Served::by_librbd(&cluster, &client, "vms/a");
    write(&guest);
    // The next server has the same path.
    std::fs::remove_file(&guest.socket).unwrap();
    cluster.refused(&["nbd", "serve", "vms/a", "--socket", "s"], "of client.hv at 127.0.0.1 (an RBD client");
    let mut gateway = Served::with(&cluster, "vms/a", "--force");
    write(&gateway);
    assert!(gateway.stop().success());

    cluster.ok(&["image", "export-diff", "vms/a", "diff", "--from-snap", "s"]);
    client.ok("rbd import-diff diff vms/b");
    client.ok(&format!("qemu-io -f raw -c 'read -P 7 0 4k' '{}'", client.uri("vms/b")));
    assert_eq!(client.json("rbd snap ls vms/b").as_array().unwrap().len(), 1);
}
