//! The commands that a disk has, and the decoding of those on blocks.

use super::{BLOCK, Sense, TRANSFER_MAX, UNMAP_MAX, UNMAP_RANGES_MAX, VERIFY_MAX, WRITE_SAME_MAX, be};
use bytes::Bytes;
use std::ops::Range;

pub type Cdb = [u8; 16];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    TestUnitReady,
    RequestSense,
    Inquiry,
    ReportLuns,
    ReportOpcodes,
    ModeSense,
    ReadCapacity,
    StartStop,
    Reserve,
    Release,
    ReserveIn,
    ReserveOut,
    Read,
    Write,
    Verify,
    Prefetch,
    Synchronize,
    WriteSame,
    Unmap,
    CompareAndWrite,
    LbaStatus,
}

/// What a command needs when others hold a reservation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    Nothing,
    /// Only RESERVE(6) and RESERVE(10) keep it out.
    Unreserved,
    Read,
    Write,
}

impl Kind {
    pub fn access(self) -> Access {
        match self {
            Kind::RequestSense | Kind::Inquiry | Kind::ReportLuns | Kind::ReadCapacity | Kind::Release => {
                Access::Nothing
            }
            Kind::TestUnitReady
            | Kind::ReportOpcodes
            | Kind::Reserve
            | Kind::ReserveIn
            | Kind::ReserveOut => Access::Unreserved,
            Kind::ModeSense | Kind::Read | Kind::Verify | Kind::Prefetch | Kind::LbaStatus => Access::Read,
            Kind::StartStop
            | Kind::Write
            | Kind::Synchronize
            | Kind::WriteSame
            | Kind::Unmap
            | Kind::CompareAndWrite => Access::Write,
        }
    }
}

/// A command, with the bits of its CDB that count.
pub struct Supported {
    pub kind: Kind,
    pub opcode: u8,
    pub action: Option<u8>,
    /// From the second byte on, as far as it is not zero.
    usage: &'static [u8],
}

impl Supported {
    pub fn len(&self) -> usize {
        match self.opcode >> 5 {
            0 => 6,
            1 | 2 => 10,
            5 => 12,
            _ => 16,
        }
    }

    /// The CDB usage data of REPORT SUPPORTED OPERATION CODES.
    pub fn usage(&self) -> Vec<u8> {
        let mut usage = [&[self.opcode], self.usage].concat();
        usage.resize(self.len(), 0);
        usage[1] |= self.action.unwrap_or(0);
        usage
    }
}

const fn plain(kind: Kind, opcode: u8, usage: &'static [u8]) -> Supported {
    Supported { kind, opcode, action: None, usage }
}

const fn action(kind: Kind, opcode: u8, action: u8, usage: &'static [u8]) -> Supported {
    Supported { kind, opcode, action: Some(action), usage }
}

const X: u8 = 0xff;
const RESERVE_IN: &[u8] = &[0, 0, 0, 0, 0, 0, X, X];
const RESERVE_OUT: &[u8] = &[0, X, 0, 0, X, X, X, X];

