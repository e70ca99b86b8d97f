//! Rules about where VMs may run, and the checks when one is written.

use super::State;
use crate::limits::{MAX_MEMBERS, MAX_RULES};
use crate::{Leave, Refusal, RuleId, VmName};
use cairn_types::HostName;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A rule about where VMs run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Rule {
    /// The VMs run on these machines. Of those that are up, the one with the highest priority wins.
    Nodes {
        /// The VMs. A VM has one such rule.
        vms: BTreeSet<VmName>,
        /// The machines with their priorities.
        nodes: BTreeMap<HostName, i32>,
        /// Whether the VMs wait when none of the machines is up, instead of using others.
        is_strict: bool,
        /// Whether VMs return when a machine with a higher priority is back.
        has_failback: bool,
    },
    /// The VMs always run on the same machine. A VM has one such rule.
    Together(BTreeSet<VmName>),
    /// No two of the VMs run on the same machine.
    Apart(BTreeSet<VmName>),
}

impl Rule {
    /// The VMs that the rule is about.
    pub fn vms(&self) -> &BTreeSet<VmName> {
        match self {
            Rule::Nodes { vms, .. } | Rule::Together(vms) | Rule::Apart(vms) => vms,
        }
    }

    /// Checks what can be checked without other rules.
    fn check(&self) -> Result<(), Refusal> {
        let (least, nodes) = match self {
            Rule::Nodes { nodes, .. } => (1, nodes.len()),
            Rule::Together(_) | Rule::Apart(_) => (2, 1),
        };
        if self.vms().len() < least || nodes == 0 {
            return Err(Refusal::TooSmall { least });
        }
        if self.vms().len().max(nodes) <= MAX_MEMBERS {
            Ok(())
        } else {
            Err(Refusal::TooMany { what: "members of a rule", limit: MAX_MEMBERS })
        }
    }
}

impl State {
    /// The rule about nodes that a VM has.
    pub(crate) fn node_rule(&self, vm: &VmName) -> Option<(RuleId, &BTreeMap<HostName, i32>, bool, bool)> {
        self.rules.iter().find_map(|(&id, rule)| match rule {
            Rule::Nodes { vms, nodes, is_strict, has_failback } if vms.contains(vm) => {
                Some((id, nodes, *is_strict, *has_failback))
            }
            _ => None,
        })
    }

    /// The rule that keeps a VM together with others, and all of them in their order, itself included.
    pub(crate) fn group(&self, vm: &VmName) -> (Option<RuleId>, Vec<VmName>) {
        let together = self.rules.iter().find_map(|(&id, rule)| match rule {
            Rule::Together(vms) if vms.contains(vm) => Some((id, vms)),
            _ => None,
        });
        let Some((id, vms)) = together else { return (None, vec![vm.clone()]) };
        let mut group: Vec<VmName> = vms.iter().cloned().collect();
        group.sort_by_key(|vm| self.rank(vm));
        (Some(id), group)
    }

    /// VMs that run together leave a machine together: as the first of them wants to. The VM must exist.
    pub fn way_to_leave(&self, vm: &VmName) -> Leave {
        self.vms[&self.group(vm).1[0]].spec.leave
    }

    /// The order in which VMs are served: by priority, then by name.
    pub(crate) fn rank(&self, vm: &VmName) -> (i64, VmName) {
        (self.vms.get(vm).map_or(0, |vm| -i64::from(vm.spec.priority)), vm.clone())
    }

