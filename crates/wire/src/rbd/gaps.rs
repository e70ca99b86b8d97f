//! Gaps: the parts of a clone's data object that have not been copied from the parent yet; an extension by cairn.
//!
//! An object has up to 64 parts of equal length. A request that touches a gap fails with
//! [`REMOTE`](crate::ErrorCode::REMOTE), unless it has asked for the gaps or filled them first.

use crate::BLOCK_LEN;
use crate::ceph::{Malformed, Reader, Writer};
use crate::op::OBJECT_LEN_MAX;
use cairn_types::{Level, SnapId};
use std::ops::Range;

/// Level that added gaps.
pub const GAPS_LEVEL: Level = Level(4);
/// Feature bit of an image whose objects may have gaps. No RBD client knows it.
pub const FEATURE_PARTIAL_COPY_UP: u64 = 1 << 61;
/// Method of the class `cairn` that returns the [`Parts`] that are gaps. The rest of its request reads them as zeros.
pub const GET: &str = "gaps_get";
/// Method of the class `cairn` that takes a [`Fill`].
pub const FILL: &str = "gaps_fill";

/// Some parts of an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Parts {
    /// Base-2 logarithm of the object's length.
    pub order: u8,
    /// A bit for each part, the lowest for the first.
    pub mask: u64,
}

impl Parts {
    /// All parts of an object.
    pub fn all(order: u8) -> Parts {
        let none = Parts { order, mask: 0 };
        none.with(u64::MAX >> (64 - (1_u64 << order) / none.part_len()))
    }

    /// Other parts of the same object.
    #[must_use]
    pub fn with(self, mask: u64) -> Parts {
        Parts { mask, ..self }
    }

    /// Length of one part in bytes: 64 KiB in an object of 4 MiB.
    pub fn part_len(self) -> u64 {
        ((1_u64 << self.order) / 64).max(BLOCK_LEN as u64)
    }

    fn between(self, first: u64, end: u64) -> u64 {
        let from = |part: u64| u64::MAX.unbounded_shl(part.min(64) as u32);
        self.mask & from(first) & !from(end)
    }

    /// Those of them that have one of some bytes.
    #[inline]
    pub fn touching(self, bytes: Range<u64>) -> u64 {
        if self.mask == 0 || bytes.is_empty() {
            return 0;
        }
        self.between(bytes.start / self.part_len(), bytes.end.div_ceil(self.part_len()))
    }

    /// Those of them that have no other bytes.
    pub fn within(self, bytes: Range<u64>) -> u64 {
        self.between(bytes.start.div_ceil(self.part_len()), bytes.end / self.part_len())
    }

    /// Their bytes as (offset, length), ascending and joined.
    pub fn ranges(self) -> Vec<(u64, u64)> {
        let (mut ranges, mut left) = (Vec::new(), self.mask);
        while left != 0 {
            let first = left.trailing_zeros();
            let count = (left >> first).trailing_ones();
            ranges.push((u64::from(first) * self.part_len(), u64::from(count) * self.part_len()));
            left &= u64::MAX.unbounded_shl(first + count);
        }
        ranges
    }

    pub fn encode(self, out: &mut Writer) {
        out.u8(self.order).u64(self.mask);
    }

    /// # Errors
    /// If no object can have these parts.
    pub fn decode(from: &mut Reader<'_>) -> Result<Parts, Malformed> {
        let parts = Parts { order: from.u8()?, mask: from.u64()? };
        let is_length = (BLOCK_LEN.ilog2()..=OBJECT_LEN_MAX.ilog2()).contains(&parts.order.into());
        let is_valid =
            parts == Parts::default() || is_length && parts.mask & !Parts::all(parts.order).mask == 0;
        if is_valid { Ok(parts) } else { Err(Malformed) }
    }
}

/// Turns gaps into zeros, which the writes of the same request may replace. A missing object is created with all other
/// parts as gaps. The code is EXIST if one of the parts is no gap.
///
/// It is the only change that a snapshot allows, since it need not change what the snapshot shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fill {
    pub parts: Parts,
    /// Those of them that get the blocks which the object has at the older snapshot `like`. The code is CANCELED if
    /// these cannot be shared.
    pub shared: u64,
    pub like: SnapId,
}

impl Fill {
    pub fn encode(self, out: &mut Writer) {
        self.parts.encode(out);
        out.u64(self.shared).u64(self.like.0);
    }

    /// # Errors
    /// If it is no valid input.
    pub fn decode(input: &[u8]) -> Result<Fill, Malformed> {
        let mut from = Reader::new(input);
        let fill = Fill { parts: Parts::decode(&mut from)?, shared: from.u64()?, like: SnapId(from.u64()?) };
        from.end()?;
        let is_like = fill.shared == 0 || (1..SnapId::HEAD.0).contains(&fill.like.0);
        if fill.parts.order != 0 && fill.shared & !fill.parts.mask == 0 && is_like {
            Ok(fill)
        } else {
            Err(Malformed)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_have_a_64th_of_their_object_and_at_least_a_block() {
        assert_eq!([12, 13, 18, 22].map(|order| Parts::all(order).mask), [1, 3, u64::MAX, u64::MAX]);
        let all = Parts::all(22);
        assert_eq!((all.touching(65_535..131_073), all.within(65_535..131_073)), (0b111, 0b010));
        assert_eq!((all.touching(5..5), all.touching(0..u64::MAX), all.within(1..2)), (0, u64::MAX, 0));
        assert_eq!(
            all.with(0b1011 | 1 << 63).ranges(),
            [(0, 2 << 16), (3 << 16, 1 << 16), (63 << 16, 1 << 16)]
        );
        assert_eq!(all.ranges(), [(0, 4 << 20)]);
    }
}
