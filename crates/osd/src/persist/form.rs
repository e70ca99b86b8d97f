//! Encoding of stored values: one version byte, then the fields in the wire codec.

use bytes::Bytes;
use cairn_wire::CodecError;
use cairn_wire::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Current version of all values.
pub(super) const VERSION: u8 = 10;

/// Error in a stored value.
#[derive(Debug, thiserror::Error)]
pub enum FormError {
    /// The value is empty or has another version.
    #[error("it has version {found:?}; this cairn knows {VERSION}")]
    Version {
        /// First byte, if there is one.
        found: Option<u8>,
    },
    /// The fields do not decode.
    #[error(transparent)]
    Fields(#[from] CodecError),
}

/// Encodes a value.
///
/// # Panics
/// Panics if the value exceeds the codec's limit of 4 MiB. Stored values are limited when they are received.
pub(super) fn encode<T: Serialize>(value: &T) -> Bytes {
    let mut out = Vec::with_capacity(192);
    encode_into(value, &mut out);
    out.into()
}

/// Like [`encode()`], but appends to `out`.
pub(super) fn encode_into<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    out.push(VERSION);
    codec::encode(value, out).expect("bounded where it came in");
}

/// Decodes a value.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FormError> {
    match bytes.split_first() {
        Some((&VERSION, fields)) => Ok(codec::decode(fields)?),
        first => Err(FormError::Version { found: first.map(|(version, _)| *version) }),
    }
}
