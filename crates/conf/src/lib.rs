//! Internal to cairn's daemons and commands, except for the items that `docs/reference/libraries.md` covers.
//!
//! Configuration files, and the directory of a cluster whose daemons run on one machine.
//!
//! | what | module |
//! |---|---|
//! | `cairn.toml` of clients, and how it is found | `client` |
//! | `daemon.toml` of monitors, OSDs and mgrs | `daemon` |
//! | `node.toml` of a machine | `node` |
//! | certificate, key and CA of a configuration | `identity`, `lifetime` |
//! | TOML files, with line and column in errors | `document` |
//! | paths in a cluster's directory | `layout` |
//! | atomic creation of that directory | `create`, `staging` |
//! | free ports for its daemons | `ports` |
//! | pid files, locked by running daemons | `pid_file` |
//!
//! `docs/reference/configuration.md` describes the keys.

mod client;
mod create;
mod daemon;
mod document;
mod error;
mod identity;
mod layout;
mod lifetime;
mod node;
mod pid_file;
mod ports;
mod staging;

pub use client::{CONF_ENV, ClientConf, LOCAL_CONF, SYSTEM_CONF, find};
pub use create::{
    ClusterPlan, DaemonPlan, NodePlan, create_cluster, create_daemon, create_node, read_ca, replace_ca,
    stage_client,
};
pub use daemon::{DaemonConf, MgrConf, MonConf, OsdConf, Role};
pub use document::replace as replace_file;
pub use error::{ConfError, CreateError, PidFileError};
pub use identity::IdentityFiles;
pub use layout::{LOCAL_NODES, Layout};
pub use lifetime::lifetime;
pub use node::NodeConf;
pub use pid_file::{Held, PidFile, running};
pub use ports::{DAEMON_PORTS, free_ports};
pub use staging::Staging;
