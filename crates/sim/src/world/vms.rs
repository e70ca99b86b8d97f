//! VMs: the agents of the machines and the guards of their guests, which do no I/O. The monitors have the manager.

use super::World;
use super::net::ConnKey;
use crate::network::HostId;
use crate::plan::Proc;
use crate::shape::Rooms;
use crate::timeline::Instant;
use cairn_core::{Core, Now, Steady};
use cairn_ha::agent::{self, Agent};
use cairn_ha::guard::{self, Guard};
use cairn_ha::{BootId, Capacity, Command, End, Host, Incarnation, Spec, VmName};
use cairn_mon::monitor::{Event as MonEvent, Subscriber, Subscription};
use cairn_mon_api::message::{MonCall, MonSubscribe};
use cairn_mon_api::{
    Call, CallTag, DaemonNews, Hardware, NodeCommand, NodeInfo, Once, Publication, Request, VmCommand,
};
use cairn_types::{EntityAddr, EntityKind, EntityName, HostName, OsdMap, PathFault, PathProbe, SessionId};
use cairn_wire::RequestId;
use std::collections::{BTreeMap, VecDeque};

const VMS: u128 = 8;
/// Subscribers from this number on are the agents of hosts.
const FIRST_SUBSCRIBER: u64 = 1 << 60;
/// Time until an agent has given up a silent monitor, and tried one more in vain.
const HUNT_MS: u64 = 2_300;
/// Time after which a registration is sent again.
const REGISTER_AGAIN_MS: u64 = 300;

struct Process {
    vm: VmName,
    guard: Guard,
    /// Until when the kernel lets the guest use the network.
    admitted_until: Steady,
    /// When its registration is sent next, while it has no answer.
    registers_at: Option<Instant>,
}

struct Hypervisor {
    agent: Agent,
    inbox: VecDeque<agent::Event>,
    processes: BTreeMap<Incarnation, Process>,
    /// Its monitor, and when that was last reached.
    monitor: Option<(u16, Instant)>,
}

/// The machines that have power, and when each VM last ran where it reached its disks.
#[derive(Default)]
pub(super) struct Vms {
    machines: BTreeMap<HostId, Hypervisor>,
    ran_at: BTreeMap<VmName, Instant>,
}

fn name_of(host: HostId) -> HostName {
    format!("h{}", host.0).parse().expect("a name")
}

impl Hypervisor {
    fn new(boot: BootId) -> Hypervisor {
        let host = Host { features: Hardware::new(0).needs(), ..Host::default() };
        let capacity = Capacity { memory_mib: 64 << 10, host: Some(host), ..Capacity::default() };
        let inbox = [agent::Event::Found(BTreeMap::new())].into();
        Hypervisor { agent: Agent::new(boot, capacity), inbox, processes: BTreeMap::new(), monitor: None }
    }

    fn tell_guard(&mut self, incarnation: Incarnation, now: Now, event: guard::Event) {
        let Some(process) = self.processes.get_mut(&incarnation) else { return };
        let (mut events, mut effects) = (vec![event], Vec::new());
        while let Some(event) = events.pop() {
            process.guard.handle(now, event, &mut effects);
            for effect in effects.drain(..) {
                match effect {
                    guard::Effect::Register => process.registers_at = Some(Instant(0)),
                    guard::Effect::Start => events.push(guard::Event::Started),
                    guard::Effect::Kill => events.push(guard::Event::Ended(End::Killed)),
                    guard::Effect::Admit { until } => process.admitted_until = until,
                    guard::Effect::Silence => process.admitted_until = Steady(0),
                    guard::Effect::Report(guest) => {
                        self.inbox.push_back(agent::Event::Guest { incarnation, guest })
                    }
                    _ => {}
                }
            }
        }
    }
}

