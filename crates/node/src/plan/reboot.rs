//! Reboots machines one by one, or powers one off. VMs leave first, and all placement groups stay writable.

use super::{Plan, Seen, Step};
use cairn_ha::VmName;
use cairn_mon_api::power::{PowerJob, Shutdown, Turn};
use cairn_mon_api::{NodeCommand, Request, StopCheck, StopRisk, Work};
use cairn_types::{HostName, OsdId};
use std::collections::BTreeMap;

/// Failed migrations of one VM after which the job gives up.
const FAILED_MOVES_MAX: u8 = 3;

/// Each machine enters maintenance, is drained, shuts down, reports another boot id, and leaves maintenance.
///
/// The machine that runs the job may be among them. Its next agent starts from the first turn, and finds by the boot ids
/// that these are done.
#[derive(Clone, Debug)]
pub struct Reboot {
    /// The first of its turns is the current one.
    job: PowerJob,
    checks: BTreeMap<String, StopCheck>,
    phase: Phase,
    /// The failed migrations of the current machine's VMs before its turn.
    failed_before: BTreeMap<VmName, u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Draining,
    /// The machine was told to shut down, and the maps still show its daemons.
    Ordered,
    Gone,
}

fn maintenance(node: &HostName, on: bool) -> Request {
    Request::Node(NodeCommand::Maintenance { name: node.clone(), on })
}

impl Reboot {
    /// The plan of a task.
    pub fn new(job: PowerJob) -> Reboot {
        Reboot { job, checks: BTreeMap::new(), phase: Phase::Draining, failed_before: BTreeMap::new() }
    }

    /// What keeps the cluster's storage from doing without a machine.
    fn obstacle(&self, node: &HostName, seen: &Seen) -> Option<Step> {
        let Some(check) = self.checks.get(node.as_str()) else {
            return Some(Step::Wait(format!("waiting for the state of {node}")));
        };
        let risk = check.risks.iter().find(|risk| !matches!(risk, StopRisk::Vm(_)))?;
        let is_whole =
            seen.is_steady() && seen.is_clean() && seen.status.mon.quorum.len() == seen.mon_map.mons.len();
        // The check is older than `seen`, so only what no recovery can change is final.
        let is_final = match risk {
            StopRisk::Quorum { .. } => seen.mon_map.mons.len() < 3,
            StopRisk::Pool { pool, .. } => {
                seen.osd_map.pool_by_name(pool).is_some_and(|(_, pool)| pool.size <= pool.min_size)
            }
            _ => false,
        };
        Some(if is_whole && is_final {
            Step::Blocked(format!("the cluster cannot do without {node}: {risk}"))
        } else {
            Step::Wait(format!("waiting until {node} may be switched off: {risk}"))
        })
    }

    /// What the VMs that are still on a machine mean.
    fn guests(&mut self, node: &HostName, seen: &Seen) -> Option<Step> {
        let mut left = 0;
        for (name, vm) in seen.vms.vms.iter() {
            let placement = &vm.placement;
            if placement.occupies() != Some(node)
                && placement.migration.as_ref().is_none_or(|it| it.to != *node)
            {
                continue;
            }
            let before = *self.failed_before.entry(name.clone()).or_insert(placement.failed_moves);
            if placement.failed_moves >= before.saturating_add(FAILED_MOVES_MAX) {
                return Some(Step::Blocked(format!(
                    "VM {name} cannot leave {node}: see `cairn vm why {name}`"
                )));
            }
            left += 1;
        }
        (left > 0).then(|| Step::Wait(format!("waiting for the VMs to leave {node}: {left} left")))
    }

    fn take_down(&mut self, Turn { node, boot, .. }: &Turn, is_serviced: bool, seen: &Seen) -> Step {
        let is_careful = !self.job.is_forced;
        if let Some(step) = self.obstacle(node, seen).filter(|_| is_careful) {
            return step;
        }
        if !is_serviced {
            return Step::Change(vec![maintenance(node, true)]);
        }
        if let Some(step) = self.guests(node, seen).filter(|_| is_careful) {
            return step;
        }
        self.phase = Phase::Ordered;
        Step::Work(node.clone(), Work::Shutdown(Shutdown { boot: *boot, stays_off: self.job.stays_off }))
    }

