//! The requests of an initiator, and what it makes of the responses.

use bytes::Bytes;
use cairn_iscsi::login::Agreed;
use cairn_iscsi::pdu::{FINAL, Header, Pdu, field, opcode};

pub const GOOD: u8 = 0;
pub const CHECK_CONDITION: u8 = 2;
pub const CONFLICT: u8 = 0x18;
pub const ABORTED: u8 = 0x40;
pub const UNIT_ATTENTION: u8 = 6;
pub const MISCOMPARE: u8 = 0x0e;

pub const RESERVE: u8 = 1;
pub const PREEMPT_AND_ABORT: u8 = 5;
pub const REGISTER: u8 = 6;

#[derive(Clone, Debug)]
pub struct Command {
    pub cdb: Vec<u8>,
    pub data: Vec<u8>,
    pub room: u32,
}

pub fn block_of(value: u64) -> Vec<u8> {
    value.to_be_bytes().repeat(64)
}

pub fn value_of(block: &[u8]) -> u64 {
    u64::from_be_bytes(block[..8].try_into().unwrap())
}

fn on_blocks(opcode: u8, block: u64, count: u32, data: Vec<u8>, room: u32) -> Command {
    Command { cdb: [&[opcode, 0], &block.to_be_bytes()[..], &count.to_be_bytes()].concat(), data, room }
}

pub fn read(block: u64, count: u32) -> Command {
    on_blocks(0x88, block, count, Vec::new(), 512 * count)
}

pub fn write(block: u64, data: Vec<u8>) -> Command {
    on_blocks(0x8a, block, data.len() as u32 / 512, data, 0)
}

pub fn compare_and_write(block: u64, old: u64, new: u64) -> Command {
    on_blocks(0x89, block, 1, [block_of(old), block_of(new)].concat(), 0)
}

/// With the type "write exclusive, registrants only".
pub fn reserve_out(action: u8, key: u64, other: u64) -> Command {
    let data = [key, other, 0].map(u64::to_be_bytes).concat();
    Command { cdb: vec![0x5f, action, 5, 0, 0, 0, 0, 0, 24], data, room: 0 }
}

pub fn read_keys() -> Command {
    Command { cdb: vec![0x5e, 0, 0, 0, 0, 0, 0, 1, 0], data: Vec::new(), room: 256 }
}

pub fn agreed(initiator: &str, path: u8) -> Box<Agreed> {
    let mut agreed = Agreed { initiator: initiator.to_owned(), isid: [path; 6], ..Agreed::default() };
    agreed.sequence.reopen(0);
    Box::new(agreed)
}

impl Command {
    /// The first command of a session has the number 0. The number is also the tag.
    pub fn pdu(&self, number: u32) -> Pdu {
        let direction = if self.data.is_empty() { 0x40 } else { 0x20 };
        let mut header = Header::new(opcode::COMMAND, FINAL | direction, number)
            .with(field::CMD_SN, number)
            .with(field::EXPECTED_LEN, self.room.max(self.data.len() as u32));
        header.0[32..32 + self.cdb.len()].copy_from_slice(&self.cdb);
        Pdu { header, data: Bytes::copy_from_slice(&self.data) }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    pub tag: u32,
    pub status: u8,
    /// Key, code and qualifier.
    pub sense: [u8; 3],
    pub data: Bytes,
}

impl Reply {
    /// `None` for a PDU without the status of a command.
    pub fn of(Pdu { header, data }: &Pdu) -> Option<Reply> {
        let has_status = header.opcode() == opcode::RESPONSE
            || header.opcode() == opcode::DATA_IN && header.flags() & 1 != 0;
        let status = header.0[3];
        let sense =
            if has_status && status == CHECK_CONDITION { [data[4], data[14], data[15]] } else { [0; 3] };
        has_status.then(|| Reply { tag: header.task_tag(), status, sense, data: data.clone() })
    }
}
