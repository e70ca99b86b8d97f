//! Finds the blocks of a read in the lent state, and verifies what the device returns for them.

use crate::device::{AlignedBuf, BufferPool};
use crate::engine::loan::{Lent, Loan};
use crate::engine::{ReadData, ReadRequest, crc_of_zeros};
use crate::format::values::Slot;
use crate::limits::BLOCK_BYTES;
use bytes::Bytes;
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::atomic::Ordering::SeqCst;

const BLOCK: usize = BLOCK_BYTES as usize;
/// Longest read, in bytes. For longer ones, copies and checksums on a second processor outweigh the wake-ups.
const LEN_MAX: u64 = 64 << 10;

pub enum Located {
    Memory(ReadData),
    Device(Extent),
}

/// Adjacent blocks to read from the device.
pub struct Extent {
    /// Number among the operations of the device.
    pub io: u64,
    slots: SmallVec<[Slot; 4]>,
    /// The requested bytes within the blocks.
    wanted: Range<usize>,
    /// [`Loan::releases`] before the read.
    releases: u64,
    /// Changes of the read cache before the read.
    since: u64,
}

/// Returns `None` if the read is left to the engine.
pub fn locate(loan: &Loan, request: &ReadRequest, pool: &BufferPool, has_device: bool) -> Option<Located> {
    let &ReadRequest { pg, ref object, offset, len, bypass_cache } = request;
    if bypass_cache || len > LEN_MAX {
        return None;
    }
    loan.try_with(|Lent { state, unstable, queued_ios }| {
        let key = state.key(pg, object);
        let head = state.cached_head(&key)?;
        let end = offset.saturating_add(len).min(head.size);
        if end <= offset || unstable.contains_key(&key) {
            return None;
        }
        let slots = state.cached_slots(head.nid, offset / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES))?;
        let skip = (offset % BLOCK_BYTES) as usize;
        let wanted = skip..skip + (end - offset) as usize;
        let is_in_place = |slot: &Slot| !slot.is_hole() && state.pending.get(slot.unit).is_none();
        if slots.iter().all(|slot| !is_in_place(slot) || state.read_cache.contains(slot.unit)) {
            let mut buf = pool.get(slots.len() * BLOCK);
            for (slot, block) in slots.iter().zip(buf.chunks_exact_mut(BLOCK)) {
                match state.pending.get(slot.unit) {
                    _ if slot.is_hole() => block.fill(0),
                    Some(logged) => block.copy_from_slice(logged),
                    None => block.copy_from_slice(state.read_cache.get(slot.unit)?),
                }
            }
            return Some(Located::Memory(answer(&slots, wanted, buf)));
        }
        if !(has_device && slots.iter().all(is_in_place) && slots.is_sorted_by(|a, b| a.unit + 1 == b.unit)) {
            return None;
        }
        **queued_ios += 1;
        loan.oldest_io.fetch_min(**queued_ios, SeqCst);
        let (releases, since) = (loan.releases.load(SeqCst), state.read_cache.changes());
        Some(Located::Device(Extent { io: **queued_ios, slots, wanted, releases, since }))
    })
}

impl Extent {
    pub fn offset(&self) -> u64 {
        self.slots[0].unit * BLOCK_BYTES
    }

    pub fn bytes(&self) -> usize {
        self.slots.len() * BLOCK
    }

    /// Returns `None` if the blocks are damaged, were overwritten, or may belong to another object by now.
    pub fn verify(self, loan: &Loan, buf: AlignedBuf) -> Option<ReadData> {
        let blocks = || self.slots.iter().zip(buf.chunks_exact(BLOCK));
        if loan.releases.load(SeqCst) != self.releases
            || blocks().any(|(slot, block)| crc32fast::hash(block) != slot.crc)
        {
            return None;
        }
        loan.try_with(|lent| {
            let cache = &mut lent.state.read_cache;
            let is_admitted = cache.admits(self.slots[0].unit, self.slots.len());
            is_admitted.then(|| blocks().for_each(|(slot, block)| cache.put(slot.unit, block, self.since)))
        });
        Some(answer(&self.slots, self.wanted, buf))
    }
}

fn answer(slots: &[Slot], wanted: Range<usize>, buf: AlignedBuf) -> ReadData {
    let crc = |slot: &Slot| if slot.is_hole() { crc_of_zeros() } else { slot.crc };
    let checksums = if wanted.start == 0 { slots.iter().map(crc).collect() } else { Vec::new() };
    ReadData { data: Bytes::from_owner(buf).slice(wanted), checksums }
}
