//! Memory for blocks that wait for their write, without an allocation for each.
//!
//! A block is kept as the device will have it. So the cipher makes the only copy, and the device takes it from here.

use super::xts::Xts;
use super::{BufferPool, WriteBuf};
use crate::limits::BLOCK_BYTES;
use std::cell::{RefCell, UnsafeCell};
use std::fmt;
use std::mem::MaybeUninit;
use std::ops::{Deref, Range};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

const BLOCK: usize = BLOCK_BYTES as usize;
/// Frames in one allocation.
const CHUNK: usize = 256;

/// Aligned for direct I/O.
#[repr(C, align(4096))]
struct Frame(UnsafeCell<MaybeUninit<[u8; BLOCK]>>);

struct Chunk {
    frames: Box<[Frame]>,
    /// Whether a [`LentBlocks`] has the frame.
    is_lent: [AtomicBool; CHUNK],
}

// SAFETY: a frame is written only through `&mut Frames`, and only while it is not lent.
unsafe impl Sync for Chunk {}

impl Chunk {
    fn new() -> Arc<Chunk> {
        // SAFETY: a frame needs no content.
        let frames = unsafe { Box::new_uninit_slice(CHUNK).assume_init() };
        Arc::new(Chunk { frames, is_lent: [const { AtomicBool::new(false) }; CHUNK] })
    }

    /// # Safety
    /// The frames have been written, and are not written while the result lives.
    #[inline]
    unsafe fn content(&self, frames: Range<usize>) -> &[u8] {
        let frames = &self.frames[frames];
        // SAFETY: frames have no padding, and the caller vouches for their content.
        unsafe { std::slice::from_raw_parts(frames.as_ptr().cast(), size_of_val(frames)) }
    }
}

/// The source of a write: adjacent blocks that stay as they are until this is dropped.
pub struct LentBlocks {
    chunk: Arc<Chunk>,
    frames: Range<usize>,
}

impl Deref for LentBlocks {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: only frames with content are lent.
        unsafe { self.chunk.content(self.frames.clone()) }
    }
}

impl Drop for LentBlocks {
    #[inline]
    fn drop(&mut self) {
        self.chunk.is_lent[self.frames.clone()].iter().for_each(|is_lent| is_lent.store(false, Release));
    }
}

impl fmt::Debug for LentBlocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LentBlocks").field(&self.frames).finish()
    }
}

/// Numbered frames of one block each. Memory is returned only as a whole.
#[derive(Default)]
pub struct Frames {
    chunks: Vec<Arc<Chunk>>,
    /// Number of frames that were ever used.
    made: usize,
    free: Vec<u32>,
    /// Free frames that a write still had when their turn came.
    skipped: Vec<u32>,
    /// For encryption and decryption.
    ciphers: Option<(Xts, RefCell<Xts>)>,
}

impl Frames {
    pub fn len(&self) -> usize {
        self.made - self.free.len() - self.skipped.len()
    }

    /// Encrypts the blocks from now on. `used` has each frame so far, with its device block.
    pub fn encrypt(&mut self, [mut encrypt, decrypt]: [Xts; 2], used: impl Iterator<Item = (u32, u64)>) {
        let mut block = [0; BLOCK];
        for (frame, unit) in used {
            encrypt.copy(unit * BLOCK_BYTES, self.stored(frame), &mut block);
            self.place(frame).write(block);
        }
        self.ciphers = Some((encrypt, decrypt.into()));
    }

    /// The content of a frame as the device will have it.
    #[inline]
    pub fn stored(&self, frame: u32) -> &[u8] {
        let (chunk, at) = self.find(frame);
        // SAFETY: each frame is written when it is made, and `self` is borrowed.
        unsafe { chunk.content(at..at + 1) }
    }

    /// The content that was inserted for a device block.
    pub fn read(&self, frame: u32, unit: u64, out: &mut [u8]) {
        match &self.ciphers {
            Some((_, decrypt)) => decrypt.borrow_mut().copy(unit * BLOCK_BYTES, self.stored(frame), out),
            None => out.copy_from_slice(self.stored(frame)),
        }
    }

    #[inline]
    fn find(&self, frame: u32) -> (&Arc<Chunk>, usize) {
        assert!((frame as usize) < self.made);
        (&self.chunks[frame as usize / CHUNK], frame as usize % CHUNK)
    }

    #[inline]
    fn is_lent(&self, frame: u32) -> bool {
        self.chunks[frame as usize / CHUNK].is_lent[frame as usize % CHUNK].load(Acquire)
    }

    #[inline]
    fn place(&mut self, frame: u32) -> &mut MaybeUninit<[u8; BLOCK]> {
        assert!(!self.is_lent(frame));
        // SAFETY: it is not lent, and all other references borrow `self`.
        unsafe { &mut *self.chunks[frame as usize / CHUNK].frames[frame as usize % CHUNK].0.get() }
    }

