//! Machines, monitors and storage under virtual time. Every random choice comes from one seed.

use super::clock::Clock;
use super::disks::{Disks, Write};
use super::machine::{Machine, Process, Qemu};
use super::monitors::Monitors;
use cairn_core::kit::Rng;
use cairn_core::kit::network::{Fate, HostId, Network, Weather};
use cairn_core::kit::timeline::{Ticket, Timeline};
use cairn_core::{Core, Steady};
use cairn_ha::agent::{self, Agent};
use cairn_ha::guard::{self, Guard};
use cairn_ha::manager;
use cairn_ha::{Batch, BootId, Canary, Capacity, End, Incarnation, VmName};
use cairn_types::SessionId;
use std::collections::{BTreeMap, BTreeSet};

/// The storage, as a host of the network.
pub const STORAGE: usize = 100;

#[derive(Debug)]
pub enum Event {
    /// The end of [`World::run_until`].
    Until,
    Wake(Pid),
    ToAgent {
        machine: usize,
        event: agent::Event,
    },
    ToGuard {
        machine: usize,
        incarnation: Incarnation,
        event: guard::Event,
    },
    ToManager(manager::Event),
    /// Monitors elect a leader, or the leader extends its lease.
    Quorum,
    /// What a leader has proposed reaches the others.
    Commit {
        leadership: u64,
        batch: Batch,
    },
    /// What an earlier leader has proposed is decided under a later one.
    CommitLate {
        batch: Batch,
    },
    /// A VM's process asks to be registered, until it has an answer.
    Register {
        machine: usize,
        incarnation: Incarnation,
    },
    /// The monitors carry out such a request.
    Registers {
        machine: usize,
        incarnation: Incarnation,
        session: SessionId,
    },
    /// A VM's process takes the lock and starts the guest.
    Start {
        machine: usize,
        incarnation: Incarnation,
    },
    /// A VM's process asks the monitors something, until it has an answer.
    Asks {
        machine: usize,
        incarnation: Incarnation,
    },
    /// The monitors get such a request.
    Asked {
        machine: usize,
        incarnation: Incarnation,
    },
    /// Most of the memory of a guest that moves was sent.
    Copied {
        machine: usize,
        incarnation: Incarnation,
    },
    /// The rest of it was sent.
    Sent {
        machine: usize,
        incarnation: Incarnation,
        to: Option<Incarnation>,
        seen: u64,
    },
    /// The process that has sent a guest releases its lock.
    Releases {
        machine: usize,
        incarnation: Incarnation,
    },
    /// QEMU runs.
    Up {
        machine: usize,
        incarnation: Incarnation,
    },
    /// The guest has shut down. QEMU ends when all writes are answered.
    PowersOff {
        machine: usize,
        incarnation: Incarnation,
    },
    /// A killed guest is gone.
    Killed {
        machine: usize,
        incarnation: Incarnation,
    },
    /// The guest writes something.
    Writes {
        machine: usize,
        incarnation: Incarnation,
    },
    /// A write that the disks' server has taken from the guest. It is sent until it is answered.
    Sends {
        machine: usize,
        write: Write,
    },
    Arrives {
        machine: usize,
        write: Write,
    },
    /// A killed agent is started again.
    AgentStarts {
        machine: usize,
        boot: BootId,
    },
    /// A new agent has found the processes of VMs.
    AgentFinds {
        machine: usize,
        boot: BootId,
    },
    /// A machine that is being shut down looks whether it can stop.
    Stops {
        machine: usize,
        boot: BootId,
    },
    Fault(super::faults::Fault),
    Ends(super::faults::Fault),
}

/// A process with a core.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pid {
    Agent(usize),
    Guard(usize, Incarnation),
    Manager(u64),
}

/// How fast things are.
#[derive(Clone, Copy, Debug)]
pub struct Speed {
    pub commit_us: (u64, u64),
    pub start_us: (u64, u64),
}

pub struct World {
    pub line: Timeline<Event>,
    pub rng: Rng,
    pub network: Network,
    pub speed: Speed,
    pub machines: Vec<Machine>,
    pub monitors: Monitors,
    pub disks: Disks,
    /// The storage serves nobody before.
    pub disks_ready: Steady,
    /// When each incarnation started to run.
    pub starts: Vec<(Steady, VmName, Incarnation)>,
    /// Guests that went on elsewhere without a restart.
    pub moves: u64,
    pub failure: Option<String>,
    pub trace: bool,
    /// VMs that their owner has stopped.
    pub stopped: BTreeSet<usize>,
    /// VMs whose last guest has not shut down.
    pub dirty: BTreeSet<VmName>,
    /// Whether some guests ignore the power button for good.
    pub has_deaf_guests: bool,
    pub last_session: u64,
    last_boot: u128,
    drifts: Vec<i64>,
}

