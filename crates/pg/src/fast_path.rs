//! The group's part of the fast path (`docs/internals/write.md`).
//!
//! A PG allows it while it has no work besides clients' operations. Each function here then has the same result as
//! a few events, and leaves the same state, so that either path can finish what the other has begun. A function that
//! declines has changed nothing.

use crate::Canary;
use crate::peering::unsettled;
use crate::{
    ClientOp, Effect, LogEntry, ObjectKey, OnDurable, OpId, OpKind, PersistToken, Pg, Reach, State, Version,
};
use cairn_core::Now;
use cairn_types::{Epoch, OsdId};
use serde::{Deserialize, Serialize};

/// Place of a write in the history of its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Order {
    /// As in [`crate::Message::epoch`].
    pub epoch: Epoch,
    /// Head of the log before the write.
    pub follows: Version,
    /// Version of the write.
    pub version: Version,
    /// Version of the object before it.
    pub prior_version: Version,
    /// Tail of the primary's log.
    pub trim_to: Version,
    /// All changes up to this one are durable on the whole acting set.
    pub committed_to: Version,
}

cairn_wire::flat! {
    Version { epoch, version }
    Order { epoch, follows, version, prior_version, trim_to, committed_to }
}

/// What follows when a write is durable on this copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stored {
    /// A replica sends this OSD a [`crate::Body::RepOpReply`].
    Reply(OsdId, Epoch, Version),
    /// The primary calls [`Pg::confirm_fast_writes`] for itself.
    Confirm(Version),
}

impl Pg {
    /// Computes what only an event of the general path can change.
    pub(crate) fn prepare_fast_path(&mut self) {
        self.allows_fast_path = self.has_only_ops();
        if self.allows_fast_path {
            self.fast_copies = [self.whoami].into_iter().chain(self.replicas()).collect();
        }
    }

    fn has_only_ops(&self) -> bool {
        let is_settled = |map| unsettled(map).is_none();
        let is_at_rest = match self.state {
            State::Active => {
                self.has_min_size()
                    && self.degraded_copies() == 0
                    && !self.peering.has_backfill_targets()
                    && self.map.as_ref().is_some_and(is_settled)
                    && !self.scrub.has_work()
            }
            State::ReplicaActive => !Canary::AckBeforePersist.is_on(),
            _ => false,
        };
        is_at_rest
            && self.missing.is_empty()
            && self.partial.is_empty()
            && self.recovery.is_idle()
            && self.recovery.deltas.is_idle()
            && self.slots.is_idle()
            && self.waiting_for_map.is_empty()
            && !self.past_dirty
    }

    /// Enters the operations of the fast path into the queues of their objects, where the general path looks for them.
    pub(crate) fn adopt_fast_ops(&mut self) {
        self.ops.adopt_fast_reads();
        self.adopt_fast_writes();
    }

    #[inline(always)]
    fn allows_fast_path_at(&mut self, now: Now) -> bool {
        debug_assert!(
            !self.allows_fast_path || self.has_only_ops(),
            "{} has work besides operations",
            self.info.pgid
        );
        (self.now, self.wall) = (self.now.max(now.steady), now.wall);
        self.allows_fast_path && !self.ops.has_ready() && !self.replica_reads.has_waiters()
    }

    /// Whether the primary would execute an operation at once.
    #[inline(always)]
    fn is_next(&self, op: &ClientOp) -> bool {
        self.is_serving()
            && op.epoch >= self.interval()
            && !self.is_overloaded()
            && self.ops.is_free_for(op, &self.replication)
    }

    /// Begins a read, as [`crate::Event::Op`] or [`crate::Event::ReplicaRead`] would. Returns whether it is to be executed now.
    pub fn begin_fast_read(&mut self, now: Now, op: &ClientOp, is_for_replica: bool) -> bool {
        if !self.allows_fast_path_at(now) || op.kind != OpKind::Read {
            return false;
        }
        if self.state == State::ReplicaActive {
            return is_for_replica && self.begin_replica_read_now(op);
        }
        let begins = self.is_next(op) && self.may_read();
        if begins {
            self.leases.wanted = true;
            self.ops.begin_read(op);
        }
        begins
    }

    /// Begins and ends a read that needs nothing from the store. Returns whether it is to be answered now.
    pub fn passes_fast_read(&mut self, now: Now, op: &ClientOp, is_for_replica: bool) -> bool {
        let begins = self.begin_fast_read(now, op, is_for_replica);
        let ends = begins && self.end_fast_read(now, op.id);
        debug_assert_eq!(begins, ends, "nothing can have come to wait for it");
        ends
    }

