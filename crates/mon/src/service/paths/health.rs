//! The health check for faulty paths. A machine with several of them is named alone: its peers are healthy.

use super::isolate::CONFIRM_MS;
use super::{Path, Paths, cover};
use crate::service::ClusterState;
use crate::service::health::{View, add};
use crate::service::nodes::health::duration;
use crate::service::watch::ms;
use cairn_core::Steady;
use cairn_types::{Health, HealthCode, Network, PathFault, Severity};
use std::collections::BTreeSet;

const MTU_PARTS: &str = "the MTU of the interfaces and switch ports";

/// What health says of faulty paths, and what other checks need not say because of them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    /// Each problem with its next step.
    lines: Vec<(String, String)>,
    /// Machines that run, and whose OSDs are down because of a path.
    pub isolated: BTreeSet<String>,
    /// The machines that the problems of OSDs name.
    pub named: BTreeSet<String>,
    /// Other machines that run, and whose monitor is outside the quorum because of a path.
    pub monitors: BTreeSet<String>,
    /// Machines with faulty paths to several others on a network.
    pub faulty_ports: BTreeSet<(Network, String)>,
    /// The index of a room that has all writes, while the other one catches up.
    pub room_ahead: Option<usize>,
}

fn has_firewall(paths: &[(usize, &Path)]) -> bool {
    paths.iter().all(|(end, path)| path.is_closed(*end) && path.heard[*end].is_some())
}

/// Describes the faults between `host` and `others`. Each path comes with the end that `host` has.
fn describe(host: &str, others: &str, paths: &[(usize, &Path)]) -> (String, &'static str) {
    let misses =
        |own: bool| paths.iter().any(|(end, path)| path.misses_large[if own { *end } else { 1 - end }]);
    let has = |fault| paths.iter().any(|(_, path)| path.fault == fault);
    if has(PathFault::Lossy) {
        (
            format!("many packets are lost between {host} and {others}"),
            "cables, transceivers, bonds and error counters",
        )
    } else if has(PathFault::LargeOutbound) || has(PathFault::LargeInbound) {
        let (to, from) = if misses(true) { (host, others) } else { (others, host) };
        (format!("large packets do not reach {to} from {from}"), MTU_PARTS)
    } else if has_firewall(paths) {
        (format!("other machines cannot connect to the OSDs of {host}"), "the firewall rules")
    } else if has(PathFault::Unanswered) {
        (format!("{host} and {others} cannot reach each other"), "cables, switches, routes and firewalls")
    } else {
        (
            format!("the OSDs of {host} and of {others} cannot connect to each other"),
            "firewalls, clocks and the OSDs' logs",
        )
    }
}

impl Paths {
    /// Returns the problems to show now.
    pub fn findings(&self, state: &ClusterState, now: Steady) -> Findings {
        let mut found = Findings { room_ahead: self.room_ahead(state), ..Findings::default() };
        if !self.paths.is_empty() {
            self.find_on(Network::Public, state, ms(now), &mut found);
            self.find_on(Network::Cluster, state, ms(now), &mut found);
        }
        for (host, _) in self.monitors_missing_large.iter().filter(|(_, until)| ms(now) < **until) {
            if !found.named.contains(host) {
                found.monitors.insert(host.clone());
                let what = format!("large packets are lost between {host} and the leading monitor");
                found.lines.push((what, format!("check {MTU_PARTS} of {host}")));
            }
        }
        found
    }

    /// The faulty paths of an OSD's machine in words, if that was chosen to be kept down.
    pub fn evidence_against(&self, osd: cairn_types::OsdId, now: Steady) -> Option<String> {
        let host = Some(self.topology.host(osd)).filter(|host| self.culprits.contains(&**host))?;
        let own = self.public().filter(|(_, path)| path.is_faulty(ms(now))).filter_map(|(hosts, path)| {
            let end = hosts.iter().position(|name| *name == host)?;
            Some((hosts[1 - end], (end, path)))
        });
        let (others, paths): (Vec<_>, Vec<_>) = own.unzip();
        let (what, _) = describe(&host, &others.join(", "), &paths);
        (!paths.is_empty()).then(|| format!("{what}, so {host} is kept down"))
    }

