//! Write-back in the order of a hard disk, from a log on flash (`docs/internals/store.md`).
//!
//! Each logged block is evicted at once. A *sweep* reloads the oldest of them, one by one and by their
//! places. Only its end frees log space, so writers get the rest of the log as it advances.

use super::{Engine, Purpose};
use crate::device::{AlignedBuf, Device};
use crate::limits::BLOCK_BYTES;
use std::collections::VecDeque;

const BLOCK: usize = BLOCK_BYTES as usize;
/// Reloaded data in memory. A checkpoint waits for it, which takes two seconds if each block needs a seek.
const WINDOW_BYTES: usize = 2 << 20;
/// Reads from the log in flight.
const READS_MAX: usize = 16;

#[derive(Debug, Default)]
pub struct Sweep {
    /// Device blocks and the numbers of their entries, the next one last.
    left: Vec<(u64, u64)>,
    reads: VecDeque<Read>,
    /// Length of `left` at the start; 0 between sweeps.
    total: u64,
    /// Blocks that needed no write any more, and the store's count of written-back bytes at the start.
    skipped: u64,
    written_before: u64,
    /// Entries before this number are of sweeps that have begun. What is left of those could not be read.
    end: u64,
    /// The store's count of logged bytes from which on writers wait, at the start, and what the whole sweep adds to it.
    first_limit: u64,
    gain: u64,
    /// Whether they have waited for this sweep. The next one then follows at once.
    has_held: bool,
}

#[derive(Debug)]
struct Read {
    number: u64,
    offset: u64,
    /// Set when it has ended, to `None` after an error.
    data: Option<Option<AlignedBuf>>,
}

impl<D: Device> Engine<D> {
    /// Whether the oldest evicted block has been tried in vain. It is then left to the usual reload, which gives it up.
    pub(super) fn has_sweep_failed(&self) -> bool {
        self.sweep.total == 0 && self.state.pending.evicted().numbers().start < self.sweep.end
    }

    /// Whether transactions must wait for the sweep to advance.
    pub(super) fn waits_for_sweep(&mut self) -> bool {
        let Sweep { total, first_limit, gain, skipped, written_before, .. } = self.sweep;
        if total == 0 {
            return false;
        }
        // Reloads pause during a checkpoint, while writes go on.
        let done = total.min(skipped + (self.counters.writeback_bytes - written_before) / BLOCK_BYTES);
        let limit = first_limit + gain * done / total;
        let waits = self.counters.log_bytes + self.staged_bytes > limit;
        self.sweep.has_held |= waits;
        self.counters.holds += u64::from(waits);
        waits
    }

    pub(super) fn step_sweep(&mut self) {
        while self.state.pending.can_reload(self.durable_seq)
            && let Some(Read { number, offset, data: Some(data) }) =
                self.sweep.reads.pop_front_if(|read| read.data.is_some())
        {
            if let Some(mut buf) = data {
                self.trim_sectors(&mut buf, offset, BLOCK);
                self.state.pending.reload_one(number, &buf, self.durable_seq);
            }
        }
        if self.sweep.left.is_empty() && self.sweep.reads.is_empty() {
            self.sweep.total = 0;
            self.start_sweep();
        }
        let window = WINDOW_BYTES.min(self.dirty_bounds().1 / 4).max(BLOCK);
        while self.sweep.reads.len() < READS_MAX
            && self.state.pending.bytes() + self.sweep.reads.len() * BLOCK < window
            && let Some((_, number)) = self.sweep.left.pop()
        {
            let Some(entry) = self.state.pending.evicted().live(number) else {
                self.sweep.skipped += 1;
                continue;
            };
            let offset = self.superblock.log_offset + u64::from(entry.position);
            self.sweep.reads.push_back(Read { number, offset, data: None });
            self.queue_io(Purpose::Sweep { number }, self.read_sectors(offset, BLOCK));
        }
    }

    fn start_sweep(&mut self) {
        let evicted = self.state.pending.evicted();
        if self.has_sweep_failed() {
            return;
        }
        let is_sustained = std::mem::take(&mut self.sweep.has_held);
        if evicted.blocks() == 0 || !(is_sustained || self.is_resting || self.has_evicted_too_much()) {
            self.sweep.left = Vec::new();
            return;
        }
        // The last eighth is for the time until a checkpoint has freed the log.
        let last_limit = self.superblock.log_bytes / 8 * 7 - 2 * self.log.record_bytes(self.body_bytes_max());
        // Under load, one half is placed while the other is filled.
        let (pinned, usual_limit) = (self.pinned_bytes(), self.evicted_bytes_max());
        let span = if self.is_resting && pinned <= usual_limit { pinned } else { pinned.min(last_limit / 2) };
        let live = evicted.numbers().filter_map(|number| Some((evicted.live(number)?, number)));
        let oldest = live.take_while(|(entry, _)| self.log.bytes_from(entry.position) + span >= pinned);
        let mut left: Vec<_> = oldest.map(|(entry, number)| (entry.unit, number)).collect();
        let end = left.last().map_or(0, |(_, number)| number + 1);
        left.sort_unstable_by(|a, b| b.cmp(a));
        let may_pin = if is_sustained { pinned } else { pinned.max(usual_limit) };
        self.sweep = Sweep {
            total: left.len() as u64,
            left,
            written_before: self.counters.writeback_bytes,
            end,
            first_limit: self.counters.log_bytes + may_pin - pinned,
            gain: span.min(last_limit.saturating_sub(may_pin)),
            ..Sweep::default()
        };
    }

    pub(super) fn sweep_read(&mut self, number: u64, buf: Option<AlignedBuf>) {
        if let Some(read) = self.sweep.reads.iter_mut().find(|read| read.number == number) {
            read.data = Some(buf);
        }
    }

    /// A number that changes with each step.
    pub(super) fn sweep_progress(&self) -> usize {
        self.sweep.left.len() + self.sweep.reads.len() + usize::from(self.sweep.total > 0)
    }
}
