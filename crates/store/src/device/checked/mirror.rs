//! The second copy of the index (`docs/internals/store.md`).
//!
//! Each block in the first half of the region has a *mirror* at the same place in the second half, unless the library
//! uses that place. A copy counts only if it matches its checksum, so the two need no order between them.

use super::{BLOCK, CheckedRegion, ENTRIES_PER_BLOCK, HEAD_BYTES, State, checksum, invalid, layout};
use crate::limits::IO_BYTES_MAX;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, PoisonError};

/// Follows the head in its mirror if the region was closed with both copies of all blocks intact.
pub(super) const CLEAN: &[u8; 8] = b"mirrored";
/// Blocks that one step verifies. A commit may have to wait for it.
const STEP_BLOCKS: u64 = IO_BYTES_MAX as u64 / BLOCK;

/// What all openings of one region have in common.
#[derive(Debug, Default)]
pub struct Mirroring {
    is_on: AtomicBool,
    /// Whether the library may take the second half, because the index cannot grow otherwise.
    has_yielded: AtomicBool,
    repaired: AtomicU64,
}

impl Mirroring {
    pub fn new(is_on: bool) -> Arc<Self> {
        Arc::new(Mirroring { is_on: is_on.into(), ..Mirroring::default() })
    }

    pub fn turn_on(&self) {
        self.is_on.store(true, Relaxed);
    }

    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Gives the second half to the library. Returns whether that is new.
    pub fn yield_space(&self) -> bool {
        self.is_on() && !self.has_yielded.swap(true, Relaxed)
    }

    /// Length to which the library's file may grow in a region of `len_bytes`.
    pub fn capacity_bytes(&self, len_bytes: u64) -> u64 {
        let (table_blocks, data_blocks) = layout(len_bytes);
        let mirrored = (len_bytes / BLOCK / 2).saturating_sub(1 + table_blocks);
        BLOCK * if self.is_on() && !self.has_yielded.load(Relaxed) { mirrored } else { data_blocks }
    }

    /// Number of damaged blocks whose content was found elsewhere.
    pub fn repaired(&self) -> u64 {
        self.repaired.load(Relaxed)
    }

    pub fn count_repair(&self, what: &str, offset: u64) {
        tracing::warn!(offset, "a block of {what} is damaged; another copy replaces it");
        self.repaired.fetch_add(1, Relaxed);
    }
}

/// What is known of the copies on the device. Blocks are numbered from the head of the region.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// Whether all were compared, so that a wrong one is damage. Until then it may be an unfinished write.
    is_synced: bool,
    /// Whether the table has its mirror. That of the head vouches for it.
    pub has_table: bool,
    /// The next block to verify.
    cursor: u64,
    /// Blocks without a good copy that a crash may have left. Nothing refers to those.
    doubtful: BTreeSet<u64>,
    /// Blocks that had a good copy, and have none now.
    lost: BTreeSet<u64>,
}

impl Copies {
    pub fn new(is_clean: bool) -> Self {
        Copies { is_synced: is_clean, has_table: is_clean, ..Copies::default() }
    }

    /// Forgets the faults of a block that is written or cut off.
    pub fn forget(&mut self, block: u64) {
        self.doubtful.remove(&block);
        self.lost.remove(&block);
    }
}

/// What a block must contain.
enum Expected {
    Bytes(Vec<u8>),
    Checksum(u32),
}

impl CheckedRegion {
    pub(super) fn blocks(&self) -> u64 {
        1 + self.table_blocks + self.data_blocks
    }

    /// Distance of a mirror from its block, in bytes.
    pub(super) fn shift(&self) -> u64 {
        self.blocks().div_ceil(2) * BLOCK
    }

    /// Position of the mirror of the block at `position`, if it has one.
    pub(super) fn mirror_of(&self, state: &State, position: u64) -> Option<u64> {
        let mirror = position + self.shift();
        let page = mirror.checked_sub(self.position(0))? / BLOCK;
        let is_free = || page * BLOCK >= state.len_bytes || state.table[page as usize] == 0;
        (self.mirroring.is_on() && page < self.data_blocks && is_free()).then_some(mirror)
    }

