//! Messages between OSDs, and from them to the mgr: the kinds 96 to 127 of `docs/internals/format/wire.md`.
//!
//! The data of a change or of an object is the frame's payload, with its original checksums. Everything else
//! is in the message. Incoming messages are checked here as far as one message alone allows, so that groups
//! may rely on it.

mod coding;

pub use coding::{PeerCodedWrite, PeerShelf};

use crate::core::Durables;
use crate::core::{Amount, Credit, Lease, PeerMessage, Received};
use crate::core::{Durable, Inline, WriteHeader};
use crate::object::{self, ANSWER_LEN_MAX, BadChange};
use cairn_pg::{
    Activation, Body, CopyState, EntryKind, LogEntry, Message, MissingItem, Piece, Progress, RefusedDelta,
    Version,
};
use cairn_store::Transaction;
use cairn_store::limits::RECORD_BYTES_MAX;
use cairn_types::{EntityAddr, Epoch, ObjectId, OsdReport, PgId, ShardId, SnapId};
use cairn_wire::flat::Flat;
use cairn_wire::op::{
    OBJECT_LEN_MAX, OBJECT_NAME_LEN_MAX, OMAP_KEY_LEN_MAX, OpOutput, OpReply, OpResult, Ping, Pong,
};
use cairn_wire::{ErrorCode, Frame, FrameError, Kind, Lane, Message as _, MessageError, Payload};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// Greeting that begins a link on a connection, on the control lane. The sender sends nothing else of the
/// link before the answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerHello {
    /// Number of the link within the sender's incarnation. A higher one replaces a lower one.
    pub link: u64,
    /// Address and incarnation of the sender.
    pub from: EntityAddr,
    /// Epoch since which the sender is up.
    pub up_from: Epoch,
    /// Address and incarnation of the intended receiver.
    pub to: EntityAddr,
}

/// Answer to [`PeerHello`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerWelcome {
    /// Last message of the link received on the client lane.
    pub client: u64,
    /// Last message of the link received on the recovery lane.
    pub recovery: u64,
    /// Space for what is sent over the link.
    pub credit: Credit,
}

/// Message from one copy of a group to another. Its data is the frame's payload.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct GroupMessage {
    /// Number of the message on this link and lane, from 1.
    pub seq: u64,
    pub pgid: PgId,
    /// Part of the group that the sender has.
    pub from: ShardId,
    /// Part of the group that the message is for.
    pub to: ShardId,
    pub message: Message,
}

/// Acknowledgement by the receiver of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerAck {
    /// Last message received on the client lane.
    pub client: u64,
    /// Last message received on the recovery lane.
    pub recovery: u64,
    /// Space for what is sent next.
    pub credit: Credit,
}

/// Confirmation of a credit announcement by the sender of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerHeard {
    /// Number of the newest announcement received.
    pub credit: u64,
}

/// Read lease messages of groups.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerLeases {
    /// Requests to answer reads for the time of a lease.
    pub requests: Vec<Lease>,
    /// Grants of earlier requests.
    pub grants: Vec<Lease>,
}

/// A fast-path write for a replica. Its data is the frame's payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerWrite {
    /// Number of the message on the client lane of this link.
    pub seq: u64,
    /// Description of the write.
    pub header: WriteHeader,
}

cairn_wire::flat! {
    PeerWrite { seq, header }
    Durable { pgid, epoch, version }
}

/// No log counts this far. A peer's entry near the end of the range would leave no versions for the next ones.
const COUNTER_MAX: u64 = u64::MAX / 2;

impl PeerWrite {
    #[inline(always)]
    fn checked(
        &self,
        payload: Payload,
        coded: Option<std::sync::Arc<cairn_coding::Coded>>,
    ) -> Result<PeerMessage, PeerMessageError> {
        let header = &self.header;
        let why = match payload.into_segment() {
            _ if header.order.version <= header.order.follows
                || header.order.version.version > COUNTER_MAX =>
            {
                "its entries are not in order"
            }
            _ if !header.namespace.is_text() || !header.name.is_text() => {
                "it names an object that the group cannot have"
            }
            Some(data) if header.fits(&data, RECORD_BYTES_MAX) => {
                return Ok(PeerMessage::Write { seq: self.seq, header: *header, data, coded });
            }
            _ => "its data is not one range of an object",
        };
        Err(PeerMessageError::Nonsense { pgid: header.pgid, why })
    }
}

