//! The body of the fuzz target `virtio_queue`.

use crate::vhost::config::Options;
use crate::vhost::engine::Engine;
use crate::vhost::inflight::Record;
use crate::vhost::memory::{Memory, Span, shared_file};
use crate::vhost::request::STEP_BYTES;
use crate::vhost::ring::{Layout, Ring};
use crate::{BlockDevice, BlockInfo, Extent, IoError, Segment, Zeroing};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Waker};
use vm_memory::bitmap::Bitmap;
use vm_memory::{Bytes, GuestAddress, GuestMemoryBackend, GuestMemoryRegion, MmapRegion};

const PAGE: usize = 4096;
const PAGES: usize = 4;
const DISK_BYTES: u64 = 1 << 40;

/// Checks what it is asked, and fails now and then.
struct Strict {
    read_only: bool,
    calls: AtomicUsize,
}

impl Strict {
    fn check(&self, offset: u64, len: u64, changes: bool) -> Result<(), IoError> {
        assert!(len > 0 && offset + len <= DISK_BYTES && (offset | len).is_multiple_of(512));
        assert!(!(changes && self.read_only));
        match self.calls.fetch_add(1, Ordering::Relaxed) % 7 {
            1 | 6 => Err(IoError::NoSpace),
            3 => Err(IoError::Closing),
            _ => Ok(()),
        }
    }
}

impl BlockDevice for Strict {
    fn info(&self) -> BlockInfo {
        BlockInfo {
            size_bytes: DISK_BYTES,
            read_only: self.read_only,
            block_min_bytes: 1,
            block_preferred_bytes: 4096,
            zeroes_fast: true,
        }
    }

    async fn read(&self, offset: u64, len: u32) -> Result<Vec<Segment>, IoError> {
        assert!(u64::from(len) <= STEP_BYTES);
        self.check(offset, len.into(), false)?;
        Ok(vec![Segment::Data(vec![1; len as usize - 100].into()), Segment::Zero(100)])
    }

    async fn write(&self, offset: u64, data: bytes::Bytes, fua: bool) -> Result<(), IoError> {
        assert!(fua && data.len() as u64 <= STEP_BYTES);
        self.check(offset, data.len() as u64, true)
    }

    async fn flush(&self) -> Result<(), IoError> {
        Ok(())
    }

    async fn discard(&self, offset: u64, len: u64, _: bool) -> Result<(), IoError> {
        self.check(offset, len, true)
    }

    async fn write_zeroes(&self, offset: u64, len: u64, _: Zeroing) -> Result<(), IoError> {
        self.check(offset, len, true)
    }

    async fn status(&self, _: u64, _: u64, _: usize) -> Result<Vec<Extent>, IoError> {
        unreachable!("virtio has no such request")
    }
}

/// Serves a guest whose memory begins with any bytes: 16 descriptors, and their available ring at 256. The disk must get
/// only valid requests, and each changed page must be in the dirty log. Returns how often the disk was called.
pub fn virtio_queue(bytes: &[u8]) -> usize {
    let mut memory = Memory::default();
    for start in (0..PAGES).map(|page| (page * PAGE) as u64) {
        let span = Span { start, len: PAGE as u64, frontend: 0, offset: 0 };
        memory.add(span, shared_file(span.len).unwrap()).unwrap();
    }
    let (ram, mut before) = (&memory.ram, bytes.to_vec());
    before.resize(PAGES * PAGE, 0);
    ram.write_slice(&before, GuestAddress(0)).unwrap();
    memory.log.set(Some(MmapRegion::new(PAGE).unwrap()));

    let is_set = |bit: u8| bytes.last().is_some_and(|flags| flags & bit != 0);
    let disk = Strict { read_only: is_set(1), calls: AtomicUsize::new(0) };
    let options = Options { detects_zeroes: is_set(2), ..Options::default() };
    let addresses = [0, PAGE as u64, 256].map(|at| Some(GuestAddress(at)));
    let mut layout = Layout { len: 16, addresses, base: 0, has_event_index: is_set(4) };
    let (mut engine, cx) = (Engine::new(&disk, &options), &mut Context::from_waker(Waker::noop()));
    for turns in [1, 3] {
        engine.start(0, Ring::start(layout, Record::private().unwrap(), ram));
        for _ in 0..turns {
            engine.retry();
            engine.poll(cx, ram, |_| true);
            engine.needs_interrupt(0, ram);
        }
        engine.halt(0);
        assert!(engine.is_drained(0) && engine.hold().is_none());
        layout.base = engine.stop(0, ram).unwrap();
    }
    for (region, before) in ram.iter().zip(before.chunks(PAGE)) {
        let mut after = [0; PAGE];
        ram.read_slice(&mut after, region.start_addr()).unwrap();
        assert!(after == before || region.bitmap().dirty_at(0));
    }
    disk.calls.load(Ordering::Relaxed)
}

#[test]
fn mutants_of_valid_requests_do_no_harm() {
    let valid = include_bytes!("../../../../fuzz/seeds/virtio_queue/requests");
    assert_eq!(virtio_queue(valid), 5, "four requests, and one retry");
    for seed in 0..10_000_u64 {
        let (mut mutant, mut state) = (valid.to_vec(), seed);
        for _ in 0..=seed % 8 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let at = (state >> 40) as usize % valid.len();
            match (state >> 32) % 10 {
                bit @ 0..8 => mutant[at] ^= 1 << bit,
                8 => mutant[at] = 0,
                _ => mutant[at & !3..].iter_mut().take(8).for_each(|byte| *byte = 0xff),
            }
        }
        assert!(std::panic::catch_unwind(|| virtio_queue(&mutant)).is_ok(), "seed {seed}");
    }
}