    /// The rules that keep a VM apart from others.
    pub(crate) fn apart<'a>(
        &'a self,
        vm: &'a VmName,
    ) -> impl Iterator<Item = (RuleId, &'a BTreeSet<VmName>)> {
        self.rules.iter().filter_map(move |(&id, rule)| match rule {
            Rule::Apart(vms) if vms.contains(vm) => Some((id, vms)),
            _ => None,
        })
    }

    /// The rule that keeps a VM away from a machine, because another VM is there or moving there.
    pub(super) fn taken(&self, vm: &VmName, node: &HostName) -> Option<RuleId> {
        let is_there = |other: &VmName| self.vms.get(other).is_some_and(|vm| vm.placement.is_on(node));
        let is_taken = |vms: &BTreeSet<VmName>| vms.iter().any(|other| other != vm && is_there(other));
        self.apart(vm).find(|(_, vms)| is_taken(vms)).map(|(rule, _)| rule)
    }

    /// The rule that does not allow the machine on which a VM is, or to which it is moving. Only rules that were
    /// written after the VM was placed can be broken.
    pub(crate) fn broken_rule(&self, vm: &VmName) -> Option<RuleId> {
        let machine = |vm: &VmName| self.vms.get(vm).and_then(|vm| vm.placement.heads_for());
        let node = machine(vm)?;
        if let Some((id, nodes, true, _)) = self.node_rule(vm)
            && !nodes.contains_key(node)
        {
            return Some(id);
        }
        // Those that run together follow the first of them that runs.
        let (rule, group) = self.group(vm);
        if rule.is_some() && group.iter().find_map(machine) != Some(node) {
            return rule;
        }
        // Of two VMs that are to be apart, the first one stays.
        let is_first = |other: &VmName| self.rank(other) < self.rank(vm);
        let is_there = |other: &VmName| self.vms.get(other).is_some_and(|vm| vm.placement.is_on(node));
        let mut apart = self.apart(vm);
        apart.find(|(_, vms)| vms.iter().any(|o| is_there(o) && is_first(o))).map(|(id, _)| id)
    }

    /// Adds a rule, if it can be met together with the others. `nodes` are the machines of the cluster.
    pub(super) fn add_rule(
        &mut self,
        rule: &Rule,
        nodes: &BTreeSet<HostName>,
        accepts_moves: bool,
    ) -> Result<RuleId, Refusal> {
        rule.check()?;
        if self.rules.len() >= MAX_RULES {
            return Err(Refusal::TooMany { what: "rules", limit: MAX_RULES });
        }
        for vm in rule.vms() {
            self.known(vm)?;
            let (nodes, (together, _)) = (self.node_rule(vm).map(|rule| rule.0), self.group(vm));
            let same = match rule {
                Rule::Nodes { .. } => nodes,
                Rule::Together(_) => together,
                Rule::Apart(_) => None,
            };
            if let Some(rule) = same {
                return Err(Refusal::SameKind { vm: vm.clone(), rule });
            }
        }
        if let Rule::Nodes { nodes: wanted, .. } = rule
            && let Some(node) = wanted.keys().find(|node| !nodes.contains(*node))
        {
            return Err(Refusal::NoNode { node: node.clone() });
        }
        let id = RuleId(self.last_rule.0 + 1);
        self.last_rule = id;
        self.rules.insert(id, rule.clone());
        for vm in rule.vms() {
            self.check_feasible(vm, nodes)?;
        }
        let moved: Vec<VmName> = rule.vms().iter().filter(|vm| self.moves(vm)).cloned().collect();
        if moved.is_empty() || accepts_moves { Ok(id) } else { Err(Refusal::WouldMove { vms: moved }) }
    }

    /// Takes a VM out of all rules, and drops those that have too few VMs then.
    pub(super) fn remove_from_rules(&mut self, vm: &VmName) {
        for (id, rule) in self.rules.clone().iter().filter(|(_, rule)| rule.vms().contains(vm)) {
            let mut rule = rule.clone();
            let (vms, least) = match &mut rule {
                Rule::Nodes { vms, .. } => (vms, 1),
                Rule::Together(vms) | Rule::Apart(vms) => (vms, 2),
            };
            vms.remove(vm);
            if vms.len() < least {
                self.rules.remove(id)
            } else {
                self.rules.insert(*id, rule)
            };
        }
    }

    /// Takes a removed machine out of all rules. A strict rule stays even without machines: its VMs must not start on
    /// those that it excludes.
    pub fn forget_node(&mut self, node: &HostName) {
        for (id, rule) in &self.rules.clone() {
            let mut rule = rule.clone();
            let Rule::Nodes { nodes, is_strict, .. } = &mut rule else { continue };
            if nodes.remove(node).is_some() {
                if nodes.is_empty() && !*is_strict {
                    self.rules.remove(id)
                } else {
                    self.rules.insert(*id, rule)
                };
                self.version += 1;
            }
        }
    }

    /// Whether the rules move a VM away from its machine now, or as soon as a better one is up.
    fn moves(&self, vm: &VmName) -> bool {
        let Some(node) = self.vms.get(vm).and_then(|vm| vm.placement.occupies()) else { return false };
        let is_better = |nodes: &BTreeMap<HostName, i32>| nodes.values().max() > nodes.get(node);
        self.broken_rule(vm).is_some()
            || self.node_rule(vm).is_some_and(|(_, nodes, _, has_failback)| has_failback && is_better(nodes))
    }

    /// Checks that the rules leave a machine for a VM, with all others running as well.
    fn check_feasible(&self, vm: &VmName, nodes: &BTreeSet<HostName>) -> Result<(), Refusal> {
        let (together, group) = self.group(vm);
        if self.allowed(vm, nodes).is_empty() {
            return Err(Refusal::NoNodeLeft { vm: vm.clone() });
        }
        for (other, apart) in group.iter().flat_map(|vm| self.apart(vm)) {
            let mut within = group.iter().filter(|vm| apart.contains(*vm));
            if let (Some(rule), Some(a), Some(b)) = (together, within.next(), within.next()) {
                // The newer of the two is the one that is refused.
                return Err(Refusal::Contradiction { a: a.clone(), b: b.clone(), rule: rule.min(other) });
            }
            // Every member needs a machine of its own: look for a matching, one member after the other.
            let allowed: BTreeMap<&VmName, BTreeSet<&HostName>> =
                apart.iter().map(|vm| (vm, self.allowed(vm, nodes))).collect();
            let mut owner = BTreeMap::new();
            for vm in apart {
                if !assign(vm, &allowed, &mut owner, &mut BTreeSet::new()) {
                    return Err(Refusal::NoNodeLeft { vm: vm.clone() });
                }
            }
        }
        Ok(())
    }

    /// The machines that strict rules leave for a VM and those that run with it.
    fn allowed<'a>(&self, vm: &VmName, nodes: &'a BTreeSet<HostName>) -> BTreeSet<&'a HostName> {
        let strict = |vm: &VmName| self.node_rule(vm).filter(|rule| rule.2).map(|rule| rule.1);
        let strict: Vec<_> = self.group(vm).1.iter().filter_map(strict).collect();
        nodes.iter().filter(|node| strict.iter().all(|allowed| allowed.contains_key(*node))).collect()
    }
}

/// Gives a VM a machine of its own, and others another one if necessary (Kuhn's algorithm).
fn assign<'a>(
    vm: &'a VmName,
    allowed: &BTreeMap<&'a VmName, BTreeSet<&'a HostName>>,
    owner: &mut BTreeMap<&'a HostName, &'a VmName>,
    tried: &mut BTreeSet<&'a HostName>,
) -> bool {
    for &node in &allowed[vm] {
        if tried.insert(node) && owner.get(node).copied().is_none_or(|vm| assign(vm, allowed, owner, tried)) {
            owner.insert(node, vm);
            return true;
        }
    }
    false
}
