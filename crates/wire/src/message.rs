//! Encoding of a message: version, oldest reader, length, level, fields.

use crate::codec::{self, CodecError};
use crate::flat::Flat;
use bytes::Bytes;
use cairn_types::Level;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;

/// Length of the header before the fields, in bytes.
pub(crate) const MESSAGE_HEADER_LEN: usize = 6;

/// Kind of a message. The tables of kinds assign the numbers, which are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Kind(pub u16);

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match crate::registry::entry(*self) {
            Some(entry) => f.write_str(entry.name),
            None => write!(f, "kind {}", self.0),
        }
    }
}

/// A message that is registered in a table of kinds. Only the macro [`kinds!`](crate::kinds) implements it.
pub trait Message: Serialize + DeserializeOwned {
    /// Number of this kind of message.
    const KIND: Kind;
    /// Version of the encoding that this code writes.
    const VERSION: u8;
    /// Oldest version whose readers can decode that encoding by skipping its last fields.
    const OLDEST_READER: u8;
}

/// Error from decoding a message.
#[derive(Debug, thiserror::Error)]
pub enum MessageError {
    /// The frame carries a message of another kind.
    #[error("expected {expected}, got {got}")]
    Kind {
        /// Kind that the caller requested.
        expected: Kind,
        /// Kind in the header of the frame.
        got: Kind,
    },
    /// The length in the message header does not match the body.
    #[error("{kind}: message claims {claimed} bytes of fields, but has {present}")]
    Length {
        kind: Kind,
        /// Length of the fields in the message header, in bytes.
        claimed: usize,
        /// Actual length of the fields, in bytes.
        present: usize,
    },
    /// The body is shorter than a message header.
    #[error("{kind}: message of {len} bytes is too short")]
    Truncated {
        kind: Kind,
        /// Length of the body in bytes.
        len: usize,
    },
    /// A newer release wrote the message in a version that this one cannot read.
    #[error(
        "{kind} version {version} needs version {oldest_reader} or newer, but this side has {ours}; upgrade this side"
    )]
    TooNew {
        kind: Kind,
        version: u8,
        /// Oldest version that can read it.
        oldest_reader: u8,
        /// Version that this code has.
        ours: u8,
    },
    /// A newer release wrote the message at a level that this one does not have.
    #[error("{kind} has level {level}, but this side has {}; upgrade this side", Level::NEWEST)]
    Level { kind: Kind, level: Level },
    /// An older release wrote the message in a version that is no longer supported.
    #[error(
        "{kind} version {version} is older than {oldest}, the oldest supported version; upgrade the other side"
    )]
    TooOld {
        kind: Kind,
        version: u8,
        /// Oldest version that this code can read.
        oldest: u8,
    },
    /// The fields do not decode.
    #[error("{kind} version {version}: {source}")]
    Fields { kind: Kind, version: u8, source: CodecError },
}

/// Encodes a message with its header, at the lowest level that has all of it.
pub(crate) fn encode<M: Message>(message: &M) -> Result<Bytes, CodecError> {
    Level::FIRST.or_higher(|level| encode_in_scope(message, level))
}

/// Encodes a message with its header at a level, without the fields of higher ones.
pub(crate) fn encode_at<M: Message>(message: &M, level: Level) -> Result<Bytes, CodecError> {
    level.scope(|| encode_in_scope(message, level))
}

thread_local! {
    static ARENA: std::cell::RefCell<crate::Arena<4096>> = Default::default();
}

fn encode_in_scope<M: Message>(message: &M, level: Level) -> Result<Bytes, CodecError> {
    let encode = |out: &mut Vec<u8>| {
        out.extend_from_slice(&[M::VERSION, M::OLDEST_READER, 0, 0, 0, level.0 - Level::FIRST.0]);
        codec::encode(message, out)?;
        let len = (out.len() - MESSAGE_HEADER_LEN) as u32; // at most VALUE_LEN_MAX, which takes three bytes
        out[2..5].copy_from_slice(&len.to_le_bytes()[..3]);
        Ok(())
    };
    // A destructor may send after the thread's arena is gone.
    let encoded = ARENA.try_with(|arena| arena.borrow_mut().encode(encode));
    let (bytes, result) = encoded.unwrap_or_else(|_| crate::Arena::<0>::default().encode(encode));
    result.map(|()| bytes)
}

/// Header of a message of the first level with `len` bytes of fields.
#[inline]
fn flat_header<M: Message>(len: usize) -> [u8; MESSAGE_HEADER_LEN] {
    [M::VERSION, M::OLDEST_READER, len as u8, (len >> 8) as u8, (len >> 16) as u8, 0]
}

