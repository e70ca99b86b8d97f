//! Deletion of objects that other replicas miss.
//!
//! Other changes wait for recovery. A deletion must not: recovery may be waiting for the space that it frees. A
//! replica that misses the object gets the log entry as `Redo`, drops whatever it has of the object, and misses it no
//! more.

use crate::Canary;
use crate::Pg;
use crate::event::ObjectChange;
use crate::recovery::Moving;
use cairn_types::{ObjectKey, OsdId};
use smallvec::SmallVec;

/// The object that these changes delete, if they do nothing else.
pub(crate) fn only_deleted(changes: &[ObjectChange]) -> Option<&ObjectKey> {
    let [change] = changes else { return None };
    change.len_after.is_none().then_some(&change.object)
}

impl Pg {
    /// Returns whether the object can be deleted now, although other replicas may miss it.
    pub fn may_delete(&self, object: &ObjectKey) -> bool {
        // A piece that arrives after the deletion is ignored, except beyond what a backfill has completed.
        let mut lacking = self.peering.peers.values().filter(|peer| peer.missing.contains(object));
        matches!(self.recovery.moving.get(object), None | Some(Moving::Pushing { .. }))
            && lacking.all(|peer| peer.last_backfill.covers(object))
            && !self.missing.contains(object)
            && !self.backfill.blocks(object)
            && !self.may_be_redone(object)
    }

    /// Ends the recovery of an object that is being deleted. Returns the replicas that missed it.
    pub(crate) fn end_recovery(&mut self, object: &ObjectKey) -> SmallVec<OsdId, 4> {
        self.recovery.moving.remove(object);
        self.recovery.deltas.refused.remove(object);
        let peers = self.peering.peers.iter_mut();
        let lacking = peers.filter_map(|(osd, peer)| peer.missing.remove(object).map(|_| *osd)).collect();
        if Canary::KeepDeletedMissing.is_on() { SmallVec::new() } else { lacking }
    }
}
