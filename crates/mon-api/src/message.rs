//! Network messages of clients and daemons with the monitors: the kinds 65 to 95 of `docs/internals/format/wire.md`,
//! all on the control lane. [`to_frame`] and [`from_frame`] convert them, including messages that are too
//! large for the body of a frame, such as the map of a very large cluster or the entries of a promise.

use crate::{Answer, Call, CallTag, DaemonNews, Need, Once, PoolCommand, Publication, Reply, Request};
use bincode::config::{Configuration, Fixint, Limit, LittleEndian};
use cairn_types::{Epoch, Level, OsdId};
use cairn_wire::{
    CodecError, Frame, FrameError, Kind, Message as WireMessage, MessageError, PAYLOAD_LEN_MAX, Payload,
    RequestId,
};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// A request to the monitor at the other end of the connection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MonCall {
    /// Identifier of the call, unique on its connection. The answer repeats it.
    pub tag: CallTag,
    /// The requested change or query.
    pub call: Call,
}

/// The answer to a [`MonCall`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MonAnswer {
    /// Identifier from the call.
    pub tag: CallTag,
    /// The result of the call.
    pub answer: Answer,
}

/// A notification from a daemon. It gets no answer.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MonNews(pub DaemonNews);

/// A subscription to new versions of maps and settings. It replaces the sender's previous subscription.
///
/// Each field states the version the sender already has: `None` means not subscribed, and 0 means subscribed
/// but nothing received yet. The monitor identifies the sender by its certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MonSubscribe {
    /// Requests OSD maps newer than this epoch.
    pub osd_map: Option<(Epoch, Need)>,
    /// Requests monitor maps newer than this epoch.
    pub mon_map: Option<Epoch>,
    /// Requests mgr maps newer than this epoch.
    pub mgr_map: Option<Epoch>,
    /// Requests the sender's settings whenever the version of all settings differs from this one.
    pub config: Option<u64>,
    /// Requests the open tasks of the sender's machine whenever they changed after this version.
    pub tasks: Option<u64>,
    /// Requests whether there are VMs, whenever that differs from this.
    pub vms: Option<bool>,
    /// Whether to get the leases for VMs of the sender's machine.
    pub lease: bool,
    /// Requests the version of the schedules whenever it differs from this one.
    pub schedules: Option<u64>,
}

/// New maps or settings for a subscriber.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MonPublication(pub Publication);

/// Replaces the body of a message that is too large for it. The message's encoded fields are in the frame's
/// payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MonLarge {
    /// Kind of the message in the payload.
    pub kind: u16,
    /// Version of the message's encoding.
    pub version: u8,
    /// Oldest version of the encoding whose readers understand the message.
    pub oldest_reader: u8,
}

