//! Sequencing and group commit.

use super::unstable::WHOLE;
use super::{Engine, Event, Purpose};
use crate::canary::Canary;
use crate::device::{AlignedBuf, Device, Io};
use crate::error::{StoreError, TransactionError};
use crate::fast_write::{Change, FastWrite};
use crate::format::codec::Put;
use crate::format::features::Features;
use crate::format::mutation::Mutation;
use crate::format::record::HEADER_BYTES;
use crate::limits::{BLOCK_BYTES, IO_BYTES_MAX, RECORD_BYTES_MAX, REPLAY_BYTES_MAX, record_bytes_max};
use crate::state::{Misfit, Plan, PlanError};
use bytes::Bytes;
use smallvec::SmallVec;
use std::sync::Arc;

/// Data being written to newly allocated blocks, in bytes. Above this limit nothing more is sequenced.
const ARRIVING_BYTES_MAX: usize = 64 << 20;

/// Data that may still be on its way to the device when its record is written, in bytes. All transactions of the
/// record wait for it.
const AWAITED_BYTES_MAX: usize = 1 << 20;
/// Most buffers that are kept for reuse, and their longest capacity in elements.
const SPARE_MAX: usize = 64;
const SPARE_LEN_MAX: usize = 1 << 10;

/// Empty buffers for reuse.
#[derive(Debug, Default)]
pub struct Spare {
    bodies: Vec<Vec<u8>>,
    group: Group,
}

/// Encoded mutations of a transaction. Their payload is beside them, so that it is copied only into the record.
#[derive(Debug)]
struct Body {
    /// Length of the mutations, then the mutations without payload.
    encoded: Vec<u8>,
    /// The position in `encoded` before which a payload belongs, its first device block, and the payload.
    payloads: SmallVec<(usize, u64, Bytes), 1>,
    len: usize,
}

impl Body {
    fn new(mut encoded: Vec<u8>, capacity: usize) -> Self {
        encoded.clear();
        encoded.reserve_exact(capacity);
        encoded.put_u32(0);
        Body { encoded, payloads: SmallVec::new(), len: 0 }
    }

    fn put(&mut self, mutation: &Mutation) {
        if let Some(payload) = mutation.encode_head(&mut self.encoded)
            && let Mutation::Map { unit, .. } = mutation
        {
            self.len += payload.len();
            self.payloads.push((self.encoded.len(), *unit, payload.clone()));
        }
    }

    fn finish(mut self) -> Self {
        self.len += self.encoded.len();
        let len = (self.len - 4) as u32;
        self.encoded[..4].copy_from_slice(&len.to_le_bytes());
        self
    }

    /// Copies everything to the front of `out`.
    fn copy_to(&self, mut out: &mut [u8]) {
        let mut put = |part: &[u8]| {
            let (front, rest) = std::mem::take(&mut out).split_at_mut(part.len());
            front.copy_from_slice(part);
            out = rest;
        };
        let mut done = 0;
        for (place, _, payload) in &self.payloads {
            put(&self.encoded[done..*place]);
            put(payload);
            done = *place;
        }
        put(&self.encoded[done..]);
    }

    /// Visits the device blocks of the payload, each with its offset in the copy.
    fn each_block(&self, mut visit: impl FnMut(u64, usize)) {
        let mut before = 0;
        for (place, first, payload) in &self.payloads {
            for unit in *first..first + payload.len() as u64 / BLOCK_BYTES {
                visit(unit, place + before);
                before += BLOCK_BYTES as usize;
            }
        }
    }
}

/// A sequenced transaction that is not in a record yet.
#[derive(Debug)]
pub struct Staged {
    /// `None` for the engine's own.
    pub token: Option<u64>,
    seq: u64,
    body: Body,
    /// Log space that it needs if it gets a record of its own.
    record_bytes: u64,
    payload_bytes: usize,
    /// Number of unfinished writes to newly allocated blocks.
    arriving: usize,
    flush: Flush,
    keys: SmallVec<Bytes, 2>,
}

