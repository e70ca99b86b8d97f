//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! The monitors of a cluster.
//!
//! [`service`] holds the cluster state and the rules for changing it. [`monitor`] combines it with the
//! replicated log (`cairn-paxos`) into one monitor: a state machine that receives events and the time, and
//! returns effects. These two do no I/O and use no clock, no randomness and no hash order. [`daemon`] drives
//! them as a process.
//!
//! Clients and daemons need only `cairn-mon-api`, which defines the requests and maps, and
//! `cairn-mon-client`, which keeps a session. `docs/internals/monitors.md` describes how the parts work together.

mod canary;
mod ceph;
pub mod daemon;
pub mod message;
pub mod monitor;
pub mod service;

pub use canary::Canary;
