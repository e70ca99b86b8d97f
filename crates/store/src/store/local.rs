//! A store without a thread of its own, for a caller with an event loop (`docs/internals/store.md`).

use super::{Completion, Handle, Held, Queue, REST_AFTER, Request, Shared, Store, take_in, thread_error};
use crate::device::Waker;
use crate::device::file::{Access, FileDevice, FileMedium, QueueKind};
use crate::device::sparse::Sparse;
use crate::engine::runner::Threaded;
use crate::keys::DiskKey;
use crate::pace::TURN_EVERY;
use crate::{Change, Engine, Event, OpenOptions, ReadRequest, StoreError, Transaction, TransactionError};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::os::fd::BorrowedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// An open store that works only within [`LocalStore::turn`].
///
/// A turn is due after new requests, when the waker is used, when [`LocalStore::fd`] becomes readable, and at the time
/// that the last turn has returned. Requests are not bounded, as with [`Store`]. Dropping it is like a crash.
pub struct LocalStore {
    handle: Store,
    engine: Engine<FileDevice>,
    held: Held,
    events: Vec<Event>,
    /// Time of the last turn of a paced checkpoint.
    paced_at: Instant,
    /// Time of the last turn with requests.
    busy_at: Instant,
    failure: Option<StoreError>,
    sparse: Option<Sparse>,
}

impl std::fmt::Debug for LocalStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.handle.fmt(f)
    }
}

impl LocalStore {
    /// Opens the store on a file or block device. It needs `key` if its own is sealed.
    ///
    /// # Errors
    /// If the store cannot be opened.
    pub fn open(
        path: &Path,
        key: Option<&DiskKey>,
        options: &OpenOptions,
        kind: QueueKind,
        waker: Arc<dyn Waker>,
    ) -> Result<Self, StoreError> {
        let medium = FileMedium::open(path, Access::ReadWrite).map_err(Arc::new)?;
        let sparse = Sparse::of(&medium);
        let device = FileDevice::with_watcher(medium, kind, Some(waker.clone())).map_err(Arc::new)?;
        let runner = Box::new(Threaded::new(waker.clone()).map_err(thread_error)?);
        let mut engine = catching(|| Engine::open_with_key(device, key, options, runner))?;
        engine.pace_checkpoints();
        engine.never_wait();
        let queue = Mutex::new(Queue { waker: Some(waker), ..Queue::default() });
        let shared = Arc::new(Shared { path: path.to_owned(), queue });
        let handle = Handle { shared, thread: Mutex::new(None), thread_id: std::thread::current().id() };
        let (handle, now) = (Store { handle: Arc::new(handle) }, Instant::now());
        Ok(LocalStore {
            handle,
            engine,
            held: Held::default(),
            events: Vec::new(),
            paced_at: now,
            busy_at: now,
            failure: None,
            sparse,
        })
    }

    /// A handle for requests with completions. On the thread that has opened the store, it cannot wait for an answer.
    pub fn handle(&self) -> &Store {
        &self.handle
    }

    /// The engine, for calls that may wait for the device. Requests must not be submitted to it.
    pub fn engine(&mut self) -> &mut Engine<FileDevice> {
        &mut self.engine
    }

