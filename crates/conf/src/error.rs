//! Errors of configurations, of creating a cluster's directory, and of pid files.

use cairn_net::IdentityError;
use cairn_types::{EntityName, Fsid};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

/// Error from finding, reading or writing a configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfError {
    #[error(
        "no configuration found: neither {} exists; create a cluster with `cairn up`, or one of several machines with `cairn \
         node init`, or set --conf FILE or CAIRN_CONF",
        list(.looked)
    )]
    NotFound { looked: Vec<PathBuf> },
    #[error("{} does not exist; use the configuration of a cluster, such as .cairn/cairn.toml", .path.display())]
    Missing { path: PathBuf },
    #[error("cannot read {}: {source}", .path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot write {}: {source}", .path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("{}, line {line}, column {column}: {message}", .path.display())]
    Parse { path: PathBuf, line: usize, column: usize, message: String },
    #[error("{} has format version {found}, but this cairn reads version {known}; use the matching release", .path.display())]
    Version { path: PathBuf, found: u32, known: u32 },
    #[error("{}: {key} {why}", .path.display())]
    Value { path: PathBuf, key: &'static str, why: String },
    #[error("{}: {source}", .path.display())]
    Identity { path: PathBuf, source: IdentityError },
    #[error(
        "{} belongs to cluster {conf}, but its certificate to cluster {certificate}; use a certificate of the same cluster",
        .path.display()
    )]
    OtherCluster { path: PathBuf, conf: Fsid, certificate: Fsid },
    #[error("{} belongs to {conf}, but its certificate to {certificate}", .path.display())]
    OtherName { path: PathBuf, conf: EntityName, certificate: EntityName },
}

fn list(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(" nor ")
}

/// Error from creating the directory of a cluster or daemon. A failed attempt removes what it has created.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    #[error("{} is not empty and has no cluster; use another directory with --dir", .path.display())]
    NotEmpty { path: PathBuf },
    #[error("{} already exists", .path.display())]
    Exists { path: PathBuf },
    #[error(
        "{} is incomplete: its creation was interrupted before it was used; remove it with `rm -r {}` and retry",
        .path.display(), .path.display()
    )]
    HalfMade { path: PathBuf },
    #[error("{} is being created by another process; wait for it", .path.display())]
    BeingMade { path: PathBuf },
    #[error("invalid cluster directory {}; use another one with --dir", .path.display())]
    NoName { path: PathBuf },
    #[error("cannot {what} {}: {source}", .path.display())]
    Io { what: &'static str, path: PathBuf, source: io::Error },
    #[error(
        "cannot find {wanted} free ports on {address} from {from} to {to}; check that this machine has the address, or name the one on which it \
         listens with --bind"
    )]
    NoPorts { address: IpAddr, wanted: usize, from: u16, to: u16 },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Conf(#[from] ConfError),
}

impl CreateError {
    /// Returns a function for `map_err` that adds the failed action and its path.
    pub(crate) fn io(what: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| CreateError::Io { what, path, source }
    }
}

/// Error from locking or reading a pid file.
#[derive(Debug, thiserror::Error)]
pub enum PidFileError {
    #[error("{name} is already running (process {pid})")]
    Running { name: String, pid: i32 },
    #[error("cannot use {}: {source}", .path.display())]
    Io { path: PathBuf, source: io::Error },
}
