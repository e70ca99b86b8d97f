//! Connections of Ceph's clients. They run on the endpoint's background thread, on copies of the state, so that they
//! cannot delay the log.

mod client;

use super::MAX_CONNECTIONS;
use crate::ceph::{Figures, host_at};
use crate::service::{ClusterState, Services};
use cairn_ceph::handshake::{Need, Role};
use cairn_ceph::maps::History;
use cairn_ceph::ticket::Grant;
use cairn_ceph::{Client, USUAL_PORT};
use cairn_mon_api::ceph::CephCommand;
use cairn_mon_api::{Answer, Call, DaemonNews, Query, Reading, Reply, Request};
use cairn_msgr::Greeting;
use cairn_net::{Carrier, Config, Endpoint, random_bytes};
use cairn_types::{EntityName, SessionId};
use cairn_wire::handshake::RefusalCode;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Interval between attempts to get the usual port.
const BIND_RETRY: Duration = Duration::from_secs(5);
const MESSAGE_LEN_MAX: usize = 64 << 10;
const JOBS_MAX: usize = 64;
/// Time for which figures are reused.
const FIGURES_AGE_MAX: Duration = Duration::from_secs(2);
/// Time within which this monitor must have applied what the leader has. Otherwise its clients go to another.
const LAG_MAX: Duration = Duration::from_secs(5);

/// Work for the main loop. Its rights are checked.
pub(super) enum Job {
    Call(Box<Call>, oneshot::Sender<Answer>),
    News(DaemonNews),
}

/// A version of the state in which the protocol is on.
struct View {
    version: u64,
    services: Services,
}

#[derive(Clone)]
enum State {
    /// Clients get an error. While nobody has a key, they are not even read.
    Off {
        has_keys: bool,
    },
    /// There is no leader or no state. Clients are sent away, and try again.
    Unavailable,
    On(Arc<View>),
}

/// What all connections share.
struct Shared {
    state: watch::Receiver<State>,
    jobs: mpsc::Sender<Job>,
    places: Arc<Semaphore>,
    history: Mutex<History>,
    figures: tokio::sync::Mutex<Option<(Instant, Arc<Figures>)>>,
}

/// The main loop's end. Dropping it ends all connections.
pub(super) struct Listener {
    state: watch::Sender<State>,
    pub jobs: mpsc::Receiver<Job>,
    _tasks: JoinSet<()>,
}

impl Listener {
    pub fn start(endpoint: &Endpoint) -> Listener {
        let ((state, followed), (to_loop, jobs)) =
            (watch::channel(State::Unavailable), mpsc::channel(JOBS_MAX));
        let shared = Arc::new(Shared {
            state: followed,
            jobs: to_loop,
            places: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            history: Mutex::default(),
            figures: tokio::sync::Mutex::default(),
        });
        shared.clone().attach(endpoint);
        let mut tasks = JoinSet::new();
        tasks.spawn(
            shared.listen_on_usual_port(endpoint.config().clone(), endpoint.identity().name().clone()),
        );
        Listener { state, jobs, _tasks: tasks }
    }

    /// Shows the connections the newest state; `None` if this monitor cannot serve.
    pub fn follow(&self, state: Option<&ClusterState>) {
        self.state.send_if_modified(|shown| {
            let is_on = state.is_some_and(|state| state.services.osd.ticket_secret().is_some());
            let has_keys = state.is_some_and(|state| !state.services.osd.cephx_keys.is_empty());
            *shown = match (&*shown, state) {
                (State::Unavailable, None) => return false,
                (State::Off { has_keys: had }, Some(_)) if !is_on && *had == has_keys => return false,
                (State::On(view), Some(state)) if view.version == state.version() => return false,
                (_, None) => State::Unavailable,
                (_, Some(_)) if !is_on => State::Off { has_keys },
                (_, Some(state)) => {
                    State::On(Arc::new(View { version: state.version(), services: state.services.clone() }))
                }
            };
            true
        });
    }
}

impl Shared {
    fn attach(self: Arc<Self>, endpoint: &Endpoint) {
        endpoint.greet_others(move |socket, addr| {
            let shared = self.clone();
            async move { _ = shared.greet(socket, addr).await }
        });
    }

    /// Clients that come there learn the monitors' own ports from the map. So nothing breaks if the port is taken, as by
    /// a Ceph that is being replaced.
    async fn listen_on_usual_port(self: Arc<Self>, own: Config, name: EntityName) {
        let listen = own.listen.map(|addrs| addrs.ips().at(USUAL_PORT));
        let (config, mut state) = (Config { listen, carrier: Carrier::Tcp, ..own }, self.state.clone());
        let mut is_told = false;
        while state.wait_for(|state| matches!(state, State::On(_))).await.is_ok() {
            match Endpoint::bind(config.clone()).await {
                Ok(endpoint) => {
                    self.clone().attach(&endpoint);
                    // By this answer `cairn auth create` knows that the port is this monitor's.
                    let refuse = async {
                        while let Some(incoming) = endpoint.accept().await {
                            incoming.refuse(RefusalCode::LANES, "this port is for Ceph's clients").await;
                        }
                    };
                    let announce = async {
                        loop {
                            self.announce_port(&name, true).await;
                            tokio::time::sleep(BIND_RETRY).await;
                        }
                    };
                    tokio::select! {
                        () = announce => {}
                        () = refuse => {}
                        _ = state.wait_for(|state| matches!(state, State::Off { .. })) => {}
                    }
                }
                Err(error) => {
                    if !std::mem::replace(&mut is_told, true) {
                        tracing::info!(%error, "Ceph's clients must be given the port of this monitor");
                    }
                    self.announce_port(&name, false).await;
                    tokio::time::sleep(BIND_RETRY).await;
                }
            }
        }
    }

