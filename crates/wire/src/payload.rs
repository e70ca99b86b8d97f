//! Data that follows a message, with a checksum for each block.

use bytes::Bytes;
use std::sync::Arc;

/// Bytes covered by one checksum: one block of the object store.
pub const BLOCK_LEN: usize = 4096;

/// A buffer of object data and the CRC-32 of each block that it touches.
///
/// Blocks are aligned to the object, not to the buffer. `phase` is the offset of the first byte within its
/// block. The object store can therefore keep the checksums that the client computed.
#[derive(PartialEq, Eq, Debug)]
pub struct Segment {
    phase: u16,
    data: Bytes,
    /// CRC-32 values in wire format: four little-endian bytes per block.
    sums: Sums,
}

impl Clone for Segment {
    #[inline(always)]
    fn clone(&self) -> Segment {
        let sums = match &self.sums {
            Sums::Few(count, few) => Sums::Few(*count, *few),
            Sums::Many(many) => Sums::Many(Arc::clone(many)),
        };
        Segment { phase: self.phase, data: self.data.clone(), sums }
    }
}

/// Those of a short segment need no allocation and no reference count.
#[derive(PartialEq, Eq, Debug)]
enum Sums {
    /// Their number, and zeros after them.
    Few(u32, [[u8; 4]; Sums::FEW]),
    Many(Arc<[[u8; 4]]>),
}

impl Sums {
    const FEW: usize = 4;

    #[inline(always)]
    fn of(count: usize, mut sums: impl Iterator<Item = u32>) -> Sums {
        if count == 1
            && let Some(sum) = sums.next()
        {
            return Sums::Few(1, [sum.to_le_bytes(), [0; 4], [0; 4], [0; 4]]);
        }
        Sums::of_several(count, sums)
    }

    fn of_several(count: usize, mut sums: impl Iterator<Item = u32>) -> Sums {
        if count > Sums::FEW {
            // A range has an exact length, so this takes one allocation.
            return Sums::Many((0..count).map(|_| sums.next().unwrap_or(0).to_le_bytes()).collect());
        }
        let mut few = [[0; 4]; Sums::FEW];
        few.iter_mut().zip(sums).for_each(|(place, sum)| *place = sum.to_le_bytes());
        Sums::Few(count as u32, few)
    }
}

/// CRC-32, without asking for the processor's features each time.
#[inline]
pub(crate) fn crc32(bytes: &[u8]) -> u32 {
    static EMPTY: std::sync::LazyLock<crc32fast::Hasher> = std::sync::LazyLock::new(crc32fast::Hasher::new);
    let mut hasher = EMPTY.clone();
    hasher.update(bytes);
    hasher.finalize()
}

/// The segments of one frame, in order; most frames have none or one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Payload {
    segments: Segments,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
enum Segments {
    #[default]
    None,
    One(Segment),
    /// At least two.
    Many(Vec<Segment>),
}

/// Error for data and checksums that do not form a valid segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PayloadError {
    /// The segment has no data.
    #[error("empty payload segment")]
    Empty,
    /// The phase is not within a block.
    #[error("invalid offset {phase} of a segment in a block of {BLOCK_LEN} bytes")]
    Phase {
        /// Invalid phase.
        phase: u16,
    },
    /// The number of checksums differs from the number of blocks.
    #[error("segment of {blocks} blocks with {sums} bytes of checksums")]
    SumCount {
        /// Number of blocks that the data touches.
        blocks: usize,
        /// Length of the checksums in bytes; four per block are expected.
        sums: usize,
    },
    /// The data does not match its checksum: it was damaged in memory or in transit.
    #[error("damaged payload block {block}: checksum {found:08x}, expected {expected:08x}")]
    Damaged {
        /// Index of the block within the segment.
        block: usize,
        /// Checksum that came with the data.
        expected: u32,
        /// Checksum of the received data.
        found: u32,
    },
}

/// Number of blocks that `len` bytes touch if the first byte is at offset `phase` of its block.
pub(crate) fn block_count(phase: u16, len: usize) -> usize {
    (usize::from(phase) + len).div_ceil(BLOCK_LEN)
}

