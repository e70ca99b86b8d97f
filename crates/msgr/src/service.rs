//! The Ceph protocol in a daemon whose clients show tickets.

use crate::{Greeting, Inbound, Outbound};
use cairn_ceph::Client;
use cairn_ceph::handshake::Role;
use cairn_mon_api::ceph::{Service, TicketKeys};
use cairn_mon_api::{Query, Reading};
use cairn_mon_client::MonClient;
use cairn_net::Endpoint;
use cairn_types::Epoch;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Interval at which the switch in the OSD map is read.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// Interval at which the keys are fetched. Without monitors the last ones stay.
const KEYS_INTERVAL: Duration = Duration::from_secs(60);

/// An OSD or mgr.
pub struct Daemon<'a> {
    /// Its kind.
    pub service: Service,
    /// Its number.
    pub id: i64,
    /// The endpoint whose port it shares.
    pub endpoint: &'a Endpoint,
    /// Its connection to the monitors.
    pub mon: &'a MonClient,
    /// Limit on the length of a message.
    pub len_max: usize,
}

impl Daemon<'_> {
    async fn keep_current(&self, keys: &Mutex<TicketKeys>) {
        loop {
            let Ok(Reading::CephTicketKeys(new)) = self.mon.read(Query::CephTicketKeys(self.service)).await
            else {
                sleep(LOOK_INTERVAL).await;
                continue;
            };
            *keys.lock() = new;
            sleep(KEYS_INTERVAL).await;
        }
    }
}

/// Runs `each` for every client while the protocol is on, and never returns. `since` gives
/// [`ceph_since`](cairn_types::OsdMap::ceph_since) of the daemon's map. When that changes, all connections are closed.
pub async fn serve<F: Future<Output = ()> + Send + 'static>(
    daemon: Daemon<'_>,
    since: impl Fn() -> Option<Epoch>,
    each: impl Fn(Client, IpAddr, Inbound, Outbound) -> F,
) {
    let Daemon { service, id, len_max, .. } = daemon;
    let (keys, (hand_on, mut accepted)) = (Arc::new(Mutex::new(TicketKeys::new())), mpsc::channel(1));
    let current = keys.clone();
    daemon.endpoint.greet_others(move |socket, addr| {
        let (keys, hand_on) = (current.lock().clone(), hand_on.clone());
        async move {
            if let Some((&period, &key)) = keys.last_key_value()
                && let Some(done) =
                    Greeting::new(socket, addr, Role::Service(service, id, keys)).finish(len_max).await
            {
                let _ = hand_on.send((period, key, done)).await;
            }
        }
    });
    let mut connections = JoinSet::new();
    loop {
        // Dropping it ends the connections of this round.
        let (began, round) = (since(), watch::Sender::new(()));
        let mut fetching = pin!(daemon.keep_current(&keys));
        while since() == began {
            tokio::select! {
                () = sleep(LOOK_INTERVAL) => {}
                () = &mut fetching, if began.is_some() => {}
                Some(_) = connections.join_next() => {}
                Some((period, key, done)) = accepted.recv() => {
                    // The keys may have been voided during the handshake.
                    let (ip, is_valid) = (done.ip, keys.lock().get(&period) == Some(&key));
                    if is_valid && let Some((peer, inbound, outbound)) = done.open() {
                        let work = each(peer.client, ip, inbound, outbound.clone());
                        connections.spawn(close_after(round.subscribe(), outbound));
                        connections.spawn(work);
                    }
                }
            }
        }
        keys.lock().clear();
    }
}

async fn close_after(mut round: watch::Receiver<()>, outbound: Outbound) {
    tokio::select! {
        _ = round.changed() => outbound.close(),
        () = outbound.closed() => {}
    }
}
