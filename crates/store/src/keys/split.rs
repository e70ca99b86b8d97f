//! Splits a cluster key among any number of machines, so that each two of them can put it together.
//!
//! A machine's name gives it a number. For each bit of that number its share has a block: a pad, or the pad XOR the
//! key. The numbers of two machines differ in some bit, and the XOR of those two blocks is the key.

use super::{HolderKey, derive};

/// Bits of a machine's number. Two names have the same one with a probability of 2⁻³².
const BITS: usize = 32;

/// One machine's share of a cluster key. It reveals nothing by itself.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct MachineShare(pub Box<[u8; BITS * 32]>);

fn xor(one: &[u8; 32], other: &[u8; 32]) -> [u8; 32] {
    std::array::from_fn(|at| one[at] ^ other[at])
}

impl MachineShare {
    /// All disks of a machine get the same share, so together they know no more than one.
    pub fn of(key: &HolderKey, machine: &str) -> Self {
        let number = u32::from_le_bytes(*derive(&[], machine.as_bytes(), &[b"cairn machine"]));
        let mut share = MachineShare(Box::new([0; BITS * 32]));
        for (bit, block) in share.0.as_chunks_mut::<32>().0.iter_mut().enumerate() {
            let pad = derive::<32>(&[], key.as_bytes(), &[b"cairn pad", &[bit as u8]]);
            *block = if number >> bit & 1 == 0 { *pad } else { xor(&pad, key.as_bytes()) };
        }
        share
    }

    /// The key, if these are shares of the same key for two machines. `None` if they are equal.
    pub fn join(&self, other: &MachineShare) -> Option<HolderKey> {
        let mut blocks = self.0.as_chunks::<32>().0.iter().zip(other.0.as_chunks::<32>().0);
        blocks.find(|(one, other)| one != other).map(|(one, other)| HolderKey::from_bytes(xor(one, other)))
    }
}

impl std::fmt::Debug for MachineShare {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("share")
    }
}