/// Replies of a replica to writes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerDurable {
    /// Number of the message on the client lane of this link.
    pub seq: u64,
    /// At most [`Durable::COUNT_MAX`].
    #[serde(serialize_with = "serialize_writes", deserialize_with = "deserialize_writes")]
    pub writes: Durables,
}

fn serialize_writes<S: serde::Serializer>(writes: &[Durable], to: S) -> Result<S::Ok, S::Error> {
    writes.serialize(to)
}

fn deserialize_writes<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Durables, D::Error> {
    Vec::deserialize(from).map(Durables::from_vec)
}

impl Flat for PeerDurable {
    const LEN_MIN: usize = 16;

    fn put(&self, out: &mut &mut [u8]) -> Option<()> {
        self.seq.put(out)?;
        (self.writes.len() as u64).put(out)?;
        self.writes.iter().try_for_each(|write| write.put(out))
    }

    fn take(input: &mut &[u8]) -> Option<PeerDurable> {
        let (seq, mut writes) = (u64::take(input)?, Durables::new());
        for _ in 0..u64::take(input).filter(|count| *count <= Durable::COUNT_MAX as u64)? {
            writes.push(Durable::take(input)?);
        }
        Some(PeerDurable { seq, writes })
    }
}

impl PeerDurable {
    fn from_frame(frame: &Frame) -> Result<PeerMessage, PeerMessageError> {
        no_payload(frame.payload())?;
        let PeerDurable { seq, writes } = frame.flat_message()?;
        match writes.get(Durable::COUNT_MAX) {
            Some(write) => {
                Err(PeerMessageError::Nonsense { pgid: write.pgid, why: "it has too many replies" })
            }
            None => Ok(PeerMessage::Durable { seq, writes }),
        }
    }
}

/// Report to the active mgr.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Report(pub OsdReport);

/// Returns whether ranges of (offset, length) ascend without overlap, up to `end`.
fn are_ranges(ranges: &[(u64, u64)], end: u64) -> bool {
    let ends = ranges.iter().map(|(from, len)| from.saturating_add(*len));
    let begins = ranges.iter().map(|(from, _)| *from).skip(1).chain([end]);
    ends.zip(begins).all(|(end, next)| end <= next)
}

