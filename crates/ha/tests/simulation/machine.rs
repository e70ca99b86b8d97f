//! A machine with its agent and the processes of VMs.

use super::clock::Clock;
use cairn_core::Steady;
use cairn_core::kit::timeline::Ticket;
use cairn_ha::agent::{self, Agent};
use cairn_ha::guard::{self, Guard};
use cairn_ha::{BootId, Capacity, Command, Guest, Halt, Incarnation, VmName};
use cairn_types::{HostName, SessionId};
use std::collections::BTreeMap;

/// A core in a process that can be paused. What it is sent meanwhile waits.
#[derive(Debug)]
pub struct Process<C, E> {
    pub core: C,
    pub is_paused: bool,
    pub inbox: Vec<E>,
    pub wake: Option<Ticket>,
}

impl<C, E> Process<C, E> {
    pub fn new(core: C) -> Self {
        Process { core, is_paused: false, inbox: Vec::new(), wake: None }
    }
}

/// What executes the guest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Qemu {
    Absent,
    Running,
    Frozen,
    /// Its processors stand still, because the guest is complete elsewhere or nearly so.
    Stopped,
}

/// The process of a VM: its guard, its disks' server, and QEMU as its child.
#[derive(Debug)]
pub struct VmProcess {
    pub vm: VmName,
    pub guard: Process<Guard, guard::Event>,
    pub session: SessionId,
    /// Version of the state that its client knew when it registered.
    pub version: u64,
    pub qemu: Qemu,
    /// The kernel forwards packets of the guest until then, by the machine's clock.
    pub admitted_until: Steady,
    /// A write of the guest is not answered yet.
    pub is_writing: bool,
    /// Seconds for which it has found no way to the disks.
    pub waited_s: u32,
    /// It was killed, and may still be there for a while.
    pub is_killed: bool,
    pub report: Guest,
    /// What the guest writes reaches the disks.
    pub has_disks: bool,
    /// It is releasing its lock. It cannot take it again before that is done.
    pub is_releasing: bool,
    /// The guest is being sent to another machine.
    pub is_sending: bool,
    /// The incarnation in which the guest was started. It may have moved since.
    pub first: Incarnation,
    /// The writes to the disks that a guest from another machine knows of.
    pub has_seen: Option<u64>,
    /// A request to the monitors that has no answer yet.
    pub asks: Option<Command>,
    /// Why the guest does nothing although QEMU runs.
    pub halt: Option<Halt>,
    /// The guest still boots until then, and misses the power button.
    pub hears_from: Steady,
}

#[derive(Debug)]
pub struct Machine {
    pub name: HostName,
    pub clock: Clock,
    pub boot: BootId,
    pub is_on: bool,
    /// The whole machine stands still: processes, guests and kernel, but not its clock.
    pub is_paused: bool,
    pub capacity: Capacity,
    pub agent: Option<Process<Agent, agent::Event>>,
    pub vms: BTreeMap<Incarnation, VmProcess>,
}

impl Machine {
    pub fn lives(&self) -> bool {
        self.is_on && !self.is_paused
    }

    /// The incarnations whose packets reach the network.
    pub fn on_network(&self, real: Steady) -> impl Iterator<Item = (Incarnation, &VmProcess)> {
        let now = self.clock.at(real);
        let talks = move |vm: &VmProcess| {
            // SIGKILL stops the processors as the SIGSTOP of a freeze does, however long the process lingers.
            let is_unchecked = vm.halt == Some(Halt::Unfenced) && !vm.is_killed;
            vm.qemu == Qemu::Running && (now < vm.admitted_until || is_unchecked)
        };
        let all = self.vms.iter().filter(|_| self.lives());
        all.filter(move |(_, vm)| talks(vm)).map(|(&incarnation, vm)| (incarnation, vm))
    }
}
