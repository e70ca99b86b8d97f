//! One client at one OSD.
//!
//! Ceph's clients have no time-out and know no "try again". They resend a request only over a new connection, or when
//! a map shows that its group has split or has another primary. In all other cases it waits here.

use super::ops::ARGS_AT;
use super::queue::Queue;
use super::reply::{self, Outcome, Refusal};
use super::request::{Body, Header, Request, decode};
use super::window::Window;
use crate::Message;
use cairn_core::Steady;
use cairn_types::{Epoch, PgId, PoolId, SessionId};
use cairn_wire::op::{NotifyAck, OpFlags, OpKind, OpReply, OpRequest, WatchEvent};
use cairn_wire::{ErrorCode, Payload};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const PING: u16 = 2;
const OSD_OP: u16 = 42;
const COMMAND: u16 = 97;

/// Time after which a connection is closed that is not read and gets no reply, milliseconds. The end of its client
/// would go unnoticed, and its writes could land hours later.
const STALL_MS: u64 = 20_000;

/// Request of a connection to its driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    Send(Message),
    /// Send the OSD maps after this epoch.
    SendMaps(Epoch),
    /// Hand in no more messages.
    Pause,
    /// Hand in messages again.
    Resume,
    /// Close the connection, for this reason. A live client connects again, and resends all that is unanswered.
    Close(&'static str),
}

/// Request of a connection to the OSD.
#[derive(Clone, Debug)]
pub enum Work {
    /// A request to execute. After a [`Refusal`], the OSD must refuse the later ones that it has for the object.
    Request(Box<OpRequest>, Payload),
    /// The answer to a notification.
    NotifyAck(NotifyAck),
}

/// What has become of a group since the epoch in which a client chose this OSD.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// This OSD has been its primary ever since.
    Here {
        /// See [`PgId::hash_bits`].
        hash_bits: u8,
    },
    /// It has split, has had another primary, or is gone. The client acts on that when it gets the maps.
    Moved,
    /// The maps here do not explain the client's choice.
    Unknown,
}

/// What a connection asks about the OSD's maps.
pub trait Placement {
    /// Epoch of the newest one.
    fn epoch(&self) -> Epoch;
    /// Newest epoch in which an OSD went down or came up.
    fn osds_changed_in(&self) -> Epoch;
    /// What has become of a group since an epoch, which is not newer than that.
    fn standing(&mut self, pg: PgId, since: Epoch) -> Standing;
}

/// Pool and hash. Objects that agree in both share a queue.
type QueueKey = (PoolId, u32);

#[derive(Clone, Debug)]
struct Pending {
    header: Header,
    request: Box<Request>,
    /// Of its group, when it went to the OSD.
    hash_bits: u8,
}

impl Pending {
    fn key(&self) -> QueueKey {
        (self.request.native.object.pool, self.request.native.object.hash)
    }
}

/// State of one connection. After any input, call [`Connection::next_work`] until it has none, and then
/// [`Connection::throttle`].
#[derive(Clone, Debug)]
pub struct Connection {
    session: SessionId,
    /// Newest epoch of the OSD that the requests were checked against.
    epoch: Epoch,
    /// Newest epoch that the client has, or was sent.
    client_epoch: Epoch,
    /// Requests from the first one on that needs a newer map than the OSD has.
    arrived: VecDeque<Pending>,
    acks: VecDeque<NotifyAck>,
    pending: BTreeMap<u64, Pending>,
    queues: BTreeMap<QueueKey, Queue>,
    ready: BTreeSet<QueueKey>,
    timers: BTreeSet<(Steady, QueueKey)>,
    /// Cookie and id of the notifications that wait for watchers, by tid.
    notifying: BTreeMap<u64, (u64, u64)>,
    /// Groups in which the client has had a watch.
    watched: BTreeSet<PgId>,
    window: Window,
    cost_bytes: usize,
    /// Set while the client is not read.
    stalls_at: Option<Steady>,
    effects: Vec<Effect>,
}

impl Connection {
    /// Begins the connection of an authenticated client.
    pub fn new(session: SessionId) -> Connection {
        Connection {
            session,
            epoch: Epoch(0),
            client_epoch: Epoch(0),
            arrived: VecDeque::new(),
            acks: VecDeque::new(),
            pending: BTreeMap::new(),
            queues: BTreeMap::new(),
            ready: BTreeSet::new(),
            timers: BTreeSet::new(),
            notifying: BTreeMap::new(),
            watched: BTreeSet::new(),
            window: Window::default(),
            cost_bytes: 0,
            stalls_at: None,
            effects: Vec::new(),
        }
    }

    /// Session of the client.
    pub fn session(&self) -> SessionId {
        self.session
    }

    /// Estimate of the memory that unanswered requests take, with what they read.
    pub fn cost_bytes(&self) -> usize {
        self.cost_bytes
    }

