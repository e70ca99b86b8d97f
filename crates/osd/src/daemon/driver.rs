//! Driver of the core: hands in events and carries out effects, in order. One lock guards everything, and
//! only the runtime's thread takes it.

use super::ceph::CephOutlets;
use super::disk::{Disk, StoreTask};
use super::fairness::Fairness;
use super::journal::Journal;
use super::link::Outlet;
use super::listener::{PeerHandler, Who, accept};
use super::probe::Probes;
use super::reporter::{Mgr, report};
use super::wants_maps;
use crate::core::{
    Attempt, Config, ConnId, Effect, Event, MonitorAnswer, MonitorTag, Osd, Setup, StopReason,
};
use crate::message;
use crate::persist::{MapsKept, Writer};
use cairn_core::{Core, Steady};
use cairn_mon_api::Request;
use cairn_mon_client::{CallError, MonClient, Update, Wants};
use cairn_net::polling::{self, Source};
use cairn_net::{AuthError, CloseReason, ConnectError, Connection, Endpoint, Expect, Receive};
use cairn_store::{LocalStore, Store};
use cairn_types::{EntityAddr, EntityName, OsdCounters, OsdId, OsdMap, OsdReport, PgId, SortedMap};
use cairn_wire::{Frame, FrameError, Lane, LaneSet, Payload};
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Instant;
use tokio::io::unix::AsyncFd;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;

/// Reason for the end of the process: the core's, or an error of the driver.
pub type End = Result<StopReason, String>;

/// Components of a driver.
pub struct Parts {
    pub whoami: OsdId,
    pub store: LocalStore,
    pub store_task: Arc<StoreTask>,
    pub mon: MonClient,
    /// Endpoint for connections from and to other OSDs.
    pub cluster: Arc<Endpoint>,
    /// Endpoint for clients.
    pub public: Arc<Endpoint>,
    pub writer: Writer,
    pub wants: Wants,
}

/// State that all tasks of the process share.
pub struct Shared {
    pub whoami: OsdId,
    inner: Mutex<Inner>,
    pub mon: MonClient,
    pub cluster: Arc<Endpoint>,
    pub probes: Probes,
    /// Endpoint for clients, and for heartbeats on the public network.
    public: Arc<Endpoint>,
    wants: Wants,
    next_conn: AtomicU64,
    /// Signals that the core needs an earlier wake-up.
    rearm: Notify,
    reports: watch::Sender<Option<OsdReport>>,
    mgr: watch::Sender<Mgr>,
}

struct Inner {
    osd: Osd,
    /// `None` after [`Driver::shut`].
    disk: Option<Disk>,
    conns: SortedMap<ConnId, Outlet>,
    ceph: CephOutlets,
    /// Incoming connections that the core was told of, including those that it closed and that have not
    /// ended.
    known: BTreeSet<ConnId>,
    effects: Vec<Effect>,
    /// Events that result from effects and are handled at once.
    events: VecDeque<Event>,
    armed: Option<Steady>,
    removing: Vec<PgId>,
    ended: Option<oneshot::Sender<End>>,
    /// The core has stopped, but its last store requests are pending.
    finishing: Option<StopReason>,
    journal: Journal,
}

/// Handle for [`super::run`].
pub struct Driver {
    shared: Arc<Shared>,
    store_task: Arc<StoreTask>,
}

