//! The clock of waits. It runs slower while threads wait for processors.
//!
//! Beside other clusters, an emulated guest gets a tenth of a processor and boots for minutes. A longer timeout for all
//! would hide a stall on an idle machine.

use std::cell::Cell;
use std::process::Command;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// Most times by which a wait gets longer.
const STRETCH_MAX: f64 = 6.0;
const LOOK_EVERY: Duration = Duration::from_millis(500);

pub struct Wait {
    pub begun: Instant,
    looked_at: Cell<Instant>,
    counted: Cell<Duration>,
}

impl Wait {
    pub fn begin() -> Wait {
        let begun = Instant::now();
        Wait { begun, looked_at: begun.into(), counted: Cell::default() }
    }

    /// Whether it has not yet taken as long as `limit` would on an idle machine.
    pub fn is_within(&self, limit: Duration) -> bool {
        let passed = self.looked_at.get().elapsed();
        if passed >= LOOK_EVERY {
            self.looked_at.set(Instant::now());
            self.counted
                .update(|counted| counted + passed.div_f64(threads_per_processor().clamp(1.0, STRETCH_MAX)));
        }
        self.counted.get() < limit
    }

    pub fn receive<T>(&self, from: &Receiver<T>, limit: Duration) -> Result<T, RecvTimeoutError> {
        while self.is_within(limit) {
            match from.recv_timeout(LOOK_EVERY) {
                Err(RecvTimeoutError::Timeout) => {}
                received => return received,
            }
        }
        // Their times tell a guest that hangs from one that starves.
        let times =
            Command::new("ps").args(["-C", "qemu-system-x86_64", "-o", "pid,stat,etimes,cputimes"]).output();
        eprintln!(
            "waited {:?}; {:?}",
            self.begun.elapsed(),
            times.map(|times| String::from_utf8(times.stdout))
        );
        Err(RecvTimeoutError::Timeout)
    }
}

/// The next line of a guest, or any other next message.
pub fn next_of<T>(from: &Receiver<T>, limit: Duration) -> Result<T, RecvTimeoutError> {
    Wait::begin().receive(from, limit)
}

/// Threads that can run now, without this one.
fn threads_per_processor() -> f64 {
    let load = std::fs::read_to_string("/proc/loadavg").unwrap();
    let running: f64 = load.split([' ', '/']).nth(3).unwrap().parse().unwrap();
    (running - 1.0) / std::thread::available_parallelism().unwrap().get() as f64
}
