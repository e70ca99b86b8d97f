//! The part of the node agent that renews the machine's lease and keeps the right processes of VMs.
//!
//! It is a core (`docs/internals/cores.md`). Its driver exchanges messages with the leading monitor, starts processes
//! of VMs, and passes on what these report.

mod probes;
#[cfg(test)]
mod tests;

use crate::limits::{MAX_FEATURES, MAX_MACHINE_BRIDGES, MAX_STATUSES};
use crate::timing::{LEASE_MS_DEFAULT, LEASE_MS_MAX, RENEWALS_PER_LEASE, SHUTDOWN_ALONE_MAX, UNHANDLED_MAX};
use crate::{Answer, BootId, Canary, Capacity, End, Guest, Incarnation, Order, Renewal, Status, VmName};
use cairn_core::{Core, Now, Steady};
use cairn_types::{PathProbe, SocketAddrs};
use probes::Probes;
use std::collections::BTreeMap;
use std::time::Duration;

/// An input of the agent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A wake-up.
    Tick,
    /// All processes of VMs that ran when the agent started. It reports nothing before it knows them: the
    /// monitors would take them for gone.
    Found(BTreeMap<Incarnation, Guest>),
    /// Whether the cluster has VMs. Without any, a machine needs no lease. It counts as true before.
    HasVms(bool),
    /// What the machine offers has changed.
    Capacity(Capacity),
    /// The leader answered.
    Answer(Answer),
    /// The process of a VM has handled an order.
    Handled { incarnation: Incarnation },
    /// The state of a VM's process has changed. A process that has disappeared is [`Guest::Ended`].
    Guest {
        incarnation: Incarnation,
        /// Its state.
        guest: Guest,
    },
    /// The machine is being shut down. Its VMs leave it first: see [`Agent::may_stop`].
    ShutDown,
    /// What is wrong with a guest has changed. The cause of a failure has to come before its end.
    Status {
        incarnation: Incarnation,
        /// All that is wrong with it.
        status: Status,
    },
    /// The result of an [`Effect::Probe`].
    Probed(SocketAddrs, PathProbe),
}

/// An action for the driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Send this to the leading monitor.
    Renew(Renewal),
    /// Start the process of a VM.
    Spawn { vm: VmName, incarnation: Incarnation },
    /// Pass an order and the end of the lease on to the process of a VM.
    Tell {
        incarnation: Incarnation,
        order: Order,
        /// The end of the lease, by the machine's clock.
        until: Steady,
    },
    /// Kill the process of a VM, which hangs, and its guest with it.
    Kill { incarnation: Incarnation },
    /// Probe the network path to an OSD.
    Probe(SocketAddrs),
}

/// The agent of one machine.
#[derive(Debug)]
pub struct Agent {
    boot: BootId,
    capacity: Capacity,
    has_found: bool,
    has_vms: bool,
    lease: Duration,
    until: Steady,
    version: u64,
    next_renewal: Steady,
    guests: BTreeMap<Incarnation, Guest>,
    /// Processes with an order that they have not handled, and the renewals since then. They are counted
    /// instead of seconds: a pause of the whole machine is not the fault of a process.
    unhandled: BTreeMap<Incarnation, u32>,
    shuts_down: bool,
    statuses: BTreeMap<Incarnation, Status>,
    first_version: Option<u64>,
    /// The leader has said that no guest waits for this machine's daemons.
    is_released: bool,
    probes: Probes,
}

impl Agent {
    /// Creates the agent of a machine.
    pub fn new(boot: BootId, capacity: Capacity) -> Self {
        Agent {
            boot,
            capacity,
            has_found: Canary::ReportBeforeFound.is_on(),
            has_vms: true,
            lease: Duration::from_millis(LEASE_MS_DEFAULT),
            until: Steady(0),
            version: 0,
            next_renewal: Steady(0),
            guests: BTreeMap::new(),
            unhandled: BTreeMap::new(),
            shuts_down: false,
            statuses: BTreeMap::new(),
            first_version: None,
            is_released: false,
            probes: Probes::default(),
        }
    }

