//! The actions, with one module for each subject. Those for VMs are in [`crate::vm::actions`].

pub mod auth;
pub mod backup;
pub mod backup_job;
pub mod backup_restore;
pub mod backup_target;
pub mod balancer;
pub mod bridge;
pub mod ceph;
mod ceph_client;
pub mod clone;
pub mod cluster;
pub mod config;
pub mod crash;
pub mod crush;
pub mod encryption;
pub mod firewall;
pub mod image;
pub mod iscsi;
pub mod limits;
pub mod loss;
pub mod mirror;
pub mod mon;
pub mod network;
pub mod node;
pub mod node_check;
pub mod notify;
pub mod osd;
pub mod osd_disk;
mod outage;
pub mod peer;
pub mod pg;
pub mod pool;
mod pool_coding;
mod pool_replicas;
mod pool_rule;
pub mod power;
pub mod pull;
pub mod rule;
pub mod schedule;
pub mod snap;
pub mod stretch;
pub(crate) mod target;
pub mod transfer;
pub mod trash;
pub mod unfound;
pub mod upgrade;
pub mod user;

/// What every module of actions uses.
pub(crate) mod prelude {
    pub(crate) use super::{Named, Removed};
    pub(crate) use crate::action::{Outcome, done, outputs};
    pub(crate) use crate::error::{invalid, missing};
    pub(crate) use crate::session::{now_ms, unexpected};
    pub(crate) use crate::{Action, Admin, Done, progress, text};
    pub(crate) use anyhow::{Context as _, bail};
    pub(crate) use cairn_mon_api::{Reply, Request};
    pub(crate) use std::time::{Duration, Instant};
    pub(crate) use tokio::time::sleep;

    // The paths of rights.
    pub const NODES: &str = "/nodes";
    pub const OSDS: &str = "/osds";
    pub const POOLS: &str = "/pools";
    pub const SETTINGS: &str = "/settings";
    pub const TASKS: &str = "/tasks";
    /// Who may change users may give themselves every right.
    pub const USERS: &str = "/users";
    pub const VMS: &str = "/vms";
}

crate::action::outputs! {
    /// Something that was created or changed.
    Named { name: String }
    /// Something that was removed.
    Removed { removed: String }
}