/// When the data that a transaction writes to newly allocated blocks becomes durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Flush {
    /// It is, or there is none.
    Done,
    BeforeRecord,
    /// By the flush that makes the record durable. The transaction has [`Mutation::Unflushed`].
    WithRecord,
}

/// Transactions that one record makes durable.
#[derive(Debug, Default)]
pub struct Group {
    tokens: Vec<u64>,
    keys: Vec<Bytes>,
    last_seq: u64,
    payload_bytes: usize,
    /// If a flush is to follow: the number of writes that it waits for, including that of the record.
    before_flush: Option<usize>,
}

/// Current activity of the log.
#[derive(Debug, Default)]
pub enum Commit {
    #[default]
    Idle,
    /// Flushes the data of the first staged transactions, up to this one.
    FlushingData { last_seq: u64 },
    /// Writes a record, and flushes it if it has data beside it.
    Recording(Group),
}

impl Commit {
    pub fn tokens(&self) -> usize {
        if let Commit::Recording(group) = self { group.tokens.len().max(1) } else { 0 }
    }

    pub fn take_tokens(&mut self) -> Vec<u64> {
        match std::mem::take(self) {
            Commit::Recording(group) => group.tokens,
            _ => Vec::new(),
        }
    }
}

impl<D: Device> Engine<D> {
    /// Maximum length of the body of one transaction, in bytes.
    pub(super) fn body_bytes_max(&self) -> usize {
        record_bytes_max(self.log.usage().1)
    }

    /// Sequences as many queued transactions as the limits allow.
    pub(super) fn sequence(&mut self) {
        while !self.queue.is_empty() && !self.starved && self.failure.is_none() {
            let is_full = self.staged_bytes >= 2 * RECORD_BYTES_MAX as u64
                || self.arriving_bytes >= ARRIVING_BYTES_MAX
                || self.state.pending.bytes() >= self.dirty_bounds().1
                || self.is_throttled()
                || self.awaits_checkpoint()
                || self.waits_for_sweep();
            if is_full {
                return;
            }
            let most = self.body_bytes_max();
            if let Change::Fast(write) = &self.queue[0].change
                && let Some(plan) = self.state.plan_fast_write(write, most)
            {
                if self.stage(plan) {
                    continue;
                }
                return;
            }
            let first = &mut self.queue[0];
            let (token, payload_bytes, mut attempts) =
                (first.token, first.payload_bytes, std::mem::take(&mut first.attempts));
            let result = self.attempt(&mut attempts, |engine| {
                engine.state.plan(engine.queue[0].change.generalize(), most)
            });
            self.queue[0].attempts = attempts;
            let Some(result) = result else { return self.look_ahead() };
            let plan = match result {
                Ok(plan) => plan,
                Err(PlanError::AfterCheckpoint) => {
                    if self.hurry_discards() {
                        continue;
                    }
                    self.starved = true;
                    return;
                }
                Err(PlanError::Refused(error)) => {
                    let cause = StoreError::Refused(Arc::new(error.clone()));
                    self.refuse(token, payload_bytes, error);
                    if self.stops_at_refusal {
                        return self.fail(cause);
                    }
                    continue;
                }
            };
            if !self.stage(plan) {
                return;
            }
        }
    }

