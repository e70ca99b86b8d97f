//! The engine: sequences transactions, makes them durable, writes their data in place, and answers reads.
//!
//! One thread owns the engine, and it starts no others. Everything it does follows from calls and from
//! completions of its device, so that the same engine runs in an OSD, in tests and in the simulator.
//!
//! Invariants, with the module that maintains each:
//! - Transactions are sequenced in the order of submission. A record holds consecutive transactions, and one
//!   record is in flight at a time (`commit`).
//! - Data that a record refers to is durable before the record is written, or else verified at open (`commit`,
//!   `torn`).
//! - A block is overwritten in place only after the record of that change is durable (`writeback`).
//! - A checkpoint's index is committed only when everything that it refers to is durable, and either flushed in
//!   place or evicted (`checkpoint`). Only then does the allocator release its freed blocks, and the log its records
//!   up to the oldest evicted block (`eviction`).
//! - A read never sees a transaction that is not durable (`unstable`).
//! - A request that needs a block or a page of the index from the device waits alone (`attempt`).
//! - Superblocks, log and index are verified only between commits (`audit`).
//! - After an error of a write, a flush or the index nothing more is written (`fail`).

mod attempt;
mod audit;
mod bodies;
mod checkpoint;
mod commit;
mod conversion;
mod defrag;
mod discard;
mod eviction;
mod fast_read;
#[cfg(test)]
pub(crate) mod fixture;
#[cfg(test)]
mod hard_disk_tests;
pub(crate) mod log;
pub(crate) mod open;
mod query;
mod read;
mod reshape;
pub mod runner;
mod salvage;
pub(crate) mod scratch;
mod scrub;
#[cfg(test)]
mod split_tests;
mod sums;
mod sweep;
mod throttle;
mod torn;
mod unstable;
mod writeback;

pub use attempt::Attempts;
pub use audit::MetadataDamage;
pub use open::{CreateOptions, OpenOptions};
pub use query::{Capacity, Stat, Usage};
pub use read::{ReadData, ReadRequest};
pub use scrub::ScrubRange;

use crate::alloc::Run;
use crate::device::crypt::Crypt;
use crate::device::fetch::Fetch;
use crate::device::{BufferPool, Completion, Device, Io, Wait};
use crate::error::{ReadError, StoreError, SubmitError, TransactionError};
use crate::fast_write::Change;
use crate::format::superblock::Superblock;
use crate::limits::{BLOCK_BYTES, CHECKPOINT_ENTRIES, QUEUE_BYTES_MAX, QUEUE_TRANSACTIONS_MAX};
use crate::pace::TURN_EVERY;
use crate::state::State;
use crate::txn::Transaction;
use cairn_types::PgId;
use checkpoint::Checkpointing;
use commit::{Commit, Staged};
use discard::Discards;
use log::Log;
use read::Reads;
use runner::IndexRunner;
use slab::Slab;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

/// Completion of a request to the engine.
#[derive(Debug)]
pub enum Event {
    /// A transaction is durable, or was rejected.
    Committed {
        /// Token given to [`Engine::submit`].
        token: u64,
        /// Outcome. A rejected transaction has no effect at all.
        result: Result<(), TransactionError>,
    },
    /// A read has finished.
    Read {
        /// Token given to [`Engine::read`].
        token: u64,
        /// The requested data, or an error.
        result: Result<ReadData, ReadError>,
    },
}

/// Purpose of a queued device operation.
#[derive(Debug)]
enum Purpose {
    /// Data of a staged transaction for newly allocated blocks.
    Direct {
        seq: u64,
        unit: u64,
    },
    /// Flush before a record that refers to newly allocated blocks.
    DataFlush,
    Record {
        offset: u64,
    },
    /// Flush of a record and the data that was written with it.
    RecordFlush,
    /// Of these device blocks.
    WriteBack(std::ops::Range<u64>),
    FastRead(usize),
    Reload,
    /// Reads the evicted block with this entry.
    Sweep {
        number: u64,
    },
    CheckpointFlush,
    Read {
        read: u64,
        piece: usize,
    },
    Discard(Run),
    /// A read for which a lookup was given up.
    Fetch(Arc<Fetch>),
    /// The copy of blocks that are to be moved.
    Copy {
        id: u64,
        offset: u64,
    },
}