impl Segment {
    /// Computes the checksums of `data`, which starts at `offset` of its object. Fails if `data` is empty.
    pub fn new(offset: u64, data: Bytes) -> Result<Self, PayloadError> {
        let phase = (offset % BLOCK_LEN as u64) as u16;
        if data.is_empty() {
            return Err(PayloadError::Empty);
        }
        let sums = Sums::of(block_count(phase, data.len()), blocks(phase, &data).map(crc32));
        Ok(Segment { phase, data, sums })
    }

    /// Builds a segment from existing checksums, four little-endian bytes per block. Does not compare them
    /// with the data; [`Segment::verify`] does.
    pub fn with_sums(phase: u16, data: Bytes, sums: Bytes) -> Result<Self, PayloadError> {
        Segment::with_sum_bytes(phase, data, &sums)
    }

    /// Builds a segment of whole blocks from their checksums. Returns `None` if these do not match in number.
    #[inline]
    pub fn of_blocks(data: Bytes, sums: &[u32]) -> Option<Self> {
        (!sums.is_empty() && data.len() == sums.len() * BLOCK_LEN).then(|| Segment {
            phase: 0,
            data,
            sums: Sums::of(sums.len(), sums.iter().copied()),
        })
    }

    #[inline(always)]
    pub(crate) fn with_sum_bytes(phase: u16, data: Bytes, sums: &[u8]) -> Result<Self, PayloadError> {
        if data.is_empty() {
            return Err(PayloadError::Empty);
        }
        if usize::from(phase) >= BLOCK_LEN {
            return Err(PayloadError::Phase { phase });
        }
        let blocks = block_count(phase, data.len());
        if sums.len() != 4 * blocks {
            return Err(PayloadError::SumCount { blocks, sums: sums.len() });
        }
        Ok(Segment {
            phase,
            data,
            sums: Sums::of(blocks, sums.as_chunks().0.iter().map(|sum| u32::from_le_bytes(*sum))),
        })
    }

    /// Compares every block with its checksum. Takes about 0.1 µs per block.
    #[inline]
    pub fn verify(&self) -> Result<(), PayloadError> {
        match self.sums {
            Sums::Few(1, [sum, ..]) if crc32(&self.data) == u32::from_le_bytes(sum) => Ok(()),
            _ => self.verify_each_block(),
        }
    }

    fn verify_each_block(&self) -> Result<(), PayloadError> {
        for (block, (bytes, expected)) in blocks(self.phase, &self.data).zip(self.sums()).enumerate() {
            let found = crc32(bytes);
            if found != expected {
                return Err(PayloadError::Damaged { block, expected, found });
            }
        }
        Ok(())
    }

    /// Offset of the first byte within its block, below [`BLOCK_LEN`].
    #[inline]
    pub fn phase(&self) -> u16 {
        self.phase
    }

    /// The data. Cloning it copies no bytes.
    #[inline]
    pub fn data(&self) -> &Bytes {
        &self.data
    }

    /// The data without its checksums.
    #[inline]
    pub fn into_data(self) -> Bytes {
        self.data
    }

    /// Checksums of the blocks that the data touches.
    #[inline]
    pub fn sums(&self) -> impl ExactSizeIterator<Item = u32> {
        self.sum_bytes().as_chunks::<4>().0.iter().map(|sum| u32::from_le_bytes(*sum))
    }

    #[inline(always)]
    pub(crate) fn sum_bytes(&self) -> &[u8] {
        match &self.sums {
            Sums::Few(count, sums) => sums[..*count as usize].as_flattened(),
            Sums::Many(sums) => sums.as_flattened(),
        }
    }
}

/// Splits `data` at the block boundaries of the object.
fn blocks(phase: u16, data: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (head, rest) = data.split_at(data.len().min(BLOCK_LEN - usize::from(phase)));
    std::iter::once(head).chain(rest.chunks(BLOCK_LEN))
}

