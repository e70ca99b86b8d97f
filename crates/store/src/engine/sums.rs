//! Stored checksums of blocks, by which two stores compare data without reading it.

use super::Engine;
use crate::device::Device;
use crate::error::ReadError;
use crate::limits::BLOCK_BYTES;
use cairn_types::{ObjectId, PgId};

impl<D: Device> Engine<D> {
    /// Checksum of each whole block in the ranges (offset, length), `None` for a hole; and whether a read has found
    /// one of these blocks damaged.
    ///
    /// # Errors
    /// [`ReadError::NoObject`].
    pub fn sums_in(
        &mut self,
        pg: PgId,
        object: &ObjectId,
        ranges: &[(u64, u64)],
    ) -> Result<(Vec<Option<u32>>, bool), ReadError> {
        self.check()?;
        let head = self.state.head(&self.state.key(pg, object))?;
        let head = head.ok_or_else(|| ReadError::NoObject { pg, object: Box::new(object.clone()) })?;
        let (mut sums, mut is_damaged) = (Vec::new(), false);
        for (offset, len) in ranges {
            for block in offset.div_ceil(BLOCK_BYTES)..(offset + len) / BLOCK_BYTES {
                let slot = self.state.locate(head.nid, block..block + 1)?[0];
                sums.push((!slot.is_hole()).then_some(slot.crc));
                is_damaged |= !slot.is_hole() && self.state.damaged.contains(&slot.unit);
            }
        }
        Ok((sums, is_damaged))
    }
}