    /// Carries out the plan of the first queued transaction. Returns whether that was possible.
    fn stage(&mut self, mut plan: Plan) -> bool {
        if !self.log_has_room(plan.record_bytes) {
            self.state.abandon(plan);
            return false;
        }
        let flush = if plan.direct.is_empty() {
            Flush::Done
        } else if plan.spoils || self.superblock.features.incompat & Features::LEVEL_3 == 0 {
            Flush::BeforeRecord
        } else {
            plan.mutations.insert(0, Mutation::Unflushed);
            Flush::WithRecord
        };
        let Some(queued) = self.queue.pop_front() else { return false };
        let fast_write = if let Change::Fast(write) = &queued.change { Some((&plan, write)) } else { None };
        let body = match self.apply(&plan.mutations, fast_write, plan.record_bytes - plan.logged_bytes) {
            Ok(body) => body,
            Err(error) => {
                self.queue.push_front(queued);
                self.fail(error);
                return false;
            }
        };
        self.state.checked.release_merged();
        let (token, payload_bytes) = (queued.token, queued.payload_bytes);
        if plan.mutations.capacity() <= SPARE_LEN_MAX {
            plan.mutations.clear();
            self.state.spare_mutations = plan.mutations;
        }
        let seq = self.last_seq;
        for key in &plan.keys {
            self.unstable.insert(key, seq, plan.written.clone().unwrap_or(WHOLE));
        }
        if Canary::EarlyReuse.is_on() {
            self.state.release_freed();
        }
        let mut arriving = 0;
        for (unit, data) in plan.direct {
            self.counters.direct_bytes += data.len() as u64;
            for (at, piece) in (0..data.len()).step_by(IO_BYTES_MAX).enumerate() {
                let piece = data.slice(piece..data.len().min(piece + IO_BYTES_MAX));
                let unit = unit + (at * IO_BYTES_MAX) as u64 / BLOCK_BYTES;
                let buf = self.device.write_buf(&piece);
                self.arriving_bytes += piece.len();
                self.state.arriving.insert(unit, piece);
                self.queue_io(
                    Purpose::Direct { seq, unit },
                    Io::Write { offset: unit * BLOCK_BYTES, buf, durable: false },
                );
                arriving += 1;
            }
        }
        let record_bytes = self.log.record_bytes(body.len);
        self.staged_bytes += record_bytes;
        let keys = plan.keys;
        self.staged.push_back(Staged {
            token: Some(token),
            seq,
            body,
            record_bytes,
            payload_bytes,
            arriving,
            flush,
            keys,
        });
        true
    }

    /// Sequences mutations of the engine itself, whose data is written but not flushed. Returns `false` if the log
    /// has no room for them.
    pub(super) fn sequence_own(&mut self, mutations: &[Mutation]) -> bool {
        let bytes = crate::size::record_bytes(mutations);
        if !self.log_has_room(bytes) {
            return false;
        }
        if let Ok(body) = self.apply(mutations, None, bytes).map_err(|error| self.fail(error)) {
            let (seq, record_bytes, keys) = (self.last_seq, self.log.record_bytes(body.len), SmallVec::new());
            self.staged_bytes += record_bytes;
            self.staged.push_back(Staged {
                token: None,
                seq,
                body,
                record_bytes,
                payload_bytes: 0,
                arriving: 0,
                flush: Flush::BeforeRecord,
                keys,
            });
        }
        true
    }

    /// Whether the log has room for one more transaction and everything staged. A checkpoint cannot make it later,
    /// because it waits for what is staged.
    fn log_has_room(&self, body_bytes: usize) -> bool {
        let longest = self.log.record_bytes(self.body_bytes_max());
        self.log.replay_bytes() < REPLAY_BYTES_MAX
            && self.log.has_room_for_all(self.staged_bytes + self.log.record_bytes(body_bytes), longest)
    }

    /// Applies and encodes the next transaction: its mutations, then the rest of a fast-path write.
    fn apply(
        &mut self,
        mutations: &[Mutation],
        fast_write: Option<(&Plan, &FastWrite)>,
        encoded_bytes: usize,
    ) -> Result<Body, StoreError> {
        let seq = self.last_seq + 1;
        // Never expected: the plan was made for exactly this state.
        let failed = |misfit| match misfit {
            Misfit::Store(error) => error,
            Misfit::Contradiction(why) => {
                StoreError::Damaged(crate::error::Damage::Record { seq, offset: 0, why })
            }
        };
        let mut body = Body::new(self.spare.bodies.pop().unwrap_or_default(), encoded_bytes);
        for mutation in mutations {
            body.put(mutation);
            self.state.apply(mutation, seq).map_err(failed)?;
        }
        if let Some((plan, write)) = fast_write {
            self.state.finish_fast_write(plan, write, &mut body.encoded).map_err(failed)?;
        }
        self.last_seq = seq;
        Ok(body.finish())
    }

