//! The guest's memory, and the dirty log, which tells QEMU during a migration which pages this process has changed.
//!
//! The log is the bitmap of each region. So `vm-memory` marks every write: data, status bytes and rings.

use rustix::fs::{MemfdFlags, memfd_create};
use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, Weak};
use vm_memory::bitmap::{Bitmap, RefSlice, WithBitmapSlice};
use vm_memory::mmap::MmapRegionBuilder;
use vm_memory::{
    FileOffset, GuestAddress, GuestMemoryMmap, GuestMemoryRegion, GuestRegionMmap, MemoryRegionAddress,
    MmapRegion, VolatileMemory,
};

/// Regions of a guest. Each takes a file descriptor.
pub const REGIONS_MAX: usize = 256;
/// Bytes for which the log has one bit.
const PAGE_BYTES: usize = 4096;

pub type Ram = GuestMemoryMmap<Pages>;

/// Creates a file in memory, to share with another process.
pub fn shared_file(len: u64) -> io::Result<File> {
    let file = File::from(memfd_create("cairn-vhost", MemfdFlags::CLOEXEC)?);
    file.set_len(len)?;
    Ok(file)
}

/// Maps a part of a file.
pub fn map<B: Bitmap>(file: Arc<File>, offset: u64, len: u64, bitmap: B) -> io::Result<MmapRegion<B>> {
    // An access behind the end of the file would kill this process.
    let about = file.metadata()?;
    if offset.checked_add(len).is_none_or(|end| about.is_file() && end > about.len()) {
        return Err(io::Error::other(format!("{len} bytes at offset {offset} exceed their file")));
    }
    MmapRegionBuilder::new_with_bitmap(len as usize, bitmap)
        .with_file_offset(FileOffset::from_arc(file, offset))
        .with_mmap_prot(libc::PROT_READ | libc::PROT_WRITE)
        .with_mmap_flags(libc::MAP_SHARED | libc::MAP_NORESERVE)
        .build()
        .map_err(io::Error::other)
}

#[derive(Clone, Default)]
pub struct Log(Arc<RwLock<Option<MmapRegion>>>);

impl Log {
    pub fn set(&self, bits: Option<MmapRegion>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = bits;
    }

    pub fn get(&self) -> RwLockReadGuard<'_, Option<MmapRegion>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The part of the log for one region.
pub struct Pages {
    log: Log,
    start: usize,
}

impl<'a> WithBitmapSlice<'a> for Pages {
    type S = RefSlice<'a, Pages>;
}

impl Bitmap for Pages {
    fn mark_dirty(&self, offset: usize, len: usize) {
        let (Some(bits), 1..) = (&*self.log.get(), len) else { return };
        let first = self.start + offset;
        for page in first / PAGE_BYTES..=(first + len - 1) / PAGE_BYTES {
            if let Ok(byte) = bits.get_atomic_ref::<AtomicU8>(page / 8) {
                // QEMU must see the data once it sees the bit.
                byte.fetch_or(1 << (page % 8), Ordering::Release);
            }
        }
    }

    fn dirty_at(&self, offset: usize) -> bool {
        let (log, page) = (self.log.get(), (self.start + offset) / PAGE_BYTES);
        let byte = log.as_ref().and_then(|bits| bits.get_atomic_ref::<AtomicU8>(page / 8).ok());
        byte.is_some_and(|byte| byte.load(Ordering::Acquire) & (1 << (page % 8)) != 0)
    }

    fn slice_at(&self, offset: usize) -> RefSlice<'_, Pages> {
        RefSlice::new(self, offset)
    }
}

/// A region as the frontend describes it.
#[derive(Clone, Copy)]
pub struct Span {
    /// Physical address in the guest.
    pub start: u64,
    pub len: u64,
    /// Virtual address in the frontend.
    pub frontend: u64,
    /// Offset in the file.
    pub offset: u64,
}

impl Span {
    fn end(&self) -> u64 {
        self.start + self.len
    }

    fn within(&self, from: u64, to: u64) -> Option<Span> {
        let (start, end) = (from.max(self.start), to.min(self.end()));
        let skipped = start - self.start;
        (start < end).then(|| Span {
            start,
            len: end - start,
            frontend: self.frontend.wrapping_add(skipped),
            offset: self.offset + skipped,
        })
    }
}

struct Region {
    span: Span,
    file: Arc<File>,
    mapped: Arc<GuestRegionMmap<Pages>>,
}

#[derive(Default)]
pub struct Memory {
    pub ram: Ram,
    pub log: Log,
    regions: Vec<Region>,
    /// QEMU changes a region by removing it and adding its successors, while the queues run. It is used in between.
    removed: Vec<Region>,
}

impl Memory {
    fn region(&self, span: Span, file: Arc<File>) -> io::Result<Region> {
        let pages = Pages { log: self.log.clone(), start: span.start as usize };
        let mapped =
            GuestRegionMmap::new(map(file.clone(), span.offset, span.len, pages)?, GuestAddress(span.start));
        let mapped = mapped.ok_or_else(|| io::Error::other("a region exceeds the address space"))?;
        Ok(Region { span, file, mapped: Arc::new(mapped) })
    }

    pub fn add(&mut self, span: Span, file: File) -> io::Result<()> {
        let new = self.region(span, Arc::new(file))?;
        let overlaps = |old: &Region| old.span.within(span.start, span.end()).is_some();
        if self.regions.len() == REGIONS_MAX || self.regions.iter().any(overlaps) {
            return Err(io::Error::other(format!("regions overlap, or there are more than {REGIONS_MAX}")));
        }
        self.regions.push(new);
        for old in self.removed.extract_if(.., |old| overlaps(old)).collect::<Vec<_>>() {
            for rest in [old.span.within(0, span.start), old.span.within(span.end(), u64::MAX)] {
                self.removed.extend(rest.and_then(|rest| self.region(rest, old.file.clone()).ok()));
            }
        }
        self.removed.drain(..self.removed.len().saturating_sub(REGIONS_MAX));
        self.rebuild();
        Ok(())
    }

    pub fn remove(&mut self, span: Span) {
        self.removed.extend(self.regions.extract_if(.., |region| region.span.start == span.start));
    }

    /// Unmaps the removed regions.
    pub fn sweep(&mut self) {
        if !std::mem::take(&mut self.removed).is_empty() {
            self.rebuild();
        }
    }

    pub fn clear(&mut self) {
        *self = Memory { log: self.log.clone(), ..Memory::default() };
    }

    fn rebuild(&mut self) {
        let mut all: Vec<&Region> = self.regions.iter().chain(&self.removed).collect();
        all.sort_by_key(|region| region.span.start);
        // They are sorted and disjoint, so only an empty list is refused.
        self.ram =
            Ram::from_arc_regions(all.iter().map(|it| it.mapped.clone()).collect()).unwrap_or_default();
    }

    /// The region with an address of the guest, and the place in it.
    pub fn region_at(
        &self,
        address: GuestAddress,
    ) -> Option<(Weak<GuestRegionMmap<Pages>>, MemoryRegionAddress)> {
        self.regions
            .iter()
            .find_map(|Region { mapped, .. }| Some((Arc::downgrade(mapped), mapped.to_region_addr(address)?)))
    }

    /// The guest's address for one of the frontend.
    pub fn translate(&self, address: u64) -> Option<GuestAddress> {
        self.regions.iter().find_map(|Region { span, .. }| {
            let within = address.checked_sub(span.frontend).filter(|within| *within < span.len)?;
            Some(GuestAddress(span.start + within))
        })
    }
}
