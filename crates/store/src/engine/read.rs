//! Reads of object data.

use super::{Attempts, Engine, Event, Purpose};
use crate::canary::Canary;
use crate::device::{AlignedBuf, Device};
use crate::error::{ReadError, SubmitError};
use crate::limits::{BLOCK_BYTES, READ_BYTES_MAX};
use crate::state::Located;
use bytes::{Bytes, BytesMut};
use cairn_types::{ObjectId, ObjectKey, PgId};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

const BLOCK: usize = BLOCK_BYTES as usize;
/// Number of retries of a read whose blocks are overwritten meanwhile. After that it fetches
/// them one by one, and again only those that change.
const TRIES_MAX: u32 = 8;

/// Maximum number of gaps between the blocks in memory that are read from the device one by one. If adjacent blocks
/// have more gaps, or if most are not in memory, one request for all costs less, and nothing is copied together.
/// Random writes leave a gap in the read cache for each block.
const GAPS_MAX: usize = 2;

/// A range of an object to read.
#[derive(Clone, Debug)]
pub struct ReadRequest {
    /// Collection of the object.
    pub pg: PgId,
    pub object: ObjectKey,
    /// Byte offset in the object.
    pub offset: u64,
    /// Number of bytes. The part after the object's end is left out.
    pub len: u64,
    /// Whether to read from the device what is in the read cache, and to keep nothing there: for scrubs, and
    /// for data that nobody will read again soon.
    pub bypass_cache: bool,
}

/// Result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadData {
    /// The data, which is shorter than requested at the object's end.
    pub data: Bytes,
    /// CRC-32 of each 4 KiB block that begins in `data`, including holes, as stored when it was written.
    /// Empty if the offset is not a multiple of 4 KiB. The last one may cover zeros after the object's end.
    pub checksums: Vec<u32>,
}

/// Unfinished reads.
#[derive(Debug, Default)]
pub struct Reads {
    active: BTreeMap<u64, Box<Active>>,
    /// Reads that wait for a transaction to become durable, or for a page of the index.
    waiting: Vec<u64>,
    next: u64,
    pub(super) fast: slab::Slab<super::fast_read::FastRead>,
    /// Those of them that have their data, and wait for its checksums.
    pub(super) unverified: Vec<usize>,
}

#[derive(Debug)]
struct Active {
    token: u64,
    request: ReadRequest,
    key: Bytes,
    nid: u64,
    /// First block of the request. `skip` and `len` are the requested byte range within the data of all
    /// pieces.
    first_block: u64,
    skip: usize,
    len: usize,
    pieces: Vec<Piece>,
    /// Changes of the read cache before the read began.
    since: u64,
    outstanding: usize,
    tries: u32,
    /// Whether every block is read on its own. This is set after a read of several blocks failed, so that the
    /// error names the right one.
    is_single: bool,
    error: Option<ReadError>,
    attempts: Attempts,
    /// All its slots, if it belongs to a scrub.
    scrubbed: Vec<Located>,
}

#[derive(Debug)]
enum Piece {
    Hole {
        blocks: usize,
    },
    Memory {
        data: Bytes,
        crc: u32,
    },
    /// Blocks from the read cache, at the front of a buffer with room for what may follow.
    Cached {
        slots: Vec<Located>,
        buf: AlignedBuf,
    },
    Device {
        slots: Vec<Located>,
        /// Device offset of the first block's content. The others follow it.
        offset: u64,
        /// Blocks that are not in place yet, by their index in `slots`. They replace what the device returns.
        logged: Vec<(usize, Bytes)>,
        buf: Option<AlignedBuf>,
    },
}

impl Active {
    fn piece_blocks_max(&self) -> usize {
        if self.is_single { 1 } else { READ_BYTES_MAX / BLOCK }
    }
}

impl Piece {
    /// Whether the device failed to read it.
    fn is_unread(&self) -> bool {
        matches!(self, Piece::Device { buf: None, .. })
    }

    fn blocks(&self) -> usize {
        match self {
            Piece::Hole { blocks } => *blocks,
            Piece::Memory { .. } => 1,
            Piece::Cached { slots, .. } | Piece::Device { slots, .. } => slots.len(),
        }
    }
}

impl Reads {
    pub fn len(&self) -> usize {
        self.active.len() + self.fast.len()
    }

