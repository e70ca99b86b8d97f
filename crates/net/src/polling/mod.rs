//! Adaptive polling: while requests follow each other closely and a processor is idle, a thread does not sleep
//! (`docs/internals/network.md`).
//!
//! Tasks tell when they have [`heard`] something. A task that waits for something in memory lets the thread's poller
//! [`watch`] it. Only threads in [`crate::block_on`] have a poller.

mod policy;
mod processors;
#[cfg(test)]
mod tests;

pub(crate) use processors::is_crowded;

use policy::{Policy, WINDOW};
use std::cell::RefCell;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};
use tokio::runtime::{Handle, RuntimeMetrics};
use tokio::task::JoinHandle;

/// Time after its last event for which a source is watched.
const WATCHED_FOR: Duration = Duration::from_millis(2);
/// Most sources that are watched. A thread with more is busy anyway.
const SOURCES_MAX: usize = 64;
/// Time after an event from a socket during which sockets are asked all the time. After it, that system call is made once
/// in a window.
const SOCKETS_BUSY_FOR: Duration = Duration::from_millis(10);
/// Time without such an event from which they are asked only as often as timers can expire.
const SOCKETS_SILENT_AFTER: Duration = Duration::from_secs(1);
const SILENT_SOCKETS_EVERY: Duration = Duration::from_millis(1);
/// If the poller gets its next turn within this time, the thread has had no other task.
const EMPTY_ROUND: Duration = Duration::from_nanos(400);
/// Length of a turn, in multiples of the time for which the thread has had no other task.
const TURN_GROWTH: u32 = 7;

/// Memory that another process or the kernel changes.
pub trait Source: Send + Sync {
    /// Whether its task has something to do. It must be cheap, and call nothing of this module.
    fn is_ready(&self) -> bool;
}

/// How an event has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Medium {
    /// By a [`Source`].
    Memory,
    /// By something that only the runtime notices.
    Socket,
}

struct Watched {
    source: Arc<dyn Source>,
    task: Waker,
    until: Instant,
}

struct Poller {
    policy: Policy,
    idle: fn() -> isize,
    is_polling: bool,
    /// The poller's task, while it sleeps.
    sleeper: Option<Waker>,
    watched: Vec<Watched>,
    socket_heard_at: Instant,
    sockets_asked_at: Instant,
    /// End of the last turn, and of the last one after which another task has run.
    yielded_at: Instant,
    alone_since: Instant,
}

thread_local! {
    static POLLER: RefCell<Option<Poller>> = const { RefCell::new(None) };
}

/// Notes that a request or an answer has come. Returns the time, for [`watch`].
pub fn heard(medium: Medium) -> Instant {
    let now = Instant::now();
    POLLER.with_borrow_mut(|poller| {
        let Some(poller) = poller else { return };
        poller.policy.heard(now);
        if medium == Medium::Socket {
            poller.socket_heard_at = now;
        }
        poller.begin_if_due(now);
    });
    now
}

/// Notes that the last request waits for a device, whose result will be [`heard`] next.
pub fn expect_result(now: Instant) {
    POLLER.with_borrow_mut(|poller| {
        let Some(poller) = poller else { return };
        poller.policy.expect_result();
        poller.begin_if_due(now);
    });
}

/// Notes that an answer has woken a guest or another program, from which the next request will come. Unless processors are
/// idle, the thread sleeps until then: the kernel would let the other one wait behind it.
pub fn hand_over() {
    POLLER.with_borrow_mut(|poller| poller.iter_mut().for_each(|poller| poller.policy.hand_over()));
}

/// Asks the poller to wake the task when `source` is ready, or when it ends to watch it. If this returns false, the task
/// must arrange for that itself.
pub fn watch(source: &Arc<dyn Source>, heard_at: Instant, cx: &Context<'_>) -> bool {
    POLLER.with_borrow_mut(|poller| {
        let Some(poller) = poller.as_mut().filter(|poller| poller.is_polling) else { return false };
        let until = heard_at + WATCHED_FOR;
        if let Some(known) = poller.watched.iter_mut().find(|known| Arc::ptr_eq(&known.source, source)) {
            known.task.clone_from(cx.waker());
            known.until = until;
            return true;
        }
        let is_taken = until > poller.yielded_at && poller.watched.len() < SOURCES_MAX;
        if is_taken {
            poller.watched.push(Watched { source: source.clone(), task: cx.waker().clone(), until });
        }
        is_taken
    })
}

