//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! The Ceph protocol as a server speaks it, without I/O, clocks or entropy. `docs/internals/ceph.md` describes it, and
//! `cairn-msgr` has the sockets.
//!
//! | what | module |
//! |---|---|
//! | frames of msgr2.1, with checksums or encrypted | `frame` |
//! | from the banner to an authenticated connection | [`handshake`] |
//! | messages and keepalives on such a connection | [`connection`] |
//! | proofs and keys; tickets | [`cephx`]; [`ticket`] |
//! | the maps of the cluster in Ceph's encoding | [`maps`] |
//! | messages of monitors and mgrs | [`monitor`] |
//! | messages of OSDs, and a client at one | [`osd`] |

mod addr;
pub mod cephx;
pub mod connection;
mod frame;
#[doc(hidden)]
pub mod fuzzing;
pub mod handshake;
pub mod maps;
pub mod monitor;
pub mod namespaces;
pub mod osd;
#[cfg(test)]
mod tests;
pub mod ticket;

use bytes::Bytes;
use cairn_types::{EntityName, HostName, KeyHash, SessionId};
use cairn_wire::ceph::{Malformed, Writer};

/// The port at which clients look for a monitor if they are given none.
pub const USUAL_PORT: u16 = 3300;
/// The feature bits of Ceph 16. Newer clients then use its encodings.
const FEATURES: u64 = 0x3f01_cfbd_fffd_ffff;
/// The number of that release.
const RELEASE: u8 = 16;

/// A message without its framing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// Ceph's number for its type.
    pub kind: u16,
    /// Version of its encoding.
    pub version: u16,
    /// Oldest version that can read it.
    pub compat: u16,
    /// The client's number for a request and its reply.
    pub tid: u64,
    /// Its fields.
    pub front: Bytes,
    /// Its bulk data. A received message has at most one piece.
    pub data: Vec<Bytes>,
}

impl Message {
    /// Returns a message without data, with the fields that `fill` writes.
    pub fn new(kind: u16, version: u16, tid: u64, fill: impl FnOnce(&mut Writer)) -> Message {
        Message { kind, version, compat: 1, tid, front: encode(fill), data: Vec::new() }
    }
}

/// An authenticated client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Client {
    pub name: EntityName,
    /// The key under which the OSD map has its rights.
    pub key: KeyHash,
    /// Its session, which it knows as its global id.
    pub session: SessionId,
    /// The machine of the cluster that it runs on, if any.
    pub host: Option<HostName>,
}

/// The reason for which a connection ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Fault {
    /// The peer speaks another protocol.
    #[error("it does not speak msgr2.1: use Ceph 15 or Linux 5.11 or newer, and map with ms_mode")]
    Banner,
    /// A frame does not decode, or comes out of turn.
    #[error("it sent a malformed frame")]
    Malformed,
    /// A checksum, tag or signature is wrong.
    #[error("a frame was changed on its way")]
    Damaged,
    /// A frame exceeds the limit.
    #[error("it sent a frame of {0} bytes, which is too long")]
    TooLong(u64),
    /// The peer has not proved who it is.
    #[error("its key or ticket is wrong, revoked or expired")]
    Denied,
}

impl From<Malformed> for Fault {
    fn from(_: Malformed) -> Fault {
        Fault::Malformed
    }
}

fn encode(fill: impl FnOnce(&mut Writer)) -> Bytes {
    let mut out = Writer::with_capacity(64);
    fill(&mut out);
    out.finish()
}

/// Writes a list or map: the number of its items, and each item.
fn list<T>(out: &mut Writer, items: impl IntoIterator<Item = T>, mut each: impl FnMut(&mut Writer, T)) {
    let items: Vec<T> = items.into_iter().collect();
    out.u32(items.len() as u32);
    items.into_iter().for_each(|item| each(out, item));
}

/// Continues Ceph's CRC-32C, which inverts neither its start nor its result.
fn crc(so_far: u32, bytes: &[u8]) -> u32 {
    !crc32c::crc32c_append(!so_far, bytes)
}
