//! Adds, grows, limits and detaches the disks of a VM.

use super::change::{ChangedVm, edit, outcome};
use super::images::{Images, existing};
use crate::actions::prelude::*;
use crate::actions::target::{Target, shared};
use crate::dependants::leads_to;
use crate::name::ImageName;
use cairn_client::image;
use cairn_ha::VmName;
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::{Bus, Disk, DiskKind, ImageId};
use std::str::FromStr;

/// A disk or CD of a VM, by its slot or its image.
#[derive(Clone)]
pub(super) enum DiskName {
    Slot(u8),
    Image(ImageName),
}

impl FromStr for DiskName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let slot = text.strip_prefix("disk").and_then(|slot| slot.parse().ok()).map(DiskName::Slot);
        slot.or_else(|| text.parse().ok().map(DiskName::Image)).ok_or("must be such as disk1 or vms/data")
    }
}

impl DiskName {
    pub(super) async fn find<'a>(
        &self,
        admin: &Admin,
        vm: &VmName,
        hardware: &'a mut Hardware,
    ) -> anyhow::Result<(u8, &'a mut Disk)> {
        let (slot, shown) = match self {
            DiskName::Slot(slot) => (Some(*slot), format!("disk{slot}")),
            DiskName::Image(name) => {
                // A reference may outlive its image, and may still have a former name.
                let (found, map) = (Target::find(admin, name).await.ok(), admin.mon().osd_map().await?);
                let by_id = found.and_then(|it| {
                    hardware
                        .disk_slots()
                        .find(|(_, disk)| leads_to(&disk.image, &it.pool, &name.image, &it.id))
                });
                let by_name =
                    || hardware.disk_slots().find(|(_, disk)| ImageName::of(&disk.image, &map) == *name);
                (by_id.or_else(by_name).map(|(slot, _)| slot), format!("disk {name}"))
            }
        };
        slot.and_then(|slot| Some((slot, hardware.disk_mut(slot)?)))
            .ok_or_else(|| missing(format!("VM {vm} has no {shown}: `cairn vm show {vm}` lists them")))
    }

    pub(super) async fn detach(
        &self,
        admin: &Admin,
        vm: &VmName,
        hardware: &mut Hardware,
    ) -> anyhow::Result<ImageId> {
        let is_container = hardware.is_container;
        let (slot, disk) = self.find(admin, vm, hardware).await?;
        if is_container && disk.kind == DiskKind::ReadOnly {
            bail!(
                "disk{slot} of container {vm} has the modules of its kernel: --container-kernel replaces it"
            );
        }
        check_settled(vm, slot, disk)?;
        let image = disk.image.clone();
        hardware.remove_disk(slot);
        Ok(image)
    }
}

pub(super) fn check_settled(vm: &VmName, slot: u8, disk: &Disk) -> anyhow::Result<()> {
    if disk.moves_to.is_some() {
        let disk = format!("disk{slot}");
        bail!(
            "{disk} of VM {vm} is moving to another pool; wait, or run `cairn vm disk move {vm} {disk} --cancel`"
        );
    }
    Ok(())
}

pub(super) fn check_written(vm: &VmName, slot: u8, disk: &Disk) -> anyhow::Result<()> {
    match disk.kind {
        DiskKind::Disk => Ok(()),
        _ => Err(invalid(format!(
            "disk{slot} of VM {vm} is a CD or read-only; choose a disk that the guest writes"
        ))),
    }
}

/// The name that an image has now.
pub(super) async fn name_of(admin: &Admin, image: &ImageId) -> anyhow::Result<ImageName> {
    let mut name = ImageName::of(image, &admin.mon().osd_map().await?);
    if let Some(id) = &image.id {
        let now = image::name_by_id(&admin.pool(&name.pool).await?, id).await?;
        name.image =
            now.ok_or_else(|| missing(format!("image {name} was removed; `cairn health` shows more")))?;
    }
    Ok(name)
}

