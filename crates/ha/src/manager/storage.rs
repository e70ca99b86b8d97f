//! Machines that reach a monitor but not the OSDs. They get no lease while their VMs have a better place, and the
//! ordinary failover follows. That costs the guests their memory, so it needs proof that they can write elsewhere.

use super::{Manager, Node};
use crate::placement::whatif;
use crate::timing::CUT_OFF_AFTER;
use crate::{Canary, Guest, Halt, Incarnation, NoPlace, State, VmName};
use cairn_core::Steady;
use cairn_types::{HostName, PoolId, SocketAddrs};
use std::collections::BTreeSet;

/// What the monitors know of the storage.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Storage {
    /// One OSD that is up on each machine.
    pub osds: BTreeSet<SocketAddrs>,
    /// The pools that are known to serve whoever reaches these OSDs.
    pub serving: BTreeSet<PoolId>,
    /// The machines of a room in which no OSD is up, while the other room serves.
    pub dark: BTreeSet<HostName>,
    /// Machines that are known to miss the OSDs of the other room, which serves. They need not probe.
    pub severed: BTreeSet<HostName>,
}

/// Whether a machine reaches the OSDs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reach {
    /// It has not probed them.
    Unknown,
    All,
    /// It has missed some since this time.
    Partial(Steady),
    /// It misses some, and its lease is withheld.
    Evicted,
}

impl Node {
    /// Whether a guest waits for its disks, or is still opening them.
    fn waits(&self, guest: Incarnation) -> bool {
        self.heard.as_ref().is_some_and(|heard| {
            heard.guests.get(&guest) == Some(&Guest::Starting)
                || heard.statuses.get(&guest).is_some_and(|status| status.halt == Some(Halt::WaitsForStorage))
        })
    }

    pub(super) fn is_cut_off(&self, now: Steady) -> bool {
        match self.reach {
            Reach::Partial(since) => now >= since + CUT_OFF_AFTER,
            reach => reach == Reach::Evicted,
        }
    }
}

impl Manager {
    /// Whether any machine that can run VMs has proved that it reaches the OSDs.
    pub(super) fn has_refuge(&self) -> bool {
        let has_memory = |node: &Node| node.heard.as_ref().is_some_and(|heard| heard.capacity.memory_mib > 0);
        self.members().any(|node| node.reach == Reach::All && has_memory(node))
    }

    /// A machine of a dark room has to prove it, because a new leader may not know yet that it is cut off.
    pub(super) fn may_reach_storage(&self, name: &HostName) -> bool {
        !self.storage.severed.contains(name)
            && (!self.storage.dark.contains(name) || self.nodes[name].reach == Reach::All)
    }

    /// Decides whether machines probe the OSDs, and whose lease is withheld.
    pub(super) fn judge_storage(&mut self, state: &State, now: Steady) {
        let judge = |node: &Node| match self.recent(node, now).and_then(|heard| heard.unreachable.as_ref()) {
            None => Reach::Unknown,
            Some(missed) if missed.is_disjoint(&self.storage.osds) => Reach::All,
            Some(_) if matches!(node.reach, Reach::Unknown | Reach::All) => Reach::Partial(now),
            Some(_) => node.reach,
        };
        let judge = |(name, node): (&HostName, &Node)| match node.reach {
            _ if !self.storage.severed.contains(name) => judge(node),
            Reach::Evicted => Reach::Evicted,
            _ => Reach::Partial(Steady(0)),
        };
        let judged: Vec<Reach> = self.nodes.iter().map(judge).collect();
        self.nodes.values_mut().zip(judged).for_each(|(node, reach)| node.reach = reach);
        let is_in_doubt = |node: &Node| {
            let mut guests = self.recent(node, now).into_iter().flat_map(|heard| heard.guests.keys());
            matches!(node.reach, Reach::Partial(_) | Reach::Evicted) || guests.any(|guest| node.waits(*guest))
        };
        let has_doubt = !self.storage.dark.is_empty() || self.members().any(is_in_doubt);
        self.wants_probes = has_doubt && !Canary::StorageIgnored.is_on();

        let cut_off = self.nodes.iter().filter(|(_, node)| node.is_cut_off(now));
        let verdicts: Vec<_> =
            cut_off.map(|(name, _)| (name.clone(), self.must_evict(state, name, now))).collect();
        for (name, evicts) in verdicts {
            match self.nodes.get_mut(&name) {
                Some(node) if evicts => node.reach = Reach::Evicted,
                // It stays cut off, and gets no VMs.
                Some(node) if node.reach == Reach::Evicted => node.reach = Reach::Partial(Steady(0)),
                _ => {}
            }
        }
    }

    fn must_evict(&self, state: &State, name: &HostName, now: Steady) -> bool {
        let (node, mut refuges) = (&self.nodes[name], self.machines(now));
        if self.storage.severed.contains(name) {
            refuges.retain(|name, _| !self.nodes[name].is_cut_off(now));
            return whatif(state, &refuges, name).into_iter().any(|(vm, place)| {
                state.vms[&vm].spec.pools.is_disjoint(&self.pools_down)
                    && place.or_else(NoPlace::last_resort).is_ok()
            });
        }
        refuges.retain(|name, _| self.nodes[name].reach == Reach::All || Canary::EvictWithoutRefuge.is_on());
        let gains = |(vm, place): (VmName, Result<HostName, NoPlace>)| {
            let vm = &state.vms[&vm];
            (node.reach == Reach::Evicted || node.waits(vm.placement.incarnation))
                && vm.spec.pools.is_subset(&self.storage.serving)
                && place.or_else(NoPlace::last_resort).is_ok()
        };
        whatif(state, &refuges, name).into_iter().any(gains)
    }
}
