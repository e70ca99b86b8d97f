//! Queries that return no object data. They are answered at once, from memory or the index. Outside of
//! [`Engine::attempt`] they may wait for the device.
//!
//! They see every sequenced transaction, durable or not. A caller that must only see durable changes queries
//! after the acknowledgements that it depends on.

use super::Engine;
use crate::canary::Canary;
use crate::device::Device;
use crate::error::{ReadError, StoreError};
use crate::format::journal::JournalHead;
use crate::format::values::Head;
use crate::key::{object_key, object_of};
use crate::limits::{BLOCK_BYTES, INDEX_COPIES_SHARE, INDEX_RESERVE_SHARE};
use crate::state::RESERVE_BLOCKS;
use bytes::Bytes;
use cairn_types::{ObjectId, PgId, PoolId, SnapId};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// Metadata of an object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stat {
    /// Size in bytes.
    pub size: u64,
    /// Extended attributes.
    pub xattrs: BTreeMap<String, Bytes>,
    /// Whether it has, or has had, omap entries.
    pub has_omap: bool,
    pub omap_header: Bytes,
}

/// Space and memory used by the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Size of the data region, in bytes.
    pub data_bytes: u64,
    /// Bytes of the data region that objects use.
    pub used_bytes: u64,
    /// Bytes that can be written now. Space that was freed lately is added by the next checkpoint.
    pub free_bytes: u64,
    /// Bytes of the data region reserved for transactions that only remove.
    pub reserve_bytes: u64,
    /// Upper bound of the additional bytes that queued transactions may use.
    pub queued_bytes: u64,
    /// Number of objects.
    pub objects: u64,
    /// Bytes of index entries. Those changed since the last checkpoint and those of queued transactions are
    /// estimated, from above.
    pub index_used_bytes: u64,
    /// Bytes of index entries as of the last checkpoint.
    pub index_settled_bytes: u64,
    /// Maximum bytes of index entries in the index region. See [`Capacity`] for more.
    pub index_bytes: u64,
    /// Bytes of index entries reserved for transactions that only remove.
    pub index_reserve_bytes: u64,
    /// Further bytes of index entries that callers should leave free, because writes to objects with clones may
    /// take more than is known beforehand.
    pub index_copies_bytes: u64,
    /// Bytes of the log in use.
    pub log_used_bytes: u64,
    /// Size of the log, in bytes.
    pub log_bytes: u64,
    /// Memory used by cached index entries, in bytes.
    pub cached_bytes: u64,
    /// Memory used by data that is not in place yet, in bytes.
    pub dirty_bytes: u64,
    /// Memory used by data that was read, in bytes.
    pub read_cache_bytes: u64,
}

/// How far the index can exceed [`Usage::index_bytes`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Capacity {
    /// Not at all, until [`Engine::upgrade`].
    Fixed,
    /// It takes blocks of the data region when it needs them: up to [`crate::limits::INDEX_FILL_SHARE`] bytes for
    /// each further byte of entries.
    Growing {
        /// Bytes that it has taken. They are not in [`Usage::used_bytes`].
        taken_bytes: u64,
    },
}

impl<D: Device> Engine<D> {
    /// How far the index can grow.
    pub fn index_capacity(&self) -> Capacity {
        let taken_bytes = self.state.alloc.index_blocks() * BLOCK_BYTES;
        if self.superblock.is_upgraded() { Capacity::Growing { taken_bytes } } else { Capacity::Fixed }
    }

    /// Space and memory used by the store.
    pub fn usage(&self) -> Usage {
        let alloc = &self.state.alloc;
        let (index_used_bytes, index_bytes) = self.state.index_usage();
        let (log_used_bytes, log_bytes) = self.log.usage();
        let queued = self.queue.iter().map(|queued| queued.change.takes_at_most());
        let (queued_bytes, queued_index_bytes) =
            queued.fold((0, 0), |(data, index), takes| (data + takes.0, index + takes.1));
        Usage {
            data_bytes: alloc.blocks() * BLOCK_BYTES,
            used_bytes: alloc.used_blocks() * BLOCK_BYTES,
            free_bytes: alloc.free_blocks() * BLOCK_BYTES,
            reserve_bytes: RESERVE_BLOCKS * BLOCK_BYTES,
            queued_bytes,
            objects: self.state.objects(),
            index_used_bytes: index_used_bytes + queued_index_bytes,
            index_settled_bytes: self.state.index_settled_bytes(),
            index_bytes,
            index_reserve_bytes: index_bytes / INDEX_RESERVE_SHARE,
            index_copies_bytes: index_bytes / INDEX_COPIES_SHARE,
            log_used_bytes,
            log_bytes,
            cached_bytes: self.state.cached_bytes() as u64,
            dirty_bytes: self.state.pending.bytes() as u64
                + self.state.pending.evicted().blocks() as u64 * BLOCK_BYTES,
            read_cache_bytes: self.state.read_cache.bytes() as u64,
        }
    }