    /// Returns whether the client is not being read.
    pub fn is_paused(&self) -> bool {
        self.stalls_at.is_some()
    }

    /// Time at which there is something to do without any input.
    pub fn next_wakeup(&self) -> Option<Steady> {
        self.timers.first().map(|(at, _)| *at).into_iter().chain(self.stalls_at).min()
    }

    /// Takes the effects. Those after [`Effect::Close`] are void.
    pub fn drain_effects(&mut self) -> impl Iterator<Item = Effect> {
        self.effects.drain(..)
    }

    /// Handles a message of the client.
    pub fn receive(&mut self, message: &Message) {
        match message.kind {
            OSD_OP => match decode(self.session, message) {
                Ok((header, Ok(Body::Request(request)))) => {
                    self.cost_bytes += request.cost_bytes;
                    self.arrived.push_back(Pending { header, request, hash_bits: 0 });
                }
                // It must not wait behind a request that waits for the notifier.
                Ok((header, Ok(Body::NotifyAck(ack)))) => {
                    self.acks.push_back(ack);
                    self.reply(&header, Outcome::bare(ErrorCode::OK));
                }
                Ok((header, Err(code))) => self.reply(&header, Outcome::bare(code)),
                Err(_) => self.effects.push(Effect::Close("it sent a malformed request")),
            },
            PING => {}
            COMMAND => self.effects.push(Effect::Send(reply::command_refused(message.tid))),
            _ => self.effects.push(Effect::Close("it sent a message that is not for an OSD")),
        }
    }

