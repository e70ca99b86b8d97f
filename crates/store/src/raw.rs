//! Measures how fast the device is without the store: the same device, beside the running store, at the same
//! time of day.
//!
//! Writes go to free blocks that the engine lends, and reads of 4 KiB to the data of objects. The measurement
//! has its own queue, of the same kind as the store's.

use crate::device::file::{Access, FileDevice, FileMedium, QueueKind};
use crate::device::sim::SplitMix64;
use crate::device::{AlignedBuf, Completion, Device, Io, Wait, WriteBuf};
use crate::engine::scratch::Scratch;
use crate::error::StoreError;
use crate::store::Store;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use thiserror::Error;

const SMALL_BYTES: usize = 4 << 10;
const LARGE_BYTES: usize = 1 << 20;
/// Measured loads, in order: (whether it writes, bytes per operation, operations in flight).
const LOADS: [(bool, usize, usize); 6] = [
    (true, SMALL_BYTES, 1),
    (true, SMALL_BYTES, 32),
    (true, LARGE_BYTES, 16),
    (false, SMALL_BYTES, 1),
    (false, SMALL_BYTES, 32),
    (false, LARGE_BYTES, 16),
];
/// Minimum number of data blocks for small reads. With fewer, the disk would answer from its cache.
const DATA_PLACES_MIN: usize = 64;

/// Speed of a device under one load. Writes count when they are durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RawSpeed {
    /// Whether the operations were writes; otherwise they were reads.
    pub is_write: bool,
    /// Bytes of each operation.
    pub block_bytes: usize,
    /// Number of operations in flight at once.
    pub depth: usize,
    /// Number of completed operations.
    pub ops: u64,
    /// Duration of the measurement.
    pub elapsed: Duration,
}

