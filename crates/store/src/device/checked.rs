//! A device range with a checksum per 4 KiB block, used as the storage of the index library.
//!
//! The library has checksums of its own but does not verify them on normal reads: a corrupt page would cause
//! a wrong answer or a panic. This layer verifies every block on every read, so that corruption is an error.
//!
//! ```text
//! head block | table blocks, one for 1016 data blocks | data blocks
//! ```
//!
//! **Head** (little-endian): magic `cairnidx`, version u32, 0 u32, logical length u64, the two checksums that
//! data block 0 may have u32 × 2, CRC-32 of all this u32.
//!
//! **Table**: every sector of 512 bytes has 127 entries, then a CRC-32 (u32) of the entries and of the
//! sector's number in the table. An entry is the CRC-32 (IEEE) of its block, with 1 in place of 0; 0 means
//! that the block was never written. The library writes whole pages before it reads them, so reading such a
//! block is an error. Otherwise a lost write of the table would turn pages into zeros.
//!
//! Why this survives a power cut: except for block 0, the library never overwrites a block that the last
//! committed state refers to. A table entry that is lost, torn or newer than its block therefore belongs to a
//! block that is never read. (Each sector of the table is either old or new, and an entry lies within one
//! sector.)
//!
//! The library must commit in two phases (`set_quick_repair`). Otherwise it reads uncommitted blocks after a
//! power cut, and gets an error where it expects a bad checksum of its own.
//!
//! Block 0 is written in place, and its meaningful content is in its first sector. It is held back until the
//! head, with the new checksum beside the old one, is durable. After a power cut it matches one of the two.

mod backend;
mod load;
mod mirror;

pub use backend::Backend;
pub(crate) use mirror::Mirroring;

use mirror::Copies;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::BlockingDevice;
use crate::pace::Pace;
use bytes::Bytes;

/// Unit of a checksum: the page size of the index library.
const BLOCK: u64 = 4096;
/// Unit that a power cut does not tear on any device.
const SECTOR: u64 = 512;
/// Checksums per sector of the table. The last 4 bytes are the sector's own checksum.
const ENTRIES_PER_SECTOR: u64 = SECTOR / 4 - 1;
const ENTRIES_PER_BLOCK: u64 = BLOCK / SECTOR * ENTRIES_PER_SECTOR;
/// Number of buffered blocks that triggers writing them. They are written concurrently, adjacent ones as one.
const HELD_BLOCKS_MAX: usize = 2048;
/// Maximum length of a write of adjacent blocks.
const JOINED_BYTES_MAX: usize = 256 << 10;
/// The same while the checkpoint works in turns. A record of the log may have to wait for one.
const PACED_BYTES_MAX: usize = 64 << 10;
const MAGIC: &[u8; 8] = b"cairnidx";
const VERSION: u32 = 1;
/// Meaningful bytes of the head; all are in its first sector.
const HEAD_BYTES: usize = 36;

/// A checksummed region of a device. [`Backend`] gives it to the index library.
#[derive(Debug)]
pub struct CheckedRegion {
    device: Arc<dyn BlockingDevice>,
    /// Byte position of the head on the device.
    start: u64,
    table_blocks: u64,
    data_blocks: u64,
    state: Mutex<State>,
    /// Held while buffered blocks are written to the device.
    syncing: Mutex<()>,
    pace: Arc<Pace>,
    /// See [`CheckedRegion::allow_outgrowing`].
    outgrown: Option<Arc<AtomicBool>>,
    mirroring: Arc<Mirroring>,
}

#[derive(Debug)]
struct State {
    len_bytes: u64,
    table: Vec<u32>,
    /// Blocks of the table that the device does not have in this state yet.
    dirty: Vec<bool>,
    /// Buffered blocks, except block 0. They are written before a sync returns.
    held: BTreeMap<u64, Bytes>,
    /// Block 0 as last written, until the device has it.
    first: Option<Box<[u8; BLOCK as usize]>>,
    /// Checksum of block 0 on the device.
    first_stable: u32,
    /// The head as the device has it.
    head: Vec<u8>,
    /// Whether pages were written since the last sync.
    has_unsynced_pages: bool,
    copies: Copies,
}

