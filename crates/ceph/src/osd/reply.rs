//! Messages from an OSD to a client.

use super::ops::OP_LEN;
use super::output::{Outputs, list, pairs};
use super::request::{Header, Request, TRACE_LEN};
use crate::Message;
use bytes::Bytes;
use cairn_types::Epoch;
use cairn_wire::ceph::{Malformed, Writer};
use cairn_wire::op::{OpKind, OpOutput, OpReply, OpResult, WatchAction, WatchEvent, WatchNews};
use cairn_wire::{ErrorCode, Payload};

const OSD_OP_REPLY: u16 = 43;
const WATCH_NOTIFY: u16 = 44;
const COMMAND_REPLY: u16 = 98;

const FLAGS_ACK_ON_DISK: u32 = 5;
const EVENT_NOTIFY: u8 = 1;
const EVENT_COMPLETE: u8 = 2;
const EVENT_DISCONNECT: u8 = 3;

const NOTCONN: ErrorCode = ErrorCode(-107);
/// Code of a comparison that fails at its first byte. Each byte further takes one off.
const MISMATCH: i32 = -4095;

/// An answer of the OSD after which a request may succeed later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The OSD is busy, or the group has a new interval.
    TryAgain,
    /// The pool or an OSD is full.
    NoSpace,
}

impl Refusal {
    /// Classifies an answer. Methods of classes use the same codes, but come with a result.
    pub fn of(code: ErrorCode, results: &[OpResult]) -> Option<Refusal> {
        match code {
            ErrorCode::BUSY | ErrorCode::STALE | ErrorCode::AGAIN if results.is_empty() => {
                Some(Refusal::TryAgain)
            }
            ErrorCode::NOSPC => Some(Refusal::NoSpace),
            _ => None,
        }
    }
}

/// Contents of an `MOSDOpReply`.
pub struct Outcome {
    code: ErrorCode,
    user_version: u64,
    /// Code and length of the output for each operation that was executed.
    ops: Vec<(ErrorCode, usize)>,
    data: Vec<Bytes>,
}

impl Outcome {
    pub fn bare(code: ErrorCode) -> Outcome {
        Outcome { code, user_version: 0, ops: vec![(code, 0)], data: Vec::new() }
    }

    pub fn notify_id(id: u64) -> Outcome {
        let (code, id) = (ErrorCode::OK, Bytes::copy_from_slice(&id.to_le_bytes()));
        Outcome { code, user_version: 0, ops: vec![(code, id.len())], data: vec![id] }
    }

    /// Translates the OSD's answer. Fails if its data is damaged.
    pub fn of(
        request: &Request,
        hash_bits: u8,
        reply: &OpReply,
        payload: &Payload,
    ) -> Result<Outcome, Malformed> {
        let segments = payload.segments().iter();
        let mut outputs = Outputs { request: &request.native, hash_bits, segments, data: Vec::new() };
        let mut results = request.native.ops.iter().zip(reply.results.iter());
        let mut ops = Vec::with_capacity(request.counts.len());
        for &count in &request.counts {
            let own = results.by_ref().take(count);
            let Some((op, result)) =
                own.reduce(|one, next| if one.1.code != ErrorCode::OK { one } else { next })
            else {
                break;
            };
            ops.push((code_of(&op.kind, result), outputs.push(&op.kind, &result.output)?));
        }
        let code = ops.last().filter(|_| reply.code != ErrorCode::OK).map_or(reply.code, |(code, _)| *code);
        Ok(Outcome { code, user_version: reply.user_version, ops, data: outputs.data })
    }

    pub fn into_message(self, header: &Header, epoch: Epoch) -> Message {
        let (asked, _) = header.ops.as_chunks::<OP_LEN>();
        let result = |at| self.ops.get(at).copied().unwrap_or((ErrorCode::OK, 0));
        let mut out = Writer::with_capacity(104 + header.name.len() + asked.len() * (OP_LEN + 4));
        out.bytes(&header.name).u8(1).i64(header.pg.pool.0).u32(header.pg.seed).u32(u32::MAX);
        out.u64((header.flags | FLAGS_ACK_ON_DISK).into()).u32(self.code.0 as u32);
        // The version is there three times, for clients of different ages.
        out.u64(self.user_version).u32(epoch.0).u32(epoch.0).u32(asked.len() as u32);
        for (at, op) in asked.iter().enumerate() {
            out.put(&op[..OP_LEN - 4]).u32(result(at).1 as u32);
        }
        out.u32(header.attempt);
        for at in 0..asked.len() {
            out.u32(result(at).0.0 as u32);
        }
        let is_redirected = false;
        out.u64(self.user_version)
            .u32(epoch.0)
            .u64(self.user_version)
            .u8(is_redirected.into())
            .put(&[0; TRACE_LEN]);
        Message {
            kind: OSD_OP_REPLY,
            version: 8,
            compat: 2,
            tid: header.tid,
            front: out.finish(),
            data: self.data,
        }
    }
}

fn code_of(kind: &OpKind, result: &OpResult) -> ErrorCode {
    match (kind, result.code, &result.output) {
        (_, ErrorCode::CANCELED, OpOutput::Number(at)) => ErrorCode(MISMATCH.saturating_sub(*at as i32)),
        (OpKind::Watch { action: WatchAction::Ping, .. }, ErrorCode::NOENT, _) => NOTCONN,
        (_, code, _) => code,
    }
}

pub fn watch_event(event: &WatchEvent) -> Message {
    match &event.what {
        WatchNews::Notify { id, notifier, payload } => {
            watch_notify(EVENT_NOTIFY, (event.cookie, *id), payload, ErrorCode::OK, *notifier)
        }
        WatchNews::Ended => watch_notify(EVENT_DISCONNECT, (event.cookie, 0), &[], ErrorCode::OK, 0),
    }
}

/// Second answer to the notification with this cookie and id. `None` if it has not ended here.
pub fn notified(ids: (u64, u64), reply: &OpReply) -> Option<Message> {
    let OpOutput::Notified { acknowledged, missed } = &reply.results.first()?.output else { return None };
    let mut out = Writer::default();
    list(&mut out, acknowledged, |out, ack| out.u64(ack.client).u64(ack.cookie).bytes(&ack.reply));
    pairs(&mut out, missed);
    let code = if missed.is_empty() { ErrorCode::OK } else { ErrorCode::TIMEDOUT };
    Some(Message {
        data: vec![out.finish()],
        ..watch_notify(EVENT_COMPLETE, ids, &[], code, reply.request.client)
    })
}

fn watch_notify(
    event: u8,
    (cookie, id): (u64, u64),
    payload: &[u8],
    code: ErrorCode,
    notifier: u64,
) -> Message {
    Message::new(WATCH_NOTIFY, 3, 0, |out| {
        out.u8(1).u8(event).u64(cookie).u64(0).u64(id).bytes(payload).u32(code.0 as u32).u64(notifier);
    })
}

pub fn command_refused(tid: u64) -> Message {
    Message::new(COMMAND_REPLY, 1, tid, |out| {
        out.u32(ErrorCode::OPNOTSUPP.0 as u32).string("cairn's OSDs take no Ceph commands; use `cairn osd`");
    })
}
