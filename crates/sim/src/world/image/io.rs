//! The pool as the image code sees it. Its requests are queued until the world handles them.

use super::tasks::{Slot, Work, lock};
use bytes::Bytes;
use cairn_client::core::{NoticeId, check};
use cairn_client::{At, Listing, ObjectIo, OpAnswer, OpError, Watch, WatchHandler};
use cairn_mon_api::PoolCommand;
use cairn_mon_client::CallError;
use cairn_types::{Epoch, ObjectId, PoolId, SessionId, SnapId};
use cairn_wire::op::{Op, OpFlags};
use cairn_wire::{ErrorCode, Payload};
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The future answer to an operation.
pub type Answer = Slot<Result<OpAnswer, OpError>>;

/// A request of the image code.
pub enum Ask {
    /// Sends an operation.
    Operate {
        object: String,
        at: At,
        ops: Vec<Op>,
        data: Payload,
        flags: OpFlags,
        to: Answer,
    },
    Watch {
        cookie: u64,
        object: String,
        handler: Arc<dyn WatchHandler>,
        to: Slot<Result<(), OpError>>,
    },
    Unwatch {
        cookie: u64,
        to: Answer,
    },
    Acknowledge {
        notice: NoticeId,
        reply: Bytes,
    },
    Block {
        session: SessionId,
        for_ms: u64,
        to: Slot<Result<Epoch, OpError>>,
    },
    CatchUp {
        epoch: Epoch,
        to: Slot<Result<Epoch, OpError>>,
    },
    /// Assigns the number of a snapshot, or removes one.
    Snap {
        command: PoolCommand,
        to: Slot<Result<SnapId, OpError>>,
    },
    Sleep {
        for_us: u64,
        to: Slot<()>,
    },
    Spawn(Work),
}

/// The queue of requests between a client's process and its image code.
pub struct Desk {
    asks: Mutex<VecDeque<Ask>>,
    /// Set by the world before the tasks run.
    pub now: Mutex<cairn_core::Steady>,
    pub level: Mutex<cairn_types::Level>,
    last_cookie: AtomicU64,
    last_number: AtomicU64,
    client: u64,
    pool: PoolId,
}

impl Desk {
    pub fn take(&self) -> Option<Ask> {
        lock(&self.asks).pop_front()
    }

    pub fn put(&self, ask: Ask) {
        lock(&self.asks).push_back(ask);
    }
}

/// The objects of the pool, for one incarnation of a client.
#[derive(Clone)]
pub struct SimIo(pub Arc<Desk>);

impl SimIo {
    pub fn new(client: u64, pool: PoolId) -> SimIo {
        SimIo(Arc::new(Desk {
            asks: Mutex::default(),
            now: Mutex::default(),
            level: Mutex::default(),
            last_cookie: AtomicU64::new(0),
            last_number: AtomicU64::new(0),
            client,
            pool,
        }))
    }
}

impl ObjectIo for SimIo {
    async fn operate_at(
        &self,
        object: &str,
        at: At,
        ops: Vec<Op>,
        data: Payload,
        flags: OpFlags,
    ) -> Result<OpAnswer, OpError> {
        if let Err(why) = check(Some(object), &ops, &data) {
            return Err(OpError::Invalid { object: object.to_owned(), why });
        }
        let to = Answer::default();
        self.0.put(Ask::Operate { object: object.to_owned(), at, ops, data, flags, to: to.clone() });
        to.await
    }

    async fn next_snap(&self) -> Result<SnapId, OpError> {
        let to = Slot::default();
        let command = PoolCommand::NextSnap { name: self.pool_name().to_owned() };
        self.0.put(Ask::Snap { command, to: to.clone() });
        to.await
    }

    async fn remove_snap(&self, snap: SnapId) -> Result<(), OpError> {
        let to = Slot::default();
        let command = PoolCommand::RemoveSnap { name: self.pool_name().to_owned(), snap };
        self.0.put(Ask::Snap { command, to: to.clone() });
        to.await.map(drop)
    }

    fn in_pool(&self, pool: PoolId) -> Result<SimIo, OpError> {
        if pool == self.0.pool { Ok(self.clone()) } else { Err(OpError::NoPool { pool }) }
    }

    /// Rejects the call: the image code never lists objects.
    async fn list(&self, _after: Option<ObjectId>, _max: u32) -> Result<Listing, OpError> {
        let why = "clients of the simulation do not list objects".to_owned();
        Err(OpError::Monitors(CallError::Refused { code: ErrorCode::INVAL, why }))
    }

    async fn watch(&self, object: &str, handler: Arc<dyn WatchHandler>) -> Result<Watch, OpError> {
        let cookie = self.0.last_cookie.fetch_add(1, Ordering::Relaxed) + 1;
        let to = Slot::default();
        self.0.put(Ask::Watch { cookie, object: object.to_owned(), handler, to: to.clone() });
        to.await.map(|()| Watch { object: object.to_owned(), cookie })
    }

    async fn unwatch(&self, watch: &Watch) -> Result<(), OpError> {
        let to = Answer::default();
        self.0.put(Ask::Unwatch { cookie: watch.cookie, to: to.clone() });
        to.await.map(drop)
    }

    async fn fence(
        &self,
        session: SessionId,
        _addr: Option<IpAddr>,
        duration: Duration,
    ) -> Result<Epoch, OpError> {
        let to = Slot::default();
        self.0.put(Ask::Block { session, for_ms: duration.as_millis() as u64, to: to.clone() });
        to.await
    }

    async fn catch_up(&self, epoch: Epoch) -> Result<(), OpError> {
        let to = Slot::default();
        self.0.put(Ask::CatchUp { epoch, to: to.clone() });
        to.await.map(drop)
    }

    fn now(&self) -> cairn_core::Steady {
        *lock(&self.0.now)
    }

    async fn sleep(&self, duration: Duration) {
        let to = Slot::default();
        self.0.put(Ask::Sleep { for_us: duration.as_micros() as u64, to: to.clone() });
        to.await
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.put(Ask::Spawn(Box::pin(task)));
    }

    fn next_number(&self) -> u64 {
        self.0.last_number.fetch_add(1, Ordering::Relaxed)
    }

    fn client_id(&self) -> u64 {
        self.0.client
    }

    fn may_have_gaps(&self) -> bool {
        *lock(&self.0.level) >= cairn_wire::rbd::gaps::GAPS_LEVEL
    }

    fn pool_id(&self) -> PoolId {
        self.0.pool
    }

    fn pool_name(&self) -> &str {
        "vms"
    }
}
