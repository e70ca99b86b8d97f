//! Access to the store from other threads. One thread owns the engine and its device; handles send it
//! requests.
//!
//! The thread takes all waiting requests at once, so that they share records and flushes. When idle, it
//! sleeps in the device's queue until an operation completes or a handle wakes it.

pub(crate) mod local;

use crate::device::file::{Access, FileDevice, FileMedium, QueueKind};
use crate::device::{Device, Wait, Waker};
use crate::engine::runner::Threaded;
use crate::engine::{Attempts, Counters, Engine, Event, OpenOptions, ReadData, ReadRequest, Stat, Usage};
use crate::error::{ReadError, StoreError, SubmitError, TransactionError};
use crate::fast_write::Change;
use crate::keys::DiskKey;
use crate::limits::{QUEUE_BYTES_MAX, QUEUE_TRANSACTIONS_MAX};
use crate::pace::TURN_EVERY;
use crate::txn::Transaction;
use bytes::Bytes;
use cairn_types::{ObjectId, PgId};
use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{JoinHandle, ThreadId};
use std::time::{Duration, Instant};

/// Maximum number of requests in the engine. It is the engine's own limit, so that it never rejects one.
const REQUESTS_MAX: usize = QUEUE_TRANSACTIONS_MAX;
/// Maximum payload of these requests, in bytes. A larger request is accepted when there is no other.
const REQUEST_BYTES_MAX: usize = QUEUE_BYTES_MAX;

/// Time without requests after which the store writes the data in its log in place. It is longer than pauses
/// within a load and shorter than pauses between loads. If the guess is wrong, the store only merges fewer
/// overwrites.
const REST_AFTER: Duration = Duration::from_millis(250);

type OnCommit = Box<dyn FnOnce(Result<(), TransactionError>) + Send>;
type OnRead = Box<dyn FnOnce(Result<ReadData, ReadError>) + Send>;
/// A function that the engine's thread runs. It delivers its answer itself; if it is dropped instead, the
/// caller learns that there will be none.
type Question = Box<dyn FnOnce(&mut Engine<FileDevice>) + Send>;

/// A question that is run until it returns that it has delivered its answer.
type Lookup = Box<dyn FnMut(&mut Engine<FileDevice>) -> bool + Send>;

/// Delivers the answer of a query, or an error if it is dropped without one.
struct Asker<F: FnOnce(Result<T, StoreError>), T> {
    done: Option<F>,
    answer: std::marker::PhantomData<fn(T)>,
}

impl<F: FnOnce(Result<T, StoreError>), T> Asker<F, T> {
    fn new(done: F) -> Self {
        Asker { done: Some(done), answer: std::marker::PhantomData }
    }

    fn tell(&mut self, answer: T) {
        if let Some(done) = self.done.take() {
            done(Ok(answer));
        }
    }
}

impl<F: FnOnce(Result<T, StoreError>), T> Drop for Asker<F, T> {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(Err(StoreError::Closed));
        }
    }
}

/// A handle of an open store. Clones refer to the same store, which is closed when the last one is dropped.
///
/// Completions are called on the store's thread, in the order of the transactions. They must be short and
/// must not block. They may call the methods that take a completion, which never block.
///
/// Requests wait in one queue until the engine has room for them. That queue has no bound of its own: a caller
/// bounds what it has in flight before it makes the requests, as an OSD does when it admits operations.
#[derive(Clone, Debug)]
pub struct Store {
    handle: Arc<Handle>,
}

struct Handle {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
    thread_id: ThreadId,
}

struct Shared {
    path: PathBuf,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    /// Requests that the thread has not taken yet.
    requests: VecDeque<Request>,
    /// Reads and queries that completions have made. They continue earlier requests, and do not queue up again.
    follow_ups: Vec<Request>,
    /// Whether the thread has been woken for them.
    is_woken: bool,
    closed: bool,
    /// Waker of the thread's device, while the thread runs. It is removed at the end, because it may keep the
    /// device open.
    waker: Option<Arc<dyn Waker>>,
    /// Reason why the thread ended.
    end: Option<StoreError>,
}

