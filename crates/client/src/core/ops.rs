//! Requests, from the call to the reply.

use super::check::fits;
use super::limits::{BUSY_DELAY_MAX, BUSY_DELAY_MIN, SNAPS_AT_FIRST};
use super::target::{Maps, Target};
use super::{ConnId, Effect, Ended, Objecter, Stall, StallKey, Submit, earlier};
use crate::io::{InvalidOp, OpAnswer, OpError};
use cairn_core::{Now, Steady};
use cairn_types::{Epoch, PgId};
use cairn_wire::op::{OpFlags, OpReply, OpRequest, SnapContext};
use cairn_wire::{ErrorCode, Frame, Payload, RequestId};
use std::sync::Arc;
use std::time::Duration;

/// Recipient of the result of a request.
#[derive(Debug)]
pub(super) enum Owner<C> {
    Caller(C),
    /// A caller who ends a watch.
    Unwatch(C),
    /// The watch with this cookie: the request registers it.
    Register(u64),
    /// The watch with this cookie: the request is a ping.
    Ping(u64),
}

/// State of an unanswered request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// Waits for a map, a primary or a connection.
    Unsent,
    /// Waits until its object or group is no longer delayed.
    Stalled,
    /// Sent on this connection, with the map of `request.epoch`.
    Sent(ConnId),
}

/// OSDs that may answer a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    /// A plain read: any replica.
    Any,
    /// A plain read that a replica has not answered: the primary.
    Primary,
    /// Any other request: the primary, in order with the reads of its object.
    Ordered,
}

/// An unanswered request.
#[derive(Debug)]
pub(super) struct Pending<C> {
    request: OpRequest,
    /// All snapshots, if the request names only the newest.
    all_snaps: Option<Arc<SnapContext>>,
    data: Payload,
    pub(super) target: Option<Arc<Target>>,
    pub(super) state: State,
    pub(super) route: Route,
    /// Number of consecutive rejections by busy OSDs.
    refusals: u32,
    /// Time at which it was first sent without being rejected. It may have been executed since.
    sent_at: Option<Steady>,
    /// Whether it had been sent before the latest transmission, without being rejected.
    is_resent: bool,
    deadline: Option<Steady>,
    timeout: Duration,
    pub(super) owner: Owner<C>,
}

impl<C> Pending<C> {
    pub(super) fn stall_key(&self) -> StallKey {
        (self.request.object.pool, self.request.object.hash)
    }

    /// Whether the primary has to order the two, because they may have bytes in common.
    pub(super) fn overlaps(&self, other: &Pending<C>) -> bool {
        self.stall_key() == other.stall_key()
            && (self.request.blocks().zip(other.request.blocks()))
                .is_none_or(|(own, other)| own.start < other.end && other.start < own.end)
    }

    /// Returns whether it was last sent to a replica.
    pub(super) fn is_local(&self) -> bool {
        self.request.flags.contains(OpFlags::REPLICA_READ)
    }

    /// Replies to earlier transmissions do not count. Their sender may no longer have been the primary.
    #[inline(always)]
    fn awaits(&self, conn: ConnId, reply: &OpReply) -> bool {
        self.request.request == reply.request && self.state == State::Sent(conn)
    }

    pub(super) fn describe(&self) -> String {
        let OpRequest { request, epoch, pg, .. } = &self.request;
        let to = self.target.as_ref().and_then(|target| target.primary).map(|(osd, _)| osd);
        let (name, state) = (&self.request.object.name, self.state);
        format!("request {} for {name} in {pg} of {to:?}, by map e{epoch}: {state:?}", request.tid)
    }

    fn object_name(&self) -> String {
        self.request.object.name.clone()
    }
}

impl<C> Objecter<C> {
    /// As [`super::Event::Submit`]. The usual effect, a frame to send, is returned instead of appended.
    #[inline(always)]
    pub fn submit_now(
        &mut self,
        now: Now,
        submit: Submit<C>,
        effects: &mut Vec<Effect<C>>,
    ) -> Option<(ConnId, Frame)> {
        self.now = now;
        let sent = self.accept(submit);
        if self.effects.is_empty() {
            return sent;
        }
        self.push_frame(sent);
        effects.append(&mut self.effects);
        None
    }

    pub(super) fn submit(&mut self, submit: Submit<C>) {
        let sent = self.accept(submit);
        self.push_frame(sent);
    }

    #[inline(always)]
    fn accept(&mut self, submit: Submit<C>) -> Option<(ConnId, Frame)> {
        if let Some(why) = self.ended {
            self.effects.push(Effect::Done(submit.done, Err(self.end_error(why))));
            return None;
        }
        let (tid, op) = self.new_request(submit, Owner::Caller);
        self.send_and_keep(tid, op)
    }

