//! Plans changes to an object's blocks. Whole blocks get checksums and a place; partial blocks are merged
//! with the existing content.
//!
//! Invariant: the part of a block after its object's end is zero, so that growth reads as zeros.

use super::plan::{PlanError, Planner, RESERVE_BLOCKS};
use super::{shard_of, shards_of};
use crate::error::{ReadError, StoreError, TransactionError};
use crate::format::mutation::Mutation;
use crate::format::values::{Head, Shard, ShardKey, Slot};
use crate::limits::BLOCK_BYTES;
use crate::size::{Span, is_direct};
use crate::txn::Sums;
use bytes::{Bytes, BytesMut};
use cairn_types::ObjectId;
use std::sync::Arc;

const BLOCK: usize = BLOCK_BYTES as usize;

/// Checksum of the data that was read, if it does not match the stored one; 0 if the device returns none.
fn damage_in(read: &Result<Bytes, PlanError>) -> Option<u32> {
    match read {
        Err(PlanError::Refused(TransactionError::Read(ReadError::Corrupt { found, .. }))) => Some(*found),
        Err(PlanError::Refused(TransactionError::Read(ReadError::Device { .. }))) => Some(0),
        _ => None,
    }
}

/// Checks that there is one checksum for each of a number of whole blocks.
fn are_of_blocks(checksums: &[u32], offset: u64, len: usize) -> Result<(), TransactionError> {
    let is_whole = offset.is_multiple_of(BLOCK_BYTES) && len.is_multiple_of(BLOCK);
    if is_whole && checksums.len() == len / BLOCK {
        return Ok(());
    }
    Err(TransactionError::Checksums { given: checksums.len(), offset, len: len as u64 })
}

/// Checksums of whole blocks.
fn sums_of(data: &[u8]) -> Sums {
    data.as_chunks::<BLOCK>().0.iter().map(|block| crc32fast::hash(block)).collect()
}

