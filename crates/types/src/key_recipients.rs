//! The public keys that protect the keys of encrypted disks.

use std::collections::BTreeMap;

/// Who can unlock a disk: the recovery key alone, or any two holders together. All keys are public X25519 keys.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyRecipients {
    /// The public part of the recovery key.
    pub recovery: [u8; 32],
    /// The holders' keys, by the names of their machines.
    pub holders: BTreeMap<String, [u8; 32]>,
}

impl KeyRecipients {
    /// Most holders. A disk has a slot for each pair of them.
    pub const HOLDERS_MAX: usize = 8;

    /// Returns these recipients.
    pub fn new(recovery: [u8; 32], holders: BTreeMap<String, [u8; 32]>) -> Self {
        KeyRecipients { recovery, holders }
    }
}
