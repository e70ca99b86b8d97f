//! Connection between the core and the store. It submits transactions and queries in order, and delivers all
//! pending results at once.

use crate::core::{Query, QueryAnswer, QueryToken, Usage};
use crate::persist::{Answering, MapsKept, Purpose, Reading, Step, Writer, look, sweep};
use cairn_store::{ReadData, ReadError, Reader, Store, StoreError, Transaction, TransactionError};
use cairn_types::PgId;
use parking_lot::Mutex;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use tokio::io::{Interest, unix::AsyncFd};
use tokio::sync::Notify;

/// Result from the store.
#[derive(Debug)]
pub enum StoreCompletion {
    /// A transaction is durable.
    Durable(Purpose),
    /// A query was answered.
    Queried(QueryToken, Box<QueryAnswer>),
    /// Usage of the store.
    Usage(Usage),
    /// Transaction that deletes the next part of a removed group; `None` if nothing is left.
    Sweep(PgId, Option<Transaction>),
    /// The store has stopped, or a required write failed.
    Failed(String),
}

/// Queue of results. The store's thread fills it and the runtime's thread drains it. One wake-up covers all
/// pending results.
#[derive(Debug, Default)]
pub struct Inbox {
    completions: Mutex<Vec<StoreCompletion>>,
    pub wake: Notify,
}

impl Inbox {
    fn put(&self, completion: StoreCompletion) {
        let is_first = {
            let mut waiting = self.completions.lock();
            waiting.push(completion);
            waiting.len() == 1
        };
        if is_first {
            self.wake.notify_one();
        }
    }
}

/// Driver's access to the store. The core bounds what is in flight, when it admits operations.
pub struct Disk {
    store: Store,
    reader: Option<Reader>,
    inbox: Arc<Inbox>,
    pub writer: Writer,
    /// Requests whose results have not been taken. Each has one, also if the store has stopped.
    unanswered: usize,
    /// Whether transactions leave the store asleep until [`Disk::go_on`].
    held_back: bool,
}

impl Disk {
    pub fn new(store: Store, writer: Writer) -> Disk {
        Disk { store, reader: None, inbox: Arc::default(), writer, unanswered: 0, held_back: false }
    }

    /// Reads on this thread from now on. Returns a descriptor that becomes readable when there are
    /// [`Disk::completions`], if one is needed.
    pub fn start_reader(&mut self) -> std::io::Result<Option<AsyncFd<OwnedFd>>> {
        let reader = Reader::of(&self.store);
        let fd = reader.as_ref().and_then(Reader::fd).map(|fd| fd.try_clone_to_owned()).transpose()?;
        // SAFETY: the descriptor is owned, so it stays open while it is registered.
        let fd =
            fd.map(|fd| unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }).transpose()?;
        self.reader = reader;
        Ok(fd)
    }

    /// Closes the reader, which keeps the device open.
    pub fn stop_reader(&mut self) {
        self.reader = None;
    }

    pub fn inbox(&self) -> Arc<Inbox> {
        self.inbox.clone()
    }

    /// The store, and an index of the maps in it.
    pub fn stored_maps(&self) -> (Store, MapsKept) {
        (self.store.clone(), self.writer.maps.clone())
    }

    /// Submits a transaction. [`StoreCompletion::Durable`] returns its purpose.
    pub fn commit(&mut self, (transaction, purpose): (Transaction, Purpose)) {
        let inbox = self.begin();
        let done = move |result| inbox.put(committed(result, purpose));
        let submitted = match self.held_back {
            true => self.store.submit_quietly(transaction, done),
            false => self.store.submit(transaction, done),
        };
        if let Err(error) = submitted {
            self.inbox.put(failed(error));
        }
    }

    /// Upgrades the store before later transactions. A failure stops it, which those report.
    pub fn upgrade(&mut self) {
        let _ = self.store.query(|engine| engine.upgrade(), drop);
    }

    /// Continues the deletion of a removed group.
    pub fn sweep(&mut self, pgid: PgId) {
        let inbox = self.begin();
        let done = move |swept: Result<Result<_, _>, _>| {
            inbox.put(
                swept.and_then(|next| next).map_or_else(failed, |next| StoreCompletion::Sweep(pgid, next)),
            );
        };
        let _ = self.store.look_up(move |engine| sweep(engine, pgid), done);
    }

    pub fn ask(&mut self, token: QueryToken, pgid: PgId, query: Query) {
        let (inbox, answering) = (self.begin(), Answering::new(pgid, query));
        match (answering.plain_reads(), &mut self.reader) {
            (Some((mut reads, reading)), Some(reader)) if reads.len() == 1 => {
                let store = self.store.clone();
                let done = move |result| proceed(&store, reading.finish(vec![result]), token, inbox);
                if reader.read(reads.remove(0), done) {
                    // The reads of all frames that have arrived start together.
                    self.inbox.wake.notify_one();
                }
            }
            (Some((reads, reading)), _) => read(&self.store, reads, reading, token, inbox),
            (None, _) => step(&self.store, answering, token, inbox),
        }
    }

    pub fn ask_usage(&mut self) {
        let inbox = self.begin();
        let _ =
            self.store.query(look, move |usage| inbox.put(usage.map_or_else(failed, StoreCompletion::Usage)));
    }

    /// Counts a request, and returns the place for its result.
    fn begin(&mut self) -> Arc<Inbox> {
        self.unanswered += 1;
        self.inbox.clone()
    }

    /// Returns whether all requests have been answered.
    pub fn is_idle(&self) -> bool {
        self.unanswered == 0
    }

    /// Does not wake the store for later transactions until [`Disk::go_on`].
    pub fn hold_back(&mut self) {
        self.held_back = true;
    }

    /// Wakes the store for the transactions that were held back.
    pub fn go_on(&mut self) {
        self.held_back = false;
        self.store.wake();
    }

    /// Starts queued reads, and returns all pending results.
    pub fn completions(&mut self) -> Vec<StoreCompletion> {
        self.reader.iter_mut().for_each(Reader::poll);
        let completions = std::mem::take(&mut *self.inbox.completions.lock());
        self.unanswered -= completions.len();
        completions
    }
}

