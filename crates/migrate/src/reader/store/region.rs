//! The index region as storage for redb. Pages are verified when they are read. What redb writes when it opens,
//! repairs or closes the database stays in memory.

use super::format::{BLOCK, SECTOR};
use crate::reader::codec::Reader;
use crate::reader::error::damaged;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Checksums in a sector of the table. Its last four bytes are its own checksum.
const ENTRIES_PER_SECTOR: u64 = 127;
const ENTRIES_PER_BLOCK: u64 = 8 * ENTRIES_PER_SECTOR;

type Page = Box<[u8; BLOCK as usize]>;

#[derive(Debug)]
pub struct Region {
    file: Arc<File>,
    /// Byte positions on the device.
    table_offset: u64,
    pages_offset: u64,
    /// Page 0 is overwritten in place. After a crash it has one of these checksums.
    first_crcs: [u32; 2],
    overlay: Mutex<Overlay>,
}

#[derive(Debug)]
struct Overlay {
    len: u64,
    /// Number of pages that still come from the device.
    stored_pages: u64,
    written: BTreeMap<u64, Page>,
}

impl Region {
    pub fn open(file: Arc<File>, offset: u64, region_bytes: u64) -> io::Result<Region> {
        let mut head = [0; 36];
        file.read_exact_at(&mut head, offset)?;
        let from = &mut Reader(&head);
        let (start, len, first_crcs, crc32) =
            (from.take(16)?, from.u64()?, [from.u32()?, from.u32()?], from.u32()?);
        if start != b"cairnidx\x01\0\0\0\0\0\0\0"
            || crc32 != crc32fast::hash(&head[..32])
            || len > region_bytes
        {
            return Err(damaged("the head of its index is damaged"));
        }
        let table_blocks = (region_bytes / BLOCK - 1).div_ceil(ENTRIES_PER_BLOCK + 1);
        Ok(Region {
            file,
            table_offset: offset + BLOCK,
            pages_offset: offset + (1 + table_blocks) * BLOCK,
            first_crcs,
            overlay: Mutex::new(Overlay { len, stored_pages: len.div_ceil(BLOCK), written: BTreeMap::new() }),
        })
    }

    fn overlay(&self) -> MutexGuard<'_, Overlay> {
        self.overlay.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The checksum that the table has for a page.
    fn expected(&self, page: u64) -> io::Result<u32> {
        let (number, mut sector) = (page / ENTRIES_PER_SECTOR, [0; SECTOR]);
        self.file.read_exact_at(&mut sector, self.table_offset + number * SECTOR as u64)?;
        let (entries, own) = sector.split_at(SECTOR - 4);
        if crc32fast::hash(&[entries, &(number as u32).to_le_bytes()].concat()) != Reader(own).u32()? {
            return Err(damaged("the checksum table of its index is damaged"));
        }
        Reader(&entries[(page % ENTRIES_PER_SECTOR) as usize * 4..]).u32()
    }

    fn page(&self, overlay: &Overlay, number: u64) -> io::Result<Page> {
        if let Some(page) = overlay.written.get(&number) {
            return Ok(page.clone());
        }
        let mut page: Page = Box::new([0; BLOCK as usize]);
        if number < overlay.stored_pages {
            self.file.read_exact_at(&mut page[..], self.pages_offset + number * BLOCK)?;
            let found = crc32fast::hash(&page[..]).max(1);
            if if number == 0 { !self.first_crcs.contains(&found) } else { found != self.expected(number)? } {
                return Err(damaged(format!("page {number} of its index has a wrong checksum")));
            }
        }
        Ok(page)
    }
}

/// Splits a range of bytes at pages: the page, the start in it, and the part of the range.
fn parts(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let end = offset + len as u64;
    (offset / BLOCK..end.div_ceil(BLOCK)).map(move |page| {
        let (from, to) = (offset.max(page * BLOCK), end.min((page + 1) * BLOCK));
        (page, (from % BLOCK) as usize, (from - offset) as usize..(to - offset) as usize)
    })
}

impl Overlay {
    fn check(&self, offset: u64, len: usize) -> io::Result<()> {
        if offset.checked_add(len as u64).is_some_and(|end| end <= self.len) {
            Ok(())
        } else {
            Err(damaged("its index refers to a page behind its end"))
        }
    }
}

impl redb::StorageBackend for Region {
    fn len(&self) -> Result<u64, redb::BackendError> {
        Ok(self.overlay().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        let overlay = self.overlay();
        overlay.check(offset, out.len())?;
        for (number, start, part) in parts(offset, out.len()) {
            out[part.clone()].copy_from_slice(&self.page(&overlay, number)?[start..][..part.len()]);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        let (mut overlay, pages) = (self.overlay(), len.div_ceil(BLOCK));
        (overlay.len, overlay.stored_pages) = (len, overlay.stored_pages.min(pages));
        overlay.written.split_off(&pages);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        let mut overlay = self.overlay();
        overlay.check(offset, data.len())?;
        for (number, start, part) in parts(offset, data.len()) {
            let is_whole = part.len() == BLOCK as usize;
            let mut page =
                if is_whole { Box::new([0; BLOCK as usize]) } else { self.page(&overlay, number)? };
            page[start..][..part.len()].copy_from_slice(&data[part]);
            overlay.written.insert(number, page);
        }
        Ok(())
    }
}
