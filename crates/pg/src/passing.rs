//! A read and a write of one object pass each other if they have no byte in common.
//!
//! Such a read sees the same data before and after the write, so it need not know whether the write will last.

use crate::event::{ClientOp, OpKind};
use crate::log::{EntryKind, EntryNote, LogEntry};
use crate::patch::DirtyRange;
use crate::version::Version;
use crate::{Canary, Pg};
use cairn_types::SnapId;

/// The bytes of a head on which an operation depends, or that it changes; `None` for the whole object.
pub type Reach = Option<DirtyRange>;

/// Whether two operations have to keep their order.
#[inline]
pub(crate) fn overlap(a: Reach, b: Reach) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => a.begin < b.end && b.begin < a.end && !Canary::OverlappingReadPasses.is_on(),
        _ => true,
    }
}

impl LogEntry {
    /// The bytes for which a read gets another result after this change.
    #[inline]
    pub(crate) fn reach(&self) -> Reach {
        let is_update = self.kind == EntryKind::Modify
            && self.prior_version != Version::ZERO
            && self.note == EntryNote::None
            && self.object.snap == SnapId::HEAD;
        // A change without data may mark some as lost.
        self.dirty_with_growth().filter(|dirty| is_update && dirty.begin < dirty.end)
    }
}

impl Pg {
    /// The newest change that a read depends on, if that is not known to be committed.
    pub(crate) fn uncommitted_for(&self, op: &ClientOp) -> Option<Version> {
        debug_assert_eq!(op.kind, OpKind::Read);
        let mut entry = self.log.newest_of(&op.object)?;
        while entry.version > self.info.committed_to {
            if overlap(entry.reach(), op.reach) {
                return Some(entry.version);
            }
            entry = self.log.get(entry.prior_version).filter(|prior| prior.version < entry.version)?;
        }
        None
    }
}
