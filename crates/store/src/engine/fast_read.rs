//! The fast path for reads: adjacent blocks of a stable object whose index entries are cached.
//!
//! In any doubt the read starts again on the general path.

use super::{Engine, Event, Purpose, ReadData, ReadRequest};
use crate::device::{AlignedBuf, Device};
use crate::format::values::Slot;
use crate::limits::{BLOCK_BYTES, READ_BYTES_MAX};
use bytes::Bytes;
use smallvec::SmallVec;

const BLOCK: usize = BLOCK_BYTES as usize;

/// A read that waits for the device.
#[derive(Debug)]
pub(super) struct FastRead {
    pub token: u64,
    request: ReadRequest,
    slots: SmallVec<Slot, 4>,
    /// Device offset of the first block's content.
    offset: u64,
    /// [`Engine::releases`] before the read.
    releases: u64,
    /// Changes of the read cache before the read.
    since: u64,
}

impl<D: Device> Engine<D> {
    /// Starts a read, or returns it if it needs the general path.
    pub(super) fn start_fast_read(&mut self, token: u64, request: ReadRequest) -> Result<(), ReadRequest> {
        let Some(slots) = self.locate(&request) else { return Err(request) };
        let state = &mut self.state;
        let is_in_memory =
            |slot: &&Slot| state.pending.get(slot.unit).is_some() || state.read_cache.contains(slot.unit);
        let (in_memory, len) = (slots.iter().filter(is_in_memory).count(), request.len as usize);
        if in_memory == 0 && slots.is_sorted_by(|a, b| state.are_adjacent(a.unit, b.unit)) {
            let (offset, since) = (state.content_offset(slots[0].unit), state.read_cache.changes());
            let read = self.reads.fast.insert(FastRead {
                token,
                request,
                slots,
                offset,
                releases: self.releases,
                since,
            });
            self.queue_io(Purpose::FastRead(read), self.read_sectors(offset, len));
            return Ok(());
        }
        if in_memory < slots.len() {
            return Err(request);
        }
        let mut buf = self.pool.get(len);
        for (slot, block) in slots.iter().zip(buf.as_chunks_mut::<BLOCK>().0) {
            let logged = state.pending.get(slot.unit);
            let Some(data) = logged.or_else(|| state.read_cache.get(slot.unit)) else { return Err(request) };
            block.copy_from_slice(data);
        }
        self.answer(token, &slots, buf);
        Ok(())
    }

    fn locate(&mut self, request: &ReadRequest) -> Option<SmallVec<Slot, 4>> {
        let &ReadRequest { pg, ref object, offset, len, bypass_cache } = request;
        if bypass_cache
            || !(offset | len).is_multiple_of(BLOCK_BYTES)
            || !(1..=READ_BYTES_MAX as u64).contains(&len)
        {
            return None;
        }
        let (_, key, head) = self.state.cached_head(pg, object)?;
        let (nid, end) = (head.nid, offset.saturating_add(len));
        if end > head.size || self.unstable.contains_key(key) {
            return None;
        }
        let slots = self.state.cached_slots(nid, offset / BLOCK_BYTES..end / BLOCK_BYTES)?;
        (!slots.iter().any(Slot::is_hole)).then_some(slots)
    }

    /// Takes what the device has returned. The blocks may be damaged, overwritten, or another object's by now.
    pub(super) fn end_fast_read(&mut self, read: usize, mut buf: AlignedBuf) {
        let Some(FastRead { token, request, slots, offset, releases, since }) =
            self.reads.fast.try_remove(read)
        else {
            return;
        };
        self.trim_sectors(&mut buf, offset, slots.len() * BLOCK);
        let blocks = || slots.iter().zip(buf.as_chunks::<BLOCK>().0);
        if releases != self.releases || blocks().any(|(slot, block)| crc32fast::hash(block) != slot.crc) {
            return self.start_general_read(token, request);
        }
        if self.state.read_cache.admits(slots[0].unit, slots.len()) {
            blocks().for_each(|(slot, block)| self.state.read_cache.put(slot.unit, block, since));
        }
        self.answer(token, &slots, buf);
    }

    /// Handles an error of the device. Only reads of single blocks tell which one has failed.
    pub(super) fn fail_fast_read(&mut self, read: usize, error: std::io::Error) {
        match self.reads.fast.try_remove(read) {
            Some(FastRead { token, request, slots, .. }) if slots.len() == 1 => {
                self.refuse_read(token, &request, slots[0], error);
            }
            Some(FastRead { token, request, .. }) => self.start_general_read(token, request),
            None => {}
        }
    }

    fn answer(&mut self, token: u64, slots: &[Slot], buf: AlignedBuf) {
        self.counters.read_bytes += buf.len() as u64;
        let read =
            ReadData { data: Bytes::from_owner(buf), checksums: slots.iter().map(|slot| slot.crc).collect() };
        self.events.push(Event::Read { token, result: Ok(read) });
    }
}
