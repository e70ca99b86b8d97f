//! `/etc/network/interfaces` and the files that it includes, as interfaces(5) describes them.

use super::{Configuration, Files, RESOLV_CONF};
use crate::network::bridges::plan::range;
use cairn_mon_api::network_edit::{Cidr, Device, Settings};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

pub const MAIN: &str = "/etc/network/interfaces";

const STANZAS: [&str; 9] = [
    "iface",
    "auto",
    "mapping",
    "rename",
    "source",
    "source-dir",
    "source-directory",
    "no-auto-down",
    "no-scripts",
];
const HOOKS: [&str; 6] = ["pre-up", "up", "post-up", "pre-down", "down", "post-down"];
/// Beginnings of the options that belong to a link, whichever interface has its addresses.
const OF_LINK: [&str; 12] = [
    "mtu",
    "hwaddress",
    "description",
    "bond",
    "slaves",
    "bridge",
    "vlan",
    "link-",
    "ethernet-",
    "offload-",
    "hardware-",
    "driver-",
];

/// A stanza. Each line has its end, and the lines that continue it.
#[derive(Clone, Default)]
struct Block {
    head: String,
    options: Vec<String>,
    /// Comments and blank lines behind it, which often belong to the next one.
    tail: String,
}

/// One `iface` stanza, without the options of the link.
struct Layer {
    family: String,
    method: String,
    options: Vec<String>,
}

/// All stanzas of an interface.
#[derive(Default)]
struct Iface {
    link: Vec<String>,
    layers: Vec<Layer>,
}

pub struct Interfaces {
    files: BTreeMap<PathBuf, Vec<Block>>,
    resolv_conf: Option<String>,
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().filter(|word| *word != "\\").collect()
}

fn key(line: &str) -> String {
    line.split_whitespace().next().unwrap_or_default().replace('_', "-")
}

fn option(text: impl std::fmt::Display) -> String {
    format!("\t{text}\n")
}

fn end_line(text: &mut String) {
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
}

fn parse(text: &str) -> Vec<Block> {
    let (mut blocks, mut block, mut lines) = (Vec::new(), Block::default(), text.split_inclusive('\n'));
    while let Some(first) = lines.next() {
        let (mut line, key) = (first.to_owned(), key(first));
        if key.is_empty() || key.starts_with('#') {
            block.tail += first;
            continue;
        }
        while let Some(next) = line.ends_with("\\\n").then(|| lines.next()).flatten() {
            line += next;
        }
        if STANZAS.contains(&key.as_str()) || key.starts_with("allow-") {
            blocks.push(std::mem::replace(&mut block, Block { head: line, ..Block::default() }));
        } else {
            block.options.extend(std::mem::take(&mut block.tail).split_inclusive('\n').map(str::to_owned));
            block.options.push(line);
        }
    }
    blocks.push(block);
    blocks
}

/// The patterns of the files that a text includes, each with whether it is one of directories.
pub fn sources(text: &str) -> Vec<(String, bool)> {
    let included = |block: &Block| match words(&block.head)[..] {
        [key, pattern, ..] if key.starts_with("source") => {
            Some((pattern.trim_matches(['"', '\'']).to_owned(), key != "source"))
        }
        _ => None,
    };
    parse(text).iter().filter_map(included).collect()
}

fn is_of_link(line: &str) -> bool {
    let key = key(line);
    let is_about_ip = |word: &&str| {
        ["route", "ro", "r", "rule", "address", "addr", "a", "neigh", "iptables", "ip6tables"]
            .contains(&word.rsplit('/').next().unwrap_or(word))
    };
    if HOOKS.contains(&key.as_str()) {
        !words(line).iter().any(is_about_ip)
    } else {
        OF_LINK.iter().any(|start| key.starts_with(start))
    }
}

fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "inet" } else { "inet6" }
}

impl Block {
    fn defines(&self, name: &str) -> bool {
        words(&self.head).starts_with(&["iface", name])
    }

