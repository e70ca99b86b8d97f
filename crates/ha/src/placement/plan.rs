//! Where VMs start, and where they would if their machine were lost. The manager and the plans use one function.

use super::{Candidates, Load, Machines, NoPlace, choose_under, load};
use crate::{Canary, End, Phase, Restart, State, Step, Vm, VmName};
use cairn_types::{HostName, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

type Plan = Vec<(VmName, Result<HostName, NoPlace>)>;

/// Plans for one state. The memory in use is summed up once, so that all machines can be planned with each health check.
pub(crate) struct Planner<'a> {
    state: &'a State,
    machines: &'a Machines,
    used: Load,
}

impl<'a> Planner<'a> {
    pub(crate) fn new(state: &'a State, machines: &'a Machines) -> Self {
        Planner { state, machines, used: load(state.vms.values()) }
    }

    /// Chooses the machine on which a VM starts.
    pub(crate) fn start(&self, vm: &VmName) -> Result<HostName, NoPlace> {
        start(self.state, &Vec::from_iter(self.machines), &self.used, vm)
    }

    /// The plan for the loss of each machine that has VMs to restart.
    pub(crate) fn all(&self) -> BTreeMap<HostName, Plan> {
        let mut by_node: BTreeMap<&HostName, Vec<&VmName>> = BTreeMap::new();
        for (name, vm) in &self.state.vms {
            if let Some(node) = protected_on(vm) {
                by_node.entry(node).or_default().push(name);
            }
        }
        by_node.into_iter().map(|(node, vms)| (node.clone(), self.without(node, vms))).collect()
    }

    fn without(&self, lost: &HostName, vms: Vec<&VmName>) -> Plan {
        let (mut state, mut used) = (self.state.clone(), self.used.clone());
        let left: Vec<_> =
            self.machines.iter().filter(|(node, _)| !self.state.sites.is_at(node, lost)).collect();
        // A VM that has waited for room beside one of these starts with it, and takes memory too.
        let waits = |vm: &VmName| self.state.vms.get(vm).is_some_and(is_waiting);
        let partners: BTreeSet<VmName> = vms.iter().flat_map(|vm| state.group(vm).1).filter(waits).collect();
        let mut starting: Vec<&VmName> = vms.iter().copied().chain(&partners).collect();
        starting.sort_by_cached_key(|vm| state.rank(vm));
        let is_moving = |vm: &&VmName| state.vms[*vm].placement.phase == Phase::Migrate;
        let frees_memory = vms.iter().any(is_moving);
        for &vm in &vms {
            let incarnation = state.vms[vm].placement.incarnation;
            state.step(&Step::Lost { vm: vm.clone(), incarnation }, Timestamp(0));
        }
        if frees_memory {
            used = load(state.vms.values());
        }
        let place = |vm: &VmName| {
            let choice = start(&state, &left, &used, vm);
            if let Ok(on) = choice.clone().or_else(NoPlace::last_resort) {
                let Vm { spec, placement, .. } = &self.state.vms[vm];
                if !Canary::MemoryPlannedTwice.is_on() {
                    *used.entry(on.clone()).or_default() += spec.memory_mib;
                }
                state.step(&Step::Place { vm: vm.clone(), after: placement.incarnation, on }, Timestamp(0));
            }
            (vm.clone(), choice)
        };
        starting.into_iter().map(place).filter(|(vm, _)| !partners.contains(vm)).collect()
    }
}

pub(crate) fn is_waiting(vm: &Vm) -> bool {
    vm.is_wanted() && vm.placement.phase == Phase::Recovery && vm.placement.occupies().is_none()
}

/// The machine after whose loss a VM is started elsewhere.
fn protected_on(vm: &Vm) -> Option<&HostName> {
    vm.placement.occupies().filter(|_| vm.is_wanted() && vm.spec.restart == Restart::Always)
}

fn start(state: &State, machines: &Candidates<'_>, used: &Load, vm: &VmName) -> Result<HostName, NoPlace> {
    let why = match choose_under(state, machines, used, vm, false) {
        choice @ (Ok(_) | Err(NoPlace::Flawed(_))) => return choice,
        Err(why) => why,
    };
    let mut group = state.group(vm).1;
    group.retain(|vm| state.vms.get(vm).is_some_and(|vm| !vm.placement.failed.is_empty()));
    if group.is_empty() {
        return Err(why);
    }
    // Better try a machine again where it has failed than wait for ever.
    let mut forgiving = state.clone();
    for vm in &group {
        forgiving.vms.get_mut(vm).into_iter().for_each(|vm| vm.placement.failed.clear());
    }
    choose_under(&forgiving, machines, used, vm, false)
        .map_err(|it| if matches!(it, NoPlace::Flawed(_)) { it } else { why })
}

/// The state in which the VMs that shut down in order to start elsewhere have done so, if there are any.
pub(crate) fn after_relocations(state: &State, machines: &Machines) -> Option<State> {
    let relocates = |vm: &Vm| {
        vm.placement.phase == Phase::Relocate || matches!(vm.placement.waits_for, Some(NoPlace::Leaving(_)))
    };
    let mut vms: Vec<_> = state.vms.iter().filter(|(_, vm)| vm.is_wanted() && relocates(vm)).collect();
    vms.sort_by_cached_key(|(name, _)| state.rank(name));
    let mut after = (!vms.is_empty()).then(|| state.clone())?;
    for &(name, vm) in &vms {
        after.step(
            &Step::Ended { vm: name.clone(), incarnation: vm.placement.incarnation, how: End::Asked },
            Timestamp(0),
        );
    }
    for (name, vm) in vms {
        if let Ok(on) = Planner::new(&after, machines).start(name).or_else(NoPlace::last_resort) {
            after.step(&Step::Place { vm: name.clone(), after: vm.placement.incarnation, on }, Timestamp(0));
        }
    }
    Some(after)
}

/// Returns where the VMs of a machine or a room would go if it were lost now, in the order in which they would start.
pub fn whatif(state: &State, machines: &Machines, lost: &HostName) -> Plan {
    let is_there = |vm: &Vm| protected_on(vm).is_some_and(|node| state.sites.is_at(node, lost));
    let there = state.vms.iter().filter(|(_, vm)| is_there(vm));
    Planner::new(state, machines).without(lost, there.map(|(name, _)| name).collect())
}

/// Returns the VMs that would have no place if a machine were lost, by that machine. Empty if any one machine
/// may be lost.
pub fn unprotected(state: &State, machines: &Machines) -> BTreeMap<HostName, Vec<VmName>> {
    let without_place = |(node, plan): (HostName, Plan)| {
        let left: Vec<VmName> =
            plan.into_iter().filter(|(_, place)| place.is_err()).map(|(vm, _)| vm).collect();
        (!left.is_empty()).then_some((node, left))
    };
    Planner::new(state, machines).all().into_iter().filter_map(without_place).collect()
}
