//! The machine's bridges, bonds and VLANs.

pub mod bridges;
#[doc(hidden)]
pub mod fuzzing;
mod netconf;
