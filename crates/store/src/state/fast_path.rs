//! The state's part of the fast path for writes. Head and shard are changed where they are cached.

use super::plan::Plan;
use super::{Misfit, State, shard_of};
use crate::device::fetch;
use crate::fast_write::FastWrite;
use crate::format::mutation::{put_head, put_journal, put_map};
use crate::format::values::Slot;
use crate::index::Stored;
use crate::limits::{BLOCK_BYTES, JOURNAL_ENTRY_BYTES_MAX, OBJECT_BYTES_MAX};
use crate::size::{fast_write_bytes, is_direct, overwrite_bytes, record_bytes};
use bytes::Bytes;
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::Arc;

/// The cached head that a fast-path write changes.
#[derive(Debug)]
pub struct FastTarget {
    pub key: Bytes,
    /// The bytes for which a read gets another result.
    pub written: Range<u64>,
    nid: u64,
    /// Its place in the cache, and those of the two attributes in it.
    place: usize,
    values: [usize; 2],
    /// Upper bound of the bytes that head and journal take in a record.
    record_bytes: usize,
}

/// The usual case: a few whole blocks that are adjacent and not shared keep their place.
#[derive(Debug)]
pub struct Overwrite<'a> {
    /// First device block.
    pub unit: u64,
    /// As [`Plan::record_bytes`].
    pub record_bytes: usize,
    crcs: &'a [u32],
}

impl State {
    /// Returns `None` if the write needs more than memory, or may have to be rejected.
    #[inline]
    pub fn fast_target(&mut self, write: &FastWrite) -> Option<FastTarget> {
        let FastWrite { pg, object, offset, data, xattrs: [first, second], journal, .. } = write;
        let end = offset.saturating_add(data.len() as u64);
        let is_valid = !self.limits_index
            && end <= OBJECT_BYTES_MAX
            && journal.bytes() <= JOURNAL_ENTRY_BYTES_MAX
            && self.may_append(*pg, journal)
            && self.spans.get(pg).is_none_or(|span| span.admits(*pg, object.hash));
        let (place, key, head) = self.cached_head(*pg, object).filter(|_| is_valid)?;
        Some(FastTarget {
            values: head.xattrs.places_for([(first.0, first.1.len()), (second.0, second.1.len())])?,
            key: key.clone(),
            written: head.size.min(*offset)..end,
            nid: head.nid,
            place,
            record_bytes: fast_write_bytes(key, head, journal),
        })
    }