/// The pool for further images of a VM.
pub(super) async fn home_pool(admin: &Admin, hardware: &Hardware) -> anyhow::Result<String> {
    let map = admin.mon().osd_map().await?;
    Ok(hardware.written_images().next().map_or("vms".to_owned(), |image| ImageName::of(image, &map).pool))
}

/// Adds a disk unless the VM has it. Its guest has a driver for the bus of its first disk.
pub(super) fn attach(hardware: &mut Hardware, disk: &Disk, bus: Option<BusName>) -> anyhow::Result<u8> {
    if let Some((slot, _)) = hardware.disk_slots().find(|(_, known)| known.image.is_same(&disk.image)) {
        return Ok(slot);
    }
    let usual = hardware.disks.iter().find(|disk| disk.kind == DiskKind::Disk).map_or(Bus::Virtio, Disk::bus);
    hardware.add_disk(disk.clone(), bus.map_or(usual, Into::into)).map_err(invalid)
}

/// Returns a disk from an image that a guest can write.
pub(super) async fn writable(admin: &Admin, vm: &VmName, name: &ImageName) -> anyhow::Result<Disk> {
    let disk = existing(admin, vm, name, DiskKind::Disk).await?;
    match image::standing(&admin.pool(&name.pool).await?, &name.image).await?.mirror {
        Some(mirror) => {
            Err(image::ImageError::IsCopy { image: name.to_string(), source_image: mirror.source }.into())
        }
        None => Ok(disk),
    }
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
pub(super) enum BusName {
    /// The fastest
    Virtio,
    /// Needs no special driver
    Sata,
    /// virtio-scsi, for guests that were installed on it
    Scsi,
}

impl From<BusName> for Bus {
    fn from(bus: BusName) -> Bus {
        match bus {
            BusName::Virtio => Bus::Virtio,
            BusName::Sata => Bus::Sata,
            BusName::Scsi => Bus::Scsi,
        }
    }
}

/// Add a new disk to a VM, or an image that exists
#[derive(clap::Args)]
pub struct Add {
    /// Name of the VM
    name: VmName,
    /// Size of a new, empty disk
    #[arg(long, value_name = "SIZE", value_parser = text::parse_large_size, required_unless_present = "image")]
    size: Option<u64>,
    /// Its pool; without it, that of the VM's first disk
    #[arg(long)]
    pool: Option<String>,
    /// Attach this image instead
    #[arg(long, value_name = "POOL/NAME", conflicts_with_all = ["size", "pool"])]
    image: Option<ImageName>,
    /// Its controller; without it, that of the VM's first disk
    #[arg(long)]
    bus: Option<BusName>,
}

impl Action for Add {
    const COMMAND: &str = "vm disk add";
    const RIGHT: &str = VMS;
    type Output = ChangedVm;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let hardware = admin.mon().vm(name).await?.hardware;
        let add = async |disk: &Disk| {
            edit(admin, name, async |_, hardware, _| attach(hardware, disk, self.bus)).await
        };
        let (slot, image) = match &self.image {
            Some(image) => (add(&writable(admin, name, image).await?).await?, image.to_string()),
            None => {
                let pool = self.pool.clone().unwrap_or(home_pool(admin, &hardware).await?);
                let mut images = Images::new(admin, &pool, name).await?;
                let likely_slot = (0..u8::MAX).find(|slot| hardware.disk(*slot).is_none()).unwrap_or(0);
                let size = text::whole_sectors(self.size.unwrap_or(0));
                let image = images.further(&format!(".disk{likely_slot}"), size, hardware.uuid).await?;
                let shown = format!("{pool}/{} with {}", image.name, text::bytes(size));
                (images.keep_if(add(&Disk::new(image, DiskKind::Disk)).await).await?, shown)
            }
        };
        outcome(admin, name, format!("disk{slot} of VM {name} is {image}.")).await
    }
}

/// Grow a disk of a VM
#[derive(clap::Args)]
pub struct Resize {
    /// Name of the VM
    name: VmName,
    /// The disk, such as disk1 or vms/data
    disk: DiskName,
    /// New size, such as 20GiB, or +10GiB for more
    #[arg(long, value_parser = text::parse_typed_size)]
    size: text::Size,
}

