//! The interface between the store and its medium: queued I/O for the engine, blocking calls for the index
//! and the offline tools.
//!
//! Rules for every implementation, which the simulated device puts to the test:
//!
//! - Queued operations may complete in any order. To order two of them, the caller waits for the completion
//!   of the first before it queues the second. The engine never has two overlapping writes or discards
//!   queued. A read may overlap one of them: each of its sectors is then either old or new. The engine
//!   takes such a block from memory, or detects the overlap by the block's checksum and reads again.
//! - Until a write is flushed, a power cut may lose it, tear it at [`Geometry::sector_bytes`], or reorder it
//!   with others. It is flushed once an [`Io::Flush`] that was queued after its completion has completed. A
//!   write with `durable` needs no flush, but covers only itself.
//! - After the first error of a write or flush, the content of everything not yet flushed is unknown. The
//!   engine then stops; a device need not.

mod buffer;
pub mod checked;
pub(crate) mod crypt;
pub(crate) mod fetch;
pub mod file;
pub(crate) mod frames;
mod holder;
mod lock;
mod log_unit;
pub mod overlay;
pub mod sim;
pub(crate) mod sparse;
mod threads;
mod trim;
mod uring;
pub(crate) mod xts;

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

pub use buffer::{AlignedBuf, BufferPool, WriteBuf};
pub use frames::LentBlocks;

/// Properties of the medium, read once at open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Geometry {
    /// Size of the file or block device, in bytes.
    pub len_bytes: u64,
    /// Alignment of offset and length of direct I/O, and the unit that a power cut does not tear: 512 or 4096
    /// bytes.
    pub sector_bytes: u32,
    /// Whether [`Io::Discard`] frees space. If not, it succeeds without an effect.
    pub discard: bool,
    /// Alignment of memory for direct I/O, in bytes: a power of two, at most 4096.
    pub memory_align_bytes: u32,
}

/// One operation to queue. Offsets and lengths are multiples of [`Geometry::sector_bytes`].
#[derive(Debug)]
pub enum Io {
    /// Fills `buf` from `offset`.
    Read {
        /// Byte position on the device.
        offset: u64,
        /// Destination; all of it is filled or the operation fails.
        buf: AlignedBuf,
    },
    /// Writes all of `buf` at `offset`.
    Write {
        /// Byte position on the device.
        offset: u64,
        /// Source, at a multiple of [`Geometry::memory_align_bytes`].
        buf: WriteBuf,
        /// Whether the bytes survive a power cut without a further flush, once the write completes.
        durable: bool,
    },
    /// Makes every write durable whose completion was seen before this was queued.
    Flush,
    /// Declares a range unused: its content is undefined from now on, and its space may be freed.
    Discard {
        /// Byte position on the device.
        offset: u64,
        /// Length in bytes.
        len: u64,
    },
}

/// Result of one queued operation.
#[derive(Debug)]
pub struct Completion {
    /// The tag given to [`Device::submit`].
    pub tag: u64,
    /// The buffer of a read, or of a write that owned one, returned whatever the outcome.
    pub buf: Option<AlignedBuf>,
    /// Outcome. A short transfer is an error, never a partial success.
    pub result: io::Result<()>,
}

/// Time that [`Device::poll`] may sleep.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// Returns at once with what has completed.
    No,
    /// Sleeps until an operation completes or the device's [`Waker`] is used.
    Event,
    /// As `Event`, but with nothing in flight sleeps at most this long.
    EventFor(Duration),
}

/// Wakes the thread sleeping in [`Device::poll`] from another thread. Cheap to clone.
pub trait Waker: Send + Sync + fmt::Debug {
    /// Makes the current or the next sleeping `poll` return.
    fn wake(&self);
}

/// Queued access to the medium, owned by one thread.
pub trait Device: Send {
    /// Properties of the medium.
    fn geometry(&self) -> Geometry;

    /// Number of operations that can be queued now without exceeding the device's bound.
    fn room(&self) -> usize;

    /// Queues one operation under a tag of the caller's choice.
    ///
    /// Panics beyond [`Self::room`]: exceeding the bound is a bug in the caller, not a condition to handle.
    fn submit(&mut self, tag: u64, io: Io);

    /// Submits queued operations to the kernel, then appends completed operations to `done`.
    ///
    /// # Errors
    /// Only when the queue itself is broken; an operation's own failure is in its [`Completion`].
    fn poll(&mut self, wait: Wait, done: &mut Vec<Completion>) -> io::Result<()>;

    /// Number of operations queued and not yet returned by [`Self::poll`].
    fn in_flight(&self) -> usize;

    /// Writes durably and waits, on this thread. This is the fastest way when nothing else is in flight,
    /// because it involves no kernel worker.
    ///
    /// # Errors
    /// The write's own failure, including a short write.
    fn write_durable_now(&mut self, offset: u64, buf: &AlignedBuf) -> io::Result<()>;

    /// A handle that wakes this device's sleeper.
    fn waker(&self) -> Arc<dyn Waker>;

    /// Blocking access to the same medium, usable from other threads.
    fn blocking(&self) -> Arc<dyn BlockingDevice>;
}

/// Blocking access to the medium, for the index library, for opening and for offline tools. Any alignment and
/// length is allowed; implementations copy through aligned memory as needed.
pub trait BlockingDevice: Send + Sync + fmt::Debug {
    /// Properties of the medium.
    fn geometry(&self) -> Geometry;

    /// Unit in which the medium itself writes, if that is larger than [`Geometry::sector_bytes`]. At most 4096 bytes.
    fn physical_sector_bytes(&self) -> u32 {
        self.geometry().sector_bytes
    }

    /// The unit for a new log, which begins at this offset and is all zeros. Finding it may write zeros there.
    ///
    /// # Errors
    /// I/O errors of the medium.
    fn log_unit_bytes(&self, _log_offset: u64) -> io::Result<u32> {
        Ok(self.physical_sector_bytes())
    }

    /// Fills `out` from `offset`.
    ///
    /// # Errors
    /// I/O errors of the medium; `UnexpectedEof` when reading past its end.
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;

    /// Writes `data` at `offset`.
    ///
    /// # Errors
    /// I/O errors of the medium; `WriteZero` when writing past its end.
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;

    /// Writes pieces that do not overlap, in any order and concurrently. One after the other, a checkpoint
    /// would wait behind the data of writers for each page of the index.
    ///
    /// # Errors
    /// As [`Self::write_at`], for any of the pieces. It is then unknown which of the others were written.
    fn write_each(&self, pieces: &[(u64, Vec<u8>)]) -> io::Result<()> {
        pieces.iter().try_for_each(|(offset, data)| self.write_at(*offset, data))
    }

    /// Makes every completed write durable, queued or blocking.
    ///
    /// # Errors
    /// I/O errors of the medium.
    fn sync(&self) -> io::Result<()>;
}
