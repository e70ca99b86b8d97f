//! Cluster statistics that the active mgr collects for the monitors. They are not part of the replicated log:
//! they are for display and steer nothing.

use crate::{
    BalancerState, Epoch, Movement, OsdId, PgId, PgState, PoolId, Since, Timestamp, Unheard, saturating_sum,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Statistics of the whole cluster at one point in time.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Digest {
    /// Time at which the mgr made the digest.
    pub made: Timestamp,
    /// Newest OSD map the mgr had.
    pub osdmap_epoch: Epoch,
    /// Number of placement groups by state, over all pools.
    pub pg_states: BTreeMap<PgState, u64>,
    /// Smallest `last_epoch_clean` of all groups of all pools; `None` until every group has reported.
    pub last_epoch_clean_min: Option<Epoch>,
    /// Groups that are not `active+clean`, the worst first. The mgr limits their number.
    pub problems: Vec<PgProblem>,
    /// Number of groups that were not scrubbed for two weeks.
    pub unscrubbed: u64,
    /// Statistics by OSD.
    pub osds: BTreeMap<OsdId, OsdStat>,
    /// OSDs that answer on only one of the two networks, each with the number of OSDs that report it.
    pub unheard: Vec<(Unheard, u32)>,
    /// Statistics by pool.
    pub pools: BTreeMap<PoolId, PoolStat>,
    /// Rates of client I/O and of recovery.
    pub io: IoRates,
    /// What the balancer does.
    #[serde(default, with = "Since::<2>")]
    pub balancer: BalancerState,
    /// Progress of data movement, while there is any.
    #[serde(default, with = "Since::<2>")]
    pub movement: Option<Movement>,
    /// Bytes of a replica of each PG by seed, for pools whose PGs have all reported. The mgr limits their number.
    #[serde(default, with = "Since::<2>")]
    pub pg_bytes: BTreeMap<PoolId, Vec<u64>>,
    /// The states of a pool's PGs. Each holds from its seed up to the next one. The mgr limits their number.
    #[serde(default, with = "Since::<2>")]
    pub state_runs: BTreeMap<PoolId, BTreeMap<u32, PgState>>,
    /// Statistics of the pools with erasure coding.
    #[serde(default, with = "Since::<3>")]
    pub coding: BTreeMap<PoolId, crate::CodingStat>,
    /// Like `pg_bytes`, for the coded bytes of those pools.
    #[serde(default, with = "Since::<4>")]
    pub pg_coded_bytes: BTreeMap<PoolId, Vec<u64>>,
    /// Where space would run out, by the last forecast.
    #[serde(default, with = "Since::<4>")]
    pub shortages: Vec<crate::Shortage>,
    /// Who causes the load.
    #[serde(default, with = "Since::<4>")]
    pub load: crate::ClusterLoad,
}

/// A placement group that is not `active+clean`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PgProblem {
    /// Id of the group.
    pub pg: PgId,
    /// Current state.
    pub state: PgState,
    /// Acting set.
    pub acting: Vec<OsdId>,
    /// Time since the group entered this state, in milliseconds.
    pub for_ms: u64,
    /// OSDs whose answers it waits for.
    #[serde(default, with = "Since::<3>")]
    pub blocked_by: Vec<OsdId>,
}

/// Numbers of object copies in one or more placement groups. Only `unfound` counts objects instead of copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PgCounts {
    /// Copies that should exist.
    pub copies: u64,
    /// Copies that are missing.
    pub degraded: u64,
    /// Copies on an OSD that should not hold them.
    pub misplaced: u64,
    /// Objects without any known copy.
    pub unfound: u64,
}

/// Statistics of one pool.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PoolStat {
    /// Objects, not counting copies.
    pub objects: u64,
    /// Bytes stored by clients, not counting copies, snapshots or holes.
    pub stored_bytes: u64,
    /// Bytes used on disks by all copies.
    pub used_bytes: u64,
    /// State of the copies.
    pub counts: PgCounts,
    /// How its data is stored.
    #[serde(default, with = "Since::<4>")]
    pub space: crate::SpaceStat,
    /// The part of `stored_bytes` that is estimated, because primaries have yet to count the holes of some PGs.
    #[serde(default, with = "Since::<4>")]
    pub estimated_bytes: u64,
}

/// Statistics of one OSD.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OsdStat {
    /// Size of its store in bytes.
    pub total_bytes: u64,
    /// Bytes in use.
    pub used_bytes: u64,
    /// Placement groups of which it holds a copy.
    pub pgs: u32,
    /// Operations that have waited longer than the slow-operation threshold.
    pub slow_ops: u32,
    /// Mean commit time of its store over the last few seconds, in microseconds; 0 without commits.
    pub commit_us: u32,
    /// Damaged objects found in its store since the process started. Other copies replace them.
    pub damaged_objects: u64,
    /// Share of its store's space for metadata that clients have used, in percent. At 100, they write nothing,
    /// however much data space is free. `used_bytes` says so, too.
    pub metadata_percent: u8,
    /// Bytes of its device that are set aside for its metadata. `used_bytes` has those beyond the index region.
    #[serde(default, with = "Since::<2>")]
    pub metadata_bytes: u64,
    /// Damaged blocks of its superblocks, log and index that it has repaired since the process started.
    #[serde(default, with = "Since::<3>")]
    pub metadata_repairs: u64,
    /// Blocks of its index without an intact copy.
    #[serde(default, with = "Since::<3>")]
    pub lost_index_blocks: u64,
    /// Reads that its disk has failed in the last ten minutes.
    #[serde(default, with = "Since::<4>")]
    pub read_errors: u64,
    /// A pool whose writes it has put off or refused for lack of space in the last seconds.
    #[serde(default, with = "Since::<4>")]
    pub lacks_room_for: Option<PoolId>,
}

/// Rates over the last few seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IoRates {
    /// Bytes read by clients per second.
    pub read_bytes_per_s: u64,
    /// Bytes written by clients per second.
    pub write_bytes_per_s: u64,
    /// Client reads per second.
    pub read_ops_per_s: u64,
    /// Client writes per second.
    pub write_ops_per_s: u64,
    /// Bytes recovered per second.
    pub recovery_bytes_per_s: u64,
    /// Objects recovered per second.
    pub recovery_objects_per_s: u64,
}

impl Digest {
    /// Number of groups that have reported.
    pub fn pg_total(&self) -> u64 {
        self.pg_states.values().sum()
    }

    /// The state of a PG by [`Digest::state_runs`], if it has reported.
    pub fn state_of(&self, pg: PgId) -> Option<PgState> {
        let (_, state) = self.state_runs.get(&pg.pool)?.range(..=pg.seed).next_back()?;
        Some(*state).filter(|state| *state != PgState::UNKNOWN)
    }

    /// Sum of a number over all pools.
    pub fn sum_of_pools(&self, number: impl Fn(&PoolStat) -> u64) -> u64 {
        saturating_sum(self.pools.values().map(number))
    }

    /// Number of groups whose state satisfies `test`.
    pub fn pgs_where(&self, test: impl Fn(PgState) -> bool) -> u64 {
        self.pg_states.iter().filter(|(state, _)| test(**state)).map(|(_, count)| count).sum()
    }
}
