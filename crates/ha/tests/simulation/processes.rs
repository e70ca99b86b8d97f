//! What agents and the processes of VMs do, and their guests.

use super::disks::{OBJECTS, Write};
use super::machine::{Process, Qemu, VmProcess};
use super::world::{Event, Pid, STORAGE, World, name, wake};
use cairn_core::kit::network::HostId;
use cairn_core::{Core, Steady};
use cairn_ha::agent;
use cairn_ha::guard::{self, Guard};
use cairn_ha::manager;
use cairn_ha::{Canary, End, Guest, Incarnation, VmName};
use cairn_types::SessionId;

impl World {
    pub fn reaches_disks(&self, machine: usize) -> bool {
        let (machine, storage) = (HostId(machine as u16), HostId(STORAGE as u16));
        self.disks_serve() && !self.network.is_cut(machine, storage) && !self.network.is_cut(storage, machine)
    }

    /// The process of a VM, if it can do something now.
    pub fn acts(&self, machine: usize, incarnation: Incarnation) -> Option<&VmProcess> {
        let machine = &self.machines[machine];
        machine.vms.get(&incarnation).filter(|vm| machine.lives() && !vm.guard.is_paused)
    }

    pub fn tell_agent(&mut self, index: usize, event: agent::Event) {
        let (now, host) = (self.now(), &mut self.machines[index]);
        let (is_on, is_paused, clock) = (host.is_on, host.is_paused, host.clock);
        let Some(agent) = host.agent.as_mut().filter(|_| is_on) else { return };
        if is_paused || agent.is_paused {
            return agent.inbox.push(event);
        }
        let mut effects = Vec::new();
        agent.core.handle(clock.now(now), event, &mut effects);
        let due = agent.core.next_wakeup().map(|at| clock.real(at));
        wake(&mut self.line, &mut agent.wake, due, Pid::Agent(index));
        for effect in effects {
            match effect {
                agent::Effect::Probe(addr) => self.probe(index, addr),
                agent::Effect::Renew(renewal) => {
                    if let Some(leader) = self.monitors.leader() {
                        let from = name(index);
                        self.send(index, leader, || {
                            Event::ToManager(manager::Event::Renewal {
                                from: from.clone(),
                                renewal: renewal.clone(),
                            })
                        });
                    }
                }
                agent::Effect::Spawn { vm, incarnation } => self.spawn(index, vm, incarnation),
                agent::Effect::Kill { incarnation } => {
                    self.note(|| format!("n{index}: incarnation {incarnation} hangs"));
                    self.remove(index, incarnation);
                    let event = agent::Event::Guest { incarnation, guest: Guest::Ended(End::Failed) };
                    self.after(10_000, Event::ToAgent { machine: index, event });
                }
                agent::Effect::Tell { incarnation, order, until } => {
                    let event = if Canary::LeaseAsDuration.is_on() {
                        guard::Event::Order {
                            order,
                            until: Steady(until.since(clock.at(now)).as_micros() as u64),
                        }
                    } else {
                        guard::Event::Order { order, until }
                    };
                    self.line.after_us(20, Event::ToGuard { machine: index, incarnation, event });
                }
            }
        }
    }

    fn spawn(&mut self, machine: usize, vm: VmName, incarnation: Incarnation) {
        self.note(|| format!("n{machine}: process for {vm}, incarnation {incarnation}"));
        self.last_session += 1;
        let process = VmProcess {
            vm,
            guard: Process::new(Guard::default()),
            session: SessionId(self.last_session),
            version: 0,
            qemu: Qemu::Absent,
            admitted_until: Steady(0),
            is_writing: false,
            waited_s: 0,
            is_killed: false,
            report: Guest::Starting,
            has_disks: false,
            is_releasing: false,
            is_sending: false,
            first: incarnation,
            has_seen: None,
            asks: None,
            halt: None,
            hears_from: Steady(0),
        };
        self.machines[machine].vms.insert(incarnation, process);
    }

