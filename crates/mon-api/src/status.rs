//! Cluster status as structured data.

use cairn_types::{Epoch, Fsid, Health, IoRates, Movement, PgState, Since, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The data of `cairn status`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Status {
    /// Identifier of the cluster.
    pub fsid: Fsid,
    /// Time at which the status was determined.
    pub time: Timestamp,
    /// Results of the health checks.
    pub health: Health,
    /// Status of the monitors.
    pub mon: MonStatus,
    pub mgr: MgrStatus,
    /// Status of the OSDs.
    pub osd: OsdStatus,
    pub pool: PoolStatus,
    /// Status of the placement groups.
    pub pg: PgStatus,
    /// Used and free space.
    pub usage: Usage,
    /// Current throughput of clients and recovery.
    pub io: IoRates,
    /// Progress of data movement, while there is any.
    #[serde(default, with = "Since::<2>")]
    pub movement: Option<Movement>,
}

/// Status of the monitors.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MonStatus {
    /// Epoch of the monitor map.
    pub epoch: Epoch,
    /// Number of monitors.
    pub total: u64,
    /// Names of the monitors in the quorum.
    pub quorum: Vec<String>,
    /// Name of the leader, if there is one.
    pub leader: Option<String>,
    /// Whether a monitor is joining or leaving.
    pub changing: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MgrStatus {
    pub active: Option<String>,
    pub standbys: Vec<String>,
}

/// Status of the OSDs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OsdStatus {
    /// Epoch of the OSD map.
    pub epoch: Epoch,
    /// Number of OSDs.
    pub total: u64,
    /// Number of OSDs that are up.
    pub up: u64,
    /// Number of OSDs that are in.
    pub r#in: u64,
    /// Names of the cluster flags that are set.
    pub flags: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PoolStatus {
    /// Number of pools.
    pub total: u64,
    /// Number of objects in all pools.
    pub objects: u64,
    /// Bytes stored by clients, without replication.
    pub stored_bytes: u64,
}

/// Status of the placement groups. Those that have not reported count as `unknown`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PgStatus {
    /// Number of placement groups.
    pub total: u64,
    /// Number of placement groups in each state.
    pub states: BTreeMap<PgState, u64>,
    /// Expected number of object copies.
    pub copies: u64,
    /// Number of missing object copies.
    pub degraded: u64,
    /// Number of object copies stored on other OSDs than intended.
    pub misplaced: u64,
    /// Number of objects without any known copy.
    pub unfound: u64,
}

/// Space on all OSDs that are up.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// Total capacity in bytes.
    pub total_bytes: u64,
    /// Used space in bytes.
    pub used_bytes: u64,
    /// Free space in bytes.
    pub avail_bytes: u64,
}
