//! The client of a cluster, and its handle for a pool.

use crate::core::check;
use crate::core::limits::MAP_BATCHES_MAX;
use crate::driver::{self, Handle};
use crate::error::ClientError;
use crate::image::DataObjects;
use crate::io::{At, Listing, ObjectIo, OpAnswer, OpError, Watch, WatchHandler};
use cairn_crush::placement::object_hash;
use cairn_mon_api::timing::{SESSION_BEACON_MS, SESSION_SILENT_MS};
use cairn_mon_api::{ClusterCommand, DaemonNews, Need, PoolCommand, Query, Reading, Reply, Request};
use cairn_mon_client::{CallError, MonClient, Monitors, Update, Wants};
use cairn_net::{Config, Endpoint, Identity};
use cairn_types::{Epoch, Fenced, ObjectId, OsdMap, PgId, PoolId, SessionId, SnapId};
use cairn_wire::op::{OMAP_ENTRIES_MAX, Op, OpFlags, OpKind, OpOutput, Revert, ScrubStatus, Unfound};
use cairn_wire::rbd::gaps::GAPS_LEVEL;
use cairn_wire::{ErrorCode, Payload};
use futures_util::future::Either;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::mpsc;

/// Maximum number of objects in one page of a listing.
const LIST_PAGE_MAX: u32 = OMAP_ENTRIES_MAX;
/// Longest wait for the list of namespaces.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Options for connecting to a cluster.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Certificate and key of the client.
    pub identity: Identity,
    /// Addresses of monitors. A single reachable one is sufficient.
    pub monitors: Monitors,
}

/// A client of a cluster; cheap to clone. It must be used within the tokio runtime in which it was created.
/// When the last clone and the last [`Pool`] of it are dropped, the client stops and pending operations fail.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
}

struct Shared {
    handle: Handle,
    mon: MonClient,
    session: u64,
    last_number: AtomicU64,
}

impl Shared {
    fn new(handle: Handle, mon: MonClient, session: u64) -> Shared {
        Shared { handle, mon, session, last_number: AtomicU64::new(0) }
    }
}

/// Tells the monitors that the session is alive, so that a hypervisor with fewer rights cannot fence it.
async fn send_beacons(client: Weak<Shared>) {
    loop {
        tokio::time::sleep(Duration::from_millis(SESSION_BEACON_MS)).await;
        let Some(shared) = client.upgrade() else { return };
        shared.mon.tell(DaemonNews::SessionBeacon(SessionId(shared.session)));
    }
}

impl Client {
    /// Connects to the cluster and waits for its OSD map.
    pub async fn connect(options: &ClientOptions) -> Result<Client, ClientError> {
        if options.monitors.addrs().is_empty() {
            return Err(ClientError::NoMonitors);
        }
        let mut config = Config::new(options.identity.clone(), None);
        let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        config.incarnation = started.as_micros() as u64;
        let endpoint = Arc::new(Endpoint::bind(config.clone()).await?);
        let (updates, mut from_monitors) = mpsc::channel(MAP_BATCHES_MAX);
        let mon = MonClient::start(endpoint, options.monitors.clone(), updates);
        let session = mon.session().await?;

        // OSDs identify the client by its session number, which also appears in the blocklist, in locks and
        // in watches.
        config.incarnation = session;
        config.helpers = cairn_net::Helpers::for_this_machine();
        let host = config.host.clone();
        let endpoint = Arc::new(Endpoint::bind(config).await?);
        let (maps, map_batches) = mpsc::channel(MAP_BATCHES_MAX);
        let asking = mon.clone();
        let ask_maps = Box::new(move |have: Epoch| {
            asking.subscribe(Wants { osd_map: Some((have, Need::Newest)), ..Wants::default() });
        });
        ask_maps(Epoch(0));
        let handle = driver::start(endpoint, session, host, map_batches, ask_maps);
        tokio::spawn(async move {
            while let Some(update) = from_monitors.recv().await {
                if let Update::OsdMaps(batch) = update
                    && maps.send(batch).await.is_err()
                {
                    break;
                }
            }
        });
        let client = Client { shared: Arc::new(Shared::new(handle, mon, session)) };
        if let Some(why) = client.refresh().await?.levels.retired() {
            return Err(ClientError::OldCluster(why));
        }
        tokio::spawn(send_beacons(Arc::downgrade(&client.shared)));
        Ok(client)
    }

    /// Creates a client with another source of maps, for tests.
    #[cfg(test)]
    pub(crate) fn over(handle: Handle, mon: MonClient, session: u64) -> Client {
        Client { shared: Arc::new(Shared::new(handle, mon, session)) }
    }

