//! Changes to the network configuration of a machine.

use crate::network::{ADDRESSES_MAX, BridgeChange, is_interface_name};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// The bonding modes of Linux.
pub const BOND_MODES: [&str; 7] =
    ["active-backup", "802.3ad", "balance-rr", "balance-xor", "broadcast", "balance-tlb", "balance-alb"];
/// The valid VLAN ids.
pub const VLANS: RangeInclusive<u16> = 1..=4094;
/// The VLANs of a trunk, unless the operator chooses. VLAN 1 is the untagged one.
pub const ALL_TAGGED: (u16, u16) = (2, 4094);
/// Linux turns IPv6 off below 1280 bytes.
const MTUS: RangeInclusive<u32> = 1280..=65_535;
const PORTS_MAX: usize = 16;
/// The C library ignores further name servers.
const DNS_MAX: usize = 3;

/// An address with its prefix length.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cidr {
    /// The address, which may have host bits.
    pub address: IpAddr,
    /// Length of the prefix in bits.
    pub prefix: u8,
}

impl Cidr {
    fn net(self) -> Option<IpNet> {
        IpNet::new(self.address, self.prefix).ok()
    }

    /// Whether an address is in its subnet.
    pub fn contains(self, address: IpAddr) -> bool {
        self.net().is_some_and(|net| net.contains(&address))
    }

    fn is_host(self) -> bool {
        let is_reserved = |net: IpNet| {
            self.address.is_ipv4()
                && self.prefix < 31
                && [net.network(), net.broadcast()].contains(&self.address)
        };
        is_unicast(self.address) && self.prefix > 0 && self.net().is_some_and(|net| !is_reserved(net))
    }
}

fn is_unicast(address: IpAddr) -> bool {
    !address.is_multicast() && !address.is_unspecified() && !address.is_loopback()
}

impl FromStr for Cidr {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Cidr, Self::Err> {
        let net: IpNet = text
            .trim()
            .parse()
            .map_err(|_| "must be an address with a prefix length, such as 10.0.0.5/24")?;
        Ok(Cidr { address: net.addr(), prefix: net.prefix_len() })
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

/// A virtual interface.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Device {
    /// A bond, which takes over the IP configuration of its ports.
    Bond {
        /// Its cards.
        ports: Vec<String>,
        /// One of [`BOND_MODES`].
        mode: String,
    },
    /// A VLAN interface, whose name is `PARENT.ID`.
    Vlan {
        /// The interface that carries its frames.
        parent: String,
        /// Its tag.
        id: u16,
        /// Whether it takes over the IP configuration of its parent.
        takes_addresses: bool,
    },
    /// A bridge, which takes over the IP configuration of its port.
    Bridge {
        /// Its uplink.
        port: Option<String>,
        /// The first and last VLAN that the port carries, if the bridge filters VLANs.
        vlans: Option<(u16, u16)>,
    },
}

impl Device {
    /// The kernel's word for it.
    pub fn kind(&self) -> &'static str {
        match self {
            Device::Bond { .. } => "bond",
            Device::Vlan { .. } => "vlan",
            Device::Bridge { .. } => "bridge",
        }
    }

    /// The interfaces below it.
    pub fn lowers(&self) -> &[String] {
        match self {
            Device::Bond { ports, .. } => ports,
            Device::Vlan { parent, .. } => std::slice::from_ref(parent),
            Device::Bridge { port, .. } => port.as_slice(),
        }
    }

    fn check(&self, name: &str) -> Result<(), String> {
        let lowers = self.lowers();
        if let Some(twice) =
            lowers.iter().take(PORTS_MAX).find(|it| lowers.iter().filter(|other| other == it).count() > 1)
        {
            return Err(format!("port {twice} is named twice"));
        }
        Err(match self {
            Device::Vlan { parent, id, .. } if VLANS.contains(id) && name == format!("{parent}.{id}") => {
                return Ok(());
            }
            Device::Vlan { .. } => "invalid VLAN id: must be 1 to 4094".to_owned(),
            Device::Bond { ports, .. } if !(1..=PORTS_MAX).contains(&ports.len()) => {
                format!("a bond needs 1 to {PORTS_MAX} ports")
            }
            Device::Bond { mode, .. } if !BOND_MODES.contains(&mode.as_str()) => {
                "unknown bonding mode".to_owned()
            }
            Device::Bridge { vlans: Some((first, last)), .. }
                if *first < ALL_TAGGED.0 || first > last || *last > ALL_TAGGED.1 =>
            {
                "invalid range of VLANs: must lie within 2-4094".to_owned()
            }
            _ => return Ok(()),
        })
    }
}

