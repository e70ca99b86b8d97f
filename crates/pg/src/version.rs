//! Versions and positions, with the orders that the rest of the crate relies on.

use cairn_types::{Epoch, ObjectId, ObjectKey, SnapId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Version of one change of the group (RADOS `eversion_t`): the map epoch of its primary, and a counter that
/// grows along one history. No two changes share a version, because an epoch has one primary, and a primary
/// never reuses a counter within an interval.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Version {
    /// Map epoch at the primary when the change was ordered.
    pub epoch: Epoch,
    /// Position in the history of the group.
    pub version: u64,
}

impl Version {
    /// Version before every change. As the version of an object it means that the object does not exist.
    pub const ZERO: Version = Version { epoch: Epoch(0), version: 0 };
    /// Stored version of a copy that a scrub has outvoted. No change has it, so no recovery or backfill uses the copy.
    pub const OUTVOTED: Version = Version { epoch: Epoch(0), version: 1 };
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}'{}", self.epoch.0, self.version)
    }
}

/// Position in the order of objects. It includes everything up to and including itself. `last_backfill` is
/// one: objects within it are as current as log and missing set say, and objects beyond it are unknown.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Position {
    /// Before every object.
    Min,
    /// Up to and including this name. It is a head, unless an object has more clones than one step compares.
    At(ObjectKey),
    /// After every object: complete.
    Max,
}

impl Position {
    /// Returns whether `object` is within this position.
    pub fn covers(&self, object: &ObjectKey) -> bool {
        match self {
            Position::Min => false,
            Position::At(end) => object <= end,
            Position::Max => true,
        }
    }

    /// Position at which a backfill continues in a new activation. If it ended among the clones of an object,
    /// all of them are compared again: the last one may have been rolled back, and a new one of this name must
    /// not count as sent while the head was not.
    pub(crate) fn to_continue(&self) -> Position {
        match self {
            Position::At(end) if end.snap != SnapId::HEAD => {
                Position::At(ObjectKey::new(ObjectId { snap: SnapId(0), ..ObjectId::clone(end) }))
            }
            position => position.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::{ObjectId, PoolId, SnapId};

    fn key(hash: u32, name: &str, snap: SnapId) -> ObjectKey {
        ObjectKey::new(ObjectId {
            pool: PoolId(1),
            hash,
            namespace: String::new(),
            key: String::new(),
            name: name.to_owned(),
            snap,
        })
    }

    #[test]
    fn versions_order_by_epoch_first() {
        let v = |e, v| Version { epoch: Epoch(e), version: v };
        assert!(v(1, 11) < v(2, 3) && v(2, 3) < v(2, 4) && Version::ZERO < v(1, 1));
    }

    #[test]
    fn objects_order_by_reversed_hash_and_clones_stay_with_their_head() {
        assert!(key(0x8000_0000, "a", SnapId::HEAD) < key(1, "a", SnapId::HEAD));
        let clone = key(5, "x", SnapId(7));
        assert!(clone < clone.head());
        assert!(Position::At(clone.head()).covers(&clone));
        assert!(!Position::At(clone.head()).covers(&key(5, "y", SnapId(1))));
        assert!(Position::Min < Position::At(clone.clone()) && Position::At(clone) < Position::Max);
    }

    #[test]
    fn a_backfill_that_ended_among_clones_compares_all_of_them_again() {
        let (before, clone) = (key(4, "x", SnapId::HEAD), key(5, "x", SnapId(7)));
        let position = Position::At(clone.clone()).to_continue();
        assert!(!position.covers(&key(5, "x", SnapId(1))) && position.covers(&before));
        for position in [Position::Min, Position::At(clone.head()), Position::Max] {
            assert_eq!(position.to_continue(), position);
        }
    }
}
