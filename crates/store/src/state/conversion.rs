//! Conversion of shards and families to the forms of level 4, which have no checksums.
//!
//! It changes no content, so the log does not record it. What a checkpoint has not stored is converted again.

use super::State;
use crate::error::StoreError;
use crate::format::values::{InlineCrc, ShardKey};
use crate::index::Stored;
use std::sync::Arc;

/// The last entries of the old tables that were converted since the last checkpoint.
#[derive(Debug, Default)]
pub struct Converted {
    shard: Option<ShardKey>,
    family: Option<u64>,
    pub count: usize,
}

impl State {
    /// Writes the forms of level 4 from now on.
    pub fn begin_extents(&mut self) -> Result<(), StoreError> {
        self.has_extents = true;
        // The next batch writes these to the new tables.
        self.shards.changed_keys().into_iter().try_for_each(|key| self.convert_shard(key))?;
        self.families.changed_keys().into_iter().try_for_each(|number| self.convert_family(number))
    }

    /// Whether the index has entries that wait for their conversion.
    pub fn is_converting(&self) -> bool {
        self.has_extents && self.snapshot.has_old_entries()
    }

    /// Converts one more entry. Returns whether there was one. All lookups come before the change.
    pub fn convert_next(&mut self) -> Result<bool, StoreError> {
        if let Some(key) = self.snapshot.old_shard_after(self.converted.shard)? {
            self.convert_shard(key)?;
            self.converted.shard = Some(key);
        } else if let Some(number) = self.snapshot.old_family_after(self.converted.family)? {
            self.convert_family(number)?;
            self.converted.family = Some(number);
        } else {
            return Ok(false);
        }
        self.converted.count += 1;
        Ok(true)
    }

    fn convert_shard(&mut self, key: ShardKey) -> Result<(), StoreError> {
        let stored = self.stored(key)?;
        match stored.as_deref() {
            Some(Stored::Whole(shard)) => self.put_shard(key, Arc::clone(shard)),
            _ => _ = self.shards.put(key, stored, self.generation),
        }
        Ok(())
    }

    fn convert_family(&mut self, number: u64) -> Result<(), StoreError> {
        let snapshot = &self.snapshot;
        if self.families.get(&number, || snapshot.family(number))?.is_some() {
            let family = self.take_family(number)?;
            self.put_family(number, family);
        }
        Ok(())
    }

    /// Moves a checksum that a shard or a family still has to the table.
    #[inline]
    pub(super) fn take_over(&mut self, unit: u64, crc: InlineCrc) {
        if let Some(crc) = crc.get() {
            self.checksums.set(unit, &[crc]);
        }
    }
}