    /// Ends a read that has its data. Returns whether it is to be answered now.
    pub fn end_fast_read(&mut self, now: Now, id: OpId) -> bool {
        self.allows_fast_path_at(now)
            && (self.may_read() && self.ops.end_lone_read(id) || self.replica_reads.end(id))
    }

    /// The place that a new write would get at once. Resends, and writes that trim the log, get none.
    #[inline]
    pub fn order_fast_write(&mut self, now: Now, op: &ClientOp, stored_version: Version) -> Option<Order> {
        let (follows, trim_to) = (self.log.head(), self.log.tail());
        let allows_fast_path = self.allows_fast_path_at(now)
            && self.is_next(op)
            && op.age_ms == 0
            && self.log.find_request(&op.request).is_none()
            && self.requests.find(&op.request).is_none()
            && self.trim_point() == trim_to;
        allows_fast_path.then(|| Order {
            epoch: self.activated_by,
            follows,
            version: Version { epoch: self.epoch_of_changes(), version: follows.version + 1 },
            prior_version: self.log.object_version(&op.object).unwrap_or(stored_version),
            trim_to,
            committed_to: self.info.committed_to,
        })
    }

    /// The other copies.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = OsdId> {
        self.peering.peers.keys().copied()
    }

    /// The copies to which a write that was just ordered goes.
    #[inline]
    pub fn fast_replicas(&self) -> &[OsdId] {
        debug_assert!(self.replicas().eq(self.fast_copies[1..].iter().copied()));
        &self.fast_copies[1..]
    }

    /// Logs the write that was just ordered. The caller sends it to all [`Pg::fast_replicas`], and stores it with
    /// [`Pg::info`].
    #[inline(always)]
    pub fn log_fast_write(&mut self, id: OpId, entry: LogEntry) -> PersistToken {
        self.await_copies_of_fast_write(id, &entry);
        self.append_fast_write(OnDurable::Committed(entry.version), entry)
    }

    /// Whether this replica would only log and store a write of its primary.
    #[inline(always)]
    pub fn accepts_fast_write(
        &mut self,
        now: Now,
        from: OsdId,
        order: &Order,
        object: &ObjectKey,
        reach: Reach,
    ) -> bool {
        self.allows_fast_path_at(now)
            && self.state == State::ReplicaActive
            && self.primary() == Some(from)
            && (self.interval()..=self.epoch()).contains(&order.epoch)
            && order.follows == self.log.head()
            && order.trim_to <= self.log.tail()
            && self.may_have(object)
            && !self.replica_reads.is_reading(object, reach)
    }

    /// Logs a write that was just accepted. The caller stores it with [`Pg::info`].
    #[inline(always)]
    pub fn log_replicated_write(&mut self, from: OsdId, order: &Order, entry: LogEntry) -> PersistToken {
        self.heard_committed(order.committed_to);
        self.append_fast_write(OnDurable::Reply(from, entry.version), entry)
    }

    #[inline(always)]
    fn append_fast_write(&mut self, then: OnDurable, entry: LogEntry) -> PersistToken {
        self.log.append_with_own_name(entry);
        self.begin_transaction(Some(then))
    }

    /// As [`crate::Event::Persisted`], if the transaction is the oldest one and only a write.
    #[inline(always)]
    pub fn end_fast_write(&mut self, now: Now, token: PersistToken) -> Option<Stored> {
        self.allows_fast_path_at(now).then_some(())?;
        let is_alone = self.after_persist.get(1).is_none_or(|next| next.token != token);
        let after = self.after_persist.front()?;
        (is_alone && after.token == token && after.interval == self.interval()).then_some(())?;
        let stored = match after.then {
            Some(OnDurable::Reply(to, version)) => Stored::Reply(to, self.epoch_needed_by(to), version),
            Some(OnDurable::Committed(version)) => Stored::Confirm(version),
            _ => return None,
        };
        self.after_persist.pop_front();
        Some(stored)
    }

    /// Whether a [`crate::Body::RepOpReply`] of this epoch may go to [`Pg::confirm_fast_writes`].
    #[inline]
    pub fn accepts_fast_reply(&mut self, now: Now, epoch: Epoch) -> bool {
        self.allows_fast_path_at(now) && (self.interval()..=self.epoch()).contains(&epoch)
    }

    /// Notes that the writes up to a version are durable on a copy. Returns whether operations have waited for that: the
    /// next wake-up may have changed then.
    pub fn confirm_fast_writes(&mut self, copy: OsdId, version: Version, effects: &mut Vec<Effect>) -> bool {
        std::mem::swap(&mut self.out, effects);
        self.committed(copy, version);
        let has_waiters = self.ops.has_ready();
        if has_waiters {
            self.adopt_fast_writes();
            self.pump_ops();
        }
        std::mem::swap(&mut self.out, effects);
        has_waiters
    }
}
