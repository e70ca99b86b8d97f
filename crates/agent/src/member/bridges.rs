//! Keeps this machine's bridges, and decides whether it still has contact with the cluster after a change.

use super::addresses::answers;
use super::uplink::Uplink;
use super::work::Machine;
use cairn_conf::Layout;
use cairn_machine::network::bridges::Bridges;
use cairn_mon_api::network_edit::NetworkEdit;
use cairn_mon_client::MonClient;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

const REPAIR_INTERVAL: Duration = Duration::from_secs(2);
/// Time that a card or a switch may take to react to a change. Contact before that proves nothing.
const SETTLE: Duration = Duration::from_secs(2);
/// Time after a change until it is rolled back for lack of contact.
const PATIENCE: Duration = Duration::from_secs(10);
/// The same if links went down. A switch with spanning tree blocks their ports for 30 s.
const LINK_PATIENCE: Duration = Duration::from_secs(45);
const RETRY: Duration = Duration::from_millis(500);
/// Most addresses of other machines that are tried.
const PEERS_MAX: usize = 32;

/// Sets the bridges up, and then keeps them in the background. It needs no cluster, which may be out of reach without it.
pub async fn keep(layout: &Layout) {
    let (bridges, mut logged, (done, first)) = (Bridges::of(layout), None, oneshot::channel());
    let runtime = Handle::current();
    // A rollback waits for programs and for the disk, while the leases of running VMs have to be renewed.
    spawn_blocking(move || {
        runtime.block_on(async {
            repair(&bridges, &mut logged).await;
            let _ = done.send(());
            loop {
                sleep(REPAIR_INTERVAL).await;
                repair(&bridges, &mut logged).await;
            }
        })
    });
    let _ = timeout(RETRY, first).await;
}

async fn repair(bridges: &Bridges, logged: &mut Option<String>) {
    let failure = bridges.keep().await.err().map(|error| error.to_string());
    if let Some(why) = failure.as_ref().filter(|_| failure != *logged) {
        tracing::warn!("cannot set up the bridges: {why}");
    }
    *logged = failure;
}

/// Keeps the change only if the monitors, all addresses that answered before, the gateways and name resolution still work.
pub async fn change(
    Machine { session, layout, .. }: &Machine,
    edit: &NetworkEdit,
    told: &watch::Sender<String>,
) -> anyhow::Result<()> {
    let mut peers = peers(&session.mon).await?;
    let (silent_before, uplink) = tokio::join!(silent(&peers), Uplink::measure());
    peers.retain(|peer| !silent_before.contains(peer));
    let (peers, uplink) = (&peers, &uplink?);
    let confirm = |were_restarted| async move {
        told.send_replace("checking contact with the cluster, the gateway and name resolution".to_owned());
        let until = Instant::now() + if were_restarted { LINK_PATIENCE } else { PATIENCE };
        let contact =
            |with: &str| format!("contact with {with} was lost; check the firewall and the switch's port");
        sleep(SETTLE).await;
        loop {
            let lost = match silent(peers).await.first() {
                Some(peer) => contact(&peer.ip().to_string()),
                None if session.mon.with_timeout(SETTLE).status().await.is_err() => contact("the monitors"),
                None => match Uplink::measure()
                    .await
                    .map_err(|error| error.to_string())?
                    .lost_since(uplink, &edit.settings)
                {
                    Some(lost) => lost,
                    None => return Ok(()),
                },
            };
            if Instant::now() >= until {
                return Err(lost);
            }
            sleep(RETRY).await;
        }
    };
    Ok(Bridges::of(layout).edit(edit, confirm).await?)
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
