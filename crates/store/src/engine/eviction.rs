//! Lets a burst of small writes stay in the log (`docs/internals/store.md`).
//!
//! When too much logged data is in memory, it is *evicted*: only its position in the log is kept, and checkpoints store
//! that. When the store is idle or the log half full, the oldest blocks are *reloaded*, and written back like others.
//! In the second case the writes are no burst, so for a while none are evicted.

use super::{Engine, Purpose};
use crate::device::{AlignedBuf, Device, Io};
use crate::error::StoreError;
use crate::format::features::Features;
use crate::limits::{BLOCK_BYTES, IO_BYTES_MAX};
use std::io;
use std::ops::Range;
use std::sync::Arc;

const BLOCK: usize = BLOCK_BYTES as usize;
/// Blocks that are evicted together once a burst has begun. So few stay in the processor's cache.
const BATCH_BLOCKS: usize = 128;
/// Most entries in the list of evicted blocks. Each takes about 50 bytes of memory.
const ENTRIES_MAX: u64 = 1 << 19;
/// Bytes of the index region that allow one entry. The list then takes 1.6 % of it.
const INDEX_BYTES_PER_ENTRY: u64 = 1 << 10;

/// Rounds of the log without eviction after a burst has outgrown it. So sustained writes read back a sixteenth.
const SUSTAINED_ROUNDS: u64 = 8;

/// The reload of the oldest evicted blocks. One read is in flight at a time.
#[derive(Debug, Default)]
pub struct Reload {
    step: Step,
    /// Device offset of the read.
    offset: u64,
    /// Number of the entry that was the oldest when it began, and how often that could not be read before.
    oldest: (u64, u32),
    /// Number of the first entry that came later. The log may have reused the same positions for those.
    end: u64,
    /// Device offsets of the last long read that failed. Its blocks are read one by one, to find the bad sector.
    suspect: Range<u64>,
}

#[derive(Debug, Default)]
enum Step {
    #[default]
    Idle,
    Reading,
    /// The read has failed. This copy of the superblock is read to tell a bad sector from a failing device.
    Probing(usize),
    /// Has the data, unless a sector is bad.
    Read(Option<AlignedBuf>),
}

impl<D: Device> Engine<D> {
    /// Replaces [`crate::limits::DIRTY_BYTES_START`], so that a small store behaves like a large one.
    pub fn set_dirty_bytes(&mut self, bytes: usize) {
        self.dirty_bytes = bytes.max(BLOCK);
    }

    /// Eviction gains nothing if memory holds as much as half of the log.
    pub(super) fn may_evict(&self) -> bool {
        self.superblock.features.incompat & Features::LEVEL_3 != 0
            && (self.superblock.log_bytes / 2 > self.dirty_bytes as u64 || self.superblock.has_flash_log())
    }

    /// Whether new blocks may be evicted now.
    pub(super) fn is_evicting(&self) -> bool {
        self.may_evict() && self.counters.log_bytes >= self.evicts_from
    }

    /// Logged payload in memory above which it is evicted or written back, and from which nothing more is sequenced.
    ///
    /// A checkpoint waits for all of it, and must end before writers have filled what evicted blocks leave of the log.
    pub(super) fn dirty_bounds(&self) -> (usize, usize) {
        let eighth = (self.superblock.log_bytes / 8) as usize;
        let most = if self.may_evict() { eighth.min(3 * self.dirty_bytes) } else { 3 * self.dirty_bytes };
        (self.dirty_bytes.min(most / 2), most)
    }

    /// Bytes of the ring from the oldest evicted block on. A checkpoint cannot free them.
    pub(super) fn pinned_bytes(&self) -> u64 {
        self.state.pending.evicted().oldest().map_or(0, |oldest| self.log.bytes_from(oldest.position))
    }

    /// Pinned bytes above which evicted blocks must make room. Below, a full log has a quarter that a checkpoint frees.
    pub(super) fn evicted_bytes_max(&self) -> u64 {
        let (len, longest) = (self.superblock.log_bytes, self.log.record_bytes(self.body_bytes_max()));
        (len / 2).min(len / 4 * 3 - 2 * longest)
    }

    pub(super) fn has_evicted_too_much(&self) -> bool {
        let numbers = self.state.pending.evicted().numbers();
        self.pinned_bytes() > self.evicted_bytes_max()
            || numbers.end - numbers.start
                > ENTRIES_MAX.min(self.superblock.index_bytes / INDEX_BYTES_PER_ENTRY)
    }