impl State {
    fn table_block(&self, index: usize) -> Vec<u8> {
        let from = index * ENTRIES_PER_BLOCK as usize;
        table_block(
            index as u64,
            &self.table[from..(from + ENTRIES_PER_BLOCK as usize).min(self.table.len())],
        )
    }

    /// Has the next sync write the table for these bytes of the database.
    fn touch_table(&mut self, bytes: Range<u64>) {
        let covered = BLOCK * ENTRIES_PER_BLOCK;
        self.dirty[(bytes.start / covered) as usize..bytes.end.div_ceil(covered) as usize].fill(true);
    }
}

impl CheckedRegion {
    /// Maximum number of bytes that the library can use in a region of `len_bytes`.
    pub fn capacity_bytes(len_bytes: u64) -> u64 {
        layout(len_bytes).1 * BLOCK
    }

    /// Creates and opens an empty region of `len_bytes` from `start`, both multiples of 4 KiB.
    ///
    /// # Errors
    /// I/O errors of the device.
    pub fn create(device: Arc<dyn BlockingDevice>, start: u64, len_bytes: u64) -> io::Result<Self> {
        let (table_blocks, _) = layout(len_bytes);
        write_empty_table(&*device, start, 0..table_blocks)?;
        // Only the first sector of block 0 ever changes. Write the rest now.
        device.write_at(start + (1 + table_blocks) * BLOCK, &[0; BLOCK as usize])?;
        let region = CheckedRegion::empty(device, start, len_bytes, Arc::default());
        region.device.write_at(start, &head(0, 0, 0))?;
        region.device.sync()?;
        Ok(region)
    }

    /// Opens the region that was created with the same `start` and `len_bytes`.
    ///
    /// # Errors
    /// I/O errors of the device; `InvalidData` if the head, the checksum table or block 0 is damaged.
    pub fn open(device: Arc<dyn BlockingDevice>, start: u64, len_bytes: u64) -> io::Result<Self> {
        CheckedRegion::open_with(device, start, len_bytes, Arc::default())
    }

    pub(crate) fn open_with(
        device: Arc<dyn BlockingDevice>,
        start: u64,
        len_bytes: u64,
        mirroring: Arc<Mirroring>,
    ) -> io::Result<Self> {
        let region = CheckedRegion::empty(device, start, len_bytes, mirroring);
        region.load().map(|()| region)
    }

    fn empty(device: Arc<dyn BlockingDevice>, start: u64, len_bytes: u64, mirroring: Arc<Mirroring>) -> Self {
        let (table_blocks, data_blocks) = layout(len_bytes);
        CheckedRegion {
            device,
            start,
            table_blocks,
            data_blocks,
            state: Mutex::new(State {
                len_bytes: 0,
                table: vec![0; data_blocks as usize],
                dirty: vec![false; table_blocks as usize],
                held: BTreeMap::new(),
                first: None,
                first_stable: 0,
                head: head(0, 0, 0),
                has_unsynced_pages: false,
                copies: Copies::default(),
            }),
            syncing: Mutex::new(()),
            pace: Arc::default(),
            outgrown: None,
            mirroring,
        }
    }

    /// Sets the pace at which blocks are written.
    pub(crate) fn set_pace(&mut self, pace: Arc<Pace>) {
        self.pace = pace;
    }

    /// Accepts a length beyond the capacity from now on, and returns a flag that is set when this happens. All later
    /// writes then stay in memory, and syncs do nothing.
    pub(crate) fn allow_outgrowing(&mut self) -> Arc<AtomicBool> {
        Arc::clone(self.outgrown.get_or_insert_default())
    }

