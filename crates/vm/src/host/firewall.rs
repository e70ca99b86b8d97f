//! Finds a forward policy that drops the packets of guests.
//!
//! With the module br_netfilter, which Docker loads, bridged packets pass the forward chains of IP. A firewall with any rule
//! that may be meant for guests is its owner's choice, and is not reported.

use super::devices::Devices;
use crate::program::output;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// A version of IP. Each has its own chains, tools and switches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ip {
    V4,
    V6,
}

impl Ip {
    /// Its name in nftables.
    fn family(self) -> &'static str {
        match self {
            Ip::V4 => "ip",
            Ip::V6 => "ip6",
        }
    }

    fn named(name: &str) -> Option<Ip> {
        match name {
            "ip" | "ipv4" => Some(Ip::V4),
            "ip6" | "ipv6" => Some(Ip::V6),
            _ => None,
        }
    }

    /// Says that its packets are dropped on a bridge, and what to do.
    pub fn fault(self, bridge: &str) -> String {
        let (family, packets) = (self.family(), if self == Ip::V6 { "IPv6 packets" } else { "packets" });
        format!(
            "the firewall's forward policy drops {packets} on bridge {bridge}; accept them, as with \
             `{family}tables -I FORWARD -i {bridge} -o {bridge} -j ACCEPT`"
        )
    }
}

/// Family, table and name.
type Chain = [String; 3];

/// A rule, as far as it concerns new connections within one bridge.
#[derive(Default)]
struct Rule {
    chain: Chain,
    /// For each condition on an interface: its patterns, and whether one must fit or none.
    interfaces: Vec<(Vec<String>, bool)>,
    /// It is only for known connections or ICMP, which stock firewalls accept.
    is_stock: bool,
    /// The version to which it is limited.
    only: Option<Ip>,
    accepts: bool,
    jump: Option<String>,
}

impl Rule {
    fn applies_to(&self, bridge: &str, ip: Ip) -> bool {
        let fits = |pattern: &String| match pattern.strip_suffix(['*', '+']) {
            Some(start) => bridge.starts_with(start),
            None => pattern == bridge,
        };
        !self.is_stock
            && self.only.is_none_or(|only| only == ip)
            && self.interfaces.iter().all(|(patterns, must)| patterns.iter().any(fits) == *must)
    }

