//! Log of the group: every change in order, with its request and answer.

use crate::info::Tally;
use crate::missing::{MissingItem, MissingSet};
use crate::patch::DirtyRange;
use crate::result::ResultBytes;
use crate::sessions::Sessions;
use crate::steps::{in_steps, merge_bytes};
use crate::version::{Position, Version};
use cairn_types::{ObjectKey, Since, SnapId};
use cairn_wire::RequestId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Limit of entries that one transaction drops. There are more than [`TRIM_TOGETHER`] only if the log was
/// long because a copy was behind, or if all of it is dropped.
pub(crate) const TRIM_STEP: usize = 256;

/// Number of entries that are dropped together, or a sixteenth of the log if that is fewer. If they were
/// dropped one by one, each change would have to find and remove an old entry that is no longer cached, on
/// every copy.
const TRIM_TOGETHER: usize = 200;

/// Effect of an entry on its object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum EntryKind {
    /// Created or changed it.
    Modify,
    /// Removed it.
    Delete,
    /// Left it unchanged: the request failed, and a resend must fail the same way.
    Error,
    /// Created or changed it, in a change that was rolled back before. A store that has the object in this
    /// earlier version has the result of the entry.
    Redone(Version),
}

/// What a revert has to know about an entry besides its dirty range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum EntryNote {
    /// The range says it all.
    #[default]
    None,
    /// It created the object, which this snapshot and older ones do not have.
    Created(u64),
    /// It moved data between replicas and shards, and changed nothing that clients see.
    Recoded,
}

/// Log entry: one change of one object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogEntry {
    /// Position in the history.
    pub version: Version,
    /// Version of the object before the change, [`Version::ZERO`] if it did not exist.
    pub prior_version: Version,
    /// Object that was changed.
    pub object: ObjectKey,
    /// Effect on the object.
    pub kind: EntryKind,
    /// Difference in the object's size, bytes.
    pub len_change: i64,
    /// Id of the request. `None` for the second and later entries of a request that changed several objects.
    pub request: Option<RequestId>,
    /// Answer to return to a resend.
    pub result: ResultBytes,
    /// Confirmation that came with the request: its client had the answers to all requests of the session to
    /// this group below this tid.
    pub answered_below: u64,
    /// Bytes that changed; `None` if recovery has to replace the whole object.
    #[serde(default, with = "Since::<2>")]
    pub dirty: Option<DirtyRange>,
    /// Further facts about the change.
    #[serde(default, with = "Since::<4>")]
    pub note: EntryNote,
}

impl LogEntry {
    /// Bytes that changed, and all by which the object grew.
    #[inline]
    pub(crate) fn dirty_with_growth(&self) -> Option<DirtyRange> {
        let (dirty, growth) = (self.dirty?, self.len_change.max(0) as u64);
        let end = u64::from(dirty.end);
        Some(dirty.with(end.saturating_sub(growth), end))
    }

    /// Approximate size in a message and in the store, as an upper bound: 72 bytes for numbers, plus all
    /// parts of variable length.
    pub(crate) fn weight_bytes(&self) -> usize {
        72 + self.object.names_len() + self.result.len() + self.dirty.map_or(0, |range| size_of_val(&range))
    }

    /// Version of the object after the entry, [`Version::ZERO`] if the entry removed it.
    pub(crate) fn leaves(&self) -> Version {
        match self.kind {
            EntryKind::Delete => Version::ZERO,
            EntryKind::Modify | EntryKind::Error | EntryKind::Redone(_) => self.version,
        }
    }

    /// A marker: an entry that only holds a version, since that change went to another group in a split.
    pub(crate) fn marker(&self, version: Version) -> LogEntry {
        LogEntry {
            version,
            prior_version: Version::ZERO,
            object: self.object.clone(),
            kind: EntryKind::Error,
            len_change: 0,
            request: None,
            result: ResultBytes::default(),
            answered_below: 0,
            dirty: None,
            note: EntryNote::None,
        }
    }

    pub(crate) fn is_marker(&self) -> bool {
        self.kind == EntryKind::Error && self.request.is_none()
    }

    /// Difference in the number of objects.
    pub(crate) fn objects_change(&self) -> i64 {
        let was_there = self.prior_version != Version::ZERO;
        match self.kind {
            EntryKind::Error => 0,
            EntryKind::Delete => -i64::from(was_there),
            EntryKind::Modify | EntryKind::Redone(_) => i64::from(!was_there),
        }
    }

    /// Returns whether a store that has the object in version `have` already has the result of this entry.
    pub(crate) fn is_redo_of(&self, have: Version) -> bool {
        self.kind == EntryKind::Redone(have)
    }
}

