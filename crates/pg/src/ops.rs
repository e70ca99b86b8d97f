//! Clients' operations: admission, order for each object, and execution. An operation runs when its object is
//! complete here and, for a write, on every copy.

use crate::Canary;
use crate::effect::{Effect, Reply};
use crate::event::{ClientOp, OpId, OpKind, Outcome, Timer};
use crate::message::Body;
use crate::passing::{Reach, overlap};
use crate::removal::only_deleted;
use crate::replicate::Replication;
use crate::state::State;
use crate::version::{Position, Version};
use crate::{Draft, Pg};
use bytes::Bytes;
use cairn_core::{RingMap, Steady};
use cairn_types::{ObjectKey, OsdId};
use cairn_wire::RequestId;
use smallvec::SmallVec;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Most reads that are searched without an index.
const FAST_READS_MAX: usize = 32;
/// Most waiting operations of an object among which reads may pass.
const PASSING_MAX: usize = 64;

/// Operations on all objects.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ops {
    objects: BTreeMap<ObjectKey, Queue>,
    executing: RingMap<OpId, ClientOp>,
    /// Reads of the fast path. They enter `objects` and `executing` only if an event comes before their end.
    fast_reads: VecDeque<ClientOp>,
    /// Objects whose first operation may be able to run.
    ready: BTreeSet<ObjectKey>,
    /// Versions of objects for which operations wait besides the head.
    lacking: BTreeMap<OpId, ObjectKey>,
    waiting: usize,
}

/// Operations on one object. Blind writes follow one another without waiting. Reads, and writes that read the
/// object, wait until it is the same on every copy: reads only [as far as they reach](crate::passing).
#[derive(Clone, Debug, Default)]
struct Queue {
    waiting: VecDeque<ClientOp>,
    /// Reads that are being executed.
    reading: SmallVec<Reach, 2>,
    /// The write that is being executed.
    writing: Option<Reach>,
    /// Number of writes that were executed and are not durable everywhere.
    in_flight: usize,
}

/// Condition for the retry of an operation whose object could not be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Again {
    /// Retry after the object has been recovered.
    Recovered,
    /// Retry when nothing of the object is in progress.
    AtRest,
}

impl Queue {
    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.reading.is_empty() && self.is_quiet()
    }

    fn is_quiet(&self) -> bool {
        self.writing.is_none() && self.in_flight == 0
    }

    /// Whether no write in progress concerns a read.
    #[inline]
    fn admits_read(&self, op: &ClientOp, replication: &Replication) -> bool {
        !self.writing.is_some_and(|reach| overlap(reach, op.reach))
            && (self.in_flight == 0 || !replication.overlaps(op))
    }

    /// Whether no execution has to end before that of a write.
    #[inline]
    fn admits_write(&self, op: &ClientOp) -> bool {
        self.writing.is_none() && !self.reading.iter().any(|reach| overlap(*reach, op.reach))
    }

    fn end_read(&mut self, reach: Reach) {
        let at = self.reading.iter().position(|own| *own == reach).expect("the read has begun");
        self.reading.swap_remove(at);
    }

    /// Index of the first read that need not wait for the operations before it.
    fn first_to_pass(&self, replication: &Replication) -> Option<usize> {
        let mut writes: SmallVec<Reach, 8> = SmallVec::new();
        for (at, op) in self.waiting.iter().take(PASSING_MAX).enumerate() {
            if op.kind != OpKind::Read {
                writes.push(Some(op.reach?));
            } else if op.reach.is_some()
                && !writes.iter().any(|write| overlap(*write, op.reach))
                && self.admits_read(op, replication)
            {
                return Some(at);
            }
        }
        None
    }
}

impl Ops {
    pub fn waiting(&self) -> usize {
        self.waiting
    }

    /// Ids of all requests that have no log entry yet.
    pub fn requests(&self) -> BTreeSet<RequestId> {
        let waiting = self.objects.values().flat_map(|queue| &queue.waiting);
        waiting.chain(self.executing.values()).map(|op| op.request).collect()
    }

    pub fn began_write(&mut self, object: &ObjectKey) {
        self.objects.entry(object.clone()).or_default().in_flight += 1;
    }

