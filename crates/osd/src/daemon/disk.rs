//! Connection between the core and the store, which runs on the same thread.
//!
//! Requests only wake the store's task. It runs behind the tasks that are ready already, so all frames that have arrived
//! share a record, and messages to replicas leave before the local write.

use crate::core::{Event, Query, QueryAnswer, QueryToken, Usage};
use crate::object::ReadNeeded;
use crate::persist::{Answering, MapsKept, Purpose, Reading, Step, Writer, look, read_result, sweep};
use cairn_store::device::Waker;
use cairn_store::{Change, LocalStore, ReadData, ReadError, ReadRequest, Store, StoreError, Transaction};
use cairn_types::{Level, PgId};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// Wakes the task that gives the store its turns.
#[derive(Debug, Default)]
pub struct StoreTask(pub OnceLock<std::task::Waker>);

impl Waker for StoreTask {
    fn wake(&self) {
        // A task that has not run yet will do so anyway.
        self.0.get().into_iter().for_each(std::task::Waker::wake_by_ref);
    }
}

/// Result of a query to the store.
#[derive(Debug)]
enum StoreCompletion {
    Queried(QueryToken, Box<QueryAnswer>),
    Usage(Usage),
    /// Transaction that deletes the next part of a removed group; `None` if nothing is left.
    Sweep(PgId, Option<Transaction>),
    /// The store has stopped.
    Failed(String),
}

/// Results that completions leave during a turn of the store.
#[derive(Debug, Default)]
struct Inbox(Mutex<Vec<StoreCompletion>>);

impl Inbox {
    fn put(&self, completion: StoreCompletion) {
        self.0.lock().push(completion);
    }
}

/// Driver's access to the store. The core bounds what is in flight, when it admits operations.
pub struct Disk {
    pub store: LocalStore,
    pub writer: Writer,
    task: Arc<StoreTask>,
    /// Whether the task was woken since its last turn.
    pub is_woken: bool,
    /// Purposes of the transactions that are not durable yet, in order.
    writes: VecDeque<Purpose>,
    /// Number of reads and queries whose results have not been taken.
    unanswered: usize,
    inbox: Arc<Inbox>,
    finished: Vec<cairn_store::Event>,
}

impl Disk {
    pub fn new(store: LocalStore, task: Arc<StoreTask>, writer: Writer) -> Disk {
        let (writes, inbox, finished) = Default::default();
        Disk { store, writer, task, is_woken: false, writes, unanswered: 0, inbox, finished }
    }

    /// The store, and an index of the maps in it.
    pub fn stored_maps(&self) -> (Store, MapsKept) {
        (self.store.handle().clone(), self.writer.maps.clone())
    }

    pub fn commit(&mut self, (transaction, purpose): (Transaction, Purpose)) {
        self.commit_change((Change::General(transaction), purpose));
    }

    pub fn commit_change(&mut self, (change, purpose): (Change, Purpose)) {
        self.writes.push_back(purpose);
        self.store.submit(0, change);
        self.wake();
    }

    /// Upgrades the store before later transactions. A failure stops it, which those report.
    pub fn upgrade(&mut self, level: Level) {
        self.store.after_queued(move |engine| drop(engine.upgrade_to(level)));
        self.wake();
    }

    /// Continues the deletion of a removed group.
    pub fn sweep(&mut self, pgid: PgId) {
        let inbox = self.begin().clone();
        let done = move |swept: Result<Result<_, _>, _>| {
            inbox.put(
                swept.and_then(|next| next).map_or_else(failed, |next| StoreCompletion::Sweep(pgid, next)),
            );
        };
        let _ = self.store.handle().look_up(move |engine| sweep(engine, pgid), done);
    }

    pub fn ask(&mut self, token: QueryToken, pg: PgId, query: Query) {
        self.begin();
        if let Query::Reads { object, needed } = &query
            && let [ReadNeeded::Data { offset, len }] = needed[..]
        {
            return self
                .store
                .read(token.0, ReadRequest { pg, object: object.clone(), offset, len, bypass_cache: false });
        }
        let (store, inbox, answering) = (self.store.handle(), self.inbox.clone(), Answering::new(pg, query));
        match answering.fast_reads() {
            Some((reads, reading)) => read(store, reads, reading, token, inbox),
            None => step(store, answering, token, inbox),
        }
    }