/// The most frequent ones come first.
pub const SUPPORTED: &[Supported] = &[
    plain(Kind::Read, 0x28, &[0x18, X, X, X, X, 0, X, X]),
    plain(Kind::Write, 0x2a, &[0x18, X, X, X, X, 0, X, X]),
    plain(Kind::Read, 0x88, &[0x18, X, X, X, X, X, X, X, X, X, X, X, X]),
    plain(Kind::Write, 0x8a, &[0x18, X, X, X, X, X, X, X, X, X, X, X, X]),
    plain(Kind::TestUnitReady, 0x00, &[]),
    plain(Kind::RequestSense, 0x03, &[0, 0, 0, X]),
    plain(Kind::Read, 0x08, &[0x1f, X, X, X]),
    plain(Kind::Write, 0x0a, &[0x1f, X, X, X]),
    plain(Kind::Inquiry, 0x12, &[1, X, X, X]),
    plain(Kind::Reserve, 0x16, &[]),
    plain(Kind::Release, 0x17, &[]),
    plain(Kind::ModeSense, 0x1a, &[0x08, X, X, X]),
    plain(Kind::StartStop, 0x1b, &[1, 0, 0, 1]),
    plain(Kind::ReadCapacity, 0x25, &[]),
    plain(Kind::Write, 0x2e, &[0x12, X, X, X, X, 0, X, X]),
    plain(Kind::Verify, 0x2f, &[0x12, X, X, X, X, 0, X, X]),
    plain(Kind::Prefetch, 0x34, &[0x02, X, X, X, X, 0, X, X]),
    plain(Kind::Synchronize, 0x35, &[0x02, X, X, X, X, 0, X, X]),
    plain(Kind::WriteSame, 0x41, &[0x08, X, X, X, X, 0, X, X]),
    plain(Kind::Unmap, 0x42, &[0, 0, 0, 0, 0, 0, X, X]),
    plain(Kind::Reserve, 0x56, &[]),
    plain(Kind::Release, 0x57, &[]),
    plain(Kind::ModeSense, 0x5a, &[0x08, X, X, 0, 0, 0, X, X]),
    action(Kind::ReserveIn, 0x5e, 0, RESERVE_IN),
    action(Kind::ReserveIn, 0x5e, 1, RESERVE_IN),
    action(Kind::ReserveIn, 0x5e, 2, RESERVE_IN),
    action(Kind::ReserveIn, 0x5e, 3, RESERVE_IN),
    action(Kind::ReserveOut, 0x5f, 0, RESERVE_OUT),
    action(Kind::ReserveOut, 0x5f, 1, RESERVE_OUT),
    action(Kind::ReserveOut, 0x5f, 2, RESERVE_OUT),
    action(Kind::ReserveOut, 0x5f, 3, RESERVE_OUT),
    action(Kind::ReserveOut, 0x5f, 4, RESERVE_OUT),
    action(Kind::ReserveOut, 0x5f, 5, RESERVE_OUT),
    action(Kind::ReserveOut, 0x5f, 6, RESERVE_OUT),
    plain(Kind::CompareAndWrite, 0x89, &[0x18, X, X, X, X, X, X, X, X, 0, 0, 0, X]),
    plain(Kind::Write, 0x8e, &[0x12, X, X, X, X, X, X, X, X, X, X, X, X]),
    plain(Kind::Verify, 0x8f, &[0x12, X, X, X, X, X, X, X, X, X, X, X, X]),
    plain(Kind::Prefetch, 0x90, &[0x02, X, X, X, X, X, X, X, X, X, X, X, X]),
    plain(Kind::Synchronize, 0x91, &[0x02, X, X, X, X, X, X, X, X, X, X, X, X]),
    plain(Kind::WriteSame, 0x93, &[0x09, X, X, X, X, X, X, X, X, X, X, X, X]),
    action(Kind::ReadCapacity, 0x9e, 0x10, &[0, 0, 0, 0, 0, 0, 0, 0, 0, X, X, X, X]),
    action(Kind::LbaStatus, 0x9e, 0x12, &[0, X, X, X, X, X, X, X, X, X, X, X, X]),
    plain(Kind::ReportLuns, 0xa0, &[0, X, 0, 0, 0, X, X, X, X]),
    action(Kind::ReportOpcodes, 0xa3, 0x0c, &[0, 0x87, X, X, X, X, X, X, X]),
    plain(Kind::Read, 0xa8, &[0x18, X, X, X, X, X, X, X, X]),
    plain(Kind::Write, 0xaa, &[0x18, X, X, X, X, X, X, X, X]),
    plain(Kind::Write, 0xae, &[0x12, X, X, X, X, X, X, X, X]),
    plain(Kind::Verify, 0xaf, &[0x12, X, X, X, X, X, X, X, X]),
];

pub fn kind_of(cdb: &Cdb) -> Result<Kind, Sense> {
    const NACA_OR_LINK: u8 = 0x05;
    let mut named = SUPPORTED.iter().filter(|it| it.opcode == cdb[0]).peekable();
    named.peek().ok_or(Sense::INVALID_OPCODE)?;
    let found = named.find(|it| it.action.is_none_or(|action| action == cdb[1] & 0x1f));
    found
        .filter(|it| cdb[it.len() - 1] & NACA_OR_LINK == 0)
        .map(|it| it.kind)
        .ok_or(Sense::INVALID_FIELD_IN_CDB)
}

/// Fails unless the fields of a CDB are valid.
pub fn require(are_valid: bool) -> Result<(), Sense> {
    if are_valid { Ok(()) } else { Err(Sense::INVALID_FIELD_IN_CDB) }
}

/// What is left to do of a command on blocks. Ranges are in bytes.
#[derive(Debug)]
pub enum Job {
    Read(Range<u64>),
    /// With the data that the range must have, or without any.
    Verify {
        range: Range<u64>,
        expected: Bytes,
        done: u32,
    },
    Write {
        offset: u64,
        data: Bytes,
    },
    CompareAndWrite {
        offset: u64,
        expected: Bytes,
        data: Bytes,
    },
    /// Writes one block again and again.
    Fill {
        range: Range<u64>,
        block: Bytes,
    },
    Discard(Vec<Range<u64>>),
    Status {
        range: Range<u64>,
        allocation: usize,
    },
}

fn range_of(block: u64, count: u64, size: u64) -> Result<Range<u64>, Sense> {
    let end = block.checked_add(count).filter(|end| *end <= size / BLOCK).ok_or(Sense::OUT_OF_RANGE)?;
    Ok(block * BLOCK..end * BLOCK)
}

/// The first block and the number of blocks.
fn blocks(cdb: &Cdb) -> (u64, u64) {
    match cdb[0] >> 5 {
        0 => (be(&cdb[1..4]) & 0x1f_ffff, if cdb[4] == 0 { 256 } else { cdb[4].into() }),
        1 | 2 => (be(&cdb[2..6]), be(&cdb[7..9])),
        5 => (be(&cdb[2..6]), be(&cdb[6..10])),
        _ => (be(&cdb[2..10]), be(&cdb[10..14])),
    }
}

