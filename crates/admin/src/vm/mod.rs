//! A VM as a whole: its definition and all of its images at one moment. The procedures are generic over their I/O, and
//! `simulation` kills them at every step. Each module uses only those above it.
//!
//! | what | module |
//! |---|---|
//! | images by id, and for which VM they were made | `found`, `owner` |
//! | what pools keep about VMs and mirrors | `records`, `heads` |
//! | user data that run once | `first_boot` |
//! | the VM that is worked on, by one command at a time | `subject`, `lease` |
//! | UUIDs and addresses | `identity` |
//! | new images until their VM has them | `unclaimed`, `copies` |
//! | snapshots, going back to one, and clones | `snapshots`, `needed`, `rollback`, `clone` |
//! | a mirror in another cluster | `promotions`, `mirror`, `demotions`, `failover` |
//! | backups, and where they are | [`targets`], `backup`, `restore` |
//! | one run of a schedule | [`scheduled`] |
//! | the commands, with their options | [`actions`] |

pub mod actions;
pub(crate) mod backup;
pub(crate) mod backup_key;
mod boot_entry;
mod canary;
pub(crate) mod clone;
pub(crate) mod copies;
pub(crate) mod demotions;
pub mod disks;
pub(crate) mod failover;
pub(crate) mod first_boot;
mod found;
pub(crate) mod heads;
pub(crate) mod identity;
pub(crate) mod lease;
pub(crate) mod mirror;
pub(crate) mod needed;
pub(crate) mod nfs;
pub(crate) mod owner;
pub(crate) mod promotions;
pub(crate) mod records;
pub(crate) mod restore;
pub(crate) mod rollback;
pub mod scheduled;
#[cfg(test)]
mod simulation;
pub(crate) mod snapshots;
mod subject;
pub mod targets;
pub(crate) mod unclaimed;

pub(crate) use found::Found;
pub use promotions::forget_promotions;
pub(crate) use subject::{Subject, vm_named};
pub use unclaimed::remove_abandoned;
