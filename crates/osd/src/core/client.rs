//! Clients: admission of their requests, and replies.

use super::fast_path::Transfer;
use super::queue::{Class, Ticket, Waiting};
use super::reach::reach;
use super::rights::{access_for, is_link_of_own_clone};
use super::slow_ops::{NOT_YET, Stages};
use super::trim::is_trim;
use super::watch::has_watch;
use super::{Amount, Config, ConnId, Effect, Inline, Osd};
use crate::object::{ObjectState, Sender, WatchChange, kind_of};
use bytes::Bytes;
use cairn_crush::placement::object_hash;
use cairn_pg::{ClientOp, Event as PgEvent, ObjectKey, OpId, OpKind as Kind, RESULT_BYTES_MAX, Reach, Reply};
use cairn_types::{
    Epoch, KeyHash, OP_COST_BYTES, OsdMap, PgId, PoolAccess, Rights, SessionId, SnapId, SortedMap,
};
use cairn_wire::flat::Flat;
use cairn_wire::op::{OBJECT_LEN_MAX, OpFlags, OpKind, OpOutput, OpReply, OpRequest, OpResult};
use cairn_wire::{Arena, ErrorCode, GoodbyeReason, List, Payload, RequestId, codec};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::Arc;

/// Version of the encoding of [`Remembered`].
const REMEMBERED_VERSION: u8 = 1;

/// Part (1/n) of the OSD's budget that one client may use.
pub(super) const CLIENT_PART: usize = 4;

#[derive(Clone, Debug)]
struct Client {
    sender: Arc<Sender>,
    load: Load,
    /// What the current map lets it do.
    rights: Option<Rights>,
}

/// Connected clients.
#[derive(Clone, Debug, Default)]
pub(super) struct Clients {
    connected: SortedMap<ConnId, Client>,
    /// Load of all operations.
    load: Load,
    /// Requests that wait for a map.
    waiting: VecDeque<(ConnId, Box<OpRequest>, Payload)>,
}

impl Clients {
    /// Returns whether the client is still connected.
    pub fn has(&self, conn: ConnId) -> bool {
        self.connected.contains_key(&conn)
    }

    /// Identity of a connected client.
    pub fn sender(&self, conn: ConnId) -> Option<&Arc<Sender>> {
        self.connected.get(&conn).map(|client| &client.sender)
    }

    /// Whether a client may read all namespaces of a pool.
    pub fn reads_pool(&self, conn: ConnId, pool: cairn_types::PoolId) -> bool {
        self.connected.get(&conn).and_then(|client| client.rights.as_ref()?.on_pool(pool)).is_some()
    }

    pub fn key_and_load(&self, conn: ConnId) -> Option<(KeyHash, Load)> {
        self.connected.get(&conn).map(|client| (client.sender.key, client.load))
    }

    /// Counts a request in the budgets of the OSD and of its client.
    #[inline]
    pub fn charge(&mut self, conn: Option<ConnId>, load: Load) {
        self.load = self.load.plus(load);
        if let Some(client) = conn.and_then(|conn| self.connected.get_mut(&conn)) {
            client.load = client.load.plus(load);
        }
    }

    #[inline(always)]
    pub fn discharge(&mut self, conn: Option<ConnId>, load: Load) {
        self.load = self.load.minus(load);
        if let Some(client) = conn.and_then(|conn| self.connected.get_mut(&conn)) {
            client.load = client.load.minus(load);
        }
    }
}

/// Budget that unanswered operations take.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Load {
    pub ops: usize,
    /// Bytes that came with them and bytes that they read.
    pub bytes: usize,
}

impl Client {
    /// Returns whether the client's rights include a request.
    #[inline(always)]
    fn may(&self, request: &OpRequest, kind: Kind) -> bool {
        let Some(rights) = &self.rights else { return false };
        let is_for_operators = |op: &cairn_wire::op::Op| {
            matches!(op.kind, OpKind::GiveUpUnfound { .. } | OpKind::RevertUnfound(_) | OpKind::Scrub { .. })
        };
        if request.ops.iter().any(is_for_operators) {
            return rights.is_operator();
        }
        // Watchers carry out what a notification asks for, such as the removal of a snapshot.
        let notifies = request.ops.iter().any(|op| matches!(op.kind, OpKind::Notify { .. }));
        let wanted = if kind == Kind::Read && !notifies { PoolAccess::Read } else { PoolAccess::Write };
        access_for(rights, request).is_some_and(|access| access >= wanted)
            || is_link_of_own_clone(rights, request)
    }
}