    fn push_frame(&mut self, sent: Option<(ConnId, Frame)>) {
        self.effects.extend(sent.map(|(conn, frame)| Effect::Send(conn, frame)));
    }

    /// Accepts a request and returns its tid. It may already be answered when this returns.
    pub(super) fn start(&mut self, submit: Submit<Owner<C>>) -> u64 {
        let (tid, op) = self.new_request(submit, |owner| owner);
        let sent = self.send_and_keep(tid, op);
        self.push_frame(sent);
        tid
    }

    #[inline(always)]
    fn new_request<D>(&mut self, submit: Submit<D>, owner: fn(D) -> Owner<C>) -> (u64, Box<Pending<C>>) {
        let Submit { object, snaps, ops, data, flags, timeout, done } = submit;
        self.last_tid += 1;
        let tid = self.last_tid;
        let deadline = timeout.map(|timeout| self.now.steady + timeout);
        self.deadline_due = earlier(self.deadline_due, deadline);
        let request = OpRequest {
            request: RequestId { client: self.client, incarnation: 0, tid },
            answered_below: 0,
            age_ms: 0,
            epoch: Epoch(0),
            pg: PgId { pool: object.pool, seed: 0 },
            object,
            snaps: snaps.as_ref().map(|snaps| snaps.newest(SNAPS_AT_FIRST)).unwrap_or_default(),
            mtime: self.now.wall,
            flags: OpFlags(flags.0 & !OpFlags::REPLICA_READ.0),
            ops: ops.into(),
        };
        let op = Box::new(Pending {
            route: if request.is_simple_read() { Route::Any } else { Route::Ordered },
            all_snaps: snaps.filter(|snaps| snaps.since < request.snaps.since),
            request,
            data,
            target: None,
            state: State::Unsent,
            refusals: 0,
            sent_at: None,
            is_resent: false,
            deadline,
            timeout: timeout.unwrap_or_default(),
            owner: owner(done),
        });
        self.recall_local_reads(&op);
        (tid, op)
    }

    /// Sends a request according to the current map, or leaves it waiting for whatever is missing.
    pub(super) fn send(&mut self, tid: u64) {
        if let Some(op) = self.take(tid) {
            let sent = self.send_and_keep(tid, op);
            self.push_frame(sent);
        }
    }

    /// The same for a request that is not in `ops`. The caller sends the frame.
    fn send_and_keep(&mut self, tid: u64, mut op: Box<Pending<C>>) -> Option<(ConnId, Frame)> {
        let mut conn = None;
        if let Some(maps) = &mut self.maps {
            let ((pool, hash), epoch) = (op.stall_key(), maps.epoch());
            let Some(target) = maps.target(pool, hash) else {
                self.report(tid, op, Err(OpError::NoPool { pool }));
                return None;
            };
            conn = self.prepare(&mut op, &target, epoch);
            op.target = Some(target);
        }
        let Some(conn) = conn else {
            self.keep(tid, op);
            return None;
        };
        let Ok(frame) = Frame::flat(&op.request, op.data.clone()) else {
            let object = op.object_name();
            self.report(tid, op, Err(OpError::Invalid { object, why: InvalidOp::MessageLen }));
            return None;
        };
        self.keep(tid, op);
        Some((conn, frame))
    }

    #[inline(always)]
    fn keep(&mut self, tid: u64, op: Box<Pending<C>>) {
        self.local_reads += usize::from(op.is_local());
        self.ordered += usize::from(op.route == Route::Ordered);
        self.ops.insert(tid, op);
    }

    /// Returns the connection on which a request is to be sent now, and fills in what depends on that.
    #[inline(always)]
    fn prepare(&mut self, op: &mut Pending<C>, target: &Target, epoch: Epoch) -> Option<ConnId> {
        op.request.flags.0 &= !OpFlags::REPLICA_READ.0;
        if self.stalls.contains_key(&op.stall_key()) || self.backoffs.holds(target.pg, &op.request.object) {
            op.state = State::Stalled;
            return None;
        }
        op.state = State::Unsent;
        let (osd, addr) = target.primary.as_ref()?;
        let local = self.local_session(op, target);
        let conn = if let Some(conn) = local { conn } else { self.session(*osd, *addr)? };
        let now = self.now.steady;
        op.request.flags.0 |= local.map_or(0, |_| OpFlags::REPLICA_READ.0);
        op.request.epoch = epoch;
        op.request.pg = target.pg;
        // Only the log keeps it, and a read leaves nothing there.
        if op.route == Route::Ordered {
            op.request.answered_below = self.answered_below(target, op.request.request.tid);
        }
        // A resend has an age of at least 1 ms, because 0 means the first transmission.
        op.request.age_ms = op.sent_at.map_or(0, |sent| now.since(sent).as_millis().max(1) as u64);
        op.is_resent = op.sent_at.is_some();
        op.sent_at.get_or_insert(now);
        op.state = State::Sent(conn);
        Some(conn)
    }

