//! Encoding and decoding of little-endian fields.

use crate::limits::NUMBER_MAX;
use bytes::{Buf, Bytes};

/// The input is too short, too long, or has an impossible value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Malformed;

/// Decodes fields from the front of a buffer.
#[derive(Debug)]
pub struct Reader {
    rest: Bytes,
}

impl Reader {
    /// A reader of all of `bytes`.
    pub fn new(bytes: Bytes) -> Self {
        Reader { rest: bytes }
    }

    /// Reads `N` bytes and copies them.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let field = self.rest.first_chunk::<N>().copied().ok_or(Malformed)?;
        self.rest.advance(N);
        Ok(field)
    }

    /// Reads a byte.
    pub fn u8(&mut self) -> Result<u8, Malformed> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// Reads a 32-bit integer.
    pub fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads a 64-bit integer.
    pub fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads an integer in the shortest form of LEB128.
    pub(crate) fn varint(&mut self) -> Result<u64, Malformed> {
        let mut value = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.u8()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                let is_exact = value >> shift == u64::from(byte) && (byte != 0 || shift == 0);
                return if is_exact { Ok(value) } else { Err(Malformed) };
            }
        }
        Err(Malformed)
    }

    /// Reads a 64-bit number of a transaction, object or omap, at most [`NUMBER_MAX`].
    pub fn number(&mut self) -> Result<u64, Malformed> {
        self.u64().and_then(|number| if number <= NUMBER_MAX { Ok(number) } else { Err(Malformed) })
    }

    /// Reads `len` bytes without copying them.
    pub fn take(&mut self, len: usize) -> Result<Bytes, Malformed> {
        if len > self.rest.len() {
            return Err(Malformed);
        }
        Ok(self.rest.split_to(len))
    }

    /// Reads a 32-bit length and that many bytes, at most `limit`.
    pub fn bytes(&mut self, limit: usize) -> Result<Bytes, Malformed> {
        let len = self.u32()? as usize;
        if len > limit { Err(Malformed) } else { self.take(len) }
    }

    /// Everything that is left, without a copy.
    pub fn rest(&self) -> Bytes {
        self.rest.clone()
    }

    /// Number of bytes left.
    pub fn left(&self) -> usize {
        self.rest.len()
    }

    /// Checks that nothing is left.
    pub fn end(self) -> Result<(), Malformed> {
        if self.rest.is_empty() { Ok(()) } else { Err(Malformed) }
    }
}

/// Appends an integer in the shortest form of LEB128.
pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// A length or a count as a field.
#[inline]
pub fn len_field(len: usize) -> [u8; 4] {
    (len as u32).to_le_bytes()
}

/// Appends little-endian fields to a buffer.
pub trait Put {
    /// Appends a byte.
    fn put_u8(&mut self, value: u8);
    /// Appends a 32-bit integer.
    fn put_u32(&mut self, value: u32);
    /// Appends a 64-bit integer.
    fn put_u64(&mut self, value: u64);
    /// Appends bytes without their length.
    fn put_raw(&mut self, value: &[u8]);
    /// Appends a 32-bit length and the bytes.
    fn put_bytes(&mut self, value: &[u8]);
    /// Appends fields with one check of the capacity.
    fn put_fields<const N: usize>(&mut self, fields: [&[u8]; N]);
}

impl Put for Vec<u8> {
    #[inline]
    fn put_u8(&mut self, value: u8) {
        self.push(value);
    }

    #[inline]
    fn put_u32(&mut self, value: u32) {
        self.extend_from_slice(&value.to_le_bytes());
    }

    #[inline]
    fn put_u64(&mut self, value: u64) {
        self.extend_from_slice(&value.to_le_bytes());
    }

    #[inline(always)]
    fn put_raw(&mut self, value: &[u8]) {
        self.put_fields([value]);
    }

    #[inline(always)]
    fn put_bytes(&mut self, value: &[u8]) {
        self.put_fields([&len_field(value.len()), value]);
    }

    /// `extend_from_slice` would stay a call in large functions, which doubles its instructions.
    #[inline(always)]
    fn put_fields<const N: usize>(&mut self, fields: [&[u8]; N]) {
        let len: usize = fields.iter().map(|field| field.len()).sum();
        self.reserve(len);
        let mut end = self.as_mut_ptr().wrapping_add(self.len());
        // SAFETY: there is capacity for all fields, which do not borrow from `self`. Each byte is written before it counts.
        unsafe {
            for field in fields {
                end.copy_from_nonoverlapping(field.as_ptr(), field.len());
                end = end.add(field.len());
            }
            self.set_len(self.len() + len);
        }
    }
}
