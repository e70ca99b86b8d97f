//! A pool in memory, in which requests are executed as by OSDs. Clients of it die in the middle of their work if a
//! test wants it.

use super::store::{Group, Object, operate};
use bytes::Bytes;
use cairn_client::{Ack, At, Listing, Notice, ObjectIo, OpAnswer, OpError, Watch, WatchHandler};
use cairn_core::Steady;
use cairn_core::kit::Rng;
use cairn_osd::object::{
    Executed, LOST_XATTR, ObjectState, Sender, Stamp, View, WatchChange, apply, execute, kind_of,
};
use cairn_pg::Version;
use cairn_store::Transaction;
use cairn_types::{
    EntityAddr, EntityKind, EntityName, Epoch, KeyHash, ObjectId, ObjectKey, PgId, PoolId, SessionId, SnapId,
    Timestamp,
};
use cairn_wire::op::*;
use cairn_wire::{ErrorCode, Payload, RequestId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::task::yield_now;

/// Times that a notification lets others run before it counts the missing acknowledgements.
const NOTIFY_TURNS: usize = 20_000;

/// Shortest time after which an OSD ends the watch of a silent client.
const WATCH_GRACE_MS: u64 = 5_000;

struct Watching {
    client: u64,
    cookie: u64,
    object: ObjectKey,
    handler: Arc<dyn WatchHandler>,
}

struct State {
    pools: BTreeMap<PoolId, Group>,
    removed_pools: BTreeSet<PoolId>,
    version: u64,
    last_snap: SnapId,
    removed_snaps: BTreeSet<SnapId>,
    watching: Vec<Watching>,
    fenced: BTreeSet<u64>,
    dead: BTreeSet<u64>,
    /// Clients, and pools that they may not change.
    read_only: BTreeSet<(u64, PoolId)>,
    last_number: u64,
    is_full: bool,
    has_rbd_clients: bool,
    refuses_next_mark: bool,
    fails_next_attribute: bool,
    /// Executed calls to methods of classes.
    calls: BTreeMap<String, u64>,
    /// Reads of data so far.
    reads: u64,
    /// Bytes that clients have sent to data objects.
    written: u64,
    /// It stands still until a watch ends.
    now: Steady,
    rng: Rng,
}

/// Pools with one object store.
#[derive(Clone)]
pub struct Pools(Arc<Mutex<State>>);

/// A client's access to a pool.
#[derive(Clone)]
pub struct MemPool {
    pools: Pools,
    pool: PoolId,
    client: u64,
    /// Number of requests after which the client dies.
    left: Arc<Mutex<Option<u64>>>,
}

pub const NAMES: [&str; 2] = ["vms", "golden"];

impl Pools {
    pub fn new(seed: u64) -> Self {
        Pools(Arc::new(Mutex::new(State {
            pools: BTreeMap::new(),
            removed_pools: BTreeSet::new(),
            version: 0,
            last_snap: SnapId(0),
            removed_snaps: BTreeSet::new(),
            watching: Vec::new(),
            fenced: BTreeSet::new(),
            dead: BTreeSet::new(),
            read_only: BTreeSet::new(),
            last_number: 0,
            is_full: false,
            has_rbd_clients: false,
            written: 0,
            refuses_next_mark: false,
            fails_next_attribute: false,
            calls: BTreeMap::new(),
            reads: 0,
            now: Steady::default(),
            rng: Rng::new(seed),
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// A new client.
    pub fn client(&self) -> MemPool {
        let client = self.number() + 100;
        MemPool { pools: self.clone(), pool: PoolId(1), client, left: Arc::default() }
    }

    fn number(&self) -> u64 {
        let mut state = self.state();
        state.last_number += 1;
        state.last_number
    }

    pub fn remove_pool(&self, pool: PoolId) {
        self.state().pools.remove(&pool);
        self.state().removed_pools.insert(pool);
    }

    /// All versions of an object, oldest first.
    pub fn versions(&self, name: &str) -> Vec<ObjectId> {
        let state = self.state();
        let all = state.pools.values().flat_map(|pool| pool.objects.keys());
        all.filter(|key| key.name == name).map(|key| ObjectId::clone(key)).collect()
    }

    /// Lets all copies of an object lose a block.
    pub fn lose(&self, name: &str, offset: u32) {
        let mut lost = vec![1, 1, 0, 0, 0];
        lost.extend_from_slice(&offset.to_le_bytes());
        lost.extend_from_slice(&4096_u32.to_le_bytes());
        let mut state = self.state();
        let all = state.pools.values_mut().flat_map(|pool| &mut pool.objects);
        let mut it = all.filter(|(key, _)| key.name == name && key.snap == SnapId::HEAD);
        it.next().expect("the object").1.xattrs.insert(LOST_XATTR.into(), lost.into());
    }

    /// New images get deep-flatten from now on.
    pub fn admit_rbd_clients(&self) {
        self.state().has_rbd_clients = true;
    }

    /// Refuses all data from now on, as OSDs do whose disks are full. What needs almost no space still works.
    pub fn fill_up(&self) {
        self.state().is_full = true;
    }

    /// Refuses the next change of marks in an object map for lack of space.
    pub fn refuse_next_mark(&self) {
        self.state().refuses_next_mark = true;
    }

    /// Lets the next read of an attribute fail that is alone in its request and may fail.
    pub fn fail_next_attribute(&self) {
        self.state().fails_next_attribute = true;
    }

    /// Tells all watchers that their watch was interrupted.
    pub fn renew_watches(&self) {
        let handlers: Vec<_> =
            self.state().watching.iter().map(|watching| watching.handler.clone()).collect();
        handlers.iter().for_each(|handler| handler.renewed());
    }

    /// Ends all watches without the knowledge of their clients, which then miss notifications.
    pub fn expire_watches(&self) {
        let mut state = self.state();
        state.watching.clear();
        state.now = state.now.plus_ms(WATCH_GRACE_MS);
    }

    /// Ends the watches of a client that was paused for too long. It has not learned of that when it goes on.
    pub fn pause(&self, io: &MemPool) {
        let mut state = self.state();
        state.bury(io.client);
        state.dead.remove(&io.client);
    }

    /// Number of reads of data objects so far.
    pub fn reads(&self) -> u64 {
        self.state().reads
    }

    /// Number of requests so far.
    pub fn requests(&self) -> u64 {
        self.state().version
    }

    /// Number of calls to a method of the object classes so far.
    pub fn calls(&self, method: &str) -> u64 {
        self.state().calls.get(method).copied().unwrap_or(0)
    }

    /// Number of snapshots that were given back.
    pub fn removed_snaps(&self) -> usize {
        self.state().removed_snaps.len()
    }

    /// Number of clients that were fenced.
    pub fn fenced(&self) -> usize {
        self.state().fenced.len()
    }

    pub fn written(&self) -> u64 {
        self.state().written
    }

    /// Names of all objects, and once more for each preserved version.
    pub fn objects(&self) -> Vec<String> {
        let state = self.state();
        state.pools.values().flat_map(|pool| pool.objects.keys()).map(|key| key.name.clone()).collect()
    }
}

fn sender(client: u64) -> Sender {
    let addr = EntityAddr { socket: "10.1.2.3:0".parse().unwrap(), nonce: client };
    let entity = EntityName::new(EntityKind::Client, "admin").unwrap();
    Sender { client, addr, entity, key: KeyHash([0; 32]), host: None, is_ceph: false }
}

/// Ends of watches, to be told without the lock.
type Ended = Vec<Arc<dyn WatchHandler>>;

impl State {
    fn execute(
        &mut self,
        client: u64,
        key: &ObjectKey,
        at: At,
        ops: Vec<Op>,
        data: Payload,
        ended: &mut Ended,
    ) -> Result<OpAnswer, OpError> {
        let object = key.name.clone();
        let fail = |code, results| Err(OpError::Code { object: object.clone(), code, results });
        let (snap, snaps) = at.parts();
        let snaps = snaps.map_or_else(SnapContext::default, |snaps| SnapContext::clone(&snaps));
        for snap in snaps.ids.iter() {
            assert!(!self.removed_snaps.contains(snap), "{object} preserves removed snapshot {}", snap.0);
        }
        if self.removed_snaps.contains(&snap) {
            return fail(ErrorCode::NODATA, Vec::new());
        }
        if let [Op { kind: OpKind::Rollback { snap }, .. }] = ops[..] {
            assert!(!self.removed_snaps.contains(&snap), "{object} is rolled back to a removed snapshot");
        }
        self.version += 1;
        self.reads += u64::from(
            object.starts_with("rbd_data.") && matches!(ops[ops.len() - 1].kind, OpKind::Read { .. }),
        );
        self.written += if object.starts_with("rbd_data.") { data.len() as u64 } else { 0 };
        for op in &ops {
            if let OpKind::Call { method, .. } = &op.kind {
                *self.calls.entry(method.to_string()).or_default() += 1;
            }
        }
        let request = OpRequest {
            request: RequestId { client, incarnation: 1, tid: self.version },
            answered_below: 1,
            age_ms: 0,
            epoch: Epoch(1),
            pg: PgId { pool: key.pool, seed: 0 },
            object: ObjectId { snap, ..ObjectId::clone(key) },
            snaps,
            mtime: Timestamp(self.version),
            flags: OpFlags::default(),
            ops: ops.into(),
        };
        if self.read_only.contains(&(client, key.pool)) && kind_of(&request) != Ok(cairn_pg::OpKind::Read) {
            return fail(ErrorCode::PERM, Vec::new());
        }
        let stamp =
            Stamp { now: Timestamp(self.version), user_version: self.version, record_bytes_max: 16 << 20 };
        let pool = self.pools.entry(key.pool).or_default();
        let mut view = if snap == SnapId::HEAD { View::new() } else { View::of_snap(snap) };
        let epoch = Epoch(1);
        loop {
            match execute(&request, &data, &sender(client), &view, &stamp) {
                Executed::ReadsNeeded(needed) => {
                    for need in needed {
                        view.supply(&need, pool.supply(&view.version_read(key), &need));
                    }
                }
                Executed::SnapsNeeded => panic!("the request names all snapshots"),
                Executed::Read { results, data, code: ErrorCode::OK, user_version, .. } => {
                    return Ok(OpAnswer { epoch, user_version, results, data });
                }
                Executed::Read { results, code, .. } => return fail(code, results),
                Executed::Write { change, clone, results, deletes, user_version, watch, .. } => {
                    let version = Version { epoch, version: self.version };
                    let clone = clone.map(|snap| ObjectKey::new(ObjectId { snap, ..ObjectId::clone(key) }));
                    let changed = clone.into_iter().map(|clone| (clone, Some(version)));
                    let changed: Vec<_> =
                        changed.chain([(view.version_read(key), (!deletes).then_some(version))]).collect();
                    let mut transaction = Transaction::default();
                    apply(&change, request.pg, &changed, &mut transaction).unwrap();
                    transaction.ops.into_iter().for_each(|op| operate(&mut pool.objects, op));
                    for change in watch {
                        if let WatchChange::Ended { watcher, is_removal: true } = change {
                            let is_it =
                                |w: &mut Watching| (w.client, w.cookie) == (watcher.client, watcher.cookie);
                            ended
                                .extend(self.watching.extract_if(.., is_it).map(|watching| watching.handler));
                        }
                    }
                    return Ok(OpAnswer { epoch, user_version, results, data: Payload::none() });
                }
            }
        }
    }

    /// Ends the watches of a dead client.
    fn bury(&mut self, client: u64) {
        self.dead.insert(client);
        self.now = self.now.plus_ms(WATCH_GRACE_MS);
        for watching in self.watching.extract_if(.., |watching| watching.client == client).collect::<Vec<_>>()
        {
            let unwatch = OpKind::Watch { cookie: watching.cookie, action: WatchAction::Unwatch };
            let _ = self.execute(
                client,
                &watching.object,
                At::Head,
                vec![unwatch.into()],
                Payload::none(),
                &mut Vec::new(),
            );
        }
    }
}

impl MemPool {
    pub fn only_reading(self, pool: PoolId) -> Self {
        self.pools.state().read_only.insert((self.client, pool));
        self
    }

    /// Lets the client die after a number of requests.
    pub fn die_after(&self, requests: u64) {
        *self.left.lock().unwrap() = Some(requests);
    }

    /// Undoes [`MemPool::die_after`].
    pub fn survive(&self) {
        *self.left.lock().unwrap() = None;
    }

    #[allow(dead_code, reason = "the simulation of VM procedures counts their steps with it")]
    pub fn turns_left(&self) -> Option<u64> {
        *self.left.lock().unwrap()
    }

    pub fn is_dead(&self) -> bool {
        self.pools.state().dead.contains(&self.client)
    }

    /// Lets other tasks run. Never returns if the client dies here.
    pub async fn turn(&self) {
        let mut turns = self.pools.state().rng.below(4);
        {
            let mut left = self.left.lock().unwrap();
            if let Some(requests) = left.as_mut() {
                if *requests == 0 {
                    self.pools.state().bury(self.client);
                    turns = u64::MAX;
                }
                *requests = requests.saturating_sub(1);
            }
        }
        if turns == u64::MAX || self.is_dead() {
            std::future::pending::<()>().await;
        }
        for _ in 0..turns {
            yield_now().await;
        }
    }

    fn key(&self, name: &str) -> ObjectKey {
        let (namespace, key, name) = (String::new(), String::new(), name.to_owned());
        ObjectKey::new(ObjectId { pool: self.pool, hash: 7, namespace, key, name, snap: SnapId::HEAD })
    }

    async fn notify_all(&self, name: &str, payload: Bytes, timeout_ms: u32) -> OpAnswer {
        let replies: Arc<Mutex<Vec<NotifyReply>>> = Arc::default();
        let object = self.key(name);
        let watching: Vec<_> = {
            let state = self.pools.state();
            let of = state.watching.iter().filter(|watching| watching.object == object);
            of.map(|watching| (watching.client, watching.cookie, watching.handler.clone())).collect()
        };
        for (client, cookie, handler) in &watching {
            let (replies, client, cookie) = (replies.clone(), *client, *cookie);
            let ack =
                Ack::new(move |reply| replies.lock().unwrap().push(NotifyReply { client, cookie, reply }));
            handler.notified(Notice { cookie, notifier: self.client, payload: payload.clone() }, ack);
        }
        let turns = if timeout_ms == 0 { 0 } else { NOTIFY_TURNS };
        for _ in 0..turns {
            if replies.lock().unwrap().len() == watching.len() {
                break;
            }
            yield_now().await;
        }
        let acknowledged = replies.lock().unwrap().clone();
        let has_answered =
            |client, cookie| acknowledged.iter().any(|a| (a.client, a.cookie) == (client, cookie));
        let missed = watching.iter().filter(|(client, cookie, _)| !has_answered(*client, *cookie));
        let missed: Vec<_> = missed.map(|(client, cookie, _)| (*client, *cookie)).collect();
        let output = OpOutput::Notified { acknowledged: acknowledged.into(), missed: missed.into() };
        OpAnswer { results: vec![OpResult { code: ErrorCode::OK, output }], ..OpAnswer::default() }
    }
}

impl ObjectIo for MemPool {
    async fn operate_at(
        &self,
        name: &str,
        at: At,
        ops: Vec<Op>,
        data: Payload,
        _: OpFlags,
    ) -> Result<OpAnswer, OpError> {
        self.turn().await;
        if self.pools.state().fenced.contains(&self.client) {
            return Err(OpError::Blocklisted { session: SessionId(self.client) });
        }
        if self.pools.state().removed_pools.contains(&self.pool) {
            return Err(OpError::NoPool { pool: self.pool });
        }
        if let OpKind::Notify { payload, timeout_ms } = &ops[0].kind {
            return Ok(self.notify_all(name, payload.clone(), *timeout_ms).await);
        }
        let takes_space = |op: &Op| match &op.kind {
            OpKind::Write { .. } | OpKind::WriteFull { .. } | OpKind::Append { .. } => true,
            OpKind::Call { method, .. } => method.starts_with("object_map_"),
            _ => false,
        };
        let marks =
            |op: &Op| matches!(&op.kind, OpKind::Call { method, .. } if &**method == "object_map_update");
        let is_refused = ops.iter().any(marks) && std::mem::take(&mut self.pools.state().refuses_next_mark);
        if is_refused || self.pools.state().is_full && ops.iter().any(takes_space) {
            let (object, code, results) = (name.to_owned(), ErrorCode::NOSPC, Vec::new());
            return Err(OpError::Code { object, code, results });
        }
        if matches!(ops[..], [Op { kind: OpKind::GetXattr { .. }, fail_ok: true }])
            && std::mem::take(&mut self.pools.state().fails_next_attribute)
        {
            let results = vec![OpResult { code: ErrorCode::IO, output: OpOutput::None }];
            return Ok(OpAnswer { results, ..OpAnswer::default() });
        }
        let mut ended = Vec::new();
        let answer = self.pools.state().execute(self.client, &self.key(name), at, ops, data, &mut ended);
        for handler in ended {
            handler.ended(OpError::Closed);
        }
        self.turn().await;
        answer
    }

    async fn next_snap(&self) -> Result<SnapId, OpError> {
        self.turn().await;
        let snap = {
            let mut state = self.pools.state();
            state.last_snap = SnapId(state.last_snap.0 + 1);
            state.last_snap
        };
        self.turn().await;
        Ok(snap)
    }

    async fn remove_snap(&self, snap: SnapId) -> Result<(), OpError> {
        self.turn().await;
        {
            let mut state = self.pools.state();
            assert!(snap <= state.last_snap);
            state.removed_snaps.insert(snap);
            let State { pools, removed_snaps, .. } = &mut *state;
            let is_needed = |key: &ObjectKey, object: &mut Object| {
                let state = ObjectState::from_stored(Some(object.stat())).unwrap();
                key.snap == SnapId::HEAD || !state.snaps().iter().all(|snap| removed_snaps.contains(snap))
            };
            pools.values_mut().for_each(|pool| pool.objects.retain(is_needed));
        }
        self.turn().await;
        Ok(())
    }

    fn in_pool(&self, pool: PoolId) -> Result<Self, OpError> {
        match usize::try_from(pool.0 - 1).ok().and_then(|at| NAMES.get(at)) {
            Some(_) if !self.pools.state().removed_pools.contains(&pool) => {
                Ok(MemPool { pool, ..self.clone() })
            }
            _ => Err(OpError::NoPool { pool }),
        }
    }

    async fn list(&self, _: Option<ObjectId>, _: u32) -> Result<Listing, OpError> {
        panic!("images do not list objects")
    }

    async fn watch(&self, object: &str, handler: Arc<dyn WatchHandler>) -> Result<Watch, OpError> {
        let cookie = self.pools.number();
        let watch = OpKind::Watch { cookie, action: WatchAction::Watch { timeout_ms: 30_000 } };
        // Known before it begins, so that it ends with the client in any case.
        let watching = Watching { client: self.client, cookie, object: self.key(object), handler };
        self.pools.state().watching.push(watching);
        self.operate(object, vec![watch.into()], Payload::none(), OpFlags::default()).await?;
        Ok(Watch { object: object.to_owned(), cookie })
    }

    async fn unwatch(&self, watch: &Watch) -> Result<(), OpError> {
        let unwatch = OpKind::Watch { cookie: watch.cookie, action: WatchAction::Unwatch };
        let ended =
            self.operate(&watch.object, vec![unwatch.into()], Payload::none(), OpFlags::default()).await;
        // Known until it has ended, so that it ends with the client in any case.
        self.pools.state().watching.retain(|watching| watching.cookie != watch.cookie);
        ended.map(drop)
    }

    async fn fence(&self, session: SessionId, _: Option<IpAddr>, _: Duration) -> Result<Epoch, OpError> {
        self.turn().await;
        self.pools.state().fenced.insert(session.0);
        Ok(Epoch(1))
    }

    async fn catch_up(&self, _: Epoch) -> Result<(), OpError> {
        Ok(())
    }

    fn now(&self) -> Steady {
        self.pools.state().now
    }

    async fn sleep(&self, duration: Duration) {
        // Retries come soon, and timeouts after all that others can do.
        for _ in 0..8 + duration.as_secs() * 20_000 {
            yield_now().await;
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(task);
    }

    fn next_number(&self) -> u64 {
        self.pools.number()
    }

    fn client_id(&self) -> u64 {
        self.client
    }

    fn may_have_gaps(&self) -> bool {
        !self.has_rbd_clients()
    }

    fn has_rbd_clients(&self) -> bool {
        self.pools.state().has_rbd_clients
    }

    fn pool_id(&self) -> PoolId {
        self.pool
    }

    fn pool_name(&self) -> &str {
        NAMES[self.pool.0 as usize - 1]
    }
}
