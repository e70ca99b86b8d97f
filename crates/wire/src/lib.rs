//! Internal to cairn's daemons and commands, except for the items that `docs/reference/libraries.md` covers.
//!
//! The wire protocol between cairn processes: handshake, frames and messages.
//!
//! `docs/internals/format/wire.md` specifies the format. This crate does no I/O: bytes go in and values come out. The
//! same code therefore runs behind sockets, in the simulation and in the fuzzer. Every decoder is bounded by
//! the length of its input and by the limits defined here.
//!
//! To add a message, define its struct next to related ones and add one line to the table in `registry.rs`.
//! Then run the tests once with `CAIRN_GOLDEN=write`, and commit the recorded bytes.

mod arena;
pub mod ceph;
pub mod codec;
pub mod console;
mod envelope;
pub mod figures;
pub mod flat;
mod frame;
#[doc(hidden)]
pub mod fuzzing;
pub mod handshake;
mod lane;
mod message;
pub mod op;
mod payload;
pub mod probe;
pub mod rbd;
pub mod registry;

pub use arena::Arena;
pub use codec::{CodecError, List};
pub use envelope::{Echo, EchoReply, ErrorCode, Goodbye, GoodbyeReason, KeepAlive, Reply, RequestId};
pub use frame::{
    BODY_LEN_MAX, FRAME_HEADER_LEN, Frame, FrameDecoder, FrameError, FrameHead, PAYLOAD_LEN_MAX, SEGMENTS_MAX,
};
pub use lane::{Lane, LaneSet};
pub use message::{Kind, Message, MessageError};
pub use payload::{BLOCK_LEN, Payload, PayloadError, Segment};
