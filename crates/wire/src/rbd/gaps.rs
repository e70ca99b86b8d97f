//! Gaps: the parts of a clone's data object that have not been copied from the parent yet; an extension by cairn.
//!
//! An object has up to 1,024 parts of equal length. A write or a zero ends the gaps that it covers. Any other request that
//! touches a gap fails with [`REMOTE`](crate::ErrorCode::REMOTE), unless it has asked for the gaps or filled them first.

use crate::BLOCK_LEN;
use crate::ceph::{Malformed, Reader, Writer};
use crate::op::OBJECT_LEN_MAX;
use cairn_types::{Level, SnapId};
use std::ops::{BitAnd, BitOr, Range, Sub};

/// Level that added gaps.
pub const GAPS_LEVEL: Level = Level(4);
/// Feature bit of an image whose objects may have gaps. No RBD client knows it.
pub const FEATURE_PARTIAL_COPY_UP: u64 = 1 << 61;
/// Method of the class `cairn` that returns the [`Parts`] that are gaps. The rest of its request reads them as zeros.
pub const GET: &str = "gaps_get";
/// Method of the class `cairn` that takes a [`Fill`].
pub const FILL: &str = "gaps_fill";

const WORDS: usize = 16;

/// Some parts of an object. The default has none, and combines with those of any object.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Parts {
    /// Base-2 logarithm of the object's length.
    order: u8,
    /// A bit for each part, the lowest for the first.
    words: [u64; WORDS],
}

/// The words that have some parts, each with the bits of these.
fn words_of(parts: Range<u64>) -> impl Iterator<Item = (usize, u64)> {
    let end = if parts.is_empty() { 0 } else { parts.end.div_ceil(64).min(WORDS as u64) };
    (parts.start / 64..end).map(move |word| {
        let from = |part: u64| u64::MAX.unbounded_shl(part.saturating_sub(64 * word).min(64) as u32);
        (word as usize, from(parts.start) & !from(parts.end))
    })
}

impl Parts {
    /// Longest encoding, bytes.
    pub const LEN_MAX: usize = 2 + 8 * WORDS;

    /// No part of an object.
    pub fn none(order: u8) -> Parts {
        Parts { order, words: [0; WORDS] }
    }

    /// All parts of an object.
    pub fn all(order: u8) -> Parts {
        Parts { order, words: [u64::MAX; WORDS] }.within(0..1 << order)
    }

    pub fn order(&self) -> u8 {
        self.order
    }

    pub fn is_empty(&self) -> bool {
        self.words == [0; WORDS]
    }

    /// Length of one part in bytes: a block, in an object of up to 4 MiB.
    fn part_len(&self) -> u64 {
        ((1 << self.order) / (64 * WORDS as u64)).max(BLOCK_LEN as u64)
    }

    fn between(&self, parts: Range<u64>) -> Parts {
        let mut kept = Parts::none(self.order);
        words_of(parts).for_each(|(word, bits)| kept.words[word] = self.words[word] & bits);
        kept
    }

    fn numbers_touching(&self, bytes: Range<u64>) -> Range<u64> {
        if bytes.is_empty() {
            0..0
        } else {
            bytes.start / self.part_len()..bytes.end.div_ceil(self.part_len())
        }
    }

    /// Whether one of them has one of some bytes.
    pub fn touches(&self, bytes: Range<u64>) -> bool {
        words_of(self.numbers_touching(bytes)).any(|(word, bits)| self.words[word] & bits != 0)
    }

    /// Those of them that have one of some bytes.
    pub fn touching(&self, bytes: Range<u64>) -> Parts {
        self.between(self.numbers_touching(bytes))
    }

    /// Those of them that have no other bytes.
    pub fn within(&self, bytes: Range<u64>) -> Parts {
        self.between(bytes.start.div_ceil(self.part_len())..bytes.end / self.part_len())
    }

    /// Those of them that have some of these bytes, and others.
    pub fn split_by(&self, bytes: Range<u64>) -> Parts {
        self.touching(bytes.clone()) - self.within(bytes)
    }

    /// Their bytes as (offset, length), ascending and joined.
    pub fn ranges(&self) -> Vec<(u64, u64)> {
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        for (base, mut left) in (0_u64..).step_by(64).zip(self.words) {
            while left != 0 {
                let first = left.trailing_zeros();
                let count = (left >> first).trailing_ones();
                let (offset, len) =
                    ((base + u64::from(first)) * self.part_len(), u64::from(count) * self.part_len());
                match ranges.last_mut() {
                    Some(last) if last.0 + last.1 == offset => last.1 += len,
                    _ => ranges.push((offset, len)),
                }
                left &= u64::MAX.unbounded_shl(first + count);
            }
        }
        ranges
    }

    /// Those in the first `count` of their [ranges](Self::ranges).
    pub fn first_ranges(&self, count: usize) -> Parts {
        self.within(0..self.ranges().get(count).map_or(u64::MAX, |(offset, _)| *offset))
    }

