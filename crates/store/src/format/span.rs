//! Spans: the hashes that a collection has after a split, and where their keys are.

use super::codec::{Malformed, Put, Reader};
use cairn_types::PgId;

/// The part of another collection's keys that a collection has inherited. A split changes spans and no key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    /// Seed with which the keys begin.
    pub key_seed: u32,
    /// Number of low bits in which the hashes equal the collection's seed, at most 32.
    pub bits: u8,
}

impl Span {
    /// The span of a collection that never split: all hashes.
    pub fn whole(pg: PgId) -> Span {
        Span { key_seed: pg.seed, bits: 0 }
    }

    /// Whether `pg` may have an object with this hash. Each collection has hash 0 for its own metadata.
    pub fn admits(self, pg: PgId, hash: u32) -> bool {
        hash == 0 || pg.contains(self.bits, hash)
    }

    /// The group in the key of an object of `pg`. For a sibling's object it is one that no key has.
    pub(crate) fn key_pg(self, pg: PgId, hash: u32) -> PgId {
        match hash {
            _ if pg.contains(self.bits, hash) => PgId { seed: self.key_seed, ..pg },
            0 => pg,
            _ => PgId { seed: u32::MAX, ..pg },
        }
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.put_u32(self.key_seed);
        out.put_u8(self.bits);
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Span, Malformed> {
        let span = Span { key_seed: reader.u32()?, bits: reader.u8()? };
        if span.bits <= 32 { Ok(span) } else { Err(Malformed) }
    }
}
