//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! What operators do with a cluster. Each [`Action`] and [`query::Query`] exists once; the command line and the HTTP API only parse, call and
//! print. `docs/internals/management.md` has the reasons.
//!
//! | what | module |
//! |---|---|
//! | what an action is, and who carries it out | `action`, `admin` |
//! | requests as command lines and as JSON | `call` |
//! | the actions, by subject | [`actions`], [`catalog`] |
//! | what a query is, and the queries by subject | [`query`], [`queries`] |
//! | snapshots, mirrors and backups of whole VMs | [`vm`], `io` |
//! | what needs an image or a pool | [`dependants`] |
//! | what commands and the API show | [`document`], [`versions`], [`placed`], [`forecast`], [`table`] |
//! | work of many steps, and work for a machine | [`job`], [`task`], [`progress`] |
//! | names, sizes and times as people write them | [`name`], [`text`] |

mod action;
pub mod actions;
mod admin;
pub mod audit;
mod call;
pub mod catalog;
mod cloud_config;
mod completion;
mod copying;
pub mod dependants;
pub mod document;
pub mod forecast;
pub mod freeze;
mod holes;
pub mod host;
mod io;
pub mod job;
mod last_replicas;
pub mod name;
pub mod passwords;
pub mod placed;
pub mod queries;
pub mod query;
mod value_type;
pub mod versions;
pub mod vm;

pub use action::{Action, Done};
pub use admin::{Admin, Caller};
use cairn_command::error;
pub use cairn_command::{progress, session, stopping, table, task, text};
pub use call::{Call, refusal};
pub use error::{Refused, is_fault, missing, sentence};
pub use holes::forbids_pruning;
pub use last_replicas::name_lost_images;
pub use vm as whole;
