//! AES-256-XTS (IEEE 1619) by device offset. `aws-lc-rs` has no XTS, so this module calls AWS-LC itself.

use aws_lc_sys as lc;
use std::mem::MaybeUninit;
use std::ptr::{NonNull, null, null_mut};

/// The data unit. Its number on the device is the tweak.
const UNIT: usize = 4096;
/// The blocks of a unit do not depend on each other. So any whole blocks can be read, written or torn by themselves.
pub const AES_BLOCK: usize = 16;

#[derive(Clone, Copy)]
pub enum Direction {
    Decrypt = 0,
    Encrypt = 1,
}

/// A key schedule for one direction.
pub struct Xts(NonNull<lc::EVP_CIPHER_CTX>);

// SAFETY: a context refers to no thread, and is used only through `&mut self`.
unsafe impl Send for Xts {}
// SAFETY: a shared reference allows nothing.
unsafe impl Sync for Xts {}

impl Xts {
    /// Panics if the halves of the key are equal.
    pub fn new(key: &[u8; 64], direction: Direction) -> Self {
        aws_lc_rs::init();
        // SAFETY: it has no preconditions.
        let xts = Xts(NonNull::new(unsafe { lc::EVP_CIPHER_CTX_new() }).expect("memory for a cipher"));
        // SAFETY: the context is valid, and the key has the length that this cipher reads.
        let done = unsafe {
            let cipher = lc::EVP_aes_256_xts();
            lc::EVP_CipherInit_ex(xts.0.as_ptr(), cipher, null_mut(), key.as_ptr(), null(), direction as i32)
        };
        assert_eq!(done, 1, "AES-XTS accepts the key");
        xts
    }

    /// Transforms the bytes that lie at this device offset. Offset and length are multiples of [`AES_BLOCK`].
    pub fn in_place(&mut self, offset: u64, data: &mut [u8]) {
        let at = data.as_mut_ptr();
        // SAFETY: both pointers are the same, and valid for the length.
        unsafe { self.run(offset, at, at, data.len()) }
    }

    /// As [`Self::in_place`], into another buffer of the same length.
    pub fn copy(&mut self, offset: u64, from: &[u8], to: &mut [u8]) {
        assert_eq!(from.len(), to.len());
        // SAFETY: both are valid for the length, and a mutable slice overlaps no other.
        unsafe { self.run(offset, from.as_ptr(), to.as_mut_ptr(), to.len()) }
    }

    /// As [`Self::copy`], for one unit and memory without content.
    pub fn fill(&mut self, offset: u64, from: &[u8; UNIT], to: &mut MaybeUninit<[u8; UNIT]>) {
        // SAFETY: both are valid for a unit, and a mutable reference overlaps no other.
        unsafe { self.run(offset, from.as_ptr(), to.as_mut_ptr().cast(), UNIT) }
    }

    /// # Safety
    /// `from` and `to` are valid for `len` bytes, and either equal or disjoint.
    unsafe fn run(&mut self, offset: u64, from: *const u8, to: *mut u8, len: usize) {
        let (mut number, skip) = (offset / UNIT as u64, (offset % UNIT as u64) as usize);
        assert!((skip | len).is_multiple_of(AES_BLOCK), "{len} bytes at {offset} are no whole blocks");
        let mut done = 0;
        if skip > 0 {
            done = len.min(UNIT - skip);
            // SAFETY: `done` is within the caller's buffers.
            unsafe { self.within_unit(number, skip, from, to, done) };
            number += 1;
        }
        while done < len {
            let part = UNIT.min(len - done);
            // SAFETY: `done + part` is within the caller's buffers.
            unsafe { self.unit(number, from.add(done), to.add(done), part) };
            (number, done) = (number + 1, done + part);
        }
    }

