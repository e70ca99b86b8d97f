//! The manager: leases of machines, lost machines, starts and moves. The leading monitor runs it.
//!
//! It is a core (`docs/internals/cores.md`). It keeps only what machines report. What it decides is a [`Batch`] that
//! the monitors agree on, and it acts on nothing that they have not. A monitor that becomes the leader makes
//! a new one, and drops it when it leads no more.
//!
//! **The driver hands in only times that the lease of the monitor's leadership covers**, and a renewal with no
//! earlier time than that of its arrival.

mod decide;
mod observe;
mod orders;
mod returns;
mod shutdown;
mod startup;
mod storage;
#[cfg(test)]
mod tests;

pub use storage::Storage;

use crate::limits::{MAX_FEATURES, MAX_GUESTS, MAX_MACHINE_BRIDGES, MAX_PROBED, MAX_STATUSES, check_bridges};
use crate::timing::{PROPOSE_AGAIN, lease_end};
use crate::{
    Answer, Batch, BootId, Canary, Capacity, Guest, Incarnation, Machines, Renewal, State, Status, Step,
    VmName,
};
use cairn_core::{Core, Now, Steady};
use cairn_types::{HostName, PoolId, SocketAddrs};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use storage::Reach;

/// An input of the manager.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A wake-up.
    Tick,
    /// The machines of the cluster, and whether each is being serviced.
    Nodes(BTreeMap<HostName, bool>),
    /// The pools that do not serve their disks at the moment.
    PoolsDown(BTreeSet<PoolId>),
    /// A transaction was applied. This is the state after it.
    Applied(State),
    /// A machine asks to renew its lease. The driver has verified its name.
    Renewal {
        /// The machine.
        from: HostName,
        /// Its request and report.
        renewal: Renewal,
    },
    /// The OSDs or the pools that serve have changed.
    Storage(Storage),
}

/// An action for the driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Have the monitors agree on this. It may be proposed more than once, and counts once.
    Propose(Batch),
    /// Send this to the agent of a machine.
    Answer {
        /// The machine.
        to: HostName,
        answer: Answer,
    },
}

/// Longest time between two looks at everything.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What the leader knows of a machine.
#[derive(Clone, Debug)]
struct Node {
    is_member: bool,
    in_maintenance: bool,
    /// The time after which no guest runs there, unless the machine is answered again.
    until: Steady,
    /// Time since which it is up without a gap.
    up_since: Steady,
    /// Time since which it is being shut down.
    shuts_down_since: Option<Steady>,
    heard: Option<LastRenewal>,
    /// Where its VMs go, while they have to leave it.
    plan: Option<BTreeMap<VmName, HostName>>,
    reach: Reach,
}

/// The newest renewal of a machine.
#[derive(Clone, Debug)]
struct LastRenewal {
    at: Steady,
    boot: BootId,
    sent: Steady,
    capacity: Capacity,
    guests: BTreeMap<Incarnation, Guest>,
    statuses: BTreeMap<Incarnation, Status>,
    first_version: u64,
    unreachable: Option<BTreeSet<SocketAddrs>>,
    /// Its agent is new, and sends the host and the statuses as soon as it has an answer and knows the features.
    is_brief: bool,
}

/// A batch that the state does not show yet.
#[derive(Clone, Debug)]
struct Proposal {
    batch: Batch,
    at: Steady,
    /// Machines whose VMs it starts elsewhere. They are not answered until the outcome is known.
    leaves: BTreeSet<HostName>,
}

/// The manager of one term of leadership.
#[derive(Clone, Debug)]
pub struct Manager {
    state: State,
    term: u64,
    nodes: BTreeMap<HostName, Node>,
    pools_down: BTreeSet<PoolId>,
    storage: Storage,
    /// Whether machines are asked to probe the OSDs.
    wants_probes: bool,
    boots: startup::Boots,
    proposal: Option<Proposal>,
    /// Time since which each VM with failures, or that moves, is as it is.
    unsettled: BTreeMap<VmName, (decide::Stage, Steady)>,
    /// Time since which leases have their present length.
    leases_since: Steady,
    /// VMs are placed from then on.
    places_from: Steady,
    settled_at: Steady,
    next_check: Steady,
}

