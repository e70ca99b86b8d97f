//! A queue of bytes in memory that another process can change at any time (`docs/internals/format/wire.md`).
//!
//! Each end keeps its own position to itself, checks that of the other, and copies data out before anyone looks at it.
//! So a peer that scribbles can only send other bytes, as it could over a socket.

use bytes::BytesMut;
use memmap2::{MmapRaw, UncheckedAdvice};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicU64, fence};

/// Bytes before the data. It is a multiple of all page sizes, so that the data can be freed.
pub(super) const HEADER_LEN: usize = 64 << 10;

/// Offsets in the header. Each field has a cache line of its own.
#[derive(Clone, Copy)]
enum Field {
    Written = 0,
    Read = 128,
    ReaderSleeps = 256,
    WriterSleeps = 384,
    Closed = 512,
}

/// A header and its data.
#[derive(Clone, Debug)]
pub(super) struct Ring {
    memory: Arc<MmapRaw>,
    start: usize,
    len: usize,
}

fn impossible_position() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the peer has damaged the shared memory")
}

impl Ring {
    /// The ring at byte `start` of new memory, with `len` bytes of data.
    pub(super) fn new(memory: Arc<MmapRaw>, start: usize, len: usize) -> Ring {
        assert!(len.is_power_of_two() && start.is_multiple_of(8) && start + HEADER_LEN + len <= memory.len());
        Ring { memory, start, len }
    }

    #[inline]
    fn field(&self, field: Field) -> &AtomicU64 {
        // SAFETY: it is aligned and within the mapping, which lives as long. All its values are valid.
        unsafe { AtomicU64::from_ptr(self.memory.as_mut_ptr().add(self.start + field as usize).cast()) }
    }

    /// The places of `len` bytes from a position on: before the end of the ring, and after its start.
    #[inline]
    fn places(&self, position: u64, len: usize) -> [(*mut u8, usize); 2] {
        assert!(len <= self.len);
        let (data, at) = (
            self.memory.as_mut_ptr().wrapping_add(self.start + HEADER_LEN),
            position as usize & (self.len - 1),
        );
        let first = len.min(self.len - at);
        [(data.wrapping_add(at), first), (data, len - first)]
    }

    /// Stores a value for the peer. Returns whether the peer sleeps, and must be woken.
    #[inline]
    fn publish(&self, field: Field, value: u64, sleeps: Field) -> bool {
        self.field(field).store(value, Release);
        // With the one in `announce_sleep`: either the peer sees the value, or this side sees that it sleeps.
        fence(SeqCst);
        self.take_sleep(sleeps)
    }

    /// Clears an announcement, and returns whether there was one.
    #[inline]
    fn take_sleep(&self, sleeps: Field) -> bool {
        self.field(sleeps).load(Relaxed) != 0 && self.field(sleeps).swap(0, Relaxed) != 0
    }

    /// Returns whether the peer has taken the last announcement.
    fn announce_sleep(&self, sleeps: Field) -> bool {
        let was_taken = self.field(sleeps).swap(1, Relaxed) == 0;
        fence(SeqCst);
        was_taken
    }

    /// Whether the reader would find data or the end.
    #[inline]
    pub(super) fn has_news(&self) -> bool {
        self.field(Field::Written).load(Relaxed) != self.field(Field::Read).load(Relaxed)
            || self.field(Field::Closed).load(Relaxed) != 0
    }
}

/// The end that writes.
#[derive(Debug)]
pub(super) struct Writer {
    ring: Ring,
    position: u64,
}

impl Writer {
    pub(super) fn new(ring: Ring) -> Writer {
        Writer { ring, position: 0 }
    }

    /// Bytes that can be written now.
    #[inline]
    pub(super) fn room(&self) -> io::Result<usize> {
        let used = self.position.wrapping_sub(self.ring.field(Field::Read).load(Acquire));
        (self.ring.len as u64).checked_sub(used).map(|room| room as usize).ok_or_else(impossible_position)
    }

