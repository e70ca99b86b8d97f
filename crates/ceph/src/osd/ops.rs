//! Operations of RADOS as cairn's. Data of objects is not copied.

use super::listing;
use super::request::text;
use bytes::Bytes;
use cairn_types::{PoolId, SnapId};
use cairn_wire::ceph::{Malformed, Reader};
use cairn_wire::op::{CEPH_OPS_MAX, OBJECT_LEN_MAX, OMAP_ENTRIES_MAX, Op, OpKind, WatchAction};
use cairn_wire::{ErrorCode, List, PAYLOAD_LEN_MAX, Payload, Segment};

/// Length of an operation in a message: code, flags, arguments, and the length of its data.
pub const OP_LEN: usize = ARGS_AT + ARGS_LEN + 4;
pub const ARGS_AT: usize = 6;
const ARGS_LEN: usize = 28;

/// Limit of the memory that the operations of one request take, bytes.
const HELD_BYTES_MAX: usize = 2 * PAYLOAD_LEN_MAX;
/// Usual limit of a listing in a reply.
const PAGE_BYTES: u64 = 1 << 20;
/// Time-out of a watch or a notification that names none, seconds.
const DEFAULT_TIMEOUT_S: u32 = 30;
const FBIG: ErrorCode = ErrorCode(-27);

const FLAG_EXCLUSIVE: u32 = 1;
const FLAG_FAIL_OK: u32 = 2;
const COMPARE_EQUAL: u8 = 1;
const COMPARE_AS_STRING: u8 = 1;

const WATCH_END: u8 = 0;
const WATCH_BEGIN: u8 = 3;
const WATCH_RECONNECT: u8 = 5;
const WATCH_PING: u8 = 7;

const READ: u16 = 0x1201;
const STAT: u16 = 0x1202;
const SPARSE_READ: u16 = 0x1205;
const NOTIFY: u16 = 0x1206;
const NOTIFY_ACK: u16 = 0x1207;
const ASSERT_VER: u16 = 0x1208;
const LIST_WATCHERS: u16 = 0x1209;
const LIST_SNAPS: u16 = 0x120a;
const SYNC_READ: u16 = 0x120b;
const OMAP_GET_KEYS: u16 = 0x1211;
const OMAP_GET_VALS: u16 = 0x1212;
const OMAP_GET_HEADER: u16 = 0x1213;
const OMAP_GET_BY_KEYS: u16 = 0x1214;
const OMAP_CMP: u16 = 0x1219;
const CMPEXT: u16 = 0x1220;
const GETXATTR: u16 = 0x1301;
const GETXATTRS: u16 = 0x1302;
const CMPXATTR: u16 = 0x1303;
const CALL: u16 = 0x1401;
const PGNLS: u16 = 0x1505;
const WRITE: u16 = 0x2201;
const WRITEFULL: u16 = 0x2202;
const TRUNCATE: u16 = 0x2203;
const ZERO: u16 = 0x2204;
const DELETE: u16 = 0x2205;
const APPEND: u16 = 0x2206;
const CREATE: u16 = 0x220d;
const ROLLBACK: u16 = 0x220e;
const WATCH: u16 = 0x220f;
const OMAP_SET: u16 = 0x2215;
const OMAP_SET_HEADER: u16 = 0x2216;
const OMAP_CLEAR: u16 = 0x2217;
const OMAP_REMOVE: u16 = 0x2218;
const SET_ALLOC_HINT: u16 = 0x2223;
const WRITESAME: u16 = 0x2226;
const OMAP_REMOVE_RANGE: u16 = 0x222c;
const SETXATTR: u16 = 0x2301;
const RMXATTR: u16 = 0x2304;

/// Code with which a request is answered without being executed.
pub struct Rejected(ErrorCode);

impl From<Malformed> for Rejected {
    fn from(_: Malformed) -> Rejected {
        Rejected(ErrorCode::INVAL)
    }
}

impl From<ErrorCode> for Rejected {
    fn from(code: ErrorCode) -> Rejected {
        Rejected(code)
    }
}

impl From<Rejected> for ErrorCode {
    fn from(Rejected(code): Rejected) -> ErrorCode {
        code
    }
}

fn require(holds: bool, code: ErrorCode) -> Result<(), Rejected> {
    if holds { Ok(()) } else { Err(Rejected(code)) }
}

/// What the operations of a request ask for.
pub enum Action {
    Vector(Vector),
    NotifyAck { id: u64, cookie: u64, reply: Bytes },
}

/// Operations on an object.
#[derive(Default)]
pub struct Vector {
    pub ops: Vec<Op>,
    pub payload: Payload,
    /// Number of `ops` for each of the client's.
    pub counts: Vec<usize>,
    pub held_bytes: usize,
    /// Most data that the reply can have.
    pub read_bytes: usize,
}