/// Part of another copy's log: all entries in `(tail, head]`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogSegment {
    /// Version just before the first entry.
    pub tail: Version,
    /// Version of the last entry, or `tail`.
    pub head: Version,
    /// Entries, oldest first.
    pub entries: Vec<LogEntry>,
    /// Size of the group after the last entry.
    pub tally: Tally,
}

impl LogSegment {
    /// Size of the group before the first entry.
    pub(crate) fn tally_before(&self) -> Tally {
        let entries = self.entries.iter();
        entries.fold(self.tally, |tally, entry| {
            tally.plus(-entry.objects_change(), entry.len_change.wrapping_neg())
        })
    }
}

/// Log of one copy: all entries in `(tail, head]`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PgLog {
    tail: Version,
    head: Version,
    entries: VecDeque<LogEntry>,
    /// Newest entry that changed each object.
    objects: NewestOfObjects,
    requests: Sessions,
    /// Total of [`LogEntry::weight_bytes`].
    weight_bytes: usize,
    /// Size of the group after the last entry.
    tally: Tally,
}

/// Changes that make a copy's log equal to the authoritative one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Merge {
    /// Version to which the log is cut back first.
    pub rewind_to: Version,
    /// Entries that are cut off. No acknowledged history has them.
    pub divergent: Vec<LogEntry>,
    /// Entries that are appended then.
    pub added: Vec<LogEntry>,
    /// Entries that are inserted before the tail, if the other log reaches further back.
    pub older: Vec<LogEntry>,
    /// Tail after the merge.
    pub tail: Version,
}

impl Merge {
    /// Splits the merge into steps, each of which leaves a log without a gap. First the divergent entries are
    /// cut off (and remembered), then the new ones appended, then the older ones inserted, newest first.
    ///
    /// A copy that is stopped in between has a log that ends, or begins, too early. That is harmless: the
    /// copy has not taken part in the activation that this log belongs to. If it took part in the one before,
    /// its own log was no longer than this one.
    pub fn in_steps(self, bytes: usize) -> Vec<Merge> {
        let Merge { rewind_to, divergent, mut added, older, tail } = self;
        let mut steps = Vec::new();
        if !divergent.is_empty() {
            // Markers stand for changes that may be committed. The log must never end before those.
            let markers = added.iter().take_while(|entry| entry.is_marker()).count();
            let at_once = markers + usize::from(divergent.iter().all(LogEntry::is_marker));
            let added = added.drain(..at_once.min(added.len())).collect();
            steps.push(Merge { rewind_to, divergent, added, ..Merge::default() });
        }
        steps.extend(
            in_steps(added, bytes, merge_bytes).into_iter().map(|added| Merge { added, ..Merge::default() }),
        );
        let mut tails = tail;
        let mut older: Vec<Merge> = in_steps(older, bytes, merge_bytes)
            .into_iter()
            .map(|older| {
                let next = older.last().map_or(tails, |entry| entry.version);
                Merge { tail: std::mem::replace(&mut tails, next), older, ..Merge::default() }
            })
            .collect();
        older.reverse();
        steps.extend(older);
        steps
    }
}

/// Index of a log by object. It is built for the first question, since a replica that serves no reads has none.
#[derive(Clone, Debug, Default)]
struct NewestOfObjects(std::sync::OnceLock<BTreeMap<ObjectKey, Version>>);

impl PartialEq for NewestOfObjects {
    fn eq(&self, other: &NewestOfObjects) -> bool {
        self.0.get().zip(other.0.get()).is_none_or(|(one, other)| one == other)
    }
}

impl Eq for NewestOfObjects {}

#[inline(always)]
fn index_object(objects: &mut BTreeMap<ObjectKey, Version>, entry: &LogEntry) {
    if entry.kind != EntryKind::Error {
        match objects.get_mut(&entry.object) {
            Some(version) => *version = entry.version,
            None => _ = objects.insert(entry.object.clone(), entry.version),
        }
    }
}

impl PgLog {
    /// Creates a log from stored entries. Call [`PgLog::set_tally`] afterwards.
    pub fn from_parts(tail: Version, entries: impl IntoIterator<Item = LogEntry>) -> PgLog {
        let mut log = PgLog { tail, head: tail, ..PgLog::default() };
        entries.into_iter().for_each(|entry| log.append(entry));
        log
    }

    /// Size of the group after the last entry.
    pub fn tally(&self) -> Tally {
        self.tally
    }

    /// Sets the size of the group after the last entry.
    pub fn set_tally(&mut self, tally: Tally) {
        self.tally = tally;
    }

    /// Version after which the log begins.
    pub fn tail(&self) -> Version {
        self.tail
    }

    /// Version of the newest entry.
    pub fn head(&self) -> Version {
        self.head
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether the log has no entries.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The newest entry.
    #[inline(always)]
    pub fn newest(&self) -> Option<&LogEntry> {
        self.entries.back()
    }

    /// Entries, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &LogEntry> {
        self.entries.iter()
    }

