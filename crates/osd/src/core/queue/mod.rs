//! The operation queue: under overload, an OSD shares its time among keys, and then among their clients.
//!
//! Stores and links serve in order of arrival, so a request that has begun cannot be overtaken. While several clients
//! are active, only a [`window`] of work therefore begins. The rest waits here, before admission, as if it were still
//! on the network: rights, fencing and placement are checked when it leaves. Each client's requests to an object keep
//! their order.
//!
//! Requests with [`OpFlags::BACKGROUND`] have a queue of their own. Beside other clients they run in short turns.

mod shares;
mod window;

pub(super) use window::{Class, Ticket};

use super::client::Load;
use super::{ConnId, Osd};
use crate::object::Sender;
use cairn_core::Steady;
use cairn_pg::Canary;
use cairn_types::{KeyHash, ObjectId};
use cairn_wire::op::{OpFlags, OpKind, OpRequest};
use cairn_wire::{ErrorCode, Payload};
use shares::{Backlog, Shares};
use std::collections::VecDeque;
use window::Window;

/// Time for which a client is protected from others after its last read or write, microseconds.
const ACTIVE_US: u64 = 60_000_000;
/// Time for which background requests yield after a read or write of another client, microseconds.
const YIELD_US: u64 = 100_000;
/// Pause after a turn of background requests, as a multiple of its time, and at most in microseconds.
const PAUSE: (u64, u64) = (3, 1_000_000);
/// Bytes from which on a request counts as a read or write. Pings and locks have fewer.
const DATA_BYTES_MIN: usize = 512;
/// Most bytes of a request of [`Class::Sparse`].
const SPARSE_BYTES_MAX: usize = 128 << 10;

/// A request that has not been admitted yet.
#[derive(Clone, Debug)]
pub(super) struct Waiting {
    pub conn: ConnId,
    pub request: Box<OpRequest>,
    pub payload: Payload,
    pub load: Load,
    pub arrived_us: u64,
    pub class: Class,
    /// As for an operation.
    pub follows_refused: bool,
}

type ByKey = Shares<KeyHash, Shares<ConnId, VecDeque<Waiting>>>;

#[derive(Clone, Debug, Default)]
pub(super) struct OpQueue {
    foreground: ByKey,
    background: ByKey,
    window: Window,
    /// The two clients that have read or written last, the later one first, with the time in microseconds.
    recent: [Option<(ConnId, u64)>; 2],
    /// Earliest start of the next turn of background requests.
    pauses_until_us: u64,
    wake_at: Option<Steady>,
}

impl OpQueue {
    pub fn wake_at(&self) -> Option<Steady> {
        self.wake_at
    }

    #[inline]
    fn is_contended(&self, now_us: u64) -> bool {
        self.recent[1].is_some_and(|(_, at_us)| now_us < at_us + ACTIVE_US)
    }

    fn yields_until_us(&self) -> u64 {
        self.recent[0].map_or(0, |(_, at_us)| at_us + YIELD_US)
    }

    fn must_yield(&self, now_us: u64) -> bool {
        now_us < self.yields_until_us()
            || self.window.held(Class::Usual) + self.window.held(Class::Sparse) > 0
    }

    /// Notes the arrival of a request. Returns whether it may begin at once.
    #[inline]
    pub fn lets_pass(&mut self, new: &Waiting) -> bool {
        let now_us = new.arrived_us;
        if new.class == Class::Background {
            return self.background.is_empty() && !self.must_yield(now_us);
        }
        if new.load.bytes >= DATA_BYTES_MIN {
            if self.recent[0].is_some_and(|(last, _)| last != new.conn) {
                self.recent[1] = self.recent[0];
            }
            self.recent[0] = Some((new.conn, now_us));
        }
        self.foreground.is_empty() && (!self.is_contended(now_us) || self.window.has_room(Class::Usual))
    }

    #[inline]
    pub fn begin(&mut self, class: Class, load: Load) -> Ticket {
        self.window.enter(class, load.cost())
    }

    #[inline]
    pub fn end(&mut self, ticket: Ticket, begun_us: u64, now_us: u64) {
        let took_us = now_us - begun_us;
        self.window.leave(ticket, took_us, now_us);
        if ticket.class == Class::Background {
            self.pauses_until_us = now_us + (PAUSE.0 * took_us).min(PAUSE.1);
        }
    }

    /// See [`Window::written`].
    #[inline]
    pub fn written(&mut self, ticket: Ticket, took_us: u64) {
        self.window.written(ticket, took_us);
    }

    fn of_class(&mut self, class: Class) -> &mut ByKey {
        if class == Class::Background { &mut self.background } else { &mut self.foreground }
    }

    /// Drops the requests of a client that is gone. Returns their load.
    pub fn disconnected(&mut self, conn: ConnId, sender: &Sender) -> Load {
        let mut others = self.recent.into_iter().flatten().filter(|(recent, _)| *recent != conn);
        self.recent = [others.next(), others.next()];
        let queues = [&mut self.foreground, &mut self.background];
        let dropped =
            queues.into_iter().filter_map(|keys| keys.change(sender.key, |clients| clients.remove(conn)));
        dropped.flatten().fold(Load::default(), |sum, waiting| sum.plus(waiting.load))
    }