/// Translates the operations of a request. `data` has their inputs, one after the other.
pub fn translate(pool: PoolId, ops: &[u8], mut data: Bytes) -> Result<Action, Rejected> {
    let mut vector = Vector::default();
    vector.hold(data.len())?;
    let mut from = Reader::new(ops);
    while !from.is_empty() {
        let (code, flags, args, len) = (from.u16()?, from.u32()?, from.take(ARGS_LEN)?, from.u32()? as usize);
        require(len <= data.len(), ErrorCode::INVAL)?;
        let input = data.split_to(len);
        if code == NOTIFY_ACK && ops.len() == OP_LEN {
            let mut from = Reader::new(&input);
            let (id, cookie) = (from.u64()?, from.u64()?);
            let reply = if from.is_empty() { Bytes::new() } else { vector.value(&mut from)? };
            return Ok(Action::NotifyAck { id, cookie, reply });
        }
        let before = vector.ops.len();
        let kind = vector.operation(pool, (code, flags), Reader::new(args), &input)?;
        vector.push(kind, flags)?;
        if code == OMAP_CMP {
            vector.omap_conditions(flags, Reader::new(&input))?;
        }
        vector.counts.push(vector.ops.len() - before);
    }
    Ok(Action::Vector(vector))
}

impl Vector {
    fn hold(&mut self, bytes: usize) -> Result<(), Rejected> {
        self.held_bytes += bytes;
        require(self.held_bytes <= HELD_BYTES_MAX, ErrorCode::MSGSIZE)
    }

    fn push(&mut self, kind: OpKind, flags: u32) -> Result<(), Rejected> {
        require(self.ops.len() < CEPH_OPS_MAX, ErrorCode::MSGSIZE)?;
        match &kind {
            OpKind::Read { len, .. } | OpKind::SparseRead { len, .. } => self.reads(*len),
            OpKind::Call { method, .. } if method == "object_map_load" => self.reads(0),
            OpKind::OmapGetVals { .. } | OpKind::OmapGetKeys { .. } | OpKind::ListSnaps => {
                self.reads(PAGE_BYTES)
            }
            _ => {}
        }
        self.ops.push(Op { kind, fail_ok: flags & FLAG_FAIL_OK != 0 });
        self.hold(size_of::<Op>())
    }

    fn operation(
        &mut self,
        pool: PoolId,
        (code, flags): (u16, u32),
        mut args: Reader<'_>,
        input: &Bytes,
    ) -> Result<OpKind, Rejected> {
        // The arguments of most operations begin like this.
        let mut extent = args;
        let (offset, len) = (extent.u64()?, extent.u64()?);
        let mut from = Reader::new(input);
        Ok(match code {
            READ | SYNC_READ => OpKind::Read { offset, len },
            SPARSE_READ => OpKind::SparseRead { offset, len },
            WRITE => OpKind::Write { offset, len: self.segment(offset, len, input)? },
            WRITEFULL => OpKind::WriteFull { len: self.segment(0, len, input)? },
            APPEND => OpKind::Append { len: self.segment(0, len, input)? },
            CMPEXT => OpKind::CompareExtent { offset, len: self.segment(offset, input.len() as u64, input)? },
            WRITESAME if len > 0 => {
                let pattern_len = input.len() as u64;
                require(extent.u64()? == pattern_len && len.is_multiple_of(pattern_len), ErrorCode::INVAL)?;
                require(len <= OBJECT_LEN_MAX, FBIG)?;
                self.hold(len as usize)?;
                let data = input.repeat((len / pattern_len) as usize).into();
                OpKind::Write { offset, len: self.segment(offset, len, &data)? }
            }
            // Unlike an empty write, neither creates the object.
            ZERO | WRITESAME => OpKind::Zero { offset, len },
            TRUNCATE => OpKind::Truncate { size: offset },
            // The conditions on the omap follow. They fail on a missing object.
            STAT | OMAP_CMP => OpKind::Stat,
            CREATE => OpKind::Create { exclusive: flags & FLAG_EXCLUSIVE != 0 },
            DELETE => OpKind::Delete,
            SET_ALLOC_HINT => OpKind::SetAllocHint { object_len: args.u64()?, write_len: args.u64()? },
            ASSERT_VER => OpKind::AssertVersion { version: len },
            ROLLBACK => OpKind::Rollback { snap: SnapId(args.u64()?) },
            LIST_SNAPS => OpKind::ListSnaps,
            LIST_WATCHERS => OpKind::ListWatchers,
            WATCH => OpKind::Watch { cookie: args.u64()?, action: watch_action(extent)? },
            NOTIFY => {
                let (_version, timeout_ms) = (from.u32()?, timeout_ms(from.u32()?));
                OpKind::Notify { payload: self.value(&mut from)?, timeout_ms }
            }
            CALL => {
                let (class, method) = (from.take(args.u8()?.into())?, from.take(args.u8()?.into())?);
                let (_count, len) = (args.u8()?, args.u32()?);
                let input = input.slice_ref(from.take(len as usize)?);
                OpKind::Call { class: text(class)?, method: text(method)?, input }
            }
            PGNLS => {
                OpKind::ListObjects { after: Some(listing::cursor(pool, from)?), max: page_len(args.u64()?) }
            }
            GETXATTRS => OpKind::GetXattrs,
            GETXATTR | SETXATTR | RMXATTR | CMPXATTR => self.xattr(code, args, from)?,
            _ => self.omap(code, from)?,
        })
    }

