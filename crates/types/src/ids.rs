//! Numeric ids of the parts of a cluster.

use crate::text::serde_as_text;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

/// Number of an OSD, from 0. CRUSH uses the same number for the device.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct OsdId(pub i32);

/// Number of a monitor, never reused within a cluster. A monitor that lost its disk rejoins under a new
/// number, because it no longer knows what it promised in Paxos.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct MonId(pub u32);

/// Number of a pool: signed 64 bits as in RADOS. The monitors assign numbers from 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct PoolId(pub i64);

/// Version of a cluster map. Epoch 0 means "no map yet".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Epoch(pub u32);

/// Id of a pool snapshot, or [`SnapId::HEAD`] for the current version of an object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct SnapId(pub u64);

impl SnapId {
    /// The current version of an object (RADOS `CEPH_NOSNAP`, −2).
    pub const HEAD: SnapId = SnapId(u64::MAX - 1);
}

/// Id of a placement group: pool and placement seed (`ps`), printed `pool.ps` with `ps` in hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PgId {
    /// The pool this group belongs to.
    pub pool: PoolId,
    /// Placement seed: the group's number within its pool, below `pg_num`.
    pub seed: u32,
}

impl PgId {
    /// The group that had this one's objects when the pool had `pg_num` groups. It may be this one.
    pub fn ancestor(self, pg_num: u32) -> PgId {
        let mut seed = self.seed;
        while seed >= pg_num.max(1) {
            seed ^= 1 << seed.ilog2();
        }
        PgId { seed, ..self }
    }

    /// Number of low bits in which the hashes of its objects equal its seed, in a pool of `pg_num` groups. It rises
    /// exactly when this group splits.
    pub fn hash_bits(self, pg_num: u32) -> u8 {
        let own = u32::BITS - self.seed.leading_zeros();
        (own..u32::BITS).find(|bit| self.seed | (1 << bit) >= pg_num).unwrap_or(u32::BITS) as u8
    }

    /// Its [hash bits](PgId::hash_bits) if it results from a split, otherwise 0. So a group that never split is
    /// stored and sent as at the first level.
    pub fn split_bits(self, first_pg_num: Option<u32>, pg_num: u32) -> u8 {
        let bits = self.hash_bits(pg_num);
        if first_pg_num.is_some_and(|first| self.ancestor(first).hash_bits(first) < bits) { bits } else { 0 }
    }

    /// Whether an object with this hash is in the group while that has `bits` [hash bits](PgId::hash_bits).
    pub fn contains(self, bits: u8, hash: u32) -> bool {
        (hash ^ self.seed).trailing_zeros() >= u32::from(bits)
    }

    /// The other groups of a pool of `pg_num` whose objects this one had with `bits` [hash bits](PgId::hash_bits).
    pub fn children(self, bits: u8, pg_num: u32) -> impl Iterator<Item = PgId> {
        (self.seed..pg_num).step_by(1 << bits.min(32)).skip(1).map(move |seed| PgId { seed, ..self })
    }
}

/// Part of a placement group that one OSD has, by its position in the acting set. Messages and stores name it beside
/// the group, because an OSD may have two parts of a group while erasure-coded data moves.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ShardId(pub u8);

impl ShardId {
    /// A whole copy, as in replicated pools (RADOS `NO_SHARD`, −1). This release refuses all others.
    pub const WHOLE: ShardId = ShardId(u8::MAX);
}

impl Epoch {
    /// The following epoch.
    pub fn next(self) -> Epoch {
        Epoch(self.0 + 1)
    }
}

impl fmt::Display for OsdId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "osd.{}", self.0)
    }
}

impl fmt::Display for MonId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "mon.{}", self.0)
    }
}

impl fmt::Display for PoolId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "e{}", self.0)
    }
}

impl fmt::Display for PgId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:x}", self.pool.0, self.seed)
    }
}

serde_as_text!(PgId, (PoolId, u32), |pg| (pg.pool, pg.seed), |(pool, seed)| Some(PgId { pool, seed }));

/// Error from parsing a [`PgId`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParsePgIdError;

impl fmt::Display for ParsePgIdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "a placement group must have the form POOL.SEED, with the seed in hexadecimal, such as 2.1f",
        )
    }
}

impl std::error::Error for ParsePgIdError {}

impl From<ParseIntError> for ParsePgIdError {
    fn from(_: ParseIntError) -> Self {
        ParsePgIdError
    }
}

impl FromStr for PgId {
    type Err = ParsePgIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (pool, seed) = text.split_once('.').ok_or(ParsePgIdError)?;
        // from_str_radix accepts a sign; a seed must not have one.
        if !seed.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(ParsePgIdError);
        }
        Ok(PgId { pool: PoolId(pool.parse()?), seed: u32::from_str_radix(seed, 16)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pg_id_prints_as_it_parses() {
        let pg = PgId { pool: PoolId(2), seed: 0x1f };
        assert_eq!(pg.to_string(), "2.1f");
        assert_eq!("2.1f".parse(), Ok(pg));
    }

    #[test]
    fn each_hash_is_in_one_group_which_descends_from_its_former_one() {
        let group = |seed| PgId { pool: PoolId(1), seed };
        let of = |hash, pg_num| {
            let all = (0..pg_num).map(group).filter(|pg| pg.contains(pg.hash_bits(pg_num), hash));
            let [only] = all.collect::<Vec<_>>()[..] else { panic!("hash {hash} of {pg_num} groups") };
            only
        };
        for (before, after) in (1..20).flat_map(|before| (before..40).map(move |after| (before, after))) {
            for hash in 0..64 {
                let (old, new) = (of(hash, before), of(hash, after));
                assert_eq!(new.ancestor(before), old);
                assert_eq!(old.children(old.hash_bits(before), after).any(|pg| pg == new), new != old);
            }
        }
        assert_eq!([of(13, 12), of(11, 12)], [group(5), group(11)]);
    }

    #[test]
    fn malformed_pg_ids_are_refused() {
        for text in ["", "2", "2.", ".1", "2.1g", "2.+1", "2.1ffffffff", "x.1"] {
            assert_eq!(text.parse::<PgId>(), Err(ParsePgIdError), "{text:?}");
        }
    }
}