    /// Has all monitors show in `ceph mon dump` whether this one listens on the usual port.
    async fn announce_port(&self, name: &EntityName, listens: bool) {
        let is_news = self
            .view()
            .is_some_and(|view| view.services.osd.announced.on_usual_port.contains(name.id()) != listens);
        if is_news {
            let request = Request::Ceph(CephCommand::UsualPort((name.id().to_owned(), listens)));
            self.call(Call::Change { once: None, request }).await;
        }
    }

    fn view(&self) -> Option<Arc<View>> {
        if let State::On(view) = &*self.state.borrow() { Some(view.clone()) } else { None }
    }

    /// Waits until this monitor has a version of the state.
    async fn view_from(&self, version: u64) -> Option<Arc<View>> {
        let mut state = self.state.clone();
        let is_behind = |state: &State| matches!(state, State::On(view) if view.version < version);
        timeout(LAG_MAX, state.wait_for(|state| !is_behind(state))).await.ok()?.ok()?;
        self.view().filter(|view| view.version >= version)
    }

    /// A state with everything that was decided before this call.
    async fn newest_view(&self) -> Option<Arc<View>> {
        let Reading::Version(version) = self.read(Query::Version).await? else { return None };
        self.view_from(version).await
    }

    async fn call(&self, call: Call) -> Option<Answer> {
        let (to_caller, answer) = oneshot::channel();
        self.jobs.send(Job::Call(Box::new(call), to_caller)).await.ok()?;
        answer.await.ok()
    }

    async fn read(&self, query: Query) -> Option<Reading> {
        if let Answer::Read(reading) = self.call(Call::Read(query)).await? { Some(*reading) } else { None }
    }

    async fn figures(&self, view: Arc<View>) -> Option<Arc<Figures>> {
        let (mut kept, epoch) = (self.figures.lock().await, view.services.osd.maps.current().epoch);
        let last = match kept.clone() {
            Some((at, last)) if at.elapsed() < FIGURES_AGE_MAX && last.status.osd.epoch >= epoch => {
                return Some(last);
            }
            old => old.map(|(_, last)| last),
        };
        let Reading::Status(status) = self.read(Query::Status).await? else { return None };
        let Reading::Digest(digest) = self.read(Query::Digest).await? else { return None };
        let Reading::Versions(versions) = self.read(Query::Versions).await? else { return None };
        // It places every group.
        let compute =
            move || Figures::new(view.services.osd.maps.current(), status, versions, digest, last.as_deref());
        let figures = Arc::new(tokio::task::spawn_blocking(compute).await.ok()?);
        Some(kept.insert((Instant::now(), figures)).1.clone())
    }

    async fn new_session(&self, owner: &EntityName) -> Option<SessionId> {
        match self.call(Call::Change { once: None, request: Request::Session }).await? {
            Answer::Done { reply: Reply::Session { client }, .. } => Some(SessionId::new(client, owner)),
            _ => None,
        }
    }

    async fn greet(self: Arc<Self>, socket: TcpStream, addr: SocketAddr) -> Option<()> {
        if matches!(*self.state.borrow(), State::Off { has_keys: true }) {
            Greeting::new(socket, addr, Role::Monitor(Box::new(|_| Vec::new()))).advance().await;
            return None;
        }
        let view = self.view()?;
        let known = view.clone();
        let role = Role::Monitor(Box::new(move |name| known.services.osd.cephx_keys_of(name)));
        let mut greeting = Greeting::new(socket, addr, role);
        let Need::Grant { name, key, session } = greeting.advance().await? else { return None };
        let place = self.places.clone().try_acquire_owned().ok()?;
        let session = match session {
            Some(session) => session,
            None => self.new_session(&name).await?,
        };
        let client = Client { name, key, session, host: host_at(&view.services, addr.ip().to_canonical()) };
        let grant = view.grant(&client)?;
        greeting.grant(&grant);
        let (peer, inbound, outbound) = greeting.finish(MESSAGE_LEN_MAX).await?.open()?;
        let connection = client::Connection::new(self, peer, grant.secret, outbound);
        tokio::spawn(async move {
            connection.serve(inbound).await;
            drop(place);
        });
        Some(())
    }
}

impl View {
    fn grant<'a>(&self, client: &'a Client) -> Option<Grant<'a>> {
        let secret = self.services.osd.ticket_secret()?;
        Some(Grant { secret, client, now: cairn_net::clock::now().wall, entropy: random_bytes() })
    }
}
