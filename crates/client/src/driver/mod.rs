//! The driver: carries out the effects of the core, that is connections, frames, timers and replies to
//! callers. It makes no decisions.
//!
//! The core is behind a lock. A caller hands its operation in itself, and a connection its reply, so that neither
//! waits for another task. Everything else goes to an inbox, and so do these two while the core is busy or others
//! wait there. Pushing into an empty inbox wakes a task, which then takes everything that waits.

mod answer;
mod budget;
mod connections;
mod task;
#[cfg(test)]
mod tests;

pub(crate) use task::start;

use self::answer::{Answer, Awaited};
use crate::core::limits::{BYTES_IN_FLIGHT_MAX, INBOX_MAX, OPS_IN_FLIGHT_MAX};
use crate::core::{ConnId, Event, Submit, cost_bytes};
use crate::io::{OpAnswer, OpError, WatchHandler};
use cairn_net::Connection;
use cairn_types::{ObjectId, OsdMap};
use cairn_wire::Payload;
use cairn_wire::op::{Op, OpFlags, OpReply, SnapContext};
use parking_lot::{Mutex, MutexGuard};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use task::Driver;
use tokio::sync::{Notify, oneshot, watch};

/// An input for the task.
pub(crate) enum Input {
    /// An event for the core.
    Event(Event<Answer>),
    /// A connection was established.
    Connected(ConnId, Connection),
    /// The waiting frame of a connection is in its queue now.
    Drained(ConnId),
    /// A caller registers a watch.
    Watch {
        cookie: u64,
        object: ObjectId,
        handler: Arc<dyn WatchHandler>,
        ready: oneshot::Sender<Result<(), OpError>>,
    },
    /// A caller ends a watch.
    Unwatch { cookie: u64, answer: Answer },
}

#[derive(Default)]
struct Inbox {
    inputs: Vec<Input>,
    /// Lanes that wait until the inbox has space.
    waiting: Vec<Waker>,
    /// Whether the task has ended.
    closed: bool,
}

/// State shared by callers, connections and the task.
pub(crate) struct Shared {
    /// `None` when the client has ended. Inputs leave the inbox only under this lock, which keeps them in order.
    driver: Mutex<Option<Box<Driver>>>,
    inbox: Mutex<Inbox>,
    /// Number of its inputs, to be read without its lock.
    inbox_len: AtomicUsize,
    wake: Notify,
    last_cookie: AtomicU64,
    map: watch::Sender<Option<Arc<OsdMap>>>,
    /// Reason for which the client rejects all further requests.
    ended: watch::Sender<Option<OpError>>,
}

impl Shared {
    fn new() -> Arc<Self> {
        Arc::new(Shared {
            driver: Mutex::new(None),
            inbox: Mutex::new(Inbox::default()),
            wake: Notify::new(),
            inbox_len: AtomicUsize::new(0),
            last_cookie: AtomicU64::new(0),
            map: watch::Sender::new(None),
            ended: watch::Sender::new(None),
        })
    }

    /// Passes an input to the task. After the task has ended, the input is dropped, and a waiting caller gets
    /// an error.
    pub(crate) fn push(&self, input: Input) {
        let mut inbox = self.inbox.lock();
        if inbox.closed {
            return;
        }
        inbox.inputs.push(input);
        self.inbox_len.store(inbox.inputs.len(), Relaxed);
        let was_empty = inbox.inputs.len() == 1;
        drop(inbox);
        if was_empty {
            self.wake.notify_one();
        }
    }

