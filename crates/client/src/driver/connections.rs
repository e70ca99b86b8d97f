//! Connections to OSDs.

use super::{Input, Shared};
use crate::core::{ConnId, Event};
use cairn_net::{CloseReason, ConnectError, Connection, Endpoint, Expect, Handler, Receive, TrySendError};
use cairn_types::{EntityAddr, EntityKind, EntityName, OsdId, SortedMap};
use cairn_wire::handshake::RefusalCode;
use cairn_wire::op::{Backoff, OpReply, WatchEvent};
use cairn_wire::{Frame, GoodbyeReason, Lane, LaneSet, Message};
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

/// State of one connection.
enum Conn {
    Connecting(AbortHandle),
    Open {
        connection: Connection,
        /// Frames that do not fit into the connection's queue yet. Bounded by the limit on requests in
        /// flight.
        overflow: VecDeque<Frame>,
    },
}

/// All connections of the client.
pub(super) struct Connections {
    endpoint: Arc<Endpoint>,
    shared: Arc<Shared>,
    /// Runtime of the client. Its callers may be on others, which may end earlier.
    runtime: Handle,
    conns: SortedMap<ConnId, Conn>,
}

/// Receives the frames of one connection, on the task that reads it.
struct FromOsd {
    shared: Arc<Shared>,
    conn: ConnId,
}

impl Handler for FromOsd {
    fn poll_ready(&self, _lane: Lane, cx: &mut Context<'_>) -> Poll<()> {
        self.shared.poll_room(cx)
    }

    fn on_frame(&self, connection: &Connection, _lane: Lane, frame: Frame) {
        match frame.usual_message() {
            Some(reply) => self.shared.reply(self.conn, reply, frame.into_payload()),
            None => self.on_other_frame(connection, frame),
        }
    }

    fn on_closed(&self, _connection: &Connection, _reason: &CloseReason) {
        self.shared.push(Input::Event(Event::Closed(self.conn)));
    }
}

impl FromOsd {
    #[inline(never)]
    fn on_other_frame(&self, connection: &Connection, frame: Frame) {
        let conn = self.conn;
        let kind = frame.kind();
        let event = if kind == OpReply::KIND {
            frame.message().map(|reply| Event::Reply { conn, reply, data: frame.into_payload() })
        } else if kind == WatchEvent::KIND {
            frame.message().map(|event| Event::WatchEvent { conn, event })
        } else if kind == Backoff::KIND {
            frame.message().map(|backoff| Event::Backoff { conn, backoff })
        } else {
            tracing::debug!(peer = %connection.peer().name, ?kind, "unexpected frame");
            return;
        };
        match event {
            Ok(Event::Reply { conn, reply, data }) => self.shared.reply(conn, reply, data),
            Ok(event) => self.shared.push(Input::Event(event)),
            Err(error) => {
                tracing::warn!(peer = %connection.peer().name, %error, "invalid reply; closing the connection");
                connection.abort();
            }
        }
    }
}

impl Connections {
    pub(super) fn new(endpoint: Arc<Endpoint>, shared: Arc<Shared>) -> Self {
        Connections { endpoint, shared, runtime: Handle::current(), conns: SortedMap::default() }
    }

    pub(super) fn connect(&mut self, conn: ConnId, osd: OsdId, addr: EntityAddr) {
        let (endpoint, shared) = (self.endpoint.clone(), self.shared.clone());
        let task = self.runtime.spawn(async move {
            let name = EntityName::new(EntityKind::Osd, &osd.0.to_string());
            let receive = Receive::Handler(Arc::new(FromOsd { shared: shared.clone(), conn }));
            let expect = name.map_or(Expect::Kind(EntityKind::Osd), Expect::Entity);
            match endpoint.connect(addr.socket, &expect, LaneSet::CLIENT, receive).await {
                Ok(connection) => shared.push(Input::Connected(conn, connection)),
                Err(error) => {
                    tracing::debug!(%osd, %error, "cannot connect");
                    let is_revoked = matches!(
                        &error,
                        ConnectError::Denied { refusal, .. } if refusal.code == RefusalCode::REVOKED
                    );
                    let event = if is_revoked { Event::Revoked } else { Event::Closed(conn) };
                    shared.push(Input::Event(event));
                }
            }
        });
        self.conns.insert(conn, Conn::Connecting(task.abort_handle()));
    }

    /// Stores an established connection. Returns `false` if it has already closed or is no longer wanted.
    pub(super) fn connected(&mut self, conn: ConnId, connection: Connection) -> bool {
        if !matches!(self.conns.get(&conn), Some(Conn::Connecting(_))) {
            connection.abort();
            return false;
        }
        // The handler reports the close separately, before or after this call.
        if connection.close_reason().is_some() {
            return false;
        }
        self.conns.insert(conn, Conn::Open { connection, overflow: VecDeque::new() });
        true
    }

    pub(super) fn closed(&mut self, conn: ConnId) {
        self.conns.remove(&conn);
    }

    /// Closes a connection or aborts the attempt.
    pub(super) fn disconnect(&mut self, conn: ConnId) {
        match self.conns.remove(&conn) {
            Some(Conn::Connecting(task)) => task.abort(),
            Some(Conn::Open { connection, .. }) => connection.close(GoodbyeReason::Done),
            None => {}
        }
    }

    #[inline(always)]
    pub(super) fn send(&mut self, conn: ConnId, frame: Frame) {
        let Some(Conn::Open { connection, overflow }) = self.conns.get_mut(&conn) else { return };
        if !overflow.is_empty() {
            return overflow.push_back(frame);
        }
        if let Err(TrySendError::Full(frame)) = connection.try_send(Lane::Client, frame) {
            let connection = connection.clone();
            // Keeps the place of the frame that the separate task sends, so that later frames stay behind it.
            overflow.push_back(Frame::clone(&frame));
            drain(&self.runtime, self.shared.clone(), conn, connection, *frame);
        }
        // If the connection has closed, its handler reports that.
    }

    /// Continues after the first waiting frame has been queued.
    pub(super) fn drained(&mut self, conn: ConnId) {
        let Some(Conn::Open { connection, overflow }) = self.conns.get_mut(&conn) else { return };
        overflow.pop_front();
        while let Some(frame) = overflow.front() {
            // Cloning is cheap: frames share their data.
            match connection.try_send(Lane::Client, frame.clone()) {
                Ok(()) => drop(overflow.pop_front()),
                Err(TrySendError::Full(frame)) => {
                    return drain(&self.runtime, self.shared.clone(), conn, connection.clone(), *frame);
                }
                Err(TrySendError::Never(_)) => return overflow.clear(),
            }
        }
    }
}

/// Starts a task that waits for space in the connection's queue.
fn drain(runtime: &Handle, shared: Arc<Shared>, conn: ConnId, connection: Connection, frame: Frame) {
    runtime.spawn(async move {
        // If the connection has closed, its handler reports that.
        if connection.send(Lane::Client, frame).await.is_ok() {
            shared.push(Input::Drained(conn));
        }
    });
}
