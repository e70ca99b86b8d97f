//! Values of the index: heads, shards and the checkpoint.

use super::codec::{Malformed, Put, Reader, len_field};
use super::xattrs::Xattrs;
use crate::limits::{OBJECT_BYTES_MAX, OMAP_VALUE_BYTES_MAX, SHARD_BLOCKS, UNITS_MAX};
use bytes::Bytes;

/// Version of a value's encoding, in its first byte.
const VERSION: u8 = 1;
/// First byte of an object's shard that is stored elsewhere.
const LINK: u8 = 2;

/// Number of an object, and index of one of its shards.
pub type ShardKey = (u64, u32);

/// Metadata of an object, without its blocks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Head {
    /// Number of the object in this store. It is never used again for another object.
    pub nid: u64,
    /// Size in bytes.
    pub size: u64,
    /// Number of its omap; 0 if it has none.
    pub omap: u64,
    /// The omap's header.
    pub omap_header: Bytes,
    /// Extended attributes.
    pub xattrs: Xattrs,
}

impl Head {
    /// Encodes the head as a value of the index.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(40 + self.omap_header.len() + self.xattrs.encoded_bytes());
        self.put(&mut out);
        out
    }

    /// Appends the length of the encoded head and the head itself, as [`Put::put_bytes`] would.
    #[inline(always)]
    pub fn encode_with_len(&self, out: &mut Vec<u8>) {
        self.put_after(&len_field(33 + self.omap_header.len() + self.xattrs.encoded_bytes()), out);
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        self.put_after(&[], out);
    }

    #[inline(always)]
    fn put_after(&self, prefix: &[u8], out: &mut Vec<u8>) {
        let numbers = [self.nid, self.size, self.omap].map(u64::to_le_bytes);
        out.put_fields([prefix, &[VERSION], numbers.as_flattened(), &len_field(self.omap_header.len())]);
        if !self.omap_header.is_empty() {
            out.extend_from_slice(&self.omap_header);
        }
        self.xattrs.encode(out);
    }

    /// Decodes a value of the index.
    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let head = Self::take(&mut reader)?;
        reader.end()?;
        Ok(head)
    }

    fn take(reader: &mut Reader) -> Result<Self, Malformed> {
        if reader.u8()? != VERSION {
            return Err(Malformed);
        }
        let head = Head {
            nid: reader.number()?,
            size: reader.u64()?,
            omap: reader.number()?,
            omap_header: reader.bytes(OMAP_VALUE_BYTES_MAX)?,
            xattrs: Xattrs::decode(reader)?,
        };
        if head.size <= OBJECT_BYTES_MAX { Ok(head) } else { Err(Malformed) }
    }
}

/// The CRC-32 of a block, where it stands beside the block's place: in a transaction, and in the forms before level 4.
/// Otherwise the table of checksums has it. As bytes, so that a slot takes 16.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct InlineCrc(Option<[u8; 4]>);

impl InlineCrc {
    pub const NONE: InlineCrc = InlineCrc(None);

    #[inline]
    pub fn get(self) -> Option<u32> {
        self.0.map(u32::from_le_bytes)
    }

    /// Its encoding in a form that has all checksums inline.
    pub(super) fn bytes(self) -> [u8; 4] {
        self.0.expect("a block in an old form has its checksum")
    }
}

impl From<u32> for InlineCrc {
    #[inline]
    fn from(crc: u32) -> Self {
        InlineCrc(Some(crc.to_le_bytes()))
    }
}

/// Location of one block. Unit 0 never holds data; it stands for a hole.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Slot {
    /// Device block: byte position divided by 4096; 0 for a hole.
    pub unit: u64,
    pub crc: InlineCrc,
    /// Whether other slots may refer to the same unit. If so, check its reference count before writing or
    /// freeing it.
    pub shared: bool,
}

impl Slot {
    /// A block that reads as zeros.
    pub const HOLE: Slot = Slot { unit: 0, crc: InlineCrc::NONE, shared: false };

    /// Whether the block reads as zeros.
    pub fn is_hole(&self) -> bool {
        self.unit == 0
    }
}

/// Block locations of 1 MiB of an object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shard {
    /// One slot per block, in order.
    pub slots: [Slot; SHARD_BLOCKS],
    /// Key under which the index has this shard once for several objects. All its blocks are then marked as
    /// shared.
    pub common: Option<ShardKey>,
}

impl Default for Shard {
    fn default() -> Self {
        Shard { slots: [Slot::HOLE; SHARD_BLOCKS], common: None }
    }
}

/// Value of an object's shard in the index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ShardValue {
    /// The shard itself.
    Own(Box<Shard>),
    Common(ShardKey),
}

