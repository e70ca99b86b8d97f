//! The content of the store after every transaction sequenced so far: the index of the last checkpoint, with
//! all later changes on top. Only [`Mutation`](crate::format::mutation::Mutation)s change it, in the same way
//! live and during replay.

mod apply;
mod blocks;
mod cache;
mod checked;
mod checksums;
mod common;
mod conversion;
mod delta_list;
mod evicted;
mod family;
mod fast_path;
mod journal;
mod journal_entries;
mod locate;
pub mod pending;
mod plan;
mod prefetch;
mod read_cache;
mod relocate;
mod room;
mod spans;
mod walk;

pub use apply::{Freed, Misfit};
pub use delta_list::Ahead;
pub use fast_path::FastTarget;
pub use journal_entries::{JournalEntries, JournalRun};
pub use locate::Located;
pub use plan::{Plan, PlanError, RESERVE_BLOCKS};
pub use read_cache::ReadCache;
pub use relocate::Copying;

use crate::alloc::{Allocator, Run};
use crate::device::BlockingDevice;
use crate::device::fetch::Fetching;
use crate::engine::OpenOptions;
use crate::error::StoreError;
use crate::format::family::Family;
use crate::format::features::Features;
use crate::format::span::Span;
use crate::format::superblock::Superblock;
use crate::format::values::{Checkpoint, Head, Shard, ShardKey};
use crate::index::{Batch, Index, Snapshot, Space, Stored};
use crate::limits::{BLOCK_BYTES, NUMBER_MAX, SHARD_BLOCKS};
use bytes::Bytes;
use cache::Cache;
use cairn_types::{PgId, SortedMap};
use pending::Pending;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::mem;
use std::ops::{Bound, Range};
use std::sync::Arc;

/// Changed omap entries; `None` for removed ones.
pub type OmapEntries = BTreeMap<(u64, Bytes), Option<Bytes>>;

/// Reference counts are small and close together, so that several cost a checkpoint as much as one other entry.
const REFS_PER_ENTRY: usize = 16;

/// The same for entries of journals, which a checkpoint only appends, and for heads, most of which become deltas.
const JOURNAL_ENTRIES_PER_ENTRY: usize = 8;
const HEADS_PER_ENTRY: usize = 2;

/// Changed checksums that count as one entry. They stay in memory until a checkpoint, up to 12 MiB of them.
const CHECKSUMS_PER_ENTRY: usize = 64;

/// Number of committed omap entries that are freed for each new one.
const SPENT_STEP: usize = 4;

/// Generation of the deltas that the index has at the start.
const LOADED: u64 = 1;

/// Most damaged units that are remembered.
const DAMAGED_MAX: usize = 1 << 16;

