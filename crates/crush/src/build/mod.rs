//! Operations to create and edit maps, as an operator needs them.
//!
//! Every operation results in a valid map. On an error the map is unchanged. Sums of weights, straw lengths,
//! the shadow trees of device classes and the weight sets of choose-args are updated automatically.

mod bucket;
mod classes;
mod edit;
mod rules;
mod tunables;

pub use bucket::{WeightOverflow, make_bucket};
pub use classes::populate_classes;
pub use rules::{ReplicaMode, SimpleRule};

use crate::binary::{MAX_BUCKETS, MAX_DEVICE_ID, MAX_TREE_ITEMS};
use crate::{Bucket, CrushMap, MapError, Tunables};
use std::collections::BTreeMap;
use thiserror::Error;

/// Bucket types of a new map, by type number. They are the same as in Ceph.
pub const DEFAULT_TYPES: [&str; 12] =
    ["osd", "host", "chassis", "rack", "row", "pdu", "pod", "room", "datacenter", "zone", "region", "root"];

/// Reason why an edit is rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum EditError {
    /// The resulting map would be invalid.
    #[error(transparent)]
    Map(#[from] MapError),
    /// The item does not exist.
    #[error("the map has no item {0}")]
    UnknownItem(i32),
    /// No item has this name.
    #[error("the map has no item named '{0}'")]
    UnknownName(String),
    /// The bucket does not exist.
    #[error("the map has no bucket {0}")]
    UnknownBucket(i32),
    /// The bucket type does not exist.
    #[error("the map has no bucket type '{0}'")]
    UnknownType(String),
    /// No device has this class.
    #[error("no device below '{root}' can have class '{class}': the map has no such shadow tree")]
    UnknownClass {
        /// Name of the bucket from which the rule starts.
        root: String,
        class: String,
    },
    /// The name cannot be written in a text map.
    #[error("invalid name '{0}': must be letters, digits, '-', '_' and '.'")]
    BadName(String),
    /// The name is already in use.
    #[error("the name '{name}' already belongs to {owner}")]
    NameTaken {
        /// The requested name.
        name: String,
        /// Item ID or rule number that has the name.
        owner: i32,
    },
    /// The ID is already in use.
    #[error("the id {0} is already used")]
    IdTaken(i32),
    #[error("invalid id {0}: must be 0 to {MAX_DEVICE_ID} for devices, -1 to -{MAX_BUCKETS} for buckets")]
    IdOutOfRange(i32),
    /// The item would be below itself.
    #[error("{item} cannot be put into {parent}, which is below it")]
    Cycle {
        /// Item to insert.
        item: i32,
        /// Bucket to insert it into.
        parent: i32,
    },
    /// The bucket already contains the item.
    #[error("{item} is already in bucket {parent}")]
    AlreadyThere {
        item: i32,
        /// ID of the bucket.
        parent: i32,
    },
    /// The bucket's type is not above the type of the item.
    #[error("cannot put {item} into bucket {parent}: the bucket's type must be above the item's")]
    WrongLevel {
        item: i32,
        /// ID of the bucket.
        parent: i32,
    },
    /// The bucket still has items.
    #[error("bucket {0} is not empty; remove or move its items first")]
    NotEmpty(i32),
    /// A rule starts from the bucket.
    #[error("rule {rule} takes {item}; change or remove the rule first")]
    InUse {
        /// ID of the bucket.
        item: i32,
        /// Number of the rule.
        rule: usize,
    },
    /// The bucket is a shadow, which can only be changed through its original.
    #[error("{0} is a shadow bucket of a device class; change the original bucket")]
    Shadow(i32),
    /// Only devices can have a device class.
    #[error("{0} is not a device and cannot have a device class")]
    NotADevice(i32),
    /// The sum of the weights is too large.
    #[error("the weights below bucket {0} add up to more than 65535; lower them")]
    WeightOverflow(i32),
    /// A uniform bucket would have items of different weights.
    #[error("bucket {0} is uniform, so all its items must have the same weight")]
    UnequalWeights(i32),
    /// A tree bucket would have too many items.
    #[error("bucket {0} is a tree, which holds at most {MAX_TREE_ITEMS} items: use straw2")]
    TreeTooLarge(i32),
    /// There is no free ID or number left.
    #[error("no free {0} left")]
    NoneLeft(&'static str),
}

impl CrushMap {
    /// A map without buckets and rules, with the same types as in Ceph.
    pub fn new(tunables: Tunables) -> Self {
        let type_names = (0..).zip(DEFAULT_TYPES.map(str::to_owned)).collect();
        CrushMap {
            tunables,
            max_devices: 0,
            buckets: Vec::new(),
            rules: Vec::new(),
            type_names,
            item_names: BTreeMap::new(),
            rule_names: BTreeMap::new(),
            item_classes: BTreeMap::new(),
            class_names: BTreeMap::new(),
            shadow_buckets: BTreeMap::new(),
            choose_args: BTreeMap::new(),
        }
    }

    /// ID of the device or bucket with a name.
    pub fn item_by_name(&self, name: &str) -> Option<i32> {
        self.item_names.iter().find(|(_, known)| *known == name).map(|(&id, _)| id)
    }

    /// Number of the bucket type with a name.
    pub fn type_by_name(&self, name: &str) -> Option<i32> {
        self.type_names.iter().find(|(_, known)| *known == name).map(|(&id, _)| id)
    }

    /// Number of the device class with a name.
    pub fn class_by_name(&self, name: &str) -> Option<i32> {
        self.class_names.iter().find(|(_, known)| *known == name).map(|(&id, _)| id)
    }

    /// All buckets that contain an item, including shadows.
    pub fn parents_of(&self, item: i32) -> impl Iterator<Item = &Bucket> {
        self.buckets.iter().flatten().filter(move |bucket| bucket.items.contains(&item))
    }

    /// All devices at or below an item, in order of their IDs.
    pub fn devices_below(&self, item: i32) -> Vec<i32> {
        let mut devices: Vec<i32> = self.subtree(item).into_iter().filter(|&item| item >= 0).collect();
        devices.sort_unstable();
        devices
    }

    /// Whether a bucket is the shadow of another for one device class.
    pub fn is_shadow(&self, bucket: i32) -> bool {
        bucket < 0 && self.item_classes.contains_key(&bucket)
    }

    /// An item and everything below it, without duplicates and in breadth-first order.
    fn subtree(&self, item: i32) -> Vec<i32> {
        let mut found = vec![item];
        let mut seen: std::collections::BTreeSet<i32> = found.iter().copied().collect();
        let mut at = 0;
        while let Some(&item) = found.get(at) {
            at += 1;
            for &child in self.bucket(item).map_or(&[][..], |bucket| &bucket.items) {
                if seen.insert(child) {
                    found.push(child);
                }
            }
        }
        found
    }

    /// Type number of an item; 0 for a device.
    fn kind_of(&self, item: i32) -> i32 {
        self.bucket(item).map_or(0, |bucket| bucket.kind.into())
    }

    /// Stores a bucket at the position for its ID. The table doubles in length, starting at 8, as in Ceph,
    /// because its length is part of the binary map.
    pub(crate) fn place_bucket(&mut self, bucket: Bucket) {
        let place = (-1 - bucket.id) as usize;
        while self.buckets.len() <= place {
            let grown = (self.buckets.len() * 2).max(8);
            self.buckets.resize(grown, None);
        }
        self.buckets[place] = Some(bucket);
    }
}

/// Checks that a name can be written in a text map.
fn check_name(name: &str) -> Result<(), EditError> {
    let is_good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if !name.is_empty() && name.chars().all(is_good) {
        Ok(())
    } else {
        Err(EditError::BadName(name.to_owned()))
    }
}