    pub fn ask_usage(&mut self) {
        let inbox = self.begin().clone();
        self.store.after_queued(move |engine| inbox.put(StoreCompletion::Usage(look(engine))));
    }

    /// Counts a query, and returns the place for its result.
    fn begin(&mut self) -> &Arc<Inbox> {
        self.unanswered += 1;
        self.wake();
        &self.inbox
    }

    fn wake(&mut self) {
        if !std::mem::replace(&mut self.is_woken, true) {
            self.task.wake();
        }
    }

    /// Returns whether all requests have been answered.
    pub fn is_idle(&self) -> bool {
        self.unanswered == 0 && self.writes.is_empty()
    }

    /// Lets the store work, and appends its results for the core. Returns the time by which it needs the next turn.
    pub fn turn(&mut self, now: Instant, events: &mut VecDeque<Event>) -> Result<Option<Instant>, String> {
        self.is_woken = false;
        let mut finished = std::mem::take(&mut self.finished);
        let due = self.store.turn(now, &mut finished).map_err(|error| last_words(&error))?;
        for event in finished.drain(..) {
            match event {
                cairn_store::Event::Committed { result, .. } => {
                    // It was already replicated, so this copy cannot continue without it.
                    result.map_err(|error| error.to_string())?;
                    self.committed(events);
                }
                cairn_store::Event::Read { token, result: Ok(read) } => {
                    if !matches!(events.back(), Some(Event::DataRead(_))) {
                        events.push_back(Event::DataRead(Vec::with_capacity(self.unanswered.min(64))));
                    }
                    if let Some(Event::DataRead(all)) = events.back_mut() {
                        all.push((QueryToken(token), read));
                    }
                    self.unanswered -= 1;
                }
                cairn_store::Event::Read { token, result } => {
                    self.unanswered -= 1;
                    let answer =
                        QueryAnswer::Reads([read_result(result).map_err(|error| last_words(&error))?].into());
                    events.push_back(Event::Queried { token: QueryToken(token), answer });
                }
            }
        }
        self.finished = finished;
        let completions = std::mem::take(&mut *self.inbox.0.lock());
        self.unanswered -= completions.len();
        for completion in completions {
            match completion {
                StoreCompletion::Queried(token, answer) => {
                    events.push_back(Event::Queried { token, answer: *answer })
                }
                StoreCompletion::Usage(usage) => {
                    events.push_back(Event::Usage(usage.within(self.store.room_bytes())))
                }
                StoreCompletion::Sweep(pgid, Some(next)) => self.commit((next, Purpose::Removal(pgid))),
                StoreCompletion::Sweep(pgid, None) => events.push_back(Event::PgRemoved { pgid }),
                StoreCompletion::Failed(why) => return Err(why),
            }
        }
        Ok(due)
    }

    fn committed(&mut self, events: &mut VecDeque<Event>) {
        match (self.writes.pop_front().expect("each transaction has a purpose"), events.back_mut()) {
            (Purpose::Pg(pgid, token), Some(Event::PersistedAll(all))) => all.push((pgid, token)),
            (Purpose::Pg(pgid, token), _) => {
                let mut all = Vec::with_capacity(1 + self.writes.len());
                all.push((pgid, token));
                events.push_back(Event::PersistedAll(all));
            }
            (Purpose::Superblock, _) => events.push_back(Event::SuperblockSaved),
            (Purpose::Shelf, _) => events.push_back(Event::ShelfPersisted),
            (Purpose::Maps, _) => {}
            (Purpose::Removal(pgid), _) => self.sweep(pgid),
        }
    }
}

fn failed(error: StoreError) -> StoreCompletion {
    StoreCompletion::Failed(last_words(&error))
}

/// Why an OSD ends whose store has failed.
pub(super) fn last_words(error: &StoreError) -> String {
    match error {
        StoreError::Poisoned(cause) => last_words(cause),
        StoreError::Damaged(damage) => format!("the store is damaged: {damage}; {}", cairn_store::DISK_FAULT),
        _ if error.is_disk_fault() => format!("{error}; {}", cairn_store::DISK_FAULT),
        _ => error.to_string(),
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

fn read(store: &Store, reads: Vec<ReadRequest>, reading: Reading, token: QueryToken, inbox: Arc<Inbox>) {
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
