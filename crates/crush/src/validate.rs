//! Validation, which every map must pass before it is used for mappings.

use crate::binary::{MAX_BUCKETS, MAX_DEVICE_ID, MAX_RULES, tree_nodes};
use crate::{Algorithm, Bucket, BucketData, ChooseArg, CrushMap, Step};
use std::collections::BTreeSet;
use thiserror::Error;

/// Reason why a map is invalid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum MapError {
    /// `max_devices` is out of range.
    #[error("invalid max_devices {0}: must be 0 to {limit}", limit = MAX_DEVICE_ID + 1)]
    MaxDevices(i32),
    /// The bucket table is too long.
    #[error("the map has {0} bucket positions: must be at most {MAX_BUCKETS}")]
    TooManyBuckets(usize),
    /// The shadow of a bucket for a device class is missing, or is another bucket.
    #[error(
        "bucket {bucket} refers to the shadow bucket {shadow}, which is missing or belongs to another bucket"
    )]
    Shadow {
        /// Original bucket.
        bucket: i32,
        shadow: i32,
    },
    /// There are too many rules.
    #[error("the map has {0} rule positions: must be at most {MAX_RULES}")]
    TooManyRules(usize),
    /// A bucket is not at the position that its ID requires.
    #[error("bucket {id} is at position {place}, which belongs to bucket {}", -1 - (*place as i64))]
    BucketPlace {
        /// ID of the bucket.
        id: i32,
        /// Position in the bucket table.
        place: usize,
    },
    /// A bucket has type 0, which is for devices.
    #[error("bucket {0} has type 0, which is reserved for devices")]
    DeviceTypeBucket(i32),
    /// A bucket uses an unknown hash function.
    #[error("bucket {id} has the unknown hash {hash}: must be 0 (rjenkins1)")]
    UnknownHash {
        /// ID of the bucket.
        id: i32,
        /// Number of the hash function.
        hash: u8,
    },
    /// The data of a bucket belongs to another algorithm, or has the wrong length.
    #[error("the {what} of bucket {id} do not match its {items} items")]
    BucketShape {
        /// ID of the bucket.
        id: i32,
        /// Number of items.
        items: usize,
        /// Name of the wrong part.
        what: &'static str,
    },
    /// A bucket contains an item that does not exist.
    #[error("bucket {bucket} holds {item}, which the map does not have")]
    MissingItem {
        bucket: i32,
        /// ID of the missing item.
        item: i32,
    },
    /// A bucket is below itself.
    #[error("bucket {0} contains itself")]
    Cycle(i32),
    /// A rule starts from an item that does not exist.
    #[error("rule {rule} step {step} takes {item}, which the map does not have")]
    MissingTake {
        /// Rule number.
        rule: usize,
        /// Index of the step, from 0.
        step: usize,
        /// ID of the missing item.
        item: i32,
    },
    /// Choose-args refer to a bucket that does not exist.
    #[error("choose_args {set} replaces the weights of bucket {bucket}, which the map does not have")]
    ChooseArgBucket {
        /// ID of the choose-args set.
        set: i64,
        /// ID of the missing bucket.
        bucket: i32,
    },
    /// The length of choose-args differs from the bucket's.
    #[error("choose_args {set}: the {what} of bucket {bucket} do not match its {items} items")]
    ChooseArgShape {
        /// ID of the choose-args set.
        set: i64,
        bucket: i32,
        /// Number of items in the bucket.
        items: usize,
        /// Name of the wrong part.
        what: &'static str,
    },
}

impl CrushMap {
    /// The bucket with an ID, if it exists.
    pub fn bucket(&self, id: i32) -> Option<&Bucket> {
        self.buckets.get(bucket_place(id)?)?.as_ref()
    }

    /// Checks everything that mappings rely on: positions of buckets, lengths, references, and that there are
    /// no cycles. Every mapping with a valid map terminates.
    pub fn validate(&self) -> Result<(), MapError> {
        if !(0..=MAX_DEVICE_ID + 1).contains(&self.max_devices) {
            return Err(MapError::MaxDevices(self.max_devices));
        }
        if self.buckets.len() > MAX_BUCKETS as usize {
            return Err(MapError::TooManyBuckets(self.buckets.len()));
        }
        if self.rules.len() > MAX_RULES as usize {
            return Err(MapError::TooManyRules(self.rules.len()));
        }
        for (place, bucket) in self.buckets.iter().enumerate() {
            if let Some(bucket) = bucket {
                self.validate_bucket(place, bucket)?;
            }
        }
        self.validate_no_cycle()?;
        self.validate_shadows()?;
        for (rule, steps) in self.rules.iter().enumerate() {
            for (step, operation) in steps.iter().flat_map(|rule| rule.steps.iter().enumerate()) {
                match *operation {
                    Step::Take(item) if !self.has_item(item) => {
                        return Err(MapError::MissingTake { rule, step, item });
                    }
                    _ => {}
                }
            }
        }
        for (&set, args) in &self.choose_args {
            for (&bucket, arg) in args {
                self.validate_choose_arg(set, bucket, arg)?;
            }
        }
        Ok(())
    }