    /// All collections, in order.
    pub fn collections(&self) -> Vec<PgId> {
        self.state.collections().iter().copied().collect()
    }

    /// Range and header of a collection's journal; `None` if it never had one.
    pub fn journal(&self, pg: PgId) -> Option<JournalHead> {
        self.state.journal(pg)
    }

    /// Entries of a collection's journal from number `from` on, in order. Ends early once they exceed `bytes`
    /// in total, but not before the first.
    ///
    /// # Errors
    /// If the index cannot be read.
    pub fn journal_entries(&self, pg: PgId, from: u64, bytes: usize) -> Result<Vec<Bytes>, StoreError> {
        self.check()?;
        self.state.journal_entries(pg, from, bytes)
    }

    /// Metadata of an object.
    ///
    /// # Errors
    /// [`ReadError::NoObject`].
    pub fn stat(&mut self, pg: PgId, object: &ObjectId) -> Result<Stat, ReadError> {
        let head = self.head(pg, object)?;
        Ok(Stat {
            size: head.size,
            xattrs: head.xattrs.to_map(),
            has_omap: head.omap != 0,
            omap_header: head.omap_header.clone(),
        })
    }

    pub(super) fn head(&mut self, pg: PgId, object: &ObjectId) -> Result<Arc<Head>, ReadError> {
        self.check()?;
        let head = self.state.head(&self.state.key(pg, object))?;
        head.ok_or_else(|| ReadError::NoObject { pg, object: Box::new(object.clone()) })
    }

    /// Lists at most `limit` objects of a collection, starting after the given one. They are in the order of
    /// their keys, which is the order of their hashes with the bits reversed.
    ///
    /// # Errors
    /// If the index cannot be read.
    pub fn list(
        &mut self,
        pg: PgId,
        after: Option<&ObjectId>,
        limit: usize,
    ) -> Result<Vec<ObjectId>, StoreError> {
        self.check()?;
        let after = after.map(|object| object_key(pg, object));
        let keys = self.state.keys_of(pg, self.state.span(pg), after.as_deref(), limit)?;
        keys.iter()
            .map(|key| {
                object_of(key).map(|(_, object)| object).ok_or_else(|| {
                    crate::error::Damage::Entry { table: "heads", key: format!("{key:02x?}") }.into()
                })
            })
            .collect()
    }

    /// Next older clone of an object: the last one before it in listings that has the same name and pool.
    ///
    /// # Errors
    /// If the index cannot be read.
    pub fn older_version(&mut self, pg: PgId, object: &ObjectId) -> Result<Option<ObjectId>, StoreError> {
        self.check()?;
        let end = self.state.key(pg, object);
        let first =
            self.state.key(pg, &ObjectId { snap: SnapId(0), pool: PoolId(i64::MIN), ..object.clone() });
        // A key ends with the pool, which tells pieces of versions that are on their way.
        let pool = end.slice(end.len() - size_of::<u64>()..);
        let found = self.state.last_head_key(&first, &end, |key| key.ends_with(&pool))?;
        Ok(found.and_then(|key| Some(object_of(&key)?.1)))
    }

