//! Deltas: changes of index entries that a checkpoint appends to a list, instead of rewriting their pages.

use super::codec::{Malformed, Put, Reader, put_varint};
use crate::limits::CHECKSUM_PAGE_UNITS;
use bytes::Bytes;

/// The table whose changes a list has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Heads = 0,
    Shards = 1,
    Checksums = 2,
    Families = 3,
}

/// The new value of a head, a shard or a family. An empty one says that the table has it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EntryDelta {
    pub key: Bytes,
    pub value: Bytes,
}

impl EntryDelta {
    /// Appends one whose value `put_value` appends.
    pub fn encode(out: &mut Vec<u8>, key: &[u8], put_value: impl FnOnce(&mut Vec<u8>)) {
        out.extend((key.len() as u16).to_le_bytes());
        out.extend_from_slice(key);
        let at = out.len();
        out.extend([0, 0]);
        put_value(out);
        let len = u16::try_from(out.len() - at - 2).expect("long values get no delta");
        out[at..at + 2].copy_from_slice(&len.to_le_bytes());
    }

    pub fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let mut field = || {
            let len = u16::from_le_bytes(reader.array()?);
            reader.take(len.into())
        };
        Ok(EntryDelta { key: field()?, value: field()? })
    }
}

/// New checksums for one page of the table, by ascending place. If there are none, the table has all earlier ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChecksumDelta {
    pub page: u64,
    pub checksums: Vec<(u16, u32)>,
}

impl ChecksumDelta {
    pub fn encode(out: &mut Vec<u8>, page: u64, checksums: &[(u16, u32)]) {
        put_varint(out, page);
        put_varint(out, checksums.len() as u64);
        for (place, crc) in checksums {
            out.extend(place.to_le_bytes());
            out.put_u32(*crc);
        }
    }

    pub fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let (page, count) = (reader.varint()?, reader.varint()?);
        let mut checksums: Vec<(u16, u32)> = Vec::new();
        for _ in 0..count {
            let place = u16::from_le_bytes(reader.array()?);
            if usize::from(place) >= CHECKSUM_PAGE_UNITS
                || checksums.last().is_some_and(|last| last.0 >= place)
            {
                return Err(Malformed);
            }
            checksums.push((place, reader.u32()?));
        }
        Ok(ChecksumDelta { page, checksums })
    }
}
