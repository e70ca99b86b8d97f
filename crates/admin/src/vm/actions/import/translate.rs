//! The settings of another hypervisor's VM as cairn's hardware, without its disks.

use crate::vm::actions::guest::parse_keys;
use crate::vm::first_boot;
use anyhow::Context as _;
use cairn_files::vm::{self as foreign, Chipset, Definition, Network, Nic};
use cairn_mon_api::Hardware;
use cairn_mon_api::guest::{Address, DNS_MAX, Init};
use cairn_mon_api::hardware::{
    Bus, CpuModel, Link, Mac, MachineType, NETS_MAX, NOTES_LEN_MAX, Net, NetModel, Os, START_DELAY_S_MAX,
    TAGS_MAX, parse_tag,
};

/// Proxmox has `net0` at PCI address 18, which is that of this slot. Linux names the card after it: `ens18`.
const PROXMOX_FIRST_SLOT: u8 = 2;

/// A value of `--bridge`.
#[derive(Clone)]
pub struct BridgeChoice {
    /// The former bridge or network; `None` for all others.
    from: Option<String>,
    to: Link,
}

impl From<String> for BridgeChoice {
    fn from(text: String) -> BridgeChoice {
        let (from, to) =
            text.rsplit_once('=').map_or((None, text.as_str()), |(from, to)| (Some(from.to_owned()), to));
        BridgeChoice {
            from,
            to: if to == "user" { Link::User { forwards: Vec::new() } } else { Link::Bridge(to.into()) },
        }
    }
}

pub struct Translation {
    pub hardware: Hardware,
    /// What is left out or changed, in words.
    pub differences: Vec<String>,
}

impl Translation {
    /// `hardware` is that of a new VM.
    pub fn new(
        from: &Definition,
        hardware: Hardware,
        bridges: &[BridgeChoice],
    ) -> anyhow::Result<Translation> {
        for old in bridges.iter().filter_map(|it| it.from.as_ref()) {
            let has_it = |nic: &Nic| matches!(&nic.network, Network::Bridge(name) | Network::Named(name) if name == old);
            // One list of bridges may serve many VMs.
            if !from.nics.iter().any(has_it) {
                crate::progress::note(&format!(
                    "--bridge has no effect for {old:?}: no card of this VM is there"
                ));
            }
        }
        let mut it = Translation { hardware, differences: from.left_out.clone() };
        it.machine(from);
        it.labels(from);
        let mut init = Init::default();
        for nic in &from.nics {
            if let Some(mac) = it.card(from, nic, bridges)? {
                init.addresses
                    .extend(nic.addresses.iter().map(|&(ip, prefix)| (mac, Address { ip, prefix })));
            }
        }
        it.guest(from, init);
        Ok(it)
    }

    fn machine(&mut self, from: &Definition) {
        let Translation { hardware, differences } = self;
        hardware.uuid = from.uuid.filter(|uuid| *uuid != 0).unwrap_or(hardware.uuid);
        (hardware.cpus, hardware.memory_mib) = (from.cpus.try_into().unwrap_or(u16::MAX), from.memory >> 20);
        // Its partitions and file systems were made for these.
        hardware.has_4k_blocks = false;
        hardware.is_container = from.is_container;
        if from.is_container {
            return;
        }
        differences.extend(from.uuid.is_none().then(|| "it has no UUID, and gets a new one".to_owned()));
        hardware.os = match from.os {
            foreign::Os::Linux => Os::Linux,
            foreign::Os::Windows => Os::Windows,
            foreign::Os::Other => Os::Other,
        };
        if from.chipset == Chipset::I440fx {
            hardware.machine = MachineType::i440fx();
        }
        if from.firmware == foreign::Firmware::SecureBoot {
            hardware.has_secure_boot = from.chipset == Chipset::Q35;
            differences
                .extend((!hardware.has_secure_boot).then(|| "Secure Boot, which needs q35".to_owned()));
        }
        match from.cpu_model.as_deref() {
            Some("host" | "host-passthrough") => hardware.cpu = CpuModel::Host,
            Some(model) if !model.starts_with(hardware.cpu.name()) => {
                differences.push(format!("CPU model {model} becomes {}", hardware.cpu.name()));
            }
            _ => {}
        }
    }

    fn labels(&mut self, from: &Definition) {
        let Translation { hardware, differences } = self;
        for tag in &from.tags {
            match parse_tag(&tag.to_lowercase()).ok().filter(|_| hardware.tags.len() < TAGS_MAX) {
                Some(tag) => drop(hardware.tags.insert(tag)),
                None => differences.push(format!("tag {tag}")),
            }
        }
        for c in from.notes.chars().filter(|c| !c.is_control() || "\n\t".contains(*c)) {
            if hardware.notes.len() + c.len_utf8() > NOTES_LEN_MAX {
                differences.push(format!("the notes beyond {NOTES_LEN_MAX} bytes"));
                break;
            }
            hardware.notes.push(c);
        }
        let delay_s = from.start_delay.unwrap_or(0);
        hardware.startup.order = from.start_order.map(|order| order.try_into().unwrap_or(u16::MAX));
        hardware.startup.delay_s = delay_s.min(START_DELAY_S_MAX.into()) as u16;
        differences.extend(
            (delay_s > START_DELAY_S_MAX.into())
                .then(|| format!("the start delay beyond {START_DELAY_S_MAX} s")),
        );
    }

