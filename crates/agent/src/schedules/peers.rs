//! Keeps current what this cluster needs to reach others: its certificate there, their CAs, and their monitors.

use cairn_admin::session::{now_ms, unexpected};
use cairn_mon_api::schedules::{PEER_MONITORS_MAX, Peer};
use cairn_mon_api::{Query, Reading, Request, ScheduleCommand};
use cairn_mon_client::MonClient;
use cairn_net::{Config, Endpoint, Identity};
use cairn_node::authority::extend;
use cairn_types::SharedMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

/// Time between two checks. The other cluster must not replace all of its monitors within it.
const INTERVAL: Duration = Duration::from_secs(60);

/// Checks all other clusters from time to time, while this mgr is the active one.
pub async fn keep_current(mon: MonClient, mut is_active: watch::Receiver<bool>) {
    let mut logged = Vec::new();
    while is_active.wait_for(|is_active| *is_active).await.is_ok() {
        // Without a quorum there is nothing to do.
        let known = peers(&mon).await.unwrap_or_default();
        let known: Vec<(String, Peer)> =
            known.iter().map(|(name, peer)| (name.clone(), peer.clone())).collect();
        let mut failed = Vec::new();
        for (name, peer) in known {
            if let Err(error) = update(&mon, &name, &peer).await {
                if !logged.contains(&name) {
                    tracing::warn!("cannot keep the certificate for cluster '{name}' current: {error:#}");
                }
                failed.push(name);
            }
        }
        logged = failed;
        sleep(INTERVAL).await;
    }
}

async fn peers(mon: &MonClient) -> anyhow::Result<SharedMap<String, Peer>> {
    match mon.read(Query::SchedulesToRun).await? {
        Reading::Schedules(map) => Ok(map.peers),
        other => Err(unexpected(&other)),
    }
}

async fn update(mon: &MonClient, name: &String, known: &Peer) -> anyhow::Result<()> {
    let identity = Identity::from_pem(&known.ca_pem, &known.cert_pem, &known.key_pem.0)?;
    let endpoint =
        Endpoint::bind(Config { incarnation: now_ms(), ..Config::new(identity.clone(), None) }).await?;
    let other = MonClient::start(Arc::new(endpoint), known.monitors.clone(), mpsc::channel(1).0);
    let mut peer = known.clone();
    let monitors: Vec<_> = other.mon_map().await?.sockets().take(PEER_MONITORS_MAX).collect();
    if monitors.iter().any(|addr| !known.monitors.contains(addr)) {
        peer.monitors = monitors;
    }
    // An older cluster refuses this. Its monitors are followed all the same.
    let renewed = renew(&other, &identity, &mut peer).await;
    // An operator may have removed or replaced it meanwhile.
    if peer != *known && peers(mon).await?.get(name) == Some(known) {
        mon.change(Request::Schedule(ScheduleCommand::AddPeer { name: name.clone(), peer })).await?;
    }
    renewed
}

async fn renew(other: &MonClient, identity: &Identity, peer: &mut Peer) -> anyhow::Result<()> {
    let nodes = other.nodes().await?;
    // A cluster of `cairn up` has no agent that signs.
    if nodes.last_id == 0 {
        return Ok(());
    }
    let extended = extend(identity, &peer.ca_pem, &nodes).await?;
    let cert_pem = extended.cert_pem.unwrap_or_else(|| peer.cert_pem.clone());
    Identity::from_pem(&extended.ca_pem, &cert_pem, &peer.key_pem.0)?;
    (peer.ca_pem, peer.cert_pem) = (extended.ca_pem, cert_pem);
    Ok(())
}
