//! Adds and removes the devices of a running QEMU. Disks must state their SATA ports.

use super::command::{disk_name, is_vhost};
use super::devices::{self, connection_name, disk_id, netdev_id};
use super::qmp::{Qmp, QmpError};
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::{Disk, DiskKind};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Polls until a guest has released a device.
const POLLS_MAX: usize = 100;

async fn names(qmp: &Qmp, command: &str, arguments: Value, key: &str) -> Result<BTreeSet<String>, QmpError> {
    let list = qmp.execute(command, arguments).await?;
    Ok(list.as_array().into_iter().flatten().filter_map(|it| Some(it[key].as_str()?.to_owned())).collect())
}

/// The ids of the devices that QEMU has.
pub async fn present(qmp: &Qmp) -> Result<BTreeSet<String>, QmpError> {
    names(qmp, "qom-list", json!({"path": "/machine/peripheral"}), "name").await
}

/// Asks the guest to release a device. Returns whether it has; otherwise it may still do so later.
pub async fn unplug(qmp: &Qmp, id: &str) -> Result<bool, QmpError> {
    let asked = qmp.execute("device_del", json!({"id": id})).await;
    for _ in 0..POLLS_MAX {
        if !present(qmp).await?.contains(id) {
            return Ok(true);
        }
        sleep(POLL_INTERVAL).await;
    }
    asked.map(|_| false)
}

/// Connects QEMU to a disk that is served, and shows it to the guest. After an error, call [`forget_disk`].
pub async fn add_disk(qmp: &Qmp, hardware: &Hardware, slot: u8, disk: &Disk) -> Result<(), QmpError> {
    let name = disk_name(slot.into());
    if is_vhost(hardware, disk) {
        let socket = json!({"addr": {"type": "unix", "data": {"path": name}}, "server": false});
        qmp.execute("chardev-add", json!({"id": name, "backend": {"type": "socket", "data": socket}}))
            .await?;
    } else {
        for node in devices::nodes(&name, disk.kind) {
            qmp.execute("blockdev-add", node).await?;
        }
    }
    match disk.kind {
        DiskKind::Cdrom => change_cd(qmp, &disk_id(slot, disk), Some(&name)).await,
        _ => qmp.execute("device_add", devices::disk(hardware, slot, disk)).await.map(drop),
    }
}

/// Fills or empties a drive, also if the guest has locked it.
pub async fn change_cd(qmp: &Qmp, id: &str, node: Option<&str>) -> Result<(), QmpError> {
    qmp.execute("blockdev-open-tray", json!({"id": id, "force": true})).await?;
    qmp.execute("blockdev-remove-medium", json!({"id": id})).await?;
    match node {
        Some(node) => qmp.execute("blockdev-insert-medium", json!({"id": id, "node-name": node})).await?,
        None => set_boot_index(qmp, id, -1).await?,
    };
    qmp.execute("blockdev-close-tray", json!({"id": id})).await.map(drop)
}

/// Closes whatever connections QEMU has to a disk that the guest does not have.
pub async fn forget_disk(qmp: &Qmp, slot: u8) -> Result<(), QmpError> {
    let name = disk_name(slot.into());
    if names(qmp, "query-chardev", json!({}), "label").await?.contains(&name) {
        when_unused(qmp, "chardev-remove", json!({"id": name})).await?;
    }
    // In the order of their names, the disk comes before its connections.
    for node in names(qmp, "query-named-block-nodes", json!({"flat": true}), "node-name").await? {
        if node == name || node.starts_with(&connection_name(&name, "")) {
            when_unused(qmp, "blockdev-del", json!({"node-name": node})).await?;
        }
    }
    Ok(())
}

/// QEMU frees a device a moment after it has left its list.
async fn when_unused(qmp: &Qmp, command: &str, arguments: Value) -> Result<Value, QmpError> {
    for _ in 0..POLLS_MAX {
        match qmp.execute(command, arguments.clone()).await {
            Err(QmpError::Rejected { .. }) => sleep(POLL_INTERVAL).await,
            done => return done,
        }
    }
    qmp.execute(command, arguments).await
}

async fn set_boot_index(qmp: &Qmp, id: &str, index: i32) -> Result<Value, QmpError> {
    let path = format!("/machine/peripheral/{id}");
    qmp.execute("qom-set", json!({"path": path, "property": "bootindex", "value": index})).await
}

/// The firmware reads the order at the next reboot.
pub async fn set_boot_order(qmp: &Qmp, hardware: &Hardware) -> Result<(), QmpError> {
    let ids: Vec<String> = hardware.pinned().disk_slots().map(|(slot, disk)| disk_id(slot, disk)).collect();
    // No two devices may have the same index, even for a moment.
    for id in &ids {
        set_boot_index(qmp, id, -1).await?;
    }
    for (index, id) in (1..).zip(&ids) {
        set_boot_index(qmp, id, index).await?;
    }
    Ok(())
}

/// Creates the machine's end of a card.
pub async fn add_netdev(qmp: &Qmp, netdev: Value) -> Result<(), QmpError> {
    qmp.execute("netdev_add", netdev).await.map(drop)
}

/// Pulls or plugs the cable of a card.
pub async fn set_link(qmp: &Qmp, slot: u8, is_up: bool) -> Result<(), QmpError> {
    qmp.execute("set_link", json!({"name": devices::card_id(slot), "up": is_up})).await.map(drop)
}

pub async fn remove_netdev(qmp: &Qmp, slot: u8) -> Result<(), QmpError> {
    qmp.execute("netdev_del", json!({"id": netdev_id(slot)})).await.map(drop)
}
