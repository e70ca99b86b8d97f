//! Changes of families. An object joins one when it comes to share blocks in the same places, and leaves it when
//! it has changed the last of them.
//!
//! A family holds one reference to each of its blocks. Which blocks are shared or freed does not depend on the form
//! of their shards, so a log can be replayed with families that was written without them.

use super::{Misfit, State, shard_of};
use crate::error::StoreError;
use crate::format::family::{Block, Family, Member};
use crate::format::values::{Shard, ShardKey, Slot};
use crate::index::{Stored, damaged_family};
use crate::limits::SHARD_BLOCKS;
use std::ops::Range;
use std::sync::Arc;

/// Number of blocks from which on a family takes no more members. A checkpoint rewrites all for a change of one.
const BLOCKS_MAX: usize = 8 * SHARD_BLOCKS;
/// Most bytes of an encoded run, without its checksums.
pub(super) const RUN_BYTES: u64 = 20;

impl State {
    /// A family that a shard refers to.
    pub fn family(&mut self, number: u64) -> Result<Arc<Family>, StoreError> {
        self.divide_memory();
        let snapshot = &self.snapshot;
        self.families.get(&number, || snapshot.family(number))?.ok_or_else(|| damaged_family(number))
    }

    /// As [`Self::family`], for a change. The caller must then call [`Self::put_family`].
    pub(super) fn take_family(&mut self, number: u64) -> Result<Family, StoreError> {
        let snapshot = &self.snapshot;
        let family = self.families.take(&number, || snapshot.family(number))?;
        family.map(Arc::unwrap_or_clone).ok_or_else(|| damaged_family(number))
    }

    pub(super) fn put_family(&mut self, number: u64, mut family: Family) {
        if self.has_extents {
            family.take_checksums(|unit, crc| self.take_over(unit, crc));
        }
        let (runs, dirty) = (family.run_count(), self.families.dirty_len());
        family.shrink();
        self.families.put(number, (runs > 0).then(|| Arc::new(family)), self.generation);
        self.dirty_family_runs += (self.families.dirty_len() - dirty) * runs.max(SHARD_BLOCKS);
        // Runs are split at both ends of a change.
        self.added_bytes += 4 * RUN_BYTES;
    }

    /// The place of a shard in its family, if it has one.
    pub fn member(&mut self, key: ShardKey) -> Result<Option<Member>, StoreError> {
        Ok(if let Some(Stored::Member(member)) = self.stored(key)?.as_deref() { Some(*member) } else { None })
    }

    fn put_member(&mut self, key: ShardKey, member: Member) {
        self.added_bytes += 32;
        self.shards.put(key, Some(Arc::new(Stored::Member(member))), self.generation);
    }

    /// Number of other members of its family that have a block of an object.
    pub fn relatives(&mut self, nid: u64, block: u64) -> Result<u32, StoreError> {
        let (number, place) = shard_of(block);
        let Some(member) = self.member((nid, number))? else { return Ok(0) };
        let block = self.family(member.family)?.block(member, place);
        Ok(block.map_or(0, |block| block.members.count_ones() - 1))
    }

    /// Takes a shard for a change, out of its family if it has one. The caller must then put it back.
    pub(super) fn take_shard(&mut self, key: ShardKey) -> Result<Option<Arc<Shard>>, StoreError> {
        let snapshot = &self.snapshot;
        let member = match self.shards.take(&key, || snapshot.shard(key))?.map(Arc::unwrap_or_clone) {
            None => return Ok(None),
            Some(Stored::Extents(extents)) => return Ok(Some(Arc::new(extents.shard()))),
            Some(Stored::Whole(shard)) => return Ok(Some(shard)),
            Some(Stored::Member(member)) => member,
        };
        let mut family = self.take_family(member.family)?;
        let shard = family.shard(member);
        for block in family.blocks_of(member, 0..SHARD_BLOCKS) {
            if block.is_joint() {
                self.add_ref(block.unit, if block.counted { self.refs(block.unit)? } else { 1 });
            }
            self.added_bytes += 14;
        }
        family.dismiss(member);
        self.put_family(member.family, family);
        Ok(Some(Arc::new(shard)))
    }

