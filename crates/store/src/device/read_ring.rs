//! An io_uring for reads alone, for a thread that must never wait for the medium.

use super::AlignedBuf;
use super::file::{FileMedium, QUEUE_ENTRIES};
use io_uring::{IoUring, opcode, types};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Unfinished reads, each with a number and a value of the caller.
pub struct ReadRing<T> {
    ring: IoUring,
    reads: BTreeMap<u64, (AlignedBuf, T)>,
}

impl<T> ReadRing<T> {
    pub fn new(medium: &FileMedium) -> io::Result<Self> {
        let ring = IoUring::builder().setup_coop_taskrun().build(QUEUE_ENTRIES as u32)?;
        ring.submitter().register_files(&[medium.fd().as_raw_fd()])?;
        Ok(ReadRing { ring, reads: BTreeMap::new() })
    }

    /// Becomes readable when a read completes.
    pub fn fd(&self) -> BorrowedFd<'_> {
        // SAFETY: the ring owns the descriptor, and outlives the borrow.
        unsafe { BorrowedFd::borrow_raw(self.ring.as_raw_fd()) }
    }

    pub fn has_room(&self) -> bool {
        self.reads.len() < QUEUE_ENTRIES
    }

    /// Lowest number of an unfinished read.
    pub fn oldest(&self) -> Option<u64> {
        self.reads.keys().next().copied()
    }

    /// Queues a read for [`Self::submit`]. Panics without room, or if the number is in use.
    pub fn push(&mut self, number: u64, offset: u64, mut buf: AlignedBuf, value: T) {
        assert!(self.has_room() && !self.reads.contains_key(&number));
        let read = opcode::Read::new(types::Fixed(0), buf.as_mut_ptr(), buf.len() as u32).offset(offset);
        self.reads.insert(number, (buf, value));
        // SAFETY: the buffer's memory does not move with it, and is neither used nor freed before the completion.
        unsafe { self.ring.submission().push(&read.build().user_data(number)) }.expect("it has room");
    }

    /// Passes queued reads to the kernel. Fails unless it takes them all.
    pub fn submit(&mut self) -> io::Result<()> {
        while !self.ring.submission().is_empty() {
            if self.ring.submit()? == 0 {
                return Err(io::ErrorKind::WouldBlock.into());
            }
        }
        Ok(())
    }

    /// Takes a completed read. It has no buffer if it failed or was short.
    pub fn pop(&mut self) -> Option<(Option<AlignedBuf>, T)> {
        let entry = self.ring.completion().next()?;
        let (buf, value) =
            self.reads.remove(&entry.user_data()).expect("a completion of something in flight");
        Some(((usize::try_from(entry.result()) == Ok(buf.len())).then_some(buf), value))
    }

    /// Closes the ring, and returns the values of unfinished reads.
    pub fn abandon(mut self) -> Vec<T> {
        self.leak_buffers()
    }

    /// The kernel may still write to them, and waiting for a hung disk would never end.
    fn leak_buffers(&mut self) -> Vec<T> {
        let (buffers, values): (Vec<_>, _) = std::mem::take(&mut self.reads).into_values().unzip();
        std::mem::forget(buffers);
        values
    }
}

impl<T> Drop for ReadRing<T> {
    fn drop(&mut self) {
        self.leak_buffers();
    }
}
