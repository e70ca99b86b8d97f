//! Encoding of stored values: one version byte, then the fields in the wire codec.
//!
//! A value is written at the lowest level that has all of it. Nothing of a higher level than the cluster's can exist, so
//! the previous release reads the store until that level is raised.

use bytes::Bytes;
use cairn_types::Level;
use cairn_wire::CodecError;
use cairn_wire::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Version of all values of the first level.
pub(super) const VERSION: u8 = 10;
/// The version of a higher level is that level plus this.
pub(super) const LEVELS_FROM: u8 = 128;

/// Error in a stored value.
#[derive(Debug, thiserror::Error)]
pub enum FormError {
    /// The value is empty or has another version.
    #[error("it has version {found:?}; this cairn knows {VERSION}")]
    Version {
        /// First byte, if there is one.
        found: Option<u8>,
    },
    /// A newer release wrote the value.
    #[error("it has level {0}")]
    Level(Level),
    /// The fields do not decode.
    #[error(transparent)]
    Fields(#[from] CodecError),
}

impl FormError {
    /// Says what to do about this error in the stored value `what`.
    pub(super) fn advice(&self, what: &str) -> String {
        match self {
            FormError::Level(level) => format!(
                "a newer cairn has written this OSD's store at level {level}, but this one reads up to level {}: \
                 install the newer one again",
                Level::NEWEST
            ),
            _ => format!(
                "{what} in the store does not decode: {self}; destroy the OSD and let it be filled again"
            ),
        }
    }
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
    encode_from(Level::FIRST, value, out);
}

/// Like [`encode_into`], at the level `least` or a higher one.
pub(super) fn encode_from<T: Serialize>(least: Level, value: &T, out: &mut Vec<u8>) {
    let start = out.len();
    let encoded = least.clamp(Level::FIRST, Level::NEWEST).or_higher(|level| {
        out.truncate(start);
        out.push(if level == Level::FIRST { VERSION } else { LEVELS_FROM + level.0 });
        codec::encode(value, out)
    });
    encoded.expect("bounded where it came in");
}

/// Decodes a value.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FormError> {
    let (level, fields) = match bytes.split_first() {
        Some((&VERSION, fields)) => (Level::FIRST, fields),
        Some((&version, fields)) if version > LEVELS_FROM + Level::FIRST.0 => {
            (Level(version - LEVELS_FROM), fields)
        }
        first => return Err(FormError::Version { found: first.map(|(version, _)| *version) }),
    };
    if level > Level::NEWEST {
        return Err(FormError::Level(level));
    }
    Ok(level.scope(|| codec::decode(fields))?)
}
