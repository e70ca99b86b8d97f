//! The firewall of VMs: what a guest may send, and the rules of VMs and tags. It concerns cards on bridges.

use crate::guest::Address;
use crate::hardware::{HardwareError, parse_tag};
use cairn_types::{Level, Subnet};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The level from which a cluster stores firewalls.
pub const LEVEL: Level = Level(4);
/// Rules of a VM or of a tag.
pub const RULES_MAX: usize = 64;
/// Tags that have rules.
pub const RULED_TAGS_MAX: usize = 128;
/// Port ranges of a rule.
pub const PORTS_MAX: usize = 16;
/// Additional source networks of a VM.
pub const SOURCES_MAX: usize = 16;
/// Length of a rule's comment in bytes.
pub const COMMENT_LEN_MAX: usize = 80;

pub type TagRules = BTreeMap<String, Vec<Rule>>;

/// The firewall settings of a VM. The default filters nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Firewall {
    /// Whether the guest is held to its own addresses, and kept from acting as a DHCP server or router. `None` is off, for a
    /// VM that was imported or is older than the firewall. Its clones are new VMs, and get the filter.
    pub source_filter: Option<bool>,
    /// Networks from which it may send besides its static addresses.
    pub sources: Vec<Network>,
    /// Its own rules.
    pub rules: Vec<Rule>,
}

impl Firewall {
    pub fn filters_sources(&self) -> bool {
        self.source_filter == Some(true)
    }

    /// Gives a new VM the source filter, unless somebody has turned it off.
    pub fn protect_new_vm(&mut self, cluster: Level) {
        if cluster >= LEVEL {
            self.source_filter.get_or_insert(true);
        }
    }

    /// Checks the limits.
    pub fn check(&self) -> Result<(), HardwareError> {
        if self.sources.len() > SOURCES_MAX {
            return Err(HardwareError::Full { what: "source networks", max: SOURCES_MAX });
        }
        self.sources.iter().try_for_each(Network::check)?;
        check_rules(&self.rules)
    }

    /// The rules of the VM and of its tags, in the order in which they are tried. The defaults come last, so that one
    /// list cannot hide the exceptions of another.
    pub fn ordered<'a>(&'a self, tags: &'a TagRules) -> Vec<Listed<'a>> {
        let own = (None, &self.rules);
        let lists = [own].into_iter().chain(tags.iter().map(|(tag, rules)| (Some(tag.as_str()), rules)));
        let mut all: Vec<Listed<'a>> = lists
            .flat_map(|(tag, rules)| (1..).zip(rules).map(move |(number, rule)| Listed { tag, number, rule }))
            .collect();
        all.sort_by_key(|listed| listed.rule.is_default());
        all
    }
}

/// A rule with its origin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Listed<'a> {
    /// The tag that has it; `None` for the VM itself.
    pub tag: Option<&'a str>,
    /// Its place there, from 1.
    pub number: usize,
    pub rule: &'a Rule,
}

/// Checks the rules of a VM or of a tag.
pub fn check_rules(rules: &[Rule]) -> Result<(), HardwareError> {
    if rules.len() > RULES_MAX {
        let (found, max) = (rules.len() as u64, RULES_MAX as u64);
        return Err(HardwareError::Range { what: "number of firewall rules", found, min: 0, max });
    }
    rules.iter().try_for_each(Rule::check)
}

/// Replaces the rules of a tag. Fails with `AGAIN` if another request has changed them meanwhile.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TagPatch {
    /// The tag. No VM needs to have it.
    pub tag: String,
    /// Its rules as the sender has read them.
    pub before: Vec<Rule>,
    pub after: Vec<Rule>,
}

impl TagPatch {
    /// Checks the limits.
    pub fn check(&self) -> Result<(), HardwareError> {
        parse_tag(&self.tag)?;
        check_rules(&self.after)
    }
}

/// Decides on the connections that match all its conditions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rule {
    /// What happens to them.
    pub verdict: Verdict,
    /// Who opens them.
    pub direction: Direction,
    /// Their protocol; `None` for all.
    pub protocol: Option<IpProtocol>,
    /// Their destination ports; empty for all.
    pub ports: Vec<Ports>,
    /// The other end; `None` for everybody, in IPv4 and IPv6.
    pub network: Option<Network>,
    /// Text of its owner.
    pub comment: String,
}

