//! The entry of a pool in the OSD map.

use super::PoolFlags;
use crate::level::Since;
use crate::{Epoch, SnapId, SnapRanges, Timestamp};
use serde::{Deserialize, Serialize};

/// A replicated pool. [`crate::OsdMap::check`] ensures that names are unique within a map.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pool {
    /// Unique name, chosen by the operator.
    pub name: String,
    /// Number of copies of each object.
    pub size: u8,
    /// Number of copies that must be available for I/O.
    pub min_size: u8,
    /// Number of placement groups.
    pub pg_num: u32,
    /// Number of placement groups used to compute placement. Below `pg_num` while the groups of a split still
    /// share their OSDs.
    pub pgp_num: u32,
    /// Number of the CRUSH rule that places its groups.
    pub crush_rule: u32,
    pub flags: PoolFlags,
    /// Application that uses the pool, such as `rbd`; empty if none is set.
    pub application: String,
    /// Highest snapshot id assigned so far.
    pub snap_seq: SnapId,
    /// Removed snapshots. OSDs delete what objects were preserved only for them.
    pub removed_snaps: SnapRanges,
    /// Epoch in which a snapshot was last removed.
    pub snap_removed_at: Epoch,
    /// Maximum number of bytes that clients may store; 0 for no quota.
    pub quota_bytes: u64,
    /// Maximum number of objects; 0 for no quota.
    pub quota_objects: u64,
    /// Whether the number of placement groups is adjusted automatically.
    pub autoscale: bool,
    /// Time at which the pool was created.
    pub created: Timestamp,
    /// Epoch of the last change to this entry.
    pub last_change: Epoch,
    /// `pg_num` before the first split; `None` if there was none. Groups below it began empty, the others as a part
    /// of another group.
    #[serde(default, with = "Since::<2>")]
    pub first_pg_num: Option<u32>,
    /// Whether clients read only from primaries, although a replica is on their machine.
    #[serde(default, with = "Since::<2>")]
    pub primary_reads: bool,
    /// Data that was given up, until an operator has acknowledged that.
    #[serde(default, with = "Since::<3>")]
    pub loss: Option<Box<super::Loss>>,
    /// Settings of erasure coding.
    #[serde(default, with = "Since::<3>")]
    pub coding: super::Coding,
}

impl Pool {
    /// Creates a pool without quotas and flags that CRUSH rule 0 places.
    pub fn new(name: &str, size: u8, pg_num: u32) -> Self {
        Pool {
            name: name.to_owned(),
            size,
            min_size: Pool::default_min_size(size),
            pg_num,
            pgp_num: pg_num,
            crush_rule: 0,
            flags: PoolFlags::default(),
            application: String::new(),
            snap_seq: SnapId(0),
            removed_snaps: SnapRanges::default(),
            snap_removed_at: Epoch(0),
            quota_bytes: 0,
            quota_objects: 0,
            autoscale: false,
            created: Timestamp(0),
            last_change: Epoch(0),
            first_pg_num: None,
            primary_reads: false,
            loss: None,
            coding: super::Coding::default(),
        }
    }

    /// Raises `pg_num`. `pgp_num` stays, so CRUSH places each new group with its ancestor.
    pub fn split_to(&mut self, pg_num: u32) {
        if pg_num > self.pg_num {
            self.first_pg_num.get_or_insert(self.pg_num);
            self.pg_num = pg_num;
        }
    }

    /// Returns the `min_size` of a pool for which none is given: half of the copies, rounded up.
    pub fn default_min_size(size: u8) -> u8 {
        size - size / 2
    }
}

/// Change of a pool that is only about snapshots. A whole entry would repeat all snapshots that were ever removed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PoolSnaps {
    /// New [`Pool::snap_seq`].
    pub seq: SnapId,
    /// Snapshots that are removed in this epoch, ascending.
    pub removed: Vec<SnapId>,
}

impl PoolSnaps {
    /// Most removed snapshots in one change. More are sent as a whole entry.
    const REMOVED_MAX: usize = 4096;

    /// Returns the change that turns `before` into `after` in `epoch`, if there is one.
    pub(super) fn between(before: &Pool, after: &Pool, epoch: Epoch) -> Option<PoolSnaps> {
        let removed = after.removed_snaps.beyond(&before.removed_snaps).take(Self::REMOVED_MAX).collect();
        let change = PoolSnaps { seq: after.snap_seq, removed };
        let mut made = before.clone();
        change.apply(&mut made, epoch);
        (made == *after).then_some(change)
    }

    pub(super) fn apply(&self, pool: &mut Pool, epoch: Epoch) {
        (pool.snap_seq, pool.last_change) = (self.seq, epoch);
        for snap in &self.removed {
            pool.removed_snaps.insert(*snap);
            pool.snap_removed_at = epoch;
        }
    }
}
