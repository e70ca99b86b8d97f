//! When a primary's store shows the group's history, so that it may judge which shards are garbage.

use crate::{PersistToken, Pg};
use cairn_types::Epoch;

/// A period in which the primary has all objects, and no rolled-back change can return.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Settled {
    interval: Epoch,
    repaired_by: Option<PersistToken>,
}

impl Pg {
    /// The current period. If two calls return the same, it has lasted in between.
    pub fn settled(&self) -> Option<Settled> {
        let repaired_by = self.replica_reads.repaired_by;
        let is_durable = self.after_persist.front().is_none_or(|(oldest, _)| repaired_by < Some(*oldest));
        let mut lacking = self.peering.peers.values().flat_map(|peer| peer.missing.iter());
        let is_complete = self.is_serving() && self.missing.is_empty() && is_durable;
        (is_complete && !lacking.any(|(_, item)| item.may_be_redone()))
            .then(|| Settled { interval: self.interval(), repaired_by })
    }
}
