//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! What every command needs, whether it acts on the cluster (`cairn_admin`) or on this machine (`cairn_machine`).

pub mod error;
pub mod progress;
pub mod session;
pub mod stopping;
pub mod table;
pub mod task;
pub mod text;
mod units;
