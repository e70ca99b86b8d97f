//! Extensions of the index: blocks of the data region that continue the index region.

use super::codec::{Malformed, Put, Reader};
use crate::limits::{BLOCK_BYTES, UNITS_MAX};
use bytes::Bytes;
use std::ops::Range;

/// Place and checksum of the block that describes an extension.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Link {
    /// Device block; 0 if there is no such extension.
    pub unit: u64,
    /// CRC-32 of the whole block.
    pub crc: u32,
}

/// One extension. The superblock links to the newest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Extension {
    /// The extension before it.
    pub older: Link,
    /// Its device blocks, without the one that describes it. At most [`Self::RUNS_MAX`].
    pub runs: Vec<Range<u64>>,
}

impl Extension {
    /// Number of runs that one block can describe.
    pub const RUNS_MAX: usize = 255;

    /// Encodes it as one block.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(BLOCK_BYTES as usize);
        out.put_u64(self.older.unit);
        out.put_u32(self.older.crc);
        out.put_u32(self.runs.len() as u32);
        for run in &self.runs {
            out.put_u64(run.start);
            out.put_u64(run.end);
        }
        out.resize(BLOCK_BYTES as usize, 0);
        out
    }

    /// Decodes the beginning of a block.
    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let older = Link { unit: reader.u64()?, crc: reader.u32()? };
        let runs = (0..reader.u32()?).map(|_| Ok(reader.u64()?..reader.u64()?));
        let runs: Vec<Range<u64>> = runs.collect::<Result<_, Malformed>>()?;
        let are_placed = runs.iter().all(|run| !run.is_empty() && run.end <= UNITS_MAX);
        if are_placed && runs.len() <= Self::RUNS_MAX {
            Ok(Extension { older, runs })
        } else {
            Err(Malformed)
        }
    }
}
