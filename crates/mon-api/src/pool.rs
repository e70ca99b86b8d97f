//! Requests about pools.

use cairn_types::{Level, PoolFlag, PoolId, SnapId, VariantSince};
use serde::{Deserialize, Serialize};

/// A change to pools.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PoolCommand {
    Create {
        name: String,
        /// Number of copies. Default: 3.
        size: Option<u8>,
        /// Copies that must be available for I/O. Default: half of `size`, rounded up, and at least 2 if
        /// there are as many.
        min_size: Option<u8>,
        /// Number of placement groups. Default: based on the number of OSDs.
        pg_num: Option<u32>,
        /// Name of a CRUSH rule. Default: the first rule.
        rule: Option<String>,
        /// Application that uses the pool, such as `rbd`. May be empty.
        application: String,
    },
    /// Changes a setting of a pool.
    Set {
        name: String,
        /// The setting and its new value.
        setting: PoolSetting,
    },
    /// Removes a pool with all its data.
    Remove {
        name: String,
        /// The name again, as a confirmation.
        confirm: String,
    },
    /// Returns the next snapshot number of a pool.
    NextSnap { name: String },
    /// Removes what objects were preserved for a snapshot.
    RemoveSnap {
        name: String,
        /// Number of the snapshot.
        snap: SnapId,
    },
    /// Like `NextSnap`, whatever name the pool has by now.
    #[serde(with = "VariantSince::<2>")]
    NextSnapIn(PoolId),
    /// Like `RemoveSnap`, whatever name the pool has by now.
    #[serde(with = "VariantSince::<2>")]
    RemoveSnapIn((PoolId, SnapId)),
    /// Updates the references to an image in VMs and schedules.
    #[serde(with = "VariantSince::<2>")]
    NameImage(NamedImage),
    /// Takes a step of the autoscaler, whatever name the pool has by now.
    #[serde(with = "VariantSince::<2>")]
    Scale((PoolId, ScaleStep)),
    /// Changes settings of the pool with this name, in their order: all of them, or none.
    #[serde(with = "VariantSince::<4>")]
    Edit((String, Vec<PoolSetting>)),
    /// Like `NextSnapIn`, for an image of this namespace, which then owns the id.
    #[serde(with = "VariantSince::<4>")]
    NextSnapOf((PoolId, String)),
    /// Like `RemoveSnapIn`, for an image of this namespace. Fails with `EPERM` if another one owns the id.
    #[serde(with = "VariantSince::<4>")]
    RemoveSnapOf((PoolId, String, SnapId)),
    /// Completes the deferred releases of these ids, which no image uses.
    #[serde(with = "VariantSince::<4>")]
    RemoveUnusedSnaps((PoolId, Vec<SnapId>)),
}

impl PoolCommand {
    /// The level that has [`PoolCommand::Edit`].
    pub const EDIT_LEVEL: Level = Level(4);
    /// The level from which namespaces own snapshot ids.
    pub const SNAP_OWNERS_LEVEL: Level = Level(4);
}

/// A step of the autoscaler.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ScaleStep {
    /// Like [`PoolSetting::PgNum`], unless `autoscale` is off by now.
    PgNum(u32),
    /// Like [`PoolSetting::PgpNum`].
    PgpNum(u32),
    /// Raises `pgp_num`, and lets the new groups move to where CRUSH puts them.
    PgpNumUnpinned(u32),
}

/// The name that an image has now. Each reference with its id, or with no id and the name `from`, gets both.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NamedImage {
    pub pool: PoolId,
    /// Its RBD id.
    pub id: String,
    /// The name that it had.
    pub from: String,
    /// The name that it has. `None` if it was removed or is in the trash: its schedule ends, and VMs miss it.
    pub to: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PoolSetting {
    /// Number of copies. `min_size` follows it.
    Size(u8),
    /// Copies that must be available for I/O.
    MinSize(u8),
    /// Number of placement groups. Raising it splits groups and moves no data. It cannot be lowered.
    PgNum(u32),
    /// Name of the CRUSH rule.
    Rule(String),
    /// A flag and whether to set it.
    Flag(PoolFlag, bool),
    /// Application that uses the pool.
    Application(String),
    /// Largest amount of data in bytes. 0 means no quota.
    QuotaBytes(u64),
    /// Largest number of objects. 0 means no quota.
    QuotaObjects(u64),
    /// Whether the number of placement groups may be changed automatically.
    Autoscale(bool),
    Name(String),
    /// Number of groups that CRUSH places independently. It can be raised up to `pg_num`. Upmaps keep the groups where
    /// they are, as far as the map has room for them.
    #[serde(with = "VariantSince::<2>")]
    PgpNum(u32),
    /// Whether clients read from a replica on their own machine.
    #[serde(with = "VariantSince::<2>")]
    LocalReads(bool),
    /// Erasure code, as numbers of data and parity shards. `None` unfolds.
    #[serde(with = "cairn_types::VariantSince::<3>")]
    Coding(Option<(u8, u8)>),
    /// See [`cairn_types::Coding::is_eager`].
    #[serde(with = "cairn_types::VariantSince::<3>")]
    CodingEager(bool),
    /// See [`cairn_types::Coding::compress_after_s`].
    #[serde(with = "cairn_types::VariantSince::<3>")]
    Compression(Option<u32>),
}
