//! Repairs of superblocks and the index.

use super::walk::walk;
use super::{Findings, reading_only};
use crate::alloc::Run;
use crate::device::BlockingDevice;
use crate::engine::OpenOptions;
use crate::engine::open::load;
use crate::error::StoreError;
use crate::format::features::Features;
use crate::format::superblock::Superblock;
use crate::format::values::Checkpoint;
use crate::index::Batch;
use crate::limits::{BLOCK_BYTES, WRITEBACK_BYTES_MAX};
use crate::state::State;
use std::sync::Arc;

/// Rewrites damaged superblock copies.
pub(super) fn superblocks(
    device: &dyn BlockingDevice,
    superblock: &Superblock,
    bad: &[u64],
) -> Result<(), StoreError> {
    for &place in bad {
        device.write_at(place, &superblock.encode()).map_err(device_error("write the superblock", place))?;
        device.sync().map_err(flush_error)?;
    }
    Ok(())
}

/// Corrects the free map and the counts, and removes orphans. Only for an index that can be read completely.
pub(super) fn index(device: &Arc<dyn BlockingDevice>, superblock: &mut Superblock) -> Result<(), StoreError> {
    checkpoint(device, superblock)?;
    let (mut state, _, _) = load(device, superblock, &OpenOptions::default())?;
    state.index().verify(true)?;
    let mut findings = Findings::default();
    let mut found =
        walk(&mut state, superblock, &*reading_only(device), false, &mut findings, &mut |_, _| {});
    if findings.hides_references {
        // Not expected: the index was readable a moment ago.
        return Ok(());
    }
    let (before, _) = state.index().load(|_, _| true)?;
    let batch = Batch {
        shards: found.orphan_shards.drain(..).map(|key| (key, None)).collect(),
        has_extents: superblock.features.incompat & Features::LEVEL_4 != 0,
        dropped_omaps: found.orphan_omaps,
        dropped_journals: found.orphan_journals,
        refs: found.refs,
        common_shards: found
            .shard_refs
            .iter()
            .filter(|(_, count)| *count == 0)
            .map(|(key, _)| (*key, None))
            .collect(),
        shard_refs: found.shard_refs,
        bitmap: found.chunks.iter().map(|&chunk| (chunk, found.alloc.chunk(chunk))).collect(),
        checkpoint: Checkpoint {
            objects: found.objects,
            next_nid: before.next_nid.max(found.last_number.saturating_add(1)),
            ..before
        },
        ..Batch::default()
    };
    commit(&mut state, superblock, batch)?;
    drop(state);
    device.sync().map_err(flush_error)
}

/// Makes a checkpoint as the engine does, but blocking. Afterwards the log is no longer needed.
fn checkpoint(device: &Arc<dyn BlockingDevice>, superblock: &mut Superblock) -> Result<(), StoreError> {
    let (mut state, log, last_seq) = load(device, superblock, &OpenOptions::default())?;
    // After a process was killed, the records just read may be in the device's cache only. They must be
    // durable before any block is overwritten.
    device.sync().map_err(flush_error)?;
    let most = WRITEBACK_BYTES_MAX / BLOCK_BYTES as usize;
    let pool = crate::device::BufferPool::default();
    loop {
        let due = state.pending.next_in_background(most, last_seq);
        if due.is_empty() {
            if reload(&**device, superblock, &mut state, last_seq)? {
                continue;
            }
            break;
        }
        let (offset, buf) = (due.start * BLOCK_BYTES, state.pending.write_buf(&pool));
        device.write_at(offset, &buf).map_err(device_error("write data", offset))?;
        due.for_each(|unit| state.pending.written(unit));
    }
    device.sync().map_err(flush_error)?;
    // A delta would bring back what the repair removes from its table.
    state.folds_all = true;
    let (batch, _) = state.take_batch(last_seq + 1, log.position_after(last_seq));
    commit(&mut state, superblock, batch)
}

/// Takes the oldest evicted block into memory, or gives it up if it is damaged. Returns whether there was one.
fn reload(
    device: &dyn BlockingDevice,
    superblock: &Superblock,
    state: &mut State,
    durable: u64,
) -> Result<bool, StoreError> {
    let Some(oldest) = state.pending.evicted().oldest() else { return Ok(false) };
    let (position, mut content) = (u64::from(oldest.position), [0; BLOCK_BYTES as usize]);
    let (number, mut failures) = (state.pending.evicted().numbers().start, 0);
    while state.pending.evicted().numbers().start == number {
        match device.read_at(superblock.log_offset + position, &mut content) {
            Ok(()) => state.pending.reload(position, &content, u64::MAX, durable),
            // Tells a failing device from a bad sector.
            Err(_) => _ = Superblock::read(device)?,
        }
        state.count_reload(number, &mut failures);
    }
    Ok(true)
}

fn commit(state: &mut State, superblock: &mut Superblock, mut batch: Batch) -> Result<(), StoreError> {
    while let Err(error) = state.index().commit(&batch) {
        // The free map may be wrong, so the index takes only blocks that no object has.
        let device = Arc::clone(&state.device);
        let found = walk(state, superblock, &*device, false, &mut Findings::default(), &mut |_, _| {}).alloc;
        for unit in (found.base()..found.base() + found.blocks()).filter(|unit| found.is_used(*unit)) {
            state.alloc.claim(Run { unit, count: 1 });
        }
        batch = state.grow_index(superblock, error)?;
    }
    Ok(())
}

fn device_error(action: &'static str, offset: u64) -> impl FnOnce(std::io::Error) -> StoreError {
    move |source| StoreError::Device { action, offset, source: Arc::new(source) }
}

fn flush_error(source: std::io::Error) -> StoreError {
    StoreError::Flush(Arc::new(source))
}