    /// Keeps the content of a device block.
    #[inline]
    pub fn insert(&mut self, unit: u64, content: &[u8; BLOCK]) -> u32 {
        let frame = match self.free.pop() {
            Some(frame) if !self.is_lent(frame) => frame,
            lent => self.other_frame(lent),
        };
        match self.ciphers.take() {
            Some(mut ciphers) => {
                ciphers.0.fill(unit * BLOCK_BYTES, content, self.place(frame));
                self.ciphers = Some(ciphers);
            }
            None => _ = self.place(frame).write(*content),
        }
        frame
    }

    #[inline]
    fn other_frame(&mut self, lent: Option<u32>) -> u32 {
        if (lent.is_some() || !self.skipped.is_empty())
            && let Some(frame) = self.returned_frame(lent)
        {
            return frame;
        }
        if self.made.is_multiple_of(CHUNK) {
            self.chunks.push(Chunk::new());
        }
        self.made += 1;
        self.made as u32 - 1
    }

    #[cold]
    fn returned_frame(&mut self, lent: Option<u32>) -> Option<u32> {
        self.skipped.extend(lent);
        while let Some(frame) = self.free.pop() {
            if !self.is_lent(frame) {
                return Some(frame);
            }
            self.skipped.push(frame);
        }
        let at = self.skipped.iter().position(|frame| !self.is_lent(*frame))?;
        Some(self.skipped.swap_remove(at))
    }

    #[inline]
    pub fn remove(&mut self, frame: u32) {
        self.free.push(frame);
    }

    /// Returns the memory. No frame is in use.
    pub fn release(&mut self) {
        *self = Frames { ciphers: self.ciphers.take(), ..Frames::default() };
    }

    /// The source of a write of these frames, of which no other write has any. It is a copy unless they are adjacent.
    #[inline]
    pub fn write_buf(&mut self, frames: &[u32], pool: &BufferPool) -> WriteBuf {
        let (chunk, at) = self.find(frames[frames.len() - 1]);
        if at + 1 < frames.len() || !frames.is_sorted_by(|one, next| one + 1 == *next) {
            return self.gather(frames, pool);
        }
        let frames = at + 1 - frames.len()..at + 1;
        for is_lent in &chunk.is_lent[frames.clone()] {
            assert!(!is_lent.load(Acquire));
            is_lent.store(true, Relaxed);
        }
        WriteBuf::Lent(LentBlocks { chunk: Arc::clone(chunk), frames })
    }

    #[inline(never)]
    fn gather(&self, frames: &[u32], pool: &BufferPool) -> WriteBuf {
        let mut buf = pool.get(frames.len() * BLOCK);
        for (block, frame) in buf.as_chunks_mut::<BLOCK>().0.iter_mut().zip(frames) {
            block.copy_from_slice(self.stored(*frame));
        }
        WriteBuf::Final(buf)
    }
}

impl fmt::Debug for Frames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Frames").field("len", &self.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::xts::Direction;

    fn ciphers() -> [Xts; 2] {
        let key = std::array::from_fn(|at| at as u8);
        [Direction::Encrypt, Direction::Decrypt].map(|direction| Xts::new(&key, direction))
    }

    #[test]
    fn a_write_keeps_its_content_while_its_frames_are_replaced() {
        let (mut frames, pool) = (Frames::default(), BufferPool::default());
        let old = [1, 2].map(|byte| frames.insert(byte.into(), &[byte; BLOCK]));
        let write = frames.write_buf(&old, &pool);
        assert_eq!(write.as_ptr(), frames.stored(old[0]).as_ptr(), "no copy");
        old.into_iter().for_each(|frame| frames.remove(frame));
        let new = frames.insert(1, &[3; BLOCK]);
        assert!(!old.contains(&new) && frames.len() == 1);
        assert!(*write == *[[1; BLOCK], [2; BLOCK]].as_flattened());
        drop(write);
        assert!(old.contains(&frames.insert(2, &[4; BLOCK])));

        let write = frames.write_buf(&[new], &pool);
        frames.release();
        assert!(*write == [3; BLOCK] && write.as_ptr().addr().is_multiple_of(BLOCK));
    }

    #[test]
    fn any_frames_are_written_encrypted_and_read_plain() {
        let (mut frames, pool) = (Frames::default(), BufferPool::default());
        let early = frames.insert(0, &[0; BLOCK]);
        frames.encrypt(ciphers(), [(early, 0)].into_iter());
        (1..300).for_each(|unit| _ = frames.insert(unit, &[unit as u8; BLOCK]));
        for run in [&[0][..], &[0, 1, 2], &[255, 256], &[256, 257], &[9, 7]] {
            let write = frames.write_buf(run, &pool);
            assert_eq!(write.len(), run.len() * BLOCK);
            for (&frame, written) in run.iter().zip(write.chunks(BLOCK)) {
                let (unit, mut block) = (u64::from(frame), [0xff; BLOCK]);
                frames.read(frame, unit, &mut block);
                assert!(block == [frame as u8; BLOCK]);
                ciphers()[0].in_place(unit * BLOCK_BYTES, &mut block);
                assert!(block == written);
            }
        }
    }
}
