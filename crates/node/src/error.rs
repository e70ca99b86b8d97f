//! Errors of the node agent.

use cairn_conf::{ConfError, CreateError, PidFileError};
use cairn_net::pki::TlsAcceptError;
use cairn_types::EntityName;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The reason why a daemon could not be started, watched or stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error(transparent)]
    Conf(#[from] ConfError),
    #[error(transparent)]
    PidFile(#[from] PidFileError),
    #[error("cannot find the program itself: {0}")]
    Program(io::Error),
    #[error("cannot open {}: {source}", .path.display())]
    Log { path: PathBuf, source: io::Error },
    #[error("cannot change {}: {source}", .path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot start {name}: {source}")]
    Start { name: EntityName, source: io::Error },
    #[error("cannot start the node agent: {0}")]
    StartAgent(io::Error),
    #[error("cannot signal {name} (process {pid}): {source}")]
    Signal { name: EntityName, pid: i32, source: io::Error },
    #[error("cannot watch {name} (process {pid}): {source}")]
    Watch { name: EntityName, pid: i32, source: io::Error },
    /// A sentence about the end of a daemon.
    #[error("{0}")]
    Ended(String),
    #[error("{name} does not come up: see {}", .log.display())]
    Silent { name: EntityName, log: PathBuf },
    #[error("{name} was killed and is not gone: its disk may hang")]
    Stuck { name: EntityName },
    #[error("cannot stop the node agent (process {pid}): {source}")]
    Agent { pid: i32, source: io::Error },
    #[error("`systemctl {command}` failed: {why}")]
    Systemd { command: String, why: String },
    #[error(transparent)]
    Create(#[from] CreateError),
    #[error("cannot listen on {addr} for machines that join: {source}")]
    Listen { addr: SocketAddr, source: io::Error },
    #[error(
        "no machine of the cluster answers at {addr} ({source}): is its node agent running, and may this machine reach it?"
    )]
    Unreachable { addr: SocketAddr, source: io::Error },
    #[error("the machine at {addr} is of another cluster than the join token")]
    OtherCluster { addr: SocketAddr },
    #[error("cannot talk to the cluster's authority at {addr}: {source}")]
    Handshake { addr: SocketAddr, source: TlsAcceptError },
    #[error("the connection to the cluster's authority at {addr} broke: {source}; try again")]
    Broken { addr: SocketAddr, source: io::Error },
    /// A sentence of the authority.
    #[error("{0}")]
    Rejected(String),
    /// The reason why a signer or the monitors cannot answer now.
    #[error("{0}")]
    Unavailable(String),
    /// The signer at `addr` says that this machine's key is revoked.
    #[error("{why}")]
    Removed { addr: SocketAddr, why: String },
    #[error(
        "no machine of the cluster has the CA key: restore a saved one with `cairn auth recover --key FILE`"
    )]
    NoSigner,
    #[error("`cairn up` (process {pid}) watches the daemons of this directory: stop it first")]
    Up { pid: i32 },
    #[error("cannot list the disks with lsblk: {0}")]
    Disks(String),
    #[error("--follow takes the number of a process")]
    Leader,
    #[error("cannot watch the process to follow: {0}")]
    Follow(io::Error),
}
