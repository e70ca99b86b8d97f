//! Connections to the other monitors. Each monitor opens one connection to every other monitor and only sends
//! on it. It receives messages on the connections that the others open. The monitors therefore need not agree
//! on which of two connections to keep.

use crate::message::MonPeer;
use crate::monitor::PeerMessage;
use cairn_mon_api::DaemonNews;
use cairn_mon_api::message::{to_frame, to_frame_at};
use cairn_net::{CloseReason, Connection, Endpoint, Expect, Handler, Receive};
use cairn_types::{EntityKind, EntityName, MonId, MonMap, SocketAddrs};
use cairn_wire::{Frame, GoodbyeReason, Lane, LaneSet};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

/// Delay after a failed connection attempt. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// Longest delay between connection attempts. When a monitor comes back it connects first, which ends the
/// delay at the others.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Longest time to tell a monitor that others have replaced it. It sends its map about as often.
const TELL_TIMEOUT: Duration = Duration::from_secs(1);

/// Monitors told at a time that others have replaced them.
const FORMER_MAX: usize = 9;

/// Connections to all other monitors this process has ever known.
pub(super) struct Peers {
    endpoint: Arc<Endpoint>,
    own: MonId,
    /// Addresses from the configuration that the map lacked at the start.
    hints: Vec<SocketAddr>,
    links: BTreeMap<MonId, Link>,
}

struct Link {
    name: EntityName,
    addr: SocketAddrs,
    shared: Arc<LinkState>,
    task: AbortHandle,
}