    fn xattr(&mut self, code: u16, mut args: Reader<'_>, mut from: Reader<'_>) -> Result<OpKind, Rejected> {
        let (name, len) = (text(from.take(args.u32()? as usize)?)?, args.u32()? as usize);
        Ok(match code {
            GETXATTR => OpKind::GetXattr { name },
            RMXATTR => OpKind::RemoveXattr { name },
            SETXATTR => OpKind::SetXattr { name, value: self.copy(from.take(len)?)? },
            _ => {
                require(args.take(2)? == [COMPARE_EQUAL, COMPARE_AS_STRING], ErrorCode::OPNOTSUPP)?;
                OpKind::CompareXattr { name, value: self.copy(from.take(len)?)? }
            }
        })
    }

    fn omap(&mut self, code: u16, mut from: Reader<'_>) -> Result<OpKind, Rejected> {
        let from = &mut from;
        Ok(match code {
            OMAP_GET_KEYS => OpKind::OmapGetKeys { after: self.value(from)?, max: page_len(from.u64()?) },
            OMAP_GET_VALS => OpKind::OmapGetVals {
                after: self.value(from)?,
                max: page_len(from.u64()?),
                prefix: self.value(from)?,
            },
            OMAP_GET_BY_KEYS => OpKind::OmapGetValsByKeys { keys: self.keys(from)? },
            OMAP_REMOVE => OpKind::OmapRemove { keys: self.keys(from)? },
            OMAP_REMOVE_RANGE => OpKind::OmapRemoveRange { first: self.value(from)?, end: self.value(from)? },
            OMAP_SET => {
                let entries = (0..from.count(8)?).map(|_| Ok((self.value(from)?, self.value(from)?)));
                OpKind::OmapSet { entries: entries.collect::<Result<_, Rejected>>()? }
            }
            OMAP_CLEAR => OpKind::OmapClear,
            OMAP_GET_HEADER => OpKind::OmapGetHeader,
            OMAP_SET_HEADER => OpKind::OmapSetHeader { value: self.copy(from.rest())? },
            _ => return Err(Rejected(ErrorCode::OPNOTSUPP)),
        })
    }

    fn omap_conditions(&mut self, flags: u32, mut from: Reader<'_>) -> Result<(), Rejected> {
        for _ in 0..from.count(12)? {
            let (key, value) = (self.value(&mut from)?, self.value(&mut from)?);
            require(from.u32()? == u32::from(COMPARE_EQUAL), ErrorCode::OPNOTSUPP)?;
            self.push(OpKind::OmapCompare { key, value }, flags)?;
        }
        Ok(())
    }

    /// Counts a read of `len` bytes; 0 stands for the whole object.
    fn reads(&mut self, len: u64) {
        let most = if len == 0 { OBJECT_LEN_MAX } else { len.min(OBJECT_LEN_MAX) };
        self.read_bytes = (self.read_bytes + most as usize).min(PAYLOAD_LEN_MAX);
    }

    /// Adds data of `len` bytes, and returns that. The checksums come from the buffer that the messenger has verified.
    fn segment(&mut self, offset: u64, len: u64, data: &Bytes) -> Result<u64, Rejected> {
        require(len == data.len() as u64, ErrorCode::INVAL)?;
        if let Ok(segment) = Segment::new(offset, data.clone()) {
            self.payload.push(segment);
        }
        Ok(len)
    }

    fn keys(&mut self, from: &mut Reader<'_>) -> Result<List<Bytes>, Rejected> {
        (0..from.count(4)?).map(|_| self.value(from)).collect()
    }

    fn value(&mut self, from: &mut Reader<'_>) -> Result<Bytes, Rejected> {
        self.copy(from.bytes()?)
    }

    /// Caches keep such values, and a slice would keep the whole message with them.
    fn copy(&mut self, bytes: &[u8]) -> Result<Bytes, Rejected> {
        self.hold(2 * size_of::<Bytes>() + bytes.len())?;
        Ok(Bytes::copy_from_slice(bytes))
    }
}

fn watch_action(mut args: Reader<'_>) -> Result<WatchAction, Rejected> {
    let (action, _generation, timeout_s) = (args.u8()?, args.u32()?, args.u32()?);
    match action {
        WATCH_END => Ok(WatchAction::Unwatch),
        WATCH_BEGIN => Ok(WatchAction::Watch { timeout_ms: timeout_ms(timeout_s) }),
        // A client whose watch has expired must learn that it may have missed notifications.
        WATCH_RECONNECT | WATCH_PING => Ok(WatchAction::Ping),
        _ => Err(Rejected(ErrorCode::OPNOTSUPP)),
    }
}

fn timeout_ms(seconds: u32) -> u32 {
    if seconds == 0 { DEFAULT_TIMEOUT_S } else { seconds }.saturating_mul(1_000)
}

fn page_len(wanted: u64) -> u32 {
    wanted.min(OMAP_ENTRIES_MAX.into()) as u32
}