    pub fn ended_write(&mut self, object: &ObjectKey) {
        if let Entry::Occupied(mut queue) = self.objects.entry(object.clone()) {
            queue.get_mut().in_flight -= 1;
            if queue.get().waiting.is_empty() && object.snap == cairn_types::SnapId::HEAD {
                if queue.get().is_idle() {
                    queue.remove();
                }
                return;
            }
        }
        self.mark_ready(object);
    }

    /// Whether no other operation on its object would make a new one wait.
    #[inline]
    pub fn is_free_for(&self, op: &ClientOp, replication: &Replication) -> bool {
        let is_in_the_way = |read: &ClientOp| overlap(read.reach, op.reach) && read.object == op.object;
        if op.kind != OpKind::Read && !self.fast_reads.is_empty() && self.fast_reads.iter().any(is_in_the_way)
            || replication.has_fast_write_before(op)
        {
            return false;
        }
        self.objects.get(&op.object).is_none_or(|queue| {
            queue.waiting.is_empty()
                && match op.kind {
                    OpKind::Read => queue.admits_read(op, replication),
                    OpKind::Write => queue.admits_write(op),
                    _ => queue.admits_write(op) && queue.in_flight == 0,
                }
        })
    }

    pub fn begin_read(&mut self, op: &ClientOp) {
        if self.fast_reads.len() == FAST_READS_MAX {
            self.adopt_fast_reads();
        }
        self.fast_reads.push_back(op.clone());
    }

    pub fn adopt_fast_reads(&mut self) {
        while let Some(op) = self.fast_reads.pop_front() {
            self.objects.entry(op.object.clone()).or_default().reading.push(op.reach);
            self.executing.insert(op.id, op);
        }
    }

    /// Ends a read, unless other operations wait for its object. Returns whether it did.
    pub fn end_lone_read(&mut self, id: OpId) -> bool {
        if self.fast_reads.pop_front_if(|op| op.id == id).is_some() {
            return true;
        }
        if let Some(at) = self.fast_reads.iter().position(|op| op.id == id) {
            return self.fast_reads.remove(at).is_some();
        }
        let Some(op) = self.executing.get(&id) else { return false };
        let Entry::Occupied(mut queue) = self.objects.entry(op.object.clone()) else { return false };
        if op.kind != OpKind::Read || !queue.get().waiting.is_empty() {
            return false;
        }
        queue.get_mut().end_read(op.reach);
        self.executing.remove(&id);
        if queue.get().is_idle() {
            queue.remove();
        }
        true
    }

    /// Marks the operations on an object as perhaps able to run, since one of its versions has changed.
    pub fn mark_ready(&mut self, object: &ObjectKey) {
        self.ready.insert(object.head());
    }

    /// Returns whether an operation may be able to run.
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns whether no write to the object with this head is in progress.
    pub fn is_quiet(&self, head: &ObjectKey) -> bool {
        self.objects.get(head).is_none_or(Queue::is_quiet)
    }

    /// Returns whether no write to objects in `(begin, end]` is in progress.
    pub fn is_quiet_in(&self, begin: &Position, end: &Position) -> bool {
        let busy = self.objects.iter().filter(|(_, queue)| !queue.is_quiet());
        busy.map(|(object, _)| object).all(|object| begin.covers(object) || !end.covers(object))
    }

    fn enqueue(&mut self, op: ClientOp, front: bool) {
        self.waiting += 1;
        self.ready.insert(op.object.clone());
        let queue = &mut self.objects.entry(op.object.clone()).or_default().waiting;
        if front { queue.push_front(op) } else { queue.push_back(op) }
    }
}

impl Pg {
    /// Reply to a request that cannot be handled here and now.
    pub(crate) fn turn_away(&self, op: &ClientOp) -> Option<Reply> {
        if !self.is_primary() {
            return Some(Reply::NotPrimary(self.epoch()));
        }
        (op.epoch < self.interval())
            .then(|| Reply::Again(self.interval()))
            .or_else(|| self.is_lost().then_some(Reply::Lost))
    }

    pub(crate) fn is_overloaded(&self) -> bool {
        self.ops.waiting + self.ops.executing.len() + self.ops.fast_reads.len() + self.replication.arrivals()
            >= self.config.max_ops
    }

