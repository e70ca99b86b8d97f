//! Mgr process: sockets and clocks around [`Mgr`]. The only decisions made here concern access control.

use crate::consoles::{Consoles, Sockets, Wanted};
use crate::core::{Effect, Event, Mgr, Overview, Planned};
use crate::metrics;
use crate::recorder::{self, Question};
use crate::{ImageCall, exporter, http, notices};
use cairn_core::Core;
use cairn_mon_api::{DaemonNews, Need, NodeId, NodeStatus, Query, REPORTS_PER_ANSWER, Reading, Request};
use cairn_mon_client::console::send;
use cairn_mon_client::{CallError, MonClient, Monitors, Update, Wants};
use cairn_net::clock::Alarm;
use cairn_net::{BindError, Config, Connection, Delivery, Endpoint, Identity, Incoming, Listen, Receive};
use cairn_types::{
    ClusterLoad, EntityAddr, EntityKind, EntityName, Epoch, ImageKey, KeyHash, OsdId, OsdMap,
    OsdMapIncremental, OsdReport, Rights,
};
use cairn_wire::console::ConsoleReply;
use cairn_wire::handshake::RefusalCode;
use cairn_wire::{Frame, GoodbyeReason, MessageError};
use hyper::service::service_fn;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Received frames from all OSDs that may wait to be processed. Beyond that, their connections are not read.
const INBOX_FRAMES: usize = 256;
/// Questions for figures that may wait to be answered.
const QUESTIONS: usize = 8;
/// Peers that read figures at the same time. The connections of others are closed.
const READERS_MAX: usize = 64;
/// Peers whose rights are being asked of the monitors. The connections of others are closed.
const STRANGERS_MAX: usize = 16;
/// Updates from the monitors that may wait to be processed.
const UPDATES: usize = 16;
/// Answers from the monitors that may wait to be processed. Only one query is pending at a time.
const ANSWERS: usize = 1;
/// Longest wait for the question of a peer that has connected.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a query to the monitors.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// Delay before the monitors are asked for a session number again.
const SESSION_RETRY: Duration = Duration::from_millis(500);
/// Time a stopping mgr waits for its connections to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A function that decodes an OSD's report. The message is defined in the OSD's crate, which this crate does
/// not otherwise need.
pub type ReadReport = fn(&Frame) -> Result<OsdReport, MessageError>;

/// Settings of a mgr process.
#[derive(Clone, Debug)]
pub struct MgrOptions {
    /// Certificate and name of the mgr, such as `mgr.a`.
    pub identity: Identity,
    /// Where OSDs connect.
    pub listen: Listen,
    /// Address on which Prometheus reads the metrics, over unencrypted HTTP. Anyone who can reach it can read
    /// them.
    pub prometheus_listen: Option<SocketAddr>,
    /// Addresses of the monitors.
    pub monitors: Monitors,
    /// Decodes the reports of OSDs.
    pub read_report: ReadReport,
    /// File that keeps the figures over time while the mgr is restarted. `notices.json` is kept beside it.
    pub figures: Option<PathBuf>,
    /// Consoles of the VMs on this machine.
    pub consoles: Option<Sockets>,
}

/// The reason a mgr cannot run.
#[derive(Debug, thiserror::Error)]
pub enum MgrError {
    /// The certificate does not belong to a mgr.
    #[error("the certificate belongs to {name}, which is not a mgr; use the certificate of mgr.NAME")]
    NotAMgr {
        /// Name in the certificate.
        name: EntityName,
    },
    /// The mgr cannot listen for OSDs.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The mgr cannot listen for Prometheus.
    #[error("cannot listen for Prometheus on {addr}: {source}")]
    Prometheus {
        /// The configured address.
        addr: SocketAddr,
        /// Error from the operating system.
        source: io::Error,
    },
}

/// Runs a mgr until `stop` completes. Needs a single-threaded runtime.
pub async fn run(options: MgrOptions, stop: impl Future<Output = ()>) -> Result<(), MgrError> {
    run_with_images(options, mpsc::channel(1).0, stop).await
}