/// The reason a frame does not contain the expected message.
#[derive(Debug, Error)]
pub enum ReadError {
    /// The frame's body is invalid.
    #[error(transparent)]
    Message(#[from] MessageError),
    /// The payload of a large message cannot be decoded.
    #[error("a large message is malformed: {0}")]
    Large(#[from] bincode::error::DecodeError),
    /// The payload of a large message has several segments or extra bytes at the end.
    #[error("the payload of a large message is not its fields")]
    Payload,
}

const LARGE: Configuration<LittleEndian, Fixint, Limit<PAYLOAD_LEN_MAX>> =
    bincode::config::standard().with_fixed_int_encoding().with_limit::<PAYLOAD_LEN_MAX>();

/// Returns a frame with all of `message`, at the lowest level that has it. The fields go into the payload if they are
/// too large for the body.
pub fn to_frame<M: WireMessage>(message: &M) -> Result<Frame, FrameError> {
    match Frame::new(message, Payload::none()) {
        Err(FrameError::TooLong { .. } | FrameError::Codec(CodecError::TooLong { .. })) => {
            Level::FIRST.or_higher(|level| large_frame(level, message))
        }
        done => done,
    }
}

/// Like [`to_frame`], for a peer with this level: newer fields are left out. A newer variant is an error.
pub fn to_frame_at<M: WireMessage>(level: Level, message: &M) -> Result<Frame, FrameError> {
    let level = level.min(Level::NEWEST);
    match Frame::at(level, message, Payload::none()) {
        Err(FrameError::TooLong { .. } | FrameError::Codec(CodecError::TooLong { .. })) => {
            level.scope(|| large_frame(level, message))
        }
        done => done,
    }
}

/// Encodes within the scope of `level`, which the frame then states for its payload.
fn large_frame<M: WireMessage>(level: Level, message: &M) -> Result<Frame, FrameError> {
    let fields = bincode::serde::encode_to_vec(message, LARGE).map_err(CodecError::from)?;
    let large = MonLarge { kind: M::KIND.0, version: M::VERSION, oldest_reader: M::OLDEST_READER };
    Frame::at(level, &large, Payload::of(0, fields.into()))
}

/// Returns the lowest level that has all of a value.
pub fn level_of(value: &impl Serialize) -> Level {
    let encode = || bincode::serde::encode_into_std_write(value, &mut std::io::sink(), LARGE);
    Level::NEWEST.measure(encode).1
}

/// Returns the kind of the message in a frame, also for large messages.
pub fn kind_of(frame: &Frame) -> Result<Kind, MessageError> {
    match frame.kind() {
        MonLarge::KIND => Ok(Kind(frame.message::<MonLarge>()?.kind)),
        kind => Ok(kind),
    }
}

/// Decodes the message in a frame.
pub fn from_frame<M: WireMessage>(frame: &Frame) -> Result<M, ReadError> {
    if frame.kind() != MonLarge::KIND {
        return Ok(frame.message()?);
    }
    let MonLarge { kind, version, oldest_reader } = frame.message()?;
    if Kind(kind) != M::KIND {
        return Err(MessageError::Kind { expected: M::KIND, got: Kind(kind) }.into());
    }
    if version < M::VERSION {
        return Err(MessageError::TooOld { kind: M::KIND, version, oldest: M::VERSION }.into());
    }
    if oldest_reader > M::VERSION {
        let error = MessageError::TooNew { kind: M::KIND, version, oldest_reader, ours: M::VERSION };
        return Err(error.into());
    }
    let [segment] = frame.payload().segments() else { return Err(ReadError::Payload) };
    let (message, used) = frame.level().scope(|| bincode::serde::decode_from_slice(segment.data(), LARGE))?;
    if version == M::VERSION && used != segment.data().len() { Err(ReadError::Payload) } else { Ok(message) }
}

fn sample_call() -> Call {
    let id = RequestId { client: 0x1122_3344, incarnation: 0, tid: 6 };
    Call::Change {
        once: Some(Once { id, born: 5 }),
        request: Request::Pool(PoolCommand::NextSnap { name: "vms".into() }),
    }
}

cairn_wire::kinds! {
    range 65..=95;
    65 MonCall, version 6, oldest 6, "mon-call", sample MonCall { tag: CallTag(9), call: sample_call() };
    66 MonAnswer, version 9, oldest 9, "mon-answer", sample MonAnswer {
        tag: CallTag(9),
        answer: Answer::Done { reply: Reply::Session { client: 12 }, version: 34 },
    };
    67 MonNews, version 5, oldest 5, "mon-news",
        sample MonNews(DaemonNews::OsdBeacon { osd: OsdId(2), up_from: Epoch(11) });
    68 MonSubscribe, version 4, oldest 3, "mon-subscribe", sample MonSubscribe {
        osd_map: Some((Epoch(10), Need::EveryEpoch)),
        mon_map: Some(Epoch(1)),
        mgr_map: None,
        config: Some(3),
        tasks: None,
        vms: Some(true),
        lease: false,
        schedules: Some(7),
    };
    69 MonPublication, version 5, oldest 5, "mon-publication", sample MonPublication(Publication::Config {
        version: 3,
        values: [("osd_heartbeat_grace_ms".to_owned(), "2500".to_owned())].into(),
    });
    70 MonLarge, version 1, oldest 1, "mon-large",
        sample MonLarge { kind: 64, version: 1, oldest_reader: 1 };
}
