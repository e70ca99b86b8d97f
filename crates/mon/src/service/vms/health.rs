//! Health checks for VMs, and what they have against stopping a machine. `cairn_ha::health` finds both.

use super::images;
use crate::service::health::{View, add};
use crate::service::limits::MAX_DETAIL_LINES;
use cairn_ha::health::{self, Problem};
use cairn_mon_api::StopRisk;
use cairn_types::{Health, HealthCode, Level, Severity};
use std::collections::BTreeMap;

/// Each check with its summary for several problems.
const CHECKS: [(HealthCode, Severity, &str); 5] = [
    (HealthCode::VmDown, Severity::Error, "VMs do not run"),
    (HealthCode::VmHalted, Severity::Error, "VMs are halted or wait for their disks"),
    (HealthCode::VmUnprotected, Severity::Warning, "VMs would not survive the loss of their machine"),
    (HealthCode::VmNetwork, Severity::Warning, "VMs or bridges are cut off from the network"),
    (HealthCode::VmEmulated, Severity::Warning, "VMs are emulated, because KVM is missing"),
];

pub(super) fn check(view: View<'_>, health: &mut Health) {
    let all = health::problems(&view.state.services.vms.ha, view.machines, view.now);
    for (code, severity, several) in CHECKS {
        let found: Vec<&Problem> = all.iter().filter(|problem| problem.code == code).collect();
        let summary = match found[..] {
            [] => continue,
            [one] if code == HealthCode::VmDown => format!("a VM does not run: {}", one.what),
            [one] => one.what.clone(),
            _ => format!("{} {several}", found.len()),
        };
        let detail = found.iter().map(|problem| problem.what.clone()).collect();
        add(health, code, severity, summary, detail, &found[0].next_step);
    }
}

/// Returns the risks for VMs by machine. Level 1 cannot express them.
pub fn stop_risks(view: View<'_>) -> BTreeMap<String, Vec<StopRisk>> {
    if view.state.level() == Level::FIRST {
        return BTreeMap::new();
    }
    let state = &view.state.services.vms.ha;
    let mut all = health::stop_risks(state, view.machines);
    for (name, vm) in state.vms.iter().filter(|(_, vm)| vm.is_wanted()) {
        if let (Some(node), Err(why)) = (vm.placement.occupies(), images::check_present(view.state, name)) {
            all.entry(node.clone()).or_default().push(format!("VM {name} {why}"));
        }
    }
    let shown = |risks: Vec<String>| risks.into_iter().take(MAX_DETAIL_LINES).map(StopRisk::Vm).collect();
    all.into_iter().map(|(node, risks)| (node.to_string(), shown(risks))).collect()
}
