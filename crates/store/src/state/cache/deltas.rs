//! Changes of heads, shards and families that reach the index [as deltas](crate::state::delta_list).
//!
//! Only a new value for a key that the table has is put off, so listings need the table alone. The entry stays in the
//! cache until it is folded.

use super::{Cache, Changed};
use crate::error::StoreError;
use crate::format::codec::{Malformed, Reader};
use crate::format::deltas::{EntryDelta, Kind};
use crate::format::family::Family;
use crate::format::values::{Head, ShardKey};
use crate::index::{Appended, Index, Stored};
use crate::state::delta_list::{Ahead, DELTA_BYTES_MAX, DeltaList};
use bytes::Bytes;
use std::collections::HashMap;
use std::mem;
use std::ops::Bound;
use std::sync::Arc;

/// Deltas for which one entry is folded. Three of four entries that are in use then wait for their fold, so that it
/// changes most entries of each page.
const DELTAS_PER_FOLD: usize = 4;

/// A value whose changes can be deltas.
pub trait Deferred: Sized {
    type Key: Ord + Clone;
    const KIND: Kind;

    /// Whether this value can be a delta.
    fn has_delta(&self) -> bool;
    fn encode(out: &mut Vec<u8>, key: &Self::Key, value: Option<&Self>);
    fn decode(key: Bytes, value: Bytes) -> Result<(Self::Key, Self), Malformed>;
}

impl Deferred for Head {
    type Key = Bytes;
    const KIND: Kind = Kind::Heads;

    fn has_delta(&self) -> bool {
        true
    }

    fn encode(out: &mut Vec<u8>, key: &Bytes, head: Option<&Head>) {
        EntryDelta::encode(out, key, |out| head.into_iter().for_each(|head| head.put(out)));
    }

    fn decode(key: Bytes, value: Bytes) -> Result<(Bytes, Head), Malformed> {
        Ok((key, Head::decode(value)?))
    }
}

impl Deferred for Stored {
    type Key = ShardKey;
    const KIND: Kind = Kind::Shards;

    fn has_delta(&self) -> bool {
        !matches!(self, Stored::Whole(_))
    }

    fn encode(out: &mut Vec<u8>, (nid, number): &ShardKey, stored: Option<&Stored>) {
        let key = [&nid.to_le_bytes()[..], &number.to_le_bytes()].concat();
        EntryDelta::encode(out, &key, |out| out.extend(stored.map(Stored::encode).unwrap_or_default()));
    }

    fn decode(key: Bytes, value: Bytes) -> Result<(ShardKey, Stored), Malformed> {
        let mut reader = Reader::new(key);
        let key = (reader.number()?, reader.u32()?);
        reader.end()?;
        Ok((key, Stored::decode(value)?))
    }
}

impl Deferred for Family {
    type Key = u64;
    const KIND: Kind = Kind::Families;

    fn has_delta(&self) -> bool {
        !self.has_checksums()
    }

    fn encode(out: &mut Vec<u8>, number: &u64, family: Option<&Family>) {
        EntryDelta::encode(out, &number.to_le_bytes(), |out| {
            out.extend(family.map(Family::encode).unwrap_or_default())
        });
    }

    fn decode(key: Bytes, value: Bytes) -> Result<(u64, Family), Malformed> {
        let mut reader = Reader::new(key);
        let number = reader.number()?;
        reader.end()?;
        Ok((number, Family::decode(value)?))
    }
}