impl Manager {
    /// Creates the manager of a monitor that has become the leader. `state` has all decided transactions.
    ///
    /// Every machine may have been answered by the leader before until this moment. So all leases are counted
    /// anew.
    pub fn new(now: Steady, state: State, nodes: BTreeMap<HostName, bool>) -> Self {
        let is_rebuilt = state.term > 0 && state.number == 0;
        let mut manager = Manager {
            term: state.term + 1,
            nodes: BTreeMap::new(),
            pools_down: BTreeSet::new(),
            storage: Storage::default(),
            wants_probes: false,
            boots: startup::Boots::default(),
            proposal: None,
            unsettled: BTreeMap::new(),
            leases_since: now,
            // Lost monitors may have given leases until just now, nobody knows to whom.
            places_from: if is_rebuilt { now + lease_end(state.longest_lease_ms()) } else { now },
            settled_at: now + lease_end(state.longest_lease_ms()),
            next_check: now,
            state,
        };
        let placements = || manager.state.vms.values().map(|vm| &vm.placement);
        let moves_to = placements().filter_map(|placement| Some(placement.migration.as_ref()?.to.clone()));
        let placed = placements().filter_map(|placement| placement.node.clone()).chain(moves_to);
        let fenced = manager.state.fenced.values().map(|fence| fence.node.clone());
        let names: BTreeSet<HostName> = placed.chain(fenced).collect();
        for name in names {
            manager.add_node(now, name);
        }
        manager.set_nodes(now, nodes);
        manager
    }

    /// Whether all machines that are up have renewed their leases, or have had the time to.
    pub fn is_settled(&self, now: Steady) -> bool {
        now >= self.settled_at || self.members().all(|node| self.recent(node, now).is_some())
    }

    /// The machines on which VMs can be started now.
    pub fn machines(&self, now: Steady) -> Machines {
        let is_up = |node: &Node| {
            let heard = self.recent(node, now)?;
            let can_start = node.is_member && !node.is_to_be_left() && now < node.until;
            let is_avoided = node.is_cut_off(now) && self.has_refuge();
            (can_start && !is_avoided).then(|| heard.capacity.clone())
        };
        let connected = self.nodes.iter().filter(|(name, _)| self.may_reach_storage(name));
        connected.filter_map(|(name, node)| Some((name.clone(), is_up(node)?))).collect()
    }

