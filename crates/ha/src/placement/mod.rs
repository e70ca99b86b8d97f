//! The choice of a machine for a VM, and what would happen if a machine were lost.

#[cfg(test)]
mod tests;

use crate::{Phase, Restart, RuleId, State, Step, Vm, VmName};
use cairn_types::{HostName, PoolId, Timestamp, VariantSince};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// What a machine offers to VMs. It says so itself with each renewal of its lease.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Capacity {
    /// Memory for VMs.
    pub memory_mib: u64,
    /// Network bridges to which VMs can be connected.
    pub bridges: BTreeSet<String>,
}

/// The machines on which VMs can be started now.
pub type Machines = BTreeMap<HostName, Capacity>;

/// What a VM needs in order to start. If machines lack different things, the last in this order is named: it
/// comes closest to a place.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum NoPlace {
    /// No machine is up.
    NoMachine,
    /// This rule does not allow any of the machines that are up.
    Rule(RuleId),
    /// No machine has this bridge.
    Bridge(String),
    /// It failed on every other machine that may run it.
    Failed,
    /// It runs together with this VM, which is still leaving its machine.
    Leaving(VmName),
    /// No machine has so much free memory, in MiB.
    Memory(u64),
    /// The machine to which it returns after its maintenance.
    Maintenance(HostName),
    /// A pool with one of its disks.
    Pool(PoolId),
    /// A pause after repeated failures.
    Pause,
    /// An image that does not exist: its pool and its name.
    #[serde(with = "VariantSince::<2>")]
    Image((PoolId, String)),
}

impl fmt::Display for NoPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoPlace::NoMachine => f.write_str("waits for a machine that is up"),
            NoPlace::Rule(rule) => write!(f, "waits for a machine that rule {rule} allows"),
            NoPlace::Bridge(name) => write!(f, "waits for a machine with a bridge {name}"),
            NoPlace::Failed => f.write_str("failed on every other machine that may run it"),
            NoPlace::Leaving(vm) => write!(f, "waits until {vm} has left its machine"),
            NoPlace::Memory(mib) => write!(f, "waits for a machine with QEMU and {mib} MiB of free memory"),
            NoPlace::Maintenance(node) => write!(f, "waits for the end of the maintenance of {node}"),
            NoPlace::Pool(pool) => write!(f, "waits until pool {pool} serves its disk"),
            NoPlace::Image((_, name)) => write!(f, "cannot start: its image '{name}' is missing"),
            NoPlace::Pause => f.write_str("pauses before the next restart"),
        }
    }
}

/// Chooses a machine for a VM.
///
/// VMs that have to run together are placed where all of them fit. `moves` says that they are to leave their
/// present machine. Otherwise a VM joins those that run already.
pub fn choose(state: &State, machines: &Machines, vm: &VmName, moves: bool) -> Result<HostName, NoPlace> {
    let (rule, group) = state.group(vm);
    let mut placed = Vec::new();
    let mut fixed = None;
    for name in &group {
        let Some(other) = state.vms.get(name) else { continue };
        match other.placement.occupies() {
            _ if name == vm || (moves && other.is_wanted()) => placed.push(name),
            Some(_) if !other.is_wanted() => {}
            Some(_) if matches!(other.placement.phase, Phase::Relocate | Phase::Migrate) => {
                return Err(NoPlace::Leaving(name.clone()));
            }
            Some(node) if other.placement.phase != Phase::Recovery => fixed = Some(node),
            // It waits for a place as well.
            _ if other.is_wanted() => placed.push(name),
            _ => {}
        }
    }
    let needed_mib = placed.iter().map(|name| state.vms[*name].spec.memory_mib).sum();
    let mut used_mib: BTreeMap<&HostName, u64> = BTreeMap::new();
    for (name, other) in &state.vms {
        let placement = &other.placement;
        // One that moves needs its memory twice.
        let moves_to = placement.migration.as_ref().map(|migration| &migration.to);
        for node in placement.occupies().into_iter().chain(moves_to).filter(|_| !placed.contains(&name)) {
            *used_mib.entry(node).or_default() += other.spec.memory_mib;
        }
    }
    let mut why = NoPlace::NoMachine;
    let mut best = None;
    for (node, capacity) in machines {
        let free_mib = capacity.memory_mib.saturating_sub(used_mib.get(node).copied().unwrap_or_default());
        let is_elsewhere = fixed.is_some_and(|fixed| fixed != node);
        let obstacle = rule
            .filter(|_| is_elsewhere)
            .map(NoPlace::Rule)
            .or_else(|| placed.iter().find_map(|name| obstacle(state, name, &placed, node, capacity)))
            .or_else(|| (free_mib < needed_mib).then_some(NoPlace::Memory(needed_mib)));
        if let Some(obstacle) = obstacle {
            why = why.max(obstacle);
            continue;
        }
        let placement = &state.vms[vm].placement;
        let is_known = (placement.home.as_ref() == Some(node), placement.node.as_ref() == Some(node));
        let rank = (preference(state, placed[0], node), is_known, free_mib, Reverse(node));
        best = best.max(Some(rank));
    }
    best.map(|(_, _, _, Reverse(node))| node.clone()).ok_or(why)
}