    pub fn tell_guard(&mut self, index: usize, incarnation: Incarnation, event: guard::Event) {
        let (now, host) = (self.now(), &mut self.machines[index]);
        let (is_paused, clock) = (host.is_paused, host.clock);
        let Some(process) = host.vms.get_mut(&incarnation) else { return };
        if is_paused || process.guard.is_paused {
            return process.guard.inbox.push(event);
        }
        if matches!(event, guard::Event::Order { .. }) {
            let event = agent::Event::Handled { incarnation };
            self.line.after_us(20, Event::ToAgent { machine: index, event });
        }
        let event = match event {
            guard::Event::Order { order, until } if Canary::LeaseAsDuration.is_on() => {
                guard::Event::Order { order, until: Steady(clock.at(now).0 + until.0) }
            }
            event => event,
        };
        let mut effects = Vec::new();
        process.guard.core.handle(clock.now(now), event, &mut effects);
        let due = process.guard.core.next_wakeup().map(|at| clock.real(at));
        wake(&mut self.line, &mut process.guard.wake, due, Pid::Guard(index, incarnation));
        for effect in effects {
            self.carry_out(index, incarnation, effect);
        }
    }

    fn carry_out(&mut self, machine: usize, incarnation: Incarnation, effect: guard::Effect) {
        if !matches!(effect, guard::Effect::Admit { .. }) {
            self.note(|| format!("n{machine}: incarnation {incarnation}: {effect:?}"));
        }
        let Some(process) = self.machines[machine].vms.get_mut(&incarnation) else { return };
        match effect {
            guard::Effect::Register => self.after(100, Event::Register { machine, incarnation }),
            guard::Effect::Start => self.after(100, Event::Start { machine, incarnation }),
            guard::Effect::Admit { .. } if process.is_killed => {
                self.fail(format!("incarnation {incarnation} gets the network back after it was killed"));
            }
            guard::Effect::Admit { until } => process.admitted_until = until,
            guard::Effect::Silence => process.admitted_until = Steady(0),
            guard::Effect::Freeze if matches!(process.qemu, Qemu::Running | Qemu::Stopped) => {
                process.qemu = Qemu::Frozen;
            }
            guard::Effect::Thaw if process.qemu == Qemu::Frozen => process.qemu = Qemu::Running,
            guard::Effect::Freeze | guard::Effect::Thaw | guard::Effect::Announce => {}
            guard::Effect::Receive
            | guard::Effect::Send
            | guard::Effect::Cancel
            | guard::Effect::HandOver
            | guard::Effect::Return => self.move_guest(machine, incarnation, effect),
            guard::Effect::ShutDown => {
                // A guest reacts once, or never.
                if process.hears_from > self.line.now() {
                    return;
                }
                process.hears_from = Steady(u64::MAX);
                if !(self.has_deaf_guests && self.rng.permille(100)) {
                    let after =
                        self.rng.between(100_000, if self.has_deaf_guests { 3_000_000 } else { 40_000_000 });
                    self.line.after_us(after, Event::PowersOff { machine, incarnation });
                }
            }
            guard::Effect::Kill => {
                // It may wait for its disk, or come up only now.
                process.is_killed = true;
                let after = self.rng.between(1_000, 2_000_000);
                self.line.after_us(after, Event::Killed { machine, incarnation });
            }
            guard::Effect::Report(guest) => {
                process.report = guest;
                if let Guest::Ended(how) = guest {
                    if matches!(how, End::ShutDown | End::Asked) {
                        let (vm, session) = (process.vm.clone(), process.session);
                        self.disks.unlock(&vm, session);
                        self.dirty.remove(&vm);
                    }
                    self.remove(machine, incarnation);
                }
                let event = agent::Event::Guest { incarnation, guest };
                self.line.after_us(20, Event::ToAgent { machine, event });
            }
        }
    }

    /// The process of a VM is gone, and QEMU with it.
    pub fn remove(&mut self, machine: usize, incarnation: Incarnation) {
        let process = self.machines[machine].vms.remove(&incarnation);
        if let Some(ticket) = process.and_then(|process| process.guard.wake) {
            self.line.cancel(ticket);
        }
    }

