//! The space of the index: its region, and the extensions that it has taken from the data region.
//!
//! Together they are presented as one longer region. Each extension continues both the checksum table and the pages,
//! so nothing moves when the index grows.

use super::device_error;
use crate::alloc::{Allocator, Run};
use crate::device::checked::{Mirroring, layout, write_empty_table};
use crate::device::{BlockingDevice, Geometry};
use crate::error::{Damage, StoreError};
use crate::format::extension::{Extension, Link};
use crate::format::features::Features;
use crate::format::superblock::Superblock;
use crate::limits::BLOCK_BYTES;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Share (1 / n) of its size by which the index grows. Each time a commit is repeated.
const GROWTH_SHARE: u64 = 4;
/// Most blocks by which it grows at once: 4 GiB.
const GROWTH_BLOCKS_MAX: u64 = 1 << 20;

/// The device blocks of the index.
#[derive(Clone, Debug)]
pub struct Space {
    region: Range<u64>,
    /// Oldest first, each with the link to it.
    extensions: Vec<(Link, Extension)>,
    /// Whether the index had a mirror when the store was opened.
    pub is_mirrored: bool,
}

fn count(runs: &[Range<u64>]) -> u64 {
    runs.iter().map(|run| run.end - run.start).sum()
}

fn table_blocks(blocks: u64) -> u64 {
    layout(blocks * BLOCK_BYTES).0
}

impl Space {
    /// A region without extensions, by its offset and length in bytes.
    pub fn of_region((offset, len): (u64, u64)) -> Self {
        Space {
            region: offset / BLOCK_BYTES..(offset + len) / BLOCK_BYTES,
            extensions: Vec::new(),
            is_mirrored: false,
        }
    }

    /// Reads the extensions of a store, and takes their blocks from `alloc`.
    pub fn load(
        device: &dyn BlockingDevice,
        superblock: &Superblock,
        alloc: &mut Allocator,
    ) -> Result<Self, StoreError> {
        let mut space = Space::of_region((superblock.index_offset, superblock.index_bytes));
        space.is_mirrored = superblock.features.incompat & Features::LEVEL_3 != 0;
        let mut link = superblock.newest_extension();
        while link.unit != 0 {
            let damaged =
                || StoreError::from(Damage::Entry { table: "extensions", key: link.unit.to_string() });
            // This also ends a chain that loops.
            if !alloc.claim_for_index(Run { unit: link.unit, count: 1 }) {
                return Err(damaged());
            }
            let (offset, mut block) = (link.unit * BLOCK_BYTES, vec![0; BLOCK_BYTES as usize]);
            device.read_at(offset, &mut block).map_err(device_error("open the index", offset))?;
            let is_intact = crc32fast::hash(&block) == link.crc;
            let extension = Extension::decode(block.into()).ok().filter(|_| is_intact).ok_or_else(damaged)?;
            let mut runs =
                extension.runs.iter().map(|run| Run { unit: run.start, count: run.end - run.start });
            if !runs.all(|run| alloc.claim_for_index(run)) {
                return Err(damaged());
            }
            space.extensions.push((std::mem::replace(&mut link, extension.older), extension));
        }
        space.extensions.reverse();
        Ok(space)
    }

    /// Device offset of the region.
    pub fn offset(&self) -> u64 {
        self.region.start * BLOCK_BYTES
    }

    /// Length of the region with its extensions, in bytes.
    pub fn len_bytes(&self) -> u64 {
        let more: u64 = self.extensions.iter().map(|(_, extension)| count(&extension.runs)).sum();
        self.region_bytes() + more * BLOCK_BYTES
    }

    /// Length of the region alone, in bytes.
    pub fn region_bytes(&self) -> u64 {
        (self.region.end - self.region.start) * BLOCK_BYTES
    }

    /// The link for the superblock.
    pub fn newest(&self) -> Link {
        self.extensions.last().map(|(link, _)| *link).unwrap_or_default()
    }

    /// The blocks that describe the extensions, with their device offsets.
    pub fn descriptions(&self) -> Vec<(u64, Vec<u8>)> {
        self.extensions
            .iter()
            .map(|(link, extension)| (link.unit * BLOCK_BYTES, extension.encode()))
            .collect()
    }

    /// Whether a block of the data region belongs to the index.
    pub fn contains(&self, unit: u64) -> bool {
        let mut extensions = self.extensions.iter();
        extensions.any(|(link, extension)| {
            link.unit == unit || extension.runs.iter().any(|run| run.contains(&unit))
        })
    }

