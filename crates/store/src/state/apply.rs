//! Applies mutations to the state.

use super::{SPENT_STEP, State, shard_of};
use crate::error::StoreError;
use crate::format::extents::Extents;
use crate::format::mutation::Mutation;
use crate::format::values::{Head, InlineCrc, Shard, ShardKey, Slot};
use crate::index::Stored;
use crate::limits::{BLOCK_BYTES, SHARD_BLOCKS};
use bytes::Bytes;
use smallvec::SmallVec;
use std::sync::Arc;

/// Index bytes that a change of a shard may add: its key, and a run that is split in two.
const SHARD_BYTES: u64 = 64;

/// A block that the state no longer refers to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Freed {
    /// Device block.
    pub unit: u64,
    /// Whether it was freed by a removal and not by an overwrite. Only then its space is worth discarding.
    pub discard: bool,
}

/// Reason why a mutation cannot be applied: the log or the index is damaged.
#[derive(Debug)]
pub enum Misfit {
    /// The mutation contradicts the state, as described.
    Contradiction(&'static str),
    /// The index cannot be read.
    Store(StoreError),
}

impl From<StoreError> for Misfit {
    fn from(error: StoreError) -> Self {
        Misfit::Store(error)
    }
}

impl State {
    /// Applies one mutation of transaction `seq`.
    ///
    /// Data and omap entries are copied. They stay for seconds, and each would keep the whole buffer in which it
    /// has arrived: many times its size, and beyond all bounds of the store.
    pub fn apply(&mut self, mutation: &Mutation, seq: u64) -> Result<(), Misfit> {
        match mutation {
            Mutation::PutCollection(pg) => {
                self.collections.insert(*pg);
                self.collection_changes.push((*pg, true));
                self.added_bytes += 64;
            }
            Mutation::DropCollection(pg) => {
                self.collections.remove(pg);
                self.drop_journal(*pg);
                self.collection_changes.push((*pg, false));
                self.span_changes.extend(self.spans.remove(pg).map(|_| (*pg, None)));
            }
            Mutation::PutSpan(pg, span) => {
                if !self.collections.contains(pg) {
                    return Err(Misfit::Contradiction("it splits a collection that does not exist"));
                }
                self.spans.insert(*pg, *span);
                self.span_changes.push((*pg, Some(*span)));
                self.added_bytes += 64;
            }
            Mutation::PutHead { key, head } => {
                self.next_nid = self.next_nid.max(head.nid + 1).max(head.omap + 1);
                let before = self
                    .heads
                    .find(key)
                    .and_then(|(_, old)| old)
                    .map_or(0, |old| key.len() + head_bytes(old));
                self.added_bytes += (key.len() + head_bytes(head)).saturating_sub(before) as u64;
                let was_there = match self.heads.put(key.clone(), Some(head.clone()), self.generation) {
                    Some(was_there) => was_there,
                    None => self.snapshot.head(key)?.is_some(),
                };
                self.objects += u64::from(!was_there);
            }
            Mutation::DropHead { key } => {
                if self.head(key)?.is_none() {
                    return Err(Misfit::Contradiction("it removes an object that does not exist"));
                }
                self.objects -= 1;
                self.heads.put(key.clone(), None, self.generation);
            }
            Mutation::Map { nid, block, unit, crcs, payload } => {
                self.outdate_copies(*nid, *block, crcs.len() as u64);
                self.map(*nid, *block, *unit, crcs, payload.as_ref(), seq)?;
            }
            Mutation::Unmap { nid, block, count } => {
                self.outdate_copies(*nid, *block, *count);
                let holes = vec![Slot::HOLE; *count as usize];
                self.replace(*nid, *block, &holes, true)?;
            }
            Mutation::Share { from_nid, from_block, nid, block, count } => {
                self.outdate_copies(*nid, *block, *count);
                self.share((*from_nid, *from_block), (*nid, *block), *count)?;
            }
            Mutation::Move { nid, block, unit, count } => self.relocate(*nid, *block, *unit, *count)?,
            Mutation::PutOmap { omap, key, value } => {
                self.added_bytes += (8 + key.len() + value.len()) as u64;
                self.put_omap(*omap, key, Some(Bytes::copy_from_slice(value)));
            }
            Mutation::DropOmapKey { omap, key } => self.put_omap(*omap, key, None),
            Mutation::DropOmap { omap } => {
                let keys: Vec<(u64, Bytes)> = self
                    .omap
                    .range((*omap, Bytes::new())..)
                    .take_while(|((number, _), _)| number == omap)
                    .map(|(key, _)| key.clone())
                    .collect();
                keys.iter().for_each(|key| drop(self.omap.remove(key)));
                self.dropped_omaps.push(*omap);
            }
            Mutation::Unflushed => {}
            Mutation::Journal(pg, change) => self.change_journal(*pg, change)?,
        }
        Ok(())
    }