    pub(super) fn assert_invariants(&self) {
        if !cfg!(debug_assertions) || self.failure.is_some() {
            return;
        }
        let recorded = self.last_seq - self.staged.len() as u64;
        assert!(
            self.staged.iter().map(|staged| staged.seq).eq(recorded + 1..=self.last_seq),
            "the staged transactions are the last ones, in order"
        );
        assert_eq!(self.staged_bytes, self.staged.iter().map(|staged| staged.record_bytes).sum::<u64>());
        assert_eq!(
            self.durable_seq < recorded,
            matches!(self.commit, Commit::Recording(_)),
            "all earlier ones are durable or in one record"
        );
        assert!(
            self.durable_seq < self.last_seq || self.unstable.is_empty(),
            "reads wait for no durable transaction"
        );
        assert!(
            self.queue_bytes == 0 || self.unfinished() > 0,
            "only unfinished transactions fill the queue"
        );
        assert!(
            self.writebacks.max(self.backlog.len()) <= self.purposes.len(),
            "each device operation has a purpose"
        );
    }

    fn refuse(&mut self, token: u64, payload_bytes: usize, error: TransactionError) {
        self.queue.pop_front();
        self.queue_bytes -= payload_bytes;
        self.events.push(Event::Committed { token, result: Err(error) });
    }

    pub(super) fn data_arrived(&mut self, seq: u64, unit: u64) {
        if let Some(data) = self.state.arriving.remove(&unit) {
            self.arriving_bytes -= data.len();
        }
        if let Some(staged) = self.staged.iter_mut().find(|staged| staged.seq == seq) {
            staged.arriving -= 1;
        } else {
            self.count_towards_flush();
        }
    }

    pub(super) fn record_written(&mut self) {
        if !self.count_towards_flush() {
            self.recorded();
        }
    }

    /// Counts a write that the flush of the record in flight waits for. Returns false if it needs no flush.
    fn count_towards_flush(&mut self) -> bool {
        let Commit::Recording(Group { before_flush: Some(writes), .. }) = &mut self.commit else {
            return false;
        };
        *writes = writes.saturating_sub(1);
        if *writes == 0 {
            self.counters.flushes += 1;
            self.queue_io(Purpose::RecordFlush, Io::Flush);
        }
        true
    }

    /// Starts the next flush or record, if none is in flight.
    pub(super) fn step_commit(&mut self) {
        if !matches!(self.commit, Commit::Idle) || self.failure.is_some() {
            return;
        }
        let early = Canary::RecordBeforeData.is_on();
        let mut count = 0;
        let mut bytes = 0;
        let (mut unflushed, mut awaited) = (None, 0);
        for staged in &self.staged {
            let is_over = count > 0 && bytes + staged.body.len > RECORD_BYTES_MAX.min(self.body_bytes_max());
            awaited += if staged.arriving > 0 { staged.payload_bytes } else { 0 };
            let may_arrive =
                early || staged.flush == Flush::WithRecord && (count == 0 || awaited <= AWAITED_BYTES_MAX);
            if is_over || (staged.arriving > 0 && !may_arrive) {
                break;
            }
            if staged.flush == Flush::BeforeRecord {
                unflushed = Some(staged.seq);
            }
            bytes += staged.body.len;
            count += 1;
        }
        if count == 0 {
            return;
        }
        if let Some(last_seq) = unflushed.filter(|_| !early && !Canary::FlushLeftOut.is_on()) {
            self.commit = Commit::FlushingData { last_seq };
            self.counters.flushes += 1;
            self.queue_io(Purpose::DataFlush, Io::Flush);
            return;
        }
        self.record(count, bytes);
    }

