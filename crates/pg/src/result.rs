//! The answer that a log remembers for a request.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::ops::Deref;

/// The answer to a write with a hint fits.
const SHORT_LEN_MAX: usize = 38;

/// An encoded answer, opaque to the group. A short one takes no memory of its own.
#[derive(Clone)]
pub struct ResultBytes(Form);

#[derive(Clone)]
enum Form {
    Short { len: u8, bytes: [u8; SHORT_LEN_MAX] },
    Long(Bytes),
}

impl ResultBytes {
    /// Copies the first `len` bytes of a buffer.
    #[inline(always)]
    pub fn copy_prefix(buffer: &[u8], len: usize) -> ResultBytes {
        // A copy of a fixed length needs no call.
        match buffer.first_chunk() {
            Some(bytes) if len <= SHORT_LEN_MAX => ResultBytes(Form::Short { len: len as u8, bytes: *bytes }),
            _ => Bytes::copy_from_slice(&buffer[..len]).into(),
        }
    }
}

impl Default for ResultBytes {
    fn default() -> ResultBytes {
        Bytes::new().into()
    }
}

impl From<Bytes> for ResultBytes {
    fn from(long: Bytes) -> ResultBytes {
        let mut bytes = [0; SHORT_LEN_MAX];
        let Some(short) = bytes.get_mut(..long.len()) else { return ResultBytes(Form::Long(long)) };
        short.copy_from_slice(&long);
        ResultBytes(Form::Short { len: long.len() as u8, bytes })
    }
}

impl From<ResultBytes> for Bytes {
    fn from(result: ResultBytes) -> Bytes {
        match result.0 {
            Form::Long(bytes) => bytes,
            Form::Short { .. } => Bytes::copy_from_slice(&result),
        }
    }
}

impl Deref for ResultBytes {
    type Target = [u8];

    #[inline(always)]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Form::Short { len, bytes } => &bytes[..usize::from(*len)],
            Form::Long(bytes) => bytes,
        }
    }
}

impl PartialEq for ResultBytes {
    fn eq(&self, other: &ResultBytes) -> bool {
        **self == **other
    }
}

impl Eq for ResultBytes {}

impl fmt::Debug for ResultBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Bytes::copy_from_slice(self).fmt(f)
    }
}

impl Serialize for ResultBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

impl<'de> Deserialize<'de> for ResultBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ResultBytes, D::Error> {
        Bytes::deserialize(deserializer).map(ResultBytes::from)
    }
}

#[test]
fn an_answer_of_any_length_keeps_its_bytes() {
    let buffer = Vec::from_iter(1..=64);
    for len in 0..=buffer.len() {
        let bytes = Bytes::copy_from_slice(&buffer[..len]);
        let result = ResultBytes::copy_prefix(&buffer, len);
        assert_eq!(result, ResultBytes::from(bytes.clone()));
        assert_eq!(Bytes::from(result), bytes);
    }
}
