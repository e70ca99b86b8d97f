//! Objects that a copy should have according to its log, but lacks.

use crate::log::LogEntry;
use crate::missed::Missed;
use crate::version::Version;
use cairn_types::{ObjectKey, Since};
use cairn_wire::RequestId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Missing object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MissingItem {
    /// Version that the log requires.
    pub need: Version,
    /// Version in the store, [`Version::ZERO`] for none. It is never served.
    pub have: Version,
    /// Changes that led from `need` to `have`, oldest first. Only set if this copy has rolled them back.
    /// Without their requests they are *abandoned*: only an operator applies them again.
    pub undone: Vec<LogEntry>,
    /// The requests that were taken out of `undone`, in its order. Their clients may still resend them.
    #[serde(default, with = "Since::<3>")]
    pub abandoned_requests: Vec<Option<RequestId>>,
    /// Summary of missed changes that the log may no longer have.
    #[serde(default, with = "Since::<4>")]
    pub missed: Option<Box<Missed>>,
}

impl MissingItem {
    /// Creates an item without rolled-back changes.
    pub fn new(need: Version, have: Version) -> MissingItem {
        MissingItem { need, have, undone: Vec::new(), abandoned_requests: Vec::new(), missed: None }
    }

    /// Returns whether the rolled-back changes, if any, lead from `need` to `have`.
    pub(crate) fn is_right(&self) -> bool {
        let ends = self.undone.first().zip(self.undone.last());
        ends.is_none_or(|(first, last)| first.prior_version == self.need && last.leaves() == self.have)
    }

    /// Returns whether the store may have the version `need` with some damage. It may as well have nothing.
    pub(crate) fn may_be_damaged(&self, need: Version) -> bool {
        self.need == need && self.have == Version::ZERO && self.undone.is_empty()
    }

    /// Returns whether the group may apply the rolled-back changes again by itself.
    pub(crate) fn may_be_redone(&self) -> bool {
        self.undone.iter().any(|entry| entry.request.is_some())
    }

    /// Leaves the rolled-back changes to an operator.
    pub(crate) fn abandon(&mut self) {
        if self.may_be_redone() {
            self.abandoned_requests = self.undone.iter().map(|entry| entry.request).collect();
        }
        self.undone.iter_mut().for_each(|entry| entry.request = None);
    }

    /// Approximate size of the rolled-back changes, bytes.
    pub(crate) fn undone_bytes(&self) -> usize {
        self.undone.iter().map(LogEntry::weight_bytes).sum()
    }
}

/// Missing objects of one copy.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MissingSet {
    items: BTreeMap<ObjectKey, MissingItem>,
    by_need: BTreeSet<(Version, ObjectKey)>,
}

impl MissingSet {
    /// Number of missing objects.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Returns whether nothing is missing.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Entry of an object.
    pub fn get(&self, object: &ObjectKey) -> Option<&MissingItem> {
        self.items.get(object)
    }

    pub fn contains(&self, object: &ObjectKey) -> bool {
        self.items.contains_key(object)
    }

    /// All entries, in object order.
    pub fn iter(&self) -> impl Iterator<Item = (&ObjectKey, &MissingItem)> {
        self.items.iter()
    }

    /// Entries after an object, or all of them, in object order.
    pub fn after(
        &self,
        object: Option<&ObjectKey>,
    ) -> impl Iterator<Item = (&ObjectKey, &MissingItem)> + use<'_> {
        self.items.range((object.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }

    /// Objects by the version they need, oldest first. This is the order of recovery.
    pub fn oldest_first(&self) -> impl Iterator<Item = &ObjectKey> {
        self.by_need.iter().map(|(_, object)| object)
    }

    /// Oldest version needed.
    pub fn oldest_need(&self) -> Option<Version> {
        self.by_need.first().map(|(need, _)| *need)
    }

    /// Adds or replaces an entry.
    pub fn insert(&mut self, object: ObjectKey, item: MissingItem) {
        let need = item.need;
        if let Some(old) = self.items.insert(object.clone(), item) {
            self.by_need.remove(&(old.need, object.clone()));
        }
        self.by_need.insert((need, object));
    }

    /// Forgets the stored version of an object, which cannot be read.
    pub(crate) fn forget_stored(&mut self, object: &ObjectKey) {
        if let Some(item) = self.items.get_mut(object) {
            *item = MissingItem::new(item.need, Version::ZERO);
        }
    }

    /// Abandons the rolled-back changes of an object.
    pub(crate) fn abandon_undone(&mut self, object: &ObjectKey) {
        if let Some(item) = self.items.get_mut(object) {
            item.abandon();
        }
    }

    /// Removes an object that was recovered or deleted.
    pub fn remove(&mut self, object: &ObjectKey) -> Option<MissingItem> {
        let item = self.items.remove(object)?;
        self.by_need.remove(&(item.need, object.clone()));
        Some(item)
    }

    /// Sets or removes the entry of an object, as a transaction records it.
    pub fn set(&mut self, object: &ObjectKey, item: Option<MissingItem>) {
        match item {
            Some(item) => self.insert(object.clone(), item),
            None => drop(self.remove(object)),
        }
    }
}

impl FromIterator<(ObjectKey, MissingItem)> for MissingSet {
    fn from_iter<I: IntoIterator<Item = (ObjectKey, MissingItem)>>(items: I) -> MissingSet {
        let mut set = MissingSet::default();
        for (object, item) in items {
            set.insert(object, item);
        }
        set
    }
}
