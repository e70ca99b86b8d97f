//! The settings of another hypervisor's VM as cairn's hardware, without its disks.

use crate::vm::actions::guest::parse_keys;
use crate::vm::first_boot;
use anyhow::{bail, ensure};
use cairn_files::vm::{self as foreign, Chipset, Definition, Network, Nic};
use cairn_mon_api::Hardware;
use cairn_mon_api::guest::{Address, DNS_MAX, Dynamic, Init, SEARCH_MAX, is_domain};
use cairn_mon_api::hardware::{
    Bus, CpuModel, Link, Mac, MachineType, NETS_MAX, NOTES_LEN_MAX, Net, NetModel, Os, START_DELAY_S_MAX,
    TAGS_MAX, parse_tag,
};
use std::net::IpAddr;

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

/// The name by which `--bridge` knows a network.
fn name_of(network: &Network) -> &str {
    match network {
        Network::Nat => "nat",
        Network::Bridge(name) | Network::Named(name) => name,
    }
}

/// The name servers of this machine that a guest can reach, and its search domains.
fn resolver() -> (Vec<IpAddr>, Vec<String>) {
    // The second has the servers behind systemd's own.
    for path in ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"] {
        let text = cairn_files::text::decode_lossy(&std::fs::read(path).unwrap_or_default());
        let (mut servers, mut domains) = (Vec::new(), Vec::new());
        for line in text.lines() {
            match line.split(['#', ';']).next().unwrap_or_default().split_whitespace().collect::<Vec<_>>()[..]
            {
                ["nameserver", server, ..] => {
                    servers.extend(server.parse().ok().filter(|ip: &IpAddr| !ip.is_loopback()))
                }
                ["search" | "domain", ref names @ ..] => {
                    domains =
                        names.iter().filter(|name| **name != ".").map(|name| (*name).to_owned()).collect()
                }
                _ => {}
            }
        }
        if !servers.is_empty() {
            return (servers, domains);
        }
    }
    Default::default()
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
        dns: &[IpAddr],
    ) -> anyhow::Result<Translation> {
        for old in bridges.iter().filter_map(|it| it.from.as_ref()) {
            let has_it = |nic: &Nic| name_of(&nic.network) == old;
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
            let mac = it.card(from, nic, bridges)?;
            init.addresses.extend(nic.addresses.iter().map(|&(ip, prefix)| (mac, Address { ip, prefix })));
            it.dynamic(from, nic, mac, &mut init);
        }
        it.guest(from, init, dns)?;
        Ok(it)
    }

    fn dynamic(&mut self, from: &Definition, nic: &Nic, mac: Mac, init: &mut Init) {
        let mut ways = Vec::new();
        for way in &nic.dynamic {
            match way {
                foreign::Dynamic::Dhcp4 => ways.push(Dynamic::Dhcp4),
                foreign::Dynamic::Dhcp6 if from.is_container => {
                    self.differences.push(format!("DHCPv6 of {}", nic.key))
                }
                foreign::Dynamic::Dhcp6 => ways.push(Dynamic::Dhcp6),
                foreign::Dynamic::Slaac => ways.push(Dynamic::Slaac),
            }
        }
        if (from.has_cloud_init || from.is_container) && ways.is_empty() && nic.addresses.is_empty() {
            self.differences.push(format!("{} has no address in the definition, and uses DHCP", nic.key));
        }
        init.set_dynamic(mac, &ways);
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
        if from.os == foreign::Os::Windows
            && from.disks.iter().any(|disk| disk.kind == foreign::DiskKind::TpmState)
        {
            differences.push(
                "the firmware, so BitLocker asks for its recovery key unless it is suspended".to_owned(),
            );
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

    fn card(&mut self, from: &Definition, nic: &Nic, bridges: &[BridgeChoice]) -> anyhow::Result<Mac> {
        let (Translation { hardware, differences }, key) = (self, &nic.key);
        let chosen =
            |name: Option<&str>| bridges.iter().find(|it| it.from.as_deref() == name).map(|it| it.to.clone());
        let link = match (chosen(Some(name_of(&nic.network))).or(chosen(None)), &nic.network) {
            (Some(link), _) => link,
            (None, Network::Bridge(name)) => Link::Bridge(name.clone()),
            (None, Network::Named(name)) if !nic.is_disconnected => {
                bail!("{key} is in the network {name:?}: choose its bridge with --bridge")
            }
            (None, _) => Link::User { forwards: Vec::new() },
        };
        let is_virtio = from.is_container || nic.model.starts_with("virtio");
        let mut net = Net::new(nic.mac.map_or_else(|| Mac::from_random(cairn_net::random_u64()), Mac), link);
        net.is_disconnected = nic.is_disconnected;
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
        Ok(mac)
    }

    fn guest(&mut self, from: &Definition, mut init: Init, dns: &[IpAddr]) -> anyhow::Result<()> {
        let Translation { hardware, differences } = self;
        hardware.unbooted_at = first_boot::BOOTED;
        hardware.cloud_init.is_on_usb = hardware.os != Os::Linux;
        hardware.cloud_init.is_in_service = true;
        if !from.has_cloud_init && !from.is_container {
            ensure!(dns.is_empty(), "it has no cloud-init, so --dns would have no effect");
            return Ok(());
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
        let (mut servers, mut domains) =
            (if dns.is_empty() { from.dns.clone() } else { dns.to_vec() }, from.search_domains.clone());
        let has_dhcp = hardware
            .nets
            .iter()
            .any(|net| !net.is_disconnected && init.dynamic_of(net.mac).contains(&Dynamic::Dhcp4));
        if !init.addresses.is_empty() && !has_dhcp {
            let (own_servers, own_domains) = resolver();
            if servers.is_empty() {
                ensure!(
                    !own_servers.is_empty(),
                    "it had the name servers of its host, and this machine has none for it: name one with --dns"
                );
                let shown: Vec<_> = own_servers.iter().map(IpAddr::to_string).collect();
                differences.push(format!(
                    "it had the name servers of its host, and gets those of this machine: {}",
                    shown.join(", ")
                ));
                servers = own_servers;
            }
            if domains.is_empty() && !own_domains.is_empty() {
                differences.push(format!(
                    "it had the search domains of its host, and gets those of this machine: {}",
                    own_domains.join(", ")
                ));
                domains = own_domains;
            }
        }
        init.dns = servers.iter().copied().take(DNS_MAX).collect();
        differences.extend(servers.iter().skip(DNS_MAX).map(|server| format!("DNS server {server}")));
        for domain in domains {
            if is_domain(&domain) && init.search.len() < SEARCH_MAX && !init.dns.is_empty() {
                init.search.push(domain);
            } else {
                differences.push(format!("search domain {domain}"));
            }
        }
        for key in &from.ssh_keys {
            match parse_keys(key) {
                Ok(keys) => init.ssh_keys.extend(keys),
                Err(_) => differences.push("an SSH key that is not valid".to_owned()),
            }
        }
        (hardware.cloud_init.user, hardware.cloud_init.skips_user_data) = (from.user.clone(), true);
        hardware.guest.init = Some(init);
        Ok(())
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
