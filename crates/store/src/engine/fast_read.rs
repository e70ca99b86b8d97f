//! The fast path for reads: adjacent blocks whose places are in memory. Their checksums are fetched beside them.
//!
//! In any doubt the read starts again on the general path.

use super::{Attempts, Engine, Event, Purpose, ReadData, ReadRequest};
use crate::device::{AlignedBuf, Device, fetch};
use crate::format::values::{InlineCrc, Slot};
use crate::limits::{BLOCK_BYTES, READ_BYTES_MAX};
use bytes::Bytes;
use smallvec::SmallVec;

const BLOCK: usize = BLOCK_BYTES as usize;

/// A read that waits for the device.
#[derive(Debug)]
pub(super) struct FastRead {
    pub token: u64,
    request: ReadRequest,
    /// They get their checksums when these are known.
    slots: SmallVec<Slot, 4>,
    /// Device offset of the first block's content.
    offset: u64,
    /// [`Engine::releases`] before the read.
    releases: u64,
    /// Changes of the read cache before the read.
    since: u64,
    attempts: Attempts,
    /// The data, if it has come before its checksums.
    data: Option<AlignedBuf>,
}

impl<D: Device> Engine<D> {
    /// Starts a read, or returns it if it needs the general path.
    pub(super) fn start_fast_read(&mut self, token: u64, request: ReadRequest) -> Result<(), ReadRequest> {
        let Some(mut slots) = self.locate(&request) else { return Err(request) };
        let state = &mut self.state;
        let is_in_memory =
            |slot: &&Slot| state.pending.contains(slot.unit) || state.read_cache.contains(slot.unit);
        let (in_memory, len) = (slots.iter().filter(is_in_memory).count(), request.len as usize);
        if in_memory == 0 && slots.is_sorted_by(|a, b| state.are_adjacent(a.unit, b.unit)) {
            let (offset, since) = (state.content_offset(slots[0].unit), state.read_cache.changes());
            let mut attempts = Attempts::default();
            self.find_checksums(&mut slots, &mut attempts);
            let (releases, data) = (self.releases, None);
            let read = FastRead { token, request, slots, offset, releases, since, attempts, data };
            let read = self.reads.fast.insert(read);
            self.queue_io(Purpose::FastRead(read), self.read_sectors(offset, len));
            return Ok(());
        }
        if in_memory < slots.len() {
            return Err(request);
        }
        let (mut buf, mut checksums) = (self.pool.get(len), Vec::with_capacity(slots.len()));
        for (slot, block) in slots.iter().zip(buf.as_chunks_mut::<BLOCK>().0) {
            if !state.pending.read(slot.unit, block) {
                let Some(data) = state.read_cache.get(slot.unit) else { return Err(request) };
                block.copy_from_slice(data);
            }
            // It was verified when it came into memory.
            checksums.push(state.cached(*slot).map_or_else(|| crc32fast::hash(block), |slot| slot.crc));
        }
        self.answer(token, checksums, buf);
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
        if end > head.size || self.unstable.overlaps(key, offset..end) {
            return None;
        }
        let blocks = offset / BLOCK_BYTES..end / BLOCK_BYTES;
        let slots = fetch::attempt(|| self.state.slots(nid, blocks)).ok()?.ok()?;
        (!slots.iter().any(Slot::is_hole)).then_some(slots)
    }

    /// Gives slots their checksums. Returns `false` if it waits for the device. After an error some have none.
    #[inline]
    fn find_checksums(&mut self, slots: &mut [Slot], attempts: &mut Attempts) -> bool {
        for slot in slots {
            let cached = self.state.cached(*slot).map(Ok);
            let Some(found) = cached.or_else(|| self.attempt(attempts, |engine| engine.state.located(*slot)))
            else {
                return false;
            };
            slot.crc = found.map_or(InlineCrc::NONE, |found| found.crc.into());
        }
        true
    }

    /// Takes what the device has returned. The blocks may be damaged, overwritten, or another object's by now.
    pub(super) fn end_fast_read(&mut self, read: usize, mut buf: AlignedBuf) {
        let Some(read) = self.reads.fast.try_remove(read) else { return };
        self.trim_sectors(&mut buf, read.offset, read.slots.len() * BLOCK);
        self.verify(read, buf);
    }

    /// Goes on with a read that waits for its checksums.
    pub(super) fn verify_fast_read(&mut self, read: usize) {
        if let Some(mut read) = self.reads.fast.try_remove(read)
            && let Some(buf) = read.data.take()
        {
            self.verify(read, buf);
        }
    }

    #[inline]
    fn verify(&mut self, mut read: FastRead, buf: AlignedBuf) {
        // A checksum that is found now may be newer than the data. They then differ, unless the content is the same.
        if read.slots.last().is_some_and(|last| last.crc.get().is_none())
            && !self.find_checksums(&mut read.slots, &mut read.attempts)
        {
            let read = self.reads.fast.insert(FastRead { data: Some(buf), ..read });
            return self.reads.unverified.push(read);
        }
        let FastRead { token, request, slots, releases, since, .. } = read;
        let blocks = || slots.iter().zip(buf.as_chunks::<BLOCK>().0);
        if releases != self.releases
            || blocks().any(|(slot, block)| Some(crc32fast::hash(block)) != slot.crc.get())
        {
            return self.start_general_read(token, request);
        }
        if self.state.read_cache.admits(slots[0].unit, slots.len()) {
            blocks().for_each(|(slot, block)| self.state.read_cache.put(slot.unit, block, since));
        }
        self.answer(token, slots.iter().map(|slot| slot.crc.get().unwrap_or_default()).collect(), buf);
    }

    /// Handles an error of the device. Only reads of single blocks tell which one has failed.
    pub(super) fn fail_fast_read(&mut self, read: usize, error: std::io::Error) {
        match self.reads.fast.try_remove(read) {
            Some(FastRead { token, request, slots, .. }) if slots.len() == 1 => {
                self.refuse_read(token, &request, slots[0].unit, error);
            }
            Some(FastRead { token, request, .. }) => self.start_general_read(token, request),
            None => {}
        }
    }

    fn answer(&mut self, token: u64, checksums: Vec<u32>, buf: AlignedBuf) {
        self.counters.read_bytes += buf.len() as u64;
        self.events
            .push(Event::Read { token, result: Ok(ReadData { data: Bytes::from_owner(buf), checksums }) });
    }
}
