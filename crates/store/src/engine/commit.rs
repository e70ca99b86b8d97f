//! Sequencing and group commit.

use super::bodies::BodyLen;
use super::unstable::WHOLE;
use super::{Engine, Event, Purpose};
use crate::canary::Canary;
use crate::device::{AlignedBuf, Device, Io};
use crate::error::{Damage, StoreError, TransactionError};
use crate::fast_write::Change;
use crate::format::features::Features;
use crate::format::mutation::Mutation;
use crate::format::record::HEADER_BYTES;
use crate::limits::{BLOCK_BYTES, IO_BYTES_MAX, RECORD_BYTES_MAX, REPLAY_BYTES_MAX, record_bytes_max};
use crate::state::{FastTarget, Misfit, Plan, PlanError};
use std::sync::Arc;

/// Data being written to newly allocated blocks, in bytes. Above this limit nothing more is sequenced.
const ARRIVING_BYTES_MAX: usize = 64 << 20;

/// Data that may still be on its way to the device when its record is written, in bytes. All transactions of the
/// record wait for it.
const AWAITED_BYTES_MAX: usize = 1 << 20;
/// Longest list of mutations that is kept for the next plan.
const SPARE_LEN_MAX: usize = 1 << 10;

/// A sequenced transaction that is not in a record yet.
#[derive(Debug)]
pub struct Staged {
    /// `None` for the engine's own.
    pub token: Option<u64>,
    seq: u64,
    len: BodyLen,
    /// Log space that it needs if it gets a record of its own.
    record_bytes: u64,
    payload_bytes: usize,
    /// Number of unfinished writes to newly allocated blocks.
    arriving: usize,
    flush: Flush,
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
        if self.queue.is_empty() {
            return;
        }
        let (most, (_, dirty_bytes_max)) = (self.body_bytes_max(), self.dirty_bounds());
        while !self.queue.is_empty() && !self.starved && self.failure.is_none() {
            let is_full = self.staged_bytes >= 2 * RECORD_BYTES_MAX as u64
                || self.arriving_bytes >= ARRIVING_BYTES_MAX
                || self.state.pending.bytes() >= dirty_bytes_max
                || self.is_throttled()
                || self.awaits_checkpoint()
                || self.waits_for_sweep();
            if is_full {
                return;
            }
            match self.stage_fast_write(most) {
                Some(true) => continue,
                Some(false) => return,
                None => {}
            }
            let first = &mut self.queue[0];
            let (token, payload_bytes, mut attempts) =
                (first.token, first.payload_bytes, first.attempts.take().unwrap_or_default());
            let result = self.attempt(&mut attempts, |engine| {
                engine.state.plan(engine.queue[0].change.generalize(), most)
            });
            self.queue[0].attempts = Some(attempts);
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
            if !self.stage(plan, None) {
                return;
            }
        }
    }

    /// As [`Self::stage`], without a plan for the whole transaction. Returns `None` if the first one needs that.
    #[inline]
    fn stage_fast_write(&mut self, body_bytes_max: usize) -> Option<bool> {
        let Change::Fast(write) = &self.queue.front()?.change else { return None };
        let target = self.state.fast_target(write)?;
        let Some(overwrite) = self.state.plan_overwrite(&target, write, body_bytes_max) else {
            let plan = self.state.plan_fast_write(&target, write, body_bytes_max)?;
            return Some(self.stage(plan, Some(&target)));
        };
        if !self.log_has_room(overwrite.record_bytes) {
            return Some(false);
        }
        let seq = self.last_seq + 1;
        self.bodies.begin();
        self.state.apply_overwrite(&target, write, &overwrite, seq, &mut self.bodies.encoded);
        let unit = overwrite.unit;
        let Change::Fast(write) = &mut self.queue[0].change else { unreachable!("it is the same") };
        self.bodies.put_payload(unit, seq, std::mem::take(&mut write.data));
        if let Err(misfit) = self.state.finish_fast_write(&target, write, &mut self.bodies.encoded) {
            self.fail_to_apply(misfit);
            return Some(false);
        }
        self.unstable.insert(target.key, seq, target.written);
        self.stage_first(0, Flush::Done);
        Some(true)
    }

    /// Carries out the plan of the first queued transaction. Returns whether that was possible.
    #[inline(never)]
    fn stage(&mut self, mut plan: Plan, fast_target: Option<&FastTarget>) -> bool {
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
        if let Err(misfit) = self.apply(&plan.mutations, fast_target) {
            self.fail_to_apply(misfit);
            return false;
        }
        if plan.mutations.capacity() <= SPARE_LEN_MAX {
            plan.mutations.clear();
            self.state.spare_mutations = plan.mutations;
        }
        let seq = self.last_seq + 1;
        for key in plan.keys {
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
        self.stage_first(arriving, flush);
        true
    }

    /// Takes the first queued transaction, which has just been applied, to the staged ones.
    #[inline(always)]
    fn stage_first(&mut self, arriving: usize, flush: Flush) {
        self.state.checked.release_merged();
        let (token, payload_bytes) = (self.queue[0].token, self.queue[0].payload_bytes);
        self.queue.pop_front();
        self.push_staged(Some(token), payload_bytes, arriving, flush);
    }

    #[inline(always)]
    fn push_staged(&mut self, token: Option<u64>, payload_bytes: usize, arriving: usize, flush: Flush) {
        let (seq, len) = (self.last_seq + 1, self.bodies.end());
        let record_bytes = self.log.record_bytes(len.total);
        self.last_seq = seq;
        self.staged_bytes += record_bytes;
        self.staged.push_back(Staged { token, seq, len, record_bytes, payload_bytes, arriving, flush });
    }

    /// Sequences mutations of the engine itself, whose data is written but not flushed. Returns `false` if the log
    /// has no room for them.
    pub(super) fn sequence_own(&mut self, mutations: &[Mutation]) -> bool {
        let bytes = crate::size::record_bytes(mutations);
        if !self.log_has_room(bytes) {
            return false;
        }
        match self.apply(mutations, None) {
            Ok(()) => self.push_staged(None, 0, 0, Flush::BeforeRecord),
            Err(misfit) => self.fail_to_apply(misfit),
        }
        true
    }

    /// Whether the log has room for one more transaction and everything staged. A checkpoint cannot make it later,
    /// because it waits for what is staged.
    #[inline]
    fn log_has_room(&self, body_bytes: usize) -> bool {
        let longest = self.log.record_bytes(self.body_bytes_max());
        self.log.replay_bytes() < REPLAY_BYTES_MAX
            && self.log.has_room_for_all(self.staged_bytes + self.log.record_bytes(body_bytes), longest)
    }

    /// Applies and encodes the next transaction: its mutations, then the rest of a fast-path write.
    fn apply(&mut self, mutations: &[Mutation], fast_target: Option<&FastTarget>) -> Result<(), Misfit> {
        let seq = self.last_seq + 1;
        self.bodies.begin();
        for mutation in mutations {
            self.bodies.put(mutation, seq);
            self.state.apply(mutation, seq)?;
        }
        if let Some(target) = fast_target
            && let Change::Fast(write) = &self.queue[0].change
        {
            self.state.finish_fast_write(target, write, &mut self.bodies.encoded)?;
        }
        Ok(())
    }

    /// Never expected: the plan was made for exactly this state.
    #[cold]
    fn fail_to_apply(&mut self, misfit: Misfit) {
        self.fail(match misfit {
            Misfit::Store(error) => error,
            Misfit::Contradiction(why) => Damage::Record { seq: self.last_seq + 1, offset: 0, why }.into(),
        });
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
        let (mut len, most) = (BodyLen::default(), self.body_bytes_max());
        let (mut unflushed, mut awaited) = (None, 0);
        for staged in &self.staged {
            let is_over = count > 0 && len.total + staged.len.total > most;
            awaited += if staged.arriving > 0 { staged.payload_bytes } else { 0 };
            let may_arrive =
                early || staged.flush == Flush::WithRecord && (count == 0 || awaited <= AWAITED_BYTES_MAX);
            if is_over || (staged.arriving > 0 && !may_arrive) {
                break;
            }
            if staged.flush == Flush::BeforeRecord {
                unflushed = Some(staged.seq);
            }
            len.encoded += staged.len.encoded;
            len.total += staged.len.total;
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
        self.record(count, len);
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
    fn record(&mut self, count: usize, len: BodyLen) {
        let record_bytes = self.log.record_bytes(len.total);
        let mut group = Group { tokens: std::mem::take(&mut self.spare_tokens), ..Group::default() };
        let mut buf: AlignedBuf = self.pool.get(record_bytes as usize);
        buf.set_len(record_bytes as usize);
        let first_seq = self.staged[0].seq;
        group.last_seq = self.staged[count - 1].seq;
        let offset =
            self.log.append(record_bytes, group.last_seq).expect("room was made sure of when sequencing");
        let position = (offset - self.superblock.log_offset) as usize + HEADER_BYTES;
        let (may_evict, (body, padding)) = (self.is_evicting(), buf[HEADER_BYTES..].split_at_mut(len.total));
        self.bodies.move_to(len, body, |unit, seq, at| {
            if may_evict {
                self.state.pending.logged(unit, seq, (position + at) as u32);
            }
        });
        padding.fill(0);
        for staged in self.staged.drain(..count) {
            self.staged_bytes -= staged.record_bytes;
            if let Some(token) = staged.token {
                group.tokens.push(token);
            }
            group.payload_bytes += staged.payload_bytes;
            if staged.flush == Flush::WithRecord {
                *group.before_flush.get_or_insert(1) += staged.arriving;
            }
        }
        let header = self.log.header(first_seq, count as u32, body);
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
                Err(source) => self.fail_to("write the log", offset, source),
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
        self.unstable.durable(group.last_seq);
        self.events.extend(group.tokens.drain(..).map(|token| Event::Committed { token, result: Ok(()) }));
        self.spare_tokens = group.tokens;
    }
}
