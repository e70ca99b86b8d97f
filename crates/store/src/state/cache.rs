//! Cache of index entries. Entries whose value is not in their table are pinned; others are kept as far as they fit.

mod deltas;

use super::delta_list::DeltaList;
use slab::Slab;
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::mem;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

/// Number of entries examined to make room for a new one. It is large, so that the cache returns to its bound
/// as soon as enough entries are clean.
const LOOKS: usize = 64;
/// Number of latest uses whose entries stay even if pinned ones fill the cache. What a transaction has looked up must
/// still be there when it is applied.
const RECENT: u64 = 16;
/// With fewer, more keys would share a hint.
const HINTS_PER_ENTRY: usize = 3;

/// Entries for their table, in order.
type Changed<K, V> = Vec<(K, Option<Arc<V>>)>;

/// Entries by key. A value of `None` means that the index has no such entry, or will have none.
#[derive(Debug)]
pub struct Cache<K, V> {
    entries: Slab<Entry<K, V>>,
    /// Place of each key in `entries`.
    places: BTreeMap<K, usize>,
    /// Where [`Self::guess`] has found a key, by its hash: the last two. A wrong hint only costs a search.
    hints: Vec<[u32; 2]>,
    /// Places of the entries whose last change is neither in a batch nor in the list, the oldest first.
    changed: Vec<usize>,
    /// More of them, which could not be listed ahead of their batch.
    passed_over: Vec<usize>,
    /// Number of deltas that were listed since the last batch was taken.
    listed: usize,
    /// Places of those that the batch that is being committed writes to the table.
    committing: Vec<usize>,
    /// Keys that may have been created or removed since the last commit, with the generation of that.
    unlisted: BTreeMap<K, u64>,
    /// Places of the entries whose value the index has only as a delta.
    unfolded: BTreeMap<K, usize>,
    /// Key from which folding continues.
    fold_hand: Option<K>,
    list: DeltaList,
    /// Estimates the memory of an entry, in bytes.
    cost: fn(&K, Option<&V>) -> usize,
    bytes: usize,
    pub bound_bytes: usize,
    /// Key after which the search for entries to evict continues.
    hand: Option<K>,
    /// Number of uses so far, without immediate repetitions.
    uses: u64,
}

#[derive(Debug)]
struct Entry<K, V> {
    key: K,
    value: Option<Arc<V>>,
    /// Generation of the last change; 0 if the table has this value.
    generation: u64,
    /// Segment with its newest delta, unless that is folded; else 0.
    segment: u64,
    /// Whether the table is known to have the key, after all batches that were taken.
    is_in_table: bool,
    /// Whether [`Cache::changed`] or [`Cache::passed_over`] has it.
    is_changed: bool,
    referenced: bool,
    /// [`Cache::uses`] after its last use.
    used_at: u64,
}

impl<K, V> Entry<K, V> {
    fn touch(&mut self, uses: &mut u64) {
        *uses += u64::from(self.used_at != *uses);
        (self.referenced, self.used_at) = (true, *uses);
    }
}

impl<K: Ord + Clone, V> Cache<K, V> {
    /// An empty cache that keeps clean entries up to a bound, in bytes.
    pub fn new(bound_bytes: usize, cost: fn(&K, Option<&V>) -> usize) -> Self {
        Cache {
            entries: Slab::new(),
            places: BTreeMap::new(),
            hints: Vec::new(),
            changed: Vec::new(),
            passed_over: Vec::new(),
            listed: 0,
            committing: Vec::new(),
            unlisted: BTreeMap::new(),
            unfolded: BTreeMap::new(),
            fold_hand: None,
            list: DeltaList::default(),
            cost,
            bytes: 0,
            bound_bytes,
            hand: None,
            uses: 0,
        }
    }

    /// Returns the value, and loads it if it is not cached.
    pub fn get<E>(
        &mut self,
        key: &K,
        load: impl FnOnce() -> Result<Option<V>, E>,
    ) -> Result<Option<Arc<V>>, E> {
        if let Some(entry) = self.places.get(key).map(|place| &mut self.entries[*place]) {
            entry.touch(&mut self.uses);
            return Ok(entry.value.clone());
        }
        let value = load()?.map(Arc::new);
        self.insert(key.clone(), value.clone(), 0);
        self.shrink(LOOKS);
        Ok(value)
    }

    /// The value, and the key under which it is stored, if it is cached.
    pub fn find<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(&K, Option<&Arc<V>>)>
    where
        K: Borrow<Q>,
    {
        let entry = &mut self.entries[*self.places.get(key)?];
        entry.touch(&mut self.uses);
        Some((&entry.key, entry.value.as_ref()))
    }

