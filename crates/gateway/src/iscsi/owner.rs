//! A target at its owner. One task polls all its sockets and all its I/O, so no request changes threads.

use super::connection::{Connection, Reader};
use super::lun::{Disk, Opened};
use super::portal::LoggedIn;
use cairn_client::Client;
use cairn_client::image::ImageError;
use cairn_core::{Core, Now, Steady};
use cairn_iscsi::pdu::{DATA_LEN_MAX, Decoded, Pdu};
use cairn_iscsi::target::{Effect, Event, SessionId, Target};
use cairn_mon_api::iscsi::{self as map, Lun, Served};
use cairn_net::clock::{self, Alarm};
use cairn_net::polling::{self, Medium};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

/// Time between two reports, and two looks at the sizes of the images.
const TICK: Duration = Duration::from_millis(250);
/// Time after which a session that was heard no longer shows that initiators reach this owner.
pub const USED_FOR: Duration = Duration::from_secs(2);
const OPEN_RETRY: Duration = Duration::from_secs(1);
/// Time for which commands wait for an image that cannot be opened.
const OPEN_PATIENCE: Duration = Duration::from_secs(10);
/// Longest wait for running commands, and then for the release of the locks.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Completions whose responses share a system call.
const BATCH_MAX: usize = 64;

/// What the owner says of the target, and when. A thread that hangs says nothing more.
pub type Report = (Served, Steady);

enum Completion {
    Read(SessionId, Reader, io::Result<()>),
    Writable(SessionId),
    /// The cluster has answered. After an error, the image may have another owner.
    Answer(Result<Event, ImageError>),
    Opened(u8, [u8; 16], Box<Opened>),
    Closed,
}

struct Unit {
    lun: Lun,
    disk: Option<Arc<Disk>>,
    size: u64,
    added_at: Steady,
    fault: Option<String>,
    retry_at: Option<Steady>,
}

struct Owner {
    client: Client,
    core: Target,
    now: Now,
    effects: Vec<Effect>,
    spec: map::Target,
    units: BTreeMap<u8, Unit>,
    connections: BTreeMap<SessionId, Connection>,
    last_session: SessionId,
    /// The sessions that may have something to send.
    unflushed: Vec<SessionId>,
    running: FuturesUnordered<BoxFuture<'static, Completion>>,
    /// Those of `running` that wait for the cluster.
    in_cluster: usize,
    /// When it last opened an image. Many take their time together.
    opened_at: Steady,
    used_until: Steady,
    /// Since when it has waited for the cluster, as of the last tick.
    waits_since: Option<Steady>,
    /// The same for commands that went with their sessions, until the cluster answers.
    dismissed_since: Option<Steady>,
}

/// Serves a target until `specs` says `None`. After `Ok`, no I/O of `client` is under way and it has no lock. Each change
/// of `dismissals` ends all sessions.
///
/// The future is boxed so that it is compiled here, whether or not the caller's crate is optimised.
pub fn serve(
    client: Client,
    mut specs: watch::Receiver<Option<map::Target>>,
    mut logins: mpsc::Receiver<LoggedIn>,
    mut dismissals: watch::Receiver<()>,
    reports: watch::Sender<Report>,
) -> BoxFuture<'static, Result<(), String>> {
    Box::pin(async move {
        let Some(spec) = specs.borrow_and_update().clone() else { return Ok(()) };
        let mut owner = Owner::new(client.clone(), spec);
        let (mut rejected, mut alarm) = (Box::pin(client.rejected()), Alarm::default());
        let mut tick_at = owner.now.steady;
        loop {
            let wake_at = owner.core.next_wakeup().map_or(tick_at, |at| at.min(tick_at));
            tokio::select! {
                biased;
                () = alarm.sleep_until(Some(wake_at)) => {
                    reports.send_replace(owner.tick());
                    tick_at = owner.now.steady.next_round(TICK);
                }
                changed = specs.changed() => match changed.ok().and_then(|()| specs.borrow_and_update().clone()) {
                    Some(spec) => owner.follow(spec),
                    None => break,
                },
                Ok(()) = dismissals.changed() => owner.dismiss(),
                Some(login) = logins.recv() => owner.admit(login),
                error = &mut rejected => return Err(error.to_string()),
                ran = owner.run_until(wake_at) => ran.map_err(|error| error.to_string())?,
            }
            owner.flush();
        }
        drop(logins);
        owner.stop().await
    })
}

