//! The other machines that sign: where they are, what time they have, and which CA.

use super::canary::Canary;
use super::clocks::{Clock, Verdict, is_on, judge};
use super::entities::Entities;
use super::env::Env;
use super::talk::Who;
use super::{Certified, Request, Want, key, own};
use crate::NodeError;
use cairn_conf::{ClientConf, Layout, NodeConf, replace_file};
use cairn_mon_api::{NodeMap, REPORT_INTERVAL};
use cairn_net::ClusterCa;
use cairn_types::SocketAddrs;
use std::path::PathBuf;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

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
        replace_file(&path, lines.concat().as_bytes(), 0o644)
            .map_err(|source| NodeError::File { path, source })?;
    }
    if let (Some(node), Some(first)) = (NodeConf::load(layout)?, signers.first())
        && !layout.ca_key().exists()
        && !signers.contains(&node.authority)
    {
        node.set_authority(layout, *first)?;
    }
    Ok(())
}

/// Adds a signer to the copy. A monitor can be known before its machine is listed as a signer. If certificates then
/// expire, the monitors cannot list it any more, and this machine may need its clock to bring them back.
pub(super) async fn learn(
    env: &impl Env,
    layout: &Layout,
    node: &NodeConf,
    ca: &ClusterCa,
    claimed: SocketAddrs,
) -> Result<(), NodeError> {
    let mut missing = ClientConf::load(&layout.client_conf())?.monitors;
    let known = remembered(layout);
    missing.retain(|&monitor| !known.iter().any(|signer| is_on(monitor.into(), signer.ips())));
    // A stranger must not have this machine connect to any other.
    let Some(at) = claimed.all().find(|at| missing.iter().any(|monitor| monitor.ip() == at.ip())) else {
        return Ok(());
    };
    if own::are_valid(env, layout)? || Canary::ListedSignersOnly.is_on() {
        return Ok(());
    }
    // Only a machine with the CA key can answer. The request names no address, or two signers could ask in a circle.
    let (env, ca_pem) = (env.clone(), ca.certificate_pem().to_owned());
    let request = Request::new(&node.name, Want::Time);
    let mut asked = JoinSet::new();
    asked.spawn(async move { ask_time(&env, at.into(), &ca_pem, &request).await });
    // The other one waits for the time, and must get it even if it cannot be reached from here.
    match timeout(POLL_TIMEOUT / 2, asked.join_next()).await {
        Ok(Some(Ok(Some(answer)))) if answer.authority == claimed => {
            remember(layout, &[known, vec![claimed]].concat())
        }
        _ => Ok(()),
    }
}

async fn ask_time(env: &impl Env, signer: SocketAddrs, ca_pem: &str, request: &Request) -> Option<Certified> {
    // The other one may not have the newest CA yet, or trust no other any more.
    for ca_pem in key::each_ca(ca_pem) {
        let asking = env.ask(signer.all().collect(), Who::Stranger(ca_pem), request);
        if let Ok(answer) = timeout(POLL_TIMEOUT, asking).await.ok()? {
            return Some(answer);
        }
    }
    None
}

/// What the signers have answered.
pub(super) struct Poll {
    /// This machine's clock, and theirs.
    clocks: Vec<Clock>,
    /// One whose CA is to replace this machine's.
    pub newer: Option<SocketAddrs>,
    /// Those with the same key as this machine.
    same: Vec<SocketAddrs>,
}

/// Asks the other signers. That needs neither monitors nor a valid certificate.
pub(super) async fn poll(env: &impl Env, node: &NodeConf, ca: &ClusterCa, signers: &[SocketAddrs]) -> Poll {
    let mut asked = JoinSet::new();
    for &signer in signers.iter().filter(|signer| !is_on(**signer, node.address)) {
        let request = Request { signs_at: Some(node.authority), ..Request::new(&node.name, Want::Time) };
        let (env, ca_pem) = (env.clone(), ca.certificate_pem().to_owned());
        asked.spawn(async move {
            let answer = ask_time(&env, signer, &ca_pem, &request).await?;
            Some((signer, answer.time?.0.abs_diff(env.now().wall.0), answer.ca_pem))
        });
    }
    let mut poll = Poll {
        clocks: vec![Clock { machine: node.address, difference_ms: 0 }],
        newer: None,
        same: vec![node.authority],
    };
    for (signer, difference_ms, ca_pem) in asked.join_all().await.into_iter().flatten() {
        poll.clocks.push(Clock { machine: signer.ips(), difference_ms });
        if key::each_ca(&ca_pem).next() == key::each_ca(ca.certificate_pem()).next() {
            poll.same.push(signer);
        }
        if key::prevails(&ca_pem, ca.certificate_pem()) {
            poll.newer = Some(signer);
        }
    }
    poll
}

