//! Main loop of a monitor process. It passes events to the core and carries out the effects in the order that
//! `docs/internals/monitors.md` requires.

use super::access::{self, Denied};
use super::callers::{Callers, MAX_CONNECTIONS};
use super::ceph::{self, Job};
use super::inbox::{ConnId, Inbound, Inbox, Room, Senders, inbox};
use super::peers::Peers;
use super::storage::{Done, Durable, MonIdentity, Storage, Writer};
use super::{MonError, StorageError};
use crate::message::MonPeer;
use crate::monitor::{Effect, Event, Monitor, Notice, PeerMessage, ProbeTarget, Subscriber, Subscription};
use crate::service::ClusterState;
use cairn_core::Core;
use cairn_mon_api::log::LogQuery;
use cairn_mon_api::{
    Answer, AuthList, Process,
    message::{MonCall, MonNews, MonSubscribe, ReadError, from_frame, kind_of},
};
use cairn_net::{Connection, Endpoint, Incoming, Peer, Receive};
use cairn_paxos::MonId;
use cairn_types::{EntityKind, EntityName, Epoch, KeyHash, Levels, PathProbe, Rights};
use cairn_wire::handshake::RefusalCode;
use cairn_wire::{ErrorCode, Frame, GoodbyeReason, Kind, LaneSet, Message, MessageError};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The reason the loop ends.
enum End {
    Retired,
    Failed(MonError),
}

/// The next step of the loop.
enum Next {
    Stop,
    Tick,
    Done(Done),
    Frame(Inbound),
    Closed(ConnId),
    Greeted(Option<Greeted>),
    Incoming(Incoming),
    Ceph(Job),
    Probed(ProbeTarget, PathProbe),
}

/// A connection after its handshake. `None` if the handshake failed.
type Greeted = (ConnId, Option<Connection>);

/// The reason a frame closes its connection.
#[derive(Debug, thiserror::Error)]
enum Intruder {
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error(transparent)]
    Message(#[from] MessageError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("a monitor takes no {0}")]
    Kind(Kind),
}

/// The lanes required for a connection from `who`. Monitors use one lane for the log and one for everything
/// else.
fn lanes_of(who: &EntityName) -> LaneSet {
    if who.kind() == EntityKind::Mon { LaneSet::CLIENT } else { LaneSet::CONTROL }
}

pub(super) struct Driver {
    monitor: Monitor,
    name: EntityName,
    endpoint: Arc<Endpoint>,
    writer: Writer,
    done: mpsc::UnboundedReceiver<Done>,
    peers: Peers,
    /// Epoch of the monitor map that `peers` uses.
    peers_at: Epoch,
    /// The entities that may connect, whose connections were checked last.
    auth: AuthList,
    /// The levels with which connections were checked last.
    levels: Levels,
    /// Epoch of the OSD map with both.
    auth_at: Epoch,
    /// Number of the last entry of the cluster log that this monitor has copied into its own.
    copied: u64,
    started: cairn_types::Timestamp,
    senders: Senders,
    inbox: Inbox,
    /// Incoming connections, including those still in the handshake.
    live: BTreeSet<ConnId>,
    /// The peers of incoming connections that the core knows of.
    processes: BTreeMap<ConnId, Process>,
    /// The newest incoming connection from each other monitor.
    monitors: BTreeMap<EntityName, (ConnId, Option<Connection>)>,
    next_conn: u64,
    greetings: JoinSet<Greeted>,
    callers: Callers,
    probes: JoinSet<(ProbeTarget, PathProbe)>,
    ceph: ceph::Listener,
    /// Messages to send once their batch is durable.
    after: VecDeque<(u64, Vec<(MonId, PeerMessage)>)>,
    storage_error: Option<StorageError>,
    end: Option<End>,
}

