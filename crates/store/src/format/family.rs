//! Families: the same shard of several versions of an object, in one value of the index.

use super::codec::{Malformed, Put, Reader, put_varint};
use super::values::{InlineCrc, Shard, Slot};
use crate::limits::{SHARD_BLOCKS, UNITS_MAX};
use bytes::Bytes;
use std::ops::Range;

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

/// Blocks that follow each other. One with a checksum stays alone.
#[derive(Clone, Copy, Debug)]
struct Run {
    unit: u64,
    members: u64,
    crc: InlineCrc,
    /// Places of its first and its last block.
    first: u8,
    last: u8,
    counted: bool,
}

impl From<Block> for Run {
    fn from(Block { unit, members, crc, place, counted }: Block) -> Run {
        Run { unit, members, crc, first: place, last: place, counted }
    }
}

impl Run {
    fn block(&self, place: u8) -> Block {
        let Run { members, crc, counted, .. } = *self;
        Block { unit: self.unit + u64::from(place - self.first), members, crc, place, counted }
    }

    fn blocks(self) -> impl Iterator<Item = Block> {
        (self.first..=self.last).map(move |place| self.block(place))
    }

    fn is_followed_by(&self, next: &Run) -> bool {
        self.block(self.last).is_followed_by(&next.block(next.first))
    }

    fn can_grow_by(&self, next: &Run) -> bool {
        self.is_followed_by(next) && (self.crc, next.crc) == (InlineCrc::NONE, InlineCrc::NONE)
    }

    fn within(&self, places: Range<usize>) -> Option<Run> {
        let (first, end) = (places.start.max(self.first.into()), places.end.min(usize::from(self.last) + 1));
        (first < end).then(|| Run { last: (end - 1) as u8, ..self.block(first as u8).into() })
    }
}

/// The blocks of up to 64 shards, each listed once with the members that have it. So a clone adds no entry, and a
/// write adds one, however much the versions share.
///
/// Invariants: each block has a member, and a member has at most one block in a place. A member without blocks does not
/// exist. In the index, either all blocks have their checksums or none.
#[derive(Clone, Debug, Default)]
pub struct Family {
    /// By their first places.
    runs: Vec<Run>,
    /// No run has more blocks after its first. This limits searches where runs are short and many.
    span: u8,
}

impl PartialEq for Family {
    fn eq(&self, other: &Family) -> bool {
        self.encode() == other.encode()
    }
}

impl Family {
    /// The bits of all members.
    pub(crate) fn members(&self) -> u64 {
        self.runs.iter().fold(0, |all, run| all | run.members)
    }

    pub(crate) fn block_count(&self) -> usize {
        self.runs.iter().map(|run| usize::from(run.last - run.first) + 1).sum()
    }

    pub(crate) fn run_count(&self) -> usize {
        self.runs.len()
    }

