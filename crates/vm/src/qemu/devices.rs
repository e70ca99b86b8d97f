//! Disks and cards as QEMU takes them. The command line and hotplug both use these, since a guest migrates from a QEMU
//! that got a device in one way to one that gets it in the other. Disks must state their SATA ports.

use super::command::{QUEUE_LEN, disk_name, is_vhost};
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::{Disk, DiskKind, Forward, Net, NetModel};
use serde_json::{Value, json};

/// The PCI bridge of a VM with hotplug.
pub(super) const BRIDGE: &str = "slots";
/// Queues of a disk with vhost-user. One thread serves all, so more would only cost file descriptors.
const QUEUES_MAX: u16 = 8;
const FIRST_DISK_ADDRESS: u8 = 0x4;
const FIRST_NET_ADDRESS: u8 = 0x10;

/// The root bus of i440fx takes devices while the guest runs. That of Q35 does not.
pub(super) fn has_bridge(hardware: &Hardware) -> bool {
    hardware.has_hotplug && !hardware.machine.is_i440fx()
}

fn pci(hardware: &Hardware, id: &str, address: u8) -> Value {
    let mut device = json!({"id": id, "addr": format!("{address:#x}")});
    if has_bridge(hardware) {
        device["bus"] = BRIDGE.into();
    }
    device
}

fn sata_id(port: u8) -> String {
    format!("sata{port}")
}

fn sata(hardware: &Hardware, driver: &str, port: u8) -> Value {
    let controller = if hardware.machine.is_i440fx() { "ahci" } else { "ide" };
    json!({"driver": driver, "id": sata_id(port), "bus": format!("{controller}.{port}")})
}

pub(super) fn cd_drive(hardware: &Hardware, port: u8) -> Value {
    sata(hardware, "ide-cd", port)
}

pub fn disk_id(slot: u8, disk: &Disk) -> String {
    disk.sata_port.map_or_else(|| format!("disk{slot}-device"), sata_id)
}

pub(super) fn disk(hardware: &Hardware, slot: u8, disk: &Disk) -> Value {
    let (name, pci) =
        (disk_name(slot.into()), pci(hardware, &disk_id(slot, disk), FIRST_DISK_ADDRESS + slot));
    let drive = json!({
        "drive": name, "serial": name, "write-cache": "on", "physical_block_size": hardware.physical_block_bytes(),
        // A guest would give up its file system after an error. It waits until the disk is back.
        "werror": "stop", "rerror": "stop",
    });
    match disk.sata_port {
        Some(port) if disk.kind == DiskKind::Cdrom => {
            merged([cd_drive(hardware, port), json!({"drive": name})])
        }
        // A guest takes it for an SSD, so it discards and does not defragment.
        Some(port) => merged([sata(hardware, "ide-hd", port), drive, json!({"rotation_rate": 1})]),
        None if disk.is_scsi => {
            let place = json!({"id": disk_id(slot, disk), "bus": "scsi.0", "scsi-id": slot, "lun": 0});
            merged([place, drive, json!({"driver": "scsi-hd", "rotation_rate": 1})])
        }
        None if is_vhost(hardware, disk) => {
            let queues = json!({"num-queues": hardware.cpus.min(QUEUES_MAX), "queue-size": QUEUE_LEN});
            merged([pci, queues, json!({"driver": "vhost-user-blk-pci", "chardev": name})])
        }
        None => merged([pci, drive, json!({"driver": "virtio-blk-pci", "iothread": "io"})]),
    }
}

/// The block nodes of a disk with NBD, the lowest first.
pub(super) fn nodes(name: &str, kind: DiskKind) -> Vec<Value> {
    let first = connection_name(name, "first");
    match kind {
        DiskKind::Disk => vec![connection(name, &first), growable(name, &first)],
        DiskKind::ReadOnly | DiskKind::Cdrom => vec![nbd(name, true)],
    }
}

/// A disk that this process serves. It waits as long as the process exists: the lease decides, not QEMU.
pub(super) fn nbd(name: &str, is_read_only: bool) -> Value {
    json!({
        "driver": "nbd", "node-name": name, "read-only": is_read_only, "export": name,
        "server": {"type": "unix", "path": name}, "reconnect-delay": 86_400, "open-timeout": 30,
        "cache": {"direct": true, "no-flush": false}, "discard": "unmap", "detect-zeroes": "unmap",
    })
}

pub(super) fn connection_name(disk: &str, which: impl std::fmt::Display) -> String {
    format!("{disk}-{which}")
}

pub(super) fn connection(disk: &str, name: &str) -> Value {
    let mut node = nbd(disk, false);
    node["node-name"] = name.into();
    node
}

/// A disk whose connection can be replaced while the guest runs.
pub(super) fn growable(disk: &str, connection: &str) -> Value {
    json!({
        "driver": "raw", "node-name": disk, "file": connection,
        "cache": {"direct": true, "no-flush": false}, "discard": "unmap",
    })
}

pub(super) fn netdev_id(slot: u8) -> String {
    format!("net{slot}")
}

pub fn card_id(slot: u8) -> String {
    format!("net{slot}-device")
}

/// The machine's end of a card on a bridge. `tap` is the number or the name of a descriptor that QEMU has.
pub fn tap(slot: u8, net: &Net, tap: &str, has_vhost_net: bool) -> Value {
    let vhost = has_vhost_net && net.model == NetModel::Virtio;
    json!({"type": "tap", "id": netdev_id(slot), "fd": tap, "vhost": vhost})
}

/// The same for a card behind NAT.
pub fn nat(slot: u8, forwards: &[Forward]) -> Value {
    let forward =
        |it: &Forward| json!({"str": format!("{}::{}-:{}", it.protocol, it.host_port, it.guest_port)});
    json!({"type": "user", "id": netdev_id(slot), "hostfwd": forwards.iter().map(forward).collect::<Value>()})
}

pub fn card(hardware: &Hardware, slot: u8, net: &Net) -> Value {
    let driver = if net.model == NetModel::Virtio { "virtio-net-pci" } else { "e1000" };
    let mut card =
        json!({"driver": driver, "netdev": netdev_id(slot), "mac": net.mac.to_string(), "romfile": ""});
    if hardware.has_vhost_net && net.model == NetModel::Virtio {
        // The vhost-net of older kernels lacks it, and a guest that has it could not migrate there.
        card["queue_reset"] = false.into();
    }
    if let Some(mtu) = net.mtu {
        card["host_mtu"] = mtu.into();
    }
    merged([pci(hardware, &card_id(slot), FIRST_NET_ADDRESS + slot), card])
}

fn merged<const N: usize>(parts: [Value; N]) -> Value {
    parts.iter().filter_map(Value::as_object).flat_map(Clone::clone).collect()
}
