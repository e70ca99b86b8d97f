//! Requests about placement groups, from OSDs and the balancer.

use cairn_types::{Epoch, OsdId, PgId, VariantSince};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A change to the placement of placement groups.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PgCommand {
    /// A primary requests temporary acting sets, or the computed sets again if a set is empty.
    Temp {
        /// The OSD that sends the request.
        from: OsdId,
        /// The requested sets.
        sets: BTreeMap<PgId, Vec<OsdId>>,
    },
    /// An OSD asks to record that it was alive in an epoch. It must do so before it serves requests.
    UpThru {
        /// The OSD that sends the request.
        osd: OsdId,
        /// Incarnation of the OSD: the epoch in which it was marked up.
        up_from: Epoch,
        /// The epoch to record.
        want: Epoch,
    },
    /// Replaces the computed up set of a placement group. `None` restores it.
    Upmap {
        /// The placement group.
        pg: PgId,
        /// The new up set.
        set: Option<Vec<OsdId>>,
    },
    /// Replaces single members of the computed up set of a placement group. `None` restores them.
    UpmapItems {
        /// The placement group.
        pg: PgId,
        /// Replacements as pairs (from, to).
        items: Option<Vec<(OsdId, OsdId)>>,
    },
    /// Changes the upmaps of many groups, all or none.
    #[serde(with = "VariantSince::<2>")]
    Upmaps(UpmapPlan),
    /// Changes the record of lost data.
    #[serde(with = "cairn_types::VariantSince::<3>")]
    Loss(LossCommand),
    /// A primary has finished work on the shards of its PG.
    #[serde(with = "cairn_types::VariantSince::<3>")]
    Shards(ShardsDone),
    /// A primary is about to store the first shards of a set.
    #[serde(with = "cairn_types::VariantSince::<4>")]
    UseShards(ShardsUsed),
}

/// A change of a pool's [`cairn_types::Loss`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LossCommand {
    /// Lets these groups serve without the disks that are lost by now.
    GiveUp(std::collections::BTreeSet<PgId>),
    /// Replaces the list of images. Fails with `STALE` if more was given up since it was made.
    SetImages {
        /// The pool that has lost data.
        pool: cairn_types::PoolId,
        /// Time of the loss for which the list was made.
        time: cairn_types::Timestamp,
        /// Names by ids.
        images: BTreeMap<String, String>,
    },
    /// Removes the record.
    Forget(cairn_types::PoolId),
    /// Records that unfound objects of a group are about to be given up, and adds their images: names by ids, or
    /// `None` if they are unknown.
    #[serde(with = "cairn_types::VariantSince::<4>")]
    Unfound((PgId, Option<BTreeMap<String, String>>)),
}

/// New places for placement groups.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UpmapPlan {
    /// Epoch of the map for which it was made. The request fails with `STALE` if placement has changed since.
    pub epoch: Epoch,
    /// All OSDs of each group, the primary first. An empty set leaves the group to CRUSH.
    pub sets: BTreeMap<PgId, Vec<OsdId>>,
}

/// Finished work on a shard set. It stays true whoever leads the PG by now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardsDone {
    /// The OSD that sends the request.
    pub from: OsdId,
    /// The placement group.
    pub pg: PgId,
    pub code: u16,
    /// The targets that were chosen up to this epoch have all shards. `None`: no object uses the code any more.
    pub filled: Option<Epoch>,
    /// The last change of the set that the sender knew. The pool may have gone back to the code since.
    #[serde(default, with = "cairn_types::Since::<4>")]
    pub changed: Epoch,
}

/// A shard set that gets data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardsUsed {
    /// The OSD that sends the request.
    pub from: OsdId,
    /// The placement group.
    pub pg: PgId,
    pub code: u16,
}
