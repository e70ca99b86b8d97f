//! OSDs on partitions of one disk, or with their logs there. The monitors remember them, because a dead disk is in no report.

use super::crush::Topology;
use super::{Draft, OsdRecord, OsdState, Refusal};
use crate::service::health::{View, add, count_of};
use cairn_crush::layout::Layout;
use cairn_mon_api::{Disk, LeaderCommand, Reply, Request, TreeNode};
use cairn_types::{Health, HealthCode, HostName, OsdId, Severity};

fn disk_of(state: &OsdState, osd: OsdId) -> Option<&String> {
    state.records.get(&osd)?.disk.as_ref()
}

pub(super) fn log_of(state: &OsdState, osd: OsdId) -> Option<&String> {
    state.records.get(&osd)?.log_disk.as_ref()
}

fn has_store(state: &OsdState, osd: OsdId) -> bool {
    state.maps.current().osds.get(&osd).is_some_and(|info| !info.is_destroyed())
}

/// The requests that record what a machine reports of its OSDs' disks.
pub(super) fn news(state: &OsdState, topology: &Topology, host: &HostName, disks: &[Disk]) -> Vec<Request> {
    let mut requests = Vec::new();
    // Cheap enclosures give all their disks one serial number.
    let name_of = |disk: &Disk| {
        let is_unique = disks.iter().filter(|other| other.serial == disk.serial).count() == 1;
        disk.serial.as_ref().filter(|_| is_unique).unwrap_or(&disk.path).clone()
    };
    for disk in disks {
        let own = disk
            .osds
            .iter()
            .filter(|(osd, _)| state.maps.current().is_up(*osd) && topology.host(*osd) == host.as_str());
        for (osd, device) in own {
            let name = (*device != disk.path).then(|| name_of(disk));
            if name.as_ref() != disk_of(state, *osd) {
                requests.push(Request::Leader(LeaderCommand::OsdDisk((*osd, name))));
            }
            let log = disks.iter().find(|other| other.logs.contains(osd)).map(name_of);
            if log.as_ref() != log_of(state, *osd) {
                requests.push(Request::Leader(LeaderCommand::OsdLogDisk((*osd, log))));
            }
        }
    }
    requests
}

pub(super) fn record_log(
    draft: &mut Draft<'_>,
    osd: OsdId,
    log_disk: Option<String>,
) -> Result<Reply, Refusal> {
    draft.osd(osd)?;
    let record = draft.next.osd_records.get(&osd).cloned().unwrap_or_default();
    draft.next.osd_records.insert(osd, OsdRecord { log_disk, ..record });
    Ok(Reply::Done)
}

pub(super) fn record(draft: &mut Draft<'_>, osd: OsdId, disk: Option<String>) -> Result<Reply, Refusal> {
    draft.osd(osd)?;
    let record = draft.next.osd_records.get(&osd).cloned().unwrap_or_default();
    draft.next.osd_records.insert(osd, OsdRecord { disk, ..record });
    Ok(Reply::Done)
}

/// The other OSDs that have their stores on the disk of this one.
pub(super) fn neighbours(state: &OsdState, topology: &Topology, osd: OsdId) -> Vec<OsdId> {
    sharing(state, topology, osd, disk_of)
}

/// The other OSDs that have their logs on the flash disk of this one.
pub(super) fn log_neighbours(state: &OsdState, topology: &Topology, osd: OsdId) -> Vec<OsdId> {
    sharing(state, topology, osd, log_of)
}

fn sharing(
    state: &OsdState,
    topology: &Topology,
    osd: OsdId,
    of: fn(&OsdState, OsdId) -> Option<&String>,
) -> Vec<OsdId> {
    let Some(disk) = of(state, osd) else { return Vec::new() };
    let same = state.records.iter().filter(|(other, _)| of(state, **other) == Some(disk));
    same.map(|(other, _)| *other)
        .filter(|&other| {
            other != osd && has_store(state, other) && topology.host(other) == topology.host(osd)
        })
        .collect()
}

pub(super) fn add_to_tree(state: &OsdState, mut tree: Vec<TreeNode>) -> Vec<TreeNode> {
    let topology = Topology::of(&state.maps.current().crush);
    for node in &mut tree {
        let osd = OsdId(node.id);
        node.same_disk = neighbours(state, &topology, osd);
        node.log_disk = log_of(state, osd).map(|disk| (disk.clone(), log_neighbours(state, &topology, osd)));
    }
    tree
}

/// Warns of pools whose rule may choose two OSDs of one disk.
pub(super) fn check(view: View<'_>, topology: &Topology, health: &mut Health) {
    let (state, map) = (&view.state.services.osd, view.state.osd_map());
    let pairs_of = |osd: OsdId| {
        let others = neighbours(state, topology, osd).into_iter().chain(log_neighbours(state, topology, osd));
        others.map(move |other| (osd, other))
    };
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
