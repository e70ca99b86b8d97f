//! What a copy has missed of an object: the bytes that changed since a version that still exists.
//!
//! The log tells this until it is trimmed. A copy that still misses the object then keeps a summary.

use crate::Canary;
use crate::log::{EntryKind, EntryNote, LogEntry, Merge};
use crate::missing::{MissingItem, MissingSet};
use crate::order::before_all;
use crate::patch::{DirtyRange, merged, outdated_head};
use crate::steps::{in_steps, missing_bytes};
use crate::version::Version;
use crate::{Draft, Pg};
use cairn_types::{Level, ObjectKey, SnapId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Level that added reverts, and all that log entries and missing sets record for them.
pub const REVERT_LEVEL: Level = Level(4);
/// Most ranges in a stored summary. Beyond that, the closest ones are joined.
const SUMMARY_RANGES_MAX: usize = 64;

/// Content from which missed changes begin.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Origin {
    /// This version of the object, or of its head.
    Stored(Version),
    /// The clone with this number.
    Clone(SnapId),
    /// The first of the changes created the object.
    Nothing,
}

/// Sum of consecutive changes of an object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Missed {
    /// Content before the changes.
    pub origin: Origin,
    /// Version after them.
    pub to: Version,
    /// Bytes that may differ. The object may end before them.
    pub dirty: Vec<DirtyRange>,
    /// Difference in the object's size, bytes.
    pub len_change: i64,
    /// Newest snapshot that is known to be older than one of the changes.
    pub snap_seq: u64,
}

impl Missed {
    fn none(origin: Origin, to: Version) -> Missed {
        Missed { origin, to, dirty: Vec::new(), len_change: 0, snap_seq: 0 }
    }

    /// The way back from the result of a copy's rolled-back changes.
    pub(crate) fn of_undone(item: &MissingItem) -> Option<Missed> {
        if item.undone.is_empty() || item.have == Version::ZERO {
            return None;
        }
        let mut missed = Missed::none(Origin::Stored(item.have), item.need);
        item.undone.iter().for_each(|entry| missed.add(entry));
        Some(Missed { len_change: missed.len_change.wrapping_neg(), snap_seq: 0, ..missed }.summary())
    }

    fn add(&mut self, entry: &LogEntry) {
        self.len_change = self.len_change.saturating_add(entry.len_change);
        if let EntryNote::Created(snap_seq) = entry.note {
            self.snap_seq = self.snap_seq.max(snap_seq);
        }
        if entry.note != EntryNote::Recoded {
            let dirty = entry.dirty.filter(|_| entry.kind != EntryKind::Delete);
            self.dirty.push(dirty.unwrap_or(DirtyRange::ALL));
        }
    }

    fn after(mut self, earlier: &Missed) -> Missed {
        self.dirty.extend(&earlier.dirty);
        Missed {
            origin: earlier.origin,
            len_change: self.len_change.saturating_add(earlier.len_change),
            snap_seq: self.snap_seq.max(earlier.snap_seq),
            ..self
        }
    }

    fn dirty_bytes(&self) -> u64 {
        merged(self.dirty.clone(), 0).iter().map(|range| u64::from(range.end - range.begin)).sum()
    }

    fn summary(mut self) -> Missed {
        self.dirty = merged(self.dirty, 0);
        let mut gap = 4_096_u32;
        while self.dirty.len() > SUMMARY_RANGES_MAX {
            self.dirty = merged(self.dirty, gap);
            gap = gap.saturating_mul(2);
        }
        self
    }
}

impl Pg {
    /// The fewest changes that lead to version `need` of an object from something that exists; `None` if they are
    /// unknown.
    pub(crate) fn missed(
        &self,
        object: &ObjectKey,
        need: Version,
        is_stored: &dyn Fn(Version) -> bool,
    ) -> Option<Missed> {
        let sets = self.peering.peers.values().map(|peer| &peer.missing).chain([&self.missing]);
        // The way back from a clone leads through versions of its head.
        let head = object.head();
        let items = sets.flat_map(|missing| [missing.get(object), missing.get(&head)]).flatten();
        let of_strays = self.recovery.revert.iter().flat_map(|revert| revert.summaries(object));
        let summaries = items.filter_map(|item| item.missed.as_deref()).chain(of_strays);
        let usable = summaries.filter(|summary| match summary.origin {
            Origin::Stored(version) => is_stored(version),
            Origin::Clone(_) | Origin::Nothing => true,
        });
        let ways = std::iter::once(None).chain(usable.map(Some));
        ways.filter_map(|summary| self.follow_back(object, need, is_stored, summary))
            // A stored version also has attributes and an omap, which no dirty range shows.
            .min_by_key(|missed| (missed.dirty_bytes(), missed.origin == Origin::Nothing))
    }