/// Reason why a device was not measured.
#[derive(Debug, Error)]
pub enum RawError {
    /// The store has stopped, perhaps because the device failed to write.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// There is not enough free space to write to.
    #[error("the store is too full or too small for a measurement of its disk")]
    NoRoom,
    /// The caller no longer wants the result.
    #[error("the measurement was stopped")]
    Stopped,
    /// The device cannot be opened again, or a read failed.
    #[error("cannot measure the disk: {0}")]
    Io(#[from] io::Error),
}

impl Store {
    /// Measures the store's device on the calling thread. Takes about `time` in total, and stops early when
    /// `is_wanted` returns false.
    ///
    /// # Errors
    /// If the device was not measured. The store continues unless the device failed to write or flush. Such a
    /// failure may have lost writes of the store, and the kernel reports it only once.
    pub fn measure_device(
        &self,
        time: Duration,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Vec<RawSpeed>, RawError> {
        let lent = self.ask(|engine| Some((engine.lend_scratch()?, engine.medium())))?;
        let (scratch, medium) = lent.ok_or(RawError::NoRoom)?;
        let measured = FileDevice::new(medium, QueueKind::Auto)
            .map_err(io::Error::other)
            .map_err(RawError::from)
            .and_then(|mut device| {
                let measured = measure(&mut device, &scratch, time, &is_wanted);
                if let Err(RawError::Store(cause)) = &measured {
                    let cause = cause.clone();
                    // Stop the store before waiting for operations in flight: it must not flush in the
                    // meantime.
                    self.ask(move |engine| engine.fail(cause))?;
                }
                measured
            });
        // The queue has been dropped, and with it everything in flight.
        self.ask(move |engine| engine.take_back_scratch(&scratch))?;
        measured
    }
}

/// Measures random reads of 4 KiB on a device that no store has open. It writes nothing.
///
/// # Errors
/// If the device cannot be opened or read.
pub fn random_reads_per_s(path: &Path, time: Duration) -> Result<u64, RawError> {
    /// Enough for an NVMe disk to work on all its chips.
    const DEPTH: usize = 128;
    let medium = FileMedium::open(path, Access::ReadOnly).map_err(io::Error::other)?;
    let mut device = FileDevice::new(medium, QueueKind::Auto).map_err(io::Error::other)?;
    let (area, depth) = (0..device.geometry().len_bytes, DEPTH.min(device.room()));
    if area.end < (depth * SMALL_BYTES) as u64 {
        return Err(RawError::NoRoom);
    }
    let load = Load { is_write: false, block_bytes: SMALL_BYTES, depth, area, data: &[] };
    let (ops, elapsed) = load.run(&mut device, &AlignedBuf::new(SMALL_BYTES), time, &|| true)?;
    Ok((ops as f64 / elapsed.as_secs_f64()) as u64)
}

fn wrote(offset: u64, result: io::Result<()>) -> Result<(), RawError> {
    result.map_err(|source| StoreError::Device { action: "write", offset, source: Arc::new(source) }.into())
}

fn measure(
    device: &mut impl Device,
    scratch: &Scratch,
    time: Duration,
    is_wanted: &dyn Fn() -> bool,
) -> Result<Vec<RawSpeed>, RawError> {
    // Fill the area first, because the first write to a block of a file or a thin volume also allocates it.
    // The store's log is already allocated.
    let medium = device.blocking();
    let mut noise = AlignedBuf::new(LARGE_BYTES);
    let mut rng = SplitMix64::new(1);
    noise
        .as_chunks_mut::<8>()
        .0
        .iter_mut()
        .for_each(|word| word.copy_from_slice(&rng.next_u64().to_le_bytes()));
    for offset in scratch.area.clone().step_by(LARGE_BYTES) {
        if !is_wanted() {
            return Err(RawError::Stopped);
        }
        let len = (scratch.area.end - offset).min(LARGE_BYTES as u64) as usize;
        wrote(offset, medium.write_at(offset, &noise[..len]))?;
    }
    medium.sync().map_err(|source| StoreError::Flush(Arc::new(source)))?;
    let mut speeds = Vec::with_capacity(LOADS.len());
    for (is_write, block_bytes, depth) in LOADS {
        // In a very small store the area has fewer large blocks.
        let blocks = (scratch.area.end - scratch.area.start) / block_bytes as u64;
        let depth = depth.min(blocks as usize);
        if depth == 0 {
            continue;
        }
        let load = Load { is_write, block_bytes, depth, area: scratch.area.clone(), data: &scratch.data };
        let (ops, elapsed) = load.run(device, &noise, time / LOADS.len() as u32, is_wanted)?;
        speeds.push(RawSpeed { is_write, block_bytes, depth, ops, elapsed });
    }
    Ok(speeds)
}

struct Load<'a> {
    is_write: bool,
    block_bytes: usize,
    depth: usize,
    /// See [`Scratch`].
    area: Range<u64>,
    data: &'a [u64],
}

impl Load<'_> {
    fn run(
        &self,
        device: &mut impl Device,
        noise: &AlignedBuf,
        time: Duration,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<(u64, Duration), RawError> {
        let mut buffers: Vec<AlignedBuf> =
            (0..self.depth).map(|_| AlignedBuf::new(self.block_bytes)).collect();
        buffers.iter_mut().for_each(|buf| buf.copy_from_slice(&noise[..self.block_bytes]));
        let mut rng = SplitMix64::new(self.depth as u64);
        let mut ops = 0;
        let began = Instant::now();
        if self.is_write && self.depth == 1 {
            // The fastest way, which the store uses too.
            while ops == 0 || (began.elapsed() < time && is_wanted()) {
                let offset = self.place(0, ops, &mut rng);
                wrote(offset, device.write_durable_now(offset, &buffers[0]))?;
                ops += 1;
            }
            return Ok((ops, began.elapsed()));
        }
        for (slot, buf) in buffers.drain(..).enumerate() {
            device.submit(slot as u64, self.io(self.place(slot, 0, &mut rng), buf));
        }
        let mut turns = vec![0_u64; self.depth];
        let mut done: Vec<Completion> = Vec::new();
        while device.in_flight() > 0 {
            // On an error the result of the operations in flight is unknown, as after a failed write.
            wrote(self.area.start, device.poll(Wait::Event, &mut done))?;
            let goes_on = began.elapsed() < time && is_wanted();
            for Completion { tag, buf, result } in done.drain(..) {
                if self.is_write {
                    wrote(self.area.start, result)?;
                } else {
                    result?;
                }
                ops += 1;
                let slot = tag as usize;
                turns[slot] += 1;
                if let Some(buf) = buf.filter(|_| goes_on) {
                    device.submit(tag, self.io(self.place(slot, turns[slot], &mut rng), buf));
                }
            }
        }
        Ok((ops, began.elapsed()))
    }

    fn io(&self, offset: u64, buf: AlignedBuf) -> Io {
        if self.is_write {
            Io::Write { offset, buf: WriteBuf::Own(buf), durable: true }
        } else {
            Io::Read { offset, buf }
        }
    }

    /// Device offset of an operation. Small reads go to object data. All others go to the area, in which each
    /// operation in flight has a part of its own.
    fn place(&self, slot: usize, turn: u64, rng: &mut SplitMix64) -> u64 {
        let Load { area, data, .. } = self;
        let is_small = self.block_bytes == SMALL_BYTES;
        if !self.is_write && is_small && data.len() >= DATA_PLACES_MIN {
            return data[rng.below(data.len() as u64) as usize];
        }
        let block = self.block_bytes as u64;
        let part = (area.end - area.start) / block / self.depth as u64;
        let at = if is_small { rng.below(part) } else { turn % part };
        area.start + (slot as u64 * part + at) * block
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::sim::{Fault, FaultRule, OpKind};
    use crate::engine::fixture::store;

    /// Runs a measurement in which one operation fails, and returns the error. The operation is the first of
    /// its kind, or the first after the area was filled.
    fn failing(kind: OpKind, is_filled: bool) -> RawError {
        let (mut engine, medium) = store(256 << 20);
        let scratch = engine.lend_scratch().expect("an empty store has room");
        let fills = (scratch.area.end - scratch.area.start).div_ceil(LARGE_BYTES as u64);
        medium.inject(FaultRule::nth(kind, if is_filled { fills } else { 0 }, Fault::Error(libc::EIO)));
        let time = Duration::from_millis(30);
        measure(&mut medium.reopen(), &scratch, time, &|| true).expect_err("an operation failed")
    }

    #[test]
    fn a_new_disk_is_measured_without_a_write() {
        let (file, content) = (tempfile::NamedTempFile::new().unwrap(), vec![7; 4 << 20]);
        std::fs::write(&file, &content).unwrap();
        assert!(random_reads_per_s(file.path(), Duration::from_millis(20)).unwrap() > 0);
        assert!(std::fs::read(&file).unwrap() == content);
    }

    #[test]
    fn only_a_failed_write_or_flush_stops_the_store() {
        for (kind, is_filled) in [(OpKind::Write, false), (OpKind::Write, true), (OpKind::Flush, false)] {
            let error = failing(kind, is_filled);
            assert!(matches!(error, RawError::Store(_)), "{kind:?}, filled {is_filled}: {error}");
        }
        let error = failing(OpKind::Read, false);
        assert!(matches!(error, RawError::Io(_)), "{error}");
    }
}
