//! A cluster in memory: the monitors' real state machine, and pools whose requests the OSDs' code executes.

use super::pool::{MemPool, Pools};
use crate::Refused;
use crate::io::{AdminIo, ClientIo, MonIo, PoolIo};
use cairn_client::{At, ClientError, Listing, ObjectIo, OpAnswer, OpError, Watch, WatchHandler};
use cairn_core::kit::Rng;
use cairn_ha::VmName;
use cairn_mon::service::{ClusterState, Draft, Genesis, Refusal};
use cairn_mon_api::hardware::ImageId;
use cairn_mon_api::schedules::Peer;
use cairn_mon_api::{OsdCommand, PoolCommand, Query, Reading, Reply, Request, VmOutline, WholeVm};
use cairn_mon_client::CallError;
use cairn_types::{
    Epoch, Fsid, Level, ObjectId, OsdMap, OsdUuid, PoolId, SessionId, SnapId, Timestamp, Weight,
};
use cairn_wire::Payload;
use cairn_wire::op::{Op, OpFlags};
use futures_util::FutureExt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

struct Monitors {
    state: ClusterState,
    now: Timestamp,
    rng: Rng,
}

#[derive(Clone)]
pub struct Cluster {
    pools: Pools,
    monitors: Arc<Mutex<Monitors>>,
    map: Option<Arc<OsdMap>>,
}

fn refused(refusal: Refusal) -> CallError {
    CallError::Refused { code: refusal.code(), why: refusal.to_string() }
}

impl Cluster {
    pub fn new(seed: u64) -> Cluster {
        let now = Timestamp(1_800_000_000_000);
        let genesis =
            Genesis { fsid: Fsid([seed as u8; 16]), now, mons: Default::default(), auth: Default::default() };
        let monitors = Monitors { state: ClusterState::new(genesis), now, rng: Rng::new(seed) };
        let cluster =
            Cluster { pools: Pools::new(seed), monitors: Arc::new(Mutex::new(monitors)), map: None };
        for n in 1..4 {
            let location = vec![("root".into(), "default".into()), ("host".into(), format!("n{n}"))];
            let create = OsdCommand::Create {
                uuid: OsdUuid([n; 16]),
                id: None,
                class: None,
                weight: Weight::ONE,
                location,
            };
            cluster.change(&Request::Osd(create)).unwrap();
        }
        let (name, application) = ("vms".into(), "rbd".into());
        let pool = PoolCommand::Create {
            name,
            size: None,
            min_size: None,
            pg_num: Some(1),
            rule: None,
            application,
        };
        cluster.change(&Request::Pool(pool)).unwrap();
        let map = Some(Arc::new(cluster.monitors.lock().unwrap().state.osd_map().clone()));
        Cluster { map, ..cluster }
    }

    fn change(&self, request: &Request) -> Result<Reply, CallError> {
        let monitors = &mut *self.monitors.lock().unwrap();
        let mut draft = Draft::new(&monitors.state, monitors.now);
        let reply = draft.run(request);
        if let Some(transaction) = draft.finish() {
            monitors.state.apply(&transaction).unwrap();
        }
        reply.map_err(refused)
    }

    pub fn connect(&self) -> Process {
        Process { cluster: self.clone(), io: self.pools.client() }
    }
}

/// A command with its session. It stands for its own pool, client and monitors.
#[derive(Clone)]
pub struct Process {
    cluster: Cluster,
    pub io: MemPool,
}

impl Process {
    pub fn kill(&self) {
        self.io.die_after(0);
        self.io.turn().now_or_never();
    }
}

macro_rules! read {
    ($process:expr, $query:expr, $Reading:path) => {
        $process
            .read($query)
            .await
            .map(|reading| if let $Reading(value) = reading { value } else { unreachable!() })
    };
}

impl MonIo for Process {
    async fn read(&self, query: Query) -> Result<Reading, CallError> {
        self.cluster.monitors.lock().unwrap().state.read(query).map_err(refused)
    }

    async fn level(&self) -> Result<Level, CallError> {
        Ok(Level::NEWEST)
    }

    async fn vm(&self, name: &VmName) -> Result<WholeVm, CallError> {
        read!(self, Query::Vm(name.clone()), Reading::Vm).map(|vm| *vm)
    }

    async fn vm_outlines(&self) -> Result<Vec<VmOutline>, CallError> {
        read!(self, Query::VmOutlines, Reading::VmOutlines)
    }

    async fn iscsi_targets(&self) -> Result<cairn_mon_api::iscsi::IscsiMap, CallError> {
        Ok(Default::default())
    }