impl Driver {
    pub fn new(
        monitor: Monitor,
        own: &MonIdentity,
        endpoint: Arc<Endpoint>,
        storage: Storage,
        mut hints: Vec<std::net::SocketAddr>,
    ) -> Result<Driver, MonError> {
        let (done_in, done) = mpsc::unbounded_channel();
        let (senders, inbox) = inbox();
        hints.retain(|hint| monitor.mon_map().sockets().all(|known| known != *hint));
        let mut peers = Peers::new(endpoint.clone(), own.id, hints);
        // This includes monitors that the current state no longer lists.
        peers.follow(&own.mon_map);
        Ok(Driver {
            monitor,
            name: own.name.clone(),
            writer: Writer::start(storage, done_in).map_err(MonError::Thread)?,
            done,
            peers,
            peers_at: Epoch(0),
            auth: AuthList::new(),
            levels: Levels::default(),
            auth_at: Epoch(0),
            ceph: ceph::Listener::start(&endpoint),
            endpoint,
            senders,
            inbox,
            live: BTreeSet::new(),
            processes: BTreeMap::new(),
            monitors: BTreeMap::new(),
            next_conn: 0,
            greetings: JoinSet::new(),
            probes: JoinSet::new(),
            callers: Callers::default(),
            after: VecDeque::new(),
            copied: 0,
            started: cairn_net::clock::now().wall,
            storage_error: None,
            end: None,
        })
    }

    /// Runs until `stop` completes or the monitor ends by itself.
    pub async fn run(mut self, stop: impl Future<Output = ()>) -> Result<(), MonError> {
        let mut stop = pin!(stop);
        let mut alarm = cairn_net::clock::Alarm::default();
        self.handle(Event::Tick);
        let (name, host) = (self.name.clone(), cairn_net::host_name());
        self.handle(Event::Connected(Process { name, host, build: cairn_net::own_build() }));
        while self.end.is_none() {
            let wake_at = self.monitor.next_wakeup();
            let Driver { done, inbox, greetings, endpoint, ceph, probes, .. } = &mut self;
            // Events that keep the quorum working take precedence over client requests. Within each group the
            // order is random, so no source can starve another.
            let quorum = async {
                tokio::select! {
                    () = alarm.sleep_until(wake_at) => Next::Tick,
                    Some(done) = done.recv() => Next::Done(done),
                    Some(inbound) = inbox.peers.recv() => Next::Frame(inbound),
                }
            };
            let load = async {
                tokio::select! {
                    Some(id) = inbox.closed.recv() => Next::Closed(id),
                    Some(Ok((target, probe))) = probes.join_next() => Next::Probed(target, probe),
                    Some(greeted) = greetings.join_next() => Next::Greeted(greeted.ok()),
                    Some(incoming) = endpoint.accept() => Next::Incoming(incoming),
                    Some(inbound) = inbox.daemons.recv() => Next::Frame(inbound),
                    Some(inbound) = inbox.clients.recv() => Next::Frame(inbound),
                    Some(job) = ceph.jobs.recv() => Next::Ceph(job),
                }
            };
            let next = tokio::select! {
                biased;
                () = &mut stop => Next::Stop,
                next = quorum => next,
                next = load => next,
            };
            match next {
                Next::Stop => {
                    self.handle(Event::Resign);
                    break;
                }
                Next::Tick => self.handle(Event::Tick),
                Next::Done(done) => self.take_done(done),
                Next::Frame(inbound) => self.take_frame(inbound),
                Next::Closed(id) => self.closed(id),
                Next::Greeted(Some((id, connection))) => self.greeted(id, connection),
                Next::Greeted(None) => {}
                Next::Incoming(incoming) => self.welcome(incoming),
                Next::Probed(target, probe) => self.handle(Event::Probed(target, probe)),
                Next::Ceph(Job::News(news)) => self.handle(Event::News(news)),
                Next::Ceph(Job::Call(call, answer)) => {
                    let tag = self.callers.name_local_call(answer);
                    self.handle(Event::Call { tag, call: *call });
                }
            }
        }
        match self.end.take() {
            None | Some(End::Retired) => Ok(()),
            Some(End::Failed(error)) => Err(error),
        }
    }

