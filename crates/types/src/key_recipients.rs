//! The public keys that protect the keys of encrypted disks.

use std::collections::{BTreeMap, BTreeSet};

/// Who can unlock a disk: the recovery key alone, or any two holders together. All keys are public X25519 keys.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyRecipients {
    /// The public part of the recovery key.
    pub recovery: [u8; 32],
    /// The holders' keys, by the names of their machines.
    pub holders: BTreeMap<String, [u8; 32]>,
    /// Pairs of holders, each in order, that unlock nothing because one theft could take both.
    pub barred: BTreeSet<[String; 2]>,
    /// With basic protection, the cluster keys in place of the holders.
    pub basic: Option<BasicRecipients>,
}

/// The cluster keys, each of which unlocks a disk alone. The disk also has one machine's share of each.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BasicRecipients {
    /// Their public parts, the newest last.
    pub keys: Vec<[u8; 32]>,
    /// The machine whose shares the disk has.
    pub machine: String,
    /// If not, the disk also has its key in the open.
    pub is_sealed: bool,
}

impl BasicRecipients {
    /// Most keys: the one in use, and its successor.
    pub const KEYS_MAX: usize = 2;
}

impl KeyRecipients {
    /// Most holders. A disk has a slot for each pair of them.
    pub const HOLDERS_MAX: usize = 8;

    /// Returns these recipients.
    pub fn new(recovery: [u8; 32], holders: BTreeMap<String, [u8; 32]>) -> Self {
        KeyRecipients { recovery, holders, barred: BTreeSet::new(), basic: None }
    }

    /// Returns the recipients of basic protection.
    pub fn basic(recovery: [u8; 32], basic: BasicRecipients) -> Self {
        KeyRecipients { basic: Some(basic), ..KeyRecipients::new(recovery, BTreeMap::new()) }
    }

    /// Whether the disk needs one of the recipients to open.
    pub fn is_sealed(&self) -> bool {
        self.basic.as_ref().is_none_or(|basic| basic.is_sealed)
    }
}
