//! The inside of a guest.

pub mod remote;