    /// Adds extensions, which count once the superblock links to them. Returns whether there was space for any.
    pub fn grow(&mut self, device: &Arc<dyn BlockingDevice>, alloc: &mut Allocator) -> io::Result<bool> {
        let before = self.len_bytes() / BLOCK_BYTES;
        // Changes that an OSD has admitted need the other half.
        let mut wanted = (before / GROWTH_SHARE).min(GROWTH_BLOCKS_MAX).min(alloc.free_blocks() / 2);
        let mut blocks = Vec::new();
        while wanted > 0
            && let Some(Run { unit, .. }) = alloc.reserve_for_index(1)
        {
            let mut extension = Extension { older: self.newest(), runs: Vec::new() };
            while wanted > 0
                && extension.runs.len() < Extension::RUNS_MAX
                && let Some(run) = alloc.reserve_for_index(wanted)
            {
                extension.runs.push(run.unit..run.unit + run.count);
                wanted -= run.count;
            }
            let block = extension.encode();
            self.extensions.push((Link { unit, crc: crc32fast::hash(&block) }, extension));
            blocks.push((unit * BLOCK_BYTES, block));
        }
        device.write_each(&blocks)?;
        let new = table_blocks(before)..table_blocks(self.len_bytes() / BLOCK_BYTES);
        write_empty_table(&*self.joined(device), self.offset(), new)?;
        device.sync()?;
        Ok(!blocks.is_empty())
    }

    /// Drops the extensions that a database of `len_bytes` does not reach.
    pub fn shrink_to(&mut self, len_bytes: u64) {
        let mut left = self.len_bytes();
        while let Some((_, newest)) = self.extensions.last() {
            left -= count(&newest.runs) * BLOCK_BYTES;
            if Mirroring::new(self.is_mirrored).capacity_bytes(left) < len_bytes {
                return;
            }
            self.extensions.pop();
        }
    }

    /// A view of the device in which all of the index lies in one region at [`Self::offset`].
    pub fn joined(&self, device: &Arc<dyn BlockingDevice>) -> Arc<dyn BlockingDevice> {
        if self.extensions.is_empty() {
            return Arc::clone(device);
        }
        let mut blocks = self.region_bytes() / BLOCK_BYTES;
        let first_page = self.region.start + 1 + table_blocks(blocks);
        let (mut table, mut pages) = (Vec::new(), Vec::new());
        table.push(self.region.start..first_page);
        pages.push(first_page..self.region.end);
        for run in self.extensions.iter().flat_map(|(_, extension)| &extension.runs) {
            let before = table_blocks(blocks);
            blocks += run.end - run.start;
            let first_page = run.start + table_blocks(blocks) - before;
            table.push(run.start..first_page);
            pages.push(first_page..run.end);
        }
        let mut end = self.offset();
        let pieces = table.into_iter().chain(pages).filter(|run| !run.is_empty()).map(|run| {
            end += (run.end - run.start) * BLOCK_BYTES;
            (end, run.end * BLOCK_BYTES)
        });
        Arc::new(Joined { device: Arc::clone(device), ends: pieces.collect() })
    }
}

/// See [`Space::joined`].
#[derive(Debug)]
struct Joined {
    device: Arc<dyn BlockingDevice>,
    /// For each piece in order, the offsets of its end: in the view, and on the device.
    ends: Vec<(u64, u64)>,
}

impl Joined {
    /// Calls `visit` for each contiguous part of a transfer, with its device offset and its range in the buffer.
    fn each_part(
        &self,
        offset: u64,
        len: usize,
        mut visit: impl FnMut(u64, Range<usize>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut done = 0;
        while done < len {
            let at = offset + done as u64;
            let piece = self.ends.get(self.ends.partition_point(|(end, _)| *end <= at));
            let (end, device_end) = piece.ok_or(io::ErrorKind::UnexpectedEof)?;
            let here = (end - at).min((len - done) as u64) as usize;
            visit(device_end - (end - at), done..done + here)?;
            done += here;
        }
        Ok(())
    }
}

impl BlockingDevice for Joined {
    fn geometry(&self) -> Geometry {
        self.device.geometry()
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.each_part(offset, out.len(), |offset, part| self.device.read_at(offset, &mut out[part]))
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.each_part(offset, data.len(), |offset, part| self.device.write_at(offset, &data[part]))
    }

    fn write_each(&self, pieces: &[(u64, Vec<u8>)]) -> io::Result<()> {
        let mut parts = Vec::with_capacity(pieces.len());
        for (offset, data) in pieces {
            self.each_part(*offset, data.len(), |offset, part| {
                parts.push((offset, data[part].to_vec()));
                Ok(())
            })?;
        }
        self.device.write_each(&parts)
    }

    fn sync(&self) -> io::Result<()> {
        self.device.sync()
    }
}
