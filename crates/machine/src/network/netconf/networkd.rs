//! The files of systemd-networkd, as systemd.network(5) and systemd.netdev(5) describe them.

use super::{Configuration, Files};
use crate::network::bridges::plan::range;
use cairn_mon_api::network_edit::{Device, Settings};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::path::PathBuf;

pub const DIRECTORY: &str = "/etc/systemd/network";

const NETWORK: &str = "Network";
/// Beginnings of the other sections with IP configuration.
const IP_SECTIONS: [&str; 7] =
    ["Address", "Route", "RoutingPolicyRule", "NextHop", "Neighbor", "DHCP", "IPv6"];
/// The keys of that section that belong to a link, whichever interface has its addresses.
const OF_LINK: [&str; 16] = [
    "Description",
    "Bond",
    "Bridge",
    "VLAN",
    "MACVLAN",
    "MACVTAP",
    "IPVLAN",
    "VXLAN",
    "Tunnel",
    "MACsec",
    "LLDP",
    "EmitLLDP",
    "ActiveSlave",
    "PrimarySlave",
    "BindCarrier",
    "ConfigureWithoutCarrier",
];

/// A file. The first section has no name: it is what precedes the others.
struct Unit(Vec<(String, Vec<String>)>);

fn pair(line: &str) -> (&str, &str) {
    line.split_once('=').map_or(("", ""), |(key, value)| (key.trim(), value.trim()))
}

impl Unit {
    fn parse(text: &str) -> Unit {
        let (mut sections, mut section) = (Vec::new(), (String::new(), Vec::<String>::new()));
        for line in text.trim_start_matches('\u{feff}').lines().filter(|line| !line.trim().is_empty()) {
            if let Some(last) = section
                .1
                .last_mut()
                .filter(|last| last.ends_with('\\') && !last.trim_start().starts_with(['#', ';']))
            {
                *last += &format!("\n{line}");
            } else if let Some(name) = line.trim().strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
                sections.push(std::mem::replace(&mut section, (name.to_owned(), Vec::new())));
            } else {
                section.1.push(line.to_owned());
            }
        }
        sections.push(section);
        Unit(sections)
    }

    fn text(&self) -> String {
        let section = |(name, lines): &(String, Vec<String>)| {
            let head = if name.is_empty() { String::new() } else { format!("[{name}]\n") };
            (!lines.is_empty()).then(|| format!("{head}{}\n", lines.join("\n")))
        };
        self.0.iter().filter_map(section).collect::<Vec<_>>().join("\n")
    }

    fn pairs<'a>(&'a self, section: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let lines = self.0.iter().filter(move |(name, _)| name == section).flat_map(|(_, lines)| lines);
        lines.filter(|line| !line.trim_start().starts_with(['#', ';'])).map(|line| pair(line))
    }

    fn push(&mut self, section: &str, line: String) {
        match self.0.iter_mut().rfind(|(name, _)| name == section) {
            Some((_, lines)) => lines.push(line),
            None => self.0.push((section.to_owned(), vec![line])),
        }
    }

    fn take(&mut self, section: &str, test: impl Fn(&str, &str) -> bool) -> Vec<String> {
        let own = self.0.iter_mut().filter(|(name, _)| name == section);
        own.flat_map(|(_, lines)| lines.extract_if(.., |line| test(pair(line).0, pair(line).1))).collect()
    }

    /// Gives a key these values, in the place of those that it has.
    fn set(&mut self, section: &str, key: &str, values: impl IntoIterator<Item = impl Display>) {
        let mut new: Vec<String> = values.into_iter().map(|value| format!("{key}={value}")).collect();
        for (_, lines) in self.0.iter_mut().filter(|(name, _)| name == section) {
            *lines = std::mem::take(lines)
                .into_iter()
                .flat_map(|line| if pair(&line).0 == key { std::mem::take(&mut new) } else { vec![line] })
                .collect();
        }
        new.into_iter().for_each(|line| self.push(section, line));
    }

    fn take_ip(&mut self) -> (Vec<String>, Unit) {
        let sections = self
            .0
            .extract_if(.., |(name, _)| IP_SECTIONS.iter().any(|start| name.starts_with(start)))
            .collect();
        (self.take(NETWORK, |key, _| !OF_LINK.contains(&key)), Unit(sections))
    }

    /// A default route with options, such as a metric, keeps them.
    fn set_gateways(&mut self, mut gateways: Vec<IpAddr>) {
        let is_special = |line: &String| {
            matches!(pair(line), ("Destination", to) if !to.ends_with("/0")) || pair(line).0 == "Table"
        };
        self.0.retain_mut(|(name, lines)| {
            if name != "Route" || lines.iter().any(is_special) {
                return true;
            }
            let has_options = lines.len() > 1;
            let Some(line) = lines.iter_mut().find(|line| has_options && pair(line).0 == "Gateway") else {
                return false;
            };
            let is_v6 = line.contains(':') || pair(line).1 == "_ipv6ra";
            let successor = gateways.iter().position(|it| it.is_ipv6() == is_v6);
            successor.map(|at| *line = format!("Gateway={}", gateways.remove(at))).is_some()
        });
        self.set(NETWORK, "Gateway", gateways);
    }

    fn configure(&mut self, Settings { addresses, gateways, dns, mtu }: &Settings) {
        if let Some(addresses) = addresses {
            self.0.retain(|(name, _)| name != "Address");
            self.set(NETWORK, "Address", addresses);
            let dhcp =
                self.pairs(NETWORK).filter(|(key, _)| *key == "DHCP").last().map_or("no", |(_, value)| value);
            let goes_on = |version: &&str| {
                [version, "yes", "true", "on", "1", "both"].contains(&dhcp)
                    && !addresses.is_empty()
                    && !addresses.iter().any(|it| it.address.is_ipv6() == (*version == "ipv6"))
            };
            let left = ["ipv4", "ipv6"].into_iter().find(goes_on);
            self.set(NETWORK, "DHCP", left);
        }
        gateways.iter().for_each(|gateways| self.set_gateways(gateways.clone()));
        dns.iter().for_each(|dns| self.set(NETWORK, "DNS", dns));
        mtu.iter().for_each(|mtu| self.set("Link", "MTUBytes", [mtu]));
    }
}

