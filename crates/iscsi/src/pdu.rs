//! Protocol data units: their framing, digests and sequence numbers.

use bytes::{Buf, BufMut, Bytes, BytesMut};

pub const HEADER_LEN: usize = 48;
/// Longest data segment that the target takes after the login, in bytes.
pub const DATA_LEN_MAX: usize = 256 << 10;
/// The same during the login, where the protocol fixes it.
pub const LOGIN_DATA_LEN_MAX: usize = 8192;
/// A task tag or transfer tag that names nothing.
pub const NO_TAG: u32 = u32::MAX;
/// The flag of a sequence's last PDU.
pub const FINAL: u8 = 0x80;
/// Commands that a session may have outstanding.
pub const WINDOW: u32 = 128;
const DIGEST_LEN: usize = 4;

pub mod opcode {
    pub const NOP_OUT: u8 = 0x00;
    pub const COMMAND: u8 = 0x01;
    pub const MANAGEMENT: u8 = 0x02;
    pub const LOGIN: u8 = 0x03;
    pub const TEXT: u8 = 0x04;
    pub const DATA_OUT: u8 = 0x05;
    pub const LOGOUT: u8 = 0x06;
    pub const NOP_IN: u8 = 0x20;
    pub const RESPONSE: u8 = 0x21;
    pub const MANAGEMENT_RESPONSE: u8 = 0x22;
    pub const LOGIN_RESPONSE: u8 = 0x23;
    pub const TEXT_RESPONSE: u8 = 0x24;
    pub const DATA_IN: u8 = 0x25;
    pub const LOGOUT_RESPONSE: u8 = 0x26;
    pub const R2T: u8 = 0x31;
    pub const REJECT: u8 = 0x3f;
}

/// Offsets of the words in a header. Several kinds of PDUs share one.
pub mod field {
    pub const TASK_TAG: usize = 16;
    pub const TRANSFER_TAG: usize = 20;
    pub const EXPECTED_LEN: usize = 20;
    pub const REFERENCED_TAG: usize = 20;
    pub const CMD_SN: usize = 24;
    pub const STAT_SN: usize = 24;
    pub const EXP_STAT_SN: usize = 28;
    pub const EXP_CMD_SN: usize = 28;
    pub const MAX_CMD_SN: usize = 32;
    pub const DATA_SN: usize = 36;
    pub const BUFFER_OFFSET: usize = 40;
    pub const RESIDUAL: usize = 44;
    pub const DESIRED_LEN: usize = 44;
}

/// The reason to end a connection. At error recovery level 0, the initiator then logs in again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Violation {
    #[error("a data segment of {0} bytes is too long")]
    TooLong(usize),
    #[error("a header digest is wrong")]
    HeaderDigest,
    #[error("a data digest is wrong")]
    DataDigest,
    #[error("{0}")]
    Protocol(&'static str),
}

/// The basic header segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header(pub [u8; HEADER_LEN]);

impl Header {
    pub fn new(opcode: u8, flags: u8, task_tag: u32) -> Header {
        let mut header = Header([0; HEADER_LEN]);
        (header.0[0], header.0[1]) = (opcode, flags);
        header.with(field::TASK_TAG, task_tag)
    }

    pub fn opcode(&self) -> u8 {
        self.0[0] & 0x3f
    }

    pub fn is_immediate(&self) -> bool {
        self.0[0] & 0x40 != 0
    }

    pub fn flags(&self) -> u8 {
        self.0[1]
    }

    pub fn task_tag(&self) -> u32 {
        self.word(field::TASK_TAG)
    }

    pub fn word(&self, at: usize) -> u32 {
        (&self.0[at..]).get_u32()
    }

    #[must_use]
    pub fn with(mut self, at: usize, word: u32) -> Header {
        self.0[at..at + 4].copy_from_slice(&word.to_be_bytes());
        self
    }

    #[must_use]
    pub fn with_byte(mut self, at: usize, byte: u8) -> Header {
        self.0[at] = byte;
        self
    }

    /// Copies the LUN, or a login's session id, which has the same place.
    #[must_use]
    pub fn with_lun_of(mut self, other: &Header) -> Header {
        self.0[8..16].copy_from_slice(&other.0[8..16]);
        self
    }

