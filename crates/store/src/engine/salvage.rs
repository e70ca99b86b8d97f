//! Keeps a record of which only payload is damaged.
//!
//! Each block of payload has its checksum in its mutation. A CRC can be computed from those of its parts, so the checksum
//! of the body still proves that all mutations are intact.

use super::open::take_transaction;
use crate::format::codec::{Malformed, Reader};
use crate::format::mutation::Mutation;
use crate::limits::BLOCK_BYTES;
use bytes::Bytes;
use crc32fast::Hasher;

/// The CRC-32 that a body would have if each block of its payload matched its own checksum.
pub(super) fn crc_with_intact_payload(body: &Bytes) -> Result<u32, Malformed> {
    let (mut rest, mut hasher, mut hashed) = (Reader::new(body.clone()), Hasher::new(), 0);
    while rest.left() > 0 {
        let mut transaction = Reader::new(take_transaction(&mut rest)?);
        while transaction.left() > 0 {
            if let Mutation::Map { crcs, payload: Some(payload), .. } = Mutation::decode(&mut transaction)? {
                let end = body.len() - rest.left() - transaction.left();
                hasher.update(&body[hashed..end - payload.len()]);
                crcs.iter().for_each(|crc| hasher.combine(&Hasher::new_with_initial_len(*crc, BLOCK_BYTES)));
                hashed = end;
            }
        }
    }
    hasher.update(&body[hashed..]);
    Ok(hasher.finalize())
}

/// The device blocks whose payload in this mutation is damaged.
pub(super) fn damaged_units(mutation: &Mutation) -> Vec<u64> {
    let Mutation::Map { unit, crcs, payload: Some(payload), .. } = mutation else { return Vec::new() };
    let blocks = payload.chunks(BLOCK_BYTES as usize).zip(crcs).zip(*unit..);
    blocks.filter(|((block, crc), _)| crc32fast::hash(block) != **crc).map(|(_, unit)| unit).collect()
}