    fn is_outgrown(&self) -> bool {
        self.outgrown.as_ref().is_some_and(|outgrown| outgrown.load(Ordering::Acquire))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // No code under the lock can panic with the state half changed.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn position(&self, block: u64) -> u64 {
        self.start + (1 + self.table_blocks + block) * BLOCK
    }

    /// Reads whole blocks and verifies them.
    fn read_blocks(&self, first: u64, out: &mut [u8]) -> io::Result<()> {
        let count = out.len() as u64 / BLOCK;
        let state = self.lock();
        let mut expected = state.table[first as usize..(first + count) as usize].to_vec();
        let held_first = if first == 0 { state.first.clone() } else { None };
        let held: Vec<(u64, Bytes)> =
            state.held.range(first..first + count).map(|(block, bytes)| (*block, bytes.clone())).collect();
        drop(state);
        let is_held = held.len() as u64 + u64::from(held_first.is_some()) == count;
        let read = if is_held { Ok(()) } else { self.device.read_at(self.position(first), out) };
        if read.is_err() && !self.mirroring.is_on() {
            return read;
        }
        if let Some(held) = held_first {
            out[..BLOCK as usize].copy_from_slice(&held[..]);
            expected[0] = checksum(&held[..]);
        }
        for (block, bytes) in held {
            let at = ((block - first) * BLOCK) as usize;
            out[at..at + BLOCK as usize].copy_from_slice(&bytes);
        }
        for (block, (bytes, expected)) in
            (first..).zip(out.as_chunks_mut::<{ BLOCK as usize }>().0.iter_mut().zip(expected))
        {
            let found = checksum(bytes);
            if found != expected {
                let error = invalid(format!(
                    "index block {block} at device offset {} has checksum {found:08x}, expected {expected:08x}",
                    self.position(block)
                ));
                if !self.mirroring.is_on() {
                    return Err(error);
                }
                self.recover(block, expected, bytes, read.as_ref().err().unwrap_or(&error))?;
            }
        }
        Ok(())
    }

    /// Writes the buffered blocks, the table and the head, syncs, then does the same for block 0.
    fn write_out(
        &self,
        indices: &[usize],
        blocks: Vec<Vec<u8>>,
        head: &[u8],
        first: Option<&[u8; BLOCK as usize]>,
    ) -> io::Result<()> {
        let places = indices.iter().map(|index| self.start + (1 + *index as u64) * BLOCK);
        let mut pieces: Vec<(u64, Vec<u8>)> = places.zip(blocks).collect();
        match pieces.first_mut().filter(|(at, _)| *at == self.start + BLOCK) {
            // The first block of the table changes with each commit, and follows the head.
            Some(piece) => *piece = (self.start, [head, &piece.1].concat()),
            None => pieces.push((self.start, head.to_vec())),
        }
        self.write_held(pieces)?;
        self.device.sync()?;
        if let Some(first) = first {
            let mirror = self.mirror_of(&self.lock(), self.position(0));
            [self.position(0)]
                .into_iter()
                .chain(mirror)
                .try_for_each(|at| self.device.write_at(at, first))?;
            self.device.sync()?;
        }
        Ok(())
    }

    /// Writes the buffered blocks together with other pieces. The caller holds `syncing`.
    fn write_held(&self, mut pieces: Vec<(u64, Vec<u8>)>) -> io::Result<()> {
        let held: Vec<(u64, Bytes)> =
            self.lock().held.iter().map(|(block, bytes)| (*block, bytes.clone())).collect();
        let bytes_max = if self.pace.is_on() { PACED_BYTES_MAX } else { JOINED_BYTES_MAX };
        let runs = held.chunk_by(|one, next| one.0 + 1 == next.0);
        for run in runs.flat_map(|run| run.chunks(bytes_max / BLOCK as usize)) {
            let mut joined = Vec::with_capacity(run.len() * BLOCK as usize);
            for (_, bytes) in run {
                joined.extend_from_slice(bytes);
                self.pace.rest();
            }
            pieces.push((self.position(run[0].0), joined));
        }
        self.write_paced(&pieces)?;
        self.move_to_mirrors(&mut pieces);
        self.write_paced(&pieces)?;
        let mut state = self.lock();
        for (block, bytes) in held {
            // Keep a block that was written again in the meantime.
            if state.held.get(&block).is_some_and(|now| now.as_ptr() == bytes.as_ptr()) {
                state.held.remove(&block);
            }
        }
        Ok(())
    }

