//! Internal to the tests of cairn's daemons; not a library for other programs.
//!
//! Simulation of a whole cluster from one seed.
//!
//! The project's real cores run in one thread under virtual time. Network, clocks, disks and power are
//! simulated, and all randomness comes from one seed. A seed and a commit are enough to reproduce a failure.
//!
//! | what | where |
//! |---|---|
//! | random numbers; virtual time | `rng`, `timeline` |
//! | a seed's cluster, and the faults it meets | `shape`, `plan` |
//! | links between hosts | `network` |
//! | the cluster: processes, disks, power, the operator | `world` |
//! | properties that must hold; deliberate bugs that must be found | `check`, `canary` |
//! | one seed from start to verdict; a watchdog for runs that never end | `run`, `watch` |
//! | the shortest plan that fails; reports of a failure and of many runs | `shrink`, `report` |

pub mod canary;
pub mod check;
pub mod plan;
pub mod report;
pub mod run;
pub mod shape;
pub mod shrink;
pub mod watch;
pub mod world;

pub use cairn_core::kit::{network, rng};

/// Virtual time.
pub mod timeline {
    /// True time since the start of the run. The steady clock of each host differs from it.
    pub use cairn_core::Steady as Instant;
    pub use cairn_core::kit::timeline::{Ticket, Timeline};
}
