//! The steps from the hardware that a guest has to the hardware that its owner wants.

use super::{Bus, Disk, DiskKind, Hardware, ImageId, IoLimits, Net};
use std::fmt;

/// One step. Numbers are slots, and devices state theirs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Unplugs a disk, or ejects a CD.
    RemoveDisk(u8, Disk),
    /// Plugs a disk in, or inserts a CD.
    AddDisk(u8, Disk),
    /// Sets the limits of a disk.
    Limit(u8, IoLimits),
    /// Copies a disk to this image, and continues there.
    MoveDisk(u8, ImageId),
    /// Sets the boot order.
    Boot(Vec<u8>),
    /// Unplugs a card.
    RemoveNet(u8),
    /// Plugs a card in.
    AddNet(u8, Net),
    /// Connects a card to another bridge or VLAN, or allows it other ports.
    Reconnect(u8, Net),
    /// Something that only a new QEMU can have, in words.
    AtStart(String),
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::RemoveDisk(_, cd) if cd.kind == DiskKind::Cdrom => {
                write!(f, "eject CD {}", cd.image.name)
            }
            Change::AddDisk(_, cd) if cd.kind == DiskKind::Cdrom => write!(f, "insert CD {}", cd.image.name),
            Change::RemoveDisk(slot, disk) => write!(f, "detach disk{slot} ({})", disk.image.name),
            Change::AddDisk(slot, disk) => write!(f, "add disk{slot} ({})", disk.image.name),
            Change::Limit(slot, _) => write!(f, "limits of disk{slot}"),
            Change::MoveDisk(slot, _) => write!(f, "move disk{slot} to another pool"),
            Change::Boot(slots) => {
                f.write_str("boot order")?;
                slots.iter().try_for_each(|slot| write!(f, " disk{slot}"))
            }
            Change::RemoveNet(slot) => write!(f, "remove net{slot}"),
            Change::AddNet(slot, net) => write!(f, "add net{slot} ({net})"),
            Change::Reconnect(slot, net) => write!(f, "reconnect net{slot} ({net})"),
            Change::AtStart(what) => f.write_str(what),
        }
    }
}

impl Hardware {
    /// Takes over the names and ids that `newer` has for the same images.
    pub fn take_names_of(&mut self, newer: &Hardware) {
        for image in self.images_mut() {
            if let Some(newer) = newer.images().find(|newer| newer.is_same(image)) {
                image.clone_from(newer);
            }
        }
    }

    /// All that `next` has differently, in an order in which it can be done.
    pub fn changes_to(&self, next: &Hardware) -> Vec<Change> {
        let (mut now, next) = (self.pinned(), next.pinned());
        now.take_names_of(&next);
        let mut changes = [disk_changes(&now, &next), net_changes(&now, &next)].concat();
        for ((what, from), (_, to)) in now.settings().into_iter().zip(next.settings()) {
            changes.extend((from != to).then(|| Change::AtStart(format!("{what} from {from} to {to}"))));
        }
        let mut after = now.clone();
        changes.iter().for_each(|change| after.apply(change));
        let others = [
            (now.firmware != next.firmware, "other firmware"),
            (
                now.guest.init != next.guest.init || now.cloud_init != next.cloud_init,
                "other SSH keys or addresses",
            ),
            (now.cpu_flags_off != next.cpu_flags_off, "other CPU flags"),
            (now.generation_id != next.generation_id, "another VM generation ID"),
            (now.kernel != next.kernel, "another kernel or command line"),
            (now.tpm.is_some() && next.tpm.is_some() && now.tpm != next.tpm, "another TPM"),
            (after.empty_drives != next.empty_drives, "other CD drives"),
        ];
        changes.extend(
            others.iter().filter(|(differs, _)| *differs).map(|(_, what)| Change::AtStart((*what).into())),
        );
        changes
    }

    fn settings(&self) -> Vec<(&'static str, String)> {
        // The pattern has no `..`, so a new field does not compile until it is compared.
        let Hardware {
            cpus,
            cpu,
            memory_mib,
            machine,
            has_panic_device,
            disk_transport,
            has_4k_blocks,
            has_vhost_net,
            has_guest_agent,
            has_watchdog,
            has_hotplug,
            os,
            has_secure_boot,
            tpm,
            guest,
            uuid: _,
            firmware: _,
            disks: _,
            nets: _,
            kernel: _,
            empty_drives: _,
            hold: _,
            is_container: _,
            cloud_init: _,
            unbooted_at: _,
            generation_id: _,
            cpu_extras: _,
            cpu_flags_off: _,
            probe: _,
            tags: _,
            notes: _,
            startup: _,
            firewall: _,
        } = self;
        let switch = |is_on: &bool| if *is_on { "on" } else { "off" }.to_owned();
        vec![
            ("processors", cpus.to_string()),
            ("processor model", cpu.name().into()),
            ("memory", format!("{memory_mib} MiB")),
            ("machine type", machine.to_string()),
            ("panic device", switch(has_panic_device)),
            ("disk transport", disk_transport.name().into()),
            ("4 KiB blocks", switch(has_4k_blocks)),
            ("vhost-net", switch(has_vhost_net)),
            ("guest agent", switch(has_guest_agent)),
            ("watchdog", switch(has_watchdog)),
            ("restart after a panic", switch(&guest.restarts_on_panic)),
            ("hotplug", switch(has_hotplug)),
            ("operating system", os.name().into()),
            ("Secure Boot", switch(has_secure_boot)),
            ("TPM", switch(&tpm.is_some())),
        ]
    }