    /// [`Self::replace`] within one shard that is a member of a family.
    pub(super) fn replace_in_family(
        &mut self,
        (key, member): (ShardKey, Member),
        first: usize,
        slots: &[Slot],
        discard: bool,
    ) -> Result<(), Misfit> {
        let mut family = self.take_family(member.family)?;
        for (place, new) in (first..).zip(slots) {
            if crate::Canary::EarlySharedFree.is_on()
                && let Some(joint) = family.block(member, place).filter(Block::is_joint)
            {
                self.let_go(joint.reference(), discard)?;
            }
            // A joint block stays in use, so that writing over it is found to be a contradiction.
            self.exchange(family.release(member, place), *new, discard)?;
            if !new.is_hole() {
                family.add(member.mask(), place, *new);
            }
        }
        let stays = family.has_joint(member);
        let is_empty = family.members() & member.mask() == 0;
        self.put_family(member.family, family);
        if is_empty {
            self.put_shard(key, Arc::default());
        } else if !stays {
            let shard = self.take_shard(key)?.unwrap_or_default();
            self.put_shard(key, shard);
        }
        Ok(())
    }

    /// Gives a shard the blocks that another object has in the same `places`, as a member of its family. Returns
    /// `false`, and does nothing, if the store has no families or the source is a common shard of several objects.
    pub(super) fn share_in_family(
        &mut self,
        from: ShardKey,
        to: ShardKey,
        places: Range<usize>,
    ) -> Result<bool, Misfit> {
        let source = self.shard(from.0, from.1)?.unwrap_or_default();
        if !self.is_upgraded || self.is_common(&source)? {
            return Ok(false);
        }
        let related = self.member(from)?.zip(self.member(to)?).filter(|(from, to)| from.family == to.family);
        let is_empty = source.slots[places.clone()].iter().all(Slot::is_hole);
        if is_empty || related.is_none() {
            let first = u64::from(to.1) * SHARD_BLOCKS as u64 + places.start as u64;
            self.replace(to.0, first, &[Slot::HOLE; SHARD_BLOCKS][places.clone()], true)?;
        }
        if is_empty {
            return Ok(true);
        }
        let (from, to, mut family) = match related {
            Some((from, to)) => (from, to, self.take_family(from.family)?),
            None => {
                let (from, mut family) = self.take_open_family(from)?;
                (from, self.join(to, from.family, &mut family)?, family)
            }
        };
        let (first_freed, mut last) = (self.freed.len(), None::<Block>);
        if related.is_some() {
            for place in places.clone() {
                self.let_go(family.release(to, place), true)?;
            }
        }
        family.share(from, to, places.clone());
        for block in family.blocks_of(from, places) {
            // The mask of each run may get longer.
            if !last.replace(block).is_some_and(|last| last.is_followed_by(&block)) {
                self.added_bytes += RUN_BYTES / 2;
            }
        }
        self.forget_freed(first_freed);
        self.put_family(from.family, family);
        Ok(true)
    }

    /// Takes the family of a shard if that has room for another member. Otherwise the shard starts a new one.
    fn take_open_family(&mut self, key: ShardKey) -> Result<(Member, Family), Misfit> {
        if let Some(member) = self.member(key)? {
            let has_room =
                |family: Arc<Family>| family.members() != u64::MAX && family.block_count() < BLOCKS_MAX;
            if has_room(self.family(member.family)?) {
                return Ok((member, self.take_family(member.family)?));
            }
        }
        let (number, mut family) = (self.next_family, Family::default());
        self.next_family += 1;
        Ok((self.join(key, number, &mut family)?, family))
    }

    /// Moves a shard with its blocks into a family.
    fn join(&mut self, key: ShardKey, number: u64, family: &mut Family) -> Result<Member, Misfit> {
        let member = Member { family: number, bit: family.members().trailing_ones() as u8 };
        if let Some(mut shard) = self.take_shard(key)? {
            self.unshare(&mut shard, 0..0)?;
            for (place, slot) in shard.slots.iter().enumerate().filter(|(_, slot)| !slot.is_hole()) {
                if family.add(member.mask(), place, *slot) {
                    self.let_go(*slot, false)?;
                }
            }
            let runs = shard.slots.chunk_by(|a, b| b.is_hole() || a.unit + 1 == b.unit).count();
            self.added_bytes += RUN_BYTES * runs as u64;
        }
        self.put_member(key, member);
        Ok(member)
    }
}
