//! Checks an edit against the machine's network, and finds the files and links that it changes.

use super::ifupdown::Interfaces;
use super::journal::{Change, Expected, FileChange, Journal};
use super::networkd::Units;
use super::{Configuration, Files, Owner, System, Tool, advice};
use crate::network::bridges::network::{Address, Link, Network};
use crate::network::bridges::plan::{Bridge, check_firewall};
use cairn_mon_api::network_edit::{Cidr, Device, NetworkEdit, Operation, Preview, Settings};
use cairn_vm::qemu::network::PREFIX;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

const USUAL_MTU: u32 = 1500;
/// Linux stacks no more links on each other.
const DEPTH_MAX: usize = 8;

/// An edit, with what the machine's network adds to it.
struct Draft<'a> {
    network: &'a Network,
    name: &'a str,
    operation: &'a Operation,
    /// What is added to the configuration.
    device: Option<Device>,
    settings: Settings,
    /// The links below it.
    lowers: Vec<&'a Link>,
    /// Its former self, or the link whose IP configuration it takes over.
    source: Option<&'a Link>,
    /// The link that gets its IP configuration when it is removed.
    heir: Option<&'a Link>,
}

/// Plans an edit. `None` if it is left to the node agent, which has these bridges already.
pub fn plan(
    system: &System,
    kept: &BTreeMap<String, Bridge>,
    edit: &NetworkEdit,
) -> Result<Option<Change>, String> {
    let (name, operation) = (&edit.name, &edit.operation);
    if *operation == Operation::Remove && (kept.contains_key(name) || !system.owners.contains_key(name)) {
        return Ok(None);
    }
    let draft = Draft::new(system, kept, edit)?;
    let tool = match draft.owner(system) {
        Some(Owner::Driven(tool)) => tool,
        // No owner minds a bridge that takes none of its cards.
        owner
            if matches!(operation, Operation::Create(Device::Bridge { .. }))
                && edit.settings == Settings::default()
                && (owner.is_none() || draft.lowers.is_empty()) =>
        {
            return Ok(None);
        }
        owner => return Err(draft.advice(owner)?),
    };
    if let Some((kind, package)) =
        system.lacks.iter().find(|(kind, _)| tool == Tool::Ifupdown && *kind == draft.kind())
    {
        return Err(format!("ifupdown needs another package for a {kind}: apt install {package}"));
    }
    draft.check_addresses(system)?;
    draft.change(system, tool).map(Some)
}

fn find<'a>(network: &'a Network, name: &str) -> Result<&'a Link, String> {
    let link =
        network.link(name).ok_or(format!("there is no card {name}: `cairn node interfaces` lists them"))?;
    if link.mac().is_none() || is_guest(link) {
        return Err(format!("{name} cannot be used: choose an Ethernet card, a bond, a VLAN or a bridge"));
    }
    Ok(link)
}

fn is_guest(link: &Link) -> bool {
    link.name.starts_with(PREFIX) || link.kind() == "tun"
}

fn check_free(link: &Link) -> Result<(), String> {
    link.master.as_ref().map_or(Ok(()), |master| {
        Err(format!("{} is a port of {master}: use that, or remove it first", link.name))
    })
}

fn lowers<'a>(network: &'a Network, link: &'a Link) -> Vec<&'a Link> {
    network
        .ports(&link.name)
        .filter(|port| !is_guest(port))
        .chain(link.parent().and_then(|parent| network.link(parent)))
        .collect()
}

fn height(network: &Network, link: &Link, left: usize) -> usize {
    lowers(network, link)
        .iter()
        .filter(|_| left > 0)
        .map(|lower| 1 + height(network, lower, left - 1))
        .max()
        .unwrap_or(0)
}