/// Number of requests, and their payload in bytes.
#[derive(Clone, Copy, Default)]
struct Load {
    requests: usize,
    bytes: usize,
}

impl Load {
    fn has_room(self, bytes: usize) -> bool {
        self.requests == 0 || (self.requests < REQUESTS_MAX && self.bytes + bytes <= REQUEST_BYTES_MAX)
    }

    fn add(&mut self, bytes: usize) {
        self.requests += 1;
        self.bytes += bytes;
    }

    fn sub(&mut self, bytes: usize) {
        self.requests -= 1;
        self.bytes -= bytes;
    }
}

#[allow(clippy::large_enum_variant, reason = "a box would be an allocation per write")]
enum Request {
    /// From the owner of a [`local::LocalStore`], with its token.
    LocalSubmit(Change, u64),
    LocalRead(ReadRequest, u64),
    Submit(Transaction, OnCommit),
    Read(ReadRequest, OnRead),
    Ask(Question),
    LookUp(Lookup),
}

impl Request {
    fn bytes(&self) -> usize {
        match self {
            Request::Submit(transaction, _) => transaction.payload_bytes(),
            Request::LocalSubmit(change, _) => change.payload_bytes(),
            _ => 0,
        }
    }
}

impl Store {
    /// Opens the store on a file or block device and starts its thread.
    ///
    /// # Errors
    /// If the store cannot be opened.
    pub fn open(path: &Path, options: &OpenOptions, queue: QueueKind) -> Result<Self, StoreError> {
        Self::open_with_key(path, None, options, queue)
    }

