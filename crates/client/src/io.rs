//! The interface to a pool on which images and commands are built. [`crate::Pool`] implements it for a
//! cluster; tests and simulations have their own implementations.

use crate::image::DataObjects;
use bytes::Bytes;
use cairn_mon_api::timing::LOCK_FENCE_MS;
use cairn_mon_client::CallError;
use cairn_types::{Epoch, ObjectId, PoolId, SessionId, SnapId};
use cairn_wire::op::{NotifyReply, Op, OpFlags, OpKind, OpOutput, OpReply, OpResult, SnapContext};
use cairn_wire::{ErrorCode, Payload};
use std::fmt;
use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Duration for which the dead owner of a lock stays fenced.
pub const FENCE_DURATION: Duration = Duration::from_millis(LOCK_FENCE_MS);

/// Version of an object on which operations work.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum At {
    /// The current version. A change preserves nothing.
    #[default]
    Head,
    /// The current version. Before it is changed, it is preserved for all of these snapshots that are newer
    /// than its last change.
    Preserving(Arc<SnapContext>),
    /// The object as it was at a snapshot. Only its gaps can be changed.
    Snap(SnapId),
}

impl At {
    /// Snapshot in the object's id, and the snapshots to preserve it for.
    pub fn parts(self) -> (SnapId, Option<Arc<SnapContext>>) {
        match self {
            At::Head => (SnapId::HEAD, None),
            At::Preserving(snaps) => (SnapId::HEAD, Some(snaps)),
            At::Snap(snap) => (snap, None),
        }
    }
}

/// Operations on the objects of one pool, in the default namespace.
///
/// Futures may be dropped. The operation may then have been executed or not. Concurrent requests to the same
/// object are sent in the order in which `operate` was first polled, and are resent in that order after lost
/// connections and map changes. There is one exception: an OSD that is too busy for one request may execute a
/// later one first. If the order matters, await each request before sending the next.
pub trait ObjectIo: Clone + Send + Sync + 'static {
    /// Executes a list of operations on one object atomically. `data` has one segment for each operation with
    /// data, in order ([`cairn_wire::op::OpKind::segment_len`]).
    ///
    /// Waits as long as the cluster cannot serve the request, like a disk that hangs, unless the pool handle
    /// has a timeout. If the reply has an error code, returns [`OpError::Code`].
    fn operate_at(
        &self,
        object: &str,
        at: At,
        ops: Vec<Op>,
        data: Payload,
        flags: OpFlags,
    ) -> impl Future<Output = Result<OpAnswer, OpError>> + Send;

    /// As [`ObjectIo::operate_at`], for an object without snapshots.
    fn operate(
        &self,
        object: &str,
        ops: Vec<Op>,
        data: Payload,
        flags: OpFlags,
    ) -> impl Future<Output = Result<OpAnswer, OpError>> + Send {
        self.operate_at(object, At::Head, ops, data, flags)
    }

    /// As [`ObjectIo::operate_at`], for valid operations on a data object of an image.
    #[doc(hidden)]
    fn operate_on_data(
        &self,
        (objects, index): (&DataObjects, u64),
        at: At,
        ops: Vec<Op>,
        data: Payload,
        flags: OpFlags,
    ) -> impl Future<Output = Result<OpAnswer, OpError>> + Send {
        async move { self.operate_at(&objects.name(index), at, ops, data, flags).await }
    }

    /// Assigns a number to a new snapshot. It is higher than all earlier ones of the pool.
    fn next_snap(&self) -> impl Future<Output = Result<SnapId, OpError>> + Send;

    /// Removes what objects were preserved for a snapshot. The OSDs do that in the background.
    fn remove_snap(&self, snap: SnapId) -> impl Future<Output = Result<(), OpError>> + Send;

    /// Returns the same interface to another pool.
    ///
    /// # Errors
    /// [`OpError::NoPool`].
    fn in_pool(&self, pool: PoolId) -> Result<Self, OpError>;

    /// Lists about `max` objects of the pool, in no particular order. `after` is the position returned by an
    /// earlier call.
    fn list(
        &self,
        after: Option<ObjectId>,
        max: u32,
    ) -> impl Future<Output = Result<Listing, OpError>> + Send;

    /// Watches an object, which must exist, until [`ObjectIo::unwatch`] or the end of this client. The watch
    /// survives lost connections and map changes.
    fn watch(
        &self,
        object: &str,
        handler: Arc<dyn WatchHandler>,
    ) -> impl Future<Output = Result<Watch, OpError>> + Send;

    /// Ends a watch. Its handler is not called after this returns.
    fn unwatch(&self, watch: &Watch) -> impl Future<Output = Result<(), OpError>> + Send;

    /// Notifies all watchers of `object`. Waits until all have acknowledged, or until `timeout`.
    fn notify(
        &self,
        object: &str,
        payload: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<Notified, OpError>> + Send {
        async move {
            let timeout_ms = timeout.as_millis().try_into().unwrap_or(u32::MAX);
            let ops = vec![OpKind::Notify { payload, timeout_ms }.into()];
            let answer = self.operate(object, ops, Payload::none(), OpFlags::default()).await?;
            match answer.results.into_iter().next().map(|result| result.output) {
                Some(OpOutput::Notified { acknowledged, missed }) => {
                    Ok(Notified { acknowledged: acknowledged.into_vec(), missed: missed.into_vec() })
                }
                _ => Err(OpError::BadAnswer { object: object.to_owned() }),
            }
        }
    }

    /// Fences another client for `duration`. `addr` is its last known address, for display only. When this
    /// returns, this client uses a map with the new blocklist entry. From then on, any OSD that serves its
    /// operations knows the entry.
    fn fence(
        &self,
        session: SessionId,
        addr: Option<IpAddr>,
        duration: Duration,
    ) -> impl Future<Output = Result<Epoch, OpError>> + Send;

    /// Waits until this client uses a map of this epoch or a newer one. From then on, any OSD that serves its
    /// operations knows all clients fenced up to that epoch.
    fn catch_up(&self, epoch: Epoch) -> impl Future<Output = Result<(), OpError>> + Send;

    /// Reads the clock of the implementation. It goes on while the process is paused.
    fn now(&self) -> cairn_core::Steady;

    /// Waits for `duration` on the clock of the implementation.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send;

    /// Runs `task` concurrently with the caller, until it completes or the process ends. May be called by a
    /// [`WatchHandler`].
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static);

    /// Returns a number that it has not returned before in this process.
    fn next_number(&self) -> u64;

    /// Session number of this client, which identifies it as a watcher and lock owner (RADOS's global id).
    fn client_id(&self) -> u64;

    /// Number of the pool.
    fn pool_id(&self) -> PoolId;

    /// Name of the pool when the handle was created.
    fn pool_name(&self) -> &str;

    /// Namespace of the objects; empty for the default one. [`ObjectIo::in_pool`] keeps it.
    fn namespace(&self) -> &str {
        ""
    }

    /// Returns a handle for a namespace of this pool. Its [`ObjectIo::pool_name`] is `POOL/NAMESPACE`.
    ///
    /// # Errors
    /// If the implementation has no namespaces.
    fn in_namespace(&self, namespace: &str) -> Result<Self, OpError> {
        if namespace == self.namespace() {
            Ok(self.clone())
        } else {
            Err(OpError::Code {
                object: format!("{namespace}/"),
                code: ErrorCode::OPNOTSUPP,
                results: Vec::new(),
            })
        }
    }

    /// Numbers of all pools.
    fn pool_ids(&self) -> Vec<PoolId> {
        vec![self.pool_id()]
    }

    /// Returns whether the cluster speaks the Ceph protocol.
    fn has_rbd_clients(&self) -> bool {
        false
    }

    /// Returns whether OSDs let a write to a clone copy only a part of its object.
    fn may_have_gaps(&self) -> bool {
        false
    }

    /// Returns whether images obey their `rbd_qos_*` settings. That takes requests and timers of its own.
    fn obeys_limits(&self) -> bool {
        false
    }

    /// Number of OSDs that are up.
    fn osds_up(&self) -> usize {
        1
    }

    /// This process in words by which an operator finds it, for other clients of its images.
    fn process(&self) -> String {
        String::new()
    }
}

