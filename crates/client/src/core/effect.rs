//! Input and output of the core.

use super::target::MapError;
use crate::io::{Notice, OpAnswer, OpError};
use bytes::Bytes;
use cairn_types::{EntityAddr, Epoch, ObjectId, OsdId, OsdMap, OsdMapIncremental};
use cairn_wire::op::{Backoff, Op, OpFlags, OpReply, SnapContext, WatchEvent};
use cairn_wire::{Frame, Payload};
use std::sync::Arc;
use std::time::Duration;

/// Id of a connection attempt and of the resulting connection. Never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnId(pub u64);

impl cairn_types::Numbered for ConnId {
    #[inline]
    fn number(self) -> usize {
        self.0 as usize
    }
}

/// A request to execute. The caller has checked it with [`crate::core::check()`].
#[derive(Debug)]
pub struct Submit<C> {
    /// Target object, with its pool and hash. If it only reads, `snap` may be a snapshot.
    pub object: ObjectId,
    /// All snapshots for which a change has to preserve the object; `None` without snapshots.
    pub snaps: Option<Arc<SnapContext>>,
    /// Operations to apply.
    pub ops: Vec<Op>,
    /// Payload of the operations.
    pub data: Payload,
    /// Options of the request.
    pub flags: OpFlags,
    /// Timeout; `None` to wait without limit.
    pub timeout: Option<Duration>,
    /// Token that the reply returns.
    pub done: C,
}

/// An input of the client. `C` is the token by which the driver finds the caller of an operation.
#[derive(Debug)]
pub enum Event<C> {
    /// A caller submits a request.
    Submit(Submit<C>),
    /// A caller registers a watch. The result is [`Effect::Watching`].
    Watch {
        /// Id of the watch, chosen by the driver and never reused.
        cookie: u64,
        /// Object to watch.
        object: ObjectId,
    },
    /// A caller ends a watch. The reply comes after the OSD has confirmed it.
    Unwatch {
        /// Id of the watch.
        cookie: u64,
        /// Token that the reply returns.
        done: C,
    },
    /// A handler has acknowledged a notification.
    Acknowledge {
        /// Id of the notification.
        notice: NoticeId,
        /// Reply data of the handler.
        reply: Bytes,
    },
    /// The cluster has revoked the client's certificate.
    Revoked,
    /// Maps from the monitors have arrived: optionally a full map, then increments.
    Maps {
        /// Full map. It replaces the current one if it is newer.
        full: Option<Box<OsdMap>>,
        /// Increments, in order.
        increments: Vec<OsdMapIncremental>,
    },
    /// [`Effect::Connect`] succeeded.
    Connected(ConnId),
    /// [`Effect::Connect`] failed, or the connection has closed.
    Closed(ConnId),
    /// An OSD has replied to a request.
    Reply {
        /// Connection on which the reply arrived.
        conn: ConnId,
        /// Reply message.
        reply: OpReply,
        /// Payload of the reply.
        data: Payload,
    },
    /// An OSD has sent a notification or the end of a watch.
    WatchEvent {
        /// Connection on which the event arrived.
        conn: ConnId,
        /// Event message.
        event: WatchEvent,
    },
    /// An OSD asks the client to hold back operations, or ends that.
    Backoff {
        /// Connection on which the message arrived.
        conn: ConnId,
        /// Affected group or object.
        backoff: Backoff,
    },
    /// A wake-up.
    Tick,
    /// The client stops. All pending operations fail now.
    Stop,
}

/// Id of a notification until it is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NoticeId {
    /// Id of the watch.
    pub cookie: u64,
    /// Address and incarnation of the OSD that sent the notification.
    pub osd: EntityAddr,
    /// Number of the notification at that OSD.
    pub id: u64,
}

/// An action for the driver. Effects must be carried out in order.
#[derive(Debug)]
pub enum Effect<C> {
    /// Connect to an OSD. The result is [`Event::Connected`] or [`Event::Closed`].
    Connect {
        /// Id of the attempt.
        conn: ConnId,
        /// Expected OSD.
        osd: OsdId,
        /// Its address.
        addr: EntityAddr,
    },
    /// Abort the attempt or close the connection. No [`Event::Closed`] is needed.
    Disconnect(ConnId),
    /// Send a frame on the client lane.
    Send(ConnId, Frame),
    /// Return the result of an operation to its caller.
    Done(C, Result<OpAnswer, OpError>),
    /// A watch was registered, or could not be.
    Watching {
        /// Id of the watch.
        cookie: u64,
        /// Result of the registration.
        result: Result<(), OpError>,
    },
    /// Pass a notification to its handler. The driver must answer with [`Event::Acknowledge`].
    Notified {
        /// Id of the notification.
        id: NoticeId,
        /// Notification for the handler.
        notice: Notice,
    },
    /// A watch was registered again after an interruption.
    WatchRenewed(u64),
    /// A watch has ended and will not be registered again.
    WatchEnded(u64, OpError),
    /// An OSD uses a newer map than the client: request it.
    NeedMap(Epoch),
    /// The client uses a new map.
    NewMap(Arc<OsdMap>),
    /// The maps received could not be used: request a full one.
    BadMap(MapError),
}
