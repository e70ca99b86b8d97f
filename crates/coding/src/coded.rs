//! The part of an object's state that says which of its sectors are in shards (`docs/internals/format/shards.md`).

use crate::blocks::{BLOCK, BlockSet};
use crate::stripe::rows_of;
use cairn_types::{Code, Epoch};
use cairn_wire::ceph::{Malformed, Reader};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// Bytes of the smallest unit that is either coded or replicated.
pub const SECTOR: u64 = 512;
const ALL: u8 = u8::MAX;
const BITMAP_LEN_MAX: usize = (cairn_wire::op::OBJECT_LEN_MAX / BLOCK / 8) as usize;

/// Name of k+m shards: the first epoch of the interval that made them, and a counter. No object uses one twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Generation(pub u64);

impl Generation {
    pub fn first(interval: Epoch) -> Generation {
        Generation(u64::from(interval.0) << 32 | 1)
    }
}

/// Bits of the stored form.
const IS_COMPRESSED: u8 = 1;
const HAS_ALLOCATION: u8 = 2;

/// The blocks that the shards of a generation store. Only its holders could tell otherwise: zeros take no space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Allocation {
    /// In the data shards.
    pub data: u16,
    /// In all shards.
    pub all: u16,
    /// Estimate of those in all shards that the next older version does not share.
    pub unshared: u16,
}

/// The coded sectors of one version of an object. Its replicas have zeros there.
///
/// Only a fold adds sectors. Writes, discards and unfolding remove them, and leave the shards as they are.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Coded {
    pub code: u16,
    /// The shards.
    pub generation: Generation,
    /// The generation before the last fold, or 0. Newer versions that still have it are folded on top of this one.
    pub(crate) origin: Generation,
    /// A user version at which no block was replicated, or 0.
    pub whole_at: u64,
    /// Blocks that the generation encodes.
    pub(crate) folded: u16,
    /// Estimate of those that the next older version does not share.
    pub(crate) unshared: u16,
    /// `None` in a generation of level 3.
    pub(crate) allocation: Option<Allocation>,
    /// Whether compression was tried on all chunks.
    pub(crate) is_compressed: bool,
    /// Bitmap of the chunks that are compressed.
    pub(crate) packed: Vec<u8>,
    /// Bitmap of the blocks with a coded sector. Writes keep its length, so that the store updates it in place.
    pub(crate) bitmap: Vec<u8>,
    /// The coded sectors of those blocks that also have others.
    pub(crate) mixed: BTreeMap<u16, u8>,
}

impl Coded {
    /// Longest encoding, bytes.
    pub const LEN_MAX: usize = 40 + 11 * BITMAP_LEN_MAX;

    /// Blocks with a coded sector.
    pub fn blocks(&self) -> BlockSet {
        BlockSet::from_bitmap(&self.bitmap)
    }

    /// Those of them that also have other sectors.
    pub fn mixed(&self) -> BlockSet {
        self.mixed.keys().map(|block| usize::from(*block)).collect()
    }

    pub(crate) fn packed(&self) -> BlockSet {
        BlockSet::from_bitmap(&self.packed)
    }

    /// What its shards store, or an estimate that knows neither zeros nor compression.
    pub(crate) fn allocation(&self, code: Code) -> Allocation {
        self.allocation.unwrap_or_else(|| {
            let parity = rows_of(code, &self.blocks()).len() * usize::from(code.parity);
            let all = usize::from(self.folded) + parity;
            let unshared = all * usize::from(self.unshared) / usize::from(self.folded.max(1));
            Allocation { data: self.folded, all: all as u16, unshared: unshared as u16 }
        })
    }

    /// A bit for each coded sector of a block.
    pub(crate) fn sectors(&self, block: usize) -> u8 {
        if self.bitmap.get(block / 8).is_some_and(|byte| byte >> (block % 8) & 1 == 1) {
            self.mixed.get(&(block as u16)).copied().unwrap_or(ALL)
        } else {
            0
        }
    }

    /// The blocks that some bytes touch, each with a bit for the touched sectors.
    fn touched(&self, bytes: &Range<u64>) -> impl Iterator<Item = (usize, u8)> + use<> {
        let first = bytes.start / SECTOR;
        let end =
            if bytes.is_empty() { 0 } else { bytes.end.div_ceil(SECTOR).min(64 * self.bitmap.len() as u64) };
        (first / 8..end.div_ceil(8)).map(move |block| {
            let below = |sector: u64| ((1_u16 << sector.saturating_sub(8 * block).min(8)) - 1) as u8;
            (block as usize, below(end) & !below(first))
        })
    }

    /// Whether any of these bytes is coded.
    pub fn overlaps(&self, bytes: Range<u64>) -> bool {
        self.touched(&bytes).any(|(block, sectors)| self.sectors(block) & sectors != 0)
    }

    /// Whether all of these bytes are coded.
    pub fn covers(&self, bytes: Range<u64>) -> bool {
        bytes.end <= 8 * BLOCK * self.bitmap.len() as u64
            && self.touched(&bytes).all(|(block, sectors)| sectors & !self.sectors(block) == 0)
    }

