//! Shards and families in the index, in each of their forms.
//!
//! Level 4 has tables of its own for them. An entry moves there when it is written, so what is left in the old tables
//! is what the conversion still has to do.

use super::batch::{Batch, Tally, put_all};
use super::{Snapshot, guarded};
use crate::error::{Damage, IndexError, StoreError};
use crate::format::codec::Malformed;
use crate::format::extents::Extents;
use crate::format::family::{Family, Member};
use crate::format::values::{Shard, ShardKey, ShardValue};
use bytes::Bytes;
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

type Definition<K> = TableDefinition<'static, K, &'static [u8]>;

/// The tables before level 4, and from then on.
pub(super) const SHARDS: [Definition<ShardKey>; 2] =
    [TableDefinition::new("shards"), TableDefinition::new("extents")];
pub(super) const FAMILIES: [Definition<u64>; 2] =
    [TableDefinition::new("families"), TableDefinition::new("family_extents")];

/// What the index has for a shard of an object.
#[derive(Clone, Debug)]
pub enum Stored {
    Extents(Extents),
    /// Its place in a family.
    Member(Member),
    /// Its slots with their checksums, as before level 4. They may be those of a common shard.
    Whole(Arc<Shard>),
}

impl Stored {
    pub(crate) fn encode(&self) -> Vec<u8> {
        match self {
            Stored::Extents(extents) => extents.encode(),
            Stored::Member(member) => member.encode(),
            Stored::Whole(shard) => ShardValue::encode(shard),
        }
    }

    /// Decodes the forms that have no checksums.
    pub(crate) fn decode(value: Bytes) -> Result<Stored, Malformed> {
        match value.first() {
            Some(&Member::KIND) => Member::decode(value).map(Stored::Member),
            _ => Extents::decode(value).map(Stored::Extents),
        }
    }
}

/// The error for a family that is missing, or contradicts its members.
pub fn damaged_family(number: u64) -> StoreError {
    Damage::Entry { table: "families", key: number.to_string() }.into()
}

pub(super) trait Key: for<'a> redb::Key<SelfType<'a> = Self> + Ord + Copy + 'static {}
impl Key for u64 {}
impl Key for ShardKey {}

/// The two tables for one kind of entries, as far as they have any. No key is in both.
pub(super) struct Tables<K: Key>([Option<ReadOnlyTable<K, &'static [u8]>>; 2]);

/// Opens a table, unless it has no entries.
pub(super) fn open_filled<K: Key>(
    txn: &ReadTransaction,
    definition: Definition<K>,
) -> Result<Option<ReadOnlyTable<K, &'static [u8]>>, StoreError> {
    let table = match txn.open_table(definition) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
        table => table.map_err(IndexError)?,
    };
    let is_empty = redb::ReadableTableMetadata::is_empty(&table).map_err(IndexError)?;
    Ok((!is_empty).then_some(table))
}

impl<K: Key> Tables<K> {
    pub fn open(txn: &ReadTransaction, [old, new]: [Definition<K>; 2]) -> Result<Self, StoreError> {
        Ok(Tables([open_filled(txn, old)?, open_filled(txn, new)?]))
    }

    fn get(&self, key: K) -> Result<Option<Bytes>, StoreError> {
        for table in self.0.iter().rev().flatten() {
            if let Some(value) = table.get(key).map_err(IndexError)? {
                return Ok(Some(Bytes::copy_from_slice(value.value())));
            }
        }
        Ok(None)
    }

    /// Calls `visit` for the keys in a range, in order.
    fn each(&self, keys: impl RangeBounds<K>, mut visit: impl FnMut(K)) -> Result<(), StoreError> {
        let mut lists = Vec::new();
        for table in self.0.iter().flatten() {
            let entries =
                ReadableTable::range(table, (keys.start_bound().cloned(), keys.end_bound().cloned()))
                    .map_err(IndexError)?;
            lists.push(entries.map(|entry| entry.map(|(key, _)| key.value())).peekable());
        }
        loop {
            // An error comes before all keys.
            let heads = lists
                .iter_mut()
                .enumerate()
                .filter_map(|(at, list)| Some((list.peek()?.as_ref().ok().copied(), at)));
            let Some((_, at)) = heads.min() else { return Ok(()) };
            lists[at].next().transpose().map_err(IndexError)?.into_iter().for_each(&mut visit);
        }
    }