/// Compares this machine's clock with the quorum's. Also returns whether another signer has a newer CA.
pub(super) async fn consult(
    env: &impl Env,
    node: &NodeConf,
    ca: &ClusterCa,
    entities: &impl Entities,
) -> Result<(Verdict, bool), String> {
    // A new leader knows the clocks of machines without the key only after their next reports.
    let until = env.now().steady + REPORT_INTERVAL + POLL_INTERVAL;
    loop {
        let (mons, nodes) = entities.members().await?;
        let monitors: Vec<_> = mons.mons.values().filter_map(|mon| Some(mon.addrs.first()?.socket)).collect();
        let Poll { mut clocks, newer, .. } = poll(env, node, ca, &listed(&nodes)).await;
        if judge(&monitors, &clocks) != Verdict::Agrees {
            clocks.extend(entities.clocks(&mons, &nodes).await?);
        }
        match judge(&monitors, &clocks) {
            Verdict::Unknown if env.now().steady < until => env.sleep(POLL_INTERVAL).await,
            verdict => return Ok((verdict, newer.is_some())),
        }
    }
}

/// Compares this machine's clock with those of the monitors' machines, without asking the monitors.
pub(super) async fn compare_directly(
    env: &impl Env,
    layout: &Layout,
    node: &NodeConf,
) -> Result<Verdict, NodeError> {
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
    Ok(judge(&monitors, &poll(env, node, &key::load(layout)?, &signers).await.clocks))
}

/// The reason why a signer with an outdated key signs nothing.
pub(super) fn outdated(node: &str) -> String {
    format!(
        "another machine has replaced the CA key, and {node} does not have the new one yet; retry in a minute"
    )
}

pub(super) async fn publish_ca(
    env: &impl Env,
    layout: &Layout,
    node: &NodeConf,
    ca: &ClusterCa,
) -> Result<Vec<String>, NodeError> {
    let monitors = env.monitors(layout).await?;
    let (verdict, is_outdated) =
        consult(env, node, &key::load(layout)?, &monitors).await.map_err(NodeError::Unavailable)?;
    verdict.allow(&node.name).map_err(NodeError::Unavailable)?;
    if is_outdated {
        return Err(NodeError::Unavailable(outdated(&node.name)));
    }
    let (_, nodes) = monitors.members().await.map_err(NodeError::Unavailable)?;
    key::store(layout, ca)?;
    let (identity, request) = (own::identity(env, layout)?, Request::new(&node.name, Want::Refresh));
    let mut untold = Vec::new();
    for (name, info) in &nodes.nodes {
        if let Some(signer) = info.authority
            && env.ask(signer.all().collect(), Who::Member(&identity), &request).await.is_err()
        {
            untold.push(name.to_string());
        }
    }
    Ok(untold)
}

pub(super) async fn left_behind(
    env: &impl Env,
    layout: &Layout,
    node: &NodeConf,
) -> Result<Vec<String>, NodeError> {
    let monitors = env.monitors(layout).await?;
    let (_, nodes) = monitors.members().await.map_err(NodeError::Unavailable)?;
    // A signer that has missed the new CA makes certificates whose dates pass for new ones.
    let same = poll(env, node, &key::load(layout)?, &listed(&nodes)).await.same;
    let is_unsure = |signer| !same.contains(&signer) && !Canary::FinishByDatesAlone.is_on();
    let unsure = nodes.nodes.iter().filter(|(_, info)| info.authority.is_some_and(is_unsure));
    let unsure = unsure.map(|(name, _)| format!("{name} (does not confirm that it has the new key)"));
    let (map, _) = monitors.read().await.map_err(NodeError::Unavailable)?;
    Ok(key::not_renewed(layout, &map)?.iter().map(ToString::to_string).chain(unsure).collect())
}