    pub fn take_tokens(&mut self) -> Vec<u64> {
        self.waiting.clear();
        self.unverified.clear();
        let general = std::mem::take(&mut self.active).into_values().map(|active| active.token);
        general.chain(self.fast.drain().map(|read| read.token)).collect()
    }
}

impl<D: Device> Engine<D> {
    /// Starts a read. [`Engine::poll`] reports its result as [`Event::Read`].
    ///
    /// # Errors
    /// [`SubmitError::Busy`] when too many are in flight; [`SubmitError::Store`] when the store has stopped.
    pub fn read(&mut self, token: u64, request: ReadRequest) -> Result<(), SubmitError> {
        self.check()?;
        if self.reads.len() >= crate::limits::QUEUE_TRANSACTIONS_MAX {
            return Err(SubmitError::Busy);
        }
        if let Err(request) = self.start_fast_read(token, request) {
            self.start_general_read(token, request);
        }
        Ok(())
    }

    /// Ends a read whose first block the device cannot read.
    pub(super) fn refuse_read(&mut self, token: u64, request: &ReadRequest, unit: u64, source: io::Error) {
        self.state.found_damaged(unit);
        self.state.read_errors += 1;
        let (object, device_offset) = (request.object.to_string().into(), unit * BLOCK_BYTES);
        let error =
            ReadError::Device { object, offset: request.offset, device_offset, source: Arc::new(source) };
        self.events.push(Event::Read { token, result: Err(error) });
    }

    pub(super) fn start_general_read(&mut self, token: u64, request: ReadRequest) {
        let key = self.state.key(request.pg, &request.object);
        let id = self.reads.next;
        self.reads.next += 1;
        let active = Box::new(Active {
            token,
            request,
            key,
            nid: 0,
            first_block: 0,
            skip: 0,
            len: 0,
            pieces: Vec::new(),
            since: 0,
            outstanding: 0,
            tries: 0,
            is_single: false,
            error: None,
            attempts: Attempts::default(),
            scrubbed: Vec::new(),
        });
        self.reads.active.insert(id, active);
        self.start_read(id);
    }

    /// Resumes reads that waited.
    pub(super) fn step_reads(&mut self) {
        if !self.reads.unverified.is_empty() {
            std::mem::take(&mut self.reads.unverified)
                .into_iter()
                .for_each(|read| self.verify_fast_read(read));
        }
        if self.reads.waiting.is_empty() {
            return;
        }
        for id in std::mem::take(&mut self.reads.waiting) {
            match self.reads.active.get(&id) {
                Some(active) if active.attempts.is_waiting() => self.reads.waiting.push(id),
                _ => self.start_read(id),
            }
        }
    }

    fn start_read(&mut self, id: u64) {
        let Some(mut active) = self.reads.active.remove(&id) else { return };
        let mut attempts = std::mem::take(&mut active.attempts);
        let ReadRequest { offset, len, .. } = active.request;
        let resolved = if self.unstable.overlaps(&active.key, offset..offset.saturating_add(len)) {
            None
        } else {
            self.attempt(&mut attempts, |engine| engine.resolve(id, &mut active))
        };
        let Some(resolved) = resolved else {
            active.attempts = attempts;
            self.reads.active.insert(id, active);
            return self.reads.waiting.push(id);
        };
        match resolved {
            Err(error) => {
                active.error = Some(error);
                self.finish_read(id, *active);
            }
            Ok(()) => {
                let on_device =
                    active.pieces.iter().enumerate().filter_map(|(piece, content)| match content {
                        Piece::Device { slots, offset, .. } => Some((*offset, slots.len() * BLOCK, piece)),
                        _ => None,
                    });
                let mut reads: SmallVec<_, 4> = on_device.collect();
                // A hard disk then reads a fragmented object in one pass.
                reads.sort_unstable();
                for (offset, len, piece) in reads {
                    active.outstanding += 1;
                    self.queue_io(Purpose::Read { read: id, piece }, self.read_sectors(offset, len));
                }
                if active.outstanding == 0 {
                    self.finish_read(id, *active);
                } else {
                    self.reads.active.insert(id, active);
                }
            }
        }
    }

