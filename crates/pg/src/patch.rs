//! Patches: recovery of only the ranges that a copy has missed.
//!
//! Each log entry says which bytes it changed. If the entries of an object, also [trimmed](crate::trimmed) ones, lead
//! from the version in the receiver's store to the one that it needs, all other bytes are there already. The piece is
//! then a [delta](crate::delta) whose base is the receiver's outdated head.

use crate::Canary;
use crate::Pg;
use crate::log::{EntryKind, LogEntry};
use crate::missing::MissingSet;
use crate::version::Version;
use cairn_types::{ObjectKey, SnapId};
use serde::{Deserialize, Serialize};

/// Bytes outside which a change leaves its object's data as it was. It includes all by which the size changes, except
/// for the hole before a write that ends the object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DirtyRange {
    /// First byte.
    pub begin: u32,
    /// Byte after the last one.
    pub end: u32,
}

impl DirtyRange {
    /// All bytes of an object.
    pub const ALL: DirtyRange = DirtyRange { begin: 0, end: u32::MAX };

    /// Smallest range that also has the bytes `begin..end`.
    #[must_use]
    pub fn with(self, begin: u64, end: u64) -> DirtyRange {
        let [begin, end] = [begin, end].map(|at| u32::try_from(at).unwrap_or(u32::MAX));
        match (self.begin < self.end, begin < end) {
            (_, false) => self,
            (false, true) => DirtyRange { begin, end },
            (true, true) => DirtyRange { begin: begin.min(self.begin), end: end.max(self.end) },
        }
    }
}

/// Difference between an object and the outdated head that its receiver has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Patch {
    /// Version of that head.
    pub have: Version,
    /// Ranges (offset, length) that may differ, ascending and without overlap.
    pub dirty: Vec<(u64, u64)>,
}

/// Version of the outdated head of an object in a copy's store; [`Version::ZERO`] if it has none.
pub(crate) fn outdated_head(missing: &MissingSet, object: &ObjectKey) -> Version {
    missing.get(&object.head()).map_or(Version::ZERO, |item| item.have)
}

/// Sorts ranges, and joins those that are at most `gap` bytes apart.
pub(crate) fn merged(mut ranges: Vec<DirtyRange>, gap: u32) -> Vec<DirtyRange> {
    ranges.retain(|range| range.begin < range.end);
    ranges.sort_unstable_by_key(|range| range.begin);
    ranges.dedup_by(|next, last| {
        let joins = next.begin <= last.end.saturating_add(gap);
        if joins {
            last.end = last.end.max(next.end);
        }
        joins
    });
    ranges
}

fn union(ranges: Vec<DirtyRange>) -> Vec<(u64, u64)> {
    merged(ranges, 0)
        .into_iter()
        .map(|range| (range.begin.into(), (range.end - range.begin).into()))
        .collect()
}

impl Pg {
    /// Difference between version `need` of an object and version `have` of its head, if all changes between are known.
    pub fn patch(&self, object: &ObjectKey, need: Version, have: Version) -> Option<Patch> {
        if have == Version::ZERO {
            return None;
        }
        let head = object.head();
        if let Some(dirty) = self.trimmed.between(object, have, need) {
            return Some(Patch { have, dirty: union(dirty) });
        }
        let mut at = if object.snap == SnapId::HEAD { need } else { self.cloned_version(object, need)? };
        let mut dirty = Vec::new();
        while at != have {
            let Some(entry) = self.log.get(at) else {
                dirty.extend(self.trimmed.between(&head, have, at)?);
                break;
            };
            // The object shares blocks with such a clone, which moves first and is the better base.
            let is_kept = |clone| self.log.object_version(clone) != Some(Version::ZERO);
            let is_step = entry.kind == EntryKind::Modify && entry.object == head && entry.prior_version < at;
            if !is_step || self.clone_made_with(entry).is_some_and(is_kept) {
                return None;
            }
            dirty.push(entry.dirty_with_growth()?);
            at = if Canary::PatchLastChangeOnly.is_on() { have } else { entry.prior_version };
        }
        Some(Patch { have, dirty: union(dirty) })
    }

    /// Version of the head that a clone preserves, given the entry that made the clone.
    pub(crate) fn cloned_version(&self, clone: &ObjectKey, made: Version) -> Option<Version> {
        let next = self.log.get(Version { version: made.version.checked_add(1)?, ..made })?;
        (self.clone_made_with(next) == Some(clone)).then_some(next.prior_version)
    }

    /// Clone that preserves the object of an entry, if the same request made one.
    pub(crate) fn clone_made_with(&self, entry: &LogEntry) -> Option<&ObjectKey> {
        let before = self.log.get(self.log.before(entry.version))?;
        // A fold changes a clone with a request of its own.
        let is_new_clone = before.kind == EntryKind::Modify
            && before.request.is_none()
            && before.object.snap != SnapId::HEAD;
        (is_new_clone && before.object.head() == entry.object).then_some(&before.object)
    }
}
