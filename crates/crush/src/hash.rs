//! Robert Jenkins' hash in the two forms that Ceph uses: over words for CRUSH, and over bytes for object
//! names.
//!
//! The function and its constants are in the public domain (<http://burtleburtle.net/bob/hash/evahash.html>).
//! The order in which words are mixed is Ceph's (`src/crush/hash.c`, `src/common/ceph_hash.cc`).

/// Initial value of every CRUSH hash.
const SEED: u32 = 1_315_423_911;
/// The two words that fill rounds with fewer than three inputs.
const FILL_X: u32 = 231_232;
const FILL_Y: u32 = 1_232;
/// Initial value of the byte hash: the golden ratio.
const GOLDEN: u32 = 0x9e37_79b9;

/// Mixes three words in a reversible way.
#[inline(always)]
fn mix(a: &mut u32, b: &mut u32, c: &mut u32) {
    *a = a.wrapping_sub(*b).wrapping_sub(*c) ^ (*c >> 13);
    *b = b.wrapping_sub(*c).wrapping_sub(*a) ^ (*a << 8);
    *c = c.wrapping_sub(*a).wrapping_sub(*b) ^ (*b >> 13);
    *a = a.wrapping_sub(*b).wrapping_sub(*c) ^ (*c >> 12);
    *b = b.wrapping_sub(*c).wrapping_sub(*a) ^ (*a << 16);
    *c = c.wrapping_sub(*a).wrapping_sub(*b) ^ (*b >> 5);
    *a = a.wrapping_sub(*b).wrapping_sub(*c) ^ (*c >> 3);
    *b = b.wrapping_sub(*c).wrapping_sub(*a) ^ (*a << 10);
    *c = c.wrapping_sub(*a).wrapping_sub(*b) ^ (*b >> 15);
}

/// rjenkins1 of two words.
#[inline(always)]
pub fn hash2(mut a: u32, mut b: u32) -> u32 {
    let mut hash = SEED ^ a ^ b;
    let (mut x, mut y) = (FILL_X, FILL_Y);
    mix(&mut a, &mut b, &mut hash);
    mix(&mut x, &mut a, &mut hash);
    mix(&mut b, &mut y, &mut hash);
    hash
}

/// rjenkins1 of three words.
#[inline(always)]
pub fn hash3(mut a: u32, mut b: u32, mut c: u32) -> u32 {
    let mut hash = SEED ^ a ^ b ^ c;
    let (mut x, mut y) = (FILL_X, FILL_Y);
    mix(&mut a, &mut b, &mut hash);
    mix(&mut c, &mut x, &mut hash);
    mix(&mut y, &mut a, &mut hash);
    mix(&mut b, &mut x, &mut hash);
    mix(&mut y, &mut c, &mut hash);
    hash
}

/// rjenkins1 of four words.
#[inline(always)]
pub fn hash4(mut a: u32, mut b: u32, mut c: u32, mut d: u32) -> u32 {
    let mut hash = SEED ^ a ^ b ^ c ^ d;
    let (mut x, mut y) = (FILL_X, FILL_Y);
    mix(&mut a, &mut b, &mut hash);
    mix(&mut c, &mut d, &mut hash);
    mix(&mut a, &mut x, &mut hash);
    mix(&mut y, &mut b, &mut hash);
    mix(&mut c, &mut x, &mut hash);
    mix(&mut y, &mut d, &mut hash);
    hash
}

/// Hash of the bytes of `parts`, as if they were one string.
///
/// Lengths above 4 GiB wrap, as they do in Ceph. No object name is that long.
pub fn hash_bytes(parts: &[&[u8]]) -> u32 {
    match parts {
        [only] => PartialHash::EMPTY.finish(only),
        _ => PartialHash::EMPTY.finish(&parts.concat()),
    }
}

/// The state of [`hash_bytes`] after whole blocks.
#[derive(Clone, Copy, Debug)]
pub struct PartialHash {
    words: [u32; 3],
    len: usize,
}

impl PartialHash {
    pub const EMPTY: PartialHash = PartialHash { words: [GOLDEN, GOLDEN, 0], len: 0 };

    /// Adds the whole blocks of `bytes`, and returns the rest.
    #[inline(always)]
    pub fn add<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let (whole, rest) = bytes.as_chunks();
        whole.iter().for_each(|block| self.add_block(block, 0));
        self.len += size_of_val(whole);
        rest
    }

    /// The hash of the string that ends with these bytes.
    #[inline]
    pub fn finish(mut self, bytes: &[u8]) -> u32 {
        let (rest, mut last) = (self.add(bytes), [0; 12]);
        last[..rest.len()].copy_from_slice(rest);
        self.words[2] = self.words[2].wrapping_add((self.len + rest.len()) as u32);
        // In the last block the lowest byte of `c` holds the length, so the block's own bytes are shifted by one.
        self.add_block(&last, 8);
        self.words[2]
    }

    #[inline(always)]
    fn add_block(&mut self, block: &[u8; 12], c_shift: u32) {
        let ([a, b, c], word) = (&mut self.words, |at: usize| u32::from_le_bytes(block.as_chunks().0[at]));
        *a = a.wrapping_add(word(0));
        *b = b.wrapping_add(word(1));
        *c = c.wrapping_add(word(2) << c_shift);
        mix(a, b, c);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Values from a running Ceph cluster (`ceph osd map`) and from `osdmaptool --test-map-object`.
    #[test]
    fn names_hash_as_in_ceph() {
        assert_eq!(hash_bytes(&[b"rbd_directory"]), 0x30a9_8c1c);
        assert_eq!(hash_bytes(&[b"x"]), 0xd6d9_af33);
        assert_eq!(hash_bytes(&[b"obj1"]), 0x6cf8_deff);
        assert_eq!(hash_bytes(&[b"ns1", b"\x1f", b"x"]), 0x5850_e139);
    }

    #[test]
    fn parts_hash_as_their_concatenation() {
        let text: Vec<u8> = (0..100).collect();
        for len in 0..text.len() {
            let whole = hash_bytes(&[&text[..len]]);
            for cut in 0..=len {
                assert_eq!(hash_bytes(&[&text[..cut], &text[cut..len]]), whole, "{len} {cut}");
            }
        }
    }
}
