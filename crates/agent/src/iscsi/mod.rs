//! The iSCSI gateway of a machine. It follows the monitors' map: it listens on its portals, and serves the targets that
//! it owns, each on a thread and with a session of its own.
//!
//! It runs beside the mgr, with the certificate of the machine's client. Until iSCSI is enabled it only asks for that.

mod owned;
mod routes;

use anyhow::Context as _;
use cairn_admin::session::{Session, block_on, options_of};
use cairn_client::ClientOptions;
use cairn_conf::{DaemonConf, Layout};
use cairn_core::Steady;
use cairn_mon_api::DaemonNews;
use cairn_mon_api::iscsi::{BEACON_MS, Beacon, IscsiMap};
use cairn_mon_client::{MonClient, Monitors, Update, Wants};
use cairn_net::Endpoint;
use cairn_net::clock::{self, Alarm};
use cairn_types::{HostName, SocketAddrs};
use owned::Owned;
use routes::{Portal, Shared};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpSocket;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Time between two questions for the map, with and without portals.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Longest wait for the handover of all targets. The node agent kills a daemon after 10 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);
const BACKLOG: u32 = 1_024;

/// The thread of a gateway.
pub struct Running {
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
}

impl Running {
    /// Hands all targets over.
    pub async fn stop(self) {
        drop(self.stop);
        _ = timeout(STOP_TIMEOUT, self.ended).await;
    }
}

pub fn start(mgr: &DaemonConf) -> anyhow::Result<Running> {
    let dir = mgr.path.parent().and_then(Path::parent).context("a mgr is in the directory of a cluster")?;
    let (conf, name) = (Layout::new(dir).client_conf(), mgr.name.id().to_owned());
    let ((stop, stopped), (end, ended)) = (oneshot::channel(), oneshot::channel());
    let work = move || {
        if let Err(error) = block_on(run(&conf, &name, stopped)) {
            tracing::error!("this machine serves no iSCSI: {error:#}");
        }
        drop(end);
    };
    std::thread::Builder::new().name("iscsi".to_owned()).spawn(work).context("cannot start a thread")?;
    Ok(Running { stop, ended })
}

