//! Health checks. Each service has its own. They report problems under the codes known from Ceph, each with
//! the next step to take.

use super::ClusterState;
use super::limits::MAX_DETAIL_LINES;
use super::nodes::Unreachable;
use super::services::Services;
use cairn_ha::Machines;
use cairn_types::{Digest, Health, HealthCheck, HealthCode, Severity, Timestamp};
use serde::{Deserialize, Serialize};

/// The monitors that currently form the quorum.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Quorum {
    /// Name of the leader, if there is one.
    pub leader: Option<String>,
    /// Names of the monitors in the quorum.
    pub members: Vec<String>,
}

/// Input of the health checks.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    pub state: &'a ClusterState,
    /// The current quorum.
    pub quorum: &'a Quorum,
    /// The mgr statistics, unless they are outdated.
    pub digest: Option<&'a Digest>,
    /// The machines on which VMs can be started, if the leader knows them.
    pub machines: Option<&'a Machines>,
    /// Addresses that do not answer, if the leader has the machines' reports.
    pub unreachable: Option<&'a Unreachable>,
    /// Faults of the network between machines.
    pub paths: Option<&'a super::paths::Findings>,
    /// Current wall-clock time.
    pub now: Timestamp,
}

impl View<'_> {
    /// Whether a machine runs, and its daemons are down only because of the network.
    pub(super) fn is_isolated(&self, host: &str) -> bool {
        self.paths.is_some_and(|paths| paths.isolated.contains(host) || paths.monitors.contains(host))
    }

    /// Whether NETWORK_FAULT names a machine.
    pub(super) fn has_network_fault(&self, host: &str) -> bool {
        self.paths.is_some_and(|paths| paths.named.contains(host) || paths.monitors.contains(host))
    }
}

/// The next step for what follows from a fault of the network.
pub(super) const NETWORK_FIRST: &str = "repair the network as NETWORK_FAULT says";

/// Runs all health checks.
pub fn health(view: View<'_>) -> Health {
    let mut health = Health::default();
    Services::health(view, &mut health);
    super::paths::check(view, &mut health);
    health
}

/// Adds a check with one line in `detail` per problem. Adds nothing if there are no problems.
pub(super) fn add(
    health: &mut Health,
    code: HealthCode,
    severity: Severity,
    summary: String,
    detail: Vec<String>,
    next_step: &str,
) {
    if !detail.is_empty() {
        let count = detail.len() as u64;
        add_counted(health, code, severity, summary, count, detail, next_step);
    }
}

pub(super) fn add_counted(
    health: &mut Health,
    code: HealthCode,
    severity: Severity,
    summary: String,
    count: u64,
    mut detail: Vec<String>,
    next_step: &str,
) {
    if detail.len() > MAX_DETAIL_LINES {
        let left = detail.len() - MAX_DETAIL_LINES;
        detail.truncate(MAX_DETAIL_LINES);
        detail.push(format!("and {left} more"));
    }
    health.add(code, HealthCheck { severity, summary, count, detail, next_step: next_step.to_owned() });
}

/// Formats a count with its noun: `1 pool`, `2 pools`.
pub(super) fn count_of(count: u64, thing: &str) -> String {
    format!("{count} {thing}{}", if count == 1 { "" } else { "s" })
}