    /// Index of the first entry that is not older than `version`.
    #[inline(always)]
    fn position(&self, version: Version) -> usize {
        self.guess(version).map_or_else(|| self.search(version), |(at, _)| at)
    }

    /// Versions rarely skip a number, so there is usually nothing to search.
    #[inline(always)]
    fn guess(&self, version: Version) -> Option<(usize, &LogEntry)> {
        let at = self
            .entries
            .len()
            .wrapping_sub(self.head.version.wrapping_sub(version.version).wrapping_add(1) as usize);
        Some((at, self.entries.get(at).filter(|entry| entry.version == version)?))
    }

    #[inline(never)]
    fn search(&self, version: Version) -> usize {
        // The last write of most objects of a large disk has left the log.
        if self.entries.front().is_none_or(|first| version <= first.version) {
            return 0;
        }
        self.entries.partition_point(|entry| entry.version < version)
    }

    #[inline(always)]
    pub fn get(&self, version: Version) -> Option<&LogEntry> {
        match self.guess(version) {
            Some((_, entry)) => Some(entry),
            None => self.entries.get(self.search(version)).filter(|entry| entry.version == version),
        }
    }

    /// Version of the newest entry older than `version`, or the tail.
    pub(crate) fn before(&self, version: Version) -> Version {
        self.position(version)
            .checked_sub(1)
            .and_then(|at| self.entries.get(at))
            .map_or(self.tail, |entry| entry.version)
    }

    pub fn find_request(&self, request: &RequestId) -> Option<&LogEntry> {
        self.get(self.requests.get(request)?)
    }

    /// Tid below which the session of `of` has confirmed its answers, according to the log.
    pub(crate) fn answered_below(&self, of: &RequestId) -> u64 {
        self.requests.newest(of).and_then(|version| self.get(version)).map_or(0, |entry| entry.answered_below)
    }

    /// Newest entry that changed `object`, if the log still has one.
    pub fn newest_of(&self, object: &ObjectKey) -> Option<&LogEntry> {
        let objects = self.objects.0.get_or_init(|| {
            let mut objects = BTreeMap::new();
            self.entries.iter().for_each(|entry| index_object(&mut objects, entry));
            objects
        });
        self.get(*objects.get(object)?)
    }

    /// Version of `object` according to the log: `None` if the log does not have it, [`Version::ZERO`] if it
    /// is deleted.
    pub fn object_version(&self, object: &ObjectKey) -> Option<Version> {
        self.newest_of(object).map(LogEntry::leaves)
    }

    pub fn append(&mut self, mut entry: LogEntry) {
        // Shared names take less memory, and compare faster.
        if let Some(prior) = self.get(entry.prior_version).filter(|prior| prior.object == entry.object) {
            entry.object = prior.object.clone();
        }
        self.append_with_own_name(entry);
    }

    /// For an entry that probably shares its object's name with the earlier ones.
    #[inline(always)]
    pub(crate) fn append_with_own_name(&mut self, entry: LogEntry) {
        assert!(entry.version > self.head, "entry {} after head {}", entry.version, self.head);
        self.head = entry.version;
        self.index(&entry);
        self.weight_bytes += entry.weight_bytes();
        self.tally = self.tally.plus(entry.objects_change(), entry.len_change);
        self.entries.push_back(entry);
    }

    /// Newest entry to drop so that at most `entries` remain, with at most `bytes` in total. Limited to
    /// [`TRIM_STEP`] entries, so that further calls may be necessary.
    pub(crate) fn excess(&self, entries: usize, bytes: usize) -> Option<Version> {
        if self.weight_bytes <= bytes {
            let count = self.entries.len().saturating_sub(entries).min(TRIM_STEP);
            return Some(self.entries[count.checked_sub(1)?].version);
        }
        let (mut left, mut left_bytes) = (self.entries.len(), self.weight_bytes);
        let mut last = None;
        for entry in self.entries.iter().take(TRIM_STEP) {
            if left <= entries && left_bytes <= bytes {
                break;
            }
            left -= 1;
            left_bytes -= entry.weight_bytes();
            last = Some(entry.version);
        }
        last
    }

    /// Newest entry to drop if the log exceeds `entries` by enough to be worth trimming, or exceeds `bytes`;
    /// `None` otherwise.
    #[inline]
    pub(crate) fn trim_point(&self, entries: usize, bytes: usize) -> Option<Version> {
        let is_over =
            self.entries.len() > entries + (entries / 16).min(TRIM_TOGETHER) || self.weight_bytes > bytes;
        if is_over { self.excess(entries, bytes - bytes / 16) } else { None }
    }

    #[inline(always)]
    fn index(&mut self, entry: &LogEntry) {
        if let Some(objects) = self.objects.0.get_mut() {
            index_object(objects, entry);
        }
        if let Some(request) = entry.request {
            self.requests.insert(request, entry.version);
        }
    }

