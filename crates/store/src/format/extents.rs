//! Extents: the places of a shard's blocks, without their checksums. They are small enough to stay in memory.

use super::codec::{Malformed, Reader, put_varint};
use super::values::{InlineCrc, Shard, Slot};
use crate::limits::{SHARD_BLOCKS, UNITS_MAX};
use bytes::Bytes;
use smallvec::SmallVec;
use std::ops::Range;

/// Blocks that are adjacent in their shard and on the device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Extent {
    unit: u64,
    first: u16,
    end: u16,
    shared: bool,
}

impl Extent {
    fn places(&self) -> Range<usize> {
        self.first.into()..self.end.into()
    }

    fn slot(&self, place: usize) -> Slot {
        let unit = self.unit + (place - usize::from(self.first)) as u64;
        Slot { unit, crc: InlineCrc::NONE, shared: self.shared }
    }

    fn is_followed_by(&self, next: &Extent) -> bool {
        let end_unit = self.unit + u64::from(self.end - self.first);
        (self.end, end_unit, self.shared) == (next.first, next.unit, next.shared)
    }

    fn within(&self, places: Range<usize>) -> Option<Extent> {
        let (first, end) = (places.start.max(self.first.into()), places.end.min(self.end.into()));
        (first < end).then(|| Extent {
            unit: self.slot(first).unit,
            first: first as u16,
            end: end as u16,
            shared: self.shared,
        })
    }
}

/// The extents of adjacent slots from place `first` on.
fn extents_of(first: usize, slots: &[Slot]) -> impl Iterator<Item = Extent> {
    let mut end = first as u16;
    let is_next = |a: &Slot, b: &Slot| !a.is_hole() && (a.unit + 1, a.shared) == (b.unit, b.shared);
    slots.chunk_by(is_next).filter_map(move |run| {
        let first = end;
        end += run.len() as u16;
        (!run[0].is_hole()).then_some(Extent { unit: run[0].unit, first, end, shared: run[0].shared })
    })
}

fn push<const N: usize>(extents: &mut SmallVec<Extent, N>, extent: Extent) {
    match extents.last_mut() {
        Some(last) if last.is_followed_by(&extent) => last.end = extent.end,
        _ => extents.push(extent),
    }
}

/// The blocks of a shard. Invariant: extents ascend, do not overlap, and are as long as can be.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Extents(SmallVec<Extent, 1>);

impl Extents {
    /// First byte of the encoding, which tells it from the other forms of a shard.
    pub(crate) const KIND: u8 = 4;

    pub fn of(shard: &Shard) -> Extents {
        let mut extents = Extents::default();
        extents_of(0, &shard.slots).for_each(|extent| push(&mut extents.0, extent));
        extents
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Memory beyond that of the value itself, in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        if self.0.spilled() { self.0.capacity() * size_of::<Extent>() } else { 0 }
    }

    /// The extents that end after a place.
    #[inline(always)]
    fn after(&self, place: usize) -> &[Extent] {
        &self.0[self.0.partition_point(|extent| usize::from(extent.end) <= place)..]
    }

    #[inline]
    pub(crate) fn slot(&self, place: usize) -> Slot {
        match self.after(place).first() {
            Some(extent) if extent.places().contains(&place) => extent.slot(place),
            _ => Slot::HOLE,
        }
    }

    /// The first unit of these blocks, if they are adjacent on the device and not marked as shared.
    #[inline(always)]
    pub(crate) fn own_run(&self, places: Range<usize>) -> Option<u64> {
        let extent = self.after(places.start).first()?;
        let has_all = usize::from(extent.first) <= places.start && places.end <= extent.end.into();
        (has_all && !extent.shared).then(|| extent.slot(places.start).unit)
    }

    pub(crate) fn has_shared(&self) -> bool {
        self.0.iter().any(|extent| extent.shared)
    }

    pub fn shard(&self) -> Shard {
        let mut shard = Shard::default();
        for extent in &self.0 {
            for place in extent.places() {
                shard.slots[place] = extent.slot(place);
            }
        }
        shard
    }

    /// Replaces the slots from place `first` on.
    pub(crate) fn set(&mut self, first: usize, slots: &[Slot]) {
        let end = first + slots.len();
        // With the neighbours, which the new ones may continue.
        let from = self.0.partition_point(|extent| usize::from(extent.end) < first);
        let to = self.0.partition_point(|extent| usize::from(extent.first) <= end);
        let (old, mut new) = (&self.0[from..to], SmallVec::<Extent, 4>::new());
        let before = old.first().and_then(|extent| extent.within(0..first));
        let after = old.last().and_then(|extent| extent.within(end..SHARD_BLOCKS));
        before
            .into_iter()
            .chain(extents_of(first, slots))
            .chain(after)
            .for_each(|extent| push(&mut new, extent));
        self.0.drain(from..to);
        self.0.insert_from_slice_copy(from, &new);
        if self.0.len() <= self.0.capacity() / 4 {
            self.0.shrink_to_fit();
        }
    }

    /// Encodes them as a value of the index.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(1 + 8 * self.0.len());
        out.push(Self::KIND);
        for extent in &self.0 {
            out.extend([extent.first as u8, (extent.end - extent.first - 1) as u8]);
            put_varint(&mut out, extent.unit << 1 | u64::from(extent.shared));
        }
        out
    }

    /// Decodes a value of the index.
    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != Self::KIND || reader.left() == 0 {
            return Err(Malformed);
        }
        let mut extents = Extents::default();
        while reader.left() > 0 {
            let (first, count, word) =
                (u16::from(reader.u8()?), u16::from(reader.u8()?) + 1, reader.varint()?);
            let extent = Extent { unit: word >> 1, first, end: first + count, shared: word & 1 == 1 };
            // Every state has exactly one encoding.
            let is_next = |last: &Extent| last.end <= first && !last.is_followed_by(&extent);
            if extent.unit == 0
                || extent.unit + u64::from(count) > UNITS_MAX
                || usize::from(extent.end) > SHARD_BLOCKS
                || !extents.0.last().is_none_or(is_next)
            {
                return Err(Malformed);
            }
            extents.0.push(extent);
        }
        Ok(extents)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::sim::SplitMix64;

    #[test]
    fn extents_change_as_the_slots_of_a_shard_do() {
        let (mut rng, mut shard, mut extents) = (SplitMix64::new(1), Shard::default(), Extents::default());
        for _ in 0..2_000 {
            let first = rng.below(256) as usize;
            let count = 1 + rng.below((256 - first as u64).min(40)) as usize;
            // Few bases, so that neighbours often continue each other.
            let (base, shared) = (rng.below(3) * 1_000, rng.one_in(4));
            let slot = |place: usize| match base {
                0 => Slot::HOLE,
                _ => Slot { unit: base + place as u64, crc: InlineCrc::NONE, shared },
            };
            let slots: Vec<Slot> = (first..first + count).map(slot).collect();
            shard.slots[first..first + count].copy_from_slice(&slots);
            extents.set(first, &slots);
            assert_eq!((&extents, extents.shard()), (&Extents::of(&shard), shard.clone()));
            assert!((0..256).all(|place| extents.slot(place) == shard.slots[place]));
            let own = (base > 0 && !shared).then_some(base + first as u64);
            assert_eq!(extents.own_run(first..first + count), own);
            if !extents.is_empty() {
                assert_eq!(Extents::decode(extents.encode().into()).as_ref(), Ok(&extents));
            }
        }
    }
}