impl Driver {
    pub fn new(
        parts: Parts,
        setup: Setup,
        config: Config,
        ended: oneshot::Sender<End>,
    ) -> Result<Driver, StopReason> {
        let Parts { whoami, store, store_task, mon, cluster, public, writer, wants } = parts;
        let probes = Probes::new(store.handle().clone());
        let disk = Some(Disk::new(store, store_task.clone(), writer));
        let removing = setup.removing.clone();
        let osd = Osd::new(cairn_net::clock::now(), setup, config)?;
        let mut ceph = CephOutlets::default();
        osd.map().into_iter().for_each(|map| ceph.follow(&[], map));
        let inner = Inner {
            ceph,
            osd,
            disk,
            conns: SortedMap::default(),
            known: BTreeSet::new(),
            effects: Vec::new(),
            events: VecDeque::new(),
            armed: None,
            removing,
            ended: Some(ended),
            finishing: None,
            journal: Journal::default(),
        };
        let shared = Arc::new(Shared {
            whoami,
            inner: Mutex::new(inner),
            mon,
            cluster,
            probes,
            public,
            wants,
            next_conn: AtomicU64::new(1),
            rearm: Notify::new(),
            reports: watch::Sender::new(None),
            mgr: watch::Sender::new(None),
        });
        Ok(Driver { shared, store_task })
    }

    /// Starts the tasks. They end when the returned set is dropped.
    pub fn start(&self, mut updates: mpsc::Receiver<Update>, ring: Option<AsyncFd<OwnedFd>>) -> JoinSet<()> {
        let shared = &self.shared;
        shared.handle(Event::Start);
        {
            let mut inner = shared.inner.lock();
            let removing = std::mem::take(&mut inner.removing);
            removing.into_iter().for_each(|pgid| inner.disk.iter_mut().for_each(|disk| disk.sweep(pgid)));
        }
        let mut tasks = JoinSet::new();
        tasks.spawn(shared.clone().drive_store(self.store_task.clone(), ring));
        let own = shared.clone();
        tasks.spawn(async move {
            let mut alarm = cairn_net::clock::Alarm::default();
            loop {
                let at = own.arm();
                tokio::select! {
                    () = alarm.sleep_until(at) => own.handle(Event::Tick),
                    () = own.rearm.notified() => {}
                }
            }
        });
        let own = shared.clone();
        tasks.spawn(async move {
            while let Some(update) = updates.recv().await {
                own.on_update(update);
            }
        });
        tasks.spawn(accept(shared.clone(), shared.public.clone(), true));
        tasks.spawn(accept(shared.clone(), shared.cluster.clone(), false));
        tasks.spawn(super::ceph::accept(shared.clone(), shared.public.clone()));
        tasks.spawn(report(shared.cluster.clone(), shared.mgr.subscribe(), shared.reports.subscribe()));
        tasks
    }

    /// Begins a clean shutdown.
    pub fn stop(&self) {
        self.shared.handle(Event::Stop);
    }

    /// Closes all connections, and returns the store.
    pub fn shut(&self) -> Option<LocalStore> {
        drop(self.shared.with_ceph(std::mem::take));
        let conns = std::mem::take(&mut self.shared.inner.lock().conns);
        conns.values().for_each(|outlet| outlet.connection.close(cairn_wire::GoodbyeReason::Shutdown));
        let mut inner = self.shared.inner.lock();
        let crate::core::PathCounts { reads, short_reads, writes, fast_writes, declined_writes } =
            inner.osd.path_counts();
        tracing::info!(
            reads,
            short_reads,
            writes,
            fast_writes,
            ?declined_writes,
            "operations since the start"
        );
        inner.disk.take().map(|disk| disk.store)
    }
}

impl Drop for Driver {
    /// Frees the device, although tasks of connections may live on for a moment.
    fn drop(&mut self) {
        let mut inner = self.shared.inner.lock();
        (inner.ended, inner.disk) = (None, None);
    }
}

impl Shared {
    pub fn next_conn(&self) -> ConnId {
        ConnId(self.next_conn.fetch_add(1, Relaxed))
    }