/// The content of the store.
#[derive(Debug)]
pub struct State {
    index: Arc<Index>,
    snapshot: Snapshot,
    /// The device, for reads that may be given up.
    pub device: Arc<Fetching>,
    /// The blocks of the index.
    pub space: Space,
    /// See [`Superblock::is_upgraded`].
    is_upgraded: bool,
    /// Generation during which the store was upgraded, until the index has it.
    upgrading: Option<u64>,
    collections: BTreeSet<PgId>,
    collection_changes: Vec<(PgId, bool)>,
    /// Spans of the collections that result from a split.
    spans: BTreeMap<PgId, Span>,
    span_changes: Vec<(PgId, Option<Span>)>,
    heads: Cache<Bytes, Head>,
    shards: Cache<ShardKey, Stored>,
    families: Cache<u64, Family>,
    checksums: checksums::Checksums,
    /// Memory for these four, in bytes.
    cache_bytes: usize,
    /// Whether the store has the forms of level 4.
    has_extents: bool,
    pub converted: conversion::Converted,
    /// Whether batches write all entries to their tables, and leave no deltas.
    pub folds_all: bool,
    next_family: u64,
    /// Number of runs in the families that changed since the last batch was taken.
    dirty_family_runs: usize,
    /// Blocks that have not changed since a read began to copy them, by the number of that read.
    pub copying: BTreeMap<u64, Copying>,
    common: common::CommonShards,
    /// Omap entries changed since the last batch was taken.
    omap: OmapEntries,
    /// Omap entries in the batch that is being committed. The index does not have them yet.
    committing_omap: Arc<OmapEntries>,
    /// Omap entries that the index now has. They are freed a few at a time, because a whole batch would take
    /// milliseconds.
    spent_omap: btree_map::IntoIter<(u64, Bytes), Option<Bytes>>,
    dropped_omaps: Vec<u64>,
    journals: SortedMap<PgId, journal::Journal>,
    dropped_journals: Vec<PgId>,
    /// Number of journal entries added since the last batch was taken.
    journal_changes: usize,
    /// Reference counts of shared units that the index does not have yet, with the generation of their last
    /// change.
    refs: BTreeMap<u64, (u32, u64)>,
    /// Number of entries in `refs` with the current generation.
    refs_dirty: usize,
    /// The free map.
    pub alloc: Allocator,
    /// Logged blocks that are not in place yet.
    pub pending: Pending,
    log_offset: u64,
    sector_bytes: u64,
    /// Data being written to newly allocated blocks, by the first block. It cannot be read from the device
    /// yet.
    pub arriving: BTreeMap<u64, Bytes>,
    /// Blocks that were read lately.
    pub read_cache: ReadCache,
    /// Blocks for which a partial change is on its way.
    pub checked: checked::CheckedBlocks,
    /// Units that could not be read, until they are written again. Objects are not made to share them.
    pub damaged: BTreeSet<u64>,
    /// Reads of data that the device has failed.
    pub read_errors: u64,
    freed: Vec<Freed>,
    /// An empty list for the next plan.
    pub spare_mutations: Vec<crate::format::mutation::Mutation>,
    /// Whether mutations come from the log, at open.
    is_replaying: bool,
    /// See [`crate::OpenOptions::keeps_damage`].
    pub keeps_damage: bool,
    /// Whether transactions beyond the limit of the index are rejected. See [`OpenOptions::stops_at_refusal`].
    limits_index: bool,
    next_nid: u64,
    objects: u64,
    /// Length of the index entries at the last checkpoint, in bytes.
    index_bytes: u64,
    /// Upper bound of the bytes added since the last batch was taken.
    added_bytes: u64,
    committing_bytes: u64,
    /// Generation of the current changes. It grows with every batch taken.
    generation: u64,
}

impl State {
    /// Loads the state of the last checkpoint.
    pub fn open(
        device: &Arc<dyn BlockingDevice>,
        superblock: &Superblock,
        options: &OpenOptions,
    ) -> Result<(Self, Checkpoint), StoreError> {
        let mut alloc = Allocator::new(superblock.data_offset / BLOCK_BYTES, superblock.data_blocks);
        let space = Space::load(&**device, superblock, &mut alloc)?;
        let device = Arc::new(Fetching::new(Arc::clone(device)));
        let index = Arc::new(Index::open(device.clone(), &space, options.page_cache_bytes)?);
        let snapshot = index.snapshot()?;
        let (checkpoint, collections) = index.load(|chunk, bitmap| alloc.load_chunk(chunk, bitmap))?;
        let cache_bytes = options.cache_bytes;
        let mut state = State {
            next_family: snapshot.family_before(NUMBER_MAX)?.map_or(0, |last| last + 1),
            snapshot,
            space,
            is_upgraded: superblock.is_upgraded(),
            upgrading: None,
            spans: index.spans()?,
            pending: Pending::new(evicted::Evicted::load(index.evicted(superblock)?)),
            log_offset: superblock.log_offset,
            sector_bytes: superblock.log_unit_bytes.into(),
            span_changes: Vec::new(),
            checksums: checksums::Checksums::load(&index)?,
            cache_bytes,
            has_extents: superblock.features.incompat & Features::LEVEL_4 != 0,
            converted: conversion::Converted::default(),
            folds_all: false,
            index,
            device,
            collections,
            collection_changes: Vec::new(),
            heads: Cache::new(cache_bytes / 4, |key, head: Option<&Head>| {
                let parts = head.map_or(0, |head| head.xattrs.encoded_bytes() + head.omap_header.len());
                key.len() + size_of::<Head>() + 224 + parts
            }),
            shards: Cache::new(cache_bytes / 8 * 3, |_, shard: Option<&Stored>| {
                176 + match shard {
                    Some(Stored::Extents(extents)) => extents.heap_bytes(),
                    Some(Stored::Whole(_)) => size_of::<Shard>(),
                    _ => 0,
                }
            }),
            families: Cache::new(cache_bytes / 4, |_, family: Option<&Family>| {
                176 + family.map_or(0, Family::heap_bytes)
            }),
            dirty_family_runs: 0,
            copying: BTreeMap::new(),
            common: common::CommonShards::default(),
            omap: BTreeMap::new(),
            committing_omap: Arc::default(),
            spent_omap: btree_map::IntoIter::default(),
            dropped_omaps: Vec::new(),
            journals: SortedMap::default(),
            dropped_journals: Vec::new(),
            journal_changes: 0,
            refs: BTreeMap::new(),
            refs_dirty: 0,
            alloc,
            arriving: BTreeMap::new(),
            read_cache: ReadCache::new(options.read_cache_bytes),
            checked: checked::CheckedBlocks::default(),
            damaged: BTreeSet::new(),
            read_errors: 0,
            freed: Vec::new(),
            spare_mutations: Vec::new(),
            is_replaying: true,
            keeps_damage: false,
            limits_index: !options.stops_at_refusal,
            next_nid: checkpoint.next_nid,
            objects: checkpoint.objects,
            index_bytes: checkpoint.index_bytes,
            added_bytes: 0,
            committing_bytes: 0,
            generation: LOADED + 1,
        };
        state.heads.load(&state.index, LOADED)?;
        state.shards.load(&state.index, LOADED)?;
        state.families.load(&state.index, LOADED)?;
        state.load_journals()?;
        Ok((state, checkpoint))
    }

