//! OSDs on partitions of one disk. The monitors remember them, because a dead disk is in no report.

use super::crush::Topology;
use super::{Draft, OsdRecord, OsdState, Refusal};
use crate::service::health::{View, add, count_of};
use cairn_crush::layout::Layout;
use cairn_mon_api::{Disk, LeaderCommand, Reply, Request, TreeNode};
use cairn_types::{Health, HealthCode, HostName, OsdId, Severity};

fn disk_of(state: &OsdState, osd: OsdId) -> Option<&String> {
    state.records.get(&osd)?.disk.as_ref()
}

fn has_store(state: &OsdState, osd: OsdId) -> bool {
    state.maps.current().osds.get(&osd).is_some_and(|info| !info.is_destroyed())
}

/// The requests that record what a machine reports of its OSDs' disks.
pub(super) fn news(state: &OsdState, topology: &Topology, host: &HostName, disks: &[Disk]) -> Vec<Request> {
    let mut requests = Vec::new();
    for disk in disks {
        // Cheap enclosures give all their disks one serial number.
        let is_unique = disks.iter().filter(|other| other.serial == disk.serial).count() == 1;
        let name = disk.serial.as_ref().filter(|_| is_unique).unwrap_or(&disk.path);
        for (osd, device) in &disk.osds {
            let name = (*device != disk.path).then_some(name);
            if name != disk_of(state, *osd)
                && state.maps.current().is_up(*osd)
                && topology.host(*osd) == host.as_str()
            {
                requests.push(Request::Leader(LeaderCommand::OsdDisk((*osd, name.cloned()))));
            }
        }
    }
    requests
}

pub(super) fn record(draft: &mut Draft<'_>, osd: OsdId, disk: Option<String>) -> Result<Reply, Refusal> {
    draft.osd(osd)?;
    let record = draft.next.osd_records.get(&osd).cloned().unwrap_or_default();
    draft.next.osd_records.insert(osd, OsdRecord { disk, ..record });
    Ok(Reply::Done)
}

/// The other OSDs that have their stores on the disk of this one.
pub(super) fn neighbours(state: &OsdState, topology: &Topology, osd: OsdId) -> Vec<OsdId> {
    let Some(disk) = disk_of(state, osd) else { return Vec::new() };
    let same = state.records.iter().filter(|(_, record)| record.disk.as_ref() == Some(disk));
    same.map(|(other, _)| *other)
        .filter(|&other| {
            other != osd && has_store(state, other) && topology.host(other) == topology.host(osd)
        })
        .collect()
}

pub(super) fn add_to_tree(state: &OsdState, mut tree: Vec<TreeNode>) -> Vec<TreeNode> {
    let topology = Topology::of(&state.maps.current().crush);
    tree.iter_mut().for_each(|node| node.same_disk = neighbours(state, &topology, OsdId(node.id)));
    tree
}

/// Warns of pools whose rule may choose two OSDs of one disk.
pub(super) fn check(view: View<'_>, topology: &Topology, health: &mut Health) {
    let (state, map) = (&view.state.services.osd, view.state.osd_map());
    let pairs_of = |osd: OsdId| neighbours(state, topology, osd).into_iter().map(move |other| (osd, other));
    let pairs: Vec<_> =
        map.osds.keys().copied().filter(|osd| has_store(state, *osd)).flat_map(pairs_of).collect();
    let Some(Ok(layout)) = (!pairs.is_empty()).then(|| Layout::of(map)) else { return };
    let exposed = map.pools.iter().filter(|(_, pool)| pool.size > 1).filter_map(|(&id, pool)| {
        let rule = layout.rule(id)?;
        let (a, b) = pairs
            .iter()
            .find(|(a, b)| rule.domain(a.0).zip(rule.domain(b.0)).is_some_and(|(a, b)| a != b))?;
        Some(format!("pool '{}' may have replicas on both {a} and {b}, which share a disk", pool.name))
    });
    let detail: Vec<String> = exposed.collect();
    let summary = format!("{} may keep several replicas on one disk", count_of(detail.len() as u64, "pool"));
    let step = "`cairn pool set POOL --failure-domain host`";
    add(health, HealthCode::PoolSharedDisk, Severity::Warning, summary, detail, step);
}