    /// The LUN, if it has one level and is below 256.
    pub fn lun(&self) -> Option<u8> {
        match self.0[8..16] {
            [0 | 0x40, lun, 0, 0, 0, 0, 0, 0] => Some(lun),
            _ => None,
        }
    }
}

/// Which parts of each PDU have a CRC32C.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Digests {
    pub header: bool,
    pub data: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pdu {
    pub header: Header,
    pub data: Bytes,
}

#[derive(Debug)]
pub enum Decoded {
    Pdu(Pdu),
    /// At least so many more bytes are needed.
    Needs(usize),
}

fn is_intact(with_digest: &[u8]) -> bool {
    let (covered, digest) = with_digest.split_at(with_digest.len() - DIGEST_LEN);
    crc32c::crc32c(covered).to_le_bytes() == digest
}

impl Pdu {
    pub fn bare(header: Header) -> Pdu {
        Pdu { header, data: Bytes::new() }
    }

    /// Takes the first PDU out of `input`. Additional header segments are dropped: no command here needs one.
    pub fn decode(input: &mut BytesMut, digests: Digests, data_max: usize) -> Result<Decoded, Violation> {
        let Some(&header) = input.first_chunk() else { return Ok(Decoded::Needs(HEADER_LEN - input.len())) };
        let header = Header(header);
        let len = header.word(4) as usize & 0xff_ffff;
        if len > data_max {
            return Err(Violation::TooLong(len));
        }
        let head = HEADER_LEN + 4 * usize::from(header.0[4]) + DIGEST_LEN * usize::from(digests.header);
        if digests.header && input.get(..head).is_some_and(|head| !is_intact(head)) {
            return Err(Violation::HeaderDigest);
        }
        let has_digest = digests.data && len > 0;
        let end = head + len.next_multiple_of(4) + DIGEST_LEN * usize::from(has_digest);
        let Some(segment) = input.get(head..end) else { return Ok(Decoded::Needs(end - input.len())) };
        if has_digest && !is_intact(segment) {
            return Err(Violation::DataDigest);
        }
        input.advance(head);
        let data = if len == 0 { Bytes::new() } else { input.split_to(len).freeze() };
        input.advance(end - head - len);
        Ok(Decoded::Pdu(Pdu { header, data }))
    }

    /// Writes what comes before the data.
    pub fn put_head(&self, digests: Digests, out: &mut BytesMut) {
        let header = self.header.with(4, self.data.len() as u32);
        out.put_slice(&header.0);
        if digests.header {
            out.put_u32_le(crc32c::crc32c(&header.0));
        }
    }

    /// Writes what comes after the data.
    pub fn put_tail(&self, digests: Digests, out: &mut BytesMut) {
        let padding = &[0; 3][..self.data.len().next_multiple_of(4) - self.data.len()];
        out.put_slice(padding);
        if digests.data && !self.data.is_empty() {
            out.put_u32_le(crc32c::crc32c_append(crc32c::crc32c(&self.data), padding));
        }
    }

    /// Writes all of it, with a copy of the data.
    pub fn put(&self, digests: Digests, out: &mut BytesMut) {
        self.put_head(digests, out);
        out.put_slice(&self.data);
        self.put_tail(digests, out);
    }
}

/// The sequence numbers of a session with its one connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sequence {
    stat_sn: u32,
    exp_cmd_sn: u32,
    /// Commands that the initiator may send from `exp_cmd_sn` on.
    open: u32,
}

impl Sequence {
    /// Begins with the numbers of the first login request.
    pub fn new(login: &Header) -> Sequence {
        Sequence {
            stat_sn: login.word(field::EXP_STAT_SN),
            exp_cmd_sn: login.word(field::CMD_SN),
            open: WINDOW,
        }
    }

    /// Counts a request. Returns false for one outside the window, which is to be ignored.
    pub fn admit(&mut self, request: &Header) -> bool {
        if request.is_immediate() {
            return true;
        }
        let ahead = request.word(field::CMD_SN).wrapping_sub(self.exp_cmd_sn);
        if ahead >= self.open {
            return false;
        }
        self.exp_cmd_sn = self.exp_cmd_sn.wrapping_add(ahead + 1);
        self.open -= ahead + 1;
        true
    }

    /// Opens the window as far as the outstanding commands allow. It never shrinks.
    pub fn reopen(&mut self, outstanding: u32) {
        self.open = self.open.max(WINDOW.saturating_sub(outstanding));
    }