/// As [`encode`], for a usual message.
#[inline]
pub(crate) fn encode_flat<M: Message + Flat>(message: &M) -> Option<Bytes> {
    let mut bytes = [0; 512];
    let mut rest = &mut bytes[MESSAGE_HEADER_LEN..];
    message.put(&mut rest)?;
    let left = rest.len();
    let len = bytes.len() - left;
    bytes[..MESSAGE_HEADER_LEN].copy_from_slice(&flat_header::<M>(len - MESSAGE_HEADER_LEN));
    debug_assert!(is_encoding_of(&bytes[..len], message));
    ARENA.try_with(|arena| arena.borrow_mut().copy(&bytes[..len])).ok()
}

/// As [`decode`], for a usual message.
#[inline(always)]
pub(crate) fn decode_flat<M: Message + Flat>(bytes: &[u8]) -> Option<M> {
    let (_, mut fields) =
        bytes.split_first_chunk().filter(|(header, fields)| **header == flat_header::<M>(fields.len()))?;
    let message = M::take(&mut fields)?;
    debug_assert!(!fields.is_empty() || is_encoding_of(bytes, &message));
    fields.is_empty().then_some(message)
}

fn is_encoding_of<M: Message>(bytes: &[u8], message: &M) -> bool {
    encode(message).is_ok_and(|encoded| encoded == bytes)
}

/// Returns the level in the header of a message.
pub(crate) fn level(bytes: &[u8]) -> Level {
    Level(bytes.get(5).map_or(0, |above| *above).saturating_add(Level::FIRST.0))
}

/// Decodes a message with its header from all of `bytes`, following the versioning rules of the format.
pub(crate) fn decode<M: Message>(bytes: &[u8]) -> Result<M, MessageError> {
    let kind = M::KIND;
    let Some((header, fields)) = bytes.split_first_chunk::<MESSAGE_HEADER_LEN>() else {
        return Err(MessageError::Truncated { kind, len: bytes.len() });
    };
    let [version, oldest_reader, l0, l1, l2, _] = *header;
    let claimed = u32::from_le_bytes([l0, l1, l2, 0]) as usize;
    if claimed != fields.len() {
        return Err(MessageError::Length { kind, claimed, present: fields.len() });
    }
    let level = level(header);
    if level > Level::NEWEST {
        return Err(MessageError::Level { kind, level });
    }
    if version < M::VERSION {
        return Err(MessageError::TooOld { kind, version, oldest: M::VERSION });
    }
    if version > M::VERSION && oldest_reader > M::VERSION {
        return Err(MessageError::TooNew { kind, version, oldest_reader, ours: M::VERSION });
    }
    let in_kind = |source| MessageError::Fields { kind, version, source };
    let (message, used) = level.scope(|| codec::decode_prefix(fields)).map_err(in_kind)?;
    if version == M::VERSION && used != fields.len() {
        return Err(in_kind(CodecError::Trailing { left: fields.len() - used }));
    }
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Old {
        a: u8,
    }

    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct New {
        a: u8,
        b: u16,
    }

    impl Message for Old {
        const KIND: Kind = Kind(60_000);
        const VERSION: u8 = 1;
        const OLDEST_READER: u8 = 1;
    }

    impl Message for New {
        const KIND: Kind = Kind(60_000);
        const VERSION: u8 = 2;
        const OLDEST_READER: u8 = 1;
    }

    #[test]
    fn an_old_reader_skips_a_new_tail() {
        let bytes = encode(&New { a: 1, b: 2 }).unwrap();
        assert_eq!(bytes[..], [2, 1, 3, 0, 0, 0, 1, 2, 0]);
        assert_eq!(decode::<Old>(&bytes).unwrap(), Old { a: 1 });
    }

    #[test]
    fn an_unsupported_version_is_named_in_the_error() {
        let mut bytes = encode(&New { a: 1, b: 2 }).unwrap().to_vec();
        bytes[1] = 2;
        let error = decode::<Old>(&bytes).unwrap_err();
        assert!(
            matches!(error, MessageError::TooNew { version: 2, oldest_reader: 2, ours: 1, .. }),
            "{error}"
        );
        bytes[0] = 0;
        let error = decode::<Old>(&bytes).unwrap_err();
        assert!(matches!(error, MessageError::TooOld { version: 0, oldest: 1, .. }), "{error}");
    }

    #[test]
    fn the_same_version_uses_every_byte() {
        let bytes = [1, 1, 2, 0, 0, 0, 7, 7];
        assert!(matches!(
            decode::<Old>(&bytes),
            Err(MessageError::Fields { source: CodecError::Trailing { left: 1 }, .. })
        ));
        assert!(matches!(
            decode::<Old>(&bytes[..7]),
            Err(MessageError::Length { claimed: 2, present: 1, .. })
        ));
        assert!(matches!(decode::<Old>(&bytes[..5]), Err(MessageError::Truncated { len: 5, .. })));
    }
}