impl Owner {
    fn new(client: Client, spec: map::Target) -> Owner {
        let now = clock::now();
        let mut owner = Owner {
            client,
            core: Target::new(spec.iqn.clone()),
            now,
            effects: Vec::new(),
            spec: spec.clone(),
            units: BTreeMap::new(),
            connections: BTreeMap::new(),
            last_session: 0,
            unflushed: Vec::new(),
            running: FuturesUnordered::new(),
            in_cluster: 0,
            opened_at: now.steady,
            used_until: Steady(0),
            waits_since: None,
            dismissed_since: None,
        };
        owner.follow(spec);
        owner
    }

    /// Takes completions until the core wants to be woken before `wake_at`. Dropping the future loses nothing.
    async fn run_until(&mut self, wake_at: Steady) -> Result<(), ImageError> {
        while self.core.next_wakeup().is_none_or(|at| at >= wake_at) {
            self.run_batch().await?;
        }
        Ok(())
    }

    async fn run_batch(&mut self) -> Result<(), ImageError> {
        let Some(first) = self.running.next().await else { return std::future::pending().await };
        self.complete(first)?;
        for _ in 1..BATCH_MAX {
            let Some(Some(next)) = self.running.next().now_or_never() else { break };
            self.complete(next)?;
        }
        self.flush();
        Ok(())
    }

    fn dismiss(&mut self) {
        self.dismissed_since = self.waits_since;
        for id in Vec::from_iter(self.connections.keys().copied()) {
            self.disconnect(id, "this machine reaches neither the monitors nor the data");
        }
    }

    async fn stop(mut self) -> Result<(), String> {
        self.handle(Event::Drain);
        self.wait_for_cluster().await?;
        self.connections.clear();
        let disks = self.units.values().filter_map(|unit| unit.disk.as_ref());
        let closed = futures_util::future::try_join_all(disks.map(|disk| disk.image.close()));
        let closed =
            timeout(DRAIN_TIMEOUT, closed).await.map_err(|_| "the cluster does not release its locks")?;
        closed.map(drop).map_err(|error| error.to_string())
    }

    async fn wait_for_cluster(&mut self) -> Result<(), String> {
        let all = async {
            while self.in_cluster > 0 {
                self.run_batch().await.map_err(|error| error.to_string())?;
            }
            Ok(())
        };
        timeout(DRAIN_TIMEOUT, all).await.map_err(|_| "the cluster does not complete its I/O")?
    }

    fn ask_cluster(&mut self, work: impl Future<Output = Completion> + Send + 'static) {
        self.in_cluster += 1;
        self.running.push(Box::pin(work));
    }

    fn handle(&mut self, event: Event) {
        let mut effects = std::mem::take(&mut self.effects);
        self.core.handle(self.now, event, &mut effects);
        for effect in effects.drain(..) {
            self.carry_out(effect);
        }
        self.effects = effects;
    }

    fn carry_out(&mut self, effect: Effect) {
        let disk_of = |lun| {
            let disk = self.units.get(&lun).and_then(|unit| unit.disk.clone());
            disk.expect("the core uses only open disks")
        };
        match effect {
            Effect::Send(id, pdu) => {
                let Some(connection) = self.connections.get_mut(&id) else { return };
                connection.push(pdu);
                if !self.unflushed.contains(&id) {
                    self.unflushed.push(id);
                }
            }
            Effect::Close(id, end) => self.close(id, end),
            Effect::Io(task, lun, io) => {
                let disk = disk_of(lun);
                self.ask_cluster(async move {
                    Completion::Answer(disk.execute(io).await.map(|it| Event::Done(task, it)))
                });
            }
            Effect::Confirm(lun, at) => {
                let disk = disk_of(lun);
                self.ask_cluster(async move {
                    Completion::Answer(disk.image.confirm_lock().await.map(|()| Event::Confirmed(lun, at)))
                });
            }
        }
    }

