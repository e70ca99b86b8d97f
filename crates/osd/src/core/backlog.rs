//! What one replica of a group still has to search after snapshots were removed.
//!
//! The work is done in passes. A pass covers the snapshots that were due when it began, and later removals wait for
//! the next one. Nothing here is stored: after a start all removed snapshots are due, which costs little if they have
//! no entries.

use super::clones::CloneSearch;
use bytes::Bytes;
use cairn_core::Steady;
use cairn_pg::PersistToken;
use cairn_types::{Epoch, SnapId};
use std::collections::{BTreeSet, VecDeque};

/// Limit of due snapshots that are remembered one by one.
pub(super) const DUE_MAX: usize = 1_024;
/// Time after which a group that had to wait is looked at again, milliseconds.
pub(super) const RETRY_MS: u64 = 5_000;

/// State of a group and its OSD, as far as it decides what comes next.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conditions {
    pub now: Steady,
    pub interval: Epoch,
    /// Epoch of the newest removal of a snapshot in the pool.
    pub removed_at: Epoch,
    /// Epoch up to which nothing is left to delete.
    pub trimmed: Epoch,
    pub is_primary: bool,
    pub is_active: bool,
    /// Whether a primary deletes clones now.
    pub may_delete: bool,
    /// Whether objects are not recovered yet. A search lacks them.
    pub lacks_objects: bool,
    /// Whether the store has space to build it.
    pub has_room: bool,
}

/// What a group needs.
#[derive(Clone, Debug)]
pub(super) enum Next {
    Nothing,
    /// Another look after [`RETRY_MS`].
    Wait,
    Search(CloneSearch),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Backlog {
    /// Removed snapshots that may have entries; `None` stands for all.
    due: Option<BTreeSet<SnapId>>,
    /// Next page of an index that is being built.
    build: Option<CloneSearch>,
    pass: Option<Pass>,
    /// Earliest start of the next pass.
    rests_until: Steady,
    /// Whether clones were left for another OSD to delete.
    pub has_left_clones: bool,
    /// Last transaction that changes clones or entries, while it is not durable.
    pub pending: Option<PersistToken>,
}

#[derive(Clone, Debug)]
struct Pass {
    searches: VecDeque<CloneSearch>,
    interval: Epoch,
    removed_at: Epoch,
    /// Pause before the next pass if this one has left something, milliseconds.
    retry_ms: Option<u64>,
}

impl Backlog {
    /// Lets the next pass visit the entries of a snapshot.
    pub fn add(&mut self, snap: SnapId) {
        self.rests_until = Steady::default();
        self.due.take_if(|due| due.insert(snap) && due.len() > DUE_MAX);
    }

    /// Lets the next pass visit the entries of all removed snapshots.
    pub fn add_all(&mut self) {
        self.due = None;
    }

    /// Records that this pass leaves an entry of the snapshot undone.
    pub fn retry(&mut self, snap: SnapId, after_ms: u64) {
        self.add(snap);
        if let Some(pass) = &mut self.pass {
            pass.retry_ms = Some(pass.retry_ms.map_or(after_ms, |ms| ms.min(after_ms)));
        }
    }

    /// Begins to build the index, which has turned out to be incomplete.
    pub fn begin_build(&mut self) {
        (self.build, self.pass, self.due) = (Some(CloneSearch::Objects { after: None }), None, None);
    }

    /// Returns whether the current search builds the index.
    pub fn is_building(&self) -> bool {
        self.pass.is_none()
    }

    /// Chooses the next page. It stays the same until [`Backlog::advance`].
    pub fn next(&mut self, at: Conditions) -> Next {
        if at.is_primary && std::mem::take(&mut self.has_left_clones) {
            self.due = None;
        }
        if let Some(build) =
            self.build.as_ref().filter(|_| self.pass.is_none() && at.is_active && at.has_room)
        {
            return Next::Search(build.clone());
        }
        let is_indexed = self.build.is_none();
        let has_due = is_indexed && self.due.as_ref().is_none_or(|due| !due.is_empty());
        let is_behind = at.is_primary && at.trimmed < at.removed_at;
        if self.pass.is_none() && !has_due && !is_behind {
            return if self.build.is_some() { Next::Wait } else { Next::Nothing };
        }
        if !at.is_active || at.is_primary && !at.may_delete || at.now < self.rests_until {
            return Next::Wait;
        }
        if self.pass.is_none() {
            let searches =
                if is_indexed { self.take_due() } else { [CloneSearch::Objects { after: None }].into() };
            let retry_ms = (at.is_primary && at.lacks_objects).then_some(RETRY_MS);
            self.pass = Some(Pass { searches, interval: at.interval, removed_at: at.removed_at, retry_ms });
        }
        self.pass.as_ref().and_then(|pass| pass.searches.front().cloned()).map_or(Next::Nothing, Next::Search)
    }

    fn take_due(&mut self) -> VecDeque<CloneSearch> {
        let search = |only| CloneSearch::Index { only, after: Bytes::new() };
        match self.due.replace(BTreeSet::new()) {
            None => [search(None)].into(),
            // A pass ends with its last search, and no snapshot has this number.
            Some(due) if due.is_empty() => [search(Some(SnapId(0)))].into(),
            Some(due) => due.into_iter().map(Some).map(search).collect(),
        }
    }

    /// Ends a page. If that ends a pass that has left nothing, returns the epoch of the last removal that it covered.
    pub fn advance(&mut self, next: Option<CloneSearch>, now: Steady, interval: Epoch) -> Option<Epoch> {
        let Some(pass) = &mut self.pass else {
            self.build = next;
            return None;
        };
        pass.searches.pop_front();
        // Snapshots take turns, so that a large one delays no other.
        pass.searches.extend(next);
        let pass = self.pass.take_if(|pass| pass.searches.is_empty())?;
        self.rests_until = now.plus_ms(pass.retry_ms.unwrap_or(0));
        (pass.retry_ms.is_none() && pass.interval == interval).then_some(pass.removed_at)
    }
}
