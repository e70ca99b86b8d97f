//! `MOSDOp`, version 8. Clients send others only to OSDs that announce other features.

use super::ops::{Action, OP_LEN, translate};
use crate::Message;
use bytes::Bytes;
use cairn_types::{Epoch, ObjectId, PgId, PoolId, SessionId, SnapId};
use cairn_wire::ceph::{Malformed, Reader};
use cairn_wire::op::{NotifyAck, OBJECT_NAME_LEN_MAX, OpFlags, OpKind, OpRequest, SnapContext};
use cairn_wire::{ErrorCode, Payload, RequestId};

const VERSION: u16 = 8;
pub const TRACE_LEN: usize = 24;
/// Stands for all versions of an object.
const SNAPDIR: SnapId = SnapId(u64::MAX);

const FLAG_WRITE: u32 = 0x20;
const FLAG_BALANCE_READS: u32 = 0x100;
const FLAG_LOCALIZE_READS: u32 = 0x2000;
const FLAG_ORDERED: u32 = 0x4000;
const FLAG_FULL_TRY: u32 = 0x80_0000;
const FLAG_FULL_FORCE: u32 = 0x100_0000;

/// What a reply repeats of its request.
#[derive(Clone, Debug)]
pub struct Header {
    pub tid: u64,
    /// Number of earlier transmissions. The client ignores a reply to any of those.
    pub attempt: u32,
    pub epoch: Epoch,
    pub pg: PgId,
    pub flags: u32,
    pub name: Bytes,
    /// [`OP_LEN`] bytes for each operation.
    pub ops: Bytes,
}

impl Header {
    /// Returns whether the client may have chosen an OSD other than the primary.
    pub fn may_be_for_replica(&self) -> bool {
        self.flags & FLAG_WRITE == 0 && self.flags & (FLAG_BALANCE_READS | FLAG_LOCALIZE_READS) != 0
    }
}

/// A request in cairn's terms.
#[derive(Clone, Debug)]
pub struct Request {
    pub native: OpRequest,
    pub payload: Payload,
    /// Number of cairn's operations for each of the client's.
    pub counts: Vec<usize>,
    /// Estimate of the memory that it and its reply take.
    pub cost_bytes: usize,
    /// Whether it waits while the pool is full. Other requests overtake it then, as they do in the client.
    pub waits_for_space: bool,
}

/// Contents of an `MOSDOp`.
#[derive(Debug)]
pub enum Body {
    Request(Box<Request>),
    NotifyAck(NotifyAck),
}

/// Decodes a message. A request that is readable but cannot be executed has the code of its reply as its body.
pub fn decode(session: SessionId, message: &Message) -> Result<(Header, Result<Body, ErrorCode>), Malformed> {
    if message.version != VERSION || message.data.len() > 1 {
        return Err(Malformed);
    }
    let (front, tid) = (&message.front, message.tid);
    let mut from = Reader::new(front);
    let (_, mut group) = from.section(1)?;
    group.u8()?;
    let pg = PgId { pool: PoolId(group.i64()?), seed: group.u32()? };
    let (hash, epoch, flags) = (from.u32()?, Epoch(from.u32()?), from.u32()?);
    // Only OSDs that forward a request name its origin and incarnation.
    from.section(2)?;
    from.take(TRACE_LEN + 4)?;
    let mtime = from.time()?;
    let (_, mut locator) = from.section(6)?;
    let (pool, _preferred) = (PoolId(locator.i64()?), locator.u32()?);
    let (key, namespace, name) = (locator.bytes()?, locator.bytes()?, from.bytes()?);
    let count = usize::from(from.u16()?);
    let ops = from.take(count * OP_LEN)?;
    let (snap, seq) = (SnapId(from.u64()?), from.u64()?);
    let ids = (0..from.count(8)?).map(|_| from.u64().map(SnapId)).collect::<Result<_, _>>()?;
    let attempt = from.u32()?;

    let body = || {
        let snap = if snap == SNAPDIR { SnapId::HEAD } else { snap };
        // A key that equals the name is the same as none.
        let key = if key == name { String::new() } else { text(key)? };
        let object = ObjectId { pool, hash, namespace: text(namespace)?, key, name: text(name)?, snap };
        let vector = match translate(pool, ops, message.data.first().cloned().unwrap_or_default())? {
            Action::Vector(vector) => vector,
            Action::NotifyAck { id, cookie, reply } => {
                return Ok(Body::NotifyAck(NotifyAck { object, cookie, id, reply }));
            }
        };
        let is_watch = vector.ops.iter().all(|op| matches!(op.kind, OpKind::Watch { .. }));
        let tries = is_watch || flags & (FLAG_FULL_TRY | FLAG_FULL_FORCE) != 0;
        let native = OpRequest {
            request: RequestId::of_ceph(session.0, tid),
            answered_below: 0,
            age_ms: 0,
            epoch,
            pg,
            object,
            snaps: SnapContext { seq, ids, since: 0 },
            mtime,
            // With Ceph's flag, a write that takes space fails instead of waiting.
            flags: if tries && vector.payload.is_empty() { OpFlags::FULL_TRY } else { OpFlags::default() },
            ops: vector.ops.into(),
        };
        Ok(Body::Request(Box::new(Request {
            native,
            payload: vector.payload,
            counts: vector.counts,
            cost_bytes: size_of::<Request>() + 2 * front.len() + vector.held_bytes + vector.read_bytes,
            waits_for_space: !tries && flags & (FLAG_WRITE | FLAG_ORDERED) != 0,
        })))
    };
    Ok((
        Header { tid, attempt, epoch, pg, flags, name: front.slice_ref(name), ops: front.slice_ref(ops) },
        body(),
    ))
}

/// A name. RADOS allows any bytes, cairn only UTF-8.
pub fn text(bytes: &[u8]) -> Result<String, ErrorCode> {
    const NAMETOOLONG: ErrorCode = ErrorCode(-36);
    if bytes.len() > OBJECT_NAME_LEN_MAX {
        return Err(NAMETOOLONG);
    }
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| ErrorCode::INVAL)
}