    /// Locates the requested data.
    fn resolve(&mut self, id: u64, active: &mut Active) -> Result<(), ReadError> {
        self.state.copying.remove(&id);
        active.scrubbed.clear();
        let ReadRequest { pg, ref object, offset, len, .. } = active.request;
        let Some(head) = self.state.head(&active.key)? else {
            return Err(ReadError::NoObject { pg, object: Box::new(ObjectId::clone(object)) });
        };
        let end = offset.saturating_add(len).min(head.size).max(offset);
        active.nid = head.nid;
        active.first_block = offset / BLOCK_BYTES;
        active.skip = (offset % BLOCK_BYTES) as usize;
        active.len = (end - offset) as usize;
        active.pieces.clear();
        active.since = self.state.read_cache.changes();
        let most = active.piece_blocks_max();
        if active.len == 0 {
            return Ok(());
        }
        let slots = self.state.locate(head.nid, active.first_block..end.div_ceil(BLOCK_BYTES))?;
        if self.is_scrubbing(&active.request) {
            active.scrubbed = slots.to_vec();
            if Self::may_move(&active.request) {
                self.consider_move(id, head.nid, active.first_block, &slots);
            }
        }
        let is_adjacent = |a: &Located, b: &Located| {
            !a.is_hole() && !b.is_hole() && self.state.are_adjacent(a.unit, b.unit)
        };
        let runs: SmallVec<&[Located], 4> =
            slots.chunk_by(is_adjacent).flat_map(|run| run.chunks(most)).collect();
        let mut done = 0;
        for run in runs {
            if active.tries < TRIES_MAX && self.is_read_whole(run, !active.request.bypass_cache) {
                let logged = |(at, slot): (usize, &Located)| Some((at, self.state.pending.get(slot.unit)?));
                let logged = run.iter().enumerate().filter_map(logged).collect();
                let offset = self.state.content_offset(run[0].unit);
                active.pieces.push(Piece::Device { slots: run.to_vec(), offset, logged, buf: None });
            } else {
                for (at, slot) in (done..).zip(run) {
                    self.add_block(active, at, *slot, (slots.len() - at).min(most))?;
                }
            }
            done += run.len();
        }
        Ok(())
    }

    /// Whether adjacent blocks are best read with one request, although some may be in memory. See [`GAPS_MAX`].
    fn is_read_whole(&self, run: &[Located], uses_cache: bool) -> bool {
        if run.len() == 1 {
            return false;
        }
        let (mut gaps, mut missing, mut is_in_gap) = (0, 0, false);
        run.iter().any(|slot| {
            let is_in_memory = (uses_cache && self.state.read_cache.contains(slot.unit))
                || self.state.pending.contains(slot.unit);
            gaps += usize::from(!is_in_memory && !is_in_gap);
            missing += usize::from(!is_in_memory);
            is_in_gap = !is_in_memory;
            gaps > GAPS_MAX || 2 * missing > run.len()
        })
    }

    /// Adds block number `at` of a read, from memory if it is there. A new buffer gets room for `room` blocks.
    fn add_block(
        &mut self,
        active: &mut Active,
        at: usize,
        slot: Located,
        room: usize,
    ) -> Result<(), ReadError> {
        let most = active.piece_blocks_max();
        if slot.is_hole() {
            match active.pieces.last_mut() {
                Some(Piece::Hole { blocks }) => *blocks += 1,
                _ => active.pieces.push(Piece::Hole { blocks: 1 }),
            }
        } else if let Some(data) = self.state.pending.get(slot.unit) {
            active.pieces.push(Piece::Memory { data, crc: slot.crc });
        } else if !active.request.bypass_cache
            && let Some(content) = self.state.read_cache.get(slot.unit)
        {
            match active.pieces.last_mut() {
                Some(Piece::Cached { slots, buf }) if slots.len() < most => {
                    buf[slots.len() * BLOCK..][..BLOCK].copy_from_slice(content);
                    slots.push(slot);
                }
                _ => {
                    let mut buf = self.pool.get(room * BLOCK);
                    buf[..BLOCK].copy_from_slice(content);
                    active.pieces.push(Piece::Cached { slots: vec![slot], buf });
                }
            }
        } else if active.tries >= TRIES_MAX {
            let offset = (active.first_block + at as u64) * BLOCK_BYTES;
            let data =
                self.state.read_block(slot.into(), || (active.request.object.to_string().into(), offset))?;
            active.pieces.push(Piece::Memory { data, crc: slot.crc });
        } else {
            let offset = self.state.content_offset(slot.unit);
            match active.pieces.last_mut() {
                Some(Piece::Device { slots, offset: first, .. })
                    if slots.len() < most && *first + (slots.len() * BLOCK) as u64 == offset =>
                {
                    slots.push(slot);
                }
                _ => active.pieces.push(Piece::Device {
                    slots: vec![slot],
                    offset,
                    logged: Vec::new(),
                    buf: None,
                }),
            }
        }
        Ok(())
    }