    pub(crate) fn on_op(&mut self, op: ClientOp) {
        if let Some(reply) = self.turn_away(&op) {
            self.out.push(Effect::Reply { op: op.id, reply });
            return;
        }
        if self.is_overloaded() {
            self.out.push(Effect::Reply { op: op.id, reply: Reply::Busy });
            return;
        }
        let overtakes = op.kind == OpKind::Trim;
        self.ops.enqueue(op, overtakes);
        self.work();
    }

    pub(crate) fn on_cancel(&mut self, op: OpId, object: &ObjectKey) {
        let Some(queue) = self.ops.objects.get_mut(object) else { return };
        let before = queue.waiting.len();
        queue.waiting.retain(|waiting| waiting.id != op);
        if queue.waiting.len() < before {
            self.ops.lacking.remove(&op);
            self.ops.waiting -= 1;
            self.ops.mark_ready(object);
            self.out.push(Effect::Reply { op, reply: Reply::Busy });
            self.work();
        }
    }

    /// Returns whether an operation waits for its turn on the object, or for one of its versions. These move in order.
    pub fn is_waited_for(&self, object: &ObjectKey) -> bool {
        self.ops.objects.get(&object.head()).is_some_and(|queue| !queue.waiting.is_empty())
    }

    /// Returns whether the deletion of the object waits for its turn.
    pub fn is_to_be_deleted(&self, object: &ObjectKey) -> bool {
        let queue = self.ops.objects.get(object);
        queue.is_some_and(|queue| queue.waiting.iter().any(|op| op.kind == OpKind::Removal))
    }

    /// Returns whether no known copy has the object.
    pub fn is_unfound(&self, object: &ObjectKey) -> bool {
        self.recovery.unfound.contains(object)
    }

    /// Replies to all operations on an unfound object, so that clients hold them back.
    pub(crate) fn refuse_unfound(&mut self, object: &ObjectKey) {
        while let Some(op) = self.take_first(object) {
            self.ops.lacking.remove(&op.id);
            self.out.push(Effect::Reply { op: op.id, reply: Reply::Unfound });
        }
    }

    /// Replies to all pending operations when the interval changes.
    pub(crate) fn reset_ops(&mut self) {
        self.end_all_ops(&Reply::Again(self.interval()));
    }

    pub(crate) fn end_all_ops(&mut self, reply: &Reply) {
        self.ops.adopt_fast_reads();
        let Ops { objects, executing, .. } = std::mem::take(&mut self.ops);
        let waiting = objects.into_values().flat_map(|queue| queue.waiting).map(|op| op.id);
        let under_way = self.replication.take_ops().chain(self.recovery.revert.take().map(|it| it.op()));
        for op in waiting.chain(executing.values().map(|op| op.id)).chain(under_way) {
            self.out.push(Effect::Reply { op, reply: reply.clone() });
        }
    }

    pub(crate) fn reply_done(&mut self, op: OpId, result: impl Into<crate::ResultBytes>) {
        self.out.push(Effect::Reply { op, reply: Reply::Done(result.into()) });
    }

    pub(crate) fn mark_all_ops_ready(&mut self) {
        self.ops.ready.extend(self.ops.objects.keys().cloned());
    }

    /// Returns whether the group executes clients' operations here and now.
    pub fn is_serving(&self) -> bool {
        self.state == State::Active && self.has_min_size() && self.now >= self.peering.serve_after
    }

    /// Returns whether it holds the lease without which it answers nothing that depends on what it has read.
    pub fn may_read(&self) -> bool {
        self.leases.is_readable(self.now) || Canary::ReadWithoutLease.is_on()
    }

    pub(crate) fn pump_ops(&mut self) {
        if !self.is_serving() {
            return;
        }
        while let Some(object) = self.ops.ready.pop_first() {
            while self.pump_one(&object) {}
            self.let_reads_pass(&object);
            if self.ops.objects.get(&object).is_some_and(Queue::is_idle) {
                self.ops.objects.remove(&object);
            }
        }
    }

