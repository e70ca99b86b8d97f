//! A record of the log: the transactions of one group commit.

use super::codec::Reader;
use crate::limits::RECORD_BYTES_MAX;
use bytes::Bytes;

/// First four bytes of a record.
const MAGIC: u32 = 0x6c67_7263;
/// Length of a record's header, in bytes.
pub const HEADER_BYTES: usize = 48;
/// Maximum length of a body, in bytes. It covers all the payload of one commit, or a single transaction of
/// any size, with its description.
pub const BODY_BYTES_MAX: usize = 4 * RECORD_BYTES_MAX;

/// Header of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// Sequence number of the first transaction.
    pub seq: u64,
    /// Number of transactions.
    pub count: u32,
    /// Length of the body, in bytes.
    pub body_bytes: u32,
    pub body_crc: u32,
}

impl Header {
    /// Encodes the header for the log of the store with this ID.
    pub fn encode(&self, store: &[u8; 16]) -> [u8; HEADER_BYTES] {
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice([MAGIC, self.count].map(u32::to_le_bytes).as_flattened());
        header[8..24].copy_from_slice(store);
        header[24..32].copy_from_slice(&self.seq.to_le_bytes());
        header[32..40].copy_from_slice([self.body_bytes, self.body_crc].map(u32::to_le_bytes).as_flattened());
        let crc = crc32fast::hash(&header[..44]);
        header[44..].copy_from_slice(&crc.to_le_bytes());
        header
    }

    /// Decodes a header. Returns `None` if no record of this store starts here.
    pub fn decode(bytes: &[u8], store: &[u8; 16]) -> Option<Self> {
        let bytes = bytes.get(..HEADER_BYTES)?;
        let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
        let magic = reader.u32().ok()?;
        let count = reader.u32().ok()?;
        let of = reader.take(16).ok()?;
        let header = Header {
            seq: reader.number().ok()?,
            count,
            body_bytes: reader.u32().ok()?,
            body_crc: reader.u32().ok()?,
        };
        let reserved = reader.u32().ok()?;
        let crc = reader.u32().ok()?;
        let is_ours = magic == MAGIC && of.as_ref() == store;
        let is_whole = crc == crc32fast::hash(&bytes[..HEADER_BYTES - 4]);
        let is_bounded = header.body_bytes as usize <= BODY_BYTES_MAX && count > 0 && header.seq > 0;
        (is_ours && is_whole && is_bounded && reserved == 0).then_some(header)
    }
}
