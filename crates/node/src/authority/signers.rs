//! The other machines that sign: where they are, what time they have, and which CA.

use super::clocks::{Clock, Verdict, is_on, judge};
use super::entities::{Entities, OfMonitors};
use super::talk::{Who, ask};
use super::{Request, Want, key, own, rules};
use crate::NodeError;
use cairn_conf::{ClientConf, Layout, NodeConf};
use cairn_mon_api::{NodeMap, REPORT_INTERVAL};
use cairn_net::ClusterCa;
use cairn_types::SocketAddrs;
use std::path::PathBuf;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// Longest wait for the time of another signer.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before clocks are compared again.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The signers that the monitors list.
pub(super) fn listed(nodes: &NodeMap) -> Vec<SocketAddrs> {
    nodes.nodes.iter().filter_map(|(_, node)| node.authority).collect()
}

/// A copy of that list, for when the monitors cannot be asked.
fn path(layout: &Layout) -> PathBuf {
    layout.dir().join("ca/signers")
}

pub(super) fn remembered(layout: &Layout) -> Vec<SocketAddrs> {
    let text = std::fs::read_to_string(path(layout)).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

pub(super) fn remember(layout: &Layout, signers: &[SocketAddrs]) -> Result<(), NodeError> {
    let _lock = key::lock(layout)?;
    if remembered(layout) != signers {
        let lines: Vec<String> = signers.iter().map(|addrs| format!("{addrs}\n")).collect();
        let path = path(layout);
        rules::replace(&path, &lines.concat()).map_err(|source| NodeError::File { path, source })?;
    }
    if let (Some(node), Some(first)) = (NodeConf::load(layout)?, signers.first())
        && !layout.ca_key().exists()
        && !signers.contains(&node.authority)
    {
        node.set_authority(layout, *first)?;
    }
    Ok(())
}

/// What the signers have answered.
pub(super) struct Poll {
    /// This machine's clock, and theirs.
    clocks: Vec<Clock>,
    /// One whose CA is to replace this machine's.
    pub newer: Option<SocketAddrs>,
}

/// Asks the other signers. That needs neither monitors nor a valid certificate.
pub(super) async fn poll(node: &NodeConf, ca: &ClusterCa, signers: &[SocketAddrs]) -> Poll {
    let mut asked = JoinSet::new();
    for &signer in signers.iter().filter(|signer| !is_on(**signer, node.address)) {
        let (ca_pem, request) = (ca.certificate_pem().to_owned(), Request::new(&node.name, Want::Time));
        asked.spawn(async move {
            // The other one may not have the newest CA yet, or trust no other any more.
            for ca_pem in ca_pem.split_inclusive("-----END CERTIFICATE-----\n") {
                let asking = ask(signer.all().collect(), Who::Stranger(ca_pem), &request);
                if let Ok(answer) = timeout(POLL_TIMEOUT, asking).await.ok()? {
                    return Some((signer, answer.time?.0.abs_diff(cairn_clock::now().wall.0), answer.ca_pem));
                }
            }
            None
        });
    }
    let mut poll = Poll { clocks: vec![Clock { machine: node.address, difference_ms: 0 }], newer: None };
    for (signer, difference_ms, ca_pem) in asked.join_all().await.into_iter().flatten() {
        poll.clocks.push(Clock { machine: signer.ips(), difference_ms });
        if key::prevails(&ca_pem, ca.certificate_pem()) {
            poll.newer = Some(signer);
        }
    }
    poll
}

/// Compares this machine's clock with the quorum's. Also returns whether another signer has a newer CA.
pub(super) async fn consult(
    node: &NodeConf,
    ca: &ClusterCa,
    entities: &impl Entities,
) -> Result<(Verdict, bool), String> {
    // A new leader knows the clocks of machines without the key only after their next reports.
    let until = Instant::now() + REPORT_INTERVAL + POLL_INTERVAL;
    loop {
        let (mons, nodes) = entities.members().await?;
        let monitors: Vec<_> = mons.mons.values().filter_map(|mon| Some(mon.addrs.first()?.socket)).collect();
        let Poll { mut clocks, newer } = poll(node, ca, &listed(&nodes)).await;
        if judge(&monitors, &clocks) != Verdict::Agrees {
            clocks.extend(entities.clocks(&mons, &nodes).await?);
        }
        match judge(&monitors, &clocks) {
            Verdict::Unknown if Instant::now() < until => sleep(POLL_INTERVAL).await,
            verdict => return Ok((verdict, newer.is_some())),
        }
    }
}

/// Compares this machine's clock with those of the monitors' machines, without asking the monitors.
pub(super) async fn compare_directly(layout: &Layout, node: &NodeConf) -> Result<Verdict, NodeError> {
    let signers = remembered(layout);
    let mut monitors = Vec::new();
    for addr in ClientConf::load(&layout.client_conf())?.monitors {
        // A monitor with two addresses has one vote.
        let machine = signers.iter().map(SocketAddrs::ips).find(|ips| is_on(addr.into(), *ips));
        let monitor = machine.map_or(addr.into(), |ips| ips.at(addr.port()));
        if !monitors.contains(&monitor) {
            monitors.push(monitor);
        }
    }
    Ok(judge(&monitors, &poll(node, &key::load(layout)?, &signers).await.clocks))
}

/// The reason why a signer with an outdated key signs nothing.
pub(super) fn outdated(node: &str) -> String {
    format!(
        "another machine has replaced the CA key, and {node} does not have the new one yet; retry in a minute"
    )
}

/// Replaces the CA on this machine, and has the other signers fetch it. Returns those that could not be told. They
/// fetch it when they are back.
pub async fn publish_ca(layout: &Layout, node: &NodeConf, ca: &ClusterCa) -> Result<Vec<String>, NodeError> {
    let monitors = OfMonitors::open(layout).await?;
    let (verdict, is_outdated) =
        consult(node, &key::load(layout)?, &monitors).await.map_err(NodeError::Unavailable)?;
    verdict.allow(&node.name).map_err(NodeError::Unavailable)?;
    if is_outdated {
        return Err(NodeError::Unavailable(outdated(&node.name)));
    }
    let (_, nodes) = monitors.members().await.map_err(NodeError::Unavailable)?;
    key::store(layout, ca)?;
    let (identity, request) = (own::identity(layout)?, Request::new(&node.name, Want::Refresh));
    let mut untold = Vec::new();
    for (name, info) in &nodes.nodes {
        if let Some(signer) = info.authority
            && ask(signer.all().collect(), Who::Member(&identity), &request).await.is_err()
        {
            untold.push(name.to_string());
        }
    }
    Ok(untold)
}
