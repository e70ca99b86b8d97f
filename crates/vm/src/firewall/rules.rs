//! The rules of a VM and its tags.
//!
//! They judge only the packet that opens a connection: the SYN of TCP, the echo request of ICMP. That needs no state, so
//! connections outlast a migration. UDP has no such packet, so a set remembers the flows that a rule has allowed.

use super::{FRAGMENTS, RARP};
use cairn_mon_api::firewall::{Direction, IpProtocol, Network, Rule, Verdict};

/// Like those of the kernel's connection tracking. Beyond them, the replies of a new flow are judged by the rules.
const FLOWS: &str = "flags dynamic, timeout; timeout 120s; size 262144";
/// The protocols in nft's words, and the types of their addresses.
const FAMILIES: [(&str, &str); 2] = [("ip", "ipv4_addr"), ("ip6", "ipv6_addr")];

/// The contents of a table of the family `bridge`; empty if nothing is dropped.
pub fn table(ports: &[&str], rules: &[&Rule]) -> String {
    if ports.is_empty() || rules.iter().all(|rule| rule.verdict == Verdict::Allow) {
        return String::new();
    }
    let mut table = String::new();
    for (ip, address) in FAMILIES {
        table += &format!(
            "set flows_{ip} {{ type {address} . inet_service . {address} . inet_service; {FLOWS}; }}\n"
        );
    }
    let ports = ports.iter().map(|port| format!("\"{port}\"")).collect::<Vec<_>>().join(", ");
    for (direction, hook, port) in
        [(Direction::Out, "prerouting", "iifname"), (Direction::In, "postrouting", "oifname")]
    {
        let (own, reverse): (Vec<&Rule>, Vec<&Rule>) =
            rules.iter().copied().partition(|rule| rule.direction == direction);
        let name = direction.name();
        let remember =
            if drops(&reverse) { flows(direction, |_, update| update.to_owned()) } else { String::new() };
        let judge = own.iter().map(|rule| statement(rule) + "\n").collect::<String>();
        let sort = if drops(&own) { sorting(direction, &own) } else { format!("goto allow_{name}") };
        // It comes before br_netfilter, which may rewrite addresses.
        table += &format!(
            "chain allow_{name} {{
                {remember}
                accept
            }}
            chain rules_{name} {{
                {judge}
                goto allow_{name}
            }}
            chain sort_{name} {{
                {sort}
            }}
            chain hook_{name} {{
                type filter hook {hook} priority -300; policy accept
                {port} {{ {ports} }} goto sort_{name}
            }}
            "
        );
    }
    table
}

fn drops(rules: &[&Rule]) -> bool {
    rules.iter().any(|rule| rule.verdict == Verdict::Drop)
}

/// A rule for the UDP of each IP version. `rest` gets the test for a known flow, and the statement that remembers one.
fn flows(direction: Direction, rest: impl Fn(&str, &str) -> String) -> String {
    let rule = |(ip, _)| {
        let (source, destination) = (format!("{ip} saddr . udp sport"), format!("{ip} daddr . udp dport"));
        let flow = match direction {
            Direction::Out => format!("{source} . {destination}"),
            Direction::In => format!("{destination} . {source}"),
        };
        let rest = rest(&format!("{flow} @flows_{ip}"), &format!("update @flows_{ip} {{ {flow} }}"));
        format!("meta protocol {ip} meta l4proto 17 {rest}")
    };
    FAMILIES.map(rule).join("\n")
}

/// Lets pass what opens no connection, and what no network works without. Drops what could hide a packet from the rules:
/// a second VLAN tag, LLC, and headers that are cut off.
fn sorting(direction: Direction, rules: &[&Rule]) -> String {
    let name = direction.name();
    let default = rules.iter().find(|rule| rule.is_default()).map_or(Verdict::Allow, |rule| rule.verdict);
    let others = if default == Verdict::Drop { "drop" } else { "accept" };
    let dhcp = match direction {
        Direction::Out => "68 . 67, 546 . 547",
        Direction::In => "67 . 68, 547 . 546",
    };
    let known = flows(direction, |is_known, update| format!("{is_known} {update} accept"));
    // ICMP: echo replies and errors; for IPv6 also multicast listeners and neighbour discovery. Protocol 2 is IGMP.
    format!(
        "meta l4proto 6 tcp flags & (syn | ack) != syn accept
        meta protocol {{ arp, {RARP} }} accept
        meta protocol {{ 0x0000-0x05ff, 0x8100, 0x88a8 }} drop
        meta protocol != {{ ip, ip6 }} {others}
        {FRAGMENTS}
        {known}
        meta l4proto 1 icmp type {{ 0, 3, 11, 12 }} accept
        meta l4proto 58 icmpv6 type {{ 1-4, 129-137, 143 }} accept
        meta l4proto 2 accept
        meta l4proto 17 udp sport . udp dport {{ {dhcp} }} accept
        meta l4proto {{ 6, 17 }} th dport 0-65535 goto rules_{name}
        meta l4proto != {{ 6, 17 }} goto rules_{name}
        drop"
    )
}

/// It is made of numbers and addresses. The comment stays out.
fn statement(rule: &Rule) -> String {
    let mut words = Vec::new();
    if let Some(network @ Network(address)) = rule.network {
        let ip = if address.ip.is_ipv4() { "ip" } else { "ip6" };
        let peer = if rule.direction == Direction::In { "saddr" } else { "daddr" };
        words.push(format!("meta protocol {ip} {ip} {peer} {network}"));
    }
    match rule.protocol {
        Some(IpProtocol::ICMP) => words.push("meta l4proto { 1, 58 }".to_owned()),
        Some(IpProtocol(number)) => words.push(format!("meta l4proto {number}")),
        None => {}
    }
    if !rule.ports.is_empty() {
        words.push(format!("th dport {{ {} }}", rule.port_list()));
    }
    words.push(match rule.verdict {
        Verdict::Allow => format!("goto allow_{}", rule.direction.name()),
        Verdict::Drop => "drop".to_owned(),
    });
    words.join(" ")
}
