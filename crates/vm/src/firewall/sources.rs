//! The source filter: a guest sends only from its own addresses, and acts neither as a DHCP server nor as a router.
//!
//! The kernel has taken one VLAN tag off before these chains, so `meta protocol` is that of the content. What they cannot
//! parse, they drop: further tags, LLC, and headers that are cut off.

use super::{FRAGMENTS, RARP};
use cairn_mon_api::firewall::Network;
use cairn_mon_api::guest::Dynamic;
use cairn_mon_api::hardware::Mac;
use cairn_mon_api::{Hardware, WholeVm};
use std::net::IpAddr;

const LINK_LOCAL: u128 = 0xfe80 << 112;

/// A network card behind the filter.
pub struct Card {
    pub port: String,
    pub mac: Mac,
    /// The networks from which it may send; empty for all.
    pub sources: Vec<Network>,
}

fn static_addresses(hardware: &Hardware, mac: Mac) -> impl Iterator<Item = Network> {
    hardware.guest.init.iter().flat_map(move |init| init.addresses_of(mac)).map(|it| Network::host(it.ip))
}

impl Card {
    pub fn new(port: &str, mac: Mac, vm: &WholeVm) -> Card {
        // A guest learns of other static addresses only at its next start. Until then it keeps those that it has, or DHCP.
        let now = vm.current();
        let mut sources: Vec<Network> = static_addresses(now, mac).collect();
        let further = &vm.hardware.firewall.sources;
        let has_static = now.nets.iter().any(|net| static_addresses(now, net.mac).next().is_some());
        if !sources.is_empty() || (!has_static && !further.is_empty()) {
            sources.extend(static_addresses(&vm.hardware, mac).filter(|_| vm.running.is_some()));
            sources.extend(further);
            // Nobody knows the address that DHCP gives it beside a static one.
            for (_, way) in
                now.guest.init.iter().flat_map(|init| &init.dynamic).filter(|(card, _)| *card == mac)
            {
                sources.extend(match way {
                    Dynamic::Dhcp4 => "0.0.0.0/0".parse::<Network>().ok(),
                    Dynamic::Dhcp6 => "::/0".parse().ok(),
                    Dynamic::Slaac => None,
                });
            }
        }
        Card { port: port.to_owned(), mac, sources }
    }

    /// The addresses that it may use in IPv4 and in IPv6.
    fn patterns(&self) -> [Vec<Pattern>; 2] {
        if self.sources.is_empty() {
            return [32, 128].map(|bits| vec![Pattern { bits, mask: 0, value: 0 }]);
        }
        let all = self.sources.iter().map(Pattern::of);
        let (v4, mut v6): (Vec<_>, Vec<_>) = all.partition(|pattern| pattern.bits == 32);
        // What it derives from its MAC address is nobody else's: its link-local address, and without a static one, those
        // of SLAAC.
        let id = interface_id(self.mac).into();
        v6.push(if v6.is_empty() {
            Pattern { bits: 128, mask: u64::MAX.into(), value: id }
        } else {
            Pattern { bits: 128, mask: u128::MAX, value: LINK_LOCAL | id }
        });
        [v4, v6]
    }

    fn chains(&self) -> String {
        let (Card { port, mac, .. }, [v4, v6]) = (self, self.patterns());
        let arp =
            format!("meta protocol arp arp htype 1 arp ptype ip arp hlen 6 arp plen 4 arp saddr ether {mac}");
        let each = |patterns: &[Pattern], rule: &dyn Fn(&Pattern) -> String| {
            patterns.iter().map(rule).collect::<Vec<_>>().join("\n")
        };
        let own_arp = each(&v4, &|it| format!("{arp} {} accept", it.at("nh", 14)));
        let own_v4 = each(&v4, &|it| format!("meta protocol ip {} goto services", it.at("nh", 12)));
        let own_v6 = each(&v6, &|it| format!("meta protocol ip6 {} goto services", it.at("nh", 8)));
        let own_targets = each(&v6, &|it| format!("{} return", it.at("th", 8)));
        // Frames to 01:80:c2:00:00:0x are for switches, and pass the hooks of a bridge by. The unspecified address is for
        // DHCP, the detection of duplicates, and reports of multicast groups. ICMPv6 136 is a neighbour advertisement.
        format!(
            "chain targets_{port} {{
                {own_targets}
                drop
            }}
            chain from_{port} {{
                type filter hook ingress device \"{port}\" priority -500; policy drop
                ether saddr != {mac} drop
                ether daddr & ff:ff:ff:ff:ff:f0 == 01:80:c2:00:00:00 drop
                {own_v4}
                meta protocol ip6 meta l4proto 58 icmpv6 type 136 jump targets_{port}
                {own_v6}
                {own_arp}
                {arp} arp saddr ip 0.0.0.0 accept
                meta protocol {RARP} accept
                meta protocol ip ip saddr 0.0.0.0 udp sport 68 udp dport 67 accept
                meta protocol ip ip saddr 0.0.0.0 meta l4proto 2 accept
                meta protocol ip6 ip6 saddr :: meta l4proto 58 icmpv6 type {{ 131, 133, 135, 143 }} accept
                meta protocol ip6 ip6 saddr fe80::/64 meta l4proto 58 icmpv6 type {{ 131, 132, 143 }} accept
            }}
            "
        )
    }
}

/// The addresses that have certain bits.
struct Pattern {
    bits: u32,
    mask: u128,
    value: u128,
}

impl Pattern {
    fn of(Network(network): &Network) -> Pattern {
        let (bits, value) = match network.ip {
            IpAddr::V4(ip) => (32, ip.to_bits().into()),
            IpAddr::V6(ip) => (128, ip.to_bits()),
        };
        let all = u128::MAX >> (128 - bits);
        Pattern { bits, mask: all & !all.unbounded_shr(network.prefix.into()), value }
    }

    /// The condition for an address so many bytes into the network (`nh`) or transport (`th`) header.
    fn at(&self, header: &str, offset: u32) -> String {
        let Pattern { bits, mask, value } = self;
        format!("@{header},{},{bits} & {mask:#x} == {value:#x}", 8 * offset)
    }
}

/// The modified EUI-64 of RFC 4291.
fn interface_id(Mac([a, b, c, d, e, f]): Mac) -> u64 {
    u64::from_be_bytes([a ^ 2, b, c, 0xff, 0xfe, d, e, f])
}

/// The contents of a table of the family `netdev`; empty without cards.
pub fn table(cards: &[Card]) -> String {
    if cards.is_empty() {
        return String::new();
    }
    // The ports are those of DHCP's servers and clients. The types are redirects and router advertisements.
    format!(
        "chain services {{
            {FRAGMENTS}
            meta l4proto != {{ 1, 17, 58 }} accept
            meta l4proto 17 udp sport != {{ 67, 547 }} udp dport != {{ 68, 546 }} accept
            meta l4proto 1 icmp type != {{ 5, 9 }} accept
            meta l4proto 58 icmpv6 type != {{ 134, 137 }} accept
            drop
        }}
        {}",
        cards.iter().map(Card::chains).collect::<String>()
    )
}
