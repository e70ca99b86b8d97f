//! Discards on block devices. io_uring can only have ranges zeroed, which SATA disks do not turn into TRIM. So a
//! thread makes the blocking call.

use super::file::FileMedium;
use super::{Completion, Waker};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// `_IO(0x12, 119)` of `linux/fs.h`.
const BLKDISCARD: libc::Ioctl = libc::_IO(0x12, 119);

/// Many SATA SSDs do nothing else during a TRIM. From this duration on, they get nine times as long for other work.
const SLOW: Duration = Duration::from_millis(2);
/// A store whose oldest request stands still for seconds counts as hung.
const PAUSE_MAX: Duration = Duration::from_secs(1);

fn pause_after(took: Duration) -> Duration {
    if took < SLOW { Duration::ZERO } else { (9 * took).min(PAUSE_MAX) }
}

/// Discards a range of a block device, and waits for it.
pub(super) fn discard(device: BorrowedFd<'_>, offset: u64, len: u64) -> io::Result<()> {
    let range = [offset, len];
    // SAFETY: this request reads two u64 at its argument, and keeps no pointer.
    let result = unsafe { libc::ioctl(device.as_raw_fd(), BLKDISCARD, range.as_ptr()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// The thread and its queue.
#[derive(Debug)]
pub(super) struct Trimmer {
    /// Tag, offset and length of each discard. `None` only during drop.
    jobs: Option<Sender<(u64, u64, u64)>>,
    /// Never locked: the mutex only makes the public `FileDevice` `Sync`.
    results: Mutex<Receiver<Completion>>,
    thread: Option<JoinHandle<()>>,
    pub in_flight: usize,
}

impl Trimmer {
    pub fn new(medium: Arc<FileMedium>, waker: Arc<dyn Waker>) -> io::Result<Self> {
        let ((jobs, next), (done, results)) = (channel(), channel());
        let thread = std::thread::Builder::new().name("store-trim".into()).spawn(move || {
            let mut rests_until = Instant::now();
            for (tag, offset, len) in next {
                std::thread::sleep(rests_until.saturating_duration_since(Instant::now()));
                let began = Instant::now();
                let result = medium.check_write(offset, len).and_then(|()| medium.discard(offset, len));
                rests_until = Instant::now() + pause_after(began.elapsed());
                let _ = done.send(Completion { tag, buf: None, result });
                waker.wake();
            }
        })?;
        Ok(Trimmer { jobs: Some(jobs), results: Mutex::new(results), thread: Some(thread), in_flight: 0 })
    }

    pub fn submit(&mut self, tag: u64, offset: u64, len: u64) {
        let sent = self.jobs.as_ref().is_some_and(|jobs| jobs.send((tag, offset, len)).is_ok());
        assert!(sent, "the thread runs until the queue is dropped");
        self.in_flight += 1;
    }

    /// Appends the completed discards to `done`.
    pub fn poll(&mut self, done: &mut Vec<Completion>) {
        for completion in self.results.get_mut().unwrap_or_else(PoisonError::into_inner).try_iter() {
            self.in_flight -= 1;
            done.push(completion);
        }
    }
}

impl Drop for Trimmer {
    /// Waits for the thread, because it holds the device.
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[test]
fn slow_discards_take_a_tenth_of_the_time() {
    let pauses = [1, 2, 30, 5_000].map(|ms| pause_after(Duration::from_millis(ms)).as_millis());
    assert_eq!(pauses, [0, 18, 270, 1_000]);
}
