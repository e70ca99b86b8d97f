//! Reads that a replica answers. `docs/internals/pg.md` explains why they are linearizable.
//!
//! A read waits for what one round trip brings: the lease, and the primary's confirmation. In any other doubt its
//! client is sent to the primary. Writes never wait for these reads.

use crate::Canary;
use crate::effect::{Effect, Reply, StoreChange};
use crate::event::{ClientOp, OpId, OpKind, Outcome, PersistToken, Timer};
use crate::message::Body;
use crate::passing::{Reach, overlap};
use crate::version::Version;
use crate::{Pg, State};
use cairn_core::Steady;
use cairn_types::{Epoch, OsdId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Part (1/n) of a lease's duration for which a read may wait.
const WAIT_PART: u64 = 4;

/// Progress of the primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Confirmation {
    /// It has this map, so it orders nothing more for the clients that the map fences.
    pub epoch: Epoch,
    /// All changes up to this version are durable on the whole acting set.
    pub committed_to: Version,
}

/// Reads from replicas in one interval. Nothing that a read here depends on has changed since it arrived: such a
/// change sends the read to the primary.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicaReads {
    /// Reads with the time at which they go to the primary.
    waiting: BTreeMap<OpId, (ClientOp, Steady)>,
    executing: BTreeMap<OpId, ClientOp>,
    /// Newest map that the primary has confirmed.
    confirmed: Epoch,
    is_asking: bool,
    /// Last transaction that changed the missing set.
    pub repaired_by: Option<PersistToken>,
    /// On the primary: the confirmations that replicas wait for.
    wanted: BTreeMap<OsdId, Confirmation>,
}

impl ReplicaReads {
    /// Whether a read or a replica waits for this copy's progress.
    pub fn has_waiters(&self) -> bool {
        !self.waiting.is_empty() || !self.wanted.is_empty()
    }

    pub fn is_reading(&self, object: &crate::ObjectKey, reach: Reach) -> bool {
        !self.executing.is_empty()
            && self.executing.values().any(|op| overlap(op.reach, reach) && op.object == *object)
    }

    /// Ends an execution. Returns false if it has become void.
    pub fn end(&mut self, id: OpId) -> bool {
        self.executing.remove(&id).is_some()
    }
}

impl Pg {
    /// Returns whether this replica has all objects of its log. In a group that has been clean, no copy can apply
    /// rolled-back changes again.
    fn is_complete_replica(&self) -> bool {
        let oldest_pending = self.after_persist.front().map(|after| after.token);
        self.state == State::ReplicaActive
            && self.acting().contains(&self.whoami)
            && self.info.history.last_epoch_clean >= self.interval()
            && self.missing.is_empty()
            && (oldest_pending.is_none() || self.replica_reads.repaired_by < oldest_pending)
    }

    fn has_replica_lease(&self) -> bool {
        self.leases.is_readable(self.now)
            || Canary::ReplicaOutlivesLease.is_on() && self.leases.is_readable(Steady::default())
    }

    pub(crate) fn on_replica_read(&mut self, op: ClientOp) {
        if self.is_primary() || op.kind != OpKind::Read {
            return self.on_op(op);
        }
        if !self.takes_replica_read(&op) {
            return self.send_to_primary(op.id);
        }
        self.leases.wanted = true;
        if !self.leases.is_readable(self.now) || !self.timers.contains_key(&Timer::Lease) {
            self.ask_for_lease();
        }
        self.try_replica_read(op, self.now.plus_ms(self.config.lease_ms / WAIT_PART));
    }

    fn takes_replica_read(&self, op: &ClientOp) -> bool {
        let count = self.replica_reads.waiting.len() + self.replica_reads.executing.len();
        let is_current = (self.interval()..=self.epoch()).contains(&op.epoch);
        is_current && self.is_complete_replica() && count < self.config.max_ops
    }

    /// Begins the execution of a read if it needs no message and no waiting. Returns whether it did.
    pub(crate) fn begin_replica_read_now(&mut self, op: &ClientOp) -> bool {
        let begins = self.takes_replica_read(op)
            && self.leases.is_readable(self.now)
            && self.timers.contains_key(&Timer::Lease)
            && self.uncommitted_for(op).is_none()
            && op.epoch <= self.replica_reads.confirmed
            && self.log.head().epoch <= self.epoch();
        if begins {
            self.leases.wanted = true;
            self.replica_reads.executing.insert(op.id, op.clone());
        }
        begins
    }