/// As [`run`], but hands what needs access to images to `calls` instead of doing without.
pub async fn run_with_images(
    options: MgrOptions,
    calls: mpsc::Sender<ImageCall>,
    stop: impl Future<Output = ()>,
) -> Result<(), MgrError> {
    let (name, fsid) = (options.identity.name().clone(), options.identity.fsid());
    if name.kind() != EntityKind::Mgr {
        return Err(MgrError::NotAMgr { name });
    }
    let page = match options.prometheus_listen {
        Some(addr) => {
            let bound = TcpListener::bind(addr).await;
            Some(bound.map_err(|source| MgrError::Prometheus { addr, source })?)
        }
        None => None,
    };
    let listen = Some(options.listen.sockets());
    let endpoint = Arc::new(Endpoint::bind(Config { listen, ..Config::new(options.identity, None) }).await?);
    let socket = options.listen.published_by(&endpoint);
    let (updates, news) = mpsc::channel(UPDATES);
    let monitors = MonClient::start(endpoint.clone(), options.monitors, updates);
    // It must not wait for a session, which only a quorum gives. It ends with this function.
    let mut quorum = JoinSet::new();
    let kept = options.figures.as_ref().map(|path| path.with_file_name("notices.json"));
    quorum.spawn(notices::quorum::run(monitors.clone(), fsid, name.clone(), kept));
    let mut stop = pin!(stop);
    // Use a session number as the incarnation: it always increases, while a clock may be set back.
    let nonce = tokio::select! {
        () = &mut stop => return Ok(()),
        session = session(&monitors) => session,
    };
    let mgr = Mgr::new(name.id(), EntityAddr { socket, nonce });
    let (newest, watched) = watch::channel(None);
    let notices = tokio::spawn(notices::run(monitors.clone(), name.id().to_owned(), watched));
    let (questions, asked) = mpsc::channel(QUESTIONS);
    let (maps, newest_maps) = watch::channel(None);
    quorum.spawn(crate::known::keep(options.figures.clone(), newest_maps));
    let recorder = tokio::spawn(recorder::run(monitors.clone(), options.figures, asked));
    let (ceph_since, mut ceph) = (watch::Sender::new(None), JoinSet::new());
    let load = watch::Sender::new(None);
    ceph.spawn(crate::ceph::run(
        endpoint.clone(),
        monitors.clone(),
        ceph_since.subscribe(),
        load.subscribe(),
        calls.clone(),
    ));
    let read_report = options.read_report;
    let (osds, consoles) = (BTreeMap::new(), Consoles::new(options.consoles));
    let driver = Driver {
        mgr,
        monitors,
        newest,
        ceph_since,
        osds,
        read_report,
        questions,
        consoles,
        rounds: JoinSet::new(),
        load,
        maps,
        calls,
        lookups: JoinSet::new(),
    };
    driver.run(&endpoint, news, page, stop).await;
    notices.abort();
    ceph.shutdown().await;
    // It writes its file.
    let _ = timeout(CLOSE_TIMEOUT, recorder).await;
    let _ = timeout(CLOSE_TIMEOUT, endpoint.close()).await;
    Ok(())
}

/// Returns a number that no earlier incarnation of any daemon has used. Waits until the monitors answer.
async fn session(monitors: &MonClient) -> u64 {
    loop {
        match monitors.session().await {
            Ok(session) => return session,
            Err(error) => tracing::warn!(%error, "the monitors do not answer; retrying"),
        }
        tokio::time::sleep(SESSION_RETRY).await;
    }
}

struct Driver {
    mgr: Mgr,
    monitors: MonClient,
    /// The overview of the cluster, for notices.
    newest: watch::Sender<Option<Arc<Overview>>>,
    ceph_since: watch::Sender<Option<Epoch>>,
    /// One connection per OSD. A new connection replaces the previous one.
    osds: BTreeMap<OsdId, Connection>,
    read_report: ReadReport,
    /// To the recorder of figures.
    questions: mpsc::Sender<Question>,
    consoles: Consoles,
    /// The running round of the balancer.
    rounds: JoinSet<Planned>,
    load: watch::Sender<Option<(OsdMap, ClusterLoad)>>,
    maps: watch::Sender<Option<(cairn_types::MgrMap, OsdMap)>>,
    calls: mpsc::Sender<ImageCall>,
    /// Lookups of the names of images.
    lookups: JoinSet<Option<Vec<(ImageKey, String)>>>,
}

