//! An ordered map whose clones share unchanged entries.
//!
//! A cluster of 10,000 OSDs has maps of 100,000 entries, and each epoch changes only a few. Cloning a map
//! increments one reference count. A change copies one chunk and the list of chunks. Comparing two versions
//! costs only what differs between them.

mod changes;
mod form;

pub use changes::{Change, Changes};

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::iter::{FlatMap, Map};
use std::ops::{Bound, Index, RangeBounds};
use std::slice;
use std::sync::Arc;

/// Maximum number of entries in a chunk. An average change copies half as many, plus one pointer for each
/// chunk.
const CHUNK_LEN_MAX: usize = 64;
/// Number of entries in a chunk made in bulk. It leaves room for insertions before the chunk is split.
const CHUNK_LEN_FILLED: usize = 48;
/// Number of entries below which a chunk is merged with its neighbour.
const CHUNK_LEN_MIN: usize = 16;

type Chunk<K, V> = Vec<(K, V)>;

/// An ordered map. Clones are cheap and share their entries until one of them changes.
#[derive(Clone)]
pub struct SharedMap<K, V> {
    /// Chunks in key order; none is empty.
    chunks: Arc<Vec<Arc<Chunk<K, V>>>>,
    len: usize,
}

impl<K, V> SharedMap<K, V> {
    /// Returns an empty map.
    pub fn new() -> Self {
        SharedMap { chunks: Arc::default(), len: 0 }
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map has no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Iterates over all entries, in key order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        fn entries<K, V>(chunk: &Arc<Chunk<K, V>>) -> slice::Iter<'_, (K, V)> {
            chunk.iter()
        }
        self.chunks.iter().flat_map(entries as fn(_) -> _).map(pair)
    }

    /// Iterates over all keys, in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// Iterates over all values, in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        *self = SharedMap::new();
    }
}

fn pair<K, V>((key, value): &(K, V)) -> (&K, &V) {
    (key, value)
}

impl<K: Ord, V> SharedMap<K, V> {
    /// Index of the chunk that contains `key` or would receive it; 0 in an empty map.
    fn chunk_of<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        self.chunks.partition_point(|chunk| chunk[0].0.borrow() <= key).saturating_sub(1)
    }

    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(usize, usize)>
    where
        K: Borrow<Q>,
    {
        let at = self.chunk_of(key);
        let place = self.chunks.get(at)?.binary_search_by(|(known, _)| known.borrow().cmp(key)).ok()?;
        Some((at, place))
    }

    /// Returns the value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.find(key).map(|(at, place)| &self.chunks[at][place].1)
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_some()
    }

    /// Iterates over the entries within a range of keys, in order.
    pub fn range(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        let first = match range.start_bound() {
            Bound::Included(key) | Bound::Excluded(key) => self.chunk_of(key),
            Bound::Unbounded => 0,
        };
        let from =
            self.chunks[first.min(self.chunks.len())..].iter().flat_map(|chunk| chunk.iter()).map(pair);
        let is_before = |key: &K| match range.start_bound() {
            Bound::Included(start) => key < start,
            Bound::Excluded(start) => key <= start,
            Bound::Unbounded => false,
        };
        let mut from = from.peekable();
        while from.next_if(|(key, _)| is_before(key)).is_some() {}
        from.take_while(move |(key, _)| match range.end_bound() {
            Bound::Included(end) => *key <= end,
            Bound::Excluded(end) => *key < end,
            Bound::Unbounded => true,
        })
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// Returns a mutable reference to the value of a key. This copies a shared chunk even if the value is not
    /// changed, so decide with [`SharedMap::get`] first.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let (at, place) = self.find(key)?;
        let chunk = Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[at]);
        Some(&mut chunk[place].1)
    }

    /// Sets the value of a key and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let at = self.chunk_of(&key);
        let chunks = Arc::make_mut(&mut self.chunks);
        let Some(chunk) = chunks.get_mut(at) else {
            chunks.push(Arc::new(vec![(key, value)]));
            self.len = 1;
            return None;
        };
        let chunk = Arc::make_mut(chunk);
        match chunk.binary_search_by(|(known, _)| known.cmp(&key)) {
            Ok(place) => return Some(std::mem::replace(&mut chunk[place].1, value)),
            Err(place) => chunk.insert(place, (key, value)),
        }
        self.len += 1;
        if chunk.len() > CHUNK_LEN_MAX {
            let upper = chunk.split_off(CHUNK_LEN_MAX / 2);
            chunks.insert(at + 1, Arc::new(upper));
        }
        None
    }

    /// Removes a key and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (at, place) = self.find(key)?;
        let chunks = Arc::make_mut(&mut self.chunks);
        let (_, value) = Arc::make_mut(&mut chunks[at]).remove(place);
        self.len -= 1;
        if chunks[at].is_empty() {
            chunks.remove(at);
        } else if chunks[at].len() < CHUNK_LEN_MIN {
            let first = at.saturating_sub(1);
            if chunks.get(first + 1).is_some_and(|next| next.len() + chunks[first].len() <= CHUNK_LEN_FILLED)
            {
                let next = chunks.remove(first + 1);
                Arc::make_mut(&mut chunks[first]).extend(next.iter().cloned());
            }
        }
        Some(value)
    }

    /// Keeps only the entries for which `keep` returns true. Copies nothing if all are kept.
    pub fn retain(&mut self, keep: impl Fn(&K, &V) -> bool) {
        let gone: Vec<K> =
            self.iter().filter(|(key, value)| !keep(key, value)).map(|(key, _)| key.clone()).collect();
        if gone.len() > self.len / 2 {
            *self = self.iter().filter(|(key, value)| keep(key, value)).map(cloned).collect();
        } else {
            for key in &gone {
                self.remove(key);
            }
        }
    }
}

fn cloned<K: Clone, V: Clone>((key, value): (&K, &V)) -> (K, V) {
    (key.clone(), value.clone())
}

/// Iterator over the entries of a [`SharedMap`], in key order.
pub type Iter<'a, K, V> = Map<
    FlatMap<
        slice::Iter<'a, Arc<Chunk<K, V>>>,
        slice::Iter<'a, (K, V)>,
        fn(&'a Arc<Chunk<K, V>>) -> slice::Iter<'a, (K, V)>,
    >,
    fn(&'a (K, V)) -> (&'a K, &'a V),
>;

impl<'a, K, V> IntoIterator for &'a SharedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SharedMap<K, V> {
    /// If a key occurs more than once, its last value is kept.
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        BTreeMap::from_iter(entries).into()
    }
}

impl<K: Ord, V> From<BTreeMap<K, V>> for SharedMap<K, V> {
    fn from(map: BTreeMap<K, V>) -> Self {
        let len = map.len();
        let mut entries = map.into_iter().peekable();
        let mut chunks = Vec::with_capacity(len.div_ceil(CHUNK_LEN_FILLED));
        while entries.peek().is_some() {
            chunks.push(Arc::new(entries.by_ref().take(CHUNK_LEN_FILLED).collect()));
        }
        SharedMap { chunks: Arc::new(chunks), len }
    }
}

impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for SharedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord + Borrow<Q>, V, Q: Ord + ?Sized> Index<&Q> for SharedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the key is there")
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap::new()
    }
}

impl<K: Ord, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.changes(other).next().is_none()
    }
}

impl<K: Ord, V: Eq> Eq for SharedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}
