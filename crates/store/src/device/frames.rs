//! Memory for the content of blocks, without an allocation for each.

use crate::limits::BLOCK_BYTES;

const BLOCK: usize = BLOCK_BYTES as usize;
/// Frames in one allocation.
const CHUNK: usize = 64;

/// Numbered frames of one block each. Memory is returned only as a whole.
#[derive(Debug, Default)]
pub struct Frames {
    chunks: Vec<Vec<u8>>,
    /// Number of frames that were ever used.
    made: usize,
    free: Vec<u32>,
}

impl Frames {
    pub fn len(&self) -> usize {
        self.made - self.free.len()
    }

    pub fn get(&self, frame: u32) -> &[u8] {
        &self.chunks[frame as usize / CHUNK][frame as usize % CHUNK * BLOCK..][..BLOCK]
    }

    pub fn insert(&mut self, content: &[u8]) -> u32 {
        if let Some(frame) = self.free.pop() {
            self.chunks[frame as usize / CHUNK][frame as usize % CHUNK * BLOCK..][..BLOCK]
                .copy_from_slice(content);
            return frame;
        }
        if self.made.is_multiple_of(CHUNK) {
            self.chunks.push(Vec::with_capacity(CHUNK * BLOCK));
        }
        self.chunks[self.made / CHUNK].extend_from_slice(&content[..BLOCK]);
        self.made += 1;
        self.made as u32 - 1
    }

    pub fn remove(&mut self, frame: u32) {
        self.free.push(frame);
    }
}