    /// Adds the numbers to a PDU without a status.
    pub fn stamp(&self, header: Header) -> Header {
        header
            .with(field::STAT_SN, self.stat_sn)
            .with(field::EXP_CMD_SN, self.exp_cmd_sn)
            .with(field::MAX_CMD_SN, self.exp_cmd_sn.wrapping_add(self.open).wrapping_sub(1))
    }

    /// Adds the numbers to a PDU with a status, which takes one.
    pub fn status(&mut self, header: Header, data: Bytes) -> Pdu {
        let header = self.stamp(header);
        self.stat_sn = self.stat_sn.wrapping_add(1);
        Pdu { header, data }
    }

    /// Answers a ping of the initiator. Its answers to the target's pings get none.
    pub fn echo(&mut self, ping: &Pdu, data_max: usize) -> Option<Pdu> {
        let tag = ping.header.task_tag();
        let header = Header::new(opcode::NOP_IN, FINAL, tag).with(field::TRANSFER_TAG, NO_TAG);
        let data = ping.data.slice(..ping.data.len().min(data_max));
        (tag != NO_TAG).then(|| self.status(header.with_lun_of(&ping.header), data))
    }

    pub fn logout(&mut self, request: &Header) -> Pdu {
        const FOR_RECOVERY: u8 = 2;
        const RECOVERY_UNSUPPORTED: u8 = 2;
        let response = if request.flags() & 0x7f == FOR_RECOVERY { RECOVERY_UNSUPPORTED } else { 0 };
        let header = Header::new(opcode::LOGOUT_RESPONSE, FINAL, request.task_tag()).with_byte(2, response);
        self.status(header, Bytes::new())
    }

    /// Rejects a request that this kind of session does not have.
    pub fn reject(&mut self, request: &Header) -> Pdu {
        const COMMAND_UNSUPPORTED: u8 = 5;
        let header = Header::new(opcode::REJECT, FINAL, NO_TAG).with_byte(2, COMMAND_UNSUPPORTED);
        self.status(header, Bytes::copy_from_slice(&request.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOTH: Digests = Digests { header: true, data: true };

    #[test]
    fn digests_are_those_of_the_rfc() {
        let mut out = BytesMut::new();
        Pdu { header: Header([0; HEADER_LEN]), data: vec![0xff; 32].into() }.put_tail(BOTH, &mut out);
        assert_eq!(out[..], [0x43, 0xab, 0xa8, 0x62]);
    }

    #[test]
    fn a_pdu_is_complete_with_its_last_byte_and_any_flipped_bit_is_noticed() {
        let (pdu, mut whole) =
            (Pdu { header: Header::new(opcode::TEXT, FINAL, 7), data: "hello".into() }, BytesMut::new());
        pdu.put(BOTH, &mut whole);
        for len in 0..whole.len() {
            let decoded = Pdu::decode(&mut whole[..len].into(), BOTH, 100);
            assert!(matches!(decoded, Ok(Decoded::Needs(more)) if len + more <= whole.len()), "{len}");
            let mut flipped = whole.clone();
            flipped[len] ^= 1;
            assert!(Pdu::decode(&mut flipped, BOTH, 100).is_err(), "{len}");
        }
        assert_eq!(Pdu::decode(&mut whole.clone(), BOTH, 4).unwrap_err(), Violation::TooLong(5));
        let Ok(Decoded::Pdu(decoded)) = Pdu::decode(&mut whole, BOTH, 100) else { panic!() };
        assert_eq!((decoded.data, decoded.header.task_tag(), whole.len()), (pdu.data, 7, 0));
    }

    #[test]
    fn the_window_closes_across_the_wrap_of_the_numbers() {
        let numbered = |sn: u32| Header::new(opcode::COMMAND, FINAL, 0).with(field::CMD_SN, sn);
        let first = u32::MAX - 5;
        let mut sequence = Sequence::new(&numbered(first));
        assert!(!sequence.admit(&numbered(first - 1)));
        assert!((0..WINDOW).all(|n| sequence.admit(&numbered(first.wrapping_add(n)))));
        let next = numbered(first.wrapping_add(WINDOW));
        assert!(!sequence.admit(&next));
        sequence.reopen(WINDOW - 1);
        assert!(sequence.admit(&next));
    }
}