    pub(super) fn piece_read(
        &mut self,
        id: u64,
        piece: usize,
        read: Option<AlignedBuf>,
        result: io::Result<()>,
    ) {
        let Some(mut active) = self.reads.active.remove(&id) else { return };
        active.outstanding -= 1;
        let before: usize = active.pieces[..piece].iter().map(Piece::blocks).sum();
        if let Piece::Device { slots, offset, logged, buf } = &mut active.pieces[piece] {
            match result {
                Ok(()) => {
                    *buf = read;
                    if let Some(buf) = buf {
                        self.trim_sectors(buf, *offset, slots.len() * BLOCK);
                        for (at, data) in logged.drain(..) {
                            buf[at * BLOCK..][..BLOCK].copy_from_slice(&data);
                        }
                    }
                }
                Err(_) if slots.len() > 1 => active.is_single = true,
                Err(source) => {
                    let offset = (active.first_block + before as u64) * BLOCK_BYTES;
                    // Report the first bad block, whatever the order of completion.
                    let is_first = match &active.error {
                        Some(ReadError::Device { offset: other, .. }) => offset < *other,
                        _ => true,
                    };
                    if is_first {
                        active.error = Some(ReadError::Device {
                            object: active.request.object.to_string().into(),
                            offset,
                            device_offset: slots[0].unit * BLOCK_BYTES,
                            source: Arc::new(source),
                        });
                    }
                }
            }
        }
        if active.outstanding > 0 {
            self.reads.active.insert(id, active);
            return;
        }
        if active.is_single && active.pieces.iter().any(|piece| piece.blocks() > 1 && piece.is_unread()) {
            active.error = None;
            self.reads.active.insert(id, active);
            self.start_read(id);
            return;
        }
        if active.error.is_none()
            && !Canary::NoChecksum.is_on()
            && let Some((block, slot, read_at, found)) = first_damaged(&active)
        {
            active.tries += 1;
            let is_still_there =
                self.state.locate(active.nid, block..block + 1).is_ok_and(|now| now[0] == slot)
                    && !self.state.pending.contains(slot.unit)
                    && self.state.content_offset(slot.unit) == read_at;
            if !is_still_there {
                // It was overwritten or moved during the read.
                self.reads.active.insert(id, active);
                self.start_read(id);
                return;
            }
            active.error = Some(ReadError::Corrupt {
                object: active.request.object.to_string().into(),
                offset: block * BLOCK_BYTES,
                device_offset: slot.unit * BLOCK_BYTES,
                expected: slot.crc,
                found,
            });
        }
        self.finish_read(id, *active);
    }

    fn finish_read(&mut self, id: u64, mut active: Active) {
        let result = match active.error.take() {
            Some(error) => {
                self.state.read_errors += u64::from(matches!(error, ReadError::Device { .. }));
                if let ReadError::Corrupt { device_offset, .. } | ReadError::Device { device_offset, .. } =
                    &error
                {
                    self.state.found_damaged(device_offset / BLOCK_BYTES);
                }
                Err(error)
            }
            None => {
                if !active.request.bypass_cache {
                    self.keep(&active);
                }
                Ok(assemble(active.pieces, active.skip, active.len))
            }
        };
        if let Ok(read) = &result {
            self.counters.read_bytes += read.data.len() as u64;
        }
        if !active.scrubbed.is_empty() {
            let (pg, slots) = (active.request.pg, &active.scrubbed);
            if result.is_ok() {
                self.verified(pg, slots.iter().map(|slot| slot.unit));
            }
            if !result.as_ref().is_ok_and(|read| self.start_move(id, pg, slots, &read.data)) {
                self.state.copying.remove(&id);
            }
        }
        self.events.push(Event::Read { token: active.token, result });
    }

