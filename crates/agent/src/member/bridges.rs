//! Keeps this machine's bridges, and decides whether it still has contact with the cluster after a change.

use super::addresses::answers;
use super::work::Machine;
use cairn_conf::Layout;
use cairn_mon_api::network::BridgeChange;
use cairn_mon_client::MonClient;
use cairn_vm::host::bridges::Bridges;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

const REPAIR_INTERVAL: Duration = Duration::from_secs(2);
/// Time that a card or a switch may take to react to a change. Contact before that proves nothing.
const SETTLE: Duration = Duration::from_secs(2);
/// Time after a change until it is rolled back for lack of contact.
const PATIENCE: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(500);
/// Most addresses of other machines that are tried.
const PEERS_MAX: usize = 32;

/// Sets the bridges up, and then keeps them in the background. It needs no cluster, which may be out of reach without it.
pub async fn keep(layout: &Layout) {
    let (bridges, mut logged) = (Bridges::of(layout), None);
    repair(&bridges, &mut logged).await;
    tokio::spawn(async move {
        loop {
            sleep(REPAIR_INTERVAL).await;
            repair(&bridges, &mut logged).await;
        }
    });
}

async fn repair(bridges: &Bridges, logged: &mut Option<String>) {
    let failure = bridges.keep().await.err().map(|error| error.to_string());
    if let Some(why) = failure.as_ref().filter(|_| failure != *logged) {
        tracing::warn!("cannot set up the bridges: {why}");
    }
    *logged = failure;
}

/// Keeps the change only if the monitors and all addresses that answered before still do.
pub async fn change(
    Machine { session, layout, .. }: &Machine,
    change: &BridgeChange,
    told: &watch::Sender<String>,
) -> anyhow::Result<()> {
    let mut peers = peers(&session.mon).await?;
    let silent_before = silent(&peers).await;
    peers.retain(|peer| !silent_before.contains(peer));
    let confirm = async {
        told.send_replace("checking contact with the cluster".to_owned());
        let until = Instant::now() + PATIENCE;
        sleep(SETTLE).await;
        loop {
            let lost = match silent(&peers).await.first() {
                Some(peer) => peer.ip().to_string(),
                None if session.mon.with_timeout(SETTLE).status().await.is_ok() => return Ok(()),
                None => "the monitors".to_owned(),
            };
            if Instant::now() >= until {
                return Err(format!(
                    "contact with {lost} was lost; check the firewall and the switch's port"
                ));
            }
            sleep(RETRY).await;
        }
    };
    Ok(Bridges::of(layout).change(change, confirm).await?)
}

/// A daemon's socket for each address of the monitors and of some OSDs. The latter cover the cluster network.
async fn peers(mon: &MonClient) -> anyhow::Result<Vec<SocketAddr>> {
    let (mons, map) = (mon.mon_map().await?, mon.osd_map().await?);
    let of_monitors = mons.mons.values().flat_map(|mon| mon.addrs.iter().copied());
    let of_osds = map.osds.values().filter(|osd| osd.up).flat_map(|osd| [osd.public, osd.cluster]).flatten();
    let mut by_address = BTreeMap::new();
    for socket in of_monitors.chain(of_osds).flat_map(|addr| addr.socket.all()) {
        if by_address.len() < PEERS_MAX {
            by_address.entry(socket.ip()).or_insert(socket);
        }
    }
    Ok(by_address.into_values().collect())
}

async fn silent(peers: &[SocketAddr]) -> Vec<SocketAddr> {
    let attempts: Vec<_> = peers.iter().map(|&peer| (peer, spawn_blocking(move || answers(peer)))).collect();
    let mut silent = Vec::new();
    for (peer, attempt) in attempts {
        if !attempt.await.unwrap_or(false) {
            silent.push(peer);
        }
    }
    silent
}