impl Load {
    /// Load of one operation.
    pub fn of(request: &OpRequest, payload: &Payload) -> Load {
        let read = |op: &cairn_wire::op::Op| match op.kind {
            // Length 0 means "to the end". Most such reads are of an image's object, which has 4 MiB.
            OpKind::Read { len: 0, .. } => 4 << 20,
            OpKind::Read { len, .. } | OpKind::SparseRead { len, .. } => len.min(OBJECT_LEN_MAX) as usize,
            _ => 0,
        };
        Load { ops: 1, bytes: payload.len() + request.ops.iter().map(read).sum::<usize>() }
    }

    /// The time that it takes an OSD, as a number of bytes.
    #[inline]
    pub fn cost(self) -> u64 {
        self.ops as u64 * OP_COST_BYTES + self.bytes as u64
    }

    pub fn plus(self, other: Load) -> Load {
        Load { ops: self.ops + other.ops, bytes: self.bytes + other.bytes }
    }

    fn minus(self, other: Load) -> Load {
        // A load below zero would count as the largest one, and the OSD would serve nobody any more.
        assert!(
            self.ops >= other.ops && self.bytes >= other.bytes,
            "{other:?} ends, but only {self:?} began"
        );
        Load { ops: self.ops - other.ops, bytes: self.bytes - other.bytes }
    }

    /// Returns whether either bound is reached.
    pub fn reaches(self, ops: usize, bytes: usize) -> bool {
        self.ops >= ops || self.bytes >= bytes
    }
}

/// Operation that was admitted and not answered yet.
#[derive(Clone, Debug)]
pub(super) struct Op {
    /// Connection for the reply; `None` for an operation of this OSD itself.
    pub conn: Option<ConnId>,
    pub request: Box<OpRequest>,
    pub payload: Payload,
    pub load: Load,
    pub sender: Arc<Sender>,
    pub pgid: PgId,
    pub object: ObjectKey,
    pub kind: Kind,
    /// What its group has assumed for the execution.
    pub reach: Reach,
    pub arrived_us: u64,
    pub stages: Stages,
    pub ticket: Ticket,
    /// Known data of the object during the execution.
    pub view: super::execute::LazyView,
    /// Answer, once the operation was executed here.
    pub answer: Option<Answer>,
    /// Object state once the executed change has been handed to the store.
    pub after: Option<ObjectState>,
    /// Space reserved for the change, from the check that it fits until it is handed to the store.
    pub takes: Amount,
    /// Watch changes to apply once the operation has been answered.
    pub watch: Vec<WatchChange>,
    /// Whether an earlier operation of its Ceph client on the object has to be tried again.
    pub follows_refused: bool,
}

/// What is known of an operation before it is registered.
struct Admitted {
    kind: Option<Kind>,
    /// Its object, if the cache has that.
    known: Option<ObjectKey>,
    load: Load,
    arrived_us: u64,
    /// Its part of the window, if it takes any.
    class: Option<Class>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Answer {
    pub remembered: Remembered,
    pub data: Payload,
}

/// Answer to a change as a group's log keeps it, so that a resend gets the same one. Encoded as the version
/// (1) followed by this struct in the message codec.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Remembered {
    pub code: ErrorCode,
    pub user_version: u64,
    pub results: List<OpResult>,
}

cairn_wire::flat! { Remembered { code, user_version, results } }

impl Default for Remembered {
    fn default() -> Remembered {
        Remembered { code: ErrorCode::OK, user_version: 0, results: List::default() }
    }
}

