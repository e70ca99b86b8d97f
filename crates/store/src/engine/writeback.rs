//! Write-back: writes logged data to its place.

use super::{Engine, Purpose};
use crate::canary::Canary;
use crate::device::{Device, Io};
use crate::limits::{BLOCK_BYTES, WRITEBACK_BYTES_MAX, WRITEBACK_DEPTH};
use std::ops::Range;

const RUN_MAX: usize = WRITEBACK_BYTES_MAX / BLOCK_BYTES as usize;
/// Write-backs in flight to a hard disk. A read may wait for all of them.
const HARD_DISK_DEPTH: usize = 8;

impl<D: Device> Engine<D> {
    /// Starts write-backs: those that the running checkpoint needs or, without a checkpoint, those above the
    /// limit of data that may stay in the log.
    pub(super) fn write_back(&mut self) {
        // Submit several together. Nobody waits for them, and each kernel call costs as much as its write.
        let has_flash_log = self.superblock.has_flash_log();
        let depth = if has_flash_log { HARD_DISK_DEPTH } else { WRITEBACK_DEPTH };
        if self.writebacks > depth / 2 {
            return;
        }
        let durable = if Canary::EarlyWriteBack.is_on() { u64::MAX } else { self.durable_seq };
        // Write in bursts, because a flush takes as long beside a few writes as beside many. The best
        // time is when there are no requests.
        let bound = match (self.is_resting || has_flash_log, self.is_writing_back) {
            (true, _) => 0,
            (false, true) => self.dirty_bounds().0 / 2,
            (false, false) => self.dirty_bounds().0,
        };
        // What is about to be evicted needs no write.
        let is_recording = self.is_evicting() && !self.is_resting && self.durable_seq < self.last_seq;
        let evictable = if is_recording {
            self.state.pending.evictable() * BLOCK_BYTES as usize + self.staged_bytes as usize
        } else {
            0
        };
        self.is_writing_back = self.state.pending.bytes() > bound + evictable;
        let is_in_background = self.is_writing_back || Canary::EarlyWriteBack.is_on();
        while self.writebacks < depth && self.failure.is_none() {
            let due = match self.next_for_checkpoint(durable) {
                Some(due) => due,
                None if is_in_background => self.state.pending.next_in_background(RUN_MAX, durable),
                None => return,
            };
            if due.is_empty() {
                return;
            }
            let offset = due.start * BLOCK_BYTES;
            let buf = self.state.pending.write_buf(&self.pool);
            self.counters.writeback_bytes += due.end * BLOCK_BYTES - offset;
            self.writebacks += 1;
            self.queue_frequent_io(Purpose::WriteBack(due), Io::Write { offset, buf, durable: false });
        }
    }

    #[inline(always)]
    fn next_for_checkpoint(&mut self, durable: u64) -> Option<Range<u64>> {
        if self.state.pending.is_checkpoint_in_place() {
            return None;
        }
        let turn_blocks = self.checkpointing.turn_blocks.filter(|_| self.is_paced());
        let due = self.state.pending.next_for_checkpoint(turn_blocks.unwrap_or(RUN_MAX), durable);
        if let Some(blocks) = turn_blocks {
            self.checkpointing.turn_blocks = Some(blocks - (due.end - due.start) as usize);
        }
        (!due.is_empty()).then_some(due)
    }
}

#[cfg(test)]
mod tests {
    use crate::device::Wait;
    use crate::engine::fixture;
    use crate::txn::{Edit, Op};
    use bytes::Bytes;

    #[test]
    fn what_is_not_in_place_yet_keeps_no_buffer_of_the_caller() {
        let (mut engine, _) = fixture::store(16 << 20);
        let received = Bytes::from(vec![1; 64 << 10]);
        let entry = (received.slice(..8), received.slice(8..100));
        let set = Op::edit(fixture::PG, fixture::object("object"), Edit::OmapSet(vec![entry]));
        fixture::commit(&mut engine, vec![fixture::write("object", 0, received.slice(100..4196)), set]);
        assert_eq!(engine.state.pending.bytes(), 4096);
        assert!(received.is_unique());
    }

    #[test]
    fn logged_data_is_written_in_place_when_the_store_is_idle() {
        let (mut engine, _) = fixture::store(16 << 20);
        let block = |byte: u8| vec![byte; 4096];
        fixture::commit(&mut engine, vec![fixture::write("object", 0, block(1))]);
        assert!(engine.wants_rest() && engine.counters().writeback_bytes == 0);
        engine.rest();
        assert!(!engine.wants_rest());
        while engine.state.pending.bytes() > 0 {
            engine.poll(Wait::Event, &mut Vec::new()).unwrap();
        }
        assert_eq!(engine.counters().writeback_bytes, 4096);

        // The next transaction ends the rest.
        fixture::commit(&mut engine, vec![fixture::write("object", 4096, block(2))]);
        engine.poll(Wait::Event, &mut Vec::new()).unwrap();
        assert!(engine.wants_rest() && engine.counters().writeback_bytes == 4096);
    }
}
