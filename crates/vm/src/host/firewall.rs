//! Finds a forward policy that drops the packets of guests.
//!
//! With the module br_netfilter, which Docker loads, bridged packets pass the forward chains of IP. A firewall with any rule
//! that may be meant for guests is its owner's choice, and is not reported.

use super::devices::Devices;
use crate::program::output;
use serde_json::Value;
use std::collections::BTreeSet;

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
    accepts: bool,
    jump: Option<String>,
}

impl Rule {
    fn applies_to(&self, bridge: &str) -> bool {
        let fits = |pattern: &String| match pattern.strip_suffix(['*', '+']) {
            Some(start) => bridge.starts_with(start),
            None => pattern == bridge,
        };
        !self.is_stock && self.interfaces.iter().all(|(patterns, must)| patterns.iter().any(fits) == *must)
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
        self.is_stock |= (left["ct"]["key"] == "state" && has("established") && !has("new"))
            || has("icmp")
            || left["payload"]["protocol"] == "icmp"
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
            // Many machines drop IPv6 because their network has none.
            if chain["hook"] == "forward" && chain["policy"] == "drop" && chain["family"] != "ip6" {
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

    /// Reads the output of `iptables-legacy-save -t filter`.
    pub fn from_iptables(listing: &str) -> Self {
        let mut firewall = Self::default();
        let chain = |name| ["iptables-legacy", "filter", name].map(str::to_owned);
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
                    [_, "-p", "icmp"] => rule.is_stock = true,
                    [_, "-j", "ACCEPT"] => rule.accepts = true,
                    [_, "-j" | "-g", target] => rule.jump = Some(target.to_owned()),
                    _ => {}
                }
            }
            firewall.rules.push(rule);
        }
        firewall
    }

    fn may_accept(&self, [family, table, first]: &Chain, bridge: &str) -> bool {
        let (mut seen, mut open) = (BTreeSet::from([first]), vec![first]);
        while let Some(name) = open.pop() {
            let applies =
                |rule: &&Rule| rule.chain.each_ref() == [family, table, name] && rule.applies_to(bridge);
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
    pub fn drops(&self, bridge: &str, passes_ip: bool) -> bool {
        self.dropping
            .iter()
            .any(|chain| (passes_ip || chain[0] == "bridge") && !self.may_accept(chain, bridge))
    }
}

/// Those of these bridges whose packets are dropped. A firewall that cannot be read counts as none.
pub async fn blocked(bridges: &BTreeSet<String>) -> BTreeSet<String> {
    if bridges.is_empty() {
        return BTreeSet::new();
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
    // Otherwise the question would create the table.
    if has_line("/proc/net/ip_tables_names", "filter") {
        let listing = output("iptables-legacy-save", "iptables", &["-t", "filter"], String::new()).await;
        firewalls.push(Firewall::from_iptables(&listing.unwrap_or_default()));
    }
    let all_pass_ip = has_line("/proc/sys/net/bridge/bridge-nf-call-iptables", "1");
    let is_blocked = |bridge: &&String| {
        let passes_ip =
            all_pass_ip || Devices::default().number(bridge, "bridge/nf_call_iptables") == Some(1);
        firewalls.iter().any(|firewall| firewall.drops(bridge, passes_ip))
    };
    bridges.iter().filter(is_blocked).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_drops_the_packets_of_bridges_that_no_rule_accepts() {
        for firewall in [
            Firewall::from_nft(include_str!("../../tests/data/docker.json")),
            Firewall::from_nft(include_str!("../../tests/data/native.json")),
            Firewall::from_iptables(include_str!("../../tests/data/docker.txt")),
        ] {
            assert_eq!(
                ["br0", "br1", "vmbr1"].map(|bridge| firewall.drops(bridge, true)),
                [true, true, false]
            );
            assert!(!firewall.drops("br0", false), "without br_netfilter");
        }
    }

    #[test]
    fn a_rule_for_all_bridged_packets_is_enough() {
        for firewall in [
            Firewall::from_nft(include_str!("../../tests/data/physdev.json")),
            Firewall::from_iptables(include_str!("../../tests/data/physdev.txt")),
        ] {
            assert_eq!((firewall.dropping.len(), firewall.drops("br0", true)), (1, false));
        }
    }
}
