//! Mutations: the effects of a transaction as the log stores them. They identify objects by key or number,
//! and blocks by position.

use super::codec::{Malformed, Put, Reader, len_field};
use super::journal::{put_entries, take_entries};
use super::span::Span;
use super::values::Head;
use crate::limits::{
    BLOCK_BYTES, JOURNAL_ENTRY_BYTES_MAX, NAME_BYTES_MAX, OBJECT_BYTES_MAX, OMAP_KEY_BYTES_MAX,
    OMAP_VALUE_BYTES_MAX, UNITS_MAX,
};
use crate::txn::{JournalChange, Sums};
use bytes::Bytes;
use cairn_types::{PgId, PoolId, ShardId};
use std::sync::Arc;

/// Maximum length of an encoded key, in bytes: a name in which every byte is escaped, and the fixed parts.
pub const KEY_BYTES_MAX: usize = 2 * NAME_BYTES_MAX + 64;
/// Maximum number of blocks of an object.
const BLOCKS_MAX: u64 = OBJECT_BYTES_MAX / BLOCK_BYTES;

/// One step of a transaction. Applying the same steps to the same state gives the same state.
#[derive(Clone, PartialEq, Debug)]
pub enum Mutation {
    PutCollection(PgId),
    /// Removes a collection.
    DropCollection(PgId),
    /// Creates or replaces the head of an object.
    PutHead {
        /// Key of the object.
        key: Bytes,
        /// The complete head. Shared, because the state keeps it as it is.
        head: Arc<Head>,
    },
    /// Removes the head of an object. Its blocks and omap are removed by `Unmap` and `DropOmap`, unless
    /// another name now has them.
    DropHead {
        /// Key of the object.
        key: Bytes,
    },
    /// Maps blocks of an object to device blocks that nothing else uses.
    Map {
        /// The object's number.
        nid: u64,
        /// First block in the object.
        block: u64,
        /// Device block of the first one. The others follow it.
        unit: u64,
        /// CRC-32 of each block.
        crcs: Sums,
        /// Content of all blocks if it is in the log. Otherwise it is in place; see `Unflushed`.
        payload: Option<Bytes>,
    },
    /// Turns blocks of an object into holes.
    Unmap {
        /// The object's number.
        nid: u64,
        /// First block in the object.
        block: u64,
        /// Number of blocks.
        count: u64,
    },
    /// Makes blocks of one object share the device blocks of another.
    Share {
        /// Number of the source object.
        from_nid: u64,
        /// First block in the source object.
        from_block: u64,
        /// Number of the target object.
        nid: u64,
        /// First block in the target object.
        block: u64,
        /// Number of blocks.
        count: u64,
    },
    /// Sets an omap entry.
    PutOmap {
        /// The omap's number.
        omap: u64,
        /// Key of the entry.
        key: Bytes,
        /// Value of the entry.
        value: Bytes,
    },
    /// Removes an omap entry.
    DropOmapKey {
        /// The omap's number.
        omap: u64,
        /// Key of the entry.
        key: Bytes,
    },
    /// Removes all entries of an omap.
    DropOmap {
        /// The omap's number.
        omap: u64,
    },
    /// Changes the journal of a collection.
    Journal(PgId, JournalChange),
    /// Moves blocks of an object to a copy that was durable before the record. The other members of its families
    /// that have these blocks follow.
    Move {
        /// The object's number.
        nid: u64,
        /// First block in the object.
        block: u64,
        /// New device block of the first one. The others follow it.
        unit: u64,
        /// Number of blocks. None is a hole.
        count: u64,
    },
    /// Sets the span of a collection.
    PutSpan(PgId, Span),
    /// Changes nothing. The content of the transaction's later `Map`s without payload is durable only when the record
    /// is acknowledged.
    Unflushed,
}