    /// As [`Self::open`], also for a store whose key is sealed.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with_key(
        path: &Path,
        key: Option<&DiskKey>,
        options: &OpenOptions,
        queue: QueueKind,
    ) -> Result<Self, StoreError> {
        let (opened, outcome) = sync_channel(1);
        let (path, key, options) = (path.to_owned(), key.cloned(), options.clone());
        // The thread opens the device itself, because an io_uring belongs to the thread that created it.
        let thread = std::thread::Builder::new()
            .name("store".into())
            .spawn(move || match open(&path, key.as_ref(), &options, queue) {
                Ok((shared, engine)) => {
                    let sent = opened.send(Ok(Arc::clone(&shared)));
                    drop(opened);
                    if sent.is_ok() {
                        serve(&shared, engine);
                    }
                }
                Err(error) => drop(opened.send(Err(error))),
            })
            .map_err(thread_error)?;
        let thread_id = thread.thread().id();
        match outcome.recv() {
            Ok(Ok(shared)) => {
                Ok(Store { handle: Arc::new(Handle { shared, thread: Mutex::new(Some(thread)), thread_id }) })
            }
            Ok(Err(error)) => {
                // Wait, so that the device is free again when the caller gets the error.
                let _ = thread.join();
                Err(error)
            }
            Err(_) => match thread.join() {
                Err(payload) => Err(StoreError::of_panic(&*payload)),
                Ok(()) => Err(StoreError::Closed),
            },
        }
    }

    /// Submits a transaction. `done` is called when it is durable or was rejected. It is not called if this method
    /// returns an error.
    ///
    /// # Errors
    /// If the store has stopped, with the cause.
    pub fn submit(
        &self,
        transaction: Transaction,
        done: impl FnOnce(Result<(), TransactionError>) + Send + 'static,
    ) -> Result<(), StoreError> {
        self.push(Request::Submit(transaction, Box::new(done)))
    }

    /// Submits a read.
    ///
    /// # Errors
    /// As [`Self::submit`].
    pub fn read(
        &self,
        request: ReadRequest,
        done: impl FnOnce(Result<ReadData, ReadError>) + Send + 'static,
    ) -> Result<(), StoreError> {
        self.push(Request::Read(request, Box::new(done)))
    }

    /// Commits a transaction and waits until it is durable.
    ///
    /// # Errors
    /// If the transaction was rejected.
    ///
    /// # Panics
    /// If called from a completion, which would wait for itself. The same applies to all methods below that
    /// wait for an answer.
    pub fn commit(&self, transaction: Transaction) -> Result<(), TransactionError> {
        self.wait_for(|done| Request::Submit(transaction, Box::new(move |result| drop(done.send(result)))))
            .unwrap_or_else(|error| Err(error.into()))
    }

    /// Reads and waits for the data.
    ///
    /// # Errors
    /// If the data cannot be read.
    pub fn fetch(&self, request: ReadRequest) -> Result<ReadData, ReadError> {
        self.wait_for(|done| Request::Read(request, Box::new(move |result| drop(done.send(result)))))
            .unwrap_or_else(|error| Err(error.into()))
    }

    /// Runs `question` with the engine on its thread. `done` is called there with the answer, or with an
    /// error if the store has stopped.
    ///
    /// The question must be short, because everything else waits for it. To read object data use
    /// [`Self::read`], which `done` may call.
    ///
    /// # Errors
    /// If the store has stopped; `done` gets an error then, too.
    pub fn query<T: 'static>(
        &self,
        question: impl FnOnce(&mut Engine<FileDevice>) -> T + Send + 'static,
        done: impl FnOnce(Result<T, StoreError>) + Send + 'static,
    ) -> Result<(), StoreError> {
        let mut asker = Asker::new(done);
        self.push(Request::Ask(Box::new(move |engine| {
            let answer = question(engine);
            asker.tell(answer);
        })))
    }

    /// As [`Self::query`], but the store's thread does not wait for the device: `question` is repeated as
    /// [`Engine::attempt`] describes. Later requests may overtake it.
    ///
    /// # Errors
    /// As [`Self::query`].
    pub fn look_up<T: 'static>(
        &self,
        question: impl Fn(&mut Engine<FileDevice>) -> T + Send + 'static,
        done: impl FnOnce(Result<T, StoreError>) + Send + 'static,
    ) -> Result<(), StoreError> {
        let (mut asker, mut attempts) = (Asker::new(done), Attempts::default());
        self.push(Request::LookUp(Box::new(move |engine| {
            engine.attempt(&mut attempts, &question).map(|answer| asker.tell(answer)).is_some()
        })))
    }

    /// See [`Engine::stat`]. Queries see everything that was acknowledged before them, and may see more.
    ///
    /// # Errors
    /// As there.
    pub fn stat(&self, pg: PgId, object: &ObjectId) -> Result<Stat, ReadError> {
        let object = object.clone();
        self.ask(move |engine| engine.stat(pg, &object))?
    }

    /// See [`Engine::list`].
    ///
    /// # Errors
    /// As there.
    pub fn list(
        &self,
        pg: PgId,
        after: Option<&ObjectId>,
        limit: usize,
    ) -> Result<Vec<ObjectId>, StoreError> {
        let after = after.cloned();
        self.ask(move |engine| engine.list(pg, after.as_ref(), limit))?
    }

    /// See [`Engine::extents`].
    ///
    /// # Errors
    /// As there.
    pub fn extents(
        &self,
        pg: PgId,
        object: &ObjectId,
        offset: u64,
        len: u64,
    ) -> Result<Vec<(u64, u64)>, ReadError> {
        let object = object.clone();
        self.ask(move |engine| engine.extents(pg, &object, offset, len))?
    }

    /// See [`Engine::omap_get`].
    ///
    /// # Errors
    /// As there.
    pub fn omap_get(
        &self,
        pg: PgId,
        object: &ObjectId,
        keys: Vec<Bytes>,
    ) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        let object = object.clone();
        self.ask(move |engine| engine.omap_get(pg, &object, &keys))?
    }

    /// See [`Engine::omap_list`].
    ///
    /// # Errors
    /// As there.
    pub fn omap_list(
        &self,
        pg: PgId,
        object: &ObjectId,
        after: Option<Bytes>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        let object = object.clone();
        self.ask(move |engine| engine.omap_list(pg, &object, after.as_deref(), limit))?
    }

    /// All collections, in order.
    ///
    /// # Errors
    /// If the store has stopped.
    pub fn collections(&self) -> Result<Vec<PgId>, StoreError> {
        self.ask(|engine| engine.collections())
    }

    /// Space and memory used by the store.
    ///
    /// # Errors
    /// If the store has stopped.
    pub fn usage(&self) -> Result<Usage, StoreError> {
        self.ask(|engine| engine.usage())
    }

    /// Counters since open.
    ///
    /// # Errors
    /// If the store has stopped.
    pub fn counters(&self) -> Result<Counters, StoreError> {
        self.ask(|engine| engine.counters())
    }

    /// See [`Engine::request_checkpoint`]. Does not wait for the checkpoint; [`Self::is_checkpointing`] tells
    /// when it has ended.
    ///
    /// # Errors
    /// If the store has stopped.
    pub fn request_checkpoint(&self) -> Result<(), StoreError> {
        self.ask(|engine| engine.request_checkpoint())
    }

    /// See [`Engine::is_checkpointing`].
    ///
    /// # Errors
    /// If the store has stopped.
    pub fn is_checkpointing(&self) -> Result<bool, StoreError> {
        self.ask(|engine| engine.is_checkpointing())
    }

    /// Finishes all submitted requests, makes a checkpoint and ends the thread, which frees the device. Does
    /// not wait for that when called from a completion.
    ///
    /// # Errors
    /// If the store had stopped before, with the cause.
    pub fn close(&self) -> Result<(), StoreError> {
        self.handle.close()
    }

    fn is_own_thread(&self) -> bool {
        std::thread::current().id() == self.handle.thread_id
    }

    fn push(&self, request: Request) -> Result<(), StoreError> {
        let mut queue = self.handle.shared.lock();
        queue.check()?;
        match request {
            Request::Read(..) | Request::Ask(_) | Request::LookUp(_) if self.is_own_thread() => {
                queue.follow_ups.push(request)
            }
            _ => queue.requests.push_back(request),
        }
        wake(queue);
        Ok(())
    }

    /// Submits a request that sends its answer to a channel, and waits for the answer.
    fn wait_for<T: Send + 'static>(
        &self,
        request: impl FnOnce(std::sync::mpsc::SyncSender<T>) -> Request,
    ) -> Result<T, StoreError> {
        assert!(!self.is_own_thread(), "a completion of the store must not wait for the store");
        let (done, answer) = sync_channel(1);
        self.push(request(done))?;
        // The channel is closed without an answer when the thread has ended.
        answer.recv().map_err(|_| self.handle.shared.lock().end.clone().unwrap_or(StoreError::Closed))
    }

    pub(crate) fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&mut Engine<FileDevice>) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        self.wait_for(|done| Request::Ask(Box::new(move |engine| drop(done.send(question(engine))))))
    }
}

