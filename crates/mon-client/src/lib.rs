//! Internal to cairn's daemons and commands, except for the items that `docs/reference/libraries.md` covers.
//!
//! Client side of the monitors, used by clients, OSDs and mgrs. A session keeps a connection to one monitor,
//! resends calls until they are answered, and receives maps.
//!
//! | behaviour | module |
//! |---|---|
//! | choice of the monitor, resends, new maps; without I/O | `core` |
//! | handle, connection and clock | `client` |
//! | queries with the type of their answer | `reads` |
//! | consoles of VMs | [`console`] |

mod client;
pub mod console;
pub mod core;
mod reads;

pub use client::{CALL_TIMEOUT, MonClient};

use cairn_mon_api::{MapBatch, Need, Task, TaskId};
use cairn_types::{Epoch, MgrMap, MonMap, SocketAddrs};
use cairn_wire::ErrorCode;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use thiserror::Error;

/// Reads the monitors' addresses from the configuration. `None` if it contains none.
type LookUp = Arc<dyn Fn() -> Option<Vec<SocketAddr>> + Send + Sync>;

/// The addresses at which a process looks for monitors.
#[derive(Clone)]
pub struct Monitors {
    addrs: Vec<SocketAddrs>,
    look_up: Option<LookUp>,
    is_fixed: bool,
}

impl Monitors {
    /// Creates a list that never changes. A session with a single monitor is for those who have one with each.
    pub fn fixed(addrs: Vec<SocketAddrs>) -> Monitors {
        Monitors { addrs, look_up: None, is_fixed: true }
    }

    /// Creates a list with initial addresses. `look_up` is called whenever no monitor is reachable: all of
    /// them may have been replaced while this process was disconnected, and its configuration updated. It may
    /// block on a disk.
    pub fn new(
        addrs: Vec<SocketAddr>,
        look_up: impl Fn() -> Option<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Monitors {
        Monitors { look_up: Some(Arc::new(look_up)), ..addrs.into() }
    }

    /// The initial addresses.
    pub fn addrs(&self) -> &[SocketAddrs] {
        &self.addrs
    }
}

impl From<Vec<SocketAddr>> for Monitors {
    fn from(addrs: Vec<SocketAddr>) -> Monitors {
        let addrs = addrs.into_iter().map(SocketAddrs::from).collect();
        Monitors { addrs, look_up: None, is_fixed: false }
    }
}

impl fmt::Debug for Monitors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.addrs)
    }
}

/// The maps and settings a process subscribes to. The session tracks the received versions itself, so this is
/// set only once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Wants {
    /// OSD maps newer than an epoch (0 if none was received yet).
    pub osd_map: Option<(Epoch, Need)>,
    /// Whether to receive monitor maps.
    pub mon_map: bool,
    /// Whether to receive mgr maps.
    pub mgr_map: bool,
    /// Whether to receive the settings for this process.
    pub config: bool,
    /// Whether to receive the open tasks of this process's machine.
    pub tasks: bool,
    /// Whether to learn whether there are VMs.
    pub vms: bool,
    /// Whether to receive the leases for VMs of this process's machine.
    pub lease: bool,
    /// Whether to learn of changed schedules.
    pub schedules: bool,
}

/// New data for a subscription made with [`Wants`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Update {
    /// Consecutive OSD maps. They either follow the previous ones or start with a full map.
    OsdMaps(MapBatch),
    /// A new monitor map.
    MonMap(MonMap),
    MgrMap(MgrMap),
    /// New settings for this process.
    Config {
        /// Version of all settings.
        version: u64,
        /// Values by option name. Options with their default value are left out.
        values: BTreeMap<String, String>,
    },
    /// All open tasks of this process's machine, after one of them changed.
    Tasks(Vec<(TaskId, Task)>),
    /// Whether there are VMs, after that changed. At first there are none.
    HasVms(bool),
    /// The lease for VMs of this process's machine.
    Lease(Box<cairn_ha::Answer>),
    /// The schedules have changed. At first there are none.
    Schedules,
}

/// The reason a call failed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum CallError {
    /// The monitors rejected the request. Nothing changed.
    #[error("{why}")]
    Refused {
        /// Reason for programs.
        code: ErrorCode,
        /// Reason for people, with the next step.
        why: String,
    },
    /// No connection to any monitor could be established.
    #[error("no monitor answers at {}: is the cluster running?{}", Addrs(monitors), Last(last))]
    Unreachable {
        /// The addresses that were tried.
        monitors: Vec<SocketAddrs>,
        /// Error of the last completed attempt, if any.
        last: Option<String>,
    },
    /// A monitor was reached, but the two sides reject each other. They belong to different clusters or
    /// incompatible releases.
    #[error("the monitors rejected this process: {why}")]
    TurnedAway {
        /// Error of the last attempt.
        why: String,
    },
    /// A monitor is connected, but no answer arrived in time.
    #[error(
        "the monitors did not agree within {waited_ms} ms: is a majority of them running, and does the network to them work? \
         A change may still happen"
    )]
    TimedOut {
        /// Time waited, in milliseconds.
        waited_ms: u64,
    },
    /// Too many calls are pending in this session.
    #[error("more than {most} calls to the monitors wait for an answer")]
    TooMany {
        /// Largest number of pending calls.
        most: usize,
    },
    /// The runtime in which the client was started has been shut down.
    #[error("the connection to the monitors was shut down with its runtime")]
    Closed,
    /// The answer does not match the call. The monitors then have a version that this program does not
    /// understand.
    #[error("unexpected reply from the monitors ('{what}'); use the same version of cairn on all machines")]
    Unexpected {
        /// Name of the answer.
        what: String,
    },
}

impl CallError {
    /// An error for an answer that does not match its call.
    pub fn unexpected(answer: &impl fmt::Debug) -> CallError {
        let text = format!("{answer:?}");
        CallError::Unexpected { what: text.split(['(', ' ', '{']).next().unwrap_or_default().to_owned() }
    }

    /// Returns the error code for programs, as RADOS would.
    pub fn code(&self) -> ErrorCode {
        match self {
            CallError::Refused { code, .. } => *code,
            CallError::Unreachable { .. } | CallError::TimedOut { .. } => ErrorCode::TIMEDOUT,
            CallError::TurnedAway { .. } | CallError::Unexpected { .. } => ErrorCode::PERM,
            CallError::TooMany { .. } => ErrorCode::BUSY,
            CallError::Closed => ErrorCode::CANCELED,
        }
    }
}

struct Addrs<'a>(&'a [SocketAddrs]);

impl fmt::Display for Addrs<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, addr) in self.0.iter().enumerate() {
            write!(f, "{}{addr}", if n == 0 { "" } else { ", " })?;
        }
        Ok(())
    }
}

struct Last<'a>(&'a Option<String>);

impl fmt::Display for Last<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.as_ref().map_or(Ok(()), |last| write!(f, " ({last})"))
    }
}