/// Error in the conversion between frames and messages of OSDs.
#[derive(Debug, thiserror::Error)]
pub enum PeerMessageError {
    /// The message is of a kind that OSDs do not send each other.
    #[error("{0} is not for OSDs")]
    Kind(Kind),
    /// The message came on the wrong lane.
    #[error("{kind} came on the {lane} lane")]
    Lane {
        kind: Kind,
        /// Lane on which it came.
        lane: Lane,
    },
    /// The message does not decode.
    #[error(transparent)]
    Message(#[from] MessageError),
    /// The message is too long for a frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A payload came with a message that has none.
    #[error("{len} bytes came with a message that carries none")]
    StrayPayload {
        /// Length of the payload, bytes.
        len: usize,
    },
    /// This copy cannot apply a change. The sender must check changes before it sends them, so it has a fault
    /// or is an impostor.
    #[error("a change of group {pgid} cannot be carried out: {source}")]
    Change {
        /// Group of the change.
        pgid: PgId,
        /// Description of the problem.
        source: BadChange,
    },
    /// The message contradicts itself or breaks a rule.
    #[error("a message of group {pgid} is invalid: {why}")]
    Nonsense {
        /// Group of the message.
        pgid: PgId,
        /// Rule that it breaks.
        why: &'static str,
    },
    /// A message about shards exceeds a limit, or its data does not match its blocks.
    #[error("a message about shards is invalid")]
    Shelf,
}

/// Converts a reply to a client into a frame. If it is too long for a frame, an error is sent instead, since
/// the client needs an answer.
///
/// # Errors
/// Fails if even the error does not fit into a frame, which is not known to happen.
pub fn reply_frame(reply: &OpReply, payload: Payload) -> Result<Frame, FrameError> {
    Frame::flat(reply, payload).or_else(|_| {
        let code = ErrorCode::MSGSIZE;
        let results = vec![OpResult { code, output: OpOutput::None }].into();
        Frame::new(&OpReply { code, results, ..*reply }, Payload::none())
    })
}

/// Converts a message into a frame, for the lane that its sender chose.
///
/// # Errors
/// Fails if the message is too long for a frame.
pub fn to_frame(message: PeerMessage) -> Result<Frame, FrameError> {
    match message {
        PeerMessage::Hello { link, from, up_from, to } => {
            Frame::new(&PeerHello { link, from, up_from, to }, Payload::none())
        }
        PeerMessage::Welcome { received: Received { client, recovery }, credit } => {
            Frame::new(&PeerWelcome { client, recovery, credit }, Payload::none())
        }
        PeerMessage::Pg { seq, pgid, message } => GroupMessage::new(seq, pgid, message).into_frame(),
        PeerMessage::Ack { received: Received { client, recovery }, credit } => {
            Frame::new(&PeerAck { client, recovery, credit }, Payload::none())
        }
        PeerMessage::Heard { credit } => Frame::new(&PeerHeard { credit }, Payload::none()),
        PeerMessage::Leases { requests, grants } => {
            Frame::new(&PeerLeases { requests, grants }, Payload::none())
        }
        PeerMessage::Shelf { seq, message } => PeerShelf { seq, message: *message }.into_frame(),
        PeerMessage::Write { seq, header, data, coded: Some(coded) } => Frame::new(
            &PeerCodedWrite { write: PeerWrite { seq, header }, coded: coded.encode().into() },
            data.into(),
        ),
        PeerMessage::Write { seq, header, data, coded: None } => {
            Frame::flat(&PeerWrite { seq, header }, data.into())
        }
        PeerMessage::Durable { seq, writes } => Frame::flat(&PeerDurable { seq, writes }, Payload::none()),
        PeerMessage::Ping(ping) => Frame::new(&ping, Payload::none()),
        PeerMessage::Pong(pong) => Frame::new(&pong, Payload::none()),
    }
}

/// Decodes a message of an OSD that came on `lane`. The frame's decoder has verified the payload.
///
/// # Errors
/// Fails if the frame is not for OSDs, does not decode, came on the wrong lane, or has invalid contents.
pub fn from_frame(lane: Lane, frame: Frame) -> Result<PeerMessage, PeerMessageError> {
    let kind = frame.kind();
    match (kind, lane) {
        (PeerWrite::KIND, Lane::Client) => {
            return frame.flat_message::<PeerWrite>()?.checked(frame.into_payload(), None);
        }
        (PeerCodedWrite::KIND, Lane::Client) => return PeerCodedWrite::from_frame(&frame),
        (PeerShelf::KIND, _) => return PeerShelf::from_frame(lane, frame),
        (PeerDurable::KIND, Lane::Client) => return PeerDurable::from_frame(&frame),
        (PeerWrite::KIND | PeerDurable::KIND, _) => return Err(PeerMessageError::Lane { kind, lane }),
        _ => {}
    }
    if kind == GroupMessage::KIND {
        let GroupMessage { seq, pgid, message, .. } = GroupMessage::from_frame(frame)?;
        if message.body.lane() != lane {
            return Err(PeerMessageError::Lane { kind, lane });
        }
        return Ok(PeerMessage::Pg { seq, pgid, message });
    }
    no_payload(frame.payload())?;
    if lane != Lane::Control {
        return Err(PeerMessageError::Lane { kind, lane });
    }
    Ok(match kind {
        PeerHello::KIND => {
            let PeerHello { link, from, up_from, to } = frame.message()?;
            PeerMessage::Hello { link, from, up_from, to }
        }
        PeerWelcome::KIND => {
            let PeerWelcome { client, recovery, credit } = frame.message()?;
            PeerMessage::Welcome { received: Received { client, recovery }, credit }
        }
        PeerAck::KIND => {
            let PeerAck { client, recovery, credit } = frame.message()?;
            PeerMessage::Ack { received: Received { client, recovery }, credit }
        }
        PeerHeard::KIND => {
            let PeerHeard { credit } = frame.message()?;
            PeerMessage::Heard { credit }
        }
        PeerLeases::KIND => {
            let PeerLeases { requests, grants } = frame.message()?;
            PeerMessage::Leases { requests, grants }
        }
        Ping::KIND => PeerMessage::Ping(frame.message()?),
        Pong::KIND => PeerMessage::Pong(frame.message()?),
        kind => return Err(PeerMessageError::Kind(kind)),
    })
}

/// Payload of a body, moved out of it.
fn take_payload(body: &mut Body) -> Payload {
    match body {
        Body::RepOp { payload: Some(blob), .. } | Body::Push { piece: Piece { data: blob, .. }, .. } => {
            std::mem::take(&mut blob.data)
        }
        _ => Payload::none(),
    }
}

impl GroupMessage {
    /// Creates a message between two whole copies.
    pub fn new(seq: u64, pgid: PgId, message: Message) -> GroupMessage {
        GroupMessage { seq, pgid, from: ShardId::WHOLE, to: ShardId::WHOLE, message }
    }

