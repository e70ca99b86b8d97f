//! The commands of `ip` that create or remove a bridge, and those that roll this back. Without I/O.

use super::network::{Address, Link, Network};
use cairn_mon_api::network_edit::ALL_TAGGED;
use cairn_vm::qemu::network::PREFIX;

/// A bridge that cairn keeps.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Bridge {
    pub port: Option<String>,
    pub vlan_aware: bool,
    /// The first and last VLAN of its port, unless it has all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vlans: Option<(u16, u16)>,
}

impl Bridge {
    pub fn on(port: &str) -> Bridge {
        Bridge { port: Some(port.to_owned()), ..Bridge::default() }
    }

    /// The tagged VLANs of its port.
    pub fn trunk(&self) -> Option<(u16, u16)> {
        self.vlan_aware.then(|| self.vlans.unwrap_or(ALL_TAGGED))
    }

    /// With the card's MAC address, neighbours notice no change.
    fn add(&self, name: &str, like: Option<&Link>) -> String {
        let address = like.and_then(Link::mac).map(|mac| format!(" address {mac}")).unwrap_or_default();
        let filtering = if self.vlan_aware { " vlan_filtering 1" } else { "" };
        format!("link add name {name}{address} type bridge{filtering}")
    }

    fn attach(&self, name: &str, port: &str) -> impl Iterator<Item = String> {
        let trunk = self.trunk().map(|vlans| format!("vlan add dev {port} vid {}", range(vlans)));
        [format!("link set dev {port} master {name} up")].into_iter().chain(trunk)
    }
}

/// VLANs as `bridge` takes them. It refuses a range of one.
pub fn range((first, last): (u16, u16)) -> String {
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}

/// Lines for `ip -batch`. Those that start with `vlan` are for `bridge -batch`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub apply: Vec<String>,
    /// They restore the former state after any part of `apply`, if their errors are ignored.
    pub undo: Vec<String>,
}

/// A new bridge. Errors are for the operator.
pub fn create(network: &Network, name: &str, wanted: &Bridge) -> Result<Plan, String> {
    if network.link(name).is_some() {
        return Err(format!("an interface {name} exists: choose another name"));
    }
    if name.starts_with(PREFIX) {
        return Err(format!("names that start with {PREFIX} are for the ports of VMs: choose another name"));
    }
    let mut plan = Plan { apply: repair(network, name, wanted)?, undo: Vec::new() };
    let card = wanted.port.as_ref().and_then(|port| network.link(port));
    if let Some(card) = card {
        plan.undo.extend(add_addresses(card, &card.name));
    }
    plan.undo.push(format!("link del dev {name}"));
    if let Some(card @ Link { name: port, .. }) = card {
        plan.undo.extend(add_routes(network.routes(port, port)));
        plan.undo.extend((!card.has("UP")).then(|| format!("link set dev {port} down")));
    }
    Ok(plan)
}

/// What a bridge lacks, as after a boot or a restart of the network. Nothing if it is whole.
pub fn repair(network: &Network, name: &str, wanted: &Bridge) -> Result<Vec<String>, String> {
    let card = wanted.port.as_ref().map(|port| usable_card(network, name, port)).transpose()?;
    let mut lines = Vec::new();
    match network.link(name) {
        None => lines.push(wanted.add(name, card)),
        Some(link) if link.kind() != "bridge" => return Err(format!("{name} is not a bridge: rename it")),
        Some(_) => {}
    }
    // A card that somebody has switched off within its bridge stays off.
    if let Some(card) = card.filter(|card| card.master.is_none()) {
        lines.extend(wanted.attach(name, &card.name));
    }
    if !lines.is_empty() {
        lines.push(format!("link set dev {name} up"));
    }
    if let Some(card @ Link { name: port, .. }) = card {
        // Everything is added before it is removed: sockets keep their address, and an interruption loses nothing.
        lines.extend(add_addresses(card, name));
        let (mut routes, present) = (network.routes(port, name), network.routes(name, name));
        routes.retain(|route| !present.contains(route));
        lines.extend(add_routes(routes));
        lines.extend(network.routes(port, port).iter().rev().map(|route| format!("route del {route}")));
        lines.extend(remove_addresses(card, port));
    }
    Ok(lines)
}