    fn try_replica_read(&mut self, op: ClientOp, until: Steady) {
        let newest = self.uncommitted_for(&op).unwrap_or(Version::ZERO);
        let is_committed = newest <= self.info.committed_to || Canary::ReplicaReadsUncommitted.is_on();
        let is_fenced = op.epoch <= self.replica_reads.confirmed || Canary::ReplicaReadsBeforeFence.is_on();
        // The primary may have deleted the clones of a snapshot that an older map still has.
        let has_map = self.log.head().epoch <= self.epoch();
        if is_committed && is_fenced && has_map && self.has_replica_lease() {
            self.replica_reads.executing.insert(op.id, op.clone());
            return self.out.push(Effect::Execute(op));
        }
        let Some(primary) = self.primary().filter(|_| self.now < until) else {
            return self.send_to_primary(op.id);
        };
        if !(is_committed && is_fenced || self.replica_reads.is_asking) {
            self.replica_reads.is_asking = true;
            self.send(primary, Body::Confirm(Confirmation { epoch: op.epoch, committed_to: newest }));
        }
        let timer = self.timers.entry(Timer::ReplicaRead).or_insert(until);
        *timer = until.min(*timer);
        self.replica_reads.waiting.insert(op.id, (op, until));
    }

    /// Tries the waiting reads again.
    pub(crate) fn continue_replica_reads(&mut self) {
        self.timers.remove(&Timer::ReplicaRead);
        for (op, until) in std::mem::take(&mut self.replica_reads.waiting).into_values() {
            self.try_replica_read(op, until);
        }
    }

    pub(crate) fn on_replica_read_executed(&mut self, id: OpId, outcome: Outcome) {
        if !self.replica_reads.end(id) {
            return;
        }
        match (outcome, self.primary()) {
            // The lease covered the start of the execution, and what it has read has not changed since.
            (Outcome::Answer(bytes), _) => return self.reply_done(id, bytes),
            (Outcome::Unreadable { object, .. }, Some(primary)) => self.send(primary, Body::Suspect(object)),
            _ => {}
        }
        self.send_to_primary(id);
    }

    fn send_to_primary(&mut self, op: OpId) {
        self.out.push(Effect::Reply { op, reply: Reply::NotPrimary(self.epoch()) });
    }

    fn end_replica_reads(&mut self, is_void: impl Fn(&ClientOp) -> bool) {
        let reply = Reply::NotPrimary(self.epoch());
        let ReplicaReads { waiting, executing, .. } = &mut self.replica_reads;
        let waiting = waiting.extract_if(.., |_, (op, _)| is_void(op)).map(|(id, _)| id);
        let executing = executing.extract_if(.., |_, op| is_void(op)).map(|(id, _)| id);
        self.out.extend(waiting.chain(executing).map(|op| Effect::Reply { op, reply: reply.clone() }));
    }

    /// Ends the reads that a transaction concerns. `repairs`: it changes the missing set.
    pub(crate) fn void_replica_reads(
        &mut self,
        token: PersistToken,
        (changes, reach): (&[StoreChange], Reach),
        repairs: bool,
    ) {
        if repairs {
            self.replica_reads.repaired_by = Some(token);
        }
        self.end_replica_reads(|op| {
            let mut changed = changes.iter().flat_map(StoreChange::changed);
            repairs || overlap(op.reach, reach) && changed.any(|object| object.head() == op.object)
        });
    }

    /// Ends all reads in a new interval.
    pub(crate) fn reset_replica_reads(&mut self) {
        self.end_replica_reads(|_| true);
        self.replica_reads = ReplicaReads::default();
    }

    pub(crate) fn on_confirm(&mut self, from: OsdId, wanted: Confirmation) {
        if self.acting().contains(&from) {
            self.replica_reads.wanted.insert(from, wanted);
        }
    }

    /// Sends the confirmations that have become true.
    pub(crate) fn confirm(&mut self) {
        // Until the group serves, the holder of an earlier lease may answer with older data than the replicas have.
        if self.replica_reads.wanted.is_empty() || !self.is_serving() {
            return;
        }
        let now = Confirmation { epoch: self.epoch(), committed_to: self.info.committed_to };
        let is_true =
            |wanted: &Confirmation| wanted.epoch <= now.epoch && wanted.committed_to <= now.committed_to;
        let due: Vec<_> = self.replica_reads.wanted.extract_if(.., |_, wanted| is_true(wanted)).collect();
        for (osd, _) in due {
            self.send(osd, Body::Confirmed(now));
        }
    }

    pub(crate) fn on_confirmed(&mut self, Confirmation { epoch, committed_to }: Confirmation) {
        self.heard_committed(committed_to);
        self.replica_reads.confirmed = epoch;
        self.replica_reads.is_asking = false;
    }
}
