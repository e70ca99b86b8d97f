//! Snapshots, clones, mirrors and backups of whole VMs. `./test --long backups` runs the ignored ones.

mod backups;
mod disaster;
mod fleet;
mod foreign_disks;
mod identities;
mod imports;
mod jobs;
mod killed;
mod mirrors;
mod moves;
mod outcomes;
mod snapshots;
mod upkeep;

use crate::harness::hosts::Host;
use crate::harness::is_clean;
use crate::harness::nbd::{Command, Nbd};
use crate::harness::served::Served;
use crate::vm_host::sh;
use cairn_core::kit::Rng;
use serde_json::Value;
use std::process::{Child, Stdio};

/// A cluster of this machine alone.
fn found_cluster(host: &Host) {
    host.init();
    sh(host, "cairn osd create --size 1GiB --dir cluster && cairn pool create vms --size 1");
    host.wait_for("the pool is clean", is_clean);
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[track_caller]
fn json(host: &Host, line: &str) -> Value {
    host.json(&words(line))
}

#[track_caller]
fn refused(host: &Host, line: &str, says: &str) {
    host.refused(&words(line), says);
}

/// One field of each entry of a list.
#[track_caller]
fn column(list: &Value, field: &str) -> Vec<String> {
    list.as_array().unwrap().iter().map(|entry| entry[field].as_str().unwrap().to_owned()).collect()
}

/// Creates the stopped VM `web` with two disks, UEFI variables and a CD.
fn create_web(host: &Host) {
    sh(
        host,
        "head -c 64K /dev/urandom >noise && cairn image import noise vms/web.data --size 8MiB &&
         cairn vm create web --from noise --disk 8MiB --iso noise --memory 128MiB --cpus 1 --uefi --no-start &&
         cairn vm set web --attach vms/web.data",
    );
}

/// Writes blocks of 4 KiB of noise, with this distance in bytes.
fn scatter(host: &Host, image: &str, seed: u64, count: u64, distance: u64) {
    let (mut served, mut rng) = (Served::forced_on(host, image), Rng::new(seed));
    let mut nbd = Nbd::connect(&served.socket).unwrap();
    for index in 0..count {
        let data: Vec<u8> = (0..512).flat_map(|_| rng.next().to_le_bytes()).collect();
        nbd.send(index, Command::Write { offset: index * distance, data: &data }).unwrap();
        assert_eq!(nbd.reply().unwrap(), (index, 0));
    }
    drop(nbd);
    assert!(served.stop().success());
}

/// Checksums of the images of a VM like that of [`create_web`]. Their names end with `suffix`.
#[track_caller]
fn content(host: &Host, vm: &str, suffix: &str) -> String {
    let export = format!("cairn image export vms/{vm}$part{suffix} - >exported; cksum <exported");
    sh(host, &format!("set -e; for part in '' .data .uefi .iso; do {export}; done"))
}

/// The UUID and the network cards of a VM.
#[track_caller]
fn identity(host: &Host, vm: &str) -> [String; 2] {
    let shown = &json(host, &format!("vm show {vm}"))["current"];
    [&shown["uuid"], &shown["nets"][0]["mac"]].map(|text| text.as_str().unwrap().to_owned())
}

/// The hardware of `web` without its generation ID, which is new whenever its disks go back in time.
#[track_caller]
fn lasting_hardware(host: &Host) -> Value {
    let mut hardware = json(host, "vm show web")["current"].take();
    hardware["vmgenid"].take();
    hardware
}

/// Starts a command, and kills it as soon as a condition holds. It must not have ended by then.
#[track_caller]
fn kill_when(host: &Host, line: &str, condition: impl FnMut() -> bool) {
    let mut child: Child = host.command(&words(line)).stdout(Stdio::null()).spawn().unwrap();
    crate::harness::soon(line, condition);
    child.kill().unwrap();
    assert_eq!(child.wait().unwrap().code(), None, "{line} has ended by itself");
}