impl Rule {
    /// Whether it matches everything in its direction.
    pub fn is_default(&self) -> bool {
        self.protocol.is_none() && self.network.is_none()
    }

    /// Checks the limits.
    pub fn check(&self) -> Result<(), HardwareError> {
        let has_ports = matches!(self.protocol, Some(IpProtocol::TCP | IpProtocol::UDP));
        let why = if !self.ports.is_empty() && !has_ports {
            "ports need the protocol tcp or udp".to_owned()
        } else if self.ports.len() > PORTS_MAX {
            format!("at most {PORTS_MAX} ports or ranges fit into one rule")
        } else if !self.ports.iter().all(Ports::is_valid) {
            PORTS_FORM.to_owned()
        } else if self.protocol.is_some_and(|protocol| !protocol.is_valid()) {
            PROTOCOL_FORM.to_owned()
        } else if self.comment.len() > COMMENT_LEN_MAX || self.comment.contains(char::is_control) {
            format!("a comment must be one line of at most {COMMENT_LEN_MAX} bytes")
        } else {
            return self.network.iter().try_for_each(Network::check);
        };
        Err(HardwareError::Firewall(why))
    }

    /// Its ports as commands take them.
    pub fn port_list(&self) -> String {
        self.ports.iter().map(Ports::to_string).collect::<Vec<_>>().join(",")
    }
}

impl fmt::Display for Rule {
    /// Such as `allow in tcp port 22 from 192.0.2.0/24`, without the comment.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.verdict.name(), self.direction.name())?;
        if let Some(protocol) = self.protocol {
            write!(f, " {protocol}")?;
        }
        if !self.ports.is_empty() {
            write!(f, " port {}", self.port_list())?;
        }
        match (self.network, self.direction) {
            (None, _) => Ok(()),
            (Some(network), Direction::In) => write!(f, " from {network}"),
            (Some(network), Direction::Out) => write!(f, " to {network}"),
        }
    }
}

/// What a rule does.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Verdict {
    Allow,
    Drop,
}

impl Verdict {
    /// Its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Allow => "allow",
            Verdict::Drop => "drop",
        }
    }
}

/// Who opens a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Direction {
    /// Somebody else, to the guest.
    In,
    /// The guest.
    Out,
}

impl Direction {
    /// Its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            Direction::In => "in",
            Direction::Out => "out",
        }
    }
}

const PROTOCOL_FORM: &str =
    "a protocol must be tcp, udp, icmp, or the number of one that is no extension header of IPv6";

/// A protocol above IP, by its number.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IpProtocol(pub u8);

impl IpProtocol {
    /// Stands for ICMPv6, too.
    pub const ICMP: IpProtocol = IpProtocol(1);
    pub const TCP: IpProtocol = IpProtocol(6);
    pub const UDP: IpProtocol = IpProtocol(17);
    const ICMPV6: IpProtocol = IpProtocol(58);
    const NAMES: [(IpProtocol, &str); 3] = [(Self::ICMP, "icmp"), (Self::TCP, "tcp"), (Self::UDP, "udp")];

    /// The kernel skips extension headers, so a rule for one would match nothing.
    fn is_valid(self) -> bool {
        ![0, 43, 44, 59, 60].contains(&self.0) && self != IpProtocol::ICMPV6
    }
}

impl FromStr for IpProtocol {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let named = IpProtocol::NAMES.iter().find(|(_, name)| *name == text).map(|(protocol, _)| *protocol);
        match named.or_else(|| text.parse().ok().map(IpProtocol)) {
            Some(IpProtocol::ICMPV6) => Ok(IpProtocol::ICMP),
            protocol => protocol.filter(|protocol| protocol.is_valid()).ok_or(PROTOCOL_FORM),
        }
    }
}

impl fmt::Display for IpProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match IpProtocol::NAMES.iter().find(|(protocol, _)| protocol == self) {
            Some((_, name)) => f.write_str(name),
            None => self.0.fmt(f),
        }
    }
}

const PORTS_FORM: &str = "a port must be 1 to 65535, or a range such as 8000-8099";

/// A port, or a range with both its ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ports {
    pub first: u16,
    pub last: u16,
}

impl Ports {
    fn is_valid(&self) -> bool {
        (1..=self.last).contains(&self.first)
    }
}