impl Handle {
    fn close(&self) -> Result<(), StoreError> {
        {
            let mut queue = self.shared.lock();
            queue.closed = true;
            queue.wake();
        }
        if std::thread::current().id() == self.thread_id {
            return Ok(());
        }
        // Hold the lock while joining, so that a second caller waits too.
        let mut thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(thread) = thread.take() {
            // `serve` catches panics and stores them in `end`.
            let _ = thread.join();
        }
        match &self.shared.lock().end {
            None | Some(StoreError::Closed) => Ok(()),
            Some(error) => Err(error.clone()),
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::error!(path = %self.shared.path.display(), %error, "the store had stopped after an error");
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Wakes the thread once for all requests that wait. It needs the lock as soon as it runs, so that is released first.
fn wake(mut queue: MutexGuard<'_, Queue>) {
    let has_requests = !queue.requests.is_empty() || !queue.follow_ups.is_empty();
    let is_needed = has_requests && !std::mem::replace(&mut queue.is_woken, true);
    let waker = if is_needed { queue.waker.clone() } else { None };
    drop(queue);
    if let Some(waker) = waker {
        waker.wake();
    }
}

impl Queue {
    fn wake(&self) {
        if let Some(waker) = &self.waker {
            waker.wake();
        }
    }

    fn check(&self) -> Result<(), StoreError> {
        match &self.end {
            Some(end) => Err(end.clone()),
            None if self.closed => Err(StoreError::Closed),
            None => Ok(()),
        }
    }
}

fn thread_error(source: std::io::Error) -> StoreError {
    StoreError::Device { action: "start the store's thread", offset: 0, source: Arc::new(source) }
}

fn open(
    path: &Path,
    key: Option<&DiskKey>,
    options: &OpenOptions,
    queue: QueueKind,
) -> Result<(Arc<Shared>, Engine<FileDevice>), StoreError> {
    let medium = FileMedium::open(path, Access::ReadWrite).map_err(Arc::new)?;
    let device = FileDevice::new(medium, queue).map_err(Arc::new)?;
    let waker = device.waker();
    let runner = Threaded::new(device.waker()).map_err(thread_error)?;
    let engine = Engine::open_with_key(device, key, options, Box::new(runner))?;
    let queue = Mutex::new(Queue { waker: Some(waker), ..Queue::default() });
    Ok((Arc::new(Shared { path: path.to_owned(), queue }), engine))
}

/// Completions of the requests in the engine, by token.
#[derive(Default)]
struct Completions {
    slots: Vec<Option<Completion>>,
    free: Vec<usize>,
    load: Load,
}

enum Completion {
    Commit(OnCommit, usize),
    Read(OnRead),
    /// Token of a local request, and its payload bytes.
    Local(u64, usize),
}

impl Completion {
    fn bytes(&self) -> usize {
        if let Completion::Commit(_, bytes) | Completion::Local(_, bytes) = self { *bytes } else { 0 }
    }
}

impl Completions {
    /// Calls the completion of an event. Returns the event if it is for a local request.
    fn answer(&mut self, mut event: Event) -> Option<Event> {
        let (Event::Committed { token, .. } | Event::Read { token, .. }) = &mut event;
        let completion = self.remove(*token)?;
        if let Completion::Local(own, _) = completion {
            *token = own;
            return Some(event);
        }
        match (event, completion) {
            (Event::Committed { result, .. }, Completion::Commit(done, _)) => done(result),
            (Event::Read { result, .. }, Completion::Read(done)) => done(result),
            _ => unreachable!("an event has the token of its request"),
        }
        None
    }

    fn insert(&mut self, completion: Completion) -> u64 {
        self.load.add(completion.bytes());
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(completion);
        slot as u64
    }

    fn remove(&mut self, token: u64) -> Option<Completion> {
        let completion = self.slots.get_mut(token as usize)?.take()?;
        self.free.push(token as usize);
        self.load.sub(completion.bytes());
        Some(completion)
    }
}

/// Requests that callers wait for. They are kept outside of the closure that may panic, so that they can
/// still be answered.
#[derive(Default)]
struct Held {
    /// Requests that the thread has taken but not given to the engine yet.
    waiting: VecDeque<Request>,
    /// Questions that wait for the device.
    lookups: Vec<Lookup>,
    completions: Completions,
}

/// Runs the store's thread until the store is closed or the engine stops.
fn serve(shared: &Shared, mut engine: Engine<FileDevice>) {
    let mut held = Held::default();
    // The closure also drops the engine, so that a panic in that is caught too.
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let result = run(shared, &mut engine, &mut held);
        drop(engine);
        result
    }));
    let end = match outcome {
        Ok(Ok(())) => StoreError::Closed,
        Ok(Err(error)) => error,
        Err(payload) => {
            let error = StoreError::of_panic(&*payload);
            tracing::error!(path = %shared.path.display(), %error, "the store stops after an error");
            StoreError::Poisoned(Arc::new(error))
        }
    };
    held.refuse_all(shared, &end);
}

