//! What the monitors know of the cluster, and the mgr does not learn from OSDs.

use cairn_ha::{Moment, Phase, Reason, Vm};
use cairn_mon_api::{NodeMap, NodeStatus, Status, StopCheck, Task, TaskId};
use cairn_types::{HostName, MonMap, Timestamp};
use std::collections::BTreeMap;

/// Answers of the monitors to several queries, one soon after the other.
#[derive(Clone, PartialEq, Debug)]
pub struct Overview {
    /// The data of `cairn status`.
    pub status: Status,
    /// The monitors.
    pub mons: MonMap,
    /// The machines.
    pub nodes: NodeMap,
    /// What machines have reported.
    pub reports: Vec<NodeStatus>,
    /// Whether each machine may be stopped now.
    pub stop_checks: BTreeMap<String, StopCheck>,
    /// The VMs.
    pub vms: cairn_ha::State,
    /// Work of machines.
    pub tasks: Vec<(TaskId, Task)>,
    /// The availability of VMs and machines.
    pub history: Vec<cairn_mon_api::history::Record>,
    /// Schedules, and the state of backups.
    pub schedules: cairn_mon_api::ScheduleMap,
}

/// The end of a VM's interruption that nobody had asked for: it was started again by itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failover {
    /// The machine on which it runs now.
    pub node: HostName,
    /// Time at which it ran again.
    pub ended: Timestamp,
    /// Time from the interruption until then.
    pub took_ms: u64,
}

impl Failover {
    /// Returns the last failover of a VM. `None` if its last interruption was wanted, or is not over.
    pub fn of(vm: &Vm) -> Option<Failover> {
        let timeline = &vm.placement.timeline;
        let (began, Moment::Interrupted(why)) = timeline.first()? else { return None };
        let is_failure =
            matches!(why, Reason::MachineLost(_) | Reason::MachineRestarted(_) | Reason::Failed(_));
        let (ended, _) = timeline.iter().rfind(|(_, moment)| *moment == Moment::Started)?;
        // Without a new place, its old process went on.
        let is_new = timeline.iter().any(|(_, moment)| matches!(moment, Moment::Placed(_)));
        let node = vm.placement.occupies().filter(|_| vm.placement.phase == Phase::Started)?.clone();
        (is_failure && is_new).then_some(Failover { node, ended: *ended, took_ms: ended.since_ms(*began) })
    }
}
