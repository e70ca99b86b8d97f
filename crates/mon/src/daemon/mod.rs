//! Monitor process: files, sockets and clocks around [`Monitor`]. The only decisions made here concern access
//! control.
//!
//! | behaviour | module |
//! |---|---|
//! | log and checkpoints on disk, and the threads that write them | `storage` |
//! | access control | `access` |
//! | connections to the other monitors | `peers` |
//! | queues for incoming frames | `inbox` |
//! | connections of clients and daemons: calls, subscriptions | `callers` |
//! | connections of Ceph's clients | `ceph` |
//! | main loop | `driver` |

mod access;
mod callers;
mod ceph;
mod driver;
mod inbox;
mod peers;
mod storage;

pub use callers::MAX_CONNECTIONS;
pub use storage::{Damage, MonIdentity, StorageError};

use crate::monitor::{Checkpoint, Fault, Monitor, RestoreError, Setup};
use crate::service::{ClusterState, Genesis};
use cairn_net::{BindError, Config, Endpoint, Identity, Listen, random_u64};
use cairn_paxos::{DurableState, Timing, TimingError};
use cairn_types::{EntityKind, EntityName, Fsid, MonMap};
use driver::Driver;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use storage::{Opened, Storage};
use thiserror::Error;

/// Time a stopping monitor waits for its connections to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Initial data for a new monitor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Seed {
    /// A founding monitor of a new cluster. The value must be the same for all founding monitors.
    Founding(Genesis),
    /// The only monitor of a cluster whose monitors were lost.
    Rebuilt(Box<ClusterState>),
    /// A monitor that joins an existing cluster. The monitor map must contain it.
    Joining(MonMap),
}

/// Settings of a monitor process.
#[derive(Clone, Debug)]
pub struct MonOptions {
    /// Certificate and name of the monitor.
    pub identity: Identity,
    /// Directory with the files written by [`create`].
    pub data_dir: PathBuf,
    /// Where to listen. The monitor map gets the published addresses if it has others.
    pub listen: Listen,
    /// Durations of the replicated log. They must be the same at all monitors.
    pub timing: Timing,
    /// Addresses at which other monitors may be, if all have moved since the map was made.
    pub hints: Vec<SocketAddr>,
}

impl MonOptions {
    /// Creates options with the default durations.
    pub fn new(identity: Identity, data_dir: impl Into<PathBuf>, listen: impl Into<Listen>) -> MonOptions {
        MonOptions {
            identity,
            data_dir: data_dir.into(),
            listen: listen.into(),
            timing: Timing::default(),
            hints: Vec::new(),
        }
    }
}

/// The reason a monitor cannot be created or run.
#[derive(Debug, Error)]
pub enum MonError {
    /// The monitor's files cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The monitor cannot listen on its address.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The monitor's files hold an invalid state.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The durations of the replicated log are invalid.
    #[error(transparent)]
    Timing(#[from] TimingError),
    /// The name is not a monitor's, or is missing in the monitor map.
    #[error("{name} is not one of the monitors it is to be made from")]
    NotInMap {
        /// The name in question.
        name: EntityName,
    },
    /// The certificate does not match the monitor in the data directory.
    #[error("{} has {found} of cluster {found_fsid}, but the certificate is of {name} of cluster {fsid}", dir.display())]
    WrongIdentity {
        /// Data directory of the monitor.
        dir: PathBuf,
        /// Monitor that owns the files.
        found: EntityName,
        /// Cluster of that monitor.
        found_fsid: Fsid,
        /// Name in the certificate.
        name: EntityName,
        /// Cluster in the certificate.
        fsid: Fsid,
    },
    /// A storage thread cannot be started.
    #[error("cannot start a thread: {0}")]
    Thread(#[source] io::Error),
    /// The monitor stopped permanently.
    #[error(transparent)]
    Stopped(#[from] Fault),
}

/// Creates the files of the monitor `name` in `data_dir`, which must not contain a monitor.
pub fn create(data_dir: &Path, name: &EntityName, seed: Seed) -> Result<(), MonError> {
    let (mon_map, state) = match seed {
        Seed::Founding(genesis) => {
            let state = ClusterState::new(genesis);
            (state.mon_map().clone(), Some(state))
        }
        Seed::Rebuilt(state) => (state.mon_map().clone(), Some(*state)),
        Seed::Joining(map) => (map, None),
    };
    let known = mon_map.peers().find(|(known, _)| name.kind() == EntityKind::Mon && *known == name.id());
    let id = known.ok_or_else(|| MonError::NotInMap { name: name.clone() })?.1.id;
    let (log, checkpoint): (DurableState, Option<Checkpoint>) = match state {
        Some(state) => {
            let setup = Setup::with_state(id, 0, Timing::default(), &state)?;
            (setup.log, setup.checkpoint)
        }
        None => (DurableState::joining(), None),
    };
    let identity = MonIdentity { fsid: mon_map.fsid, name: name.clone(), id, mon_map };
    Ok(Storage::create(data_dir, identity, log, checkpoint.as_ref())?)
}

/// Runs a monitor until `stop` completes or the monitor is removed from the cluster. Dropping the future has
/// the same effect as killing the process. Needs a single-threaded runtime.
pub async fn run(options: MonOptions, stop: impl Future<Output = ()>) -> Result<(), MonError> {
    let MonOptions { identity, data_dir, listen, timing, hints } = options;
    timing.check()?;
    let Opened { storage, identity: own, log, checkpoint } = Storage::open(&data_dir)?;
    if (own.fsid, &own.name) != (identity.fsid(), identity.name()) {
        return Err(MonError::WrongIdentity {
            dir: data_dir,
            found: own.name,
            found_fsid: own.fsid,
            name: identity.name().clone(),
            fsid: identity.fsid(),
        });
    }
    let config =
        Config { incarnation: random_u64(), listen: Some(listen.sockets()), ..Config::new(identity, None) };
    let endpoint = Arc::new(Endpoint::bind(config).await?);
    let mon_map = own.mon_map.clone();
    let setup = Setup {
        id: own.id,
        incarnation: random_u64(),
        timing,
        log,
        checkpoint,
        mon_map,
        listen: Some(listen.published),
    };
    let monitor = Monitor::start(setup, cairn_net::clock::now())?;
    let ended = Driver::new(monitor, &own, endpoint.clone(), storage, hints)?.run(stop).await;
    // From here on another process may use the files.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, endpoint.close()).await;
    ended
}