    /// The driver, if it is free and no input waits. The caller must hold no lock that the handler of a watch takes.
    #[inline(always)]
    fn idle_driver(&self) -> Option<MutexGuard<'_, Option<Box<Driver>>>> {
        self.driver.try_lock().filter(|_| self.inbox_len.load(Relaxed) == 0)
    }

    fn submit(&self, submit: Submit<Answer>) {
        match self.idle_driver() {
            Some(mut driver) => Driver::run(
                &mut driver,
                #[inline(always)]
                |driver| driver.submit(submit),
            ),
            None => self.push(Input::Event(Event::Submit(submit))),
        }
    }

    #[inline(always)]
    fn reply(&self, conn: ConnId, reply: OpReply, data: Payload) {
        match self.idle_driver() {
            Some(mut driver) => Driver::run(
                &mut driver,
                #[inline(always)]
                |driver| driver.reply(conn, reply, data),
            ),
            None => self.push(Input::Event(Event::Reply { conn, reply, data })),
        }
    }

    /// Returns whether a connection may deliver frames. If too many inputs wait here, frames wait in the
    /// connection.
    #[inline]
    fn poll_room(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.inbox_len.load(Relaxed) < INBOX_MAX { Poll::Ready(()) } else { self.await_room(cx) }
    }

    #[cold]
    fn await_room(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut inbox = self.inbox.lock();
        if inbox.closed || inbox.inputs.len() < INBOX_MAX {
            return Poll::Ready(());
        }
        inbox.waiting.push(cx.waker().clone());
        Poll::Pending
    }

    /// Moves all waiting inputs to `into`, which must be empty.
    fn take(&self, into: &mut Vec<Input>) {
        let mut inbox = self.inbox.lock();
        std::mem::swap(&mut inbox.inputs, into);
        self.inbox_len.store(0, Relaxed);
        let waiting = std::mem::take(&mut inbox.waiting);
        drop(inbox);
        waiting.into_iter().for_each(Waker::wake);
    }

    fn close(&self) {
        let mut inbox = self.inbox.lock();
        inbox.closed = true;
        let left = (std::mem::take(&mut inbox.inputs), std::mem::take(&mut inbox.waiting));
        // Dropped without holding the lock: this may drop a handler that calls `push`.
        drop(inbox);
        drop(left);
        self.wake.notify_one();
    }
}

/// Handle of the client. Dropping it stops the client.
pub(crate) struct Handle {
    shared: Arc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.push(Input::Event(Event::Stop));
    }
}

/// A request, which is submitted when it is first polled.
pub(crate) struct Request<'a> {
    shared: &'a Shared,
    unsent: Option<Submit<()>>,
    awaited: Option<Awaited>,
}

impl Future for Request<'_> {
    type Output = Result<OpAnswer, OpError>;

    #[inline(always)]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(awaited) = &self.awaited {
            return awaited.poll(cx);
        }
        let Submit { object, snaps, ops, data, flags, timeout, done: () } =
            self.unsent.take().expect("it is new");
        let cost =
            cost_bytes(&ops, &data).clamp(BYTES_IN_FLIGHT_MAX / OPS_IN_FLIGHT_MAX, BYTES_IN_FLIGHT_MAX);
        let (done, awaited) = Answer::new(cx.waker(), cost);
        self.awaited = Some(awaited);
        self.shared.submit(Submit { object, snaps, ops, data, flags, timeout, done });
        Poll::Pending
    }
}

impl Handle {
    /// Executes a request that has been checked against the limits.
    #[inline(always)]
    pub(crate) fn operate(
        &self,
        object: ObjectId,
        snaps: Option<Arc<SnapContext>>,
        ops: Vec<Op>,
        data: Payload,
        flags: OpFlags,
        timeout: Option<Duration>,
    ) -> Request<'_> {
        let unsent = Some(Submit { object, snaps, ops, data, flags, timeout, done: () });
        Request { shared: &self.shared, unsent, awaited: None }
    }

    /// Registers a watch and returns its cookie.
    pub(crate) async fn watch(
        &self,
        object: ObjectId,
        handler: Arc<dyn WatchHandler>,
    ) -> Result<u64, OpError> {
        let cookie = self.shared.last_cookie.fetch_add(1, Relaxed) + 1;
        let (ready, is_ready) = oneshot::channel();
        self.shared.push(Input::Watch { cookie, object, handler, ready });
        is_ready.await.unwrap_or(Err(OpError::Closed)).map(|()| cookie)
    }

    /// Ends a watch.
    pub(crate) async fn unwatch(&self, cookie: u64) -> Result<(), OpError> {
        let (answer, awaited) = Answer::new(Waker::noop(), 0);
        self.shared.push(Input::Unwatch { cookie, answer });
        std::future::poll_fn(|cx| awaited.poll(cx)).await.map(drop)
    }

    /// Newest map.
    pub(crate) fn map(&self) -> Option<Arc<OsdMap>> {
        self.shared.map.borrow().clone()
    }

    pub(crate) fn maps(&self) -> watch::Receiver<Option<Arc<OsdMap>>> {
        self.shared.map.subscribe()
    }

    /// Waits until the client rejects all further requests, and returns the reason.
    pub(crate) async fn ended(&self) -> OpError {
        let mut ended = self.shared.ended.subscribe();
        let reason = ended.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.unwrap_or(OpError::Closed)
    }

    /// Passes in a map that was obtained by other means.
    pub(crate) fn learn(&self, map: OsdMap) {
        self.shared.push(Input::Event(Event::Maps { full: Some(Box::new(map)), increments: Vec::new() }));
    }
}
