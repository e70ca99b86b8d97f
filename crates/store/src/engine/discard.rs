//! Returns freed blocks to the medium, where that is worthwhile, and then to the allocator.
//!
//! A file system blocks reads and writes of a file while it punches a hole, and a disk may stall on a
//! discard. Thousands of discards at once, after the removal of an image, would block everything for seconds.
//! Therefore only one runs at a time, and its length is limited.

use super::{Engine, Purpose};
use crate::alloc::Run;
use crate::canary::Canary;
use crate::device::{Device, Io};
use crate::limits::{BLOCK_BYTES, DISCARD_BYTES_MAX, DISCARD_BYTES_MIN};
use crate::state::Freed;
use std::collections::VecDeque;

/// Length of the aligned areas that are discarded when a short run was the last in use, in blocks: 256 KiB.
const AREA_BLOCKS: u64 = 64;

/// Runs that are free in the last checkpoint, but are not allocated before they are discarded.
#[derive(Debug, Default)]
pub struct Discards {
    waiting: VecDeque<Run>,
    is_under_way: bool,
}

impl<D: Device> Engine<D> {
    /// Accepts the blocks that were freed before a checkpoint that is now durable.
    pub(super) fn give_back(&mut self, mut freed: Vec<Freed>) {
        self.releases += u64::from(!freed.is_empty());
        freed.sort_unstable_by_key(|freed| freed.unit);
        let (least, most) = ((DISCARD_BYTES_MIN / BLOCK_BYTES) as usize, DISCARD_BYTES_MAX / BLOCK_BYTES);
        let can_discard = self.may_discard && self.device.raw().geometry().discard;
        let mut areas = Vec::new();
        for run in freed.chunk_by(|a, b| a.unit + 1 == b.unit && a.discard == b.discard) {
            if !(can_discard && run[0].discard && run.len() >= least) {
                self.discarded(Run { unit: run[0].unit, count: run.len() as u64 });
                if can_discard && run[0].discard {
                    areas.extend([run[0].unit, run[run.len() - 1].unit].map(|unit| unit / AREA_BLOCKS));
                }
                continue;
            }
            for piece in run.chunks(most as usize) {
                let count = piece.len() as u64;
                self.discards.waiting.push_back(Run { unit: piece[0].unit, count });
            }
        }
        // Old snapshots free their blocks one by one.
        areas.dedup();
        let areas = areas.into_iter().map(|area| Run { unit: area * AREA_BLOCKS, count: AREA_BLOCKS });
        self.discards.waiting.extend(areas.filter(|area| self.state.alloc.claim(*area)));
    }

    /// Starts the next discard, if none is in flight.
    pub(super) fn discard(&mut self) {
        if self.discards.is_under_way || self.failure.is_some() {
            return;
        }
        let Some(run) = self.discards.waiting.pop_front() else { return };
        self.discards.is_under_way = true;
        let (offset, len) = (run.unit * BLOCK_BYTES, run.count * BLOCK_BYTES);
        self.queue_io(Purpose::Discard(run), Io::Discard { offset, len });
    }

    /// Handles the completion of a discard.
    pub(super) fn medium_discarded(&mut self, run: Run) {
        self.discards.is_under_way = false;
        self.discarded(run);
    }

    /// Releases all waiting runs without discarding them, because allocation matters more than returning
    /// space to the medium. Returns whether there were any.
    pub(super) fn hurry_discards(&mut self) -> bool {
        let waiting = std::mem::take(&mut self.discards.waiting);
        let any = !waiting.is_empty();
        waiting.into_iter().for_each(|run| self.discarded(run));
        any
    }

    pub(super) fn is_discarding(&self) -> bool {
        self.discards.is_under_way || !self.discards.waiting.is_empty()
    }

