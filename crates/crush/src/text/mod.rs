//! Text maps: the language of Ceph's `crushtool`, compiled and decompiled.

mod ast;
mod compiler;
mod decompiler;
mod lexer;
mod order;
mod parser;
mod rules;

pub use compiler::compile;
pub use decompiler::{decompile, decompile_exact, decompile_for_editing};

use std::fmt;
use thiserror::Error;

/// Maximum size of a text map, in bytes. A map of 100,000 OSDs with a weight set has about 20 MiB.
pub const MAX_TEXT_BYTES: usize = 64 << 20;

/// Maximum weight of a device, as in Ceph: 100.0 in 16.16 fixed point.
pub const MAX_DEVICE_WEIGHT: u32 = 100 << 16;

/// Maximum weight of a bucket, as in Ceph: 65535.0 in 16.16 fixed point.
pub const MAX_BUCKET_WEIGHT: u32 = 65535 << 16;

/// A position in a text map. Lines and columns count from 1; columns count characters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Position {
    /// Line number, from 1.
    pub line: u32,
    /// Column number, from 1.
    pub column: u32,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.column)
    }
}

/// An error in a text map. Displayed as `LINE:COLUMN: reason`.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{position}: {reason}")]
pub struct TextError {
    pub position: Position,
    /// Description of the error.
    #[source]
    pub reason: Reason,
}

/// Reason why a text map is rejected.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Reason {
    /// The map is larger than [`MAX_TEXT_BYTES`].
    #[error("the map is too large: {0} bytes, must be at most {MAX_TEXT_BYTES}")]
    TooLarge(usize),
    /// A character cannot be part of any token.
    #[error("unexpected character {0:?}")]
    Character(char),
    /// The text does not match the grammar.
    #[error("expected {expected}, found {found}")]
    Expected {
        /// Element that the grammar requires.
        expected: &'static str,
        /// Element in the text.
        found: String,
    },
    /// A tunable, device or type follows the first bucket.
    #[error("'{0}' must come before the first bucket and the first rule")]
    AfterBuckets(String),
    /// A bucket follows a rule.
    #[error("buckets must be defined before rules")]
    BucketAfterRule,
    /// A number is too large for its type.
    #[error("the number {0} is too large here")]
    NumberTooLarge(String),
    /// A bucket ID is not negative.
    #[error("invalid bucket id {0}: must be negative")]
    NotNegative(i32),
    #[error("the weight {0} is negative")]
    NegativeWeight(String),
    /// A weight is above Ceph's limit.
    #[error("invalid weight {weight}: must be at most {limit} for a {what}")]
    WeightTooLarge {
        /// The weight in the text.
        weight: cairn_types::Weight,
        /// "device" or "bucket".
        what: &'static str,
        /// Maximum weight, as a whole number.
        limit: u32,
    },
    /// The sum of a bucket's weights is too large.
    #[error("the weights of the items of '{0}' add up to more than 65535; lower them")]
    WeightOverflow(String),
    /// The items of a uniform bucket have different weights.
    #[error(
        "the item has weight {weight}, the ones before it {before}: the items of a uniform bucket must all have the same weight"
    )]
    UnequalWeights {
        /// Weight of this item.
        weight: cairn_types::Weight,
        /// Weight of the items before it.
        before: cairn_types::Weight,
    },
    /// The bucket algorithm does not exist.
    #[error("unknown bucket algorithm '{0}': use straw2 (or uniform, list, tree, straw)")]
    UnknownAlgorithm(String),
    /// The hash function does not exist.
    #[error("unknown hash '{0}': the only one is 0, rjenkins1")]
    UnknownHash(String),
    /// The tunable does not exist.
    #[error("unknown tunable '{0}'")]
    UnknownTunable(String),
    /// The type of a rule is neither a known name nor a number.
    #[error("unknown rule type '{0}': use replicated or erasure")]
    UnknownRuleType(String),
    /// The step does not exist.
    #[error("unknown step '{0}'")]
    UnknownStep(String),
    /// The text uses MSR rules of Ceph 19.2 and newer.
    #[error("'{0}' belongs to the MSR rules of Ceph 19.2 and newer, which are not supported")]
    Msr(String),
    /// Two objects of the same kind have the same name.
    #[error("the {what} '{name}' is already defined")]
    DuplicateName {
        /// Kind of the objects.
        what: &'static str,
        /// Common name.
        name: String,
    },
    /// Two objects of the same kind have the same number.
    #[error("the {what} {id} is already taken by '{by}'")]
    DuplicateId {
        /// Kind of the objects.
        what: &'static str,
        /// Common number.
        id: i64,
        /// Name of the object that already has the number.
        by: String,
    },
    /// A bucket has two IDs without a class.
    #[error("the bucket already has an id")]
    SecondId,
    /// An ID exceeds its limit.
    #[error("invalid {what} {id}: the limit is {limit}")]
    IdOutOfRange {
        /// Kind of the ID: device, bucket ID or type.
        what: &'static str,
        /// ID in the text.
        id: i32,
        limit: i32,
    },
    /// The type of a bucket is not defined.
    #[error("the type '{0}' is not defined")]
    UnknownType(String),
    /// A bucket has type 0, which is for devices.
    #[error("a bucket cannot have the device type '{0}'")]
    DeviceTypeBucket(String),
    /// An item is not defined.
    #[error("the item '{0}' is not defined")]
    UnknownItem(String),
    /// A bucket is used before it is defined, and reordering as in Ceph does not help.
    #[error("the bucket '{item}' must be defined before '{bucket}', which holds it")]
    DefinedLater {
        /// Name of the bucket that is used.
        item: String,
        /// Name of the bucket that uses it.
        bucket: String,
    },
    /// Buckets contain each other.
    #[error("the buckets hold each other in a cycle: {}", .0.join(" → "))]
    Cycle(
        /// Names along the cycle. The first name is repeated at the end.
        Vec<String>,
    ),
    /// A bucket contains an item twice.
    #[error("the item '{0}' is already in this bucket")]
    ItemTwice(String),
    /// Two items have the same position.
    #[error("the position {0} is occupied")]
    PositionTaken(u32),
    /// A position is not below the number of items.
    #[error("the position {position} is beyond the bucket's {items} items")]
    PositionTooLarge {
        /// Position in the text.
        position: u32,
        /// Number of items in the bucket.
        items: usize,
    },
    /// A tree bucket has too many items.
    #[error("a tree bucket holds at most {limit} items, this one has {items}: use straw2 or split it", limit = crate::binary::MAX_TREE_ITEMS)]
    TreeTooLarge {
        /// Number of items.
        items: usize,
    },
    /// No device and no bucket has the class.
    #[error("there is no device class '{0}'")]
    UnknownClass(String),
    /// A rule takes a class below a bucket that has no shadow for it.
    #[error("'{item}' has no shadow tree for class '{class}'")]
    NoShadow {
        /// Name of the bucket.
        item: String,
        class: String,
    },
    /// The shadow trees of the device classes cannot be created.
    #[error("cannot create the shadow trees of the device classes: {0}")]
    ShadowTrees(crate::build::EditError),
    /// A step needs a preceding `take`.
    #[error("the rule can never be satisfied: nothing is taken before this step")]
    NothingTaken,
    /// A rule chooses a type that does not exist below the item taken.
    #[error("the rule can never be satisfied: there is no {kind} below '{below}'")]
    NothingToChoose {
        /// Name of the type.
        kind: String,
        /// Name of the item taken.
        below: String,
    },
    /// A rule emits buckets instead of devices.
    #[error("the rule can never be satisfied: it emits {0}, not devices")]
    EmitsBuckets(
        /// Type of the buckets.
        String,
    ),
    /// A rule does not end with an emit step.
    #[error("the rule can never be satisfied: it does not end with emit")]
    NoEmit,
    /// Choose-args refer to a bucket that does not exist.
    #[error("there is no bucket {0}")]
    UnknownBucketId(i32),
    /// The length of choose-args differs from the bucket's.
    #[error("bucket {bucket} has {items} items, but {found} {what}")]
    ChooseArgLength {
        bucket: i32,
        /// Number of items in the bucket.
        items: usize,
        /// "weights" or "ids".
        what: &'static str,
        /// Number of values found.
        found: usize,
    },
}