    async fn vm_images(&self) -> Result<Vec<(VmName, ImageId)>, CallError> {
        read!(self, Query::VmImages, Reading::VmImages)
    }
}

impl ClientIo for Process {
    type Pool = Process;
    type Mon = Process;

    fn mon(&self) -> &Process {
        self
    }

    fn map(&self) -> Option<Arc<OsdMap>> {
        self.cluster.map.clone()
    }

    async fn refresh(&self) -> Result<Arc<OsdMap>, ClientError> {
        Ok(self.cluster.map.clone().unwrap())
    }

    async fn pool_with_id(&self, id: PoolId) -> Result<Process, ClientError> {
        Ok(self.in_pool(id)?)
    }

    fn now(&self) -> Timestamp {
        let now = &mut self.cluster.monitors.lock().unwrap().now;
        *now = now.plus_ms(1_000);
        *now
    }

    fn random(&self) -> u64 {
        self.cluster.monitors.lock().unwrap().rng.next()
    }

    /// Long enough for the few requests that a procedure gives a deadline.
    async fn sleep(&self, duration: Duration) {
        for _ in 0..duration.as_millis() / 20 {
            tokio::task::yield_now().await;
        }
    }
}

impl AdminIo for Process {
    type Pool = Process;
    type Client = Process;

    fn mon(&self) -> &impl MonIo {
        self
    }

    async fn client(&self) -> Result<&Process, ClientError> {
        Ok(self)
    }

    async fn pool(&self, _: &str) -> Result<Process, ClientError> {
        Ok(self.clone())
    }

    async fn change(&self, request: Request) -> Result<Reply, CallError> {
        self.io.turn().await;
        let reply = self.cluster.change(&request);
        self.io.turn().await;
        reply
    }

    fn require(&self, _: &str, _: Option<&str>) -> Result<(), Refused> {
        Ok(())
    }

    async fn interruptible<T, E: Into<anyhow::Error>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> anyhow::Result<T> {
        work.await.map_err(Into::into)
    }

    async fn reach(&self, _: &Peer) -> anyhow::Result<Process> {
        unreachable!("the clusters are not each other's peers")
    }

    async fn while_frozen(
        &self,
        _: Option<&VmName>,
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<bool> {
        work.await.map(|()| false)
    }
}

impl PoolIo for Process {
    type Client = Process;

    fn client(&self) -> &Process {
        self
    }

    fn with_timeout(&self, _: Duration) -> Process {
        self.clone()
    }
}

macro_rules! delegate {
    ($($name:ident($($argument:ident: $Type:ty),*) -> $Output:ty;)*) => {$(
        fn $name(&self, $($argument: $Type),*) -> impl Future<Output = $Output> + Send {
            self.io.$name($($argument),*)
        }
    )*};
}

impl ObjectIo for Process {
    fn now(&self) -> cairn_core::Steady {
        self.io.now()
    }

    delegate! {
        operate_at(object: &str, at: At, ops: Vec<Op>, data: Payload, flags: OpFlags) -> Result<OpAnswer, OpError>;
        next_snap() -> Result<SnapId, OpError>;
        remove_snap(snap: SnapId) -> Result<(), OpError>;
        list(after: Option<ObjectId>, max: u32) -> Result<Listing, OpError>;
        watch(object: &str, handler: Arc<dyn WatchHandler>) -> Result<Watch, OpError>;
        unwatch(watch: &Watch) -> Result<(), OpError>;
        fence(session: SessionId, addr: Option<IpAddr>, duration: Duration) -> Result<Epoch, OpError>;
        catch_up(epoch: Epoch) -> Result<(), OpError>;
    }

    /// The timers of a killed process do not keep the others busy.
    async fn sleep(&self, duration: Duration) {
        for _ in 0..8 + duration.as_millis() {
            if self.io.is_dead() {
                std::future::pending::<()>().await;
            }
            tokio::task::yield_now().await;
        }
    }

    fn in_pool(&self, pool: PoolId) -> Result<Process, OpError> {
        Ok(Process { io: self.io.in_pool(pool)?, ..self.clone() })
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.io.spawn(task);
    }

    fn next_number(&self) -> u64 {
        self.io.next_number()
    }

    fn client_id(&self) -> u64 {
        self.io.client_id()
    }

    fn pool_id(&self) -> PoolId {
        self.io.pool_id()
    }

    fn pool_name(&self) -> &str {
        self.io.pool_name()
    }
}
