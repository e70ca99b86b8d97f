//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! What runs beside a machine's daemons. These are drivers; their cores are in `cairn-node`, `cairn-ha` and `cairn-mgr`.

pub mod host;
pub mod iscsi;
pub mod member;
pub mod schedules;
pub mod web;
