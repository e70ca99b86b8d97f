//! A cluster in use is upgraded, and then takes up what the new release offers.
//!
//! Needs: root, fio, e2fsprogs, nftables, guests, rbd

use super::{Programs, goes_on, install};
use crate::harness::hosts::Host;
use crate::harness::load::{Blocks, Load};
use crate::harness::served::Served;
use crate::harness::{SOON, report_time, soon};
use crate::migration::{create_calm, next};
use serde_json::Value;
use std::time::Duration;

#[track_caller]
fn run(host: &Host, line: &str) -> Value {
    host.json(&line.split(' ').collect::<Vec<_>>())
}

fn first_disk(host: &Host, vm: &str) -> String {
    run(host, &format!("vm show {vm}"))["disks"][0]["image"].as_str().unwrap().to_owned()
}

fn export(host: &Host, image: &str) -> Vec<u8> {
    let output = host.run(&["image", "export", image, "-"]);
    assert!(output.stdout.iter().any(|byte| *byte != 0), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Returns the arguments that name a new backup, and the disk as its snapshot has it.
fn back_up(host: &Host, vm: &str) -> (String, Vec<u8>) {
    let (made, disk) = (run(host, &format!("backup create {vm}")), first_disk(host, vm));
    let snapshots = run(host, &format!("image snap ls {disk}"));
    let newest = snapshots.as_array().unwrap().last().unwrap()["snapshot"].as_str().unwrap();
    let content = export(host, &format!("{disk}@{}", newest.rsplit('@').next().unwrap()));
    (format!("{vm} --backup {}", made["backup"].as_str().unwrap()), content)
}

#[test]
#[ignore = "needs the previous release: ./test --long features"]
fn an_upgraded_cluster_is_encrypted_and_coded_under_load_and_restores_its_backups() {
    let programs = Programs::of_release();
    let hosts = programs.old_cluster();
    let (all @ [n1, n2, n3], _neighbour) = (hosts.all(), hosts.connect_guests()) else { unreachable!() };
    // With a second disk, each OSD can be drained.
    all.iter().for_each(|host| drop(run(host, "osd create --size 1GiB --no-encryption --dir DIR")));
    create_calm(all);
    let content: Vec<u8> = (0..6_u64 << 20).flat_map(u64::to_le_bytes).collect();
    std::fs::write(n1.path("content"), &content).unwrap();
    run(n1, "vm create wiki --from content --memory 128MiB --no-start");
    std::fs::create_dir(n1.path("nas")).unwrap();
    n1.ok(&["backup", "target", "add", "nas", "--path", n1.path("nas").to_str().unwrap()]);
    run(n1, "ceph enable");
    run(n3, "auth create qemu --ceph --out qemu --kind hypervisor --pool vms");
    for image in ["native", "librbd"] {
        run(n1, &format!("image create vms/{image} --size 8MiB"));
    }
    let clients = [Served::on(n2, "vms/native"), Served::by_librbd_on(n3, "vms/librbd", "qemu")];
    let loads = clients
        .each_ref()
        .map(|served| Load::paced(&served.socket, Blocks::zeros(2048), Duration::from_millis(20)));
    let (_, boot, number) = next(all, n1);
    let (guest, mut backups) = (&mut (boot, number), Vec::new());
    let mut check = |after: &str| {
        goes_on(all, guest);
        for (load, client) in loads.iter().zip(["the old gateway", "librbd"]) {
            load.wait_for_answers(100, SOON);
            report_time(&format!("the longest request of {client} until {after}"), load.longest_wait());
        }
        backups.extend(["web", "wiki"].map(|vm| back_up(n1, vm)));
        n1.wait_for_health("HEALTH_OK");
    };
    check("the full backup");
    check("the incremental backup");

    all.iter().for_each(|host| install(host, &programs.new));
    run(n1, "upgrade");
    check("the upgrade is done");

    for line in ["upgrade finish", "encryption protect", "encryption convert"] {
        run(n1, line);
    }
    let status = run(n1, "encryption status");
    assert_eq!(
        Vec::from_iter(status["osds"].as_array().unwrap().iter().map(|osd| &osd["state"])),
        ["protected"; 6]
    );
    check("all is encrypted");

    run(n1, "pool set vms coding 4+2");
    run(n1, "pool set vms coding_eager on");
    soon("the data is coded", || {
        run(n1, "df")["pools"][0]["coding"]["coded_bytes"].as_u64() >= Some(content.len() as u64)
    });
    check("the pool is coded");

    for (number, (backup, content)) in backups.iter().enumerate() {
        // The name sorts after that of the guest, which has to be first in the list.
        let name = format!("x{number}");
        run(n1, &format!("backup restore {backup} --as {name}"));
        assert!(export(n1, &first_disk(n1, &name)) == *content, "{backup} differs");
    }
    assert!(export(n1, &first_disk(n1, "wiki")) == content);
    goes_on(all, guest);
    for (load, served) in loads.into_iter().zip(&clients) {
        let mut ended = load.stop();
        assert!(!ended.is_cut_off);
        ended.blocks.verify(&served.socket);
    }
}