impl Action for Resize {
    const COMMAND: &str = "vm disk resize";
    const RIGHT: &str = VMS;
    type Output = ChangedVm;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let mut hardware = admin.mon().vm(name).await?.hardware;
        super::change::spare_held(name, &hardware)?;
        let (slot, disk) = self.disk.find(admin, name, &mut hardware).await?;
        check_written(name, slot, disk).and(check_settled(name, slot, disk))?;
        let image = name_of(admin, &disk.image).await?;
        admin.require(POOLS, Some(&image.pool))?;
        if self.size.is_bare && self.size.bytes < text::Size::PLAUSIBLE_MIN {
            return Err(invalid(format!("disk{slot} keeps its size: {}", self.size.ask_for_unit())));
        }
        let target = Target::find(admin, &image).await?;
        let size = shared(&target.pool, &image.image, async |opened| {
            let base = if self.size.is_relative { opened.size() } else { 0 };
            let size = text::whole_sectors(self.size.bytes.saturating_add(base));
            if size < opened.size() {
                let has = text::bytes(opened.size());
                return Err(invalid(format!(
                    "disk{slot} has {has}, and can only grow: give a larger size, or one with +"
                )));
            }
            target.explain(opened.resize(size, false).await).await.map(|()| size)
        })
        .await?;
        outcome(admin, name, format!("disk{slot} of VM {name} has {}.", text::bytes(size))).await
    }
}

/// Change the limits or the controller of a disk
#[derive(clap::Args)]
pub struct Set {
    /// Name of the VM
    name: VmName,
    /// The disk, such as disk1 or vms/data
    disk: DiskName,
    /// IOPS limit for reads and writes; 0 for no limit
    #[arg(long, value_name = "NUMBER", required_unless_present_any = ["bandwidth", "bus"])]
    iops: Option<u32>,
    /// Bandwidth limit per second, such as 100MiB; 0 for no limit
    #[arg(long, value_name = "SIZE", value_parser = text::parse_size)]
    bandwidth: Option<u64>,
    /// Its controller, from the next start on
    #[arg(long)]
    bus: Option<BusName>,
}

impl Action for Set {
    const COMMAND: &str = "vm disk set";
    const RIGHT: &str = VMS;
    type Output = ChangedVm;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let slot = edit(admin, name, async |_, hardware, _| {
            let port = hardware.free_port();
            let (slot, disk) = self.disk.find(admin, name, hardware).await?;
            let limits = &mut disk.limits;
            limits.iops = self.iops.or(limits.iops).filter(|iops| *iops > 0);
            limits.bytes_per_s = self.bandwidth.or(limits.bytes_per_s).filter(|bytes| *bytes > 0);
            if let Some(bus) = self.bus.map(Bus::from).filter(|bus| *bus != disk.bus()) {
                check_written(name, slot, disk)?;
                disk.is_scsi = bus == Bus::Scsi;
                disk.sata_port = (bus == Bus::Sata).then_some(port).transpose().map_err(invalid)?;
            }
            Ok(slot)
        })
        .await?;
        outcome(admin, name, format!("disk{slot} of VM {name} is changed.")).await
    }
}

/// Detach a disk from a VM; its image is kept
///
/// Unmount it in the guest first.
#[derive(clap::Args)]
pub struct Detach {
    /// Name of the VM
    name: VmName,
    /// The disk, such as disk1 or vms/data
    disk: DiskName,
}

impl Action for Detach {
    const COMMAND: &str = "vm disk detach";
    const RIGHT: &str = VMS;
    type Output = ChangedVm;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let image =
            edit(admin, name, async |_, hardware, _| self.disk.detach(admin, name, hardware).await).await?;
        let image = ImageName::of(&image, &admin.mon().osd_map().await?);
        outcome(admin, name, format!("VM {name} is changed. Image {image} stays.")).await
    }
}
