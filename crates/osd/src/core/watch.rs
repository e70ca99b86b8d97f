//! Watches and notifications.
//!
//! The watchers of an object are stored with it, so they survive a change of primary. This module keeps the
//! rest: each watcher's connection and time-out, and the watchers that a notification waits for. When a watch
//! expires, this OSD removes it with an operation of its own, in the name of the client.

use super::client::{Answer, Op, Remembered};
use super::{ConnId, Effect, Osd};
use crate::object::{ObjectState, Sender, WatchChange};
use cairn_core::Steady;
use cairn_pg::{ObjectKey, OpId};
use cairn_types::{EntityAddr, EntityName, Epoch, HostName, KeyHash, OsdId, OsdMap, PgId, SessionId};
use cairn_wire::op::{
    NOTIFY_REPLY_LEN_MAX, NotifyAck, NotifyReply, OpFlags, OpKind, OpOutput, OpRequest, OpResult,
    WatchAction, WatchEvent, WatchNews, Watcher,
};
use cairn_wire::{ErrorCode, Payload, RequestId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Bit that marks the session ids of OSDs' own operations. The monitors count the other sessions from 1.
pub(super) const OWN_SESSION: u64 = 1 << 63;
/// Delay before another attempt to remove an expired watch, milliseconds.
const END_RETRY_MS: u64 = 1_000;
/// Range of time-outs, milliseconds. Clients may ask for any; the nearest of these is used. A watch that
/// expires at once would be renewed at each tick while its group does not serve.
const TIMEOUT_MS: RangeInclusive<u32> = 1_000..=300_000;

/// Session and cookie of the client.
type WatchId = (u64, u64);
type Place = (PgId, ObjectKey);

#[derive(Clone, Debug)]
struct Watch {
    addr: EntityAddr,
    timeout_ms: u32,
    conn: Option<ConnId>,
    /// Time at which the watch expires.
    until: Steady,
    /// This OSD's operation that removes the watch. Unset if the client renews the watch meanwhile.
    ending: Option<OpId>,
}

#[derive(Clone, Debug)]
struct Notification {
    op: Op,
    place: Place,
    /// Watchers that have not acknowledged, and the connection over which each was notified.
    waiting: BTreeMap<WatchId, Option<ConnId>>,
    acknowledged: Vec<NotifyReply>,
    missed: Vec<WatchId>,
    until: Steady,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Watches {
    objects: BTreeMap<Place, BTreeMap<WatchId, Watch>>,
    notifications: BTreeMap<u64, Notification>,
    next_notification: u64,
    timers: BTreeSet<(Steady, Place, WatchId)>,
    next_own_tid: u64,
}

pub(super) fn is_notify(request: &OpRequest) -> bool {
    matches!(request.ops.first().map(|op| &op.kind), Some(OpKind::Notify { .. }))
}

impl Watches {
    /// Id for a request of this OSD itself.
    pub fn own_request(&mut self, up_from: Epoch, whoami: OsdId) -> RequestId {
        self.next_own_tid += 1;
        // No two incarnations boot in the same epoch.
        RequestId { client: OWN_SESSION | whoami.0 as u64, incarnation: up_from.0, tid: self.next_own_tid }
    }

    pub fn wake_at(&self) -> Option<Steady> {
        let timer = self.timers.first().map(|(at, _, _)| *at);
        if self.notifications.is_empty() {
            return timer;
        }
        self.notifications.values().map(|notification| notification.until).chain(timer).min()
    }

    pub fn notifications(&self) -> usize {
        self.notifications.len()
    }

    /// Shortens the watches of a client whose connection has closed: they expire at `until` at the latest.
    fn disconnected(&mut self, conn: ConnId, until: Steady) {
        let mut early = Vec::new();
        for (place, watches) in &mut self.objects {
            for (&id, watch) in watches.iter_mut().filter(|(_, watch)| watch.conn == Some(conn)) {
                watch.conn = None;
                if watch.until > until {
                    early.push((place.clone(), id));
                }
            }
        }
        for (place, id) in early {
            self.set_timer(&place, id, until);
        }
    }

    fn get(&mut self, place: &Place, id: WatchId) -> Option<&mut Watch> {
        self.objects.get_mut(place)?.get_mut(&id)
    }

    fn set_timer(&mut self, place: &Place, id: WatchId, until: Steady) {
        let Some(watch) = self.get(place, id) else { return };
        let before = std::mem::replace(&mut watch.until, until);
        self.timers.remove(&(before, place.clone(), id));
        self.timers.insert((until, place.clone(), id));
    }

    fn remove(&mut self, place: &Place, id: WatchId) -> Option<Watch> {
        let watches = self.objects.get_mut(place)?;
        let watch = watches.remove(&id)?;
        if watches.is_empty() {
            self.objects.remove(place);
        }
        self.timers.remove(&(watch.until, place.clone(), id));
        Some(watch)
    }
}

#[inline]
pub(super) fn has_watch(request: &OpRequest) -> bool {
    request.ops.iter().any(|op| matches!(op.kind, OpKind::Watch { .. }))
}

impl Osd {
    /// Handles a client's closed connection. Its watches stay for a short while, so that the client can
    /// reconnect. Ceph's clients pause for up to 15 s between attempts, so theirs keep their whole time-out.
    pub(super) fn watches_disconnected(&mut self, conn: ConnId, is_ceph: bool) {
        let grace_ms = if is_ceph { u64::from(*TIMEOUT_MS.end()) } else { self.config.watch_reconnect_ms };
        self.watches.disconnected(conn, self.now.steady.plus_ms(grace_ms));
    }

    /// Gives the watches of a silent client their whole time-out. Counted from the last ping, it would be shorter.
    pub(super) fn watches_silent(&mut self, conn: ConnId) {
        let mut silent = Vec::new();
        for (place, watches) in &mut self.watches.objects {
            for (&id, watch) in watches.iter_mut().filter(|(_, watch)| watch.conn == Some(conn)) {
                watch.conn = None;
                if watch.ending.is_none() && watch.until > self.now.steady {
                    silent.push((place.clone(), id));
                }
            }
        }
        silent.into_iter().for_each(|(place, id)| self.renew_watch(&place, id));
    }

    /// Adds the stored watchers of an object that was read. Their connections are still unknown.
    pub(super) fn sync_watches(&mut self, pgid: PgId, object: &ObjectKey, state: &ObjectState) {
        for &Watcher { client, cookie, addr, timeout_ms } in state.watchers() {
            let (place, id) = ((pgid, object.clone()), (client, cookie));
            if self.watches.get(&place, id).is_none() {
                self.begin_watch(&place, id, addr, timeout_ms, None);
                // It was fenced before this OSD led the group, so no new map ends its watch.
                if self.maps.current().is_some_and(|map| is_fenced(map, client, addr, None)) {
                    self.watches.set_timer(&place, id, self.now.steady);
                }
            }
        }
    }

    fn begin_watch(
        &mut self,
        place: &Place,
        id: WatchId,
        addr: EntityAddr,
        timeout_ms: u32,
        conn: Option<ConnId>,
    ) {
        let timeout_ms = timeout_ms.clamp(*TIMEOUT_MS.start(), *TIMEOUT_MS.end());
        let until = self.now.steady.plus_ms(u64::from(timeout_ms));
        let watch = Watch { addr, timeout_ms, conn, until, ending: None };
        self.watches.remove(place, id);
        self.watches.objects.entry(place.clone()).or_default().insert(id, watch);
        self.watches.set_timer(place, id, until);
        self.tell_watcher(place, id);
    }

    /// Sends a watcher the pending notifications that it did not get over this connection.
    fn tell_watcher(&mut self, place: &Place, id: WatchId) {
        let Some(conn) = self.watches.get(place, id).and_then(|watch| watch.conn) else { return };
        for (&number, notification) in &mut self.watches.notifications {
            if notification.place != *place {
                continue;
            }
            if let Some(told) = notification.waiting.get_mut(&id).filter(|told| **told != Some(conn)) {
                *told = Some(conn);
                let event = news(&notification.op, place, id.1, number);
                self.out.push(Effect::WatchEvent { conn, event });
            }
        }
    }

    /// Renews the watches in a client's operation on arrival, because the group may take long to answer.
    pub(super) fn watcher_heard(&mut self, pgid: PgId, object: &ObjectKey, op: &Op) {
        let cookies = op.request.ops.iter().filter_map(|op| match op.kind {
            OpKind::Watch { cookie, action: WatchAction::Watch { .. } | WatchAction::Ping } => Some(cookie),
            _ => None,
        });
        for cookie in cookies {
            let (place, id) = ((pgid, object.clone()), (op.sender.client, cookie));
            self.renew_watch(&place, id);
        }
    }

    fn renew_watch(&mut self, place: &Place, id: WatchId) {
        if let Some(watch) = self.watches.get(place, id) {
            watch.ending = None;
            let until = self.now.steady.plus_ms(u64::from(watch.timeout_ms));
            self.watches.set_timer(place, id, until);
        }
    }

    /// Returns whether this OSD's own operation should still remove its watch.
    pub(super) fn is_to_end(&mut self, id: OpId) -> bool {
        let Some(op) = self.ops.get(&id) else { return false };
        let Some((place, watcher)) = ended_by(op) else { return false };
        self.watches.get(&place, watcher).is_some_and(|watch| watch.ending == Some(id))
    }

    /// Applies the watch changes of an operation that succeeded.
    pub(super) fn watched(&mut self, op: &Op) {
        // Taken from the request, not from the execution: a resend is not executed, and comes over another
        // connection.
        for kind in op.request.ops.iter().map(|op| &op.kind) {
            let OpKind::Watch { cookie, action } = kind else { continue };
            let (place, id) = ((op.pgid, op.object.clone()), (op.sender.client, *cookie));
            match action {
                WatchAction::Watch { timeout_ms } => {
                    self.begin_watch(&place, id, op.sender.addr, *timeout_ms, op.conn);
                }
                WatchAction::Ping => {
                    if let Some(watch) = self.watches.get(&place, id) {
                        watch.conn = op.conn;
                        self.renew_watch(&place, id);
                        self.tell_watcher(&place, id);
                    }
                }
                WatchAction::Unwatch => self.end_watch(&place, id, false),
            }
        }
        for change in &op.watch {
            if let WatchChange::Ended { watcher, is_removal: true } = change {
                self.end_watch(&(op.pgid, op.object.clone()), (watcher.client, watcher.cookie), true);
            }
        }
        // The client's connection may have closed before the operation was carried out.
        if let Some(conn) = op.conn
            && has_watch(&op.request)
            && !self.clients.has(conn)
        {
            self.watches_disconnected(conn, op.sender.is_ceph);
        }
    }

    /// Removes a watch. `tell`: the client does not know and must be told.
    fn end_watch(&mut self, place: &Place, id: WatchId, tell: bool) {
        if let Some(Watch { conn: Some(conn), .. }) = self.watches.remove(place, id)
            && tell
        {
            let event = WatchEvent { object: (*place.1).clone(), cookie: id.1, what: WatchNews::Ended };
            self.out.push(Effect::WatchEvent { conn, event });
        }
        let of = |notification: &Notification| notification.place == *place;
        let notifications = self.watches.notifications.iter_mut().filter(|(_, n)| of(n));
        let mut done = Vec::new();
        for (&number, notification) in notifications {
            if notification.waiting.remove(&id).is_some() {
                // For Ceph's clients, a missed watcher makes the notification fail.
                notification.missed.extend((!notification.op.sender.is_ceph).then_some(id));
                if notification.waiting.is_empty() {
                    done.push(number);
                }
            }
        }
        done.into_iter().for_each(|number| self.finish_notify(number));
    }

    pub(super) fn start_notify(&mut self, op: Op) {
        let Some(OpKind::Notify { timeout_ms, .. }) = op.request.ops.first().map(|op| &op.kind) else {
            return;
        };
        let until = self.now.steady.plus_ms(u64::from(*timeout_ms).min(self.config.notify_timeout_max_ms));
        // The client resent a pending notification over another connection: the reply goes there.
        let same = |n: &&mut Notification| n.op.request.request == op.request.request;
        if let Some(known) = self.watches.notifications.values_mut().find(same).filter(|_| !op.sender.is_ceph)
        {
            known.op.conn = op.conn;
            return;
        }
        let place = (op.pgid, op.object.clone());
        let watches = self.watches.objects.get(&place);
        let waiting: BTreeMap<_, _> =
            watches.into_iter().flat_map(BTreeMap::keys).map(|id| (*id, None)).collect();
        // Ceph's clients resend their acknowledgements to the next primary, where they must match nothing.
        let number = self.watches.next_notification.max(u64::from(self.maps.epoch().0) << 32) + 1;
        self.watches.next_notification = number;
        if let Some(connection) = op.conn.and_then(|conn| self.ceph.input(conn)) {
            connection.notify_began(op.request.request.tid, number);
        }
        let ids: Vec<WatchId> = waiting.keys().copied().collect();
        let (acknowledged, missed) = Default::default();
        let notification = Notification { op, place: place.clone(), waiting, acknowledged, missed, until };
        self.watches.notifications.insert(number, notification);
        if ids.is_empty() {
            return self.finish_notify(number);
        }
        ids.into_iter().for_each(|id| self.tell_watcher(&place, id));
    }

    /// Handles a watcher's acknowledgement.
    pub(super) fn notify_ack(&mut self, conn: ConnId, ack: NotifyAck) {
        let Some(notification) = self.watches.notifications.get_mut(&ack.id) else { return };
        let told = notification.waiting.iter();
        let heard =
            told.filter(|(id, told)| **told == Some(conn) && id.1 == ack.cookie).map(|(id, _)| *id).next();
        let Some(id) = heard else { return };
        notification.waiting.remove(&id);
        if ack.reply.len() <= NOTIFY_REPLY_LEN_MAX {
            notification.acknowledged.push(NotifyReply { client: id.0, cookie: id.1, reply: ack.reply });
        } else {
            notification.missed.push(id);
        }
        if notification.waiting.is_empty() {
            self.finish_notify(ack.id);
        }
    }

    fn finish_notify(&mut self, number: u64) {
        let Some(notification) = self.watches.notifications.remove(&number) else { return };
        let Notification { op, waiting, acknowledged, mut missed, .. } = notification;
        missed.extend(waiting.into_keys());
        let output = OpOutput::Notified { acknowledged: acknowledged.into(), missed: missed.into() };
        let results = vec![OpResult { code: ErrorCode::OK, output }].into();
        let remembered = Remembered { results, ..Remembered::default() };
        self.answer(&op, Answer { remembered, data: Payload::none() });
    }

    /// Ends notifications and watches that have expired.
    pub(super) fn tick_watches(&mut self) {
        let over = self.watches.notifications.iter().filter(|(_, n)| n.until <= self.now.steady);
        let over: Vec<u64> = over.map(|(number, _)| *number).collect();
        over.into_iter().for_each(|number| self.finish_notify(number));
        while let Some((at, place, id)) = self.watches.timers.first().cloned()
            && at <= self.now.steady
        {
            // Retried until the watch is removed or renewed.
            self.watches.set_timer(&place, id, self.now.steady.plus_ms(END_RETRY_MS));
            self.expire_watch(&place, id);
        }
    }

    /// Removes an expired watch, unless that is already in progress.
    fn expire_watch(&mut self, place: &Place, id: WatchId) {
        let (pgid, object) = place;
        let Some(group) = self.pgs.get(pgid) else { return };
        let is_serving = group.pg.is_serving() && !self.ceph.is_paused(SessionId(id.0));
        let Some(watch) = self.watches.get(place, id) else { return };
        let (addr, ending) = (watch.addr, watch.ending);
        if !is_serving {
            // The client cannot renew its watch while the group does not serve, or while it is not read. The
            // time-out starts anew, so that the client has the full time afterwards.
            let is_blocked = self.maps.current().is_some_and(|map| is_fenced(map, id.0, addr, None));
            if !is_blocked {
                self.renew_watch(place, id);
            }
            return;
        }
        if ending.is_some_and(|op| self.ops.contains_key(&op)) {
            return;
        }
        let Some(up_from) = self.up_from() else { return };
        let request = self.watches.own_request(up_from, self.whoami());
        let request = OpRequest {
            request,
            // These requests are never resent.
            answered_below: request.tid,
            age_ms: 0,
            epoch: self.maps.epoch(),
            pg: *pgid,
            object: (**object).clone(),
            snaps: Default::default(),
            mtime: self.now.wall,
            flags: OpFlags::FULL_TRY,
            ops: vec![OpKind::Watch { cookie: id.1, action: WatchAction::Unwatch }.into()].into(),
        };
        let sender = Sender {
            client: id.0,
            addr,
            entity: EntityName::from(self.whoami()),
            key: KeyHash([0; 32]),
            host: None,
            is_ceph: false,
        };
        let op = self.take_in(None, Box::new(request), Payload::none(), Arc::new(sender));
        if let Some(watch) = self.watches.get(place, id) {
            watch.ending = Some(op);
        }
    }

    /// Handles the end of this OSD's own operation: the watch was removed or no longer exists.
    pub(super) fn own_op_done(&mut self, id: OpId, op: &Op) {
        let Some((place, watcher)) = ended_by(op) else { return };
        if self.watches.get(&place, watcher).is_some_and(|watch| watch.ending == Some(id)) {
            self.end_watch(&place, watcher, true);
        }
    }

    /// Handles a new map: removes the watches of blocklisted clients, and forgets those of groups that other
    /// OSDs lead now.
    pub(super) fn watches_on_map(&mut self) {
        let Some(map) = self.maps.current().cloned() else { return };
        let (mut blocked, mut elsewhere) = (Vec::new(), BTreeSet::new());
        for (place, watches) in &self.watches.objects {
            if !self.leads_object(place.0, &place.1) {
                elsewhere.insert(place.clone());
                continue;
            }
            let host = |watch: &Watch| self.clients.sender(watch.conn?)?.host.as_ref();
            let bad = watches.iter().filter(|((session, _), watch)| {
                watch.until > self.now.steady && is_fenced(&map, *session, watch.addr, host(watch))
            });
            blocked.extend(bad.map(|(id, _)| (place.clone(), *id)));
        }
        for (place, id) in blocked {
            self.watches.set_timer(&place, id, self.now.steady);
        }
        for place in elsewhere {
            for (id, watch) in self.watches.objects.remove(&place).unwrap_or_default() {
                self.watches.timers.remove(&(watch.until, place.clone(), id));
            }
        }
        let lost = |n: &Notification| !self.leads_object(n.place.0, &n.place.1);
        let lost: Vec<u64> =
            self.watches.notifications.iter().filter(|(_, n)| lost(n)).map(|(number, _)| *number).collect();
        for number in lost {
            // The client retries at the new primary, which has the watches.
            if let Some(notification) = self.watches.notifications.remove(&number) {
                let remembered = Remembered { code: ErrorCode::STALE, ..Remembered::default() };
                self.answer(&notification.op, Answer { remembered, data: Payload::none() });
            }
        }
    }
}

fn is_fenced(map: &OsdMap, session: u64, addr: EntityAddr, host: Option<&HostName>) -> bool {
    map.is_blocklisted(SessionId(session), host) || map.is_network_blocklisted(addr.socket.ip())
}

/// Watch that an operation of this OSD removes.
fn ended_by(op: &Op) -> Option<(Place, WatchId)> {
    match op.request.ops.first().map(|op| &op.kind) {
        Some(OpKind::Watch { cookie, .. }) => {
            Some(((op.pgid, op.object.clone()), (op.sender.client, *cookie)))
        }
        _ => None,
    }
}

fn news(op: &Op, place: &Place, cookie: u64, id: u64) -> WatchEvent {
    let payload = match op.request.ops.first().map(|op| &op.kind) {
        Some(OpKind::Notify { payload, .. }) => payload.clone(),
        _ => Default::default(),
    };
    let what = WatchNews::Notify { id, notifier: op.sender.client, payload };
    WatchEvent { object: (*place.1).clone(), cookie, what }
}