    /// Ranges of an object that share their blocks with another one, as (offset, length) in whole blocks,
    /// within the given ranges.
    ///
    /// # Errors
    /// [`ReadError::NoObject`].
    pub fn shared_extents(
        &mut self,
        pg: PgId,
        object: &ObjectId,
        other: &ObjectId,
        ranges: &[(u64, u64)],
    ) -> Result<Vec<(u64, u64)>, ReadError> {
        let (head, other) = (self.head(pg, object)?, self.head(pg, other)?);
        let mut shared: Vec<(u64, u64)> = Vec::new();
        for (offset, len) in ranges {
            for block in offset.div_ceil(BLOCK_BYTES)..(offset + len) / BLOCK_BYTES {
                let slot = self.state.slot(head.nid, block)?;
                let at = block * BLOCK_BYTES;
                let is_next = shared.last().is_some_and(|(start, len)| start + len == at);
                if slot.is_hole()
                    || slot.unit != self.state.slot(other.nid, block)?.unit
                        && !(is_next && Canary::WrongOverlap.is_on())
                {
                    continue;
                }
                match shared.last_mut() {
                    Some((start, len)) if *start + *len == at => *len += BLOCK_BYTES,
                    _ => shared.push((at, BLOCK_BYTES)),
                }
            }
        }
        Ok(shared)
    }

    /// Ranges of an object that hold data, as (offset, length), within the given range. The rest reads as
    /// zeros.
    ///
    /// # Errors
    /// [`ReadError::NoObject`].
    pub fn extents(
        &mut self,
        pg: PgId,
        object: &ObjectId,
        offset: u64,
        len: u64,
    ) -> Result<Vec<(u64, u64)>, ReadError> {
        let head = self.head(pg, object)?;
        let end = offset.saturating_add(len).min(head.size);
        let mut extents: Vec<(u64, u64)> = Vec::new();
        let mut block = offset / BLOCK_BYTES;
        while block * BLOCK_BYTES < end {
            if !self.state.slot(head.nid, block)?.is_hole() {
                let from = (block * BLOCK_BYTES).max(offset);
                let to = ((block + 1) * BLOCK_BYTES).min(end);
                match extents.last_mut() {
                    Some((start, len)) if *start + *len == from => *len = to - *start,
                    _ => extents.push((from, to - from)),
                }
            }
            block += 1;
        }
        Ok(extents)
    }

    /// Checks that the block with this byte can be read, as a change of a part of it requires. Unlike a read, it does
    /// not wait for transactions. The block is kept in memory for that change.
    ///
    /// # Errors
    /// [`ReadError::NoObject`], [`ReadError::Corrupt`] or [`ReadError::Device`].
    pub fn check_block(&mut self, pg: PgId, object: &ObjectId, offset: u64) -> Result<(), ReadError> {
        let (head, block) = (self.head(pg, object)?, offset / BLOCK_BYTES);
        let slot = self.state.slot(head.nid, block)?;
        if slot.is_hole() {
            return Ok(());
        }
        let checked = self.state.checked.get(slot.unit).cloned();
        if let Some(data) =
            checked.or_else(|| self.state.read_cache.get(slot.unit).map(Bytes::copy_from_slice))
        {
            self.state.checked.keep(slot.unit, data);
            return Ok(());
        }
        let read = self.state.read_block(slot, || (object.to_string().into(), block * BLOCK_BYTES));
        match &read {
            // The data may be a part of a long write, which would stay in memory with it.
            Ok(data) => self.state.checked.keep(slot.unit, Bytes::copy_from_slice(data)),
            Err(ReadError::Store(_)) => {}
            Err(_) => self.state.found_damaged(slot.unit),
        }
        read.map(drop)
    }

    /// Returns the omap entries with the given keys. Keys that do not exist are left out.
    ///
    /// # Errors
    /// [`ReadError::NoObject`].
    pub fn omap_get(
        &mut self,
        pg: PgId,
        object: &ObjectId,
        keys: &[Bytes],
    ) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        let head = self.head(pg, object)?;
        let mut found = Vec::new();
        for key in keys {
            found.extend(self.state.omap(head.omap, key)?.map(|value| (key.clone(), value)));
        }
        Ok(found)
    }

    /// Lists at most `limit` omap entries after a key, in order.
    ///
    /// # Errors
    /// [`ReadError::NoObject`].
    pub fn omap_list(
        &mut self,
        pg: PgId,
        object: &ObjectId,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        self.omap_page(pg, object, after, limit, usize::MAX)
    }

    /// As [`Self::omap_list`], but ends early once keys and values exceed `bytes` in total. At least two
    /// entries are returned if there are as many.
    ///
    /// # Errors
    /// [`ReadError::NoObject`].
    pub fn omap_page(
        &mut self,
        pg: PgId,
        object: &ObjectId,
        after: Option<&[u8]>,
        limit: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        let head = self.head(pg, object)?;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        Ok(self.state.omap_range(head.omap, from, None, limit, bytes)?)
    }
}