    fn put_omap(&mut self, omap: u64, key: &Bytes, value: Option<Bytes>) {
        self.spent_omap.by_ref().take(SPENT_STEP).for_each(drop);
        self.omap.insert((omap, Bytes::copy_from_slice(key)), value);
    }

    fn map(
        &mut self,
        nid: u64,
        block: u64,
        unit: u64,
        crcs: &[u32],
        payload: Option<&Bytes>,
        seq: u64,
    ) -> Result<(), Misfit> {
        self.forget_content(unit, crcs.len() as u64);
        if !self.overwrite(nid, block, unit, crcs) {
            self.added_bytes += 16 * crcs.len() as u64;
            let inline = |crc: u32| if self.has_extents { InlineCrc::NONE } else { crc.into() };
            let slots: SmallVec<Slot, 16> = crcs
                .iter()
                .zip(unit..)
                .map(|(&crc, unit)| Slot { unit, crc: inline(crc), shared: false })
                .collect();
            self.replace(nid, block, &slots, false)?;
        }
        if self.has_extents {
            self.checksums.set(unit, crcs);
        }
        match payload {
            Some(payload) => self.keep_logged(unit, crcs, payload, seq),
            // Earlier logged content of these blocks must not be written over the new data.
            None => self.pending.free_run(unit, crcs.len() as u64),
        }
        Ok(())
    }

    /// Keeps the logged content of adjacent units until it is in place.
    #[inline(always)]
    pub(super) fn keep_logged(&mut self, unit: u64, crcs: &[u32], payload: &[u8], seq: u64) {
        let (blocks, _) = payload.as_chunks::<{ BLOCK_BYTES as usize }>();
        for (at, (content, crc)) in blocks.iter().zip(crcs).enumerate() {
            self.pending.insert(unit + at as u64, content, *crc, seq);
        }
    }

    /// Forgets what is known about units that get new content.
    #[inline(always)]
    pub(super) fn forget_content(&mut self, unit: u64, count: u64) {
        while !self.damaged.is_empty()
            && let Some(&damaged) = self.damaged.range(unit..unit + count).next()
        {
            self.damaged.remove(&damaged);
        }
        self.read_cache.forget(unit, count);
        self.checked.forget(unit, count);
        self.device.forget(unit * BLOCK_BYTES..(unit + count).saturating_mul(BLOCK_BYTES));
    }

    /// Replaces the slots of blocks and releases the old ones. A slot that keeps its unit keeps its reference
    /// too.
    pub(super) fn replace(
        &mut self,
        nid: u64,
        block: u64,
        slots: &[Slot],
        discard: bool,
    ) -> Result<(), Misfit> {
        let mut done = 0;
        while done < slots.len() {
            let (number, first) = shard_of(block + done as u64);
            let count = (SHARD_BLOCKS - first).min(slots.len() - done);
            let new = &slots[done..done + count];
            done += count;
            let (key, first_freed) = ((nid, number), self.freed.len());
            if let Some(member) = self.member(key)? {
                self.replace_in_family((key, member), first, new, discard)?;
                self.forget_freed(first_freed);
                continue;
            }
            if self.replace_in_extents(key, first, new, discard)? {
                self.forget_freed(first_freed);
                continue;
            }
            let old = self.take_shard(key)?;
            if old.is_none() && new.iter().all(Slot::is_hole) {
                continue;
            }
            let mut shard = old.unwrap_or_default();
            self.unshare(&mut shard, first..first + count)?;
            // This copies the shard only while a checkpoint shares it.
            for (slot, new) in Arc::make_mut(&mut shard).slots[first..first + count].iter_mut().zip(new) {
                self.exchange(std::mem::replace(slot, *new), *new, discard)?;
            }
            self.forget_freed(first_freed);
            self.put_shard(key, shard);
        }
        Ok(())
    }