    /// Ends the replay of the log.
    pub fn replayed(&mut self) {
        self.is_replaying = false;
    }

    /// Uses the forms of an upgraded store from now on.
    pub fn upgrade(&mut self) {
        (self.is_upgraded, self.upgrading) = (true, Some(self.generation));
    }

    /// Whether blocks may be moved. A move takes a family along, so its replay needs the same families. That is not
    /// so while the log has records from before the upgrade.
    pub fn can_relocate(&self) -> bool {
        self.is_upgraded && self.upgrading.is_none()
    }

    /// All collections, in order.
    pub fn collections(&self) -> &BTreeSet<PgId> {
        &self.collections
    }

    /// Number of objects in all collections.
    pub fn objects(&self) -> u64 {
        self.objects
    }

    /// An object's head.
    pub fn head(&mut self, key: &Bytes) -> Result<Option<Arc<Head>>, StoreError> {
        let snapshot = &self.snapshot;
        self.heads.get(key, || snapshot.head(key))
    }

    /// The head of an object and its key, by the bytes of the key.
    pub fn find_head(&mut self, key: &[u8]) -> Result<(Bytes, Option<Arc<Head>>), StoreError> {
        if let Some((key, head)) = self.heads.find(key) {
            return Ok((key.clone(), head.cloned()));
        }
        let key = Bytes::copy_from_slice(key);
        let head = self.head(&key)?;
        Ok((key, head))
    }

    /// An object's place in the cache, its key and its head, if it exists and needs no lookup in the index.
    #[inline(always)]
    pub fn cached_head(
        &mut self,
        pg: PgId,
        object: &cairn_types::ObjectKey,
    ) -> Option<(usize, &Bytes, &Arc<Head>)> {
        let pg = if self.spans.is_empty() { pg } else { self.span(pg).key_pg(pg, object.hash) };
        self.heads.guess(
            object.hash.into(),
            #[inline(always)]
            |key| crate::key::is_key_of(key, pg, object),
            |places| places.get(&crate::key::object_key_buf(pg, object)[..]),
        )
    }

    /// Reference count of a unit that may be shared.
    pub fn refs(&self, unit: u64) -> Result<u32, StoreError> {
        match self.refs.get(&unit) {
            Some((count, _)) => Ok((*count).max(1)),
            None => Ok(self.snapshot.refs(unit)?.unwrap_or(1)),
        }
    }

    /// One omap value.
    pub fn omap(&self, omap: u64, key: &Bytes) -> Result<Option<Bytes>, StoreError> {
        let entry = (omap, key.clone());
        match self.omap.get(&entry).or_else(|| self.committing_omap.get(&entry)) {
            Some(value) => Ok(value.clone()),
            None if omap == 0 => Ok(None),
            None => self.snapshot.omap(omap, key),
        }
    }

