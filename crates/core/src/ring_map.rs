//! A map for things in flight, whose keys come from a counter.

use std::collections::VecDeque;

/// An ordered map that takes constant time if keys are added in order and without gaps, and removed in about that order.
///
/// Slots are sorted by key. A removal leaves its slot empty; the first and the last one never are.
#[derive(Clone, Debug)]
pub struct RingMap<K, V> {
    slots: VecDeque<(K, Option<V>)>,
    len: usize,
}

impl<K, V> Default for RingMap<K, V> {
    fn default() -> Self {
        RingMap { slots: VecDeque::new(), len: 0 }
    }
}

impl<K: Copy + Into<u64>, V> RingMap<K, V> {
    #[inline(always)]
    fn search(&self, key: K) -> Result<usize, usize> {
        let (key, number) = (key.into(), |at| self.slots.get(at).map(|(key, _)| (*key).into()));
        let last = self.slots.len().wrapping_sub(1);
        match number(last).and_then(|newest: u64| newest.checked_sub(key)) {
            None => Err(self.slots.len()),
            Some(0) => Ok(last),
            Some(behind) => match last.saturating_sub(behind as usize) {
                guess if number(guess) == Some(key) => Ok(guess),
                _ => self.bisect(key),
            },
        }
    }

    #[inline(never)]
    fn bisect(&self, key: u64) -> Result<usize, usize> {
        self.slots.binary_search_by_key(&key, |(key, _)| (*key).into())
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether a key has a value.
    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// The value of a key.
    #[inline]
    pub fn get(&self, key: &K) -> Option<&V> {
        self.slots[self.search(*key).ok()?].1.as_ref()
    }

    /// The value of a key.
    #[inline]
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let at = self.search(*key).ok()?;
        self.slots[at].1.as_mut()
    }

    /// Sets the value of a key.
    #[inline]
    pub fn insert(&mut self, key: K, value: V) {
        self.len += 1;
        match self.search(key) {
            Err(at) if at == self.slots.len() => self.slots.push_back((key, Some(value))),
            Err(at) => self.slots.insert(at, (key, Some(value))),
            Ok(at) => self.len -= usize::from(self.slots[at].1.replace(value).is_some()),
        }
    }

    /// Removes an entry.
    #[inline]
    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.remove_at(self.search(*key).ok()?)
    }

    /// Removes an entry if its value passes a test.
    #[inline(always)]
    pub fn remove_if(&mut self, key: &K, is_due: impl FnOnce(&V) -> bool) -> Option<V> {
        let at = self.search(*key).ok()?;
        if is_due(self.slots[at].1.as_ref()?) { self.remove_at(at) } else { None }
    }

    #[inline(always)]
    fn remove_at(&mut self, at: usize) -> Option<V> {
        let value = if at == 0 { self.slots.pop_front()?.1 } else { self.slots[at].1.take() };
        self.len -= usize::from(value.is_some());
        if self.slots.len() != self.len || self.is_oversized() {
            self.drop_gaps();
        }
        value
    }

    fn is_oversized(&self) -> bool {
        self.slots.capacity() > 64 + 8 * self.len
    }

    fn drop_gaps(&mut self) {
        while self.slots.front().is_some_and(|(_, value)| value.is_none()) {
            self.slots.pop_front();
        }
        while self.slots.back().is_some_and(|(_, value)| value.is_none()) {
            self.slots.pop_back();
        }
        // One entry that stays must not keep the slots of all later ones.
        if self.is_oversized() {
            self.slots.retain(|(_, value)| value.is_some());
            self.slots.shrink_to(32 + 2 * self.len);
        }
    }

    /// All entries, in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.slots.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)))
    }

    /// All values, in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// All values, in the order of their keys.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.slots.iter_mut().filter_map(|(_, value)| value.as_mut())
    }

    /// All values, in the order of their keys.
    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.slots.into_iter().filter_map(|(_, value)| value)
    }

    pub fn values_from(&mut self, key: K) -> impl Iterator<Item = &mut V> {
        let (Ok(at) | Err(at)) = self.search(key);
        self.slots.range_mut(at..).filter_map(|(_, value)| value.as_mut())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn it_behaves_like_a_tree_and_stays_small_behind_an_old_entry() {
        let (mut ring, mut tree) = (RingMap::default(), BTreeMap::from([(0, 0)]));
        ring.insert(0_u64, 0);
        for step in 100..10_000_u64 {
            let near = |salt: u64| step - (step.wrapping_mul(0x9e37_79b9_7f4a_7c15 ^ salt << 30) >> 40) % 20;
            for key in [step, near(1)] {
                ring.insert(key, step);
                tree.insert(key, step);
            }
            for key in [near(2), near(3), step - 20] {
                assert_eq!(ring.remove(&key), tree.remove(&key));
            }
            assert_eq!((ring.get(&near(4)), ring.len()), (tree.get(&near(4)), tree.len()));
            assert_eq!(ring.values_from(near(5)).count(), tree.range(near(5)..).count());
            assert!(ring.iter().eq(&tree) && ring.slots.len() < 300);
        }
    }
}
