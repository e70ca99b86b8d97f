//! Frames, the units of transmission on a lane: a fixed header, a body, and a payload that is never copied.

use crate::codec::{CodecError, VALUE_LEN_MAX};
use crate::flat::Flat;
use crate::lane::Lane;
use crate::message::{self, Kind, Message, MessageError};
use crate::payload::crc32;
use crate::payload::{BLOCK_LEN, Payload, PayloadError, Segment, block_count};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use cairn_types::Level;
use serde::de::DeserializeOwned;

/// Length of the header of every frame, in bytes.
pub const FRAME_HEADER_LEN: usize = 36;
/// Maximum length of a body (segment table, block checksums and message) in bytes.
pub const BODY_LEN_MAX: usize = VALUE_LEN_MAX;
/// Maximum length of a payload in bytes: four 4 MiB objects of an image, so that recovery can batch small
/// ones.
pub const PAYLOAD_LEN_MAX: usize = 16 << 20;
/// Maximum number of segments in a payload. A sparse read of a 4 MiB object with every other block stored has
/// 512.
pub const SEGMENTS_MAX: usize = 1024;

/// Length from which a payload is aligned in memory, in bytes. From this length on, stores write data from where
/// it is, if they can.
const ALIGNED_LEN_MIN: usize = 64 << 10;

const MAGIC: [u8; 4] = *b"CRNF";
const FORMAT: u8 = 1;
const SUM_NONE: u8 = 0;
const SUM_CRC32: u8 = 1;
/// Length of an entry in the segment table, in bytes.
const SEGMENT_ENTRY_LEN: usize = 8;

/// A message and its payload, independent of any lane.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    kind: Kind,
    message: Bytes,
    payload: Payload,
    body_len: usize,
    payload_len: usize,
}

/// Error from decoding or building a frame.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The bytes do not start with a frame: the peer does not speak this protocol, or the stream is out of
    /// step.
    #[error("not a frame: it starts with {found:02x?}")]
    Magic {
        /// First four bytes received.
        found: [u8; 4],
    },
    /// The header is damaged.
    #[error("damaged frame header: checksum {found:08x}, expected {expected:08x}")]
    HeaderSum {
        /// Checksum in the header.
        expected: u32,
        /// Checksum of the header's bytes.
        found: u32,
    },
    /// A header field has a value that this version does not know.
    #[error("unknown {field} {value} in a frame header")]
    Unknown {
        field: &'static str,
        /// Value of the field.
        value: u8,
    },
    /// The frame was sent for another lane.
    #[error("frame of lane {found} received on lane {lane}")]
    Lane {
        /// Lane on which it arrived.
        lane: Lane,
        /// Lane number in the header.
        found: u8,
    },
    /// A frame was lost or duplicated.
    #[error("frame {found} received on lane {lane}, expected {expected}")]
    Sequence {
        /// Lane on which it arrived.
        lane: Lane,
        /// Expected sequence number.
        expected: u64,
        /// Sequence number in the header.
        found: u64,
    },
    /// The body or the payload exceeds its limit.
    #[error("frame with {len} bytes of {part}: must be at most {max}")]
    TooLong {
        /// Name of the part: body or payload.
        part: &'static str,
        /// Length in the header, in bytes.
        len: usize,
        /// Limit in bytes.
        max: usize,
    },
    /// The payload has more than [`SEGMENTS_MAX`] segments.
    #[error("frame with {count} segments: must be at most {SEGMENTS_MAX}")]
    TooManySegments {
        /// Number of segments.
        count: usize,
    },
    /// The body is damaged.
    #[error("damaged frame body: checksum {found:08x}, expected {expected:08x}")]
    BodySum {
        /// Checksum in the header.
        expected: u32,
        /// Checksum of the body's bytes.
        found: u32,
    },
    /// The segment table, the block checksums and the lengths in the header contradict each other.
    #[error("the segments of a frame do not match its body of {body_len} and payload of {payload_len} bytes")]
    Segments {
        /// Length of the body in the header, in bytes.
        body_len: usize,
        /// Length of the payload in the header, in bytes.
        payload_len: usize,
    },
    /// A segment is malformed or damaged.
    #[error("segment {segment}: {source}")]
    Payload {
        /// Index of the segment, from 0.
        segment: usize,
        /// Error found in the segment.
        source: PayloadError,
    },
    /// The message cannot be encoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