    /// Drops entries up to and including `to`.
    pub fn trim(&mut self, to: Version) {
        let count = self.entries.partition_point(|entry| entry.version <= to);
        let trimmed = self.entries.range(..count);
        match self.objects.0.get_mut() {
            // With few objects, one pass over them costs less than a search for each entry.
            Some(objects) if objects.len() <= 4 * count => objects.retain(|_, newest| *newest > to),
            Some(objects) => {
                for entry in trimmed.clone() {
                    if objects.get(&entry.object) == Some(&entry.version) {
                        objects.remove(&entry.object);
                    }
                }
            }
            None => {}
        }
        for entry in trimmed {
            self.tail = entry.version;
            self.weight_bytes -= entry.weight_bytes();
        }
        self.requests
            .remove(self.entries.range(..count).filter_map(|entry| Some((entry.request?, entry.version))));
        self.entries.drain(..count);
    }

    /// Removes all entries after `to` and returns them, oldest first.
    pub fn rewind(&mut self, to: Version) -> Vec<LogEntry> {
        let keep = self.entries.partition_point(|entry| entry.version <= to);
        let cut: Vec<LogEntry> = self.entries.split_off(keep).into();
        self.head = self.entries.back().map_or(self.tail, |entry| entry.version);
        self.weight_bytes -= cut.iter().map(LogEntry::weight_bytes).sum::<usize>();
        for entry in &cut {
            self.tally = self.tally.plus(-entry.objects_change(), entry.len_change.wrapping_neg());
        }
        if !cut.is_empty() {
            self.reindex();
        }
        cut
    }

    fn prepend(&mut self, tail: Version, older: Vec<LogEntry>) {
        if self.entries.is_empty() {
            self.head = older.last().map_or(self.head, |entry| entry.version);
        }
        for entry in older.into_iter().rev() {
            self.weight_bytes += entry.weight_bytes();
            self.entries.push_front(entry);
        }
        self.tail = tail;
        self.reindex();
    }

    fn reindex(&mut self) {
        self.objects = NewestOfObjects::default();
        self.requests = Sessions::default();
        let entries = std::mem::take(&mut self.entries);
        for entry in &entries {
            self.index(entry);
        }
        self.entries = entries;
    }

    /// Entries after `since`, or all entries if the log does not reach back that far.
    pub fn segment(&self, since: Version) -> LogSegment {
        let start = self.entries.partition_point(|entry| entry.version <= since);
        let tail = match start.checked_sub(1).and_then(|at| self.entries.get(at)) {
            Some(entry) => entry.version,
            None => self.tail,
        };
        let entries = self.entries.range(start..).cloned().collect();
        LogSegment { tail, head: self.head, entries, tally: self.tally }
    }

    /// Newest version that both logs have. Entries up to the other log's tail count as agreed: a tail never
    /// passes what every copy has. The caller has checked that the logs overlap.
    fn common_with(&self, auth: &LogSegment) -> Version {
        let theirs: BTreeSet<Version> = auth.entries.iter().map(|entry| entry.version).collect();
        let agreed = |version: &Version| *version <= auth.tail || theirs.contains(version);
        self.entries.iter().rev().map(|entry| entry.version).find(agreed).unwrap_or(self.tail)
    }

    /// Returns whether there is no gap between this log and `auth`.
    pub(crate) fn overlaps(&self, auth: &LogSegment) -> bool {
        self.head >= auth.tail
    }

    /// Changes that make this log equal to `auth`.
    pub(crate) fn plan_merge(&self, auth: &LogSegment) -> Merge {
        let common = self.common_with(auth);
        let mut older: Vec<LogEntry> = if auth.tail < self.tail {
            auth.entries.iter().filter(|entry| entry.version <= self.tail).cloned().collect()
        } else {
            Vec::new()
        };
        let mut added: Vec<LogEntry> =
            auth.entries.iter().filter(|e| e.version > common.max(self.tail)).cloned().collect();
        // After a split, one log may begin or end with a version of which the other has no entry.
        if auth.tail < self.tail && self.tail <= auth.head && older.is_empty() {
            older.extend(auth.entries.first().map(|entry| entry.marker(self.tail)));
        }
        if added.is_empty() && common < auth.head && auth.head < self.head {
            added.extend(self.entries.back().map(|entry| entry.marker(auth.head)));
        }
        Merge {
            rewind_to: common,
            divergent: self.entries.iter().filter(|entry| entry.version > common).cloned().collect(),
            added,
            tail: if older.is_empty() { self.tail } else { auth.tail },
            older,
        }
    }

    pub(crate) fn apply_merge(&mut self, merge: &Merge) {
        if !merge.divergent.is_empty() {
            self.rewind(merge.rewind_to);
        }
        if !merge.older.is_empty() {
            self.prepend(merge.tail, merge.older.clone());
        }
        for entry in &merge.added {
            self.append(entry.clone());
        }
    }
}

