//! Health checks of gateways and targets.

use super::Watch;
use super::owners::in_maintenance;
use super::watch::STALL_MS;
use crate::service::ClusterState;
use crate::service::health::{add, count_of};
use crate::service::watch::ms;
use cairn_core::Steady;
use cairn_types::{Health, HealthCode, Severity};

/// Time that a restart or a change of the owner may take unreported, in milliseconds.
const GRACE_MS: u64 = 10_000;

impl Watch {
    pub fn check(&self, state: &ClusterState, now: Steady, health: &mut Health) {
        let (map, now) = (&state.services.iscsi, ms(now));
        let mut gateways = Vec::new();
        for name in map.portals.keys().filter(|name| !in_maintenance(state, name)) {
            let heard_at = self.gateways.get(name).map_or(0, |gateway| gateway.heard_at).max(self.since);
            if now >= heard_at + GRACE_MS {
                gateways.push(format!("the gateway of {name} is silent"));
            }
            for (portal, fault) in self.heard(name, now).iter().flat_map(|beacon| &beacon.portals) {
                gateways
                    .extend(fault.as_ref().map(|fault| format!("{name} cannot listen on {portal}: {fault}")));
            }
        }
        let summary = format!("{} of iSCSI gateways", count_of(gateways.len() as u64, "fault"));
        let step =
            "start the machine and its mgr, or correct its addresses with `cairn iscsi enable` or `disable`";
        add(health, HealthCode::IscsiGateway, Severity::Warning, summary, gateways, step);

        let mut targets = Vec::new();
        for (name, target) in map.targets.iter().filter(|_| !map.portals.is_empty()) {
            let served = self.served(name, target, now);
            let ready_at = self.targets.get(name).map_or(now, |tracked| tracked.ready_at).max(self.since);
            if let Some(served) = served.filter(|served| served.stalled_ms >= STALL_MS) {
                targets.push(format!(
                    "target {name} has waited for its pools for {} s",
                    served.stalled_ms / 1_000
                ));
            } else if now >= ready_at + GRACE_MS {
                targets.push(format!("no gateway serves target {name}"));
            }
            let faults = served.iter().flat_map(|served| &served.faults);
            targets.extend(faults.map(|(lun, fault)| format!("LUN {lun} of target {name}: {fault}")));
        }
        let summary = format!("{} of iSCSI targets", count_of(targets.len() as u64, "outage"));
        let step = "`cairn iscsi ls` shows gateways and LUNs; repair the pools and gateways first";
        add(health, HealthCode::IscsiDown, Severity::Error, summary, targets, step);
    }
}