    fn handle(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.monitor.handle(cairn_net::clock::now(), event, &mut effects);
        for effect in effects {
            self.carry_out(effect);
        }
        self.follow_map();
        self.follow_auth();
        self.copy_cluster_log();
        let turns_away = self.monitor.turns_callers_away();
        if turns_away {
            self.callers.close_all(|_| true);
        }
        self.ceph.follow(self.monitor.state().filter(|_| !turns_away));
    }

    /// The monitor's own log can be read without a quorum.
    fn copy_cluster_log(&mut self) {
        let Some(state) = self.monitor.state() else { return };
        for (id, entry) in state.services.log.page(LogQuery { after: self.copied, ..LogQuery::ALL }) {
            self.copied = id;
            if entry.at >= self.started {
                tracing::info!("cluster log: {entry}");
            }
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Send(to, message) => self.peers.send(to, message),
            Effect::Write(mut batch) => {
                let after = std::mem::take(&mut batch.after);
                if !after.is_empty() {
                    self.after.push_back((batch.number, after));
                }
                self.writer.write(batch);
            }
            Effect::Save(save) => self.writer.save(*save),
            Effect::Answer(tag, answer) => self.callers.answer(tag, answer),
            Effect::Publish(subscriber, publication) => self.callers.publish(subscriber, publication),
            Effect::Notice(notice) => self.take_notice(notice),
            Effect::Inform(former) => self.peers.inform(&former, self.monitor.mon_map()),
            Effect::Probe(target, addr) => {
                self.probes.spawn(async move { (target, cairn_net::probe_path(addr).await) });
            }
            Effect::Dial { mon, addr } => self.peers.dial(mon, addr),
        }
    }

    fn take_notice(&mut self, notice: Notice) {
        match notice {
            Notice::Leads => tracing::info!(name = %self.name, "leads the monitors"),
            Notice::Follows { leader } => {
                tracing::info!(name = %self.name, leader = leader.map(|id| id.0), "follows");
            }
            Notice::Retired => {
                tracing::info!(name = %self.name, "was removed from the cluster and stops");
                self.end = Some(End::Retired);
            }
            Notice::Stopped(fault) => {
                let error = self.storage_error.take().map_or(MonError::Stopped(fault), MonError::Storage);
                self.end = Some(End::Failed(error));
            }
        }
    }

    fn take_done(&mut self, done: Done) {
        match done {
            Ok(Durable::Saved(slot)) => self.handle(Event::Saved { slot }),
            Ok(Durable::Batch(batch)) => {
                self.handle(Event::Persisted { batch });
                while self.after.front().is_some_and(|(waits, _)| *waits <= batch) {
                    for (to, message) in self.after.pop_front().into_iter().flat_map(|(_, messages)| messages)
                    {
                        self.peers.send(to, message);
                    }
                }
            }
            Err(error) => {
                tracing::error!(name = %self.name, %error, "the storage failed");
                self.storage_error = Some(error);
                self.handle(Event::StorageFailed);
            }
        }
    }

    fn follow_map(&mut self) {
        let map = self.monitor.mon_map();
        if map.epoch != self.peers_at {
            self.peers_at = map.epoch;
            self.peers.follow(map);
        }
    }

