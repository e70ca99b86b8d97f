//! Where disks and cards are plugged in. Guests name devices after their addresses, and a migration needs the same ones
//! on both machines. So a device keeps its slot when others come and go.

use super::{CDROMS_MAX, DISKS_MAX, Disk, DiskKind, Hardware, HardwareError, NETS_MAX, Net};
use std::collections::BTreeSet;

/// The controller of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bus {
    /// The fastest.
    Virtio,
    /// Needs no special driver. It cannot be plugged in while the guest runs.
    Sata,
    /// virtio-scsi, for guests that were installed on it. It cannot be plugged in while the guest runs.
    Scsi,
}

impl Bus {
    /// Its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            Bus::Virtio => "virtio",
            Bus::Sata => "sata",
            Bus::Scsi => "scsi",
        }
    }
}

impl Disk {
    /// Its controller.
    pub fn bus(&self) -> Bus {
        if self.kind == DiskKind::Cdrom || self.sata_port.is_some() {
            Bus::Sata
        } else if self.is_scsi {
            Bus::Scsi
        } else {
            Bus::Virtio
        }
    }
}

fn first_free(taken: impl Iterator<Item = u8>, max: usize, what: &'static str) -> Result<u8, HardwareError> {
    let taken: BTreeSet<u8> = taken.collect();
    (0..max as u8).find(|slot| !taken.contains(slot)).ok_or(HardwareError::Full { what, max })
}

fn are_distinct(mut slots: impl Iterator<Item = u8>, max: usize) -> bool {
    let mut taken = BTreeSet::new();
    slots.all(|slot| usize::from(slot) < max && taken.insert(slot))
}

impl Hardware {
    /// The disks and CDs with their slots, in boot order.
    pub fn disk_slots(&self) -> impl Iterator<Item = (u8, &Disk)> {
        (0..=u8::MAX).zip(&self.disks).map(|(index, disk)| (disk.slot.unwrap_or(index), disk))
    }

    /// The cards with their slots.
    pub fn net_slots(&self) -> impl Iterator<Item = (u8, &Net)> {
        (0..=u8::MAX).zip(&self.nets).map(|(index, net)| (net.slot.unwrap_or(index), net))
    }

    /// The disk or CD in a slot.
    pub fn disk(&self, slot: u8) -> Option<&Disk> {
        self.disk_slots().find(|(at, _)| *at == slot).map(|(_, disk)| disk)
    }

    /// Like [`Hardware::disk`], to change it.
    pub fn disk_mut(&mut self, slot: u8) -> Option<&mut Disk> {
        let index = self.disk_slots().position(|(at, _)| at == slot)?;
        self.disks.get_mut(index)
    }

    /// The card in a slot.
    pub fn net(&self, slot: u8) -> Option<&Net> {
        self.net_slots().find(|(at, _)| *at == slot).map(|(_, net)| net)
    }

    /// Visits each slot and each port of a CD, with the value that follows from its place in its list.
    fn for_each_place(&mut self, visit: impl Fn(&mut Option<u8>, u8)) {
        self.disks.iter_mut().zip(0..=u8::MAX).for_each(|(disk, index)| visit(&mut disk.slot, index));
        self.nets.iter_mut().zip(0..=u8::MAX).for_each(|(net, index)| visit(&mut net.slot, index));
        let cds = self.disks.iter_mut().filter(|disk| disk.kind == DiskKind::Cdrom);
        cds.zip(0..=u8::MAX).for_each(|(cd, index)| visit(&mut cd.sata_port, index));
    }

    /// A copy in which each device states its slot and its port.
    pub fn pinned(&self) -> Hardware {
        let mut pinned = self.clone();
        pinned.for_each_place(|place, index| _ = place.get_or_insert(index));
        pinned
    }

    /// Changes the lists of devices while each states its slot. The same hardware then always has the same form.
    pub fn rearrange<T>(&mut self, change: impl FnOnce(&mut Hardware) -> T) -> T {
        *self = self.pinned();
        let result = change(self);
        self.nets.sort_by_key(|net| net.slot);
        self.for_each_place(|place, index| _ = place.take_if(|place| *place == index));
        result
    }