    fn write_paced(&self, mut left: &[(u64, Vec<u8>)]) -> io::Result<()> {
        while let [(offset, data), rest @ ..] = left
            && self.pace.is_on()
        {
            self.device.write_at(*offset, data)?;
            self.pace.rest();
            left = rest;
        }
        self.device.write_each(left)
    }

    fn is_written(&self, block: u64) -> bool {
        self.lock().table[block as usize] != 0
    }

    fn check(&self, offset: u64, len: u64, within: u64, past_end: io::ErrorKind) -> io::Result<()> {
        match offset.checked_add(len) {
            Some(end) if end <= within => Ok(()),
            _ => Err(past_end.into()),
        }
    }

    fn write_blocks(&self, first: u64, data: &[u8]) -> io::Result<()> {
        let mut state = self.lock();
        for (index, bytes) in data.as_chunks::<{ BLOCK as usize }>().0.iter().enumerate() {
            let block = first + index as u64;
            state.table[block as usize] = checksum(bytes);
            state.copies.forget(1 + self.table_blocks + block);
            state.has_unsynced_pages = true;
            state.dirty[(block / ENTRIES_PER_BLOCK) as usize] = true;
        }
        let (first, data) = if first == 0 {
            let mut held = Box::new([0; BLOCK as usize]);
            held.copy_from_slice(&data[..BLOCK as usize]);
            state.first = Some(held);
            (1, &data[BLOCK as usize..])
        } else {
            (first, data)
        };
        let mut copy = Bytes::copy_from_slice(data);
        for block in (first..).take(data.len() / BLOCK as usize) {
            state.held.insert(block, copy.split_to(BLOCK as usize));
        }
        let is_full = state.held.len() >= HELD_BLOCKS_MAX;
        drop(state);
        self.pace.rest();
        if !is_full || self.is_outgrown() {
            return Ok(());
        }
        let _one_at_a_time = self.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        self.write_held(Vec::new())
    }
}

impl CheckedRegion {
    pub fn len_bytes(&self) -> u64 {
        self.lock().len_bytes
    }

