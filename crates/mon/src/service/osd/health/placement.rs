//! Health checks for the CRUSH map: device classes and racks.

use super::{View, add, count_of};
use crate::service::osd::crush::{self, Topology};
use crate::service::osd::racks::WAITING_ROOT;
use cairn_crush::CrushMap;
use cairn_mon_api::NodeInfo;
use cairn_types::{Health, HealthCode, OsdId, OsdMap, Severity};
use std::cell::LazyCell;
use std::collections::BTreeSet;

pub(super) fn check(view: View<'_>, health: &mut Health) {
    let map = view.state.osd_map();
    let Ok(crush) = crush::decode(&map.crush) else { return };
    let detail = mixed_classes(map, &crush);
    let summary = format!("{} on mixed device classes", count_of(detail.len() as u64, "pool"));
    let step = "the slowest disks set the speed: choose a class with `cairn pool set POOL --class CLASS`";
    add(health, HealthCode::PoolMixedClasses, Severity::Warning, summary, detail, step);

    let waiting = crush.item_by_name(WAITING_ROOT).map(|root| crush.devices_below(root)).unwrap_or_default();
    let topology = LazyCell::new(|| Topology::of(&map.crush));
    let hosts: BTreeSet<String> =
        waiting.into_iter().map(|osd| topology.host(OsdId(osd)).into_owned()).collect();
    let mut detail: Vec<String> =
        hosts.iter().map(|host| format!("the OSDs of {host} get no data")).collect();
    for (name, node) in &view.state.services.nodes.nodes {
        let lacks_room = map.stretch.as_ref().is_some_and(|stretch| stretch.room_of(name.as_str()).is_none());
        if lacks_room && !hosts.contains(name.as_str()) && !node.labels.contains_key(NodeInfo::WITNESS_LABEL)
        {
            detail.push(format!("the plans for the loss of a room leave {name} out"));
        }
    }
    let kind = if map.stretch.is_some() { "room" } else { "rack" };
    let summary = format!("{} without a {kind}", count_of(detail.len() as u64, "machine"));
    let step = format!("name the {kind} with `cairn osd crush rack {} MACHINE`", kind.to_uppercase());
    add(health, HealthCode::NodeNoRack, Severity::Warning, summary, detail, &step);
}

/// Returns a sentence for each pool that mixes device classes. A rule that names each of them does so on purpose.
pub fn mixed_classes(map: &OsdMap, crush: &CrushMap) -> Vec<String> {
    if crush.class_names.len() < 2 {
        return Vec::new();
    }
    let is_in = |osd: &i32| map.osds.get(&OsdId(*osd)).is_some_and(|info| info.is_in());
    let class = |osd| crush.class_names.get(crush.item_classes.get(&osd)?).map(String::as_str);
    let classes = |root| crush.devices_below(root).into_iter().filter(is_in).filter_map(class).collect();
    let mixed = map.pools.values().filter_map(|pool| {
        let mut found = crush::rule_roots(crush, pool.crush_rule).into_iter().map(classes);
        let names = Vec::from_iter(found.find(|found: &BTreeSet<&str>| found.len() > 1)?).join(" and ");
        Some(format!("pool '{}' mixes the device classes {names}", pool.name))
    });
    mixed.collect()
}
