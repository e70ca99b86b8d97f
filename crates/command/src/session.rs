//! A command's session with the monitors.

use anyhow::Context as _;
use cairn_client::{Client, ClientOptions};
use cairn_conf::ClientConf;
use cairn_mon_api::Query;
use cairn_mon_api::schedules::Peer;
use cairn_mon_client::{CallError, MonClient, Monitors, Update};
use cairn_net::{Config, Endpoint, Identity};
use cairn_types::EntityName;
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Time between two attempts to start a session.
const START_INTERVAL: Duration = Duration::from_secs(10);
/// Most updates that wait to be received. The session pauses if there are more.
const UPDATES_MAX: usize = 64;

/// Longest time until the monitors answer a machine that has just started.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
const ANSWER_INTERVAL: Duration = Duration::from_millis(100);
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which a command's operation fails. A disk must wait for as long as it takes, but a user wants
/// an answer.
pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs an async command on this thread.
pub fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    let outcome = cairn_net::block_on(&runtime, work);
    // A thread may still be reading the standard input. Do not wait for it.
    runtime.shutdown_background();
    outcome
}

/// Milliseconds since 1970. The value grows from one start of a process to the next.
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// The monitors' addresses. They are read again from the configuration file if it changes, since some
/// commands run for days.
pub fn monitors(conf: &ClientConf) -> Monitors {
    let path = conf.path.clone();
    Monitors::new(conf.monitors.clone(), move || Some(ClientConf::load(&path).ok()?.monitors))
}

/// An endpoint for connections to the cluster of a configuration, and its name there.
pub async fn endpoint(conf: &ClientConf) -> anyhow::Result<(Arc<Endpoint>, EntityName)> {
    let identity = conf.load_identity()?;
    // Node agents and `cairn watch` run for longer than a certificate lasts.
    conf.identity.clone().follow(&identity);
    let name = identity.name().clone();
    let config = Config { incarnation: now_ms(), ..Config::new(identity, None) };
    Ok((Arc::new(Endpoint::bind(config).await?), name))
}

/// A session with the monitors, and the updates that they send.
pub struct Session {
    /// Client for calls to the monitors.
    pub mon: MonClient,
    /// Name by which the monitors know this process.
    pub name: EntityName,
    /// Updates to subscribed maps.
    pub updates: mpsc::Receiver<Update>,
    /// The user or token for whom this process serves the API.
    pub user: Option<String>,
}

impl Session {
    /// Starts a session with the cluster of a configuration. An unreachable cluster is noticed only at the
    /// first call.
    pub async fn start(conf: &ClientConf) -> anyhow::Result<Session> {
        let (endpoint, name) = endpoint(conf).await?;
        let (sender, updates) = mpsc::channel(UPDATES_MAX);
        let mon = MonClient::start(endpoint, monitors(conf), sender);
        Ok(Session { mon, name, updates, user: None })
    }

    /// Starts a session as soon as the configuration can be read. For daemons.
    pub async fn until_started(conf: &Path) -> (ClientConf, Session) {
        loop {
            let begun = async {
                let conf = ClientConf::load(conf)?;
                let session = Session::start(&conf).await?;
                anyhow::Ok((conf, session))
            };
            match begun.await {
                Ok(begun) => return begun,
                Err(error) => tracing::warn!("cannot start a session with the monitors: {error:#}"),
            }
            sleep(START_INTERVAL).await;
        }
    }

    /// Another handle for the same session, without its updates.
    pub fn share(&self) -> Session {
        Session {
            mon: self.mon.clone(),
            name: self.name.clone(),
            updates: mpsc::channel(1).1,
            user: self.user.clone(),
        }
    }

    /// A client for the same session with another timeout.
    pub fn impatient(&self, timeout: Duration) -> MonClient {
        self.mon.with_timeout(timeout)
    }
}

/// An error for a reply that does not match its request.
pub fn unexpected(answer: &impl std::fmt::Debug) -> anyhow::Error {
    CallError::unexpected(answer).into()
}

/// The identity of the client and the cluster of a configuration.
pub fn options_of(conf: &ClientConf) -> anyhow::Result<ClientOptions> {
    let identity = conf.load_identity()?;
    // A gateway may run for longer than its certificate lasts.
    conf.identity.clone().follow(&identity);
    Ok(ClientOptions { identity, monitors: monitors(conf) })
}

/// Connects to another cluster.
pub async fn connect(peer: &Peer) -> anyhow::Result<Client> {
    let identity = Identity::from_pem(&peer.ca_pem, &peer.cert_pem, &peer.key_pem.0)?;
    Ok(Client::connect(&ClientOptions { identity, monitors: peer.monitors.clone().into() }).await?)
}

/// Waits until the monitors have a quorum.
pub async fn wait_for_answer(conf: &ClientConf) -> anyhow::Result<Session> {
    let session = Session::start(conf).await?;
    let (impatient, until) = (session.impatient(QUERY_TIMEOUT), Instant::now() + ANSWER_TIMEOUT);
    loop {
        match impatient.read(Query::Version).await {
            Ok(_) => return Ok(session),
            Err(error) if Instant::now() > until => return Err(error.into()),
            Err(_) => sleep(ANSWER_INTERVAL).await,
        }
    }
}

/// Whether a configuration is laid out as `cairn auth create` does it. Other files are a machine's, or an operator's own.
fn is_standalone(conf: &ClientConf) -> bool {
    conf.identity.ca == conf.path.with_file_name("ca.pem")
}

/// Renews the certificate of a standalone client if it is due, or if the cluster has another CA.
pub async fn renew_certificate(conf: &ClientConf, mon: &MonClient) -> anyhow::Result<()> {
    if !is_standalone(conf) {
        return Ok(());
    }
    let nodes = mon.nodes().await?;
    // A cluster of `cairn up` has no agent that signs.
    if nodes.last_id == 0 {
        return Ok(());
    }
    let Some((_lock, trusted)) = conf.identity.begin_renewal()? else { return Ok(()) };
    let extended = cairn_node::authority::extend(&conf.load_identity()?, &trusted, &nodes).await?;
    conf.identity.trust(&extended.ca_pem, extended.cert_pem.as_deref())?;
    if let Some(cert_pem) = &extended.cert_pem {
        conf.identity.renew(cert_pem)?;
    }
    Ok(())
}

/// Writes the monitors' addresses to the configuration of a standalone client if it lacks one, so that the client
/// outlives the machines that it was given. The directory of a machine is left to its agent.
pub async fn remember_monitors(conf: &ClientConf, mon: &MonClient) -> anyhow::Result<()> {
    if !is_standalone(conf) {
        return Ok(());
    }
    let monitors: Vec<_> = mon.mon_map().await?.sockets().collect();
    if monitors.iter().any(|addr| !conf.monitors.contains(addr)) {
        conf.store_monitors(&monitors)?;
    }
    Ok(())
}

/// Longest wait for another cluster.
const PEER_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest wait for one operation while the images of a VM are checked.
pub const IMAGE_TIMEOUT: Duration = Duration::from_secs(3);

pub async fn reach(peer: &Peer) -> anyhow::Result<Client> {
    let connected = tokio::time::timeout(PEER_TIMEOUT, connect(peer))
        .await
        .context("the other cluster does not answer")?;
    // As text, so that nobody takes it for an error of this cluster's monitors.
    connected.map_err(|error| {
        anyhow::anyhow!("cannot connect to the other cluster: {}", crate::error::sentence(&error))
    })
}
