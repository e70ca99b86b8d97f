//! Free blocks that are lent for measuring the device.
//!
//! The loan exists only in the allocator's memory. Nothing on the device refers to the blocks, so a power cut
//! ends the loan.

use super::Engine;
use crate::alloc::Run;
use crate::device::Device;
use crate::device::file::{FileDevice, FileMedium};
use crate::device::sim::SplitMix64;
use crate::limits::BLOCK_BYTES;
use crate::state::Freed;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of bytes lent.
const LENT_BYTES_MAX: u64 = 32 << 20;
/// Maximum share (1 / n) of the data region that is lent. An OSD promises others at most 95 % of the region.
const LENT_SHARE: u64 = 32;
/// Minimum share (1 / n) of the region that must be free for a loan.
const FREE_SHARE_MIN: u64 = 8;
/// Maximum number of data blocks offered for reading.
const PLACES_MAX: usize = 4_096;

/// Blocks lent for a measurement.
#[derive(Debug)]
pub struct Scratch {
    run: Run,
    /// Byte range of the device that may be written.
    pub area: Range<u64>,
    /// Device offsets of blocks with object data, for reading only. Empty in an empty store.
    pub data: Vec<u64>,
}

impl<D: Device> Engine<D> {
    /// Lends adjacent free blocks. Returns `None` if the store is nearly full or very small.
    pub(crate) fn lend_scratch(&mut self) -> Option<Scratch> {
        let alloc = &mut self.state.alloc;
        let (blocks, free) = (alloc.blocks(), alloc.free_blocks());
        let wanted = (LENT_BYTES_MAX / BLOCK_BYTES).min(blocks / LENT_SHARE);
        if wanted == 0 || free < blocks / FREE_SHARE_MIN {
            return None;
        }
        let run = alloc.reserve(wanted)?;
        let start = run.unit * BLOCK_BYTES;
        // Space is allocated from the front, so the data is there.
        let used = alloc.used_blocks();
        let span = (used + used / 4).clamp(1, blocks);
        let mut rng = SplitMix64::new(used);
        let places = (0..2 * PLACES_MAX).map(|_| alloc.base() + rng.below(span));
        let data = places.filter(|unit| alloc.is_used(*unit)).take(PLACES_MAX);
        let data = data.map(|unit| unit * BLOCK_BYTES).collect();
        Some(Scratch { run, area: start..start + run.count * BLOCK_BYTES, data })
    }

    /// Returns lent blocks to the store. Nothing may write to them any more.
    pub(crate) fn take_back_scratch(&mut self, scratch: &Scratch) {
        let Run { unit, count } = scratch.run;
        self.give_back((unit..unit + count).map(|unit| Freed { unit, discard: true }).collect());
    }
}

impl Engine<FileDevice> {
    /// The device's medium, for a queue beside the engine's own.
    pub(crate) fn medium(&self) -> Arc<FileMedium> {
        Arc::clone(self.device.raw().medium())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::sim::SimDevice;
    use crate::engine::fixture::{checkpoint, commit, store, write};

    #[test]
    fn scratch_space_is_free_exclusive_and_returned() {
        let (mut engine, medium) = store(256 << 20);
        commit(&mut engine, vec![write("object", 0, vec![1; 1 << 20])]);
        checkpoint(&mut engine);
        let free = engine.usage().free_bytes;
        let scratch = engine.lend_scratch().unwrap();
        let len = scratch.area.end - scratch.area.start;
        assert!(len > 4 << 20 && len <= LENT_BYTES_MAX);
        assert_eq!(engine.usage().free_bytes, free - len);
        let is_used = |engine: &Engine<SimDevice>, at: u64| engine.state.alloc.is_used(at / BLOCK_BYTES);
        assert!(scratch.area.clone().step_by(4096).all(|at| !is_used(&engine, at)));
        assert!(!scratch.data.is_empty() && scratch.data.iter().all(|at| is_used(&engine, *at)));
        // Writes to the lent area and transactions at the same time must not affect each other.
        let junk = vec![0xff; len as usize];
        medium.blocking().write_at(scratch.area.start, &junk).unwrap();
        for number in 0..40 {
            commit(&mut engine, vec![write(&format!("more-{number}"), 0, vec![2; 1 << 20])]);
        }
        checkpoint(&mut engine);
        assert!(scratch.area.clone().step_by(4096).all(|at| !is_used(&engine, at)));
        engine.take_back_scratch(&scratch);
        checkpoint(&mut engine);
        assert_eq!(engine.usage().free_bytes, free - (40 << 20));
    }

    #[test]
    fn a_nearly_full_store_has_no_scratch_space() {
        let (mut engine, _) = store(64 << 20);
        let room = engine.usage().free_bytes >> 20;
        for number in 0..room * 9 / 10 {
            commit(&mut engine, vec![write(&format!("object-{number}"), 0, vec![1; 1 << 20])]);
        }
        assert!(engine.lend_scratch().is_none());
    }
}