    /// Tells the core of an incoming connection, unless that has happened. Outgoing connections are added by
    /// their attempt. `is_end`: the end of the connection is about to be reported.
    pub fn open(self: &Arc<Self>, handler: &PeerHandler, connection: &Connection, is_end: bool) {
        let PeerHandler { conn, ref who, ref unsent, .. } = *handler;
        if self.inner.lock().known.contains(&conn) {
            return;
        }
        let event = match who {
            Who::Client(sender) => Event::ClientOpened { conn, sender: sender.clone() },
            Who::Peer(osd) => Event::PeerAccepted { conn, osd: *osd },
            Who::PublicPeer(osd) => Event::PublicOsdAccepted { conn, osd: *osd },
            Who::Dialed(_) => return,
        };
        {
            let mut inner = self.inner.lock();
            // The end was already reported: a late message must not open the connection again.
            let is_over = !is_end && connection.close_reason().is_some();
            if inner.ended.is_none() || is_over || !inner.known.insert(conn) {
                return;
            }
            if who.peer().is_some() && inner.has_revoked(connection) {
                return connection.abort();
            }
            inner.conns.insert(conn, Outlet::new(connection.clone(), who.peer(), unsent.clone()));
        }
        self.handle(event);
    }

    /// Newest OSD map that the core has.
    pub fn map(&self) -> Option<Arc<OsdMap>> {
        self.inner.lock().osd.map().cloned()
    }

    /// Newest OSD map, if this OSD is up in it. An older one may lack keys that clients have got since.
    pub fn serving_map(&self) -> Option<Arc<OsdMap>> {
        let inner = self.inner.lock();
        inner.osd.map().filter(|_| inner.osd.is_up()).cloned()
    }

    /// Counters since this OSD started.
    pub fn counters(&self) -> OsdCounters {
        self.inner.lock().osd.counters().clone()
    }

    /// See [`Osd::slow_ops`].
    pub fn slow_ops(&self, since: cairn_types::Timestamp) -> Vec<cairn_wire::probe::SlowOp> {
        self.inner.lock().osd.slow_ops(since)
    }

    /// The store, and an index of the maps in it.
    pub fn stored_maps(&self) -> Option<(Store, MapsKept)> {
        self.inner.lock().disk.as_ref().map(Disk::stored_maps)
    }

    pub fn with_ceph<T>(&self, change: impl FnOnce(&mut CephOutlets) -> T) -> T {
        change(&mut self.inner.lock().ceph)
    }

    pub fn is_open(&self, conn: ConnId) -> bool {
        self.inner.lock().conns.contains_key(&conn)
    }

    /// Handles the end of a connection.
    pub fn closed(self: &Arc<Self>, conn: ConnId, reason: &CloseReason) {
        let outlet = {
            let mut inner = self.inner.lock();
            inner.known.remove(&conn);
            inner.conns.remove(&conn)
        };
        if let Some(outlet) = outlet {
            self.handle(match outlet.peer {
                Some(_) => {
                    Event::PeerClosed { conn, is_unanswered: matches!(reason, CloseReason::Unacknowledged) }
                }
                None if matches!(reason, CloseReason::Peer(_) | CloseReason::Lost) => {
                    Event::ClientClosed { conn }
                }
                None => Event::ClientSilent { conn },
            });
        }
    }

    /// Time of the next wake-up. `rearm` signals if an earlier one becomes necessary.
    fn arm(&self) -> Option<Steady> {
        let mut inner = self.inner.lock();
        inner.armed = if inner.ended.is_some() { inner.osd.next_wakeup() } else { None };
        inner.armed
    }

    /// Hands an event to the core and carries out the effects.
    pub fn handle(self: &Arc<Self>, event: Event) {
        let inner = &mut *self.inner.lock();
        self.step(inner, event);
        // The turn of the store ends in the same way, once for all frames that have arrived.
        if !inner.events.is_empty() || !inner.disk.as_ref().is_some_and(|disk| disk.is_woken) {
            self.run(inner);
        }
    }

    #[inline]
    fn step(self: &Arc<Self>, inner: &mut Inner, event: Event) {
        if inner.ended.is_none() {
            return;
        }
        let mut effects = std::mem::take(&mut inner.effects);
        inner.osd.handle(cairn_net::clock::now(), event, &mut effects);
        for effect in effects.drain(..) {
            self.carry_out(inner, effect);
        }
        inner.effects = effects;
    }

