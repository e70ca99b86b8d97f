//! Families: the same shard of several versions of an object, in one value of the index.

use super::codec::{Malformed, Put, Reader, put_varint};
use super::values::{InlineCrc, Shard, Slot};
use crate::limits::{SHARD_BLOCKS, UNITS_MAX};
use bytes::Bytes;

/// First byte of a family's encoding.
const VERSION: u8 = 2;
/// The same before level 4, when each run ended with its checksums.
const WITH_CHECKSUMS: u8 = 1;

/// A shard that is stored in a family.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Member {
    /// Number of the family.
    pub family: u64,
    /// Its bit in the masks of the family's blocks, below 64.
    pub bit: u8,
}

impl Member {
    /// First byte of the encoding, which tells it from the other values of the table `shards`.
    pub(crate) const KIND: u8 = 3;

    pub(crate) fn mask(self) -> u64 {
        1 << self.bit
    }

    /// Encodes it as a value of the index.
    pub fn encode(self) -> Vec<u8> {
        let mut out = vec![Self::KIND, self.bit];
        out.put_u64(self.family);
        out
    }

    /// Decodes a value of the index.
    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let (kind, bit, family) = (reader.u8()?, reader.u8()?, reader.number()?);
        reader.end()?;
        if kind == Self::KIND && u32::from(bit) < u64::BITS {
            Ok(Member { family, bit })
        } else {
            Err(Malformed)
        }
    }
}

/// A device block that some members of a family have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Block {
    pub unit: u64,
    /// One bit for each member that has it.
    pub members: u64,
    pub crc: InlineCrc,
    /// Position in the shard.
    pub place: u8,
    /// Whether something else than this entry may refer to the unit, so that it may have a reference count.
    pub counted: bool,
}

impl Block {
    /// The family's one reference to the unit.
    pub fn reference(&self) -> Slot {
        Slot { unit: self.unit, crc: self.crc, shared: self.counted }
    }

    /// Whether several members have it.
    pub fn is_joint(&self) -> bool {
        !self.members.is_power_of_two()
    }

    /// The block as a member sees it.
    pub fn slot(&self) -> Slot {
        Slot { shared: self.counted || self.is_joint(), ..self.reference() }
    }

    /// Whether both are encoded in one run.
    pub fn is_followed_by(&self, next: &Block) -> bool {
        (self.unit + 1, self.place.checked_add(1)) == (next.unit, Some(next.place))
            && (self.members, self.counted) == (next.members, next.counted)
    }
}

/// The blocks of up to 64 shards, each listed once with the members that have it. So a clone adds no entry, and a
/// write adds one, however much the versions share.
///
/// Invariants: blocks ascend by place, then unit. Each has a member, and a member has at most one block in a place.
/// A member without blocks does not exist. In the index, either all blocks have their checksums or none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Family {
    pub(crate) blocks: Vec<Block>,
}

impl Family {
    /// The bits of all members.
    pub(crate) fn members(&self) -> u64 {
        self.blocks.iter().fold(0, |all, block| all | block.members)
    }

    /// Index of a member's block in a place.
    pub(crate) fn find(&self, member: Member, place: usize) -> Option<usize> {
        let first = self.blocks.partition_point(|block| usize::from(block.place) < place);
        let mut here = self.blocks[first..].iter().take_while(|block| usize::from(block.place) == place);
        Some(first + here.position(|block| block.members & member.mask() != 0)?)
    }

    pub(crate) fn block(&self, member: Member, place: usize) -> Option<Block> {
        self.find(member, place).map(|at| self.blocks[at])
    }

    pub(crate) fn blocks_of(&self, member: Member) -> impl Iterator<Item = &Block> {
        self.blocks.iter().filter(move |block| block.members & member.mask() != 0)
    }

    pub(crate) fn shard(&self, member: Member) -> Shard {
        let mut shard = Shard::default();
        self.blocks_of(member).for_each(|block| shard.slots[usize::from(block.place)] = block.slot());
        shard
    }

    /// Gives `members` a block in a place where they have none. Returns whether the family had it already, so that
    /// the reference of `slot` is left over.
    pub(crate) fn add(&mut self, members: u64, place: usize, slot: Slot) -> bool {
        let (Slot { unit, crc, shared: counted }, place) = (slot, place as u8);
        let found = self.blocks.binary_search_by_key(&(place, unit), |block| (block.place, block.unit));
        match found {
            Ok(at) => self.blocks[at].members |= members,
            Err(at) => self.blocks.insert(at, Block { unit, members, crc, place, counted }),
        }
        found.is_ok()
    }

    /// Takes a member's block from it. Returns the family's reference if no other member has the block, or a hole.
    pub(crate) fn release(&mut self, member: Member, place: usize) -> Slot {
        let Some(at) = self.find(member, place) else { return Slot::HOLE };
        self.blocks[at].members &= !member.mask();
        if self.blocks[at].members == 0 { self.blocks.remove(at).reference() } else { Slot::HOLE }
    }

    /// Encodes it as a value of the index: runs in the order of the device, so that their distances are short.
    pub fn encode(&self) -> Vec<u8> {
        let mut blocks = self.blocks.clone();
        blocks.sort_unstable_by_key(|block| (block.unit, block.place));
        let mut out = Vec::with_capacity(16 + 6 * blocks.len());
        let has_checksums = blocks.first().is_some_and(|block| block.crc.get().is_some());
        out.put_u8(if has_checksums { WITH_CHECKSUMS } else { VERSION });
        let mut last_unit = 0;
        for run in blocks.chunk_by(Block::is_followed_by) {
            let (first, more) = (run[0], run.len() - 1);
            out.extend([first.place, more as u8]);
            put_varint(&mut out, (first.unit - last_unit) << 1 | u64::from(first.counted));
            put_varint(&mut out, first.members);
            if has_checksums {
                run.iter().for_each(|block| out.extend(block.crc.bytes()));
            }
            last_unit = run[more].unit;
        }
        out
    }

    /// Decodes a value of the index.
    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let version = reader.u8()?;
        if ![VERSION, WITH_CHECKSUMS].contains(&version) || reader.left() == 0 {
            return Err(Malformed);
        }
        let mut blocks: Vec<Block> = Vec::new();
        let mut taken = [0_u64; SHARD_BLOCKS];
        while reader.left() > 0 {
            let (place, more, word, members) =
                (reader.u8()?, reader.u8()?, reader.varint()?, reader.varint()?);
            let unit = blocks.last().map_or(0, |last| last.unit) + (word >> 1);
            let first = Block { unit, members, crc: InlineCrc::NONE, place, counted: word & 1 == 1 };
            // Every state has exactly one encoding.
            let is_next =
                |last: &Block| (last.unit, last.place) < (unit, place) && !last.is_followed_by(&first);
            if unit == 0
                || unit + u64::from(more) >= UNITS_MAX
                || members == 0
                || !blocks.last().is_none_or(is_next)
            {
                return Err(Malformed);
            }
            for (unit, place) in (unit..).zip(place..=place.checked_add(more).ok_or(Malformed)?) {
                if taken[usize::from(place)] & members != 0 {
                    return Err(Malformed);
                }
                taken[usize::from(place)] |= members;
                let crc = if version == WITH_CHECKSUMS { reader.u32()?.into() } else { InlineCrc::NONE };
                blocks.push(Block { unit, place, crc, ..first });
            }
        }
        blocks.sort_by_key(|block| block.place);
        blocks.shrink_to_fit();
        Ok(Family { blocks })
    }
}
