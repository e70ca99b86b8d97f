//! The steps of a round. Each is recorded as soon as QEMU has it, and leaves nothing behind if it fails.

use super::live::{ChangeError, Live};
use crate::host::devices::Devices;
use crate::qemu::command::{Accelerator, has_vhost_net};
use crate::qemu::devices::{self, card, card_id, disk_id};
use crate::qemu::network::{Port, connect, detach, port};
use crate::qemu::qmp::QmpError;
use crate::qemu::{hotplug, taps};
use cairn_client::Pool;
use cairn_client::image::Image;
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::{Change, Disk, DiskKind, ImageId, Link, Net};
use serde_json::json;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Longest wait for an image, since a migration waits for the round. The lock of a killed client takes 30 s to break.
const OPEN_TIMEOUT: Duration = Duration::from_secs(45);
/// Longest wait for the kernel to delete a tap.
const TAP_TIMEOUT: Duration = Duration::from_secs(2);

fn check_bridge(net: &Net) -> Result<(), ChangeError> {
    let (Some(bridge), devices) = (net.bridge(), Devices::default()) else { return Ok(()) };
    if !devices.bridges().contains(bridge) {
        Err(ChangeError::Missing(format!("bridge {bridge}")))
    } else if net.vlan.is_some() && !devices.filters_vlans(bridge) {
        Err(ChangeError::Missing(format!("VLAN filtering on bridge {bridge}")))
    } else {
        Ok(())
    }
}

impl Live {
    pub(super) async fn carry_out(&mut self, change: &Change, next: &Hardware) -> Result<(), ChangeError> {
        // After a migration, QEMU owns the disks of a paused guest only when that runs again.
        let needs_guest = !matches!(change, Change::Limit(..) | Change::MoveDisk(..) | Change::Reconnect(..));
        if needs_guest && self.qmp.execute("query-status", json!({})).await?["running"] != true {
            return Err(ChangeError::Paused);
        }
        match change {
            Change::AddDisk(slot, disk) => {
                self.add_disk(*slot, disk).await?;
                self.record(change);
                hotplug::set_boot_order(&self.qmp, &self.start.hardware).await?;
            }
            Change::RemoveDisk(slot, cd) if cd.kind == DiskKind::Cdrom => {
                hotplug::change_cd(&self.qmp, &disk_id(*slot, cd), None).await?;
                self.record(change);
                self.close_disk(*slot).await?;
            }
            Change::RemoveDisk(slot, disk) => self.unplug(&disk_id(*slot, disk)).await?,
            Change::Limit(..) => self.record(change),
            Change::MoveDisk(slot, to) => self.relocate(*slot, to).await?,
            Change::Boot(_) => {
                let mut after = self.start.hardware.clone();
                after.apply(change);
                hotplug::set_boot_order(&self.qmp, &after).await?;
                self.record(change);
            }
            Change::AddNet(slot, net) => {
                self.add_net(*slot, net).await?;
                self.record(change);
            }
            Change::RemoveNet(slot) => {
                // The guest keeps a card that could not be replaced.
                next.net(*slot).map_or(Ok(()), check_bridge)?;
                self.unplug(&card_id(*slot)).await?;
            }
            Change::Reconnect(slot, net) => {
                check_bridge(net)?;
                hotplug::set_link(&self.qmp, *slot, !net.is_disconnected).await?;
                // The agent would put the port back otherwise. It also completes what fails here.
                self.record(change);
                if let Some(port) = Port::of(self.start.incarnation, *slot, net) {
                    detach(&port).await?;
                    connect(&[port]).await?;
                }
            }
            Change::AtStart(_) => {}
        }
        Ok(())
    }

    pub(super) async fn open(&self, image: &ImageId, kind: DiskKind) -> Result<Image<Pool>, ChangeError> {
        Ok(timeout(OPEN_TIMEOUT, self.drives.open(image, kind)).await.map_err(|_| ChangeError::Silent)??)
    }

    async fn add_disk(&self, slot: u8, disk: &Disk) -> Result<(), ChangeError> {
        let (image, hardware) = (self.open(&disk.image, disk.kind).await?, &self.start.hardware);
        self.drives.serve(hardware, slot, disk, image.clone(), image.size())?;
        let added = hotplug::add_disk(&self.qmp, hardware, slot, disk).await;
        if added.is_err() {
            self.close_disk(slot).await?;
        }
        Ok(added?)
    }

    async fn close_disk(&self, slot: u8) -> Result<(), QmpError> {
        let forgotten = hotplug::forget_disk(&self.qmp, slot).await;
        self.drives.remove(slot).await;
        forgotten
    }

    async fn add_net(&self, slot: u8, net: &Net) -> Result<(), ChangeError> {
        check_bridge(net)?;
        let (hardware, incarnation) = (&self.start.hardware, self.start.incarnation);
        let former_is_gone = async {
            while Devices::default().is_tap(&port(incarnation, slot.into())) {
                sleep(TAP_TIMEOUT / 100).await;
            }
        };
        // If it stays, the new one cannot be created.
        let _ = timeout(TAP_TIMEOUT, former_is_gone).await;
        self.nat.set_cards(hardware.nets.iter().chain([net]));
        let netdev = match &net.link {
            Link::Bridge(_) => {
                let name = port(incarnation, slot.into());
                self.qmp.give(&name, &taps::create(&name)?).await?;
                devices::tap(slot, net, &name, has_vhost_net(hardware, Accelerator::select()))
            }
            Link::User { forwards } => devices::nat(slot, forwards),
        };
        hotplug::add_netdev(&self.qmp, netdev).await?;
        let add = async {
            let port = Port::of(incarnation, slot, net);
            self.firewall.cover(port.as_slice()).await.map_err(crate::StartError::Firewall)?;
            connect(port.as_slice()).await?;
            self.qmp.execute("device_add", card(hardware, slot, net)).await?;
            if net.is_disconnected {
                hotplug::set_link(&self.qmp, slot, false).await?;
            }
            Ok(())
        };
        let added: Result<(), ChangeError> = add.await;
        if added.is_err() {
            hotplug::remove_netdev(&self.qmp, slot).await?;
        }
        added
    }

    async fn unplug(&mut self, id: &str) -> Result<(), ChangeError> {
        if hotplug::unplug(&self.qmp, id).await? {
            Ok(self.forget_ejected().await?)
        } else {
            Err(ChangeError::Kept)
        }
    }

    /// A guest releases a device when it likes, also late or unasked. If it should have it, it gets it back.
    pub(super) async fn forget_ejected(&mut self) -> Result<(), QmpError> {
        let before = self.start.hardware.pinned();
        if !before.has_hotplug {
            return Ok(());
        }
        let present = hotplug::present(&self.qmp).await?;
        for (slot, disk) in before.disk_slots().collect::<Vec<_>>() {
            if !present.contains(&disk_id(slot, disk)) {
                self.record(&Change::RemoveDisk(slot, disk.clone()));
                self.close_disk(slot).await?;
            }
        }
        for (slot, _) in before.net_slots().collect::<Vec<_>>() {
            if !present.contains(&card_id(slot)) {
                hotplug::remove_netdev(&self.qmp, slot).await?;
                self.record(&Change::RemoveNet(slot));
            }
        }
        Ok(())
    }
}