impl Driver {
    async fn run(
        mut self,
        endpoint: &Endpoint,
        mut news: mpsc::Receiver<Update>,
        page: Option<TcpListener>,
        stop: impl Future<Output = ()>,
    ) {
        self.subscribe(Epoch(0));
        let (inbox, mut frames) = mpsc::channel(INBOX_FRAMES);
        let (answer, mut answers) = mpsc::channel(ANSWERS);
        let (writer, mut pages) = mpsc::channel(1);
        // Handshakes run in the background, so a slow OSD delays nobody. The endpoint limits their number.
        let mut greetings = JoinSet::new();
        let mut readers = JoinSet::new();
        let mut strangers = JoinSet::new();
        let mut stop = pin!(stop);
        let mut serving = pin!(async {
            match page {
                Some(listener) => {
                    let answer = move |asked| {
                        let answered = exporter::answer(asked, writer.clone());
                        async move { Ok(answered.await) }
                    };
                    http::serve(listener, http::Security::None, service_fn(answer)).await
                }
                None => std::future::pending().await,
            }
        });
        let mut alarm = Alarm::default();
        loop {
            tokio::select! {
                () = &mut stop => break,
                () = &mut serving => {}
                Some(incoming) = endpoint.accept() => {
                    if !self.is_stranger(&incoming) {
                        self.greet(incoming, endpoint, &inbox, &mut greetings, &mut readers);
                    } else if strangers.len() < STRANGERS_MAX {
                        let monitors = self.monitors.with_timeout(QUERY_TIMEOUT);
                        strangers.spawn(async move { (incoming, monitors.osd_map().await) });
                    }
                }
                Some(Ok((incoming, map))) = strangers.join_next() => match map {
                    Ok(map) => {
                        self.take_osd_maps(Some(map), Vec::new(), &answer);
                        self.greet(incoming, endpoint, &inbox, &mut greetings, &mut readers);
                    }
                    Err(error) => {
                        let text = format!("the mgr cannot look up the rights of {}: {error}", incoming.name());
                        greetings.spawn(async {
                            incoming.refuse(RefusalCode::BUSY, text).await;
                            None
                        });
                    }
                },
                Some(_) = readers.join_next() => {}
                Some(greeted) = greetings.join_next() => {
                    if let Ok(Some((osd, connection))) = greeted {
                        self.admitted(osd, connection);
                    }
                }
                Some(delivery) = frames.recv() => self.take(delivery, &answer),
                Some(update) = news.recv() => match update {
                    Update::MgrMap(map) => self.handle(Event::MgrMap(map), &answer),
                    Update::OsdMaps(batch) => self.take_osd_maps(batch.full, batch.increments, &answer),
                    Update::Config { values, .. } => self.handle(Event::Config(values), &answer),
                    Update::MonMap(_) | Update::Tasks(_) | Update::HasVms(_) | Update::Lease(_)
                    | Update::Schedules => {}
                },
                Some(round) = self.rounds.join_next() => match round {
                    Ok(planned) => self.handle(Event::Planned(Box::new(planned)), &answer),
                    Err(error) => std::panic::resume_unwind(error.into_panic()),
                },
                Some(found) = self.lookups.join_next() => {
                    self.handle(Event::ImageNames(found.ok().flatten().unwrap_or_default()), &answer);
                }
                Some(overview) = answers.recv() => self.handle(Event::Overview(overview), &answer),
                Some(page) = pages.recv() => {
                    let page: tokio::sync::oneshot::Sender<String> = page;
                    // The HTTP client may have disconnected.
                    let _ = page.send(metrics::render(&self.mgr, cairn_net::clock::now()));
                }
                () = alarm.sleep_until(self.mgr.next_wakeup()) => self.handle(Mgr::tick(), &answer),
            }
        }
    }

    fn subscribe(&self, have: Epoch) {
        self.monitors.subscribe(Wants {
            osd_map: Some((have, Need::Newest)),
            mgr_map: true,
            config: true,
            ..Wants::default()
        });
    }

    /// The rights of a peer that is no OSD.
    fn rights(&self, name: &EntityName, key: &KeyHash) -> Option<&Rights> {
        self.mgr.osd_map().filter(|_| name.kind() != EntityKind::Osd)?.rights(name, key)
    }

    /// Whether only the monitors can tell a peer's rights: this mgr has just started, or the key may be newer
    /// than its map.
    fn is_stranger(&self, incoming: &Incoming) -> bool {
        incoming.name().kind() != EntityKind::Osd && self.rights(incoming.name(), &incoming.key()).is_none()
    }

