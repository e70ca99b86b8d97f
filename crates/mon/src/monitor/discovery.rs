//! Addresses of the other monitors. A monitor takes them from the newest map it has applied, received, or was
//! created with.
//!
//! A monitor that was unavailable while all others were replaced knows none of the current monitors. From
//! unknown monitors it accepts only a monitor map. Therefore, a monitor that misses another one sends it the
//! current map. A joining monitor asks for the state itself, because the others do not need it before it has
//! the state.
//!
//! Monitors that were rebuilt from the OSDs' maps (`service::rebuild`) have a log of their own, and the time
//! at which it was created in their map. If one of the monitors before them is still there, it is told, and
//! stops.

use super::{Effect, Fault, Monitor, PeerMessage};
use crate::service::ClusterState;
use cairn_paxos::{Message, MonId, Slot, Steady};
use cairn_types::MonMap;
use std::collections::BTreeSet;
use std::time::Duration;

/// Interval for sending the map to silent monitors and for requesting a state. An election takes about as
/// long.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(1);

/// Addresses of the other monitors, apart from the cluster state.
#[derive(Clone, Debug)]
pub(super) struct Discovery {
    /// The newest map that this monitor received or was created with.
    received: MonMap,
    /// Time at which to contact silent monitors next.
    at: Steady,
    /// The last monitor that was asked for the state.
    asked: Option<MonId>,
}

impl Discovery {
    pub fn new(made_from: MonMap, now: Steady) -> Discovery {
        Discovery { received: made_from, at: now, asked: None }
    }

    pub fn wake_at(&self) -> Steady {
        self.at
    }
}

impl Monitor {
    /// The newest monitor map known here. It determines whom this monitor contacts and at which addresses.
    /// The decided map in the cluster state may be older.
    pub fn mon_map(&self) -> &MonMap {
        let received = &self.discovery.received;
        let applied = self.state.as_ref().map(ClusterState::mon_map);
        applied.filter(|applied| applied.epoch >= received.epoch).unwrap_or(received)
    }

    /// Stores a monitor map received from another monitor if it is newer.
    pub(super) fn take_mon_map(&mut self, map: MonMap, out: &mut Vec<Effect>) {
        let known = self.mon_map();
        if map.fsid != known.fsid {
            return;
        }
        match (map.created == known.created, map.epoch > known.epoch) {
            (true, true) => self.discovery.received = map,
            (true, false) => {}
            (false, true) => self.stop(Fault::Replaced),
            (false, false) => out.push(Effect::Inform(map)),
        }
    }

    pub(super) fn announce_map(&mut self, out: &mut Vec<Effect>) {
        let now = self.now.steady;
        if self.discovery.at > now || self.fault.is_some() {
            return;
        }
        self.discovery.at = now.next_round(ANNOUNCE_EVERY);
        if self.state.is_none() {
            return self.ask_for_state(out);
        }
        let responsive = match self.node.leader() {
            Some(leader) if leader != self.node.id() => return,
            Some(_) => self.node.responsive(),
            None => BTreeSet::new(),
        };
        let map = self.mon_map().clone();
        for silent in self.peers().into_iter().filter(|peer| !responsive.contains(peer)) {
            out.push(Effect::Send(silent, PeerMessage::MonMap(Box::new(map.clone()))));
            self.probe_silent_monitor(silent, out);
        }
    }

    /// Asks the next monitor for the state. Each of them can supply it.
    fn ask_for_state(&mut self, out: &mut Vec<Effect>) {
        let (peers, asked) = (self.peers(), self.discovery.asked);
        let next = peers.iter().find(|peer| asked.is_none_or(|asked| **peer > asked)).or(peers.first());
        self.discovery.asked = next.copied();
        let ask = PeerMessage::Log(Message::LearnRequest { from: Slot::ZERO });
        out.extend(next.map(|peer| Effect::Send(*peer, ask)));
    }

    /// Numbers of the other monitors.
    pub(super) fn peers(&self) -> BTreeSet<MonId> {
        let own = self.node.id();
        self.mon_map().peers().map(|(_, mon)| mon.id).filter(|id| *id != own).collect()
    }
}