impl Mutation {
    /// Appends the encoded mutation.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if let Some(payload) = self.encode_head(out) {
            out.extend_from_slice(payload);
        }
    }

    /// Appends the encoded mutation without its payload, which comes last.
    pub fn encode_head(&self, out: &mut Vec<u8>) -> Option<&Bytes> {
        match self {
            Mutation::PutCollection(pg) => put_pg(out, 1, pg),
            Mutation::DropCollection(pg) => put_pg(out, 2, pg),
            Mutation::PutSpan(pg, span) => {
                put_pg(out, 14, pg);
                span.encode(out);
            }
            Mutation::PutHead { key, head } => put_head(out, key, head),
            Mutation::Unflushed => out.put_u8(15),
            Mutation::DropHead { key } => {
                out.put_u8(4);
                out.put_bytes(key);
            }
            Mutation::Map { nid, block, unit, crcs, payload } => {
                put_map(out, [*nid, *block, *unit], crcs, payload.is_some());
                return payload.as_ref();
            }
            Mutation::Unmap { nid, block, count } => {
                out.put_u8(7);
                [*nid, *block, *count].into_iter().for_each(|field| out.put_u64(field));
            }
            Mutation::Share { from_nid, from_block, nid, block, count } => {
                out.put_u8(8);
                [*from_nid, *from_block, *nid, *block, *count]
                    .into_iter()
                    .for_each(|field| out.put_u64(field));
            }
            Mutation::Move { nid, block, unit, count } => {
                out.put_u8(13);
                [*nid, *block, *unit, *count].into_iter().for_each(|field| out.put_u64(field));
            }
            Mutation::PutOmap { omap, key, value } => {
                out.put_u8(9);
                out.put_u64(*omap);
                out.put_bytes(key);
                out.put_bytes(value);
            }
            Mutation::DropOmapKey { omap, key } => {
                out.put_u8(10);
                out.put_u64(*omap);
                out.put_bytes(key);
            }
            Mutation::DropOmap { omap } => {
                out.put_u8(11);
                out.put_u64(*omap);
            }
            Mutation::Journal(pg, JournalChange { header, first, end, at, entries }) => {
                put_journal(out, pg, [*first, *end, *at], header, &entries[..]);
            }
        }
        None
    }

    /// Reads one mutation.
    pub fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        Ok(match reader.u8()? {
            1 => Mutation::PutCollection(take_pg(reader)?),
            2 => Mutation::DropCollection(take_pg(reader)?),
            3 => {
                let key = reader.bytes(KEY_BYTES_MAX)?;
                Mutation::PutHead { key, head: Arc::new(Head::decode(reader.bytes(usize::MAX)?)?) }
            }
            4 => Mutation::DropHead { key: reader.bytes(KEY_BYTES_MAX)? },
            kind @ (5 | 6) => {
                let (nid, block, unit) = (reader.u64()?, reader.u64()?, reader.u64()?);
                let count = reader.u32()? as usize;
                check_blocks(block, count as u64)?;
                let is_placed =
                    unit > 0 && unit.checked_add(count as u64).is_some_and(|end| end <= UNITS_MAX);
                if count * 4 > reader.left() || !is_placed {
                    return Err(Malformed);
                }
                let crcs = (0..count).map(|_| reader.u32()).collect::<Result<_, _>>()?;
                let payload = match kind {
                    5 => Some(reader.take(count * BLOCK_BYTES as usize)?),
                    _ => None,
                };
                Mutation::Map { nid, block, unit, crcs, payload }
            }
            7 => {
                let (nid, block, count) = (reader.u64()?, reader.u64()?, reader.u64()?);
                check_blocks(block, count)?;
                Mutation::Unmap { nid, block, count }
            }
            8 => {
                let (from_nid, from_block) = (reader.u64()?, reader.u64()?);
                let (nid, block, count) = (reader.u64()?, reader.u64()?, reader.u64()?);
                check_blocks(from_block, count)?;
                check_blocks(block, count)?;
                Mutation::Share { from_nid, from_block, nid, block, count }
            }
            9 => Mutation::PutOmap {
                omap: reader.u64()?,
                key: reader.bytes(OMAP_KEY_BYTES_MAX)?,
                value: reader.bytes(OMAP_VALUE_BYTES_MAX)?,
            },
            10 => Mutation::DropOmapKey { omap: reader.u64()?, key: reader.bytes(OMAP_KEY_BYTES_MAX)? },
            11 => Mutation::DropOmap { omap: reader.u64()? },
            12 => {
                let pg = take_pg(reader)?;
                let (first, end, at) = (reader.number()?, reader.number()?, reader.number()?);
                let header = reader.bytes(JOURNAL_ENTRY_BYTES_MAX)?;
                let entries = take_entries(reader, at)?;
                Mutation::Journal(pg, JournalChange { header, first, end, at, entries })
            }
            13 => {
                let (nid, block, unit, count) = (reader.u64()?, reader.u64()?, reader.u64()?, reader.u64()?);
                check_blocks(block, count)?;
                if unit == 0 || unit > UNITS_MAX - count {
                    return Err(Malformed);
                }
                Mutation::Move { nid, block, unit, count }
            }
            14 => Mutation::PutSpan(take_pg(reader)?, Span::decode(reader)?),
            15 => Mutation::Unflushed,
            _ => return Err(Malformed),
        })
    }
}

