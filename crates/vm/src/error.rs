//! The reasons why a VM cannot start.

use crate::migration::MoveError;
use crate::program::ProgramError;
use crate::qemu::qmp::QmpError;
use cairn_client::ClientError;
use cairn_client::image::ImageError;
use cairn_gateway::nbd::{BindError, ServerError};
use cairn_types::PoolId;
use std::io;
use std::path::PathBuf;

/// Error from starting a VM. It is in the VM's log.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The cluster rejected the client.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A pool with a disk was removed.
    #[error("a disk is in pool {pool}, which does not exist any more")]
    NoPool {
        /// Number of the pool.
        pool: PoolId,
    },
    /// A disk cannot be used.
    #[error("cannot use image {name}: {source}")]
    Image {
        /// Name of the image.
        name: String,
        /// The reason.
        source: Box<ImageError>,
    },
    /// The image with the kernel is no kernel.
    #[error(
        "image {name} is too large for a kernel; `cairn vm create NAME --kernel FILE` makes one from a file"
    )]
    KernelTooLarge {
        /// Name of the image.
        name: String,
    },
    /// The image of the TPM has something else.
    #[error(
        "image {name} does not have the state of a TPM; restore it, or take the TPM out with `cairn vm set NAME --tpm off`"
    )]
    TpmState {
        /// Name of the image.
        name: String,
    },
    /// A file cannot be read or written.
    #[error("cannot use {}: {source}", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The files of the firmware are missing.
    #[error("the UEFI firmware is not installed on this machine: apt install ovmf")]
    NoUefi,
    /// The disks cannot be served.
    #[error("cannot serve the disks: {0}")]
    Serve(#[from] ServerError),
    /// The socket for the disks cannot be created.
    #[error("cannot serve the disks: {0}")]
    Bind(#[from] BindError),
    /// A program is missing or has failed.
    #[error(transparent)]
    Program(#[from] ProgramError),
    /// The ports of the VM cannot be prepared.
    #[error("cannot use the table `bridge cairn` of nftables: {0}")]
    Network(io::Error),
    /// The tap of a card cannot be created.
    #[error("cannot create the port {name}, which needs root and /dev/net/tun: {source}")]
    Tap {
        /// Name of the tap.
        name: String,
        /// The error of the system.
        source: io::Error,
    },
    /// The guest would run without its firewall.
    #[error(transparent)]
    Firewall(#[from] crate::firewall::FirewallError),
    /// A running guest cannot come from another machine.
    #[error(transparent)]
    Move(#[from] MoveError),
    /// QEMU rejected a command.
    #[error(transparent)]
    Qmp(#[from] QmpError),
    /// QEMU's sockets cannot be used.
    #[error("cannot reach QEMU: {0}")]
    Reach(io::Error),
}