    /// Whether a guest that runs with this hardware can get a change now.
    pub fn allows_live(&self, change: &Change) -> bool {
        // A read-only disk has the modules of the running kernel, or data for cloud-init.
        let is_pluggable =
            |disk: &Disk| self.has_hotplug && disk.kind == DiskKind::Disk && disk.bus() == Bus::Virtio;
        // QEMU numbers user-mode networks as they are created, and a migration needs the same numbers on both sides.
        let is_last = |slot: u8, net: &Net| {
            net.bridge().is_some()
                || self.net_slots().all(|(other, it)| other <= slot || it.bridge().is_some())
        };
        let is_possible = match change {
            Change::AddDisk(_, cd) if cd.kind == DiskKind::Cdrom => {
                cd.sata_port.is_some_and(|port| self.empty_drives.contains(&port))
            }
            Change::AddDisk(_, disk) | Change::RemoveDisk(_, disk) => {
                disk.kind == DiskKind::Cdrom || is_pluggable(disk)
            }
            Change::AddNet(slot, net) => self.has_hotplug && self.net(*slot).is_none() && is_last(*slot, net),
            Change::RemoveNet(slot) => {
                self.has_hotplug && self.net(*slot).is_none_or(|net| is_last(*slot, net))
            }
            Change::Limit(..) | Change::MoveDisk(..) | Change::Boot(_) | Change::Reconnect(..) => true,
            Change::AtStart(_) => false,
        };
        // A device that could not be removed may still have the slot, the address or a forwarded port.
        let mut after = self.clone();
        after.apply(change);
        is_possible && after.check().is_ok()
    }

    /// Records that a step is done.
    pub fn apply(&mut self, change: &Change) {
        match change {
            Change::RemoveDisk(slot, _) => self.remove_disk(*slot),
            Change::AddDisk(_, disk) => self.rearrange(|it| {
                it.empty_drives.retain(|port| Some(*port) != disk.sata_port);
                it.disks.push(Disk { moves_to: None, ..disk.clone() });
            }),
            Change::Limit(slot, limits) => {
                if let Some(disk) = self.disk_mut(*slot) {
                    disk.limits = *limits;
                }
            }
            Change::MoveDisk(slot, to) => {
                if let Some(disk) = self.disk_mut(*slot) {
                    (disk.image, disk.moves_to) = (to.clone(), None);
                }
            }
            Change::Boot(slots) => self.boot_from(slots),
            Change::RemoveNet(slot) => self.set_net(*slot, None),
            Change::AddNet(slot, net) | Change::Reconnect(slot, net) => {
                self.set_net(*slot, Some(net.clone()))
            }
            Change::AtStart(_) => {}
        }
    }
}

/// Finds a disk in other hardware. One that only changes its place is not unplugged: the guest may run from it.
fn counterpart<'a>(disk: &Disk, other: &'a Hardware) -> Option<(u8, &'a Disk)> {
    other.disk_slots().find(|(_, it)| {
        let has_same_place = (it.slot, it.sata_port) == (disk.slot, disk.sata_port);
        it.image == disk.image && it.kind == disk.kind && (has_same_place || disk.kind != DiskKind::Cdrom)
    })
}

fn disk_changes(now: &Hardware, next: &Hardware) -> Vec<Change> {
    let removed = now.disk_slots().filter(|(_, disk)| counterpart(disk, next).is_none());
    let mut changes: Vec<Change> =
        removed.map(|(slot, disk)| Change::RemoveDisk(slot, disk.clone())).collect();
    let mut order = Vec::new();
    for (next_slot, disk) in next.disk_slots() {
        let Some((slot, old)) = counterpart(disk, now) else {
            changes.push(Change::AddDisk(next_slot, disk.clone()));
            continue;
        };
        order.push(slot);
        if (slot, old.sata_port, old.is_scsi) != (next_slot, disk.sata_port, disk.is_scsi) {
            changes.push(Change::AtStart(format!(
                "{} as disk{next_slot} on {}",
                disk.image.name,
                disk.bus().name()
            )));
        }
        changes.extend((old.limits != disk.limits).then_some(Change::Limit(slot, disk.limits)));
        changes.extend(disk.moves_to.clone().map(|to| Change::MoveDisk(slot, to)));
    }
    if !now.disk_slots().map(|(slot, _)| slot).filter(|slot| order.contains(slot)).eq(order.iter().copied()) {
        changes.push(Change::Boot(order));
    }
    changes
}

