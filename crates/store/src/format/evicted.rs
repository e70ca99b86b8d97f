//! The list of evicted blocks, whose only copy is in the log. The index stores it in chunks.

use super::codec::{Malformed, Put, Reader};
use crate::limits::UNITS_MAX;
use bytes::Bytes;

/// Entries of a full chunk, which fills one page of the index. Chunk `n` has those from `n * CHUNK_ENTRIES` on.
pub const CHUNK_ENTRIES: u64 = 250;

/// Says where the content of a block is, until a later entry names the same block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Device block.
    pub unit: u64,
    /// Position of the content in the log ring, or [`Entry::TOMBSTONE`].
    pub position: u32,
    /// CRC-32 of the content.
    pub crc: u32,
}

impl Entry {
    /// The position of a block that was overwritten or freed. No content can begin there.
    pub const TOMBSTONE: u32 = u32::MAX;
}

/// Consecutive entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chunk {
    /// Number of the first one.
    pub first: u64,
    /// At least one.
    pub entries: Vec<Entry>,
}

impl Chunk {
    /// Encodes the chunk as a value of the index.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(8 + 16 * self.entries.len());
        out.put_u64(self.first);
        for entry in &self.entries {
            out.put_u64(entry.unit);
            out.put_u32(entry.position);
            out.put_u32(entry.crc);
        }
        out
    }

    /// Decodes a value of the index.
    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let (first, mut entries) = (reader.number()?, Vec::new());
        while reader.left() > 0 {
            entries.push(Entry { unit: reader.u64()?, position: reader.u32()?, crc: reader.u32()? });
        }
        let fits = (1..=CHUNK_ENTRIES - first % CHUNK_ENTRIES).contains(&(entries.len() as u64));
        let is_valid = fits && entries.iter().all(|entry| (1..UNITS_MAX).contains(&entry.unit));
        if is_valid { Ok(Chunk { first, entries }) } else { Err(Malformed) }
    }
}
