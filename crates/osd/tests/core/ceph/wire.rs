//! The client's side of the messages.

use cairn_ceph::Message;
use cairn_types::{Epoch, ObjectId, PgId, Timestamp};
use cairn_wire::ceph::{Malformed, Reader, Writer};
use cairn_wire::op::SnapContext;

pub const READ: u32 = 0x10;
pub const WRITE: u32 = 0x20;
pub const BALANCE_READS: u32 = 0x100;
pub const FULL_TRY: u32 = 0x80_0000;

#[derive(Clone, Debug)]
pub struct Op {
    code: u16,
    args: Vec<u8>,
    input: Vec<u8>,
}

pub fn encoded(fill: impl FnOnce(&mut Writer) -> &mut Writer) -> Vec<u8> {
    let mut out = Writer::default();
    fill(&mut out);
    out.finish().to_vec()
}

impl Op {
    pub fn new(code: u16, args: &[u64], input: &[u8]) -> Op {
        let mut args: Vec<u8> = args.iter().flat_map(|arg| arg.to_le_bytes()).collect();
        args.resize(28, 0);
        Op { code, args, input: input.to_vec() }
    }

    pub fn read() -> Op {
        Op::new(0x1201, &[0, 1 << 20], &[])
    }

    pub fn write(offset: u64, data: &[u8]) -> Op {
        Op::new(0x2201, &[offset, data.len() as u64], data)
    }

    pub fn append(data: &[u8]) -> Op {
        Op::new(0x2206, &[0, data.len() as u64], data)
    }

    pub fn delete() -> Op {
        Op::new(0x2205, &[], &[])
    }

    pub fn call(class: &str, method: &str, input: &[u8]) -> Op {
        let lens = class.len() | method.len() << 8 | input.len() << 24;
        Op::new(0x1401, &[lens as u64], &[class.as_bytes(), method.as_bytes(), input].concat())
    }
}

#[derive(Clone, Debug)]
pub struct Request {
    pub object: ObjectId,
    pub flags: u32,
    pub ops: Vec<Op>,
    pub snaps: SnapContext,
}

impl Request {
    pub fn encode(&self, tid: u64, attempt: u32, epoch: Epoch, pg: PgId) -> Message {
        let Request { object, flags, ops, snaps } = self;
        let mut out = Writer::default();
        out.u8(1).u8(1).u32(18).u8(1).i64(pg.pool.0).u32(pg.seed).put(&[0xff; 5]);
        out.u32(object.hash)
            .u32(epoch.0)
            .u32(*flags)
            .u8(2)
            .u8(2)
            .bytes(&[0; 21])
            .put(&[0; 28])
            .time(Timestamp(7));
        out.section(6, 3, |out| {
            out.i64(object.pool.0).u32(u32::MAX).string(&object.key).string(&object.namespace).i64(-1);
        });
        out.string(&object.name).u16(ops.len() as u16);
        for op in ops {
            out.u16(op.code).u32(0).put(&op.args).u32(op.input.len() as u32);
        }
        out.u64(object.snap.0).u64(snaps.seq).u32(snaps.ids.len() as u32);
        snaps.ids.iter().fold(&mut out, |out, snap| out.u64(snap.0)).u32(attempt).u64(0);
        let data = vec![ops.iter().flat_map(|op| op.input.clone()).collect()];
        Message { kind: 42, version: 8, compat: 3, tid, front: out.finish(), data }
    }
}

#[derive(Clone, Debug)]
pub struct Reply {
    pub code: i32,
    pub attempt: u32,
    pub data: Vec<u8>,
}

impl Reply {
    pub fn decode(message: &Message) -> Result<Reply, Malformed> {
        let (mut from, data) = (Reader::new(&message.front), message.data.concat());
        let (_name, _group, _flags, code) = (from.bytes()?, from.take(17)?, from.u64()?, from.u32()? as i32);
        let (_versions, count) = (from.take(16)?, from.count(38)?);
        let len = (0..count).map(|_| from.take(34).and_then(|_| from.u32())).sum::<Result<u32, _>>()?;
        assert_eq!(len as usize, data.len(), "the outputs make up the data");
        let attempt = from.u32()?;
        from.take(4 * count + 45)?;
        from.end().map(|()| Reply { code, attempt, data })
    }
}

/// An `MWatchNotify`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notice {
    pub event: u8,
    pub cookie: u64,
    pub id: u64,
    pub code: i32,
    /// What the notifier or the watchers have sent.
    pub data: Vec<u8>,
}

impl Notice {
    pub fn decode(message: &Message) -> Result<Notice, Malformed> {
        let mut from = Reader::new(&message.front);
        let (_, event, cookie, _, id) = (from.u8()?, from.u8()?, from.u64()?, from.u64()?, from.u64()?);
        let data = [from.bytes()?, &message.data.concat()].concat();
        Ok(Notice { event, cookie, id, code: from.u32()? as i32, data })
    }
}
