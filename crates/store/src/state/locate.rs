//! Finds the places and the checksums of an object's blocks.

use super::cache::Cache;
use super::{State, shard_of, shards_of};
use crate::error::{ReadError, StoreError};
use crate::format::family::Block;
use crate::format::values::{Shard, ShardKey, Slot};
use crate::index::Stored;
use crate::limits::BLOCK_BYTES;
use bytes::Bytes;
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::Arc;

/// A [`Slot`] with its checksum, which is 0 for a hole.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Located {
    pub unit: u64,
    pub crc: u32,
    pub shared: bool,
}

impl Located {
    pub fn is_hole(&self) -> bool {
        self.unit == 0
    }

    fn new(Slot { unit, shared, .. }: Slot, crc: u32) -> Located {
        Located { unit, crc, shared }
    }
}

impl From<Located> for Slot {
    fn from(Located { unit, crc, shared }: Located) -> Slot {
        Slot { unit, crc: crc.into(), shared }
    }
}

impl State {
    /// The stored form of a shard; `None` if the object has no blocks there.
    pub fn stored(&mut self, key: ShardKey) -> Result<Option<Arc<Stored>>, StoreError> {
        if let Some((_, stored)) = self.shards.shard(key) {
            return Ok(Some(Arc::clone(stored)));
        }
        let snapshot = &self.snapshot;
        self.shards.get(&key, || snapshot.shard(key))
    }

    /// A shard of an object; `None` if the object has no blocks there.
    pub fn shard(&mut self, nid: u64, number: u32) -> Result<Option<Arc<Shard>>, StoreError> {
        let Some(stored) = self.stored((nid, number))? else { return Ok(None) };
        Ok(Some(match &*stored {
            Stored::Extents(extents) => Arc::new(extents.shard()),
            Stored::Member(member) => Arc::new(self.family(member.family)?.shard(*member)),
            Stored::Whole(shard) => Arc::clone(shard),
        }))
    }

    /// Location of an object's block.
    pub fn slot(&mut self, nid: u64, block: u64) -> Result<Slot, StoreError> {
        let (number, place) = shard_of(block);
        Ok(match self.stored((nid, number))?.as_deref() {
            None => Slot::HOLE,
            Some(Stored::Extents(extents)) => extents.slot(place),
            Some(Stored::Member(member)) => slot_of(self.family(member.family)?.block(*member, place)),
            Some(Stored::Whole(shard)) => shard.slots[place],
        })
    }

    /// Locations of an object's blocks.
    #[inline]
    pub fn slots(&mut self, nid: u64, blocks: Range<u64>) -> Result<SmallVec<Slot, 4>, StoreError> {
        let mut slots = SmallVec::new();
        for (number, places) in shards_of(blocks.start, blocks.end - blocks.start) {
            match self.stored((nid, number))?.as_deref() {
                None => slots.extend(places.map(|_| Slot::HOLE)),
                Some(Stored::Extents(extents)) => places.for_each(|place| slots.push(extents.slot(place))),
                Some(Stored::Member(member)) => {
                    let family = self.family(member.family)?;
                    slots.extend(places.map(|place| slot_of(family.block(*member, place))));
                }
                Some(Stored::Whole(shard)) => slots.extend_from_slice_copy(&shard.slots[places]),
            }
        }
        Ok(slots)
    }

    /// A slot with its checksum, if that is in memory.
    #[inline]
    pub fn cached(&mut self, slot: Slot) -> Option<Located> {
        let crc = if slot.is_hole() { Some(0) } else { slot.crc.get() };
        Some(Located::new(slot, crc.or_else(|| self.checksums.get(slot.unit))?))
    }

    /// A slot with its checksum.
    pub fn located(&mut self, slot: Slot) -> Result<Located, StoreError> {
        if let Some(located) = self.cached(slot) {
            return Ok(located);
        }
        let bound_bytes = self.divide_memory();
        Ok(Located::new(slot, self.checksums.read(slot.unit, &self.snapshot, bound_bytes)?))
    }

    /// Locations and checksums of an object's blocks.
    pub fn locate(&mut self, nid: u64, blocks: Range<u64>) -> Result<SmallVec<Located, 4>, StoreError> {
        self.slots(nid, blocks)?.into_iter().map(|slot| self.located(slot)).collect()
    }

    /// Reads and verifies a block, from memory or from the device. `what` provides the object's
    /// name and the byte offset for errors.
    pub fn read_block(
        &mut self,
        slot: Slot,
        what: impl FnOnce() -> (Box<str>, u64),
    ) -> Result<Bytes, ReadError> {
        if slot.is_hole() {
            return Ok(Bytes::from_static(&[0; BLOCK_BYTES as usize]));
        }
        if let Some(data) = self.pending.get(slot.unit) {
            return Ok(data);
        }
        if let Some((first, data)) = self.arriving.range(..=slot.unit).next_back() {
            let at = ((slot.unit - first) * BLOCK_BYTES) as usize;
            if at < data.len() {
                return Ok(data.slice(at..at + BLOCK_BYTES as usize));
            }
        }
        let slot = self.located(slot)?;
        let (device_offset, content_at) = (slot.unit * BLOCK_BYTES, self.content_offset(slot.unit));
        let (start, len) = self.sectors(content_at, BLOCK_BYTES as usize);
        let (mut sectors, skew) = (vec![0; len], (content_at - start) as usize);
        let content = skew..skew + BLOCK_BYTES as usize;
        let read =
            self.device.read(start, &mut sectors, |data| crc32fast::hash(&data[content.clone()]) == slot.crc);
        if let Err(source) = read.map_err(StoreError::from)? {
            let (object, offset) = what();
            return Err(ReadError::Device { object, offset, device_offset, source: Arc::new(source) });
        }
        let block = Bytes::from(sectors).slice(content);
        let found = crc32fast::hash(&block);
        if found != slot.crc {
            let (object, offset) = what();
            return Err(ReadError::Corrupt { object, offset, device_offset, expected: slot.crc, found });
        }
        Ok(block)
    }
}

fn slot_of(block: Option<Block>) -> Slot {
    block.map_or(Slot::HOLE, |block| block.slot())
}

impl Cache<ShardKey, Stored> {
    #[inline]
    pub(super) fn shard(&mut self, key: ShardKey) -> Option<(usize, &Arc<Stored>)> {
        let (place, _, shard) =
            self.guess(key.0 << 12 | u64::from(key.1), |own| *own == key, |places| places.get(&key))?;
        Some((place, shard))
    }
}