impl Poller {
    fn begin_if_due(&mut self, now: Instant) {
        if !self.is_polling && self.policy.poll_until(now, self.idle).is_some() {
            // The runtime has asked the sockets before it woke the thread.
            (self.is_polling, self.sockets_asked_at) = (true, now);
            self.sleeper.take().into_iter().for_each(Waker::wake);
        }
    }

    /// One turn of the poller's task. `is_wanted` tells of work that the runtime takes up only when it has no ready task.
    fn turn(&mut self, cx: &mut Context<'_>, is_wanted: impl Fn() -> bool) {
        let mut now = Instant::now();
        let Some(until) = self.policy.poll_until(now, self.idle) else {
            (self.is_polling, self.sleeper) = (false, Some(cx.waker().clone()));
            return self.wake(|_| true);
        };
        if now > self.yielded_at + EMPTY_ROUND {
            self.alone_since = now;
        }
        let sockets_due = match now - self.socket_heard_at {
            silence if silence < SOCKETS_BUSY_FOR => now,
            silence if silence < SOCKETS_SILENT_AFTER => self.sockets_asked_at + WINDOW,
            _ => self.sockets_asked_at + SILENT_SOCKETS_EVERY,
        };
        // The runtime does not tell whether other tasks are ready. So turns begin short, and grow while none has run.
        // They must be few, since it asks the sockets after each 61.
        let end = (now + TURN_GROWTH * (now - self.alone_since)).min(until).min(sockets_due);
        while now < end && !is_wanted() && !self.watched.iter().any(|watched| watched.source.is_ready()) {
            std::hint::spin_loop();
            now = Instant::now();
        }
        self.wake(|watched| watched.until <= now || watched.source.is_ready());
        self.yielded_at = now;
        if now >= sockets_due || is_wanted() {
            self.sockets_asked_at = now;
            // The task comes back when all others have run and the runtime has asked the sockets.
            let _ = pin!(tokio::task::yield_now()).poll(cx);
        } else {
            cx.waker().wake_by_ref();
        }
    }

    fn wake(&mut self, is_due: impl Fn(&Watched) -> bool) {
        self.watched.extract_if(.., |watched| is_due(watched)).for_each(|watched| watched.task.wake());
    }
}

/// The waker of the future that the thread runs. The runtime polls that one only between batches of tasks.
struct MainWaker {
    is_woken: AtomicBool,
    runtime: Waker,
}

impl Wake for MainWaker {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Relaxed);
        self.runtime.wake_by_ref();
    }
}

/// Ends the thread's poller when it is dropped.
struct Running(JoinHandle<()>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.abort();
        POLLER.take().into_iter().for_each(|mut poller| poller.wake(|_| true));
    }
}

/// Runs `work` beside a poller. It must be the main future of a runtime with one thread.
pub(crate) async fn beside(work: Pin<&mut dyn Future<Output = ()>>) {
    beside_with(work, processors::idle_processors).await;
}

async fn beside_with(mut work: Pin<&mut dyn Future<Output = ()>>, idle: fn() -> isize) {
    let now = Instant::now();
    POLLER.set(Some(Poller {
        policy: Policy::new(now),
        idle,
        is_polling: false,
        sleeper: None,
        watched: Vec::new(),
        socket_heard_at: now,
        sockets_asked_at: now,
        yielded_at: now,
        alone_since: now,
    }));
    let runtime = std::future::poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let main = Arc::new(MainWaker { is_woken: AtomicBool::new(false), runtime });
    let _running = Running(tokio::spawn(run(main.clone(), Handle::current().metrics())));
    let waker = Waker::from(main.clone());
    std::future::poll_fn(|_| {
        main.is_woken.store(false, Relaxed);
        work.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await;
}

async fn run(main: Arc<MainWaker>, metrics: RuntimeMetrics) {
    // The global queue has the tasks that other threads have woken.
    let is_wanted = || main.is_woken.load(Relaxed) || metrics.global_queue_depth() > 0;
    std::future::poll_fn(|cx| {
        POLLER.with_borrow_mut(|poller| poller.iter_mut().for_each(|poller| poller.turn(cx, is_wanted)));
        Poll::Pending
    })
    .await
}
