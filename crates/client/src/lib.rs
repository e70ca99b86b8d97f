//! The client of a cairn cluster.
//!
//! This is a library for other programs. `docs/reference/libraries.md` says what stays compatible.
//!
//! | what | where |
//! |---|---|
//! | a connection to a cluster, and its pools | [`Client`], [`Pool`] in `client` |
//! | operations on the objects of a pool, as images and commands use them | [`ObjectIo`] in `io` |
//! | whole objects: put, get, stat, list, remove | [`objects`] |
//! | disk images in the layout of RBD format 2 | [`image`] |
//! | load generator | [`mod@bench`] |
//! | measurements by OSDs on their machines | [`Prober`] in `probe` |
//! | state machine: which OSD gets each request, and when to resend | [`core`] |
//! | connections, timers, callers | `driver` |

pub mod bench;
mod canary;
mod client;
pub mod core;
mod driver;
mod error;
#[cfg(test)]
mod fixture;
pub mod image;
mod io;
pub mod objects;
mod probe;

#[doc(hidden)]
pub use canary::Canary;
pub use client::{Client, ClientOptions, Pool};
pub use error::ClientError;
pub use io::{
    Ack, At, FENCE_DURATION, InvalidOp, Listing, Notice, Notified, ObjectIo, OpAnswer, OpError, Watch,
    WatchHandler,
};
pub use probe::{OsdProbe, ProbeError, Prober};
