//! The actions for VMs. Each module uses only those in the rows above its own, or to its left.
//!
//! | what | module |
//! |---|---|
//! | waits; start, stop, migration and removal | `wait`, [`lifecycle`] |
//! | what all changes share; the hardware of a new VM | `live_firewall`, `change`, `defaults` |
//! | new and existing images; kernels of containers | `images`, [`container`] |
//! | devices and the guest | [`disk`], [`cd`], `tpm`, `move_others`, [`disk_move`], [`net`], [`guest`] |
//! | all options; a new VM | [`settings`], [`create`] |
//! | a VM as a whole | [`snapshot`], [`clone`], [`mirror`], [`schedule`], [`rename`], [`import`] |
//! | many VMs at once | [`bulk`] |

pub mod bulk;
pub mod cd;
pub mod change;
pub mod clone;
pub mod container;
pub mod create;
pub(crate) mod defaults;
pub mod disk;
pub mod disk_move;
pub mod guest;
mod images;
pub mod import;
pub mod lifecycle;
pub(crate) mod live_firewall;
pub mod mirror;
mod move_others;
pub mod net;
pub mod rename;
pub mod schedule;
pub mod settings;
pub mod snapshot;
mod tpm;
pub(crate) mod wait;
