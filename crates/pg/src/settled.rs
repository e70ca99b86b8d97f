//! When a primary's store shows the group's history, so that it may judge which shards are garbage.

use crate::{MissingItem, MissingSet, PersistToken, Pg};
use cairn_types::{Epoch, ObjectId, ObjectKey, SnapId};

/// A period in which the primary has all objects, and no rolled-back change can return.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Settled {
    interval: Epoch,
    repaired_by: Option<PersistToken>,
}

impl Pg {
    /// The current period. If two calls return the same, it has lasted in between.
    pub fn settled(&self) -> Option<Settled> {
        let mut lacking = self.peering.peers.values().flat_map(|peer| peer.missing.iter());
        self.period().filter(|_| self.missing.is_empty() && !lacking.any(|(_, item)| item.may_be_redone()))
    }

    /// As [`Pg::settled`], for the versions of one object. Any repair ends this period too.
    pub fn settled_for(&self, object: &ObjectId) -> Option<Settled> {
        let mut lacking = self.peering.peers.values().flat_map(|peer| versions(&peer.missing, object));
        self.period().filter(|_| {
            versions(&self.missing, object).next().is_none() && !lacking.any(MissingItem::may_be_redone)
        })
    }

    fn period(&self) -> Option<Settled> {
        let repaired_by = self.replica_reads.repaired_by;
        let is_durable = self.after_persist.front().is_none_or(|oldest| repaired_by < Some(oldest.token));
        (self.is_serving() && is_durable).then(|| Settled { interval: self.interval(), repaired_by })
    }
}

fn versions<'a>(missing: &'a MissingSet, object: &ObjectId) -> impl Iterator<Item = &'a MissingItem> {
    let [start, head] =
        [SnapId(0), SnapId::HEAD].map(|snap| ObjectKey::new(ObjectId { snap, ..object.clone() }));
    missing.after(Some(&start)).take_while(move |(version, _)| **version <= head).map(|(_, item)| item)
}
