//! Deadlines for greetings and acknowledgements.
//!
//! Pings prove only that the control lane works. PGs never ask twice, so a link that delivers nothing would stop them
//! for good. It gets a new connection, over which it resends what is unacknowledged.

use super::{Connection, Peers};
use crate::core::network::link::Sender;
use crate::core::{ConnId, Effect};
use cairn_core::Steady;
use cairn_pg::Canary;

/// The first deadline, in grace periods. A dead peer is marked down before.
const GRACE_PERIODS: u64 = 2;
/// How often the deadline doubles. A new connection begins each message again, so a slow path needs more time.
const DOUBLINGS_MAX: u32 = 6;

/// Watches the sending side of one link. It counts heartbeats, so a pause of this process costs the peer no time.
#[derive(Clone, Debug, Default)]
pub(super) struct Watchdog {
    /// For the greeting and each lane: the awaited answer by connection and number, and the heartbeats since.
    waits: [(Option<(ConnId, u64)>, u64); 3],
    /// Missed deadlines since the link last kept up.
    doublings: u32,
    /// Heartbeats in a row at which the link was open and no answer was overdue by one.
    steady: u64,
}

impl Watchdog {
    /// Whether an answer has been outstanding for a whole heartbeat interval.
    pub fn is_waiting(&self) -> bool {
        self.waits.iter().any(|(_, heartbeats)| *heartbeats > 0)
    }

    /// Counts a heartbeat. Returns whether an answer is late; the first deadline is `heartbeats` long.
    fn is_late(&mut self, sender: &Sender, heartbeats: u64) -> bool {
        let greeting = sender.conn().zip(matches!(sender.connection, Connection::Greeting(_)).then_some(0));
        let [client, recovery] = sender.oldest_unacknowledged().map(|seq| sender.open_conn().zip(seq));
        let mut longest = 0;
        for (wait, awaited) in self.waits.iter_mut().zip([greeting, client, recovery]) {
            *wait = (awaited, if awaited.is_some() && awaited == wait.0 { wait.1 + 1 } else { 0 });
            longest = longest.max(wait.1);
        }
        self.steady = if longest == 0 && sender.open_conn().is_some() { self.steady + 1 } else { 0 };
        if self.steady > heartbeats {
            self.doublings = 0;
        }
        let is_late = longest >= heartbeats << self.doublings;
        self.doublings = (self.doublings + u32::from(is_late)).min(DOUBLINGS_MAX);
        is_late
    }
}

impl Peers {
    /// Closes the connections of links that wait too long. Call it with each heartbeat.
    pub(super) fn reconnect_stalled(&mut self, now: Steady, out: &mut Vec<Effect>) {
        if Canary::KeepStalledLink.is_on() || Canary::KeepForgottenLink.is_on() {
            return;
        }
        let grace = self.config.heartbeat_grace_ms / self.config.heartbeat_interval_ms.max(1);
        let stalled = self.peers.values_mut().filter_map(|peer| {
            let is_late = peer.watchdog.is_late(&peer.sender, GRACE_PERIODS * grace.max(1));
            peer.sender.conn().filter(|_| is_late)
        });
        for conn in stalled.collect::<Vec<_>>() {
            self.close(now, conn, out);
        }
    }
}
