//! The changes that a checkpoint writes to the index.

use super::database::{Instance, Place};
use super::shards::{self, Stored};
use super::{
    Appended, BITMAP, CHECKPOINT, COLLECTIONS, COMMON_SHARDS, ChecksumChanges, HEADS, Index, JournalBatch,
    META, OMAP, REFS, SHARD_REFS, checksums, deltas, evicted, journal, spans,
};
use crate::error::{IndexError, StoreError};
use crate::format::evicted::Chunk;
use crate::format::family::Family;
use crate::format::span::Span;
use crate::format::values::{Checkpoint, Head, Shard, ShardKey};
use crate::key::pg_key;
use crate::pace::Pace;
use crate::state::OmapEntries;
use bytes::Bytes;
use cairn_types::PgId;
use std::sync::Arc;

/// All changes between two checkpoints, in their final state. It is cheap to create: values are shared with
/// the running state, and encoded by the thread that commits.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Collections that were created (`true`) or removed (`false`).
    pub collections: Vec<(PgId, bool)>,
    /// Spans that were set or removed, in order.
    pub spans: Vec<(PgId, Option<Span>)>,
    /// Heads by key; `None` for those that were removed.
    pub heads: Vec<(Bytes, Option<Arc<Head>>)>,
    /// Shards by object and index; `None` for empty ones.
    pub shards: Vec<(ShardKey, Option<Arc<Stored>>)>,
    /// Families by number; `None` for those without members.
    pub families: Vec<(u64, Option<Arc<Family>>)>,
    /// Whether shards and families go to the tables of level 4.
    pub has_extents: bool,
    /// Pages of checksums with their changes, in order.
    pub checksums: Vec<(u64, ChecksumChanges)>,
    /// Changes of the lists of deltas, by their [kind](crate::format::deltas::Kind).
    pub deltas: [Appended; 4],
    /// Shards that several objects have in common; `None` for those that none has any more.
    pub common_shards: Vec<(ShardKey, Option<Arc<Shard>>)>,
    /// Numbers of objects that have a common shard. Those that none has are removed.
    pub shard_refs: Vec<(ShardKey, u32)>,
    /// Omaps that were removed as a whole.
    pub dropped_omaps: Vec<u64>,
    /// Omap entries; `None` for those that were removed.
    pub omap: Arc<OmapEntries>,
    /// Reference counts of shared units. Counts below 2 are not stored.
    pub refs: Vec<(u64, u32)>,
    /// Collections whose journal was removed. They may have a new one in `journals`.
    pub dropped_journals: Vec<PgId>,
    /// Changed journals.
    pub journals: Vec<(PgId, JournalBatch)>,
    /// Changed chunks of the list of evicted blocks; `None` for those that were removed.
    pub evicted: Vec<(u64, Option<Chunk>)>,
    /// Changed chunks of the free map.
    pub bitmap: Vec<(u32, Vec<u8>)>,
    /// The new checkpoint. The commit computes its `index_bytes`.
    pub checkpoint: Checkpoint,
}

impl Index {
    /// Commits a batch durably, all or nothing. Returns the total length of the index entries afterwards, in
    /// bytes. Snapshots of the commit before the last must be gone.
    pub fn commit(&self, batch: &Batch) -> Result<u64, StoreError> {
        let bytes = super::guarded(&self.panicked, || self.commit_unguarded(batch))?;
        let snapshot = self.snapshot()?;
        self.instances().snapshot = Some(snapshot);
        Ok(bytes)
    }

    fn commit_unguarded(&self, batch: &Batch) -> Result<u64, StoreError> {
        let mut instances = self.instances();
        (instances.snapshot, instances.unfit) = (None, None);
        let former = instances.former.take();
        let place = instances.place.clone();
        drop((instances, former));
        if let Some(bytes) = self.try_commit(&place, &self.current(), batch)? {
            return Ok(bytes);
        }
        let whole = Arc::new(place.open_whole()?);
        let Some(bytes) = self.try_commit(&place, &whole, batch)? else {
            self.instances().unfit = Some(batch.clone());
            return Err(place.full());
        };
        let former = std::mem::replace(&mut self.instances().current, whole);
        self.instances().former = Some(former);
        Ok(bytes)
    }

    /// Returns `None` if the batch is not durable, because the library has outgrown the region.
    fn try_commit(
        &self,
        place: &Place,
        instance: &Instance,
        batch: &Batch,
    ) -> Result<Option<u64>, StoreError> {
        if instance.is_outgrown() {
            return Ok(None);
        }
        let before = instance.checkpoint()?;
        let bytes = self.write(instance, batch)?;
        // The library also needs pages for its own records, after the commit is durable.
        let is_durable = !instance.is_outgrown() || place.durable_checkpoint()? != before;
        Ok(is_durable.then_some(bytes))
    }