    /// Omap entries from a bound to before `end`, in order, at most `limit`. Ends early once keys and values
    /// exceed `bytes` in total, but not before the second entry.
    pub fn omap_range(
        &self,
        omap: u64,
        from: Bound<&[u8]>,
        end: Option<&[u8]>,
        limit: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let mut page = OmapPage { entries: Vec::new(), limit, bytes_left: Some(bytes) };
        if omap == 0 || limit == 0 {
            return Ok(page.entries);
        }
        let is_within = |key: &[u8]| end.is_none_or(|end| key < end);
        let start = match from {
            Bound::Included(key) => Bound::Included((omap, Bytes::copy_from_slice(key))),
            Bound::Excluded(key) => Bound::Excluded((omap, Bytes::copy_from_slice(key))),
            Bound::Unbounded => Bound::Included((omap, Bytes::new())),
        };
        let mut overlay = self.omap_overlay(omap, start).take_while(|(key, _)| is_within(key)).peekable();
        // The newer entry of a key takes precedence. Removed entries are skipped.
        self.snapshot.each_omap(omap, from, |key, value| {
            if !is_within(key) {
                return false;
            }
            while !page.is_full()
                && let Some((own, own_value)) = overlay.next_if(|(own, _)| &own[..] < key)
            {
                page.put(own, own_value);
            }
            if page.is_full() {
                return false;
            }
            match overlay.next_if(|(own, _)| &own[..] == key) {
                Some((own, own_value)) => page.put(own, own_value),
                None => page.put(&Bytes::copy_from_slice(key), &Some(Bytes::copy_from_slice(value))),
            }
            !page.is_full()
        })?;
        while !page.is_full()
            && let Some((own, own_value)) = overlay.next()
        {
            page.put(own, own_value);
        }
        Ok(page.entries)
    }

    /// Changes of an omap that the index does not have yet, from a bound on, in order. Each key appears once,
    /// with its newest entry.
    fn omap_overlay(
        &self,
        omap: u64,
        start: Bound<(u64, Bytes)>,
    ) -> impl Iterator<Item = (&Bytes, &Option<Bytes>)> {
        let range = (start, Bound::Unbounded);
        let older = self.committing_omap.range(range.clone());
        let mut older = older.take_while(move |((number, _), _)| *number == omap).peekable();
        let newer = self.omap.range(range);
        let mut newer = newer.take_while(move |((number, _), _)| *number == omap).peekable();
        std::iter::from_fn(move || {
            let order = match (newer.peek(), older.peek()) {
                (Some((new, _)), Some((old, _))) => new.cmp(old),
                (Some(_), None) => Ordering::Less,
                (None, _) => Ordering::Greater,
            };
            if order == Ordering::Equal {
                older.next();
            }
            let ((_, key), value) = if order.is_le() { newer.next() } else { older.next() }?;
            Some((key, value))
        })
    }

    /// Keys of objects that start with a prefix, from a bound on, in order, at most `limit`.
    pub fn head_keys(
        &self,
        prefix: &[u8],
        from: Bound<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        let from = match from {
            Bound::Unbounded => Bound::Included(prefix),
            bound => bound,
        };
        self.head_keys_while(from, |key| key.starts_with(prefix), limit)
    }

    fn head_keys_while(
        &self,
        from: Bound<&[u8]>,
        is_within: impl Fn(&[u8]) -> bool,
        limit: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        let mut found: Vec<Bytes> = Vec::new();
        let owned = from.map(Bytes::copy_from_slice);
        let mut overlay =
            self.heads.unlisted((owned, Bound::Unbounded)).take_while(|(key, _)| is_within(key)).peekable();
        self.snapshot.each_head(from, |key| {
            if !is_within(key) {
                return false;
            }
            while let Some((own, exists)) = overlay.next_if(|(own, _)| &own[..] < key) {
                found.extend(exists.then(|| own.clone()));
            }
            match overlay.next_if(|(own, _)| &own[..] == key) {
                Some((own, exists)) => found.extend(exists.then(|| own.clone())),
                None => found.push(Bytes::copy_from_slice(key)),
            }
            found.len() < limit
        })?;
        for (own, exists) in overlay {
            if found.len() >= limit {
                break;
            }
            found.extend(exists.then(|| own.clone()));
        }
        found.truncate(limit);
        Ok(found)
    }