    fn greet(
        &self,
        incoming: Incoming,
        endpoint: &Endpoint,
        inbox: &mpsc::Sender<Delivery>,
        greetings: &mut JoinSet<Option<(OsdId, Connection)>>,
        readers: &mut JoinSet<()>,
    ) {
        let rights = self.rights(incoming.name(), &incoming.key());
        if !rights.is_some_and(may_read) {
            greetings.spawn(admit(incoming, inbox.clone()));
        } else if readers.len() < READERS_MAX {
            let consoles = rights.is_some_and(Rights::is_operator).then(|| self.consoles.clone());
            let serving = serve_reader(incoming, self.questions.clone(), consoles);
            match endpoint.background() {
                Some(there) => readers.spawn_on(serving, &there),
                None => readers.spawn(serving),
            };
        }
    }

    fn take_osd_maps(
        &mut self,
        full: Option<OsdMap>,
        increments: Vec<OsdMapIncremental>,
        answer: &mpsc::Sender<Arc<Overview>>,
    ) {
        self.handle(Event::OsdMaps { full, increments }, answer);
        self.consoles.end_unless(|connection| {
            let peer = connection.peer();
            self.rights(&peer.name, &peer.key).is_some_and(Rights::is_operator)
        });
    }

    fn admitted(&mut self, osd: OsdId, connection: Connection) {
        // The connection may have closed already.
        if connection.close_reason().is_none()
            && let Some(old) = self.osds.insert(osd, connection)
        {
            old.abort();
        }
    }

    fn take(&mut self, delivery: Delivery, answer: &mpsc::Sender<Arc<Overview>>) {
        match delivery {
            Delivery::Frame { connection, frame, .. } => {
                let Some(from) = osd_of(&connection.peer().name) else { return connection.abort() };
                match (self.read_report)(&frame) {
                    Ok(report) => self.handle(Event::Report { from, report: Box::new(report) }, answer),
                    Err(error) => {
                        tracing::warn!(osd = from.0, %error, "invalid report from an OSD");
                        connection.abort();
                    }
                }
            }
            Delivery::Closed { connection, .. } => self.osds.retain(|_, known| !known.same(&connection)),
        }
    }

    fn handle(&mut self, event: Event, answer: &mpsc::Sender<Arc<Overview>>) {
        let mut effects = Vec::new();
        let is_map = matches!(event, Event::MgrMap(_) | Event::OsdMaps { .. });
        self.mgr.handle(cairn_net::clock::now(), event, &mut effects);
        if is_map {
            self.maps.send_replace(self.mgr.osd_map().map(|map| (self.mgr.mgr_map().clone(), map.clone())));
        }
        self.newest.send_replace(self.mgr.overview().cloned());
        self.ceph_since.send_replace(self.mgr.osd_map().and_then(|map| map.ceph_since));
        for effect in effects {
            match effect {
                Effect::Beacon => self
                    .monitors
                    .tell(DaemonNews::MgrBeacon { name: self.mgr.name().to_owned(), addr: self.mgr.addr() }),
                Effect::Digest(digest) => {
                    self.load.send_replace(self.mgr.osd_map().map(|map| (map.clone(), digest.load.clone())));
                    let mgr = self.mgr.name().to_owned();
                    self.monitors.tell(DaemonNews::Digest { mgr, digest });
                }
                Effect::AskOverview => self.ask_overview(answer),
                Effect::Request(request) => self.request(request),
                Effect::Plan(round) => drop(self.rounds.spawn_blocking(|| round.run())),
                Effect::NameImages(images) => {
                    let (calls, (reply, names)) = (self.calls.clone(), tokio::sync::oneshot::channel());
                    let lookup = async move {
                        calls.send(ImageCall::Names(images, reply)).await.ok()?;
                        names.await.ok()
                    };
                    self.lookups.spawn(async { timeout(QUERY_TIMEOUT, lookup).await.ok()? });
                }
                Effect::AskOsdMap => self.subscribe(Epoch(0)),
                Effect::Rejected(why) => tracing::debug!(%why, "report rejected"),
            }
        }
    }