    /// Returns the lowest of `tid` and the tids of the unanswered requests to the group. OSDs forget all answers below
    /// it. Requests that have not been sent yet count too, because OSDs must recognize their resends.
    #[inline(always)]
    fn answered_below(&self, to: &Target, tid: u64) -> u64 {
        let mut lowest = tid;
        for op in self.ops.values() {
            // While a new map is handled, some requests still have the group from before a split.
            if op.target.as_ref().is_some_and(|target| target.pg == to.pg) || to.has_inherited(op.stall_key())
            {
                lowest = lowest.min(op.request.request.tid);
                // Without renumbered requests, they are in the order of their tids.
                if self.renumbered.is_empty() {
                    break;
                }
            }
        }
        lowest
    }

    /// Handles a request that the OSD has rejected and will not execute. If no other OSD can have executed
    /// it, it gets a new tid. OSDs can then discard the results of earlier requests while this one waits.
    fn refused(&mut self, tid: u64) {
        let Some(op) = self.ops.get_mut(&tid).filter(|op| !op.is_resent) else { return };
        self.renumbered.remove(&op.request.request.tid);
        self.last_tid += 1;
        op.request.request.tid = self.last_tid;
        op.sent_at = None;
        self.renumbered.insert(self.last_tid, tid);
    }

    /// Handles a new map: resends a request that its OSD may have forgotten, and sends one that could not be
    /// sent before.
    pub(super) fn retarget(&mut self, tid: u64, skipped: bool) {
        let (Some(op), Some(maps)) = (self.ops.get(&tid), &mut self.maps) else { return };
        let (pool, hash) = op.stall_key();
        let target = maps.target(pool, hash);
        let stands =
            matches!(op.state, State::Sent(_)) && !skipped && target.is_some() && target == op.target;
        if !stands {
            self.send(tid);
        }
    }

    /// As [`super::Event::Reply`] for the usual one, which needs no time: ends a caller's request that has succeeded, and
    /// returns its token. Any other reply is left to the event.
    #[inline(always)]
    pub fn take_success(&mut self, conn: ConnId, reply: &OpReply, data: &Payload) -> Option<C> {
        if !self.silent.is_empty() || !self.renumbered.is_empty() || reply.code != ErrorCode::OK {
            return None;
        }
        let op = self.ops.remove_if(
            &reply.request.tid,
            #[inline(always)]
            |op| {
                op.awaits(conn, reply)
                    && matches!(op.owner, Owner::Caller(_))
                    && fits(&op.request.ops, reply, data)
            },
        )?;
        self.uncount(&op);
        if self.ops.is_empty() {
            self.deadline_due = None;
        }
        if let Owner::Caller(done) = op.owner { Some(done) } else { None }
    }

    /// Returns whether the reply may have set a timer.
    pub(super) fn reply(&mut self, conn: ConnId, reply: OpReply, data: Payload) -> bool {
        if let Some(done) = self.take_success(conn, &reply, &data) {
            self.effects.push(Effect::Done(done, Ok(OpAnswer::of(reply, data))));
            return false;
        }
        self.received(conn);
        let tid = self.renumbered.get(&reply.request.tid).copied().unwrap_or(reply.request.tid);
        let Some(op) = self.ops.get(&tid).filter(|op| op.awaits(conn, &reply)) else { return false };
        if reply.code != ErrorCode::OK || !fits(&op.request.ops, &reply, &data) {
            self.failed(tid, reply);
            return true;
        }
        let is_of_watch = !matches!(op.owner, Owner::Caller(_));
        self.finish(tid, Ok(OpAnswer::of(reply, data)));
        is_of_watch
    }

    /// Handles a reply with an error, or with results that do not fit its request.
    #[inline(never)]
    fn failed(&mut self, tid: u64, reply: OpReply) {
        let Some(op) = self.ops.get_mut(&tid) else { return };
        // If the OSD has executed operations, the last result belongs to the one that failed. Without
        // results, the code says why the request was not executed.
        let looked_at = !reply.results.is_empty();
        match reply.code {
            code if op.is_local() && code != ErrorCode::NOENT => self.read_from_primary(tid),
            ErrorCode::OK => {
                let object = op.object_name();
                self.finish(tid, Err(OpError::BadAnswer { object }));
            }
            ErrorCode::BLOCKLISTED if !looked_at => self.end(Ended::Blocklisted),
            ErrorCode::STALE if !looked_at => self.stale(tid, reply.epoch),
            ErrorCode::BUSY if !looked_at => {
                self.refused(tid);
                self.busy(tid);
            }
            ErrorCode::AGAIN if !looked_at => {
                self.refused(tid);
                self.held_back(tid);
            }
            ErrorCode::RESTART if !looked_at && op.all_snaps.is_some() => {
                op.request.snaps =
                    op.all_snaps.take().map(|snaps| SnapContext::clone(&snaps)).unwrap_or_default();
                self.refused(tid);
                self.send(tid);
            }
            code => {
                let object = op.object_name();
                let results = reply.results.into_vec();
                self.finish(tid, Err(OpError::Code { object, code, results }));
            }
        }
    }