    /// Adds a statement of libnftables-json(5).
    fn add(&mut self, statement: &Value) {
        let (left, right) = (&statement["match"]["left"], &statement["match"]["right"]);
        let listed =
            right["set"].as_array().or(right.as_array()).map_or(std::slice::from_ref(right), Vec::as_slice);
        let values: Vec<String> = listed.iter().map(text).collect();
        let has = |value: &str| values.iter().any(|it| it == value);
        let is_interface =
            matches!(left["meta"]["key"].as_str(), Some("iif" | "oif" | "iifname" | "oifname"));
        // A named set may hold the bridge. In the family `bridge`, interfaces are its ports.
        if is_interface && !text(right).starts_with('@') && self.chain[0] != "bridge" {
            self.interfaces.push((values.clone(), statement["match"]["op"] != "!="));
        }
        let protocol = text(&left["payload"]["protocol"]);
        let is_version = left["meta"]["key"] == "nfproto" && statement["match"]["op"] == "==";
        self.only = self.only.or(if is_version { Ip::named(&text(right)) } else { Ip::named(&protocol) });
        self.is_stock |= (left["ct"]["key"] == "state" && has("established") && !has("new"))
            || has("icmp")
            || has("ipv6-icmp")
            || protocol.starts_with("icmp")
            // nft does not show the states of a rule of iptables.
            || (matches!(statement["xt"]["name"].as_str(), Some("conntrack" | "state")) && self.interfaces.is_empty());
        self.accepts |= statement.get("accept").is_some()
            || statement.get("vmap").is_some_and(|map| map["key"]["ct"].is_null());
        if let Some(jump) = statement.get("jump").or(statement.get("goto")) {
            self.jump = Some(text(&jump["target"]));
        }
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

#[derive(Default)]
pub struct Firewall {
    /// Forward chains whose policy is to drop.
    dropping: Vec<Chain>,
    rules: Vec<Rule>,
}

impl Firewall {
    /// Reads the output of `nft -j list`.
    pub fn from_nft(listing: &str) -> Self {
        let (listing, mut firewall) =
            (serde_json::from_str::<Value>(listing).unwrap_or_default(), Self::default());
        for object in listing["nftables"].as_array().into_iter().flatten() {
            let (chain, rule) = (&object["chain"], &object["rule"]);
            if chain["hook"] == "forward" && chain["policy"] == "drop" {
                firewall.dropping.push(["family", "table", "name"].map(|key| text(&chain[key])));
            }
            if let Some(statements) = rule["expr"].as_array() {
                let mut read = Rule {
                    chain: ["family", "table", "chain"].map(|key| text(&rule[key])),
                    ..Rule::default()
                };
                statements.iter().for_each(|statement| read.add(statement));
                firewall.rules.push(read);
            }
        }
        firewall
    }

    /// Reads the output of `iptables-legacy-save -t filter`, or of its sibling for IPv6.
    pub fn from_iptables(listing: &str, ip: Ip) -> Self {
        let mut firewall = Self::default();
        let chain = |name| [ip.family(), "filter", name].map(str::to_owned);
        for line in listing.lines() {
            let words: Vec<&str> = line.split(' ').collect();
            if line.starts_with(":FORWARD DROP") {
                firewall.dropping.push(chain("FORWARD"));
            }
            let ["-A", name, ..] = words[..] else { continue };
            let mut rule = Rule { chain: chain(name), ..Rule::default() };
            for option in words.windows(3) {
                match *option {
                    [before, "-i" | "-o", name] => {
                        rule.interfaces.push((vec![name.to_owned()], before != "!"))
                    }
                    [_, "--ctstate" | "--state", states] => rule.is_stock |= !states.contains("NEW"),
                    [_, "-p", "icmp" | "ipv6-icmp"] => rule.is_stock = true,
                    [_, "-j", "ACCEPT"] => rule.accepts = true,
                    [_, "-j" | "-g", target] => rule.jump = Some(target.to_owned()),
                    _ => {}
                }
            }
            firewall.rules.push(rule);
        }
        firewall
    }

    fn may_accept(&self, [family, table, first]: &Chain, bridge: &str, ip: Ip) -> bool {
        let (mut seen, mut open) = (BTreeSet::from([first]), vec![first]);
        while let Some(name) = open.pop() {
            let applies =
                |rule: &&Rule| rule.chain.each_ref() == [family, table, name] && rule.applies_to(bridge, ip);
            for rule in self.rules.iter().filter(applies) {
                if rule.accepts {
                    return true;
                }
                open.extend(rule.jump.as_ref().filter(|target| seen.insert(target)));
            }
        }
        false
    }

    /// Whether a chain drops what crosses a bridge. `passes_ip` says that the chains of IP see that.
    pub fn drops(&self, bridge: &str, ip: Ip, passes_ip: bool) -> bool {
        let sees =
            |family: &str| family == "bridge" || (passes_ip && ["inet", ip.family()].contains(&family));
        self.dropping.iter().any(|chain| sees(&chain[0]) && !self.may_accept(chain, bridge, ip))
    }
}

/// Whether `/proc/net/if_inet6` lists an address of global scope.
fn uses_ipv6(addresses: &str) -> bool {
    addresses.lines().any(|line| line.split_whitespace().nth(3) == Some("00"))
}

/// Those of these bridges whose packets are dropped. A firewall that cannot be read counts as none.
pub async fn blocked(bridges: &BTreeSet<String>) -> BTreeMap<String, Ip> {
    if bridges.is_empty() {
        return BTreeMap::new();
    }
    let list = async |what| {
        let listing = output("nft", "nftables", &["-j", "-t", "list", what], String::new()).await;
        Firewall::from_nft(&listing.unwrap_or_default())
    };
    let has_line =
        |file, line| std::fs::read_to_string(file).is_ok_and(|all| all.lines().any(|it| it == line));
    let mut firewalls = Vec::new();
    // There may be many rules.
    if !list("chains").await.dropping.is_empty() {
        firewalls.push(list("ruleset").await);
    }
    // Many machines drop IPv6 because their network has none.
    let has_ipv6 = uses_ipv6(&std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default());
    let mut blocked = BTreeMap::new();
    for (ip, save) in std::iter::once((Ip::V4, "iptables-legacy-save"))
        .chain(has_ipv6.then_some((Ip::V6, "ip6tables-legacy-save")))
    {
        let family = ip.family();
        // Otherwise the question would create the table.
        if has_line(format!("/proc/net/{family}_tables_names"), "filter") {
            let listing = output(save, "iptables", &["-t", "filter"], String::new()).await;
            firewalls.push(Firewall::from_iptables(&listing.unwrap_or_default(), ip));
        }
        let all_pass_ip = has_line(format!("/proc/sys/net/bridge/bridge-nf-call-{family}tables"), "1");
        for bridge in bridges {
            let passes_ip = all_pass_ip
                || Devices::default().number(bridge, &format!("bridge/nf_call_{family}tables")) == Some(1);
            if firewalls.iter().any(|firewall| firewall.drops(bridge, ip, passes_ip)) {
                blocked.entry(bridge.clone()).or_insert(ip);
            }
        }
    }
    blocked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_drops_the_packets_of_bridges_that_no_rule_accepts() {
        for firewall in [
            Firewall::from_nft(include_str!("../../tests/data/docker.json")),
            Firewall::from_nft(include_str!("../../tests/data/native.json")),
            Firewall::from_iptables(include_str!("../../tests/data/docker.txt"), Ip::V4),
        ] {
            assert_eq!(
                ["br0", "br1", "vmbr1"].map(|bridge| firewall.drops(bridge, Ip::V4, true)),
                [true, true, false]
            );
            assert!(!firewall.drops("br0", Ip::V4, false), "without br_netfilter");
        }
    }

    #[test]
    fn each_version_of_ip_has_its_own_policy_and_rules() {
        let drops = |firewall: &Firewall, bridge| [Ip::V4, Ip::V6].map(|ip| firewall.drops(bridge, ip, true));
        for firewall in [
            Firewall::from_nft(include_str!("../../tests/data/docker6.json")),
            Firewall::from_iptables(include_str!("../../tests/data/docker6.txt"), Ip::V6),
        ] {
            assert_eq!(drops(&firewall, "br0"), [false, true]);
            assert_eq!(drops(&firewall, "vmbr1"), [false, false]);
        }
        let both = Firewall::from_nft(include_str!("../../tests/data/native.json"));
        assert_eq!(
            ["br0", "br4", "br6"].map(|bridge| drops(&both, bridge)),
            [[true, true], [false, true], [true, false]]
        );
    }

    #[test]
    fn a_link_local_address_is_no_use_of_ipv6() {
        assert!(!uses_ipv6("fe800000000000000000000000000001 02 40 20 80     eth0\n"));
        assert!(uses_ipv6("fd000007000000000000000000000001 02 40 00 80     eth0\n"));
    }

    #[test]
    fn a_rule_for_all_bridged_packets_is_enough() {
        for firewall in [
            Firewall::from_nft(include_str!("../../tests/data/physdev.json")),
            Firewall::from_iptables(include_str!("../../tests/data/physdev.txt"), Ip::V4),
        ] {
            assert_eq!((firewall.dropping.len(), firewall.drops("br0", Ip::V4, true)), (1, false));
        }
    }
}