    /// Turns writes into those of their mirrors.
    pub(super) fn move_to_mirrors(&self, pieces: &mut Vec<(u64, Vec<u8>)>) {
        let mut parts = Vec::new();
        pieces.retain_mut(|(position, data)| {
            let state = self.lock();
            let blocks = || (*position..).step_by(BLOCK as usize).zip(data.chunks(BLOCK as usize));
            let is_whole = blocks().all(|(at, _)| self.mirror_of(&state, at).is_some());
            if !is_whole {
                parts.extend(
                    blocks().filter_map(|(at, block)| Some((self.mirror_of(&state, at)?, block.to_vec()))),
                );
            }
            *position += self.shift();
            is_whole
        });
        pieces.extend(parts);
    }

    /// Fills `out` with a page that a read has not delivered. `error` says why.
    pub(super) fn recover(
        &self,
        page: u64,
        expected: u32,
        out: &mut [u8],
        error: &io::Error,
    ) -> io::Result<()> {
        let position = self.position(page);
        let mirror = self.mirror_of(&self.lock(), position);
        let mut has = |at| self.device.read_at(at, out).is_ok() && checksum(out) == expected;
        // The fault may have passed, or be that of another page of the same read.
        if has(position) {
            return Ok(());
        }
        if !mirror.is_some_and(has) {
            return Err(invalid(format!("{error}, and the block at {position} has no intact mirror")));
        }
        self.mirroring.count_repair("the index", position);
        let mut state = self.lock();
        // The next sync writes it. Page 0 changes with each commit anyway.
        if page > 0 && state.table[page as usize] == expected {
            state.held.insert(page, Bytes::copy_from_slice(out));
        }
        Ok(())
    }

    /// Whether [`Self::verify_step`] has yet to fill the mirror.
    pub(crate) fn needs_sync(&self) -> bool {
        self.mirroring.is_on() && !self.is_outgrown() && !self.lock().copies.is_synced
    }

    /// Number of blocks of which both copies have become damaged.
    pub(crate) fn lost_blocks(&self) -> u64 {
        self.lock().copies.lost.len() as u64
    }

    /// Head, table and pages, as far as they are in use.
    fn used_parts(&self, state: &State) -> [Range<u64>; 2] {
        let (first_page, pages) = (1 + self.table_blocks, state.len_bytes.div_ceil(BLOCK));
        [0..1 + pages.div_ceil(ENTRIES_PER_BLOCK), first_page..first_page + pages]
    }

    /// Number of steps that verify everything.
    pub(crate) fn verify_steps(&self) -> u64 {
        self.used_parts(&self.lock()).iter().map(|part| (part.end - part.start).div_ceil(STEP_BLOCKS)).sum()
    }

    /// Reads both copies of the next blocks from the device and, if it `repairs`, replaces the wrong ones. The library
    /// must not write meanwhile.
    pub(crate) fn verify_step(&self, repairs: bool) -> io::Result<()> {
        if self.is_outgrown() {
            return Ok(());
        }
        let is_unwritten = |state: &State| !state.copies.has_table || !state.held.is_empty();
        if repairs && is_unwritten(&self.lock()) {
            self.sync_data()?;
        }
        let _one_at_a_time = self.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        let state = self.lock();
        let ([table, pages], cursor) = (self.used_parts(&state), state.copies.cursor);
        let part = if cursor < table.end { &table } else { &pages };
        let first = cursor.clamp(part.start, part.end);
        let end = (first + STEP_BLOCKS).min(part.end);
        let wanted: Vec<_> =
            (first..end).filter_map(|block| Some((block, self.expected(&state, block)?))).collect();
        drop(state);
        let mut writes = Vec::new();
        for run in wanted.chunk_by(|a, b| a.0 + 1 == b.0) {
            self.compare(run, &mut writes);
        }
        if repairs && !writes.is_empty() {
            self.device.write_each(&writes)?;
            self.device.sync()?;
        }
        let copies = &mut self.lock().copies;
        copies.cursor = if end == pages.end { 0 } else { end };
        copies.is_synced |= repairs && copies.cursor == 0;
        Ok(())
    }

