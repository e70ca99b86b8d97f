//! Shards that several objects have in common. A clone refers to those of its source, and takes a few bytes of the
//! index, until one of both changes: that one gets a copy of its own. A common shard refers to its blocks once,
//! however many objects have it.
//!
//! An upgraded store makes families instead. Its common shards last until their objects change.

use super::{Misfit, State};
use crate::error::{Damage, StoreError};
use crate::format::values::{Shard, ShardKey, Slot};
use crate::limits::SHARD_BLOCKS;
use std::collections::BTreeMap;
use std::mem;
use std::ops::Range;
use std::sync::Arc;

/// Minimum number of blocks of a common shard. Copies of a smaller one take less space.
const BLOCKS_MIN: usize = 4;

/// Changes of common shards that the index does not have yet.
#[derive(Debug, Default)]
pub struct CommonShards {
    /// Those that are new, or that no object has any more, since the last batch was taken. Objects whose entry
    /// refers to a new one are pinned in the cache until it is committed.
    changed: BTreeMap<ShardKey, Option<Arc<Shard>>>,
    /// Number of objects that have each, with the generation of its last change.
    refs: BTreeMap<ShardKey, (u32, u64)>,
}

/// Changed common shards and numbers of objects, as for a [`crate::index::Batch`].
type Changes = (Vec<(ShardKey, Option<Arc<Shard>>)>, Vec<(ShardKey, u32)>);

impl CommonShards {
    /// Returns the changes since the last batch, which had an older generation.
    pub fn take_changes(&mut self, current: u64) -> Changes {
        let refs = self.refs.iter().filter(|(_, (_, changed))| *changed == current);
        let refs = refs.map(|(key, (count, _))| (*key, *count)).collect();
        (mem::take(&mut self.changed).into_iter().collect(), refs)
    }

    /// Forgets what the index has.
    pub fn committed(&mut self, generation: u64) {
        self.refs.retain(|_, (_, changed)| *changed > generation);
    }
}

impl State {
    /// Number of objects that have a common shard; 0 if there is none with this key.
    pub fn shard_refs(&self, key: ShardKey) -> Result<u32, StoreError> {
        match self.common.refs.get(&key) {
            Some((count, _)) => Ok(*count),
            None => self.snapshot.shard_refs(key),
        }
    }

    /// Numbers of objects for all common shards.
    pub fn all_shard_refs(&self) -> Result<BTreeMap<ShardKey, u32>, StoreError> {
        let mut all = BTreeMap::new();
        self.snapshot.each_shard_refs(|key, count| _ = all.insert(key, count))?;
        all.extend(self.common.refs.iter().map(|(key, (count, _))| (*key, *count)));
        all.retain(|_, count| *count > 0);
        Ok(all)
    }

    /// Whether other objects have the same shard.
    pub fn is_common(&self, shard: &Shard) -> Result<bool, StoreError> {
        shard.common.map_or(Ok(false), |key| Ok(self.shard_refs(key)? > 1))
    }

    fn put_shard_refs(&mut self, key: ShardKey, count: u32) {
        self.added_bytes += 16;
        self.common.refs.insert(key, (count, self.generation));
    }

    /// Gives an object the shard of another one, if `blocks` are all that each of them has there. Returns whether
    /// it did.
    pub(super) fn share_shard(
        &mut self,
        from: ShardKey,
        to: ShardKey,
        blocks: Range<usize>,
    ) -> Result<bool, Misfit> {
        let is_within = |shard: &Shard| {
            let mut others = shard.slots[..blocks.start].iter().chain(&shard.slots[blocks.end..]);
            others.all(Slot::is_hole)
        };
        let Some(mut shard) = self.shard(from.0, from.1)? else { return Ok(false) };
        let old = self.shard(to.0, to.1)?;
        if !is_within(&shard) || old.as_deref().is_some_and(|old| !is_within(old)) {
            return Ok(false);
        }
        if let Some(key) = shard.common {
            if old.is_some_and(|old| old.common == Some(key)) {
                return Ok(true);
            }
            self.put_shard_refs(key, self.shard_refs(key)? + 1);
        } else {
            // An object has the same number as long as it exists, so it may have given its key away before.
            if shard.slots.iter().filter(|slot| !slot.is_hole()).count() < BLOCKS_MIN
                || self.shard_refs(to)? > 0
            {
                return Ok(false);
            }
            let changed = Arc::make_mut(&mut shard);
            changed.slots.iter_mut().filter(|slot| !slot.is_hole()).for_each(|slot| slot.shared = true);
            changed.common = Some(to);
            self.common.changed.insert(to, Some(shard.clone()));
            self.put_shard_refs(to, 2);
            self.put_shard(from, shard.clone());
        }
        // The reference of the common shard comes first, so that no block is freed that both have.
        self.replace(to.0, u64::from(to.1) * SHARD_BLOCKS as u64, &[Slot::HOLE; SHARD_BLOCKS], true)?;
        self.put_shard(to, shard);
        Ok(true)
    }

    /// Gives an object a copy of a common shard, before the blocks in `replaced` change. These are holes in it,
    /// because the reference to them was that of the common shard. The last object keeps all.
    pub(super) fn unshare(&mut self, shard: &mut Arc<Shard>, replaced: Range<usize>) -> Result<(), Misfit> {
        let Some(key) = shard.common else { return Ok(()) };
        let count = self.shard_refs(key)?;
        if count == 0 {
            let (table, key) = ("shard_refs", format!("{}.{}", key.0, key.1));
            return Err(StoreError::from(Damage::Entry { table, key }).into());
        }
        self.put_shard_refs(key, count - 1);
        let shard = Arc::make_mut(shard);
        shard.common = None;
        if count == 1 {
            self.common.changed.insert(key, None);
            return Ok(());
        }
        shard.slots[replaced].fill(Slot::HOLE);
        let follows =
            |a: &Slot, b: &Slot| a.is_hole() == b.is_hole() && (a.is_hole() || a.unit + 1 == b.unit);
        for run in shard.slots.chunk_by(follows).filter(|run| !run[0].is_hole()) {
            let first = run[0].unit;
            let stored = self.snapshot.refs_of(first..first + run.len() as u64)?;
            let mut stored = stored.into_iter().peekable();
            for unit in first..first + run.len() as u64 {
                let stored = stored.next_if(|(found, _)| *found == unit).map_or(1, |(_, count)| count);
                let count = self.refs.get(&unit).map_or(stored, |(count, _)| (*count).max(1));
                self.add_ref(unit, count);
            }
            // Its checksums, and its place.
            self.added_bytes += 10 + 4 * run.len() as u64;
        }
        Ok(())
    }
}