    fn follow_back(
        &self,
        object: &ObjectKey,
        need: Version,
        is_stored: &dyn Fn(Version) -> bool,
        summary: Option<&Missed>,
    ) -> Option<Missed> {
        let (head, mut at, mut missed) = (object.head(), need, Missed::none(Origin::Nothing, need));
        while !is_stored(at) {
            if let Some(summary) = summary.filter(|summary| summary.to == at) {
                return Some(missed.after(summary));
            }
            let entry = self.log.get(at).filter(|entry| entry.leaves() == at && entry.prior_version < at)?;
            let is_new = entry.prior_version == Version::ZERO;
            if is_new && entry.object != head {
                at = self.cloned_version(object, at).filter(|cloned| *cloned < at)?;
                continue;
            }
            if Canary::RevertLastChangeOnly.is_on() && at != need {
                missed.len_change += entry.len_change;
            } else {
                missed.add(entry);
            }
            if is_new {
                return Some(missed);
            }
            if let Some(clone) = self.clone_made_with(entry) {
                missed.snap_seq = missed.snap_seq.max(clone.snap.0);
                if self.log.object_version(clone) != Some(Version::ZERO) {
                    return Some(Missed { origin: Origin::Clone(clone.snap), ..missed });
                }
            }
            at = entry.prior_version;
        }
        Some(Missed { origin: Origin::Stored(at), ..missed })
    }

    /// The missing clone that was made from the stored version of a head which a merge deletes, with its new entry. That
    /// version takes the clone's place, since it may be all that is left of a snapshot.
    pub(crate) fn heir_of(&self, head: &ObjectKey, merge: &Merge) -> Option<(ObjectKey, MissingItem)> {
        if self.level < REVERT_LEVEL || head.snap != SnapId::HEAD {
            return None;
        }
        let mut clones = self.missing.after(Some(&before_all(head))).take_while(|(clone, _)| *clone < head);
        clones.find_map(|(clone, item)| {
            let is_change = |entry: &&LogEntry| entry.object == *head && entry.kind != EntryKind::Error;
            if !item.may_be_damaged(item.need) || merge.divergent.iter().any(|entry| is_change(&entry)) {
                return None;
            }
            let have = match self.missing.get(head) {
                Some(outdated) => outdated.have,
                None => merge.added.iter().find(is_change)?.prior_version,
            };
            let missed = self.missed(clone, item.need, &|version| version == have)?;
            let is_heir = missed.origin == Origin::Stored(have) && have != Version::ZERO && have != item.need;
            is_heir.then(|| (clone.clone(), MissingItem { have, ..item.clone() }))
        })
    }

    /// Sums up the missed changes of objects whose entries up to `to` are about to be trimmed.
    pub(crate) fn summarize_before_trim(&mut self, to: Version) {
        if to <= self.log.tail() || self.missing.is_empty() || self.level < REVERT_LEVEL {
            return;
        }
        let trimmed = self.log.iter().take_while(|entry| entry.version <= to);
        let heads: BTreeSet<ObjectKey> = trimmed.map(|entry| entry.object.head()).collect();
        // Each replica stores its own, but tells it only when it is activated.
        for osd in self.peering.peers.keys().copied().collect::<Vec<_>>() {
            let items = self.with_summaries(&self.peering.peers[&osd].missing, &heads);
            if let Some(peer) = self.peering.peers.get_mut(&osd) {
                items.into_iter().for_each(|(object, item)| peer.missing.insert(object, item));
            }
        }
        let items = self.with_summaries(&self.missing, &heads);
        for step in in_steps(items, self.config.step_bytes, |(object, item)| missing_bytes(object, item)) {
            let mut draft = Draft::default();
            for (object, item) in step {
                self.missing.insert(object.clone(), item.clone());
                draft.missing.push((object, Some(item)));
            }
            self.persist(draft);
        }
    }

    /// New summaries for the missing versions of some objects.
    fn with_summaries(
        &self,
        missing: &MissingSet,
        heads: &BTreeSet<ObjectKey>,
    ) -> Vec<(ObjectKey, MissingItem)> {
        let mut items = Vec::new();
        for head in heads {
            let versions = missing.after(Some(&before_all(head))).take_while(|(object, _)| *object <= head);
            for (object, item) in versions {
                if item.missed.as_ref().is_some_and(|missed| missed.to == item.need) {
                    continue;
                }
                let stored = [item.have, outdated_head(missing, head)];
                let is_stored = |version| version != Version::ZERO && stored.contains(&version);
                if let Some(missed) = self.missed(object, item.need, &is_stored) {
                    let missed = Some(Box::new(missed.summary()));
                    items.push((object.clone(), MissingItem { missed, ..item.clone() }));
                }
            }
        }
        items
    }

    /// Below [`REVERT_LEVEL`], the dirty range of an entry includes the hole that it leaves before its write.
    #[inline(always)]
    pub fn fit_to_level(&self, entry: &mut LogEntry) {
        if self.level < REVERT_LEVEL {
            entry.dirty = entry.dirty_with_growth();
        }
    }
}