impl Payload {
    /// Returns an empty payload.
    #[inline]
    pub fn none() -> Self {
        Payload::default()
    }

    /// Returns a payload of one segment with `data`, which starts at `offset` of its object. Empty data gives
    /// an empty payload.
    pub fn of(offset: u64, data: Bytes) -> Self {
        Segment::new(offset, data).map(Payload::from).unwrap_or_default()
    }

    /// The segments, in order.
    #[inline]
    pub fn segments(&self) -> &[Segment] {
        match &self.segments {
            Segments::None => &[],
            Segments::One(one) => std::slice::from_ref(one),
            Segments::Many(many) => many,
        }
    }

    /// The segment, if there is exactly one.
    #[inline]
    pub fn into_segment(self) -> Option<Segment> {
        if let Segments::One(one) = self.segments { Some(one) } else { None }
    }

    /// Appends a segment. [`Frame::new`](crate::Frame::new) checks the limits.
    #[inline]
    pub fn push(&mut self, segment: Segment) {
        self.segments = match std::mem::take(&mut self.segments) {
            Segments::None => Segments::One(segment),
            Segments::One(first) => Segments::Many(vec![first, segment]),
            Segments::Many(mut many) => {
                many.push(segment);
                Segments::Many(many)
            }
        };
    }

    /// Total length of all segments in bytes.
    #[inline]
    pub fn len(&self) -> usize {
        match self.segments() {
            [one] => one.data.len(),
            all => all.iter().map(|s| s.data.len()).sum(),
        }
    }

    /// Returns whether there is no data.
    #[inline]
    pub fn is_empty(&self) -> bool {
        matches!(self.segments, Segments::None)
    }
}

impl From<Segment> for Payload {
    #[inline]
    fn from(segment: Segment) -> Self {
        Payload { segments: Segments::One(segment) }
    }
}

impl FromIterator<Segment> for Payload {
    fn from_iter<I: IntoIterator<Item = Segment>>(iter: I) -> Self {
        let mut payload = Payload::none();
        iter.into_iter().for_each(|segment| payload.push(segment));
        payload
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_follow_the_blocks_of_the_object() {
        let data: Bytes = (0..10_000u32).map(|i| i as u8).collect();
        let segment = Segment::new(3 * 4096 + 1000, data.clone()).unwrap();
        assert_eq!(segment.phase(), 1000);
        let expected = [&data[..3096], &data[3096..7192], &data[7192..]].map(crc32fast::hash);
        assert_eq!(segment.sums().collect::<Vec<_>>(), expected);
        assert_eq!(segment.verify(), Ok(()));
    }

    #[test]
    fn any_flipped_bit_is_found() {
        let data = vec![7u8; 5000];
        let segment = Segment::new(100, data.clone().into()).unwrap();
        for at in [0, 3995, 3996, 4999] {
            let mut bad = data.clone();
            bad[at] ^= 1;
            let bad = Segment::with_sums(100, bad.into(), segment.sum_bytes().to_vec().into()).unwrap();
            let block = usize::from(at >= 3996);
            assert!(
                matches!(bad.verify(), Err(PayloadError::Damaged { block: b, .. }) if b == block),
                "{at}"
            );
        }
    }

    #[test]
    fn sums_must_match_the_blocks_in_number() {
        let data = Bytes::from_static(&[0; 4096]);
        let sums = |n| Bytes::from(vec![0; n]);
        assert!(Segment::with_sums(0, data.clone(), sums(4)).is_ok());
        assert!(Segment::with_sums(1, data.clone(), sums(8)).is_ok());
        assert_eq!(
            Segment::with_sums(1, data.clone(), sums(4)),
            Err(PayloadError::SumCount { blocks: 2, sums: 4 })
        );
        assert_eq!(Segment::with_sums(4096, data, sums(8)), Err(PayloadError::Phase { phase: 4096 }));
        assert_eq!(Segment::with_sums(0, Bytes::new(), sums(0)), Err(PayloadError::Empty));
        assert!(Payload::of(0, Bytes::new()).is_empty());
    }
}
