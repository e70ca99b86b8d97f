//! Reads a stopped cluster of release 8da68bb: store format 1, OSD state 3, monitor state 2.
//!
//! No file is opened for writing. This module shares no type with the rest of cairn, so that later formats cannot
//! change what it reads. `docs/format` of that commit describes the bytes.
//!
//! | what | module |
//! |---|---|
//! | monitors and OSDs together | `cluster` |
//! | the monitors' log, and the OSD map in it | `mon`, `map` |
//! | which replica of an object counts | `pg` |
//! | one OSD's store | `store` |
//! | names and headers of images | [`image`] |

mod cluster;
mod codec;
mod error;
pub mod fuzzing;
pub mod image;
mod map;
mod mon;
mod pg;
mod store;

pub use cluster::{Cluster, PoolReader};
pub use error::Error;
pub use map::{OsdInfo, OsdMap, Pool};
pub use mon::is_old_monitor;
pub use pg::{Entry, Object};
pub use store::{ObjectName, is_old_store};
