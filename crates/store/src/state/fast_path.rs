//! The state's part of the fast path for writes. Head and shard are changed where they are cached.

use super::plan::Plan;
use super::{Misfit, State, shard_of};
use crate::device::fetch;
use crate::fast_write::FastWrite;
use crate::format::mutation::{Mutation, put_head, put_journal};
use crate::format::values::Slot;
use crate::index::Stored;
use crate::limits::{BLOCK_BYTES, JOURNAL_ENTRY_BYTES_MAX, OBJECT_BYTES_MAX};
use crate::size::{fast_write_bytes, is_direct, record_bytes};
use smallvec::SmallVec;
use std::sync::Arc;

impl State {
    /// Plans the blocks of a write. Returns `None` if it needs more than memory, or may have to be rejected.
    pub fn plan_fast_write(&mut self, write: &FastWrite, record_bytes_max: usize) -> Option<Plan> {
        let FastWrite { pg, object, offset, data, xattrs, journal, .. } = write;
        let is_valid = !self.limits_index
            && offset.saturating_add(data.len() as u64) <= OBJECT_BYTES_MAX
            && journal.bytes() <= JOURNAL_ENTRY_BYTES_MAX
            && journal.fits(&self.journal(*pg)?.range())
            && self.span(*pg).admits(*pg, object.hash);
        let (place, key, head) = self.cached_head(*pg, object).filter(|_| is_valid)?;
        let values = head.xattrs.places_for(xattrs.each_ref().map(|(name, value)| (*name, value.len())))?;
        let written = head.size.min(*offset)..offset + data.len() as u64;
        let (places, bytes, key, nid) =
            ((place, values), fast_write_bytes(key, head, journal), key.clone(), head.nid);
        let mut plan = match self.plan_overwrite(nid, write, record_bytes_max) {
            Some(plan) => plan,
            None => {
                let head = Arc::clone(self.cached_head(*pg, object)?.2);
                fetch::attempt(|| self.plan_blocks(&head, write, record_bytes_max)).ok()?.ok()?
            }
        };
        (plan.places, plan.record_bytes) = (places, record_bytes(&plan.mutations) + bytes);
        if plan.record_bytes > record_bytes_max {
            self.abandon(plan);
            return None;
        }
        plan.keys.push(key);
        plan.written = Some(written);
        Some(plan)
    }

    /// The usual case: a few whole blocks that are adjacent and not shared keep their place.
    fn plan_overwrite(&mut self, nid: u64, write: &FastWrite, record_bytes_max: usize) -> Option<Plan> {
        let (crcs, len, block) = (write.checksums.as_ref()?, write.data.len(), write.offset / BLOCK_BYTES);
        let is_whole = write.offset.is_multiple_of(BLOCK_BYTES) && len == crcs.len() * BLOCK_BYTES as usize;
        if !is_whole || is_direct(len, 0, record_bytes_max) {
            return None;
        }
        self.own_run(nid, block, crcs.len()).map(|(unit, _)| {
            let mut mutations = std::mem::take(&mut self.spare_mutations);
            mutations.push(Mutation::Map {
                nid,
                block,
                unit,
                crcs: crcs.clone(),
                payload: Some(write.data.clone()),
            });
            Plan { mutations, logged_bytes: len, ..Plan::default() }
        })
    }

    /// The first unit of cached blocks that are adjacent and not shared, and whether their entry has their checksums.
    #[inline]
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
    pub fn finish_fast_write(
        &mut self,
        plan: &Plan,
        write: &FastWrite,
        out: &mut Vec<u8>,
    ) -> Result<(), Misfit> {
        let (place, [first, second]) = plan.places;
        let edited = self.heads.edit(place, self.generation, |key, head| {
            (key.as_ptr() == plan.keys[0].as_ptr()).then(|| {
                let head = Arc::make_mut(head);
                head.size = head.size.max(write.offset + write.data.len() as u64);
                head.xattrs.overwrite([(first, &write.xattrs[0].1), (second, &write.xattrs[1].1)]);
                put_head(out, key, head);
            })
        });
        edited.ok_or(Misfit::Contradiction("its object has changed since it was planned"))?;
        put_journal(out, &write.pg, &write.journal);
        self.change_journal(write.pg, &write.journal)
    }
}

fn is_own_run(slots: &[Slot], unit: u64) -> bool {
    slots.iter().zip(unit..).all(|(slot, unit)| slot.unit == unit && !slot.shared && !slot.is_hole())
}
