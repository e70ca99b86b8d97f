//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! Block device servers to which hypervisors attach.
//!
//! The servers know nothing of the storage behind a [`BlockDevice`], which may be memory in a test.
//!
//! - [`nbd`]: the NBD server, over a unix socket or over TCP with TLS.
//! - [`vhost`]: the vhost-user-blk server.
//! - [`iscsi`]: the portals and targets of iSCSI.
//! - [`ImageDevice`]: a disk image of a cluster as such a device.
//! - [`Gated`]: a device whose writes can be held back.
//! - [`GuestDisk`]: the disk of a VM, which has limits and can move to another device.

pub mod block;
mod file;
mod gated;
mod guest;
mod image;
pub mod iscsi;
pub mod nbd;
mod outbox;
pub mod vhost;

pub use block::{BlockDevice, BlockInfo, Extent, IoError, Segment, Zeroing};
pub use file::FileDevice;
pub use gated::{Gated, Valve};
pub use guest::{GuestDisk, Limits, Meter, Mirror, Switch, Traffic};
pub use image::{ImageDevice, PoolDisk};
