//! Whether daemons may be stopped now.

use cairn_mon_api::StopCheck;
use serde::Serialize;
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