    /// `None` when the turn of a machine that has rebooted is over.
    fn take_back(
        &self,
        Turn { node, osds, was_in_maintenance, .. }: &Turn,
        is_serviced: bool,
        seen: &Seen,
    ) -> Option<Step> {
        let name = node.to_string();
        Some(if let Some(osd) = osds.iter().find(|osd| seen.exists(**osd) && !seen.is_up(**osd)) {
            Step::Wait(format!("waiting until {osd} of {node} is up again"))
        } else if seen.mon_map.mons.contains_key(&name) && !seen.status.mon.quorum.contains(&name) {
            Step::Wait(format!("waiting until the monitor of {node} is in the quorum"))
        } else if is_serviced && !was_in_maintenance {
            Step::Change(vec![maintenance(node, false)])
        } else if self.job.turns.len() > 1 && !(seen.is_steady() && seen.is_clean()) {
            Step::Wait(format!("{node} is back; waiting until all placement groups are active+clean"))
        } else {
            return None;
        })
    }
}

impl Plan for Reboot {
    fn stops(&self) -> Vec<OsdId> {
        Vec::new()
    }

    fn needs_reports(&self) -> bool {
        true
    }

    fn node_checks(&mut self) -> Option<&mut BTreeMap<String, StopCheck>> {
        Some(&mut self.checks)
    }

    fn is_stopping(&self) -> bool {
        self.phase == Phase::Ordered
    }

    fn undo(&self, seen: &Seen) -> Vec<Request> {
        let is_own = |turn: &&Turn| {
            self.phase == Phase::Draining
                && !turn.was_in_maintenance
                && seen.nodes.nodes.contains_key(&turn.node)
        };
        Vec::from_iter(self.job.turns.first().filter(is_own).map(|turn| maintenance(&turn.node, false)))
    }

    fn next(&mut self, seen: &Seen) -> Step {
        while let Some(turn) = self.job.turns.first().cloned() {
            let node = &turn.node;
            let Some(info) = seen.nodes.nodes.get(node) else {
                return Step::Blocked(format!("{node} was removed from the cluster"));
            };
            let is_serviced = info.maintenance_since.is_some();
            let has_rebooted =
                seen.report_of(node).and_then(|report| report.boot).map(|boot| boot.id != turn.boot);
            let is_down = self.checks.get(node.as_str()).is_some_and(|check| check.is_down);
            // The monitors do not judge a machine that only runs VMs.
            let is_bare = turn.osds.is_empty() && !seen.mon_map.mons.contains_key(node.as_str());
            let is_down = is_down || is_bare && self.phase == Phase::Ordered && !seen.has_mgr(node.as_str());
            if has_rebooted == Some(true) || is_down && is_serviced {
                self.phase = Phase::Gone;
            }
            let step = match (self.phase, has_rebooted) {
                (Phase::Gone, _) if self.job.stays_off => None,
                (_, Some(true)) => self.take_back(&turn, is_serviced, seen),
                (Phase::Gone, _) => {
                    Some(Step::Wait(format!("waiting for {node} to boot; it is in maintenance")))
                }
                (Phase::Ordered, _) => {
                    Some(Step::Wait(format!("waiting for {node} to shut down; it is in maintenance")))
                }
                (Phase::Draining, None) => Some(Step::Wait(format!("waiting for a report of {node}"))),
                (Phase::Draining, Some(false)) => Some(self.take_down(&turn, is_serviced, seen)),
            };
            if let Some(step) = step {
                return step;
            }
            self.job.turns.remove(0);
            (self.phase, self.failed_before) = (Phase::Draining, BTreeMap::new());
        }
        Step::Done
    }
}
