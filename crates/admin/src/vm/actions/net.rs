//! The network cards of a VM.

use super::change::{ChangedVm, edit, edit_with, outcome};
use crate::actions::prelude::*;
use cairn_ha::VmName;
use cairn_mon_api::hardware::{AllowedPort, Forward, Link, Mac, Net, NetModel, Os, Protocol};
use cairn_mon_api::{Hardware, HardwareError};
use std::collections::BTreeSet;

/// One `--net` of a new VM; `None` for `none`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct CreateNet(pub Option<Card>);

/// A card as it was typed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Card {
    link: Link,
    pub mac: Option<Mac>,
    model: Option<NetModel>,
    vlan: Option<u16>,
    mtu: Option<u16>,
    allowed_ports: BTreeSet<AllowedPort>,
    is_disconnected: Option<bool>,
}

impl Card {
    /// A new card for a guest with this system.
    pub(super) fn new_for(&self, os: Os) -> Net {
        let model = if os == Os::Linux { NetModel::Virtio } else { NetModel::E1000 };
        self.or(Mac::from_random(cairn_net::random_u64()), model)
    }

    fn or(&self, mac: Mac, model: NetModel) -> Net {
        Net {
            model: self.model.unwrap_or(model),
            vlan: self.vlan,
            mtu: self.mtu,
            allowed_ports: self.allowed_ports.clone(),
            is_disconnected: self.is_disconnected.unwrap_or(false),
            ..Net::new(self.mac.unwrap_or(mac), self.link.clone())
        }
    }
}

fn find<'a>(vm: &VmName, hardware: &'a Hardware, slot: u8) -> anyhow::Result<&'a Net> {
    hardware
        .net(slot)
        .ok_or_else(|| missing(format!("VM {vm} has no card net{slot}: `cairn vm show {vm}` lists them")))
}

/// Add a network card to a VM
#[derive(clap::Args)]
pub struct Add {
    /// Name of the VM
    name: VmName,
    /// bridge=BRIDGE[,vlan=N] or `user[,forward=tcp:PORT:GUESTPORT][,allow=tcp:PORT]…`, then
    /// `[,mac=MAC][,mtu=N][,model=virtio|e1000][,link=up|down]`
    #[arg(long, value_name = "NET", value_parser = parse_card)]
    net: Card,
    /// Accept a MAC address that another VM has
    #[arg(long)]
    force: bool,
}

impl Action for Add {
    const COMMAND: &str = "vm net add";
    const RIGHT: &str = VMS;
    type Output = ChangedVm;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let text = edit_with(admin, name, self.force, async |_, hardware, _| {
            let net = self.net.new_for(hardware.os);
            Ok(format!("net{} of VM {name} is {net}.", hardware.add_net(net.clone()).map_err(invalid)?))
        })
        .await?;
        outcome(admin, name, text).await
    }
}

/// Change a network card
///
/// It keeps its MAC address, model and link unless they are given. A running guest keeps the card if only the bridge,
/// the link, the VLAN or the allowed ports change; otherwise it is unplugged and plugged in again.
#[derive(clap::Args)]
pub struct Set {
    /// Name of the VM
    name: VmName,
    /// The card, such as net0
    #[arg(value_parser = parse_slot)]
    card: u8,
    /// bridge=BRIDGE[,vlan=N] or `user[,forward=tcp:PORT:GUESTPORT][,allow=tcp:PORT]…`, then
    /// `[,mac=MAC][,mtu=N][,model=virtio|e1000][,link=up|down]`
    #[arg(long, value_name = "NET", value_parser = parse_card)]
    net: Card,
    /// Accept a MAC address that another VM has
    #[arg(long)]
    force: bool,
}

impl Action for Set {
    const COMMAND: &str = "vm net set";
    const RIGHT: &str = VMS;
    type Output = ChangedVm;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        let net = edit_with(admin, name, self.force, async |_, hardware, _| {
            let old = find(name, hardware, self.card)?;
            let is_disconnected = self.net.is_disconnected.unwrap_or(old.is_disconnected);
            let (net, old) = (Net { is_disconnected, ..self.net.or(old.mac, old.model) }, old.mac);
            // Static addresses belong to the card, and cloud-init has to find it anew.
            if let Some(init) = hardware.guest.init.as_mut().filter(|_| old != net.mac) {
                init.move_card(old, net.mac);
                init.generation = init.generation.wrapping_add(1);
            }
            hardware.set_net(self.card, Some(net.clone()));
            Ok(net)
        })
        .await?;
        outcome(admin, name, format!("net{} of VM {name} is {net}.", self.card)).await
    }
}

/// Remove a network card
#[derive(clap::Args)]
pub struct Remove {
    /// Name of the VM
    name: VmName,
    /// The card, such as net0
    #[arg(value_parser = parse_slot)]
    card: u8,
}

impl Action for Remove {
    const COMMAND: &str = "vm net rm";
    const RIGHT: &str = VMS;
    type Output = ChangedVm;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let name = &self.name;
        edit(admin, name, async |_, hardware, _| {
            find(name, hardware, self.card)?;
            hardware.set_net(self.card, None);
            Ok(())
        })
        .await?;
        outcome(admin, name, format!("VM {name} is changed.")).await
    }
}

