//! Defragmentation: writes scattered blocks that a scrub has read anyway to adjacent ones.
//!
//! The copy is complete before the move is sequenced, so no read or transaction waits for it. A change of the blocks
//! since the read began ends the move, and so does any shortage. The next scrub tries again.

use super::{Attempts, Engine, Purpose};
use crate::alloc::Run;
use crate::canary::Canary;
use crate::device::{Device, Io};
use crate::format::mutation::Mutation;
use crate::limits::{BLOCK_BYTES, IO_BYTES_MAX};
use crate::state::{Copying, Located};
use cairn_types::PgId;
use std::ops::Range;

const BLOCK: usize = BLOCK_BYTES as usize;
/// Mean length of runs, in blocks, below which they are moved. Longer ones take at most 16 reads for a MiB.
const RUN_BLOCKS_MIN: usize = 20;
/// The same while snapshots share the blocks. The next writes scatter those again, and each move wears an SSD.
const SHARED_RUN_BLOCKS_MIN: usize = 4;
/// Factor by which a move must lower the number of runs.
const GAIN_MIN: usize = 4;
/// Share (1 / n) of the data region that must be free. Moved blocks take their space twice until a checkpoint.
const FREE_SHARE_MIN: u64 = 16;
/// Most moves at a time.
const MOVES_MAX: usize = 8;

/// A move whose copy is being written, or that waits to be sequenced.
#[derive(Debug)]
pub struct Move {
    pg: PgId,
    nid: u64,
    blocks: Range<u64>,
    runs: Vec<Run>,
    mutations: Vec<Mutation>,
    /// Number of writes in flight.
    pub writing: usize,
    attempts: Attempts,
}

/// Number of places where neighbours in the object are none on the device.
fn breaks(slots: &[Located]) -> usize {
    let is_break =
        |pair: &&[Located]| !pair[0].is_hole() && !pair[1].is_hole() && pair[0].unit + 1 != pair[1].unit;
    slots.windows(2).filter(is_break).count()
}

impl<D: Device> Engine<D> {
    /// Starts to watch the blocks of read `id` for changes, if they are worth moving.
    pub(super) fn consider_move(&mut self, id: u64, nid: u64, first: u64, slots: &[Located]) {
        let (breaks, blocks) = (breaks(slots), slots.iter().filter(|slot| !slot.is_hole()).count());
        // The mark alone does not tell: it outlives clones that had reference counts.
        let mut marked = (first..).zip(slots).filter(|(_, slot)| slot.shared);
        let is_shared =
            marked.any(|(block, _)| self.state.relatives(nid, block).is_ok_and(|count| count > 0));
        let least = if is_shared { SHARED_RUN_BLOCKS_MIN } else { RUN_BLOCKS_MIN };
        if self.state.can_relocate()
            && breaks >= GAIN_MIN
            && breaks * least > blocks
            && blocks * BLOCK <= IO_BYTES_MAX
        {
            let blocks = first..first + slots.len() as u64;
            if self.state.can_move(nid, &blocks).is_ok_and(|can| can) {
                self.state.copying.insert(id, Copying { nid, blocks });
            }
        }
    }

    /// Writes the copy of what read `id` has returned, if that is watched and unchanged. Returns whether it does.
    pub(super) fn start_move(&mut self, id: u64, pg: PgId, slots: &[Located], data: &[u8]) -> bool {
        let Some(Copying { nid, blocks }) = self.state.copying.get(&id) else { return false };
        let (nid, blocks) = (*nid, blocks.clone());
        // A last block that was not read to its end stays.
        let contents = blocks.clone().zip(slots).zip(data.as_chunks::<BLOCK>().0);
        let contents: Vec<(u64, &[u8; BLOCK])> = contents
            .filter(|((_, slot), _)| !slot.is_hole())
            .map(|((block, _), content)| (block, content))
            .collect();
        let Some(runs) = self.reserve_for_move(contents.len() as u64, breaks(slots) / GAIN_MIN) else {
            return false;
        };
        let (mut mutations, mut left) = (Vec::new(), &contents[..]);
        for run in &runs {
            let (here, rest) = left.split_at(run.count as usize);
            left = rest;
            let mut buf = self.pool.get(here.len() * BLOCK);
            buf.as_chunks_mut::<BLOCK>()
                .0
                .iter_mut()
                .zip(here)
                .for_each(|(to, (_, content))| *to = **content);
            let offset = run.unit * BLOCK_BYTES;
            self.counters.direct_bytes += buf.len() as u64;
            self.queue_io(
                Purpose::Copy { id, offset },
                Io::Write { offset, buf: buf.into(), durable: false },
            );
            let mut unit = run.unit;
            for adjacent in here.chunk_by(|a, b| a.0 + 1 == b.0) {
                let count = adjacent.len() as u64;
                mutations.push(Mutation::Move { nid, block: adjacent[0].0, unit, count });
                unit += count;
            }
        }
        let attempts = Attempts::default();
        self.moves.insert(id, Move { pg, nid, blocks, writing: runs.len(), runs, mutations, attempts });
        true
    }

    fn reserve_for_move(&mut self, mut wanted: u64, runs_max: usize) -> Option<Vec<Run>> {
        let keep = self.state.alloc.blocks() / FREE_SHARE_MIN + self.state.owed_blocks();
        let alloc = &mut self.state.alloc;
        if self.moves.len() >= MOVES_MAX || alloc.free_blocks() < keep + wanted {
            return None;
        }
        let mut runs = Vec::new();
        while wanted > 0
            && runs.len() < runs_max
            && let Some(run) = alloc.reserve(wanted)
        {
            wanted -= run.count;
            runs.push(run);
        }
        if wanted == 0 {
            return Some(runs);
        }
        runs.into_iter().for_each(|run| alloc.unreserve(run));
        None
    }

    /// Sequences the moves whose copy is written.
    pub(super) fn step_moves(&mut self) {
        while self.failure.is_none()
            && let Some((&id, _)) =
                self.moves.iter().find(|(_, of)| of.writing == 0 && !of.attempts.is_waiting())
            && let Some(mut ready) = self.moves.remove(&id)
        {
            let can_move =
                self.attempt(&mut ready.attempts, |engine| engine.state.can_move(ready.nid, &ready.blocks));
            let Some(can_move) = can_move else {
                self.moves.insert(id, ready);
                continue;
            };
            let is_current = self.state.copying.remove(&id).is_some() || Canary::StaleMove.is_on();
            if is_current && can_move.is_ok_and(|can| can) && self.sequence_own(&ready.mutations) {
                self.verified(ready.pg, ready.runs.iter().flat_map(|run| run.unit..run.unit + run.count));
            } else {
                ready.runs.into_iter().for_each(|run| self.state.alloc.unreserve(run));
            }
        }
    }
}