    pub(super) fn data_flushed(&mut self) {
        if let Commit::FlushingData { last_seq } = self.commit {
            self.commit = Commit::Idle;
            let covered = self.staged.iter_mut().take_while(|staged| staged.seq <= last_seq);
            covered
                .filter(|staged| staged.flush == Flush::BeforeRecord)
                .for_each(|staged| staged.flush = Flush::Done);
        }
    }

    /// Writes the first staged transactions as one record.
    fn record(&mut self, count: usize, body_bytes: usize) {
        let record_bytes = self.log.record_bytes(body_bytes);
        let mut group = std::mem::take(&mut self.spare.group);
        let mut buf: AlignedBuf = self.pool.get(record_bytes as usize);
        buf.set_len(record_bytes as usize);
        let mut at = HEADER_BYTES;
        let first_seq = self.staged[0].seq;
        group.last_seq = self.staged[count - 1].seq;
        let offset =
            self.log.append(record_bytes, group.last_seq).expect("room was made sure of when sequencing");
        let (position, may_evict) = ((offset - self.superblock.log_offset) as usize, self.is_evicting());
        for staged in self.staged.drain(..count) {
            staged.body.copy_to(&mut buf[at..]);
            if may_evict {
                staged.body.each_block(|unit, within| {
                    self.state.pending.logged(unit, staged.seq, (position + at + within) as u32)
                });
            }
            at += staged.body.len;
            self.staged_bytes -= staged.record_bytes;
            group.tokens.extend(staged.token);
            group.payload_bytes += staged.payload_bytes;
            group.keys.extend(staged.keys);
            if staged.flush == Flush::WithRecord {
                *group.before_flush.get_or_insert(1) += staged.arriving;
            }
            if self.spare.bodies.len() < SPARE_MAX && staged.body.encoded.capacity() <= SPARE_LEN_MAX {
                self.spare.bodies.push(staged.body.encoded);
            }
        }
        buf[at..].fill(0);
        let header = self.log.header(first_seq, count as u32, &buf[HEADER_BYTES..at]);
        buf[..HEADER_BYTES].copy_from_slice(&header);

        self.counters.records += 1;
        self.counters.log_bytes += record_bytes;
        // Write-backs in flight can wait.
        let alone = self.may_wait
            && self.queue.is_empty()
            && self.staged.is_empty()
            && self.reads.len() == 0
            && self.backlog.is_empty();
        let durable = group.before_flush.is_none() && !Canary::RecordNotDurable.is_on();
        self.commit = Commit::Recording(group);
        if Canary::EarlyAcknowledgement.is_on() {
            self.recorded();
        }
        if alone && durable {
            // Nothing else waits for the device, so waiting here is the fastest way.
            match self.device.write_durable_now(offset, buf) {
                Ok(()) => self.recorded(),
                Err(source) => {
                    self.fail(StoreError::Device {
                        action: "write the log",
                        offset,
                        source: Arc::new(source),
                    });
                }
            }
        } else {
            self.queue_io(Purpose::Record { offset }, Io::Write { offset, buf: buf.into(), durable });
        }
    }

    /// Acknowledges the transactions of the record in flight, which is now durable.
    pub(super) fn recorded(&mut self) {
        let Commit::Recording(mut group) = std::mem::take(&mut self.commit) else { return };
        self.durable_seq = group.last_seq;
        self.evict();
        self.queue_bytes -= group.payload_bytes;
        self.counters.transactions += group.tokens.len() as u64;
        self.counters.written_bytes += group.payload_bytes as u64;
        // Usually no later transaction is sequenced yet.
        if group.last_seq == self.last_seq {
            self.unstable.clear();
        }
        for key in group.keys.drain(..) {
            if !self.unstable.is_empty() {
                self.unstable.durable(&key, group.last_seq);
            }
        }
        self.events.extend(group.tokens.drain(..).map(|token| Event::Committed { token, result: Ok(()) }));
        self.spare.group = Group { tokens: group.tokens, keys: group.keys, ..Group::default() };
    }
}
