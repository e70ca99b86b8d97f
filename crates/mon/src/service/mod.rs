//! Cluster services of the monitors, built on the replicated log and without I/O. `docs/internals/monitors.md` gives an
//! overview.
//!
//! The leader adds each [`Request`](cairn_mon_api::Request) to a [`Draft`] based on its [`ClusterState`]. The
//! draft rejects the request or includes it in a [`Transaction`]. The log orders the transactions, and
//! [`ClusterState::apply`] applies them in the same way on every monitor. [`watch::Watch`] holds data that
//! only the leader has, such as failure reports. It creates requests from reports and timeouts.
//!
//! | behaviour | module |
//! |---|---|
//! | what a service is, and the list of all | `services` |
//! | OSDs, pools, placement groups, CRUSH map | `osd` |
//! | monitor map | `mon` |
//! | mgr map | `mgr` |
//! | settings | `config` |
//! | entities that may connect | `auth` |
//! | machines | `nodes` |
//! | work for machines | `tasks` |
//! | VMs | `vms` |
//! | notices by mail and webhook | `notices` |
//! | schedules of snapshots | `schedules` |
//! | the cluster log | `log` |
//! | what follows a rename or a removal in other services | `references` |
//! | which clients are alive | `sessions` |
//! | cluster state and its hash | `state`, `canonical` |
//! | transactions and their construction from requests | `transaction`, `draft` |
//! | repeated requests | `remembered` |
//! | what only the leader keeps | `watch` |
//! | a state from the OSDs' maps, if all monitors are lost | `rebuild` |
//! | health, status | `health`, `status` |
//! | whether machines and OSDs may be stopped | `stop` |
//! | builds, and whether the level may rise | `versions` |
//! | timeouts and ratios; limits | `timing`; `limits` |

mod activity;
mod auth;
mod canonical;
mod config;
mod draft;
pub mod health;
pub mod iscsi;
pub mod limits;
pub mod log;
mod mgr;
mod mon;
pub mod nodes;
mod notices;
pub mod osd;
pub mod paths;
mod provider;
mod rebuild;
mod references;
mod refusal;
mod remembered;
mod schedules;
mod services;
pub mod sessions;
mod state;
pub mod status;
pub mod stop;
mod tasks;
pub mod timing;
mod transaction;
mod users;
pub mod versions;
pub mod vms;
pub mod watch;

pub use draft::Draft;
pub use rebuild::{Heir, RebuildError, Remains};
pub use refusal::Refusal;
pub use remembered::{Rejection, Remembered};
pub use services::{Change, Service, Services};
pub use state::{ClusterState, Genesis};
pub use transaction::{ApplyError, Transaction};

use draft::clip;
