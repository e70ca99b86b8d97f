//! The order in which things stop: guests first, then the monitors and OSDs that they need.

use super::{Manager, Node};
use crate::timing::{LINGER, LINGER_IF_NEEDED};
use crate::{Step, Vm};
use cairn_core::Steady;
use cairn_types::{HostName, Level};

/// Fewest machines that serve without any one of them.
const REDUNDANT_FROM: usize = 3;

impl Manager {
    /// Whether a machine that is being shut down may stop its daemons.
    pub(super) fn may_stop(&self, name: &HostName, now: Steady) -> bool {
        let since = self.nodes.get(name).and_then(|node| node.shuts_down_since);
        let Some(since) = since.filter(|_| self.level > Level::FIRST) else { return false };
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

    /// Ends the shutdown of the cluster when half of the machines that are up have restarted. Not all have to: one may
    /// have another supply.
    pub(super) fn powered_on(&self, now: Steady) -> Option<Step> {
        let shutdown = self.state.shutdown.filter(|_| self.is_settled(now))?;
        let up = || self.members().filter_map(|node| self.recent(node, now));
        let restarted = up().filter(|heard| heard.first_version >= shutdown.version).count();
        (restarted > 0 && restarted * 2 >= up().count()).then_some(Step::PoweredOn(shutdown.version))
    }
}
