//! The network interfaces of machines, and changes of their bridges.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Most interfaces in a report. With the other limits they stay below 48 KiB.
pub const INTERFACES_MAX: usize = 64;
/// Most addresses of an interface in a report.
pub const ADDRESSES_MAX: usize = 8;
/// Longest text about an interface, in bytes.
const TEXT_LEN_MAX: usize = 48;
/// Longest name of an interface in Linux, in bytes.
const NAME_LEN_MAX: usize = 15;

/// A network card, a bridge or another interface of a machine.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Interface {
    /// Its name on the machine.
    pub name: String,
    /// `card`, or the kernel's word, such as `bridge`, `bond` or `vlan`.
    pub kind: String,
    /// Its Ethernet address, if it has one.
    pub mac: Option<String>,
    /// Largest packet, in bytes.
    pub mtu: u32,
    /// Whether it is switched on.
    pub is_up: bool,
    /// Whether its link works.
    pub has_carrier: bool,
    /// Speed of a card's link, in Mbit/s.
    pub speed_mbit: Option<u32>,
    /// The bridge or bond of which it is a port.
    pub master: Option<String>,
    /// Addresses with their prefix lengths, without link-local ones.
    pub addresses: Vec<String>,
    /// Whether it is a bridge that cairn has created and keeps.
    pub is_managed: bool,
    /// The default gateways that it leads to, one for each IP version.
    #[serde(default, with = "cairn_types::Since::<3>")]
    pub gateways: Vec<std::net::IpAddr>,
}

impl Interface {
    /// Whether it keeps the limits of a report.
    pub fn is_valid(&self) -> bool {
        let texts = [&self.name, &self.kind].into_iter().chain(&self.mac).chain(&self.master);
        self.gateways.len() <= 2
            && self.addresses.len() <= ADDRESSES_MAX
            && texts.chain(&self.addresses).all(|text| text.len() <= TEXT_LEN_MAX)
    }
}

/// Whether cairn changes an interface of this name. Such a name needs no quotes in any command.
pub fn is_interface_name(name: &str) -> bool {
    name.len() <= NAME_LEN_MAX
        && name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

/// A change of a machine's bridges. The machine rolls it back if it loses contact with the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BridgeChange {
    /// Creates a bridge, now and after each boot.
    Create {
        name: String,
        /// The card that connects it. The bridge takes over its addresses and routes.
        port: Option<String>,
        /// Whether it filters VLANs, so that cards of VMs can have tags. Its own card then carries all VLANs.
        is_vlan_aware: bool,
    },
    /// Removes a bridge that cairn has created. Its card gets the addresses and routes back.
    Remove { name: String },
}

impl BridgeChange {
    /// Whether all of its names are valid.
    pub fn is_valid(&self) -> bool {
        match self {
            BridgeChange::Create { name, port, .. } => {
                is_interface_name(name) && port.as_deref().is_none_or(is_interface_name)
            }
            BridgeChange::Remove { name } => is_interface_name(name),
        }
    }
}

impl fmt::Display for BridgeChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BridgeChange::Create { name, port: Some(port), .. } => {
                write!(f, "create bridge {name} on {port}")
            }
            BridgeChange::Create { name, port: None, .. } => write!(f, "create bridge {name}"),
            BridgeChange::Remove { name } => write!(f, "remove bridge {name}"),
        }
    }
}