    /// Runs the reads that wait only behind operations which do not concern them.
    fn let_reads_pass(&mut self, object: &ObjectKey) {
        while let Some(queue) = self.ops.objects.get(object).filter(|queue| queue.waiting.len() > 1)
            && let Some(at) = queue.first_to_pass(&self.replication)
            && self.may_read()
            && !self.is_unfound(object)
            && !self.missing.contains(object)
            && !self.is_arriving(object)
            && !self.may_be_redone(object)
        {
            self.leases.wanted = true;
            self.execute_at(object, at);
        }
    }

    /// Runs the first operation on an object if possible. Returns whether the next should be tried.
    fn pump_one(&mut self, object: &ObjectKey) -> bool {
        let Some(queue) = self.ops.objects.get(object) else { return false };
        let Some(op) = queue.waiting.front() else { return false };
        let (kind, request, id) = (op.kind, op.request, op.id);
        let in_flight = queue.in_flight;
        let is_admitted = if kind == OpKind::Read {
            queue.admits_read(op, &self.replication)
        } else {
            queue.admits_write(op)
        };

        if kind == OpKind::Trim {
            if !is_admitted || in_flight > 0 {
                return false;
            }
            self.execute_at(object, 0);
            return true;
        }
        if self.is_unfound(object) {
            self.refuse_unfound(object);
            return false;
        }
        if self.missing.contains(object) {
            self.recover_first(object);
            return false;
        }
        if let Some(lacking) = self.ops.lacking.get(&id).cloned() {
            let is_missing = if kind == OpKind::Read {
                self.missing.contains(&lacking) || self.is_arriving(&lacking)
            } else {
                self.is_degraded(&lacking) || self.is_moving(&lacking)
            };
            if self.is_unfound(&lacking) {
                // The client asks again from time to time. A backoff would end at once, as the head is there.
                self.ops.lacking.remove(&id);
                self.take_first(object);
                self.out.push(Effect::Reply { op: id, reply: Reply::Busy });
                return true;
            }
            if is_missing {
                self.recover_first(&lacking);
                return false;
            }
            if kind != OpKind::Read && self.backfill.blocks(&lacking) {
                return false;
            }
            self.ops.lacking.remove(&id);
        }
        if kind == OpKind::Read {
            // A read must not see a pulled object before it is durable.
            if !is_admitted || self.is_arriving(object) {
                return false;
            }
            // A client that sees the object without a change must not see the change appear later. The change
            // could belong to a client that was fenced since.
            if self.may_be_redone(object) {
                self.recover_first(object);
                return false;
            }
            self.leases.wanted = true;
            if !self.may_read() {
                self.ask_for_lease();
                // The lease is granted at once if the acting set has no other members.
                if !self.may_read() {
                    return false;
                }
            }
            self.execute_at(object, 0);
            return true;
        }

        if !is_admitted {
            return false;
        }
        let is_new = || self.log.find_request(&request).is_none() && self.recall(object).is_none();
        let skips_recovery = kind == OpKind::Removal && self.may_delete(object) && is_new();
        if self.is_degraded(object) && !skips_recovery {
            self.recover_first(object);
            return false;
        }
        if self.is_moving(object) && !skips_recovery || self.backfill.blocks(object) {
            return false;
        }
        if !Canary::ApplyResendTwice.is_on()
            && let Some(entry) = self.log.find_request(&request)
        {
            let (version, result) = (entry.version, entry.result.clone());
            if !self.replication.attach(version, id) {
                self.reply_done(id, result);
            }
            self.take_first(object);
            return true;
        }
        if let Some(reply) = self.recall(object) {
            self.out.push(Effect::Reply { op: id, reply });
            self.take_first(object);
            return true;
        }
        if kind != OpKind::Write && in_flight > 0 {
            return false;
        }
        self.execute_at(object, 0);
        true
    }

    /// Answer to the first operation on an object, if it was carried out, or may have been, and its log entry
    /// is gone.
    fn recall(&self, object: &ObjectKey) -> Option<Reply> {
        let op = self.ops.objects.get(object)?.waiting.front()?;
        if let Some(kept) = self.requests.find(&op.request) {
            return Some(kept.result.clone().map_or(Reply::Forgotten, |result| Reply::Done(result.into())));
        }
        let clock_ms = self.request_clock.now_ms(self.now);
        let is_doubtful = self.requests.may_have_forgotten(&op.request, op.age_ms, clock_ms);
        is_doubtful.then_some(Reply::Forgotten)
    }