    /// Makes blocks available for allocation.
    fn discarded(&mut self, run: Run) {
        // With this canary they were released long ago.
        if !Canary::EarlyReuse.is_on() {
            self.state.alloc.release(run);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::Wait;
    use crate::device::sim::{Fault, FaultRule, OpKind, SimDevice};
    use crate::engine::Event;
    use crate::engine::fixture::{PG, checkpoint, commit, object, store, write};
    use crate::txn::{Edit, Op, Transaction};

    const PIECE: usize = 256 << 10;

    /// Writes objects that are large enough for a discard each, separated by blocks that stay.
    fn fill(engine: &mut Engine<SimDevice>, objects: u64) {
        for number in 0..objects {
            let name = format!("image-{number}");
            commit(
                engine,
                vec![write(&name, 0, vec![1; PIECE]), write("stays", number * BLOCK_BYTES, vec![2])],
            );
        }
        checkpoint(engine);
    }

    fn removal(objects: u64) -> Vec<Op> {
        (0..objects).map(|number| Op::edit(PG, object(&format!("image-{number}")), Edit::Remove)).collect()
    }

    /// Polls until a condition holds. Limits the number of polls, because the discards take longer, and never
    /// sleeps, because a sleep would complete them.
    fn soon(engine: &mut Engine<SimDevice>, mut is_so: impl FnMut(&Engine<SimDevice>, &[Event]) -> bool) {
        let mut events = Vec::new();
        for _ in 0..1000 {
            if is_so(engine, &events) {
                return;
            }
            engine.poll(Wait::No, &mut events).unwrap();
        }
        panic!("not after 1000 polls: {events:?}");
    }

    #[test]
    fn a_checkpoint_does_not_wait_for_the_discards_of_a_large_removal() {
        let (mut engine, medium) = store(128 << 20);
        fill(&mut engine, 200);
        let free = engine.state.alloc.free_blocks();
        medium.inject(FaultRule::every(OpKind::Discard, Fault::Slow(3000)));
        commit(&mut engine, removal(200));
        for round in 0..3 {
            commit(&mut engine, vec![write("stays", round * BLOCK_BYTES, vec![3])]);
            engine.request_checkpoint();
            soon(&mut engine, |engine, _| !engine.has_checkpoint_to_finish());
            assert_eq!(medium.stats().discards, 1, "one at a time");
        }
        medium.clear_faults();
        checkpoint(&mut engine);
        assert_eq!(medium.stats().discards, 200);
        assert_eq!(engine.state.alloc.free_blocks(), free + 200 * PIECE as u64 / BLOCK_BYTES);
    }

    #[test]
    fn without_discards_freed_blocks_are_free_at_once() {
        let (mut engine, medium) = store(64 << 20);
        engine.may_discard = false;
        fill(&mut engine, 20);
        let free = engine.state.alloc.free_blocks();
        commit(&mut engine, removal(20));
        checkpoint(&mut engine);
        assert_eq!(
            (medium.stats().discards, engine.state.alloc.free_blocks() - free),
            (0, 20 * PIECE as u64 / BLOCK_BYTES)
        );
    }

    #[test]
    fn a_long_run_is_discarded_in_pieces() {
        let (mut engine, medium) = store(128 << 20);
        for piece in 0..5 {
            commit(&mut engine, vec![write("long", piece * (4 << 20), vec![1; 4 << 20])]);
        }
        commit(&mut engine, vec![Op::edit(PG, object("long"), Edit::Remove)]);
        checkpoint(&mut engine);
        assert_eq!(medium.stats().discards, (20_u64 << 20).div_ceil(DISCARD_BYTES_MAX));
    }

    #[test]
    fn an_allocation_does_not_wait_for_a_discard() {
        let (mut engine, medium) = store(64 << 20);
        let objects = engine.state.alloc.free_blocks() * BLOCK_BYTES / (PIECE as u64 + BLOCK_BYTES) - 2;
        fill(&mut engine, objects);
        medium.inject(FaultRule::every(OpKind::Discard, Fault::Slow(100_000)));
        commit(&mut engine, removal(objects));
        engine.request_checkpoint();
        soon(&mut engine, |engine, _| !engine.has_checkpoint_to_finish());
        assert_eq!(medium.stats().discards, 1);
        // All the freed space except the run that is being discarded.
        for number in 1..objects {
            let ops = vec![write(&format!("new-{number}"), 0, vec![4; PIECE])];
            engine.submit(number, Transaction { ops }).unwrap();
            soon(&mut engine, |_, events| matches!(events, [Event::Committed { result: Ok(()), .. }]));
        }
    }

    #[test]
    fn a_stopped_store_discards_nothing() {
        let (mut engine, medium) = store(64 << 20);
        fill(&mut engine, 20);
        medium.inject(FaultRule::every(OpKind::Discard, Fault::Slow(10)));
        commit(&mut engine, removal(20));
        engine.request_checkpoint();
        soon(&mut engine, |engine, _| !engine.has_checkpoint_to_finish());
        medium.inject(FaultRule::every(OpKind::Write, Fault::Error(5)));
        engine.submit(1, Transaction { ops: vec![write("stays", 0, vec![5])] }).unwrap();
        let mut events = Vec::new();
        while engine.poll(Wait::Event, &mut events).is_ok() {}
        assert!(!engine.is_checkpointing(), "nobody waits for what never comes");
    }
}