    /// Appends bytes for which there is [room](Self::room). The reader sees them after [`Self::publish`].
    #[inline]
    pub(super) fn write(&mut self, mut bytes: &[u8]) {
        let places = self.ring.places(self.position, bytes.len());
        self.position = self.position.wrapping_add(bytes.len() as u64);
        for (place, len) in places.into_iter().filter(|(_, len)| *len > 0) {
            // SAFETY: the place is within the mapping, to which no reference exists.
            unsafe { place.copy_from_nonoverlapping(bytes.as_ptr(), len) };
            bytes = &bytes[len..];
        }
    }

    /// Returns whether the reader must be woken.
    #[inline]
    pub(super) fn publish(&self) -> bool {
        self.ring.publish(Field::Written, self.position, Field::ReaderSleeps)
    }

    /// Ends the stream. Returns whether the reader must be woken.
    pub(super) fn close(&self) -> bool {
        self.ring.publish(Field::Closed, 1, Field::ReaderSleeps)
    }

    /// Asks to be woken when there is more room. Returns whether that is a new request. The caller must look once more.
    pub(super) fn announce_sleep(&self) -> bool {
        self.ring.announce_sleep(Field::WriterSleeps)
    }

    /// Gives the pages of the data back to the system if all was read. Returns whether it was.
    pub(super) fn free_pages(&self) -> bool {
        let Ring { memory, start, len } = &self.ring;
        let is_empty = self.room().is_ok_and(|room| room == *len);
        if is_empty {
            // SAFETY: no reference to these pages exists. If it fails, they only stay.
            let _ =
                unsafe { memory.unchecked_advise_range(UncheckedAdvice::Remove, start + HEADER_LEN, *len) };
        }
        is_empty
    }
}

/// The end that reads.
#[derive(Debug)]
pub(super) struct Reader {
    ring: Ring,
    position: u64,
}

impl Reader {
    pub(super) fn new(ring: Ring) -> Reader {
        Reader { ring, position: 0 }
    }

    /// Bytes that can be read now, or `None` at the end of the stream.
    #[inline]
    pub(super) fn available(&self) -> io::Result<Option<usize>> {
        // In this order: the writer closes after its last bytes.
        let is_closed = self.ring.field(Field::Closed).load(Acquire) != 0;
        let len = self.ring.field(Field::Written).load(Acquire).wrapping_sub(self.position);
        if len > self.ring.len as u64 {
            return Err(impossible_position());
        }
        Ok((len > 0 || !is_closed).then_some(len as usize))
    }

    /// Appends `len` [available](Self::available) bytes to `out`. Returns whether the writer must be woken.
    #[inline]
    pub(super) fn read(&mut self, len: usize, out: &mut BytesMut) -> bool {
        out.reserve(len);
        for (place, len) in self.ring.places(self.position, len).into_iter().filter(|(_, len)| *len > 0) {
            // SAFETY: the place is within the mapping, and `out` has the space. If the peer writes meanwhile, the copy
            // has some mix of its bytes, and only the copy is used.
            unsafe {
                place.copy_to_nonoverlapping(out.spare_capacity_mut().as_mut_ptr().cast(), len);
                out.set_len(out.len() + len);
            }
        }
        self.position = self.position.wrapping_add(len as u64);
        self.ring.publish(Field::Read, self.position, Field::WriterSleeps)
    }

    /// Asks to be woken for the next bytes. Returns whether that is a new request. The caller must look once more.
    pub(super) fn announce_sleep(&self) -> bool {
        self.ring.announce_sleep(Field::ReaderSleeps)
    }

    /// Spares the writer its system call. Returns whether it had not taken the request yet.
    #[inline]
    pub(super) fn withdraw_sleep(&self) -> bool {
        self.ring.take_sleep(Field::ReaderSleeps)
    }
}
