//! Health checks for VMs, and what they have against stopping a machine. `cairn_ha::health` finds both.

use super::images;
use crate::service::health::{View, add};
use crate::service::limits::MAX_DETAIL_LINES;
use crate::service::stop::check_daemons;
use cairn_ha::health::{self, Problem};
use cairn_mon_api::StopRisk;
use cairn_types::{Health, HealthCode, Severity};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// Each check with its summary for several problems.
const CHECKS: [(HealthCode, Severity, &str); 6] = [
    (HealthCode::VmService, Severity::Warning, "VMs fail the probes of their services"),
    (HealthCode::VmDown, Severity::Error, "VMs do not run"),
    (HealthCode::VmHalted, Severity::Error, "VMs are halted or wait for their disks"),
    (HealthCode::VmUnprotected, Severity::Warning, "VMs would not survive the loss of their machine"),
    (HealthCode::VmNetwork, Severity::Warning, "VMs or bridges are cut off from the network"),
    (HealthCode::VmEmulated, Severity::Warning, "VMs are emulated, because KVM is missing"),
];

pub(super) fn check(view: View<'_>, health: &mut Health) {
    let mut all = health::problems(&view.state.services.vms.ha, view.machines, view.now);
    all.extend(without_storage(view));
    for (code, severity, several) in CHECKS {
        let found: Vec<&Problem> = all.iter().filter(|problem| problem.code == code).collect();
        // A VM can be unprotected for several reasons, which all begin with "VM NAME".
        let (mut counted, mut names) = (found.clone(), BTreeSet::new());
        counted.retain(|&it| code != HealthCode::VmUnprotected || names.insert(it.what.split(' ').nth(1)));
        let summary = match counted[..] {
            [] => continue,
            [one] if code == HealthCode::VmDown => format!("a VM does not run: {}", one.what),
            [one] => one.what.clone(),
            _ => format!("{} {several}", counted.len()),
        };
        let detail = found.iter().map(|problem| problem.what.clone()).collect();
        add(health, code, severity, summary, detail, &found[0].next_step);
    }
}

/// Applies the risks that `node safe-to-stop` and `ha whatif` show. VMs without any other place are reported already.
fn without_storage(view: View<'_>) -> Vec<Problem> {
    let (state, pools) = (&view.state.services.vms.ha, &view.state.osd_map().pools);
    // It maps all PGs.
    let checks = LazyCell::new(|| check_daemons(view));
    health::without_storage(state, |node, vm| {
        view.machines?.keys().find(|other| *other != node)?;
        let pools: Vec<&str> =
            vm.spec.pools.iter().filter_map(|id| Some(pools.get(id)?.name.as_str())).collect();
        let risk = StopRisk::against_restart(&checks.get(node.as_str())?.risks, &pools)?;
        let step = match risk {
            StopRisk::Quorum { .. } => "bring missing monitors back, or add a machine: `cairn mon ls`",
            _ => {
                "bring missing OSDs back and let recovery finish; a pool needs a `size` above its `min_size`"
            }
        };
        Some((risk.to_string(), step.to_owned()))
    })
}

/// Returns the risks for VMs by machine.
pub fn stop_risks(view: View<'_>) -> BTreeMap<String, Vec<StopRisk>> {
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

/// Returns the risks for the VMs of a room.
pub fn room_stop_risks(view: View<'_>, room: &str) -> Vec<StopRisk> {
    let Ok(room) = room.parse() else { return Vec::new() };
    let risks = health::room_stop_risks(&view.state.services.vms.ha, view.machines, &room);
    risks.into_iter().take(MAX_DETAIL_LINES).map(StopRisk::Vm).collect()
}