pub struct Units {
    files: Files,
    matches: BTreeMap<String, PathBuf>,
}

/// networkd takes the first file that matches, so it must precede those with wildcards.
fn own_file(name: &str, extension: &str) -> PathBuf {
    format!("{DIRECTORY}/00-cairn-{name}.{extension}").into()
}

fn defines(text: &str, name: &str) -> bool {
    Unit::parse(text).pairs("NetDev").any(|it| it == ("Name", name))
}

impl Units {
    pub fn new(files: &Files, matches: &BTreeMap<String, PathBuf>) -> Units {
        Units { files: files.clone(), matches: matches.clone() }
    }

    /// Changes the `.network` file of a link. One that may also match others stays, and the link gets a copy: a bond or a
    /// bridge has the MAC address of its card.
    fn edit<T>(&mut self, name: &str, change: impl FnOnce(&mut Unit) -> T) -> Result<T, String> {
        let mut path = self.matches.get(name).cloned().unwrap_or_else(|| own_file(name, "network"));
        let drop_ins = format!("{DIRECTORY}/{}.d", path.file_name().unwrap_or_default().display());
        if self.files.keys().any(|file| file.starts_with(&drop_ins)) {
            return Err(format!("{name} has drop-ins in {drop_ins}: merge them into its file first"));
        }
        let mut unit = Unit::parse(self.files.get(&path).map_or("", String::as_str));
        // A card that is matched by its hardware may get another name.
        let (key, value) = match unit.pairs("Match").collect::<Vec<_>>()[..] {
            [(_, value)]
                if self.files.values().any(|text| defines(text, name))
                    || value.contains([' ', '*', '?', '[', '!']) =>
            {
                ("Name", name.to_owned())
            }
            [("MACAddress" | "PermanentMACAddress", value)] => ("PermanentMACAddress", value.to_owned()),
            [("Path", value)] => ("Path", value.to_owned()),
            _ => ("Name", name.to_owned()),
        };
        if !path.starts_with(DIRECTORY) || !unit.pairs("Match").eq([(key, value.as_str())]) {
            if self.files.contains_key(&path) {
                unit.push("", format!("# For {name}, this takes the place of {}.", path.display()));
            }
            unit.take("Match", |_, _| true);
            unit.set("Match", key, [value]);
            let copy = own_file(name, "network");
            if path.file_name() < copy.file_name() {
                return Err(format!(
                    "{} would take precedence over {}: give it a higher number",
                    path.display(),
                    copy.display()
                ));
            }
            path = copy;
        }
        let result = change(&mut unit);
        self.files.insert(path.clone(), unit.text());
        self.matches.insert(name.to_owned(), path);
        Ok(result)
    }
}

