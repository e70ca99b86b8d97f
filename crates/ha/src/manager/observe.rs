//! What the leader knows of guests beyond the stored state.

use super::Manager;
use crate::{Guest, Halt, Note, Processor, State, Status, Vm};
use cairn_core::Steady;

impl Manager {
    /// Returns the state with the status of each guest, and the processor of each machine.
    pub fn observe(&self, state: &State, now: Steady) -> State {
        let processors = self.nodes.iter().filter_map(|(name, node)| {
            Some((name.clone(), Processor::among(&node.heard.as_ref()?.capacity.host.as_ref()?.features)?))
        });
        let mut observed = State { processors: processors.collect(), ..state.clone() };
        for (name, vm) in &state.vms {
            let status = self.status(vm, now);
            if status != vm.placement.status
                && let Some(vm) = observed.vms.get_mut(name)
            {
                vm.placement.status = status;
            }
        }
        observed
    }

    /// What is wrong with the guest of a VM now.
    pub fn status(&self, vm: &Vm, now: Steady) -> Status {
        let Some(node) = vm.placement.occupies().and_then(|node| self.nodes.get(node)) else {
            return Status::default();
        };
        let Some(heard) = self.recent(node, now) else {
            let halt = if now >= node.until { Halt::MachineLost } else { Halt::MachineSilent };
            return Status { halt: Some(halt), ..Status::default() };
        };
        let incarnation = vm.placement.incarnation;
        let mut status = heard.statuses.get(&incarnation).cloned().unwrap_or_default();
        if heard.guests.get(&incarnation) == Some(&Guest::Frozen) {
            status.halt.get_or_insert(Halt::Frozen);
        }
        // The process of a VM may be too old to report these.
        let missing = vm.spec.bridges.difference(&heard.capacity.bridges).next();
        status.network =
            status.network.or(missing.map(|it| Note::new(&format!("bridge {it} does not exist"))));
        if let Some(host) = &heard.capacity.host {
            status.network = status.network.or(host.fault_of(&vm.spec.bridges).cloned());
            status.is_emulated |= host.emulates;
        }
        status
    }
}