impl World {
    pub(super) fn create_vms(&mut self) {
        for host in self.shape.hosts.clone() {
            let label =
                (host.rack == Rooms::OUTSIDE).then(|| (NodeInfo::WITNESS_LABEL.to_owned(), String::new()));
            self.demand(Request::Node(NodeCommand::Put {
                name: name_of(host.id),
                public: vec![[10, 0, 0, host.id.0 as u8].into()],
                cluster: Vec::new(),
                authority: None,
                version: String::new(),
                labels: Some(label.into_iter().collect()),
            }));
        }
        for number in 0..VMS {
            let vm: VmName = format!("vm{number}").parse().expect("a name");
            let hardware = Box::new(Hardware::new(number));
            self.demand(Request::Vm(VmCommand::Create { vm: vm.clone(), hardware, spec: Spec::default() }));
            self.vms.ran_at.insert(vm, self.now());
        }
        for vm in Vec::from_iter(self.vms.ran_at.keys().cloned()) {
            self.demand(Request::Vm(VmCommand::Ha(Command::Start { vm })));
        }
    }

    /// Takes what a monitor publishes, if it is for an agent.
    pub(super) fn tell_agent(&mut self, mon: u16, subscriber: Subscriber, publication: &Publication) -> bool {
        let Some(host) = subscriber.0.checked_sub(FIRST_SUBSCRIBER).map(|host| HostId(host as u16)) else {
            return false;
        };
        let is_reached = self.reaches(host, self.host_of(Proc::Mon(mon)));
        if let (Publication::Lease(answer), Some(machine), true) =
            (publication, self.vms.machines.get_mut(&host), is_reached)
        {
            machine.inbox.push_back(agent::Event::Answer((**answer).clone()));
        }
        true
    }

    /// The monitor that an agent talks to now. It prefers that of its own machine.
    fn monitor_of(&self, host: HostId, machine: &mut Hypervisor) -> Option<u16> {
        let (now, is_reached) = (self.now(), |n: u16| self.reaches(host, self.host_of(Proc::Mon(n))));
        if machine.monitor.is_some_and(|(n, at)| !is_reached(n) && now < at.plus_ms(HUNT_MS)) {
            return None;
        }
        let mut candidates =
            [host.0].into_iter().chain(machine.monitor.map(|(n, _)| n)).chain(self.present_mons());
        let found = candidates
            .find(|n| self.mons.contains_key(n) && is_reached(*n) && !self.turns_callers_away(*n))?;
        machine.monitor = Some((found, now));
        Some(found)
    }

    /// Lets each machine work. Fails if a VM runs twice, or on the witness.
    pub(super) fn run_vms(&mut self) -> Result<(), String> {
        for host in Vec::from_iter(self.shape.hosts.iter().map(|host| host.id)) {
            let known = self.vms.machines.remove(&host);
            if self.is_powered(host) {
                let machine = known.unwrap_or_else(|| Hypervisor::new(BootId(self.now().0.into())));
                self.run_machine(host, machine);
            }
        }
        let mut places = BTreeMap::new();
        for (host, vm) in self.guests() {
            if self.shape.uplink_of(host).is_none() {
                return Err(format!("VM {vm} runs on the witness"));
            }
            if let Some(other) = places.insert(vm, host) {
                return Err(format!("VM {vm} runs on h{} and on h{}", other.0, host.0));
            }
        }
        Ok(())
    }