async fn run(conf: &Path, name: &str, mut stop: oneshot::Receiver<()>) -> anyhow::Result<()> {
    let (conf, mut session) = tokio::select! {
        started = Session::until_started(conf) => started,
        _ = &mut stop => return Ok(()),
    };
    let (answered, answered_at) = watch::channel(clock::now().steady);
    let mut gateway = Gateway {
        answered_at,
        shared: Arc::new(Shared::new(name.parse()?)),
        options: options_of(&conf)?,
        endpoint: cairn_admin::session::endpoint(&conf).await?.0,
        map: IscsiMap::default(),
        monitors: BTreeSet::new(),
        links: BTreeMap::new(),
        portals: BTreeMap::new(),
        owned: BTreeMap::new(),
        leaving: Vec::new(),
        is_stopping: false,
    };
    session.mon.subscribe(Wants { mon_map: true, ..Wants::default() });
    let (newest, mut maps) = watch::channel(IscsiMap::default());
    tokio::spawn(poll(session.mon.clone(), newest, answered));
    let mut alarm = Alarm::default();
    loop {
        tokio::select! {
            Ok(()) = maps.changed() => gateway.map = maps.borrow_and_update().clone(),
            Some(update) = session.updates.recv() => {
                let Update::MonMap(map) = update else { continue };
                gateway.monitors = map.mons.values().flat_map(|mon| &mon.addrs).map(|addr| addr.socket).collect();
            }
            () = alarm.sleep_until_round(Duration::from_millis(BEACON_MS)), if gateway.has_work() => {}
            _ = &mut stop => break,
        }
        gateway.follow();
    }
    gateway.is_stopping = true;
    gateway.follow();
    while gateway.owned.values().any(Owned::runs) {
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Monitors below level 4 know no subscription for this, but they refuse a query harmlessly.
async fn poll(mon: MonClient, newest: watch::Sender<IscsiMap>, answered: watch::Sender<Steady>) {
    let mut alarm = Alarm::default();
    loop {
        let known = newest.borrow().version;
        match mon.iscsi_to_serve(known).await {
            Ok(map) => {
                answered.send_replace(clock::now().steady);
                if let Some(map) = map {
                    newest.send_replace(map);
                }
            }
            Err(error) => tracing::debug!(%error, "cannot read the iSCSI targets"),
        }
        let is_enabled = !newest.borrow().portals.is_empty();
        alarm.sleep_until_round(if is_enabled { POLL_INTERVAL } else { IDLE_POLL_INTERVAL }).await;
    }
}

struct Gateway {
    shared: Arc<Shared>,
    options: ClientOptions,
    endpoint: Arc<Endpoint>,
    map: IscsiMap,
    /// When the monitors last answered the question for the map.
    answered_at: watch::Receiver<Steady>,
    monitors: BTreeSet<SocketAddrs>,
    /// Beacons go to each monitor: one that dies may take longer to be missed than a gateway may be silent.
    links: BTreeMap<SocketAddrs, MonClient>,
    /// The task of each portal, or why it cannot listen.
    portals: BTreeMap<SocketAddr, Result<JoinHandle<()>, String>>,
    owned: BTreeMap<String, Owned>,
    /// Targets that have another owner by now, until their threads have ended.
    leaving: Vec<Owned>,
    is_stopping: bool,
}

impl Gateway {
    fn name(&self) -> &HostName {
        &self.shared.name
    }

    fn has_work(&self) -> bool {
        self.map.portals.contains_key(self.name())
            || !self.owned.is_empty()
            || self.map.fenced.values().any(|gateway| gateway == self.name())
    }

    fn follow(&mut self) {
        self.follow_portals();
        self.follow_targets();
        self.shared.publish(&self.map, &self.owned);
        let has_work = self.has_work();
        self.links.retain(|addr, _| has_work && self.monitors.contains(addr));
        if !has_work {
            return;
        }
        let beacon = DaemonNews::Iscsi((self.name().clone(), Box::new(self.beacon())));
        for addr in &self.monitors {
            let start =
                || MonClient::start(self.endpoint.clone(), Monitors::fixed(vec![*addr]), mpsc::channel(1).0);
            self.links.entry(*addr).or_insert_with(start).tell(beacon.clone());
        }
    }

    fn follow_portals(&mut self) {
        let wanted =
            self.map.portals.get(self.name()).filter(|_| !self.is_stopping).cloned().unwrap_or_default();
        for (_, portal) in self.portals.extract_if(.., |address, _| !wanted.contains(address)) {
            portal.into_iter().for_each(|task| task.abort());
        }
        for address in wanted {
            if self.portals.get(&address).is_some_and(Result::is_ok) {
                continue;
            }
            let routes = Portal { shared: self.shared.clone(), address };
            let task =
                bind(address).map(|listener| tokio::spawn(cairn_gateway::iscsi::listen(listener, routes)));
            self.portals.insert(address, task.map_err(|error| error.to_string()));
        }
    }

    fn follow_targets(&mut self) {
        let listens = self.portals.values().any(Result::is_ok);
        let is_over = |name: &String, owned: &mut Owned| !owned.follow(self.map.targets.get(name), listens);
        self.leaving.extend(self.owned.extract_if(.., is_over).map(|(_, owned)| owned));
        self.leaving.retain(Owned::runs);
        let without_monitors_ms = clock::now().steady.ms_since(*self.answered_at.borrow());
        self.owned.values_mut().for_each(|owned| owned.follow_silence(without_monitors_ms));
        for (name, target) in self.map.targets.iter().filter(|_| listens) {
            if target.ownership.owner.as_ref() == Some(self.name()) && !self.owned.contains_key(name) {
                match Owned::start(self.options.clone(), name, target) {
                    Ok(owned) => _ = self.owned.insert(name.clone(), owned),
                    Err(error) => tracing::error!(name, %error, "cannot start the thread of an iSCSI target"),
                }
            }
        }
    }

    fn beacon(&self) -> Beacon {
        let mut ended: BTreeSet<_> = self
            .map
            .fenced
            .iter()
            .filter(|(_, gateway)| *gateway == self.name())
            .map(|(it, _)| *it)
            .collect();
        for session in
            self.owned.values().chain(&self.leaving).filter(|it| it.runs()).filter_map(Owned::session)
        {
            ended.remove(&session);
        }
        let mut beacon = Beacon {
            version: self.map.version,
            is_stopping: self.is_stopping,
            portals: self
                .portals
                .iter()
                .map(|(address, it)| (*address, it.as_ref().err().cloned()))
                .collect(),
            targets: self.owned.iter().map(|(name, owned)| (name.clone(), owned.served())).collect(),
            ended,
            ..Beacon::default()
        };
        self.shared.complete(&mut beacon);
        beacon
    }
}

fn bind(address: SocketAddr) -> std::io::Result<tokio::net::TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
