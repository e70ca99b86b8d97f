//! Where machines stand, as far as it matters for the monitors.

use crate::{NodeInfo, NodeMap, TreeNode};
use std::collections::{BTreeMap, BTreeSet};

/// The racks of machines, and the witnesses.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sites {
    /// The rack of each machine that has one. Empty unless there are at least two racks.
    pub racks: BTreeMap<String, String>,
    /// The machines that have joined only to vote.
    pub witnesses: BTreeSet<String>,
}

impl Sites {
    /// Reads the sites from the list of machines and the OSD tree.
    pub fn of(nodes: &NodeMap, tree: &[TreeNode]) -> Sites {
        let (mut racks, mut rack) = (BTreeMap::new(), None::<&TreeNode>);
        for item in tree {
            rack = rack.filter(|rack| rack.depth < item.depth).or((item.kind == "rack").then_some(item));
            racks.extend(
                rack.filter(|_| item.kind == "host").map(|rack| (item.name.clone(), rack.name.clone())),
            );
        }
        if racks.values().min() == racks.values().max() {
            racks.clear();
        }
        let witnesses =
            nodes.nodes.iter().filter(|(_, node)| node.labels.contains_key(NodeInfo::WITNESS_LABEL));
        Sites { racks, witnesses: witnesses.map(|(name, _)| name.to_string()).collect() }
    }

    /// The number of `monitors` in the rack of a machine, if it has a rack.
    pub fn monitors_beside(&self, machine: &str, monitors: &BTreeSet<String>) -> Option<usize> {
        let rack = self.racks.get(machine)?;
        Some(monitors.iter().filter(|monitor| self.racks.get(*monitor) == Some(rack)).count())
    }
}
