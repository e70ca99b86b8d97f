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
/// Time after an event from a socket during which sockets are asked all the time. Otherwise that system call is made once
/// in a window.
const SOCKETS_BUSY_FOR: Duration = Duration::from_millis(10);
/// If the poller gets its next turn within this time, the thread has had no other task.
const EMPTY_ROUND: Duration = Duration::from_nanos(400);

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
    is_crowded: fn() -> bool,
    is_polling: bool,
    /// The poller's task, while it sleeps.
    sleeper: Option<Waker>,
    watched: Vec<Watched>,
    sockets_busy_until: Instant,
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
            poller.sockets_busy_until = now + SOCKETS_BUSY_FOR;
        }
        if !poller.is_polling && poller.policy.poll_until(now, poller.is_crowded).is_some() {
            poller.is_polling = true;
            poller.sleeper.take().into_iter().for_each(Waker::wake);
        }
    });
    now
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
    /// One turn of the poller's task. `is_wanted` tells of work that the runtime takes up only when it has no ready task.
    fn turn(&mut self, cx: &mut Context<'_>, is_wanted: impl Fn() -> bool) {
        let mut now = Instant::now();
        let Some(until) = self.policy.poll_until(now, self.is_crowded) else {
            (self.is_polling, self.sleeper) = (false, Some(cx.waker().clone()));
            return self.wake(|_| true);
        };
        if now > self.yielded_at + EMPTY_ROUND {
            self.alone_since = now;
        }
        let sockets_due = if now < self.sockets_busy_until { now } else { self.sockets_asked_at + WINDOW };
        // The runtime does not tell whether other tasks are ready. So turns begin short, and double while none has run.
        let end = (now + (now - self.alone_since)).min(until).min(sockets_due);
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
    beside_with(work, is_crowded).await;
}

async fn beside_with(mut work: Pin<&mut dyn Future<Output = ()>>, is_crowded: fn() -> bool) {
    let now = Instant::now();
    POLLER.set(Some(Poller {
        policy: Policy::new(now),
        is_crowded,
        is_polling: false,
        sleeper: None,
        watched: Vec::new(),
        sockets_busy_until: now,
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