    /// Whether an offset is inside a coded sector. A change that begins or ends there must read the sector first.
    pub fn is_split_by(&self, offset: u64) -> bool {
        !offset.is_multiple_of(SECTOR) && self.overlaps(offset..offset.saturating_add(1))
    }

    /// The coded parts of some bytes, as offset and length.
    pub fn ranges(&self, bytes: Range<u64>) -> Vec<(u64, u64)> {
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        for (block, touched) in self.touched(&bytes) {
            let coded = self.sectors(block) & touched;
            for sector in (0..8).filter(|sector| coded >> sector & 1 == 1) {
                let start = block as u64 * BLOCK + sector * SECTOR;
                let (from, to) = (start.max(bytes.start), (start + SECTOR).min(bytes.end));
                match ranges.last_mut() {
                    Some((offset, len)) if *offset + *len == from => *len += to - from,
                    _ => ranges.push((from, to - from)),
                }
            }
        }
        ranges
    }

    /// Notes that the replicas have the sectors which these bytes touch.
    pub fn clear(&mut self, bytes: Range<u64>) {
        for (block, sectors) in self.touched(&bytes) {
            match self.sectors(block) & !sectors {
                0 => {
                    self.bitmap[block / 8] &= !(1 << (block % 8));
                    self.mixed.remove(&(block as u16));
                }
                left => drop(self.mixed.insert(block as u16, left)),
            }
        }
    }

    /// Gives a new generation its sectors: those that are still coded `before` it, and the blocks that it has `taken`.
    pub fn take_over(&mut self, before: Option<&Coded>, taken: &BlockSet) {
        self.bitmap = (before.map_or(BlockSet::EMPTY, Coded::blocks) | *taken).to_bitmap();
        self.mixed = before.map(|before| before.mixed.clone()).unwrap_or_default();
        self.mixed.retain(|block, _| !taken.contains(usize::from(*block)));
    }

    /// Length of [`Coded::encode`].
    pub fn encoded_len(&self) -> usize {
        let mixed =
            self.mixed.last_key_value().map_or(0, |(last, _)| usize::from(last / 8) + 1 + self.mixed.len());
        37 + self.allocation.map_or(0, |_| 6) + self.packed.len() + self.bitmap.len() + mixed
    }

    /// The stored form.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_after(&[])
    }

    /// Some bytes, followed by the stored form.
    pub fn encode_after(&self, prefix: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(prefix.len() + self.encoded_len());
        out.extend(prefix);
        out.extend([self.generation.0, self.origin.0, self.whole_at].map(u64::to_le_bytes).as_flattened());
        out.extend([self.code, self.folded, self.unshared].map(u16::to_le_bytes).as_flattened());
        out.push(
            u8::from(self.is_compressed) * IS_COMPRESSED + self.allocation.map_or(0, |_| HAS_ALLOCATION),
        );
        if let Some(Allocation { data, all, unshared }) = self.allocation {
            out.extend([data, all, unshared].map(u16::to_le_bytes).as_flattened());
        }
        let mixed = if self.mixed.is_empty() { Vec::new() } else { self.mixed().to_bitmap() };
        for bitmap in [&self.packed, &self.bitmap, &mixed] {
            out.extend((bitmap.len() as u16).to_le_bytes());
            out.extend(bitmap);
        }
        out.extend(self.mixed.values());
        debug_assert_eq!(out.len(), prefix.len() + self.encoded_len());
        out
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Result<Coded, Malformed> {
        let mut from = Reader::new(bytes);
        let bitmap = |from: &mut Reader<'_>| match usize::from(from.u16()?) {
            len @ ..=BITMAP_LEN_MAX => from.take(len).map(<[u8]>::to_vec),
            _ => Err(Malformed),
        };
        let mut coded = Coded {
            generation: Generation(from.u64()?),
            origin: Generation(from.u64()?),
            whole_at: from.u64()?,
            code: from.u16()?,
            folded: from.u16()?,
            unshared: from.u16()?,
            ..Coded::default()
        };
        let flags = from.u8()?;
        coded.is_compressed = flags & IS_COMPRESSED != 0;
        if flags & HAS_ALLOCATION != 0 {
            coded.allocation =
                Some(Allocation { data: from.u16()?, all: from.u16()?, unshared: from.u16()? });
        }
        (coded.packed, coded.bitmap) = (bitmap(&mut from)?, bitmap(&mut from)?);
        let mixed = bitmap(&mut from)?;
        for block in (0..8 * mixed.len()).filter(|block| mixed[block / 8] >> (block % 8) & 1 == 1) {
            match (coded.sectors(block), from.u8()?) {
                (ALL, sectors) if sectors != 0 && sectors != ALL => coded.mixed.insert(block as u16, sectors),
                _ => return Err(Malformed),
            };
        }
        from.end().map(|()| coded)
    }
}
