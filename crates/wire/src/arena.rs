//! Short byte strings that share allocations.

use bytes::{Bytes, BytesMut};

/// Cuts encoded values from chunks of `CHUNK_LEN` bytes. A chunk is freed with the last of its values, so they should
/// have similar lifetimes.
#[derive(Clone, Debug, Default)]
pub struct Arena<const CHUNK_LEN: usize> {
    scratch: Vec<u8>,
    chunk: BytesMut,
}

impl<const CHUNK_LEN: usize> Arena<CHUNK_LEN> {
    /// Returns what `encode` writes to an empty buffer, and its result. A long value gets an allocation of its own.
    #[inline]
    pub fn encode<T>(&mut self, encode: impl FnOnce(&mut Vec<u8>) -> T) -> (Bytes, T) {
        self.scratch.clear();
        let result = encode(&mut self.scratch);
        if self.scratch.len() > CHUNK_LEN / 4 {
            return (std::mem::take(&mut self.scratch).into(), result);
        }
        (Self::cut(&mut self.chunk, &self.scratch), result)
    }

    /// Returns a copy of a short value.
    #[inline]
    pub fn copy(&mut self, value: &[u8]) -> Bytes {
        Self::cut(&mut self.chunk, value)
    }

    #[inline(always)]
    fn cut(chunk: &mut BytesMut, value: &[u8]) -> Bytes {
        if chunk.capacity() < value.len() && !chunk.try_reclaim(CHUNK_LEN) {
            *chunk = BytesMut::with_capacity(CHUNK_LEN);
        }
        chunk.extend_from_slice(value);
        chunk.split_to(value.len()).freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::Arena;

    #[test]
    fn values_share_chunks_and_outlive_the_arena() {
        let mut arena = Arena::<64>::default();
        let values: Vec<_> = (1..40).map(|len| arena.encode(|out| out.resize(len, len as u8)).0).collect();
        drop(arena);
        assert!(values.iter().zip(1..).all(|(value, len)| *value == vec![len as u8; len]));
        assert_eq!(values[0].as_ptr_range().end, values[1].as_ptr());
    }
}
