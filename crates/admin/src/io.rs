//! The I/O of the procedures for whole VMs, so that they also run in a simulation. The traits mirror [`Admin`], [`Client`],
//! [`Pool`] and [`MonClient`], whose methods have the documentation.

#![allow(
    async_fn_in_trait,
    reason = "a procedure runs on a thread of its own, so its future need not be Send"
)]

use crate::{Admin, Refused, freeze, session, stopping};
use cairn_client::{Client, ClientError, ObjectIo, Pool};
use cairn_ha::VmName;
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::iscsi::IscsiMap;
use cairn_mon_api::schedules::Peer;
use cairn_mon_api::{Query, Reading, Reply, Request, VmOutline, WholeVm};
use cairn_mon_client::{CallError, MonClient};
use cairn_types::{Level, OsdMap, PoolId, Timestamp};
use futures_util::FutureExt;
use std::sync::Arc;
use std::time::Duration;

pub trait MonIo {
    async fn read(&self, query: Query) -> Result<Reading, CallError>;
    async fn level(&self) -> Result<Level, CallError>;
    async fn vm(&self, name: &VmName) -> Result<WholeVm, CallError>;
    async fn vm_outlines(&self) -> Result<Vec<VmOutline>, CallError>;
    async fn vm_images(&self) -> Result<Vec<(VmName, ImageId)>, CallError>;
    async fn iscsi_targets(&self) -> Result<IscsiMap, CallError>;
}

pub trait PoolIo: ObjectIo {
    type Client: ClientIo<Pool = Self>;

    fn client(&self) -> &Self::Client;
    fn with_timeout(&self, timeout: Duration) -> Self;
}

pub trait ClientIo {
    type Pool: PoolIo<Client = Self>;
    type Mon: MonIo;

    fn mon(&self) -> &Self::Mon;
    fn map(&self) -> Option<Arc<OsdMap>>;
    async fn refresh(&self) -> Result<Arc<OsdMap>, ClientError>;
    async fn pool_with_id(&self, id: PoolId) -> Result<Self::Pool, ClientError>;
    fn now(&self) -> Timestamp;
    fn random(&self) -> u64;
    async fn sleep(&self, duration: Duration);
}

pub trait AdminIo {
    type Pool: PoolIo<Client = Self::Client>;
    type Client: ClientIo<Pool = Self::Pool>;

    fn mon(&self) -> &impl MonIo;
    async fn client(&self) -> Result<&Self::Client, ClientError>;
    async fn pool(&self, name: &str) -> Result<Self::Pool, ClientError>;
    async fn change(&self, request: Request) -> Result<Reply, CallError>;
    fn require(&self, path: &str, name: Option<&str>) -> Result<(), Refused>;
    async fn interruptible<T, E: Into<anyhow::Error>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> anyhow::Result<T>;
    /// Connects to another cluster.
    async fn reach(&self, peer: &Peer) -> anyhow::Result<Self::Client>;
    /// Does work while the file systems of a guest are frozen, if it has an agent. Returns whether they were.
    async fn while_frozen(
        &self,
        vm: Option<&VmName>,
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<bool>;
}

/// The result of `work`, unless it takes longer than `limit`.
pub async fn within<T>(client: &impl ClientIo, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        done = work => Some(done),
        () = client.sleep(limit) => None,
    }
}

impl MonIo for MonClient {
    async fn read(&self, query: Query) -> Result<Reading, CallError> {
        self.read(query).await
    }

    async fn level(&self) -> Result<Level, CallError> {
        Ok(self.osd_map().await?.levels.cluster)
    }

    async fn vm(&self, name: &VmName) -> Result<WholeVm, CallError> {
        self.vm(name).await
    }

    async fn vm_outlines(&self) -> Result<Vec<VmOutline>, CallError> {
        self.vm_outlines().await
    }

    async fn iscsi_targets(&self) -> Result<IscsiMap, CallError> {
        match self.iscsi().await {
            // Monitors below level 4 have none.
            Err(error) if error.code() == cairn_wire::ErrorCode::OPNOTSUPP => Ok(IscsiMap::default()),
            status => Ok(status?.map),
        }
    }

    async fn vm_images(&self) -> Result<Vec<(VmName, ImageId)>, CallError> {
        self.vm_images().await
    }
}

impl PoolIo for Pool {
    type Client = Client;

    fn client(&self) -> &Client {
        self.client()
    }

    fn with_timeout(&self, timeout: Duration) -> Pool {
        self.with_timeout(timeout)
    }
}

impl ClientIo for Client {
    type Pool = Pool;
    type Mon = MonClient;

    fn mon(&self) -> &MonClient {
        self.mon()
    }

    fn map(&self) -> Option<Arc<OsdMap>> {
        self.map()
    }

    async fn refresh(&self) -> Result<Arc<OsdMap>, ClientError> {
        self.refresh().await
    }

    async fn pool_with_id(&self, id: PoolId) -> Result<Pool, ClientError> {
        self.pool_with_id(id).await
    }

    fn now(&self) -> Timestamp {
        Timestamp(session::now_ms())
    }

    fn random(&self) -> u64 {
        cairn_net::random_u64()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

impl AdminIo for Admin {
    type Pool = Pool;
    type Client = Client;

    fn mon(&self) -> &impl MonIo {
        self.mon()
    }

    async fn client(&self) -> Result<&Client, ClientError> {
        self.client().await
    }

    async fn pool(&self, name: &str) -> Result<Pool, ClientError> {
        self.pool(name).await
    }

    async fn change(&self, request: Request) -> Result<Reply, CallError> {
        self.change(request).await
    }

    fn require(&self, path: &str, name: Option<&str>) -> Result<(), Refused> {
        self.require(path, name)
    }

    async fn interruptible<T, E: Into<anyhow::Error>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> anyhow::Result<T> {
        self.interruptible(work).await
    }

    async fn reach(&self, peer: &Peer) -> anyhow::Result<Client> {
        session::reach(peer).await
    }

    async fn while_frozen(
        &self,
        vm: Option<&VmName>,
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<bool> {
        // Ctrl-C waits for the thaw.
        let stop = self.is_local().then(stopping::asked_to).transpose()?;
        let (outcome, was_frozen) = match vm {
            Some(vm) => {
                let frozen = freeze::freeze(&self.session, vm, self.command()).await;
                (work.await, frozen.thaw(&self.session).await)
            }
            None => (work.await, false),
        };
        outcome?;
        anyhow::ensure!(stop.and_then(FutureExt::now_or_never).is_none(), "interrupted");
        Ok(was_frozen)
    }
}