/// Effect of a merge on one object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ObjectFate {
    /// The object is not in the history: remove it from the store and from the missing set.
    Remove,
    /// The store has the right version.
    Present,
    /// The store has the right data, but under the version from before its change was rolled back and applied
    /// again.
    Relabel(Version),
    /// The store has another version than the history, and a clone that preserves the right one. The clone
    /// takes the object's place.
    Restore { clone: ObjectKey, version: Version },
    /// The store has another version than the history.
    Missing(MissingItem),
}

/// Objects that a request changed together with others. Its last entry has its id.
fn changed_together(entries: &[LogEntry]) -> BTreeSet<&ObjectKey> {
    let (mut together, mut of_request) = (BTreeSet::new(), Vec::new());
    for entry in entries.iter().filter(|entry| !entry.is_marker()) {
        of_request.push(&entry.object);
        if entry.request.is_some() {
            if of_request.len() > 1 {
                together.extend(of_request.iter().copied());
            }
            of_request.clear();
        }
    }
    together.extend(of_request);
    together
}

/// Clones that preserve their object as it was before the first of the given entries that changes it.
fn preserving(entries: &[LogEntry]) -> BTreeMap<ObjectKey, &LogEntry> {
    let mut changed: BTreeSet<&ObjectKey> = BTreeSet::new();
    let mut clones = BTreeMap::new();
    for (clone, next) in entries.iter().zip(entries.iter().skip(1)) {
        let is_clone = clone.object.snap != SnapId::HEAD && clone.prior_version == Version::ZERO;
        let is_of_next = is_clone && clone.request.is_none() && clone.object.head() == next.object;
        if is_of_next && !changed.contains(&next.object) {
            clones.insert(next.object.clone(), clone);
        }
        changed.insert(&clone.object);
    }
    clones
}