impl Configuration for Units {
    fn create(&mut self, name: &str, device: &Device, mac: Option<&str>) -> Result<(), String> {
        let mut netdev = Unit::parse(&format!("[NetDev]\nName={name}\nKind={}", device.kind()));
        netdev.set("NetDev", "MACAddress", mac);
        let (key, trunk) = match device {
            Device::Bond { mode, .. } => {
                netdev.set("Bond", "Mode", [mode]);
                netdev.set("Bond", "MIIMonitorSec", ["100ms"]);
                netdev.set("Bond", "TransmitHashPolicy", (mode == "802.3ad").then_some("layer3+4"));
                ("Bond", None)
            }
            Device::Vlan { id, .. } => {
                netdev.set("VLAN", "Id", [id]);
                ("VLAN", None)
            }
            Device::Bridge { vlans, .. } => {
                netdev.set("Bridge", "VLANFiltering", vlans.map(|_| "yes"));
                ("Bridge", *vlans)
            }
        };
        self.files.insert(own_file(name, "netdev"), netdev.text());
        for lower in device.lowers() {
            self.edit(lower, |unit| {
                if key != "VLAN" {
                    unit.take_ip();
                    // A boot must not wait for one card of a bond.
                    unit.set("Link", "RequiredForOnline", ["no"]);
                }
                unit.push(NETWORK, format!("{key}={name}"));
                // Newer versions remove the VLANs that are not listed.
                unit.0.extend(trunk.map(|vlans| {
                    (
                        "BridgeVLAN".to_owned(),
                        vec![
                            format!("VLAN={}", range(vlans)),
                            "PVID=1".to_owned(),
                            "EgressUntagged=1".to_owned(),
                        ],
                    )
                }));
            })?;
        }
        self.edit(name, |unit| {
            if device.lowers().is_empty() {
                unit.set("Link", "RequiredForOnline", ["no"]);
                unit.set(NETWORK, "ConfigureWithoutCarrier", ["yes"]);
            }
        })
    }

    fn admit_vlan(&mut self, name: &str, bridge: &str, id: u16) -> Result<(), String> {
        let lines = vec![
            format!("# {name}"),
            format!("VLAN={id}"),
            "PVID=1".to_owned(),
            "EgressUntagged=1".to_owned(),
        ];
        self.edit(bridge, |unit| unit.0.push(("BridgeVLAN".to_owned(), lines)))
    }

    fn move_ip(&mut self, from: &str, to: &str) -> Result<(), String> {
        let (lines, sections) = self.edit(from, Unit::take_ip)?;
        self.edit(to, |unit| {
            unit.take_ip();
            unit.take("Link", |key, _| key == "RequiredForOnline");
            lines.into_iter().for_each(|line| unit.push(NETWORK, line));
            unit.0.extend(sections.0);
        })
    }

    fn set(&mut self, name: &str, settings: &Settings) -> Result<(), String> {
        self.edit(name, |unit| unit.configure(settings))
    }

    fn remove(&mut self, name: &str, lowers: &[String]) -> Result<(), String> {
        let count = self.files.len();
        self.files.retain(|_, text| !defines(text, name));
        if self.files.len() == count {
            return Err(format!(
                "no .netdev file in {DIRECTORY} defines {name}: remove it where it was created"
            ));
        }
        // Afterwards its file is one that matches nothing else.
        self.edit(name, |_| ())?;
        self.matches.remove(name).and_then(|path| self.files.remove(&path));
        for lower in lowers {
            self.edit(lower, |unit| {
                let was_port = !unit.take(NETWORK, |key, value| key == "Bridge" && value == name).is_empty();
                unit.take(NETWORK, |key, value| ["Bond", "VLAN"].contains(&key) && value == name);
                unit.0.retain(|(section, lines)| {
                    !(section.starts_with("Bridge") && (was_port || lines.contains(&format!("# {name}"))))
                });
            })?;
        }
        Ok(())
    }

    fn has(&self, name: &str) -> bool {
        self.matches.contains_key(name)
    }

    fn files(&self) -> Files {
        self.files.clone()
    }
}