impl ShardValue {
    pub fn encode(shard: &Shard) -> Vec<u8> {
        let Some((nid, number)) = shard.common else { return shard.encode() };
        let mut out = Vec::with_capacity(13);
        out.put_u8(LINK);
        out.put_u64(nid);
        out.put_u32(number);
        out
    }

    /// Decodes a value of the index.
    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        if bytes.first() != Some(&LINK) {
            return Shard::decode(bytes).map(|shard| ShardValue::Own(Box::new(shard)));
        }
        let mut reader = Reader::new(bytes);
        reader.u8()?;
        let key = (reader.number()?, reader.u32()?);
        reader.end()?;
        Ok(ShardValue::Common(key))
    }
}

impl Shard {
    /// Whether all blocks are holes, so that the shard need not be stored.
    pub fn is_empty(&self) -> bool {
        self.slots.iter().all(Slot::is_hole)
    }

    /// Encodes it as before level 4: runs of adjacent blocks as (first block, count, unit, shared), then the checksums
    /// of all blocks in order.
    pub fn encode(&self) -> Vec<u8> {
        let (mut out, mut runs, mut first) = (Vec::with_capacity(5 + 8 * 10 + SHARD_BLOCKS * 4), 0_u32, 0);
        let (mut crcs, mut stored) = ([[0; 4]; SHARD_BLOCKS], 0);
        out.extend_from_slice(&[VERSION, 0, 0, 0, 0]);
        while let Some(&Slot { unit, shared, .. }) = self.slots.get(first) {
            if unit == 0 {
                first += 1;
                continue;
            }
            let mut count = 0;
            for (slot, crc) in self.slots[first..].iter().zip(&mut crcs[stored..]) {
                if slot.unit != unit + count as u64 || slot.shared != shared {
                    break;
                }
                *crc = slot.crc.bytes();
                count += 1;
            }
            // The count is stored less one, so that a run can have all 256 blocks.
            out.extend_from_slice(&[first as u8, (count - 1) as u8]);
            out.put_u64(unit << 1 | u64::from(shared));
            (runs, first, stored) = (runs + 1, first + count, stored + count);
        }
        out[1..5].copy_from_slice(&runs.to_le_bytes());
        out.extend_from_slice(crcs[..stored].as_flattened());
        out
    }

    /// Decodes a value of the index.
    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != VERSION {
            return Err(Malformed);
        }
        let count = reader.u32()? as usize;
        if count > SHARD_BLOCKS {
            return Err(Malformed);
        }
        let mut shard = Shard::default();
        let mut next = 0;
        // Start of a run that would continue the previous one, and should be part of it.
        let mut joined = None;
        for _ in 0..count {
            let first = usize::from(reader.u8()?);
            let len = usize::from(reader.u8()?) + 1;
            let word = reader.u64()?;
            let (unit, shared) = (word >> 1, word & 1 == 1);
            let end = unit + len as u64;
            if first < next || first + len > SHARD_BLOCKS || unit == 0 || end > UNITS_MAX {
                return Err(Malformed);
            }
            // Every state has exactly one encoding.
            if joined == Some((first, unit, shared)) {
                return Err(Malformed);
            }
            joined = Some((first + len, end, shared));
            for (step, slot) in shard.slots[first..first + len].iter_mut().enumerate() {
                *slot = Slot { unit: unit + step as u64, crc: InlineCrc::NONE, shared };
            }
            next = first + len;
        }
        for slot in shard.slots.iter_mut().filter(|slot| !slot.is_hole()) {
            slot.crc = reader.u32()?.into();
        }
        reader.end()?;
        Ok(shard)
    }
}

/// State of the index at a checkpoint: how far it covers the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Checkpoint {
    /// Sequence number of the first transaction that is only in the log.
    pub next_seq: u64,
    /// Position of that transaction's record in the log ring, in bytes.
    pub log_position: u64,
    /// Number that the next object gets.
    pub next_nid: u64,
    /// Number of objects in all collections.
    pub objects: u64,
    /// Total length of the keys and values in the index, in bytes.
    pub index_bytes: u64,
}

impl Checkpoint {
    /// Encodes the checkpoint as a value of the index.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        for field in [self.next_seq, self.log_position, self.next_nid, self.objects, self.index_bytes] {
            out.put_u64(field);
        }
        out
    }

    /// Decodes a value of the index.
    pub fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != VERSION {
            return Err(Malformed);
        }
        let checkpoint = Checkpoint {
            next_seq: reader.number()?,
            log_position: reader.u64()?,
            next_nid: reader.number()?,
            objects: reader.u64()?,
            index_bytes: reader.u64()?,
        };
        reader.end()?;
        // Both count from 1.
        if checkpoint.next_seq > 0 && checkpoint.next_nid > 0 { Ok(checkpoint) } else { Err(Malformed) }
    }
}
