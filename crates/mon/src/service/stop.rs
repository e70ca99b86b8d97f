//! Whether machines and OSDs may be stopped now. Commands, the dashboard and whoever restarts daemons ask this
//! question, and get the same answer.

use super::health::{Quorum, View};
use super::limits::MAX_OSDS_PER_REQUEST;
use super::nodes::machine::{machines, mgrs};
use super::osd::redundancy::{needed_pgs, unknown_pgs};
use super::{ClusterState, Refusal};
use cairn_mon_api::{StopCheck, StopRisk};
use cairn_types::{OsdId, Room};
use std::collections::BTreeMap;

/// Checks each machine by itself.
pub fn check_nodes(view: View<'_>) -> BTreeMap<String, StopCheck> {
    let (mut checks, mut vms) = (check_daemons(view), super::vms::health::stop_risks(view));
    checks.iter_mut().for_each(|(name, check)| check.risks.extend(vms.remove(name).unwrap_or_default()));
    checks
}

/// Checks each room of a stretched cluster, with all its machines at once.
pub fn check_rooms(view: View<'_>) -> BTreeMap<String, StopCheck> {
    let (state, machines) = (view.state, machines(view.state, view.quorum));
    let rooms = || state.osd_map().stretch.iter().flat_map(|stretch| &stretch.rooms);
    let mut pools =
        pool_risks(view, &rooms().flat_map(|room| room.osds().map(|osd| (osd, &room.name))).collect());
    let check = |room: &Room| {
        let is_outside = |name: &&String| !room.machines.contains_key(*name);
        let mut risks = pools.remove(&room.name).unwrap_or_default();
        let left = view.quorum.members.iter().filter(is_outside).count() as u64;
        let needed = state.mon_map().majority() as u64;
        risks.extend((left < needed).then_some(StopRisk::Quorum { left, needed }));
        let has_mgr = mgrs(state.mgr_map()).next().is_some();
        risks.extend(
            (has_mgr && !mgrs(state.mgr_map()).any(|name| is_outside(&name))).then_some(StopRisk::LastMgr),
        );
        risks.extend(super::vms::health::room_stop_risks(view, &room.name));
        let mut there = machines.iter().filter(|(name, _)| !is_outside(name));
        let is_down = there.all(|(_, it)| it.osds_up == 0 && !it.is_in_quorum && !it.has_mgr);
        (room.name.clone(), StopCheck { is_down, risks })
    };
    rooms().map(check).collect()
}

/// Checks what the cluster would lack without the daemons of each machine.
pub(super) fn check_daemons(view: View<'_>) -> BTreeMap<String, StopCheck> {
    let machines = machines(view.state, view.quorum);
    let sets = machines.iter().flat_map(|(name, machine)| machine.osds.iter().map(move |osd| (*osd, name)));
    let mut pools = pool_risks(view, &sets.collect());
    let mut checks = BTreeMap::new();
    for (name, machine) in &machines {
        let mut risks = pools.remove(name).unwrap_or_default();
        if machine.is_in_quorum {
            risks.extend(quorum_risk(view.state, view.quorum));
        }
        if machine.has_mgr && mgrs(view.state.mgr_map()).count() == 1 {
            risks.push(StopRisk::LastMgr);
        }
        checks.insert(name.clone(), StopCheck { is_down: machine.is_down(), risks });
    }
    checks
}

/// Checks whether these OSDs may be stopped, all at once.
pub fn check_osds(view: View<'_>, osds: &[OsdId]) -> Result<StopCheck, Refusal> {
    if osds.len() > MAX_OSDS_PER_REQUEST {
        return Err(Refusal::TooMany { what: "OSDs in one command", limit: MAX_OSDS_PER_REQUEST });
    }
    let map = view.state.osd_map();
    if let Some(&osd) = osds.iter().find(|osd| !map.osds.contains_key(osd)) {
        return Err(Refusal::NoOsd { osd });
    }
    let risks = pool_risks(view, &osds.iter().map(|osd| (*osd, ())).collect());
    let is_down = !osds.iter().any(|osd| map.is_up(*osd));
    Ok(StopCheck { is_down, risks: risks.into_values().flatten().collect() })
}

/// Returns what speaks against stopping each set of OSDs. `sets` has the set of each OSD.
fn pool_risks<K: Ord + Clone>(view: View<'_>, sets: &BTreeMap<OsdId, K>) -> BTreeMap<K, Vec<StopRisk>> {
    let map = view.state.osd_map();
    let mut risks: BTreeMap<K, Vec<StopRisk>> = BTreeMap::new();
    let unknown = unknown_pgs(map, view.digest);
    for (_, set) in sets.iter().filter(|(osd, _)| unknown > 0 && map.is_up(**osd)) {
        risks.entry(set.clone()).or_insert_with(|| vec![StopRisk::UnknownPgs { pgs: unknown }]);
    }
    let Some(digest) = view.digest else { return risks };
    for ((set, pool), pgs) in needed_pgs(map, digest, sets, |pool| pool.min_size) {
        if let Some(pool) = map.pools.get(&pool) {
            let (name, of, min_size) = (pool.name.clone(), pool.pg_num.into(), pool.min_size);
            risks.entry(set).or_default().push(StopRisk::Pool { pool: name, pgs, of, min_size });
        }
    }
    risks
}

/// Returns the risk of stopping a monitor that is in the quorum.
fn quorum_risk(state: &ClusterState, quorum: &Quorum) -> Option<StopRisk> {
    let needed = state.mon_map().majority() as u64;
    let left = (quorum.members.len() as u64).saturating_sub(1);
    (left < needed).then_some(StopRisk::Quorum { left, needed })
}
