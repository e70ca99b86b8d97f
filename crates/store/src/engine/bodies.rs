//! The encoded transactions that wait for a record.

use crate::format::codec::Put;
use crate::format::mutation::Mutation;
use crate::limits::BLOCK_BYTES;
use bytes::Bytes;

/// Capacity that is kept after a record, in bytes.
const KEPT_BYTES: usize = 256 << 10;

/// All staged transactions in order: of each the length of its mutations, and these. Their payload is beside them, so
/// that it is copied only into the record.
#[derive(Debug, Default)]
pub struct Bodies {
    pub encoded: Vec<u8>,
    payloads: Vec<Payload>,
    /// Where the transaction that is being added begins, and its payload so far.
    start: usize,
    payload_bytes: usize,
}

#[derive(Debug)]
struct Payload {
    /// The position in the encoded mutations before which it belongs.
    before: usize,
    /// First device block.
    unit: u64,
    seq: u64,
    data: Bytes,
}

/// Length of transactions, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct BodyLen {
    /// Without their payload.
    pub encoded: usize,
    pub total: usize,
}

impl Bodies {
    #[inline]
    pub fn begin(&mut self) {
        (self.start, self.payload_bytes) = (self.encoded.len(), 0);
        self.encoded.put_u32(0);
    }

    pub fn put(&mut self, mutation: &Mutation, seq: u64) {
        if let Some(data) = mutation.encode_head(&mut self.encoded)
            && let Mutation::Map { unit, .. } = mutation
        {
            self.put_payload(*unit, seq, data.clone());
        }
    }

    /// Adds the content of the blocks that the last mutation maps.
    #[inline]
    pub fn put_payload(&mut self, unit: u64, seq: u64, data: Bytes) {
        self.payload_bytes += data.len();
        self.payloads.push(Payload { before: self.encoded.len(), unit, seq, data });
    }

    #[inline]
    pub fn end(&mut self) -> BodyLen {
        let body = &mut self.encoded[self.start..];
        let len = BodyLen { encoded: body.len(), total: body.len() + self.payload_bytes };
        body[..4].copy_from_slice(&(len.total as u32 - 4).to_le_bytes());
        len
    }

    /// Moves the first transactions to `out`, which has their length. Tells `logged` each block of their payload: its
    /// device block, its transaction, and its offset in `out`.
    pub fn move_to(&mut self, len: BodyLen, out: &mut [u8], mut logged: impl FnMut(u64, u64, usize)) {
        let (mut done, mut at) = (0, 0);
        let count = self.payloads.partition_point(|payload| payload.before <= len.encoded);
        for &Payload { before, unit, seq, ref data } in &self.payloads[..count] {
            let (mutations, rest) = out[at..].split_at_mut(before - done);
            mutations.copy_from_slice(&self.encoded[done..before]);
            rest[..data.len()].copy_from_slice(data);
            (done, at) = (before, at + mutations.len());
            for unit in unit..unit + data.len() as u64 / BLOCK_BYTES {
                logged(unit, seq, at);
                at += BLOCK_BYTES as usize;
            }
        }
        out[at..].copy_from_slice(&self.encoded[done..len.encoded]);
        self.payloads.drain(..count);
        self.encoded.drain(..len.encoded);
        self.encoded.shrink_to(KEPT_BYTES.max(2 * self.encoded.len()));
        self.payloads.iter_mut().for_each(|payload| payload.before -= len.encoded);
    }
}
