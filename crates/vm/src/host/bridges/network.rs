//! The machine's links, addresses and routes, as `ip` prints them. Without I/O.

use crate::qemu::network::PREFIX;
use cairn_mon_api::network::{ADDRESSES_MAX, INTERFACES_MAX, Interface};
use serde::Deserialize;
use std::net::IpAddr;

/// States that `ip` prints with a route, and does not accept back.
const ROUTE_STATES: [&str; 7] =
    ["linkdown", "dead", "offload", "trap", "rt_offload", "rt_trap", "rt_offload_failed"];

#[derive(Debug)]
pub struct Network {
    pub links: Vec<Link>,
    /// Those that the kernel does not derive from addresses, as arguments of `ip route`.
    routes: Vec<Vec<String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Link {
    #[serde(rename = "ifname")]
    pub name: String,
    pub mtu: u32,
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
    /// Takes the output of `ip -j -d address`, and of `ip -o route show table all` for IPv4 and IPv6.
    pub fn parse(links: &str, routes_v4: &str, routes_v6: &str) -> serde_json::Result<Network> {
        let mut routes = Vec::new();
        // In a batch, only an address tells the family.
        for (listing, default) in [(routes_v4, "0.0.0.0/0"), (routes_v6, "::/0")] {
            for line in listing.lines().filter(|line| !line.contains(" proto kernel ")) {
                let mut route: Vec<String> = Vec::new();
                for word in line.split_whitespace().filter(|word| !ROUTE_STATES.contains(word)) {
                    let word = match route.last().map(String::as_str) {
                        None if word == "default" => default,
                        Some("expires") => word.trim_end_matches("sec"),
                        _ => word,
                    };
                    route.push(word.to_owned());
                }
                routes.push(route);
            }
        }
        // A gateway may be reachable only by one of the other routes.
        routes.sort_by_key(|route| route.iter().any(|word| word == "via"));
        Ok(Network { links: serde_json::from_str(links)?, routes })
    }

    pub fn link(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|link| link.name == name)
    }

    /// The routes through a link, written as if they went through `through`.
    pub fn routes(&self, link: &str, through: &str) -> Vec<String> {
        let rewrite = |route: &Vec<String>| {
            let at = route.windows(2).position(|pair| pair == ["dev", link])?;
            let mut route = route.clone();
            through.clone_into(&mut route[at + 1]);
            Some(route.join(" "))
        };
        self.routes.iter().filter_map(rewrite).collect()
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