    /// Evicts what is durable, if it is time to. No record may be in flight.
    pub(super) fn evict(&mut self) {
        let (start, _) = self.dirty_bounds();
        let pending = &mut self.state.pending;
        let is_in_burst = pending.evicted().blocks() > 0 && pending.evictable() >= BATCH_BLOCKS;
        let is_due = (is_in_burst || pending.bytes() > start) && !self.is_resting;
        if pending.evictable() > 0 && (is_due || self.superblock.has_flash_log()) {
            pending.evict();
        }
    }

    pub(super) fn step_reload(&mut self) {
        if let Step::Read(data) = &mut self.reload.step
            && self.state.pending.can_reload(self.durable_seq)
        {
            let data = data.take();
            self.reload.step = Step::Idle;
            self.take_reloaded(data.as_deref().unwrap_or_default());
        }
        if self.superblock.has_flash_log() {
            self.step_sweep();
        }
        if matches!(self.reload.step, Step::Idle) && self.state.pending.evicted().blocks() > 0 {
            self.start_reload();
        }
    }

    pub(super) fn reload_read(&mut self, buf: Option<AlignedBuf>, result: io::Result<()>) {
        let (reload, places) = (&mut self.reload, self.superblock.places());
        reload.step = match (&reload.step, result) {
            (Step::Probing(_), Ok(())) => Step::Read(None),
            (_, Ok(())) => Step::Read(buf),
            (Step::Probing(0), Err(_)) => Step::Probing(1),
            // If the whole device fails, its blocks are not lost. The next start finds them.
            (Step::Probing(_), Err(source)) => {
                let (action, source) = ("read the superblock", Arc::new(source));
                return self.fail(StoreError::Device { action, offset: places[1], source });
            }
            (_, Err(_)) => {
                let end = reload.offset + buf.map_or(0, |buf| buf.len() as u64);
                reload.suspect = reload.offset..end.max(reload.suspect.end);
                Step::Probing(0)
            }
        };
        if let Step::Probing(copy) = reload.step {
            self.queue_io(Purpose::Reload, self.read_sectors(places[copy], BLOCK));
        }
    }

    fn start_reload(&mut self) {
        let ((start, most), pending) = (self.dirty_bounds(), &self.state.pending);
        let window = IO_BYTES_MAX.min(most / 4);
        // A reload may take more memory than writers, which slows them down to the rate of write-back.
        let is_due = if self.superblock.has_flash_log() {
            self.has_sweep_failed()
        } else {
            (self.is_resting && pending.bytes() < start)
                || (self.has_evicted_too_much() && pending.bytes() < most + window)
        };
        if !is_due || self.failure.is_some() {
            return;
        }
        if !self.is_resting && !self.superblock.has_flash_log() {
            self.evicts_from = self.counters.log_bytes + SUSTAINED_ROUNDS * self.superblock.log_bytes;
        }
        let Range { start: number, end } = pending.evicted().numbers();
        let failures = if self.reload.oldest.0 == number { self.reload.oldest.1 } else { 0 };
        let Some(oldest) = pending.evicted().oldest() else { return };
        let offset = self.superblock.log_offset + u64::from(oldest.position);
        let suspect = if self.reload.suspect.contains(&offset) { self.reload.suspect.clone() } else { 0..0 };
        let reach =
            if failures > 0 || !suspect.is_empty() { 1 } else { window.saturating_sub(2 * BLOCK).max(1) };
        let Some((first, last)) = pending.evicted().window(reach as u32) else { return };
        let read = self.read_sectors(offset, (last - first) as usize + BLOCK);
        self.reload = Reload {
            step: Step::Reading,
            offset: self.state.sectors(offset, 0).0,
            oldest: (number, failures),
            end,
            suspect,
        };
        self.queue_io(Purpose::Reload, read);
    }

    fn take_reloaded(&mut self, data: &[u8]) {
        let Reload { offset, oldest: (number, failures), end, .. } = &mut self.reload;
        self.state.pending.reload(*offset - self.superblock.log_offset, data, *end, self.durable_seq);
        self.state.count_reload(*number, failures);
    }

    /// A read of the sectors with these bytes. Blocks in the log are not aligned.
    #[inline]
    pub(super) fn read_sectors(&self, offset: u64, len: usize) -> Io {
        let (offset, len) = self.state.sectors(offset, len);
        let mut buf = self.pool.get(len);
        buf.set_len(len);
        Io::Read { offset, buf }
    }

    /// Cuts the result of [`Self::read_sectors`] to the bytes that were asked for.
    #[inline]
    pub(super) fn trim_sectors(&self, buf: &mut AlignedBuf, offset: u64, len: usize) {
        if buf.len() > len {
            let skew = (offset - self.state.sectors(offset, len).0) as usize;
            buf.copy_within(skew..skew + len, 0);
            buf.set_len(len);
        }
    }
}
