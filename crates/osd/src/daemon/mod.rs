//! The OSD process: store, sockets and clocks around the core. It makes no decisions.
//!
//! | behaviour | file |
//! |---|---|
//! | creation, start and stop | here |
//! | events for the core, and its effects | `driver` |
//! | store requests and their results | `disk` |
//! | connections with clients and OSDs | `listener`, `link` |
//! | connections with Ceph clients | `ceph` |
//! | reports to the mgr | `reporter` |
//! | the key slots of an encrypted store | `keys` |
//! | stored maps, to rebuild lost monitors | `maps` |
//! | measurements of disk and network on request | `probe` |
//!
//! Everything except commits of the index runs on the runtime's single thread. The task that reads a frame hands it to
//! the core, and queues the core's messages at once.

mod ceph;
mod create;
mod disk;
mod driver;
mod entropy;
mod fairness;
mod journal;
mod keys;
mod link;
mod listener;
mod maps;
mod memory;
mod probe;
mod reporter;

pub use create::{CreateError, NewOsd, create, create_with_key};
pub use keys::Machine;
pub use memory::Memory;

use crate::core::{Config, LOG_BYTES_MIN, Setup, StopReason};
use crate::persist::{PersistError, load_host, look, superblock_op};
use cairn_mon_api::Need;
use cairn_mon_api::timing::UNANSWERED_MS;
use cairn_mon_client::{MonClient, Monitors, Wants};
use cairn_net::{BindError, Endpoint, Identity, Listen};
use cairn_store::device::file::QueueKind;
use cairn_store::keys::DiskKey;
use cairn_store::{LocalStore, OpenOptions, StoreError, Transaction};
use cairn_types::{EntityAddr, EntityName, Epoch, Fsid, OsdId};
use disk::StoreTask;
use driver::{Driver, Parts};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::io::{Interest, unix::AsyncFd};
use tokio::sync::{mpsc, oneshot};

/// Time that a stopping OSD gives its connections to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Limit of map batches that wait for the core.
const UPDATES_MAX: usize = 16;

/// Options of an OSD process.
#[derive(Clone, Debug)]
pub struct OsdOptions {
    /// Certificate of the OSD.
    pub identity: Identity,
    /// File or device on which [`create()`] has made the store.
    pub store: PathBuf,
    /// Options to open the store with.
    pub open: OpenOptions,
    /// Where to listen for clients; with port 0 the system chooses one.
    pub public: Listen,
    /// Where to listen for OSDs; with port 0 the system chooses one.
    pub cluster: Listen,
    /// Addresses of monitors to try first.
    pub monitors: Monitors,
    /// Time-outs and limits of the core.
    pub config: Config,
    /// Its machine. An OSD of `cairn up` has none.
    pub machine: Machine,
}

impl OsdOptions {
    /// Options with default settings, on loopback ports that the system chooses.
    pub fn new(identity: Identity, store: impl Into<PathBuf>, monitors: impl Into<Monitors>) -> OsdOptions {
        let any = Listen::from(SocketAddr::from(([127, 0, 0, 1], 0)));
        OsdOptions {
            identity,
            store: store.into(),
            // A group's log has no gaps: if one change is rejected, no later one may be stored.
            open: OpenOptions {
                stops_at_refusal: true,
                keeps_damage: true,
                read_cache_bytes: memory::READ_CACHE_BYTES,
                ..OpenOptions::default()
            },
            public: any,
            cluster: any,
            monitors: monitors.into(),
            config: Config::default(),
            machine: Machine::default(),
        }
    }
}