#[derive(Default)]
struct LinkState {
    connection: Mutex<Option<Connection>>,
    /// Signals that the other monitor has connected, so an attempt is likely to succeed now.
    reconnected: Notify,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Peers {
    pub fn new(endpoint: Arc<Endpoint>, own: MonId, hints: Vec<SocketAddr>) -> Peers {
        Peers { endpoint, own, hints, links: BTreeMap::new() }
    }

    /// Opens connections to the monitors of a new map. Connections to removed monitors stay, because those
    /// monitors still have to learn of their removal. Monitor numbers are never reused, so they cannot be
    /// confused with others.
    pub fn follow(&mut self, map: &MonMap) {
        for (name, mon) in map.peers() {
            let (Ok(name), Some(addr)) = (EntityName::new(EntityKind::Mon, name), mon.addrs.first()) else {
                continue;
            };
            self.link(mon.id, name, addr.socket);
        }
    }

    /// Connects to a monitor at another address than before.
    pub fn dial(&mut self, mon: MonId, addr: SocketAddrs) {
        if let Some(name) = self.links.get(&mon).map(|link| link.name.clone()) {
            self.link(mon, name, addr);
        }
    }

    fn link(&mut self, mon: MonId, name: EntityName, addr: SocketAddrs) {
        let is_same = |link: &Link| link.name == name && link.addr == addr;
        if mon == self.own || self.links.get(&mon).is_some_and(is_same) {
            return;
        }
        let shared = Arc::new(LinkState::default());
        // A monitor that moves keeps its port, and its certificate tells it from others.
        let is_found = self.hints.contains(&addr.first);
        let hints = self.hints.iter().filter(|hint| !is_found && hint.port() == addr.port());
        let addrs = hints.map(|hint| SocketAddrs::from(*hint)).chain([addr]).collect();
        let dial = keep_connected(self.endpoint.clone(), name.clone(), addrs, shared.clone());
        let task = tokio::spawn(dial).abort_handle();
        self.links.insert(mon, Link { name, addr, shared, task });
    }

    /// The number of the monitor with this name. If the name was reused, the newest number.
    pub fn id_of(&self, name: &EntityName) -> Option<MonId> {
        self.links.iter().rev().find(|(_, link)| link.name == *name).map(|(id, _)| *id)
    }

    /// Retries the connection to a monitor that has just connected to this one.
    pub fn reconnected(&self, name: &EntityName) {
        for link in self.links.values().filter(|link| link.name == *name) {
            link.shared.reconnected.notify_one();
        }
    }

    /// Tells monitors that others have replaced them. They repeat their map until they know.
    pub fn inform(&self, former: &MonMap, current: &MonMap) {
        for (name, mon) in former.peers().take(FORMER_MAX) {
            let (Ok(name), Some(addr)) = (EntityName::new(EntityKind::Mon, name), mon.addrs.first()) else {
                continue;
            };
            let message = MonPeer { from: self.own, message: PeerMessage::MonMap(Box::new(current.clone())) };
            tokio::spawn(tell(self.endpoint.clone(), name, addr.socket, message));
        }
    }

    /// Sends a message, or drops it if it cannot be sent. The log tolerates any loss.
    pub fn send(&self, to: MonId, message: PeerMessage) {
        let Some(link) = self.links.get(&to) else { return };
        let Some(connection) = link.shared.connection.lock().clone() else { return };
        // Client requests and their answers, including the largest maps, must not delay the log.
        let lane = match message {
            PeerMessage::Log(_)
            | PeerMessage::MonMap(_)
            | PeerMessage::Moved(_)
            | PeerMessage::Bypassed(_) => Lane::Control,
            // Leases are small, and end within seconds.
            PeerMessage::Lease { .. } | PeerMessage::News(DaemonNews::Renewal { .. }) => Lane::Control,
            PeerMessage::Call { .. }
            | PeerMessage::Answer { .. }
            | PeerMessage::News(_)
            | PeerMessage::LossTo(_)
            | PeerMessage::Builds(_) => Lane::Client,
        };
        let (level, message) = (connection.build().level, MonPeer { from: self.own, message });
        let frame = match message.message {
            // Without some of their fields, these would mean something else.
            PeerMessage::Call { .. } | PeerMessage::Log(_) | PeerMessage::Builds(_) => to_frame(&message),
            _ => to_frame_at(level, &message),
        };
        match frame {
            // The core learns that monitor's build in a moment.
            Ok(frame) if frame.level() > level => {}
            Ok(frame) => {
                if let Err(error) = connection.try_send(lane, frame) {
                    tracing::debug!(peer = %link.name, %error, "a message to a monitor is dropped");
                }
            }
            Err(error) => {
                tracing::error!(peer = %link.name, %error, "a message between monitors is too large")
            }
        }
    }
}

/// Sends one message to a monitor that is no peer.
async fn tell(endpoint: Arc<Endpoint>, name: EntityName, addr: SocketAddrs, message: MonPeer) {
    let (expect, receive) = (Expect::Entity(name.clone()), Receive::Handler(Arc::new(OneWay)));
    let told = async {
        let connection = endpoint.connect(addr, &expect, LaneSet::CLIENT, receive).await.ok()?;
        connection.send(Lane::Control, to_frame_at(connection.build().level, &message).ok()?).await.ok()?;
        connection.close(GoodbyeReason::Done);
        Some(connection.closed().await)
    };
    if let Ok(Some(_)) = tokio::time::timeout(TELL_TIMEOUT, told).await {
        tracing::info!(peer = %name, %addr, "a former monitor was told that others have replaced it");
    }
}

async fn keep_connected(
    endpoint: Arc<Endpoint>,
    name: EntityName,
    addrs: Vec<SocketAddrs>,
    link: Arc<LinkState>,
) {
    let mut pause = PAUSE_MIN;
    for &addr in addrs.iter().cycle() {
        let expect = Expect::Entity(name.clone());
        let receive = Receive::Handler(Arc::new(OneWay));
        match endpoint.connect(addr, &expect, LaneSet::CLIENT, receive).await {
            Ok(connection) => {
                tracing::debug!(peer = %name, %addr, "connected to a monitor");
                *link.connection.lock() = Some(connection.clone());
                let reason = connection.closed().await;
                *link.connection.lock() = None;
                tracing::info!(peer = %name, %addr, %reason, "the connection to a monitor ended");
                pause = PAUSE_MIN;
            }
            Err(error) => {
                tracing::debug!(peer = %name, %error, "a monitor cannot be reached");
                pause = (pause * 2).min(PAUSE_MAX);
            }
        }
        let _ = tokio::time::timeout(pause, link.reconnected.notified()).await;
    }
}

/// Handler for connections on which nothing may arrive.
struct OneWay;

impl Handler for OneWay {
    fn on_frame(&self, connection: &Connection, _: Lane, frame: Frame) {
        tracing::warn!(peer = %connection.peer().name, kind = %frame.kind(), "a monitor answers where it should not");
        connection.abort();
    }

    fn on_closed(&self, _: &Connection, _: &CloseReason) {}
}