    /// Sends a request in the background. The timeout bounds how many are pending.
    fn request(&self, request: Request) {
        let monitors = self.monitors.with_timeout(QUERY_TIMEOUT);
        if let Request::Pool(change) = &request {
            tracing::info!(?change, "the autoscaler changes a pool");
        }
        tokio::spawn(async move {
            let action = request.action();
            if let Err(error) = monitors.change(request).await {
                tracing::info!(%error, "cannot {action}; the next round plans again");
            }
        });
    }

    /// Requests an overview from the monitors in the background. Does nothing if a request is pending.
    fn ask_overview(&self, answer: &mpsc::Sender<Arc<Overview>>) {
        let Ok(place) = answer.clone().try_reserve_owned() else { return };
        let monitors = self.monitors.with_timeout(QUERY_TIMEOUT);
        tokio::spawn(async move {
            match overview(&monitors).await {
                Ok(overview) => drop(place.send(Arc::new(overview))),
                Err(error) => tracing::debug!(%error, "cannot read the state of the cluster"),
            }
        });
    }
}

/// Asks the monitors a question that has this kind of answer.
macro_rules! read {
    ($monitors:expr, $query:expr, $Answer:ident) => {
        match $monitors.read($query).await? {
            Reading::$Answer(reading) => reading,
            // The monitors answer a query with the reading of the same name.
            _ => return Err(CallError::Closed),
        }
    };
}

async fn overview(monitors: &MonClient) -> Result<Overview, CallError> {
    let mut reports: Vec<NodeStatus> = Vec::new();
    loop {
        let last = reports.last().map_or(NodeId(0), |node| node.id);
        let some = read!(monitors, Query::NodeStatus(last), NodeStatus);
        let is_end = some.len() < REPORTS_PER_ANSWER;
        reports.extend(some);
        if is_end {
            break;
        }
    }
    Ok(Overview {
        status: read!(monitors, Query::Status, Status),
        mons: read!(monitors, Query::MonMap, MonMap),
        nodes: read!(monitors, Query::Nodes, Nodes),
        reports,
        stop_checks: read!(monitors, Query::NodeStopChecks, NodeStopChecks),
        vms: read!(monitors, Query::Vms, Vms),
        schedules: read!(monitors, Query::Schedules, Schedules),
        tasks: read!(monitors, Query::Tasks(None), Tasks),
        history: monitors.history(None).await?,
    })
}

/// Whether somebody may read the figures.
fn may_read(rights: &Rights) -> bool {
    !matches!(rights, Rights::Hypervisor { .. })
}

/// Answers one question of a peer that may read, or shows it a console.
async fn serve_reader(incoming: Incoming, questions: mpsc::Sender<Question>, consoles: Option<Consoles>) {
    let (inbox, mut frames) = mpsc::channel(1);
    let Ok(connection) = incoming.accept(Receive::Channel(inbox)).await else { return };
    if let Ok(Some(Delivery::Frame { frame, .. })) = timeout(QUESTION_TIMEOUT, frames.recv()).await {
        let wanted = frame.message().map(Wanted::Vm).or_else(|_| frame.message().map(Wanted::Host));
        match (frame.message(), wanted, consoles) {
            (Ok(request), _, _) => recorder::answer(&connection, &mut frames, request, &questions).await,
            (_, Ok(request), Some(consoles)) => consoles.show(&request, &connection, &mut frames).await,
            (_, Ok(_), None) => {
                let failure = Some("your certificate may only read".to_owned());
                let _ = send(&connection, &ConsoleReply { failure }).await;
            }
            _ => {}
        }
    }
    connection.close(GoodbyeReason::Done);
}

/// Accepts connections from OSDs that report, and rejects all others.
async fn admit(incoming: Incoming, inbox: mpsc::Sender<Delivery>) -> Option<(OsdId, Connection)> {
    let Some(osd) = osd_of(incoming.name()) else {
        let text = format!("{} rejected: it may not read the metrics of a mgr", incoming.name());
        incoming.refuse(RefusalCode::IDENTITY, text).await;
        return None;
    };
    let accepted = incoming.accept(Receive::Channel(inbox)).await;
    accepted
        .inspect_err(|reason| tracing::debug!(?osd, %reason, "connection attempt of an OSD failed"))
        .ok()
        .map(|connection| (osd, connection))
}

fn osd_of(name: &EntityName) -> Option<OsdId> {
    name.id().parse().ok().filter(|_| name.kind() == EntityKind::Osd).map(OsdId)
}