/// Counters since open.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// Transactions made durable.
    pub transactions: u64,
    /// Payload bytes of these transactions.
    pub written_bytes: u64,
    /// Records written to the log.
    pub records: u64,
    /// Bytes of these records.
    pub log_bytes: u64,
    /// Bytes written directly to newly allocated blocks.
    pub direct_bytes: u64,
    /// Bytes written in place after they were in the log.
    pub writeback_bytes: u64,
    /// Checkpoints started.
    pub checkpoints: u64,
    /// Flushes, not counting the durable writes of records.
    pub flushes: u64,
    /// Bytes returned by reads.
    pub read_bytes: u64,
    /// How often transactions have waited for a hard disk to catch up with its log on flash.
    pub holds: u64,
}

/// A submitted transaction that is not sequenced yet.
#[derive(Debug)]
struct Queued {
    token: u64,
    change: Change,
    payload_bytes: usize,
    /// `None` before the first one.
    attempts: Option<Attempts>,
    /// Whether [`Engine::look_ahead`] is done with it.
    is_prefetched: bool,
}

/// The open store of one OSD.
///
/// A transaction waits in `queue`. It then gets its number, changes `state`, and waits in `staged` for its data and
/// for room in a record. In `commit` that record is written, and `durable_seq` passes it. Its blocks stay in the log
/// until a checkpoint. Once `failure` is set, all requests fail.
///
/// Debug builds assert the invariants of these stages whenever the engine has done all that it can.
#[derive(Debug)]
pub struct Engine<D: Device> {
    device: Crypt<D>,
    superblock: Superblock,
    state: State,
    log: Log,
    pool: BufferPool,
    runner: Box<dyn IndexRunner>,
    /// Submitted transactions that are not sequenced yet.
    queue: VecDeque<Queued>,
    queue_bytes: usize,
    /// Sequenced transactions that are not in a record yet.
    staged: VecDeque<Staged>,
    bodies: bodies::Bodies,
    /// Log space that the staged transactions need.
    staged_bytes: u64,
    /// Bytes being written to newly allocated blocks.
    arriving_bytes: usize,
    commit: Commit,
    /// Sequence number of the last sequenced transaction.
    last_seq: u64,
    /// Sequence number of the last durable transaction.
    durable_seq: u64,
    unstable: unstable::Unstable,
    checkpointing: Checkpointing,
    conversion: conversion::Conversion,
    /// Whether the first queued transaction waits for space that a checkpoint frees.
    starved: bool,
    writebacks: usize,
    /// See [`crate::limits::DIRTY_BYTES_START`].
    dirty_bytes: usize,
    reload: eviction::Reload,
    /// [`Counters::log_bytes`] from which blocks may be evicted again.
    evicts_from: u64,
    sweep: sweep::Sweep,
    audit: audit::Audit,
    discards: Discards,
    may_discard: bool,
    /// Whether background write-back is active. It continues until little is left.
    is_writing_back: bool,
    /// Whether no transaction has arrived since [`Self::rest`].
    is_resting: bool,
    reads: Reads,
    /// Number of times that freed blocks were released. Until it changes, no block gets another owner.
    releases: u64,
    /// Whether this thread may sleep while a record is written.
    may_wait: bool,
    /// An empty list for the tokens of the next record.
    spare_tokens: Vec<u64>,
    scrubs: BTreeMap<PgId, scrub::Scrub>,
    /// Unfinished moves, by the number of their read.
    moves: BTreeMap<u64, defrag::Move>,
    /// Whether a fetch has completed during this poll. The caller may have an attempt to repeat, and must not sleep.
    has_fetched: bool,
    /// Purposes of the device operations in flight, by tag, each with its number in `queued_ios`.
    purposes: Slab<(Purpose, u64)>,
    /// Number of device operations queued since open.
    queued_ios: u64,
    /// Operations for which the device had no room yet.
    backlog: VecDeque<(u64, Io)>,
    completions: Vec<Completion>,
    events: Vec<Event>,
    failure: Option<StoreError>,
    stops_at_refusal: bool,
    counters: Counters,
}