impl<'a> Draft<'a> {
    fn new(
        system: &'a System,
        kept: &BTreeMap<String, Bridge>,
        NetworkEdit { name, operation, settings }: &'a NetworkEdit,
    ) -> Result<Draft<'a>, String> {
        let network = &system.network;
        let mut draft = Draft {
            network,
            name,
            operation,
            device: None,
            settings: settings.clone(),
            lowers: Vec::new(),
            source: None,
            heir: None,
        };
        if let Operation::Create(device) = operation {
            draft.stack(device)?;
        } else {
            let link = find(network, name)?;
            check_free(link)?;
            (draft.source, draft.lowers) = (Some(link), lowers(network, link));
        }
        let old = draft.lowers.iter().map(|it| &it.name).chain([name]).find(|it| kept.contains_key(*it));
        if let Some(old) = old.filter(|_| *operation != Operation::Convert) {
            return Err(format!(
                "the node agent keeps bridge {old}: run `cairn node bridge convert` for it first"
            ));
        }
        match (operation, draft.source) {
            (Operation::Convert, _) => {
                let bridge = kept
                    .get(name)
                    .ok_or(format!("the node agent does not keep {name}, so there is nothing to convert"))?;
                draft.device = Some(Device::Bridge { port: bridge.port.clone(), vlans: bridge.trunk() });
            }
            (Operation::Remove, Some(link)) => {
                if !["bond", "vlan", "bridge"].contains(&link.kind()) {
                    return Err(format!(
                        "{name} is a card: --no-address of `cairn node interface set` clears it"
                    ));
                }
                // The parent of a VLAN is in another network, unless the switch is changed too.
                let is_needed = system.used.iter().any(|address| link.has_address(*address));
                let inherits = |lower: &&Link| {
                    link.kind() != "vlan"
                        || is_needed && lower.master.is_none() && lower.assigned().is_empty()
                };
                draft.heir =
                    draft.lowers.iter().copied().filter(inherits).min_by_key(|lower| !lower.has("LOWER_UP"));
            }
            _ => {}
        }
        if let Some(vlan) = network.vlans(name).next().filter(|_| *operation != Operation::Set) {
            return Err(format!("{name} carries {}: remove that first", vlan.name));
        }
        draft.complete_settings();
        Ok(draft)
    }

    /// Takes the links below a new device.
    fn stack(&mut self, device: &Device) -> Result<(), String> {
        let name = self.name;
        if self.network.link(name).is_some() {
            return Err(format!("an interface {name} exists: choose another name"));
        }
        if name.starts_with(PREFIX) {
            return Err(format!(
                "names that start with {PREFIX} are for the ports of VMs: choose another name"
            ));
        }
        for lower in device.lowers() {
            let link = find(self.network, lower)?;
            check_free(link)?;
            match (device, link.kind(), self.network.vlans(lower).next()) {
                (Device::Bridge { .. }, kind @ "bridge", _)
                | (Device::Bond { .. }, kind @ ("bridge" | "bond" | "vlan"), _) => {
                    return Err(format!("{lower} is a {kind}, and cannot be a port of a {}", device.kind()));
                }
                (Device::Bond { .. }, _, Some(vlan)) => {
                    return Err(format!("{lower} carries {}: remove that first", vlan.name));
                }
                _ => self.lowers.push(link),
            }
        }
        if !matches!(device, Device::Vlan { takes_addresses: false, .. }) {
            let mut addressed = self.lowers.iter().filter(|link| !link.assigned().is_empty());
            self.source = addressed.next().or(self.lowers.first()).copied();
            if let Some((first, second)) = self.source.zip(addressed.next()) {
                return Err(format!(
                    "both {} and {} have addresses: clear one with --no-address of `cairn node interface set`",
                    first.name, second.name
                ));
            }
        }
        self.device = Some(device.clone());
        Ok(())
    }

    fn complete_settings(&mut self) {
        let Some(source) = self.source else { return };
        let Settings { addresses, gateways, mtu, .. } = &mut self.settings;
        if self.device.is_some() && source.mtu != USUAL_MTU {
            mtu.get_or_insert(source.mtu);
        }
        // A gateway from DHCP has to be written down, and one without an address cannot stay.
        if let Some(addresses) = addresses.as_ref().filter(|_| gateways.is_none()) {
            let present = self.network.gateways_of(&source.name);
            let staying: Vec<_> = present
                .iter()
                .copied()
                .filter(|gateway| addresses.iter().any(|it| it.address.is_ipv6() == gateway.is_ipv6()))
                .collect();
            if staying != present || source.addresses().any(Address::is_leased) {
                *gateways = Some(staying);
            }
        }
    }

    fn kind(&self) -> &str {
        self.device.as_ref().map(Device::kind).or(self.source.map(Link::kind)).unwrap_or_default()
    }

    /// The addresses that it, or its heir, has afterwards.
    fn addresses(&self) -> Vec<Cidr> {
        let source = self.source.filter(|_| *self.operation != Operation::Remove || self.heir.is_some());
        let Some(wanted) = &self.settings.addresses else {
            return source.map(Link::assigned).unwrap_or_default();
        };
        wanted.clone()
    }

    /// A spare card belongs to the tool of the others. One with addresses from elsewhere belongs to none.
    fn owner(&self, system: &System) -> Option<Owner> {
        let links =
            || self.source.iter().filter(|_| *self.operation != Operation::Convert).chain(&self.lowers);
        let owners: Vec<Owner> = links().filter_map(|link| system.owners.get(&link.name).copied()).collect();
        if let Some(other) = owners.iter().find(|owner| !matches!(owner, Owner::Driven(_))) {
            return Some(*other);
        }
        if owners.iter().any(|owner| *owner != owners[0]) {
            return Some(Owner::Other("a mix of ifupdown and systemd-networkd", Tool::Ifupdown));
        }
        let is_stray = |link: &Link| !link.assigned().is_empty() && !system.owners.contains_key(&link.name);
        if links().any(|link| is_stray(link)) || owners.is_empty() && self.source.is_some_and(is_stray) {
            return None;
        }
        owners.first().or(system.owners.values().find(|owner| matches!(owner, Owner::Driven(_)))).copied()
    }

    fn advice(&self, owner: Option<Owner>) -> Result<String, String> {
        let (name, card) = (self.name, self.lowers.first().map_or(self.name, |link| &link.name));
        let who = match owner {
            Some(Owner::Netplan) => "netplan",
            Some(Owner::NetworkManager) => "NetworkManager",
            Some(Owner::Other(who, _)) => who,
            _ => "neither ifupdown nor systemd-networkd",
        };
        let mut text = format!("{who} configures {card}, so nothing was changed. ");
        if *self.operation == Operation::Remove {
            return Ok(text + &format!("Remove {name} there."));
        }
        let mut settings = self.settings.clone();
        if let Some(source) = self.source.filter(|source| !source.assigned().is_empty()) {
            settings.addresses = Some(self.addresses());
            let mut gateways = self.network.gateways_of(&source.name);
            gateways.retain(|gateway| {
                self.addresses().iter().any(|it| it.address.is_ipv6() == gateway.is_ipv6())
            });
            settings.gateways.get_or_insert(gateways);
            if self.device.is_some() {
                text += &format!("The addresses, routes and name servers of {card} have to move to {name}. ");
            }
        }
        let lines = advice::lines(
            owner.unwrap_or(Owner::Driven(Tool::Ifupdown)),
            name,
            self.kind(),
            self.device.as_ref(),
            &settings,
        )?;
        Ok(format!("{text}These lines make the change:\n\n{lines}"))
    }

    fn check_addresses(&self, system: &System) -> Result<(), String> {
        let (name, addresses) = (self.name, self.addresses());
        let is_other = |link: &Link| self.source.is_none_or(|source| source.name != link.name);
        if let Some(source) = self.source {
            let to = self.heir.map_or(name, |heir| &heir.name);
            if source.name != to
                && self.settings.addresses.is_none()
                && source.addresses().any(Address::is_leased)
            {
                return Err(format!(
                    "{} gets its address by DHCP, and {to} may get another: set a static one with `cairn node interface set` first",
                    source.name
                ));
            }
            check_firewall(self.network, &system.ruleset, &source.name, to)?;
            let is_lost = |it: &&Cidr| {
                system.used.contains(&it.address) && !addresses.iter().any(|kept| kept.address == it.address)
            };
            if let Some(lost) = source.assigned().iter().find(is_lost) {
                return Err(format!(
                    "the cluster uses {}: add the new address beside it, run `cairn node rejoin`, and then remove it",
                    lost.address
                ));
            }
        }
        for Cidr { address, .. } in self.settings.addresses.iter().flatten() {
            if let Some(other) =
                self.network.links.iter().find(|link| is_other(link) && link.has_address(*address))
            {
                return Err(format!("{} has the address {address} already", other.name));
            }
        }
        for gateway in self.settings.gateways.iter().flatten() {
            let is_link_local = matches!(gateway, IpAddr::V6(it) if it.is_unicast_link_local());
            if addresses.iter().any(|it| it.address == *gateway)
                || !is_link_local && !addresses.iter().any(|it| it.contains(*gateway))
            {
                return Err(format!("invalid gateway {gateway}: must be another host in a subnet of {name}"));
            }
            if let Some((_, other)) =
                self.network.gateways().find(|(it, link)| is_other(link) && it.is_ipv4() && gateway.is_ipv4())
            {
                return Err(format!(
                    "{} has the default gateway: remove it there with --no-gateway first",
                    other.name
                ));
            }
        }
        Ok(())
    }

    /// Edits the files. Returns the links whose configuration has changed.
    fn write(&self, configuration: &mut dyn Configuration) -> Result<Vec<&'a Link>, String> {
        let name = self.name;
        let mut touched: Vec<&Link> = self.source.into_iter().chain(self.heir).collect();
        if let Some(device) = &self.device {
            if configuration.has(name) {
                return Err(format!("the machine's configuration has {name} already: choose another name"));
            }
            if name.contains('.') && device.kind() != "vlan" {
                return Err("a name with a dot stands for a VLAN: choose another name".to_owned());
            }
            let donor = if *self.operation == Operation::Convert {
                device.lowers().first()
            } else {
                self.source.map(|link| &link.name)
            };
            donor.map_or(Ok(()), |donor| configuration.move_ip(donor, name))?;
            // With the card's MAC address, neighbours notice no change.
            configuration.create(
                name,
                device,
                self.source.and_then(Link::mac).filter(|_| device.kind() != "vlan"),
            )?;
            match device {
                Device::Vlan { parent, id, .. } if self.lowers[0].filters_vlans() => {
                    configuration.admit_vlan(name, parent, *id)?
                }
                Device::Vlan { .. } => {}
                _ => touched.extend(&self.lowers),
            }
        }
        if *self.operation == Operation::Remove {
            self.heir.map_or(Ok(()), |heir| configuration.move_ip(name, &heir.name))?;
            configuration
                .remove(name, &self.lowers.iter().map(|link| link.name.clone()).collect::<Vec<_>>())?;
            return Ok(touched);
        }
        configuration.set(name, &self.settings)?;
        // Ports have the MTU of their master, and the parent of a VLAN has at least that of the VLAN.
        let mut below: Vec<_> = self.lowers.iter().map(|link| (*link, self.kind() == "vlan")).collect();
        while let Some(((link, is_parent), mtu)) = below.pop().zip(self.settings.mtu) {
            if link.mtu < mtu || link.mtu > mtu && !is_parent {
                configuration.set(&link.name, &Settings { mtu: Some(mtu), ..Settings::default() })?;
                below.extend(
                    lowers(self.network, link).into_iter().map(|lower| (lower, link.kind() == "vlan")),
                );
                touched.push(link);
            }
        }
        Ok(touched)
    }

    /// The links that go down with these, the lowest first.
    fn restarted(&self, mut open: Vec<&'a Link>) -> Result<Vec<&'a Link>, String> {
        let (network, mut all) = (self.network, Vec::<&Link>::new());
        while let Some(link) = open.pop() {
            if is_guest(link) {
                return Err(format!(
                    "VMs use bridge {}, which would go down: put the machine into maintenance first",
                    link.master.as_deref().unwrap_or_default()
                ));
            }
            if all.iter().all(|known| known.name != link.name) {
                all.push(link);
                open.extend(
                    network
                        .ports(&link.name)
                        .chain(network.vlans(&link.name))
                        .chain(link.master.as_ref().and_then(|it| network.link(it))),
                );
            }
        }
        all.sort_by_key(|link| (height(network, link, DEPTH_MAX), link.ifindex));
        Ok(all)
    }

    fn warnings(&self, system: &System, restarts: &[String]) -> Vec<String> {
        let (name, mut warnings) = (self.name, Vec::new());
        if let Some(Device::Bridge { port: Some(port), vlans: Some(_) }) = &self.device {
            let rivals = self.network.vlans(port);
            warnings.extend(rivals.map(|it| {
                format!("{} takes the frames of its VLAN, so VMs on {name} cannot use that VLAN", it.name)
            }));
        }
        let is_written =
            |to: &str| system.ifupdown.values().chain(system.networkd.values()).any(|text| text.contains(to));
        let unwritten =
            restarts.iter().flat_map(|link| self.network.manual_routes(link)).filter(|to| !is_written(to));
        warnings.extend(
            unwritten.map(|to| format!("the route to {to} is in no configuration file, and may be lost")),
        );
        let unplugged = self.lowers.iter().filter(|link| self.device.is_some() && link.has("NO-CARRIER"));
        warnings.extend(unplugged.map(|link| format!("{} has no link", link.name)));
        if self.settings.mtu > self.source.map(|link| link.mtu)
            && self.addresses().iter().any(|it| system.used.contains(&it.address))
        {
            warnings.push("the switch must pass frames of this size; `cairn health` reports it if large packets are lost".to_owned());
        }
        warnings
    }

    fn change(&self, system: &System, tool: Tool) -> Result<Change, String> {
        // A bridge of the node agent has its card's MAC address, and may have matched its file by that.
        let mut matches = system.matches.clone();
        matches.retain(|link, _| self.device.is_none() || link != self.name);
        let open = || -> Box<dyn Configuration> {
            match tool {
                Tool::Ifupdown => Box::new(Interfaces::new(&system.ifupdown)),
                Tool::Networkd => Box::new(Units::new(&system.networkd, &matches)),
            }
        };
        let (name, before, mut after) = (self.name.to_owned(), open(), open());
        let mut touched = self.write(&mut *after)?;
        // networkd sets the parent of a VLAN up again, and keeps only its static addresses meanwhile.
        touched.extend(
            self.lowers
                .iter()
                .filter(|link| tool == Tool::Networkd && link.addresses().any(Address::is_leased)),
        );
        let files = differences(&before.files(), &after.files());
        let links = if files.is_empty() { Vec::new() } else { self.restarted(touched)? };
        let restarts: Vec<String> = links.iter().map(|link| link.name.clone()).collect();
        let new = matches!(self.operation, Operation::Create(_)).then_some(&name);
        let known =
            |to: &dyn Configuration| restarts.iter().chain(new).filter(|it| to.has(it)).cloned().collect();
        let journal = Journal {
            tool,
            up_before: known(&*before),
            up_after: known(&*after),
            created: self.device.as_ref().map(|_| name.clone()),
            deleted: matches!(self.operation, Operation::Remove | Operation::Convert).then(|| name.clone()),
            former: links
                .iter()
                .filter(|link| self.device.is_none() || link.name != name)
                .map(|link| present(self.network, link))
                .collect(),
            files,
        };
        let expected = (*self.operation != Operation::Remove || self.heir.is_some()).then(|| Expected {
            name: self.heir.map_or(name, |heir| heir.name.clone()),
            ports: self
                .device
                .iter()
                .filter(|it| it.kind() != "vlan")
                .flat_map(Device::lowers)
                .cloned()
                .collect(),
            addresses: self.addresses(),
            gateways: self.settings.gateways.clone().unwrap_or_default(),
            mtu: self.settings.mtu,
        });
        let preview = Preview {
            tool: if tool == Tool::Ifupdown { "ifupdown" } else { "systemd-networkd" }.to_owned(),
            diff: journal.files.iter().map(diff).collect(),
            interrupts_cluster: links.iter().any(|link| system.used.iter().any(|it| link.has_address(*it))),
            warnings: self.warnings(system, &restarts),
            restarts,
        };
        Ok(Change { journal, expected, preview })
    }
}

fn present(network: &Network, link: &Link) -> Expected {
    Expected {
        name: link.name.clone(),
        ports: network.ports(&link.name).map(|port| port.name.clone()).collect(),
        addresses: link.assigned(),
        gateways: network.gateways_of(&link.name),
        mtu: Some(link.mtu),
    }
}

fn differences(before: &Files, after: &Files) -> Vec<FileChange> {
    let paths: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let all = paths.into_iter().map(|path| FileChange {
        path: path.clone(),
        before: before.get(path).cloned(),
        after: after.get(path).cloned(),
    });
    all.filter(|file| file.before != file.after).collect()
}

fn diff(FileChange { path, before, after }: &FileChange) -> String {
    let name = |text: &Option<String>| {
        if text.is_some() { path.display().to_string() } else { "/dev/null".to_owned() }
    };
    let mut options = diffy::DiffOptions::new();
    options.set_context_len(2).set_original_filename(name(before)).set_modified_filename(name(after));
    let patch =
        options.create_patch(before.as_deref().unwrap_or_default(), after.as_deref().unwrap_or_default());
    diffy::PatchFormatter::new().suppress_blank_empty(false).fmt_patch(&patch).to_string()
}
