//! Separates the work of the OSDs from that of their surroundings. Callgrind toggles on the same two functions.

use cairn_store::device::sim::SimDevice;
use cairn_store::device::{
    AlignedBuf, BlockingDevice, Completion, Device, Geometry, Io, Wait, Waker, WriteBuf,
};
use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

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

/// Lets callgrind begin to instrument the program. It is ten times faster until then.
pub fn begin() {
    ask_valgrind(0x4354_0004);
}

pub fn end() {
    ask_valgrind(0x4354_0005);
}

/// A client request of `callgrind.h`.
fn ask_valgrind(request: u64) {
    let arguments = [request, 0, 0, 0, 0, 0];
    // SAFETY: The rotations add up to two whole turns, so a real processor does nothing.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        std::arch::asm!(
            "rol rdi, 3; rol rdi, 13; rol rdi, 61; rol rdi, 51; xchg rbx, rbx",
            in("rax") arguments.as_ptr(),
            inout("rdx") 0_u64 => _,
        );
    }
    std::hint::black_box(arguments);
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

/// A device in memory. It stands for the kernel, so its work is not counted.
pub struct Disk {
    device: SimDevice,
    rounds: Arc<Rounds>,
    /// The round of each read in flight, by its tag.
    reads: HashMap<u64, u64>,
    /// Large writes of zeros. A new device has these already, and would need minutes for a TiB of them.
    skipped: Vec<u64>,
}

/// Queued reads, and their rounds. A read that is queued after the end of another one belongs to a later round.
#[derive(Default)]
pub struct Rounds {
    pub reads: AtomicU64,
    pub ended: AtomicU64,
}

impl Disk {
    pub fn new(device: SimDevice, rounds: Arc<Rounds>) -> Disk {
        Disk { device, rounds, reads: HashMap::new(), skipped: Vec::new() }
    }
}

impl Device for Disk {
    fn geometry(&self) -> Geometry {
        uncounted(|| self.device.geometry())
    }

    fn room(&self) -> usize {
        uncounted(|| self.device.room())
    }

    fn submit(&mut self, tag: u64, io: Io) {
        uncounted(|| {
            if matches!(&io, Io::Write { buf: WriteBuf::Shared(data), .. } if data.len() == 1 << 20) {
                return self.skipped.push(tag);
            }
            if matches!(io, Io::Read { .. }) {
                self.rounds.reads.fetch_add(1, Relaxed);
                self.reads.insert(tag, self.rounds.ended.load(Relaxed) + 1);
            }
            self.device.submit(tag, io);
        });
    }

    fn poll(&mut self, wait: Wait, done: &mut Vec<Completion>) -> io::Result<()> {
        uncounted(|| {
            let wait = if self.skipped.is_empty() { wait } else { Wait::No };
            self.device.poll(wait, done)?;
            for round in done.iter().filter_map(|done| self.reads.remove(&done.tag)) {
                self.rounds.ended.fetch_max(round, Relaxed);
            }
            done.extend(self.skipped.drain(..).map(|tag| Completion { tag, buf: None, result: Ok(()) }));
            Ok(())
        })
    }

    fn in_flight(&self) -> usize {
        uncounted(|| self.device.in_flight() + self.skipped.len())
    }

    fn write_durable_now(&mut self, offset: u64, buf: &AlignedBuf) -> io::Result<()> {
        uncounted(|| self.device.write_durable_now(offset, buf))
    }

    fn waker(&self) -> Arc<dyn Waker> {
        self.device.waker()
    }

    fn blocking(&self) -> Arc<dyn BlockingDevice> {
        Arc::new(Uncounted(self.device.blocking()))
    }
}

/// The same device for the index, which reads and writes without the queue.
#[derive(Debug)]
struct Uncounted(Arc<dyn BlockingDevice>);

impl BlockingDevice for Uncounted {
    fn geometry(&self) -> Geometry {
        uncounted(|| self.0.geometry())
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        uncounted(|| self.0.read_at(offset, out))
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        uncounted(|| self.0.write_at(offset, data))
    }

    fn write_each(&self, pieces: &[(u64, Vec<u8>)]) -> io::Result<()> {
        uncounted(|| self.0.write_each(pieces))
    }

    fn sync(&self) -> io::Result<()> {
        uncounted(|| self.0.sync())
    }
}