    /// Converts the message into a frame without copying its payload.
    ///
    /// # Errors
    /// Fails if the message is too long for a frame.
    pub fn into_frame(mut self) -> Result<Frame, FrameError> {
        let payload = take_payload(&mut self.message.body);
        Frame::new(&self, payload)
    }

    /// Decodes and checks a frame of this kind.
    ///
    /// # Errors
    /// Fails if the frame does not decode or has invalid contents.
    pub fn from_frame(frame: Frame) -> Result<GroupMessage, PeerMessageError> {
        let mut decoded: GroupMessage = frame.message()?;
        let payload = frame.into_payload();
        match &mut decoded.message.body {
            Body::RepOp { payload: Some(blob), .. } | Body::Push { piece: Piece { data: blob, .. }, .. } => {
                blob.data = payload;
            }
            _ => no_payload(&payload)?,
        }
        decoded.check()?;
        Ok(decoded)
    }

    /// Checks the rules that groups rely on: entries are in order, and names are within limits and belong to
    /// the group's pool.
    fn check(&self) -> Result<(), PeerMessageError> {
        let pgid = self.pgid;
        let nonsense = |why| Err(PeerMessageError::Nonsense { pgid, why });
        if [self.from, self.to] != [ShardId::WHOLE; 2] {
            return nonsense("it is about a shard, and groups have only whole replicas");
        }
        let entries = |tail: Version, entries: &[LogEntry]| {
            let versions = std::iter::once(tail).chain(entries.iter().map(|entry| entry.version));
            versions.clone().all(|it| it.version <= COUNTER_MAX) && versions.is_sorted_by(|a, b| a < b)
        };
        let position = |position: &cairn_pg::Position| match position {
            cairn_pg::Position::At(object) => can_have(pgid, [&**object]),
            _ => true,
        };
        let is_in_order = |(object, item): &(cairn_pg::ObjectKey, MissingItem)| {
            entries(Version::ZERO, &item.undone) && item.undone.iter().all(|entry| entry.object == *object)
        };
        let fine = match &self.message.body {
            Body::Log { segment, .. } | Body::Activate(Activation { segment, .. }) => {
                let head = segment.entries.last().map_or(segment.tail, |entry| entry.version);
                if !entries(segment.tail, &segment.entries) || head != segment.head {
                    return nonsense("its log is not in order");
                }
                can_have(pgid, segment.entries.iter().map(|entry| &*entry.object))
            }
            Body::RepOp { follows, entries: new, payload, .. } => {
                // One request changes one object, and may preserve it in a clone before.
                let entry = match &new[..] {
                    [entry] => entry,
                    [clone, entry] => {
                        let is_clone = clone.kind == EntryKind::Modify
                            && clone.object.snap != SnapId::HEAD
                            && clone.object.head() == entry.object;
                        if !is_clone || clone.request.is_some() || !clone.result.is_empty() {
                            return nonsense("its entries belong to different objects");
                        }
                        entry
                    }
                    _ => return nonsense("it has neither one entry nor two"),
                };
                if !entries(*follows, new) {
                    return nonsense("its entries are not in order");
                }
                if entry.result.len() > ANSWER_LEN_MAX {
                    return nonsense("the answer to its request is too long");
                }
                if let Some(change) = payload {
                    let version =
                        |entry: &LogEntry| (entry.kind == EntryKind::Modify).then_some(entry.version);
                    let objects: SmallVec<_, 2> =
                        new.iter().map(|entry| (entry.object.clone(), version(entry))).collect();
                    // Later the change is logged, and a copy that cannot apply it must end.
                    object::check(change, pgid, &objects, RECORD_BYTES_MAX)
                        .map_err(|source| PeerMessageError::Change { pgid, source })?;
                }
                can_have(pgid, [&*entry.object])
            }
            Body::Redo { follows, entries: new, .. } => {
                let object = new.first().map(|entry| &entry.object);
                if new.is_empty()
                    || !entries(*follows, new)
                    || new.iter().any(|entry| Some(&entry.object) != object)
                {
                    return nonsense("its entries are not in order");
                }
                can_have(pgid, object.map(|object| &**object))
            }
            Body::Activated { missing, .. } | Body::Missing { missing, .. } => {
                if !missing.iter().all(is_in_order) {
                    return nonsense("what it took back is not in order");
                }
                can_have(pgid, missing.iter().map(|(object, _)| &**object))
            }
            Body::MarkMissing { need: Version::ZERO, .. } => {
                return nonsense("it counts an object as missing that does not exist");
            }
            Body::QueryMissing { after: object }
            | Body::PullFailed { object, .. }
            | Body::ScrubObject { object, .. }
            | Body::Suspect(object)
            | Body::Reinstate((object, _))
            | Body::Missed((object, _))
            | Body::MarkMissing { object, .. } => can_have(pgid, [&**object]),
            Body::ObjectScrubbed { copy: CopyState::Read { damaged, len, .. }, .. } => {
                if !are_ranges(damaged, *len) {
                    return nonsense("its damaged ranges are not in order");
                }
                true
            }
            Body::Pull { object, from, lost, .. } => {
                if lost.len() > cairn_pg::LOST_MAX || !are_ranges(lost, OBJECT_LEN_MAX) {
                    return nonsense("its lost ranges are not in order");
                }
                can_have(pgid, [&**object]) && can_be(from)
            }
            Body::PushReply { object, next, .. } | Body::DeltaRefused(RefusedDelta { object, next, .. }) => {
                can_have(pgid, [&**object]) && next.as_ref().is_none_or(can_be)
            }
            Body::Push { object, version, piece } => {
                let Piece { from, next, .. } = piece;
                if next.as_ref().is_some_and(|next| next <= from) {
                    return nonsense("a piece ends before it begins");
                }
                // Like a change, the piece must be storable from here on.
                object::unpack(piece, pgid, object, *version, &mut Transaction::default())
                    .map_err(|source| PeerMessageError::Change { pgid, source })?;
                can_have(pgid, [&**object]) && can_be(from) && next.as_ref().is_none_or(can_be)
            }
            Body::BackfillScan { begin, end } => position(begin) && position(end),
            Body::BackfillObjects { begin, end, objects: listed } => {
                if !listed.is_sorted_by(|a, b| a.0 < b.0) {
                    return nonsense("its objects are not in order");
                }
                position(begin) && position(end) && can_have(pgid, listed.iter().map(|(object, _)| &**object))
            }
            Body::BackfillProgress { through, remove, missing } => {
                if !missing.iter().all(is_in_order) {
                    return nonsense("what it took back is not in order");
                }
                let objects = remove.iter().chain(missing.iter().map(|(object, _)| object));
                position(through) && can_have(pgid, objects.map(|object| &**object))
            }
            Body::BackfillAck { through } => position(through),
            Body::Info { info, .. } => position(&info.last_backfill),
            Body::QueryInfo
            | Body::QueryLog { .. }
            | Body::Share { .. }
            | Body::Recounted(_)
            | Body::Confirm(_)
            | Body::Confirmed(_)
            | Body::RepOpReply { .. }
            | Body::ReserveSlot { .. }
            | Body::SlotGranted { .. }
            | Body::SlotRefused { .. }
            | Body::ReleaseSlot { .. }
            | Body::LeaseRequest { .. }
            | Body::LeaseGrant { .. }
            | Body::ObjectScrubbed { .. }
            | Body::RemoveCopy => true,
        };
        match &self.message.body {
            Body::Info { info, .. } | Body::Log { info, .. } if info.pgid != pgid => {
                nonsense("its info is of another group")
            }
            Body::LeaseRequest { .. } | Body::LeaseGrant { .. } => {
                nonsense("what it says about a lease has a message of its own")
            }
            _ if !fine => nonsense("it names an object that the group cannot have"),
            _ => Ok(()),
        }
    }
}

/// Returns whether a group can have objects of these names.
fn can_have<'a>(pgid: PgId, objects: impl IntoIterator<Item = &'a ObjectId>) -> bool {
    let fits = |text: &str| text.len() <= OBJECT_NAME_LEN_MAX;
    let mut objects = objects.into_iter();
    objects.all(|o| o.pool == pgid.pool && fits(&o.namespace) && fits(&o.key) && fits(&o.name))
}

