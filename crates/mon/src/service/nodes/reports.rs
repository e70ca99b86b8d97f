//! The machines' reports. Only the leader has them, in memory: a new leader has them again when each machine has
//! reported once.

use super::super::ClusterState;
use super::super::watch::{Observe, keep, ms};
use cairn_core::{Now, Steady};
use cairn_mon_api::{NodeId, NodeReport, NodeStatus, REPORTS_PER_ANSWER, SILENT_MAX};
use cairn_types::HostName;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Addresses that do not answer, each with the machines that have tried.
pub type Unreachable = BTreeMap<IpAddr, BTreeSet<HostName>>;

/// A report that has arrived.
#[derive(Clone, Debug)]
struct Received {
    at_ms: u64,
    clock_ahead_ms: i64,
    report: NodeReport,
}

/// What the leader keeps about machines.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    /// For each machine, the time since which this monitor knows of it.
    nodes: BTreeMap<NodeId, (HostName, u64)>,
    reports: BTreeMap<NodeId, Received>,
}

impl Observe for Watch {
    fn observe(&mut self, state: &ClusterState, now: Steady) {
        let nodes = state.services.nodes.nodes.iter();
        keep(&mut self.nodes, nodes.map(|(name, node)| (node.id, (name.clone(), ms(now)))));
        self.reports.retain(|id, _| self.nodes.contains_key(id));
    }
}

impl Watch {
    /// Takes a report. One of a machine that is not in the list, or that is too large, is dropped.
    pub fn report(&mut self, state: &ClusterState, name: &HostName, report: NodeReport, now: Now) {
        if let Some(node) = state.services.nodes.nodes.get(name).filter(|_| report.is_valid()) {
            let clock_ahead_ms =
                i64::try_from(report.time.0).unwrap_or(i64::MAX).saturating_sub_unsigned(now.wall.0);
            self.reports.insert(node.id, Received { at_ms: ms(now.steady), clock_ahead_ms, report });
        }
    }

    /// Returns for how many milliseconds a machine has not reported, and whether it has to this leader at all.
    pub fn silence(&self, node: NodeId, now: Steady) -> Option<(u64, bool)> {
        let reported_ms = self.reports.get(&node).map(|received| received.at_ms);
        Some((ms(now).saturating_sub(reported_ms.unwrap_or(self.nodes.get(&node)?.1)), reported_ms.is_some()))
    }

    /// Whether any machine reports its load.
    pub fn has_loads(&self) -> bool {
        self.reports.values().any(|received| received.report.load.is_some())
    }

    /// The reports that are not too old.
    pub fn fresh(&self, now: Steady) -> Vec<(&HostName, &NodeReport)> {
        let fresh = self
            .reports
            .iter()
            .filter(|(_, it)| u128::from(ms(now).saturating_sub(it.at_ms)) <= SILENT_MAX.as_millis());
        fresh.filter_map(|(id, it)| Some((&self.nodes.get(id)?.0, &it.report))).collect()
    }

    /// Returns the machines whose program was replaced, by reports that are not too old.
    pub fn replaced(&self, now: Steady) -> BTreeSet<HostName> {
        let is_replaced = |(_, Received { at_ms, report, .. }): &(&NodeId, &Received)| {
            report.is_program_replaced && u128::from(ms(now).saturating_sub(*at_ms)) <= SILENT_MAX.as_millis()
        };
        let replaced = self.reports.iter().filter(is_replaced);
        replaced.filter_map(|(id, _)| Some(self.nodes.get(id)?.0.clone())).collect()
    }

    /// Returns by how many milliseconds each machine's clock is ahead of this one, by reports that are not too old.
    pub fn clocks(&self, now: Steady) -> Vec<(HostName, i64)> {
        let is_fresh = |at_ms| u128::from(ms(now).saturating_sub(at_ms)) <= SILENT_MAX.as_millis();
        let fresh = self.reports.iter().filter(|(_, received)| is_fresh(received.at_ms));
        fresh
            .filter_map(|(id, received)| Some((self.nodes.get(id)?.0.clone(), received.clock_ahead_ms)))
            .collect()
    }

    /// Returns the addresses that other machines do not reach, by reports that are not too old.
    pub fn unreachable(&self, now: Steady) -> Unreachable {
        let mut found = Unreachable::new();
        for (id, Received { at_ms, report, .. }) in &self.reports {
            let is_fresh = u128::from(ms(now).saturating_sub(*at_ms)) <= SILENT_MAX.as_millis();
            let Some((name, _)) = self.nodes.get(id).filter(|_| is_fresh) else { continue };
            for addr in &report.unreachable {
                found.entry(*addr).or_default().insert(name.clone());
            }
        }
        found
    }