impl Frame {
    /// Encodes `message` and attaches `payload`. Fails if a limit is exceeded.
    pub fn new<M: Message>(message: &M, payload: Payload) -> Result<Self, FrameError> {
        Frame::checked(M::KIND, message::encode(message)?, payload)
    }

    /// Like [`Frame::new`], and faster for a usual message.
    #[inline(always)]
    pub fn flat<M: Message + Flat>(message: &M, payload: Payload) -> Result<Self, FrameError> {
        match message::encode_flat(message) {
            Some(message) => Frame::checked(M::KIND, message, payload),
            None => Frame::new(message, payload),
        }
    }

    /// Like [`Frame::new`], for a peer with this level: newer fields are left out. A newer variant is an error.
    pub fn at<M: Message>(level: Level, message: &M, payload: Payload) -> Result<Self, FrameError> {
        let level = level.clamp(Level::FIRST, Level::NEWEST);
        Frame::checked(M::KIND, message::encode_at(message, level)?, payload)
    }

    #[inline(always)]
    fn checked(kind: Kind, message: Bytes, payload: Payload) -> Result<Self, FrameError> {
        let segments = payload.segments();
        if segments.len() > SEGMENTS_MAX {
            return Err(FrameError::TooManySegments { count: segments.len() });
        }
        let entry_len = |segment: &Segment| SEGMENT_ENTRY_LEN + segment.sum_bytes().len();
        let table = if let [one] = segments { entry_len(one) } else { segments.iter().map(entry_len).sum() };
        let (body_len, payload_len) = (table + message.len(), payload.len());
        check_lengths(body_len, payload_len)?;
        Ok(Frame { kind, message, payload, body_len, payload_len })
    }

    /// Kind of the message.
    #[inline]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Level of the message. A peer with a lower one cannot read it.
    pub fn level(&self) -> Level {
        message::level(&self.message)
    }

    /// Decodes the first field of the message, to answer a request whose other fields are unknown.
    pub fn first_field<T: DeserializeOwned>(&self) -> Option<T> {
        Some(crate::codec::decode_prefix(self.message.get(message::MESSAGE_HEADER_LEN..)?).ok()?.0)
    }

    /// Decodes the message.
    pub fn message<M: Message>(&self) -> Result<M, MessageError> {
        if self.kind != M::KIND {
            return Err(MessageError::Kind { expected: M::KIND, got: self.kind });
        }
        message::decode(&self.message)
    }

    /// Like [`Frame::message`], and faster for a usual message.
    #[inline(always)]
    pub fn flat_message<M: Message + Flat>(&self) -> Result<M, MessageError> {
        match self.usual_message() {
            Some(message) => Ok(message),
            None => self.message(),
        }
    }

    /// The message, if it is of this kind and has a [flat](mod@crate::flat) encoding.
    #[inline(always)]
    pub fn usual_message<M: Message + Flat>(&self) -> Option<M> {
        if self.kind == M::KIND { message::decode_flat(&self.message) } else { None }
    }

    /// The encoded message, including its header.
    pub fn message_bytes(&self) -> &Bytes {
        &self.message
    }

    /// The data sent after the message.
    #[inline]
    pub fn payload(&self) -> &Payload {
        &self.payload
    }

    /// Returns the data sent after the message.
    #[inline]
    pub fn into_payload(self) -> Payload {
        self.payload
    }

    /// Length of the whole frame on the wire, in bytes.
    #[inline]
    pub fn wire_len(&self) -> usize {
        FRAME_HEADER_LEN + self.body_len + self.payload_len
    }