    pub fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let len_bytes = self.lock().len_bytes;
        self.check(offset, out.len() as u64, len_bytes, io::ErrorKind::UnexpectedEof)?;
        let first = offset / BLOCK;
        let end = (offset + out.len() as u64).next_multiple_of(BLOCK);
        if offset.is_multiple_of(BLOCK) && (out.len() as u64).is_multiple_of(BLOCK) {
            return self.read_blocks(first, out);
        }
        let mut blocks = vec![0; (end - first * BLOCK) as usize];
        self.read_blocks(first, &mut blocks)?;
        let skip = (offset - first * BLOCK) as usize;
        out.copy_from_slice(&blocks[skip..skip + out.len()]);
        Ok(())
    }

    /// Changes the length. Fails with `StorageFull` beyond the region's capacity.
    pub fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.lock();
        let before = state.len_bytes;
        if len > self.mirroring.capacity_bytes(self.blocks() * BLOCK).max(before) {
            self.outgrown.as_ref().ok_or(io::ErrorKind::StorageFull)?.store(true, Ordering::Release);
        }
        let blocks = len.div_ceil(BLOCK);
        if blocks > state.table.len() as u64 {
            state.table.resize(blocks as usize, 0);
            state.dirty.resize(blocks.div_ceil(ENTRIES_PER_BLOCK) as usize, false);
        }
        // Blocks that are cut off count as never written if the region grows again.
        let (from, to) = (len.div_ceil(BLOCK), state.len_bytes.div_ceil(BLOCK));
        for block in from..to {
            let was_written = std::mem::take(&mut state.table[block as usize]) != 0;
            if was_written && self.position(block) >= self.start + self.shift() {
                // It becomes the place of a mirror again.
                state.copies = Copies::default();
            }
            state.copies.forget(1 + self.table_blocks + block);
            state.dirty[(block / ENTRIES_PER_BLOCK) as usize] = true;
            state.held.remove(&block);
        }
        if len > before && self.mirroring.is_on() {
            // A crash may have left entries there.
            state.table[to as usize..from as usize].fill(0);
            state.touch_table(before..len);
        }
        state.len_bytes = len;
        Ok(())
    }

    /// Does not lock `state` while the device works, so that readers continue.
    pub fn sync_data(&self) -> io::Result<()> {
        if self.is_outgrown() {
            return Ok(());
        }
        let _one_at_a_time = self.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut state = self.lock();
        if self.mirroring.is_on() && !std::mem::replace(&mut state.copies.has_table, true) {
            let all = 0..state.len_bytes;
            state.touch_table(all);
        }
        let indices: Vec<usize> = (0..state.dirty.len()).filter(|index| state.dirty[*index]).collect();
        let mut blocks = Vec::with_capacity(indices.len());
        for &index in &indices {
            blocks.push(state.table_block(index));
            state.dirty[index] = false;
        }
        let first = state.table[0];
        let head = head(state.len_bytes, state.first_stable, first);
        let held = state.first.clone();
        drop(state);
        let result = self.write_out(&indices, blocks, &head, held.as_deref());
        let mut state = self.lock();
        match result {
            Ok(()) => {
                (state.first_stable, state.head, state.has_unsynced_pages) = (first, head, false);
                if state.table[0] == first {
                    state.first = None;
                }
            }
            Err(_) => indices.into_iter().for_each(|index| state.dirty[index] = true),
        }
        result
    }

    pub fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let len_bytes = self.lock().len_bytes;
        self.check(offset, data.len() as u64, len_bytes, io::ErrorKind::WriteZero)?;
        let first = offset / BLOCK;
        if offset.is_multiple_of(BLOCK) && (data.len() as u64).is_multiple_of(BLOCK) {
            return if data.is_empty() { Ok(()) } else { self.write_blocks(first, data) };
        }
        let end = (offset + data.len() as u64).next_multiple_of(BLOCK);
        let mut blocks = vec![0; (end - first * BLOCK) as usize];
        for (block, bytes) in (first..).zip(blocks.as_chunks_mut::<{ BLOCK as usize }>().0) {
            if self.is_written(block) {
                self.read_blocks(block, bytes)?;
            }
        }
        let skip = (offset - first * BLOCK) as usize;
        blocks[skip..skip + data.len()].copy_from_slice(data);
        self.write_blocks(first, &blocks)
    }
}

/// Writes table blocks without entries, for the region at `start`.
pub(crate) fn write_empty_table(
    device: &dyn BlockingDevice,
    start: u64,
    blocks: Range<u64>,
) -> io::Result<()> {
    let most = crate::limits::IO_BYTES_MAX / BLOCK as usize;
    for first in blocks.clone().step_by(most) {
        let piece: Vec<Vec<u8>> =
            (first..blocks.end).take(most).map(|block| table_block(block, &[])).collect();
        device.write_at(start + (1 + first) * BLOCK, &piece.concat())?;
    }
    Ok(())
}

/// Numbers of table blocks and data blocks in a region.
pub(crate) fn layout(len_bytes: u64) -> (u64, u64) {
    let blocks = (len_bytes / BLOCK).saturating_sub(1);
    let table_blocks = blocks.div_ceil(ENTRIES_PER_BLOCK + 1);
    (table_blocks, blocks - table_blocks)
}