fn failed(error: StoreError) -> StoreCompletion {
    StoreCompletion::Failed(error.to_string())
}

/// Result of a transaction. A rejected one is fatal: it was already replicated, so this copy cannot continue
/// without it.
fn committed(result: Result<(), TransactionError>, purpose: Purpose) -> StoreCompletion {
    match result {
        Ok(()) => StoreCompletion::Durable(purpose),
        Err(error) => StoreCompletion::Failed(error.to_string()),
    }
}

/// Runs one step of a query, and then the following ones.
fn step(store: &Store, answering: Answering, token: QueryToken, inbox: Arc<Inbox>) {
    let next = store.clone();
    let done = move |step: Result<Result<Step, StoreError>, StoreError>| {
        proceed(&next, step.and_then(|step| step), token, inbox)
    };
    // If the store has stopped, `done` is called with an error.
    let _ = store.look_up(move |engine| answering.clone().step(engine), done);
}

/// Acts on the result of a step.
fn proceed(store: &Store, step: Result<Step, StoreError>, token: QueryToken, inbox: Arc<Inbox>) {
    match step {
        Ok(Step::Done(answer)) => inbox.put(StoreCompletion::Queried(token, Box::new(answer))),
        Ok(Step::Again(answering)) => self::step(store, answering, token, inbox),
        Ok(Step::Read(reads, reading)) => read(store, reads, reading, token, inbox),
        Err(error) => inbox.put(failed(error)),
    }
}

/// Pending reads for one query.
struct Gathering {
    reading: Reading,
    got: Vec<Option<Result<ReadData, ReadError>>>,
    left: usize,
}

fn read(
    store: &Store,
    reads: Vec<cairn_store::ReadRequest>,
    reading: Reading,
    token: QueryToken,
    inbox: Arc<Inbox>,
) {
    let got = reads.iter().map(|_| None).collect();
    let gathering = Arc::new(Mutex::new(Some(Gathering { reading, got, left: reads.len() })));
    let next = store.clone();
    let arrived = move |at: usize, result: Result<ReadData, ReadError>| {
        let mut slot = gathering.lock();
        let Some(gathering) = slot.as_mut() else { return };
        gathering.got[at] = Some(result);
        gathering.left -= 1;
        if gathering.left > 0 {
            return;
        }
        let Some(whole) = slot.take() else { return };
        drop(slot);
        let got = whole.got.into_iter().flatten().collect();
        proceed(&next, whole.reading.finish(got), token, inbox.clone());
    };
    let arrived = Arc::new(arrived);
    for (at, request) in reads.into_iter().enumerate() {
        let done = arrived.clone();
        if let Err(error) = store.read(request, move |result| done(at, result)) {
            arrived(at, Err(error.into()));
        }
    }
}