    fn run(self: &Arc<Self>, inner: &mut Inner) {
        while let Some(event) = inner.events.pop_front() {
            self.step(inner, event);
        }
        if inner.disk.as_ref().is_some_and(Disk::is_idle)
            && let Some(reason) = inner.finishing.take()
        {
            end(inner, Ok(reason));
        }
        if let Some(at) = inner.osd.next_wakeup()
            && inner.armed.is_none_or(|armed| at < armed)
        {
            inner.armed = Some(at);
            self.rearm.notify_one();
        }
    }

    /// Gives the store a turn whenever this task is woken: by a request, by the ring, by another thread, or by the timer.
    async fn drive_store(self: Arc<Self>, task: Arc<StoreTask>, ring: Option<AsyncFd<OwnedFd>>) {
        let mut timer = std::pin::pin!(tokio::time::sleep(std::time::Duration::ZERO));
        let mut fairness = Fairness::default();
        let completions: Arc<dyn Source> = self.clone();
        std::future::poll_fn(|cx| {
            task.0.get_or_init(|| cx.waker().clone());
            while let Some(Poll::Ready(Ok(mut ready))) = ring.as_ref().map(|ring| ring.poll_read_ready(cx)) {
                ready.clear_ready();
            }
            // Under load each turn names a later time. An early wake-up costs less than following it.
            if let Some(due) =
                std::task::ready!(fairness.turn(cx, |now| self.turn_store(now))).map(Into::into)
                && (timer.is_elapsed() || due < timer.deadline() || timer.as_mut().poll(cx).is_ready())
            {
                timer.as_mut().reset(due);
                if timer.as_mut().poll(cx).is_ready() {
                    cx.waker().wake_by_ref();
                }
            }
            // The ring wakes the task in any case, but later.
            polling::watch(&completions, Instant::now(), cx);
            Poll::Pending
        })
        .await
    }

    fn turn_store(self: &Arc<Self>, now: Instant) -> Option<Instant> {
        let inner = &mut *self.inner.lock();
        let turned = inner.disk.as_mut()?.turn(now, &mut inner.events);
        let due = turned.map_err(|why| end(inner, Err(format!("its store failed: {why}")))).ok()?;
        // Without this, the disk's time would count as a pause, and a thread that sleeps twice for a read would never poll.
        if !inner.events.is_empty() {
            polling::heard(polling::Medium::Memory);
        }
        self.run(inner);
        if !inner.disk.as_ref()?.is_idle() {
            polling::expect_result(now);
        }
        due
    }

    fn on_update(self: &Arc<Self>, update: Update) {
        match update {
            Update::OsdMaps(batch) => {
                self.handle(Event::Maps(batch));
                let inner = &mut *self.inner.lock();
                if let Some(map) = inner.osd.map() {
                    inner.journal.map(self.whoami, map, inner.osd.is_up());
                }
                let others = inner.conns.values().filter(|outlet| outlet.peer.is_some());
                let revoked = others.filter(|outlet| inner.has_revoked(&outlet.connection));
                revoked.for_each(|outlet| outlet.connection.abort());
                let levels = inner.osd.map().map(|map| map.levels).unwrap_or_default();
                let is_too_old =
                    |peer: &&Connection| levels.too_old(&peer.peer().name, peer.build()).is_some();
                inner
                    .conns
                    .values()
                    .map(|outlet| &outlet.connection)
                    .filter(is_too_old)
                    .for_each(Connection::abort);
            }
            Update::MgrMap(map) => {
                let active = map.active.map(|(name, info)| (name, info.addr));
                self.mgr.send_if_modified(|mgr| std::mem::replace(mgr, active.clone()) != active);
            }
            Update::MonMap(_)
            | Update::Config { .. }
            | Update::Tasks(_)
            | Update::HasVms(_)
            | Update::Lease(_)
            | Update::Schedules => {}
        }
    }

