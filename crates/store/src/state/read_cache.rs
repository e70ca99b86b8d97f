//! Blocks that were read from the device, in memory within a bound.
//!
//! Any block may take any frame. If all are taken, the block that is least likely to be read again makes room: a
//! hit makes a block young, and a hand that goes round the frames ages it (Jaleel et al., "High Performance Cache
//! Replacement Using Re-Reference Interval Prediction", 2010). So a long scan does not displace what is read
//! often, and blocks that came together leave together.
//!
//! To copy a long read into a full cache is wasted, unless it is read again before it has to make room. So such a read
//! is only noted. It is kept the next time, if less than the size of the cache was missed in between.

use crate::limits::BLOCK_BYTES;
use memmap2::MmapMut;
use rustc_hash::{FxBuildHasher, FxHashMap};

const BLOCK: usize = BLOCK_BYTES as usize;
/// Number of frames that the hand passes in search of room for one block, which takes microseconds. If all of
/// them are young, the block is not kept.
const SEARCH_FRAMES_MAX: usize = 4096;
/// Age of a block that was read once. One more, and it is replaced.
const AGE_NEW: u8 = 2;
/// Age at which a block is replaced.
const AGE_MAX: u8 = 3;
/// Mark of an empty note. Devices have fewer blocks, see [`crate::limits::UNITS_MAX`].
const EMPTY: u64 = u64::MAX;
/// Number of groups of blocks for which the time of the last change is known.
const GROUPS: usize = 1024;
/// Number of blocks from which on a read is long: 128 KiB, the read-ahead of Linux.
const LONG_BLOCKS: usize = 32;
/// Notes for each long read that fits into the cache. With four, few replace each other.
const NOTES_PER_READ: usize = 4;

/// See the module.
#[derive(Debug)]
pub struct ReadCache {
    /// Content of the frames. The system provides a page when it is first written. `None` without a cache.
    content: Option<MmapMut>,
    frames_max: usize,
    /// The frames that were ever used.
    frames: Vec<Frame>,
    /// Frame of each device block that is here. Only looked up, so its order does not matter.
    frame_of: FxHashMap<u64, usize>,
    /// Frames whose block was forgotten.
    free: Vec<usize>,
    /// Frame at which the search for room goes on.
    hand: usize,
    /// Number of changes so far.
    changes: u64,
    /// Number of the last change in each group of blocks.
    changed: Vec<u64>,
    /// Long reads that were not kept: their first block, and `missed_blocks` at that time.
    notes: Vec<(u64, u64)>,
    /// Number of blocks that long reads have missed.
    missed_blocks: u64,
}

#[derive(Clone, Copy, Debug)]
struct Frame {
    /// Device block.
    unit: u64,
    age: u8,
}

impl ReadCache {
    /// A cache for as many blocks as fit into `bound_bytes`. There is none if the system has no address space
    /// for it.
    pub fn new(bound_bytes: usize) -> Self {
        let frames = bound_bytes / BLOCK;
        let content = (frames > 0).then(|| MmapMut::map_anon(frames * BLOCK).ok()).flatten();
        let (frames, groups) = if content.is_some() { (frames, GROUPS) } else { (0, 0) };
        ReadCache {
            content,
            frames_max: frames,
            frames: Vec::with_capacity(frames),
            frame_of: FxHashMap::with_capacity_and_hasher(frames, FxBuildHasher),
            free: Vec::new(),
            hand: 0,
            changes: 0,
            changed: vec![0; groups],
            notes: vec![(EMPTY, 0); frames.div_ceil(LONG_BLOCKS) * NOTES_PER_READ],
            missed_blocks: 0,
        }
    }

    /// Whether a block is here. That does not count as a use of it.
    pub fn contains(&self, unit: u64) -> bool {
        self.frame_of.contains_key(&unit)
    }

    /// Content of a block, if it is here.
    pub fn get(&mut self, unit: u64) -> Option<&[u8]> {
        let frame = *self.frame_of.get(&unit)?;
        self.frames[frame].age = 0;
        self.content.as_ref().map(|content| &content[frame * BLOCK..][..BLOCK])
    }