    fn card(
        &mut self,
        from: &Definition,
        nic: &Nic,
        bridges: &[BridgeChoice],
    ) -> anyhow::Result<Option<Mac>> {
        let (Translation { hardware, differences }, key) = (self, &nic.key);
        if nic.is_disconnected {
            differences.push(format!("{key}, which is disconnected"));
            return Ok(None);
        }
        let chosen = |name: Option<&String>| {
            bridges.iter().find(|it| it.from.as_ref() == name).map(|it| it.to.clone())
        };
        let link = match &nic.network {
            Network::Nat => Link::User { forwards: Vec::new() },
            Network::Bridge(name) => {
                chosen(Some(name)).or(chosen(None)).unwrap_or(Link::Bridge(name.clone()))
            }
            Network::Named(name) => chosen(Some(name)).or(chosen(None)).with_context(|| {
                format!("{key} is in the network {name:?}: choose its bridge with --bridge")
            })?,
        };
        let is_virtio = from.is_container || nic.model.starts_with("virtio");
        let mut net = Net::new(nic.mac.map_or_else(|| Mac::from_random(cairn_net::random_u64()), Mac), link);
        net.model = if is_virtio { NetModel::Virtio } else { NetModel::E1000 };
        (net.vlan, net.mtu) = (nic.vlan.filter(|_| net.bridge().is_some()), nic.mtu.filter(|_| is_virtio));
        let number = key
            .strip_prefix("net")
            .and_then(|number| number.parse::<u8>().ok()?.checked_add(PROXMOX_FIRST_SLOT));
        let slot = number.filter(|slot| {
            hardware.machine.is_i440fx() && usize::from(*slot) < NETS_MAX && hardware.net(*slot).is_none()
        });
        let changes = [
            (nic.mac.is_none(), "has no MAC address, and gets a new one".to_owned()),
            (!is_virtio && !nic.model.eq_ignore_ascii_case("e1000"), format!("becomes e1000 instead of {}", nic.model)),
            (net.vlan != nic.vlan, "loses its VLAN".to_owned()),
            (net.mtu != nic.mtu, "loses its MTU".to_owned()),
            (
                slot.is_none() && !from.is_container,
                "gets another PCI address: a guest that does not find it by its MAC address needs new settings".to_owned(),
            ),
        ];
        differences
            .extend(changes.iter().filter(|(applies, _)| *applies).map(|(_, what)| format!("{key} {what}")));
        let mac = net.mac;
        match slot {
            Some(slot) => hardware.set_net(slot, Some(net)),
            None => drop(hardware.add_net(net)?),
        }
        Ok(Some(mac))
    }

    fn guest(&mut self, from: &Definition, mut init: Init) {
        let Translation { hardware, differences } = self;
        hardware.unbooted_at = first_boot::BOOTED;
        hardware.cloud_init.is_on_usb = hardware.os != Os::Linux;
        hardware.cloud_init.is_in_service = true;
        if !from.has_cloud_init && !from.is_container {
            return;
        }
        for gateway in from.nics.iter().flat_map(|nic| &nic.gateways) {
            if init.card_to(*gateway).is_some()
                && init.gateways.iter().all(|it| it.is_ipv4() != gateway.is_ipv4())
            {
                init.gateways.push(*gateway)
            } else {
                differences.push(format!("gateway {gateway}"))
            }
        }
        init.dns = from.dns.iter().copied().take(DNS_MAX).collect();
        differences.extend(from.dns.iter().skip(DNS_MAX).map(|server| format!("DNS server {server}")));
        differences.extend(from.search_domains.iter().map(|domain| format!("search domain {domain}")));
        for key in &from.ssh_keys {
            match parse_keys(key) {
                Ok(keys) => init.ssh_keys.extend(keys),
                Err(_) => differences.push("an SSH key that is not valid".to_owned()),
            }
        }
        (hardware.cloud_init.user, hardware.cloud_init.skips_user_data) = (from.user.clone(), true);
        hardware.guest.init = Some(init);
    }

    /// The controller of a disk. Nearly every guest has a driver for SATA.
    pub fn bus(&mut self, disk: &foreign::Disk) -> Bus {
        self.differences.extend(disk.serial.iter().map(|_| format!("the serial number of {}", disk.key)));
        let former = match disk.bus {
            None | Some(foreign::Bus::Virtio) => return Bus::Virtio,
            Some(foreign::Bus::VirtioScsi) => return Bus::Scsi,
            Some(foreign::Bus::Sata) => return Bus::Sata,
            Some(foreign::Bus::OtherScsi) => "its SCSI controller",
            Some(foreign::Bus::Ide) => "IDE",
            Some(foreign::Bus::Nvme) => "NVMe",
        };
        let bus = if self.hardware.free_port().is_ok() { Bus::Sata } else { Bus::Scsi };
        self.differences.push(format!("{} moves from {former} to {}", disk.key, bus.name().to_uppercase()));
        bus
    }
}