/// Result of an executed request.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OpAnswer {
    /// Epoch of the OSD's map.
    pub epoch: Epoch,
    /// Version of the object after the request, as seen by clients; 0 if the object never existed.
    pub user_version: u64,
    /// Results of the operations, in order.
    pub results: Vec<OpResult>,
    /// Data that was read: the segments announced in `results`, in order.
    pub data: Payload,
}

impl OpAnswer {
    #[inline(always)]
    pub(crate) fn of(reply: OpReply, data: Payload) -> OpAnswer {
        OpAnswer {
            epoch: reply.epoch,
            user_version: reply.user_version,
            results: reply.results.into_vec(),
            data,
        }
    }
}

/// A page of a listing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Listing {
    /// Objects in this page. May be empty even if there are more pages.
    pub objects: Vec<ObjectId>,
    /// Position at which the next call continues; `None` at the end.
    pub next: Option<ObjectId>,
}

/// Result of a notification.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Notified {
    /// Replies of the watchers that acknowledged in time.
    pub acknowledged: Vec<NotifyReply>,
    /// Watchers that did not acknowledge in time, as (session, cookie).
    pub missed: Vec<(u64, u64)>,
}

/// Identifies a watch of this client.
#[must_use = "a watch lasts until it is ended"]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Watch {
    /// Name of the watched object.
    pub object: String,
    /// Number of the watch within this client, never reused. Lock owners put it into their cookies.
    pub cookie: u64,
}

