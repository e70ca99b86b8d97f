//! Execution of index commits: inline or on a thread of their own.

use crate::device::Waker;
use crate::device::sim::SplitMix64;
use crate::error::StoreError;
use crate::index::{Batch, Index};
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread::JoinHandle;

/// Commits batches to the index, one at a time.
pub trait IndexRunner: Send + fmt::Debug {
    /// Starts to commit a batch. No other may be in progress.
    fn start(&mut self, index: &Arc<Index>, batch: Batch);
    /// Returns the result of the started batch, once.
    fn finished(&mut self) -> Option<Result<u64, StoreError>>;
    /// Does other work that waits for the device. No batch may be in progress, and the next one waits for it.
    fn run(&mut self, work: Box<dyn FnOnce() + Send>) {
        work();
    }
}

enum Job {
    Commit(Arc<Index>, Box<Batch>),
    Other(Box<dyn FnOnce() + Send>),
}

/// Commits at once on the caller's thread: for tests, simulation and offline tools.
#[derive(Debug, Default)]
pub struct Inline {
    result: Option<Result<u64, StoreError>>,
}

impl IndexRunner for Inline {
    fn start(&mut self, index: &Arc<Index>, batch: Batch) {
        self.result = Some(index.commit(&batch));
    }

    fn finished(&mut self) -> Option<Result<u64, StoreError>> {
        self.result.take()
    }
}

/// Commits on the caller's thread, but only after a random number of polls, so that transactions continue
/// meanwhile as they do beside a thread. For tests and simulation.
#[derive(Debug)]
pub struct Late {
    rng: SplitMix64,
    looks_max: u64,
    looks: u64,
    job: Option<(Arc<Index>, Batch)>,
}

impl Late {
    /// Creates a runner that commits each batch after fewer than `looks_max` polls. The seed determines the
    /// numbers.
    pub fn new(seed: u64, looks_max: u64) -> Self {
        Late { rng: SplitMix64::new(seed), looks_max, looks: 0, job: None }
    }
}

impl IndexRunner for Late {
    fn start(&mut self, index: &Arc<Index>, batch: Batch) {
        self.looks = self.rng.below(self.looks_max);
        self.job = Some((Arc::clone(index), batch));
    }

    fn finished(&mut self) -> Option<Result<u64, StoreError>> {
        if self.looks > 0 {
            self.looks -= 1;
            return None;
        }
        self.job.take().map(|(index, batch)| index.commit(&batch))
    }
}

/// Commits on a thread of its own, so that no writer waits for a checkpoint.
#[derive(Debug)]
pub struct Threaded {
    /// `None` only during drop.
    jobs: Option<SyncSender<Job>>,
    results: Receiver<Result<u64, StoreError>>,
    running: bool,
    thread: Option<JoinHandle<()>>,
}

impl Threaded {
    /// Starts the thread, which ends when this value is dropped. `waker` wakes the engine's device when a
    /// batch is done.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn new(waker: Arc<dyn Waker>) -> io::Result<Self> {
        let (jobs, next) = sync_channel(2);
        let (done, results) = sync_channel(1);
        let thread = std::thread::Builder::new().name("store-index".into()).spawn(move || {
            for job in next {
                match job {
                    Job::Other(work) => work(),
                    Job::Commit(index, batch) => {
                        let result = index.commit(&batch);
                        // Dropped before the engine gets the result, so that the engine holds the last reference to
                        // the index when it closes.
                        drop((index, batch));
                        if done.send(result).is_err() {
                            return;
                        }
                    }
                }
                waker.wake();
            }
        })?;
        Ok(Threaded { jobs: Some(jobs), results, running: false, thread: Some(thread) })
    }
}

impl Drop for Threaded {
    /// Waits for the thread, because it holds the device.
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // The panic hook has reported any panic, and `finished` returns an error.
            let _ = thread.join();
        }
    }
}

impl IndexRunner for Threaded {
    fn start(&mut self, index: &Arc<Index>, batch: Batch) {
        // The channel has room for the only batch and one other job. If the thread has ended, `finished` returns an error.
        self.running = true;
        if let Some(jobs) = &self.jobs {
            let _ = jobs.try_send(Job::Commit(Arc::clone(index), batch.into()));
        }
    }

    fn run(&mut self, work: Box<dyn FnOnce() + Send>) {
        if let Some(jobs) = &self.jobs {
            let _ = jobs.try_send(Job::Other(work));
        }
    }

    fn finished(&mut self) -> Option<Result<u64, StoreError>> {
        match self.results.try_recv() {
            Ok(result) => {
                self.running = false;
                Some(result)
            }
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => {
                std::mem::take(&mut self.running).then_some(Err(StoreError::Closed))
            }
        }
    }
}
