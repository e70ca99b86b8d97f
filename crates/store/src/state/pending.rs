//! Blocks whose content is in the log and not yet in place.
//!
//! Each block has at most one write-back in flight. While a checkpoint runs, the version that the
//! checkpoint's index refers to must be written in place, even if a later transaction overwrites or frees the
//! block. That version is kept beside the newer one and written first.
//!
//! A block is either in memory or evicted, never both. A checkpoint waits for the former, and stores the latter.

use super::evicted::Evicted;
use crate::device::frames::Frames;
use crate::device::xts::Xts;
use crate::device::{BufferPool, WriteBuf};
use crate::format::evicted;
use crate::limits::BLOCK_BYTES;
use bytes::Bytes;
use rustc_hash::FxHashMap;
use std::collections::hash_map::Entry;
use std::ops::Range;

/// One version of a block's content.
#[derive(Clone, Copy, Debug)]
struct Version {
    frame: u32,
    crc: u32,
    /// Transaction that wrote it, or the last durable one when it was reloaded.
    seq: u64,
}

#[derive(Debug, Default)]
struct Block {
    /// Version that reads see; `None` once the block was freed.
    current: Option<Version>,
    /// Version that the running checkpoint needs in place, if that is not `current`.
    kept: Option<Version>,
    /// Transaction of the version being written.
    writing: Option<u64>,
    /// Whether the block is counted in `Pending::needed`.
    needed: bool,
}

/// All blocks that are not in place yet, by device block.
#[derive(Debug, Default)]
pub struct Pending {
    blocks: FxHashMap<u64, Block>,
    /// Content of all versions.
    frames: Frames,
    /// Last transaction in the running checkpoint.
    cut: Option<u64>,
    /// Number of blocks that the running checkpoint waits for, until they are written.
    needed: usize,
    /// Those of them that may still need a write, the next one last, and those that could not be written in their turn.
    queue: Vec<u64>,
    deferred: Vec<u64>,
    /// Blocks that background write-back visits in this round, the next one last.
    sweep: Vec<u64>,
    /// Frames of the versions that were last chosen for a write.
    due: Vec<u32>,
    /// Versions that got a record since the last eviction or checkpoint: device block, transaction, position in the ring.
    logged: Vec<(u64, u64, u32)>,
    evicted: Evicted,
}

impl Pending {
    pub fn new(evicted: Evicted) -> Self {
        Pending { evicted, ..Pending::default() }
    }

    /// Keeps the blocks encrypted from now on. No write-back has begun.
    pub fn encrypt(&mut self, ciphers: [Xts; 2]) {
        debug_assert!(self.cut.is_none());
        let used = self.blocks.iter().filter_map(|(unit, block)| Some((block.current?.frame, *unit)));
        self.frames.encrypt(ciphers, used);
    }

    #[inline]
    fn frame(&self, unit: u64) -> Option<u32> {
        Some(self.blocks.get(&unit)?.current?.frame)
    }

    /// Whether the content of a block is in memory.
    #[inline]
    pub fn contains(&self, unit: u64) -> bool {
        self.frame(unit).is_some()
    }

    /// Copies the content of a block, if it is in memory.
    pub fn read(&self, unit: u64, out: &mut [u8]) -> bool {
        self.frame(unit).map(|frame| self.frames.read(frame, unit, out)).is_some()
    }

    /// The same, into new memory.
    pub fn get(&self, unit: u64) -> Option<Bytes> {
        let frame = self.frame(unit)?;
        let mut content = vec![0; BLOCK_BYTES as usize];
        self.frames.read(frame, unit, &mut content);
        Some(content.into())
    }

    /// The blocks that have just been chosen for a write.
    #[inline]
    pub fn write_buf(&mut self, pool: &BufferPool) -> WriteBuf {
        self.frames.write_buf(&self.due, pool)
    }

    /// Sets the content of a block, as written by transaction `seq`.
    #[inline]
    pub fn insert(&mut self, unit: u64, content: &[u8], crc: u32, seq: u64) {
        self.evicted.remove(unit);
        self.keep(unit, content, crc, seq);
    }

    #[inline]
    fn keep(&mut self, unit: u64, content: &[u8], crc: u32, seq: u64) {
        let block = self.blocks.entry(unit).or_default();
        let old = retire(block, self.cut);
        let frame = self.frames.insert(unit, content.try_into().expect("a whole block"));
        block.current = Some(Version { frame, crc, seq });
        old.into_iter().for_each(|old| self.frames.remove(old.frame));
    }

