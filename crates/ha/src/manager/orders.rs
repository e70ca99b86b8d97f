//! The answers to machines: the lease, and what to do with each incarnation.

use super::{Effect, Manager, Reach};
use crate::limits::MAX_CONFIRMATIONS;
use crate::timing::{STARTS_AT_ONCE, lease_end};
use crate::{Answer, Assignment, Canary, Incarnation, Order, Phase, Requested, Vm};
use cairn_core::Steady;
use cairn_types::HostName;
use cairn_types::Level;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

impl Manager {
    /// Answers the newest renewal of a machine, and so extends its lease. May be repeated.
    pub(super) fn answer(&mut self, now: Steady, name: &HostName, effects: &mut Vec<Effect>) {
        let moves = self.proposal.as_ref().is_some_and(|proposal| proposal.leaves.contains(name));
        if !self.is_in_office() || (moves && !Canary::AnswerWhileMoving.is_on()) {
            return;
        }
        self.boots.follow(&self.state, now);
        let orders = self.orders(name, now);
        let (level, may_stop) = (Level::OLDEST_RUNNING, self.may_stop(name, now));
        let lease_ms = self.state.lease_ms;
        let wait = if Canary::StartBeforeLeaseEnds.is_on() {
            lease_end(lease_ms) / 2
        } else if Canary::DriftIgnored.is_on() {
            Duration::from_millis(lease_ms)
        } else {
            lease_end(lease_ms)
        };
        let Some(node) =
            self.nodes.get_mut(name).filter(|node| node.is_member && node.reach != Reach::Evicted)
        else {
            return;
        };
        let Some(heard) = &node.heard else { return };
        let until = heard.at + wait;
        if until <= now {
            return; // The machine has to ask again.
        }
        node.until = node.until.max(until);
        let (boot, sent, version) = (heard.boot, heard.sent, self.state.version);
        // A new leader must not end the probes of a machine before it has judged them.
        let probes = self.wants_probes || heard.unreachable.as_ref().is_some_and(|missed| !missed.is_empty());
        let probe = if probes { self.storage.osds.clone() } else { BTreeSet::new() };
        effects.push(Effect::Answer {
            to: name.clone(),
            answer: Answer { boot, sent, lease_ms, version, orders, level, may_stop, probe },
        });
    }

    fn orders(&self, node: &HostName, now: Steady) -> BTreeMap<Incarnation, Assignment> {
        let there = self.state.vms.iter().filter(|(_, vm)| vm.placement.occupies() == Some(node));
        let there: Vec<_> = there.collect();
        let starts = self.starts(&there, now);
        let of_vm = |(name, vm): &(&crate::VmName, &Vm)| {
            let is_started = vm.placement.session.is_some();
            let order = match (vm.placement.phase, vm.requested) {
                (Phase::Stopping, Requested::Killed) => Order::Kill,
                (Phase::Stopping | Phase::Relocate, _) => self.order_to_shut_down(vm),
                _ if vm.placement.migration.as_ref().is_some_and(|it| it.listens.is_some()) => Order::Send,
                _ if is_started => Order::Keep,
                _ if starts.contains(&vm.placement.incarnation) => Order::Start,
                _ => Order::Hold,
            };
            (vm.placement.incarnation, Assignment { vm: (*name).clone(), order })
        };
        let arriving = self.state.vms.iter().filter_map(|(name, vm)| {
            let migration = vm.placement.migration.as_ref().filter(|migration| migration.to == *node)?;
            // A second process would not be accepted.
            let order = match migration.listens {
                Some(_) => Order::Keep,
                None if self.holds_return(name, vm, now) => Order::Hold,
                None => Order::Receive,
            };
            Some((migration.incarnation, Assignment { vm: name.clone(), order }))
        });
        let fenced = self.state.fenced.values().filter(|fence| fence.node == *node);
        let of_fence =
            fenced.map(|fence| (fence.incarnation, Assignment { vm: fence.vm.clone(), order: Order::Kill }));
        there.iter().map(of_vm).chain(arriving).chain(of_fence.take(MAX_CONFIRMATIONS)).collect()
    }

    /// The incarnations that may start now: a few at once, by priority, and only if their pools serve.
    fn starts(&self, there: &[(&crate::VmName, &Vm)], now: Steady) -> BTreeSet<Incarnation> {
        // A VM whose machine was lost before it started is to start there if the machine comes back first.
        let starting = |vm: &Vm| matches!(vm.placement.phase, Phase::Starting | Phase::Recovery);
        // VMs that wait for a pool keep nobody else waiting.
        let serves = |vm: &Vm| vm.spec.pools.is_disjoint(&self.pools_down);
        let is_busy = |vm: &Vm| starting(vm) && vm.placement.session.is_some() && serves(vm);
        let busy = there.iter().filter(|(_, vm)| is_busy(vm)).count();
        let can_start = |vm: &Vm| {
            starting(vm) && vm.placement.session.is_none() && serves(vm) && self.boots.has_turn(vm, now)
        };
        let mut ready: Vec<_> = there.iter().filter(|(_, vm)| can_start(vm)).collect();
        ready.sort_by_cached_key(|(name, _)| self.state.rank(name));
        let free = STARTS_AT_ONCE.saturating_sub(busy);
        ready.into_iter().take(free).map(|(_, vm)| vm.placement.incarnation).collect()
    }
}
