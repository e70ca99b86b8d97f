//! Values of the index for journals: the range of a journal, and a chunk of its entries.

use super::codec::{Malformed, Put, Reader, len_field};
use crate::limits::{JOURNAL_ENTRY_BYTES_MAX, NUMBER_MAX};
use bytes::Bytes;
use std::ops::Range;

/// Version of a value's encoding, in its first byte.
const VERSION: u8 = 1;

/// What is known of a journal without its entries.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct JournalHead {
    /// Number of the first entry.
    pub first: u64,
    /// Number after the last entry.
    pub end: u64,
    /// Bytes that the owner replaces with each change.
    pub header: Bytes,
}

impl JournalHead {
    /// Numbers of all entries.
    pub fn range(&self) -> Range<u64> {
        self.first..self.end
    }

    /// Encodes the head as a value of the index.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(24 + self.header.len());
        out.put_u8(VERSION);
        out.put_u64(self.first);
        out.put_u64(self.end);
        out.put_bytes(&self.header);
        out
    }

    /// Decodes a value of the index.
    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != VERSION {
            return Err(Malformed);
        }
        let (first, end) = (reader.u64()?, reader.number()?);
        let header = reader.bytes(JOURNAL_ENTRY_BYTES_MAX)?;
        reader.end()?;
        if first <= end { Ok(JournalHead { first, end, header }) } else { Err(Malformed) }
    }
}

/// Appends entries as a list.
#[inline(always)]
pub fn put_entries(entries: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    if let [entry] = entries {
        return out.put_fields([&len_field(1), &len_field(entry.as_ref().len()), entry.as_ref()]);
    }
    out.put_u32(entries.len() as u32);
    for entry in entries {
        out.put_bytes(entry.as_ref());
    }
}

/// Reads a list of entries, of which the first has number `at`.
pub fn take_entries<T: FromIterator<Bytes>>(reader: &mut Reader, at: u64) -> Result<T, Malformed> {
    let count = reader.u32()? as usize;
    let is_numbered = at.checked_add(count as u64).is_some_and(|end| end <= NUMBER_MAX);
    // Each entry has at least its length.
    if count > reader.left() / 4 || !is_numbered {
        return Err(Malformed);
    }
    (0..count).map(|_| reader.bytes(JOURNAL_ENTRY_BYTES_MAX)).collect()
}

/// Encodes consecutive entries as a value of the index.
pub fn encode_chunk(entries: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = Vec::with_capacity(5 + entries.iter().map(|entry| 4 + entry.as_ref().len()).sum::<usize>());
    out.put_u8(VERSION);
    put_entries(entries, &mut out);
    out
}

/// The same for `count` entries that are encoded already, each after its length.
pub fn chunk_of(count: usize, encoded: &[u8]) -> Vec<u8> {
    [&[VERSION][..], &len_field(count), encoded].concat()
}

/// Decodes the chunk whose first entry has number `at`. A chunk has at least one entry.
pub fn decode_chunk(bytes: Bytes, at: u64) -> Result<Vec<Bytes>, Malformed> {
    let mut reader = Reader::new(bytes);
    if reader.u8()? != VERSION {
        return Err(Malformed);
    }
    let entries: Vec<Bytes> = take_entries(&mut reader, at)?;
    reader.end()?;
    if entries.is_empty() { Err(Malformed) } else { Ok(entries) }
}