    /// Discards the content of a block that a transaction frees.
    pub fn free(&mut self, unit: u64) {
        let cut = self.cut;
        self.evicted.remove(unit);
        self.end_version(unit, |block| retire(block, cut));
    }

    /// Discards the content of adjacent blocks that a transaction frees, or whose new content is in place
    /// already.
    pub fn free_run(&mut self, unit: u64, count: u64) {
        if !self.blocks.is_empty() {
            (unit..unit + count).for_each(|unit| self.free(unit));
        } else if self.evicted.blocks() > 0 {
            (unit..unit + count).for_each(|unit| self.evicted.remove(unit));
            self.release_if_empty();
        }
    }

    /// Handles the completion of a write-back.
    #[inline]
    pub fn written(&mut self, unit: u64) {
        self.end_version(unit, |block| {
            let seq = block.writing.take().expect("the write has begun");
            block
                .kept
                .take_if(|kept| kept.seq == seq)
                .or_else(|| block.current.take_if(|current| current.seq == seq))
        });
    }

    /// Drops the version that `take` returns. Updates whether the checkpoint needs the block, and removes the block when
    /// nothing is left to do for it.
    fn end_version(&mut self, unit: u64, take: impl FnOnce(&mut Block) -> Option<Version>) {
        let Entry::Occupied(mut entry) = self.blocks.entry(unit) else { return };
        let block = entry.get_mut();
        let ended = take(block);
        if block.needed && !block.is_needed(self.cut) {
            block.needed = false;
            self.needed -= 1;
        }
        if let Block { current: None, kept: None, writing: None, .. } = block {
            entry.remove();
        }
        ended.into_iter().for_each(|ended| self.frames.remove(ended.frame));
        self.release_if_empty();
    }

    #[inline]
    fn release_if_empty(&mut self) {
        if self.is_empty() {
            // The table stays: it takes a fiftieth of the frames' memory, and each round would grow it again.
            self.frames.release();
            (self.sweep, self.logged) = Default::default();
        }
    }

    /// Starts a checkpoint of everything up to `cut`. All current versions belong to it.
    pub fn begin_checkpoint(&mut self, cut: u64) {
        debug_assert!(self.cut.is_none() && self.needed == 0);
        self.cut = Some(cut);
        self.logged.clear();
        let mut units = Vec::with_capacity(self.blocks.len());
        for (unit, block) in &mut self.blocks {
            block.needed = true;
            units.push(*unit);
        }
        sort_descending(&mut units);
        (self.needed, self.queue) = (units.len(), units);
        self.deferred.clear();
    }

    /// Ends the checkpoint, after its index is durable.
    pub fn end_checkpoint(&mut self) {
        self.cut = None;
    }

    /// Whether everything that the running checkpoint refers to is in place.
    pub fn is_checkpoint_in_place(&self) -> bool {
        self.needed == 0
    }

    /// The next adjacent blocks that the running checkpoint needs in place, at most `most`. Their
    /// transactions must be durable, that is at most `durable`. They count as being written.
    #[inline(always)]
    pub fn next_for_checkpoint(&mut self, most: usize, durable: u64) -> Range<u64> {
        let newest = durable.min(self.cut.unwrap_or(0));
        let run = self.next_of_queue(most, newest);
        if run.is_empty() && self.queue.is_empty() { self.next_of_deferred(most, newest) } else { run }
    }

    #[inline(never)]
    fn next_of_deferred(&mut self, most: usize, newest: u64) -> Range<u64> {
        self.queue.extend(self.deferred.drain(..).rev());
        self.next_of_queue(most, newest)
    }

    #[inline(always)]
    fn next_of_queue(&mut self, most: usize, newest: u64) -> Range<u64> {
        let (mut end, mut count) = (0, 0);
        self.due.clear();
        while count < most
            && let Some(unit) = self.queue.pop_if(|unit| count == 0 || *unit == end)
        {
            // Background write-back may have written it already.
            let Some(block) = self.blocks.get_mut(&unit).filter(|block| block.needed) else { continue };
            match block.begin_write(newest) {
                Some(frame) => {
                    self.due.push(frame);
                    (end, count) = (unit + 1, count + 1);
                }
                // An older version is in flight, or the log is not durable that far.
                None => self.deferred.push(unit),
            }
        }
        end - count as u64..end
    }

