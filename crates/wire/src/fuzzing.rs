//! Checks shared by the fuzzer and its bounded smoke test. Not part of the public interface.

use crate::Frame;
use crate::frame::{FrameDecoder, FrameError};
use crate::handshake::Handshake;
use crate::lane::Lane;
use crate::{codec, registry};
use bytes::BytesMut;
use cairn_types::Level;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Decodes a stream that arrives in pieces of `piece_len` bytes. Returns its frames and the error that ended
/// it, if any.
fn decode(stream: &[u8], piece_len: usize) -> (Vec<Frame>, Option<FrameError>) {
    let mut decoder = FrameDecoder::new(Lane::Client);
    let mut buf = BytesMut::new();
    let mut frames = Vec::new();
    for piece in stream.chunks(piece_len) {
        buf.extend_from_slice(piece);
        loop {
            match decoder.next(&mut buf) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
            }
        }
    }
    (frames, None)
}

/// Decodes `data` as the stream of a client lane, as every kind of message and as a handshake. Panics if a
/// decoder violates one of its guarantees. The first byte selects the size of the pieces in which the rest
/// arrives.
pub fn wire_frame(data: &[u8]) {
    let Some((&choice, stream)) = data.split_first() else { return };
    let (frames, error) = decode(stream, usize::from(choice) + 1);
    let (whole, whole_error) = decode(stream, usize::MAX);
    assert_eq!(frames, whole, "frames depend on how the bytes arrive");
    assert_eq!(error.map(|e| e.to_string()), whole_error.map(|e| e.to_string()));

    let mut at = 0;
    for (sequence, frame) in frames.iter().enumerate() {
        let bytes = frame.to_bytes(Lane::Client, sequence as u64);
        assert_eq!(bytes, stream[at..at + bytes.len()], "a frame does not encode to the bytes it came from");
        at += bytes.len();
        if let Some(entry) = registry::entry(frame.kind()) {
            message(entry, frame.message_bytes());
        }
    }
    for entry in registry::KINDS {
        message(entry, stream);
    }
    flat::<crate::op::OpRequest>(stream);
    flat::<crate::op::OpReply>(stream);

    let mut buf = BytesMut::from(stream);
    if let Ok(Some(decoded)) = Handshake::decode_with_build(&mut buf) {
        let mut out = BytesMut::new();
        decoded.0.encode_with_build(decoded.1.as_ref(), &mut out);
        assert_eq!(Handshake::decode_with_build(&mut out), Ok(Some(decoded)));
    }
}

/// Panics if the fast decoder accepts bytes that the codec rejects, or reads otherwise.
fn flat<T: crate::flat::Flat + DeserializeOwned + PartialEq + std::fmt::Debug>(bytes: &[u8]) {
    let mut rest = bytes;
    if let Some(value) = T::take(&mut rest) {
        assert_eq!(codec::decode_prefix(bytes).ok(), Some((value, bytes.len() - rest.len())));
    }
}

/// Changes a few bytes of the encoded `value` and decodes it again, to imitate a malicious peer. Returns
/// `None` if the result does not decode. `below` returns a random number below its argument.
pub fn garble<T: Serialize + DeserializeOwned>(value: &T, mut below: impl FnMut(u64) -> u64) -> Option<T> {
    let mut bytes = Vec::new();
    Level::NEWEST.scope(|| codec::encode(value, &mut bytes)).ok()?;
    let len = bytes.len() as u64;
    for _ in 0..=below(3) {
        let at = below(len) as usize;
        match below(4) {
            0 => bytes[at] ^= 1 << below(8),
            1 => bytes[at] = bytes[at].wrapping_add(1),
            2 => bytes[at] = [0, 1, 0x7f, 0xff][below(4) as usize],
            // Copies one number over another.
            _ => {
                let from = below(len) as usize;
                let count = 8.min(bytes.len() - at).min(bytes.len() - from);
                bytes.copy_within(from..from + count, at);
            }
        }
    }
    Level::NEWEST.scope(|| codec::decode(&bytes)).ok()
}

fn message(entry: &registry::KindEntry, bytes: &[u8]) {
    let Ok(again) = (entry.round_trip)(bytes) else { return };
    if bytes[0] == entry.version && bytes[1] == entry.oldest_reader {
        assert_eq!(again, bytes, "{} has two encodings", entry.name);
    }
}
