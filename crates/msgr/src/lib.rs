//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! Sockets for the Ceph protocol. `cairn-ceph` decides what is said on them.
//!
//! A [`Greeting`] runs on the background thread of an endpoint, and ends as an [`Accepted`] connection. That is opened
//! on the thread that serves it. [`serve`] does all of this for the daemons that take tickets.

mod greeting;
mod service;
mod socket;

pub use greeting::{Accepted, Greeting};
pub use service::{Daemon, serve};
pub use socket::{Inbound, Outbound};