    /// As [`Self::find`] for an entry with a value, mostly without `search`. The place holds until the next insertion.
    #[inline(always)]
    pub fn guess(
        &mut self,
        hash: u64,
        is_key: impl Fn(&K) -> bool,
        search: impl FnOnce(&BTreeMap<K, usize>) -> Option<&usize>,
    ) -> Option<(usize, &K, &Arc<V>)> {
        let mixed = (hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize;
        let hint =
            self.hints.get(mixed & self.hints.len().wrapping_sub(1)).map_or(0, |hints| hints[0] as usize);
        let place = match self.entries.get(hint) {
            Some(entry) if is_key(&entry.key) => hint,
            _ => self.guess_again(mixed, is_key, search)?,
        };
        let entry = &mut self.entries[place];
        entry.touch(&mut self.uses);
        Some((place, &entry.key, entry.value.as_ref()?))
    }

    #[inline(never)]
    fn guess_again(
        &mut self,
        mixed: usize,
        is_key: impl Fn(&K) -> bool,
        search: impl FnOnce(&BTreeMap<K, usize>) -> Option<&usize>,
    ) -> Option<usize> {
        if self.hints.len() <= HINTS_PER_ENTRY * self.entries.len() {
            self.hints = vec![[0; 2]; (HINTS_PER_ENTRY * self.entries.len() + 1).next_power_of_two()];
        }
        let at = mixed & (self.hints.len() - 1);
        let [first, second] = self.hints[at];
        let is_second = self.entries.get(second as usize).is_some_and(|entry| is_key(&entry.key));
        let place = if is_second { second } else { *search(&self.places)? as u32 };
        self.hints[at] = [place, first];
        Some(place as usize)
    }

    /// Returns the value like [`Self::get`], but removes it from the cache, so that it can be changed in
    /// place if nothing else holds it. The caller must then call [`Self::put`].
    pub fn take<E>(
        &mut self,
        key: &K,
        load: impl FnOnce() -> Result<Option<V>, E>,
    ) -> Result<Option<Arc<V>>, E> {
        match self.places.get(key).map(|place| &mut self.entries[*place]) {
            Some(entry) => {
                self.bytes -= (self.cost)(key, entry.value.as_deref());
                let value = entry.value.take();
                self.bytes += (self.cost)(key, None);
                Ok(value)
            }
            None => Ok(load()?.map(Arc::new)),
        }
    }

    /// Changes a cached value as [`Self::put`] would, unless `edit` returns `None`. Its cost must stay the same.
    #[inline(always)]
    pub fn edit<T>(
        &mut self,
        place: usize,
        generation: u64,
        edit: impl FnOnce(&K, &mut Arc<V>) -> Option<T>,
    ) -> Option<T> {
        let entry = self.entries.get_mut(place)?;
        let result = edit(&entry.key, entry.value.as_mut()?)?;
        self.uses += 1;
        (entry.referenced, entry.used_at, entry.generation) = (true, self.uses, generation);
        if !mem::replace(&mut entry.is_changed, true) {
            self.changed.push(place);
        }
        Some(result)
    }

    /// Sets a value, which stays cached until a batch with it is committed. Returns whether there was a value
    /// before, not counting one that was taken. Returns `None` if only the index knows.
    pub fn put(&mut self, key: K, value: Option<Arc<V>>, generation: u64) -> Option<bool> {
        self.insert(key, value, generation)
    }

    /// A `generation` of 0 is for a value from the table.
    fn insert(&mut self, key: K, value: Option<Arc<V>>, generation: u64) -> Option<bool> {
        self.bytes += (self.cost)(&key, value.as_deref());
        self.uses += 1;
        let known = self.places.get(&key).copied();
        let place = known.unwrap_or_else(|| {
            let is_in_table = generation == 0 && value.is_some();
            let (value, referenced, used_at) = (None, true, 0);
            let new = Entry {
                key: key.clone(),
                value,
                generation: 0,
                segment: 0,
                is_in_table,
                is_changed: false,
                referenced,
                used_at,
            };
            let place = self.entries.insert(new);
            self.places.insert(key.clone(), place);
            place
        });
        let entry = &mut self.entries[place];
        let is_update = entry.is_in_table && value.is_some();
        let old = mem::replace(&mut entry.value, value);
        (entry.referenced, entry.used_at, entry.generation) = (true, self.uses, generation);
        if generation != 0 && !mem::replace(&mut entry.is_changed, true) {
            self.changed.push(place);
        }
        if known.is_some() {
            self.bytes -= (self.cost)(&key, old.as_deref());
        }
        if generation != 0 && !is_update {
            self.unlisted.insert(key, generation);
        }
        known.map(|_| old.is_some())
    }

    /// Returns the entries for the table in order. They count as being committed from now on.
    fn begin_commit(&mut self) -> Changed<K, V> {
        let mut entries = Vec::with_capacity(self.committing.len());
        for place in &self.committing {
            let entry = &mut self.entries[*place];
            entry.is_in_table = entry.value.is_some();
            entries.push((entry.key.clone(), entry.value.clone()));
        }
        entries.sort_by(|a, b| a.0.cmp(&b.0));
        entries
    }

    /// Marks entries as clean after a commit, unless they were changed after `generation`.
    pub fn committed(&mut self, generation: u64) {
        let looks = LOOKS + 2 * self.committing.len();
        for place in mem::take(&mut self.committing) {
            let entry = &mut self.entries[place];
            if entry.generation <= generation {
                entry.generation = 0;
            }
        }
        self.unlisted.retain(|_, changed| *changed > generation);
        self.shrink(looks);
    }

    /// Number of entries changed since the last batch was taken.
    pub fn dirty_len(&self) -> usize {
        self.changed.len() + self.passed_over.len() + self.listed
    }

    /// Their keys, in a cache that lists nothing ahead.
    pub fn changed_keys(&self) -> Vec<K> {
        debug_assert_eq!(self.changed.len(), self.dirty_len());
        self.changed.iter().map(|place| self.entries[*place].key.clone()).collect()
    }

    /// Keys for which a listing of the table may be wrong, in order, each with whether it has a value.
    pub fn unlisted(&self, keys: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, bool)> {
        self.unlisted.range(keys).map(|(key, _)| (key, self.peek(key).is_some_and(|value| value.is_some())))
    }

    /// Whether [`Self::unlisted`] has a key.
    pub fn is_unlisted(&self, key: &[u8]) -> bool
    where
        K: Borrow<[u8]>,
    {
        self.unlisted.contains_key(key)
    }

    /// The value if it is cached. This does not count as a use.
    pub fn peek(&self, key: &K) -> Option<Option<&V>> {
        Some(self.entries[*self.places.get(key)?].value.as_deref())
    }

    /// Estimated memory of all entries, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Evicts clean entries that were not used lately while the cache exceeds its bound. Examines at most
    /// `looks_max` entries: if most are pinned, a transaction must not wait for a scan of all of them.
    fn shrink(&mut self, looks_max: usize) {
        // Up to two rounds, because the first one only clears the marks of use.
        let mut looks = looks_max.min(2 * self.entries.len());
        while self.bytes > self.bound_bytes && looks > 0 {
            let from = self.hand.take().map_or(Bound::Unbounded, Bound::Excluded);
            let mut forget = Vec::new();
            let mut excess = self.bytes - self.bound_bytes;
            for (key, place) in self.places.range((from, Bound::Unbounded)) {
                let entry = &mut self.entries[*place];
                if looks == 0 || excess == 0 {
                    break;
                }
                looks -= 1;
                self.hand = Some(key.clone());
                if entry.generation != 0 || self.uses - entry.used_at < RECENT {
                    continue;
                }
                if mem::take(&mut entry.referenced) {
                    continue;
                }
                excess = excess.saturating_sub((self.cost)(key, entry.value.as_deref()));
                forget.push(key.clone());
            }
            for key in forget {
                if let Some(entry) = self.places.remove(&key).map(|place| self.entries.remove(place)) {
                    self.bytes -= (self.cost)(&key, entry.value.as_deref());
                }
            }
            // At the end of the entries, continue from the start.
            if self.hand.as_ref().is_none_or(|hand| {
                self.places.range((Bound::Excluded(hand), Bound::Unbounded)).next().is_none()
            }) {
                self.hand = None;
            }
            // Perhaps all remaining entries are pinned. One whole round shows that.
            looks = looks.min(2 * self.entries.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl<K, V> Cache<K, V> {
        pub fn unlisted_changes(&self) -> usize {
            self.changed.len()
        }
    }

    impl Cache<u32, u32> {
        fn take_dirty(&mut self) -> Changed<u32, u32> {
            self.committing = mem::take(&mut self.changed);
            self.committing.iter().for_each(|place| self.entries[*place].is_changed = false);
            self.begin_commit()
        }
    }

    fn load(key: u32) -> impl FnOnce() -> Result<Option<u32>, ()> {
        move || Ok(Some(key * 10))
    }

    #[test]
    fn the_cache_evicts_only_clean_entries() {
        let mut cache: Cache<u32, u32> = Cache::new(30, |_, _| 1);
        for key in 0..8 {
            cache.put(key, Some(Arc::new(key)), 1);
        }
        for key in 0..100 {
            let expected = if key < 8 { key } else { key * 10 };
            assert_eq!(cache.get(&key, load(key)).unwrap().as_deref(), Some(&expected));
            assert!(cache.bytes() <= 31, "{}", cache.bytes());
        }
        assert_eq!(cache.take_dirty().len(), 8);
        cache.put(3, None, 2);
        cache.committed(1);
        for key in 200..300 {
            cache.get(&key, load(key)).unwrap();
        }
        assert_eq!(cache.unlisted(..).collect::<Vec<_>>(), [(&3, false)]);
        assert!(cache.bytes() <= 30);
        assert_eq!(cache.take_dirty(), [(3, None)]);
    }
}