    fn find_on(&self, network: Network, state: &ClusterState, now: u64, found: &mut Findings) {
        let up = self.up(state);
        let is_shown = |hosts: &[String; 2], path: &Path| {
            if path.is_faulty(now) {
                path.has_isolated || path.reported_at - path.since >= CONFIRM_MS
            } else {
                now < path.probation_end() && !hosts.iter().all(|host| up.contains_key(host))
            }
        };
        let shown = self.paths.iter().filter(|((on, hosts), path)| *on == network && is_shown(hosts, path));
        let shown: Vec<_> =
            shown.map(|((_, hosts), path)| (hosts.each_ref().map(String::as_str), path)).collect();
        let of = |host: &str| -> Vec<_> {
            let end = |hosts: &[&str; 2]| hosts.iter().position(|name| *name == host);
            shown.iter().filter_map(|(hosts, path)| Some((end(hosts)?, *path))).collect()
        };
        // A machine that answers nobody may be off, which other checks report.
        let is_off = |host: &str| {
            let (paths, is_silent) =
                (of(host), |(end, path): &(usize, &Path)| path.alive(now)[*end].is_none());
            let is_cut = paths.iter().all(|(_, path)| path.fault == PathFault::Unanswered);
            let is_reached = paths.iter().any(|(_, path)| path.has_isolated) && paths.len() < up.len();
            is_cut && paths.iter().any(is_silent) && !is_reached
        };
        let hosts: BTreeSet<&str> = shown.iter().flat_map(|(hosts, _)| *hosts).collect();
        let off: BTreeSet<&str> = hosts.into_iter().filter(|host| is_off(host)).collect();
        let mut left = shown.clone();
        left.retain(|(hosts, _)| !hosts.iter().any(|host| off.contains(host)));
        let edges: Vec<_> = left.iter().map(|(hosts, _)| *hosts).collect();
        for host in
            cover::smallest(&edges, &|host| [self.standing(host, up.contains_key(host), now), 0, 0, 0, 0, 0])
        {
            let own: Vec<_> = left.extract_if(.., |(hosts, _)| hosts.contains(&host)).collect();
            let paths: Vec<_> =
                own.iter().map(|(hosts, path)| (usize::from(hosts[1] == host), *path)).collect();
            let (others, place, peer) = match own[..] {
                [] => continue,
                // Its OSDs may have gone down before its other paths on this network were confirmed.
                [_] if found.faulty_ports.contains(&(Network::Public, host.to_owned())) => {
                    found.faulty_ports.insert((network, host.to_owned()));
                    ("another machine".to_owned(), format!("of {host}"), None)
                }
                [(hosts, _)] if !self.is_blamed(host, now) && !has_firewall(&paths) => {
                    let peer = hosts[usize::from(hosts[0] == host)];
                    (peer.to_owned(), format!("between {host} and {peer}"), Some(peer))
                }
                _ => {
                    found.faulty_ports.insert((network, host.to_owned()));
                    (format!("{} other machines", own.len().max(2)), format!("of {host}"), None)
                }
            };
            // OSD_UNREACHABLE reports a cluster network that is cut.
            if network == Network::Cluster
                && paths.iter().all(|(_, path)| path.fault == PathFault::Unanswered)
            {
                continue;
            }
            found.named.extend(peer.into_iter().chain([host]).map(str::to_owned));
            let is_isolated = network == Network::Public && !up.contains_key(host);
            found.isolated.extend(is_isolated.then(|| host.to_owned()));
            let (what, parts) = describe(host, &others, &paths);
            let left_ms = paths.iter().map(|(_, path)| path.probation_end()).max().unwrap_or(now) - now;
            let line = match (network, is_isolated) {
                _ if !paths.iter().any(|(_, path)| path.is_faulty(now)) => {
                    format!(
                        "the OSDs of {host} return in {} unless this recurs: {what}",
                        duration(left_ms + 999)
                    )
                }
                (Network::Cluster, _) => format!("{what} on the cluster network"),
                (_, true) => format!("{what}; the OSDs of {host} are kept down"),
                (_, false) => what,
            };
            found.lines.push((line, format!("check {parts} {place}")));
        }
    }
}

pub(in crate::service) fn check(view: View<'_>, health: &mut Health) {
    let Some((lines, (first, step))) =
        view.paths.and_then(|found| Some((&found.lines, found.lines.first()?)))
    else {
        return;
    };
    let step = format!("{step}; the cluster notices the repair by itself");
    let detail = lines.iter().map(|(line, _)| line.clone()).collect();
    add(health, HealthCode::NetworkFault, Severity::Warning, first.clone(), detail, &step);
}
