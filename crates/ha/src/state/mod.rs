//! The state that all monitors agree on: VMs, rules, and which sessions are fenced.
//!
//! It is plain data. [`State::run`] carries out a request of a user or of a VM's process, and
//! [`State::decide`] the decisions of the leader. Neither reads a clock or depends on anything but its
//! arguments.

mod command;
mod migration;
mod processors;
mod rule;
mod step;
#[cfg(test)]
mod tests;
mod vm;

pub use command::{Command, Done};
pub use processors::{CpuUse, Processor};
pub use rule::Rule;
pub use step::{Batch, Step};
pub use vm::{
    End, Leave, Migration, Moment, Phase, Placement, Reason, Requested, Restart, Spec, Startup, Vm,
};

use crate::timing::LEASE_MS_DEFAULT;
use crate::{Incarnation, Refusal, RuleId, VmName};
use cairn_types::{HostName, SessionId, SharedMap, Since, Timestamp};
use serde::{Deserialize, Serialize};

/// Rules that may have been added since the copy with which monitors continue.
const RULES_LOST_MAX: u32 = 1 << 10;

/// A process that may still exist, although its incarnation is over.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fence {
    pub vm: VmName,
    pub incarnation: Incarnation,
    /// The machine that has to confirm that it is gone.
    pub node: HostName,
}

/// A shutdown of the whole cluster: all guests shut down, and none starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shutdown {
    /// The first version of the state that has it. It ends when the machines have restarted since.
    pub version: u64,
    /// Seconds that each guest has to shut down.
    pub timeout_s: u32,
}

/// All VMs and rules of a cluster. Clones are cheap, and so is the difference between two versions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct State {
    /// Version of the state. It increases with every change.
    pub version: u64,
    /// Number of the leader whose decisions count, and of its newest batch.
    pub term: u64,
    /// Number of the newest batch in that term.
    pub number: u64,
    /// The newest incarnation of any VM.
    pub last_incarnation: Incarnation,
    /// The newest rule, also if it was removed.
    pub last_rule: RuleId,
    /// Length of the lease of machines, in milliseconds.
    pub lease_ms: u64,
    /// Length of the lease that some machine may still hold from before the last change of its length.
    pub former_lease_ms: u64,
    /// The VMs by name.
    pub vms: SharedMap<VmName, Vm>,
    /// The rules by number.
    pub rules: SharedMap<RuleId, Rule>,
    /// Sessions of incarnations that are over. **Each of them has to be in the blocklist of the OSD map, from
    /// the same transaction on, and must not expire there while it is in this list.** After that it is an
    /// ordinary entry with an ordinary duration.
    pub fenced: SharedMap<SessionId, Fence>,
    /// Set while the cluster is shut down.
    #[serde(default, with = "Since::<2>")]
    pub shutdown: Option<Shutdown>,
    /// The processors of the machines. They are neither stored nor sent: the leader has them from the renewals.
    #[serde(skip)]
    pub processors: std::collections::BTreeMap<HostName, Processor>,
    /// Neither stored nor sent: the leader has them from other maps.
    #[serde(skip)]
    pub sites: Sites,
}

/// Where machines stand.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sites {
    /// The room of each machine, if the cluster is stretched over two.
    pub rooms: std::collections::BTreeMap<HostName, HostName>,
    /// Machines that run only those VMs whose rules name them.
    pub witnesses: std::collections::BTreeSet<HostName>,
}

impl Sites {
    /// Whether `site` is this machine, or its room.
    pub fn is_at(&self, node: &HostName, site: &HostName) -> bool {
        node == site || self.rooms.get(node) == Some(site)
    }
}

impl Default for State {
    fn default() -> Self {
        State {
            version: 0,
            term: 0,
            number: 0,
            last_incarnation: Incarnation(0),
            last_rule: RuleId(0),
            lease_ms: LEASE_MS_DEFAULT,
            former_lease_ms: LEASE_MS_DEFAULT,
            vms: SharedMap::new(),
            rules: SharedMap::new(),
            fenced: SharedMap::new(),
            shutdown: None,
            processors: Default::default(),
            sites: Sites::default(),
        }
    }
}

impl State {
    /// Returns a VM, or the error for the user.
    pub(crate) fn known(&self, vm: &VmName) -> Result<&Vm, Refusal> {
        self.vms.get(vm).ok_or_else(|| Refusal::NoVm { vm: vm.clone() })
    }

    /// Returns what owners have asked for, without where VMs are and all that the leader decides.
    pub fn without_placements(&self) -> State {
        let mut state = State {
            vms: self.vms.clone(),
            rules: self.rules.clone(),
            last_rule: self.last_rule,
            lease_ms: self.lease_ms,
            former_lease_ms: self.longest_lease_ms(),
            ..State::default()
        };
        for vm in self.vms.keys() {
            if let Some(vm) = state.vms.get_mut(vm) {
                vm.placement = Placement::new(Timestamp(0));
            }
        }
        state
    }

    /// Returns the state with which monitors continue that have lost all data but
    /// [`State::without_placements`]. `above` is above all numbers that they gave out.
    ///
    /// Nobody knows where the VMs are. Machines kill their processes, and those that are to run are started
    /// anew. See [`Manager`](crate::manager::Manager::new).
    pub fn rebuilt(&self, above: u64, now: Timestamp) -> State {
        let mut state = self.without_placements();
        (state.version, state.term, state.last_incarnation) = (above, above, Incarnation(above));
        state.last_rule = RuleId(self.last_rule.0.saturating_add(RULES_LOST_MAX));
        for name in self.vms.keys() {
            if let Some(vm) = state.vms.get_mut(name) {
                let phase = if vm.is_wanted() { Phase::Recovery } else { Phase::Stopped };
                vm.placement.enter(phase, Reason::Rebuilt, now);
                vm.placement.interrupt(now);
            }
        }
        state
    }

    /// The longest lease that a machine may hold.
    pub(crate) fn longest_lease_ms(&self) -> u64 {
        self.lease_ms.max(self.former_lease_ms)
    }
}