impl Remembered {
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        self.encode_into(&mut bytes);
        bytes.into()
    }

    /// Replaces the content of `out`.
    fn encode_into(&self, out: &mut Vec<u8>) {
        out.clear();
        out.push(REMEMBERED_VERSION);
        if codec::encode(self, out).is_err() {
            // Results are bounded far below the codec's limit. Without them the answer is still correct.
            Remembered { results: List::default(), ..*self }.encode_into(out);
        }
    }

    /// The same for the fast path; `None` if it is too long. An unusual answer takes its memory from `arena`.
    #[inline]
    pub fn encode_inline(&self, arena: &mut Arena<1024>) -> Option<Inline> {
        let mut general = || Inline::of(&arena.encode(|out| self.encode_into(out)).0);
        let flat = Inline::filled(|out| REMEMBERED_VERSION.put(out).and_then(|()| self.put(out)));
        debug_assert!(flat.is_none() || flat == general());
        flat.or_else(general)
    }

    /// Encodes the answer to a request. Ceph's clients expect only the code of a resent write, and cannot handle a
    /// forgotten one, so theirs is kept short enough to outlive the log.
    pub fn encode_for(&self, request: RequestId) -> Bytes {
        let whole = self.encode();
        if !request.is_of_ceph() || whole.len() <= RESULT_BYTES_MAX {
            return whole;
        }
        let failed = self.results.last().filter(|_| self.code != ErrorCode::OK);
        Remembered { results: failed.cloned().into_iter().collect(), ..*self }.encode()
    }

    /// Decodes an answer. Older versions of this program may have written it. If it is unreadable, the code
    /// is IO.
    pub fn decode(bytes: &[u8]) -> Remembered {
        let unreadable = Remembered { code: ErrorCode::IO, ..Remembered::default() };
        match bytes.split_first() {
            Some((&REMEMBERED_VERSION, rest)) => codec::decode(rest).unwrap_or(unreadable),
            _ => unreadable,
        }
    }
}

impl Osd {
    pub(super) fn client_opened(&mut self, conn: ConnId, sender: Sender) {
        if sender.is_ceph {
            self.ceph_opened(conn, SessionId(sender.client));
        }
        let rights = self.maps.current().and_then(|map| map.rights(&sender.entity, &sender.key)).cloned();
        self.clients
            .connected
            .insert(conn, Client { sender: Arc::new(sender), load: Load::default(), rights });
    }

    /// Gives clients the rights that a new map grants them, and closes the connections of revoked ones. What they have
    /// begun is completed.
    pub(super) fn clients_on_map(&mut self, before: Option<Arc<OsdMap>>) {
        let Some(map) = self.maps.current().cloned() else { return };
        if before.is_some_and(|before| before.auth.changes(&map.auth).next().is_none()) {
            return;
        }
        let mut revoked = Vec::new();
        for (&conn, client) in self.clients.connected.iter_mut() {
            let Sender { entity, key, .. } = &*client.sender;
            client.rights = map.rights(entity, key).cloned();
            if map.is_revoked(entity, key) {
                revoked.push(conn);
            }
        }
        for conn in revoked {
            self.client_closed(conn);
            self.out.push(Effect::CloseClient { conn, reason: GoodbyeReason::Done });
        }
    }

    pub(super) fn client_closed(&mut self, conn: ConnId) {
        let client = self.clients.connected.remove(&conn);
        if let Some(client) = &client {
            self.clients.discharge(None, self.queue.disconnected(conn, &client.sender));
        }
        self.ceph.remove(conn);
        self.watches_disconnected(conn, client.is_some_and(|client| client.sender.is_ceph));
        self.backoffs.disconnected(conn);
        self.clients.waiting.retain(|(of, ..)| *of != conn);
        // Operations that have not begun are cancelled. The client resends them if it is still alive.
        let ops = self.ops.iter().filter(|(_, op)| op.conn == Some(conn));
        let ops: Vec<_> = ops.map(|(id, op)| (*id, op.pgid, op.object.clone())).collect();
        for (op, pgid, object) in ops {
            self.tell(pgid, PgEvent::Cancel { op, object });
        }
    }