    fn carry_out(self: &Arc<Self>, inner: &mut Inner, effect: Effect) {
        let Some(disk) = &mut inner.disk else { return };
        match effect {
            Effect::PersistWrite(write) => {
                let write = disk.writer.fast_write(write);
                disk.commit_change(write);
            }
            Effect::Persist { pgid, txn, .. } => match disk.writer.group(pgid, &txn) {
                Ok(write) => disk.commit(write),
                Err(error) => {
                    end(inner, Err(format!("a change of group {pgid} cannot be carried out: {error}")))
                }
            },
            Effect::RemovePg { pgid } => match disk.writer.removal(pgid) {
                Some(write) => disk.commit(write),
                None => inner.events.push_back(Event::PgRemoved { pgid }),
            },
            Effect::KeepMaps { full, increments, remove_before } => {
                inner.osd.map().into_iter().for_each(|map| inner.ceph.follow(&increments, map));
                disk.upgrade(Writer::level(full.as_deref(), &increments));
                let write = disk.writer.maps_in_steps(full.as_deref(), &increments, remove_before);
                write.into_iter().for_each(|write| disk.commit(write));
            }
            Effect::PersistShelf(shelf, change) => {
                let write = disk.writer.shelf(shelf, change);
                disk.commit(write);
            }
            Effect::SaveSuperblock(superblock) => disk.commit(Writer::superblock(&superblock)),
            Effect::Query { token, pgid, query } => disk.ask(token, pgid, query),
            Effect::AskUsage => disk.ask_usage(),
            Effect::Reply { conn, reply, payload } => {
                send(inner, conn, Lane::Client, message::reply_frame(&reply, payload))
            }
            Effect::WatchEvent { conn, event } => {
                send(inner, conn, Lane::Client, Frame::new(&event, Payload::none()));
            }
            Effect::Backoff { conn, backoff } => {
                send(inner, conn, Lane::Client, Frame::new(&backoff, Payload::none()));
            }
            Effect::Ceph { conn, effect } => inner.ceph.carry_out(conn, effect),
            Effect::CloseClient { conn, reason } => {
                inner.ceph.close(conn);
                if let Some(outlet) = inner.conns.get(&conn) {
                    outlet.connection.close(reason);
                }
            }
            Effect::Connect { attempt, peer, addr } => {
                tokio::spawn(self.clone().connect(self.cluster.clone(), attempt, peer, addr));
            }
            Effect::ConnectPublic { attempt, peer, addr } => {
                tokio::spawn(self.clone().connect(self.public.clone(), attempt, peer, addr));
            }
            Effect::ProbePath { addr } => {
                let shared = self.clone();
                tokio::spawn(async move {
                    let probe = cairn_net::probe_path(addr).await;
                    tracing::debug!(%addr, ?probe, "probed a path");
                    shared.handle(Event::PathProbed { addr, probe });
                });
            }
            Effect::Send { conn, lane, message } => send(inner, conn, lane, message::to_frame(message)),
            Effect::ClosePeer { conn, reason } => {
                if let Some(outlet) = inner.conns.remove(&conn) {
                    outlet.connection.close(reason);
                }
            }
            Effect::Subscribe { have } => self.mon.subscribe(wants_maps(self.wants, have)),
            Effect::AskMonitors { tag, request } => {
                tokio::spawn(self.clone().ask_monitors(tag, request));
            }
            Effect::Tell(news) => {
                inner.journal.news(&news);
                self.mon.tell(news);
            }
            Effect::PeerFault { osd, pgid, why } => {
                tracing::error!(%osd, %pgid, "the peer contradicts itself: {why}. The monitors are told; restart it");
            }
            Effect::Report(report) => {
                inner.journal.report(&report);
                self.reports.send_replace(Some(*report));
            }
            // Waiting for the store would never end.
            Effect::Stopped(reason @ StopReason::StoreHangs { .. }) => end(inner, Ok(reason)),
            Effect::Stopped(reason) => inner.finishing = Some(reason),
        }
    }