impl<D: Device> Engine<D> {
    /// Submits a transaction. [`Self::poll`] reports its completion as [`Event::Committed`].
    ///
    /// # Errors
    /// [`SubmitError::Busy`] when too much is waiting already; [`SubmitError::Store`] when the store has
    /// stopped.
    pub fn submit(&mut self, token: u64, transaction: Transaction) -> Result<(), SubmitError> {
        self.submit_change(token, Change::General(transaction))
    }

    /// As [`Self::submit`], for either form of a change.
    ///
    /// # Errors
    /// As [`Self::submit`].
    #[inline(always)]
    pub fn submit_change(&mut self, token: u64, change: Change) -> Result<(), SubmitError> {
        self.check()?;
        let payload_bytes = change.payload_bytes();
        let waiting = self.queue.len() + self.staged.len();
        let is_over = self.queue_bytes + payload_bytes > QUEUE_BYTES_MAX;
        if waiting >= QUEUE_TRANSACTIONS_MAX || (waiting > 0 && is_over) {
            return Err(SubmitError::Busy);
        }
        self.queue_bytes += payload_bytes;
        self.queue.push_back(Queued { token, change, payload_bytes, attempts: None, is_prefetched: false });
        self.is_resting = false;
        Ok(())
    }

    /// Starts to write everything in the log in place, until the next transaction arrives. Call it after a
    /// while without requests.
    pub fn rest(&mut self) {
        (self.is_resting, self.evicts_from) = (true, 0);
        if self.state.dirty_entries() > CHECKPOINT_ENTRIES / 8 {
            self.request_checkpoint();
        }
    }

    /// Whether [`Self::rest`] would find something to do.
    pub fn wants_rest(&self) -> bool {
        !self.is_resting && !self.state.pending.is_empty()
    }

    /// Advances all work, then appends finished requests to `events`. While something is in flight,
    /// [`Wait::Event`] sleeps until a completion arrives or the device's waker is used.
    ///
    /// # Errors
    /// If the store has stopped. Unfinished requests then end with the same error, in `events`.
    pub fn poll(&mut self, wait: Wait, events: &mut Vec<Event>) -> Result<(), StoreError> {
        self.has_fetched = false;
        self.work();
        if self.events.is_empty() && self.failure.is_none() && !self.has_fetched {
            self.reap(if self.is_busy() { wait } else { Wait::No });
            self.work();
        }
        events.append(&mut self.events);
        self.check()
    }

    /// As [`Self::poll`], but also sleeps when nothing is in flight: for a thread that others wake.
    ///
    /// # Errors
    /// As [`Self::poll`].
    pub fn poll_or_sleep(&mut self, wait: Wait, events: &mut Vec<Event>) -> Result<(), StoreError> {
        self.has_fetched = false;
        self.work();
        if self.events.is_empty() && self.failure.is_none() && !self.has_fetched {
            self.reap(if self.wants_turns() && wait != Wait::No { Wait::EventFor(TURN_EVERY) } else { wait });
            self.work();
        }
        events.append(&mut self.events);
        self.check()
    }

    /// As [`Self::poll`], for a caller that watches the device itself. Returns whether an attempt may succeed now.
    pub(crate) fn step(&mut self, events: &mut Vec<Event>) -> Result<bool, StoreError> {
        self.work();
        events.append(&mut self.events);
        self.check().map(|()| std::mem::take(&mut self.has_fetched))
    }

    /// Queues all records from now on, because the thread has other work while they are written.
    pub fn never_wait(&mut self) {
        self.may_wait = false;
    }

    pub(crate) fn device(&self) -> &D {
        self.device.raw()
    }

    pub(crate) fn device_mut(&mut self) -> &mut D {
        self.device.raw_mut()
    }

    /// Number of unfinished transactions, reads and moves.
    pub fn unfinished(&self) -> usize {
        self.queue.len() + self.staged.len() + self.commit.tokens() + self.reads.len() + self.moves.len()
    }

    /// Number of transactions that wait to be sequenced or to be written in a record.
    pub fn queued(&self) -> usize {
        self.queue.len() + self.staged.len()
    }

    /// Bytes of data that count as used, and are not in their place yet.
    pub(crate) fn unwritten_bytes(&self) -> u64 {
        self.usage().dirty_bytes + self.arriving_bytes as u64
    }