    pub async fn pool(&self, name: &str) -> Result<Pool, ClientError> {
        let find = |map: &OsdMap| map.pool_by_name(name).map(|(id, _)| self.pool_of(id, name));
        if let Some(pool) = self.map().as_deref().and_then(find) {
            return Ok(pool);
        }
        // The pool may be newer than the client's map.
        let map = self.refresh().await?;
        find(&map).ok_or_else(|| {
            let pools = map.pools.values().map(|pool| pool.name.clone()).collect();
            ClientError::NoPool { name: name.to_owned(), pools }
        })
    }

    /// As [`Client::pool`], but also takes `POOL/NAMESPACE` for a namespace of images.
    pub async fn pool_or_namespace(&self, name: &str) -> Result<Pool, ClientError> {
        let Some((pool, namespace)) = name.split_once('/') else { return self.pool(name).await };
        let pool = self.pool(pool).await?;
        let all = match crate::image::namespaces(&pool.clone().with_timeout(LOOKUP_TIMEOUT)).await {
            // A key for one namespace may not list the others.
            Err(error) if error.code() == Some(ErrorCode::PERM) => {
                return Ok(pool.in_namespace(namespace)?);
            }
            all => all?,
        };
        match all.iter().find(|known| known.pool_name() == name) {
            Some(found) => Ok(Pool { timeout: None, ..found.clone() }),
            None => {
                let pools = all.iter().map(|known| known.pool_name().to_owned()).collect();
                Err(ClientError::NoPool { name: name.to_owned(), pools })
            }
        }
    }

    /// Returns a pool by its number, which a rename keeps and no other pool gets.
    pub async fn pool_with_id(&self, id: PoolId) -> Result<Pool, ClientError> {
        let find = |map: Arc<OsdMap>| map.pools.get(&id).map(|pool| self.pool_of(id, &pool.name));
        match self.map().and_then(find) {
            Some(pool) => Ok(pool),
            None => Ok(find(self.refresh().await?).ok_or(OpError::NoPool { pool: id })?),
        }
    }

    fn pool_of(&self, id: PoolId, name: &str) -> Pool {
        Pool { client: self.clone(), id, name: name.into(), namespace: "".into(), timeout: None }
    }

    /// Newest OSD map received; `None` before the first one.
    pub fn map(&self) -> Option<Arc<OsdMap>> {
        self.shared.handle.map()
    }

    /// Requests the newest OSD map from the leading monitor, and returns when operations use that map or a
    /// newer one. A client that is [rejected](Client::rejected) only reads the map.
    pub async fn refresh(&self) -> Result<Arc<OsdMap>, ClientError> {
        let Reading::OsdMap(map) = self.shared.mon.read(Query::OsdMap(None)).await? else {
            return Err(ClientError::BadAnswer);
        };
        self.shared.handle.learn(map.clone());
        match self.wait_for(map.epoch).await {
            Err(OpError::Blocklisted { .. } | OpError::Revoked) => Ok(Arc::new(map)),
            used => Ok(used?),
        }
    }

    async fn wait_for(&self, epoch: Epoch) -> Result<Arc<OsdMap>, OpError> {
        self.first_map(|map| map.epoch >= epoch).await
    }

    /// Fails once the client is rejected, because it then takes no further maps.
    async fn first_map(&self, test: impl Fn(&OsdMap) -> bool) -> Result<Arc<OsdMap>, OpError> {
        let mut maps = self.shared.handle.maps();
        let passes = |map: &Option<Arc<OsdMap>>| map.as_deref().is_some_and(&test);
        let found = async { maps.wait_for(passes).await.ok().and_then(|map| map.clone()) };
        tokio::select! {
            biased;
            map = found => map.ok_or(OpError::Closed),
            why = self.rejected() => Err(why),
        }
    }

    /// Waits until the cluster rejects this client for good, because it is in the blocklist or its certificate was
    /// revoked. Returns the reason, with which all operations fail.
    pub async fn rejected(&self) -> OpError {
        self.shared.handle.ended().await
    }

    /// Waits for an OSD map that passes a test. Fails if the client is [rejected](Client::rejected) first.
    pub async fn wait_for_map(&self, test: impl Fn(&OsdMap) -> bool) -> Result<(), OpError> {
        self.first_map(test).await.map(drop)
    }

    /// Connection to the monitors.
    pub fn mon(&self) -> &MonClient {
        &self.shared.mon
    }

    /// Session number of this client, unique within the cluster.
    pub fn session(&self) -> u64 {
        self.shared.session
    }
}

