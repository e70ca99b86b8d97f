//! The OSD map: everything that placement and I/O need to know about the cluster, in one versioned value.
//!
//! | what | file |
//! |---|---|
//! | the map | here |
//! | its validation | `check` |
//! | one OSD, one pool | `osd`, `pool` |
//! | erasure coding | `coding` |
//! | flags | `flags` |
//! | priority of recovery; hours of scrubs | `background` |
//! | clients that OSDs reject | `blocklist`, `subnet` |
//! | who may connect, and do what | `auth` |
//! | levels that daemons and clients must have | `levels` |
//! | two rooms | `stretch` |
//! | the CRUSH map inside | `crush` |
//! | difference between two epochs | `incremental` |

mod auth;
mod background;
mod blocklist;
mod check;
mod coding;
mod crush;
mod flags;
mod incremental;
mod levels;
mod loss;
mod osd;
mod pool;
mod stretch;
mod subnet;

pub use auth::{AuthEntity, AuthKey, KeyHash, ParseKeyHashError, PoolAccess, Rights};
pub use background::{Background, Hours, RecoveryPriority};
pub use blocklist::{BlocklistEntry, Fenced, ParseFencedError};
pub use coding::{Code, Coding, CodingStat, Holder, Pressure, ShardLoads, ShardSet};
pub use crush::CrushBlob;
pub use flags::{OsdFlag, OsdFlags, PoolFlag, PoolFlags};
pub use incremental::OsdMapIncremental;
pub use levels::Levels;
pub use loss::Loss;
pub use osd::{OsdInfo, OsdUuid};
pub use pool::{Pool, PoolSnaps};
pub use stretch::{Room, Stretch};
pub use subnet::Subnet;

use crate::{EntityName, Epoch, Fsid, OsdId, PgId, PoolId, SharedMap, Since, Timestamp};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use thiserror::Error;

/// A fraction in millionths. Integers let maps compare and hash exactly.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Ratio(pub u32);

impl Ratio {
    /// The whole: 100 %.
    pub const ONE: Ratio = Ratio(1_000_000);

    /// Returns a fraction given in per cent.
    pub const fn percent(percent: u32) -> Ratio {
        Ratio(percent * 10_000)
    }

    /// The fraction as a number, for estimates and display.
    pub fn as_f64(self) -> f64 {
        f64::from(self.0) / f64::from(Ratio::ONE.0)
    }

    /// Returns whether `part` is at least this fraction of `whole`.
    pub fn reached_by(self, part: u64, whole: u64) -> bool {
        u128::from(part) * u128::from(Ratio::ONE.0) >= u128::from(whole) * u128::from(self.0)
    }
}

impl fmt::Display for Ratio {
    /// Writes a decimal fraction such as `0.85`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{}.{:06}", self.0 / Ratio::ONE.0, self.0 % Ratio::ONE.0);
        let text = text.trim_end_matches('0');
        f.write_str(text.strip_suffix('.').unwrap_or(text))
    }
}

/// Fullness thresholds of an OSD. Each is at least as large as the one before.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ratios {
    /// From this fraction on, health shows a warning.
    pub nearfull: Ratio,
    /// From this fraction on, the OSD accepts no backfill.
    pub backfillfull: Ratio,
    /// From this fraction on, clients cannot write.
    pub full: Ratio,
}

impl Default for Ratios {
    /// Ceph's defaults, which operators use to size their disks.
    fn default() -> Self {
        Ratios { nearfull: Ratio::percent(85), backfillfull: Ratio::percent(90), full: Ratio::percent(95) }
    }
}

/// One epoch of the OSD map.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OsdMap {
    /// Version of this map.
    pub epoch: Epoch,
    /// Id of the cluster this map belongs to.
    pub fsid: Fsid,
    /// Time at which the first map was created.
    pub created: Timestamp,
    /// Time at which this epoch was created.
    pub modified: Timestamp,
    /// Flags of the whole cluster.
    pub flags: OsdFlags,
    /// Fullness thresholds of OSDs.
    pub ratios: Ratios,
    /// CRUSH map: the hierarchy of devices and the placement rules.
    pub crush: CrushBlob,
    /// Highest pool number ever assigned. Numbers are never reused.
    pub pool_max: PoolId,
    /// Pools by number.
    pub pools: SharedMap<PoolId, Pool>,
    /// OSDs that exist, by number.
    pub osds: SharedMap<OsdId, OsdInfo>,
    /// Temporary acting sets that override the computed ones. No set is empty.
    pub pg_temp: SharedMap<PgId, Vec<OsdId>>,
    /// Temporary primaries that override the computed ones.
    pub primary_temp: SharedMap<PgId, OsdId>,
    /// Up sets that replace the computed ones. No set is empty.
    pub upmap: SharedMap<PgId, Vec<OsdId>>,
    /// Replacements of single OSDs (from, to) within the computed up sets. No list is empty.
    pub upmap_items: SharedMap<PgId, Vec<(OsdId, OsdId)>>,
    /// Clients that OSDs reject.
    pub blocklist: SharedMap<Fenced, BlocklistEntry>,
    /// Entities that may connect.
    pub auth: SharedMap<EntityName, AuthEntity>,
    /// Levels that daemons and clients must have.
    #[serde(default, with = "Since::<2>")]
    pub levels: Levels,
    /// Epoch since which monitors and OSDs speak the Ceph protocol; `None` while they do not.
    #[serde(default, with = "Since::<2>")]
    pub ceph_since: Option<Epoch>,
    /// Holders of the shards of erasure-coded data. No list is empty.
    #[serde(default, with = "Since::<3>")]
    pub shards: SharedMap<PgId, Vec<ShardSet>>,
    /// A copy of the settings for recovery and scrubs.
    #[serde(default, with = "Since::<4>")]
    pub background: Background,
    /// The rooms, if the cluster is stretched over two.
    #[serde(default, with = "Since::<4>")]
    pub stretch: Option<Arc<Stretch>>,
}