    fn combine(self, other: Parts, word: impl Fn(u64, u64) -> u64) -> Parts {
        let words = std::array::from_fn(|at| word(self.words[at], other.words[at]));
        Parts { order: self.order.max(other.order), words }
    }

    pub fn encode(&self, out: &mut Writer) {
        let count = self.words.iter().rposition(|word| *word != 0).map_or(0, |last| last + 1);
        out.u8(self.order).u8(count as u8);
        self.words[..count].iter().for_each(|word| _ = out.u64(*word));
    }

    /// # Errors
    /// If no object can have these parts.
    pub fn decode(from: &mut Reader<'_>) -> Result<Parts, Malformed> {
        let mut parts = Parts::none(from.u8()?);
        for word in parts.words.get_mut(..from.u8()?.into()).ok_or(Malformed)? {
            *word = from.u64()?;
        }
        let is_length = (BLOCK_LEN.ilog2()..=OBJECT_LEN_MAX.ilog2()).contains(&parts.order.into());
        let is_valid = parts == Parts::default() || is_length && parts.within(0..1 << parts.order) == parts;
        if is_valid { Ok(parts) } else { Err(Malformed) }
    }
}

impl BitAnd for Parts {
    type Output = Parts;

    fn bitand(self, other: Parts) -> Parts {
        self.combine(other, |own, other| own & other)
    }
}

impl BitOr for Parts {
    type Output = Parts;

    fn bitor(self, other: Parts) -> Parts {
        self.combine(other, |own, other| own | other)
    }
}

impl Sub for Parts {
    type Output = Parts;

    fn sub(self, other: Parts) -> Parts {
        self.combine(other, |own, other| own & !other)
    }
}

impl std::fmt::Debug for Parts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.ranges()).finish()
    }
}

/// Turns gaps into zeros, which the writes of the same request may replace. A missing object is created with all other
/// parts as gaps. The code is EXIST if one of the parts is no gap.
///
/// It is the only change that a snapshot allows, since it need not change what the snapshot shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fill {
    pub parts: Parts,
    /// An older snapshot whose blocks they get instead. The code is CANCELED if these cannot be shared.
    pub like: Option<SnapId>,
}

impl Fill {
    pub fn encode(&self, out: &mut Writer) {
        self.parts.encode(out);
        out.u64(self.like.map_or(0, |like| like.0));
    }

    /// # Errors
    /// If it is no valid input.
    pub fn decode(input: &[u8]) -> Result<Fill, Malformed> {
        let mut from = Reader::new(input);
        let (parts, like) = (Parts::decode(&mut from)?, SnapId(from.u64()?));
        from.end()?;
        if parts.order == 0 || like >= SnapId::HEAD {
            return Err(Malformed);
        }
        Ok(Fill { parts, like: (like.0 != 0).then_some(like) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_blocks_up_to_objects_of_4_mib() {
        for (order, len) in [(12, 4096), (13, 4096), (22, 4096), (23, 8192)] {
            let all = Parts::all(order);
            assert_eq!((all.ranges(), all.touching(0..1).ranges()), (vec![(0, 1 << order)], vec![(0, len)]));
        }
    }

    #[test]
    fn ranges_of_bytes_select_parts_across_words() {
        let (all, word) = (Parts::all(22), 64 * 4096);
        let bytes = word - 1..2 * word + 1;
        assert_eq!(all.touching(bytes.clone()).ranges(), [(word - 4096, word + 8192)]);
        assert_eq!(all.within(bytes.clone()).ranges(), [(word, word)]);
        let edges = all.split_by(bytes);
        assert_eq!(edges.ranges(), [(word - 4096, 4096), (2 * word, 4096)]);
        assert_eq!(
            (edges.first_ranges(1).ranges(), edges.first_ranges(2)),
            (vec![(word - 4096, 4096)], edges)
        );
        assert!(edges.touches(word - 1..word) && !edges.touches(word..2 * word));
        assert!(all.touching(5..5).is_empty() && all.within(1..2).is_empty());
        assert_eq!(all.touching(0..u64::MAX), all);
    }

    #[test]
    fn the_stored_form_ends_with_the_last_gap() {
        let encoded = |parts: Parts| {
            let mut out = Writer::default();
            parts.encode(&mut out);
            out.finish()
        };
        let parts = Parts::all(22).within(65 * 4096..67 * 4096);
        assert_eq!(encoded(parts), [[22, 2].as_slice(), &[0; 8], &6_u64.to_le_bytes()].concat());
        assert_eq!(encoded(Parts::all(22)).len(), Parts::LEN_MAX);
        assert_eq!(Parts::decode(&mut Reader::new(&encoded(parts))), Ok(parts));
        for bad in [&[22, 17][..], &[24, 0], &[12, 1, 2, 0, 0, 0, 0, 0, 0, 0]] {
            assert_eq!(Parts::decode(&mut Reader::new(bad)), Err(Malformed));
        }
    }
}
