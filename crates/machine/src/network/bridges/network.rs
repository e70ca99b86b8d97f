//! The machine's links, addresses and routes, as `ip` prints them. Without I/O.

use super::route::Route;
use cairn_mon_api::network::{ADDRESSES_MAX, INTERFACES_MAX, Interface};
use cairn_mon_api::network_edit::Cidr;
use cairn_vm::qemu::network::PREFIX;
use serde::Deserialize;
use std::net::IpAddr;

#[derive(Debug)]
pub struct Network {
    pub links: Vec<Link>,
    /// Those that the kernel does not derive from addresses.
    routes: Vec<Route>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Link {
    #[serde(rename = "ifname")]
    pub name: String,
    pub ifindex: u32,
    pub mtu: u32,
    link: Option<String>,
    pub master: Option<String>,
    flags: Vec<String>,
    link_type: String,
    address: Option<String>,
    linkinfo: LinkInfo,
    addr_info: Vec<Address>,
}

#[derive(Debug, Default, Deserialize)]
struct LinkInfo {
    info_kind: Option<String>,
    #[serde(default)]
    info_data: serde_json::Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Address {
    local: Option<IpAddr>,
    #[serde(rename = "address")]
    peer: Option<IpAddr>,
    prefixlen: u8,
    broadcast: Option<IpAddr>,
    metric: Option<u32>,
    dynamic: bool,
    noprefixroute: bool,
    valid_life_time: u32,
    preferred_life_time: u32,
}

impl Network {
    /// Takes the output of `ip -j -d address`, and of `ip -j route show table all` for IPv4 and IPv6.
    pub fn parse(links: &str, routes_v4: &str, routes_v6: &str) -> serde_json::Result<Network> {
        let mut routes = Route::parse(routes_v4, "0.0.0.0/0")?;
        routes.extend(Route::parse(routes_v6, "::/0")?);
        // A gateway may be reachable only by one of the other routes.
        routes.sort_by_key(|route| route.next_hop().is_some());
        Ok(Network { links: serde_json::from_str(links)?, routes })
    }

    pub fn link(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|link| link.name == name)
    }

    /// The routes through a link, written as if they went through `through`.
    pub fn routes(&self, link: &str, through: &str) -> Vec<String> {
        self.routes.iter().filter(|route| route.uses(link)).map(|route| route.through(through)).collect()
    }

    /// Whether [`Network::routes`] leaves nothing out for a link.
    pub fn has_plain_routes(&self, link: &str) -> bool {
        self.routes.iter().filter(|route| route.uses(link)).all(Route::is_plain)
    }

    /// The destinations of the routes through a link that `ip route add` has made.
    pub fn manual_routes<'a>(&'a self, link: &'a str) -> impl Iterator<Item = &'a str> {
        self.routes.iter().filter(move |route| route.uses(link)).filter_map(Route::manual_destination)
    }

    /// The default gateways, with their links.
    pub fn gateways(&self) -> impl Iterator<Item = (IpAddr, &Link)> {
        let default = self.routes.iter().filter(|route| route.is_default());
        default.filter_map(|route| Some((route.next_hop()?, self.link(route.dev.as_ref()?)?)))
    }

    /// The first default gateway of each IP version behind a link.
    pub fn gateways_of(&self, link: &str) -> Vec<IpAddr> {
        let first =
            |is_v6| self.gateways().find(|(gateway, at)| at.name == link && gateway.is_ipv6() == is_v6);
        [false, true].into_iter().filter_map(first).map(|(gateway, _)| gateway).collect()
    }

    /// The ports of a bond or bridge, those of guests included.
    pub fn ports<'a>(&'a self, master: &'a str) -> impl Iterator<Item = &'a Link> {
        self.links.iter().filter(move |link| link.master.as_deref() == Some(master))
    }

    /// The VLAN interfaces on a link.
    pub fn vlans<'a>(&'a self, parent: &'a str) -> impl Iterator<Item = &'a Link> {
        self.links.iter().filter(move |link| link.parent() == Some(parent))
    }

