//! Deadlines for the answers that peering waits for. Links lose nothing, so these only limit the harm of a bug.

use crate::Pg;
use crate::effect::{Effect, MonitorRequest};
use crate::event::Timer;
use crate::message::Body;
use crate::state::State;
use cairn_types::OsdId;

/// The first deadline for a query, milliseconds. A dead peer is marked down before.
const QUERY_MS: u64 = 5_000;
/// The first deadline for an activation, which makes a whole log durable.
const ACTIVATION_MS: u64 = 60_000;
/// How often a deadline doubles, so that repetitions add little to an overload.
const DOUBLINGS_MAX: u32 = 6;

impl Pg {
    /// The OSDs whose answers keep this primary from serving.
    pub(crate) fn awaited(&self) -> Vec<OsdId> {
        let peering = &self.peering;
        match self.state {
            State::GetInfo => peering.awaiting.union(&peering.prior.blocked_by).copied().collect(),
            State::GetLog => peering.choice.iter().map(|choice| choice.auth).collect(),
            State::GetMissing => peering.activating.iter().copied().collect(),
            _ => peering.blocked_by(),
        }
    }

    /// Sets or clears the deadline for the present state.
    pub(crate) fn set_peering_deadline(&mut self) {
        let first_ms = match self.state {
            State::GetInfo | State::GetLog => QUERY_MS,
            State::GetMissing => ACTIVATION_MS,
            state => {
                if state == State::Active {
                    self.missed_deadlines = 0;
                }
                self.timers.remove(&Timer::Peering);
                return;
            }
        };
        self.timers.insert(Timer::Peering, self.now.plus_ms(first_ms << self.missed_deadlines));
    }

    pub(crate) fn on_peering_deadline(&mut self) {
        match (self.state, self.peering.log_query) {
            (State::GetInfo, _) => self.ask_for_infos(true),
            (State::GetLog, Some((auth, since))) => self.send(auth, Body::QueryLog { since }),
            // An activation cannot be repeated. Another acting set begins a new interval, whose peering undoes it.
            (State::GetMissing, _) => {
                self.out.push(Effect::Monitor(MonitorRequest::PgTemp(vec![self.whoami])))
            }
            _ => {}
        }
        self.missed_deadlines = (self.missed_deadlines + 1).min(DOUBLINGS_MAX);
        self.set_peering_deadline();
    }
}
