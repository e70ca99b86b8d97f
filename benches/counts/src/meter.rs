//! Separates the work of the OSDs from that of their surroundings. Callgrind toggles on the same two functions.

use cairn_store::device::sim::SimDevice;
use cairn_store::device::{AlignedBuf, BlockingDevice, Completion, Device, Geometry, Io, Wait, Waker};
use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::io;
use std::sync::Arc;

thread_local! {
    static IS_ON: Cell<bool> = const { Cell::new(false) };
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

/// Runs work, and returns its number of allocations.
#[inline(never)]
pub fn counted(work: &mut dyn FnMut()) -> u64 {
    IS_ON.set(true);
    work();
    IS_ON.set(false);
    ALLOCATIONS.take()
}

#[inline(never)]
fn paused(work: &mut dyn FnMut()) {
    IS_ON.set(false);
    work();
    IS_ON.set(true);
}

pub fn uncounted<T>(work: impl FnOnce() -> T) -> T {
    if !IS_ON.get() {
        return work();
    }
    let (mut work, mut result) = (Some(work), None);
    paused(&mut || result = work.take().map(|work| work()));
    result.expect("it ran once")
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: All memory is that of `MiMalloc`.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + u64::from(IS_ON.get()));
        // SAFETY: The contract is the same.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: The contract is the same.
        unsafe { MiMalloc.dealloc(pointer, layout) }
    }
}

/// A device in memory. It stands for the kernel, so its queue is not counted.
pub struct Disk(pub SimDevice);

impl Device for Disk {
    fn geometry(&self) -> Geometry {
        uncounted(|| self.0.geometry())
    }

    fn room(&self) -> usize {
        uncounted(|| self.0.room())
    }

    fn submit(&mut self, tag: u64, io: Io) {
        uncounted(|| self.0.submit(tag, io));
    }

    fn poll(&mut self, wait: Wait, done: &mut Vec<Completion>) -> io::Result<()> {
        uncounted(|| self.0.poll(wait, done))
    }

    fn in_flight(&self) -> usize {
        uncounted(|| self.0.in_flight())
    }

    fn write_durable_now(&mut self, offset: u64, buf: &AlignedBuf) -> io::Result<()> {
        uncounted(|| self.0.write_durable_now(offset, buf))
    }

    fn waker(&self) -> Arc<dyn Waker> {
        self.0.waker()
    }

    fn blocking(&self) -> Arc<dyn BlockingDevice> {
        self.0.blocking()
    }
}
