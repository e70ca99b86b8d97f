//! Little-endian fields. No decoder reserves memory by a length that it has read.

use crate::reader::error::damaged;
use std::io;

pub fn malformed() -> io::Error {
    damaged("a record is malformed")
}

/// Fails as [`malformed`] unless the condition holds.
pub fn require(condition: bool) -> io::Result<()> {
    if condition { Ok(()) } else { Err(malformed()) }
}

pub fn text(bytes: &[u8]) -> io::Result<String> {
    String::from_utf8(bytes.to_vec()).map_err(|_| malformed())
}

/// The bytes that are not decoded yet.
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn take(&mut self, len: usize) -> io::Result<&'a [u8]> {
        self.0.split_off(..len).ok_or_else(malformed)
    }

    pub fn skip(&mut self, len: usize) -> io::Result<()> {
        self.take(len).map(drop)
    }

    pub fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        self.take(N)?.try_into().map_err(|_| malformed())
    }

    pub fn u8(&mut self) -> io::Result<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub fn u16(&mut self) -> io::Result<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub fn u32(&mut self) -> io::Result<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub fn i32(&mut self) -> io::Result<i32> {
        self.array().map(i32::from_le_bytes)
    }

    pub fn u64(&mut self) -> io::Result<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub fn i64(&mut self) -> io::Result<i64> {
        self.array().map(i64::from_le_bytes)
    }

    pub fn bool(&mut self) -> io::Result<bool> {
        let byte = self.u8()?;
        require(byte <= 1).map(|()| byte == 1)
    }

    /// Bytes after a length of 32 bits, as the store and images have them.
    pub fn blob(&mut self) -> io::Result<&'a [u8]> {
        let len = self.u32()?;
        self.take(len as usize)
    }

    /// Bytes after a length of 64 bits, as bincode writes them.
    pub fn bytes(&mut self) -> io::Result<&'a [u8]> {
        let len = usize::try_from(self.u64()?).map_err(|_| malformed())?;
        self.take(len)
    }

    pub fn string(&mut self) -> io::Result<String> {
        text(self.bytes()?)
    }

    pub fn option<T>(&mut self, read: impl FnOnce(&mut Self) -> io::Result<T>) -> io::Result<Option<T>> {
        self.bool()?.then(|| read(self)).transpose()
    }

    /// A sequence or map of bincode. `read` must consume at least one byte.
    pub fn list<T>(&mut self, mut read: impl FnMut(&mut Self) -> io::Result<T>) -> io::Result<Vec<T>> {
        let mut items = Vec::new();
        for _ in 0..self.u64()? {
            items.push(read(self)?);
        }
        Ok(items)
    }

    /// Skips a sequence or map whose items have `len` bytes each.
    pub fn skip_list(&mut self, len: usize) -> io::Result<()> {
        self.list(|from| from.skip(len)).map(drop)
    }

    /// Checks that nothing follows.
    pub fn end(&self) -> io::Result<()> {
        require(self.0.is_empty())
    }
}