    fn run_machine(&mut self, host: HostId, mut machine: Hypervisor) {
        let now = Now { steady: Steady(self.machine(host).steady_us(self.now())), ..Now::default() };
        let (monitor, mut effects, mut news) = (self.monitor_of(host, &mut machine), Vec::new(), Vec::new());
        for incarnation in Vec::from_iter(machine.processes.keys().copied()) {
            machine.tell_guard(incarnation, now, guard::Event::Tick);
            if let Some(is_accepted) = monitor.and_then(|n| self.register(n, host, incarnation, &mut machine))
            {
                machine.tell_guard(incarnation, now, guard::Event::Registered { is_accepted });
            }
        }
        machine.inbox.push_back(agent::Event::Tick);
        while let Some(event) = machine.inbox.pop_front() {
            machine.agent.handle(now, event, &mut effects);
            for effect in effects.drain(..) {
                match effect {
                    agent::Effect::Renew(renewal) => {
                        news.push(DaemonNews::Renewal { node: name_of(host), renewal: Box::new(renewal) });
                    }
                    agent::Effect::Spawn { vm, incarnation } => {
                        let process = Process {
                            vm,
                            guard: Guard::default(),
                            admitted_until: Steady(0),
                            registers_at: None,
                        };
                        machine.processes.insert(incarnation, process);
                    }
                    agent::Effect::Tell { incarnation, order, until } => {
                        machine.tell_guard(incarnation, now, guard::Event::Order { order, until });
                        machine.inbox.push_back(agent::Event::Handled { incarnation });
                    }
                    agent::Effect::Kill { incarnation } => {
                        machine.tell_guard(incarnation, now, guard::Event::Ended(End::Killed))
                    }
                    agent::Effect::Probe(addr) => {
                        let peer = self.host_of(Self::listener(&EntityAddr { socket: addr, nonce: 0 }));
                        let probe = if self.reaches(host, peer) {
                            PathProbe::CLEAN
                        } else {
                            PathProbe::Failed(PathFault::Unanswered)
                        };
                        machine.inbox.push_back(agent::Event::Probed(addr, probe));
                    }
                }
            }
        }
        self.vms.machines.insert(host, machine);
        for (n, news) in news.into_iter().filter_map(|news| Some((monitor?, news))) {
            let who = EntityName::new(EntityKind::Client, name_of(host).as_str()).expect("a name");
            let wants = Subscription { who, maps: MonSubscribe { lease: true, ..MonSubscribe::default() } };
            self.tell_mon(
                n,
                MonEvent::Subscribe { subscriber: Subscriber(FIRST_SUBSCRIBER + u64::from(host.0)), wants },
            );
            self.tell_mon(n, MonEvent::News(news));
        }
    }

    /// Repeats the registration of a process until its monitor's state has the answer, which it returns.
    fn register(
        &mut self,
        n: u16,
        host: HostId,
        incarnation: Incarnation,
        machine: &mut Hypervisor,
    ) -> Option<bool> {
        let process = machine.processes.get_mut(&incarnation)?;
        let due = process.registers_at?;
        let state = self.mons[&n].monitor.as_ref()?.state()?;
        let placement = &state.services.vms.ha.vms.get(&process.vm)?.placement;
        let session = SessionId((1 << 32) + incarnation.0);
        if placement.session == Some(session) || placement.incarnation > incarnation {
            process.registers_at = None;
            return Some(placement.incarnation == incarnation);
        }
        if due <= self.now() {
            process.registers_at = Some(self.now().plus_ms(REGISTER_AGAIN_MS));
            let command =
                Command::Register { vm: process.vm.clone(), node: name_of(host), incarnation, session };
            let id = RequestId { client: session.0, incarnation: 0, tid: 1 };
            let call = Call::Change {
                once: Some(Once { id, born: state.version() }),
                request: Request::Vm(VmCommand::Ha(command)),
            };
            self.mon_call(n, ConnKey(u64::MAX), MonCall { tag: CallTag(0), call });
        }
        None
    }

    /// The guests that use the network now.
    fn guests(&self) -> impl Iterator<Item = (HostId, &VmName)> {
        self.vms.machines.iter().flat_map(|(&host, machine)| {
            let now = Steady(self.machine(host).steady_us(self.now()));
            machine
                .processes
                .values()
                .filter(move |process| now < process.admitted_until)
                .map(move |process| (host, &process.vm))
        })
    }

    /// From `deadline` on, each VM runs where it reaches its disks.
    pub(super) fn check_vms(&mut self, map: &OsdMap, deadline: Instant) -> Result<(), String> {
        let served =
            self.guests().filter(|(host, _)| self.reaches_storage(*host, map)).map(|(_, vm)| vm.clone());
        let (served, now): (Vec<VmName>, _) = (served.collect(), self.now());
        self.vms.ran_at.extend(served.into_iter().map(|vm| (vm, now)));
        match self.vms.ran_at.iter().find(|(_, at)| now > deadline && **at < now) {
            Some((vm, at)) => Err(format!("VM {vm} has not run with its disks since {at}")),
            None => Ok(()),
        }
    }
}