/// Returns whether a position within an object is possible.
fn can_be(progress: &Progress) -> bool {
    match progress {
        Progress::Data(offset) => *offset <= OBJECT_LEN_MAX,
        Progress::Omap(key) => key.len() <= OMAP_KEY_LEN_MAX,
    }
}

fn no_payload(payload: &Payload) -> Result<(), PeerMessageError> {
    if payload.is_empty() { Ok(()) } else { Err(PeerMessageError::StrayPayload { len: payload.len() }) }
}

fn sample_addr(port: u16, nonce: u64) -> EntityAddr {
    EntityAddr { socket: ([127, 0, 0, 1], port).into(), nonce }
}

fn sample_credit() -> Credit {
    let amount = |data, index| Amount { data, index };
    Credit { seq: 3, limit: amount(1 << 30, 1 << 20), most: amount(1 << 28, 1 << 18) }
}

fn sample_lease(seq: u64) -> Lease {
    Lease { pgid: PgId { pool: cairn_types::PoolId(3), seed: 0x18 }, epoch: Epoch(9), seq }
}

fn sample_group_message() -> GroupMessage {
    let object = ObjectId {
        pool: cairn_types::PoolId(3),
        hash: 0x1234_5678,
        namespace: String::new(),
        key: String::new(),
        name: "rbd_data.1f.0000000000000000".into(),
        snap: SnapId::HEAD,
    };
    let version = |version| Version { epoch: Epoch(9), version };
    let entry = LogEntry {
        version: version(8),
        prior_version: version(5),
        object: object.into(),
        kind: EntryKind::Modify,
        len_change: 4096,
        request: Some(cairn_pg::RequestId { client: 0x1122_3344, incarnation: 5, tid: 6 }),
        result: bytes::Bytes::from_static(b"ok").into(),
        answered_below: 4,
        dirty: None,
        note: cairn_pg::EntryNote::None,
    };
    let payload = cairn_pg::Blob { meta: bytes::Bytes::from_static(b"change"), data: Payload::none() };
    let body = Body::RepOp {
        follows: version(7),
        entries: vec![entry],
        payload: Some(payload),
        trim_to: version(2),
        committed_to: version(6),
    };
    let pgid = PgId { pool: cairn_types::PoolId(3), seed: 0x18 };
    GroupMessage::new(17, pgid, Message { epoch: Epoch(9), body })
}

