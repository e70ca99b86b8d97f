//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! The node agent: keeps the daemons of one machine running.
//!
//! Whatever starts daemons goes through it: `cairn node run`, and `cairn up` for a cluster on one machine.
//! Daemons run on when the agent ends, and the next agent takes them over.
//!
//! | behaviour | module |
//! |---|---|
//! | what to start, when to start it again, in which order to stop; without I/O | `core` |
//! | starts, signals and watches the processes as the core says | `agent` |
//! | the service: keeps all daemons of a directory running | `service` |
//! | one process, and the reason why it has ended | `process` |
//! | which daemons this machine has, and which ones an operator has stopped | `directory` |
//! | certificates for machines that join and for their daemons | `authority` |
//! | the disks of the machine, and which of them an OSD can have | `disks` |
//! | a daemon that ends with the process that started it | `follow` |
//! | the load and the memory of the machine | `load` |
//! | limits that the daemons inherit | `limits` |
//! | jobs of many steps on several machines, such as removing one; without I/O | `plan` |
//! | a new program in the process of the agent | `reload` |
//! | the agent as a service of systemd | `systemd` |

mod agent;
pub mod authority;
pub mod core;
pub mod counters;
pub mod crashes;
mod directory;
pub mod disks;
mod error;
mod follow;
mod limits;
pub mod load;
pub mod plan;
mod process;
pub mod reload;
mod service;
pub mod systemd;

pub use agent::{Agent, Ended, stop_all, stop_one};
pub use directory::{all_running, node_pid_file, release, up_pid_file};
pub use error::NodeError;
pub use follow::follow;
pub use process::{kill_one, restart_one, signal_one, start_agent, start_agent_following, start_one};
pub use service::{End, Service};