impl Held {
    fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.lookups.is_empty()
    }

    /// Takes the requests of the handles. Returns whether the store is being closed.
    fn fetch(&mut self, shared: &Shared) -> bool {
        let mut queue = shared.lock();
        while let Some(request) = queue.follow_ups.pop() {
            self.waiting.push_front(request);
        }
        while let Some(request) = queue.requests.pop_front() {
            self.waiting.push_back(request);
        }
        queue.is_woken = false;
        queue.closed
    }

    /// Answers all requests, present and future, with the reason why the store has stopped.
    fn refuse_all(self, shared: &Shared, end: &StoreError) {
        let left = {
            let mut queue = shared.lock();
            queue.end = Some(end.clone());
            queue.waker = None;
            std::mem::take(&mut queue.follow_ups).into_iter().chain(std::mem::take(&mut queue.requests))
        };
        // A panic in one completion must not prevent the others from being called.
        let refuse_commit =
            |done: OnCommit| drop(catch_unwind(AssertUnwindSafe(|| done(Err(end.clone().into())))));
        let refuse_read =
            |done: OnRead| drop(catch_unwind(AssertUnwindSafe(|| done(Err(end.clone().into())))));
        for completion in self.completions.slots.into_iter().flatten() {
            match completion {
                Completion::Commit(done, _) => refuse_commit(done),
                Completion::Read(done) => refuse_read(done),
                Completion::Local(..) => {}
            }
        }
        for request in self.waiting.into_iter().chain(left) {
            match request {
                Request::Submit(_, done) => refuse_commit(done),
                Request::Read(_, done) => refuse_read(done),
                Request::Ask(_) | Request::LookUp(_) | Request::LocalSubmit(..) | Request::LocalRead(..) => {}
            }
        }
    }
}

