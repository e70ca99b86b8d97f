//! Free map of the data region: which blocks are in use, and which can be allocated.
//!
//! Each block has two bits. `used`: the state refers to the block. Checkpoints store this bit. `busy`: the
//! block is used, or a transaction freed it that is not in a checkpoint yet. Busy blocks are not allocated,
//! so that log replay never finds other content in a block than the record expects.
//!
//! A summary of the longest free runs ([`Runs`]) covers `busy`. Without it, every allocation in a nearly
//! full, fragmented store would scan the bits of many gigabytes, and still miss the long runs.

mod runs;

use runs::Runs;
use std::collections::BTreeSet;

/// Blocks per bitmap entry of the index: a bitmap of 4 KiB.
pub const CHUNK_BLOCKS: u64 = 32_768;
const CHUNK_WORDS: usize = (CHUNK_BLOCKS / 64) as usize;
/// A range of adjacent device blocks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Run {
    /// Number of the first block, counted from the start of the device.
    pub unit: u64,
    /// Number of blocks.
    pub count: u64,
}

/// The free map of the data region.
#[derive(Debug)]
pub struct Allocator {
    /// Device block of bit 0.
    base: u64,
    blocks: u64,
    used: Vec<u64>,
    busy: Runs,
    used_blocks: u64,
    busy_blocks: u64,
    /// Blocks of the extensions of the index. They are busy, and never used.
    index_blocks: u64,
    dirty_chunks: BTreeSet<u32>,
    /// The chunk marked dirty last. Consecutive changes are often in the same chunk.
    last_dirty: Option<u32>,
}

impl Allocator {
    /// A free map without used blocks.
    pub fn new(base: u64, blocks: u64) -> Self {
        Allocator {
            base,
            blocks,
            used: vec![0; blocks.div_ceil(64) as usize],
            busy: Runs::new(blocks),
            used_blocks: 0,
            busy_blocks: 0,
            index_blocks: 0,
            dirty_chunks: BTreeSet::new(),
            last_dirty: None,
        }
    }

    /// Loads the bitmap that a checkpoint stored for one chunk. Returns `false` if it does not fit the
    /// region.
    pub fn load_chunk(&mut self, chunk: u32, bitmap: &[u8]) -> bool {
        let first = chunk as usize * CHUNK_WORDS;
        if bitmap.len() != CHUNK_WORDS * 8 || first >= self.used.len() {
            return false;
        }
        for (word, bytes) in (first..).zip(bitmap.as_chunks::<8>().0) {
            let mut value = 0_u64;
            for (shift, byte) in bytes.iter().enumerate() {
                value |= u64::from(*byte) << (8 * shift);
            }
            match self.used.get_mut(word) {
                Some(used) if value & self.busy.word(word) == 0 => {
                    *used = value;
                    self.busy.set_in_word(word, value);
                    self.used_blocks += u64::from(value.count_ones());
                    self.busy_blocks += u64::from(value.count_ones());
                }
                _ if value == 0 => {}
                _ => return false,
            }
        }
        true
    }

    /// Bitmap of one chunk, in the format of checkpoints.
    pub fn chunk(&self, chunk: u32) -> Vec<u8> {
        let first = chunk as usize * CHUNK_WORDS;
        let end = (first + CHUNK_WORDS).min(self.used.len());
        let mut bitmap = Vec::with_capacity(CHUNK_WORDS * 8);
        self.used[first..end].iter().for_each(|word| bitmap.extend_from_slice(&word.to_le_bytes()));
        bitmap.resize(CHUNK_WORDS * 8, 0);
        bitmap
    }

    /// Returns the chunks that changed since the last call.
    pub fn take_dirty_chunks(&mut self) -> BTreeSet<u32> {
        self.last_dirty = None;
        std::mem::take(&mut self.dirty_chunks)
    }

    /// Device block at which the region starts.
    pub fn base(&self) -> u64 {
        self.base
    }

    /// Number of blocks in the region.
    pub fn blocks(&self) -> u64 {
        self.blocks
    }

    /// Number of blocks that the state refers to.
    pub fn used_blocks(&self) -> u64 {
        self.used_blocks
    }

