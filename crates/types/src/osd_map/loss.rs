//! Data of a pool that was given up.

use crate::{Epoch, PgId, PoolId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Placement groups that have lost all replicas and serve again, and the images that have holes since. It stays in the
/// map until an operator has accepted those.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Loss {
    /// When the last of them was given up.
    pub time: Timestamp,
    /// By seed: the epoch in which the PG was given up, and its [`PgId::hash_bits`] then. The epoch is 0 if only
    /// unfound objects were.
    pub pgs: BTreeMap<u32, (Epoch, u8)>,
    /// Names of the images by their ids. Without the list, any image of the pool may have holes.
    pub images: Option<BTreeMap<String, String>>,
}

impl Loss {
    /// Most images that are listed. Every client gets the map.
    pub const IMAGES_MAX: usize = 512;

    /// Whether an object with this hash was in one of the PGs.
    pub fn covers(&self, hash: u32) -> bool {
        self.pgs.iter().any(|(&seed, (_, bits))| PgId { pool: PoolId(0), seed }.contains(*bits, hash))
    }
}
