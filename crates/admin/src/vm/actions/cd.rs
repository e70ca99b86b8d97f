//! Inserts and ejects the CDs of a VM.

use super::change::{ChangedVm, edit, outcome};
use super::disk::{DiskName, attach};
use super::images::existing;
use crate::actions::prelude::*;
use crate::name::ImageName;
use cairn_ha::VmName;
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::DiskKind;

pub(super) fn eject_all(hardware: &mut Hardware) {
    for (slot, _) in hardware.clone().disk_slots().filter(|(_, disk)| disk.kind == DiskKind::Cdrom) {
        hardware.remove_disk(slot);
    }
}

/// Insert a CD in place of the first one
#[derive(clap::Args)]
pub struct Insert {
    /// Name of the VM
    name: VmName,
    /// Image with the ISO
    #[arg(value_name = "POOL/NAME")]
    image: ImageName,
    /// Keep the other CDs; a new drive appears at the next start
    #[arg(long)]
    add: bool,
}

impl Action for Insert {
    const COMMAND: &str = "vm cd insert";
    const RIGHT: &str = VMS;
    type Output = ChangedVm;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let cd = existing(admin, name, &self.image, DiskKind::Cdrom).await?;
        let slot = edit(admin, name, async |_, hardware, _| {
            let replaces = !self.add && !hardware.disks.iter().any(|disk| disk.image.is_same(&cd.image));
            if replaces
                && let Some(first) = hardware.disks.iter_mut().find(|disk| disk.kind == DiskKind::Cdrom)
            {
                first.image = cd.image.clone();
            }
            attach(hardware, &cd, None)
        })
        .await?;
        outcome(admin, name, format!("disk{slot} of VM {name} is the CD {}.", self.image)).await
    }
}

/// Eject the CDs of a VM; their images stay
#[derive(clap::Args)]
pub struct Eject {
    /// Name of the VM
    name: VmName,
    /// Only this CD, such as disk1 or vms/debian.iso
    disk: Option<DiskName>,
}

impl Action for Eject {
    const COMMAND: &str = "vm cd eject";
    const RIGHT: &str = VMS;
    type Output = ChangedVm;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        edit(admin, name, async |_, hardware, _| {
            match &self.disk {
                None => eject_all(hardware),
                Some(disk) => match disk.find(admin, name, hardware).await? {
                    (slot, cd) if cd.kind == DiskKind::Cdrom => hardware.remove_disk(slot),
                    (slot, _) => {
                        return Err(invalid(format!(
                            "disk{slot} is not a CD; `cairn vm disk detach` takes it out"
                        )));
                    }
                },
            }
            Ok(())
        })
        .await?;
        outcome(admin, name, format!("VM {name} is changed.")).await
    }
}