    /// Takes the next thing for the OSD to do. An immediate refusal must be handed in before the next call.
    pub fn next_work(&mut self, now: Steady, maps: &mut impl Placement) -> Option<Work> {
        if let Some(ack) = self.acks.pop_front() {
            return Some(Work::NotifyAck(ack));
        }
        if maps.epoch() != self.epoch {
            self.on_map(now, maps);
        }
        while self.arrived.front().is_some_and(|first| first.header.epoch <= self.epoch) {
            let pending = self.arrived.pop_front()?;
            self.enqueue(pending);
        }
        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            self.ready.extend(self.timers.pop_first().map(|(_, key)| key));
        }
        loop {
            let Some(tid) = self.queues.get_mut(self.ready.first()?).and_then(|queue| queue.start(now))
            else {
                self.ready.pop_first();
                continue;
            };
            if self.check_standing(tid, maps) {
                return self.work(tid);
            }
        }
    }

    fn enqueue(&mut self, new: Pending) {
        self.client_epoch = self.client_epoch.max(new.header.epoch);
        self.share_maps();
        let (tid, key) = (new.header.tid, new.key());
        if let Some(Pending { header, .. }) = self.pending.get_mut(&tid) {
            (header.attempt, header.epoch, header.pg) = (new.header.attempt, new.header.epoch, new.header.pg);
            self.cost_bytes -= new.request.cost_bytes;
            return;
        }
        self.queues.entry(key).or_default().push(tid, new.request.waits_for_space);
        self.pending.insert(tid, new);
        self.ready.insert(key);
    }

    fn work(&mut self, tid: u64) -> Option<Work> {
        let answered_below = self.window.arrived_below().min(*self.pending.keys().next()?);
        let Pending { header, request, .. } = self.pending.get_mut(&tid)?;
        request.native.pg = header.pg;
        if matches!(request.native.ops.last().map(|op| &op.kind), Some(OpKind::Watch { .. })) {
            self.watched.insert(header.pg);
        }
        // The client would have chosen the same OSD in this epoch.
        let native = OpRequest { epoch: self.epoch, answered_below, ..request.native.clone() };
        Some(Work::Request(Box::new(native), request.payload.clone()))
    }

    fn on_map(&mut self, now: Steady, maps: &mut impl Placement) {
        let before = std::mem::replace(&mut self.epoch, maps.epoch());
        for tid in self.queues.values().flat_map(Queue::held).collect::<Vec<_>>() {
            self.check_standing(tid, maps);
        }
        self.queues.values_mut().for_each(|queue| queue.hurry(now));
        self.ready.extend(self.queues.keys());
        // An idle watcher would miss notifications until its next ping.
        let has_moved = |pg: &PgId| !matches!(maps.standing(*pg, before), Standing::Here { .. });
        let has_lost_watch = self.watched.extract_if(.., has_moved).count() > 0;
        // The client may wait for an OSD that has died together with the client's monitor. Linux asks another monitor
        // only after 30 s, and has no setting for that. The epoch of a client is known from its first request on.
        let may_wait = Epoch(0) < self.client_epoch && self.client_epoch < maps.osds_changed_in();
        if has_lost_watch || may_wait {
            self.share_maps();
        }
    }

    /// Returns whether a request belongs here. Otherwise drops it, and sees to it that the client sends it again.
    fn check_standing(&mut self, tid: u64, maps: &mut impl Placement) -> bool {
        let Some(pending) = self.pending.get_mut(&tid) else { return false };
        let standing = maps.standing(pending.header.pg, pending.header.epoch);
        if let Standing::Here { hash_bits } = standing {
            pending.hash_bits = hash_bits;
            return true;
        }
        if pending.header.may_be_for_replica() && pending.request.native.is_simple_read() {
            pending.request.native.flags.0 |= OpFlags::REPLICA_READ.0;
            return true;
        }
        self.share_maps();
        if let Some(read) = self.remove(tid).filter(|pending| pending.header.may_be_for_replica()) {
            // The client then asks the primary.
            self.reply(&read.header, Outcome::bare(ErrorCode::AGAIN));
        } else if standing == Standing::Unknown {
            self.effects.push(Effect::Close("the maps here do not show why it chose this OSD"));
        }
        false
    }

    fn share_maps(&mut self) {
        if self.client_epoch < self.epoch {
            self.effects.push(Effect::SendMaps(std::mem::replace(&mut self.client_epoch, self.epoch)));
        }
    }

    fn remove(&mut self, tid: u64) -> Option<Pending> {
        let pending = self.pending.remove(&tid)?;
        self.cost_bytes -= pending.request.cost_bytes;
        let key = pending.key();
        let queue = self.queues.get_mut(&key)?;
        queue.remove(tid);
        if queue.is_empty() {
            self.queues.remove(&key);
        } else {
            self.ready.insert(key);
        }
        Some(pending)
    }

    fn reply(&mut self, header: &Header, outcome: Outcome) {
        self.window.replied(header.tid);
        self.effects.push(Effect::Send(outcome.into_message(header, self.epoch)));
    }

    /// Handles the OSD's answer to a request.
    pub fn answered(&mut self, now: Steady, reply: &OpReply, payload: &Payload) {
        let tid = reply.request.tid;
        if let Some(ids) = self.notifying.remove(&tid) {
            // Without a result, the group has moved. The client notifies again when it learns that.
            let message = reply::notified(ids, reply);
            return self.effects.push(message.map_or(Effect::SendMaps(self.client_epoch), Effect::Send));
        }
        let Some(pending) = self.pending.get(&tid) else { return };
        let waits = |why: &Refusal| *why == Refusal::TryAgain || pending.request.waits_for_space;
        let (key, refusal) = (pending.key(), Refusal::of(reply.code, &reply.results).filter(waits));
        let is_for_primary = pending.request.native.flags.contains(OpFlags::REPLICA_READ)
            && ![ErrorCode::OK, ErrorCode::NOENT].contains(&reply.code);
        if is_for_primary && let Some(read) = self.remove(tid) {
            self.share_maps();
            self.reply(&read.header, Outcome::bare(ErrorCode::AGAIN));
        } else if let Some(why) = refusal {
            self.timers.extend(self.queues.get_mut(&key).map(|queue| (queue.refused(now, tid, why), key)));
            self.ready.insert(key);
        } else if let Some(Pending { header, request, hash_bits }) = self.remove(tid) {
            let outcome = Outcome::of(&request, hash_bits, reply, payload);
            self.reply(&header, outcome.unwrap_or_else(|_| Outcome::bare(ErrorCode::IO)));
            self.stalls_at = self.stalls_at.map(|_| now.plus_ms(STALL_MS));
        }
    }

    /// Tells the client the id of its notification, which has gone to the watchers. The OSD's answer completes it.
    pub fn notify_began(&mut self, tid: u64, id: u64) {
        let Some(Pending { header, .. }) = self.remove(tid) else { return };
        let cookie = header.ops.get(ARGS_AT..).and_then(<[u8]>::first_chunk).copied().unwrap_or_default();
        self.notifying.insert(tid, (u64::from_le_bytes(cookie), id));
        self.reply(&header, Outcome::notify_id(id));
    }

    /// Passes on an event of one of the client's watches.
    pub fn watch_event(&mut self, event: &WatchEvent) {
        self.effects.push(Effect::Send(reply::watch_event(event)));
    }

    /// Stops reading the client while its unanswered requests reach one of these limits.
    pub fn throttle(&mut self, now: Steady, requests_max: usize, bytes_max: usize) {
        let is_full = self.pending.len() + self.arrived.len() >= requests_max || self.cost_bytes >= bytes_max;
        let (stalls_at, effect) = match self.stalls_at {
            None if is_full => (Some(now.plus_ms(STALL_MS)), Effect::Pause),
            Some(_) if !is_full => (None, Effect::Resume),
            Some(at) if at <= now => (None, Effect::Close("too many of its requests wait")),
            _ => return,
        };
        self.stalls_at = stalls_at;
        self.effects.push(effect);
    }
}