    pub fn start(&mut self, machine: usize, incarnation: Incarnation) {
        let Some(process) = self.machines[machine].vms.get(&incarnation) else { return };
        let (vm, session, now) = (process.vm.clone(), process.session, self.now());
        // The writes of a guest that has arrived wait for the lock, and not the guest.
        let has_arrived = process.has_seen.is_some();
        let can_start = self.acts(machine, incarnation).is_some();
        if can_start && (has_arrived || self.reaches_disks(machine) && self.disks.lock(&vm, session, now)) {
            let after = self.draw(self.speed.start_us);
            self.line.after_us(after, Event::Up { machine, incarnation });
        } else {
            self.after(200_000, Event::Start { machine, incarnation })
        }
    }

    pub fn up(&mut self, machine: usize, incarnation: Incarnation) {
        if self.fails_to_start(machine, incarnation) {
            return;
        }
        let now = self.now();
        let Some(process) = self.machines[machine].vms.get_mut(&incarnation) else { return };
        self.dirty.insert(process.vm.clone());
        if !self.has_deaf_guests {
            process.hears_from = now + std::time::Duration::from_secs(5);
        }
        (process.qemu, process.has_disks) = (Qemu::Running, process.has_seen.is_none());
        // A write of an earlier guest may still arrive where this one has not been yet.
        let written = self.disks.writes_since(&process.vm, process.first);
        if process.has_seen.is_some_and(|seen| seen != written) {
            let what = format!("{} goes on elsewhere without its last writes", process.vm);
            return self.fail(what);
        }
        self.moves += u64::from(process.has_seen.is_some());
        self.starts.push((now, process.vm.clone(), incarnation));
        self.tell_guard(machine, incarnation, guard::Event::Started);
        self.writes(machine, incarnation);
    }

    pub fn writes(&mut self, machine: usize, incarnation: Incarnation) {
        let Some(process) = self.machines[machine].vms.get(&incarnation) else { return };
        let (vm, session, version) = (process.vm.clone(), process.session, process.version);
        let is_running = process.qemu == Qemu::Running && self.acts(machine, incarnation).is_some();
        if !is_running || !self.has_disks(machine, incarnation) {
            self.line.after_us(1_000_000, Event::Writes { machine, incarnation });
            return;
        }
        if let Some(process) = self.machines[machine].vms.get_mut(&incarnation) {
            process.is_writing = true;
        }
        let object = self.rng.below(OBJECTS as u64) as usize;
        self.sends(machine, Write { vm, incarnation, session, object, version });
    }

    pub fn sends(&mut self, machine: usize, write: Write) {
        if !self.machines[machine].vms.contains_key(&write.incarnation) {
            return;
        }
        if self.acts(machine, write.incarnation).is_some() && self.reaches_disks(machine) {
            // Most writes are quick. Some were sent long ago when they arrive.
            let slow = self.rng.permille(20);
            let delay = self.draw(if slow { (1_000, 5_000_000) } else { (100, 2_000) });
            self.line.after_us(delay, Event::Arrives { machine, write });
        } else {
            self.note_wait(machine, write.incarnation, true);
            self.after(1_000_000, Event::Sends { machine, write });
        }
    }

    pub fn arrives(&mut self, machine: usize, write: Write) {
        let has_news = self.rng.permille(500);
        if let Some(process) = self.machines[machine].vms.get_mut(&write.incarnation) {
            process.is_writing = false;
        }
        self.note_wait(machine, write.incarnation, false);
        match self.disks.write(&write, has_news, self.now()) {
            Ok(true) => {
                let pause = self.draw((300_000, 2_000_000));
                self.line.after_us(pause, Event::Writes { machine, incarnation: write.incarnation });
            }
            // QEMU pauses the guest.
            Ok(false) => {}
            Err(what) => self.fail(what),
        }
    }
}
