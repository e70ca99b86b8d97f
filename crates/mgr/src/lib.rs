//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! The mgr, which collects the statistics of a cluster.
//!
//! One mgr is active and the others are standbys. The monitors choose the active one, based on beacons. OSDs
//! report their own state and that of their placement groups to it. Every second it summarizes the reports
//! for the monitors ([`cairn_types::Digest`]); Prometheus can read them too. A new active mgr has all data again
//! after one round of reports. Only figures over time are stored on disk.
//!
//! | behaviour | module |
//! |---|---|
//! | collected data, its expiry, summaries; without I/O | `core` |
//! | when the balancer and the autoscaler run; without I/O | `core::balancing` |
//! | what is told by mail and webhook, and when; without I/O | `core::notices` |
//! | when images get scheduled snapshots, and which of them stay; without I/O | `core::schedules` |
//! | load by pool, image and client; without I/O | `core::load`, `core::rbd_perf` |
//! | figures over time; without I/O | `core::figures` |
//! | names and formats of the metrics, a dashboard and alert rules; without I/O | `metrics` |
//! | sending of notices | `notices` |
//! | recording of figures, and answers to who asks for them | `recorder` |
//! | consoles of this machine's VMs, for who may use them | `consoles` |
//! | the last maps, for a report without monitors | `known` |
//! | sockets and clocks | `daemon` |
//! | metrics over HTTP | `exporter`, `http` |

mod ceph;
mod consoles;
pub mod core;
pub mod daemon;
mod exporter;
pub mod http;
pub mod known;
pub mod metrics;
mod notices;
mod recorder;

pub use ceph::{ImageCall, TrashCall};
pub use consoles::Sockets;
