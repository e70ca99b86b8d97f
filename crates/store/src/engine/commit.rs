//! Sequencing and group commit.

use super::{Engine, Event, Purpose};
use crate::canary::Canary;
use crate::device::{AlignedBuf, Device, Io};
use crate::error::{StoreError, TransactionError};
use crate::format::codec::Put;
use crate::format::mutation::Mutation;
use crate::format::record::HEADER_BYTES;
use crate::limits::{BLOCK_BYTES, DIRTY_BYTES_START, IO_BYTES_MAX, RECORD_BYTES_MAX, record_bytes_max};
use crate::state::{Misfit, PlanError};
use bytes::Bytes;
use smallvec::SmallVec;
use std::sync::Arc;

/// Payload that is not in place yet, in bytes. Above this limit nothing more is sequenced, which bounds
/// memory.
const DIRTY_BYTES_MAX: usize = 3 * DIRTY_BYTES_START;

/// Data being written to newly allocated blocks, in bytes. Above this limit nothing more is sequenced.
const ARRIVING_BYTES_MAX: usize = 64 << 20;

/// Encoded mutations of a transaction. Their payload is beside them, so that it is copied only into the record.
#[derive(Debug)]
struct Body {
    /// Length of the mutations, then the mutations without payload.
    encoded: Vec<u8>,
    /// Payload, and the position in `encoded` before which it belongs.
    payloads: SmallVec<[(usize, Bytes); 1]>,
    len: usize,
}

impl Body {
    fn with_capacity(capacity: usize) -> Self {
        let mut encoded = Vec::with_capacity(capacity);
        encoded.put_u32(0);
        Body { encoded, payloads: SmallVec::new(), len: 0 }
    }

    fn put(&mut self, mutation: &Mutation) {
        if let Some(payload) = mutation.encode_head(&mut self.encoded) {
            self.len += payload.len();
            self.payloads.push((self.encoded.len(), payload.clone()));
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
        for (place, payload) in &self.payloads {
            put(&self.encoded[done..*place]);
            put(payload);
            done = *place;
        }
        put(&self.encoded[done..]);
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
    /// Whether it has such data that no flush has covered yet.
    unflushed: bool,
    keys: SmallVec<[Bytes; 2]>,
}

/// Transactions that one record makes durable.
#[derive(Debug, Default)]
pub struct Group {
    tokens: Vec<u64>,
    keys: Vec<Bytes>,
    last_seq: u64,
    payload_bytes: usize,
}

/// Current activity of the log.
#[derive(Debug, Default)]
pub enum Commit {
    #[default]
    Idle,
    /// Flushes the data of the first staged transactions, up to this one.
    FlushingData { last_seq: u64 },
    /// Writes a record.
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
    fn body_bytes_max(&self) -> usize {
        record_bytes_max(self.log.usage().1)
    }

    /// Sequences as many queued transactions as the limits allow.
    pub(super) fn sequence(&mut self) {
        while !self.starved && self.failure.is_none() {
            let is_full = self.staged_bytes >= 2 * RECORD_BYTES_MAX as u64
                || self.arriving_bytes >= ARRIVING_BYTES_MAX
                || self.state.pending.bytes() >= DIRTY_BYTES_MAX;
            if is_full || self.queue.is_empty() {
                return;
            }
            let first = &mut self.queue[0];
            let (token, payload_bytes, mut attempts) =
                (first.token, first.payload_bytes, std::mem::take(&mut first.attempts));
            let most = self.body_bytes_max();
            let result =
                self.attempt(&mut attempts, |engine| engine.state.plan(&engine.queue[0].transaction, most));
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
            if !self.log_has_room(plan.record_bytes) {
                self.state.abandon(plan);
                return;
            }
            let Some(body) = self.apply(&plan.mutations, plan.record_bytes - plan.logged_bytes) else {
                return;
            };
            self.queue.pop_front();
            let seq = self.last_seq;
            for key in &plan.keys {
                self.unstable.insert(key.clone(), seq);
            }
            if self.has_canary(Canary::EarlyReuse) {
                self.state.release_freed();
            }
            let mut arriving = 0;
            for (unit, data) in plan.direct {
                self.counters.direct_bytes += data.len() as u64;
                for (at, piece) in (0..data.len()).step_by(IO_BYTES_MAX).enumerate() {
                    let piece = data.slice(piece..data.len().min(piece + IO_BYTES_MAX));
                    let unit = unit + (at * IO_BYTES_MAX) as u64 / BLOCK_BYTES;
                    let buf = self.write_buf(&piece);
                    self.arriving_bytes += piece.len();
                    self.state.arriving.insert(unit, piece);
                    self.queue_io(
                        Purpose::Direct { seq, unit },
                        Io::Write { offset: unit * BLOCK_BYTES, buf, durable: false },
                    );
                    arriving += 1;
                }
            }
            let unflushed = arriving > 0;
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
                unflushed,
                keys,
            });
        }
    }