    /// Whether it is a list such as `auto`, with this interface.
    fn lists(&self, name: &str) -> bool {
        matches!(&words(&self.head)[..], [class, names @ ..] if (*class == "auto" || class.starts_with("allow-")) && names.contains(&name))
    }
}

impl Iface {
    fn drop_options(&mut self, name: &str) {
        self.layers.iter_mut().for_each(|layer| layer.options.retain(|line| key(line) != name));
    }

    /// ifupdown takes one address in each stanza. Other options go to the last one, so that routes find all addresses.
    fn set_addresses(&mut self, addresses: &[Cidr]) {
        for version in ["inet", "inet6"] {
            let own: Vec<_> = addresses.iter().filter(|it| family(it.address) == version).collect();
            let ends_dhcp = !own.is_empty() || addresses.is_empty();
            let replaced = self
                .layers
                .extract_if(.., |layer| layer.family == version && (layer.method == "static" || ends_dhcp));
            let mut kept: Vec<String> = replaced.flat_map(|layer| layer.options).collect();
            kept.retain(|line| !["address", "netmask", "broadcast", "network"].contains(&key(line).as_str()));
            for (at, address) in own.iter().enumerate() {
                let mut options = vec![option(format!("address {address}"))];
                if at + 1 == own.len() {
                    options.append(&mut kept);
                }
                self.layers.push(Layer { family: version.to_owned(), method: "static".to_owned(), options });
            }
        }
        self.layers.sort_by_key(|layer| layer.family != "inet");
    }

    fn blocks(mut self, name: &str) -> Vec<Block> {
        // Other methods ignore `mtu`.
        let has_mtu = self.link.iter().any(|line| key(line) == "mtu");
        if self
            .layers
            .first()
            .is_none_or(|first| has_mtu && !["static", "manual"].contains(&first.method.as_str()))
        {
            self.layers.insert(
                0,
                Layer { family: "inet".to_owned(), method: "manual".to_owned(), options: Vec::new() },
            );
        }
        self.layers[0].options.append(&mut self.link);
        let block = |Layer { family, method, options }| Block {
            head: format!("iface {name} {family} {method}\n"),
            options,
            tail: String::new(),
        };
        self.layers.into_iter().map(block).collect()
    }
}

impl Interfaces {
    pub fn new(files: &Files) -> Interfaces {
        let own = files.iter().filter(|(path, _)| *path != Path::new(RESOLV_CONF));
        Interfaces {
            files: own.map(|(path, text)| (path.clone(), parse(text))).collect(),
            resolv_conf: files.get(Path::new(RESOLV_CONF)).cloned(),
        }
    }

    /// The file that defines an interface.
    pub fn file_of(&self, name: &str) -> Option<&PathBuf> {
        self.files
            .iter()
            .find(|(_, blocks)| blocks.iter().any(|block| block.defines(name)))
            .map(|(path, _)| path)
    }

    fn load(&self, name: &str) -> Result<Iface, String> {
        let mut iface = Iface::default();
        for (path, block) in
            self.files.iter().flat_map(|(path, blocks)| blocks.iter().map(move |block| (path, block)))
        {
            match words(&block.head)[..] {
                // ifupdown ignores further words, such as a comment.
                ["iface", own, family, method, ref rest @ ..]
                    if own == name && rest.first() != Some(&"inherits") && method != "inherits" =>
                {
                    iface.link.extend(
                        (!rest.is_empty())
                            .then(|| option(format!("# {}", rest.join(" ").trim_start_matches(['#', ' '])))),
                    );
                    let mut lines = block.options.clone();
                    lines.iter_mut().for_each(end_line);
                    let (link, options): (Vec<_>, Vec<_>) =
                        lines.into_iter().partition(|line| is_of_link(line));
                    iface.link.extend(link);
                    if method != "manual" || !options.is_empty() {
                        iface.layers.push(Layer {
                            family: family.to_owned(),
                            method: method.to_owned(),
                            options,
                        });
                    }
                }
                ["iface" | "mapping", other, ..] if other.split(':').next() == Some(name) => {
                    return Err(format!(
                        "{} has an alias, a template or a mapping for {name}: make this change in that file",
                        path.display()
                    ));
                }
                _ => {}
            }
        }
        Ok(iface)
    }