    fn complete(&mut self, completion: Completion) -> Result<(), ImageError> {
        if !matches!(completion, Completion::Read(..) | Completion::Writable(_)) {
            self.in_cluster -= 1;
        }
        match completion {
            Completion::Read(id, reader, Ok(())) => {
                polling::heard(Medium::Socket);
                self.receive(id, reader);
            }
            Completion::Read(id, _, Err(error)) => self.disconnect(id, error),
            Completion::Writable(id) => {
                self.connections.entry(id).and_modify(|connection| connection.is_blocked = false);
                self.unflushed.push(id);
            }
            Completion::Answer(event) => {
                let event = event?;
                (self.now, self.dismissed_since) = (clock::now(), None);
                self.handle(event);
            }
            Completion::Opened(lun, binding, opened) => self.take_opened(lun, binding, *opened),
            Completion::Closed => {}
        }
        Ok(())
    }

    fn admit(&mut self, LoggedIn { socket, input, agreed }: LoggedIn) {
        let peer = socket.peer_addr().ok();
        let Ok(socket) = TcpStream::from_std(socket) else { return };
        if !self.spec.initiators.contains(&agreed.initiator) {
            return;
        }
        tracing::info!(target = self.spec.iqn, initiator = agreed.initiator, ?peer, "iSCSI session begins");
        let (half, writer) = socket.into_split();
        let connection = Connection {
            initiator: agreed.initiator.clone(),
            digests: agreed.digests,
            writer: Arc::new(writer),
            outbox: Default::default(),
            is_blocked: false,
            is_congested: false,
        };
        (self.now, self.last_session) = (clock::now(), self.last_session + 1);
        self.connections.insert(self.last_session, connection);
        self.handle(Event::LoggedIn(self.last_session, Box::new(agreed)));
        self.receive(self.last_session, Reader { half, input });
    }

    fn receive(&mut self, id: SessionId, mut reader: Reader) {
        // After the read: the lease must not take a command for older than it is.
        self.now = clock::now();
        self.used_until = self.now.steady + USED_FOR;
        while let Some(connection) = self.connections.get(&id) {
            match Pdu::decode(&mut reader.input, connection.digests, DATA_LEN_MAX) {
                Ok(Decoded::Pdu(pdu)) => self.handle(Event::Received(id, pdu)),
                Ok(Decoded::Needs(len)) => {
                    return self.running.push(Box::pin(async move {
                        let read = reader.read(len).await;
                        Completion::Read(id, reader, read)
                    }));
                }
                Err(violation) => self.disconnect(id, violation),
            }
        }
    }

    fn flush(&mut self) {
        while let Some(id) = self.unflushed.pop() {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            if let Err(error) = connection.flush() {
                self.disconnect(id, error);
                continue;
            }
            if !connection.outbox.is_empty() && !std::mem::replace(&mut connection.is_blocked, true) {
                let writer = connection.writer.clone();
                self.running
                    .push(Box::pin(async move { writer.writable().map(|_| Completion::Writable(id)).await }));
            }
            let is_congested = connection.has_backlog();
            if std::mem::replace(&mut connection.is_congested, is_congested) != is_congested {
                self.handle(Event::Congested(id, is_congested));
            }
        }
    }

    fn close(&mut self, id: SessionId, why: impl Display) {
        if let Some(connection) = self.connections.remove(&id) {
            tracing::info!(
                target = self.spec.iqn,
                initiator = connection.initiator,
                "iSCSI session ends: {why}"
            );
        }
    }

    fn disconnect(&mut self, id: SessionId, why: impl Display) {
        self.close(id, why);
        self.handle(Event::Disconnected(id));
    }

