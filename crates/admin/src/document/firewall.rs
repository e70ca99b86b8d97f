//! The firewall of VMs and tags.

use cairn_mon_api::WholeVm;
use cairn_mon_api::firewall::{LEVEL, Listed, Rule};
use cairn_mon_client::{CallError, MonClient};
use serde::Serialize;
use utoipa::ToSchema;

/// A firewall rule.
#[derive(Debug, Serialize, ToSchema)]
pub struct FirewallRule {
    /// The tag that has it; none for a rule of the VM itself.
    pub tag: Option<String>,
    /// Its place among the rules of that VM or tag, from 1.
    pub position: usize,
    /// `allow` or `drop`.
    pub action: &'static str,
    /// `in` for connections to the guest, `out` for those that it opens.
    pub direction: &'static str,
    /// `tcp`, `udp`, `icmp` or a number; none for all.
    pub protocol: Option<String>,
    /// Destination ports and ranges; empty for all.
    pub ports: Vec<String>,
    /// The other end; none for everybody.
    pub network: Option<String>,
    /// Text of its owner.
    pub comment: String,
}

/// The firewall of a VM's cards on bridges.
#[derive(Debug, Serialize, ToSchema)]
pub struct VmFirewall {
    /// Whether the guest is held to its own addresses, and kept from acting as a DHCP server or router.
    pub source_filter: bool,
    /// Networks from which it may send besides its static addresses.
    pub allowed_sources: Vec<String>,
    /// Its own rules and those of its tags, in the order in which they are tried.
    pub rules: Vec<FirewallRule>,
}

impl FirewallRule {
    fn new(Listed { tag, number, rule }: Listed<'_>) -> FirewallRule {
        FirewallRule {
            tag: tag.map(str::to_owned),
            position: number,
            action: rule.verdict.name(),
            direction: rule.direction.name(),
            protocol: rule.protocol.map(|protocol| protocol.to_string()),
            ports: rule.ports.iter().map(ToString::to_string).collect(),
            network: rule.network.map(|network| network.to_string()),
            comment: rule.comment.clone(),
        }
    }
}

impl VmFirewall {
    /// Describes the firewall of a VM.
    pub fn new(whole: &WholeVm) -> VmFirewall {
        let firewall = &whole.hardware.firewall;
        VmFirewall {
            source_filter: firewall.filters_sources(),
            allowed_sources: firewall.sources.iter().map(ToString::to_string).collect(),
            rules: firewall.ordered(&whole.tag_rules).into_iter().map(FirewallRule::new).collect(),
        }
    }
}

/// Describes the rules of a tag, or of a VM itself.
pub fn of_list(tag: Option<&str>, rules: &[Rule]) -> Vec<FirewallRule> {
    (1..).zip(rules).map(|(number, rule)| FirewallRule::new(Listed { tag, number, rule })).collect()
}

/// The rules of all tags.
pub async fn of_tags(mon: &MonClient) -> Result<Vec<FirewallRule>, CallError> {
    if mon.osd_map().await?.levels.cluster < LEVEL {
        return Ok(Vec::new());
    }
    Ok(mon.tag_rules().await?.iter().flat_map(|(tag, rules)| of_list(Some(tag), rules)).collect())
}