/// New settings of an interface. Each list replaces the present one, and `None` keeps it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Settings {
    /// Static addresses.
    pub addresses: Option<Vec<Cidr>>,
    /// At most one default gateway for each IP version.
    pub gateways: Option<Vec<IpAddr>>,
    /// Name servers.
    pub dns: Option<Vec<IpAddr>>,
    /// Largest packet, in bytes.
    pub mtu: Option<u32>,
}

impl Settings {
    fn check(&self) -> Result<(), String> {
        let (addresses, gateways) =
            (self.addresses.as_deref().unwrap_or_default(), self.gateways.as_deref().unwrap_or_default());
        let has_two = |is_v6| gateways.iter().filter(|it| it.is_ipv6() == is_v6).count() > 1;
        Err(if let Some(wrong) = addresses.iter().find(|it| !it.is_host()) {
            format!("{wrong} cannot be the address of a machine")
        } else if addresses.len() > ADDRESSES_MAX {
            format!("give at most {ADDRESSES_MAX} addresses")
        } else if let Some(wrong) = gateways.iter().find(|it| !is_unicast(**it)) {
            format!("{wrong} cannot be a gateway")
        } else if has_two(false) || has_two(true) {
            "give at most one gateway for IPv4 and one for IPv6".to_owned()
        } else if self.dns.as_ref().is_some_and(|dns| dns.len() > DNS_MAX) {
            format!("give at most {DNS_MAX} name servers")
        } else if self.mtu.is_some_and(|mtu| !MTUS.contains(&mtu)) {
            format!("invalid MTU: must be {} to {}", MTUS.start(), MTUS.end())
        } else {
            return Ok(());
        })
    }
}

/// What happens to an interface.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Operation {
    /// It is created.
    Create(Device),
    /// Only its settings change.
    Set,
    /// It is removed. The first port of a bond or bridge gets its IP configuration.
    Remove,
    /// A bridge that the node agent keeps moves into the system's configuration.
    Convert,
}

/// A change of one interface. The machine rolls it back if it loses the cluster, its gateway or name resolution.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NetworkEdit {
    /// Name of the interface.
    pub name: String,
    /// What happens to it.
    pub operation: Operation,
    /// What it has afterwards.
    pub settings: Settings,
}

impl NetworkEdit {
    /// Refuses what no machine can do. Whatever passes needs no quotes in a configuration file.
    pub fn check(&self) -> Result<(), String> {
        let device = if let Operation::Create(device) = &self.operation { Some(device) } else { None };
        if let Some(wrong) = device
            .into_iter()
            .flat_map(Device::lowers)
            .chain([&self.name])
            .find(|name| !is_interface_name(name))
        {
            return Err(format!(
                "invalid interface name '{}': Linux allows at most 15 letters, digits, '-', '_' or '.'",
                wrong.escape_debug()
            ));
        }
        device.map_or(Ok(()), |device| device.check(&self.name))?;
        self.settings.check()
    }
}

impl From<BridgeChange> for NetworkEdit {
    fn from(change: BridgeChange) -> NetworkEdit {
        let (name, operation) = match change {
            BridgeChange::Create { name, port, is_vlan_aware } => {
                (name, Operation::Create(Device::Bridge { port, vlans: is_vlan_aware.then_some(ALL_TAGGED) }))
            }
            BridgeChange::Remove { name } => (name, Operation::Remove),
        };
        NetworkEdit { name, operation, settings: Settings::default() }
    }
}

impl fmt::Display for NetworkEdit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match &self.operation {
            Operation::Create(device) if device.lowers().is_empty() => {
                write!(f, "create {} {name}", device.kind())
            }
            Operation::Create(device) => {
                write!(f, "create {} {name} on {}", device.kind(), device.lowers().join(", "))
            }
            Operation::Set => write!(f, "configure {name}"),
            Operation::Remove => write!(f, "remove {name}"),
            Operation::Convert => write!(f, "convert bridge {name}"),
        }
    }
}

/// What a machine would do for a [`NetworkEdit`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Preview {
    /// The program that applies it.
    pub tool: String,
    /// A unified diff of the configuration files, or else the commands.
    pub diff: String,
    /// The interfaces that are down for a moment.
    pub restarts: Vec<String>,
    /// Whether the cluster uses an address of these.
    pub interrupts_cluster: bool,
    /// What the operator should know.
    pub warnings: Vec<String>,
}
