//! The order in which things stop: guests first, then the monitors and OSDs that they need.

use super::{Manager, Node};
use crate::timing::{LINGER, LINGER_IF_NEEDED, SHUTDOWN_MAX};
use crate::{Canary, Order, Step, Vm};
use cairn_core::Steady;
use cairn_types::HostName;

/// Fewest machines that serve without any one of them.
const REDUNDANT_FROM: usize = 3;
/// A deadline that never comes, in seconds. Processes of earlier releases follow it, too.
const NEVER_S: u32 = u32::MAX;

impl Manager {
    /// Whether a machine that is being shut down may stop its daemons.
    pub(super) fn may_stop(&self, name: &HostName, now: Steady) -> bool {
        let since = self.nodes.get(name).and_then(|node| node.shuts_down_since);
        let Some(since) = since else { return false };
        let is_out = |node: &&Node| node.shuts_down_since.is_some() || self.recent(node, now).is_none();
        let is_spare = self.members().count() >= REDUNDANT_FROM && self.members().filter(is_out).count() == 1;
        let lingers = now < since + if is_spare { LINGER } else { LINGER_IF_NEEDED };
        let holds_it = |node: &Node| now < node.until && (lingers || self.shuts_down(node));
        !self.state.vms.values().filter_map(|vm| self.nodes.get(vm.placement.occupies()?)).any(holds_it)
    }

    /// Whether a machine is being shut down, by itself or with the cluster.
    pub(super) fn shuts_down(&self, node: &Node) -> bool {
        node.shuts_down_since.is_some() || self.state.shutdown.is_some()
    }

    /// The time that a guest has to shut down, if it is not the default.
    pub(super) fn timeout_s(&self, vm: &Vm) -> Option<u32> {
        vm.placement.timeout_s.or(self.state.shutdown.map(|shutdown| shutdown.timeout_s))
    }

    /// Whether a guest that is asked to shut down keeps its power if it does not. Its machine cannot wait for ever.
    pub(super) fn spares(&self, vm: &Vm) -> bool {
        let node = vm.placement.occupies().and_then(|node| self.nodes.get(node));
        vm.placement.asked.is_some() && !node.is_some_and(|node| self.shuts_down(node))
    }

    pub(super) fn order_to_shut_down(&self, vm: &Vm) -> Order {
        if self.spares(vm) && !Canary::CutUnasked.is_on() {
            return Order::ShutDownWithin(NEVER_S);
        }
        let restores = vm.placement.was_spared() && !Canary::SparedForEver.is_on();
        let default = restores.then_some(SHUTDOWN_MAX.as_secs() as u32);
        self.timeout_s(vm).or(default).map_or(Order::ShutDown, Order::ShutDownWithin)
    }

    /// Ends the shutdown of the cluster when half of the machines that are up have restarted. Not all have to: one may
    /// have another supply.
    pub(super) fn powered_on(&self, now: Steady) -> Option<Step> {
        let shutdown = self.state.shutdown.filter(|_| self.is_settled(now))?;
        let up = || self.members().filter_map(|node| self.recent(node, now));
        let restarted = up().filter(|heard| heard.first_version >= shutdown.version).count();
        (restarted > 0 && restarted * 2 >= up().count()).then_some(Step::PoweredOn(shutdown.version))
    }
}