impl World {
    pub fn new(seed: u64, machines: usize, memory_mib: u64, speed: Speed, trace: bool) -> Self {
        let mut rng = Rng::fork(seed, "world");
        let network = Network::new(Rng::fork(seed, "network"), Weather::CALM);
        let ppm = |rng: &mut Rng| {
            [-10_000, 10_000, 0, rng.between(0, 20_000) as i64 - 10_000][rng.below(4) as usize]
        };
        let drifts: Vec<i64> = (0..machines).map(|_| ppm(&mut rng)).collect();
        let mut world = World {
            line: Timeline::default(),
            rng,
            network,
            speed,
            machines: Vec::new(),
            monitors: Monitors::new(machines),
            disks: Disks::default(),
            disks_ready: Steady(0),
            starts: Vec::new(),
            moves: 0,
            failure: None,
            trace,
            stopped: BTreeSet::new(),
            dirty: BTreeSet::new(),
            has_deaf_guests: true,
            last_session: 0,
            last_boot: 0,
            drifts,
        };
        for index in 0..machines {
            let bridges = ["br0".to_owned()].into();
            world.machines.push(Machine {
                name: name(index),
                clock: Clock::new(Steady(0), 0),
                boot: BootId(0),
                is_on: false,
                is_paused: false,
                capacity: Capacity { memory_mib, bridges, host: Some(Default::default()) },
                agent: None,
                vms: BTreeMap::new(),
            });
            world.power_on(index);
        }
        world.line.at(Steady(0), Event::Quorum);
        world
    }

    pub fn now(&self) -> Steady {
        self.line.now()
    }

    pub fn note(&self, text: impl FnOnce() -> String) {
        if self.trace {
            eprintln!("{} {}", self.now(), text());
        }
    }

    pub fn fail(&mut self, what: String) {
        self.note(|| format!("FAILED: {what}"));
        self.failure.get_or_insert(what);
    }

    pub fn draw(&mut self, (low, high): (u64, u64)) -> u64 {
        self.rng.between(low, high)
    }

    /// Schedules an event.
    pub fn after(&mut self, us: u64, event: Event) {
        self.line.after_us(us, event);
    }

    /// Carries on until a time, or the first failure.
    pub fn run_until(&mut self, end: Steady) {
        self.line.at(end, Event::Until);
        while self.failure.is_none() {
            match self.line.next() {
                None | Some(Event::Until) => return,
                Some(event @ (Event::Writes { .. } | Event::Sends { .. } | Event::Arrives { .. })) => {
                    self.handle(event);
                }
                Some(event) => {
                    self.handle(event);
                    if let Some(what) = self.doubled() {
                        self.fail(what);
                    }
                }
            }
        }
    }

    /// Two incarnations of a VM that are on the network.
    fn doubled(&self) -> Option<String> {
        let mut seen: Vec<(&VmName, Incarnation, usize)> = Vec::new();
        for (index, machine) in self.machines.iter().enumerate() {
            for (incarnation, process) in machine.on_network(self.now()) {
                let vm = &process.vm;
                if let Some((_, other, there)) = seen.iter().find(|(name, _, _)| *name == vm) {
                    return Some(format!(
                        "two guests: {vm} is on the network as {other} on n{there} and {incarnation} on n{index}"
                    ));
                }
                seen.push((vm, incarnation, index));
            }
        }
        None
    }

    /// Sends something to a host: a datagram that may be lost, repeated or late.
    pub fn send(&mut self, from: usize, to: usize, event: impl Fn() -> Event) {
        let host = |index: usize| HostId(index as u16);
        if let Fate::Arrives(times) = self.network.datagram(self.now(), host(from), host(to)) {
            for at in times {
                self.line.at(at, event());
            }
        }
    }

    pub fn power_off(&mut self, index: usize) {
        self.note(|| format!("n{index} loses power"));
        let machine = &mut self.machines[index];
        let (agent, vms) = (machine.agent.take(), std::mem::take(&mut machine.vms));
        (machine.is_on, machine.is_paused) = (false, false);
        let wakes = agent.and_then(|agent| agent.wake).into_iter();
        for ticket in wakes.chain(vms.into_values().filter_map(|vm| vm.guard.wake)) {
            self.line.cancel(ticket);
        }
        self.interrupt_disks();
        self.monitors.lose(index, &mut self.line);
    }

    /// Its OSDs are replaced, and their groups peer.
    pub fn interrupt_disks(&mut self) {
        let until = self.now() + std::time::Duration::from_micros(self.rng.between(2_500_000, 4_000_000));
        self.disks_ready = self.disks_ready.max(until);
    }