    /// Number of blocks that can be allocated.
    pub fn free_blocks(&self) -> u64 {
        self.blocks - self.busy_blocks
    }

    /// Number of blocks that are reserved, or freed and waiting for a checkpoint.
    pub fn waiting_blocks(&self) -> u64 {
        self.busy_blocks - self.used_blocks - self.index_blocks
    }

    /// Number of blocks that the index has taken.
    pub fn index_blocks(&self) -> u64 {
        self.index_blocks
    }

    /// Whether a device block is in the region.
    pub fn contains(&self, unit: u64) -> bool {
        unit.checked_sub(self.base).is_some_and(|bit| bit < self.blocks)
    }

    /// Whether the state refers to a device block.
    pub fn is_used(&self, unit: u64) -> bool {
        let bit = unit - self.base;
        self.used[(bit / 64) as usize] >> (bit % 64) & 1 == 1
    }

    /// Whether a block is neither in use nor free: reserved, or freed since the last checkpoint.
    pub fn is_waiting(&self, unit: u64) -> bool {
        self.contains(unit) && !self.is_used(unit) && self.busy.is_set(unit - self.base)
    }

    /// Calls `visit` for every run of blocks that the state does not refer to, in order.
    pub fn each_unused_run(&self, mut visit: impl FnMut(Run)) {
        let mut run: Option<(u64, u64)> = None;
        for (word, &used) in self.used.iter().enumerate() {
            let first = word as u64 * 64;
            let end = (self.blocks - first).min(64);
            let mut bit = 0;
            while bit < end {
                let rest = used >> bit;
                if rest & 1 == 1 {
                    bit += u64::from(rest.trailing_ones());
                    continue;
                }
                let len = u64::from(rest.trailing_zeros()).min(end - bit);
                run = match run {
                    Some((start, count)) if start + count == first + bit => Some((start, count + len)),
                    other => {
                        if let Some((start, count)) = other {
                            visit(Run { unit: self.base + start, count });
                        }
                        Some((first + bit, len))
                    }
                };
                bit += len;
            }
        }
        if let Some((start, count)) = run {
            visit(Run { unit: self.base + start, count });
        }
    }

    /// Reserves up to `wanted` adjacent blocks: a run of that length if there is one, or else the longest
    /// run. The blocks are busy from now on, and become used with [`Self::mark_used`].
    ///
    /// The first sufficient run is preferred. Blocks that were in use before are thus allocated before blocks
    /// that never were, and a sparse file or thin volume takes little more space than its content.
    pub fn reserve(&mut self, wanted: u64) -> Option<Run> {
        let (first, count) = self.busy.find(wanted)?;
        self.busy.set(first, count);
        self.busy_blocks += count;
        Some(Run { unit: self.base + first, count })
    }

    /// As [`Self::reserve`], but prefers the blocks at or around a device block.
    pub fn reserve_near(&mut self, unit: u64, wanted: u64) -> Option<Run> {
        let near = if self.contains(unit) { self.busy.find_near(unit - self.base, wanted) } else { None };
        let near = near.map(|first| Run { unit: self.base + first, count: wanted });
        near.filter(|run| self.claim(*run)).or_else(|| self.reserve(wanted))
    }

    /// Reserves exactly these blocks. Returns `false`, and changes nothing, unless all are free.
    pub fn claim(&mut self, run: Run) -> bool {
        let is_free =
            self.contains(run.unit) && self.busy.free_from(run.unit - self.base, run.count) == run.count;
        if is_free {
            self.busy.set(run.unit - self.base, run.count);
            self.busy_blocks += run.count;
        }
        is_free
    }

    /// As [`Self::claim`], for an existing extension of the index.
    pub fn claim_for_index(&mut self, run: Run) -> bool {
        let is_free = self.claim(run);
        self.index_blocks += if is_free { run.count } else { 0 };
        is_free
    }

    /// As [`Self::reserve`], for a new extension of the index.
    pub fn reserve_for_index(&mut self, wanted: u64) -> Option<Run> {
        self.reserve(wanted).inspect(|run| self.index_blocks += run.count)
    }