    fn sata_ports(&self) -> impl Iterator<Item = u8> + use<> {
        let Hardware { disks, empty_drives, .. } = self.pinned();
        disks.into_iter().filter_map(|disk| disk.sata_port).chain(empty_drives)
    }

    /// The first SATA port without a disk or a drive.
    pub fn free_port(&self) -> Result<u8, HardwareError> {
        first_free(self.sata_ports(), CDROMS_MAX, "CD drives and SATA disks")
    }

    /// Adds a disk as the last to boot from, and returns its slot. A CD goes into an empty drive if there is one.
    pub fn add_disk(&mut self, disk: Disk, bus: Bus) -> Result<u8, HardwareError> {
        let slot = first_free(self.disk_slots().map(|(slot, _)| slot), DISKS_MAX, "disks and CDs")?;
        let sata_port = match (disk.kind, bus) {
            (DiskKind::Cdrom, _) => Some(self.empty_drives.pop_first().map_or_else(|| self.free_port(), Ok)?),
            (DiskKind::Disk, Bus::Sata) => Some(self.free_port()?),
            _ => None,
        };
        let is_scsi = (disk.kind, bus) == (DiskKind::Disk, Bus::Scsi);
        self.rearrange(|it| it.disks.push(Disk { slot: Some(slot), sata_port, is_scsi, ..disk }));
        Ok(slot)
    }

    /// Takes a disk out. The drive of a CD stays.
    pub fn remove_disk(&mut self, slot: u8) {
        self.rearrange(|it| {
            let removed = it.disks.extract_if(.., |disk| disk.slot == Some(slot));
            it.empty_drives
                .extend(removed.filter(|disk| disk.kind == DiskKind::Cdrom).filter_map(|cd| cd.sata_port));
        });
    }

    /// Has the firmware try these slots first, and then the others in their former order.
    pub fn boot_from(&mut self, slots: &[u8]) {
        let rank = |disk: &Disk| slots.iter().position(|slot| disk.slot == Some(*slot)).unwrap_or(usize::MAX);
        self.rearrange(|it| it.disks.sort_by_key(rank));
    }

    /// Adds a card, and returns its slot.
    pub fn add_net(&mut self, net: Net) -> Result<u8, HardwareError> {
        let slot = first_free(self.net_slots().map(|(slot, _)| slot), NETS_MAX, "network cards")?;
        self.set_net(slot, Some(net));
        Ok(slot)
    }

    /// Fills or empties the slot of a card.
    pub fn set_net(&mut self, slot: u8, net: Option<Net>) {
        self.rearrange(|it| {
            it.nets.retain(|net| net.slot != Some(slot));
            it.nets.extend(net.map(|net| Net { slot: Some(slot), ..net }));
        });
    }

    pub(super) fn check_slots(&self) -> Result<(), HardwareError> {
        let has_room = are_distinct(self.disk_slots().map(|(slot, _)| slot), DISKS_MAX)
            && are_distinct(self.net_slots().map(|(slot, _)| slot), NETS_MAX)
            && are_distinct(self.sata_ports(), CDROMS_MAX);
        let why = if !has_room {
            "each device needs a slot or port of its own"
        } else if self.disks.iter().any(|disk| disk.kind == DiskKind::ReadOnly && disk.sata_port.is_some()) {
            "a read-only disk cannot use SATA"
        } else if self
            .disks
            .iter()
            .any(|disk| disk.is_scsi && (disk.kind != DiskKind::Disk || disk.sata_port.is_some()))
        {
            "only a disk that the guest writes can use SCSI, and not beside SATA"
        } else if self.disks.iter().any(|disk| disk.kind != DiskKind::Disk && disk.moves_to.is_some()) {
            "only a disk that the guest writes can move to another pool"
        } else {
            return Ok(());
        };
        Err(HardwareError::Mismatch(why))
    }
}