/// Handle for the objects of one pool.
#[derive(Clone)]
pub struct Pool {
    client: Client,
    id: PoolId,
    /// `POOL`, or `POOL/NAMESPACE`.
    name: Arc<str>,
    namespace: Arc<str>,
    timeout: Option<Duration>,
}

impl Pool {
    /// Returns a handle whose operations fail with [`OpError::TimedOut`] after `timeout`. Commands use it.
    /// Disk images have no timeout and wait.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Pool {
        Pool { timeout: Some(timeout), ..self.clone() }
    }

    /// Number of the pool.
    pub fn id(&self) -> PoolId {
        self.id
    }

    /// Client to which the pool belongs.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Like [`ObjectIo::operate`], for an object in any namespace. A `locator` that is not empty places the
    /// object instead of its name.
    pub async fn operate_in(
        &self,
        namespace: &str,
        locator: &str,
        name: &str,
        ops: Vec<Op>,
        data: Payload,
    ) -> Result<OpAnswer, OpError> {
        check(Some(name), &ops, &data).map_err(|why| OpError::Invalid { object: name.to_owned(), why })?;
        let object = ObjectId {
            hash: object_hash(namespace, locator, name),
            namespace: namespace.to_owned(),
            key: locator.to_owned(),
            ..self.object(name)
        };
        self.handle().operate(object, None, ops, data, OpFlags::default(), self.timeout).await
    }

    /// Returns the id of an object in this handle's namespace.
    #[inline]
    fn object(&self, name: &str) -> ObjectId {
        ObjectId {
            pool: self.id,
            hash: object_hash(&self.namespace, "", name),
            namespace: String::from(&*self.namespace),
            key: String::new(),
            name: name.to_owned(),
            snap: SnapId::HEAD,
        }
    }

    /// Returns an id that addresses a placement group instead of an object. A hash below the number of groups
    /// maps to the group with that seed.
    fn group(&self, seed: u32) -> ObjectId {
        ObjectId { hash: seed, ..self.object("") }
    }

    fn handle(&self) -> &Handle {
        &self.client.shared.handle
    }

    /// The namespace that owns this handle's snapshot ids, if the monitors record that.
    fn snap_owner(&self) -> Option<String> {
        let is_recorded = self.client.map()?.levels.cluster >= PoolCommand::SNAP_OWNERS_LEVEL;
        is_recorded.then(|| self.namespace.to_string())
    }

    fn pg_num(&self) -> Result<u32, OpError> {
        let map = self.client.map().ok_or(OpError::Closed)?;
        map.pools.get(&self.id).map(|pool| pool.pg_num).ok_or(OpError::NoPool { pool: self.id })
    }

    /// Sends an operation that concerns a placement group as a whole.
    async fn ask_group(&self, seed: u32, op: OpKind) -> Result<Option<OpOutput>, OpError> {
        let (object, data) = (self.group(seed), Payload::default());
        let ops = vec![op.into()];
        let answer = self.handle().operate(object, None, ops, data, OpFlags::default(), self.timeout).await?;
        Ok(answer.results.into_iter().next().map(|result| result.output))
    }

    /// Lists at most `max` unfound objects of a placement group after `after`, with the OSDs that may have
    /// copies.
    pub async fn unfound(&self, seed: u32, after: Option<ObjectId>, max: u32) -> Result<Unfound, OpError> {
        match self.ask_group(seed, OpKind::ListUnfound { after: after.map(Box::new), max }).await? {
            Some(OpOutput::Unfound(unfound)) => Ok(*unfound),
            _ => Err(OpError::BadAnswer { object: String::new() }),
        }
    }

    /// Deletes unfound objects of a placement group, as many as one request can. Returns the numbers of
    /// objects deleted and left. Unless `is_forced` is set, it fails with CANCELED if an OSD that may have
    /// copies is down or has not been asked.
    pub async fn give_up_unfound(&self, seed: u32, is_forced: bool) -> Result<(u64, u64), OpError> {
        match self.ask_group(seed, OpKind::GiveUpUnfound { is_forced }).await? {
            Some(OpOutput::GivenUp { deleted, left }) => Ok((deleted, left)),
            _ => Err(OpError::BadAnswer { object: String::new() }),
        }
    }

    /// Takes an unfound object back to its newest version that is left. Returns how many of its bytes are lost, or `None`
    /// if it was deleted. [`OpKind::RevertUnfound`] has the errors.
    pub async fn revert_unfound(&self, seed: u32, revert: Revert) -> Result<Option<u64>, OpError> {
        match self.ask_group(seed, OpKind::RevertUnfound(Box::new(revert))).await? {
            Some(OpOutput::Number(lost_bytes)) => Ok(Some(lost_bytes)),
            Some(OpOutput::GivenUp { .. }) => Ok(None),
            _ => Err(OpError::BadAnswer { object: String::new() }),
        }
    }

    /// Returns the state of a placement group's scrub. With `begins`, all copies are compared now.
    pub async fn scrub(&self, seed: u32, begins: bool) -> Result<ScrubStatus, OpError> {
        match self.ask_group(seed, OpKind::Scrub { begins }).await? {
            Some(OpOutput::Scrub(status)) => Ok(*status),
            _ => Err(OpError::BadAnswer { object: String::new() }),
        }
    }

    /// Lists one page of the objects of a placement group.
    async fn list_group(&self, seed: u32, after: Option<ObjectId>, max: u32) -> Result<Listing, OpError> {
        match self.ask_group(seed, OpKind::ListObjects { after: after.map(Box::new), max }).await? {
            Some(OpOutput::Listed { objects, next }) => {
                Ok(Listing { objects: objects.into_vec(), next: next.map(|next| *next) })
            }
            _ => Err(OpError::BadAnswer { object: String::new() }),
        }
    }
}

