//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! The balancer, the autoscaler and estimates of space, as functions of an OSD map and statistics.
//!
//! | what | module |
//! |---|---|
//! | the cluster as the planners see it | `model` |
//! | the share of data that each OSD should get | `capacity` |
//! | the size that each PG has | [`sizes`] |
//! | the size that each PG will have when the cluster is full | `projection` |
//! | one round of the balancer, and its limits | `plan` |
//! | moves of replicas, and choice of primaries | `replicas`, `primaries` |
//! | replicas for which CRUSH finds no OSD | `short_sets` |
//! | erasure codes that fit, and the places of their shards | `sites`, [`shards`] |
//! | how full each OSD will be after a change | [`forecast`] |
//! | the number of PGs | `autoscale` |
//! | what can still be written, and whether a loss can be healed | [`space`] |
//!
//! `docs/internals/balancer.md` has the reasons.

mod autoscale;
mod capacity;
pub mod forecast;
mod model;
mod plan;
mod primaries;
mod projection;
mod replicas;
pub mod shards;
mod short_sets;
mod sites;
pub mod sizes;
pub mod space;

pub use autoscale::Scaling;
pub use model::{Model, ModelError};
pub use plan::Canary;
pub use plan::{Limits, Plan};
pub use short_sets::{complete_set, oversized_pools};
