//! Maintenance of the clone index, by which a removed snapshot finds its clones.
//!
//! Each replica of a group has its own. A new clone gets an entry under its number, which is its newest snapshot.
//! When that snapshot is removed, the entry moves to the newest one that still exists. An entry may outlive its
//! clone until its snapshot is removed, but no clone lacks an entry.

use super::Osd;
use bytes::Bytes;
use cairn_pg::{IndexChange, ObjectKey, PgTransaction, StoreChange};
use cairn_types::{PgId, SnapId};
use std::collections::BTreeMap;

/// Position of a search for clones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CloneSearch {
    /// All clones of the group, by a listing of its objects.
    Objects {
        /// Last object of the previous page.
        after: Option<ObjectKey>,
    },
    /// Entries of removed snapshots in the clone index.
    Index {
        /// The only snapshot to look at; `None` for all.
        only: Option<SnapId>,
        /// End of the previous page; empty at first.
        after: Bytes,
    },
}

/// Whether a snapshot needs a clone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CloneUse {
    /// This is the newest of its snapshots that exists.
    KeptFor(SnapId),
    /// None does, or its attributes cannot be read.
    ToCheck,
    /// The store does not have it.
    Gone,
}

/// Clone that a search has found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundClone {
    /// Snapshot of its entry; in a listing, its own number.
    pub under: SnapId,
    pub clone: ObjectKey,
    /// Whether a snapshot needs it.
    pub usage: CloneUse,
}

/// Part of the result of a search.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClonePage {
    /// Clones found. There may be none although more pages follow.
    pub clones: Vec<FoundClone>,
    pub next: Option<CloneSearch>,
}

/// Change that puts the entries of clones where they belong. `is_listing`: they may have none yet.
pub(super) fn move_entries(clones: &[FoundClone], is_listing: bool) -> IndexChange {
    let mut change = IndexChange::default();
    for FoundClone { under, clone, usage } in clones {
        let to = match usage {
            CloneUse::KeptFor(snap) => Some(*snap),
            // Its deletion removes this entry.
            CloneUse::ToCheck => Some(clone.snap),
            CloneUse::Gone => None,
        };
        let moves = to != Some(*under);
        change.remove.extend(moves.then(|| (*under, clone.clone())));
        change.add.extend(to.filter(|_| moves || is_listing).map(|to| (to, clone.clone())));
    }
    change
}

/// Change for the clones that a transaction creates and deletes.
fn entries_of(txn: &PgTransaction) -> IndexChange {
    let mut exists = BTreeMap::new();
    for change in &txn.objects {
        for clone in change.changed().into_iter().filter(|object| object.snap != SnapId::HEAD) {
            let stays = match change {
                StoreChange::Apply { objects, .. } => {
                    objects.iter().any(|(of, now)| of == clone && now.is_some())
                }
                change => matches!(change, StoreChange::Put { .. } | StoreChange::Relabel { .. }),
            };
            exists.insert(clone, stays);
        }
    }
    let mut change = IndexChange::default();
    for (clone, stays) in exists {
        let entries = if stays { &mut change.add } else { &mut change.remove };
        entries.push((clone.snap, clone.clone()));
    }
    change
}

impl Osd {
    /// Adds the change of the clone index to a transaction that goes to the store.
    pub(super) fn index_clones(&mut self, pgid: PgId, txn: &mut PgTransaction) {
        let change = entries_of(txn);
        if change != IndexChange::default() {
            self.clones_change(pgid, txn.token, &change);
            txn.objects.push(StoreChange::Index(change));
        } else if let [StoreChange::Index(change)] = &txn.objects[..] {
            self.clones_change(pgid, txn.token, change);
        }
    }
}