/// Removes a bridge that cairn keeps.
pub fn remove(network: &Network, name: &str, wanted: &Bridge) -> Result<Plan, String> {
    let mut plan = Plan::default();
    let Some(bridge) = network.link(name).filter(|link| link.kind() == "bridge") else { return Ok(plan) };
    let mut ports = network.links.iter().filter(|link| link.master.as_deref() == Some(name));
    if let Some(other) = ports.clone().find(|link| Some(&link.name) != wanted.port.as_ref()) {
        return Err(format!("bridge {name} is in use by {}: detach that first", other.name));
    }
    check_movable(network, bridge)?;
    let port = ports.next().map(|card| card.name.as_str());
    plan.undo.push(wanted.add(name, Some(bridge)));
    if let Some(port) = port {
        plan.apply.extend(add_addresses(bridge, port));
        plan.undo.extend(wanted.attach(name, port));
    }
    plan.apply.push(format!("link del dev {name}"));
    plan.undo.push(format!("link set dev {name} up"));
    plan.undo.extend(add_addresses(bridge, name));
    if let Some(port) = port {
        let routes = network.routes(name, port);
        plan.undo.extend(routes.iter().rev().map(|route| format!("route del {route}")));
        plan.undo.extend(remove_addresses(bridge, port));
        plan.apply.extend(add_routes(routes));
    }
    plan.undo.extend(add_routes(network.routes(name, name)));
    Ok(plan)
}

/// Refuses to move addresses away from a link that the firewall knows by name. Established connections would go on, so
/// the machine would not notice that it rejects new ones, or that it has lost its protection.
pub fn check_firewall(network: &Network, ruleset: &str, from: &str, to: &str) -> Result<(), String> {
    let is_named = |link: &str| ruleset.contains(&format!("\"{link}\""));
    let has_addresses = network.link(from).is_some_and(|link| link.addresses().next().is_some());
    if has_addresses && is_named(from) && !is_named(to) {
        Err(format!("the firewall has rules for {from}, but none for {to}: add them first"))
    } else {
        Ok(())
    }
}

fn usable_card<'a>(network: &'a Network, bridge: &str, port: &str) -> Result<&'a Link, String> {
    let card =
        network.link(port).ok_or(format!("there is no card {port}: `cairn node interfaces` lists them"))?;
    if card.mac().is_none() || card.kind() == "bridge" || port.starts_with(PREFIX) {
        return Err(format!(
            "{port} cannot be a port of a bridge: choose an Ethernet card, a bond or a VLAN"
        ));
    }
    if let Some(master) = card.master.as_ref().filter(|master| *master != bridge) {
        return Err(format!("{port} is a port of {master}: use that, or choose another card"));
    }
    check_movable(network, card).map(|()| card)
}

fn check_movable(network: &Network, link @ Link { name, .. }: &Link) -> Result<(), String> {
    let instead = "change the bridge in the machine's own network configuration";
    if link.addresses().any(Address::is_leased) {
        return Err(format!("{name} gets its address by DHCP: give it a static address, or {instead}"));
    }
    if !network.has_plain_routes(name) {
        return Err(format!("{name} has a multipath route, or another that cairn cannot move: {instead}"));
    }
    Ok(())
}

fn add_addresses(of: &Link, to: &str) -> impl Iterator<Item = String> {
    of.addresses().map(move |address| format!("address replace {} dev {to}", address.definition()))
}

/// The last one first, since a primary address takes the secondary ones with it.
fn remove_addresses(of: &Link, from: &str) -> impl Iterator<Item = String> {
    of.addresses().rev().map(move |address| format!("address del {} dev {from}", address.name()))
}

/// `replace` could hit a route of another link.
fn add_routes(routes: Vec<String>) -> impl Iterator<Item = String> {
    routes.into_iter().map(|route| format!("route append {route}"))
}