    fn stale(&mut self, tid: u64, osd_epoch: Epoch) {
        let have = self.maps.as_ref().map_or(Epoch(0), Maps::epoch);
        let Some(op) = self.ops.get_mut(&tid) else { return };
        if osd_epoch > have {
            op.state = State::Stalled;
            let key = op.stall_key();
            self.stalls.insert(key, Stall::Map(osd_epoch));
            self.effects.push(Effect::NeedMap(osd_epoch));
        } else if op.request.epoch < have {
            self.send(tid);
        } else {
            // Either the OSD has an old map, or this is the reply to an earlier transmission. Both conditions
            // pass.
            self.busy(tid);
        }
    }

    /// Handles AGAIN. The OSD has sent the backoff just before this reply.
    fn held_back(&mut self, tid: u64) {
        let Some(op) = self.ops.get_mut(&tid) else { return };
        if self.backoffs.holds(op.request.pg, &op.request.object) {
            op.state = State::Stalled;
        } else {
            self.busy(tid);
        }
    }

    fn busy(&mut self, tid: u64) {
        let Some(op) = self.ops.get_mut(&tid) else { return };
        let delay = (BUSY_DELAY_MIN * (1 << op.refusals.min(16))).min(BUSY_DELAY_MAX);
        op.refusals += 1;
        op.state = State::Stalled;
        let until = Stall::Until(self.now.steady + delay);
        let key = op.stall_key();
        // If the object is already delayed, that delay applies.
        self.stalls.entry(key).or_insert(until);
    }

    /// Fails the requests whose deadlines have passed.
    pub(super) fn give_up_late(&mut self) {
        let now = self.now.steady;
        if self.deadline_due.is_none_or(|at| at > now) {
            return;
        }
        let late = self.ops.iter().filter(|(_, op)| op.deadline.is_some_and(|at| at <= now));
        for tid in Vec::from_iter(late.map(|(tid, _)| *tid)) {
            let Some(op) = self.ops.get(&tid) else { continue };
            let (object, after_ms) =
                (op.object_name(), op.timeout.as_millis().try_into().unwrap_or(u64::MAX));
            self.finish(tid, Err(OpError::TimedOut { object, after_ms }));
        }
        self.deadline_due = self.ops.values().filter_map(|op| op.deadline).min();
    }

    /// Discards a request without returning a result.
    pub(super) fn forget(&mut self, tid: u64) {
        if let Some(op) = self.take(tid) {
            self.renumbered.remove(&op.request.request.tid);
        }
    }

    fn take(&mut self, tid: u64) -> Option<Box<Pending<C>>> {
        self.ops.remove(&tid).inspect(|op| self.uncount(op))
    }

    #[inline(always)]
    fn uncount(&mut self, op: &Pending<C>) {
        self.local_reads -= usize::from(op.is_local());
        self.ordered -= usize::from(op.route == Route::Ordered);
    }

    fn finish(&mut self, tid: u64, result: Result<OpAnswer, OpError>) {
        if let Some(op) = self.take(tid) {
            self.report(tid, op, result);
        }
    }

    /// Ends a request that is not in `ops`.
    #[allow(clippy::boxed_local, reason = "the whole request would be copied")]
    fn report(&mut self, tid: u64, op: Box<Pending<C>>, result: Result<OpAnswer, OpError>) {
        self.renumbered.remove(&op.request.request.tid);
        if self.ops.is_empty() {
            self.deadline_due = None;
        }
        match op.owner {
            Owner::Caller(done) => self.effects.push(Effect::Done(done, result)),
            Owner::Unwatch(done) => {
                // If the watch no longer exists, the caller has what it wanted.
                let result = match result {
                    Err(OpError::Code { code: ErrorCode::NOENT, .. }) => Ok(OpAnswer::default()),
                    result => result,
                };
                self.effects.push(Effect::Done(done, result));
            }
            Owner::Register(cookie) => self.registered(cookie, tid, op.target, result),
            Owner::Ping(cookie) => self.pinged(cookie, tid, result),
        }
    }
}