/// Appends a [`Mutation::PutHead`].
#[inline(always)]
pub(crate) fn put_head(out: &mut Vec<u8>, key: &[u8], head: &Head) {
    out.put_fields([&[3], &len_field(key.len()), key]);
    head.encode_with_len(out);
}

/// Appends a [`Mutation::Map`] with these `nid`, `block` and `unit`, without its payload.
#[inline(always)]
pub(crate) fn put_map(out: &mut Vec<u8>, numbers: [u64; 3], crcs: &[u32], has_payload: bool) {
    let kind = if has_payload { 5 } else { 6 };
    let (numbers, count) = (numbers.map(u64::to_le_bytes), len_field(crcs.len()));
    if let [crc] = crcs {
        return out.put_fields([&[kind], numbers.as_flattened(), &count, &crc.to_le_bytes()]);
    }
    out.put_fields([&[kind], numbers.as_flattened(), &count]);
    crcs.iter().for_each(|crc| out.put_u32(*crc));
}

/// Appends a [`Mutation::Journal`] with these `first`, `end` and `at`.
#[inline(always)]
pub(crate) fn put_journal(
    out: &mut Vec<u8>,
    pg: &PgId,
    numbers: [u64; 3],
    header: &[u8],
    entries: &[impl AsRef<[u8]>],
) {
    out.put_fields([
        &[12],
        &pg_field(pg),
        numbers.map(u64::to_le_bytes).as_flattened(),
        &len_field(header.len()),
        header,
    ]);
    put_entries(entries, out);
}

fn check_blocks(block: u64, count: u64) -> Result<(), Malformed> {
    if count > 0 && block.checked_add(count).is_some_and(|end| end <= BLOCKS_MAX) {
        Ok(())
    } else {
        Err(Malformed)
    }
}

fn put_pg(out: &mut Vec<u8>, kind: u8, pg: &PgId) {
    out.put_fields([&[kind], &pg_field(pg)]);
}

#[inline(always)]
fn pg_field(pg: &PgId) -> [u8; 13] {
    let mut field = [ShardId::WHOLE.0; 13];
    field[..8].copy_from_slice(&pg.pool.0.to_le_bytes());
    field[8..12].copy_from_slice(&pg.seed.to_le_bytes());
    field
}

fn take_pg(reader: &mut Reader) -> Result<PgId, Malformed> {
    let pg = PgId { pool: PoolId(reader.u64()? as i64), seed: reader.u32()? };
    if reader.u8()? == ShardId::WHOLE.0 { Ok(pg) } else { Err(Malformed) }
}