fn sample_write() -> WriteHeader {
    let [follows, version, prior_version, trim_to, committed_to] =
        [7, 8, 5, 2, 6].map(|version| Version { epoch: Epoch(9), version });
    let inline = |text: &str| Inline::of(text.as_bytes()).expect("it is short");
    WriteHeader {
        pgid: PgId { pool: cairn_types::PoolId(3), seed: 0x18 },
        order: cairn_pg::Order { epoch: Epoch(9), follows, version, prior_version, trim_to, committed_to },
        request: cairn_pg::RequestId { client: 0x1122_3344, incarnation: 5, tid: 6 },
        answered_below: 4,
        offset: 4096,
        size_before: 8192,
        info: object::Info { user_version: 8, snap_seq: 3, ..Default::default() },
        hash: 0x1234_5678,
        namespace: inline("ns"),
        name: inline("rbd_data.1f.0000000000000000"),
        result: inline("ok"),
    }
}

fn sample_report() -> OsdReport {
    let pg = cairn_types::PgReport {
        pg: PgId { pool: cairn_types::PoolId(3), seed: 0x18 },
        epoch: Epoch(9),
        state: cairn_types::PgState::ACTIVE | cairn_types::PgState::CLEAN,
        up: vec![cairn_types::OsdId(1), cairn_types::OsdId(2)],
        acting: vec![cairn_types::OsdId(2)],
        last_epoch_clean: Epoch(8),
        last_scrub: cairn_types::Timestamp(1_700_000_000_000),
        objects: 10,
        stored_bytes: 40_960,
        space: None,
        counts: cairn_types::PgCounts { copies: 20, degraded: 1, misplaced: 2, unfound: 0 },
        blocked_by: Vec::new(),
        coding: None,
    };
    let mut counters = cairn_types::OsdCounters { read_ops: 1, read_bytes: 4096, ..Default::default() };
    counters.read_latency.add(100);
    OsdReport {
        load: Default::default(),
        osd: cairn_types::OsdId(2),
        up_from: Epoch(4),
        epoch: Epoch(9),
        stat: cairn_types::OsdStat {
            total_bytes: 1 << 30,
            used_bytes: 1 << 20,
            pgs: 1,
            slow_ops: 0,
            commit_us: 900,
            damaged_objects: 3,
            read_errors: 0,
            lacks_room_for: None,
            metadata_percent: 12,
            metadata_bytes: 0,
            metadata_repairs: 0,
            lost_index_blocks: 0,
        },
        counters,
        pgs: vec![pg],
        unheard: vec![cairn_types::Unheard {
            osd: cairn_types::OsdId(3),
            network: cairn_types::Network::Public,
        }],
    }
}