    /// Puts stanzas in the place of those of an interface. New ones come last, after the links that they need.
    fn replace(&mut self, name: &str, mut new: Vec<Block>) {
        for blocks in self.files.values_mut() {
            for block in std::mem::take(blocks) {
                if block.defines(name) {
                    blocks.append(&mut new);
                    blocks.push(Block { tail: block.tail, ..Block::default() });
                } else {
                    blocks.push(block);
                }
            }
        }
        if !new.is_empty() {
            let main = self.files.entry(MAIN.into()).or_default();
            if !text_of(main).ends_with("\n\n") {
                main.push(Block { tail: "\n".to_owned(), ..Block::default() });
            }
            main.append(&mut new);
        }
    }

    /// Takes an interface out of the lists whose class begins like this.
    fn unlist(&mut self, name: &str, class: &str) {
        for block in self
            .files
            .values_mut()
            .flatten()
            .filter(|block| block.lists(name) && key(&block.head).starts_with(class))
        {
            let rest: Vec<&str> = words(&block.head).into_iter().filter(|word| *word != name).collect();
            block.head = if rest.len() > 1 { rest.join(" ") + "\n" } else { String::new() };
        }
    }

    fn edit<T>(&mut self, name: &str, change: impl FnOnce(&mut Iface) -> T) -> Result<T, String> {
        let mut iface = self.load(name)?;
        let (result, mut blocks) = (change(&mut iface), iface.blocks(name));
        if !self.files.values().flatten().any(|block| block.lists(name)) {
            blocks.insert(0, Block { head: format!("auto {name}\n"), ..Block::default() });
        }
        self.replace(name, blocks);
        Ok(result)
    }
}

fn text_of(blocks: &[Block]) -> String {
    blocks.iter().flat_map(|block| [block.head.clone(), block.options.concat(), block.tail.clone()]).collect()
}

/// The options that define a device. ifupdown knows a VLAN interface by its name.
fn definition(device: &Device) -> Vec<String> {
    let mut lines = Vec::new();
    match device {
        Device::Vlan { .. } => {}
        Device::Bond { ports, mode } => {
            lines.extend([
                format!("bond-slaves {}", ports.join(" ")),
                format!("bond-mode {mode}"),
                "bond-miimon 100".to_owned(),
            ]);
            lines.extend((mode == "802.3ad").then(|| "bond-xmit-hash-policy layer3+4".to_owned()));
        }
        Device::Bridge { port, vlans } => {
            lines.push(format!("bridge_ports {}", port.as_deref().unwrap_or("none")));
            lines.extend(["bridge_stp off", "bridge_fd 0", "bridge_maxwait 0"].map(str::to_owned));
            lines.extend(vlans.map(|_| "bridge_vlan_aware yes".to_owned()));
            if let Some(port) = port {
                lines.extend(
                    vlans.map(|vlans| format!("post-up bridge vlan add dev {port} vid {}", range(vlans))),
                );
                // bridge-utils leaves the port without a link-local address.
                lines.push(format!("post-down ip link set dev {port} addrgenmode eui64 || true"));
            }
        }
    }
    lines
}

impl Configuration for Interfaces {
    fn create(&mut self, name: &str, device: &Device, mac: Option<&str>) -> Result<(), String> {
        for port in device.lowers().iter().filter(|_| !matches!(device, Device::Vlan { .. })) {
            // At a boot, udev would bring it up at the same time as its master.
            self.unlist(port, "allow-hotplug");
            self.edit(port, |iface| iface.layers.clear())?;
        }
        let mut iface = self.load(name)?;
        iface.link.extend(
            definition(device).into_iter().chain(mac.map(|mac| format!("hwaddress {mac}"))).map(option),
        );
        // It has to follow ports that were only just added.
        self.remove(name, &[])?;
        self.edit(name, |new| *new = iface)
    }

