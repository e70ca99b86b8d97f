//! Cache of object states, which saves reads from the store. An entry is the object's handle: both paths read and
//! update it, and operations and log entries share its name.

use crate::object::ObjectState;
use cairn_pg::ObjectKey;
use cairn_types::{ObjectId, PgId, SnapId, SortedMap};
use smallvec::SmallVec;
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
struct Entry {
    object: ObjectKey,
    state: ObjectState,
    /// The oldest snapshot for which the store has found this version; [`SnapId::HEAD`] if none.
    found_for: SnapId,
    /// Position in the order of eviction.
    stamp: u64,
    /// Whether it was used since it got that position.
    is_used: bool,
}

/// Memory of an entry beside its state: its name, and its share of both maps. In bytes.
const ENTRY_BYTES: usize = 320;

/// The entries of a group by the hash of their objects, which is almost always unique.
type Entries = BTreeMap<u32, SmallVec<Entry, 1>>;

/// Cached object states. They are evicted in order of age, with a second chance for those in use.
#[derive(Clone, Debug, Default)]
pub(super) struct Cache {
    pgs: SortedMap<PgId, Entries>,
    by_use: BTreeMap<u64, (PgId, ObjectKey)>,
    next_stamp: u64,
    bytes: usize,
}

impl Cache {
    /// The key and the state of an object's head, if that is cached. This does not count as a use.
    pub fn peek(&self, pgid: PgId, object: &ObjectId) -> Option<(&ObjectKey, &ObjectState)> {
        let is_head = |entry: &&Entry| entry.object.snap == SnapId::HEAD && entry.object.has_name_of(object);
        let entry = self.pgs.get(&pgid)?.get(&object.hash)?.iter().find(is_head)?;
        Some((&entry.object, &entry.state))
    }

    /// The key and the state of the version that a read of a snapshot, or of the head, has to use.
    #[inline]
    pub fn version(
        &mut self,
        pgid: PgId,
        head: &ObjectKey,
        snap: SnapId,
    ) -> Option<(&ObjectKey, &ObjectState)> {
        let is_meant = |entry: &&mut Entry| {
            (entry.found_for..=entry.object.snap).contains(&snap)
                && (entry.object == *head || entry.object.has_name_of(head))
        };
        let entry = self.pgs.get_mut(&pgid)?.get_mut(&head.hash)?.iter_mut().find(is_meant)?;
        entry.is_used = true;
        Some((&entry.object, &entry.state))
    }

    /// The state of an object. A change must keep its [`ObjectState::memory_bytes`].
    pub fn get(&mut self, pgid: PgId, object: &ObjectKey) -> Option<&mut ObjectState> {
        let entry = self
            .pgs
            .get_mut(&pgid)?
            .get_mut(&object.hash)?
            .iter_mut()
            .find(|entry| entry.object == *object)?;
        entry.is_used = true;
        Some(&mut entry.state)
    }

    /// Caches a state that was read for a snapshot or for the head, or that a change leaves in the head. That change may
    /// have made a clone for the snapshots that the head has served.
    pub fn put(&mut self, pgid: PgId, object: &ObjectKey, state: ObjectState, found_for: SnapId) {
        self.bytes += state.memory_bytes();
        let same_hash = self.pgs.get_or_insert_with(pgid, Entries::new).entry(object.hash).or_default();
        if let Some(entry) = same_hash.iter_mut().find(|entry| entry.object == *object) {
            // Its execution has just looked it up.
            self.bytes -= entry.state.memory_bytes();
            (entry.state, entry.found_for) = (state, found_for);
            return;
        }
        self.bytes += ENTRY_BYTES;
        self.next_stamp += 1;
        let stamp = self.next_stamp;
        same_hash.push(Entry { object: object.clone(), state, found_for, stamp, is_used: false });
        self.by_use.insert(stamp, (pgid, object.clone()));
    }

    #[inline(always)]
    pub fn remove(&mut self, pgid: PgId, object: &ObjectKey) {
        // Most replicas serve no reads of a group.
        if self.pgs.contains_key(&pgid) {
            self.remove_from_group(pgid, object);
        }
    }

    fn remove_from_group(&mut self, pgid: PgId, object: &ObjectKey) {
        self.take(pgid, object);
        if object.snap != SnapId::HEAD {
            // Recovery may bring a clone between the others.
            let others = self.pgs.get_mut(&pgid).and_then(|group| group.get_mut(&object.hash));
            others.into_iter().flatten().for_each(|entry| entry.found_for = SnapId::HEAD);
        }
    }