    /// What the machine reports. If there are too many, cards and bridges come first.
    pub fn interfaces(&self) -> Vec<Interface> {
        let describe = |link: &Link| Interface {
            name: link.name.clone(),
            kind: link.kind().to_owned(),
            mac: link.mac().map(str::to_owned),
            mtu: link.mtu,
            is_up: link.has("UP"),
            has_carrier: link.has("LOWER_UP"),
            master: link.master.clone(),
            addresses: link
                .addresses()
                .filter_map(|address| Some(format!("{}/{}", address.local?, address.prefixlen)))
                .take(ADDRESSES_MAX)
                .collect(),
            gateways: self.gateways_of(&link.name),
            ..Interface::default()
        };
        let shown = self.links.iter().filter(|link| !link.has("LOOPBACK") && !link.name.starts_with(PREFIX));
        let mut interfaces: Vec<Interface> = shown.map(describe).filter(Interface::is_valid).collect();
        interfaces.sort_by_key(|it| !["card", "bond", "bridge"].contains(&it.kind.as_str()));
        interfaces.truncate(INTERFACES_MAX);
        interfaces.sort_by(|a, b| a.name.cmp(&b.name));
        interfaces
    }
}

impl Link {
    /// The link below a VLAN interface.
    pub fn parent(&self) -> Option<&str> {
        self.link.as_deref().filter(|_| self.kind() == "vlan")
    }

    /// Its addresses, except those from router advertisements.
    pub fn assigned(&self) -> Vec<Cidr> {
        let assigned = self.addresses().filter(|it| !it.dynamic || it.is_leased());
        assigned.filter_map(|it| Some(Cidr { address: it.local?, prefix: it.prefixlen })).collect()
    }

    pub fn filters_vlans(&self) -> bool {
        self.linkinfo.info_data["vlan_filtering"] == 1
    }

    pub fn has_address(&self, address: IpAddr) -> bool {
        self.addresses().any(|it| it.local == Some(address))
    }

    pub fn kind(&self) -> &str {
        self.linkinfo.info_kind.as_deref().unwrap_or("card")
    }

    pub fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|it| it == flag)
    }

    /// `None` unless it is an Ethernet link.
    pub fn mac(&self) -> Option<&str> {
        self.address.as_deref().filter(|_| self.link_type == "ether")
    }

    /// Without the link-local addresses of IPv6, which each link makes for itself.
    pub fn addresses(&self) -> impl DoubleEndedIterator<Item = &Address> {
        self.addr_info.iter().filter(|address| match address.local {
            Some(IpAddr::V6(local)) => !local.is_unicast_link_local(),
            local => local.is_some(),
        })
    }
}

impl Address {
    fn is_v6(&self) -> bool {
        self.local.is_some_and(|local| local.is_ipv6())
    }

    /// Whether a DHCP client must renew it. The kernel renews those from router advertisements, also on a bridge.
    pub fn is_leased(&self) -> bool {
        self.dynamic && (!self.is_v6() || self.prefixlen == 128)
    }

    /// The arguments of `ip address` that name it.
    pub fn name(&self) -> String {
        let ends: Vec<String> = self.local.iter().chain(&self.peer).map(ToString::to_string).collect();
        format!("{}/{}", ends.join(" peer "), self.prefixlen)
    }

    /// The arguments that add it.
    pub fn definition(&self) -> String {
        let (valid, preferred) = (self.valid_life_time.max(1), self.preferred_life_time);
        let words = [
            Some(self.name()),
            self.broadcast.map(|broadcast| format!("broadcast {broadcast}")),
            self.metric.map(|metric| format!("metric {metric}")),
            (preferred != u32::MAX).then(|| format!("valid_lft {valid} preferred_lft {preferred}")),
            self.noprefixroute.then(|| "noprefixroute".to_owned()),
            // The machine has it already, and could not use it during the detection of duplicates.
            self.is_v6().then(|| "nodad".to_owned()),
        ];
        words.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }
}