    /// Counters since open.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Number of device operations since open before the oldest unfinished one. It grows while the device works, however
    /// long the queue is, and stands still if it never completes one of them.
    pub fn device_progress(&self) -> u64 {
        self.purposes.iter().map(|(_, (_, number))| number - 1).min().unwrap_or(self.queued_ios)
    }

    /// Identity and layout of the store.
    pub fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    /// The device's waker.
    pub fn waker(&self) -> Arc<dyn crate::device::Waker> {
        self.device.raw().waker()
    }

    #[inline(always)]
    fn check(&self) -> Result<(), StoreError> {
        match &self.failure {
            None => Ok(()),
            Some(cause) => Err(StoreError::Poisoned(Arc::new(cause.clone()))),
        }
    }

    /// Whether something is in flight whose completion the device or the index thread will report.
    pub fn is_busy(&self) -> bool {
        self.device.raw().in_flight() > 0 || self.checkpointing.is_committing() || self.audit.is_running()
    }

    /// Does everything that is possible without waiting.
    fn work(&mut self) {
        loop {
            if self.failure.is_some() {
                return;
            }
            // What a completion queues reaches the kernel only with the next poll.
            let submitted = self.queued_ios;
            self.reap(Wait::No);
            if let Some(error) = self.state.index().panicked() {
                self.fail(error.clone());
                return;
            }
            let before = self.progress();
            self.sequence();
            self.step_moves();
            self.step_commit();
            self.step_conversion();
            self.step_checkpoint();
            if self.audit.is_active {
                self.step_audit();
            }
            self.step_reload();
            self.write_back();
            self.discard();
            self.step_reads();
            self.drain_backlog();
            if self.progress() == before && self.queued_ios == submitted {
                return self.assert_invariants();
            }
        }
    }

    /// A value that changes with every step that may allow another one.
    fn progress(&self) -> (u64, u64, u64, usize, usize) {
        (
            self.queued_ios + self.state.pending.evicted().numbers().start,
            self.durable_seq,
            self.last_seq,
            self.events.len() + self.queue.len() + self.backlog.len() + self.sweep_progress(),
            self.checkpointing.step(),
        )
    }

    fn reap(&mut self, wait: Wait) {
        let mut completions = std::mem::take(&mut self.completions);
        if let Err(source) = self.device.poll(wait, &mut completions) {
            self.fail_to("wait for the device", 0, source);
        }
        for completion in completions.drain(..) {
            self.complete(completion);
        }
        self.completions = completions;
    }

    fn complete(&mut self, Completion { tag, buf, result }: Completion) {
        let Some((purpose, _)) = self.purposes.try_remove(tag as usize) else { return };
        match purpose {
            Purpose::Direct { seq, unit } => {
                if self.wrote("write data", unit * BLOCK_BYTES, result) {
                    self.data_arrived(seq, unit);
                }
            }
            Purpose::DataFlush => {
                if self.flushed(result) {
                    self.data_flushed();
                }
            }
            Purpose::Record { offset } => {
                if self.wrote("write the log", offset, result) {
                    self.record_written();
                }
            }
            Purpose::RecordFlush => {
                if self.flushed(result) {
                    self.recorded();
                }
            }
            Purpose::FastRead(read) => match result {
                Ok(()) => self.end_fast_read(read, buf.expect("a read returns its buffer")),
                Err(error) => self.fail_fast_read(read, error),
            },
            Purpose::WriteBack(due) => {
                self.writebacks -= 1;
                if self.wrote("write data", due.start * BLOCK_BYTES, result) {
                    // Backwards, so that the next blocks get adjacent frames again.
                    due.rev().for_each(|unit| self.state.pending.written(unit));
                }
            }
            Purpose::Sweep { number } => self.sweep_read(number, result.ok().and(buf)),
            Purpose::Reload => self.reload_read(buf, result),
            Purpose::CheckpointFlush => {
                if self.flushed(result) {
                    self.checkpoint_flushed();
                }
            }
            Purpose::Read { read, piece } => self.piece_read(read, piece, buf, result),
            Purpose::Fetch(fetch) => {
                self.has_fetched = true;
                fetch.get_or_init(|| result.ok().and(buf).map(|buf| buf.to_vec()));
            }
            Purpose::Copy { id, offset } => {
                if self.wrote("write data", offset, result) {
                    self.moves.entry(id).and_modify(|of| of.writing -= 1);
                }
            }
            Purpose::Discard(run) => {
                if let Err(error) = result {
                    // The blocks are free all the same; only the medium keeps the space.
                    tracing::warn!(?run, %error, "cannot discard freed blocks");
                }
                self.medium_discarded(run);
            }
        }
    }