/// Reason why a map cannot be written as text.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum DecompileError {
    /// Buckets contain each other.
    #[error("the buckets {bucket} and {item} form a cycle")]
    Cycle {
        /// ID of a bucket in the cycle.
        bucket: i32,
        /// ID of the item in it that contains the bucket.
        item: i32,
    },
    /// A device class has no name.
    #[error("bucket {bucket} has a shadow for device class {class}, which has no name")]
    UnnamedClass {
        /// ID of the bucket with a shadow for the class.
        bucket: i32,
        /// Number of the class.
        class: i32,
    },
    /// A rule takes an item without a name.
    #[error("rule {rule} step {step} takes item {item}, which has no name")]
    UnnamedTake {
        /// Rule number.
        rule: usize,
        /// Index of the step, from 0.
        step: usize,
        item: i32,
    },
    /// A rule takes a shadow whose bucket or class no longer exists.
    #[error("rule {rule} step {step} takes the shadow bucket '{name}', whose bucket or class does not exist")]
    OrphanShadow {
        /// Rule number.
        rule: usize,
        /// Index of the step, from 0.
        step: usize,
        /// Name of the shadow bucket.
        name: String,
    },
    /// The text does not compile.
    #[error("the text of the map does not compile: {0}")]
    NotCompilable(#[source] TextError),
    /// The text compiles to a different map.
    #[error("the text language cannot express the map: {0} would differ after compiling")]
    NotReproducible(
        /// The first part that differs.
        &'static str,
    ),
}
