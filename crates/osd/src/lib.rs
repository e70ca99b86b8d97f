//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! The OSD: objects and the operations on them, placement groups, and the daemon.

pub mod core;
pub mod daemon;
pub mod message;
pub mod object;
pub mod persist;