fn run(shared: &Shared, engine: &mut Engine<FileDevice>, held: &mut Held) -> Result<(), StoreError> {
    let mut events = Vec::new();
    let mut is_last_checkpoint = false;
    let mut turn_began = Instant::now();
    engine.pace_checkpoints();
    loop {
        if engine.wants_turns() && turn_began.elapsed() >= TURN_EVERY {
            turn_began = Instant::now();
            engine.begin_turn();
        }
        let closed = held.fetch(shared);
        take_in(engine, held)?;
        if closed && held.is_empty() && engine.unfinished() == 0 && !is_last_checkpoint {
            engine.request_last_checkpoint();
            is_last_checkpoint = true;
        }
        if is_last_checkpoint && !engine.has_checkpoint_to_finish() {
            return Ok(());
        }
        let result = if is_last_checkpoint {
            // Sleep only while something is in flight, because no request can wake the thread any more.
            engine.poll(Wait::Event, &mut events)
        } else if engine.wants_rest() {
            let begin = Instant::now();
            let polled = engine.poll_or_sleep(Wait::EventFor(REST_AFTER), &mut events);
            if begin.elapsed() >= REST_AFTER && engine.unfinished() == 0 {
                engine.rest();
            }
            polled
        } else {
            engine.poll_or_sleep(Wait::Event, &mut events)
        };
        events.drain(..).for_each(|event| drop(held.completions.answer(event)));
        result?;
    }
}

/// Passes requests to the engine as far as it has room, and answers queries in between.
fn take_in(engine: &mut Engine<FileDevice>, held: &mut Held) -> Result<(), StoreError> {
    held.lookups.retain_mut(|lookup| !lookup(engine));
    while let Some(request) = held.waiting.front() {
        let bytes = request.bytes();
        if !held.completions.load.has_room(bytes) {
            break;
        }
        let taken = match held.waiting.pop_front() {
            None => break,
            Some(Request::Submit(transaction, done)) => {
                let token = held.completions.insert(Completion::Commit(done, bytes));
                engine.submit(token, transaction)
            }
            Some(Request::Read(request, done)) => {
                let token = held.completions.insert(Completion::Read(done));
                engine.read(token, request)
            }
            Some(Request::LocalSubmit(change, token)) => {
                engine.submit_change(held.completions.insert(Completion::Local(token, bytes)), change)
            }
            Some(Request::LocalRead(request, token)) => {
                engine.read(held.completions.insert(Completion::Local(token, 0)), request)
            }
            Some(Request::LookUp(mut lookup)) => {
                if !lookup(engine) {
                    held.lookups.push(lookup);
                }
                Ok(())
            }
            Some(Request::Ask(question)) => {
                question(engine);
                Ok(())
            }
        };
        match taken {
            Ok(()) => {}
            Err(SubmitError::Store(error)) => return Err(error),
            Err(SubmitError::Busy) => unreachable!("the engine's bound is kept here"),
        }
    }
    Ok(())
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("path", &self.shared.path).finish_non_exhaustive()
    }
}
