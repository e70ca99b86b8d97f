//! The monitors: a state, and at most one leader that holds the lease of its leadership. They are on the
//! first three machines.

use super::machine::Process;
use super::world::{Event, Pid, World, name, wake};
use cairn_core::kit::network::HostId;
use cairn_core::kit::timeline::Timeline;
use cairn_core::{Core, Steady};
use cairn_ha::manager::{self, Manager};
use cairn_ha::{Batch, Command, Done, Incarnation, Machines, Phase, Refusal, Rule, State, VmName};
use cairn_types::{HostName, PoolId, SessionId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The monitors honour a leader for so long after they heard it (docs/internals/paxos.md).
const LEASE: Duration = Duration::from_millis(500);
/// Pools count as down when they have not served for so long.
const POOL_DOWN_AFTER: Duration = Duration::from_secs(10);
const QUORUM_US: u64 = 200_000;

struct Leader {
    machine: usize,
    number: u64,
    lease_until: Steady,
    manager: Process<Manager, manager::Event>,
}

pub struct Monitors {
    pub state: State,
    /// Machines with a monitor.
    seats: usize,
    leader: Option<Leader>,
    leaderships: u64,
    vacant_since: Steady,
    /// Batches of leaders that were replaced before the others had them.
    late: Vec<Batch>,
    pub maintenance: BTreeSet<usize>,
    pub pools_down: bool,
    /// The storage served then.
    disks_served: Steady,
    /// Time of the last change of a VM's incarnation or phase.
    pub last_change: Steady,
    pub count: usize,
}

impl Monitors {
    pub fn new(machines: usize) -> Self {
        Monitors {
            state: State::default(),
            seats: machines.min(3),
            leader: None,
            leaderships: 0,
            vacant_since: Steady(0),
            late: Vec::new(),
            maintenance: BTreeSet::new(),
            pools_down: false,
            disks_served: Steady(0),
            last_change: Steady(0),
            count: machines,
        }
    }

    pub fn leader(&self) -> Option<usize> {
        self.leader.as_ref().map(|leader| leader.machine)
    }

    pub fn leadership(&self) -> u64 {
        self.leader.as_ref().map_or(0, |leader| leader.number)
    }

    pub fn names(&self) -> BTreeSet<HostName> {
        (0..self.count).map(name).collect()
    }

    fn nodes(&self) -> BTreeMap<HostName, bool> {
        (0..self.count).map(|index| (name(index), self.maintenance.contains(&index))).collect()
    }

    /// The machine of the leader has lost power.
    pub fn lose(&mut self, machine: usize, line: &mut Timeline<Event>) {
        if self.leader() == Some(machine) {
            self.depose(line);
        }
    }

    fn depose(&mut self, line: &mut Timeline<Event>) {
        if let Some(leader) = self.leader.take() {
            // The others honour its lease until the end.
            self.vacant_since = leader.lease_until;
            if let Some(ticket) = leader.manager.wake {
                line.cancel(ticket);
            }
        }
    }
}

impl World {
    fn has_quorum(&self, seat: usize) -> bool {
        let host = |index: usize| HostId(index as u16);
        let hears = |other: usize| {
            self.machines[other].lives()
                && !self.network.is_cut(host(seat), host(other))
                && !self.network.is_cut(host(other), host(seat))
        };
        let seats = self.monitors.seats;
        self.machines[seat].lives() && (0..seats).filter(|other| hears(*other)).count() * 2 > seats
    }

    /// Whether the leader holds the lease of its leadership.
    fn leads(&self) -> bool {
        let now = self.now();
        let leader = self.monitors.leader.as_ref();
        leader.is_some_and(|leader| self.machines[leader.machine].lives() && now <= leader.lease_until)
    }

    /// What the leader bases its answers about health and stops on.
    pub fn view(&self) -> Option<(State, Option<Machines>)> {
        let leader = self.monitors.leader.as_ref().filter(|_| self.leads())?;
        let (manager, now) = (&leader.manager.core, self.machines[leader.machine].clock.at(self.now()));
        Some((
            manager.observe(&self.monitors.state, now),
            manager.is_settled(now).then(|| manager.machines(now)),
        ))
    }

    pub fn elect(&mut self) {
        self.line.after_us(QUORUM_US, Event::Quorum);
        let now = self.now();
        if let Some(machine) = self.monitors.leader() {
            let (has_quorum, leads) = (self.has_quorum(machine), self.leads());
            let leader = self.monitors.leader.as_mut().expect("there is one");
            if has_quorum && leads {
                leader.lease_until = now + LEASE;
            } else if now > leader.lease_until {
                self.monitors.depose(&mut self.line);
            }
        }
        let wait = Duration::from_micros(self.rng.between(50_000, 400_000));
        if self.monitors.leader.is_none()
            && now > self.monitors.vacant_since + wait
            && let Some(machine) = (0..self.monitors.seats).find(|seat| self.has_quorum(*seat))
        {
            self.lead(machine);
        }
        if self.disks_serve() {
            self.monitors.disks_served = now;
        }
        let pools_down = now >= self.monitors.disks_served + POOL_DOWN_AFTER;
        if self.leads() && pools_down != self.monitors.pools_down {
            self.monitors.pools_down = pools_down;
            self.tell_manager(manager::Event::PoolsDown(pools(pools_down)));
        }
    }

    fn lead(&mut self, machine: usize) {
        let now = self.now();
        let clock = self.machines[machine].clock;
        let monitors = &mut self.monitors;
        monitors.leaderships += 1;
        let number = monitors.leaderships;
        // Some of what earlier leaders have proposed is decided only now.
        for batch in std::mem::take(&mut monitors.late) {
            if self.rng.permille(700) {
                self.line.after_us(self.rng.between(0, 30_000), Event::CommitLate { batch });
            }
        }
        let manager = Manager::new(clock.now(now).steady, monitors.state.clone(), monitors.nodes());
        let manager = Process::new(manager);
        monitors.leader = Some(Leader { machine, number, lease_until: now + LEASE, manager });
        self.note(|| format!("n{machine} leads the monitors"));
        let pools_down = pools(self.monitors.pools_down);
        self.tell_manager(manager::Event::PoolsDown(pools_down));
        self.tell_storage();
    }

    pub fn tell_manager(&mut self, event: manager::Event) {
        let (now, leads) = (self.now(), self.leads());
        let Some(leader) = &mut self.monitors.leader else { return };
        let machine = leader.machine;
        if self.machines[machine].is_paused {
            return leader.manager.inbox.push(event);
        }
        if !leads {
            return;
        }
        let clock = self.machines[machine].clock;
        let mut effects = Vec::new();
        leader.manager.core.handle(clock.now(now), event, &mut effects);
        let due = leader.manager.core.next_wakeup().map(|at| clock.real(at));
        let leadership = leader.number;
        wake(&mut self.line, &mut leader.manager.wake, due, Pid::Manager(leadership));
        for effect in effects {
            match effect {
                manager::Effect::Propose(batch) => {
                    let after = self.draw(self.speed.commit_us);
                    self.line.after_us(after, Event::Commit { leadership, batch });
                }
                manager::Effect::Answer { to, answer } => {
                    let to = self.machines.iter().position(|machine| machine.name == to).expect("a machine");
                    self.send(machine, to, || Event::ToAgent {
                        machine: to,
                        event: cairn_ha::agent::Event::Answer(answer.clone()),
                    });
                }
            }
        }
    }

    pub fn resume_manager(&mut self, machine: usize) {
        if let Some(leader) = self.monitors.leader.as_mut().filter(|leader| leader.machine == machine) {
            for event in std::mem::take(&mut leader.manager.inbox) {
                self.tell_manager(event);
            }
            self.tell_manager(Manager::tick());
        }
    }

    pub fn commit(&mut self, leadership: u64, batch: Batch) {
        let is_current = self.monitors.leadership() == leadership;
        let has_quorum = self.monitors.leader().is_some_and(|machine| self.has_quorum(machine));
        if !is_current || !has_quorum {
            return self.monitors.late.push(batch);
        }
        self.decide(&batch);
    }

    pub fn decide(&mut self, batch: &Batch) {
        let before = self.monitors.state.clone();
        let wall = self.machines[0].clock.now(self.now()).wall;
        self.monitors.state.decide(batch, wall);
        if !batch.steps.is_empty() {
            self.note(|| format!("decided in term {}: {:?}", batch.term, batch.steps));
        }
        self.applied(&before);
    }

    /// Carries out a request, if there is a leader.
    pub fn ask(&mut self, command: &Command) -> Option<Result<Done, Refusal>> {
        let has_quorum = self.monitors.leader().is_some_and(|machine| self.has_quorum(machine));
        if !has_quorum || !self.leads() {
            return None;
        }
        let before = self.monitors.state.clone();
        let wall = self.machines[0].clock.now(self.now()).wall;
        let done = self.monitors.state.run(command, &self.monitors.names(), wall);
        self.applied(&before);
        Some(done)
    }

    fn applied(&mut self, before: &State) {
        let now = self.now();
        if *before == self.monitors.state {
            return;
        }
        let state = self.monitors.state.clone();
        self.disks.apply(&state, now);
        self.check_placement(before, &state);
        self.tell_manager(manager::Event::Applied(state));
    }

    fn check_placement(&mut self, before: &State, state: &State) {
        let mut changed = BTreeSet::new();
        for (name, old, new) in before.vms.changes(&state.vms) {
            let (Some(old), Some(new)) = (old, new) else { continue };
            let (old, new) = (&old.placement, &new.placement);
            if old.incarnation != new.incarnation || old.phase != new.phase {
                self.monitors.last_change = self.line.now();
            }
            // After a move that failed, VMs that run together are apart until the next one.
            let has_moved = old.migration.as_ref().is_some_and(|it| it.incarnation == new.incarnation);
            if old.incarnation != new.incarnation {
                changed.insert((name, has_moved));
            }
            let is_fenced = old.incarnation != new.incarnation;
            let exists = self.machines.iter().any(|machine| machine.vms.contains_key(&old.incarnation));
            if is_fenced && exists && old.node == new.node {
                return self.fail(format!("{name} was fenced without another place for it"));
            }
            if new.incarnation < old.incarnation {
                return self.fail(format!("the incarnation of {name} went back"));
            }
        }
        let runs = |vm: &VmName| {
            let placement = &state.vms.get(vm)?.placement;
            let runs = matches!(placement.phase, Phase::Starting | Phase::Started);
            placement.node.as_ref().filter(|_| runs)
        };
        // A new rule may be broken until its VMs leave their machines.
        let is_new = |rule: &&Rule| {
            let concerns = |has_moved| rule.vms().iter().any(|vm| changed.contains(&(vm, has_moved)));
            concerns(false) || (concerns(true) && !matches!(rule, Rule::Together(_)))
        };
        for rule in state.rules.values().filter(is_new) {
            let there: Vec<&HostName> = rule.vms().iter().filter_map(runs).collect();
            let distinct: BTreeSet<&HostName> = there.iter().copied().collect();
            let is_kept = match rule {
                Rule::Nodes { nodes, is_strict, .. } => {
                    !is_strict || distinct.iter().all(|node| nodes.contains_key(*node))
                }
                Rule::Together(_) => distinct.len() <= 1,
                Rule::Apart(_) => distinct.len() == there.len(),
            };
            if !is_kept {
                return self.fail(format!("{rule:?} is broken by {there:?}"));
            }
        }
    }

    pub fn register(&mut self, machine: usize, incarnation: Incarnation) {
        let host = &self.machines[machine];
        let Some(process) = host.vms.get(&incarnation).filter(|process| process.version == 0) else { return };
        let (session, acts) = (process.session, host.lives() && !process.guard.is_paused);
        self.line.after_us(300_000, Event::Register { machine, incarnation });
        if let Some(leader) = self.monitors.leader().filter(|_| acts) {
            self.send(machine, leader, || Event::Registers { machine, incarnation, session });
        }
    }

    pub fn registers(&mut self, machine: usize, incarnation: Incarnation, session: SessionId) {
        let Some(process) = self.machines[machine].vms.get(&incarnation) else { return };
        let vm = process.vm.clone();
        let Some(done) = self.ask(&Command::Register { vm, node: name(machine), incarnation, session })
        else {
            return;
        };
        // The client gets the maps with the answer.
        let version = self.monitors.state.version;
        if let Some(process) = self.machines[machine].vms.get_mut(&incarnation) {
            process.version = version;
        }
        let event = cairn_ha::guard::Event::Registered { is_accepted: done.is_ok() };
        let after = self.draw(self.speed.commit_us);
        self.line.after_us(after, Event::ToGuard { machine, incarnation, event });
    }
}

fn pools(are_down: bool) -> BTreeSet<PoolId> {
    if are_down { [PoolId(1)].into() } else { BTreeSet::new() }
}