    /// As [`Self::next_for_checkpoint`], for any blocks. It goes through them in rounds, in the order of the device.
    pub fn next_in_background(&mut self, most: usize, durable: u64) -> Range<u64> {
        let mut end = 0;
        self.due.clear();
        while self.due.is_empty() {
            if self.sweep.is_empty() {
                let writable = self.blocks.iter().filter(|(_, block)| block.writable(durable).is_some());
                self.sweep.extend(writable.map(|(unit, _)| unit));
                sort_descending(&mut self.sweep);
            }
            if self.sweep.is_empty() {
                break;
            }
            while self.due.len() < most
                && let Some(unit) = self.sweep.pop_if(|unit| self.due.is_empty() || *unit == end)
            {
                if let Some(frame) = self.blocks.get_mut(&unit).and_then(|block| block.begin_write(durable)) {
                    self.due.push(frame);
                    end = unit + 1;
                }
            }
        }
        end - self.due.len() as u64..end
    }

    /// Payload held in memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.frames.len() * BLOCK_BYTES as usize
    }

    /// Whether everything is in place.
    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty() && self.evicted.blocks() == 0
    }

    pub fn evicted(&self) -> &Evicted {
        &self.evicted
    }

    /// Notes where a record has the content of a block. Only such versions can be evicted.
    pub fn logged(&mut self, unit: u64, seq: u64, position: u32) {
        self.logged.push((unit, seq, position));
    }

    /// Upper bound of the blocks that [`Self::evict`] would evict.
    pub fn evictable(&self) -> usize {
        self.logged.len()
    }

    /// Drops the content of the logged versions that no write-back or checkpoint needs. Their records must be durable.
    pub fn evict(&mut self) {
        let mut entries = Vec::with_capacity(self.logged.len());
        // Backwards, because one transaction may write a block twice.
        for (unit, seq, position) in self.logged.drain(..).rev() {
            if let Entry::Occupied(block) = self.blocks.entry(unit)
                && let Block { current: Some(version), kept: None, writing: None, needed: false } =
                    *block.get()
                && version.seq == seq
            {
                block.remove();
                self.frames.remove(version.frame);
                entries.push(evicted::Entry { unit, position, crc: version.crc });
            }
        }
        entries.into_iter().rev().for_each(|entry| self.evicted.push(entry));
    }

    /// Whether reloaded blocks would count as newer than the running checkpoint, which has them as evicted.
    pub fn can_reload(&self, durable: u64) -> bool {
        self.cut < Some(durable)
    }

    /// Takes the oldest evicted blocks back into memory, up to entry number `end`, as far as they are intact in `data`.
    /// That is a part of the ring from `position` on.
    pub fn reload(&mut self, position: u64, data: &[u8], end: u64, durable: u64) {
        debug_assert!(self.can_reload(durable));
        while let Some(oldest) = self.evicted.oldest().filter(|_| self.evicted.numbers().start < end)
            && let Some(at) = u64::from(oldest.position).checked_sub(position)
            && let Some(content) = data.get(at as usize..(at + BLOCK_BYTES) as usize)
            && crc32fast::hash(content) == oldest.crc
        {
            self.evicted.pop();
            self.keep(oldest.unit, content, oldest.crc, durable);
        }
    }

    /// As [`Self::reload`], for the one block with this entry.
    pub fn reload_one(&mut self, number: u64, content: &[u8], durable: u64) {
        debug_assert!(self.can_reload(durable));
        if let Some(entry) = self.evicted.live(number).filter(|entry| crc32fast::hash(content) == entry.crc) {
            self.insert(entry.unit, content, entry.crc, durable);
        }
    }

    pub fn forget_oldest_evicted(&mut self) -> Option<evicted::Entry> {
        self.evicted.oldest().inspect(|_| self.evicted.pop())
    }

    pub fn take_evicted_changes(&mut self) -> Vec<(u64, Option<evicted::Chunk>)> {
        self.evicted.take_changes()
    }
}

impl Block {
    /// The version to write next, if none is in flight and its transaction is at most `newest`.
    fn writable(&self, newest: u64) -> Option<Version> {
        self.kept.or(self.current).filter(|version| self.writing.is_none() && version.seq <= newest)
    }