    /// Puts what came from the device into the read cache.
    fn keep(&mut self, active: &Active) {
        let read = active.pieces.iter().filter_map(|piece| match piece {
            Piece::Device { slots, buf: Some(buf), .. } => Some((slots, buf)),
            _ => None,
        });
        let cache = &mut self.state.read_cache;
        // A run that was read whole needs room only for its gaps.
        let new = read.clone().flat_map(|(slots, _)| slots).filter(|slot| !cache.contains(slot.unit)).count();
        if !read.clone().next().is_some_and(|(slots, _)| cache.admits(slots[0].unit, new)) {
            return;
        }
        for (slots, buf) in read {
            for (slot, content) in slots.iter().zip(buf.as_chunks::<BLOCK>().0) {
                cache.put(slot.unit, content, active.since);
            }
        }
    }
}

/// The first block whose content does not match its checksum: (block, slot, where it was read, checksum found).
fn first_damaged(active: &Active) -> Option<(u64, Located, u64, u32)> {
    let mut block = active.first_block;
    for piece in &active.pieces {
        if let Piece::Device { slots, offset, buf: Some(buf), .. } = piece {
            for (at, (slot, content)) in slots.iter().zip(buf.as_chunks::<BLOCK>().0).enumerate() {
                let found = crc32fast::hash(content);
                if found != slot.crc {
                    return Some((block + at as u64, *slot, offset + (at * BLOCK) as u64, found));
                }
            }
        }
        block += piece.blocks() as u64;
    }
    None
}

fn assemble(pieces: Vec<Piece>, skip: usize, len: usize) -> ReadData {
    let mut checksums = Vec::new();
    if skip == 0 {
        for piece in &pieces {
            match piece {
                Piece::Hole { blocks } => checksums.extend(std::iter::repeat_n(crc_of_zeros(), *blocks)),
                Piece::Memory { crc, .. } => checksums.push(*crc),
                Piece::Cached { slots, .. } | Piece::Device { slots, .. } => {
                    checksums.extend(slots.iter().map(|slot| slot.crc));
                }
            }
        }
    }
    let mut contents = pieces.into_iter().map(|piece| match piece {
        Piece::Hole { blocks } => Bytes::from(vec![0; blocks * BLOCK]),
        Piece::Memory { data, .. } => data,
        Piece::Cached { slots, mut buf } => {
            buf.set_len(slots.len() * BLOCK);
            Bytes::from_owner(buf)
        }
        Piece::Device { buf, .. } => buf.map_or_else(Bytes::new, Bytes::from_owner),
    });
    let data = match (contents.next(), contents.next()) {
        (None, _) => Bytes::new(),
        // The common case: one piece, which is not copied.
        (Some(only), None) => only,
        (Some(first), Some(second)) => {
            let mut all = BytesMut::with_capacity(skip + len + BLOCK);
            all.extend_from_slice(&first);
            all.extend_from_slice(&second);
            contents.for_each(|content| all.extend_from_slice(&content));
            all.freeze()
        }
    };
    let data = data.slice(skip.min(data.len())..(skip + len).min(data.len()));
    ReadData { data, checksums }
}

