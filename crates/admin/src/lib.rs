//! What operators do with a cluster.

pub mod document;
mod error;
pub mod job;
pub mod local;
pub mod placed;
pub mod progress;
pub mod session;
pub mod stopping;
pub mod table;
pub mod task;
pub mod text;
pub mod versions;

pub use error::sentence;
