//! A map of bounded size. What does not fit is left to another walk.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// Most entries: some tens of MiB. Tests have so few that every check takes several walks.
const ENTRIES_MAX: usize = if cfg!(test) { 8 } else { 2 << 20 };

/// All entries whose keys are in a range. The end of the range comes down when there are too many.
pub(super) struct Window<V> {
    pub keys: RangeInclusive<u64>,
    pub entries: BTreeMap<u64, V>,
}

impl<V> Window<V> {
    pub fn new() -> Self {
        Window { keys: 0..=u64::MAX, entries: BTreeMap::new() }
    }

    /// Adds an entry if its key is in the range. Returns whether it replaces one.
    pub fn insert(&mut self, key: u64, value: V) -> bool {
        let replaces = self.keys.contains(&key) && self.entries.insert(key, value).is_some();
        if self.entries.len() > ENTRIES_MAX
            && let Some((last, _)) = self.entries.pop_last()
        {
            self.keys = *self.keys.start()..=last - 1;
        }
        replaces
    }

    /// Whether a key is known to have no entry.
    pub fn lacks(&self, key: u64) -> bool {
        self.keys.contains(&key) && !self.entries.contains_key(&key)
    }

    /// Goes on to the keys that were left out. Returns whether there are any.
    pub fn advance(&mut self) -> bool {
        let next = self.keys.end().checked_add(1).filter(|_| !self.keys.is_empty());
        self.keys = next.map_or(RangeInclusive::new(1, 0), |next| next..=u64::MAX);
        self.entries.clear();
        next.is_some()
    }
}
