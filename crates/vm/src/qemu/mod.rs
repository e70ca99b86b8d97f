//! QEMU: its command line, its control socket, its network ports.

mod announce;
pub mod command;
pub(crate) mod growth;
mod netlink;
pub mod network;
pub mod qmp;
