//! A map for few keys that rarely change, such as groups and connections.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// An ordered map in two arrays. The steps of one operation look up the same key, so it tries the last one first.
#[derive(Debug)]
pub struct SortedMap<K, V> {
    /// In ascending order.
    keys: Vec<K>,
    values: Vec<V>,
    /// Index of the last hit. It may be out of date.
    hint: AtomicUsize,
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        SortedMap { keys: Vec::new(), values: Vec::new(), hint: 0.into() }
    }
}

impl<K: Clone, V: Clone> Clone for SortedMap<K, V> {
    fn clone(&self) -> Self {
        SortedMap { keys: self.keys.clone(), values: self.values.clone(), hint: 0.into() }
    }
}

impl<K: Ord + Copy, V> SortedMap<K, V> {
    #[inline(always)]
    fn find(&self, key: &K) -> Result<usize, usize> {
        let hint = self.hint.load(Relaxed);
        if self.keys.get(hint) == Some(key) { Ok(hint) } else { self.search(*key) }
    }

    #[inline(never)]
    fn search(&self, key: K) -> Result<usize, usize> {
        self.keys.binary_search(&key).inspect(|at| self.hint.store(*at, Relaxed))
    }

    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.find(key).is_ok()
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
            Err(at) => {
                self.keys.insert(at, key);
                self.values.insert(at, value);
            }
        }
    }

    #[inline]
    pub fn get_or_insert_with(&mut self, key: K, new: impl FnOnce() -> V) -> &mut V {
        let at = self.find(&key).unwrap_or_else(|at| {
            self.insert(key, new());
            at
        });
        &mut self.values[at]
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let at = self.find(key).ok()?;
        self.keys.remove(at);
        Some(self.values.remove(at))
    }

    pub fn keys(&self) -> std::slice::Iter<'_, K> {
        self.keys.iter()
    }

    pub fn values(&self) -> std::slice::Iter<'_, V> {
        self.values.iter()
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
    use super::SortedMap;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn it_agrees_with_a_tree(steps in prop::collection::vec((0..4, 0..8_u64), 0..200)) {
            let (mut map, mut tree) = (SortedMap::default(), BTreeMap::new());
            for (step, (action, key)) in steps.into_iter().enumerate() {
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