    /// Appends header and body to `out`. On the wire, the segments of the payload follow unchanged.
    pub fn encode_head(&self, lane: Lane, sequence: u64, out: &mut BytesMut) {
        let segments = self.payload.segments();
        out.reserve(FRAME_HEADER_LEN + self.body_len);
        let start = out.len();
        out.extend_from_slice(&[0; FRAME_HEADER_LEN]);
        for segment in segments {
            out.extend_from_slice(
                &(u64::from(segment.phase()) | (segment.data().len() as u64) << 32).to_le_bytes(),
            );
        }
        for segment in segments {
            out.extend_from_slice(segment.sum_bytes());
        }
        out.extend_from_slice(&self.message);

        let (header, body) = out[start..].split_at_mut(FRAME_HEADER_LEN);
        header[..4].copy_from_slice(&MAGIC);
        header[4..6].copy_from_slice(&[FORMAT, lane.number()]);
        header[6..8].copy_from_slice(&self.kind.0.to_le_bytes());
        header[8..16].copy_from_slice(&sequence.to_le_bytes());
        header[16..20].copy_from_slice(&(self.body_len as u32).to_le_bytes());
        header[20..24].copy_from_slice(&(self.payload_len as u32).to_le_bytes());
        header[24..28].copy_from_slice(&crc32(body).to_le_bytes());
        header[28..30].copy_from_slice(&(segments.len() as u16).to_le_bytes());
        header[30] = if segments.is_empty() { SUM_NONE } else { SUM_CRC32 };
        let sum = crc32(&header[..32]);
        header[32..].copy_from_slice(&sum.to_le_bytes());
    }

    /// Copies the whole frame into one buffer. For tests and dumps.
    pub fn to_bytes(&self, lane: Lane, sequence: u64) -> Bytes {
        let mut out = BytesMut::with_capacity(self.wire_len());
        self.encode_head(lane, sequence, &mut out);
        for segment in self.payload.segments() {
            out.put_slice(segment.data());
        }
        out.freeze()
    }
}

#[inline]
fn check_lengths(body_len: usize, payload_len: usize) -> Result<(), FrameError> {
    for (part, len, max) in [("body", body_len, BODY_LEN_MAX), ("payload", payload_len, PAYLOAD_LEN_MAX)] {
        if len > max {
            return Err(FrameError::TooLong { part, len, max });
        }
    }
    Ok(())
}

/// Information from a frame's header, available before the rest has arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameHead {
    /// Kind of the message.
    pub kind: Kind,
    /// Length of body and payload together, in bytes.
    pub len: usize,
}

/// Header fields kept while the rest of the frame arrives.
#[derive(Clone, Copy, Debug)]
struct Header {
    kind: Kind,
    body_len: usize,
    payload_len: usize,
    body_sum: u32,
    segments: usize,
}

impl Header {
    #[inline(always)]
    fn parse(bytes: &[u8; FRAME_HEADER_LEN], lane: Lane, due: u64) -> Result<Header, FrameError> {
        let mut fields = &bytes[..];
        let mut magic = [0; 4];
        fields.copy_to_slice(&mut magic);
        if magic != MAGIC {
            return Err(FrameError::Magic { found: magic });
        }
        let found = crc32(&bytes[..FRAME_HEADER_LEN - 4]);
        let expected = (&bytes[FRAME_HEADER_LEN - 4..]).get_u32_le();
        if found != expected {
            return Err(FrameError::HeaderSum { expected, found });
        }
        let known = |field, value, known| {
            if known { Ok(()) } else { Err(FrameError::Unknown { field, value }) }
        };
        let format = fields.get_u8();
        known("format", format, format == FORMAT)?;
        let lane_number = fields.get_u8();
        if lane_number != lane.number() {
            return Err(FrameError::Lane { lane, found: lane_number });
        }
        let kind = Kind(fields.get_u16_le());
        let sequence = fields.get_u64_le();
        if sequence != due {
            return Err(FrameError::Sequence { lane, expected: due, found: sequence });
        }
        let body_len = fields.get_u32_le() as usize;
        let payload_len = fields.get_u32_le() as usize;
        check_lengths(body_len, payload_len)?;
        let body_sum = fields.get_u32_le();
        let segments = usize::from(fields.get_u16_le());
        if segments > SEGMENTS_MAX {
            return Err(FrameError::TooManySegments { count: segments });
        }
        let algorithm = fields.get_u8();
        known("sum_algorithm", algorithm, algorithm == if segments == 0 { SUM_NONE } else { SUM_CRC32 })?;
        let flags = fields.get_u8();
        known("flags", flags, flags == 0)?;
        Ok(Header { kind, body_len, payload_len, body_sum, segments })
    }