    /// [`Self::replace`] within one shard. Returns `false`, and does nothing, if the shard has an older form.
    fn replace_in_extents(
        &mut self,
        key: ShardKey,
        first: usize,
        slots: &[Slot],
        discard: bool,
    ) -> Result<bool, Misfit> {
        let (stored, none) = (self.stored(key)?, Extents::default());
        let old = match stored.as_deref() {
            Some(Stored::Extents(extents)) => extents,
            None if self.has_extents => &none,
            _ => return Ok(false),
        };
        let mut has_changed = false;
        for (place, new) in (first..).zip(slots) {
            let old = old.slot(place);
            has_changed |= (old.unit, old.shared) != (new.unit, new.shared);
            self.exchange(old, *new, discard)?;
            self.take_over(new.unit, new.crc);
        }
        if has_changed {
            // Without the cache's reference, it is copied only while a checkpoint shares it.
            let mut stored = stored.unwrap_or_else(|| Arc::new(Stored::Extents(none)));
            self.shards.take(&key, || Ok::<_, StoreError>(None))?;
            let Stored::Extents(extents) = Arc::make_mut(&mut stored) else { unreachable!("checked above") };
            extents.set(first, slots);
            let is_empty = extents.is_empty();
            self.put_stored(key, (!is_empty).then_some(stored));
        }
        Ok(true)
    }

    /// Gives up the reference of one slot for that of another, which nothing else uses.
    pub(super) fn exchange(&mut self, old: Slot, new: Slot, discard: bool) -> Result<(), Misfit> {
        if old.unit == new.unit {
            if old.shared && self.refs(old.unit)? > 1 {
                return Err(Misfit::Contradiction("it overwrites a block that is shared"));
            }
            return Ok(());
        }
        // In live operation the block is reserved. During replay it must be free, because blocks freed since the
        // checkpoint are not allocated before the next one.
        if self.is_replaying && self.alloc.is_waiting(new.unit) {
            return Err(Misfit::Contradiction("it uses a block that was freed since the checkpoint"));
        }
        if !new.is_hole() && !self.alloc.mark_used(new.unit) {
            return Err(Misfit::Contradiction("it uses a block that is in use or does not exist"));
        }
        self.let_go(old, discard)
    }

    /// Drops the logged content of the blocks in `freed` from index `first` on.
    pub(super) fn forget_freed(&mut self, first: usize) {
        for run in self.freed[first..].chunk_by(|a, b| a.unit + 1 == b.unit) {
            self.pending.free_run(run[0].unit, run.len() as u64);
        }
    }

    pub(super) fn put_shard(&mut self, key: ShardKey, shard: Arc<Shard>) {
        let stored = if shard.is_empty() {
            None
        } else if self.has_extents && shard.common.is_none() {
            shard.slots.iter().for_each(|slot| self.take_over(slot.unit, slot.crc));
            Some(Stored::Extents(Extents::of(&shard)))
        } else {
            Some(Stored::Whole(shard))
        };
        self.put_stored(key, stored.map(Arc::new));
    }

    fn put_stored(&mut self, key: ShardKey, stored: Option<Arc<Stored>>) {
        self.added_bytes += if stored.is_some() { SHARD_BYTES } else { 0 };
        self.shards.put(key, stored, self.generation);
    }