    /// Returns what is known of the machines with numbers above `after`, as many as one answer may have.
    pub fn status(&self, after: NodeId, now: Steady) -> Vec<NodeStatus> {
        let above = self.nodes.range(after..).filter(|(id, _)| **id > after);
        let status = |(&id, (name, since_ms)): (&NodeId, &(HostName, u64))| {
            let received = self.reports.get(&id);
            NodeStatus {
                id,
                name: name.clone(),
                silent_ms: ms(now).saturating_sub(received.map_or(*since_ms, |received| received.at_ms)),
                clock_ahead_ms: received.map_or(0, |received| received.clock_ahead_ms),
                report: received.map(|received| received.report.clone()),
            }
        };
        above.take(REPORTS_PER_ANSWER).map(status).collect()
    }
}

/// Drops the guests that have stopped or left since their machine's report.
pub fn drop_former_guests(state: &ClusterState, node: &mut NodeStatus) {
    let Some(load) = node.report.as_mut().and_then(|report| report.load.as_mut()) else { return };
    load.guests.retain(|guest| {
        let placement = state.services.vms.ha.vms.get(&guest.vm).map(|vm| &vm.placement);
        placement.is_some_and(|it| it.incarnation == guest.incarnation && it.occupies() == Some(&node.name))
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::health::{Quorum, View};
    use crate::service::nodes::health;
    use crate::service::nodes::tests::{cluster, name, put, run};
    use cairn_mon_api::{Content, DISKS_MAX, Disk, NodeCommand};
    use cairn_types::{Health, HealthCode, Timestamp};
    use std::time::Duration;

    #[test]
    fn the_newest_report_of_each_machine_is_kept() {
        let mut state = cluster();
        run(&mut state, put("n1", 1)).unwrap();
        run(&mut state, put("n2", 2)).unwrap();
        let mut watch = Watch::default();
        let start = Steady(0) + Duration::from_secs(60);
        watch.observe(&state, start);
        let now = Now { steady: start + Duration::from_secs(5), wall: Timestamp(50_000) };
        let report = |processors| NodeReport { time: Timestamp(48_000), processors, ..NodeReport::default() };
        watch.report(&state, &name("n1"), report(2), now);
        watch.report(&state, &name("n1"), report(4), now);
        watch.report(&state, &name("n3"), report(4), now);
        let disk = |_| Disk {
            path: "/dev/sda".to_owned(),
            size_bytes: 1,
            model: None,
            serial: None,
            smart: None,
            is_rotational: true,
            logs: Vec::new(),
            osds: Vec::new(),
            content: Content::Empty,
        };
        let too_large = NodeReport { disks: (0..=DISKS_MAX).map(disk).collect(), ..report(8) };
        watch.report(&state, &name("n1"), too_large, now);

        let later = now.steady + Duration::from_secs(1);
        let status = watch.status(NodeId(0), later);
        let shown: Vec<_> =
            status.iter().map(|node| (node.name.as_str(), node.silent_ms, node.clock_ahead_ms)).collect();
        assert_eq!(shown, [("n1", 1_000, -2_000), ("n2", 6_000, 0)]);
        assert_eq!((&status[0].report, &status[1].report), (&Some(report(4)), &None));
        assert_eq!(watch.status(NodeId(1), later), status[1..]);

        run(&mut state, NodeCommand::Remove { name: name("n1") }).unwrap();
        watch.observe(&state, later);
        assert_eq!(watch.status(NodeId(0), later).len(), 1);
    }

    #[test]
    fn health_names_an_address_that_does_not_answer() {
        let mut state = cluster();
        for n in 1..=3 {
            run(&mut state, put(&format!("n{n}"), n)).unwrap();
        }
        let mut watch = Watch::default();
        let now = Now { steady: Steady(0) + Duration::from_secs(60), wall: Timestamp(0) };
        watch.observe(&state, now.steady);
        for n in ["n1", "n2"] {
            let unreachable = vec![[10, 0, 0, 3].into()];
            watch.report(&state, &name(n), NodeReport { unreachable, ..NodeReport::default() }, now);
        }
        let check = |at: Steady| {
            let (quorum, unreachable) = (Quorum::default(), watch.unreachable(at));
            let (state, unreachable) = (&state, Some(&unreachable));
            let view = View {
                state,
                quorum: &quorum,
                digest: None,
                machines: None,
                unreachable,
                paths: None,
                now: now.wall,
            };
            let mut found = Health::default();
            health::check(view, &mut found);
            found.checks.get(&HealthCode::NodeAddressUnreachable).map(|check| check.summary.clone())
        };
        let says = "n3 does not answer at 10.0.0.3, tried by n1, n2".to_owned();
        assert_eq!(check(now.steady), Some(says));
        assert_eq!(check(now.steady + 2 * SILENT_MAX), None);
    }
}
