//! The lines that make a change in a tool that cairn does not drive.

use super::ifupdown::Interfaces;
use super::networkd::Units;
use super::{Configuration, Files, Owner, Tool};
use cairn_mon_api::network_edit::{Device, Settings};
use std::collections::BTreeMap;

fn list<T: ToString>(items: impl IntoIterator<Item = T>, separator: &str) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(separator)
}

/// Says how to give an interface its settings, and to create it if there is a device. `kind` is the kernel's word for it.
pub fn lines(
    owner: Owner,
    name: &str,
    kind: &str,
    device: Option<&Device>,
    settings: &Settings,
) -> Result<String, String> {
    let mut configuration: Box<dyn Configuration> = match owner {
        Owner::Netplan => return Ok(netplan(name, kind, device, settings)),
        Owner::NetworkManager => return Ok(nmcli(name, device, settings)),
        Owner::Driven(Tool::Ifupdown) | Owner::Other(_, Tool::Ifupdown) => {
            Box::new(Interfaces::new(&Files::new()))
        }
        Owner::Driven(Tool::Networkd) | Owner::Other(_, Tool::Networkd) => {
            Box::new(Units::new(&Files::new(), &BTreeMap::new()))
        }
    };
    device.map_or(Ok(()), |device| configuration.create(name, device, None))?;
    configuration.set(name, settings)?;
    Ok(list(
        configuration.files().iter().map(|(path, text)| format!("# {}\n{}", path.display(), text.trim())),
        "\n\n",
    ))
}

fn netplan(
    name: &str,
    kind: &str,
    device: Option<&Device>,
    Settings { addresses, gateways, dns, mtu }: &Settings,
) -> String {
    let mut keys = match device {
        None => Vec::new(),
        Some(Device::Bond { ports, mode }) => vec![
            format!("interfaces: [{}]", ports.join(", ")),
            format!("parameters: {{mode: {mode}, mii-monitor-interval: 100}}"),
        ],
        Some(Device::Vlan { parent, id, .. }) => vec![format!("id: {id}"), format!("link: {parent}")],
        Some(Device::Bridge { port, .. }) => {
            vec![format!("interfaces: [{}]", list(port, "")), "parameters: {stp: false}".to_owned()]
        }
    };
    keys.extend(
        addresses
            .iter()
            .map(|all| format!("addresses: [{}]", list(all.iter().map(|it| format!("\"{it}\"")), ", "))),
    );
    keys.extend(gateways.iter().map(|all| {
        format!("routes: [{}]", list(all.iter().map(|it| format!("{{to: default, via: \"{it}\"}}")), ", "))
    }));
    keys.extend(dns.iter().map(|all| {
        format!("nameservers: {{addresses: [{}]}}", list(all.iter().map(|it| format!("\"{it}\"")), ", "))
    }));
    keys.extend(mtu.map(|mtu| format!("mtu: {mtu}")));
    let kind = if ["bond", "vlan", "bridge"].contains(&kind) { kind } else { "ethernet" };
    format!(
        "# In /etc/netplan; then run `netplan try`\nnetwork:\n  {kind}s:\n    {name}:\n      {}",
        keys.join("\n      ")
    )
}

fn nmcli(
    name: &str,
    device: Option<&Device>,
    Settings { addresses, gateways, dns, mtu }: &Settings,
) -> String {
    let add = |kind, name: &str| format!("nmcli connection add type {kind} ifname {name}");
    let mut first = match device {
        None => format!("nmcli connection modify \"$(nmcli -g GENERAL.CONNECTION device show {name})\""),
        Some(device) => format!("{} con-name {name}", add(device.kind(), name)),
    };
    first += &match device {
        None => String::new(),
        Some(Device::Bond { mode, .. }) => format!(" bond.options mode={mode},miimon=100"),
        Some(Device::Vlan { parent, id, .. }) => format!(" vlan.parent {parent} vlan.id {id}"),
        Some(Device::Bridge { vlans, .. }) => {
            format!(" bridge.stp no bridge.vlan-filtering {}", if vlans.is_some() { "yes" } else { "no" })
        }
    };
    for (ip, is_v6) in [("ipv4", false), ("ipv6", true)] {
        let own = |all: &Option<Vec<std::net::IpAddr>>| {
            list(all.iter().flatten().filter(|it| it.is_ipv6() == is_v6), ",")
        };
        let addresses = list(addresses.iter().flatten().filter(|it| it.address.is_ipv6() == is_v6), ",");
        let method = if !addresses.is_empty() {
            "manual"
        } else if device.is_some() && !is_v6 {
            "disabled"
        } else {
            ""
        };
        let values = [
            ("method", method.to_owned()),
            ("addresses", addresses),
            ("gateway", own(gateways)),
            ("dns", own(dns)),
        ];
        first.extend(
            values
                .iter()
                .filter(|(_, value)| !value.is_empty())
                .map(|(key, value)| format!(" {ip}.{key} {value}")),
        );
    }
    first.extend(mtu.map(|mtu| format!(" ethernet.mtu {mtu}")));
    let mut lines = vec![first];
    lines.extend(device.is_none().then(|| format!("nmcli device reapply {name}")));
    for port in device.filter(|it| it.kind() != "vlan").into_iter().flat_map(Device::lowers) {
        let mut line = format!(
            "{} con-name {name}-{port} master {name} connection.autoconnect-priority 1",
            add("ethernet", port)
        );
        if let Some(Device::Bridge { vlans: Some((first, last)), .. }) = device {
            line += &format!(" bridge-port.vlans {first}-{last}");
        }
        lines.extend([line, format!("nmcli connection up {name}-{port}")]);
    }
    lines.join("\n")
}