pub(crate) fn head(len_bytes: u64, old_first: u32, new_first: u32) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(BLOCK as usize);
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(&len_bytes.to_le_bytes());
    bytes.extend_from_slice(&old_first.to_le_bytes());
    bytes.extend_from_slice(&new_first.to_le_bytes());
    let crc = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    debug_assert_eq!(bytes.len(), HEAD_BYTES);
    bytes.resize(BLOCK as usize, 0);
    bytes
}

/// One block of the table. `entries` may be fewer than fit.
pub(crate) fn table_block(block: u64, entries: &[u32]) -> Vec<u8> {
    let mut bytes = vec![0; BLOCK as usize];
    let mut entries = entries.iter();
    for (index, sector) in bytes.as_chunks_mut::<{ SECTOR as usize }>().0.iter_mut().enumerate() {
        for (word, entry) in
            sector.as_chunks_mut::<4>().0.iter_mut().zip(entries.by_ref().take(ENTRIES_PER_SECTOR as usize))
        {
            word.copy_from_slice(&entry.to_le_bytes());
        }
        let number = block * (BLOCK / SECTOR) + index as u64;
        let crc = sector_checksum(number, sector);
        sector[SECTOR as usize - 4..].copy_from_slice(&crc.to_le_bytes());
    }
    bytes
}

fn sector_checksum(number: u64, sector: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&sector[..SECTOR as usize - 4]);
    hasher.update(&(number as u32).to_le_bytes());
    hasher.finalize()
}

