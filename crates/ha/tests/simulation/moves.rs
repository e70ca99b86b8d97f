//! Running guests on their way to another machine, as QEMU and the processes of VMs carry that out.

use super::machine::Qemu;
use super::world::{Event, World, name};
use cairn_core::kit::network::HostId;
use cairn_ha::{Command, End, Incarnation, guard};

/// A process that has no answer asks again after this time.
const ASK_AGAIN_US: u64 = 300_000;

impl World {
    /// Carries out what a guard wants for a move.
    pub fn move_guest(&mut self, machine: usize, incarnation: Incarnation, effect: guard::Effect) {
        let Some(process) = self.machines[machine].vms.get_mut(&incarnation) else { return };
        let (vm, session, first) = (process.vm.clone(), process.session, process.first);
        match effect {
            guard::Effect::Receive => {
                let node = name(machine);
                process.asks = Some(Command::Listen { vm, node, incarnation, session, port: 1 });
                let after = self.draw(self.speed.start_us);
                self.after(after, Event::Asks { machine, incarnation });
            }
            guard::Effect::Return => {
                process.is_sending = false;
                process.asks = Some(Command::Return { vm, node: name(machine), incarnation });
                self.after(100, Event::Asks { machine, incarnation });
            }
            guard::Effect::Send => {
                process.is_sending = true;
                let after = self.draw((1_000, 1_500_000));
                self.after(after, Event::Copied { machine, incarnation });
            }
            guard::Effect::Cancel => {
                process.is_sending = false;
                if process.qemu == Qemu::Stopped {
                    process.qemu = Qemu::Running;
                }
                self.not_sent(machine, incarnation);
            }
            guard::Effect::HandOver => {
                (process.has_disks, process.is_releasing) = (false, true);
                let slow = self.rng.permille(100);
                let after = self.draw(if slow { (100, 9_000_000) } else { (100, 60_000) });
                self.after(after, Event::Releases { machine, incarnation });
                let seen = self.disks.writes_since(&vm, first);
                let slow = self.rng.permille(100);
                let after = self.draw(if slow { (100, 9_000_000) } else { (100, 60_000) });
                let to = self.receiver(machine, incarnation).map(|(_, next)| next);
                self.after(after, Event::Sent { machine, incarnation, to, seen });
            }
            _ => {}
        }
    }

    fn not_sent(&mut self, machine: usize, incarnation: Incarnation) {
        let after = self.draw((100, 50_000));
        self.after(after, Event::ToGuard { machine, incarnation, event: guard::Event::NotSent });
    }

    pub fn asks(&mut self, machine: usize, incarnation: Incarnation) {
        let asks = |process: &super::machine::VmProcess| process.asks.is_some();
        if !self.machines[machine].vms.get(&incarnation).is_some_and(asks) {
            return;
        }
        self.after(ASK_AGAIN_US, Event::Asks { machine, incarnation });
        if let Some(leader) = self.monitors.leader().filter(|_| self.acts(machine, incarnation).is_some()) {
            self.send(machine, leader, || Event::Asked { machine, incarnation });
        }
    }

    pub fn asked(&mut self, machine: usize, incarnation: Incarnation) {
        let process = self.machines[machine].vms.get(&incarnation);
        let Some(command) = process.and_then(|process| process.asks.clone()) else { return };
        let Some(done) = self.ask(&command) else { return };
        // Some answers get lost.
        if self.rng.permille(100) {
            return;
        }
        if let Some(process) = self.machines[machine].vms.get_mut(&incarnation) {
            process.asks = None;
        }
        let event = match command {
            Command::Return { .. } => guard::Event::Returned { is_accepted: done.is_ok() },
            _ if done.is_err() => {
                if self.machines[machine].vms[&incarnation].has_seen.is_some() {
                    self.fail(format!("incarnation {incarnation} has its guest, and still asks for it"));
                }
                guard::Event::Ended(End::Failed)
            }
            _ => return,
        };
        let after = self.draw(self.speed.commit_us);
        self.after(after, Event::ToGuard { machine, incarnation, event });
    }

