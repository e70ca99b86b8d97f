//! Notes when a processor of this machine stands still. The host of a virtual machine takes one away for 100 ms now and
//! then. Whatever runs on it waits, and so does everything that needs its answer.

use super::tools::succeed;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Time between two wake-ups.
const INTERVAL: Duration = Duration::from_millis(2);
/// A thread with real-time priority that wakes up this late was not held up by any process.
const STALL: Duration = Duration::from_millis(10);

/// One thread on each processor. Their priority needs root.
pub struct Stalls {
    has_ended: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Vec<Range<Instant>>>>,
}

impl Stalls {
    pub fn watch() -> Self {
        let has_ended = Arc::new(AtomicBool::new(false));
        let spawn = |cpu| {
            let has_ended = has_ended.clone();
            std::thread::spawn(move || watch(cpu, &has_ended))
        };
        let threads = (0..std::thread::available_parallelism().unwrap().get()).map(spawn).collect();
        Stalls { has_ended, threads }
    }

    /// Returns the times during which a processor stood still.
    pub fn end(self) -> Vec<Range<Instant>> {
        self.has_ended.store(true, Ordering::Relaxed);
        self.threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    }
}

fn watch(cpu: usize, has_ended: &AtomicBool) -> Vec<Range<Instant>> {
    let thread = std::fs::read_link("/proc/thread-self").unwrap();
    let thread = thread.file_name().unwrap().to_str().unwrap();
    succeed("taskset", &["--pid", "--cpu-list", &cpu.to_string(), thread]);
    succeed("chrt", &["--fifo", "--pid", "50", thread]);
    let (mut stalls, mut before) = (Vec::new(), Instant::now());
    while !has_ended.load(Ordering::Relaxed) {
        std::thread::sleep(INTERVAL);
        let now = Instant::now();
        if now - before > INTERVAL + STALL {
            stalls.push(before..now);
        }
        before = now;
    }
    stalls
}