    /// The io_uring. Without one, completions use the waker.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.engine.device().ring_fd()
    }

    /// Whether [`Self::fd`] is readable, or about to be. It makes no system call.
    pub fn has_completions(&mut self) -> bool {
        self.engine.device_mut().ring_has_completions()
    }

    /// Bytes of new data for which the file system of a sparse file has room, if it limits the store.
    pub fn room_bytes(&mut self) -> Option<u64> {
        let room = self.sparse.as_mut()?.room_bytes(self.engine.device().medium())?;
        Some(room.saturating_sub(self.engine.unwritten_bytes()))
    }

    /// Queues a change. A turn reports [`Event::Committed`] with this token.
    pub fn submit(&mut self, token: u64, change: Change) {
        let bytes = change.payload_bytes();
        if !self.is_next(bytes) {
            return self.held.waiting.push_back(Request::LocalSubmit(change, token));
        }
        // It fails only if the store has stopped, which the next turn reports.
        let _ =
            self.engine.submit_change(self.held.completions.insert(Completion::Local(token, bytes)), change);
    }

    /// Queues a read. A turn reports [`Event::Read`] with this token.
    pub fn read(&mut self, token: u64, request: ReadRequest) {
        if !self.is_next(0) {
            return self.held.waiting.push_back(Request::LocalRead(request, token));
        }
        let _ = self.engine.read(self.held.completions.insert(Completion::Local(token, 0)), request);
    }

    fn is_next(&self, bytes: usize) -> bool {
        self.held.waiting.is_empty() && self.held.completions.load.has_room(bytes) && self.failure.is_none()
    }

    /// Runs `question` when the engine has all requests that were queued before.
    pub fn after_queued(&mut self, question: impl FnOnce(&mut Engine<FileDevice>) + Send + 'static) {
        self.held.waiting.push_back(Request::Ask(Box::new(question)));
    }

    /// Does all work that needs no waiting, and appends finished requests to `events`. Returns the time by which the
    /// next turn is due.
    ///
    /// # Errors
    /// If the store has stopped.
    pub fn turn(&mut self, now: Instant, events: &mut Vec<Event>) -> Result<Option<Instant>, StoreError> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }
        catching(|| self.work(now, events)).inspect_err(|error| self.failure = Some(error.clone()))?;
        let pace = self.engine.wants_turns().then(|| self.paced_at + TURN_EVERY);
        Ok(pace.or_else(|| self.engine.wants_rest().then(|| self.busy_at + REST_AFTER)))
    }

    fn work(&mut self, now: Instant, finished: &mut Vec<Event>) -> Result<(), StoreError> {
        let LocalStore { handle, engine, held, events, .. } = self;
        if engine.wants_turns() && now >= self.paced_at + TURN_EVERY {
            self.paced_at = now;
            engine.begin_turn();
        }
        held.fetch(&handle.handle.shared);
        if !held.waiting.is_empty() || engine.unfinished() > 0 {
            self.busy_at = now;
        } else if engine.wants_rest() && now >= self.busy_at + REST_AFTER {
            engine.rest();
        }
        loop {
            take_in(engine, held)?;
            let has_fetched = engine.step(events);
            let has_made_room = !events.is_empty() && !held.waiting.is_empty();
            finished.extend(events.drain(..).filter_map(|event| held.completions.answer(event)));
            if !has_fetched? && !has_made_room {
                return Ok(());
            }
        }
    }

    /// Makes a transaction durable, and blocks until then. No other local request may be unfinished.
    ///
    /// # Errors
    /// If it was rejected, or the store has stopped.
    pub fn commit(&mut self, transaction: Transaction) -> Result<(), TransactionError> {
        self.submit(0, Change::General(transaction));
        match self.turn_until(Self::is_idle)?.pop() {
            Some(Event::Committed { result, .. }) => result,
            other => unreachable!("{other:?} instead of the only request"),
        }
    }

    fn is_idle(&self) -> bool {
        self.held.is_empty() && self.engine.unfinished() == 0
    }

    /// Finishes all requests and makes a checkpoint. It blocks, and may be called on another thread.
    ///
    /// # Errors
    /// If the store has stopped.
    pub fn close(mut self) -> Result<(), StoreError> {
        self.handle.handle.shared.lock().closed = true;
        self.turn_until(Self::is_idle)?;
        self.engine.request_last_checkpoint();
        self.turn_until(|store| !store.engine.has_checkpoint_to_finish()).map(drop)
    }

    fn turn_until(&mut self, is_done: impl Fn(&LocalStore) -> bool) -> Result<Vec<Event>, StoreError> {
        let mut events = Vec::new();
        loop {
            self.turn(Instant::now(), &mut events)?;
            if is_done(self) {
                return Ok(events);
            }
            // The waker belongs to the caller's loop, so the work of other threads is polled.
            let mut ring = self.fd().map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
            let _ = poll(ring.as_mut_slice(), Some(&Timespec { tv_sec: 0, tv_nsec: 1_000_000 }));
        }
    }
}

impl Drop for LocalStore {
    fn drop(&mut self) {
        let end = self.failure.take().unwrap_or(StoreError::Closed);
        std::mem::take(&mut self.held).refuse_all(&self.handle.handle.shared, &end);
    }
}

fn catching<T>(work: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|payload| Err(StoreError::of_panic(&*payload)))
}