    /// The end of the machine's lease.
    pub fn lease_until(&self) -> Steady {
        self.until
    }

    /// Whether the monitors may still ask for an incarnation.
    pub fn knows(&self, incarnation: Incarnation) -> bool {
        self.guests.contains_key(&incarnation)
    }

    /// Whether the machine needs a lease.
    pub fn needs_lease(&self) -> bool {
        self.has_found && (self.has_vms || !self.guests.is_empty())
    }

    /// Whether the storage daemons of a machine that is being shut down may stop: the monitors know that all of
    /// its VMs have ended and that no other guest waits for them, or have not answered for so long that nobody shuts
    /// guests down.
    pub fn may_stop(&self, now: Steady) -> bool {
        let needs_release = self.needs_lease() && !Canary::StorageStopsFirst.is_on();
        (self.guests.is_empty() && (self.is_released || !needs_release))
            || now >= self.until + SHUTDOWN_ALONE_MAX
    }

    fn renew(&mut self, now: Steady, effects: &mut Vec<Effect>) {
        self.next_renewal = now + self.lease / RENEWALS_PER_LEASE;
        if now < self.until {
            // See `kill_hanging`.
            self.next_renewal = self.next_renewal.min(self.until);
        }
        let Capacity { memory_mib, bridges, host } = self.capacity.clone();
        // The leader ignores a renewal above its limits, and the guests would freeze.
        let bridges = bridges.into_iter().take(MAX_MACHINE_BRIDGES).collect();
        let mut renewal = Renewal {
            boot: self.boot,
            sent: now,
            capacity: Capacity { memory_mib, bridges, host: None },
            guests: self.guests.clone(),
            shuts_down: self.shuts_down,
            unreachable: self.probes.unreachable(),
            ..Renewal::default()
        };
        // A new agent renews before it knows the features.
        if let Some(mut host) = host
            && let Some(first_version) = self.first_version
        {
            host.features = host.features.into_iter().take(MAX_FEATURES).collect();
            host.bridge_faults.retain(|bridge, _| renewal.capacity.bridges.contains(bridge));
            renewal.capacity.host = Some(host);
            let mut statuses: Vec<_> = self.statuses.clone().into_iter().collect();
            statuses.sort_by_key(|(_, it)| (it.error.is_none(), it.halt.is_none(), it.network.is_none()));
            renewal.statuses = statuses.into_iter().take(MAX_STATUSES).collect();
            renewal.first_version = first_version;
        }
        effects.push(Effect::Renew(renewal));
    }

    /// Passes an order on to the process of a VM.
    fn tell(&mut self, incarnation: Incarnation, order: Order, effects: &mut Vec<Effect>) {
        self.unhandled.entry(incarnation).or_default();
        effects.push(Effect::Tell { incarnation, order, until: self.until });
    }

    /// Kills the processes that have not handled an order for a long time. At the end of the lease there is less
    /// patience: they do not freeze their guests, and the kernel silences only those on a bridge.
    fn kill_hanging(&mut self, now: Steady, effects: &mut Vec<Effect>) {
        let lives = |guest: Option<&Guest>| guest.is_some_and(|guest| !has_ended(guest));
        self.unhandled.retain(|incarnation, _| lives(self.guests.get(incarnation)));
        for (&incarnation, renewals) in &mut self.unhandled {
            *renewals += 1;
            let is_dangerous = now >= self.until
                && matches!(self.guests.get(&incarnation), Some(Guest::Running | Guest::Sending(_)));
            let patience = if is_dangerous { RENEWALS_PER_LEASE / 2 } else { UNHANDLED_MAX };
            if *renewals > patience {
                effects.push(Effect::Kill { incarnation });
            }
        }
    }