    fn take(&mut self, pgid: PgId, object: &ObjectKey) -> Option<Entry> {
        let group = self.pgs.get_mut(&pgid)?;
        let same_hash = group.get_mut(&object.hash)?;
        let entry = same_hash.swap_remove(same_hash.iter().position(|entry| entry.object == *object)?);
        if same_hash.is_empty() {
            group.remove(&object.hash);
        }
        self.bytes -= ENTRY_BYTES + entry.state.memory_bytes();
        self.by_use.remove(&entry.stamp);
        if group.is_empty() {
            self.pgs.remove(&pgid);
        }
        Some(entry)
    }

    pub fn remove_pg(&mut self, pgid: PgId) {
        for entry in self.pgs.remove(&pgid).unwrap_or_default().into_values().flatten() {
            self.bytes -= ENTRY_BYTES + entry.state.memory_bytes();
            self.by_use.remove(&entry.stamp);
        }
    }

    /// Evicts states until the cache takes at most `bytes_max`, except those that
    /// must stay.
    pub fn shrink(&mut self, bytes_max: usize, must_stay: impl Fn(PgId, &ObjectKey) -> bool) {
        // One new entry must not wait for a round through all others.
        let mut chances = 0..64;
        while self.bytes > bytes_max {
            let oldest = self.by_use.values().find(|(pgid, object)| !must_stay(*pgid, object));
            let Some((pgid, object)) = oldest.cloned() else { return };
            if let Some(entry) =
                self.take(pgid, &object).filter(|entry| entry.is_used && chances.next().is_some())
            {
                self.put(pgid, &object, entry.state, entry.found_for);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::PoolId;

    fn key(name: &str) -> ObjectKey {
        let (namespace, key) = (String::new(), String::new());
        ObjectKey::new(ObjectId {
            pool: PoolId(1),
            hash: 1,
            namespace,
            key,
            name: name.into(),
            snap: SnapId::HEAD,
        })
    }

    #[test]
    fn a_version_serves_the_snapshots_from_the_one_that_it_was_found_for() {
        let (pg, head) = (PgId { pool: PoolId(1), seed: 0 }, key("a"));
        let clone = |snap| crate::core::execute::version(&head, SnapId(snap));
        let mut cache = Cache::default();
        let found = |cache: &mut Cache| {
            [2, 3, 5, 6, 7, 9].map(|snap| cache.version(pg, &head, SnapId(snap)).map(|(key, _)| key.snap))
        };
        cache.put(pg, &key("b"), ObjectState::absent(), SnapId(1));
        cache.put(pg, &clone(5), ObjectState::absent(), SnapId(3));
        assert!(cache.peek(pg, &clone(5)).is_none() && cache.version(pg, &head, SnapId::HEAD).is_none());
        cache.put(pg, &head, ObjectState::absent(), SnapId(7));
        let (five, newest) = (Some(SnapId(5)), Some(SnapId::HEAD));
        assert_eq!(found(&mut cache), [None, five, five, None, newest, newest]);
        cache.put(pg, &head, ObjectState::absent(), SnapId::HEAD);
        assert_eq!(found(&mut cache), [None, five, five, None, None, None]);
        cache.remove(pg, &clone(4));
        assert_eq!(found(&mut cache), [None; 6]);
    }

    #[test]
    fn the_least_recently_used_goes_unless_it_must_stay() {
        let pg = PgId { pool: PoolId(1), seed: 0 };
        let mut cache = Cache::default();
        for name in ["a", "b", "c"] {
            cache.put(pg, &key(name), ObjectState::absent(), SnapId::HEAD);
        }
        let one = ENTRY_BYTES + ObjectState::absent().memory_bytes();
        assert!(cache.get(pg, &key("b")).is_some());
        cache.shrink(2 * one, |_, object| *object == key("a"));
        assert!(cache.get(pg, &key("a")).is_some() && cache.get(pg, &key("c")).is_none());
        cache.shrink(0, |_, object| *object == key("a"));
        assert!(cache.get(pg, &key("a")).is_some() && cache.get(pg, &key("b")).is_none());
        cache.remove_pg(pg);
        assert_eq!((cache.bytes, cache.by_use.len()), (0, 0));
    }
}
