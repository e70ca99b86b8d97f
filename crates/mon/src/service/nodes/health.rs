//! Health checks for machines. A machine that does not answer is reported as one problem, not as one for each of its
//! daemons.

use super::machine::{Machine, machines};
use crate::service::health::{View, add};
use cairn_mon_api::NodeInfo;
use cairn_types::{Health, HealthCode, HostName, Severity, Timestamp};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Returns the machines whose daemons may be down without a check of their own: the machine is reported.
pub(in crate::service) fn reported(view: View<'_>) -> BTreeSet<String> {
    let is_reported = |machine: &Machine| machine.is_missing() || maintenance(machine).is_some();
    let machines = machines(view.state, view.quorum).into_iter();
    machines.filter(|(_, machine)| is_reported(machine)).map(|(name, _)| name).collect()
}

fn maintenance(machine: &Machine) -> Option<Timestamp> {
    machine.node.flatten()
}

pub(super) fn check(view: View<'_>, health: &mut Health) {
    let nodes = &view.state.services.nodes.nodes;
    if nodes.iter().next().is_none() {
        return;
    }
    let machines = machines(view.state, view.quorum);
    let missing = machines.iter().filter(|(name, machine)| {
        machine.is_missing() && maintenance(machine).is_none() && !view.is_isolated(name)
    });
    let missing: Vec<(&String, String)> = missing.map(|(name, machine)| (name, machine.describe())).collect();
    let names = missing.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
    let summary = match &missing[..] {
        [(name, what)] => {
            format!("{name} does not answer: {what}. Switch it on, or remove it with `cairn node rm {name}`")
        }
        several => format!("{} machines do not answer: {names}", several.len()),
    };
    let detail = missing.iter().map(|(name, what)| format!("{name} does not answer: {what}")).collect();
    let step = "switch it on, or look at its power, network and MTU; if it is gone for good, `cairn node rm NAME` gives \
                its work to the others";
    add(health, HealthCode::NodeDown, Severity::Warning, summary, detail, step);

    check_addresses(view, health);

    let serviced = machines.iter().filter_map(|(name, machine)| Some((name, machine, maintenance(machine)?)));
    let detail: Vec<String> = serviced
        .map(|(name, machine, since)| {
            let state = if machine.is_down() { ", and does not answer" } else { "" };
            format!("{name} has been in maintenance for {}{state}", duration(view.now.since_ms(since)))
        })
        .collect();
    let summary = match &detail[..] {
        [one] => one.clone(),
        several => format!("{} machines are in maintenance", several.len()),
    };
    let step = "its data is not copied elsewhere meanwhile; when the work is done, `cairn node maintenance off NAME`";
    add(health, HealthCode::NodeMaintenance, Severity::Warning, summary, detail, step);
}

/// Reports the addresses at which machines do not answer, although their daemons are reached at another one.
fn check_addresses(view: View<'_>, health: &mut Health) {
    let nodes = &view.state.services.nodes.nodes;
    let line = |(addr, tried): (&IpAddr, &BTreeSet<HostName>)| {
        let has = |node: &NodeInfo| node.public.contains(addr) || node.cluster.contains(addr);
        let (name, _) = nodes.iter().find(|(_, node)| has(node))?;
        let tried = tried.iter().map(HostName::as_str).collect::<Vec<_>>().join(", ");
        Some(format!("{name} does not answer at {addr}, tried by {tried}"))
    };
    let detail: Vec<String> = view.unreachable.into_iter().flatten().filter_map(line).collect();
    let summary = match &detail[..] {
        [one] => one.clone(),
        several => format!("{} addresses of machines do not answer", several.len()),
    };
    let step = "look at the cable and the switch of that network; the other address is used meanwhile";
    add(health, HealthCode::NodeAddressUnreachable, Severity::Warning, summary, detail, step);
}

/// Formats a duration in its largest unit: `40 s`, `12 min`, `5 h`, `3 days`.
pub(crate) fn duration(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}