    fn take_first(&mut self, object: &ObjectKey) -> Option<ClientOp> {
        let op = self.ops.objects.get_mut(object)?.waiting.pop_front()?;
        self.ops.waiting -= 1;
        Some(op)
    }

    fn execute_at(&mut self, object: &ObjectKey, at: usize) {
        let Some(queue) = self.ops.objects.get_mut(object) else { return };
        let Some(op) = queue.waiting.remove(at) else { return };
        self.ops.waiting -= 1;
        if op.kind == OpKind::Read {
            queue.reading.push(op.reach);
        } else {
            queue.writing = Some(op.reach);
        }
        self.ops.executing.insert(op.id, op.clone());
        self.out.push(Effect::Execute(op));
    }

    pub(crate) fn on_executed(&mut self, id: OpId, outcome: Outcome) {
        // An execution that began in an earlier interval is void; its client has a reply.
        let Some(mut op) = self.ops.executing.remove(&id) else {
            return self.on_replica_read_executed(id, outcome);
        };
        let object = op.object.clone();
        if let Some(queue) = self.ops.objects.get_mut(&object) {
            match op.kind {
                OpKind::Read => queue.end_read(op.reach),
                OpKind::Write | OpKind::ReadWrite | OpKind::Removal | OpKind::Trim => queue.writing = None,
            }
        }
        // If it is executed again, then alone.
        op.reach = None;
        let (again, outcome) = match outcome {
            Outcome::Unreadable { object: unreadable, stored_version, otherwise } => {
                let again = self.after_unreadable(&object, &unreadable, stored_version);
                if again == Some(Again::Recovered) && unreadable != object {
                    self.ops.lacking.insert(id, unreadable);
                }
                (again, *otherwise)
            }
            Outcome::Lacks(lacking) => {
                // A read waits only for this copy, so it would be executed again at once. It may be a write that has
                // waited for the lease, and needs all copies.
                let is_here = !self.missing.contains(&lacking) && !self.is_arriving(&lacking);
                let needs_others = op.kind == OpKind::Read && is_here && !self.is_everywhere(&lacking);
                self.ops.lacking.insert(id, lacking);
                (
                    Some(if needs_others { Again::AtRest } else { Again::Recovered }),
                    Outcome::Answer(Bytes::new()),
                )
            }
            outcome => (None, outcome),
        };
        self.ops.mark_ready(&object);
        if op.kind == OpKind::Trim {
            self.ops.lacking.remove(&id);
            self.end_trim(&op, again.is_none().then_some(outcome));
            return self.work();
        }
        if let Some(again) = again {
            if again == Again::AtRest {
                // Such an operation waits until nothing of the object is in progress.
                op.kind = OpKind::ReadWrite;
            }
            self.ops.enqueue(op, true);
            self.work();
            return;
        }
        let is_early = op.kind == OpKind::Removal && (self.is_degraded(&object) || self.is_moving(&object));
        match outcome {
            // The value was read before this moment, and no other primary can have written before the lease
            // expires. So it is the newest value at this moment.
            Outcome::Answer(bytes) if self.may_read() => self.reply_done(id, bytes),
            Outcome::Failed(bytes) if op.kind == OpKind::Read && self.may_read() => {
                self.reply_done(id, bytes)
            }
            Outcome::Answer(_) => {
                // A write that changed nothing, such as one of a fenced client, waits for the lease as reads
                // do. As a write it would be executed again at once, in a loop.
                op.kind = OpKind::Read;
                self.read_again(op);
            }
            Outcome::Failed(_) if op.kind == OpKind::Read => self.read_again(op),
            // The operation turned out to write, so it must be ordered as a write.
            Outcome::Change { .. } if op.kind == OpKind::Read => {
                op.kind = OpKind::ReadWrite;
                self.ops.enqueue(op, true);
            }
            // Recovery may have come to the object meanwhile. Then the deletion waits for its next chance.
            Outcome::Change { changes, .. }
                if op.kind == OpKind::Removal
                    && only_deleted(&changes).is_some()
                    && !self.may_delete(&object) =>
            {
                self.ops.enqueue(op, true);
            }
            // It does more than delete, or fails, and so waits for recovery like any other change.
            Outcome::Change { ref changes, .. } if only_deleted(changes).is_none() && is_early => {
                self.ops.enqueue(ClientOp { kind: OpKind::ReadWrite, ..op }, true);
            }
            Outcome::Failed(_) if is_early => {
                self.ops.enqueue(ClientOp { kind: OpKind::ReadWrite, ..op }, true)
            }
            Outcome::Change { changes, payload, result } => {
                self.submit(&op, Some((changes, payload)), result);
            }
            Outcome::Failed(result) => self.submit(&op, None, result),
            Outcome::ReachesFurther => self.ops.enqueue(op, true),
            // Unpacked above, and never nested.
            Outcome::Unreadable { .. } | Outcome::Lacks(_) => self.ops.enqueue(op, true),
        }
        self.work();
    }

