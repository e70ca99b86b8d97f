//! Errors of the reader.

use std::io;
use std::path::PathBuf;

/// Why a cluster, or a part of it, cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A daemon has locked this file.
    #[error("another process uses {}; stop it first", .0.display())]
    InUse(PathBuf),
    /// No monitor has the newest state.
    #[error("cannot read the monitors' state: {0}; restore the data of a monitor")]
    Monitors(String),
    /// No readable replica of a PG is known to have all acknowledged writes.
    #[error(
        "cannot find a current replica of PG {seed:x} of pool '{pool}': {why}; restore the missing stores, or let \
         release 8da68bb recover the cluster or remove the pool"
    )]
    Pg {
        pool: String,
        /// Number of the PG within the pool.
        seed: u32,
        /// What is wrong with the replicas.
        why: String,
    },
    /// No replica of an object is intact.
    #[error(
        "cannot find an intact replica of object {object} of pool '{pool}': {why}; restore a store, or overwrite or \
         remove the object with release 8da68bb"
    )]
    Object {
        pool: String,
        /// Name of the object, in quotes.
        object: String,
        /// What is wrong with the replicas.
        why: String,
    },
}

/// An error for data that is damaged, so that another copy is needed.
pub(crate) fn damaged(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}
