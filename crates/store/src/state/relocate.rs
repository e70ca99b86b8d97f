//! Moves blocks to other places on the device. No content changes.

use super::family::RUN_BYTES;
use super::{Located, Misfit, State, shards_of};
use crate::error::StoreError;
use crate::format::values::Slot;
use crate::index::Stored;
use std::ops::Range;

/// Blocks of an object that are being copied in order to move them.
#[derive(Debug)]
pub struct Copying {
    pub nid: u64,
    pub blocks: Range<u64>,
}

impl State {
    /// Ends the copies that a change of blocks makes outdated.
    #[inline(always)]
    pub(super) fn outdate_copies(&mut self, nid: u64, block: u64, count: u64) {
        if self.copying.is_empty() {
            return;
        }
        let is_apart = |blocks: &Range<u64>| blocks.end <= block || block + count <= blocks.start;
        self.copying.retain(|_, copy| copy.nid != nid || is_apart(&copy.blocks));
    }

    /// Whether all references to these blocks can be found, because they are in the object's shards or families.
    pub fn can_move(&mut self, nid: u64, blocks: &Range<u64>) -> Result<bool, StoreError> {
        for (number, places) in shards_of(blocks.start, blocks.end - blocks.start) {
            let references: Vec<Slot> = match self.stored((nid, number))?.as_deref() {
                None => continue,
                Some(Stored::Extents(extents)) => places.map(|place| extents.slot(place)).collect(),
                Some(Stored::Whole(shard)) if self.is_common(shard)? => return Ok(false),
                Some(Stored::Whole(shard)) => shard.slots[places].to_vec(),
                Some(Stored::Member(member)) => {
                    let family = self.family(member.family)?;
                    places.filter_map(|place| Some(family.block(*member, place)?.reference())).collect()
                }
            };
            for slot in references.iter().filter(|slot| slot.shared) {
                if self.refs(slot.unit)? > 1 {
                    return Ok(false);
                }
            }
        }
        // The move takes the checksums along, and must not wait for them.
        self.locate(nid, blocks.clone()).map(|_| true)
    }

    /// Applies [`Mutation::Move`](crate::format::mutation::Mutation::Move).
    pub(super) fn relocate(&mut self, nid: u64, block: u64, unit: u64, count: u64) -> Result<(), Misfit> {
        const HOLE: Misfit = Misfit::Contradiction("it moves a hole");
        self.forget_content(unit, count);
        let mut done = 0;
        for (number, places) in shards_of(block, count) {
            let (first, units) = (block + done, unit + done..);
            done += places.len() as u64;
            let old = self.locate(nid, first..block + done)?;
            let moved = |(old, unit): (&Located, u64)| {
                (!old.is_hole()).then_some(Slot { unit, crc: old.crc.into(), shared: false })
            };
            let slots: Vec<Slot> = old.iter().zip(units).map(moved).collect::<Option<_>>().ok_or(HOLE)?;
            let Some(member) = self.member((nid, number))? else {
                self.replace(nid, first, &slots, true)?;
                continue;
            };
            let (first_freed, mut family) = (self.freed.len(), self.take_family(member.family)?);
            for (place, new) in places.zip(slots) {
                let old = family.remove(member, place).ok_or(HOLE)?;
                self.exchange(old.reference(), new, true)?;
                family.add(old.members, place, new);
                // The blocks that stay may be further apart.
                self.added_bytes += RUN_BYTES / 4;
            }
            self.forget_freed(first_freed);
            self.put_family(member.family, family);
        }
        Ok(())
    }
}