/// Reason for which a map or a change is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum MapFault {
    /// The change does not follow the epoch of the map.
    #[error("the change leads to epoch {found}, but the next epoch after {have} is {}", .have.next())]
    NotNext {
        have: Epoch,
        /// Epoch of the change.
        found: Epoch,
    },
    /// The change belongs to another cluster.
    #[error("the change is for cluster {found}, but the map belongs to cluster {have}")]
    OtherCluster {
        /// Cluster of the map.
        have: Fsid,
        /// Cluster of the change.
        found: Fsid,
    },
    /// An entry refers to a pool that does not exist.
    #[error("{what} refers to pool {pool}, which is not in the map")]
    NoPool {
        /// Entry that refers to it.
        what: &'static str,
        /// Missing pool.
        pool: PoolId,
    },
    /// An entry refers to an OSD that does not exist.
    #[error("{what} refers to {osd}, which is not in the map")]
    NoOsd {
        /// Entry that refers to it.
        what: &'static str,
        /// Missing OSD.
        osd: OsdId,
    },
    /// An entry refers to a placement group that does not exist.
    #[error("{what} refers to placement group {pg}, but the pool has only {pg_num}")]
    NoPg {
        /// Entry that refers to it.
        what: &'static str,
        /// Missing group.
        pg: PgId,
        /// Number of groups in its pool.
        pg_num: u32,
    },
    /// The change removes an entry that does not exist.
    #[error("the change removes {what} of {entry}, which is not in the map")]
    NothingToRemove {
        /// Kind of entry.
        what: &'static str,
        /// Key of the entry.
        entry: String,
    },
    /// The change contains two changes of the same thing.
    #[error("the change has {entry} twice")]
    Twice {
        /// Key that appears twice.
        entry: String,
    },
    /// A pool has an invalid value.
    #[error("invalid pool {pool}: {why}")]
    BadPool {
        /// Invalid pool.
        pool: PoolId,
        /// Rule that it breaks.
        why: &'static str,
    },
    /// An OSD has an invalid value.
    #[error("invalid entry of {osd}: {why}")]
    BadOsd {
        /// Invalid OSD.
        osd: OsdId,
        /// Rule that it breaks.
        why: &'static str,
    },
    /// A set of OSDs is empty or contains an OSD twice.
    #[error("{what} of placement group {pg} is empty or has an OSD twice")]
    BadSet {
        /// Kind of entry.
        what: &'static str,
        /// Placement group of the entry.
        pg: PgId,
    },
    /// The fullness thresholds do not rise, or exceed 1.
    #[error("invalid ratios: need nearfull {nearfull} ≤ backfillfull {backfillfull} ≤ full {full} ≤ 1")]
    BadRatios {
        /// Threshold for a warning.
        nearfull: Ratio,
        /// Threshold for backfill.
        backfillfull: Ratio,
        /// Threshold for writes.
        full: Ratio,
    },
    /// Flags contain bits that this version does not know.
    #[error("{what} has flags that this version does not know; upgrade it")]
    UnknownFlags {
        /// Owner of the flags.
        what: &'static str,
    },
}

impl OsdMap {
    /// Returns epoch 1 of a new cluster, without pools and OSDs.
    pub fn new(fsid: Fsid, now: Timestamp, crush: CrushBlob) -> Self {
        OsdMap {
            epoch: Epoch(1),
            fsid,
            created: now,
            modified: now,
            flags: OsdFlags::default(),
            ratios: Ratios::default(),
            crush,
            pool_max: PoolId(0),
            pools: SharedMap::new(),
            osds: SharedMap::new(),
            pg_temp: SharedMap::new(),
            primary_temp: SharedMap::new(),
            upmap: SharedMap::new(),
            upmap_items: SharedMap::new(),
            blocklist: SharedMap::new(),
            auth: SharedMap::new(),
            levels: Levels::default(),
            ceph_since: None,
            shards: SharedMap::new(),
            background: Background::default(),
            stretch: None,
        }
    }

    /// Returns whether an OSD exists and is up.
    pub fn is_up(&self, osd: OsdId) -> bool {
        self.osds.get(&osd).is_some_and(|info| info.up)
    }

    /// Number of OSDs that are up.
    pub fn up_count(&self) -> usize {
        self.osds.values().filter(|osd| osd.up).count()
    }

    /// Number of OSDs that are in.
    pub fn in_count(&self) -> usize {
        self.osds.values().filter(|osd| osd.is_in()).count()
    }

    /// Finds a pool by name.
    pub fn pool_by_name(&self, name: &str) -> Option<(PoolId, &Pool)> {
        self.pools.iter().find(|(_, pool)| pool.name == name).map(|(&id, pool)| (id, pool))
    }
}