/// Reason why an OSD cannot start or has stopped.
#[derive(Debug, Error)]
pub enum OsdError {
    /// The certificate is not for an OSD.
    #[error("the certificate is of {name}; an OSD needs one of its own, such as osd.0")]
    NotAnOsd {
        /// Name in the certificate.
        name: EntityName,
    },
    /// The store belongs to another OSD or another cluster.
    #[error("the store {} is of {found} of cluster {found_fsid}, but the certificate is of {name} of cluster {fsid}", path.display())]
    OtherStore {
        /// File or device of the store.
        path: PathBuf,
        /// OSD that the store belongs to.
        found: OsdId,
        /// Cluster that the store belongs to.
        found_fsid: Fsid,
        /// Name in the certificate.
        name: EntityName,
        /// Cluster in the certificate.
        fsid: Fsid,
    },
    /// The store cannot be opened.
    #[error("{}: {}", path.display(), disk::last_words(source))]
    Store {
        /// File or device of the store.
        path: PathBuf,
        source: StoreError,
    },
    /// The store has an outdated format or was not created for an OSD: its log is too short.
    #[error(
        "the store {} has a log of {} MiB, but an OSD needs {} MiB: remove this OSD and make it anew on a device of at least {} MiB",
        path.display(), log_bytes >> 20, LOG_BYTES_MIN >> 20, (4 * LOG_BYTES_MIN) >> 20
    )]
    ShortLog {
        /// File or device of the store.
        path: PathBuf,
        /// Length of its log, bytes.
        log_bytes: u64,
    },
    /// The contents of the store are invalid.
    #[error("{}: {source}", path.display())]
    Contents {
        /// File or device of the store.
        path: PathBuf,
        /// Description of the problem.
        source: PersistError,
    },
    /// No socket could be opened.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The disk failed, or a change could not be stored. The OSD no longer acknowledges anything.
    #[error("the OSD stops: {why}")]
    Failed {
        /// Description of the failure.
        why: String,
    },
    /// The system provides no random numbers.
    #[error("cannot draw a number for this run: {0}")]
    Entropy(#[source] std::io::Error),
    /// The disk hangs without an error.
    #[error(
        "{}: the disk has not answered a request for {for_s} s, and told of no error; look at its cable, its controller and the \
         kernel's log (`dmesg`), then start the OSD again", path.display()
    )]
    DiskHangs {
        /// File or device of the store.
        path: PathBuf,
        /// Age of the oldest unanswered request, seconds.
        for_s: u64,
    },
    /// The core has stopped; see [`StopReason`].
    #[error(transparent)]
    Stopped(StopReason),
}

/// Runs an OSD until `stop` completes, the OSD is removed from the cluster, or it fails. Dropping the future
/// has the effect of killing the process. Needs a single-threaded runtime.
///
/// # Errors
/// Fails if the OSD cannot start, or stops without being asked to.
pub async fn run(options: OsdOptions, stop: impl Future<Output = ()>) -> Result<(), OsdError> {
    run_with_key(options, None, stop).await
}

