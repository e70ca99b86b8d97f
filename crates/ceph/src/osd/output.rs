//! Outputs of operations in Ceph's encodings.

use super::listing;
use crate::addr::{self, INET, INET6, TYPE_LEGACY};
use bytes::Bytes;
use cairn_types::SessionId;
use cairn_wire::Segment;
use cairn_wire::ceph::{Malformed, Reader, Writer};
use cairn_wire::op::{OpKind, OpOutput, OpRequest, SnapSet, Watcher};
use std::net::IpAddr;

const ENTITY_CLIENT: u8 = 8;

/// Collects the data of a reply.
pub struct Outputs<'a> {
    pub request: &'a OpRequest,
    /// See [`cairn_types::PgId::hash_bits`].
    pub hash_bits: u8,
    pub segments: std::slice::Iter<'a, Segment>,
    pub data: Vec<Bytes>,
}

impl Outputs<'_> {
    /// Appends the output of an operation, and returns its length. Fails if stored or read data is damaged.
    pub fn push(&mut self, kind: &OpKind, output: &OpOutput) -> Result<usize, Malformed> {
        let before = self.data.len();
        let encoded = match (kind, output) {
            (OpKind::Call { class, method, .. }, OpOutput::Bytes(info))
                if class == "lock" && method == "get_info" =>
            {
                lock_info(info)?
            }
            (_, OpOutput::Bytes(bytes)) => bytes.clone(),
            _ => self.encode(kind, output),
        };
        self.data.extend(Some(encoded).filter(|encoded| !encoded.is_empty()));
        let segments = match output {
            OpOutput::Data { len } => usize::from(*len > 0),
            OpOutput::Extents(extents) => extents.len(),
            _ => 0,
        };
        for _ in 0..segments {
            // The client never sees the stored checksums. The messenger makes its own from the same buffer.
            let segment = self.segments.next().filter(|segment| segment.verify().is_ok()).ok_or(Malformed)?;
            self.data.push(segment.data().clone());
        }
        Ok(self.data[before..].iter().map(Bytes::len).sum())
    }

    fn encode(&self, kind: &OpKind, output: &OpOutput) -> Bytes {
        let mut out = Writer::default();
        match output {
            OpOutput::Extents(extents) => {
                pairs(&mut out, extents).u32(extents.iter().map(|(_, len)| len).sum::<u64>() as u32);
            }
            OpOutput::Stat { size, mtime } => {
                out.u64(*size).time(*mtime);
            }
            OpOutput::Keys { keys, more } => {
                list(&mut out, keys, |out, key| out.bytes(key)).u8((*more).into());
            }
            OpOutput::Entries { entries, more } => {
                list(&mut out, entries, |out, (key, value)| out.bytes(key).bytes(value));
                if matches!(kind, OpKind::OmapGetVals { .. }) {
                    out.u8((*more).into());
                }
            }
            OpOutput::Watchers(all) => {
                out.section(1, 1, |out| watchers(out, all));
            }
            OpOutput::Snaps(set) => {
                out.section(2, 1, |out| snap_set(out, set));
            }
            OpOutput::Listed { objects, next } => {
                listing::page(&mut out, self.request, self.hash_bits, objects, next.as_deref());
            }
            _ => return Bytes::new(),
        }
        out.finish()
    }
}

pub fn list<'w, T>(
    out: &'w mut Writer,
    all: &[T],
    one: impl Fn(&'w mut Writer, &T) -> &'w mut Writer,
) -> &'w mut Writer {
    all.iter().fold(out.u32(all.len() as u32), one)
}

pub fn pairs<'w>(out: &'w mut Writer, all: &[(u64, u64)]) -> &'w mut Writer {
    list(out, all, |out, (first, second)| out.u64(*first).u64(*second))
}

fn snap_set(out: &mut Writer, set: &SnapSet) {
    list(out, &set.versions, |out, version| {
        out.section(1, 1, |out| {
            list(out.u64(version.id.0), &version.snaps, |out, snap| out.u64(snap.0));
            pairs(out, &version.overlap).u64(version.size);
        })
    });
    out.u64(set.seq);
}

fn watchers(out: &mut Writer, all: &[Watcher]) {
    list(out, all, |out, watcher| {
        out.section(2, 1, |out| {
            out.u8(ENTITY_CLIENT)
                .u64(watcher.client)
                .u64(watcher.cookie)
                .u32(watcher.timeout_ms.div_ceil(1_000));
            address(out, watcher.addr.socket.ip(), SessionId(watcher.client));
        })
    });
}

/// Gives the owners of a lock the addresses that they have as watchers. The stored ones do not show the whole session.
fn lock_info(info: &[u8]) -> Result<Bytes, Malformed> {
    let (_, mut from) = Reader::new(info).section(1)?;
    let (mut lock, count) = (Writer::default(), from.count(12)?);
    lock.u32(count as u32);
    for _ in 0..count {
        let ((_, mut owner), (_, mut details)) = (from.section(1)?, from.section(1)?);
        lock.u8(1).u8(1).bytes(owner.rest());
        let (_kind, session) = (owner.u8()?, SessionId(owner.u64()?));
        let (expiration, ip) = (details.time()?, stored_ip(&mut details)?);
        lock.section(1, 1, |out| {
            address(out.time(expiration), ip, session).put(details.rest());
        });
    }
    lock.put(from.rest());
    let mut out = Writer::default();
    out.u8(1).u8(1).bytes(&lock.finish());
    Ok(out.finish())
}

fn stored_ip(from: &mut Reader<'_>) -> Result<IpAddr, Malformed> {
    from.u8()?;
    let (_, mut addr) = from.section(1)?;
    let (_type, _nonce, _len, family, _port) =
        (addr.u32()?, addr.u32()?, addr.u32()?, addr.u16()?, addr.u16()?);
    let ip = match family {
        INET => addr.rest().first_chunk::<4>().copied().map(IpAddr::from),
        INET6 => addr.take(20)?.last_chunk::<16>().copied().map(IpAddr::from),
        _ => None,
    };
    ip.ok_or(Malformed)
}

fn address(out: &mut Writer, ip: IpAddr, session: SessionId) -> &mut Writer {
    let (port, nonce) = session.as_port_and_nonce();
    addr::write_as(out, TYPE_LEGACY, (ip, port).into(), nonce);
    out
}