    fn old_after(&self, key: Option<K>) -> Result<Option<K>, StoreError> {
        let Some(old) = &self.0[0] else { return Ok(None) };
        let keys = (key.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let next = ReadableTable::range(old, keys).map_err(IndexError)?.next();
        Ok(next.transpose().map_err(IndexError)?.map(|(key, _)| key.value()))
    }
}

pub(super) fn commit(txn: &WriteTransaction, batch: &Batch, tally: &mut Tally<'_>) -> Result<(), StoreError> {
    // Earlier releases expect this one table.
    txn.open_table(SHARDS[0]).map_err(IndexError)?;
    put(txn, SHARDS, batch.has_extents, &batch.shards, Stored::encode, tally)?;
    put(txn, FAMILIES, batch.has_extents, &batch.families, Family::encode, tally)
}

fn put<K: Key, V>(
    txn: &WriteTransaction,
    [old, new]: [Definition<K>; 2],
    has_extents: bool,
    entries: &[(K, Option<Arc<V>>)],
    encode: fn(&V) -> Vec<u8>,
    tally: &mut Tally<'_>,
) -> Result<(), StoreError> {
    if entries.is_empty() {
        return Ok(());
    }
    let old = txn.open_table(old).map_err(IndexError)?;
    if !has_extents {
        return put_all(old, entries, encode, tally);
    }
    if !redb::ReadableTableMetadata::is_empty(&old).map_err(IndexError)? {
        let removals: Vec<_> = entries.iter().map(|(key, _)| (*key, None)).collect();
        put_all(old, &removals, encode, tally)?;
    }
    put_all(txn.open_table(new).map_err(IndexError)?, entries, encode, tally)
}

impl Snapshot {
    /// One shard of an object.
    pub fn shard(&self, key: ShardKey) -> Result<Option<Stored>, StoreError> {
        guarded(&self.panicked, || {
            let damaged =
                |table, (nid, number): ShardKey| Damage::Entry { table, key: format!("{nid}.{number}") };
            let Some(value) = self.shards.get(key)? else { return Ok(None) };
            if matches!(value.first(), Some(&(Member::KIND | Extents::KIND))) {
                return Ok(Some(Stored::decode(value).map_err(|_| damaged("shards", key))?));
            }
            let key = match ShardValue::decode(value).map_err(|_| damaged("shards", key))? {
                ShardValue::Own(shard) => return Ok(Some(Stored::Whole(shard.into()))),
                ShardValue::Common(key) => key,
            };
            let value = self.common_shards.get(key).map_err(IndexError)?;
            let shard = value.and_then(|value| Shard::decode(Bytes::copy_from_slice(value.value())).ok());
            let shard = shard.ok_or_else(|| damaged("common_shards", key))?;
            Ok(Some(Stored::Whole(Arc::new(Shard { common: Some(key), ..shard }))))
        })
    }

    /// Calls `visit` for the shards in a range, in order.
    pub fn each_shard(
        &self,
        keys: impl RangeBounds<ShardKey>,
        visit: impl FnMut(ShardKey),
    ) -> Result<(), StoreError> {
        guarded(&self.panicked, || self.shards.each(keys, visit))
    }

    pub fn family(&self, number: u64) -> Result<Option<Family>, StoreError> {
        guarded(&self.panicked, || {
            let family = self.families.get(number)?.map(Family::decode);
            family.transpose().map_err(|_| damaged_family(number))
        })
    }

    /// Number of the last family before `end`.
    pub fn family_before(&self, end: u64) -> Result<Option<u64>, StoreError> {
        guarded(&self.panicked, || {
            let mut found = None;
            for table in self.families.0.iter().flatten() {
                let last = ReadableTable::range(table, ..end).map_err(IndexError)?.next_back();
                found = found.max(last.transpose().map_err(IndexError)?.map(|(number, _)| number.value()));
            }
            Ok(found)
        })
    }

    /// Whether the tables from before level 4 have entries.
    pub fn has_old_entries(&self) -> bool {
        self.shards.0[0].is_some() || self.families.0[0].is_some()
    }

    /// The next key in the old table of shards.
    pub fn old_shard_after(&self, key: Option<ShardKey>) -> Result<Option<ShardKey>, StoreError> {
        guarded(&self.panicked, || self.shards.old_after(key))
    }

    /// The next key in the old table of families.
    pub fn old_family_after(&self, number: Option<u64>) -> Result<Option<u64>, StoreError> {
        guarded(&self.panicked, || self.families.old_after(number))
    }
}