pub(crate) fn crc_of_zeros() -> u32 {
    // CRC-32 of 4096 zero bytes. A test verifies it.
    0xc71c_0011
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Transaction;
    use crate::device::Wait;
    use crate::device::sim::{Fault, FaultRule, OpKind, SimDevice};
    use crate::engine::fixture::{PG, checkpoint, commit, object, store, write};
    use crate::key::object_key;
    use crate::state::ReadCache;

    #[test]
    fn holes_have_the_checksum_of_zeros() {
        assert_eq!(crc_of_zeros(), crc32fast::hash(&[0; BLOCK]));
    }

    /// Flips a bit of the second block of an object on the medium. Returns the result of reading the object,
    /// and the device offset of the block.
    fn read_rotten(canary: Option<Canary>) -> (Result<ReadData, ReadError>, u64) {
        let (mut engine, medium) = store(16 << 20);
        commit(&mut engine, vec![write("object", 0, vec![7; 2 * BLOCK])]);
        checkpoint(&mut engine);
        let nid = engine.state.head(&object_key(PG, &object("object"))).unwrap().unwrap().nid;
        let device_offset = engine.state.slot(nid, 1).unwrap().unit * BLOCK_BYTES;
        medium.rot(device_offset + 100, 3);
        Canary::set(canary);
        (read(&mut engine, false), device_offset)
    }

    /// Reads the whole object "object".
    fn read(engine: &mut Engine<SimDevice>, bypass_cache: bool) -> Result<ReadData, ReadError> {
        let mut events = Vec::new();
        let request =
            ReadRequest { pg: PG, object: object("object"), offset: 0, len: u64::MAX, bypass_cache };
        engine.read(2, request).unwrap();
        while events.is_empty() {
            engine.poll(Wait::Event, &mut events).unwrap();
        }
        match events.pop() {
            Some(Event::Read { token: 2, result }) => result,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn what_is_read_again_comes_from_memory_until_it_changes() {
        let (mut engine, medium) = store(16 << 20);
        engine.state.read_cache = ReadCache::new(1 << 20);
        let mut content: Vec<u8> = (0..40 * BLOCK + 100).map(|at| (at / 13) as u8).collect();
        commit(&mut engine, vec![write("object", 0, content.clone())]);
        checkpoint(&mut engine);
        let first = read(&mut engine, false).unwrap();
        assert_eq!(first.data, content);
        let nid = engine.state.head(&object_key(PG, &object("object"))).unwrap().unwrap().nid;
        for block in 0..=40 {
            medium.rot(engine.state.slot(nid, block).unwrap().unit * BLOCK_BYTES, 1);
        }
        assert_eq!(read(&mut engine, false).unwrap(), first);
        assert!(
            matches!(read(&mut engine, true), Err(ReadError::Corrupt { .. })),
            "a scrub reads the device"
        );

        content[7 * BLOCK..8 * BLOCK].fill(9);
        commit(&mut engine, vec![write("object", 7 * BLOCK_BYTES, vec![9; BLOCK])]);
        checkpoint(&mut engine);
        for _ in 0..2 {
            assert_eq!(read(&mut engine, false).unwrap().data, content);
        }
    }

    #[test]
    fn scattered_blocks_in_memory_do_not_split_a_read() {
        let (mut engine, _) = store(16 << 20);
        engine.state.read_cache = ReadCache::new(1 << 20);
        let content: Vec<u8> = (0..64 * BLOCK).map(|at| (at / 13) as u8).collect();
        commit(&mut engine, vec![write("object", 0, content.clone())]);
        checkpoint(&mut engine);
        let nid = engine.state.head(&object_key(PG, &object("object"))).unwrap().unwrap().nid;
        for block in (1..64).step_by(3) {
            let (unit, since) =
                (engine.state.slot(nid, block as u64).unwrap().unit, engine.state.read_cache.changes());
            engine.state.read_cache.put(unit, &content[block * BLOCK..][..BLOCK], since);
        }
        for requests in [1, 0] {
            let before = engine.queued_ios;
            assert_eq!(read(&mut engine, false).unwrap().data, content);
            assert_eq!(engine.queued_ios - before, requests);
        }
    }

    /// Overwrites blocks of the object "object", and its expected content.
    fn overwrite(engine: &mut Engine<SimDevice>, content: &mut [u8], blocks: impl Iterator<Item = usize>) {
        for block in blocks {
            let new = &mut content[block * BLOCK..][..BLOCK];
            new.iter_mut().for_each(|byte| *byte = byte.wrapping_add(101));
            commit(engine, vec![write("object", (block * BLOCK) as u64, new.to_vec())]);
        }
    }

    /// Reads the object "object", compares it, and returns the number of requests to the device.
    fn requests_to_read(engine: &mut Engine<SimDevice>, content: &[u8]) -> u64 {
        let before = engine.queued_ios;
        let read = read(engine, false).unwrap();
        assert!(read.data == content);
        assert!(read.checksums.into_iter().eq(content.chunks(BLOCK).map(crc32fast::hash)));
        engine.queued_ios - before
    }

    #[test]
    fn random_writes_to_what_is_in_memory_do_not_split_a_read() {
        let (mut engine, _) = store(16 << 20);
        engine.state.read_cache = ReadCache::new(1 << 20);
        let mut content: Vec<u8> = (0..64 * BLOCK).map(|at| (at / 13) as u8).collect();
        commit(&mut engine, vec![write("object", 0, content.clone())]);
        assert_eq!(requests_to_read(&mut engine, &content), 1);
        overwrite(&mut engine, &mut content, (3..64).step_by(5));
        checkpoint(&mut engine);
        assert_eq!(requests_to_read(&mut engine, &content), 1);
        assert_eq!(requests_to_read(&mut engine, &content), 0);
    }

    #[test]
    fn a_full_cache_takes_the_gaps_of_a_long_read_at_once() {
        let (mut engine, _) = store(16 << 20);
        engine.state.read_cache = ReadCache::new(64 * BLOCK);
        let mut content: Vec<u8> = (0..64 * BLOCK).map(|at| (at / 13) as u8).collect();
        commit(&mut engine, vec![write("object", 0, content.clone())]);
        assert_eq!(requests_to_read(&mut engine, &content), 1);
        overwrite(&mut engine, &mut content, (3..64).step_by(5));
        checkpoint(&mut engine);
        assert_eq!(requests_to_read(&mut engine, &content), 1);
        assert_eq!(requests_to_read(&mut engine, &content), 0);
    }

    #[test]
    fn blocks_that_are_not_in_place_yet_do_not_split_a_read() {
        let (mut engine, medium) = store(16 << 20);
        engine.state.read_cache = ReadCache::new(0);
        let mut content: Vec<u8> = (0..64 * BLOCK).map(|at| (at / 13) as u8).collect();
        commit(&mut engine, vec![write("object", 0, content.clone())]);
        overwrite(&mut engine, &mut content, (0..64).step_by(9));
        assert_eq!(engine.state.pending.bytes(), 8 * BLOCK);
        assert_eq!(requests_to_read(&mut engine, &content), 1);

        // Their old content is not needed, so it does not matter if it cannot be read.
        let nid = engine.state.head(&object_key(PG, &object("object"))).unwrap().unwrap().nid;
        let place = engine.state.slot(nid, 9).unwrap().unit * BLOCK_BYTES;
        medium.inject(FaultRule::every(OpKind::Read, Fault::Error(libc::EIO)).within(place..place + 1));
        assert_eq!(requests_to_read(&mut engine, &content), 1 + 56);
    }

    #[test]
    fn a_changed_bit_is_reported_with_its_position() {
        let (result, position) = read_rotten(None);
        match result {
            Err(ReadError::Corrupt { object, offset, device_offset, .. }) => {
                assert!(object.contains("object"), "{object}");
                assert_eq!((offset, device_offset), (BLOCK_BYTES, position));
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_read_without_verification_returns_a_changed_bit() {
        let (result, _) = read_rotten(Some(Canary::NoChecksum));
        assert_eq!(result.unwrap().data[BLOCK + 100], 7 ^ 1 << 3);
    }

    #[test]
    fn a_block_can_be_read_while_it_is_overwritten_constantly() {
        let (mut engine, medium) = store(16 << 20);
        let (mut events, mut writes) = (Vec::new(), 0_u8);
        let mut put_in_place = |engine: &mut Engine<SimDevice>, events: &mut Vec<Event>| {
            writes += 1;
            let ops = vec![write("object", 0, vec![writes; BLOCK])];
            engine.submit(1, Transaction { ops }).unwrap();
            engine.request_checkpoint();
            while engine.is_checkpointing() {
                engine.poll(Wait::Event, events).unwrap();
            }
        };
        put_in_place(&mut engine, &mut events);
        // Every device read completes only after the block was overwritten in place.
        medium.inject(FaultRule::every(OpKind::Read, Fault::Slow(20)));
        let request = ReadRequest {
            pg: PG,
            object: object("object"),
            offset: 0,
            len: BLOCK_BYTES,
            bypass_cache: false,
        };
        engine.read(2, request).unwrap();
        let mut rounds = 0;
        let read = loop {
            put_in_place(&mut engine, &mut events);
            rounds += 1;
            assert!(rounds < 200, "no answer");
            let found = events.drain(..).find_map(|event| match event {
                Event::Read { result, .. } => Some(result),
                Event::Committed { result, .. } => result.err().map(|error| panic!("{error}")),
            });
            if let Some(result) = found {
                break result.unwrap();
            }
        };
        assert!(rounds > TRIES_MAX, "{rounds} rounds did not disturb it often enough");
        assert!(read.data.iter().all(|byte| *byte == read.data[0]));
        assert_eq!(read.checksums, [crc32fast::hash(&read.data)]);
    }
}
