//! Reads shards from the index, in each of their forms.

use super::{Snapshot, guarded};
use crate::error::{Damage, IndexError, StoreError};
use crate::format::family::{Family, Member};
use crate::format::values::{Shard, ShardKey, ShardValue};
use bytes::Bytes;
use redb::{ReadableTable, TableDefinition};
use std::sync::Arc;

/// Created with the first family, so that it is absent from stores that older releases may open.
pub(super) const FAMILIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("families");

/// What the index has for a shard of an object.
#[derive(Clone, Debug)]
pub enum Stored {
    /// Its slots, which may be those of a common shard.
    Whole(Arc<Shard>),
    /// Its place in a family.
    Member(Member),
}

impl Stored {
    pub(super) fn encode(&self) -> Vec<u8> {
        match self {
            Stored::Whole(shard) => ShardValue::encode(shard),
            Stored::Member(member) => member.encode(),
        }
    }
}

/// The error for a family that is missing, or contradicts its members.
pub fn damaged_family(number: u64) -> StoreError {
    Damage::Entry { table: "families", key: number.to_string() }.into()
}

impl Snapshot {
    /// One shard of an object.
    pub fn shard(&self, key: ShardKey) -> Result<Option<Stored>, StoreError> {
        guarded(&self.panicked, || {
            let damaged =
                |table, (nid, number): ShardKey| Damage::Entry { table, key: format!("{nid}.{number}") };
            let Some(value) = self.shards.get(key).map_err(IndexError)? else { return Ok(None) };
            let value = Bytes::copy_from_slice(value.value());
            if value.first() == Some(&Member::KIND) {
                return Ok(Some(Stored::Member(Member::decode(value).map_err(|_| damaged("shards", key))?)));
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

    pub fn family(&self, number: u64) -> Result<Option<Family>, StoreError> {
        let Some(families) = &self.families else { return Ok(None) };
        guarded(&self.panicked, || {
            let Some(value) = families.get(number).map_err(IndexError)? else { return Ok(None) };
            Family::decode(Bytes::copy_from_slice(value.value()))
                .map(Some)
                .map_err(|_| damaged_family(number))
        })
    }

    /// Number of the last family before `end`.
    pub fn family_before(&self, end: u64) -> Result<Option<u64>, StoreError> {
        let Some(families) = &self.families else { return Ok(None) };
        guarded(&self.panicked, || {
            let last = ReadableTable::range(families, ..end).map_err(IndexError)?.next_back();
            Ok(last.transpose().map_err(IndexError)?.map(|(number, _)| number.value()))
        })
    }
}
