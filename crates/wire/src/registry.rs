//! Tables of message kinds: number, type, version, oldest reader, name and a sample.
//!
//! This table contains the messages whose types are defined in this crate. A crate with message types of its
//! own has its own table, made by the same macro [`kinds!`](crate::kinds), with its own range of numbers
//! (`docs/internals/format/wire.md`).
//!
//! A new kind needs one line. Its fields grow by levels, and its version stays. `tests/golden.rs` compares the
//! encoding of each sample with the recorded bytes, so that no encoding changes unnoticed.

use crate::console::{ConsoleData, ConsoleKind, ConsoleReply, ConsoleRequest};
use crate::envelope::{Echo, EchoReply, ErrorCode, Goodbye, GoodbyeReason, KeepAlive, Reply, RequestId};
use crate::figures::{FigurePoint, FigureSeries, FiguresReply, FiguresRequest};
use crate::message::{self, Kind, Message, MessageError};
use crate::op::{
    Backoff, NotifyAck, Op, OpFlags, OpKind, OpOutput, OpReply, OpRequest, OpResult, Ping, Pong, SnapContext,
    WatchEvent, WatchNews,
};
use crate::probe::{DiskSpeed, Probe, ProbeReply};
use bytes::Bytes;
use cairn_types::{Epoch, ObjectId, OsdId, PgId, PoolId, SnapId, Timestamp};

/// Entry of one kind of message.
#[derive(Clone, Copy, Debug)]
pub struct KindEntry {
    /// Number on the wire.
    pub kind: Kind,
    /// Name in logs and file names.
    pub name: &'static str,
    /// Version of the encoding that this code writes.
    pub version: u8,
    /// Oldest version whose readers can decode that encoding.
    pub oldest_reader: u8,
    /// Returns the encoding of a sample message, including its header.
    pub sample: fn() -> Bytes,
    /// Decodes a message and encodes it again. For a message of the current version the result equals the
    /// input.
    pub round_trip: fn(&[u8]) -> Result<Bytes, MessageError>,
}

/// Receives the type of each kind of a table.
pub trait KindVisitor {
    /// Receives one type, with the name of its kind.
    fn visit<M: Message>(&mut self, name: &str);
}

/// Returns the entry of `kind`, or `None` if it is not in this crate's table.
pub fn entry(kind: Kind) -> Option<&'static KindEntry> {
    KINDS.binary_search_by_key(&kind, |entry| entry.kind).ok().map(|at| &KINDS[at])
}

/// Decodes a message and encodes it again. Implements [`KindEntry::round_trip`].
#[doc(hidden)]
pub fn round_trip<M: Message>(bytes: &[u8]) -> Result<Bytes, MessageError> {
    let decoded: M = message::decode(bytes)?;
    message::encode_at(&decoded, message::level(bytes)).map_err(|source| MessageError::Fields {
        kind: M::KIND,
        version: M::VERSION,
        source,
    })
}

/// Encodes a sample. Implements [`KindEntry::sample`].
#[doc(hidden)]
pub fn encode_sample<M: Message>(sample: &M) -> Bytes {
    message::encode(sample).expect("a sample is far below the limit")
}

/// Returns whether the kinds are sorted by number, unique and within `first..=last`.
#[doc(hidden)]
pub const fn in_order(kinds: &[KindEntry], first: u16, last: u16) -> bool {
    let mut at = 0;
    while at < kinds.len() {
        let kind = kinds[at].kind.0;
        if kind < first || kind > last || (at > 0 && kinds[at - 1].kind.0 >= kind) {
            return false;
        }
        at += 1;
    }
    true
}

/// Defines a table of kinds, `KINDS`, and implements [`Message`] for their types.
///
/// The first line is `range 16..=31;`. Each kind follows as `16 Type, version 1, oldest 1, "name", sample
/// VALUE;`.
#[macro_export]
macro_rules! kinds {
    (range $first:literal ..= $last:literal;
     $($number:literal $message:ty, version $version:literal, oldest $oldest:literal, $name:literal,
       sample $sample:expr;)*) => {
        $(impl $crate::Message for $message {
            const KIND: $crate::Kind = $crate::Kind($number);
            const VERSION: u8 = $version;
            const OLDEST_READER: u8 = $oldest;
        })*

        /// All kinds of this crate, by number.
        pub const KINDS: &[$crate::registry::KindEntry] = &[$($crate::registry::KindEntry {
            kind: $crate::Kind($number),
            name: $name,
            version: $version,
            oldest_reader: $oldest,
            sample: || {
                let sample: $message = $sample;
                $crate::registry::encode_sample(&sample)
            },
            round_trip: $crate::registry::round_trip::<$message>,
        },)*];

        /// Shows the types of all kinds of this crate to a visitor.
        pub fn visit_kinds(visitor: &mut impl $crate::registry::KindVisitor) {
            $(visitor.visit::<$message>($name);)*
        }

        const _: () = assert!(
            $crate::registry::in_order(KINDS, $first, $last),
            "kinds must be sorted by number, without duplicates, within their crate's range"
        );
    };
}

