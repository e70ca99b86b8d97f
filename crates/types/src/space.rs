//! The space that data takes, as primaries count it, and what the mgr foresees of it.

use crate::{OsdId, PoolId};
use serde::{Deserialize, Serialize};

/// The allocated bytes of one or more PGs, with snapshots and without holes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SpaceStat {
    /// Data in replicas, counted once.
    pub replicated_bytes: u64,
    /// The part of it that stays there under a code: metadata, and objects too thin to gain.
    pub unfoldable_bytes: u64,
    /// Data in shards, counted once and before compression.
    pub coded_bytes: u64,
    /// What the data shards store of it: less with compression, and no zeros.
    pub compressed_bytes: u64,
    /// What all shards store, with parity.
    pub shard_bytes: u64,
    /// The part of `shard_bytes` in a code that the pool no longer wants.
    pub outdated_bytes: u64,
    /// Sum of the sizes of the images whose headers are here.
    pub provisioned_bytes: u64,
}

impl SpaceStat {
    /// Combines each figure with that of `other`.
    #[must_use]
    pub fn zip(self, other: SpaceStat, combine: impl Fn(u64, u64) -> u64) -> SpaceStat {
        SpaceStat {
            replicated_bytes: combine(self.replicated_bytes, other.replicated_bytes),
            unfoldable_bytes: combine(self.unfoldable_bytes, other.unfoldable_bytes),
            coded_bytes: combine(self.coded_bytes, other.coded_bytes),
            compressed_bytes: combine(self.compressed_bytes, other.compressed_bytes),
            shard_bytes: combine(self.shard_bytes, other.shard_bytes),
            outdated_bytes: combine(self.outdated_bytes, other.outdated_bytes),
            provisioned_bytes: combine(self.provisioned_bytes, other.provisioned_bytes),
        }
    }

    /// Adds the figures of other PGs, which may be any.
    pub fn add(&mut self, other: SpaceStat) {
        *self = self.zip(other, u64::saturating_add);
    }

    /// Bytes on all disks, with this many replicas.
    pub fn used_bytes(&self, replicas: u64) -> u64 {
        self.replicated_bytes.saturating_mul(replicas).saturating_add(self.shard_bytes)
    }

    /// Bytes that coding and compression save against this many replicas.
    pub fn saved_bytes(&self, replicas: u64) -> u64 {
        self.coded_bytes.saturating_mul(replicas).saturating_sub(self.shard_bytes)
    }
}

/// An OSD that would pass `backfillfull`, so that work on a pool stops before it is done.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shortage {
    /// The pool whose data it would get.
    pub pool: PoolId,
    /// The OSD that lacks the room.
    pub osd: OsdId,
    /// How full it would have to be.
    pub percent: u32,
    /// The OSD whose loss would cause it; `None` if the pool's change of its code does.
    pub without: Option<OsdId>,
}