    /// Removes the rest of the frame from `buf`, which must hold all of it.
    #[inline(always)]
    fn split(self, buf: &mut BytesMut) -> Result<Frame, FrameError> {
        let Header { kind, body_len, payload_len, body_sum, segments } = self;
        let misfit = || FrameError::Segments { body_len, payload_len };
        let mut body = buf.split_to(body_len).freeze();
        let found = crc32(&body);
        if found != body_sum {
            return Err(FrameError::BodySum { expected: body_sum, found });
        }
        let (table, mut rest) = body.split_at_checked(segments * SEGMENT_ENTRY_LEN).ok_or_else(misfit)?;
        let (mut payload, mut left) = (Payload::none(), payload_len);
        for (segment, entry) in table.as_chunks().0.iter().map(|entry| u64::from_le_bytes(*entry)).enumerate()
        {
            let (phase, len) = (u16::try_from(entry as u32).map_err(|_| misfit())?, (entry >> 32) as usize);
            let sums = rest.split_off(..block_count(phase, len) * 4).ok_or_else(misfit)?;
            left = left.checked_sub(len).ok_or_else(misfit)?;
            let bad = |source| FrameError::Payload { segment, source };
            let part = Segment::with_sum_bytes(phase, buf.split_to(len).freeze(), sums).map_err(bad)?;
            part.verify().map_err(bad)?;
            if segments == 1 {
                payload = part.into();
            } else {
                payload.push(part);
            }
        }
        if left > 0 {
            return Err(misfit());
        }
        body.advance(body_len - rest.len());
        Ok(Frame { kind, message: body, payload, body_len, payload_len })
    }
}

/// Moves the content of `buf` to a new buffer for `len` bytes, in which byte number `at` begins a block of memory.
fn move_to_align(buf: &mut BytesMut, at: usize, len: usize) {
    let mut new = BytesMut::with_capacity(len + BLOCK_LEN);
    let gap = (new.as_ptr().addr() + at).wrapping_neg() % BLOCK_LEN;
    new.put_bytes(0, gap);
    new.advance(gap);
    new.put_slice(buf);
    *buf = new;
}

/// Extracts the frames of one lane and direction from a stream of bytes.
///
/// After an error the position of the next frame is unknown: the lane must be closed.
#[derive(Debug)]
pub struct FrameDecoder {
    lane: Lane,
    /// Expected sequence number of the next frame.
    due: u64,
    header: Option<Header>,
}

impl FrameDecoder {
    /// Creates a decoder for the start of `lane`.
    pub fn new(lane: Lane) -> Self {
        FrameDecoder { lane, due: 0, header: None }
    }

    /// Returns the kind and length of the next frame once its header is at the front of `buf`. No memory has
    /// been reserved for the rest at this point.
    #[inline(always)]
    pub fn head(&mut self, buf: &mut BytesMut) -> Result<Option<FrameHead>, FrameError> {
        if self.header.is_none() {
            self.take_header(buf)?;
        }
        Ok(self
            .header
            .map(|header| FrameHead { kind: header.kind, len: header.body_len + header.payload_len }))
    }

    fn take_header(&mut self, buf: &mut BytesMut) -> Result<(), FrameError> {
        if let Some(bytes) = buf.first_chunk::<FRAME_HEADER_LEN>() {
            self.header = Some(Header::parse(bytes, self.lane, self.due)?);
            buf.advance(FRAME_HEADER_LEN);
        }
        Ok(())
    }

    /// Removes the next frame from the front of `buf`, or returns `None` if more bytes are needed.
    ///
    /// Message and payload share the memory of `buf`. As soon as the header has arrived, this reserves space
    /// in `buf` for the rest of the frame. A large payload is therefore read directly into its final place,
    /// and the part that had already arrived is moved at most once. That place is aligned for direct I/O.
    #[inline]
    pub fn next(&mut self, buf: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
        self.head(buf)?;
        let Some(header) = self.header else { return Ok(None) };
        let rest = header.body_len + header.payload_len;
        if buf.len() < rest {
            if header.payload_len >= ALIGNED_LEN_MIN && buf.capacity() < rest {
                move_to_align(buf, header.body_len, rest);
            }
            buf.reserve(rest - buf.len());
            return Ok(None);
        }
        self.header = None;
        self.due += 1;
        header.split(buf).map(Some)
    }

    /// Returns whether the stream may end here, that is, between two frames.
    #[inline]
    pub fn at_boundary(&self, buf: &BytesMut) -> bool {
        self.header.is_none() && buf.is_empty()
    }
}
