//! A vhost-user-blk server: it takes a guest's disk requests straight from the guest's memory.
//!
//! The *frontend*, usually QEMU, hands over that memory and the virtqueues through a unix socket. The protocol is
//! specified at <https://www.qemu.org/docs/master/interop/vhost-user.html>, and the device in section 5.2 of
//! virtio 1.2. `docs/guide/vhost.md` has the features and the limits.

mod arrivals;
mod buffers;
mod config;
mod engine;
#[doc(hidden)]
pub mod fuzzing;
mod inflight;
mod memory;
mod message;
mod request;
mod ring;
mod server;
mod session;
#[cfg(test)]
mod tests;

pub use config::Options;
pub use engine::Hold;
pub use server::Server;
