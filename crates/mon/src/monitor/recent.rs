//! What a leader keeps of its last rejections, to answer late copies of the same calls.

use std::collections::{BTreeMap, VecDeque};

const ENTRIES_MAX: usize = 1024;

/// A map that forgets its oldest entries.
#[derive(Clone, Debug)]
pub(super) struct Recent<K, V> {
    entries: BTreeMap<K, V>,
    /// The keys of `entries`, oldest first.
    order: VecDeque<K>,
}

impl<K: Ord + Copy, V> Recent<K, V> {
    pub fn new() -> Self {
        Recent { entries: BTreeMap::new(), order: VecDeque::new() }
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key)
    }

    pub fn insert(&mut self, key: K, value: V) {
        if self.entries.insert(key, value).is_none() {
            self.order.push_back(key);
        }
        if self.order.len() > ENTRIES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.entries.remove(&oldest);
        }
    }
}