impl ObjectIo for Pool {
    #[inline]
    fn operate_at(
        &self,
        object: &str,
        at: At,
        ops: Vec<Op>,
        data: Payload,
        flags: OpFlags,
    ) -> impl Future<Output = Result<OpAnswer, OpError>> {
        if let Err(why) = check(Some(object), &ops, &data) {
            return Either::Left(std::future::ready(Err(OpError::Invalid {
                object: object.to_owned(),
                why,
            })));
        }
        let (snap, snaps) = at.parts();
        let object = ObjectId { snap, ..self.object(object) };
        Either::Right(self.handle().operate(object, snaps, ops, data, flags, self.timeout))
    }

    #[inline(always)]
    fn operate_on_data(
        &self,
        (objects, index): (&DataObjects, u64),
        at: At,
        ops: Vec<Op>,
        data: Payload,
        flags: OpFlags,
    ) -> impl Future<Output = Result<OpAnswer, OpError>> {
        let ((name, hash), (snap, snaps)) = (objects.name_and_hash(index), at.parts());
        debug_assert_eq!(hash, object_hash(&self.namespace, "", &name));
        let (namespace, key) = (String::from(&*self.namespace), String::new());
        let object = ObjectId { pool: self.id, hash, namespace, key, name, snap };
        self.handle().operate(object, snaps, ops, data, flags, self.timeout)
    }

    async fn next_snap(&self) -> Result<SnapId, OpError> {
        let command = match self.snap_owner() {
            Some(namespace) => PoolCommand::NextSnapOf((self.id, namespace)),
            None => PoolCommand::NextSnapIn(self.id),
        };
        match self.client.mon().change(Request::Pool(command)).await? {
            Reply::Snap { snap } => Ok(snap),
            _ => Err(OpError::BadAnswer { object: String::new() }),
        }
    }

    async fn remove_snap(&self, snap: SnapId) -> Result<(), OpError> {
        let command = match self.snap_owner() {
            Some(namespace) => PoolCommand::RemoveSnapOf((self.id, namespace, snap)),
            None => PoolCommand::RemoveSnapIn((self.id, snap)),
        };
        match self.client.mon().change(Request::Pool(command)).await {
            // A tenant has written another's id into its header. That must not keep its image from being removed.
            Err(error) if error.code() == ErrorCode::PERM => {
                tracing::warn!("{error}");
                Ok(())
            }
            outcome => Ok(outcome.map(drop)?),
        }
    }

    fn in_pool(&self, pool: PoolId) -> Result<Pool, OpError> {
        let map = self.client.map().ok_or(OpError::Closed)?;
        let name = &map.pools.get(&pool).ok_or(OpError::NoPool { pool })?.name;
        Pool { id: pool, name: name.as_str().into(), ..self.clone() }.in_namespace(&self.namespace)
    }

    fn namespace(&self) -> &str {
        &self.namespace
    }

    fn in_namespace(&self, namespace: &str) -> Result<Pool, OpError> {
        let pool = self.name.split_once('/').map_or(&*self.name, |(pool, _)| pool);
        let name = if namespace.is_empty() { pool.into() } else { format!("{pool}/{namespace}").into() };
        Ok(Pool { name, namespace: namespace.into(), ..self.clone() })
    }

