//! Which clients are alive, by their beacons. Only the leader keeps this.
//!
//! A hypervisor must fence the dead owner of a lock, whoever that is, but must not cut a living client off from pools
//! that are not its own. Data does not depend on this: fencing a living client is safe, too.

use super::watch::ms;
use super::{ClusterState, Refusal};
use cairn_core::Steady;
use cairn_mon_api::timing::SESSION_SILENT_MS;
use cairn_types::SessionId;
use cairn_wire::ErrorCode;
use std::collections::{BTreeMap, VecDeque};

/// Most sessions that are tracked. With more, none counts as silent.
const HEARD_MAX: usize = 1 << 16;

/// The sessions that were heard lately. Times are milliseconds of the leader's clock.
#[derive(Clone, Debug, Default)]
pub struct Sessions {
    heard: BTreeMap<SessionId, u64>,
    pruned_ms: u64,
    /// The newest count, and since when beacons up to it are expected. The oldest comes first.
    assigned: VecDeque<(u64, u64)>,
}

impl Sessions {
    /// Starts with no session being silent.
    pub fn new(state: &ClusterState, now: Steady) -> Self {
        let mut sessions = Sessions::default();
        sessions.observe(state, now);
        sessions
    }

    /// Notes new sessions.
    pub fn observe(&mut self, state: &ClusterState, now: Steady) {
        if self.assigned.back().is_none_or(|(count, _)| *count < state.last_client) {
            self.assigned.push_back((state.last_client, ms(now)));
        }
        while self.assigned.get(1).is_some_and(|(_, at_ms)| is_long_ago(*at_ms, now)) {
            self.assigned.pop_front();
        }
    }

    /// Notes that a session is alive.
    pub fn beacon(&mut self, session: SessionId, now: Steady) {
        if is_long_ago(self.pruned_ms, now) {
            self.heard.retain(|_, at_ms| !is_long_ago(*at_ms, now));
            self.pruned_ms = ms(now);
        }
        if self.heard.len() >= HEARD_MAX {
            self.heard.clear();
            self.assigned = self.assigned.back().map(|(count, _)| (*count, ms(now))).into_iter().collect();
        }
        self.heard.insert(session, ms(now));
    }

    /// Refuses a session that may be alive.
    pub fn check_silent(&self, session: SessionId, now: Steady) -> Result<(), Refusal> {
        let is_expected =
            self.assigned.iter().any(|(count, at_ms)| session.count() <= *count && is_long_ago(*at_ms, now));
        if is_expected && self.heard.get(&session).is_none_or(|at_ms| is_long_ago(*at_ms, now)) {
            return Ok(());
        }
        let seconds = SESSION_SILENT_MS / 1_000;
        let why =
            format!("session {session} has the lock and may be alive: retry {seconds} s after it has ended");
        Err(Refusal::OfService { code: ErrorCode::AGAIN, why })
    }
}

/// What helps a hypervisor that may not fence the owner of a lock.
pub(crate) const UNLOCK_ADVICE: &str =
    "an operator breaks a dead lock by taking a snapshot of the image with `cairn image snap create`";

fn is_long_ago(at_ms: u64, now: Steady) -> bool {
    at_ms + SESSION_SILENT_MS <= ms(now)
}