    pub(super) fn client_request(&mut self, conn: ConnId, request: Box<OpRequest>, payload: Payload) {
        if !self.clients.has(conn) || self.is_stopping() {
            // The client resends it to the OSD that takes over.
            return;
        }
        if request.epoch > self.maps.epoch() {
            let bytes: usize = self.clients.waiting.iter().map(|(_, _, payload)| payload.len()).sum();
            if self.clients.waiting.len() >= self.config.waiting_for_map_max
                || bytes >= self.config.client_bytes_max / 8
            {
                self.refuse(conn, &request, ErrorCode::BUSY, self.maps.epoch());
                return;
            }
            self.clients.waiting.push_back((conn, request, payload));
            return;
        }
        let new = Waiting::new(conn, request, payload, self.now.steady);
        if self.queue.lets_pass(&new) { self.begin_request(new) } else { self.enqueue(new) }
    }

    /// Admits or refuses a request whose turn has come.
    pub(super) fn begin_request(&mut self, next: Waiting) {
        let Waiting { conn, request, payload, load, arrived_us, class, .. } = next;
        let (known, state) = self.cache.peek(request.pg, &request.object).unzip();
        let (kind, sender) = match self.admit(conn, &request, known.is_some()) {
            Ok(admitted) => admitted,
            Err((code, epoch)) => return self.refuse(conn, &request, code, epoch),
        };
        let (known, reach) = (known.cloned(), reach(&request, kind, state));
        let Some(request) = self.unfound_request(conn, request, &sender) else { return };
        let Some(mut request) = self.scrub_request(conn, request) else { return };
        if request.flags.contains(OpFlags::BULK) && self.code_for_bulk_writes(request.pg).is_none() {
            request.flags.0 &= !OpFlags::BULK.0;
        }
        if !self.coding.allowances.is_empty() && !self.coding.admits(request.pg.pool, payload.len()) {
            return self.refuse(conn, &request, ErrorCode::BUSY, self.maps.epoch());
        }
        if self.is_backed_off(request.pg) {
            self.begin_backoff(conn, request.pg, None);
            self.refuse(conn, &request, ErrorCode::AGAIN, self.maps.epoch());
            return;
        }
        let (pgid, is_for_replica) =
            (request.pg, request.flags.contains(OpFlags::REPLICA_READ) && request.is_simple_read());
        let transfer = Transfer::of(&request);
        let admitted = Admitted { kind: Some(kind), known, load, arrived_us, class: Some(class) };
        let op = ClientOp { reach, ..self.register_as(admitted, Some(conn), request, payload, sender) };
        if transfer.is_some_and(|transfer| self.start_fast_path(pgid, &op, transfer, is_for_replica)) {
            return;
        }
        if let (Some(registered), Some(group)) = (self.ops.get_mut(&op.id), self.pgs.get(&pgid)) {
            let meets_recovery = !is_for_replica
                && !(group.pg.is_serving() && group.pg.may_read() && group.pg.is_everywhere(&op.object));
            registered.stages =
                Stages { released_us: NOT_YET, executed_us: NOT_YET, meets_recovery, ..registered.stages };
        }
        self.tell(pgid, if is_for_replica { PgEvent::ReplicaRead(op) } else { PgEvent::Op(op) });
    }

    /// Whether a client with this load must try again later. If others have used up the OSD's budget, it still gets one
    /// request at a time.
    #[inline]
    pub(super) fn is_over_budget(&self, own: Load) -> bool {
        let Config { client_ops_max: ops, client_bytes_max: bytes, .. } = self.config;
        let times = if own.ops == 0 { 2 } else { 1 };
        self.clients.load.reaches(times * ops, times * bytes)
            || own.reaches(ops / CLIENT_PART, bytes / CLIENT_PART)
    }

    /// Retries the requests that waited for a newer map.
    pub(super) fn retry_waiting_requests(&mut self) {
        // The fast path would begin them before the rest of the work on the map.
        let has_fast_path = std::mem::take(&mut self.has_fast_path);
        for (conn, request, payload) in std::mem::take(&mut self.clients.waiting) {
            self.client_request(conn, request, payload);
        }
        self.has_fast_path = has_fast_path;
    }