fn checksum(bytes: &[u8]) -> u32 {
    crc32fast::hash(bytes).max(1)
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

    use super::*;
    use crate::device::sim::{
        Cut, Fault, FaultRule, Image, OpKind, SimDevice, SimHandle, SimOptions, SplitMix64, Walker,
    };

    const START: u64 = 8192;
    const LEN: u64 = 3 << 20;
    const TABLE: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("t");

    fn device(image: Image, record: bool) -> SimHandle {
        SimDevice::from_image(image, SimOptions { record, ..SimOptions::default() }).handle()
    }

    fn database(handle: &SimHandle) -> Result<Database, String> {
        let region = CheckedRegion::open(handle.blocking(), START, LEN).map_err(|error| error.to_string())?;
        Database::builder()
            .set_cache_size(1 << 20)
            .create_with_backend(Backend(region.into()))
            .map_err(|error| error.to_string())
    }

    fn commit(
        database: &Database,
        model: &mut BTreeMap<u64, Vec<u8>>,
        rng: &mut SplitMix64,
    ) -> Result<(), String> {
        let text = |error: redb::Error| error.to_string();
        let mut transaction = database.begin_write().map_err(|error| text(error.into()))?;
        transaction.set_quick_repair(true);
        {
            let mut table = transaction.open_table(TABLE).map_err(|error| text(error.into()))?;
            for _ in 0..20 {
                let key = rng.below(200);
                if rng.one_in(4) {
                    table.remove(key).map_err(|error| text(error.into()))?;
                    model.remove(&key);
                } else {
                    let value = vec![rng.next_u64() as u8; rng.below(700) as usize];
                    table.insert(key, value.as_slice()).map_err(|error| text(error.into()))?;
                    model.insert(key, value);
                }
            }
        }
        transaction.commit().map_err(|error| text(error.into()))
    }

    fn content(database: &Database) -> Result<BTreeMap<u64, Vec<u8>>, String> {
        let text = |error: redb::Error| error.to_string();
        let transaction = database.begin_read().map_err(|error| text(error.into()))?;
        let table = match transaction.open_table(TABLE) {
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(BTreeMap::new()),
            table => table.map_err(|error| text(error.into()))?,
        };
        let mut content = BTreeMap::new();
        for entry in table.iter().map_err(|error| text(error.into()))? {
            let (key, value) = entry.map_err(|error| text(error.into()))?;
            content.insert(key.value(), value.value().to_vec());
        }
        Ok(content)
    }

    fn fresh(record: bool) -> SimHandle {
        let handle = device(Image::zeroed(START + LEN), false);
        // The region must not depend on a zeroed device.
        handle.scribble(0, &vec![0xa5; (START + LEN) as usize]);
        CheckedRegion::create(handle.blocking(), START, LEN).expect("create");
        device(handle.power_cut(&Cut::LoseAll), record)
    }

    #[test]
    fn written_ranges_are_read_back() {
        let handle = fresh(false);
        let region = CheckedRegion::open(handle.blocking(), START, LEN).expect("open");
        let capacity = CheckedRegion::capacity_bytes(LEN);
        assert_eq!(region.set_len(capacity + 1).expect_err("too long").kind(), io::ErrorKind::StorageFull);
        region.set_len(capacity).expect("set_len");
        let mut out = [0; 10];
        assert!(region.read(4096, &mut out).is_err(), "never written");
        let mut model = vec![7u8; capacity as usize];
        region.write(0, &model).expect("write");
        let mut rng = SplitMix64::new(2);
        for step in 0..300u64 {
            let offset = rng.below(capacity) as usize;
            let len = (rng.below(20_000) as usize).min(model.len() - offset);
            if step % 2 == 0 {
                model[offset..offset + len].fill(step as u8);
                region.write(offset as u64, &model[offset..offset + len]).expect("write");
            }
            let mut out = vec![1; len];
            region.read(offset as u64, &mut out).expect("read");
            assert!(out == model[offset..offset + len], "step {step}");
        }
        region.set_len(1 << 20).expect("shrink");
        model.truncate(1 << 20);
        region.sync_data().expect("sync");
        let region = CheckedRegion::open(handle.blocking(), START, LEN).expect("open again");
        assert_eq!(region.len_bytes(), 1 << 20);
        let mut out = vec![1; model.len()];
        region.read(0, &mut out).expect("read");
        assert!(out == model);
        region.set_len(capacity).expect("grow");
        assert!(region.read(1 << 20, &mut [0; 10]).is_err(), "cut off");
    }

    #[test]
    fn written_blocks_are_buffered_and_merged() {
        let handle = fresh(false);
        let region = CheckedRegion::open(handle.blocking(), START, LEN).expect("open");
        region.set_len(CheckedRegion::capacity_bytes(LEN)).expect("set_len");
        let before = handle.stats();
        for block in 1..=128_u64 {
            region.write(block * BLOCK, &[block as u8; BLOCK as usize]).expect("write");
        }
        let mut out = [0; BLOCK as usize];
        region.read(77 * BLOCK, &mut out).expect("read");
        assert!(out == [77; BLOCK as usize]);
        let now = handle.stats();
        assert_eq!((now.writes, now.reads), (before.writes, before.reads), "all in memory");
        handle.inject(FaultRule::nth(OpKind::Write, 1, Fault::Error(libc::EIO)));
        region.sync_data().expect_err("a write fails");
        region.read(77 * BLOCK, &mut out).expect("what is not written is kept");
        region.sync_data().expect("sync");
        // One table block, the head, and 128 adjacent blocks in two writes. Block 0 is not written.
        assert!(handle.stats().writes - now.writes <= 8, "{:?}", handle.stats());
        region.read(77 * BLOCK, &mut out).expect("read");
        assert!(out == [77; BLOCK as usize] && handle.stats().reads > now.reads);
    }

    /// After a power cut at any boundary of any commit the database is the one before or after it.
    #[test]
    fn a_power_cut_leaves_the_old_or_the_new_commit() {
        let mut points = 0;
        for seed in 0..6 {
            let handle = fresh(true);
            let mut rng = SplitMix64::new(seed);
            let mut states = vec![BTreeMap::new()];
            let database_open = database(&handle).expect("open");
            // Making a database is part of formatting a store, which is not atomic.
            let made = handle.event_count();
            let mut committed = vec![(made, 0)];
            for _ in 0..6 {
                let mut next = states.last().expect("one").clone();
                commit(&database_open, &mut next, &mut rng).expect("commit");
                states.push(next);
                committed.push((handle.event_count(), states.len() - 1));
            }
            let recording = handle.recording();
            let mut walker = Walker::new(&recording);
            while (walker.position() as u64) < made {
                walker.step().expect("recorded");
            }
            loop {
                let position = walker.position() as u64;
                let least =
                    committed.iter().filter(|mark| mark.0 <= position).map(|mark| mark.1).max().unwrap_or(0);
                for cut in [
                    Cut::KeepAll,
                    Cut::LoseAll,
                    Cut::Sectors(rng.next_u64()),
                    Cut::Sectors(rng.next_u64()),
                    Cut::Subset(rng.next_u64()),
                ] {
                    let place =
                        format!("seed {seed}, event {position} of {}, {cut:?}", recording.events.len());
                    let database = database(&device(walker.medium().cut(&cut), false))
                        .unwrap_or_else(|error| panic!("{place}: {error}"));
                    let found = content(&database).unwrap_or_else(|error| panic!("{place}: {error}"));
                    let near = &states[least..(least + 2).min(states.len())];
                    assert!(near.contains(&found), "{place}: neither before nor after");
                    points += 1;
                }
                if walker.step().is_none() {
                    break;
                }
            }
        }
        assert!(points > 2_000, "{points} crash points");
    }

    /// The database grows to the region's end, fails there, and stays intact.
    #[test]
    fn a_full_region_is_an_error_and_loses_nothing() {
        let handle = fresh(false);
        let mut rng = SplitMix64::new(4);
        let mut model = BTreeMap::new();
        let open = database(&handle).expect("open");
        let mut next = 0;
        let error = loop {
            let mut transaction = open.begin_write().expect("begin");
            transaction.set_quick_repair(true);
            let mut added = BTreeMap::new();
            let result = (|| -> Result<(), redb::Error> {
                let mut table = transaction.open_table(TABLE)?;
                for key in next..next + 40 {
                    let value = vec![rng.next_u64() as u8; rng.below(3000) as usize];
                    table.insert(key, value.as_slice())?;
                    added.insert(key, value);
                }
                Ok(())
            })();
            if let Err(error) = result.and_then(|()| Ok(transaction.commit()?)) {
                break error;
            }
            model.append(&mut added);
            next += 40;
        };
        assert!(next > 400, "{next} keys, then {error}");
        drop(open);
        let open = database(&handle).expect("open again");
        assert!(content(&open).expect("read") == model);
    }

    /// Damage anywhere is an error or has no effect. It never causes a panic or a wrong answer.
    #[test]
    fn damage_is_reported_or_harmless() {
        let handle = fresh(false);
        let mut rng = SplitMix64::new(1);
        let mut model = BTreeMap::new();
        let database_open = database(&handle).expect("open");
        for _ in 0..10 {
            commit(&database_open, &mut model, &mut rng).expect("commit");
        }
        let image = handle.power_cut(&Cut::LoseAll);
        let (mut errors, mut whole) = (0, 0);
        for round in 0..3_000u64 {
            let handle = device(image.clone(), false);
            let written = (1 << 20).min(LEN);
            for _ in 0..1 + rng.below(3) {
                let offset = START + rng.below(if round % 2 == 0 { 16_384 } else { written });
                handle.rot(offset, rng.below(8) as u32);
            }
            match database(&handle).and_then(|database| content(&database)) {
                Err(_) => errors += 1,
                Ok(found) => {
                    assert!(found == model, "round {round}");
                    whole += 1;
                }
            }
        }
        assert!(errors > 300 && whole > 300, "{errors} errors, {whole} without effect");
    }
}