impl Planner<'_> {
    /// Plans a write to any range.
    pub(super) fn write(
        &mut self,
        head: &Head,
        object: &ObjectId,
        offset: u64,
        data: &Bytes,
        checksums: Option<&[u32]>,
    ) -> Result<(), PlanError> {
        let len = data.len();
        let skew = (offset % BLOCK_BYTES) as usize;
        if let Some(given) = checksums {
            are_of_blocks(given, offset, len)?;
        }
        if len == 0 {
            return Ok(());
        }
        let Span { front, whole, back } = Span::of(offset, len);
        let mut block = offset / BLOCK_BYTES;
        let mut from = front;
        if front > 0 {
            self.write_part(head, object, block, skew, &data.slice(..front))?;
            block += 1;
        }
        if whole > 0 {
            let middle = data.slice(from..from + whole * BLOCK);
            // Whoever received the data has compared it with its checksums.
            debug_assert!(checksums.is_none_or(|given| given == &sums_of(&middle)[..]));
            match checksums {
                Some(given) => self.write_blocks(head.nid, block, &middle, given)?,
                None => self.write_blocks(head.nid, block, &middle, &sums_of(&middle))?,
            }
            block += whole as u64;
            from += whole * BLOCK;
        }
        if back > 0 {
            self.write_part(head, object, block, 0, &data.slice(from..))?;
        }
        Ok(())
    }

    /// Plans to share the blocks of another object that are the same. If one of them is damaged, others may be,
    /// too, and this object keeps its own.
    pub(super) fn dedupe(
        &mut self,
        head: &Head,
        like: &Head,
        ranges: &[(u64, u64)],
    ) -> Result<(), PlanError> {
        let blocks = head.size.min(like.size).div_ceil(BLOCK_BYTES);
        // Adjacent blocks as (first, count).
        let mut runs: Vec<(u64, u64)> = Vec::new();
        for (offset, len) in ranges {
            let end = (offset.saturating_add(*len) / BLOCK_BYTES).min(blocks);
            for block in offset.div_ceil(BLOCK_BYTES)..end {
                let (own, other) = (self.slot(head.nid, block)?, self.slot(like.nid, block)?);
                if self.state.damaged.contains(&other.unit) {
                    return Ok(());
                }
                if own.is_hole() || other.is_hole() || own.unit == other.unit {
                    continue;
                }
                if self.state.located(own)?.crc != self.state.located(other)?.crc {
                    continue;
                }
                match runs.last_mut() {
                    Some((first, count)) if *first + *count == block => *count += 1,
                    _ => runs.push((block, 1)),
                }
            }
        }
        for (block, count) in runs {
            self.share((like.nid, block), (head.nid, block), count)?;
        }
        Ok(())
    }

    /// Plans to make a range read as zeros. Data after it stays.
    pub(super) fn zero(
        &mut self,
        head: &Head,
        object: &ObjectId,
        offset: u64,
        end: u64,
    ) -> Result<(), PlanError> {
        if offset >= end {
            return Ok(());
        }
        let (first, skew) = (offset / BLOCK_BYTES, (offset % BLOCK_BYTES) as usize);
        // A last block that is zeroed to its own end, or to the object's end, is removed as a whole.
        let last = if end == head.size { end.div_ceil(BLOCK_BYTES) } else { end / BLOCK_BYTES };
        if first >= last {
            // The range lies within one block.
            return self.zero_part(head, object, first, skew, (end - first * BLOCK_BYTES) as usize);
        }
        let mut whole = first;
        if skew != 0 {
            self.zero_part(head, object, first, skew, BLOCK)?;
            whole += 1;
        }
        if whole < last {
            self.unmap(head.nid, whole, last - whole)?;
        }
        let rest = end.saturating_sub(last * BLOCK_BYTES) as usize;
        if rest > 0 {
            self.zero_part(head, object, last, 0, rest)?;
        }
        Ok(())
    }

    fn zero_part(
        &mut self,
        head: &Head,
        object: &ObjectId,
        block: u64,
        from: usize,
        to: usize,
    ) -> Result<(), PlanError> {
        if self.slot(head.nid, block)?.is_hole() {
            return Ok(());
        }
        self.write_part(head, object, block, from, &Bytes::from(vec![0; to - from]))
    }

    /// Plans a change of a part of one block.
    fn write_part(
        &mut self,
        head: &Head,
        object: &ObjectId,
        block: u64,
        skew: usize,
        part: &Bytes,
    ) -> Result<(), PlanError> {
        let mut old = self.read(head, object, block);
        if self.state.keeps_damage && damage_in(&old).is_some() {
            // Read it again, because the error may have occurred between device and memory.
            old = self.read(head, object, block);
            let slot = self.slot(head.nid, block)?;
            if let (Err(PlanError::Refused(error)), Some(found)) = (&old, damage_in(&old)) {
                if matches!(error, TransactionError::Read(ReadError::Device { .. })) {
                    // If the whole device fails, the block is not lost.
                    crate::format::superblock::Superblock::read(self.state.device.inner())?;
                }
                tracing::error!(%object, %error, "skipped a partial change of a damaged block");
                self.plan.spoils = true;
                return if self.is_own(head.nid, block, slot)? {
                    self.spoil(head.nid, block, slot, found)
                } else {
                    self.spoil_copy(head.nid, block)
                };
            }
        }
        let old = old?;
        let mut merged = BytesMut::from(&old[..]);
        merged[skew..skew + part.len()].copy_from_slice(part);
        let merged = merged.freeze();
        let crc = crc32fast::hash(&merged);
        self.write_blocks(head.nid, block, &merged, &[crc])
    }

    /// Makes sure that a damaged block stays damaged, whatever the device returns from now on. Otherwise the
    /// old content might be read correctly again: its checksum would match, but it would lack the change that
    /// was left out. The block must not be shared with other objects.
    fn spoil(&mut self, nid: u64, block: u64, slot: Slot, found: u32) -> Result<(), PlanError> {
        let next = self.state.located(slot)?.crc.wrapping_add(1);
        let crc = if next == found { next.wrapping_add(1) } else { next };
        if !self.is_last_write {
            self.set_slot(nid, block, Slot { crc: crc.into(), shared: false, ..slot })?;
        }
        self.push(Mutation::Map { nid, block, unit: slot.unit, crcs: Sums::from([crc]), payload: None });
        Ok(())
    }

    /// Gives an object a damaged block of its own in place of one that it shares. The others may still be able
    /// to read theirs, but without the change that was left out.
    fn spoil_copy(&mut self, nid: u64, block: u64) -> Result<(), PlanError> {
        let (unit, _) = self.reserve(0, 1)?;
        let zeros = Bytes::from_static(&[0; BLOCK]);
        let crc = !crc32fast::hash(&zeros);
        self.plan.direct.push((unit, zeros));
        if !self.is_last_write {
            self.set_slot(nid, block, Slot { unit, crc: crc.into(), shared: false })?;
        }
        self.push(Mutation::Map { nid, block, unit, crcs: Sums::from([crc]), payload: None });
        Ok(())
    }

    /// The content of a block as this transaction sees it.
    fn read(&mut self, head: &Head, object: &ObjectId, block: u64) -> Result<Bytes, PlanError> {
        let slot = self.slot(head.nid, block)?;
        if let Some(data) = self.blocks.get(&slot.unit) {
            return Ok(data.clone());
        }
        let crc = self.state.located(slot)?.crc;
        let checked = if slot.is_hole() { None } else { self.state.checked.merge(slot.unit) };
        if let Some(data) = checked.filter(|data| crc32fast::hash(data) == crc) {
            return Ok(data);
        }
        let cached = if slot.is_hole() { None } else { self.state.read_cache.get(slot.unit) };
        if let Some(data) = cached.filter(|data| crc32fast::hash(data) == crc) {
            return Ok(Bytes::copy_from_slice(data));
        }
        let read = self.state.read_block(slot, || (object.to_string().into(), block * BLOCK_BYTES));
        Ok(read.map_err(|error: ReadError| TransactionError::Read(error))?)
    }

    fn slot(&mut self, nid: u64, block: u64) -> Result<Slot, StoreError> {
        let (number, place) = shard_of(block);
        match self.shards.get(&(nid, number)) {
            Some(shard) => Ok(shard.slots[place]),
            None => self.state.slot(nid, block),
        }
    }

    /// A shard as this transaction sees it.
    fn shard(&mut self, key: ShardKey) -> Result<Option<Arc<Shard>>, StoreError> {
        match self.shards.get(&key) {
            Some(shard) => Ok(Some(shard.clone())),
            None => self.state.shard(key.0, key.1),
        }
    }

    fn set_slot(&mut self, nid: u64, block: u64, slot: Slot) -> Result<(), StoreError> {
        let (number, place) = shard_of(block);
        let mut shard = self.shard((nid, number))?.unwrap_or_default();
        self.shards.remove(&(nid, number));
        Arc::make_mut(&mut shard).slots[place] = slot;
        self.shards.insert((nid, number), shard);
        Ok(())
    }

    /// Whether an object may overwrite a block in place, because no other one uses it.
    fn is_own(&mut self, nid: u64, block: u64, slot: Slot) -> Result<bool, StoreError> {
        if slot.is_hole() || !slot.shared {
            return Ok(!slot.is_hole());
        }
        let key = (nid, shard_of(block).0);
        if self.sharing.contains(&key) || self.state.relatives(nid, block)? > 0 {
            return Ok(false);
        }
        let is_common = self.shard(key)?.map_or(Ok(false), |shard| self.state.is_common(&shard))?;
        Ok(!is_common && self.state.refs(slot.unit)? <= 1)
    }

    /// Plans a write of whole blocks. Long ranges go directly to newly allocated blocks, before the record.
    /// Short ones go through the record: they overwrite blocks that only this object uses, and get new blocks
    /// elsewhere.
    fn write_blocks(&mut self, nid: u64, first: u64, data: &Bytes, crcs: &[u32]) -> Result<(), PlanError> {
        let direct = is_direct(data.len(), self.plan.logged_bytes, self.record_bytes_max);
        let mut at = 0;
        while at < crcs.len() {
            let block = first + at as u64;
            let old = self.slot(nid, block)?;
            let (unit, count) = if !direct && self.is_own(nid, block, old)? {
                // Include the following blocks that are adjacent on the device.
                let mut count = 1;
                while at + count < crcs.len() {
                    let next = self.slot(nid, block + count as u64)?;
                    if next.unit != old.unit + count as u64
                        || !self.is_own(nid, block + count as u64, next)?
                    {
                        break;
                    }
                    count += 1;
                }
                (old.unit, count)
            } else {
                let mut wanted = crcs.len() - at;
                if !direct {
                    // Stop at the next block that can be overwritten.
                    wanted = 1;
                    while at + wanted < crcs.len() && !self.is_own_at(nid, block + wanted as u64)? {
                        wanted += 1;
                    }
                }
                let before = if shard_of(block).1 > 0 { self.slot(nid, block - 1)? } else { Slot::HOLE };
                self.reserve(if before.is_hole() { old.unit } else { before.unit + 1 }, wanted as u64)?
            };
            let span = data.slice(at * BLOCK..(at + count) * BLOCK);
            // Nothing reads the blocks after the last write of a transaction, and a write changes no block
            // twice.
            for step in 0..if self.is_last_write { 0 } else { count } {
                let (block, unit) = (block + step as u64, unit + step as u64);
                self.set_slot(nid, block, Slot { unit, crc: crcs[at + step].into(), shared: false })?;
                self.blocks.insert(unit, span.slice(step * BLOCK..(step + 1) * BLOCK));
            }
            let payload = if direct || (self.is_bulk && unit != old.unit) {
                self.plan.direct.push((unit, span));
                None
            } else {
                self.plan.logged_bytes += span.len();
                Some(span)
            };
            self.push(Mutation::Map { nid, block, unit, crcs: Sums::from(&crcs[at..at + count]), payload });
            at += count;
        }
        Ok(())
    }

    fn is_own_at(&mut self, nid: u64, block: u64) -> Result<bool, StoreError> {
        let slot = self.slot(nid, block)?;
        self.is_own(nid, block, slot)
    }

    /// Reserves up to `wanted` blocks, near a device block unless that is 0.
    fn reserve(&mut self, near: u64, wanted: u64) -> Result<(u64, usize), PlanError> {
        // The plan's own reservations are busy and not used yet, but no checkpoint will free them.
        let own: u64 = self.plan.reserved.iter().map(|run| run.count).sum();
        let (state, owed) = (&*self.state, self.state.owed_blocks());
        let is_vague = owed > 0 && state.index_usage().0 > state.index_settled_bytes();
        let checkpoint_helps = state.alloc.waiting_blocks() > own || is_vague;
        // Who limits the index by itself has admitted the transaction, and waits rather than being refused.
        let owed = if checkpoint_helps || (state.limits_index && !self.removes) { owed } else { 0 };
        let keep = owed + if self.removes { 0 } else { RESERVE_BLOCKS };
        let alloc = &mut self.state.alloc;
        let run = if alloc.free_blocks() > keep {
            alloc.reserve_near(near, wanted.min(alloc.free_blocks() - keep))
        } else {
            None
        };
        match run {
            Some(run) => {
                self.plan.reserved.push(run);
                Ok((run.unit, run.count as usize))
            }
            None => {
                let free = (own + alloc.free_blocks().saturating_sub(keep)) * BLOCK_BYTES;
                let error = TransactionError::NoSpace { wanted: (own + wanted) * BLOCK_BYTES, free };
                Err(if checkpoint_helps { PlanError::AfterCheckpoint } else { PlanError::Refused(error) })
            }
        }
    }

    /// Plans to turn blocks into holes.
    pub(super) fn unmap(&mut self, nid: u64, block: u64, count: u64) -> Result<(), PlanError> {
        let mut found = false;
        for (number, blocks) in shards_of(block, count) {
            let key = (nid, number);
            let Some(mut shard) = self.shard(key)? else { continue };
            if shard.slots[blocks.clone()].iter().all(Slot::is_hole) {
                continue;
            }
            found = true;
            Arc::make_mut(&mut shard).slots[blocks].fill(Slot::HOLE);
            if !shard.is_empty() && (self.sharing.contains(&key) || self.state.is_common(&shard)?) {
                self.shard_copies += 1;
            }
            self.shards.insert(key, shard);
        }
        if found {
            self.push(Mutation::Unmap { nid, block, count });
        }
        Ok(())
    }

    /// Plans to make blocks of one object share those of another.
    pub(super) fn share(&mut self, from: (u64, u64), to: (u64, u64), count: u64) -> Result<(), PlanError> {
        // Read all slots first, because the ranges may overlap.
        let mut slots = Vec::with_capacity(count as usize);
        for (number, blocks) in shards_of(from.1, count) {
            let key = (from.0, number);
            let Some(shard) = self.shard(key)? else {
                slots.resize(slots.len() + blocks.len(), Slot::HOLE);
                continue;
            };
            let own = shard.slots[blocks.clone()].iter();
            slots.extend(own.map(|slot| Slot { shared: !slot.is_hole(), ..*slot }));
            self.put_slots(key, shard, &slots[slots.len() - blocks.len()..], blocks.start);
        }
        let (mut changes, mut rest) = (false, &slots[..]);
        for (number, blocks) in shards_of(to.1, count) {
            let (new, after) = rest.split_at(blocks.len());
            rest = after;
            let key = (to.0, number);
            let shard = self.shard(key)?.unwrap_or_default();
            if new.iter().chain(&shard.slots[blocks.clone()]).all(Slot::is_hole) {
                continue;
            }
            changes = true;
            self.put_slots(key, shard, new, blocks.start);
        }
        if changes {
            self.push(Mutation::Share {
                from_nid: from.0,
                from_block: from.1,
                nid: to.0,
                block: to.1,
                count,
            });
        }
        Ok(())
    }

    /// Sets slots that two objects share from now on.
    fn put_slots(&mut self, key: ShardKey, mut shard: Arc<Shard>, slots: &[Slot], first: usize) {
        self.sharing.insert(key);
        if shard.slots[first..first + slots.len()] != *slots {
            Arc::make_mut(&mut shard).slots[first..first + slots.len()].copy_from_slice(slots);
        }
        self.shards.insert(key, shard);
    }

    /// Plans the copy of a range. Whole blocks are shared if both sides have the same alignment.
    pub(super) fn clone_range(
        &mut self,
        (from, source, source_offset): (&Head, &ObjectId, u64),
        (to, target, target_offset): (&Head, &ObjectId, u64),
        len: u64,
    ) -> Result<(), PlanError> {
        let skew = source_offset % BLOCK_BYTES;
        let whole_from = source_offset.next_multiple_of(BLOCK_BYTES);
        let end = source_offset + len;
        // The source's last block can be shared to its end if the target has no data after it.
        let to_its_end = end >= from.size && target_offset + len >= to.size;
        let whole_end = if to_its_end { end.next_multiple_of(BLOCK_BYTES) } else { end - end % BLOCK_BYTES };
        if skew != target_offset % BLOCK_BYTES || whole_from >= whole_end {
            let copy = self.read_range(from, source, source_offset, len)?;
            return self.write(to, target, target_offset, &copy, None);
        }
        // Read before anything is written, because source and target may be the same object.
        let before = self.read_range(from, source, source_offset, whole_from - source_offset)?;
        let after = self.read_range(from, source, whole_end.min(end), end.saturating_sub(whole_end))?;
        let blocks = (whole_end - whole_from) / BLOCK_BYTES;
        let place = (target_offset + (whole_from - source_offset)) / BLOCK_BYTES;
        self.share((from.nid, whole_from / BLOCK_BYTES), (to.nid, place), blocks)?;
        self.write(to, target, target_offset, &before, None)?;
        self.write(to, target, target_offset + (whole_end.min(end) - source_offset), &after, None)
    }

    /// Content of a range, with zeros beyond the object's size.
    fn read_range(
        &mut self,
        head: &Head,
        object: &ObjectId,
        offset: u64,
        len: u64,
    ) -> Result<Bytes, PlanError> {
        let mut out = BytesMut::with_capacity(len as usize);
        let end = offset + len;
        let mut at = offset;
        while at < end {
            let (block, skew) = (at / BLOCK_BYTES, (at % BLOCK_BYTES) as usize);
            let count = (BLOCK - skew).min((end - at) as usize);
            let content = self.read(head, object, block)?;
            out.extend_from_slice(&content[skew..skew + count]);
            at += count as u64;
        }
        Ok(out.freeze())
    }
}
