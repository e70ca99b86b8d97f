//! Connections of authenticated Ceph clients: their messages for the core, and its effects for them.

use super::driver::Shared;
use crate::core::{ConnId, Event};
use crate::object::Sender;
use cairn_ceph::Client;
use cairn_ceph::maps::History;
use cairn_ceph::osd::Effect;
use cairn_mon_api::ceph::Service;
use cairn_msgr::{Daemon, Inbound, Outbound};
use cairn_net::Endpoint;
use cairn_types::{EntityAddr, EntityName, OsdMap, OsdMapIncremental};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// Limit of a message, a little above that of Ceph's OSDs. A request that is too large for an object is answered with an
/// error, but a longer message ends the connection, and its client sends it again.
const MESSAGE_LEN_MAX: usize = 96 << 20;

struct Outlet {
    name: EntityName,
    outbound: Outbound,
    /// Whether the core takes messages.
    is_read: watch::Sender<bool>,
}

impl Drop for Outlet {
    fn drop(&mut self) {
        self.outbound.close();
    }
}

/// The open connections, and the maps for them.
#[derive(Default)]
pub struct CephOutlets {
    outlets: BTreeMap<ConnId, Outlet>,
    history: History,
}

impl CephOutlets {
    /// Records the maps up to `newest`. Clients resend all their requests if they skip an epoch.
    pub fn follow(&mut self, increments: &[OsdMapIncremental], newest: &OsdMap) {
        if newest.ceph_since.is_none() {
            self.history = History::default();
            return;
        }
        if let Some(mut map) = self.history.newest().cloned() {
            for change in increments {
                if change.epoch != map.epoch.next() || map.follow(change).is_err() {
                    break;
                }
                self.history.push(&map);
            }
        }
        self.history.push(newest);
    }

    pub fn carry_out(&mut self, conn: ConnId, effect: Effect) {
        let Some(Outlet { name, outbound, is_read }) = self.outlets.get(&conn) else { return };
        match effect {
            Effect::Send(message) => outbound.send(message),
            Effect::SendMaps(have) => {
                self.history.since(have).into_iter().for_each(|maps| outbound.send(maps))
            }
            Effect::Pause | Effect::Resume => {
                is_read.send_replace(effect == Effect::Resume);
            }
            Effect::Close(why) => {
                tracing::info!(client = %name, "closing the connection of a Ceph client: {why}");
                self.close(conn);
            }
        }
    }

    pub fn close(&mut self, conn: ConnId) {
        self.outlets.remove(&conn);
    }
}

/// Accepts clients on the public endpoint while the protocol is enabled.
pub async fn accept(shared: Arc<Shared>, endpoint: Arc<Endpoint>) {
    let id = shared.whoami.0.into();
    let daemon =
        Daemon { service: Service::Osd, id, endpoint: &endpoint, mon: &shared.mon, len_max: MESSAGE_LEN_MAX };
    let each = |client, ip, inbound, outbound| serve(shared.clone(), client, ip, inbound, outbound);
    cairn_msgr::serve(daemon, || shared.map()?.ceph_since, each).await;
}

/// Serves a client until either side closes the connection.
async fn serve(shared: Arc<Shared>, client: Client, ip: IpAddr, mut inbound: Inbound, outbound: Outbound) {
    let Client { name, key, session, host } = client;
    let conn = shared.next_conn();
    let (is_read, mut may_read) = watch::channel(true);
    let outlet = Outlet { name: name.clone(), outbound: outbound.clone(), is_read };
    shared.with_ceph(|ceph| ceph.outlets.insert(conn, outlet));
    let addr = EntityAddr { socket: (ip, 0).into(), nonce: session.0 };
    let sender = Sender { client: session.0, addr, entity: name, key, host, is_ceph: true };
    shared.handle(Event::ClientOpened { conn, sender });
    let reading = async {
        while may_read.wait_for(|is_read| *is_read).await.is_ok() {
            outbound.room().await;
            let Some(message) = inbound.next().await else { return };
            shared.handle(Event::CephMessage { conn, message });
        }
    };
    tokio::select! {
        () = reading => {}
        () = outbound.closed() => {}
    }
    shared.with_ceph(|ceph| ceph.close(conn));
    shared.handle(Event::ClientClosed { conn });
}