    /// Marks the requests that a Ceph client has sent to an object after one that is refused.
    pub fn refuse_followers(&mut self, conn: ConnId, sender: &Sender, refused: &OpRequest) {
        if self.foreground.is_empty() {
            return;
        }
        let follows = |later: &OpRequest| {
            later.request.tid > refused.request.tid && is_same_object(&later.object, &refused.object)
        };
        self.foreground.change(sender.key, |clients| {
            clients
                .change(conn, |own| own.iter_mut().for_each(|it| it.follows_refused |= follows(&it.request)));
        });
    }

    fn next_foreground(&mut self, now_us: u64) -> Option<Waiting> {
        let class = self.foreground.first()?.class;
        if !self.is_contended(now_us) || self.window.has_room(Class::Usual) {
            return self.foreground.pop().map(|next| Waiting { class: Class::Usual, ..next });
        }
        if self.window.has_room(class) { self.foreground.pop() } else { None }
    }

    /// `is_turn`: whether another background request has begun in this event.
    fn next_background(&mut self, now_us: u64, is_turn: bool) -> Option<Waiting> {
        let held = self.window.held(Class::Background);
        let may_begin =
            if is_turn { held < window::SIZE_MIN } else { held == 0 && now_us >= self.pauses_until_us };
        if may_begin || !self.must_yield(now_us) { self.background.pop() } else { None }
    }

    fn arm(&mut self, now_us: u64) {
        let mut at_us = self.window.period_ends_us();
        if !self.background.is_empty() {
            let times = [self.pauses_until_us, self.yields_until_us()];
            at_us = times.into_iter().filter(|at_us| *at_us > now_us).fold(at_us, u64::min);
        }
        let has_waiting = !self.foreground.is_empty() || !self.background.is_empty();
        self.wake_at = has_waiting.then_some(Steady(at_us));
    }
}

/// Whether these are versions of one object.
fn is_same_object(one: &ObjectId, other: &ObjectId) -> bool {
    one.hash == other.hash
        && one.name == other.name
        && one.pool == other.pool
        && one.namespace == other.namespace
}

/// Whether a request is about a watch or a lock. These have deadlines, and cost next to nothing.
fn is_coordination(request: &OpRequest) -> bool {
    request.ops.iter().all(|op| match &op.kind {
        OpKind::Watch { .. } | OpKind::Notify { .. } | OpKind::ListWatchers => true,
        OpKind::Call { class, .. } => class == "lock",
        _ => false,
    })
}

impl Waiting {
    #[inline]
    pub fn new(conn: ConnId, request: Box<OpRequest>, payload: Payload, now: Steady) -> Waiting {
        let class =
            if request.flags.contains(OpFlags::BACKGROUND) { Class::Background } else { Class::Usual };
        let load = Load::of(&request, &payload);
        Waiting { conn, request, payload, load, arrived_us: now.0, class, follows_refused: false }
    }
}

impl Osd {
    /// Queues a request that may not pass.
    #[inline(never)]
    pub(super) fn enqueue(&mut self, mut new: Waiting) {
        let Some((key, own)) = self.clients.key_and_load(new.conn) else { return };
        if self.is_over_budget(own) {
            return self.refuse(new.conn, &new.request, ErrorCode::BUSY, self.maps.epoch());
        }
        let keys = self.queue.of_class(new.class);
        let earlier = keys.get(&key).and_then(|clients| clients.get(&new.conn)).into_iter().flatten();
        let mut objects = earlier.map(|waiting| &waiting.request.object);
        if is_coordination(&new.request) && !objects.any(|object| is_same_object(object, &new.request.object))
        {
            return self.begin_request(Waiting { class: Class::Sparse, ..new });
        }
        if new.class == Class::Usual && own.ops == 0 && new.load.bytes <= SPARSE_BYTES_MAX {
            new.class = Class::Sparse;
        }
        self.clients.charge(Some(new.conn), new.load);
        keys.change(key, |clients| clients.change(new.conn, |own| own.push_back(new)));
        self.queue.wake_at = Some(self.now.steady);
    }

    /// Begins the requests whose turn has come.
    #[inline]
    pub(super) fn serve_queue(&mut self) {
        if self.queue.wake_at.is_some() {
            self.begin_waiting();
        }
    }

    #[inline(never)]
    fn begin_waiting(&mut self) {
        let now_us = self.now.steady.0;
        self.queue.window.drop_stuck(now_us);
        while let Some(next) = self.queue.next_foreground(now_us) {
            self.dequeued(next);
        }
        let mut is_turn = false;
        while let Some(next) = self.queue.next_background(now_us, is_turn) {
            is_turn = true;
            self.dequeued(next);
        }
        self.queue.arm(now_us);
    }

    fn dequeued(&mut self, mut next: Waiting) {
        self.clients.discharge(Some(next.conn), next.load);
        if self.is_stopping() {
            return;
        }
        if next.follows_refused && !Canary::DequeueBehindRefused.is_on() {
            return self.refuse(next.conn, &next.request, ErrorCode::BUSY, self.maps.epoch());
        }
        // An age of 0 says that the request was never sent before.
        if next.request.age_ms > 0 {
            let waited_ms = (self.now.steady.0 - next.arrived_us) / 1_000;
            next.request.age_ms = next.request.age_ms.saturating_add(waited_ms);
        }
        self.begin_request(next);
        self.settle();
    }
}