    fn follow(&mut self, spec: map::Target) {
        self.now = clock::now();
        let denied = self.connections.iter().filter(|(_, it)| !spec.initiators.contains(&it.initiator));
        for id in Vec::from_iter(denied.map(|(id, _)| *id)) {
            self.disconnect(id, "it is no longer allowed");
        }
        let is_gone =
            |number: &u8, unit: &Unit| spec.luns.get(number).is_none_or(|it| it.binding != unit.lun.binding);
        for number in
            Vec::from_iter(self.units.iter().filter(|(at, unit)| is_gone(at, unit)).map(|(at, _)| *at))
        {
            self.handle(Event::Removed(number));
            self.units
                .remove(&number)
                .and_then(|unit| unit.disk)
                .into_iter()
                .for_each(|disk| self.close_disk(disk));
        }
        for (number, lun) in &spec.luns {
            if !self.units.contains_key(number) {
                let Lun { identifier, physical_4k, .. } = *lun;
                let (lun, added_at) = (lun.clone(), self.now.steady);
                self.handle(Event::Added { lun: *number, identifier, physical_4k });
                self.units.insert(
                    *number,
                    Unit { lun, disk: None, size: 0, added_at, fault: None, retry_at: None },
                );
                self.open(*number);
            }
        }
        self.spec = spec;
    }

    /// Closes the image of a removed LUN. Its I/O would fail, which must not end the whole target.
    fn close_disk(&mut self, disk: Arc<Disk>) {
        self.ask_cluster(async move {
            while Arc::strong_count(&disk) > 1 {
                tokio::time::sleep(TICK).await;
            }
            if let Err(error) = disk.image.close().await {
                tracing::warn!(%error, "cannot close the image of a removed LUN");
            }
            Completion::Closed
        });
    }

    fn open(&mut self, number: u8) {
        let (client, lun) = (self.client.clone(), self.units[&number].lun.clone());
        self.ask_cluster(async move {
            Completion::Opened(number, lun.binding, Box::new(Disk::open(&client, &lun).await))
        });
    }

    fn take_opened(&mut self, lun: u8, binding: [u8; 16], opened: Opened) {
        self.now = clock::now();
        match (self.units.get_mut(&lun).filter(|unit| unit.lun.binding == binding), opened) {
            (Some(unit), Ok((disk, reservations))) => {
                let size = disk.image.size();
                (unit.disk, unit.size, unit.fault) = (Some(Arc::new(disk)), size, None);
                self.opened_at = self.now.steady;
                self.handle(Event::Opened { lun, size, reservations });
            }
            (Some(unit), Err(error)) => {
                unit.retry_at = Some(self.now.steady + OPEN_RETRY);
                if self.now.steady >= unit.added_at + OPEN_PATIENCE {
                    unit.fault = Some(error.to_string());
                    self.handle(Event::Unavailable(lun));
                }
            }
            (None, Ok((disk, _))) => self.close_disk(Arc::new(disk)),
            (None, Err(_)) => {}
        }
    }

    fn tick(&mut self) -> Report {
        self.now = clock::now();
        let now = self.now.steady;
        self.handle(Event::Tick);
        for number in Vec::from_iter(self.units.keys().copied()) {
            let Some(unit) = self.units.get_mut(&number) else { continue };
            let size = unit.disk.as_ref().map_or(0, |disk| disk.image.size());
            if unit.retry_at.take_if(|at| *at <= now).is_some() {
                self.open(number);
            } else if std::mem::replace(&mut unit.size, size) != size {
                self.handle(Event::Resized(number, size));
            }
        }
        let opening = self.units.values().filter(|unit| unit.disk.is_none() && unit.fault.is_none());
        let opening_since = opening.map(|unit| unit.added_at).min();
        let disk_of = |lun| self.units.get(&lun).and_then(|unit| unit.disk.as_ref());
        let throttled_for = |lun| disk_of(lun).map_or(Duration::ZERO, |disk| disk.image.throttled_for());
        self.dismissed_since.take_if(|_| self.in_cluster == 0);
        let waits = [opening_since, self.core.stalled_since(throttled_for), self.dismissed_since];
        self.waits_since = waits.into_iter().flatten().min();
        let mut served = Served {
            is_ready: opening_since.is_none(),
            is_used: now < self.used_until,
            stalled_ms: self.waits_since.map_or(0, |since| now.ms_since(since.max(self.opened_at))),
            luns: self.units.iter().filter(|(_, unit)| unit.disk.is_some()).map(|(lun, _)| *lun).collect(),
            faults: self.units.iter().filter_map(|(lun, unit)| Some((*lun, unit.fault.clone()?))).collect(),
            sessions: BTreeMap::new(),
        };
        for connection in self.connections.values() {
            *served.sessions.entry(connection.initiator.clone()).or_default() += 1;
        }
        (served, now)
    }
}