impl<K: Ord + Clone, V: Deferred<Key = K>> Cache<K, V> {
    /// Loads the deltas of the last checkpoint into an empty cache, as changes of an earlier `generation`.
    pub fn load(&mut self, index: &Index, generation: u64) -> Result<(), StoreError> {
        // Copies, because each would keep its whole part.
        let mut newest: HashMap<Vec<u8>, Vec<u8>> = HashMap::new();
        let listed = index.each_delta(V::KIND, |reader| {
            let EntryDelta { key, value } = EntryDelta::decode(reader)?;
            match newest.get_mut(&key[..]) {
                Some(old) => value[..].clone_into(old),
                None if value.is_empty() => {}
                None => _ = newest.insert(key.to_vec(), value.to_vec()),
            }
            Ok(())
        })?;
        let mut entries = Vec::with_capacity(newest.len());
        for (key, value) in newest.into_iter().filter(|(_, value)| !value.is_empty()) {
            let damage = |Malformed| crate::Damage::Entry { table: "deltas", key: format!("{:?}", V::KIND) };
            entries.push(V::decode(key.into(), value.into()).map_err(damage)?);
        }
        entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        self.list = DeltaList::loaded(listed, entries.len());
        for (key, value) in entries {
            self.bytes += (self.cost)(&key, Some(&value));
            let (value, segment) = (Some(Arc::new(value)), listed.0);
            let (is_in_table, referenced, used_at) = (true, false, 0);
            self.entries.insert(super::Entry {
                key,
                value,
                generation,
                segment,
                is_in_table,
                is_changed: false,
                referenced,
                used_at,
            });
        }
        self.places = self.entries.iter().map(|(place, entry)| (entry.key.clone(), place)).collect();
        self.unfolded = self.places.clone();
        Ok(())
    }

    /// Lists some of the oldest changes ahead of their batch.
    pub fn list_ahead(&mut self, ahead: Ahead) {
        let mut changed = mem::take(&mut self.changed);
        for place in changed.drain(..ahead.of(changed.len())) {
            if !self.list_delta(place) {
                self.passed_over.push(place);
            }
        }
        self.changed = changed;
    }

    /// Returns false if the change of this entry cannot be a delta.
    #[inline]
    fn list_delta(&mut self, place: usize) -> bool {
        let entry = &mut self.entries[place];
        let is_short = |value: &&V| (self.cost)(&entry.key, Some(value)) <= DELTA_BYTES_MAX;
        let delta = entry.value.as_deref().filter(is_short).filter(|value| value.has_delta());
        if delta.is_none() || !entry.is_in_table {
            return false;
        }
        let segment = self.list.open();
        V::encode(self.list.buffer(), &entry.key, delta);
        self.list.hold(segment);
        match mem::replace(&mut entry.segment, segment) {
            0 => _ = self.unfolded.insert(entry.key.clone(), place),
            older => self.list.release(older),
        }
        entry.is_changed = false;
        self.listed += 1;
        true
    }

    /// Takes the deltas for a batch, and the entries that it writes to the table, in order. The list should stay within
    /// `aim_bytes`.
    pub fn take_changes(&mut self, aim_bytes: u64) -> (Appended, Changed<K, V>) {
        let writes_none = aim_bytes == 0;
        for place in mem::take(&mut self.passed_over).into_iter().chain(mem::take(&mut self.changed)) {
            if !writes_none && self.list_delta(place) {
                continue;
            }
            let entry = &mut self.entries[place];
            // The list may have an older delta, although the entry is folded.
            if !(writes_none || crate::Canary::FoldedDeltasCount.is_on()) {
                V::encode(self.list.buffer(), &entry.key, None);
            }
            let older = mem::take(&mut entry.segment);
            if older != 0 {
                self.list.release(older);
                self.unfolded.remove(&entry.key);
            }
            entry.is_changed = false;
            self.committing.push(place);
        }
        let folds = mem::take(&mut self.listed).div_ceil(DELTAS_PER_FOLD);
        let mut due = self.list.due(self.unfolded.len(), aim_bytes).max(folds);
        if self.bytes > self.bound_bytes / 8 * 7 {
            // A full cache keeps half of its room for what is only read.
            let room = self.bound_bytes / 2 / (self.bytes / self.entries.len().max(1)).max(1);
            due = due.max(self.unfolded.len().saturating_sub(room));
        }
        self.fold(due);
        (self.list.finish(), self.begin_commit())
    }

    fn fold(&mut self, mut count: usize) {
        while count > 0 && !self.unfolded.is_empty() {
            let from = self.fold_hand.take().map_or(Bound::Unbounded, Bound::Excluded);
            let mut last = None;
            for (key, place) in self.unfolded.extract_if((from, Bound::Unbounded), |_, _| true).take(count) {
                self.list.release(mem::take(&mut self.entries[place].segment));
                self.committing.push(place);
                (last, count) = (Some(key), count - 1);
            }
            self.fold_hand = last;
        }
    }
}