cairn_wire::kinds! {
    range 96..=127;
    96 PeerHello, version 2, oldest 2, "peer-hello",
        sample PeerHello {
            link: 2,
            from: sample_addr(6801, 11),
            up_from: Epoch(7),
            to: sample_addr(6803, 12),
        };
    97 PeerWelcome, version 2, oldest 2, "peer-welcome",
        sample PeerWelcome { client: 5, recovery: 6, credit: sample_credit() };
    98 GroupMessage, version 10, oldest 10, "group-message", sample sample_group_message();
    99 PeerAck, version 2, oldest 2, "peer-ack",
        sample PeerAck { client: 7, recovery: 8, credit: sample_credit() };
    100 PeerHeard, version 1, oldest 1, "peer-heard", sample PeerHeard { credit: 9 };
    101 PeerLeases, version 1, oldest 1, "peer-leases", sample PeerLeases {
        requests: vec![sample_lease(4)],
        grants: vec![sample_lease(5), sample_lease(6)],
    };
    102 PeerWrite, version 1, oldest 1, "peer-write", sample PeerWrite { seq: 18, header: sample_write() };
    103 PeerDurable, version 1, oldest 1, "peer-durable", sample PeerDurable {
        seq: 19,
        writes: [Durable { pgid: sample_write().pgid, epoch: Epoch(9), version: sample_write().order.version }].into(),
    };
    104 PeerCodedWrite, version 1, oldest 1, "peer-coded-write", sample PeerCodedWrite {
        write: PeerWrite { seq: 20, header: sample_write() },
        coded: cairn_coding::Coded::default().encode().into(),
    };
    105 PeerShelf, version 1, oldest 1, "peer-shelf", sample PeerShelf::sample();
    120 Report, version 4, oldest 4, "osd-report", sample Report(sample_report());
}
