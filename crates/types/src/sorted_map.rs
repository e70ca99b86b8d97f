//! A map for few keys that rarely change, such as groups and connections.

use crate::{OsdId, PgId, PoolId};
use std::fmt;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

/// Several times the groups of an OSD.
const HINTS: usize = 1024;

/// A key of a [`SortedMap`].
pub trait Numbered: Ord + Copy {
    /// A number in whose low bits most keys of a map differ.
    fn number(self) -> usize;
}

impl Numbered for OsdId {
    #[inline]
    fn number(self) -> usize {
        self.0 as usize
    }
}

impl Numbered for PoolId {
    #[inline]
    fn number(self) -> usize {
        self.0 as usize
    }
}

impl Numbered for PgId {
    #[inline]
    fn number(self) -> usize {
        self.seed as usize ^ (self.pool.0 as usize) << 6
    }
}

const NEVER: u16 = u16::MAX;

/// An ordered map in two arrays. It remembers where it has found a key, so that most lookups need no search.
pub struct SortedMap<K, V> {
    /// In ascending order.
    keys: Vec<K>,
    values: Vec<V>,
    /// Index of the last hit, by the key's number. It may be out of date, or that of another key. [`NEVER`] if no key
    /// with that number was inserted.
    hints: Box<[AtomicU16; HINTS]>,
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        SortedMap {
            keys: Vec::new(),
            values: Vec::new(),
            hints: Box::new([const { AtomicU16::new(NEVER) }; HINTS]),
        }
    }
}

impl<K: Clone, V: Clone> Clone for SortedMap<K, V> {
    fn clone(&self) -> Self {
        let hints = Box::new(self.hints.each_ref().map(|hint| hint.load(Relaxed).into()));
        SortedMap { keys: self.keys.clone(), values: self.values.clone(), hints }
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.keys.iter().zip(&self.values)).finish()
    }
}

impl<K: Numbered, V> SortedMap<K, V> {
    #[inline(always)]
    fn find(&self, key: &K) -> Result<usize, usize> {
        let hint = self.hints[key.number() % HINTS].load(Relaxed).into();
        if self.keys.get::<usize>(hint) == Some(key) { Ok(hint) } else { self.search(*key) }
    }

    #[cold]
    fn search(&self, key: K) -> Result<usize, usize> {
        self.keys
            .binary_search(&key)
            .inspect(|at| self.hints[key.number() % HINTS].store(*at as u16 % NEVER, Relaxed))
    }

    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    #[inline]
    pub fn contains_key(&self, key: &K) -> bool {
        self.hints[key.number() % HINTS].load(Relaxed) != NEVER && self.find(key).is_ok()
    }

    #[inline(always)]
    pub fn get(&self, key: &K) -> Option<&V> {
        self.values.get(self.find(key).ok()?)
    }

    #[inline(always)]
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let at = self.find(key).ok()?;
        self.values.get_mut(at)
    }

    pub fn insert(&mut self, key: K, value: V) {
        match self.find(&key) {
            Ok(at) => self.values[at] = value,
            Err(at) => _ = self.insert_at(at, key, || value),
        }
    }

    #[inline(always)]
    pub fn get_or_insert_with(&mut self, key: K, new: impl FnOnce() -> V) -> &mut V {
        let at = self.find(&key).unwrap_or_else(|at| self.insert_at(at, key, new));
        &mut self.values[at]
    }

    #[cold]
    fn insert_at(&mut self, at: usize, key: K, new: impl FnOnce() -> V) -> usize {
        self.values.insert(at, new());
        self.keys.insert(at, key);
        *self.hints[key.number() % HINTS].get_mut() = at as u16 % NEVER;
        at
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let at = self.find(key).ok()?;
        self.keys.remove(at);
        Some(self.values.remove(at))
    }

    /// Removes and returns the values for which `is_due` holds.
    pub fn remove_if(&mut self, is_due: impl Fn(&K, &V) -> bool) -> Vec<V> {
        let due = Vec::from_iter(self.iter().filter(|(key, value)| is_due(key, value)).map(|(key, _)| *key));
        due.iter().filter_map(|key| self.remove(key)).collect()
    }

    pub fn keys(&self) -> std::slice::Iter<'_, K> {
        self.keys.iter()
    }

    pub fn values(&self) -> std::slice::Iter<'_, V> {
        self.values.iter()
    }

    pub fn values_mut(&mut self) -> std::slice::IterMut<'_, V> {
        self.values.iter_mut()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.keys.iter().zip(&self.values)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.keys.iter().zip(&mut self.values)
    }
}

#[cfg(test)]
mod tests {
    use super::{HINTS, OsdId, SortedMap};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn it_agrees_with_a_tree(steps in prop::collection::vec((0..4, 0..8), 0..200)) {
            let (mut map, mut tree) = (SortedMap::default(), BTreeMap::new());
            for (step, (action, key)) in steps.into_iter().enumerate() {
                // Pairs of them share a hint.
                let key = OsdId(key * HINTS as i32 / 4);
                match action {
                    0 => assert_eq!(map.remove(&key), tree.remove(&key)),
                    1 => {
                        map.insert(key, step);
                        tree.insert(key, step);
                    }
                    _ => assert_eq!(map.get_mut(&key), tree.get_mut(&key)),
                }
                assert!(map.iter().eq(&tree));
            }
        }
    }
}