    /// Checks whether a request can be handled here and now. The error is the code and epoch to reply with.
    /// The hash of an object that `is_known` was checked before.
    fn admit(
        &self,
        conn: ConnId,
        request: &OpRequest,
        is_known: bool,
    ) -> Result<(Kind, Arc<Sender>), (ErrorCode, Epoch)> {
        let epoch = self.maps.epoch();
        let no = |code| Err((code, epoch));
        let (Some(map), Some(view), Some(client)) =
            (self.maps.current(), self.view.as_ref(), self.clients.connected.get(&conn))
        else {
            return no(ErrorCode::BUSY);
        };
        if client.sender.is_blocklisted(map) {
            return no(ErrorCode::BLOCKLISTED);
        }
        // Locks, watches and answers belong to a session, so a client may not use another's.
        if request.request.client != client.sender.client {
            return no(ErrorCode::ACCES);
        }
        if self.is_over_budget(client.load) {
            return no(ErrorCode::BUSY);
        }
        if super::watch::is_notify(request) && self.watches.notifications() >= self.config.notifies_max {
            return no(ErrorCode::BUSY);
        }
        let kind = kind_of(request).map_err(|code| (code, epoch))?;
        if !client.may(request, kind) {
            return no(ErrorCode::PERM);
        }
        let object = &request.object;
        let group = view.group_of(object.pool, object.hash);
        if group != Some(request.pg) && !map.pools.contains_key(&request.pg.pool) {
            return no(ErrorCode::NOENT);
        }
        // Requests about a whole group name no object.
        if !is_of_pg(request) {
            if object.pool != request.pg.pool
                || !is_known && object.hash != object_hash(&object.namespace, &object.key, &object.name)
            {
                return no(ErrorCode::INVAL);
            }
            if group != Some(request.pg) {
                return no(ErrorCode::STALE);
            }
        }
        if !self.pgs.contains_key(&request.pg) {
            return no(ErrorCode::STALE);
        }
        Ok((kind, client.sender.clone()))
    }

    /// Hands an operation to its group.
    pub(super) fn take_in(
        &mut self,
        conn: Option<ConnId>,
        request: Box<OpRequest>,
        payload: Payload,
        sender: Arc<Sender>,
    ) -> OpId {
        let pgid = request.pg;

        let op = self.register(conn, request, payload, sender);
        let id = op.id;
        self.tell(pgid, PgEvent::Op(op));
        id
    }

    /// Registers an operation until its group answers.
    pub(super) fn register(
        &mut self,
        conn: Option<ConnId>,
        request: Box<OpRequest>,
        payload: Payload,
        sender: Arc<Sender>,
    ) -> ClientOp {
        let (kind, load) = (kind_of(&request).ok(), Load::of(&request, &payload));
        let admitted = Admitted { kind, known: None, load, arrived_us: self.now.steady.0, class: None };
        self.register_as(admitted, conn, request, payload, sender)
    }