    /// `None` for a block that was never written, or is about to be.
    fn expected(&self, state: &State, block: u64) -> Option<Expected> {
        match block.checked_sub(1 + self.table_blocks) {
            None if block == 0 => Some(Expected::Bytes(state.head.clone())),
            None => (!state.dirty[block as usize - 1])
                .then(|| Expected::Bytes(state.table_block(block as usize - 1))),
            Some(page) => {
                let sum = if page == 0 { state.first_stable } else { state.table[page as usize] };
                (sum != 0 && !state.held.contains_key(&page)).then_some(Expected::Checksum(sum))
            }
        }
    }

    /// Compares the copies of adjacent blocks, and adds the writes that repair them.
    fn compare(&self, run: &[(u64, Expected)], writes: &mut Vec<(u64, Vec<u8>)>) {
        let start = self.start + run[0].0 * BLOCK;
        let mirrored = (self.blocks() / 2).saturating_sub(run[0].0).min(run.len() as u64);
        let own = self.read_each(start, run.len() as u64);
        let mut mirrors = self.read_each(start + self.shift(), mirrored).into_iter();
        for ((block, expected), own) in run.iter().zip(own) {
            let position = self.start + block * BLOCK;
            let mirror = self.mirror_of(&self.lock(), position).zip(mirrors.next());
            let found: Vec<(u64, Option<Bytes>)> = [(position, own)].into_iter().chain(mirror).collect();
            let good = match expected {
                Expected::Bytes(bytes) => Some(&bytes[..]),
                Expected::Checksum(sum) => {
                    found.iter().filter_map(|(_, data)| data.as_deref()).find(|data| checksum(data) == *sum)
                }
            };
            let copies = &mut self.lock().copies;
            let Some(good) = good else {
                if !copies.is_synced {
                    copies.doubtful.insert(*block);
                } else if !copies.doubtful.contains(block) && copies.lost.insert(*block) {
                    tracing::error!(position, "a block of the index has no intact copy");
                }
                continue;
            };
            copies.forget(*block);
            for (at, data) in found.iter().filter(|(_, data)| data.as_deref() != Some(good)) {
                if copies.is_synced || data.is_none() {
                    self.mirroring.count_repair("the index", *at);
                }
                writes.push((*at, good.to_vec()));
            }
        }
    }

    /// Adjacent blocks; `None` for those that cannot be read.
    pub(super) fn read_each(&self, position: u64, count: u64) -> Vec<Option<Bytes>> {
        let mut data = vec![0; (count * BLOCK) as usize];
        if count == 0 || self.device.read_at(position, &mut data).is_ok() {
            let mut data = Bytes::from(data);
            return (0..count).map(|_| Some(data.split_to(BLOCK as usize))).collect();
        }
        let read = |block| {
            let mut data = vec![0; BLOCK as usize];
            self.device.read_at(position + block * BLOCK, &mut data).ok().map(|()| data.into())
        };
        (0..count).map(read).collect()
    }

    /// Spares the next opening the comparison of all blocks, if they agree.
    pub(super) fn mark_clean(&self) -> io::Result<()> {
        let state = self.lock();
        let is_written = state.held.is_empty() && state.first.is_none() && !state.has_unsynced_pages;
        let is_clean =
            is_written && state.copies.is_synced && state.copies.doubtful.is_empty() && !self.is_outgrown();
        let Some(mirror) = self.mirror_of(&state, self.start).filter(|_| is_clean) else { return Ok(()) };
        let mut head = state.head.clone();
        head[HEAD_BYTES..][..CLEAN.len()].copy_from_slice(CLEAN);
        self.device.write_at(mirror, &head)
    }
}
