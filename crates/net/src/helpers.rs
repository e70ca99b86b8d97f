//! Threads that help a client whose own thread is the limit (`docs/internals/network.md`).
//!
//! Under a high load, the lanes over TLS move to these threads with their system calls, ciphers and checksums. They
//! return when the load has fallen, since two more wake-ups would slow down a single request.

use crate::background::Background;
use crate::error::CloseReason;
use crate::lane::LaneTask;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

/// Work in a second from which lanes move: about half of what one thread can do. They return below half of it.
const HIGH_WORK_PER_S: f64 = (768 << 20) as f64;
/// Work that a lane collects before it reports.
const WORK_STEP: usize = 1 << 20;
/// Shortest time over which the load is measured.
const WINDOW: Duration = Duration::from_millis(50);
const THREADS_MAX: usize = 3;
const PROCESSORS_PER_THREAD: usize = 4;

/// The helper threads of an endpoint. Each starts when it is first needed.
#[derive(Debug)]
pub struct Helpers {
    threads_max: usize,
    threads: Mutex<Threads>,
    load: Mutex<Load>,
}

#[derive(Debug, Default)]
struct Threads {
    started: Vec<Background>,
    lanes_taken: usize,
}

/// The work of all lanes that may move.
#[derive(Debug)]
struct Load {
    high_work_per_s: f64,
    is_crowded: fn() -> bool,
    since: Instant,
    work: usize,
    is_high: bool,
}

impl Load {
    /// Adds work, and returns whether the lanes belong on the helpers.
    fn add(&mut self, now: Instant, work: usize) -> bool {
        self.work += work;
        let time = now.saturating_duration_since(self.since);
        if time >= WINDOW {
            let rate = self.work as f64 / time.as_secs_f64();
            self.is_high = if self.is_high {
                rate >= self.high_work_per_s / 2.0
            } else {
                rate >= self.high_work_per_s && !(self.is_crowded)()
            };
            (self.since, self.work) = (now, 0);
        }
        self.is_high
    }
}

/// How a lane's time on one thread has ended.
enum Stay {
    Ended(Result<(), CloseReason>),
    Leaves,
}

/// A lane that a helper runs. Dropping this ends the lane at once, so that no frame follows the end of its connection.
struct Lent(Arc<Mutex<Option<LaneTask>>>);

impl Drop for Lent {
    fn drop(&mut self) {
        self.0.lock().take();
    }
}

impl Helpers {
    /// Returns `None` on a machine with too few processors.
    pub fn for_this_machine() -> Option<Arc<Helpers>> {
        let processors = std::thread::available_parallelism().ok()?.get();
        let threads_max = THREADS_MAX.min(processors / PROCESSORS_PER_THREAD);
        (threads_max > 0).then(|| Helpers::new(threads_max, HIGH_WORK_PER_S, crate::polling::is_crowded))
    }

    pub(crate) fn new(threads_max: usize, high_work_per_s: f64, is_crowded: fn() -> bool) -> Arc<Helpers> {
        let load = Load { high_work_per_s, is_crowded, since: Instant::now(), work: 0, is_high: false };
        Arc::new(Helpers { threads_max, threads: Mutex::default(), load: Mutex::new(load) })
    }

    /// Runs a lane to its end, here or on a helper.
    pub(crate) async fn run(self: Arc<Self>, mut lane: LaneTask) -> Result<(), CloseReason> {
        loop {
            if let Stay::Ended(result) = poll_fn(|cx| self.poll_stay(&mut lane, false, cx)).await {
                return result;
            }
            let helper = match self.next_thread() {
                Ok(helper) => helper,
                Err(error) => {
                    tracing::warn!(%error, "cannot start a further thread for connections");
                    return lane.run().await;
                }
            };
            let lent = Lent(Arc::new(Mutex::new(Some(lane))));
            let mut task = JoinSet::new();
            task.spawn_on(self.clone().run_lent(lent.0.clone()), &helper);
            match task.join_next().await {
                Some(Ok(Stay::Leaves)) => {}
                Some(Ok(Stay::Ended(result))) => return result,
                _ => return Err(CloseReason::ReceiverGone),
            }
            lane = lent.0.lock().take().expect("only its owner takes it");
            lane.move_here();
        }
    }

    async fn run_lent(self: Arc<Self>, lane: Arc<Mutex<Option<LaneTask>>>) -> Stay {
        lane.lock().iter_mut().for_each(LaneTask::move_here);
        poll_fn(|cx| match &mut *lane.lock() {
            Some(lane) => self.poll_stay(lane, true, cx),
            None => Poll::Ready(Stay::Leaves),
        })
        .await
    }

    fn poll_stay(&self, lane: &mut LaneTask, is_lent: bool, cx: &mut Context<'_>) -> Poll<Stay> {
        if let Poll::Ready(result) = lane.poll(cx) {
            return Poll::Ready(Stay::Ended(result));
        }
        match lane.take_work(WORK_STEP) {
            Some(work) if self.load.lock().add(Instant::now(), work) != is_lent => Poll::Ready(Stay::Leaves),
            _ => Poll::Pending,
        }
    }

    fn next_thread(&self) -> io::Result<Handle> {
        let mut threads = self.threads.lock();
        let index = threads.lanes_taken % self.threads_max;
        if index == threads.started.len() {
            threads.started.push(Background::start("net-helper")?);
        }
        threads.lanes_taken += 1;
        Ok(threads.started[index].handle().clone())
    }
}

#[test]
fn lanes_move_only_under_a_high_load_with_a_processor_to_spare() {
    let decisions = |is_crowded: fn() -> bool, rates: &[usize]| {
        let began = Instant::now();
        let mut load = Load { high_work_per_s: 100.0, is_crowded, since: began, work: 0, is_high: false };
        let seconds = (1..).map(|second| began + Duration::from_secs(second));
        Vec::from_iter(seconds.zip(rates).map(|(now, rate)| load.add(now, *rate)))
    };
    assert_eq!(decisions(|| false, &[99, 100, 50, 49, 99]), [false, true, true, false, false]);
    assert_eq!(decisions(|| true, &[1_000]), [false]);
}
