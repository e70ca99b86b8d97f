//! Binary CRUSH maps, as written by `ceph osd getcrushmap` and `crushtool -c -o`.
//!
//! The layout is outlined in `docs/internals/format/crush-binary.md`. Decoding checks every length against the size of
//! the input before it allocates memory.

mod decode;
mod encode;

pub use decode::decode;
pub use encode::encode;

use thiserror::Error;

/// First word of every binary map.
pub const MAGIC: u32 = 0x0001_0000;

/// Maximum size of a binary map, in bytes. A map of 100,000 OSDs with classes and a weight set has about 10
/// MiB.
pub const MAX_MAP_BYTES: usize = 64 << 20;

/// Maximum device ID, which keeps tables by device small. It is far above the size of any cluster.
pub const MAX_DEVICE_ID: i32 = (1 << 20) - 1;

/// Maximum length of the bucket table, which keeps it small. It is far above the needs of any cluster: with
/// three device classes it has room for 65,536 hosts.
pub const MAX_BUCKETS: i32 = 1 << 18;

/// Maximum number of rules. As in Ceph, rule numbers fit into a byte.
pub const MAX_RULES: u32 = 1 << 8;

/// Maximum number of items in a tree bucket. The format stores the number of nodes in one byte, so a tree of
/// 65 to 128 items (256 nodes) cannot be encoded; `crushtool` aborts on it.
pub const MAX_TREE_ITEMS: usize = 64;

