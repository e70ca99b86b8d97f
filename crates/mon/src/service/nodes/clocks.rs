//! The health check for the machines' clocks.

use super::health::duration;
use crate::service::ClusterState;
use crate::service::health::add;
use cairn_types::{Health, HealthCode, HostName, Severity};

/// Largest difference without a warning. A report may be some seconds on its way.
const SKEW_MAX_MS: u64 = 60_000;

/// `clocks` has the milliseconds by which each machine is ahead of the leading monitor.
pub(crate) fn check(state: &ClusterState, clocks: &[(HostName, i64)], health: &mut Health) {
    // The leader's may be the wrong one, so the reference is the median of the monitors' machines.
    let voters = clocks.iter().filter(|(name, _)| state.mon_map().mons.contains_key(name.as_str()));
    let mut voters: Vec<i64> = voters.map(|(_, ahead_ms)| *ahead_ms).collect();
    voters.resize(state.mon_map().mons.len().max(1), 0);
    voters.sort_unstable();
    let reference = voters[voters.len() / 2];
    let skewed = clocks.iter().filter(|(_, ahead_ms)| ahead_ms.abs_diff(reference) > SKEW_MAX_MS);
    let detail: Vec<String> = skewed
        .map(|(name, ahead_ms)| {
            let side = if *ahead_ms > reference { "ahead of" } else { "behind" };
            format!("the clock of {name} is {} {side} the monitors'", duration(ahead_ms.abs_diff(reference)))
        })
        .collect();
    let summary = match &detail[..] {
        [one] => one.clone(),
        several => format!("the clocks of {} machines differ from the monitors'", several.len()),
    };
    let step = "synchronise the clocks, such as with `timedatectl set-ntp true`; a machine that is over an hour off signs no \
                certificates";
    add(health, HealthCode::NodeClockSkew, Severity::Warning, summary, detail, step);
}