    /// Last object key from `first` to before `end` that `is_wanted`.
    pub fn last_head_key(
        &self,
        first: &Bytes,
        end: &Bytes,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<Bytes>, StoreError> {
        let mut changed = self.heads.unlisted(first.clone()..end.clone()).rev();
        let changed = changed.find(|(key, exists)| *exists && is_wanted(key)).map(|(key, _)| key.clone());
        let mut stored = None;
        self.snapshot.each_head_back(first, end, |key| {
            if is_wanted(key) && !self.heads.is_unlisted(key) {
                stored = Some(Bytes::copy_from_slice(key));
            }
            stored.is_none()
        })?;
        Ok(changed.max(stored))
    }

    /// Remembers a unit that could not be read.
    pub fn found_damaged(&mut self, unit: u64) {
        if self.damaged.len() == DAMAGED_MAX {
            self.damaged.pop_first();
        }
        self.damaged.insert(unit);
    }

    /// Number of index entries changed since the last batch.
    pub fn dirty_entries(&self) -> usize {
        let appended = self.journal_changes / JOURNAL_ENTRIES_PER_ENTRY;
        let others = self.omap.len() + appended + self.refs_dirty / REFS_PER_ENTRY;
        let heads = self.heads.dirty_len() / if self.has_extents { HEADS_PER_ENTRY } else { 1 };
        let shards = self.shards.dirty_len().max(self.checksums.changes() / CHECKSUMS_PER_ENTRY);
        heads + shards + self.dirty_family_runs / SHARD_BLOCKS + others
    }

    /// Memory of cached index entries, in bytes.
    pub fn cached_bytes(&self) -> usize {
        let checksums = self.checksums.cached_bytes() + self.checksums.unfolded_bytes();
        self.heads.bytes() + self.shards.bytes() + self.families.bytes() + checksums
    }

    /// Gives families and pages of checksums the memory that the other entries leave, and returns the bound for the
    /// pages. They come last, because a read fetches its page beside its data.
    fn divide_memory(&mut self) -> usize {
        let others = self.heads.bytes() + self.shards.bytes() + self.checksums.unfolded_bytes();
        let left = self.cache_bytes.saturating_sub(others).max(self.cache_bytes / 4);
        self.families.bound_bytes = left - self.checksums.cached_bytes().min(left / 4);
        left - self.families.bytes().min(left / 4 * 3)
    }

    /// Does a part of the work of [`Self::take_batch`], for which all transactions wait.
    pub fn list_ahead(&mut self, ahead: Ahead) {
        if self.delta_aim_bytes() == 0 || self.is_converting() {
            return;
        }
        self.heads.list_ahead(ahead);
        self.shards.list_ahead(ahead);
        self.families.list_ahead(ahead);
        self.checksums.list_ahead(ahead);
    }

    #[cfg(test)]
    pub fn unlisted_heads(&self) -> usize {
        self.heads.unlisted_changes()
    }

    /// Takes everything changed since the last batch as a new batch. After it, the log continues with
    /// transaction `next_seq` at `log_position`. Also returns the blocks freed in it, which can be allocated
    /// once the batch is committed.
    pub fn take_batch(&mut self, next_seq: u64, log_position: u64) -> (Batch, Vec<Freed>) {
        let current = self.generation;
        self.refs_dirty = 0;
        self.dirty_family_runs = 0;
        self.committing_omap = Arc::new(mem::take(&mut self.omap));
        let journals = self.take_journals();
        let refs = self.refs.iter().filter(|(_, (_, changed))| *changed == current);
        let (common_shards, shard_refs) = self.common.take_changes(current);
        let aim_bytes = self.delta_aim_bytes();
        let (head_deltas, heads) = self.heads.take_changes(aim_bytes);
        // A delta would leave its entry in the old table.
        let converted_aim_bytes = if self.is_converting() { 0 } else { aim_bytes };
        let (shard_deltas, shards) = self.shards.take_changes(converted_aim_bytes);
        let (family_deltas, families) = self.families.take_changes(converted_aim_bytes);
        let (checksum_deltas, checksums) = self.checksums.take_changes(aim_bytes, self.cache_bytes / 5);
        let batch = Batch {
            has_extents: self.has_extents,
            checksums,
            deltas: [head_deltas, shard_deltas, checksum_deltas, family_deltas],
            collections: mem::take(&mut self.collection_changes),
            spans: mem::take(&mut self.span_changes),
            evicted: self.pending.take_evicted_changes(),
            heads,
            shards,
            families,
            common_shards,
            shard_refs,
            dropped_omaps: mem::take(&mut self.dropped_omaps),
            omap: Arc::clone(&self.committing_omap),
            dropped_journals: mem::take(&mut self.dropped_journals),
            journals,
            refs: refs.map(|(unit, (count, _))| (*unit, *count)).collect(),
            bitmap: self.alloc.take_dirty_chunks().into_iter().map(|c| (c, self.alloc.chunk(c))).collect(),
            checkpoint: Checkpoint {
                next_seq,
                log_position,
                next_nid: self.next_nid,
                objects: self.objects,
                index_bytes: self.index_bytes,
            },
        };
        self.committing_bytes = mem::take(&mut self.added_bytes);
        self.generation += 1;
        (batch, mem::take(&mut self.freed))
    }

    /// Handles the commit of the last batch. `index_bytes` is the new length of all index entries.
    pub fn committed(&mut self, index_bytes: u64) -> Result<(), StoreError> {
        self.snapshot = self.index.snapshot()?;
        let generation = self.generation - 1;
        self.checksums.committed();
        self.converted = conversion::Converted::default();
        let bound_bytes = self.divide_memory();
        self.checksums.evict(bound_bytes);
        self.heads.committed(generation);
        self.shards.committed(generation);
        self.families.committed(generation);
        self.upgrading.take_if(|upgrading| *upgrading <= generation);
        // Pages of the former snapshot may be written over from now on.
        self.device.forget(0..u64::MAX);
        // The committing thread has dropped its reference, so this does not copy.
        self.spent_omap = Arc::unwrap_or_clone(mem::take(&mut self.committing_omap)).into_iter();
        self.journals_committed();
        self.refs.retain(|_, (_, changed)| *changed > generation);
        self.common.committed(generation);
        self.index_bytes = index_bytes;
        self.committing_bytes = 0;
        Ok(())
    }

    /// Number of blocks freed since the last batch.
    pub fn freed_blocks(&self) -> u64 {
        self.freed.len() as u64
    }

    /// Makes freed blocks available at once. This is a deliberate bug, for tests.
    pub fn release_freed(&mut self) {
        for freed in mem::take(&mut self.freed) {
            self.alloc.release(Run { unit: freed.unit, count: 1 });
        }
    }

    pub fn index(&self) -> &Arc<Index> {
        &self.index
    }
}

/// Shard of a block, and the block's index in it.
pub fn shard_of(block: u64) -> (u32, usize) {
    ((block / SHARD_BLOCKS as u64) as u32, (block % SHARD_BLOCKS as u64) as usize)
}

/// Shards of a range of blocks, each with the places of these blocks in it.
pub fn shards_of(block: u64, count: u64) -> impl Iterator<Item = (u32, Range<usize>)> {
    let (mut next, end) = (block, block + count);
    std::iter::from_fn(move || {
        let (number, first) = shard_of(next);
        let here = (end - next).min((SHARD_BLOCKS - first) as u64);
        next += here;
        (here > 0).then_some((number, first..first + here as usize))
    })
}

/// Omap entries collected for a listing.
struct OmapPage {
    entries: Vec<(Bytes, Bytes)>,
    limit: usize,
    /// Bytes left before the limit; `None` once it is exceeded.
    bytes_left: Option<usize>,
}

impl OmapPage {
    /// Adds an entry, unless `value` is `None` because the entry was removed.
    fn put(&mut self, key: &Bytes, value: &Option<Bytes>) {
        let Some(value) = value else { return };
        self.bytes_left = self.bytes_left.and_then(|left| left.checked_sub(key.len() + value.len()));
        self.entries.push((key.clone(), value.clone()));
    }

    fn is_full(&self) -> bool {
        self.entries.len() >= self.limit || (self.bytes_left.is_none() && self.entries.len() > 1)
    }
}
