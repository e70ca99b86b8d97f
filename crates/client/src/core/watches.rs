//! Watches: registered, kept alive, registered again when their OSD changes, and their notifications.

use super::limits::{NOTICES_KEPT, WATCH_PING_INTERVAL, WATCH_TIMEOUT_MS};
use super::ops::Owner;
use super::target::Target;
use super::{ConnId, Effect, NoticeId, Objecter, Submit};
use crate::io::{Notice, OpAnswer, OpError};
use bytes::Bytes;
use cairn_core::Steady;
use cairn_types::{EntityAddr, ObjectId};
use cairn_wire::op::{CALL_LEN_MAX, NotifyAck, OpFlags, OpKind, WatchAction, WatchEvent, WatchNews};
use cairn_wire::{Frame, Payload};
use std::collections::VecDeque;
use std::sync::Arc;

/// A notification that has been received.
#[derive(Debug)]
struct ReceivedNotice {
    osd: EntityAddr,
    id: u64,
    /// Reply, once the handler has acknowledged it.
    reply: Option<Bytes>,
}

/// State of one watch.
#[derive(Debug)]
pub(super) struct Watching {
    object: ObjectId,
    /// Tid of the request that registers the watch, until it is answered.
    register: Option<u64>,
    /// Tid of the latest ping, until it is answered.
    ping: Option<u64>,
    ping_at: Steady,
    /// Whether the watch has been registered successfully before.
    established: bool,
    /// Target under which it was registered.
    pub(super) target: Option<Arc<Target>>,
    /// Connection on which it was registered.
    pub(super) conn: Option<ConnId>,
    notices: VecDeque<ReceivedNotice>,
}

impl Watching {
    pub(super) fn wakeup(&self) -> Option<Steady> {
        (self.register.is_none() && self.ping.is_none()).then_some(self.ping_at)
    }

    /// Returns the final effect of the watch.
    pub(super) fn end<C>(&self, cookie: u64, why: OpError) -> Effect<C> {
        if self.established {
            Effect::WatchEnded(cookie, why)
        } else {
            Effect::Watching { cookie, result: Err(why) }
        }
    }
}

impl<C> Objecter<C> {
    pub(super) fn watch(&mut self, cookie: u64, object: ObjectId) {
        if let Some(error) = self.refusal() {
            return self.effects.push(Effect::Watching { cookie, result: Err(error) });
        }
        let watching = Watching {
            object,
            register: None,
            ping: None,
            ping_at: Steady(0),
            established: false,
            target: None,
            conn: None,
            notices: VecDeque::new(),
        };
        self.watches.insert(cookie, watching);
        self.register(cookie);
    }

    pub(super) fn unwatch(&mut self, cookie: u64, done: C) {
        if let Some(error) = self.refusal() {
            return self.effects.push(Effect::Done(done, Err(error)));
        }
        let Some(watch) = self.watches.remove(&cookie) else {
            return self.effects.push(Effect::Done(done, Ok(OpAnswer::default())));
        };
        for tid in watch.register.iter().chain(&watch.ping) {
            self.forget(*tid);
        }
        self.act(watch.object, cookie, WatchAction::Unwatch, Owner::Unwatch(done));
    }

    fn act(&mut self, object: ObjectId, cookie: u64, action: WatchAction, owner: Owner<C>) -> u64 {
        let ops = vec![OpKind::Watch { cookie, action }.into()];
        // Watches can be registered and ended in a full cluster too.
        let (data, flags) = (Payload::default(), OpFlags::FULL_TRY);
        self.start(Submit { object, snaps: None, ops, data, flags, timeout: None, done: owner })
    }

    /// Registers a watch, for the first time or again. Does nothing if a registration is in progress, because
    /// that is resent by itself.
    fn register(&mut self, cookie: u64) {
        let Some(watch) = self.watches.get_mut(&cookie) else { return };
        if watch.register.is_some() {
            return;
        }
        let (object, ping) = (watch.object.clone(), watch.ping.take());
        if let Some(tid) = ping {
            self.forget(tid);
        }
        // The tid must be stored before sending, because the reply may come immediately.
        let tid = self.last_tid + 1;
        if let Some(watch) = self.watches.get_mut(&cookie) {
            watch.register = Some(tid);
        }
        let action = WatchAction::Watch { timeout_ms: WATCH_TIMEOUT_MS };
        let started = self.act(object, cookie, action, Owner::Register(cookie));
        assert_eq!(started, tid, "the reply to this watch would go to another request");
    }

    pub(super) fn registered(
        &mut self,
        cookie: u64,
        tid: u64,
        target: Option<Arc<Target>>,
        result: Result<OpAnswer, OpError>,
    ) {
        let Some(watch) = self.watches.get_mut(&cookie).filter(|watch| watch.register == Some(tid)) else {
            return;
        };
        watch.register = None;
        // Its PG is lost for now. The answer to the next ping registers it again.
        if watch.established
            && result.as_ref().is_err_and(|why| why.code() == Some(cairn_wire::ErrorCode::IO))
        {
            (watch.conn, watch.target, watch.ping_at) = (None, None, self.now.steady + WATCH_PING_INTERVAL);
            return;
        }
        if let Err(why) = result {
            let end = watch.end(cookie, why);
            self.watches.remove(&cookie);
            return self.effects.push(end);
        }
        let primary = target.as_ref().and_then(|target| target.primary);
        watch.conn = primary.and_then(|(osd, _)| self.sessions.get(&osd)).map(|session| session.conn);
        watch.target = target;
        watch.ping_at = self.now.steady + WATCH_PING_INTERVAL;
        let renewed = std::mem::replace(&mut watch.established, true);
        self.effects.push(if renewed {
            Effect::WatchRenewed(cookie)
        } else {
            Effect::Watching { cookie, result: Ok(()) }
        });
    }

