//! Order in which the versions of an object move: one at a time, the oldest clone first and the head last. A version
//! can share blocks only with clones that its receiver has.

use crate::Pg;
use crate::missing::MissingSet;
use crate::recovery::Moving;
use crate::version::Version;
use cairn_types::{ObjectId, ObjectKey, SnapId};

/// Name that sorts before all versions of an object. No clone has it.
pub(crate) fn before_all(object: &ObjectId) -> ObjectKey {
    ObjectKey::new(ObjectId { snap: SnapId(0), ..object.clone() })
}

impl Pg {
    /// Version to recover first on the way to this one: an older clone, or the object itself.
    pub(crate) fn first_to_recover(&self, object: &ObjectKey) -> ObjectKey {
        // Its clones may wait for the space that the deletion frees.
        if self.is_to_be_deleted(object) {
            return object.clone();
        }
        let start = before_all(object);
        let oldest = |missing: &MissingSet| {
            let older = missing.after(Some(&start)).map(|(older, _)| older);
            older.take_while(|older| *older < object).find(|older| !self.is_unfound(older)).cloned()
        };
        let older = if self.missing.contains(object) {
            oldest(&self.missing)
        } else {
            let receivers = self.peering.peers.values().filter(|peer| self.may_push(peer, object));
            receivers.filter_map(|peer| oldest(&peer.missing)).min()
        };
        older.map_or_else(|| object.clone(), |older| self.first_to_recover(&older))
    }

    /// Newer versions of an object that a backfill has queued behind it, oldest first.
    pub(crate) fn queued_behind(&self, object: &ObjectKey) -> impl Iterator<Item = (ObjectKey, Version)> {
        let versions = self.recovery.moving.range(object.clone()..).take_while({
            let head = object.head();
            move |(newer, _)| **newer <= head
        });
        versions.filter_map(|(newer, moving)| match moving {
            Moving::Queued { version } => Some((newer.clone(), *version)),
            _ => None,
        })
    }
}