    #[inline]
    pub fn plan_overwrite<'a>(
        &mut self,
        target: &FastTarget,
        write: &'a FastWrite,
        record_bytes_max: usize,
    ) -> Option<Overwrite<'a>> {
        let (crcs, len) = (write.checksums.as_deref()?, write.data.len());
        let is_whole = write.offset.is_multiple_of(BLOCK_BYTES) && len == crcs.len() * BLOCK_BYTES as usize;
        let record_bytes = overwrite_bytes(crcs.len()) + target.record_bytes;
        if !self.has_extents
            || !is_whole
            || is_direct(len, 0, record_bytes_max)
            || record_bytes > record_bytes_max
        {
            return None;
        }
        let (unit, has_checksums) = self.own_run(target.nid, write.offset / BLOCK_BYTES, crcs.len())?;
        (!has_checksums).then_some(Overwrite { unit, record_bytes, crcs })
    }

    /// Applies the blocks of an overwrite as part of transaction `seq`, and appends their mutation to `out`.
    #[inline]
    pub fn apply_overwrite(
        &mut self,
        target: &FastTarget,
        write: &FastWrite,
        &Overwrite { unit, crcs, .. }: &Overwrite<'_>,
        seq: u64,
        out: &mut Vec<u8>,
    ) {
        let block = write.offset / BLOCK_BYTES;
        put_map(out, [target.nid, block, unit], crcs, true);
        self.outdate_copies(target.nid, block, crcs.len() as u64);
        self.forget_content(unit, crcs.len() as u64);
        self.checksums.set(unit, crcs);
        self.keep_logged(unit, crcs, &write.data, seq);
    }

    /// Plans the blocks of a write that is no [`Overwrite`].
    #[inline(never)]
    pub fn plan_fast_write(
        &mut self,
        target: &FastTarget,
        write: &FastWrite,
        record_bytes_max: usize,
    ) -> Option<Plan> {
        let head = Arc::clone(self.cached_head(write.pg, &write.object)?.2);
        let mut plan = fetch::attempt(|| self.plan_blocks(&head, write, record_bytes_max)).ok()?.ok()?;
        plan.record_bytes = record_bytes(&plan.mutations) + target.record_bytes;
        if plan.record_bytes > record_bytes_max {
            self.abandon(plan);
            return None;
        }
        plan.keys.push(target.key.clone());
        plan.written = Some(target.written.clone());
        Some(plan)
    }

    /// The first unit of cached blocks that are adjacent and not shared, and whether their entry has their checksums.
    #[inline(always)]
    fn own_run(&mut self, nid: u64, block: u64, count: usize) -> Option<(u64, bool)> {
        let (number, first) = shard_of(block);
        let slots: SmallVec<Slot, 4> = match &**self.shards.shard((nid, number))?.1 {
            Stored::Extents(extents) => return Some((extents.own_run(first..first + count)?, false)),
            Stored::Whole(shard) => shard.slots.get(first..first + count)?.into(),
            Stored::Member(member) => {
                let family = self.families.find(&member.family)?.1?;
                let slot = |place| Some(family.block(*member, place)?.slot());
                (first..first + count).map(slot).collect::<Option<_>>()?
            }
        };
        let Slot { unit, crc, .. } = *slots.first()?;
        is_own_run(&slots, unit).then_some((unit, crc.get().is_some()))
    }

    /// Handles a mutation that changes only the checksums of blocks, as far as their shard has these. Returns whether
    /// it was one.
    pub(super) fn overwrite(&mut self, nid: u64, block: u64, unit: u64, crcs: &[u32]) -> bool {
        if self.has_extents {
            return self.own_run(nid, block, crcs.len()) == Some((unit, false));
        }
        let (number, first) = shard_of(block);
        let Some((place, _)) = self.shards.shard((nid, number)) else { return false };
        let edited = self.shards.edit(place, self.generation, |_, stored| {
            // A checkpoint that shares the shard must keep its own version.
            let Stored::Whole(shard) = Arc::get_mut(stored)? else { return None };
            let shard = Arc::get_mut(shard).filter(|shard| shard.common.is_none())?;
            let slots = shard.slots.get_mut(first..first + crcs.len())?;
            is_own_run(slots, unit)
                .then(|| slots.iter_mut().zip(crcs).for_each(|(slot, crc)| slot.crc = (*crc).into()))
        });
        edited.is_some()
    }

    /// Applies the rest of a planned write, which is its head and its journal, and appends their mutations to `out`.
    #[inline(always)]
    pub fn finish_fast_write(
        &mut self,
        target: &FastTarget,
        write: &FastWrite,
        out: &mut Vec<u8>,
    ) -> Result<(), Misfit> {
        let FastWrite { pg, xattrs, journal, .. } = write;
        let edited = self.heads.edit(
            target.place,
            self.generation,
            #[inline(always)]
            |key, head| {
                (key.as_ptr() == target.key.as_ptr()).then_some(())?;
                let head = Arc::make_mut(head);
                head.size = head.size.max(target.written.end);
                head.xattrs.overwrite(target.values[0], &xattrs[0].1);
                head.xattrs.overwrite(target.values[1], &xattrs[1].1);
                put_head(out, key, head);
                Some(())
            },
        );
        edited.ok_or(Misfit::Contradiction("its object has changed since it was planned"))?;
        let (header, entry) = journal.header_and_entry();
        put_journal(out, pg, [journal.first, journal.at + 1, journal.at], header, &[entry]);
        self.append_to_journal(*pg, journal);
        Ok(())
    }
}

fn is_own_run(slots: &[Slot], unit: u64) -> bool {
    slots.iter().zip(unit..).all(|(slot, unit)| slot.unit == unit && !slot.shared && !slot.is_hole())
}