    fn write(&self, instance: &Instance, batch: &Batch) -> Result<u64, StoreError> {
        let mut txn = instance.db.begin_write().map_err(IndexError)?;
        // Commit in two phases and store the free pages. Opening after a crash then needs no walk of the
        // index, and never reads a page of an unfinished commit.
        txn.set_quick_repair(true);
        let mut tally = Tally { bytes: batch.checkpoint.index_bytes, pace: &self.pace };
        {
            let mut table = txn.open_table(COLLECTIONS).map_err(IndexError)?;
            for (pg, exists) in &batch.collections {
                let key = pg_key(*pg);
                if *exists {
                    table.insert(&key[..], ()).map_err(IndexError)?;
                } else {
                    table.remove(&key[..]).map_err(IndexError)?;
                }
            }
            let mut table = txn.open_table(HEADS).map_err(IndexError)?;
            for (key, head) in &batch.heads {
                let (value, old);
                if let Some(head) = head {
                    value = head.encode();
                    old = table.insert(&key[..], &value[..]).map_err(IndexError)?;
                    tally.add(key.len() + value.len());
                } else {
                    old = table.remove(&key[..]).map_err(IndexError)?;
                }
                tally.sub(old.map(|old| key.len() + old.value().len()));
            }
            shards::commit(&txn, batch, &mut tally)?;
            checksums::commit(&txn, &batch.checksums, &self.pace)?;
            deltas::commit(&txn, &batch.deltas, &self.pace)?;
            let table = txn.open_table(COMMON_SHARDS).map_err(IndexError)?;
            put_all(table, &batch.common_shards, Shard::encode, &mut tally)?;
            let mut table = txn.open_table(SHARD_REFS).map_err(IndexError)?;
            for &(key, count) in &batch.shard_refs {
                let old = if count > 0 {
                    tally.add(16);
                    table.insert(key, count).map_err(IndexError)?
                } else {
                    table.remove(key).map_err(IndexError)?
                };
                tally.sub(old.map(|_| 16));
            }
            let mut table = txn.open_table(OMAP).map_err(IndexError)?;
            for &omap in &batch.dropped_omaps {
                let end = omap.saturating_add(1);
                let range = (omap, &[][..])..(end, &[][..]);
                for entry in table.extract_if(range, |_, _| true).map_err(IndexError)? {
                    let (key, value) = entry.map_err(IndexError)?;
                    tally.sub(Some(8 + key.value().1.len() + value.value().len()));
                }
            }
            for ((omap, key), value) in &*batch.omap {
                let old = if let Some(value) = value {
                    tally.add(8 + key.len() + value.len());
                    table.insert((*omap, &key[..]), &value[..]).map_err(IndexError)?
                } else {
                    table.remove((*omap, &key[..])).map_err(IndexError)?
                };
                tally.sub(old.map(|old| 8 + key.len() + old.value().len()));
            }
            evicted::commit(&txn, &batch.evicted)?;
            spans::commit(&txn, &batch.spans)?;
            journal::commit(&txn, batch, &mut tally)?;
            let mut table = txn.open_table(REFS).map_err(IndexError)?;
            for &(unit, count) in &batch.refs {
                let old = if count >= 2 {
                    tally.add(12);
                    table.insert(unit, count).map_err(IndexError)?
                } else {
                    table.remove(unit).map_err(IndexError)?
                };
                tally.sub(old.map(|_| 12));
            }
            let mut table = txn.open_table(BITMAP).map_err(IndexError)?;
            for (chunk, bitmap) in &batch.bitmap {
                let old = if bitmap.iter().any(|byte| *byte != 0) {
                    tally.add(4 + bitmap.len());
                    table.insert(*chunk, &bitmap[..]).map_err(IndexError)?
                } else {
                    table.remove(*chunk).map_err(IndexError)?
                };
                tally.sub(old.map(|old| 4 + old.value().len()));
            }
            let checkpoint = Checkpoint { index_bytes: tally.bytes, ..batch.checkpoint };
            let mut table = txn.open_table(META).map_err(IndexError)?;
            table.insert(CHECKPOINT, &checkpoint.encode()[..]).map_err(IndexError)?;
        }
        txn.commit().map_err(IndexError)?;
        Ok(tally.bytes)
    }
}

/// Sets and removes entries of a table whose keys have a fixed length.
pub(super) fn put_all<K: shards::Key, V>(
    mut table: redb::Table<'_, K, &'static [u8]>,
    entries: &[(K, Option<Arc<V>>)],
    encode: fn(&V) -> Vec<u8>,
    tally: &mut Tally<'_>,
) -> Result<(), StoreError> {
    let key_bytes = K::fixed_width().unwrap_or(0);
    for (key, value) in entries {
        let old = match value.as_deref().map(encode) {
            Some(value) => {
                tally.add(key_bytes + value.len());
                table.insert(key, &value[..])
            }
            None => table.remove(key),
        };
        tally.sub(old.map_err(IndexError)?.map(|old| key_bytes + old.value().len()));
    }
    Ok(())
}

/// Progress of a commit.
pub(super) struct Tally<'a> {
    /// Total length of keys and values.
    bytes: u64,
    pace: &'a Pace,
}

impl Tally<'_> {
    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }

    /// Ends the change of an entry that had this length before.
    pub(super) fn sub(&mut self, bytes: Option<usize>) {
        self.bytes = self.bytes.saturating_sub(bytes.unwrap_or(0) as u64);
        self.pace.rest();
    }
}
