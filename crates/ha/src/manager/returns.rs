//! Returns: moves to a VM's home or to a preferred machine. Nothing forces them, so they give way to all that is forced.

use super::{Manager, Node};
use crate::{Machines, Phase, State, Vm, VmName};
use cairn_core::Steady;

impl Manager {
    /// Whether a machine is silent or shuts down, so that its VMs may soon need the free memory.
    pub(super) fn is_any_going(&self, now: Steady) -> bool {
        let is_going =
            |node: &Node| now < node.until && (self.shuts_down(node) || self.recent(node, now).is_none());
        self.members().any(is_going)
    }

    /// Whether the migration of a VM is a return that waits for a renewal of some machine. That may have failed just
    /// before the return began.
    pub(super) fn holds_return(&self, name: &VmName, vm: &Vm, now: Steady) -> bool {
        let age = self.lasted(name, &vm.placement, now);
        let is_heard = |node: &Node| node.heard.as_ref().is_some_and(|heard| now.since(heard.at) < age);
        vm.placement.why.returns_to().is_some()
            && self.members().any(|node| now < node.until && !is_heard(node))
    }
}

/// The machines without the memory for the VMs that are restarted in order to return to them.
pub(super) fn without_returning(state: &State, machines: &Machines) -> Machines {
    let mut machines = machines.clone();
    let restarts =
        |vm: &&Vm| vm.is_wanted() && matches!(vm.placement.phase, Phase::Relocate | Phase::Recovery);
    for vm in state.vms.values().filter(restarts) {
        if let Some(capacity) = vm.placement.why.returns_to().and_then(|to| machines.get_mut(to)) {
            capacity.memory_mib = capacity.memory_mib.saturating_sub(vm.spec.memory_mib);
        }
    }
    machines
}
