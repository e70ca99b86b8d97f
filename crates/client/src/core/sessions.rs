//! Connections to OSDs: one for each OSD that is needed, reopened when it is lost, closed when it is idle.

use super::limits::{IDLE_SESSION_MAX, RECONNECT_DELAY_MAX, RECONNECT_DELAY_MIN};
use super::ops::State;
use super::target::Target;
use super::{ConnId, Effect, Objecter};
use cairn_core::Steady;
use cairn_types::{EntityAddr, OsdId, OsdMap};
use std::time::Duration;

/// State of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Link {
    Connecting,
    Open {
        /// Whether anything was received on it. If so, it is reopened at once after a loss.
        has_received: bool,
    },
    /// Waits until this time before the next attempt.
    Waiting {
        until: Steady,
    },
}

/// Connection to one OSD.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) addr: EntityAddr,
    /// Id of the latest attempt.
    pub(super) conn: ConnId,
    link: Link,
    /// Delay before the next attempt.
    delay: Duration,
    /// Whether a request has asked for it since the last search for idle ones.
    is_used: bool,
}

impl Session {
    pub(super) fn wakeup(&self) -> Option<Steady> {
        match self.link {
            Link::Waiting { until } => Some(until),
            _ => None,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.link, Link::Open { .. })
    }
}

impl<C> Objecter<C> {
    /// Returns the connection to an OSD if it is open. Starts connecting if there is none.
    #[inline(always)]
    pub(super) fn session(&mut self, osd: OsdId, addr: EntityAddr) -> Option<ConnId> {
        match self.sessions.get_mut(&osd) {
            Some(session) if session.addr == addr => {
                session.is_used = true;
                session.is_open().then_some(session.conn)
            }
            _ => {
                self.begin_session(osd, addr);
                None
            }
        }
    }

    #[cold]
    fn begin_session(&mut self, osd: OsdId, addr: EntityAddr) {
        if let Some(old) = self.sessions.remove(&osd) {
            self.effects.push(Effect::Disconnect(old.conn));
        }
        self.connect(osd, addr, RECONNECT_DELAY_MIN);
    }

    fn connect(&mut self, osd: OsdId, addr: EntityAddr, delay: Duration) {
        self.last_conn += 1;
        let conn = ConnId(self.last_conn);
        self.sessions.insert(osd, Session { addr, conn, link: Link::Connecting, delay, is_used: true });
        self.effects.push(Effect::Connect { conn, osd, addr });
    }

    /// Returns the session of a connection, unless it was given up.
    pub(super) fn session_of(&mut self, conn: ConnId) -> Option<(OsdId, &mut Session)> {
        let found = self.sessions.iter_mut().find(|(_, session)| session.conn == conn);
        found.map(|(&osd, session)| (osd, session))
    }

    #[inline(always)]
    pub(super) fn received(&mut self, conn: ConnId) {
        if !self.silent.is_empty()
            && self.silent.remove(&conn)
            && let Some((_, session)) = self.session_of(conn)
            && session.is_open()
        {
            session.link = Link::Open { has_received: true };
        }
    }

    pub(super) fn connected(&mut self, conn: ConnId) {
        let Some((osd, session)) = self.session_of(conn) else { return };
        if session.link != Link::Connecting {
            return;
        }
        session.link = Link::Open { has_received: false };
        self.idle_check_due.get_or_insert(self.now.steady + IDLE_SESSION_MAX);
        let silent =
            self.sessions.values().filter(|session| session.link == Link::Open { has_received: false });
        self.silent = silent.map(|session| session.conn).collect();
        let waits =
            self.ops.iter().filter(|(_, op)| op.state == State::Unsent && is_served_by(&op.target, osd));
        let tids: Vec<u64> = waits.map(|(&tid, _)| tid).collect();
        for tid in tids {
            self.send(tid);
        }
        self.renew_watches(|watch| is_served_by(&watch.target, osd) && watch.conn != Some(conn));
    }

    pub(super) fn closed(&mut self, conn: ConnId) {
        let Some((osd, session)) = self.session_of(conn) else { return };
        let (link, addr, delay) = (session.link, session.addr, session.delay);
        for op in self.ops.values_mut().filter(|op| op.state == State::Sent(conn)) {
            op.state = State::Unsent;
        }
        if !self.is_needed(osd) {
            self.sessions.remove(&osd);
        } else if link == (Link::Open { has_received: true }) {
            self.connect(osd, addr, RECONNECT_DELAY_MIN);
        } else {
            let link = Link::Waiting { until: self.now.steady + delay };
            let delay = (2 * delay).min(RECONNECT_DELAY_MAX);
            self.sessions.insert(osd, Session { addr, conn, link, delay, is_used: true });
        }
        self.reroute_local_reads();
        self.end_backoffs_of(conn);
    }

    pub(super) fn retry_sessions(&mut self) {
        let now = self.now.steady;
        let due = self.sessions.iter().filter(|(_, session)| session.wakeup().is_some_and(|at| at <= now));
        let due: Vec<_> = due.map(|(&osd, session)| (osd, session.addr, session.delay)).collect();
        for (osd, addr, delay) in due {
            if self.is_needed(osd) {
                self.connect(osd, addr, delay);
            } else {
                self.sessions.remove(&osd);
            }
        }
    }

    /// Each open connection costs its OSD sockets, memory and keep-alives, and most disks are idle most of the time.
    pub(super) fn close_idle_sessions(&mut self) {
        let now = self.now.steady;
        if self.idle_check_due.take_if(|due| *due <= now).is_none() {
            return;
        }
        let mut unused = Vec::new();
        for (&osd, session) in self.sessions.iter_mut() {
            if !std::mem::take(&mut session.is_used) && session.is_open() {
                unused.push((osd, session.conn));
            }
        }
        for (osd, conn) in unused {
            if !self.is_needed(osd) {
                self.sessions.remove(&osd);
                self.effects.push(Effect::Disconnect(conn));
                self.end_backoffs_of(conn);
            }
        }
        self.idle_check_due = self.sessions.values().any(Session::is_open).then(|| now + IDLE_SESSION_MAX);
    }

    /// Closes connections to OSDs that, according to the map, are down or have another address.
    pub(super) fn drop_sessions(&mut self, map: &OsdMap) {
        let is_there = |osd: &OsdId, session: &Session| {
            map.osds.get(osd).is_some_and(|info| info.up && info.public == Some(session.addr))
        };
        let gone = self.sessions.remove_if(|osd, session| !is_there(osd, session));
        let gone = Vec::from_iter(gone.iter().map(|session| session.conn));
        self.effects.extend(gone.iter().map(|conn| Effect::Disconnect(*conn)));
        let lost = |state: State| matches!(state, State::Sent(conn) if gone.contains(&conn));
        for op in self.ops.values_mut().filter(|op| lost(op.state)) {
            op.state = State::Unsent;
        }
    }

    fn is_needed(&self, osd: OsdId) -> bool {
        let is_local = |target: &Target| self.local_replica(target).is_some_and(|(local, _)| local == osd);
        self.ops
            .values()
            .any(|op| is_served_by(&op.target, osd) || op.target.as_deref().is_some_and(is_local))
            || self.watches.values().any(|watch| is_served_by(&watch.target, osd))
    }
}

fn is_served_by(target: &Option<std::sync::Arc<Target>>, osd: OsdId) -> bool {
    target.as_ref().and_then(|target| target.primary).is_some_and(|(primary, _)| primary == osd)
}