    /// Returns reserved blocks that were not used.
    pub fn unreserve(&mut self, run: Run) {
        self.busy.clear(run.unit - self.base, run.count);
        self.busy_blocks -= run.count;
    }

    /// Marks a block as used by the state. Returns `false`, and changes nothing, if it is used already or is
    /// not in the region.
    #[must_use]
    pub fn mark_used(&mut self, unit: u64) -> bool {
        if !self.contains(unit) || self.is_used(unit) {
            return false;
        }
        let bit = unit - self.base;
        let (word, mask) = ((bit / 64) as usize, 1 << (bit % 64));
        self.used[word] |= mask;
        self.used_blocks += 1;
        if !self.busy.is_set(bit) {
            self.busy.set(bit, 1);
            self.busy_blocks += 1;
        }
        self.mark_dirty(bit);
        true
    }

    /// Marks a block as no longer used by the state. It stays busy until [`Self::release`]. Returns `false`,
    /// and changes nothing, if the block was not used.
    #[must_use]
    pub fn mark_freed(&mut self, unit: u64) -> bool {
        if !self.contains(unit) || !self.is_used(unit) {
            return false;
        }
        let bit = unit - self.base;
        self.used[(bit / 64) as usize] &= !(1 << (bit % 64));
        self.used_blocks -= 1;
        self.mark_dirty(bit);
        true
    }

    fn mark_dirty(&mut self, bit: u64) {
        let chunk = (bit / CHUNK_BLOCKS) as u32;
        if self.last_dirty != Some(chunk) {
            self.last_dirty = Some(chunk);
            self.dirty_chunks.insert(chunk);
        }
    }

    /// Makes freed blocks available for allocation.
    pub fn release(&mut self, run: Run) {
        debug_assert!((run.unit..run.unit + run.count).all(|unit| !self.is_used(unit)), "{run:?} is in use");
        self.unreserve(run);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_block_is_allocated_once_and_freed() {
        let mut allocator = Allocator::new(100, 1000);
        let mut runs = Vec::new();
        while let Some(run) = allocator.reserve(7) {
            for unit in run.unit..run.unit + run.count {
                assert!(allocator.mark_used(unit));
                assert!(!allocator.mark_used(unit));
            }
            runs.push(run);
        }
        assert_eq!(runs.iter().map(|run| run.count).sum::<u64>(), 1000);
        assert_eq!((allocator.free_blocks(), allocator.used_blocks()), (0, 1000));
        let loaded = {
            let mut other = Allocator::new(100, 1000);
            assert!(other.load_chunk(0, &allocator.chunk(0)));
            other
        };
        assert_eq!(loaded.used, allocator.used);
        for unit in 100..1100 {
            assert!(allocator.mark_freed(unit));
        }
        assert_eq!((allocator.free_blocks(), allocator.waiting_blocks()), (0, 1000));
        assert_eq!(allocator.reserve(1), None);
        allocator.release(Run { unit: 100, count: 500 });
        (600..1100).for_each(|unit| allocator.release(Run { unit, count: 1 }));
        assert_eq!(allocator.reserve(2000), Some(Run { unit: 100, count: 1000 }));
    }

    #[test]
    fn a_long_run_is_preferred_to_the_first_hole() {
        let mut allocator = Allocator::new(0, 256);
        let run = allocator.reserve(256).unwrap();
        allocator.unreserve(Run { unit: 10, count: 3 });
        allocator.unreserve(Run { unit: 60, count: 20 });
        assert_eq!(run.count, 256);
        assert_eq!(allocator.reserve(16), Some(Run { unit: 60, count: 16 }));
        assert_eq!(allocator.reserve(16), Some(Run { unit: 76, count: 4 }));
        assert_eq!(allocator.reserve(16), Some(Run { unit: 10, count: 3 }));
        assert_eq!(allocator.reserve(1), None);
    }

    #[test]
    fn a_bitmap_of_the_wrong_size_is_rejected() {
        let mut allocator = Allocator::new(0, 10);
        assert!(!allocator.load_chunk(0, &[0xff; 4096]));
        assert!(!allocator.load_chunk(1, &[0; 4096]));
        assert!(!allocator.load_chunk(0, &[0; 10]));
    }
}