    /// Transforms bytes from `skip` on. The library starts only at the beginning of a unit.
    ///
    /// # Safety
    /// As for [`Self::run`], and `skip + len` is at most a unit.
    #[inline(never)]
    unsafe fn within_unit(&mut self, number: u64, skip: usize, from: *const u8, to: *mut u8, len: usize) {
        let mut unit = MaybeUninit::<[u8; UNIT]>::uninit();
        let start = unit.as_mut_ptr().cast::<u8>();
        // SAFETY: the first `skip + len` bytes of the unit are written before they are read.
        unsafe {
            start.write_bytes(0, skip);
            start.add(skip).copy_from_nonoverlapping(from, len);
            self.unit(number, start, start, skip + len);
            to.copy_from_nonoverlapping(start.add(skip), len);
        }
    }

    /// # Safety
    /// As for [`Self::run`].
    #[inline]
    unsafe fn unit(&mut self, number: u64, from: *const u8, to: *mut u8, len: usize) {
        let (context, tweak) = (self.0.as_ptr(), u128::from(number).to_le_bytes());
        // SAFETY: the context is valid, the tweak has 16 bytes, and the caller vouches for the buffers.
        let is_done = unsafe {
            lc::EVP_CipherInit_ex(context, null(), null_mut(), null(), tweak.as_ptr(), -1) == 1
                && lc::EVP_Cipher(context, to, from, len) > 0
        };
        assert!(is_done, "AES-XTS takes {len} bytes");
    }
}

impl Drop for Xts {
    fn drop(&mut self) {
        // SAFETY: the context is valid, and not used again. The library erases the key.
        unsafe { lc::EVP_CIPHER_CTX_free(self.0.as_ptr()) }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::device::sim::SplitMix64;
    use crate::engine::open::hex;

    pub fn bytes(text: &str) -> Vec<u8> {
        (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
    }

    /// The key of the vectors 10 to 14 of IEEE 1619-2007, annex B.
    fn key() -> [u8; 64] {
        let halves = [
            "2718281828459045235360287471352662497757247093699959574966967627",
            "3141592653589793238462643383279502884197169399375105820974944592",
        ];
        bytes(&halves.concat()).try_into().unwrap()
    }

    #[test]
    fn the_cipher_matches_the_vectors_of_the_standard() {
        let plain: Vec<u8> = (0..=255).chain(0..=255).collect();
        let vectors = include_str!("../../tests/golden/ieee-1619.txt").lines();
        let vectors: Vec<_> = vectors.filter(|line| !line.starts_with('#')).collect();
        assert_eq!(vectors.len(), 5);
        for (unit, expected) in vectors.into_iter().map(|line| line.split_once(' ').unwrap()) {
            let (offset, mut data) = (u64::from_str_radix(unit, 16).unwrap() * UNIT as u64, plain.clone());
            Xts::new(&key(), Direction::Encrypt).in_place(offset, &mut data);
            assert_eq!(hex(&data), expected, "unit {unit}");
            Xts::new(&key(), Direction::Decrypt).in_place(offset, &mut data);
            assert_eq!(data, plain);
        }
    }

    #[test]
    fn any_blocks_give_the_same_bytes_as_their_whole_units() {
        let (mut rng, base) = (SplitMix64::new(1), 7 * UNIT as u64);
        let plain: Vec<u8> = (0..3 * UNIT).map(|_| rng.below(256) as u8).collect();
        let (mut encrypt, mut decrypt) =
            (Xts::new(&key(), Direction::Encrypt), Xts::new(&key(), Direction::Decrypt));
        let mut whole = plain.clone();
        for (unit, number) in whole.chunks_mut(UNIT).zip(0..) {
            encrypt.in_place(base + number * UNIT as u64, unit);
        }
        for _ in 0..500 {
            let ends = [(); 2].map(|()| AES_BLOCK * rng.below((3 * UNIT / AES_BLOCK + 1) as u64) as usize);
            let range = ends[0].min(ends[1])..ends[0].max(ends[1]);
            let (offset, mut part) = (base + range.start as u64, vec![0; range.len()]);
            encrypt.copy(offset, &plain[range.clone()], &mut part);
            assert!(part == whole[range.clone()], "{range:?}");
            decrypt.in_place(offset, &mut part);
            assert!(part == plain[range.clone()], "{range:?}");
        }
    }
}
