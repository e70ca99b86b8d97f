//! SCSI disks: commands and their data. Block addresses become bytes as a command is decoded.

pub(crate) mod command;
pub(crate) mod pages;
pub(crate) mod reservations;
mod sense;

pub use reservations::{Reservations, Unreadable};
pub use sense::{Failure, Sense};

/// Size of a logical block in bytes. VMware and XCP-ng take no other.
pub const BLOCK: u64 = 512;
/// Logical blocks in one of the store. They are announced as granularities, and not as a physical block: initiators
/// disagree on where GET LBA STATUS begins within one.
const GRANULARITY: u16 = 8;
/// Most bytes that one command transfers.
pub const TRANSFER_MAX: u64 = 4 << 20;
/// Limits of bytes and ranges that keep a command well within an initiator's timeout.
const WRITE_SAME_MAX: u64 = 16 << 20;
const VERIFY_MAX: u64 = 32 << 20;
const UNMAP_MAX: u64 = 512 << 20;
const UNMAP_RANGES_MAX: usize = 256;

/// The identifier of a disk, in the NAA format of 16 bytes.
pub type Identifier = [u8; 16];

/// Reads a big-endian number of up to eight bytes.
fn be(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}
