//! What transactions have changed that are not durable yet. Reads of it wait.

use crate::limits::BLOCK_BYTES;
use bytes::Bytes;
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::ops::Range;

/// All bytes of an object.
pub const WHOLE: Range<u64> = 0..u64::MAX;

/// Most changes that are searched without an index.
const NEWEST_MAX: usize = 32;

#[derive(Debug)]
struct Change {
    seq: u64,
    key: Bytes,
    /// The bytes of one block are stable only together.
    blocks: Range<u64>,
}

/// Changes of objects, in the order of their transactions.
#[derive(Debug, Default)]
pub struct Unstable {
    /// Most are durable before they would move to `older`.
    newest: Vec<Change>,
    older: VecDeque<(u64, Bytes)>,
    older_blocks: FxHashMap<Bytes, VecDeque<Range<u64>>>,
}

fn blocks_of(bytes: Range<u64>) -> Range<u64> {
    bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES)
}

impl Unstable {
    #[inline(always)]
    pub fn insert(&mut self, key: Bytes, seq: u64, bytes: Range<u64>) {
        if self.newest.len() == NEWEST_MAX {
            self.index_oldest();
        }
        self.newest.push(Change { seq, key, blocks: blocks_of(bytes) });
    }

    fn index_oldest(&mut self) {
        let Change { seq, key, blocks } = self.newest.remove(0);
        self.older_blocks.entry(key.clone()).or_default().push_back(blocks);
        self.older.push_back((seq, key));
    }

    /// Whether a read has to wait.
    #[inline]
    pub fn overlaps(&self, key: &Bytes, bytes: Range<u64>) -> bool {
        let read = blocks_of(bytes);
        let end = read.end.max(read.start + 1);
        let overlaps = |changed: &Range<u64>| changed.start < end && read.start < changed.end;
        self.newest.iter().any(|change| overlaps(&change.blocks) && change.key == *key)
            || !self.older.is_empty()
                && self.older_blocks.get(key).is_some_and(|all| all.iter().any(overlaps))
    }

    /// Forgets the transactions up to `seq`.
    pub fn durable(&mut self, seq: u64) {
        while let Some((_, key)) = self.older.pop_front_if(|(of, _)| *of <= seq) {
            if let Entry::Occupied(mut blocks) = self.older_blocks.entry(key) {
                blocks.get_mut().pop_front();
                if blocks.get().is_empty() {
                    blocks.remove();
                }
            }
        }
        self.newest.drain(..self.newest.partition_point(|change| change.seq <= seq));
    }

    pub fn is_empty(&self) -> bool {
        self.newest.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_waits_for_the_changes_of_its_blocks_however_many_follow() {
        let (mut unstable, keys) = (Unstable::default(), [Bytes::from("a"), Bytes::from("b")]);
        for seq in 0..100 {
            unstable.insert(keys[seq as usize % 2].clone(), seq, seq * 4096 + 10..seq * 4096 + 20);
        }
        for durable in [0, 9, 67, 68, 98, 99] {
            unstable.durable(durable);
            let waiting =
                (0..101).filter(|block| unstable.overlaps(&keys[0], block * 4096..block * 4096 + 1));
            assert!(waiting.eq((durable + 1..100).filter(|seq| seq % 2 == 0)), "after {durable}");
        }
        assert!(unstable.is_empty() && unstable.older_blocks.is_empty());
    }
}