    /// Memory beyond that of the value itself, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.runs.capacity() * size_of::<Run>()
    }

    pub(crate) fn shrink(&mut self) {
        self.runs.shrink_to(self.runs.len() + self.runs.len() / 8);
    }

    /// Index of the last run that begins at or before a place, may reach it, and is wanted.
    #[inline]
    fn last_before(&self, place: u8, is_wanted: impl Fn(&Run) -> bool) -> Option<usize> {
        let before = &self.runs[..self.runs.partition_point(|run| run.first <= place)];
        let mut near = before.iter().enumerate().rev().take_while(|(_, run)| place - run.first <= self.span);
        near.find(|(_, run)| is_wanted(run)).map(|(at, _)| at)
    }

    /// Index of the run with the block that one of `members` has in a place.
    #[inline]
    fn find(&self, members: u64, place: u8) -> Option<usize> {
        self.last_before(place, |run| run.members & members != 0).filter(|at| place <= self.runs[*at].last)
    }

    #[inline]
    pub(crate) fn block(&self, member: Member, place: usize) -> Option<Block> {
        self.find(member.mask(), place as u8).map(|at| self.runs[at].block(place as u8))
    }

    /// A member's blocks in some places, ascending.
    pub(crate) fn blocks_of(&self, member: Member, places: Range<usize>) -> impl Iterator<Item = Block> {
        let own = self.runs.iter().filter(move |run| run.members & member.mask() != 0);
        own.filter_map(move |run| run.within(places.clone())).flat_map(Run::blocks)
    }

    /// Whether a member has a block together with another.
    pub(crate) fn has_joint(&self, member: Member) -> bool {
        self.runs.iter().any(|run| run.members & member.mask() != 0 && run.members != member.mask())
    }

    pub(crate) fn shard(&self, member: Member) -> Shard {
        let mut shard = Shard::default();
        for block in self.blocks_of(member, 0..SHARD_BLOCKS) {
            shard.slots[usize::from(block.place)] = block.slot();
        }
        shard
    }

    /// Adds a run in places where its members have no block, and joins it with its neighbours.
    fn insert(&mut self, mut run: Run) {
        let next = self.runs.partition_point(|other| other.first <= run.last);
        let mut adjacent = self.runs[next..].iter().take_while(|other| other.first - 1 == run.last);
        if let Some(at) = adjacent.position(|other| run.can_grow_by(other)) {
            run.last = self.runs.remove(next + at).last;
        }
        let previous = run.first.checked_sub(1).and_then(|place| self.find(run.members, place));
        match previous.filter(|at| self.runs[*at].can_grow_by(&run)) {
            Some(at) => {
                self.runs[at].last = run.last;
                run = self.runs[at];
            }
            None => self.runs.insert(self.runs.partition_point(|other| other.first <= run.first), run),
        }
        self.span = self.span.max(run.last - run.first);
    }

    /// Takes one block out of a run.
    fn cut(&mut self, at: usize, place: u8) -> Block {
        let run = self.runs[at];
        match run.within(0..place.into()) {
            Some(before) => self.runs[at] = before,
            None => _ = self.runs.remove(at),
        }
        if let Some(after) = run.within(usize::from(place) + 1..SHARD_BLOCKS) {
            self.insert(after);
        }
        run.block(place)
    }

    /// Replaces each run by those that `edit` returns.
    fn rewrite<R: IntoIterator<Item = Run>>(&mut self, edit: impl FnMut(Run) -> R) {
        let mut runs: Vec<Run> = std::mem::take(self).runs.into_iter().flat_map(edit).collect();
        runs.sort_by_key(|run| run.first);
        runs.into_iter().for_each(|run| self.insert(run));
    }

    /// Gives `members` a block in a place where they have none. Returns whether the family had it already, so that
    /// the reference of `slot` is left over.
    pub(crate) fn add(&mut self, members: u64, place: usize, slot: Slot) -> bool {
        let (Slot { unit, crc, shared: counted }, place) = (slot, place as u8);
        let found = self.last_before(place, |run| place <= run.last && run.block(place).unit == unit);
        let block = found.map_or(Block { unit, members, crc, place, counted }, |at| self.cut(at, place));
        self.insert(Block { members: block.members | members, ..block }.into());
        found.is_some()
    }

    /// Takes a member's block from all who have it.
    pub(crate) fn remove(&mut self, member: Member, place: usize) -> Option<Block> {
        self.find(member.mask(), place as u8).map(|at| self.cut(at, place as u8))
    }

    /// Takes a member's block from it. Returns the family's reference if no other member has the block, or a hole.
    pub(crate) fn release(&mut self, member: Member, place: usize) -> Slot {
        let Some(block) = self.remove(member, place) else { return Slot::HOLE };
        if !block.is_joint() {
            return block.reference();
        }
        self.insert(Block { members: block.members & !member.mask(), ..block }.into());
        Slot::HOLE
    }

    /// Gives a member the blocks of another, in places where it has none.
    pub(crate) fn share(&mut self, from: Member, to: Member, places: Range<usize>) {
        self.rewrite(|run| {
            let shared = run.within(places.clone()).filter(|run| run.members & from.mask() != 0);
            let parts = match shared {
                Some(shared) => [
                    run.within(0..places.start),
                    Some(Run { members: run.members | to.mask(), ..shared }),
                    run.within(places.end..SHARD_BLOCKS),
                ],
                None => [Some(run), None, None],
            };
            parts.into_iter().flatten()
        });
    }

    /// Removes a member. It keeps its blocks outside, so those that others have too are counted from now on.
    pub(crate) fn dismiss(&mut self, member: Member) {
        self.rewrite(|run| {
            let members = run.members & !member.mask();
            (members != 0).then_some(Run { members, counted: run.counted || members != run.members, ..run })
        });
    }

    pub(crate) fn has_checksums(&self) -> bool {
        self.runs.iter().any(|run| run.crc != InlineCrc::NONE)
    }

    /// Removes the checksums, and calls `take` with the unit of each.
    pub(crate) fn take_checksums(&mut self, mut take: impl FnMut(u64, InlineCrc)) {
        if self.has_checksums() {
            self.rewrite(|run| {
                take(run.unit, run.crc);
                [Run { crc: InlineCrc::NONE, ..run }]
            });
        }
    }

    /// Encodes it as a value of the index: runs in the order of the device, so that their distances are short.
    pub fn encode(&self) -> Vec<u8> {
        let mut runs = self.runs.clone();
        runs.sort_unstable_by_key(|run| (run.unit, run.first));
        // A unit may be in several places. The order of the blocks then splits their runs.
        if runs.windows(2).any(|pair| pair[0].block(pair[0].last).unit >= pair[1].unit) {
            runs = runs.into_iter().flat_map(Run::blocks).map(Run::from).collect();
            runs.sort_unstable_by_key(|run| (run.unit, run.first));
        }
        let (has_checksums, mut out) = (self.has_checksums(), Vec::with_capacity(16 + 6 * runs.len()));
        out.put_u8(if has_checksums { WITH_CHECKSUMS } else { VERSION });
        let mut last_unit = 0;
        for joined in runs.chunk_by(Run::is_followed_by) {
            let (first, last) = (joined[0], joined[joined.len() - 1]);
            out.extend([first.first, last.last - first.first]);
            put_varint(&mut out, (first.unit - last_unit) << 1 | u64::from(first.counted));
            put_varint(&mut out, first.members);
            if has_checksums {
                joined.iter().for_each(|run| out.extend(run.crc.bytes()));
            }
            last_unit = last.block(last.last).unit;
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
        let (mut runs, mut taken) = (Vec::<Run>::new(), [0_u64; SHARD_BLOCKS]);
        while reader.left() > 0 {
            let (first, more, word, members) =
                (reader.u8()?, reader.u8()?, reader.varint()?, reader.varint()?);
            let before = runs.last().map(|run| run.block(run.last));
            let unit = before.map_or(0, |before| before.unit) + (word >> 1);
            let last = first.checked_add(more).ok_or(Malformed)?;
            let run = Run { unit, members, crc: InlineCrc::NONE, first, last, counted: word & 1 == 1 };
            // Every state has exactly one encoding.
            let is_next = |before: Block| {
                (before.unit, before.place) < (unit, first) && !before.is_followed_by(&run.block(first))
            };
            let places = &mut taken[first.into()..=last.into()];
            if unit == 0
                || unit + u64::from(more) >= UNITS_MAX
                || members == 0
                || !before.is_none_or(is_next)
                || places.iter().fold(0, |all, taken| all | taken) & members != 0
            {
                return Err(Malformed);
            }
            places.iter_mut().for_each(|taken| *taken |= members);
            if version == VERSION {
                runs.push(run);
                continue;
            }
            for block in run.blocks() {
                runs.push(Block { crc: reader.u32()?.into(), ..block }.into());
            }
        }
        runs.sort_by_key(|run| run.first);
        runs.shrink_to_fit();
        Ok(Family { span: runs.iter().map(|run| run.last - run.first).max().unwrap_or(0), runs })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::sim::SplitMix64;

    #[test]
    fn runs_change_as_the_blocks_of_their_members_do() {
        let (mut rng, mut family, mut units) =
            (SplitMix64::new(1), Family::default(), [[0; SHARD_BLOCKS]; 4]);
        let member = |bit: usize| Member { family: 0, bit: bit as u8 };
        for _ in 0..2_000 {
            let (own, other, first) = (rng.below(4) as usize, rng.below(4) as usize, rng.below(256) as usize);
            let places = first..first + 1 + rng.below((256 - first as u64).min(80)) as usize;
            // Few bases, so that neighbours continue each other, and units are in several places.
            let base = rng.below(3) * 100;
            for place in places.clone() {
                let old = std::mem::take(&mut units[own][place]);
                let freed = if units.iter().any(|units| units[place] == old) { 0 } else { old };
                assert_eq!(family.release(member(own), place).unit, freed);
                if own == other && base > 0 {
                    let slot = Slot { unit: base + place as u64, crc: InlineCrc::NONE, shared: false };
                    let is_known = units.iter().any(|units| units[place] == slot.unit);
                    assert_eq!(family.add(member(own).mask(), place, slot), is_known);
                    units[own][place] = slot.unit;
                } else {
                    units[own][place] = units[other][place];
                }
            }
            if own != other {
                family.share(member(other), member(own), places);
            }
            if rng.one_in(100) {
                family.dismiss(member(own));
                units[own] = [0; SHARD_BLOCKS];
            }
            let decoded = Family::decode(family.encode().into()).unwrap_or_default();
            for (bit, units) in units.iter().enumerate() {
                let unit = |place| family.block(member(bit), place).map_or(0, |block| block.unit);
                assert_eq!(std::array::from_fn(unit), *units);
                assert_eq!(decoded.shard(member(bit)), family.shard(member(bit)));
            }
            assert!(!family.runs.iter().any(|run| family.runs.iter().any(|next| run.can_grow_by(next))));
        }
    }
}