    pub fn power_on(&mut self, index: usize) {
        if self.machines[index].is_on {
            return;
        }
        self.note(|| format!("n{index} starts"));
        self.last_boot += 1;
        let (now, boot) = (self.now(), BootId(self.last_boot));
        let machine = &mut self.machines[index];
        (machine.clock, machine.boot, machine.is_on) = (Clock::new(now, self.drifts[index]), boot, true);
        self.line.after_us(1_000, Event::AgentStarts { machine: index, boot });
    }

    pub fn disks_serve(&self) -> bool {
        let up = self.machines.iter().filter(|machine| machine.is_on).count();
        self.now() >= self.disks_ready && up * 2 > self.machines.len()
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Until => {}
            Event::Wake(Pid::Agent(machine)) => self.tell_agent(machine, Agent::tick()),
            Event::Wake(Pid::Guard(machine, incarnation)) => {
                self.tell_guard(machine, incarnation, Guard::tick())
            }
            Event::Wake(Pid::Manager(leadership)) => {
                if self.monitors.leadership() == leadership {
                    self.tell_manager(manager::Manager::tick());
                }
            }
            Event::ToAgent { machine, event } => self.tell_agent(machine, event),
            Event::ToGuard { machine, incarnation, event } => self.tell_guard(machine, incarnation, event),
            Event::ToManager(event) => self.tell_manager(event),
            Event::Quorum => self.elect(),
            Event::Commit { leadership, batch } => self.commit(leadership, batch),
            Event::CommitLate { batch } => self.decide(&batch),
            Event::Register { machine, incarnation } => self.register(machine, incarnation),
            Event::Registers { machine, incarnation, session } => {
                self.registers(machine, incarnation, session)
            }
            Event::Start { machine, incarnation } => self.start(machine, incarnation),
            Event::Asks { machine, incarnation } => self.asks(machine, incarnation),
            Event::Asked { machine, incarnation } => self.asked(machine, incarnation),
            Event::Copied { machine, incarnation } => self.copied(machine, incarnation),
            Event::Sent { machine, incarnation, to, seen } => self.sent(machine, incarnation, to, seen),
            Event::Releases { machine, incarnation } => self.releases(machine, incarnation),
            Event::Up { machine, incarnation } => self.up(machine, incarnation),
            Event::PowersOff { machine, incarnation } => {
                let Some(process) = self.machines[machine].vms.get(&incarnation) else { return };
                if process.is_writing || process.qemu != Qemu::Running || !self.machines[machine].lives() {
                    self.line.after_us(100_000, Event::PowersOff { machine, incarnation });
                } else {
                    self.tell_guard(machine, incarnation, guard::Event::Ended(End::ShutDown));
                }
            }
            Event::Killed { machine, incarnation } => {
                if let Some(process) = self.machines[machine].vms.get_mut(&incarnation) {
                    process.qemu = Qemu::Absent;
                    self.tell_guard(machine, incarnation, guard::Event::Ended(End::Killed));
                }
            }
            Event::Writes { machine, incarnation } => self.writes(machine, incarnation),
            Event::Sends { machine, write } => self.sends(machine, write),
            Event::Arrives { machine, write } => self.arrives(machine, write),
            Event::AgentStarts { machine, boot } => {
                let host = &mut self.machines[machine];
                if host.is_on && host.boot == boot && host.agent.is_none() {
                    host.agent = Some(Process::new(Agent::new(boot, host.capacity.clone())));
                    self.line.after_us(20_000, Event::AgentFinds { machine, boot });
                    if Canary::ReportBeforeFound.is_on() {
                        self.tell_agent(machine, Agent::tick());
                    }
                }
            }
            Event::AgentFinds { machine, boot } => {
                let host = &self.machines[machine];
                if host.boot == boot {
                    let found = host.vms.iter().map(|(&incarnation, vm)| (incarnation, vm.report)).collect();
                    self.tell_agent(machine, agent::Event::Found(found));
                }
            }
            Event::Stops { machine, boot } => {
                let host = &self.machines[machine];
                if !host.is_on || host.boot != boot {
                    return;
                }
                let now = host.clock.at(self.line.now());
                if host.agent.as_ref().is_none_or(|agent| host.lives() && agent.core.may_stop(now)) {
                    self.power_off(machine)
                } else {
                    self.after(100_000, Event::Stops { machine, boot })
                }
            }
            Event::Fault(fault) => self.begin(fault),
            Event::Ends(fault) => self.end(fault),
        }
    }
}

/// Schedules the next wake-up of a core.
pub fn wake(line: &mut Timeline<Event>, ticket: &mut Option<Ticket>, due: Option<Steady>, pid: Pid) {
    if let Some(old) = ticket.take() {
        line.cancel(old);
    }
    *ticket = due.map(|at| line.at(at, Event::Wake(pid)));
}

/// The name of a machine.
pub fn name(index: usize) -> cairn_types::HostName {
    format!("n{index}").parse().expect("a host name")
}