/// Chooses the machine to which a running VM can move, or checks the one that its owner wants.
pub fn destination(
    state: &State,
    machines: &Machines,
    vm: &VmName,
    to: Option<&HostName>,
) -> Result<HostName, NoPlace> {
    let present = state.vms.get(vm).and_then(|vm| vm.placement.occupies());
    let mut machines = machines.clone();
    machines.retain(|node, _| Some(node) != present && to.is_none_or(|to| to == node));
    choose(state, &machines, vm, true)
}

/// The priority that a rule gives a machine for a VM. `None` is the lowest.
pub(crate) fn preference(state: &State, vm: &VmName, node: &HostName) -> Option<i32> {
    state.node_rule(vm)?.1.get(node).copied()
}

/// Returns the reason against a machine, except its memory.
fn obstacle(
    state: &State,
    vm: &VmName,
    placed: &[&VmName],
    node: &HostName,
    capacity: &Capacity,
) -> Option<NoPlace> {
    if let Some((rule, nodes, true, _)) = state.node_rule(vm)
        && !nodes.contains_key(node)
    {
        return Some(NoPlace::Rule(rule));
    }
    let is_there = |other: &VmName| state.vms.get(other).is_some_and(|vm| vm.placement.is_on(node));
    let is_taken =
        |vms: &BTreeSet<VmName>| vms.iter().any(|other| !placed.contains(&other) && is_there(other));
    if let Some((rule, _)) = state.apart(vm).find(|(_, vms)| is_taken(vms)) {
        return Some(NoPlace::Rule(rule));
    }
    let vm = &state.vms[vm];
    if let Some(bridge) = vm.spec.bridges.difference(&capacity.bridges).next() {
        return Some(NoPlace::Bridge(bridge.clone()));
    }
    vm.placement.failed.contains(node).then_some(NoPlace::Failed)
}

/// Returns where the VMs of a machine would go if it were lost now, in the order in which they would start.
pub fn whatif(
    state: &State,
    machines: &Machines,
    lost: &HostName,
) -> Vec<(VmName, Result<HostName, NoPlace>)> {
    let mut left = machines.clone();
    left.remove(lost);
    let mut state = state.clone();
    let is_there = |vm: &Vm| vm.is_wanted() && vm.placement.occupies() == Some(lost);
    let restarts = |vm: &Vm| vm.spec.restart == Restart::Always;
    let all = state.vms.iter().filter(|(_, vm)| is_there(vm) && restarts(vm));
    let mut vms: Vec<VmName> = all.map(|(name, _)| name.clone()).collect();
    vms.sort_by_key(|vm| state.rank(vm));
    for vm in &vms {
        let incarnation = state.vms[vm].placement.incarnation;
        state.step(&Step::Lost { vm: vm.clone(), incarnation }, Timestamp(0));
    }
    let mut place = |vm: VmName| {
        let choice = choose(&state, &left, &vm, false);
        if let Ok(node) = &choice {
            let after = state.vms[&vm].placement.incarnation;
            state.step(&Step::Place { vm: vm.clone(), after, on: node.clone() }, Timestamp(0));
        }
        (vm, choice)
    };
    vms.into_iter().map(&mut place).collect()
}

/// Returns the VMs that would have no place if a machine were lost, by that machine. Empty if any one machine
/// may be lost.
pub fn unprotected(state: &State, machines: &Machines) -> BTreeMap<HostName, Vec<VmName>> {
    let without = |node: &HostName| {
        let plan = whatif(state, machines, node).into_iter();
        let left: Vec<VmName> = plan.filter(|(_, place)| place.is_err()).map(|(vm, _)| vm).collect();
        (!left.is_empty()).then(|| (node.clone(), left))
    };
    machines.keys().filter_map(without).collect()
}