    /// Sequences mutations of the engine itself, whose data is written but not flushed. Returns `false` if the log
    /// has no room for them.
    pub(super) fn sequence_own(&mut self, mutations: &[Mutation]) -> bool {
        let bytes = crate::size::record_bytes(mutations);
        if !self.log_has_room(bytes) {
            return false;
        }
        if let Some(body) = self.apply(mutations, bytes) {
            let (seq, record_bytes, keys) = (self.last_seq, self.log.record_bytes(body.len), SmallVec::new());
            self.staged_bytes += record_bytes;
            self.staged.push_back(Staged {
                token: None,
                seq,
                body,
                record_bytes,
                payload_bytes: 0,
                arriving: 0,
                unflushed: true,
                keys,
            });
        }
        true
    }

    /// Whether the log has room for one more transaction and everything staged. A checkpoint cannot make it later,
    /// because it waits for what is staged.
    fn log_has_room(&self, body_bytes: usize) -> bool {
        let longest = self.log.record_bytes(self.body_bytes_max());
        self.log.has_room_for_all(self.staged_bytes + self.log.record_bytes(body_bytes), longest)
    }

    /// Applies and encodes the next transaction. Returns `None` if that has stopped the store.
    fn apply(&mut self, mutations: &[Mutation], encoded_bytes: usize) -> Option<Body> {
        let seq = self.last_seq + 1;
        let mut body = Body::with_capacity(encoded_bytes);
        for mutation in mutations {
            body.put(mutation);
            if let Err(misfit) = self.state.apply(mutation, seq) {
                // Never expected: the plan was made for exactly this state.
                self.fail(match misfit {
                    Misfit::Store(error) => error,
                    Misfit::Contradiction(why) => {
                        StoreError::Damaged(crate::error::Damage::Record { seq, offset: 0, why })
                    }
                });
                return None;
            }
        }
        self.last_seq = seq;
        Some(body.finish())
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
        }
    }

    /// Starts the next flush or record, if none is in flight.
    pub(super) fn step_commit(&mut self) {
        if !matches!(self.commit, Commit::Idle) || self.failure.is_some() {
            return;
        }
        let early = self.has_canary(Canary::RecordBeforeData);
        let mut count = 0;
        let mut bytes = 0;
        let mut unflushed = None;
        for staged in &self.staged {
            let is_over = count > 0 && bytes + staged.body.len > RECORD_BYTES_MAX.min(self.body_bytes_max());
            if is_over || (staged.arriving > 0 && !early) {
                break;
            }
            if staged.unflushed {
                unflushed = Some(staged.seq);
            }
            bytes += staged.body.len;
            count += 1;
        }
        if count == 0 {
            return;
        }
        if let Some(last_seq) = unflushed.filter(|_| !early && !self.has_canary(Canary::FlushLeftOut)) {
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
            self.staged.iter_mut().take_while(|s| s.seq <= last_seq).for_each(|s| s.unflushed = false);
        }
    }

    /// Writes the first staged transactions as one record.
    fn record(&mut self, count: usize, body_bytes: usize) {
        let record_bytes = self.log.record_bytes(body_bytes);
        let mut group = Group::default();
        let mut buf: AlignedBuf = self.pool.get(record_bytes as usize);
        buf.set_len(record_bytes as usize);
        let mut at = HEADER_BYTES;
        let mut first_seq = 0;
        for staged in self.staged.drain(..count) {
            staged.body.copy_to(&mut buf[at..]);
            at += staged.body.len;
            first_seq = if first_seq == 0 { staged.seq } else { first_seq };
            group.last_seq = staged.seq;
            self.staged_bytes -= staged.record_bytes;
            group.tokens.extend(staged.token);
            group.payload_bytes += staged.payload_bytes;
            group.keys.extend(staged.keys);
        }
        buf[at..].fill(0);
        let header = self.log.header(first_seq, count as u32, &buf[HEADER_BYTES..at]);
        buf[..HEADER_BYTES].copy_from_slice(&header);
        let offset =
            self.log.append(record_bytes, group.last_seq).expect("room was made sure of when sequencing");
        self.counters.records += 1;
        self.counters.log_bytes += record_bytes;
        // Write-backs in flight can wait.
        let alone = self.queue.is_empty()
            && self.staged.is_empty()
            && self.reads.len() == 0
            && self.backlog.is_empty();
        self.commit = Commit::Recording(group);
        if self.has_canary(Canary::EarlyAcknowledgement) {
            self.recorded();
        }
        let durable = !self.has_canary(Canary::RecordNotDurable);
        if alone && durable {
            // Nothing else waits for the device, so waiting here is the fastest way.
            match self.lending(|device| device.write_durable_now(offset, &buf)) {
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
        let Commit::Recording(group) = std::mem::take(&mut self.commit) else { return };
        self.durable_seq = group.last_seq;
        self.queue_bytes -= group.payload_bytes;
        self.counters.transactions += group.tokens.len() as u64;
        self.counters.written_bytes += group.payload_bytes as u64;
        for key in group.keys {
            if self.unstable.get(&key).is_some_and(|seq| *seq <= group.last_seq) {
                self.unstable.remove(&key);
            }
        }
        self.events.extend(group.tokens.into_iter().map(|token| Event::Committed { token, result: Ok(()) }));
    }
}