impl FromStr for Ports {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let ports = first.parse().ok().zip(last.parse().ok()).map(|(first, last)| Ports { first, last });
        ports.filter(Ports::is_valid).ok_or(PORTS_FORM)
    }
}

impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last { self.first.fmt(f) } else { write!(f, "{}-{}", self.first, self.last) }
    }
}

const NETWORK_FORM: &str = "a network must be like 192.0.2.0/24 or 2001:db8::/32, or one address";

/// All addresses with a prefix. The bits after it are zero.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Network(pub Address);

impl Network {
    /// The network that has only this address.
    pub fn host(ip: std::net::IpAddr) -> Network {
        Network(Address { ip, prefix: if ip.is_ipv4() { 32 } else { 128 } })
    }

    /// Whether it has all addresses of another one.
    pub fn includes(self, Network(other): Network) -> bool {
        let subnet = Subnet::parse(&self.to_string());
        self.0.prefix <= other.prefix && subnet.is_some_and(|subnet| subnet.contains(other.ip))
    }

    fn check(&self) -> Result<(), HardwareError> {
        if self.to_string().parse() == Ok(*self) {
            return Ok(());
        }
        Err(HardwareError::Firewall(NETWORK_FORM.to_owned()))
    }
}

impl FromStr for Network {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let masked = Subnet::parse(text).ok_or(NETWORK_FORM)?.to_string();
        let parse =
            |(ip, prefix): (&str, &str)| Some(Address { ip: ip.parse().ok()?, prefix: prefix.parse().ok()? });
        masked.split_once('/').and_then(parse).map(Network).ok_or(NETWORK_FORM)
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(verdict: Verdict, port: Option<&str>) -> Rule {
        Rule {
            verdict,
            direction: Direction::In,
            protocol: port.map(|_| IpProtocol::TCP),
            ports: port.iter().map(|port| port.parse().unwrap()).collect(),
            network: None,
            comment: String::new(),
        }
    }

    #[test]
    fn defaults_come_after_the_rules_of_all_tags() {
        let closed = vec![rule(Verdict::Drop, None), rule(Verdict::Allow, Some("22"))];
        let tags =
            [("base".into(), closed), ("web".into(), vec![rule(Verdict::Allow, Some("80-81"))])].into();
        let firewall = Firewall { rules: vec![rule(Verdict::Drop, Some("81"))], ..Firewall::default() };
        let shown = |it: &Listed<'_>| format!("{} {}: {}", it.tag.unwrap_or("own"), it.number, it.rule);
        assert_eq!(
            firewall.ordered(&tags).iter().map(shown).collect::<Vec<_>>(),
            [
                "own 1: drop in tcp port 81",
                "base 2: allow in tcp port 22",
                "web 1: allow in tcp port 80-81",
                "base 1: drop in"
            ]
        );
    }

    #[test]
    fn rules_beyond_the_limits_are_rejected() {
        type Change = fn(&mut Rule);
        let changes: [(&str, Change); 7] = [
            ("tcp or udp", |it| it.protocol = Some(IpProtocol::ICMP)),
            ("at most 16", |it| it.ports = vec![it.ports[0]; PORTS_MAX + 1]),
            ("1 to 65535", |it| it.ports[0].first = 0),
            ("1 to 65535", |it| it.ports[0].first = 23),
            ("extension header", |it| (it.protocol, it.ports) = (Some(IpProtocol(44)), Vec::new())),
            ("one line", |it| it.comment = "a\nb".into()),
            ("a network", |it| it.network = Some(Network(Address { ip: [10, 0, 0, 0].into(), prefix: 33 }))),
        ];
        for (what, change) in changes {
            let mut rule = rule(Verdict::Allow, Some("22"));
            assert_eq!(rule.check(), Ok(()));
            change(&mut rule);
            let why = rule.check().expect_err(what).to_string();
            assert!(why.contains(what), "{why}: {what}");
        }
    }

    #[test]
    fn a_network_is_its_prefix() {
        for (text, shown) in
            [("192.0.2.7/24", "192.0.2.0/24"), ("2001:db8::1", "2001:db8::1/128"), ("::/0", "::/0")]
        {
            assert_eq!(text.parse::<Network>().unwrap().to_string(), shown);
        }
    }
}
