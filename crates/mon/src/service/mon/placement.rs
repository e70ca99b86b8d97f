//! The health check for where the monitors are.

use crate::service::health::{View, add};
use crate::service::osd::crush;
use cairn_mon_api::Sites;
use cairn_types::{Health, HealthCode, Severity};
use std::collections::BTreeSet;

pub(super) fn check(view: View<'_>, health: &mut Health) {
    let (map, nodes) = (view.state.mon_map(), &view.state.services.nodes);
    if nodes.nodes.len() < 3 {
        return;
    }
    let sites = Sites::of(nodes, &crush::tree(view.state.osd_map()).unwrap_or_default());
    let monitors: BTreeSet<String> = map.mons.keys().cloned().collect();
    let all = monitors.len();
    let crowded = monitors.iter().filter_map(|name| {
        let there = sites.monitors_beside(name, &monitors).filter(|there| all - there < map.majority())?;
        Some(format!(
            "the loss of rack {} would end the quorum: it has {there} of {all} monitors",
            sites.racks[name]
        ))
    });
    let unused =
        sites.witnesses.difference(&monitors).map(|name| format!("the witness {name} has no monitor"));
    let detail: Vec<String> = crowded.chain(unused).collect::<BTreeSet<_>>().into_iter().collect();
    let step = "monitors move by themselves while all machines with one run; two racks also need a machine outside \
                both: `cairn node join TOKEN --witness`";
    add(
        health,
        HealthCode::MonPlacement,
        Severity::Warning,
        detail.first().cloned().unwrap_or_default(),
        detail,
        step,
    );
}