    /// Returns the frame to write.
    fn begin_write(&mut self, newest: u64) -> Option<u32> {
        let Version { frame, seq, .. } = self.writable(newest)?;
        self.writing = Some(seq);
        Some(frame)
    }

    fn is_needed(&self, cut: Option<u64>) -> bool {
        self.kept.is_some()
            || self.writing.is_some_and(|seq| Some(seq) <= cut)
            || self.current.as_ref().is_some_and(|version| Some(version.seq) <= cut)
    }
}

/// A radix sort, which takes a third of the instructions of `sort_unstable` for thousands of blocks.
fn sort_descending(units: &mut Vec<u64>) {
    const BITS: u32 = 11;
    if units.len() < 1 << BITS {
        return units.sort_unstable_by(|a, b| b.cmp(a));
    }
    let used_bits = u64::BITS - units.iter().fold(0, |all, unit| all | unit).leading_zeros();
    let mut sorted = vec![0; units.len()];
    for shift in (0..used_bits).step_by(BITS as usize) {
        let digit = |unit: u64| (!unit >> shift) as usize % (1 << BITS);
        let mut places = [0_u32; 1 << BITS];
        units.iter().for_each(|unit| places[digit(*unit)] += 1);
        places.iter_mut().fold(0, |start, place| start + std::mem::replace(place, start));
        for &unit in units.iter() {
            sorted[places[digit(unit)] as usize] = unit;
            places[digit(unit)] += 1;
        }
        std::mem::swap(units, &mut sorted);
    }
}

/// Retires the current version of a block. Returns it if it is no longer needed.
fn retire(block: &mut Block, cut: Option<u64>) -> Option<Version> {
    let version = block.current.take()?;
    let needed = cut.is_some_and(|cut| version.seq <= cut) && block.writing != Some(version.seq);
    if needed {
        debug_assert!(block.kept.is_none() && block.needed);
        block.kept = Some(version);
        return None;
    }
    Some(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(byte: u8) -> Vec<u8> {
        vec![byte; BLOCK_BYTES as usize]
    }

    #[test]
    fn a_checkpoint_writes_its_version_of_an_overwritten_block() {
        let mut pending = Pending::default();
        pending.insert(7, &block(1), 0, 1);
        pending.begin_checkpoint(1);
        pending.insert(7, &block(2), 0, 2);
        pending.insert(7, &block(3), 0, 3);
        pending.free(7);
        assert_eq!(pending.get(7), None);
        assert!(!pending.is_checkpoint_in_place());
        assert_eq!(pending.next_for_checkpoint(8, 3), 7..8);
        assert_eq!(*pending.write_buf(&BufferPool::default()), block(1));
        assert!(!pending.is_checkpoint_in_place());
        pending.written(7);
        assert!(pending.is_checkpoint_in_place() && pending.blocks.is_empty());
        assert_eq!(pending.bytes(), 0);
    }

    #[test]
    fn any_number_of_units_is_sorted() {
        let mut rng = crate::device::sim::SplitMix64::new(1);
        for (count, end) in
            [(0, 1), (100, 1 << 20), (3000, 1), (3000, 1 << 11), (5000, 1 << 31), (5000, u64::MAX)]
        {
            let mut units = Vec::from_iter((0..count).map(|_| rng.below(end)));
            let mut expected = units.clone();
            expected.sort_by(|a, b| b.cmp(a));
            sort_descending(&mut units);
            assert_eq!(units, expected);
        }
    }

    #[test]
    fn a_block_is_written_in_place_once_and_only_when_durable() {
        let mut pending = Pending::default();
        pending.insert(7, &block(1), 0, 1);
        assert!(pending.next_in_background(8, 0).is_empty());
        assert_eq!(pending.next_in_background(8, 1), 7..8);
        pending.insert(7, &block(2), 0, 2);
        assert!(pending.next_in_background(8, 2).is_empty());
        pending.written(7);
        assert_eq!(pending.get(7), Some(block(2).into()));
        assert_eq!(pending.next_in_background(8, 2), 7..8);
        assert_eq!(*pending.write_buf(&BufferPool::default()), block(2));
        assert_eq!(pending.bytes(), BLOCK_BYTES as usize);
    }
}