    /// Orders the deletion of a clone. One that would have to wait is answered `Busy`, so that it delays no other.
    fn end_trim(&mut self, op: &ClientOp, outcome: Option<Outcome>) {
        match outcome {
            Some(Outcome::Change { changes, payload, result })
                if only_deleted(&changes).is_some_and(|clone| self.may_delete(clone)) =>
            {
                self.submit(op, Some((changes, payload)), result);
            }
            Some(Outcome::Answer(bytes)) => self.reply_done(op.id, bytes),
            _ => self.out.push(Effect::Reply { op: op.id, reply: Reply::Busy }),
        }
    }

    /// Marks a version of an object that cannot be read here as missing. Returns `None` if that does not help,
    /// because the number of its last change is unknown or no other copy has it.
    fn after_unreadable(
        &mut self,
        head: &ObjectKey,
        object: &ObjectKey,
        stored_version: Option<Version>,
    ) -> Option<Again> {
        if self.missing.contains(object) {
            return Some(Again::Recovered);
        }
        if self.is_unreadable_everywhere(object) {
            return None;
        }
        // The other copies may lack the last change, or may be receiving the object from here.
        if !self.ops.is_quiet(head) || self.is_moving(object) {
            return Some(Again::AtRest);
        }
        let version = self.log.object_version(object).or(stored_version);
        let need = version.filter(|version| *version != Version::ZERO)?;
        self.find_source(object, need)?;
        self.lost_here(object.clone(), need, Draft::default());
        Some(Again::Recovered)
    }

    fn read_again(&mut self, op: ClientOp) {
        self.ops.enqueue(op, true);
        self.ask_for_lease();
    }

    /// Requests a read lease from the acting set, unless the last request may still be answered.
    pub(crate) fn ask_for_lease(&mut self) {
        if !matches!(self.state, State::Active | State::ReplicaActive) {
            return;
        }
        if let Some(at) = self.leases.ask_again_at(self.config.lease_ms)
            && at > self.now
        {
            self.timers.insert(Timer::Lease, at);
            return;
        }
        let acting: BTreeSet<OsdId> =
            self.acting().iter().copied().filter(|osd| *osd != self.whoami).collect();
        let seq = self.leases.ask(self.now, acting.clone(), self.config.lease_ms);
        for osd in acting {
            if let Some(seq) = seq {
                self.send(osd, Body::LeaseRequest { seq });
            }
        }
        // Renewed after at most a third of its duration, so that two slow rounds do not delay reads. All
        // groups renew at the same moments, so that their requests share messages.
        let third_us = (self.config.lease_ms * 1_000 / 3).max(1);
        let at = Steady((self.now.0 / third_us + 1) * third_us);
        self.timers.insert(Timer::Lease, at);
    }

    pub(crate) fn on_lease_request(&mut self, from: OsdId, seq: u64) {
        if matches!(self.state, State::Active | State::ReplicaActive) && self.acting().contains(&from) {
            self.leases.promise(Some(from), self.now.plus_ms(self.config.lease_bound_ms()));
            self.send(from, Body::LeaseGrant { seq });
        }
    }

    pub(crate) fn on_lease_grant(&mut self, from: OsdId, seq: u64) {
        if self.leases.granted(from, seq, self.config.lease_ms) {
            self.mark_all_ops_ready();
        }
    }
}