    async fn connect(self: Arc<Self>, from: Arc<Endpoint>, attempt: Attempt, peer: OsdId, addr: EntityAddr) {
        let conn = self.next_conn();
        let who = Who::Dialed(peer);
        let unsent = Arc::default();
        let handler = Arc::new(PeerHandler { shared: self.clone(), conn, who, unsent });
        let expect = Expect::Entity(EntityName::from(peer));
        let made = from.connect(addr.socket, &expect, LaneSet::ALL, Receive::Handler(handler)).await;
        let unreachable = |refused| Event::PeerUnreachable { attempt, refused };
        let event = match made {
            Ok(connection) if connection.peer().incarnation != addr.nonce => {
                connection.close(cairn_wire::GoodbyeReason::Done);
                unreachable(true)
            }
            Ok(connection) => {
                let mut inner = self.inner.lock();
                // Checked under the lock: the end of the connection was reported before this or will be after
                // it.
                if connection.close_reason().is_some() {
                    unreachable(false)
                } else if inner.has_revoked(&connection) {
                    connection.abort();
                    unreachable(false)
                } else {
                    inner.conns.insert(conn, Outlet::new(connection, Some(peer), Arc::default()));
                    Event::PeerConnected { attempt, conn }
                }
            }
            Err(error) => {
                tracing::debug!(%peer, %addr, %error, "no connection");
                // Another process of the cluster answers: the intended one is gone.
                let is_other =
                    matches!(&error, ConnectError::Untrusted { source: AuthError::WrongName { .. }, .. });
                unreachable(is_other || matches!(error, ConnectError::Refused { .. }))
            }
        };
        self.handle(event);
    }

    async fn ask_monitors(self: Arc<Self>, tag: MonitorTag, request: Request) {
        let answer = match self.mon.change(request).await {
            Ok(reply) => MonitorAnswer::Done(reply),
            Err(CallError::Refused { code, why }) => MonitorAnswer::Refused { code, why },
            Err(error) => {
                tracing::warn!(%error, "the monitors do not answer");
                MonitorAnswer::Failed
            }
        };
        self.handle(Event::Monitors { tag, answer });
    }
}

impl Source for Shared {
    fn is_ready(&self) -> bool {
        self.inner.lock().disk.as_mut().is_some_and(|disk| disk.store.has_completions())
    }
}

impl Inner {
    /// Returns whether the newest map rejects the key of another OSD. The key may be newer than this map: the OSD
    /// connects again after a moment.
    fn has_revoked(&self, connection: &Connection) -> bool {
        let peer = connection.peer();
        self.osd.map().is_some_and(|map| map.is_revoked(&peer.name, &peer.key))
    }
}

/// Sends a frame. A message to an OSD that is too long for a frame is fatal, since others depend on it. For a
/// reply, only the client's connection is closed.
fn send(inner: &mut Inner, conn: ConnId, lane: Lane, frame: Result<Frame, FrameError>) {
    match frame {
        Ok(frame) => {
            if let Some(outlet) = inner.conns.get_mut(&conn) {
                outlet.send(lane, frame);
            }
        }
        Err(error) => match inner.conns.get(&conn) {
            Some(Outlet { peer: None, connection, .. }) => {
                tracing::error!(client = %connection.peer().name, %error, "an answer cannot be sent");
                connection.abort();
            }
            _ => end(inner, Err(format!("a message cannot be sent: {error}"))),
        },
    }
}

fn end(inner: &mut Inner, why: End) {
    if let Some(ended) = inner.ended.take() {
        let _ = ended.send(why);
    }
}