    fn answered(&mut self, now: Steady, answer: Answer, effects: &mut Vec<Effect>) {
        let is_ours = answer.boot == self.boot && answer.sent <= now;
        if !self.has_found || !is_ours || answer.version < self.version {
            return;
        }
        self.version = answer.version;
        self.probes.set_targets(now, &answer.probe);
        let mut has_news = self.first_version.is_none();
        self.first_version.get_or_insert(answer.version);
        self.is_released = self.shuts_down && answer.may_stop;
        self.lease = Duration::from_millis(answer.lease_ms.min(LEASE_MS_MAX));
        let from = if Canary::LeaseFromAnswer.is_on() { now } else { answer.sent };
        self.until = self.until.max(from + self.lease);
        // Nobody asks for these any more.
        self.guests.retain(|incarnation, guest| answer.orders.contains_key(incarnation) || !has_ended(guest));
        self.statuses.retain(|incarnation, _| self.guests.contains_key(incarnation));
        let unknown = self.guests.keys().filter(|known| !answer.orders.contains_key(known));
        for incarnation in unknown.copied().collect::<Vec<_>>() {
            self.tell(incarnation, Order::Kill, effects);
        }
        for (incarnation, assignment) in answer.orders {
            let order = assignment.order;
            match self.guests.get(&incarnation) {
                Some(Guest::Ended(_)) => {}
                Some(_) => self.tell(incarnation, order, effects),
                None if order == Order::Hold => {}
                None if matches!(order, Order::Start | Order::Receive) => {
                    if now < self.until {
                        self.guests.insert(incarnation, Guest::Starting);
                        effects.push(Effect::Spawn { vm: assignment.vm, incarnation });
                        self.tell(incarnation, order, effects);
                    }
                }
                None => {
                    self.guests.insert(incarnation, Guest::Ended(End::Missing));
                    has_news = true;
                }
            }
        }
        if has_news {
            self.renew(now, effects);
        }
    }
}

fn has_ended(guest: &Guest) -> bool {
    matches!(guest, Guest::Ended(_))
}

impl Core for Agent {
    type Event = Event;
    type Effect = Effect;

    fn tick() -> Event {
        Event::Tick
    }

    fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        let now = now.steady;
        match event {
            Event::Tick if self.needs_lease() && self.next_renewal <= now => {
                self.kill_hanging(now, effects);
                self.probes.begin_due(now, effects);
                self.renew(now, effects);
            }
            Event::Tick => {}
            Event::Found(guests) => {
                self.has_found = true;
                self.guests.extend(guests);
                self.renew(now, effects);
            }
            Event::HasVms(has_vms) => {
                let needed_none = !self.needs_lease();
                self.has_vms = has_vms;
                if needed_none && self.needs_lease() {
                    self.renew(now, effects);
                }
            }
            Event::Probed(addr, probe) => self.probes.ended(now, addr, probe),
            Event::Capacity(capacity) => self.capacity = capacity,
            Event::Answer(answer) => self.answered(now, answer, effects),
            Event::Handled { incarnation } => drop(self.unhandled.remove(&incarnation)),
            Event::Guest { incarnation, guest } => {
                let known = self.guests.get_mut(&incarnation);
                if let Some(known) = known.filter(|known| !has_ended(known) && **known != guest) {
                    *known = guest;
                    self.unhandled.remove(&incarnation);
                    self.renew(now, effects);
                }
            }
            Event::Status { incarnation, status } => {
                let before = self.statuses.remove(&incarnation).unwrap_or_default();
                let is_news = before != status;
                self.statuses.extend((status != Status::default()).then_some((incarnation, status)));
                if is_news && self.needs_lease() {
                    self.renew(now, effects);
                }
            }
            Event::ShutDown => {
                self.shuts_down = true;
                if self.needs_lease() {
                    self.renew(now, effects);
                }
            }
        }
    }

    fn next_wakeup(&self) -> Option<Steady> {
        self.needs_lease().then_some(self.next_renewal)
    }
}