fn parse_slot(text: &str) -> Result<u8, &'static str> {
    text.strip_prefix("net").and_then(|slot| slot.parse().ok()).ok_or("must be such as net0")
}

pub(super) fn parse_net(text: &str) -> Result<CreateNet, String> {
    (text != "none").then(|| parse_card(text)).transpose().map(CreateNet)
}

fn parse_card(text: &str) -> Result<Card, String> {
    let mut parts = text.split(',');
    let first = parts.next().unwrap_or_default();
    let link = match first.strip_prefix("bridge=") {
        Some(bridge) => Link::Bridge(bridge.to_owned()),
        None if first == "user" => Link::User { forwards: Vec::new() },
        None => return Err("must be bridge=BRIDGE, user or user,forward=tcp:PORT:GUESTPORT".to_owned()),
    };
    let mut card = Card {
        link,
        mac: None,
        model: None,
        vlan: None,
        mtu: None,
        allowed_ports: BTreeSet::new(),
        is_disconnected: None,
    };
    for part in parts {
        let number = |value: &str| value.parse().map_err(|_| format!("'{part}' needs a number up to 65535"));
        match (part.split_once('='), &mut card.link) {
            (Some(("forward", _)), Link::User { forwards }) => forwards.push(parse_forward(part)?),
            (Some(("allow", port)), Link::User { .. }) => {
                let port =
                    parse_allowed(port).ok_or_else(|| format!("'{part}' must be like allow=tcp:3142"))?;
                card.allowed_ports.insert(port);
            }
            // Proxmox calls it a tag.
            (Some(("vlan" | "tag", vlan)), _) => card.vlan = Some(number(vlan)?),
            (Some(("mtu", mtu)), _) => card.mtu = Some(number(mtu)?),
            (Some(("mac", mac)), _) => {
                card.mac = Some(mac.parse().map_err(|error: HardwareError| error.to_string())?)
            }
            (Some(("link", state @ ("up" | "down"))), _) => card.is_disconnected = Some(state == "down"),
            (Some(("model", "virtio")), _) => card.model = Some(NetModel::Virtio),
            (Some(("model", "e1000")), _) => card.model = Some(NetModel::E1000),
            _ => {
                return Err(format!(
                    "'{part}' must be vlan=N, mac=MAC, mtu=N, model=virtio|e1000, link=up|down, or forward= or allow= after user"
                ));
            }
        }
    }
    Ok(card)
}

fn parse_protocol(text: &str) -> Option<Protocol> {
    match text {
        "tcp" => Some(Protocol::Tcp),
        "udp" => Some(Protocol::Udp),
        _ => None,
    }
}

fn parse_allowed(text: &str) -> Option<AllowedPort> {
    let (protocol, port) = text.split_once(':')?;
    Some(AllowedPort { protocol: parse_protocol(protocol)?, port: port.parse().ok()? })
}

fn parse_forward(text: &str) -> Result<Forward, String> {
    let forward = || {
        let [protocol, host, guest] =
            <[&str; 3]>::try_from(text.strip_prefix("forward=")?.split(':').collect::<Vec<_>>()).ok()?;
        Some(Forward {
            protocol: parse_protocol(protocol)?,
            host_port: host.parse().ok()?,
            guest_port: guest.parse().ok()?,
        })
    };
    forward().ok_or_else(|| format!("'{text}' must be like forward=tcp:2222:22"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_card_prints_as_it_parses() {
        for start in
            ["bridge=br0,vlan=7,mtu=9000,model=virtio", "user,forward=udp:53:53,allow=tcp:3142,model=e1000"]
        {
            let text = format!("{start},mac=52:54:00:12:34:56");
            assert_eq!(parse_card(&text).unwrap().new_for(Os::Windows).to_string(), text);
        }
        for bad in ["vlan=x", "mtu=70000", "mac=1", "model=ne2k", "forward=tcp:1:2", "allow=tcp:1", ""] {
            assert!(parse_card(&format!("bridge=br0,{bad}")).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_card_is_a_bridge_or_forwards_ports() {
        let card = |link| {
            Ok(CreateNet(Some(Card {
                is_disconnected: None,
                link,
                mac: None,
                model: None,
                vlan: None,
                mtu: None,
                allowed_ports: BTreeSet::new(),
            })))
        };
        assert_eq!(parse_net("bridge=br0"), card(Link::Bridge("br0".to_owned())));
        let forward = Forward { protocol: Protocol::Tcp, host_port: 2222, guest_port: 22 };
        assert_eq!(parse_net("user,forward=tcp:2222:22"), card(Link::User { forwards: vec![forward] }));
        assert_eq!(parse_net("user"), card(Link::User { forwards: vec![] }));
        assert_eq!(parse_net("none"), Ok(CreateNet(None)));
        for bad in ["", "br0", "user,tcp:1:2", "user,forward=tcp:1", "user,forward=icmp:1:2", "user,allow=80"]
        {
            assert!(parse_net(bad).is_err(), "{bad}");
        }
    }
}