    fn members(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| node.is_member)
    }

    /// The newest renewal of a machine, unless some in a row are missing or its features are still unknown.
    fn recent<'a>(&self, node: &'a Node, now: Steady) -> Option<&'a LastRenewal> {
        let silence_max = Duration::from_millis(self.state.lease_ms) / 2;
        let heard = node.heard.as_ref().filter(|heard| now.since(heard.at) < silence_max)?;
        heard.capacity.host.is_some().then_some(heard)
    }

    fn answer_all(&mut self, now: Steady, effects: &mut Vec<Effect>) {
        let names: Vec<HostName> = self.nodes.keys().cloned().collect();
        names.iter().for_each(|name| self.answer(now, name, effects));
        self.next_check = now;
    }

    fn add_node(&mut self, now: Steady, name: HostName) {
        let wait = lease_end(self.state.longest_lease_ms());
        let until = if Canary::LeaderCountsOn.is_on() { now } else { now + wait };
        let node = Node {
            is_member: false,
            in_maintenance: false,
            until,
            up_since: now,
            shuts_down_since: None,
            heard: None,
            plan: None,
            reach: Reach::Unknown,
        };
        self.nodes.entry(name).or_insert(node);
    }

    fn set_nodes(&mut self, now: Steady, nodes: BTreeMap<HostName, bool>) {
        for node in self.nodes.values_mut() {
            (node.is_member, node.in_maintenance) = (false, false);
        }
        for (name, in_maintenance) in nodes {
            self.add_node(now, name.clone());
            if let Some(node) = self.nodes.get_mut(&name) {
                (node.is_member, node.in_maintenance) = (true, in_maintenance);
            }
        }
    }

    /// Whether decisions of earlier leaders are void: the state has a batch of this one.
    fn is_in_office(&self) -> bool {
        self.state.term == self.term || Canary::AnswerBeforeOffice.is_on()
    }

    fn applied(&mut self, now: Steady, state: State, effects: &mut Vec<Effect>) {
        let before = std::mem::replace(&mut self.state, state);
        let decided = (self.state.term, self.state.number);
        let is_decided = |proposal: &Proposal| (proposal.batch.term, proposal.batch.number) <= decided;
        let mut changed = BTreeSet::new();
        if let Some(proposal) = self.proposal.take_if(|proposal| is_decided(proposal)) {
            changed.extend(proposal.leaves);
        }
        let lengths = |state: &State| (state.lease_ms, state.former_lease_ms);
        if lengths(&before) != lengths(&self.state) {
            self.leases_since = now;
        }
        // Do not wait for the next renewals of the machines that this concerns.
        for (_, old, new) in before.vms.changes(&self.state.vms) {
            for placement in [old, new].into_iter().flatten().map(|vm| &vm.placement) {
                let moves_to = placement.migration.as_ref().map(|migration| &migration.to);
                changed.extend(placement.node.iter().chain(moves_to).cloned());
            }
        }
        // All have to learn that they may stop before the first of them takes the quorum along.
        let stopping = self.nodes.iter().filter(|(_, node)| node.shuts_down_since.is_some());
        changed.extend(stopping.map(|(name, _)| name.clone()));
        changed.iter().for_each(|name| self.answer(now, name, effects));
        self.next_check = now;
    }

    fn renewed(&mut self, now: Steady, from: HostName, renewal: Renewal, effects: &mut Vec<Effect>) {
        let Some(node) = self.nodes.get_mut(&from).filter(|node| node.is_member) else { return };
        let Renewal {
            boot,
            sent,
            mut capacity,
            guests,
            shuts_down,
            mut statuses,
            first_version,
            unreachable,
        } = renewal;
        let is_excessive = capacity.host.as_ref().is_some_and(|host| {
            host.features.len() > MAX_FEATURES
                || host.bridge_faults.keys().any(|it| !capacity.bridges.contains(it))
        });
        if is_excessive
            || unreachable.as_ref().is_some_and(|missed| missed.len() > MAX_PROBED)
            || statuses.len() > MAX_STATUSES
            || guests.len() > MAX_GUESTS
            || !check_bridges(&capacity.bridges, MAX_MACHINE_BRIDGES)
        {
            return; // No agent sends that.
        }
        let heard = node.heard.as_ref();
        if heard.is_some_and(|heard| heard.boot == boot && heard.sent > sent) {
            return; // It was overtaken.
        }
        if now >= node.until || heard.is_none_or(|heard| heard.boot != boot) {
            node.up_since = now;
            self.next_check = now;
        }
        let is_brief = capacity.host.is_none();
        if let Some(heard) = heard.filter(|heard| is_brief && heard.boot == boot) {
            // Only its agent is new.
            (capacity.host, statuses) = (heard.capacity.host.clone(), heard.statuses.clone());
        }
        let is_known = heard.is_some_and(|heard| {
            heard.is_brief == is_brief
                && heard.guests == guests
                && heard.capacity == capacity
                && heard.unreachable == unreachable
        });
        if !is_known || node.shuts_down_since.is_some() != shuts_down {
            self.next_check = now;
        }
        node.plan.take_if(|_| node.shuts_down_since.is_some() != shuts_down);
        node.shuts_down_since = shuts_down.then(|| node.shuts_down_since.unwrap_or(now));
        node.heard = Some(LastRenewal {
            at: now,
            boot,
            sent,
            capacity,
            guests,
            statuses,
            first_version,
            unreachable,
            is_brief,
        });
        self.answer(now, &from, effects);
    }

    /// Proposes what is due, one batch at a time.
    fn propose(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if let Some(proposal) = &mut self.proposal {
            if proposal.at + PROPOSE_AGAIN <= now.steady {
                proposal.at = now.steady;
                effects.push(Effect::Propose(proposal.batch.clone()));
            }
            return;
        }
        if now.steady < self.next_check || self.state.term > self.term {
            return;
        }
        let lease_ends = self.nodes.values().map(|node| node.until).filter(|until| *until > now.steady);
        self.next_check = lease_ends.fold(now.steady + CHECK_INTERVAL, Steady::min);
        let is_first = self.state.term < self.term;
        let steps = if is_first { Vec::new() } else { self.decide(now) };
        if steps.is_empty() && !is_first {
            return;
        }
        let number = if is_first { 1 } else { self.state.number + 1 };
        let batch = Batch { term: self.term, number, steps };
        let place = |step: &Step| match step {
            Step::Place { vm, .. } => self.state.vms.get(vm)?.placement.occupies().cloned(),
            _ => None,
        };
        let leaves = batch.steps.iter().filter_map(place).collect();
        effects.push(Effect::Propose(batch.clone()));
        self.proposal = Some(Proposal { batch, at: now.steady, leaves });
    }
}

impl Core for Manager {
    type Event = Event;
    type Effect = Effect;

    fn tick() -> Event {
        Event::Tick
    }

    fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Tick => {}
            Event::Nodes(nodes) => {
                self.set_nodes(now.steady, nodes);
                self.next_check = now.steady;
            }
            Event::PoolsDown(pools) => {
                self.pools_down = pools;
                self.answer_all(now.steady, effects);
            }
            Event::Storage(storage) => (self.storage, self.next_check) = (storage, now.steady),
            Event::Applied(state) => self.applied(now.steady, state, effects),
            Event::Renewal { from, renewal } => self.renewed(now.steady, from, renewal, effects),
        }
        self.propose(now, effects);
    }

    fn next_wakeup(&self) -> Option<Steady> {
        Some(self.proposal.as_ref().map_or(self.next_check, |proposal| proposal.at + PROPOSE_AGAIN))
    }
}