    /// Whether a write succeeded. A failure stops the store.
    #[inline(always)]
    fn wrote(&mut self, action: &'static str, offset: u64, result: io::Result<()>) -> bool {
        if let Err(source) = result {
            self.fail_to(action, offset, source);
        }
        self.failure.is_none()
    }

    #[cold]
    fn fail_to(&mut self, action: &'static str, offset: u64, source: io::Error) {
        self.fail(StoreError::Device { action, offset, source: Arc::new(source) });
    }

    /// Whether a flush succeeded. A failure stops the store.
    fn flushed(&mut self, result: io::Result<()>) -> bool {
        match result {
            Ok(()) => self.failure.is_none(),
            Err(source) => {
                self.fail(StoreError::Flush(Arc::new(source)));
                false
            }
        }
    }

    /// Stops the store for good. Nothing more is written, and all unfinished requests fail.
    pub(crate) fn fail(&mut self, cause: StoreError) {
        if self.failure.is_some() {
            return;
        }
        tracing::error!(%cause, "the store stops after an error");
        self.failure = Some(cause.clone());
        let poisoned = StoreError::Poisoned(Arc::new(cause));
        let queued = self.queue.drain(..).map(|queued| queued.token);
        let staged = self.staged.drain(..).filter_map(|staged| staged.token);
        let mut tokens: Vec<u64> = self.commit.take_tokens();
        tokens.extend(staged);
        tokens.extend(queued);
        for token in tokens {
            self.events
                .push(Event::Committed { token, result: Err(TransactionError::Store(poisoned.clone())) });
        }
        for token in self.reads.take_tokens() {
            self.events.push(Event::Read { token, result: Err(ReadError::Store(poisoned.clone())) });
        }
        (self.queue_bytes, self.bodies) = Default::default();
        self.discards = Discards::default();
        self.backlog.clear();
        self.moves.clear();
    }

    #[inline(never)]
    fn queue_io(&mut self, purpose: Purpose, io: Io) {
        self.queue_frequent_io(purpose, io);
    }

    #[inline(always)]
    fn queue_frequent_io(&mut self, purpose: Purpose, io: Io) {
        self.queued_ios += 1;
        // All writers wait for these, and one scattered read may have queued hundreds.
        let is_urgent = matches!(purpose, Purpose::Record { .. } | Purpose::RecordFlush | Purpose::DataFlush);
        let tag = self.purposes.insert((purpose, self.queued_ios)) as u64;
        if self.backlog.is_empty() && self.device.raw().room() > 0 {
            self.device.submit(tag, io);
        } else if is_urgent {
            self.backlog.push_front((tag, io));
        } else {
            self.backlog.push_back((tag, io));
        }
    }

    fn drain_backlog(&mut self) {
        while self.device.raw().room() > 0 {
            let Some((tag, io)) = self.backlog.pop_front() else { return };
            self.device.submit(tag, io);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::txn::{Edit, Op};
    use fixture::PG;
    use std::ops::Bound;

    #[test]
    fn a_panic_in_the_index_stops_the_store() {
        let (mut engine, _) = fixture::store(16 << 20);
        fixture::commit(&mut engine, vec![Op::edit(PG, fixture::object("object"), Edit::Touch)]);
        fixture::checkpoint(&mut engine);
        let snapshot = engine.state.index().snapshot().unwrap();
        snapshot.each_head(Bound::Unbounded, |_| panic!("a page of no kind")).unwrap_err();
        engine.submit(2, Transaction { ops: vec![Op::RemoveCollection(PG)] }).unwrap();
        let mut events = Vec::new();
        let error = engine.poll(Wait::Event, &mut events).unwrap_err();
        assert!(matches!(error, StoreError::Poisoned(_)) && error.to_string().contains("no kind"), "{error}");
        assert!(matches!(&events[..], [Event::Committed { token: 2, result: Err(_) }]), "{events:?}");
    }
}
