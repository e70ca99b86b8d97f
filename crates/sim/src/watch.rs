//! A watchdog that turns a core that spins within one event into a failure instead of a run that never ends.
//!
//! Virtual time cannot detect this, since the event never ends. The thread that runs a seed therefore sends a
//! heartbeat before each event, and a second thread checks that heartbeats continue. The limit on the time of
//! one event is the only thing in the simulator that is measured by a real clock. It is a thousand times what
//! the slowest event takes.

use crate::plan::Proc;
use crate::timeline::Instant;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Longest time that one event may take.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// A heartbeat: the event that is about to be handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Beat {
    /// Number of events before this one.
    pub events: u64,
    /// Virtual time of the event.
    pub at: Instant,
    /// The process that handles the event.
    pub who: Option<Proc>,
}

/// The latest heartbeat, shared by the thread that runs a seed and the watchdog.
#[derive(Clone, Default, Debug)]
pub struct Pulse(Arc<Mutex<Beat>>);

impl Pulse {
    /// Records that an event begins.
    pub fn beat(&self, beat: Beat) {
        *self.last() = beat;
    }

    fn last(&self) -> MutexGuard<'_, Beat> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs `work` in its own thread.
///
/// # Errors
/// Returns the last heartbeat if none followed it for `patience`. The thread keeps running, since nothing can
/// end it.
pub fn watch<T: Send + 'static>(
    patience: Duration,
    work: impl FnOnce(Pulse) -> T + Send + 'static,
) -> Result<T, Beat> {
    let pulse = Pulse::default();
    let (done, result) = channel();
    let of_worker = pulse.clone();
    // If the watchdog has given up, nobody receives the result.
    let worker = std::thread::spawn(move || drop(done.send(work(of_worker))));
    let mut before = None;
    loop {
        match result.recv_timeout(patience) {
            Ok(result) => return Ok(result),
            Err(RecvTimeoutError::Timeout) => {
                let last = *pulse.last();
                if before.replace(last) == Some(last) {
                    return Err(last);
                }
            }
            Err(RecvTimeoutError::Disconnected) => match worker.join() {
                Err(panic) => std::panic::resume_unwind(panic),
                Ok(()) => return Err(*pulse.last()),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    /// These tests run with the lowest priority, so a thread may wait long for a processor.
    const SHORT_PATIENCE: Duration = Duration::from_secs(5);

    #[test]
    fn what_comes_to_an_end_is_waited_for() {
        let slow = |pulse: Pulse| {
            for events in 0..600 {
                pulse.beat(Beat { events, ..Beat::default() });
                std::thread::sleep(Duration::from_millis(20));
            }
            7
        };
        // The whole run takes longer than the patience for one event.
        assert_eq!(watch(SHORT_PATIENCE, slow), Ok(7));
    }

    #[test]
    fn what_spins_within_an_event_is_given_up_and_named() {
        let over = Arc::new(AtomicBool::new(false));
        let is_over = over.clone();
        let last = Beat { events: 3, at: Instant(5_000), who: Some(Proc::Mon(2)) };
        let spins = move |pulse: Pulse| {
            for events in 0..=3 {
                pulse.beat(Beat { events, ..last });
            }
            while !is_over.load(Ordering::Relaxed) {
                std::hint::spin_loop();
            }
        };
        assert_eq!(watch(SHORT_PATIENCE, spins), Err(last));
        over.store(true, Ordering::Relaxed);
    }
}