/// The bytes that a command means to transfer, if they need not be those that it has come with.
pub fn announced_len(kind: Kind, cdb: &Cdb) -> Option<u64> {
    matches!(kind, Kind::Read | Kind::Write).then(|| blocks(cdb).1 * BLOCK)
}

/// Decodes a command on blocks. `data` came with it, and the initiator takes at most `room` bytes back. Returns `None`
/// if there is nothing to do.
pub fn decode(kind: Kind, cdb: &Cdb, data: Bytes, room: u64, size: u64) -> Result<Option<Job>, Sense> {
    const PROTECTION: u8 = 0xe0;
    require(cdb[1] & PROTECTION == 0)?;
    let (block, count) = blocks(cdb);
    match kind {
        Kind::Unmap => return unmap(cdb, &data, size),
        Kind::LbaStatus => {
            let range = range_of(block, 1, size)?.start..size / BLOCK * BLOCK;
            return Ok(Some(Job::Status { range, allocation: count as usize }));
        }
        // One block is written atomically, so readers need no lock.
        Kind::CompareAndWrite => require(count <= 1 && data.len() as u64 == 2 * count * BLOCK)?,
        Kind::WriteSame => require(count > 0)?,
        _ => {}
    }
    let (range, len) = (range_of(block, count, size)?, count * BLOCK);
    let offset = range.start;
    match kind {
        _ if len == 0 => Ok(None),
        Kind::Read => {
            require(len <= TRANSFER_MAX)?;
            let taken = len.min(room.next_multiple_of(BLOCK));
            Ok((taken > 0).then_some(Job::Read(offset..offset + taken)))
        }
        Kind::Write => {
            require(len <= TRANSFER_MAX)?;
            let data = data.slice(..data.len().min(len as usize));
            if !(data.len() as u64).is_multiple_of(BLOCK) {
                return Err(Sense::INVALID_FIELD_IN_COMMAND);
            }
            Ok((!data.is_empty()).then_some(Job::Write { offset, data }))
        }
        Kind::Verify => {
            let compared = if cdb[1] & 0x02 == 0 { 0 } else { len };
            require(cdb[1] & 0x04 == 0 && len <= VERIFY_MAX && compared <= data.len() as u64)?;
            Ok(Some(Job::Verify { range, expected: data.slice(..compared as usize), done: 0 }))
        }
        Kind::CompareAndWrite => {
            let (expected, data) = (data.slice(..len as usize), data.slice(len as usize..));
            Ok(Some(Job::CompareAndWrite { offset, expected, data }))
        }
        Kind::WriteSame => write_same(cdb, range, data).map(Some),
        // There is no cache to fill or to write back.
        _ => Ok(None),
    }
}

fn write_same(cdb: &Cdb, range: Range<u64>, block: Bytes) -> Result<Job, Sense> {
    const UNMAP: u8 = 0x08;
    let no_data = u8::from(cdb[0] == 0x93);
    let sent = if cdb[1] & no_data == 0 { BLOCK } else { 0 };
    require(cdb[1] & !(UNMAP | no_data) == 0)?;
    require(range.end - range.start <= WRITE_SAME_MAX && block.len() as u64 == sent)?;
    // Stored zeros would reserve nothing, so zeros free the space with or without the flag.
    let is_zero = block.iter().all(|byte| *byte == 0);
    Ok(if is_zero { Job::Discard(vec![range]) } else { Job::Fill { range, block } })
}

fn unmap(cdb: &Cdb, data: &[u8], size: u64) -> Result<Option<Job>, Sense> {
    const ANCHOR: u8 = 1;
    require(cdb[1] & ANCHOR == 0)?;
    let len = be(&cdb[7..9]);
    if len == 0 {
        return Ok(None);
    }
    let list = data.get(..len as usize).and_then(|list| list.split_at_checked(8));
    let (head, descriptors) = list.ok_or(Sense::PARAMETER_LIST_LENGTH)?;
    let (descriptors, _) = descriptors[..descriptors.len().min(be(&head[2..4]) as usize)].as_chunks::<16>();
    let ranges = descriptors.iter().map(|it| range_of(be(&it[..8]), be(&it[8..12]), size));
    let mut ranges = ranges.collect::<Result<Vec<_>, _>>()?;
    if ranges.len() > UNMAP_RANGES_MAX || ranges.iter().map(|it| it.end - it.start).sum::<u64>() > UNMAP_MAX {
        return Err(Sense::INVALID_PARAMETER);
    }
    ranges.retain(|range| !range.is_empty());
    // Each range is a request to the cluster, and only a whole block of the store frees space.
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, last| {
        let touches = next.start <= last.end;
        if touches {
            last.end = last.end.max(next.end);
        }
        touches
    });
    Ok((!ranges.is_empty()).then_some(Job::Discard(ranges)))
}