/// Receives events of a watched object. Called while the client's core is locked, on one of the client's tasks. So it
/// must not block, and longer work must run in another task.
pub trait WatchHandler: Send + Sync + 'static {
    /// Handles a notification. It is acknowledged when `ack` is used or dropped, which may happen later and
    /// in another task. As long as the object has the same primary, a notification is delivered only once.
    fn notified(&self, notice: Notice, ack: Ack);

    /// Handles the recovery of the watch after an interruption. Notifications may have been missed, so check
    /// the object.
    fn renewed(&self) {}

    /// Handles an unexpected end of the watch: the object was removed, or this client is in the blocklist.
    fn ended(&self, why: OpError);
}

/// A notification for a watcher.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notice {
    /// Cookie of the watch.
    pub cookie: u64,
    /// Session of the sender.
    pub notifier: u64,
    /// Data from the sender.
    pub payload: Bytes,
}

/// Acknowledges a notification. Dropping it sends an empty reply.
pub struct Ack(Option<Box<dyn FnOnce(Bytes) + Send>>);

impl Ack {
    /// Creates an acknowledgement that passes the reply to `send`. For implementations of [`ObjectIo`].
    pub fn new(send: impl FnOnce(Bytes) + Send + 'static) -> Self {
        Ack(Some(Box::new(send)))
    }

    /// Acknowledges with data, at most [`cairn_wire::op::NOTIFY_REPLY_LEN_MAX`] bytes. With more, the watcher
    /// counts as one that did not acknowledge.
    pub fn reply(mut self, reply: Bytes) {
        if let Some(send) = self.0.take() {
            send(reply);
        }
    }
}

impl Drop for Ack {
    fn drop(&mut self) {
        if let Some(send) = self.0.take() {
            send(Bytes::new());
        }
    }
}

impl fmt::Debug for Ack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ack")
    }
}

/// Error of an operation.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpError {
    /// An operation of the request failed. Nothing was changed.
    #[error("{}", describe(.object, *.code))]
    Code {
        object: String,
        /// Error code of the failed operation.
        code: ErrorCode,
        /// Results of the operations that were executed; the failed one is last.
        results: Vec<OpResult>,
    },
    /// The request exceeds a limit of the protocol and was not sent.
    #[error("object '{object}': {why}")]
    Invalid {
        object: String,
        /// Limit that it exceeds.
        why: InvalidOp,
    },
    /// This client is in the blocklist, so OSDs reject it.
    #[error(
        "this client (session {session}) is in the blocklist, probably because another client took over its lock; \
         restart it"
    )]
    Blocklisted {
        /// Session number of this client.
        session: SessionId,
    },
    #[error(
        "the certificate of this client is revoked: ask an operator for another one (`cairn auth rotate`)"
    )]
    Revoked,
    /// The pool was removed.
    #[error("pool {pool} was removed")]
    NoPool {
        /// Number of the pool.
        pool: PoolId,
    },
    /// There was no reply within the timeout of the pool handle. The operation may still be executed.
    #[error("object '{object}': no reply within {after_ms} ms; see 'cairn health'")]
    TimedOut {
        object: String,
        /// Timeout in milliseconds.
        after_ms: u64,
    },
    /// The reply does not match the request. This is a bug in the OSD or in this client.
    #[error("object '{object}': unexpected reply from the OSD")]
    BadAnswer { object: String },
    /// A request to the monitors failed.
    #[error(transparent)]
    Monitors(#[from] CallError),
    /// The client was stopped.
    #[error("this client was stopped")]
    Closed,
}

/// Which object was refused for lack of space is of no use to anybody.
fn describe(object: &str, code: ErrorCode) -> String {
    match code {
        ErrorCode::NOSPC => {
            "the pool has no space left: remove images or snapshots, add OSDs, or raise its quota; \
                             `cairn health` says what is full"
                .to_owned()
        }
        ErrorCode::PERM => {
            format!("object '{object}': {code}: this key lacks the right; see `cairn auth ls`")
        }
        _ => format!("object '{object}': {code}"),
    }
}

/// Limit of the protocol that a request violates.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidOp {
    /// The request has no operations, or more than [`cairn_wire::op::OPS_MAX`].
    #[error("invalid number of operations {0}: must be 1 to {max}", max = cairn_wire::op::OPS_MAX)]
    OpCount(usize),
    /// The name is empty or longer than [`cairn_wire::op::OBJECT_NAME_LEN_MAX`].
    #[error("invalid name of {0} bytes: must have 1 to {max}", max = cairn_wire::op::OBJECT_NAME_LEN_MAX)]
    NameLen(usize),
    /// The payload segments do not match the operations.
    #[error("the data does not match the operations")]
    Segments,
    /// The data is longer than a frame allows.
    #[error("{0} bytes of data: must be at most {max}", max = cairn_wire::PAYLOAD_LEN_MAX)]
    DataLen(usize),
    /// The operations are longer than a message allows.
    #[error("the operations do not fit into one message")]
    MessageLen,
}

impl OpError {
    /// Returns the error code from the OSD, if this is [`OpError::Code`].
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            OpError::Code { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Returns whether the OSD reported that the object or entry does not exist.
    pub fn is_not_found(&self) -> bool {
        self.code() == Some(ErrorCode::NOENT)
    }
}
