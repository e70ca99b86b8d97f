//! Health checks for the CRUSH map: device classes and racks.

use super::{View, add, count_of};
use crate::service::osd::crush::{self, Topology};
use crate::service::osd::racks::WAITING_ROOT;
use cairn_crush::CrushMap;
use cairn_types::{Health, HealthCode, OsdId, OsdMap, Severity};
use std::collections::BTreeSet;

pub(super) fn check(view: View<'_>, health: &mut Health) {
    let map = view.state.osd_map();
    let Ok(crush) = crush::decode(&map.crush) else { return };
    let detail = mixed_classes(map, &crush);
    let summary = format!("{} on mixed device classes", count_of(detail.len() as u64, "pool"));
    let step = "the slowest disks set the speed: choose a class with `cairn pool set POOL --class CLASS`";
    add(health, HealthCode::PoolMixedClasses, Severity::Warning, summary, detail, step);

    let Some(waiting) = crush.item_by_name(WAITING_ROOT) else { return };
    let topology = Topology::of(&map.crush);
    let hosts: BTreeSet<_> =
        crush.devices_below(waiting).into_iter().map(|osd| topology.host(OsdId(osd))).collect();
    let detail = hosts.iter().map(|host| format!("the OSDs of {host} get no data")).collect();
    let summary = format!("{} without a rack", count_of(hosts.len() as u64, "machine"));
    let step = "name the rack with `cairn osd crush rack RACK MACHINE`";
    add(health, HealthCode::NodeNoRack, Severity::Warning, summary, detail, step);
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
