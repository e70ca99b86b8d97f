//! Whether daemons may be stopped now.

use cairn_ha::health::stop_risks_by_plan;
use cairn_mon_api::{Query, Reading, StopCheck, StopRisk};
use cairn_mon_client::{CallError, MonClient};
use cairn_types::Level;
use cairn_wire::ErrorCode;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// Whether a machine, or some OSDs, may be stopped now.
#[derive(Debug, Serialize, ToSchema)]
pub struct StopAnswer {
    /// Name of the machine, or the OSDs.
    pub name: String,
    /// Whether the cluster serves without it.
    pub safe: bool,
    /// Whether it does not run.
    pub down: bool,
    /// The reasons against it.
    pub reasons: Vec<String>,
}

impl StopAnswer {
    /// Describes the monitors' answer for `name`.
    pub fn new(name: &str, check: &StopCheck) -> StopAnswer {
        StopAnswer {
            name: name.to_owned(),
            safe: check.is_safe(),
            down: check.is_down,
            reasons: check.risks.iter().map(ToString::to_string).collect(),
        }
    }
}

/// Asks whether each machine may be stopped now. At level 1 the monitors leave VMs out, so their risks are added here.
pub async fn node_checks(mon: &MonClient) -> Result<BTreeMap<String, StopCheck>, CallError> {
    let mut checks = mon.node_stop_checks().await?;
    if mon.osd_map().await?.levels.cluster > Level::FIRST {
        return Ok(checks);
    }
    let state = mon.vms().await?;
    let occupied: BTreeSet<_> = state.vms.values().filter_map(|vm| vm.placement.occupies()).collect();
    for node in occupied {
        let Some(check) = checks.get_mut(node.as_str()).filter(|check| !check.is_down) else { continue };
        let plan = match mon.read(Query::VmWhatIf(node.clone())).await {
            Ok(Reading::VmWhatIf(plan)) => Some(plan),
            Err(error) if error.code() != ErrorCode::AGAIN => return Err(error),
            _ => None,
        };
        check.risks.extend(stop_risks_by_plan(&state, node, plan.as_deref()).into_iter().map(StopRisk::Vm));
    }
    Ok(checks)
}