    /// Accepts or rejects a new connection.
    fn welcome(&mut self, incoming: Incoming) {
        let who = incoming.name().clone();
        let refusal = if let Err(denied) = self.rights(&who, &incoming.key()) {
            let code = match denied {
                Denied::Revoked { .. } => RefusalCode::REVOKED,
                _ => RefusalCode::IDENTITY,
            };
            Some((code, denied.to_string()))
        } else if let Some(why) = self.levels.too_old(&who, incoming.build()) {
            Some((RefusalCode::VERSION, why))
        } else if incoming.lanes() != lanes_of(&who) {
            Some((RefusalCode::LANES, format!("a monitor has other lanes for {}", who.kind())))
        } else if self.live.len() >= MAX_CONNECTIONS && who.kind() != EntityKind::Mon {
            Some((RefusalCode::BUSY, format!("{} has {MAX_CONNECTIONS} connections already", self.name)))
        } else if self.monitor.state().is_none() && who.kind() != EntityKind::Mon {
            Some((RefusalCode::BUSY, format!("{} is joining and has no maps yet", self.name)))
        } else if self.monitor.turns_callers_away() && who.kind() != EntityKind::Mon {
            Some((
                RefusalCode::BUSY,
                format!("{} hears no leader of the monitors, or is not heard", self.name),
            ))
        } else {
            None
        };
        let id = ConnId(self.next_conn);
        self.next_conn += 1;
        if let Some((code, text)) = refusal {
            tracing::debug!(peer = %who, text, "a connection is refused");
            self.greetings.spawn(async move {
                incoming.refuse(code, text).await;
                (id, None)
            });
            return;
        }
        self.live.insert(id);
        let process =
            Process { name: who.clone(), host: incoming.host().cloned(), build: incoming.build().clone() };
        self.processes.insert(id, process.clone());
        self.handle(Event::Connected(process));
        let handler = self.senders.handler(id, &who);
        let greeting = async move { (id, incoming.accept(Receive::Handler(handler)).await.ok()) };
        if who.kind() == EntityKind::Mon {
            self.peers.reconnected(&who);
            // The monitor has reconnected, so its previous connection is dead or soon will be.
            if let Some((_, Some(before))) = self.monitors.insert(who, (id, None)) {
                before.abort();
            }
            self.greetings.spawn(greeting);
        } else {
            // Thousands of these peers receive each new map, and some may send at full speed. Handle them on
            // other threads.
            match self.endpoint.background() {
                Some(background) => self.greetings.spawn_on(greeting, &background),
                None => self.greetings.spawn(greeting),
            };
        }
    }

    /// Handles the end of a handshake.
    fn greeted(&mut self, id: ConnId, connection: Option<Connection>) {
        match connection {
            // Otherwise the connection is closed already.
            Some(connection) if self.live.contains(&id) => self.note(id, &connection),
            Some(_) => {}
            None => self.forget(id),
        }
    }

    fn forget(&mut self, id: ConnId) {
        self.live.remove(&id);
        if let Some(process) = self.processes.remove(&id) {
            self.handle(Event::Disconnected(process));
        }
    }

    /// Registers a connection when its handshake ends or its first frame arrives. Monitors get no replies on
    /// it; replies use the connection made to them.
    fn note(&mut self, id: ConnId, connection: &Connection) {
        let who = &connection.peer().name;
        if who.kind() != EntityKind::Mon {
            self.callers.note(id, connection);
        } else if let Some((newest, known)) = self.monitors.get_mut(who) {
            if *newest == id {
                known.get_or_insert_with(|| connection.clone());
            } else {
                connection.abort();
            }
        }
    }

    fn closed(&mut self, id: ConnId) {
        self.forget(id);
        self.monitors.retain(|_, (newest, _)| *newest != id);
        self.callers.forget(id);
        self.handle(Event::Unsubscribe { subscriber: Subscriber(id.0) });
    }

    /// Returns the rights of a peer. A monitor that joins has no list yet. It accepts only other monitors.
    fn rights(&self, who: &EntityName, key: &KeyHash) -> Result<&Rights, Denied> {
        match self.monitor.state() {
            Some(state) => access::admit(state.osd_map(), who, key),
            None => Ok(&Rights::Daemon { machine: None }),
        }
    }