    /// Checks that each shadow is a bucket of its own. An edit recreates shadows under the same IDs: any other ID
    /// would replace a bucket, or take memory for all IDs up to it.
    fn validate_shadows(&self) -> Result<(), MapError> {
        let mut seen = BTreeSet::new();
        for (&bucket, shadows) in &self.shadow_buckets {
            for &shadow in shadows.values() {
                let is_own = self.bucket(shadow).is_some() && !self.shadow_buckets.contains_key(&shadow);
                if !is_own || !seen.insert(shadow) {
                    return Err(MapError::Shadow { bucket, shadow });
                }
            }
        }
        Ok(())
    }

    /// Whether a device ID is in range, or a bucket exists.
    pub(crate) fn has_item(&self, item: i32) -> bool {
        match item {
            0.. => item < self.max_devices,
            _ => self.bucket(item).is_some(),
        }
    }

    fn validate_bucket(&self, place: usize, bucket: &Bucket) -> Result<(), MapError> {
        let id = bucket.id;
        if bucket_place(id) != Some(place) {
            return Err(MapError::BucketPlace { id, place });
        }
        if bucket.kind == 0 {
            return Err(MapError::DeviceTypeBucket(id));
        }
        if bucket.hash != 0 {
            return Err(MapError::UnknownHash { id, hash: bucket.hash });
        }
        let items = bucket.items.len();
        let wrong = |what| Err(MapError::BucketShape { id, items, what });
        match (&bucket.data, bucket.algorithm) {
            (BucketData::Uniform { .. }, Algorithm::Uniform) => {}
            (BucketData::List { item_weights, sum_weights }, Algorithm::List) => {
                if item_weights.len() != items || sum_weights.len() != items {
                    return wrong("weights");
                }
            }
            (BucketData::Tree { node_weights }, Algorithm::Tree) => {
                if node_weights.len() != tree_nodes(items) {
                    return wrong("nodes");
                }
            }
            (BucketData::Straw { item_weights, straws }, Algorithm::Straw) => {
                if item_weights.len() != items || straws.len() != items {
                    return wrong("straws");
                }
            }
            (BucketData::Straw2 { item_weights }, Algorithm::Straw2) => {
                if item_weights.len() != items {
                    return wrong("weights");
                }
            }
            _ => return wrong("data"),
        }
        match bucket.items.iter().find(|&&item| !self.has_item(item)) {
            Some(&item) => Err(MapError::MissingItem { bucket: id, item }),
            None => Ok(()),
        }
    }

    /// Searches for cycles depth first. It is not recursive, because a malicious map may be as deep as it has
    /// buckets.
    fn validate_no_cycle(&self) -> Result<(), MapError> {
        #[derive(Clone, Copy, PartialEq)]
        enum Mark {
            New,
            Open,
            Done,
        }
        let mut marks = vec![Mark::New; self.buckets.len()];
        let mut path: Vec<(&Bucket, usize)> = Vec::new();
        for bucket in self.buckets.iter().flatten() {
            let mut next = Some(bucket);
            loop {
                if let Some(bucket) = next.take() {
                    let mark = &mut marks[(-1 - bucket.id) as usize];
                    match *mark {
                        Mark::New => {
                            *mark = Mark::Open;
                            path.push((bucket, 0));
                        }
                        Mark::Open => return Err(MapError::Cycle(bucket.id)),
                        Mark::Done => {}
                    }
                }
                let Some((bucket, position)) = path.last_mut() else { break };
                match bucket.items.get(*position) {
                    Some(&item) => {
                        *position += 1;
                        next = self.bucket(item);
                    }
                    None => {
                        marks[(-1 - bucket.id) as usize] = Mark::Done;
                        path.pop();
                    }
                }
            }
        }
        Ok(())
    }

    fn validate_choose_arg(&self, set: i64, bucket: i32, arg: &ChooseArg) -> Result<(), MapError> {
        let Some(Bucket { items, .. }) = self.bucket(bucket) else {
            return Err(MapError::ChooseArgBucket { set, bucket });
        };
        let items = items.len();
        let wrong = |what| Err(MapError::ChooseArgShape { set, bucket, items, what });
        if arg.weight_sets.iter().any(|weights| weights.len() != items) {
            return wrong("weights");
        }
        if !arg.ids.is_empty() && arg.ids.len() != items {
            return wrong("ids");
        }
        Ok(())
    }
}

/// Position of a bucket in the bucket table; `None` for a device.
pub(crate) fn bucket_place(id: i32) -> Option<usize> {
    usize::try_from(-1 - i64::from(id)).ok()
}
