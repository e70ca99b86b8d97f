//! Blocks that are neither in place nor in memory: their only copy is in the log.

use super::State;
use crate::format::evicted::{CHUNK_ENTRIES, Chunk, Entry};
use crate::limits::{BLOCK_BYTES, RELOAD_TRIES};
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::ops::Range;

/// The evicted blocks, in the order of the log.
///
/// The list grows only at its end and shrinks only at its front, so a checkpoint stores few chunks of it. A block has
/// at most one *live* entry; earlier ones become tombstones. The first entry is always live.
#[derive(Debug, Default)]
pub struct Evicted {
    list: VecDeque<Entry>,
    /// Number of the first entry.
    first: u64,
    /// Numbers of the live entries, by device block.
    live: FxHashMap<u64, u64>,
    /// Numbers of the entries that the index has after the last batch.
    stored: Range<u64>,
}

impl Evicted {
    /// The list as the index has it.
    pub fn load((first, entries): (u64, Vec<Entry>)) -> Self {
        let stored = first..first + entries.len() as u64;
        let mut evicted = Evicted { first, stored, ..Evicted::default() };
        for entry in entries {
            evicted.bury(entry.unit);
            if entry.position == Entry::TOMBSTONE {
                evicted.list.push_back(entry)
            } else {
                evicted.push(entry)
            }
        }
        evicted.drop_dead();
        evicted
    }

    /// Position of a block's content in the log ring.
    #[inline]
    pub fn position(&self, unit: u64) -> Option<u32> {
        Some(self.list[(self.live.get(&unit)? - self.first) as usize].position)
    }

    /// The block with the oldest content.
    pub fn oldest(&self) -> Option<Entry> {
        self.list.front().copied()
    }

    /// The entry with this number, unless its block has been overwritten, freed or reloaded.
    pub fn live(&self, number: u64) -> Option<Entry> {
        let entry = self.list.get(number.checked_sub(self.first)? as usize)?;
        (entry.position != Entry::TOMBSTONE).then_some(*entry)
    }

    pub fn blocks(&self) -> usize {
        self.live.len()
    }

    /// Numbers of all entries, live or not.
    pub fn numbers(&self) -> Range<u64> {
        self.first..self.first + self.list.len() as u64
    }

    /// The part of the ring with the oldest blocks, by the positions of the first and the last. They are less than
    /// `bytes` apart.
    pub fn window(&self, bytes: u32) -> Option<(u32, u32)> {
        let first = self.oldest()?.position;
        let positions = self.list.iter().map(|entry| entry.position).filter(|at| *at != Entry::TOMBSTONE);
        Some((first, positions.take_while(|at| *at >= first && at - first < bytes).last()?))
    }

    /// Adds a block whose content is newer than all others.
    pub fn push(&mut self, entry: Entry) {
        let old = self.live.insert(entry.unit, self.numbers().end);
        debug_assert!(old.is_none(), "a block is in memory or evicted, never both");
        self.list.push_back(entry);
    }

    /// Forgets the oldest block.
    pub fn pop(&mut self) {
        if let Some(entry) = self.list.pop_front() {
            self.first += 1;
            self.live.remove(&entry.unit);
            self.drop_dead();
        }
    }

    /// Forgets a block that is overwritten or freed.
    #[inline]
    pub fn remove(&mut self, unit: u64) {
        if !self.list.is_empty() && self.bury(unit) {
            // The index may have the entry as live, in a chunk that is not stored again.
            self.list.push_back(Entry { unit, position: Entry::TOMBSTONE, crc: 0 });
            self.drop_dead();
        }
    }

    /// Turns the live entry of a block into a tombstone. Returns whether it had one.
    #[inline]
    fn bury(&mut self, unit: u64) -> bool {
        let Some(number) = self.live.remove(&unit) else { return false };
        self.list[(number - self.first) as usize].position = Entry::TOMBSTONE;
        true
    }

    #[inline]
    fn drop_dead(&mut self) {
        while self.list.pop_front_if(|entry| entry.position == Entry::TOMBSTONE).is_some() {
            self.first += 1;
        }
        if self.list.is_empty() {
            (self.list, self.live) = Default::default();
        }
    }

    /// The chunks that changed since the last call, by number; `None` for those that have become empty.
    pub fn take_changes(&mut self) -> Vec<(u64, Option<Chunk>)> {
        let now = self.numbers();
        let before = std::mem::replace(&mut self.stored, now.clone());
        let change = |number: u64| {
            let part = |of: &Range<u64>| {
                let part = of.start.max(number * CHUNK_ENTRIES)..of.end.min((number + 1) * CHUNK_ENTRIES);
                (!part.is_empty()).then_some(part)
            };
            let chunk = |Range { start, end }| {
                let entries = self.list.range((start - self.first) as usize..(end - self.first) as usize);
                Chunk { first: start, entries: entries.copied().collect() }
            };
            (part(&before) != part(&now)).then(|| (number, part(&now).map(chunk)))
        };
        (before.start / CHUNK_ENTRIES..now.end.div_ceil(CHUNK_ENTRIES)).filter_map(change).collect()
    }
}

impl State {
    /// Device offset of the content of a block that is not in memory.
    #[inline]
    pub fn content_offset(&self, unit: u64) -> u64 {
        self.pending.evicted().position(unit).map_or(unit * BLOCK_BYTES, |at| self.log_offset + u64::from(at))
    }

    /// Whether one read can fetch these two blocks.
    pub fn are_adjacent(&self, first: u64, second: u64) -> bool {
        self.content_offset(first) + BLOCK_BYTES == self.content_offset(second)
    }

    /// Offset and length of the whole sectors around some bytes of the device.
    #[inline]
    pub fn sectors(&self, offset: u64, len: usize) -> (u64, usize) {
        let mask = self.sector_bytes - 1;
        (offset & !mask, (((offset & mask) + len as u64 + mask) & !mask) as usize)
    }

    /// Ends a try to reload the entry with this number. It has failed if the entry is still the oldest.
    pub fn count_reload(&mut self, number: u64, failures: &mut u32) {
        if self.pending.evicted().numbers().start == number {
            *failures += 1;
            if *failures == RELOAD_TRIES {
                self.lose_oldest_evicted();
            }
        }
    }

    /// Gives up a block that cannot be read from the log. Its place has older content, which fails its checksum.
    fn lose_oldest_evicted(&mut self) {
        if let Some(Entry { unit, position, .. }) = self.pending.forget_oldest_evicted() {
            let (device_offset, log_offset) = (unit * BLOCK_BYTES, self.log_offset + u64::from(position));
            tracing::error!(
                device_offset,
                log_offset,
                "a block in the log is damaged; a deep scrub repairs its object"
            );
            self.found_damaged(unit);
        }
    }
}