    fn process(&self) -> String {
        let host = cairn_net::host_name().map(|host| format!(" on {host}")).unwrap_or_default();
        format!("{}, process {}{host}", cairn_net::own_build().role, std::process::id())
    }

    fn has_rbd_clients(&self) -> bool {
        self.client.map().is_some_and(|map| map.ceph_since.is_some())
    }

    fn may_have_gaps(&self) -> bool {
        self.client.map().is_some_and(|map| map.ceph_since.is_none() && map.levels.cluster >= GAPS_LEVEL)
    }

    fn obeys_limits(&self) -> bool {
        true
    }

    fn osds_up(&self) -> usize {
        self.client.map().map_or(1, |map| map.osds.values().filter(|osd| osd.up).count())
    }

    fn pool_ids(&self) -> Vec<PoolId> {
        self.client.map().iter().flat_map(|map| map.pools.keys().copied()).collect()
    }

    async fn list(&self, after: Option<ObjectId>, max: u32) -> Result<Listing, OpError> {
        // In the order of reversed hashes each group is one range, so a position outlasts a split.
        let (mut hash, mut after) = (after.as_ref().map_or(0, |after| after.hash), after);
        let (mut objects, max) = (Vec::new(), max.max(1) as usize);
        loop {
            let pg_num = self.pg_num()?;
            let pg = PgId { pool: self.id, seed: seed_of(hash, pg_num) };
            let room = (max - objects.len()).min(LIST_PAGE_MAX as usize);
            let page = self.list_group(pg.seed, after.clone(), room as u32).await?;
            if self.pg_num()? != pg_num {
                continue;
            }
            objects.extend(page.objects);
            after = page.next;
            let group_end = pg.seed.reverse_bits() | u32::MAX.unbounded_shr(pg.hash_bits(pg_num).into());
            hash = match (&after, group_end.checked_add(1)) {
                (Some(after), _) => after.hash,
                (None, Some(next_group)) => next_group.reverse_bits(),
                (None, None) => return Ok(Listing { objects, next: None }),
            };
            if objects.len() >= max {
                // If this group has no more objects, its last object serves as the position.
                return Ok(Listing { next: after.or_else(|| objects.last().cloned()), objects });
            }
        }
    }

    async fn watch(&self, object: &str, handler: Arc<dyn WatchHandler>) -> Result<Watch, OpError> {
        let cookie = self.handle().watch(self.object(object), handler).await?;
        Ok(Watch { object: object.to_owned(), cookie })
    }

    async fn unwatch(&self, watch: &Watch) -> Result<(), OpError> {
        self.handle().unwatch(watch.cookie).await
    }

    async fn fence(
        &self,
        session: SessionId,
        addr: Option<IpAddr>,
        duration: Duration,
    ) -> Result<Epoch, OpError> {
        let (who, for_ms) = (Fenced::Session(session), duration.as_millis().try_into().unwrap_or(u64::MAX));
        let request = Request::Cluster(ClusterCommand::Block { who, addr, for_ms });
        // An owner with more rights has to be silent for a while, which a new leader measures anew.
        let mut seconds_left = 3 * SESSION_SILENT_MS / 1_000;
        while let Err(error) = self.client.shared.mon.change(request.clone()).await {
            if seconds_left == 0 || !matches!(error, CallError::Refused { code: ErrorCode::AGAIN, .. }) {
                return Err(error.into());
            }
            seconds_left -= 1;
            self.sleep(Duration::from_secs(1)).await;
        }
        match self.client.refresh().await {
            Ok(map) => Ok(map.epoch),
            Err(ClientError::Op(error)) => Err(error),
            Err(ClientError::Monitors(error)) => Err(OpError::Monitors(error)),
            Err(error) => {
                let why = error.to_string();
                Err(OpError::Monitors(CallError::Refused { code: ErrorCode::IO, why }))
            }
        }
    }

    async fn catch_up(&self, epoch: Epoch) -> Result<(), OpError> {
        self.client.wait_for(epoch).await.map(drop)
    }

    fn now(&self) -> cairn_core::Steady {
        cairn_net::clock::steady()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        drop(tokio::spawn(task));
    }

    fn next_number(&self) -> u64 {
        self.client.shared.last_number.fetch_add(1, Ordering::Relaxed)
    }

    fn client_id(&self) -> u64 {
        self.client.session()
    }

    fn pool_id(&self) -> PoolId {
        self.id
    }

    fn pool_name(&self) -> &str {
        &self.name
    }
}

fn seed_of(hash: u32, pg_num: u32) -> u32 {
    cairn_crush::placement::stable_mod(hash, pg_num.max(1))
}