    /// Removes one reference to a block. The caller informs `pending` of freed blocks.
    pub(super) fn let_go(&mut self, slot: Slot, discard: bool) -> Result<(), Misfit> {
        if slot.is_hole() {
            return Ok(());
        }
        if slot.shared {
            let count = self.refs(slot.unit)?;
            if count > 1 {
                self.put_refs(slot.unit, count - 1);
                if !crate::Canary::EarlySharedFree.is_on() {
                    return Ok(());
                }
            }
        }
        if !self.alloc.mark_freed(slot.unit) {
            return Err(Misfit::Contradiction("it frees a free block"));
        }
        self.freed.push(Freed { unit: slot.unit, discard });
        Ok(())
    }

    /// Adds a reference to a unit that has `count`. Only the second one needs a new entry.
    pub(super) fn add_ref(&mut self, unit: u64, count: u32) {
        self.added_bytes += if count == 1 { 12 } else { 0 };
        self.put_refs(unit, count + 1);
    }

    fn put_refs(&mut self, unit: u64, count: u32) {
        let old = self.refs.insert(unit, (count, self.generation));
        self.refs_dirty += usize::from(old.is_none_or(|(_, changed)| changed != self.generation));
    }

    fn share(&mut self, from: (u64, u64), to: (u64, u64), count: u64) -> Result<(), Misfit> {
        if from.0 == to.0 || shard_of(from.1).1 != shard_of(to.1).1 {
            return self.share_blocks(from, to, count);
        }
        let mut done = 0;
        while done < count {
            let ((number, first), (to_number, _)) = (shard_of(from.1 + done), shard_of(to.1 + done));
            let here = (SHARD_BLOCKS - first).min((count - done) as usize);
            let (source, target, places) = ((from.0, number), (to.0, to_number), first..first + here);
            if !self.share_in_family(source, target, places.clone())?
                && !self.share_shard(source, target, places)?
            {
                self.share_blocks((from.0, from.1 + done), (to.0, to.1 + done), here as u64)?;
            }
            done += here as u64;
        }
        Ok(())
    }

    fn share_blocks(&mut self, from: (u64, u64), to: (u64, u64), count: u64) -> Result<(), Misfit> {
        // Copy all slots first, because the ranges may overlap.
        let mut slots = Vec::with_capacity(count as usize);
        while (slots.len() as u64) < count {
            let (number, first) = shard_of(from.1 + slots.len() as u64);
            let here = first..(first + count as usize - slots.len()).min(SHARD_BLOCKS);
            let Some(mut shard) = self.take_shard((from.0, number))? else {
                slots.extend(here.map(|_| Slot::HOLE));
                continue;
            };
            for slot in &mut Arc::make_mut(&mut shard).slots[here] {
                if !slot.is_hole() {
                    // Only shared blocks have reference counts.
                    let refs = if slot.shared { self.refs(slot.unit)? } else { 1 };
                    self.add_ref(slot.unit, refs);
                    slot.shared = true;
                }
                slots.push(*slot);
            }
            self.put_shard((from.0, number), shard);
        }
        let mut done = 0;
        while done < slots.len() {
            let (number, first) = shard_of(to.1 + done as u64);
            let count = (SHARD_BLOCKS - first).min(slots.len() - done);
            let new = &slots[done..done + count];
            done += count;
            let old = self.take_shard((to.0, number))?;
            if old.is_none() && new.iter().all(Slot::is_hole) {
                continue;
            }
            let mut shard = old.unwrap_or_default();
            self.unshare(&mut shard, first..first + count)?;
            // The place and the checksum of each block.
            self.added_bytes += 14 * new.iter().filter(|slot| !slot.is_hole()).count() as u64;
            let first_freed = self.freed.len();
            for (slot, new) in Arc::make_mut(&mut shard).slots[first..first + count].iter_mut().zip(new) {
                // The count already includes the new slot. Releasing the old one is right even if both have the
                // same unit.
                let old = std::mem::replace(slot, *new);
                self.let_go(old, true)?;
            }
            self.forget_freed(first_freed);
            self.put_shard((to.0, number), shard);
        }
        Ok(())
    }
}

fn head_bytes(head: &Head) -> usize {
    40 + head.omap_header.len() + head.xattrs.encoded_bytes()
}