/// Determines the effect of a merge on every object that it touches. `log` is the log after the merge;
/// `missing` is the set before it. Objects beyond `last_backfill` are left to the backfill.
///
/// Divergent entries are remembered with their object if nothing else has changed it since, because the store
/// has their result.
pub(crate) fn object_fates(
    merge: &Merge,
    log: &PgLog,
    missing: &MissingSet,
    last_backfill: &Position,
) -> BTreeMap<ObjectKey, ObjectFate> {
    #[derive(Default)]
    struct Touched<'a> {
        divergent: Vec<&'a LogEntry>,
        first_added: Option<&'a LogEntry>,
        last_added: Option<&'a LogEntry>,
    }
    let mut touched: BTreeMap<&ObjectKey, Touched<'_>> = BTreeMap::new();
    let changes = |entry: &&LogEntry| entry.kind != EntryKind::Error && last_backfill.covers(&entry.object);
    for entry in merge.divergent.iter().filter(changes) {
        touched.entry(&entry.object).or_default().divergent.push(entry);
    }
    for entry in merge.added.iter().filter(changes) {
        let object = touched.entry(&entry.object).or_default();
        object.first_added.get_or_insert(entry);
        object.last_added = Some(entry);
    }

    // A request that changed several objects could only be applied again to all of them.
    let together = changed_together(&merge.divergent);
    let clones = preserving(&merge.divergent);
    let mut fates: BTreeMap<ObjectKey, ObjectFate> = touched
        .into_iter()
        .map(|(object, t)| {
            // Version in the store now.
            let have = match (missing.get(object), t.divergent.last(), t.first_added) {
                (Some(item), _, _) => item.have,
                (None, Some(divergent), _) => divergent.leaves(),
                (None, None, Some(added)) => added.prior_version,
                (None, None, None) => Version::ZERO,
            };
            // Version in the history: the newest change, or the version before the divergence.
            let want = match (t.last_added, t.divergent.first()) {
                (Some(added), _) => added.leaves(),
                (None, Some(divergent)) => log.object_version(object).unwrap_or(divergent.prior_version),
                (None, None) => have,
            };
            let fate = if want == Version::ZERO {
                ObjectFate::Remove
            } else if want == have {
                ObjectFate::Present
            } else if t.last_added.is_some_and(|added| added.is_redo_of(have)) {
                ObjectFate::Relabel(want)
            } else if let Some(clone) = clones.get(object)
                && t.last_added.is_none()
                && t.divergent.first().is_some_and(|first| first.prior_version == want)
                && !missing.contains(object)
                && !missing.contains(&clone.object)
            {
                ObjectFate::Restore { clone: clone.object.clone(), version: want }
            } else {
                let undone = match t.divergent.first() {
                    Some(first)
                        if !together.contains(object)
                            && !missing.contains(object)
                            && first.prior_version == want =>
                    {
                        t.divergent.into_iter().cloned().collect()
                    }
                    _ => Vec::new(),
                };
                ObjectFate::Missing(MissingItem { undone, ..MissingItem::new(want, have) })
            };
            (object.clone(), fate)
        })
        .collect();
    let used = fates.values().filter_map(|fate| match fate {
        ObjectFate::Restore { clone, .. } => Some(clone.clone()),
        _ => None,
    });
    for clone in used.collect::<Vec<_>>() {
        fates.insert(clone, ObjectFate::Present);
    }
    fates
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::{Epoch, ObjectId, PoolId, SnapId};

    fn v(epoch: u32, version: u64) -> Version {
        Version { epoch: Epoch(epoch), version }
    }

    fn object(name: &str) -> ObjectKey {
        ObjectKey::new(ObjectId {
            pool: PoolId(1),
            hash: 0,
            namespace: String::new(),
            key: String::new(),
            name: name.to_owned(),
            snap: SnapId::HEAD,
        })
    }

    fn entry(name: &str, version: Version, prior_version: Version, kind: EntryKind) -> LogEntry {
        let request = Some(RequestId { client: 1, incarnation: 0, tid: version.version });
        let (result, answered_below, len_change) = (ResultBytes::default(), 0, 0);
        let object = object(name);
        LogEntry {
            version,
            prior_version,
            object,
            kind,
            len_change,
            request,
            result,
            answered_below,
            dirty: None,
            note: EntryNote::None,
        }
    }

    #[test]
    fn a_rewind_undoes_any_change_of_length_that_a_peer_sends() {
        for len_change in [i64::MIN, -1, i64::MAX] {
            let mut log = log(&[]);
            let before = log.tally;
            log.append(LogEntry { len_change, ..entry("a", v(1, 1), Version::ZERO, EntryKind::Modify) });
            log.rewind(Version::ZERO);
            assert_eq!(log.tally, before, "{len_change}");
        }
    }

    fn log(entries: &[LogEntry]) -> PgLog {
        PgLog::from_parts(Version::ZERO, entries.to_vec())
    }

    fn fates(mine: &PgLog, auth: &PgLog, missing: &MissingSet) -> BTreeMap<ObjectKey, ObjectFate> {
        let merge = mine.plan_merge(&auth.segment(Version::ZERO));
        let mut merged = mine.clone();
        merged.apply_merge(&merge);
        assert_eq!(merged.head(), auth.head());
        object_fates(&merge, &merged, missing, &Position::Max)
    }

    #[test]
    fn a_divergent_change_makes_the_version_before_it_missing() {
        let a = entry("a", v(1, 1), Version::ZERO, EntryKind::Modify);
        let undone = [
            entry("a", v(1, 2), v(1, 1), EntryKind::Modify),
            entry("a", v(1, 3), v(1, 2), EntryKind::Modify),
        ];
        let mine = log(&[a.clone(), undone[0].clone(), undone[1].clone()]);
        let auth = log(&[a, entry("b", v(3, 2), Version::ZERO, EntryKind::Modify)]);
        let fates = fates(&mine, &auth, &MissingSet::default());
        let item = MissingItem { undone: undone.to_vec(), ..MissingItem::new(v(1, 1), v(1, 3)) };
        assert!(item.is_right());
        assert_eq!(fates[&object("a")], ObjectFate::Missing(item));
        assert_eq!(fates[&object("b")], ObjectFate::Missing(MissingItem::new(v(3, 2), Version::ZERO)));
    }

    #[test]
    fn a_divergent_create_is_removed_and_a_divergent_delete_is_fetched_again() {
        let b = entry("b", v(1, 1), Version::ZERO, EntryKind::Modify);
        let mine = log(&[
            b.clone(),
            entry("a", v(1, 2), Version::ZERO, EntryKind::Modify),
            entry("b", v(1, 3), v(1, 1), EntryKind::Delete),
        ]);
        let fates = fates(&mine, &log(&[b]), &MissingSet::default());
        assert_eq!(fates[&object("a")], ObjectFate::Remove);
        let undone = vec![entry("b", v(1, 3), v(1, 1), EntryKind::Delete)];
        let item = MissingItem { undone, ..MissingItem::new(v(1, 1), Version::ZERO) };
        assert!(item.is_right());
        assert_eq!(fates[&object("b")], ObjectFate::Missing(item));
    }

    #[test]
    fn a_divergent_request_that_changed_several_objects_is_not_remembered() {
        let [a, b] = ["a", "b"].map(|name| entry(name, v(1, 1), Version::ZERO, EntryKind::Modify));
        let b = LogEntry { version: v(1, 2), ..b };
        let first = LogEntry { request: None, ..entry("c", v(1, 3), Version::ZERO, EntryKind::Modify) };
        let undone = entry("b", v(1, 5), v(1, 2), EntryKind::Modify);
        let last = entry("a", v(1, 4), v(1, 1), EntryKind::Modify);
        let mine = log(&[a.clone(), b.clone(), first, last, undone.clone()]);
        let fates = fates(&mine, &log(&[a, b]), &MissingSet::default());
        assert_eq!(fates[&object("a")], ObjectFate::Missing(MissingItem::new(v(1, 1), v(1, 4))));
        // Others are.
        let item = MissingItem { undone: vec![undone], ..MissingItem::new(v(1, 2), v(1, 5)) };
        assert_eq!(fates[&object("b")], ObjectFate::Missing(item));
    }

    #[test]
    fn a_clone_that_preserves_the_version_before_the_divergence_takes_its_place() {
        let clone = ObjectKey::new(ObjectId { snap: SnapId(7), ..ObjectId::clone(&object("a")) });
        let a = entry("a", v(1, 1), Version::ZERO, EntryKind::Modify);
        let preserves = LogEntry {
            request: None,
            object: clone.clone(),
            ..entry("a", v(1, 2), Version::ZERO, EntryKind::Modify)
        };
        let divergent = [preserves, entry("a", v(1, 3), v(1, 1), EntryKind::Modify)];
        let mine = log(&[a.clone(), divergent[0].clone(), divergent[1].clone()]);
        let found = fates(&mine, &log(std::slice::from_ref(&a)), &MissingSet::default());
        let restore = ObjectFate::Restore { clone: clone.clone(), version: v(1, 1) };
        assert_eq!((&found[&object("a")], &found[&clone]), (&restore, &ObjectFate::Present));
        // The clone preserves a version that is itself divergent.
        let earlier = entry("a", v(1, 2), v(1, 1), EntryKind::Modify);
        let later = divergent.map(|entry| LogEntry {
            version: Version { version: entry.version.version + 1, ..entry.version },
            ..entry
        });
        let mine = log(&[a.clone(), earlier, later[0].clone(), later[1].clone()]);
        let found = fates(&mine, &log(&[a]), &MissingSet::default());
        assert_eq!(found[&clone], ObjectFate::Remove);
        assert!(matches!(found[&object("a")], ObjectFate::Missing(_)));
    }

    #[test]
    fn a_divergent_change_whose_data_never_came_leaves_the_object_present() {
        let a = entry("a", v(1, 1), Version::ZERO, EntryKind::Modify);
        let mine = log(&[a.clone(), entry("a", v(2, 2), v(1, 1), EntryKind::Modify)]);
        let item = MissingItem::new(v(2, 2), v(1, 1));
        let missing = MissingSet::from_iter([(object("a"), item)]);
        assert_eq!(fates(&mine, &log(&[a]), &missing)[&object("a")], ObjectFate::Present);
    }

    #[test]
    fn a_divergent_change_superseded_by_the_history_is_missing_at_the_new_version() {
        let a = entry("a", v(1, 1), Version::ZERO, EntryKind::Modify);
        let mine = log(&[a.clone(), entry("a", v(1, 2), v(1, 1), EntryKind::Modify)]);
        let auth = log(&[a, entry("a", v(4, 2), v(1, 1), EntryKind::Modify)]);
        let expected = ObjectFate::Missing(MissingItem::new(v(4, 2), v(1, 2)));
        assert_eq!(fates(&mine, &auth, &MissingSet::default())[&object("a")], expected);
    }

    #[test]
    fn a_divergent_change_that_the_others_have_made_again_is_there_already() {
        let a = entry("a", v(1, 1), Version::ZERO, EntryKind::Modify);
        let undone = entry("a", v(1, 2), v(1, 1), EntryKind::Modify);
        let redone = entry("a", v(4, 3), v(1, 1), EntryKind::Redone(v(1, 2)));
        let auth = log(&[a.clone(), redone]);
        let relabel = ObjectFate::Relabel(v(4, 3));
        assert_eq!(fates(&log(&[a.clone(), undone]), &auth, &MissingSet::default())[&object("a")], relabel);
        // The copy rolled the change back earlier.
        let missing = MissingSet::from_iter([(object("a"), MissingItem::new(v(1, 1), v(1, 2)))]);
        assert_eq!(fates(&log(std::slice::from_ref(&a)), &auth, &missing)[&object("a")], relabel);
        let missing = ObjectFate::Missing(MissingItem::new(v(4, 3), v(1, 1)));
        assert_eq!(fates(&log(&[a]), &auth, &MissingSet::default())[&object("a")], missing);
    }

    #[test]
    fn a_longer_tail_is_taken_over() {
        let all: Vec<LogEntry> =
            (1..=6).map(|n| entry("a", v(1, n), v(1, n - 1), EntryKind::Modify)).collect();
        let mine = PgLog::from_parts(v(1, 4), all[4..5].to_vec());
        let auth = log(&all);
        let merge = mine.plan_merge(&auth.segment(Version::ZERO));
        let mut merged = mine;
        merged.apply_merge(&merge);
        assert_eq!(merged, auth);
    }

    #[test]
    fn a_log_taken_over_in_steps_is_the_one_taken_over_at_once() {
        let all: Vec<LogEntry> =
            (1..=20).map(|n| entry("a", v(1, n), v(1, n - 1), EntryKind::Modify)).collect();
        let auth = log(&all);
        for (from, to) in [(0, 20), (8, 12), (19, 20), (0, 0), (5, 5)] {
            let tail = if from == 0 { Version::ZERO } else { v(1, from as u64) };
            let mut mine = PgLog::from_parts(tail, all[from..to].to_vec());
            if to < 20 {
                let prior = if to > 0 { v(1, to as u64) } else { Version::ZERO };
                mine.append(entry("a", v(1, 900), prior, EntryKind::Modify));
            }
            let merge = mine.plan_merge(&auth.segment(Version::ZERO));
            for bytes in [1, 200, 1 << 20] {
                let (mut merged, mut missing) = (mine.clone(), MissingSet::default());
                for step in merge.clone().in_steps(bytes) {
                    merged.apply_merge(&step);
                    for (object, fate) in object_fates(&step, &merged, &missing, &Position::Max) {
                        match fate {
                            ObjectFate::Missing(item) => missing.insert(object, item),
                            _ => drop(missing.remove(&object)),
                        }
                    }
                    let versions: Vec<Version> = merged.iter().map(|entry| entry.version).collect();
                    assert!(
                        versions.is_sorted() && versions.first().is_none_or(|first| *first > merged.tail())
                    );
                }
                assert_eq!(merged, auth, "from {from} to {to}, {bytes} bytes at a time");
                let want = if to < 20 { Some(v(1, 20)) } else { None };
                assert_eq!(missing.get(&object("a")).map(|item| item.need), want);
            }
        }
    }

    #[test]
    fn a_log_too_long_by_number_or_by_bytes_loses_its_oldest() {
        let mut log = PgLog::default();
        let name = "n".repeat(928);
        for n in 1..=10 {
            log.append(entry(&name, v(1, n), Version::ZERO, EntryKind::Modify));
        }
        assert_eq!(log.excess(10, 10_000), None);
        assert_eq!(log.excess(7, 10_000), Some(v(1, 3)));
        assert_eq!(log.excess(10, 9_999), Some(v(1, 1)));
        assert_eq!(log.excess(9, 5_500), Some(v(1, 5)));
        log.rewind(v(1, 8));
        log.trim(v(1, 2));
        assert_eq!((log.excess(6, 6_000), log.excess(6, 5_999)), (None, Some(v(1, 3))));
        let older = vec![entry(&name, v(1, 2), Version::ZERO, EntryKind::Modify)];
        log.prepend(v(1, 1), older);
        assert_eq!(log.excess(7, 6_999), Some(v(1, 2)));
    }

    #[test]
    fn entries_are_dropped_together() {
        let mut log = PgLog::default();
        for n in 1..=170 {
            assert_eq!(log.trim_point(160, 1 << 20), None, "after {n}");
            log.append(entry("a", v(1, n), Version::ZERO, EntryKind::Modify));
        }
        log.append(entry("a", v(1, 171), Version::ZERO, EntryKind::Modify));
        assert_eq!(log.trim_point(160, 1 << 20), Some(v(1, 11)));
        log.trim(v(1, 11));
        assert_eq!((log.len(), log.trim_point(160, 1 << 20)), (160, None));
        let weight = log.weight_bytes;
        assert_eq!(log.trim_point(160, weight), None);
        // A sixteenth of the bytes, and no less.
        assert_eq!(log.trim_point(160, weight - 1), Some(v(1, 11 + 160_u64.div_ceil(16))));
        // For a short log there is no point in waiting.
        assert_eq!(log.trim_point(15, 1 << 20), Some(v(1, 156)));
        log.trim(v(1, 156));
        log.append(entry("a", v(1, 172), Version::ZERO, EntryKind::Modify));
        assert_eq!(log.trim_point(15, 1 << 20), Some(v(1, 157)));
    }

    #[test]
    fn trimming_forgets_requests_and_keeps_what_follows() {
        let mut log = log(&[
            entry("a", v(1, 1), Version::ZERO, EntryKind::Modify),
            entry("a", v(1, 2), v(1, 1), EntryKind::Modify),
        ]);
        let request = |tid| RequestId { client: 1, incarnation: 0, tid };
        log.trim(v(1, 1));
        assert!(log.find_request(&request(1)).is_none() && log.find_request(&request(2)).is_some());
        assert_eq!((log.tail(), log.object_version(&object("a"))), (v(1, 1), Some(v(1, 2))));
    }
}