    /// The process that waits for a guest, if the guest's present one reaches it.
    fn receiver(&self, machine: usize, incarnation: Incarnation) -> Option<(usize, Incarnation)> {
        let vm = &self.machines[machine].vms.get(&incarnation)?.vm;
        let all = self.machines.iter().enumerate();
        let (to, next) = all
            .flat_map(|(at, machine)| machine.vms.iter().map(move |(next, process)| (at, next, process)))
            .find(|(at, next, process)| *at != machine && **next > incarnation && process.vm == *vm)
            .map(|(at, next, _)| (at, *next))?;
        let (near, far) = (HostId(machine as u16), HostId(to as u16));
        let is_cut = self.network.is_cut(near, far) || self.network.is_cut(far, near);
        (!is_cut && self.acts(to, next).is_some()).then_some((to, next))
    }

    /// The processors of a guest are stopped when little of its memory is left to send.
    pub fn copied(&mut self, machine: usize, incarnation: Incarnation) {
        let Some(process) = self.machines[machine].vms.get(&incarnation) else { return };
        if !process.is_sending {
            return;
        }
        // The real receiver starts QEMU only when the monitors have answered its `Listen`, and the sender waits for that.
        let receiver = self.receiver(machine, incarnation);
        let is_early = receiver.is_some_and(|(to, next)| {
            matches!(self.machines[to].vms[&next].asks, Some(Command::Listen { .. }))
        });
        let is_ready = process.qemu == Qemu::Running && !process.is_writing && !is_early;
        if !is_ready || self.acts(machine, incarnation).is_none() {
            return self.after(5_000, Event::Copied { machine, incarnation });
        }
        let is_there = receiver.is_some();
        if let Some(process) = self.machines[machine].vms.get_mut(&incarnation).filter(|_| is_there) {
            process.qemu = Qemu::Stopped;
            return self.tell_guard(machine, incarnation, guard::Event::Stopped);
        }
        self.not_sent(machine, incarnation);
    }

    /// The rest of a guest arrives, or does not. Its sender may learn the contrary, and then QEMU goes on by
    /// itself.
    pub fn sent(&mut self, machine: usize, incarnation: Incarnation, to: Option<Incarnation>, seen: u64) {
        // The process of another attempt has a connection of its own.
        let receiver = self.receiver(machine, incarnation).filter(|(_, next)| Some(*next) == to);
        let first = self.machines[machine].vms.get(&incarnation).map(|process| process.first);
        if let (Some((to, next)), Some(first)) = (receiver, first)
            && let Some(process) = self.machines[to].vms.get_mut(&next)
        {
            (process.first, process.has_seen) = (first, Some(seen));
            self.tell_guard(to, next, guard::Event::Received);
        }
        if receiver.is_some() && !self.rng.permille(150) {
            return;
        }
        if let Some(process) = self.machines[machine].vms.get_mut(&incarnation) {
            if process.qemu == Qemu::Stopped {
                process.qemu = Qemu::Running;
            }
            self.not_sent(machine, incarnation);
        }
    }

    /// A lock is released while the rest of the guest is on its way, or later.
    pub fn releases(&mut self, machine: usize, incarnation: Incarnation) {
        if !self.machines[machine].vms.contains_key(&incarnation) {
            return;
        }
        if self.acts(machine, incarnation).is_none() || !self.reaches_disks(machine) {
            return self.after(500_000, Event::Releases { machine, incarnation });
        }
        if let Some(process) = self.machines[machine].vms.get_mut(&incarnation) {
            process.is_releasing = false;
            self.disks.unlock(&process.vm, process.session);
        }
    }

    /// Whether a guest can write. One that has arrived, or was given back, takes its lock first.
    pub fn has_disks(&mut self, machine: usize, incarnation: Incarnation) -> bool {
        let (now, can_reach) = (self.now(), self.reaches_disks(machine));
        let Some(process) = self.machines[machine].vms.get_mut(&incarnation) else { return false };
        // Its guard lets a guest on the network only together with its disks.
        let can_lock = can_reach && !process.is_releasing;
        if !process.has_disks && can_lock && process.admitted_until > cairn_core::Steady(0) {
            process.has_disks = self.disks.lock(&process.vm, process.session, now);
        }
        process.has_disks
    }
}
