//! QEMU: its command line, its control socket, its network ports.

mod announce;
pub mod command;
pub(crate) mod devices;
pub(crate) mod fence;
pub(crate) mod growth;
pub(crate) mod hotplug;
pub(crate) mod messages;
pub(crate) mod netlink;
pub mod network;
pub mod qmp;
pub(crate) mod sandbox;
pub(crate) mod taps;
