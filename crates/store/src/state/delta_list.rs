//! The bookkeeping for one list of deltas: which of its segments still count, and how fast they must be folded.
//!
//! A checkpoint appends a segment with all changes since the last one. It also *folds* some entries: it writes them to
//! their table. Folding goes round in the order of the keys, so that many changes share each page that is written.
//! A segment is removed once it and all older ones hold nothing that is not folded.

use crate::index::Appended;
use std::collections::VecDeque;

/// Length from which a part takes no more deltas. With the longest delta it stays below 64 KiB, because pages of the
/// index have powers of two.
const PART_BYTES: usize = 61 << 10;
/// Most bytes of one delta.
pub const DELTA_BYTES_MAX: usize = 2 << 10;

/// How many changes to list before their checkpoint begins.
#[derive(Clone, Copy, Debug)]
pub struct Ahead {
    pub most: usize,
    /// So many are left to the checkpoint. Where few entries change, each would otherwise be listed again and again.
    pub spared: usize,
}

impl Ahead {
    pub(super) fn of(self, changed: usize) -> usize {
        changed.saturating_sub(self.spared).min(self.most)
    }
}

#[derive(Debug, Default)]
struct Segment {
    /// Number of entries that are not folded and need it.
    users: usize,
    bytes: u64,
}

#[derive(Debug)]
pub struct DeltaList {
    /// Number of the first segment, from 1.
    first: u64,
    segments: VecDeque<Segment>,
    /// Whether the last segment is not finished, and its content until then.
    is_open: bool,
    parts: Vec<Vec<u8>>,
}

impl Default for DeltaList {
    fn default() -> Self {
        DeltaList { first: 1, segments: VecDeque::new(), is_open: false, parts: Vec::new() }
    }
}

impl DeltaList {
    /// A stored list that ends with segment `last`. All of it counts as that segment.
    pub fn loaded((last, bytes): (u64, u64), users: usize) -> Self {
        if last == 0 {
            return DeltaList::default();
        }
        DeltaList { first: last, segments: [Segment { users, bytes }].into(), ..DeltaList::default() }
    }

    /// Returns the number of the new segment, which begins with the first call.
    pub fn open(&mut self) -> u64 {
        if !std::mem::replace(&mut self.is_open, true) {
            self.segments.push_back(Segment::default());
        }
        self.first + self.segments.len() as u64 - 1
    }

    /// The buffer for the next delta of the new segment.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        if self.parts.last().is_none_or(|part| part.len() >= PART_BYTES) {
            self.parts.push(Vec::new());
        }
        let last = self.parts.len() - 1;
        &mut self.parts[last]
    }

    pub fn hold(&mut self, segment: u64) {
        self.segments[(segment - self.first) as usize].users += 1;
    }

    pub fn release(&mut self, segment: u64) {
        self.segments[(segment - self.first) as usize].users -= 1;
    }

    fn new_bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.len() as u64).sum()
    }

    /// How many of `unfolded` entries this checkpoint must fold, so that a round ends within `aim_bytes` of the list.
    pub fn due(&self, unfolded: usize, aim_bytes: u64) -> usize {
        // Each start begins the round anew.
        let is_overdue = self.segments.iter().map(|segment| segment.bytes).sum::<u64>() >= 2 * aim_bytes;
        if is_overdue { unfolded } else { (unfolded as u64 * self.new_bytes()).div_ceil(aim_bytes) as usize }
    }

    /// Ends the new segment. Returns what the index has to change.
    pub fn finish(&mut self) -> Appended {
        let (segment, bytes) = (self.open(), self.new_bytes());
        self.is_open = false;
        self.segments.back_mut().into_iter().for_each(|last| last.bytes = bytes);
        let (mut parts, mut has_removed) = (std::mem::take(&mut self.parts), false);
        while let Some(removed) = self.segments.pop_front_if(|segment| segment.users == 0) {
            has_removed |= self.first < segment && removed.bytes > 0;
            self.first += 1;
        }
        if self.first > segment {
            parts.clear();
        } else if bytes == 0 {
            self.segments.pop_back();
        }
        Appended { first: if has_removed { self.first } else { 0 }, segment, parts }
    }
}