    /// Number of changes so far. Whoever reads the device passes the number from before that to [`Self::put`].
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns whether a read is worth keeping that begins at `unit` and has `blocks` blocks that are not here.
    pub fn admits(&mut self, unit: u64, blocks: usize) -> bool {
        if self.content.is_none() || blocks < LONG_BLOCKS || self.frame_of.len() + blocks <= self.frames_max {
            return self.content.is_some();
        }
        // Long reads are aligned, so the lowest bits say little. Fibonacci hashing spreads them.
        let at = ((u128::from(unit.wrapping_mul(0x9e37_79b9_7f4a_7c15)) * self.notes.len() as u128) >> 64)
            as usize;
        let (noted, missed_then) = std::mem::replace(&mut self.notes[at], (unit, self.missed_blocks));
        let between = self.missed_blocks - missed_then;
        self.missed_blocks += blocks as u64;
        noted == unit && between <= self.frames_max as u64
    }

    /// Keeps the content of a block, unless the block may have changed since the read began.
    pub fn put(&mut self, unit: u64, content: &[u8], since: u64) {
        if self.changed.get(unit as usize % GROUPS).is_none_or(|changed| *changed > since) {
            return;
        }
        // If it is here, it has been read again.
        if self.get(unit).is_some() {
            return;
        }
        let new = Frame { unit, age: AGE_NEW };
        if self.free.is_empty() && self.frames.len() < self.frames_max {
            self.free.push(self.frames.len());
            self.frames.push(new);
        }
        let Some(frame) = self.free.pop().or_else(|| self.evict()) else { return };
        self.frames[frame] = new;
        self.frame_of.insert(unit, frame);
        if let Some(all) = &mut self.content {
            all[frame * BLOCK..][..BLOCK].copy_from_slice(content);
        }
    }

    /// Drops an old block and returns its frame. No frame may be free.
    fn evict(&mut self) -> Option<usize> {
        for _ in 0..SEARCH_FRAMES_MAX {
            let at = self.hand;
            self.hand = if at + 1 < self.frames.len() { at + 1 } else { 0 };
            let frame = &mut self.frames[at];
            frame.age += 1;
            if frame.age >= AGE_MAX {
                self.frame_of.remove(&frame.unit);
                return Some(at);
            }
        }
        None
    }

    /// Forgets blocks that get new content.
    #[inline]
    pub fn forget(&mut self, unit: u64, count: u64) {
        if self.content.is_none() || crate::Canary::StaleRead.is_on() {
            return;
        }
        self.changes += 1;
        for unit in unit..unit + count {
            self.changed[unit as usize % GROUPS] = self.changes;
            self.free.extend(self.frame_of.remove(&unit));
        }
    }

