//! Where VMs may run.

use cairn_ha::{Rule, RuleId, State};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A rule for the placement of VMs.
#[derive(Debug, Serialize, ToSchema)]
pub struct HaRule {
    /// Number of the rule.
    pub rule: u32,
    /// `nodes`, `together` or `apart`.
    pub kind: &'static str,
    /// The VMs to which it applies.
    pub vms: Vec<String>,
    /// Machines with their priorities. The highest wins.
    pub nodes: Option<BTreeMap<String, i32>>,
    /// Whether the VMs run on no other machines.
    pub strict: Option<bool>,
    /// Whether the VMs return when a machine with a higher priority is back.
    pub failback: Option<bool>,
}

/// All rules, the oldest first.
pub fn all(state: &State) -> Vec<HaRule> {
    let describe = |(id, rule): (&RuleId, &Rule)| {
        let (kind, nodes, strict, failback) = match rule {
            Rule::Together(_) => ("together", None, None, None),
            Rule::Apart(_) => ("apart", None, None, None),
            Rule::Nodes { nodes, is_strict, has_failback, .. } => {
                let nodes = nodes.iter().map(|(node, priority)| (node.to_string(), *priority)).collect();
                ("nodes", Some(nodes), Some(*is_strict), Some(*has_failback))
            }
        };
        let vms = rule.vms().iter().map(ToString::to_string).collect();
        HaRule { rule: id.0, kind, vms, nodes, strict, failback }
    };
    state.rules.iter().map(describe).collect()
}