const SAMPLE_ID: RequestId = RequestId { client: 0x1122_3344, incarnation: 5, tid: 6 };

fn sample_object() -> ObjectId {
    ObjectId {
        pool: PoolId(3),
        hash: 0x1234_5678,
        namespace: "ns".into(),
        key: String::new(),
        name: "rbd_header.1f".into(),
        snap: SnapId::HEAD,
    }
}

crate::kinds! {
    range 1..=63;
    1 KeepAlive, version 1, oldest 1, "keep-alive", sample KeepAlive {};
    2 Goodbye, version 1, oldest 1, "goodbye", sample Goodbye { reason: GoodbyeReason::Shutdown };
    3 Reply, version 1, oldest 1, "reply",
        sample Reply { request: SAMPLE_ID, code: ErrorCode::NOENT, text: "no pool vms".into() };
    4 Echo, version 1, oldest 1, "echo", sample Echo { request: SAMPLE_ID, return_payload: true };
    5 EchoReply, version 1, oldest 1, "echo-reply",
        sample EchoReply { request: SAMPLE_ID, payload_len_bytes: 4096 };
    32 OpRequest, version 3, oldest 3, "op-request", sample OpRequest {
        request: SAMPLE_ID,
        answered_below: 4,
        age_ms: 250,
        epoch: Epoch(9),
        pg: PgId { pool: PoolId(3), seed: 0x18 },
        object: sample_object(),
        snaps: SnapContext { seq: 4, ids: vec![SnapId(4), SnapId(2)].into(), since: 1 },
        mtime: Timestamp(1_700_000_000_123),
        flags: OpFlags::FULL_TRY,
        ops: vec![
            Op { kind: OpKind::Call { class: "rbd".into(), method: "get_size".into(), input: Bytes::from_static(b"in") }, fail_ok: true },
            OpKind::Write { offset: 4096, len: 512 }.into(),
        ].into(),
    };
    33 OpReply, version 1, oldest 1, "op-reply", sample OpReply {
        request: SAMPLE_ID,
        epoch: Epoch(9),
        code: ErrorCode::OK,
        user_version: 12,
        results: vec![
            OpResult { code: ErrorCode::OK, output: OpOutput::Data { len: 512 } },
            OpResult {
                code: ErrorCode::NODATA,
                output: OpOutput::Entries {
                    entries: vec![(Bytes::from_static(b"size"), Bytes::from_static(b"1"))].into(),
                    more: false,
                },
            },
        ].into(),
    };
    34 WatchEvent, version 1, oldest 1, "watch-event", sample WatchEvent {
        object: sample_object(),
        cookie: 5,
        what: WatchNews::Notify { id: 6, notifier: 7, payload: Bytes::from_static(b"hello") },
    };
    35 NotifyAck, version 1, oldest 1, "notify-ack",
        sample NotifyAck { object: sample_object(), cookie: 5, id: 6, reply: Bytes::from_static(b"ok") };
    36 Ping, version 1, oldest 1, "ping", sample Ping { seq: 1, epoch: Epoch(9) };
    37 Pong, version 1, oldest 1, "pong", sample Pong { seq: 1, epoch: Epoch(9) };
    38 Backoff, version 1, oldest 1, "backoff", sample Backoff {
        pg: PgId { pool: PoolId(3), seed: 0x18 },
        object: Some(Box::new(sample_object())),
        is_over: true,
    };
    39 Probe, version 1, oldest 1, "probe", sample Probe::Link { to: OsdId(2), for_ms: 250 };
    40 ProbeReply, version 1, oldest 1, "probe-reply", sample ProbeReply::Disk(
        vec![DiskSpeed { is_write: true, block_len: 4096, depth: 32, ops: 7_000, elapsed_us: 100_000 }].into(),
    );
    41 FiguresRequest, version 1, oldest 1, "figures-request",
        sample FiguresRequest { of: "osd.3".into(), last: "hour".into() };
    42 FiguresReply, version 1, oldest 1, "figures-reply", sample FiguresReply {
        parts: vec!["cluster".into(), "osd.3".into()].into(),
        step_s: 10,
        end: Timestamp(1_700_000_000_000),
        series: vec![FigureSeries {
            what: "used_bytes".into(),
            points: vec![FigurePoint { mean: 1.5, max: 2.0 }].into(),
        }].into(),
    };
    43 ConsoleRequest, version 1, oldest 1, "console-request",
        sample ConsoleRequest { incarnation: 42, kind: ConsoleKind::Screen };
    44 ConsoleReply, version 1, oldest 1, "console-reply",
        sample ConsoleReply { failure: Some("gone".into()) };
    45 ConsoleData, version 1, oldest 1, "console-data",
        sample ConsoleData { bytes: Bytes::from_static(b"login: ") };
}