fn net_changes(now: &Hardware, next: &Hardware) -> Vec<Change> {
    let removed = now.net_slots().filter(|(slot, _)| next.net(*slot).is_none());
    let mut changes: Vec<Change> = removed.map(|(slot, _)| Change::RemoveNet(slot)).collect();
    for (slot, net) in next.net_slots() {
        let card = |net: &Net| (net.mac, net.model, net.mtu);
        let is_same_kind = |old: &Net| old.link == net.link || old.bridge().and(net.bridge()).is_some();
        match now.net(slot) {
            Some(old) if old == net => {}
            Some(old) if card(old) == card(net) && is_same_kind(old) => {
                changes.push(Change::Reconnect(slot, net.clone()))
            }
            Some(_) => changes.extend([Change::RemoveNet(slot), Change::AddNet(slot, net.clone())]),
            None => changes.push(Change::AddNet(slot, net.clone())),
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hardware::{AllowedPort, Link, Mac, Protocol};
    use cairn_types::PoolId;

    fn disk(name: &str, kind: DiskKind) -> Disk {
        Disk::new(ImageId { pool: PoolId(1), name: name.into(), id: Some(name.into()) }, kind)
    }

    fn card(number: u8, bridge: &str) -> Net {
        Net::new(Mac([2, 0, 0, 0, 0, number]), Link::Bridge(bridge.into()))
    }

    fn guest(has_hotplug: bool) -> Hardware {
        let disks =
            vec![disk("root", DiskKind::Disk), disk("iso", DiskKind::Cdrom), disk("data", DiskKind::Disk)];
        Hardware { disks, nets: vec![card(1, "br0"), card(2, "br0")], has_hotplug, ..Hardware::new(1) }
    }

    /// Does all that can be done live, and returns the rest.
    fn follow(now: &mut Hardware, next: &Hardware) -> Vec<String> {
        while let Some(change) = now.changes_to(next).iter().find(|change| now.allows_live(change)) {
            now.apply(change);
        }
        now.changes_to(next).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn any_three_live_edits_are_reached_and_move_no_other_device() {
        let edits: [fn(&mut Hardware); 9] = [
            |it| it.remove_disk(0),
            |it| it.remove_disk(1),
            |it| _ = it.add_disk(disk("new", DiskKind::Disk), Bus::Virtio).unwrap(),
            |it| {
                if !it.empty_drives.is_empty() {
                    it.add_disk(disk("rescue", DiskKind::Cdrom), Bus::Sata).unwrap();
                }
            },
            |it| it.boot_from(&[3, 2, 1]),
            |it| it.disks[0].limits.iops = Some(50),
            |it| it.set_net(0, None),
            |it| it.set_net(0, Some(card(1, "br1"))),
            |it| _ = it.add_net(card(3, "br0")).unwrap(),
        ];
        let triples = (0..729).map(|number| [number % 9, number / 9 % 9, number / 81]);
        for triple in triples.filter(|[a, b, c]| a != b && b != c && a != c) {
            let (mut now, mut next) = (guest(true), guest(true));
            triple.iter().for_each(|edit| edits[*edit](&mut next));
            assert_eq!((follow(&mut now, &next), &now), (vec![], &next), "{triple:?}");
            assert_eq!((now.disk(2).unwrap().image.name.as_str(), now.net(1).unwrap().mac.0[5]), ("data", 2));
        }
    }

    #[test]
    fn a_guest_without_hotplug_changes_only_its_cd_and_its_bridge() {
        let (mut now, mut next) = (guest(false), Hardware { cpus: 4, ..guest(false) });
        next.remove_disk(1);
        next.remove_disk(2);
        next.set_net(0, Some(card(1, "br1")));
        assert_eq!(follow(&mut now, &next), ["detach disk2 (data)", "processors from 1 to 4"]);
    }

    #[test]
    fn a_card_is_not_unplugged_for_other_allowed_ports() {
        let nets = vec![Net::new(Mac([2; 6]), Link::User { forwards: Vec::new() })];
        let mut now = Hardware { nets, ..guest(false) };
        let mut next = now.clone();
        next.nets[0].allowed_ports.insert(AllowedPort { protocol: Protocol::Tcp, port: 80 });
        assert_eq!((follow(&mut now, &next), &now), (vec![], &next));
    }

    #[test]
    fn a_disk_is_not_unplugged_for_a_new_name_or_bus() {
        let (mut now, mut next) = (guest(true), guest(true));
        next.disks[0].sata_port = next.free_port().ok();
        next.disks[2].image.name = "renamed".into();
        assert_eq!(follow(&mut now, &next), ["root as disk0 on sata"]);
        assert_eq!(now, guest(true));
    }
}
