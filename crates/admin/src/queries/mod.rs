//! The queries, by subject.

pub mod cluster;
pub mod images;
pub mod load;
pub mod nodes;
pub mod users;
pub mod vms;