/// Reason why a binary map cannot be decoded or encoded. Offsets are in bytes from the start of the map.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum BinaryError {
    /// The map is larger than [`MAX_MAP_BYTES`].
    #[error("the map is too large: {bytes} bytes, must be at most {MAX_MAP_BYTES}")]
    TooLarge {
        /// Size of the map, in bytes.
        bytes: usize,
    },
    /// The file is not a binary CRUSH map.
    #[error(
        "not a binary CRUSH map: it starts with {found:#010x}, a map with {MAGIC:#010x} \
         (a text map must be compiled first; an OSD map holds its CRUSH map inside: osdmaptool --export-crush)"
    )]
    BadMagic {
        /// First word of the file.
        found: u32,
    },
    /// The input ends within a field.
    #[error("the map is truncated: {field} at byte {offset} needs {wanted} bytes, but {left} are left")]
    Truncated {
        /// Byte offset of the field.
        offset: usize,
        field: &'static str,
        /// Length of the field, in bytes.
        wanted: usize,
        /// Number of bytes left in the input.
        left: usize,
    },
    /// The rest of the input is too short for a count.
    #[error("{field} at byte {offset} is {count}, which does not fit into the remaining {left} bytes")]
    CountTooLarge {
        /// Byte offset of the count.
        offset: usize,
        /// Name of the count.
        field: &'static str,
        /// Value of the count.
        count: u32,
        /// Number of bytes after the count.
        left: usize,
    },
    /// The map has more than [`MAX_BUCKETS`] buckets or [`MAX_RULES`] rules.
    #[error("{field} is {count}: must be at most {limit}")]
    TooMany {
        /// Name of the count.
        field: &'static str,
        /// Value of the count.
        count: u32,
        /// Maximum value.
        limit: u32,
    },
    /// `max_buckets` or `max_devices` is negative.
    #[error("{field} is negative: {value}")]
    NegativeCount {
        /// Name of the count.
        field: &'static str,
        /// Value of the count.
        value: i32,
    },
    /// A bucket has an unknown algorithm.
    #[error("bucket {id} at byte {offset} has the unknown algorithm {algorithm}")]
    UnknownAlgorithm {
        /// Byte offset of the bucket.
        offset: usize,
        /// ID of the bucket, according to its position.
        id: i32,
        /// Number of the algorithm.
        algorithm: u32,
    },
    /// A bucket's algorithm is stored twice, with different values.
    #[error("bucket {id} at byte {offset} has two different algorithms, {first} and {second}")]
    AlgorithmMismatch {
        /// Byte offset of the bucket.
        offset: usize,
        /// ID of the bucket, according to its position.
        id: i32,
        /// Value before the bucket.
        first: u32,
        /// Value within the bucket.
        second: u8,
    },
    /// A bucket has a different ID than its position requires.
    #[error("the bucket at byte {offset} must have the id {expected}, but has {found}")]
    BucketIdMismatch {
        /// Byte offset of the bucket.
        offset: usize,
        /// ID that the position requires.
        expected: i32,
        /// ID in the bucket.
        found: i32,
    },
    /// The number of nodes of a tree bucket does not match its items.
    #[error("tree bucket {id} has {items} items and {nodes} nodes; {items} items need {wanted} nodes")]
    TreeNodes {
        /// ID of the bucket.
        id: i32,
        /// Number of items.
        items: usize,
        /// Number of nodes found.
        nodes: usize,
        /// Number of nodes required.
        wanted: usize,
    },
    /// A tree bucket has more than [`MAX_TREE_ITEMS`] items.
    #[error(
        "tree bucket {id} has {items} items; the format cannot hold more than {MAX_TREE_ITEMS}: use straw2 \
         or split the bucket"
    )]
    TreeTooLarge {
        /// ID of the bucket.
        id: i32,
        /// Number of items.
        items: usize,
    },
    /// A device ID is above [`MAX_DEVICE_ID`].
    #[error("invalid device id {id}: must be at most {MAX_DEVICE_ID}")]
    DeviceIdTooLarge {
        /// The device ID.
        id: i32,
    },
    #[error(
        "rule {rule} step {step} has the unknown operation {op}{}",
        if (14..=16).contains(op) { " (an MSR step of Ceph 19.2 or newer, which is not supported)" } else { "" }
    )]
    UnknownStep {
        /// Rule number.
        rule: usize,
        /// Index of the step, from 0.
        step: usize,
        /// Operation number.
        op: u32,
    },
    /// A step has an argument, but its operation takes none.
    #[error(
        "rule {rule} step {step} (operation {op}) has the argument {argument}, but the operation has none"
    )]
    StepArgument {
        /// Rule number.
        rule: usize,
        /// Index of the step, from 0.
        step: usize,
        /// Operation number.
        op: u32,
        /// Value of the argument.
        argument: i32,
    },
    #[error("{table}: the name of {key} is empty")]
    EmptyName {
        table: &'static str,
        /// Key of the entry.
        key: i32,
    },
    #[error("{table}: the name of {key} is not UTF-8")]
    NameNotUtf8 {
        table: &'static str,
        /// Key of the entry.
        key: i32,
    },
    /// A table has the same key twice.
    #[error("{table}: duplicate key {key}")]
    DuplicateKey {
        table: &'static str,
        /// Repeated key.
        key: i64,
    },
    /// The number of replacement IDs differs from the bucket's size.
    #[error("choose_args {set}: bucket {bucket} has {items} items and {ids} replacement ids")]
    ChooseArgIds {
        /// ID of the choose-args set.
        set: i64,
        bucket: i32,
        /// Number of items in the bucket.
        items: usize,
        /// Number of replacement IDs.
        ids: usize,
    },
    /// Weight sets are so much shorter than their buckets that padding them would take too much memory.
    #[error("choose_args {set}: the weight sets of bucket {bucket} are far shorter than the bucket")]
    ChooseArgWeights {
        /// ID of the choose-args set.
        set: i64,
        bucket: i32,
    },
    /// Choose-args refer to a position outside the bucket table.
    #[error("choose_args {set} refers to bucket position {index}, but the map has only {max_buckets}")]
    ChooseArgBucket {
        /// ID of the choose-args set.
        set: i64,
        /// Position in the bucket table.
        index: u32,
        /// Length of the bucket table.
        max_buckets: usize,
    },
    /// The MSR tunables differ from their defaults.
    #[error(
        "the map sets MSR tunables (msr_descents {descents}, msr_collision_tries {collision_tries}) of Ceph 19.2 \
         or newer, which are not supported"
    )]
    MsrTunables {
        /// Value of `msr_descents`.
        descents: u32,
        /// Value of `msr_collision_tries`.
        collision_tries: u32,
    },
    /// There are bytes after the last part of the map.
    #[error("{left} extra bytes after the end of the map at byte {offset}")]
    TrailingBytes {
        /// Byte offset of the end of the map.
        offset: usize,
        /// Number of bytes after it.
        left: usize,
    },
    /// The parts of a bucket have different lengths. Reported only when encoding.
    #[error("bucket {id} has {items} items but {weights} {what}")]
    BucketShape {
        /// ID of the bucket.
        id: i32,
        /// Number of items.
        items: usize,
        /// Length of the other part.
        weights: usize,
        /// Name of the other part.
        what: &'static str,
    },
    /// A bucket is not at the position that its ID requires, or its data belongs to another algorithm.
    /// Reported only when encoding.
    #[error(
        "the bucket at position {index} (id {id}) has the wrong position for its id, or the data of another algorithm"
    )]
    BucketPlace {
        /// Position in the bucket table.
        index: usize,
        /// ID of the bucket.
        id: i32,
    },
}

/// Number of nodes in the binary tree over `items` leaves; 0 for an empty bucket.
pub(crate) fn tree_nodes(items: usize) -> usize {
    match items {
        0 => 0,
        n => 2 * n.next_power_of_two(),
    }
}
