//! Feature bits: what a store uses beyond version 1, in three masks. The mask of an unknown bit determines
//! whether a program may use the store anyway, only read it, or not use it at all.

use std::fmt;

/// The feature masks of a superblock.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Features {
    /// Programs that do not know one of these features may still use the store.
    pub compat: u64,
    /// Programs that do not know one of these features may read the store but not write to it.
    pub ro_compat: u64,
    /// Programs that do not know one of these features cannot read the store.
    pub incompat: u64,
}

impl Features {
    /// The `compat` bit of a store that has its log and index on flash, and its data on a hard disk.
    pub const FLASH_LOG: u64 = 1;

    /// The `incompat` bit of what stores have from level 2 on: families, moves, spans, and extensions of the index.
    pub const LEVEL_2: u64 = 1 << 2;

    /// The `incompat` bit of level 3: data that is flushed together with its record, and evicted blocks.
    pub const LEVEL_3: u64 = 1 << 3;

    /// The `incompat` bit of level 4: extents, the table of checksums, deltas, and the OSD's values of that level.
    pub const LEVEL_4: u64 = 1 << 4;

    /// The `incompat` bit of a store that is encrypted with AES-256-XTS. It is set at creation, or never.
    pub const ENCRYPTED: u64 = 1 << 32;

    /// The `incompat` bit of a store whose key area may have slots for cluster keys.
    pub const CLUSTER_KEYS: u64 = 1 << 33;

    /// The features that this version knows.
    pub const KNOWN: Features = Features {
        compat: Features::FLASH_LOG,
        ro_compat: 0,
        incompat: Features::LEVEL_2
            | Features::LEVEL_3
            | Features::LEVEL_4
            | Features::ENCRYPTED
            | Features::CLUSTER_KEYS,
    };

    /// Unknown features that prevent reading the store.
    pub fn unknown_incompat(&self) -> Option<FeatureBits> {
        FeatureBits::of(self.incompat & !Features::KNOWN.incompat)
    }

    /// Unknown features that prevent writing to the store, though it can be read.
    pub fn unknown_ro_compat(&self) -> Option<FeatureBits> {
        FeatureBits::of(self.ro_compat & !Features::KNOWN.ro_compat)
    }
}

/// Bits of one mask, at least one. Displayed as bit numbers, as the format's document lists them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FeatureBits(u64);

impl FeatureBits {
    fn of(mask: u64) -> Option<Self> {
        (mask != 0).then_some(FeatureBits(mask))
    }

    pub fn mask(self) -> u64 {
        self.0
    }
}

impl fmt::Display for FeatureBits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.count_ones() == 1 { "bit" } else { "bits" })?;
        let bits = (0..u64::BITS).filter(|bit| self.0 >> bit & 1 == 1);
        for (at, bit) in bits.enumerate() {
            let comma = if at == 0 { "" } else { "," };
            write!(f, "{comma} {bit}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_are_named_by_number() {
        assert_eq!(FeatureBits(1 << 63).to_string(), "bit 63");
        assert_eq!(FeatureBits(0b1000_0000_0000_1001).to_string(), "bits 0, 3, 15");
        assert_eq!(FeatureBits::of(0), None);
    }
}