    #[inline(always)]
    fn register_as(
        &mut self,
        Admitted { kind, known, load, arrived_us, class }: Admitted,
        conn: Option<ConnId>,
        request: Box<OpRequest>,
        payload: Payload,
        sender: Arc<Sender>,
    ) -> ClientOp {
        self.next_op += 1;
        let id = OpId(self.next_op);
        let is_own_of_clone = conn.is_none() && request.object.snap != SnapId::HEAD;
        let deletes = matches!(request.ops.last().map(|op| &op.kind), Some(OpKind::Delete));
        let kind = match kind {
            _ if is_own_of_clone && deletes => Kind::Trim,
            _ if is_own_of_clone => Kind::ReadWrite,
            Some(_) if deletes => Kind::Removal,
            kind => kind.unwrap_or(Kind::Read),
        };
        // Operations on all versions of an object are ordered together.
        let object = known.unwrap_or_else(|| ObjectKey::from(request.object.clone()).head());
        self.clients.charge(conn, load);
        let (mut ticket, now_us) = (Ticket::default(), self.now.steady.0);
        if let Some(group) = self.pgs.get_mut(&request.pg) {
            group.load = group.load.plus(load);
            // What waits for peering keeps nothing busy.
            if let Some(class) = class
                && (group.pg.is_serving() || request.flags.contains(OpFlags::REPLICA_READ))
            {
                ticket = self.queue.begin(class, load);
            }
        }
        let op = Op {
            conn,
            pgid: request.pg,
            object: object.clone(),
            kind,
            reach: None,
            request,
            payload,
            load,
            sender,
            arrived_us,
            stages: Stages {
                begun_us: now_us,
                released_us: now_us,
                executed_us: now_us,
                meets_recovery: false,
            },
            ticket,
            view: Default::default(),
            answer: None,
            after: None,
            takes: Amount::ZERO,
            watch: Vec::new(),
            follows_refused: false,
        };
        let client_op = ClientOp {
            id,
            epoch: op.request.epoch,
            request: op.request.request,
            answered_below: op.request.answered_below,
            age_ms: op.request.age_ms,
            object,
            kind: op.kind,
            reach: None,
        };
        if conn.is_some() {
            self.heard_of_client();
            if has_watch(&op.request) {
                self.watcher_heard(op.pgid, &op.object, &op);
            }
        }
        self.ops.insert(id, op);
        client_op
    }

    /// Replies to a request that is not handled.
    pub(super) fn refuse(&mut self, conn: ConnId, request: &OpRequest, code: ErrorCode, epoch: Epoch) {
        // A reply with results is final. Without results the client may resend the request, here or to
        // another OSD.
        let is_answer =
            ![ErrorCode::STALE, ErrorCode::BUSY, ErrorCode::AGAIN, ErrorCode::BLOCKLISTED].contains(&code);
        let results = is_answer.then(|| no_output(code)).into_iter().collect::<Vec<_>>().into();
        if let Some(sender) = self.clients.sender(conn).filter(|sender| sender.is_ceph && !is_answer) {
            self.queue.refuse_followers(conn, sender, request);
        }
        let request = request.request;
        let reply = OpReply { request, epoch, code, user_version: 0, results };
        self.out.push(Effect::Reply { conn, reply, payload: Payload::none() });
    }

    /// Ends an operation, and returns its share of all budgets.
    #[inline(always)]
    pub(super) fn unregister(&mut self, id: OpId) -> Option<Op> {
        let op = self.ops.remove(&id)?;
        self.admission.reserved = self.admission.reserved.less(op.takes);
        self.clients.discharge(op.conn, op.load);
        self.queue.end(op.ticket, op.stages.begun_us, self.now.steady.0);
        if op.conn.is_some() {
            self.heard_of_client();
        }
        if let Some(group) = self.pgs.get_mut(&op.pgid) {
            group.load = group.load.minus(op.load);
        }
        Some(op)
    }

    /// Handles the group's answer to an operation.
    pub(super) fn pg_replied(&mut self, id: OpId, reply: Reply) {
        if !self.coding.ops.is_empty() && self.coding_replied(id, &reply) {
            return;
        }
        let Some(mut op) = self.unregister(id) else { return };
        if is_trim(&op) {
            return self.trim_done(id, matches!(reply, Reply::Done(_)));
        }
        let result = match reply {
            Reply::Done(result) => result,
            Reply::NotPrimary(epoch) | Reply::Again(epoch) => {
                return self.not_done(id, &op, ErrorCode::STALE, epoch);
            }
            Reply::Busy => return self.not_done(id, &op, ErrorCode::BUSY, self.maps.epoch()),
            Reply::Unfound => {
                if let Some(conn) = op.conn.filter(|conn| self.clients.has(*conn)) {
                    self.begin_backoff(conn, op.pgid, Some(op.object.clone()));
                }
                return self.not_done(id, &op, ErrorCode::AGAIN, self.maps.epoch());
            }
            Reply::Lost => return self.not_done(id, &op, ErrorCode::IO, self.maps.epoch()),
            Reply::Forgotten => {
                return self.not_done(id, &op, ErrorCode::NOTRECOVERABLE, self.maps.epoch());
            }
        };
        if !op.payload.is_empty()
            && op.answer.as_ref().is_some_and(|answer| answer.remembered.code == ErrorCode::OK)
        {
            let took_us = self.now.steady.0 - op.stages.begun_us;
            // A read has a payload if it compares data.
            if op.kind != Kind::Read && took_us > 0 {
                self.queue.written(op.ticket, took_us);
            }
        }
        let answer = op
            .answer
            .take()
            .unwrap_or_else(|| Answer { remembered: Remembered::decode(&result), data: Payload::none() });
        self.count(&op, &answer);
        self.refuse_followers(id, &op, answer.remembered.code, &answer.remembered.results);
        if op.conn.is_none() {
            return self.own_op_done(id, &op);
        }
        if answer.remembered.code == ErrorCode::OK {
            if super::watch::is_notify(&op.request) {
                return self.start_notify(op);
            }
            if has_watch(&op.request) || !op.watch.is_empty() {
                self.watched(&op);
            }
        }
        self.answer(&op, answer);
    }