    /// Closes the connections of entities that have lost their access. They have got the map that says so.
    fn follow_auth(&mut self) {
        let Some(map) = self.monitor.state().map(ClusterState::osd_map) else { return };
        if map.epoch == self.auth_at {
            return;
        }
        self.auth_at = map.epoch;
        if self.levels == map.levels && self.auth.changes(&map.auth).next().is_none() {
            return;
        }
        (self.auth, self.levels) = (map.auth.clone(), map.levels);
        let is_rejected = |connection: &Connection| {
            let Peer { name, key, .. } = connection.peer();
            map.rights(name, key).is_none() || map.levels.too_old(name, connection.build()).is_some()
        };
        self.callers.close_all(is_rejected);
        let monitors = self.monitors.values().filter_map(|(_, connection)| connection.as_ref());
        monitors.filter(|connection| is_rejected(connection)).for_each(Connection::abort);
    }

    fn take_frame(&mut self, inbound: Inbound) {
        let Inbound { from, connection, frame, room } = inbound;
        // The connection is closed or about to close.
        if !self.live.contains(&from) {
            return;
        }
        self.note(from, &connection);
        if let Err(intruder) = self.take_message(from, connection.peer(), &frame, room) {
            tracing::warn!(peer = %connection.peer().name, error = %intruder, "a connection is ended");
            connection.close(GoodbyeReason::Done);
            // Ignore everything else it has sent.
            self.live.remove(&from);
        }
    }

    fn take_message(&mut self, from: ConnId, peer: &Peer, frame: &Frame, room: Room) -> Result<(), Intruder> {
        let who = &peer.name;
        let rights = self.rights(who, &peer.key)?;
        match kind_of(frame)? {
            MonPeer::KIND => {
                access::peer(who)?;
                let MonPeer { from, message } = from_frame(frame)?;
                match (self.peers.id_of(who).filter(|id| *id == from), message) {
                    (Some(from), message) => self.handle(Event::Peer { from, message }),
                    (None, PeerMessage::MonMap(map)) => self.handle(Event::MonMap(*map)),
                    // Keep the connection open: the peer may still send a monitor map.
                    (None, _) => {
                        tracing::debug!(peer = %who, "ignoring a monitor that is in no known map")
                    }
                }
            }
            MonCall::KIND => {
                let MonCall { tag, mut call } = match from_frame(frame) {
                    Ok(call) => call,
                    // It may be that of a newer release, whose connection also carries its maps and leases.
                    Err(error) => {
                        let tag =
                            frame.first_field().filter(|_| frame.kind() == MonCall::KIND).ok_or(error)?;
                        self.callers.answer_to(
                            from,
                            tag,
                            Answer::too_new_for(&self.name, &cairn_net::own_build()),
                        );
                        return Ok(());
                    }
                };
                let allowed = match self.monitor.state() {
                    Some(state) => {
                        access::narrow(state.osd_map(), rights, &mut call);
                        access::name_namespace(&state.services.osd, who, rights, &mut call);
                        access::call(state.osd_map(), who, rights, &call)
                    }
                    // The core carries out no call until the monitor has a state.
                    None => Ok(()),
                };
                match allowed {
                    Ok(()) => {
                        let rights = rights.clone();
                        let tag = self.callers.name_call(from, tag, rights, room);
                        self.handle(Event::Call { tag, call });
                    }
                    Err(denied) => {
                        let answer = Answer::Refused { code: ErrorCode::PERM, why: denied.to_string() };
                        self.callers.answer_to(from, tag, answer);
                    }
                }
            }
            MonNews::KIND => {
                let MonNews(news) = from_frame(frame)?;
                access::news(who, rights, &news)?;
                self.handle(Event::News(news));
            }
            MonSubscribe::KIND => {
                let wants = Subscription { who: who.clone(), maps: from_frame(frame)? };
                self.handle(Event::Subscribe { subscriber: Subscriber(from.0), wants });
            }
            other => return Err(Intruder::Kind(other)),
        }
        Ok(())
    }
}