/// As [`run`], also for a store whose key is sealed.
///
/// # Errors
/// As [`run`].
pub async fn run_with_key(
    options: OsdOptions,
    key: Option<&DiskKey>,
    stop: impl Future<Output = ()>,
) -> Result<(), OsdError> {
    let OsdOptions { identity, store: path, mut open, public, cluster, monitors, config, machine } = options;
    let name = identity.name().clone();
    let whoami = name.osd_id().ok_or_else(|| OsdError::NotAnOsd { name: name.clone() })?;
    open.cluster = Some(identity.fsid().0);
    let store_error = |source| OsdError::Store { path: path.clone(), source };
    let store_task = Arc::new(StoreTask::default());
    let mut store =
        LocalStore::open(&path, key, &open, QueueKind::Auto, store_task.clone()).map_err(store_error)?;
    let ring = watch_ring(&store)
        .map_err(|error| OsdError::Failed { why: format!("cannot watch io_uring: {error}") })?;
    let engine = store.engine();
    let (host, usage, log_bytes) = (load_host(engine), look(engine), engine.usage().log_bytes);
    if log_bytes < LOG_BYTES_MIN {
        return Err(OsdError::ShortLog { path, log_bytes });
    }
    let host = host.map_err(|source| match source {
        PersistError::Store(source) | PersistError::Read(cairn_store::ReadError::Store(source)) => {
            store_error(source)
        }
        source => OsdError::Contents { path: path.clone(), source },
    })?;
    let usage = usage.within(store.room_bytes());
    let mut superblock = host.superblock;
    if (superblock.fsid, superblock.whoami) != (identity.fsid(), whoami) {
        return Err(OsdError::OtherStore {
            path,
            found: superblock.whoami,
            found_fsid: superblock.fsid,
            name,
            fsid: identity.fsid(),
        });
    }
    let nonce =
        superblock.incarnations.begin(u32::from_ne_bytes(entropy::draw().map_err(OsdError::Entropy)?));
    // The incarnation must be durable before any other process learns of it.
    let begun = Transaction { ops: vec![superblock_op(&superblock)] };
    store.commit(begun).map_err(|error| OsdError::Failed { why: format!("its store failed: {error}") })?;
    let endpoint = |listen: Listen| {
        let mut net = cairn_net::Config::new(identity.clone(), None);
        net.listen = Some(listen.sockets());
        net.incarnation = nonce;
        net.tuning.close_timeout = CLOSE_TIMEOUT;
        net.tuning.unacknowledged_max = Duration::from_millis(UNANSWERED_MS);
        Endpoint::bind(net)
    };
    let public_end = Arc::new(endpoint(public).await?);
    let cluster_end = Arc::new(endpoint(cluster).await?);
    let addr = |end: &Endpoint, listen: Listen| EntityAddr { socket: listen.published_by(end), nonce };
    let setup = Setup {
        superblock,
        maps: host.maps,
        groups: host.groups,
        removing: host.removing,
        public: addr(&public_end, public),
        cluster: addr(&cluster_end, cluster),
        usage,
    };
    tracing::info!(osd = %whoami, public = %setup.public, cluster = %setup.cluster, "starting");
    let (updates_in, updates) = mpsc::channel(UPDATES_MAX);
    let mon = MonClient::start(cluster_end.clone(), monitors, updates_in);
    // The core sets the first epoch to subscribe to. The address of the mgr is needed from the start.
    let wants = Wants { mon_map: true, mgr_map: true, ..Wants::default() };
    mon.subscribe(wants);
    let (ended, end) = oneshot::channel();
    let handle = store.handle().clone();
    let sealing = keys::Sealer::run(
        keys::Sealer::new(whoami, store.engine().superblock(), key, handle, &path, machine),
        mon.clone(),
    );
    let parts = Parts {
        whoami,
        store,
        store_task,
        mon,
        cluster: cluster_end.clone(),
        public: public_end.clone(),
        writer: host.writer,
        wants,
    };
    let driver = Driver::new(parts, setup, config, ended).map_err(OsdError::Stopped)?;
    let tasks = driver.start(updates, ring);
    let result = tokio::select! {
        result = end => result,
        never = sealing => match never {},
        () = async { stop.await; driver.stop(); std::future::pending().await } => unreachable!("waits for ever"),
    };
    drop(tasks);
    if let Ok(Ok(StopReason::StoreHangs { for_ms })) = result {
        // Closing the store would wait for its disk.
        std::mem::forget(driver.shut());
        return Err(OsdError::DiskHangs { path, for_s: for_ms / 1_000 });
    }
    let result = match result {
        Ok(Ok(StopReason::Clean)) => Ok(()),
        Ok(Ok(reason)) => Err(OsdError::Stopped(reason)),
        Ok(Err(why)) => Err(OsdError::Failed { why }),
        Err(_) => Err(OsdError::Failed { why: "its driver is gone".into() }),
    };
    let store = driver.shut();
    drop(driver);
    tokio::join!(public_end.close(), cluster_end.close());
    let closed = tokio::task::spawn_blocking(move || store.map_or(Ok(()), LocalStore::close)).await;
    match (result, closed) {
        (Ok(()), Ok(Err(source))) => Err(OsdError::Store { path, source }),
        (result, _) => result,
    }
}

fn watch_ring(store: &LocalStore) -> std::io::Result<Option<AsyncFd<OwnedFd>>> {
    let Some(ring) = store.fd() else { return Ok(None) };
    // SAFETY: the descriptor is owned, so it stays open while it is registered.
    Ok(Some(unsafe { AsyncFd::register_with_interest(ring.try_clone_to_owned()?, Interest::READABLE) }?))
}

/// Subscription to every epoch of the OSD map after `have`.
fn wants_maps(wants: Wants, have: Epoch) -> Wants {
    Wants { osd_map: Some((have, Need::EveryEpoch)), ..wants }
}
