//! The room that the index has, in its own space and in the data region.

use super::{RESERVE_BLOCKS, State};
use crate::device::BlockingDevice;
use crate::device::checked::CheckedRegion;
use crate::error::StoreError;
use crate::format::superblock::Superblock;
use crate::index::Batch;
use crate::limits::{BLOCK_BYTES, DELTA_BYTES_AIM, DELTA_SHARE, INDEX_FILL_SHARE, INDEX_RESERVE_SHARE};
use std::sync::Arc;

/// Share (1 / n) of the data region that must be free for the index to grow instead of displacing its mirror.
const MIRROR_FREE_SHARE: u64 = 4;

impl State {
    /// Maximum total length of keys and values in the index region alone, in bytes.
    fn region_entry_bytes(&self) -> u64 {
        CheckedRegion::capacity_bytes(self.space.region_bytes()) / INDEX_FILL_SHARE
    }

    /// Whether the index has room for `bytes` more. Transactions that only remove (`removes`) may use the
    /// reserve, and need no room if they add nothing.
    pub fn index_has_room(&self, bytes: u64, removes: bool) -> bool {
        if !self.limits_index || (removes && bytes == 0) {
            return true;
        }
        let (used, most) = self.index_usage();
        let most = if removes { most } else { most - most / INDEX_RESERVE_SHARE };
        let blocks = self.alloc.index_blocks() + self.alloc.free_blocks().saturating_sub(RESERVE_BLOCKS);
        used + bytes <= most + if self.is_upgraded { blocks * BLOCK_BYTES / INDEX_FILL_SHARE } else { 0 }
    }

    /// Length of the index entries, and the maximum for the index region alone, in bytes.
    pub fn index_usage(&self) -> (u64, u64) {
        (self.index_settled_bytes() + self.committing_bytes + self.added_bytes, self.region_entry_bytes())
    }

    /// Length of the index entries at the last checkpoint, in bytes.
    ///
    /// Of the table of checksums, only those of used blocks count. Its pages take more than is allowed for that only
    /// where most blocks are free, and the index can then grow.
    pub fn index_settled_bytes(&self) -> u64 {
        let is_converted = self.has_extents && !self.is_converting();
        self.index_bytes + if is_converted { 4 * self.alloc.used_blocks() } else { 0 }
    }

    /// Length that each list of deltas should not exceed, in bytes. Deltas do not count as entries, so there are none
    /// while the index is nearly full and cannot grow.
    pub(super) fn delta_aim_bytes(&self) -> u64 {
        let ((used, most), region_bytes) = (self.index_usage(), self.space.region_bytes());
        let spare_bytes = self.alloc.free_blocks().saturating_sub(self.owed_blocks()) * BLOCK_BYTES;
        let is_tight = used > most / 4 * 3 && spare_bytes < region_bytes / 4;
        if !self.has_extents || self.folds_all || is_tight {
            return 0;
        }
        (region_bytes / DELTA_SHARE).min(DELTA_BYTES_AIM)
    }

    /// Number of free blocks that the index may need for the entries that it has, and for its reserve.
    pub fn owed_blocks(&self) -> u64 {
        let (used, most) = self.index_usage();
        let beyond =
            (used + most / INDEX_RESERVE_SHARE).saturating_sub(most).saturating_mul(INDEX_FILL_SHARE);
        if self.is_upgraded { (beyond / BLOCK_BYTES).saturating_sub(self.alloc.index_blocks()) } else { 0 }
    }

    /// Handles the `error` of a commit. If the index lacked space and can grow, it does, and the batch is returned to
    /// be committed again. Waits for the device.
    pub fn grow_index(
        &mut self,
        superblock: &mut Superblock,
        error: StoreError,
    ) -> Result<Batch, StoreError> {
        let Some(batch) = self.index.unfit_batch().filter(|_| self.is_upgraded) else { return Err(error) };
        if self.alloc.free_blocks() < self.alloc.blocks() / MIRROR_FREE_SHARE
            && self.index.mirroring.yield_space()
        {
            tracing::warn!("the store is too full to keep all of its index twice");
            return Ok(batch);
        }
        let (device, offset) = (Arc::clone(&self.device) as Arc<dyn BlockingDevice>, self.space.offset());
        let failed =
            |source| StoreError::Device { action: "grow the index", offset, source: Arc::new(source) };
        if !self.space.grow(&device, &mut self.alloc).map_err(failed)? {
            return Err(error);
        }
        superblock.set_newest_extension(self.space.newest());
        superblock.write(&*device)?;
        self.index.extend(&device, &self.space);
        tracing::info!(bytes = self.space.len_bytes(), "the index has grown into the data region");
        Ok(batch)
    }
}
