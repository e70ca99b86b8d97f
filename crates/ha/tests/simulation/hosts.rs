//! Machines that differ, and what happens on them. None of this asks the code under test what a machine can do.

use super::machine::Qemu;
use super::world::World;
use cairn_core::kit::Rng;
use cairn_ha::{Capacity, End, Feature, Halt, Host, Incarnation, Note, Status, VmName, agent, guard};
use std::collections::BTreeSet;

const FEATURES: [&str; 4] = ["UEFI firmware", "CPU flag avx2", "QEMU machine type pc-q35-9.0", "nft"];
const BRIDGES: [&str; 2] = ["br0", "br1"];

pub fn features(rng: &mut Rng, permille: u64) -> BTreeSet<Feature> {
    FEATURES.into_iter().filter(|_| rng.below(1_000) < permille).map(Feature::new).collect()
}

pub fn bridges(rng: &mut Rng, permille: u64) -> BTreeSet<String> {
    BRIDGES.into_iter().filter(|_| rng.below(1_000) < permille).map(str::to_owned).collect()
}

/// How well a guest runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Service {
    pub has_network: bool,
    pub has_kvm: bool,
}

impl World {
    /// Packages, cables and modules of a machine come and go. `bad` scales the chance of each defect.
    pub fn refit(&mut self, machine: usize, memory_mib: u64, bad: u64) {
        let rng = &mut self.rng;
        let cut = bridges(rng, 30 * bad).into_iter();
        let host = Host {
            features: features(rng, 1_000 - 100 * bad),
            emulates: rng.below(1_000) < 60 * bad,
            bridge_faults: cut.map(|bridge| (bridge, Note::new("a bridge has no link"))).collect(),
        };
        let capacity = Capacity { memory_mib, bridges: bridges(rng, 1_000 - 30 * bad), host: Some(host) };
        self.note(|| format!("n{machine} has {capacity:?}"));
        self.machines[machine].capacity = capacity.clone();
        self.tell_agent(machine, agent::Event::Capacity(capacity));
    }

    /// Halts a guest, or lets it run again.
    pub fn halt(&mut self, vm: &VmName, halt: Option<Halt>) {
        for machine in 0..self.machines.len() {
            let mut all = self.machines[machine].vms.iter_mut();
            let found = all.find(|(_, it)| it.vm == *vm && it.qemu != Qemu::Absent && it.halt != halt);
            let Some((&incarnation, process)) = found else { continue };
            process.halt = halt;
            self.note(|| format!("{vm} is halted: {halt:?}"));
            self.tell_agent(
                machine,
                agent::Event::Status { incarnation, status: Status { halt, ..Status::default() } },
            );
            self.tell_guard(
                machine,
                incarnation,
                guard::Event::Fence { is_intact: halt != Some(Halt::Unfenced) },
            );
        }
    }

    /// QEMU ends at once on a machine that lacks something.
    pub fn fails_to_start(&mut self, machine: usize, incarnation: Incarnation) -> bool {
        let (there, vms) = (&self.machines[machine], &self.monitors.state.vms);
        let (Some(process), Some(host)) = (there.vms.get(&incarnation), &there.capacity.host) else {
            return false;
        };
        let spec = &vms[&process.vm].spec;
        let fails = !spec.needs.is_subset(&host.features) || !spec.bridges.is_subset(&there.capacity.bridges);
        if fails {
            let status = Status { error: Some(Note::new("something is missing")), ..Status::default() };
            self.tell_agent(machine, agent::Event::Status { incarnation, status });
            self.tell_guard(machine, incarnation, guard::Event::Ended(End::Failed));
        }
        fails
    }

    /// What a machine gives a VM.
    pub fn service_on(&self, machine: usize, vm: &VmName) -> Service {
        let capacity = &self.machines[machine].capacity;
        let host = capacity.host.as_ref().expect("it was fitted");
        let works = |bridge| capacity.bridges.contains(bridge) && !host.bridge_faults.contains_key(bridge);
        Service {
            has_network: self.monitors.state.vms[vm].spec.bridges.iter().all(works),
            has_kvm: !host.emulates,
        }
    }

    /// How a guest really runs, if it does.
    pub fn service(&self, vm: &VmName) -> Option<Service> {
        let runs = |at: &usize| {
            self.machines[*at].on_network(self.now()).any(|(_, it)| it.vm == *vm && it.halt.is_none())
        };
        (0..self.machines.len()).find(runs).map(|machine| self.service_on(machine, vm))
    }
}
