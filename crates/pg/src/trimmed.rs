//! The ranges that trimmed log entries have changed, so that a copy which has missed more than the log holds still gets
//! [patches](crate::patch).
//!
//! Each copy keeps them while its group is not clean, and only in memory. Without them, objects move whole.

use crate::log::{EntryKind, LogEntry};
use crate::patch::DirtyRange;
use crate::version::Version;
use crate::{Canary, Pg};
use cairn_types::{ObjectKey, SnapId};
use std::collections::{BTreeMap, VecDeque};

/// Most ranges of one object. Beyond that, the closest ones are joined.
const RANGES_MAX: usize = 256;
/// Most runs of consecutive versions. Each epoch with a write begins one.
const RUNS_MAX: usize = 4_096;
/// Memory of an object's entry without its names and ranges, in bytes.
const ENTRY_BYTES: usize = 256;

/// Consecutive changes of an object, or of a head up to the clone that preserves it.
#[derive(Clone, Debug)]
struct Changes {
    /// Version of the head before them.
    from: Version,
    /// Version of the object after them.
    to: Version,
    /// Ascending ranges, each with its newest change. The absent copy has those that were logged before it left.
    dirty: Vec<(DirtyRange, Version)>,
}

impl Changes {
    fn memory_bytes(&self, object: &ObjectKey) -> usize {
        ENTRY_BYTES + object.names_len() + size_of_val(&self.dirty[..])
    }

    fn add(&mut self, range: DirtyRange, version: Version) {
        let first = self.dirty.partition_point(|(other, _)| other.end <= range.begin);
        let end = self.dirty.partition_point(|(other, _)| other.begin < range.end);
        let covered = &self.dirty[first..end];
        let before = covered.first().map(|&(other, at)| (DirtyRange { end: range.begin, ..other }, at));
        let after = covered.last().map(|&(other, at)| (DirtyRange { begin: range.end, ..other }, at));
        let parts = [before, Some((range, version)), after].into_iter().flatten();
        self.dirty.splice(first..end, parts.filter(|(part, _)| part.begin < part.end));
        let mut gap = 0_u32;
        while self.dirty.len() > RANGES_MAX {
            self.dirty.dedup_by(|(next, next_at), (last, at)| {
                let joins = next.begin <= last.end.saturating_add(gap);
                if joins {
                    (last.end, *at) = (next.end, (*at).max(*next_at));
                }
                joins
            });
            gap = gap.saturating_mul(2).max(4_096);
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Trimmed {
    objects: BTreeMap<ObjectKey, Changes>,
    /// First and last version of each run of entries. A rolled-back change may have a version between two runs.
    runs: VecDeque<(Version, Version)>,
    /// Whether the last entry made a clone.
    follows_clone: bool,
    memory_bytes: usize,
}

impl Trimmed {
    /// The bytes in which version `at` of an object may differ from version `have` of its head.
    pub fn between(&self, object: &ObjectKey, have: Version, at: Version) -> Option<Vec<DirtyRange>> {
        let changes = self.objects.get(object).filter(|changes| changes.to == at)?;
        let run = self.runs.get(self.runs.partition_point(|(_, last)| *last < have));
        let is_in_history = run.is_some_and(|(first, _)| *first <= have);
        let missed = changes.dirty.iter().filter(|(_, changed)| *changed > have).map(|(range, _)| *range);
        (have == changes.from || (is_in_history && changes.from < have && have < at))
            .then(|| missed.collect())
    }

    fn add(&mut self, entry: &LogEntry, bytes_max: usize) {
        match self.runs.back_mut() {
            Some((_, last)) if (Version { version: last.version + 1, ..*last }) == entry.version => {
                *last = entry.version
            }
            _ => self.runs.push_back((entry.version, entry.version)),
        }
        if self.runs.len() > RUNS_MAX {
            self.runs.pop_front();
        }
        let is_clone = entry.object.snap != SnapId::HEAD;
        let is_new_clone = is_clone && entry.kind == EntryKind::Modify && entry.request.is_none();
        let follows_clone = std::mem::replace(&mut self.follows_clone, is_new_clone);
        if entry.kind == EntryKind::Error {
            return;
        }
        // A new clone takes the changes of its head. It is then the better base for the head.
        let of = if is_new_clone { entry.object.head() } else { entry.object.clone() };
        let before = self.objects.remove(&of);
        self.memory_bytes -= before.as_ref().map_or(0, |before| before.memory_bytes(&of));
        let is_update = entry.kind == EntryKind::Modify && entry.prior_version != Version::ZERO;
        let changes = match (before, entry.dirty_with_growth()) {
            (Some(before), _) if is_new_clone => before,
            (before, Some(dirty)) if is_update && !is_clone && !follows_clone => {
                let new = Changes { from: entry.prior_version, to: entry.prior_version, dirty: Vec::new() };
                let mut changes = before.filter(|before| before.to == entry.prior_version).unwrap_or(new);
                if Canary::PatchLastChangeOnly.is_on() {
                    changes.dirty.clear();
                }
                if dirty.begin < dirty.end {
                    changes.add(dirty, entry.version);
                }
                changes
            }
            _ => return,
        };
        let bytes = changes.memory_bytes(&entry.object);
        if self.memory_bytes + bytes <= bytes_max {
            self.memory_bytes += bytes;
            self.objects.insert(entry.object.clone(), Changes { to: entry.version, ..changes });
        }
    }
}

impl Pg {
    /// Notes the ranges of the entries up to `to`, which are about to be trimmed.
    pub(crate) fn note_trimmed(&mut self, to: Version) {
        let is_whole = self.map.as_ref().is_some_and(|map| map.acting.len() >= map.size);
        let is_clean = is_whole && self.info.history.last_epoch_clean >= self.interval();
        // A merge may have replaced the log, or put older entries before it.
        let is_continued = self.trimmed.runs.back().is_none_or(|(_, last)| *last == self.log.tail());
        if is_clean || !is_continued {
            self.trimmed = Trimmed::default();
        }
        if is_clean {
            return;
        }
        for entry in self.log.iter().take_while(|entry| entry.version <= to) {
            self.trimmed.add(entry, 2 * self.config.log_bytes_max);
        }
    }
}
