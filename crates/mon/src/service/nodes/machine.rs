//! Which daemons belong to which machine. CRUSH has the OSDs below a host of its name; its monitor and its mgr
//! have its name, too.

use crate::service::ClusterState;
use crate::service::health::{Quorum, count_of};
use crate::service::osd::crush::Topology;
use cairn_types::{MgrMap, OsdId, Timestamp};
use std::collections::BTreeMap;

/// The daemons of a machine, as far as the maps have them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Machine {
    /// Its OSDs, without those that were destroyed.
    pub osds: Vec<OsdId>,
    /// Number of its OSDs that are up.
    pub osds_up: usize,
    /// Whether it has a monitor.
    pub has_mon: bool,
    /// Whether its monitor is in the quorum.
    pub is_in_quorum: bool,
    /// Whether a mgr runs there.
    pub has_mgr: bool,
    /// Whether it is registered as a node, and since when it is in maintenance.
    pub node: Option<Option<Timestamp>>,
}

impl Machine {
    /// Whether none of its daemons runs. A machine that never had any is not down.
    pub fn is_down(&self) -> bool {
        (self.has_mon || !self.osds.is_empty()) && self.osds_up == 0 && !self.is_in_quorum && !self.has_mgr
    }

    /// Whether it is a registered node that is down. Health then names the machine instead of its daemons.
    pub fn is_missing(&self) -> bool {
        self.node.is_some() && self.is_down()
    }

    /// Its daemons in words, such as `2 OSDs, 1 monitor`. A mgr that does not run is not known.
    pub fn describe(&self) -> String {
        let counts = [(self.osds.len() as u64, "OSD"), (u64::from(self.has_mon), "monitor")];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        counts.map(|(count, what)| count_of(count, what)).collect::<Vec<_>>().join(", ")
    }
}

/// Names of the mgrs that run.
pub(in crate::service) fn mgrs(map: &MgrMap) -> impl Iterator<Item = &String> {
    map.active.iter().map(|(name, _)| name).chain(map.standbys.keys())
}

/// Returns all machines by name.
pub fn machines(state: &ClusterState, quorum: &Quorum) -> BTreeMap<String, Machine> {
    let mut machines: BTreeMap<String, Machine> = BTreeMap::new();
    for (name, node) in &state.services.nodes.nodes {
        // A local node has no mgr that would tell a stopped OSD from a stopped machine.
        let is_judged = !node.is_local() || node.maintenance_since.is_some();
        machines.entry(name.to_string()).or_default().node = is_judged.then_some(node.maintenance_since);
    }
    for name in state.mon_map().mons.keys() {
        let machine = machines.entry(name.clone()).or_default();
        (machine.has_mon, machine.is_in_quorum) = (true, quorum.members.contains(name));
    }
    for name in mgrs(state.mgr_map()) {
        machines.entry(name.clone()).or_default().has_mgr = true;
    }
    let osds = &state.osd_map().osds;
    for (host, members) in Topology::of(&state.osd_map().crush).by_host() {
        let known = members.into_iter().filter_map(|osd| Some((osd, osds.get(&osd)?)));
        for (osd, info) in known.filter(|(_, info)| !info.is_destroyed()) {
            let machine = machines.entry(host.to_owned()).or_default();
            machine.osds.push(osd);
            machine.osds_up += usize::from(info.up);
        }
    }
    machines
}
