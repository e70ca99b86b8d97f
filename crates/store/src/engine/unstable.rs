//! What transactions have changed that are not durable yet. Reads of it wait.

use bytes::Bytes;
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::ops::Range;

/// All bytes of an object.
pub const WHOLE: Range<u64> = 0..u64::MAX;

/// For each object, the transactions with the bytes that they change, in order.
#[derive(Debug, Default)]
pub struct Unstable(FxHashMap<Bytes, SmallVec<(u64, Range<u64>), 2>>);

impl Unstable {
    #[inline]
    pub fn insert(&mut self, key: &Bytes, seq: u64, bytes: Range<u64>) {
        self.0.entry(key.clone()).or_default().push((seq, bytes));
    }

    /// Whether a read has to wait. The bytes of one block are stable only together.
    #[inline]
    pub fn overlaps(&self, key: &Bytes, bytes: Range<u64>) -> bool {
        const BLOCK: u64 = crate::limits::BLOCK_BYTES;
        let blocks = |bytes: &Range<u64>| (bytes.start / BLOCK, bytes.end.div_ceil(BLOCK));
        let (first, end) = blocks(&bytes);
        let overlaps = |(start, stop): (u64, u64)| start < end.max(first + 1) && first < stop;
        !self.0.is_empty()
            && self
                .0
                .get(key)
                .is_some_and(|changes| changes.iter().any(|(_, changed)| overlaps(blocks(changed))))
    }

    /// Forgets the transactions up to `seq` of an object.
    #[inline]
    pub fn durable(&mut self, key: &Bytes, seq: u64) {
        let Some(changes) = self.0.get_mut(key) else { return };
        changes.drain(..changes.partition_point(|(of, _)| *of <= seq));
        if changes.is_empty() {
            self.0.remove(key);
        }
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
