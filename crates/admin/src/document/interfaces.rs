//! Network cards and bridges of machines.

use cairn_mon_api::{NodeStatus, network};
use serde::Serialize;
use utoipa::ToSchema;

/// A network interface of a machine.
#[derive(Debug, Serialize, ToSchema)]
pub struct Interface {
    /// Name of the machine.
    pub node: String,
    /// Its name there.
    pub name: String,
    /// `card`, or the kernel's word, such as `bridge`, `bond` or `vlan`.
    pub kind: String,
    /// `up`, `no link` or `down`.
    pub state: &'static str,
    /// Its Ethernet address.
    pub mac: Option<String>,
    /// Largest packet, in bytes.
    pub mtu: u32,
    /// Speed of a card's link, in Mbit/s.
    pub speed_mbit: Option<u32>,
    /// The bridge or bond of which it is a port.
    pub master: Option<String>,
    /// The ports of a bridge or bond, without those of VMs.
    pub ports: Vec<String>,
    /// Addresses with their prefix lengths.
    pub addresses: Vec<String>,
    /// Whether it is a bridge that the node agent keeps, outside the system's configuration.
    pub managed: bool,
    /// The default gateways that it leads to.
    pub gateways: Vec<String>,
}

/// The interfaces of a machine, as it has last reported them.
pub fn of(node: &NodeStatus) -> Vec<Interface> {
    let all = || node.report.iter().flat_map(|report| &report.interfaces);
    let describe = |it: &network::Interface| Interface {
        node: node.name.to_string(),
        name: it.name.clone(),
        kind: it.kind.clone(),
        state: match (it.is_up, it.has_carrier) {
            (true, true) => "up",
            (true, false) => "no link",
            (false, _) => "down",
        },
        mac: it.mac.clone(),
        mtu: it.mtu,
        speed_mbit: it.speed_mbit,
        master: it.master.clone(),
        ports: all()
            .filter(|port| port.master.as_ref() == Some(&it.name))
            .map(|port| port.name.clone())
            .collect(),
        addresses: it.addresses.clone(),
        managed: it.is_managed,
        gateways: it.gateways.iter().map(ToString::to_string).collect(),
    };
    all().map(describe).collect()
}