    fn not_done(&mut self, id: OpId, op: &Op, code: ErrorCode, epoch: Epoch) {
        if op.conn.is_some() && self.now.steady.0 - op.arrived_us > self.slow_ops.least_us {
            // A new map has ended its wait, and not the peer that it waited for.
            self.keep_slow_op(op, op.kind != Kind::Read && op.stages.executed_us != NOT_YET);
        }
        self.refuse_followers(id, op, code, &[]);
        // A timer retries this OSD's own operations.
        if let Some(conn) = op.conn.filter(|conn| self.clients.has(*conn)) {
            self.refuse(conn, &op.request, code, epoch);
        }
    }

    /// Replies to the client if it is still connected.
    #[inline(always)]
    pub(super) fn answer(&mut self, op: &Op, answer: Answer) {
        let Some(conn) = op.conn.filter(|conn| self.clients.has(*conn)) else { return };
        let Answer { remembered: Remembered { code, user_version, results }, data } = answer;
        let (request, epoch) = (op.request.request, self.maps.epoch());
        let reply = OpReply { request, epoch, code, user_version, results };
        self.out.push(Effect::Reply { conn, reply, payload: data });
    }

    #[inline(always)]
    pub(super) fn count(&mut self, op: &Op, answer: &Answer) {
        let Some(conn) = op.conn else { return };
        let us = self.now.steady.0 - op.arrived_us;
        if us > self.slow_ops.least_us || op.request.age_ms > self.slow_ops.least_us / 1_000 {
            self.keep_slow_op(op, false);
        }
        let (counters, [reads, writes]) = (&mut self.counters, self.meters.of(conn, op));
        if op.kind == Kind::Read {
            counters.read_ops += 1;
            counters.read_bytes += answer.data.len() as u64;
            counters.read_latency.add(us);
            reads.bytes += answer.data.len() as u64;
            reads.latency.add(us);
        } else {
            counters.write_ops += 1;
            counters.write_bytes += op.payload.len() as u64;
            counters.write_latency.add(us);
            writes.bytes += op.payload.len() as u64;
            writes.latency.add(us);
        }
    }
}

/// Result of an operation that was not carried out.
pub(super) fn no_output(code: ErrorCode) -> OpResult {
    OpResult { code, output: OpOutput::None }
}

/// Returns whether the request lists the objects of a group.
pub(super) fn is_listing(request: &OpRequest) -> bool {
    matches!(request.ops.first().map(|op| &op.kind), Some(OpKind::ListObjects { .. }))
}

/// Returns whether the request concerns the group as a whole.
fn is_of_pg(request: &OpRequest) -> bool {
    let kind = request.ops.first().map(|op| &op.kind);
    let is_answered_here = matches!(
        kind,
        Some(
            OpKind::ListUnfound { .. }
                | OpKind::GiveUpUnfound { .. }
                | OpKind::RevertUnfound(_)
                | OpKind::Scrub { .. }
        )
    );
    is_listing(request) || is_answered_here
}