    /// Memory of the blocks, in bytes.
    pub fn bytes(&self) -> usize {
        self.frame_of.len() * BLOCK
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(byte: u8) -> Vec<u8> {
        vec![byte; BLOCK]
    }

    fn holds(cache: &mut ReadCache, unit: u64) -> bool {
        cache.get(unit).is_some()
    }

    #[test]
    fn it_keeps_what_was_read_until_that_changes() {
        let mut cache = ReadCache::new(1 << 20);
        cache.put(7, &content(1), cache.changes());
        cache.put(8, &content(2), cache.changes());
        assert_eq!(cache.get(7), Some(&content(1)[..]));
        cache.forget(7, 1);
        assert_eq!(cache.get(7), None);
        assert_eq!(cache.get(8), Some(&content(2)[..]));
        assert_eq!(cache.bytes(), BLOCK);
    }

    #[test]
    fn a_read_during_a_change_is_not_kept() {
        let mut cache = ReadCache::new(1 << 20);
        let since = cache.changes();
        cache.forget(5, 4);
        cache.put(7, &content(1), since);
        assert_eq!(cache.get(7), None);
        cache.put(7, &content(2), cache.changes());
        assert!(holds(&mut cache, 7));
    }

    #[test]
    fn a_scan_does_not_displace_what_is_read_often() {
        let frames = 1024;
        let mut cache = ReadCache::new(frames as usize * BLOCK);
        let hot = 0..frames / 2;
        for unit in hot.clone() {
            cache.put(unit, &content(0), 0);
            assert!(holds(&mut cache, unit));
        }
        for unit in frames..20 * frames {
            cache.put(unit, &content(1), 0);
            // Meanwhile the others are read, too: each once while the scan passes the size of the cache.
            assert!(unit % 2 == 1 || holds(&mut cache, unit / 2 % (frames / 2)), "{unit}");
        }
        assert!(hot.into_iter().all(|unit| holds(&mut cache, unit)));
        assert_eq!(cache.bytes(), frames as usize * BLOCK);
    }

    /// Reads 1 MiB pieces of a range. Returns the numbers of blocks that were found and copied.
    fn read_long(cache: &mut ReadCache, units: std::ops::Range<u64>) -> (usize, usize) {
        let (mut found, mut copied) = (0, 0);
        for first in units.step_by(256) {
            let missed: Vec<u64> = (first..first + 256).filter(|unit| !holds(cache, *unit)).collect();
            found += 256 - missed.len();
            if missed.first().is_some_and(|unit| cache.admits(*unit, missed.len())) {
                missed.iter().for_each(|unit| cache.put(*unit, &content(1), cache.changes()));
                copied += missed.len();
            }
        }
        (found, copied)
    }

    #[test]
    fn long_reads_enter_a_full_cache_only_if_they_come_again_soon() {
        const FRAMES: usize = 4096;
        let frames = FRAMES as u64;
        let mut cache = ReadCache::new(FRAMES * BLOCK);
        assert_eq!(read_long(&mut cache, 0..3 * frames), (0, FRAMES));
        for _ in 0..3 {
            assert_eq!(read_long(&mut cache, 0..3 * frames), (FRAMES, 0), "a part of a long scan stays");
        }
        let new = 10 * frames..10 * frames + frames / 2;
        let rounds: Vec<usize> = (0..6).map(|_| read_long(&mut cache, new.clone()).0).collect();
        assert!(rounds[2] > 0 && rounds[5] == FRAMES / 2, "{rounds:?}");
    }

    #[test]
    fn all_that_fits_stays_wherever_it_lies() {
        const FRAMES: u64 = 8192;
        let mut cache = ReadCache::new(FRAMES as usize * BLOCK);
        let firsts = (0..FRAMES / 256).map(|piece| piece * FRAMES);
        let found = |cache: &mut ReadCache| -> usize {
            firsts.clone().map(|first| read_long(cache, first..first + 256).0).sum()
        };
        assert_eq!(found(&mut cache), 0);
        assert_eq!(found(&mut cache), FRAMES as usize);
        firsts
            .clone()
            .flat_map(|first| (first..first + 256).step_by(8))
            .for_each(|unit| cache.forget(unit, 1));
        assert_eq!(found(&mut cache), FRAMES as usize / 8 * 7);
        assert_eq!(found(&mut cache), FRAMES as usize);
    }

    #[test]
    fn the_search_for_room_is_bounded_and_goes_on_with_the_next_block() {
        let frames = 2 * SEARCH_FRAMES_MAX as u64;
        let mut cache = ReadCache::new(frames as usize * BLOCK);
        (0..frames).for_each(|unit| cache.put(unit, &content(0), 0));
        assert!((0..frames / 2).all(|unit| holds(&mut cache, unit)));
        (frames..frames + 2).for_each(|unit| cache.put(unit, &content(7), 0));
        let missing: Vec<u64> = (0..frames + 2).filter(|unit| !cache.contains(*unit)).collect();
        assert_eq!(missing, [frames / 2, frames]);
        assert_eq!(cache.get(frames + 1), Some(&content(7)[..]));
    }

    #[test]
    fn consecutive_long_reads_have_notes_of_their_own() {
        let mut cache = ReadCache::new(128 << 20);
        cache.frame_of.extend((0..cache.frames_max).map(|frame| (frame as u64, frame)));
        for blocks in [LONG_BLOCKS, 256, 1024] {
            let firsts = (blocks << 20..).step_by(blocks).take((16 << 10) / blocks).map(|unit| unit as u64);
            assert!(firsts.clone().all(|unit| !cache.admits(unit, blocks)));
            assert!(firsts.clone().all(|unit| cache.admits(unit, blocks)), "reads of {blocks} blocks");
        }
    }

    #[test]
    fn without_memory_there_is_no_cache() {
        let mut cache = ReadCache::new(BLOCK - 1);
        cache.put(7, &content(1), 0);
        cache.forget(7, 1);
        assert!(!holds(&mut cache, 7));
    }
}