    fn admit_vlan(&mut self, name: &str, bridge: &str, id: u16) -> Result<(), String> {
        self.edit(name, |iface| {
            iface.link.push(option(format!("pre-up bridge vlan add dev {bridge} vid {id} self")))
        })
    }

    fn move_ip(&mut self, from: &str, to: &str) -> Result<(), String> {
        let mut layers = self.edit(from, |iface| std::mem::take(&mut iface.layers))?;
        let is_border = |c: char| c.is_whitespace() || ";&|\"'".contains(c);
        let rename = |word: &str| {
            if word.trim_end_matches(is_border) == from {
                word.replacen(from, to, 1)
            } else {
                word.to_owned()
            }
        };
        for line in layers
            .iter_mut()
            .flat_map(|layer| &mut layer.options)
            .filter(|line| HOOKS.contains(&key(line).as_str()))
        {
            *line = line.split_inclusive(is_border).map(rename).collect();
        }
        self.edit(to, |iface| iface.layers = layers)
    }

    fn set(
        &mut self,
        name: &str,
        Settings { addresses, gateways, dns, mtu }: &Settings,
    ) -> Result<(), String> {
        // Only resolvconf and systemd-resolved read `dns-nameservers`.
        if let Some((text, dns)) = self.resolv_conf.as_mut().zip(dns.as_ref()) {
            let others =
                text.lines().filter(|line| key(line) != "nameserver").map(|line| format!("{line}\n"));
            *text = others.chain(dns.iter().map(|server| format!("nameserver {server}\n"))).collect();
        }
        self.edit(name, |iface| {
            addresses.iter().for_each(|addresses| iface.set_addresses(addresses));
            gateways.iter().for_each(|_| iface.drop_options("gateway"));
            for gateway in gateways.iter().flatten() {
                let layer = iface
                    .layers
                    .iter_mut()
                    .rfind(|layer| layer.family == family(*gateway) && layer.method == "static");
                let options = &mut layer
                    .ok_or(format!("gateway {gateway} needs a static address on {name}: add --address"))?
                    .options;
                let behind =
                    options.iter().rposition(|line| ["address", "netmask"].contains(&key(line).as_str()));
                options.insert(behind.map_or(0, |at| at + 1), option(format!("gateway {gateway}")));
            }
            if let Some(dns) = dns {
                iface.drop_options("dns-nameservers");
                let layer = iface.layers.iter_mut().min_by_key(|layer| layer.family != "inet");
                let servers: Vec<String> = dns.iter().map(ToString::to_string).collect();
                layer
                    .ok_or(format!("name servers need an address on {name}: add --address"))?
                    .options
                    .push(option(format!("dns-nameservers {}", servers.join(" "))));
            }
            if let Some(mtu) = mtu {
                iface.link.retain(|line| key(line) != "mtu");
                iface.link.push(option(format!("mtu {mtu}")));
            }
            Ok(())
        })?
    }

    fn remove(&mut self, name: &str, lowers: &[String]) -> Result<(), String> {
        self.load(name)?;
        self.replace(name, Vec::new());
        self.unlist(name, "");
        for port in lowers {
            if self
                .load(port)?
                .link
                .iter()
                .any(|line| key(line) == "bond-master" && words(line).contains(&name))
            {
                self.edit(port, |iface| iface.link.retain(|line| !key(line).starts_with("bond")))?;
            }
        }
        Ok(())
    }

    fn has(&self, name: &str) -> bool {
        self.file_of(name).is_some()
    }

    fn files(&self) -> Files {
        let own = self.files.iter().map(|(path, blocks)| (path.clone(), text_of(blocks)));
        own.chain(self.resolv_conf.clone().map(|text| (RESOLV_CONF.into(), text))).collect()
    }
}
