//! How a monitor on one of two machines checks its own port. Its OSDs accuse the other machine even if that port is
//! at fault, and what the witness says may be lost on the way. So it probes the witness itself.

use super::{FRESH_MS, Paths};
use crate::service::ClusterState;
use crate::service::watch::ms;
use cairn_core::Steady;
use cairn_types::{PathFault, PathProbe};

/// Failed probes in a row that show a witness to be off. Heavy loss makes single ones fail.
const OFF_FAILURES: u8 = 2;
/// Age of a fault from which on a leader decides anyway: no other monitor has done so.
const DOUBT_MAX_MS: u64 = 10_000;

/// This monitor's probes of the witness.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnPort {
    /// Until when the last probe speaks for the port.
    trusted_until: u64,
    /// Probes in a row that failed.
    failures: u8,
    /// Until when a further probe continues that row. A later one belongs to another fault.
    row_until: u64,
}

impl Paths {
    /// The first witness, if the machine `own` is one of two that have all OSDs.
    pub fn witness_of<'a>(&mut self, state: &'a ClusterState, own: &str) -> Option<&'a str> {
        if self.is_witness(state, own) {
            return None;
        }
        state.mon_map().mons.keys().map(String::as_str).find(|name| self.is_witness(state, name))
    }

    /// Takes this monitor's probe of the witness. Returns whether it shows loss.
    pub fn probed_witness(&mut self, probe: PathProbe, now: Steady) -> bool {
        let port = &mut self.own_port;
        let is_clean = matches!(probe, PathProbe::Lost(0 | 1) | PathProbe::Failed(PathFault::Refused));
        let has_failed = !is_clean && matches!(probe, PathProbe::Failed(_));
        let before = if ms(now) < port.row_until { port.failures } else { 0 };
        port.failures = if has_failed { before.saturating_add(1) } else { 0 };
        port.row_until = ms(now) + DOUBT_MAX_MS;
        port.trusted_until = if is_clean || port.failures >= OFF_FAILURES { ms(now) + FRESH_MS } else { 0 };
        !is_clean && !has_failed
    }

    /// Whether the leader on `own` must take no other machine out, because the fault may be that of its own port.
    pub fn doubts_own_port(&mut self, state: &ClusterState, own: &str, now: Steady) -> bool {
        let now = ms(now);
        now >= self.own_port.trusted_until
            && self.public().any(|(_, path)| path.is_fresh(now) && now < path.since + DOUBT_MAX_MS)
            && self.witness_of(state, own).is_some()
    }
}