    /// Registers again those established watches for which `lost` is true.
    pub(super) fn renew_watches(&mut self, lost: impl Fn(&Watching) -> bool) {
        let lost = self.watches.iter().filter(|(_, watch)| watch.register.is_none() && lost(watch));
        let cookies: Vec<u64> = lost.map(|(&cookie, _)| cookie).collect();
        for cookie in cookies {
            self.register(cookie);
        }
    }

    /// Registers watches again whose target has changed under a new map.
    pub(super) fn retarget_watches(&mut self, skipped: bool) {
        let Some(maps) = &mut self.maps else { return };
        let stands = self.watches.iter().filter(|(_, watch)| watch.register.is_none());
        let moved = stands.filter_map(|(&cookie, watch)| {
            let target = maps.target(watch.object.pool, watch.object.hash);
            (skipped || target.is_none() || target != watch.target).then_some(cookie)
        });
        let moved: Vec<u64> = moved.collect();
        for cookie in moved {
            self.register(cookie);
        }
    }

    pub(super) fn ping_watches(&mut self) {
        let now = self.now.steady;
        let due = self.watches.iter().filter(|(_, watch)| watch.wakeup().is_some_and(|at| at <= now));
        let due: Vec<_> = due.map(|(&cookie, watch)| (cookie, watch.object.clone())).collect();
        for (cookie, object) in due {
            let tid = self.last_tid + 1;
            if let Some(watch) = self.watches.get_mut(&cookie) {
                watch.ping = Some(tid);
                watch.ping_at = now + WATCH_PING_INTERVAL;
            }
            self.act(object, cookie, WatchAction::Ping, Owner::Ping(cookie));
        }
    }

    pub(super) fn pinged(&mut self, cookie: u64, tid: u64, result: Result<OpAnswer, OpError>) {
        let Some(watch) = self.watches.get_mut(&cookie).filter(|watch| watch.ping == Some(tid)) else {
            return;
        };
        watch.ping = None;
        if result.is_err() || watch.target.is_none() {
            // The OSD no longer has the watch. Registering it again shows whether the object still exists.
            self.register(cookie);
        }
    }

    pub(super) fn watch_event(&mut self, conn: ConnId, event: WatchEvent) {
        self.received(conn);
        let Some((_, session)) = self.session_of(conn) else { return };
        let osd = session.addr;
        let WatchEvent { object, cookie, what } = event;
        let Some(watch) = self.watches.get_mut(&cookie).filter(|watch| watch.object == object) else {
            return;
        };
        match what {
            WatchNews::Ended => {
                // Only the connection of the current registration counts. The end of an older one is
                // irrelevant.
                if watch.conn == Some(conn) {
                    self.register(cookie);
                }
            }
            WatchNews::Notify { id, notifier, payload } => {
                match watch.notices.iter().find(|notice| notice.osd == osd && notice.id == id) {
                    None => {
                        if watch.notices.len() == NOTICES_KEPT {
                            watch.notices.pop_front();
                        }
                        watch.notices.push_back(ReceivedNotice { osd, id, reply: None });
                        let notice = Notice { cookie, notifier, payload };
                        self.effects.push(Effect::Notified { id: NoticeId { cookie, osd, id }, notice });
                    }
                    // The acknowledgement was lost with a connection.
                    Some(ReceivedNotice { reply: Some(reply), .. }) => {
                        let ack = NotifyAck { object, cookie, id, reply: reply.clone() };
                        self.send_ack(conn, &ack);
                    }
                    Some(_) => {}
                }
            }
        }
    }

    pub(super) fn acknowledge(&mut self, notice: NoticeId, reply: Bytes) {
        let NoticeId { cookie, osd, id } = notice;
        let Some(watch) = self.watches.get_mut(&cookie) else { return };
        let reply = if reply.len() > CALL_LEN_MAX { Bytes::new() } else { reply };
        let notice = watch.notices.iter_mut().find(|notice| notice.osd == osd && notice.id == id);
        if let Some(notice) = notice {
            notice.reply = Some(reply.clone());
        }
        let ack = NotifyAck { object: watch.object.clone(), cookie, id, reply };
        let session = self.sessions.values().find(|session| session.addr == osd && session.is_open());
        if let Some(conn) = session.map(|session| session.conn) {
            self.send_ack(conn, &ack);
        }
    }

    fn send_ack(&mut self, conn: ConnId, ack: &NotifyAck) {
        // This always fits, because names and replies are bounded.
        if let Ok(frame) = Frame::new(ack, Payload::default()) {
            self.effects.push(Effect::Send(conn, frame));
        }
    }
}
