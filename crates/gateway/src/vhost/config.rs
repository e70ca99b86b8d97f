//! The device as a guest sees it.
//!
//! A guest migrates between releases with what it has negotiated. So a new feature needs a new option.

use crate::BlockInfo;
use std::mem::offset_of;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use virtio_bindings::virtio_blk::*;
use virtio_bindings::virtio_config::VIRTIO_F_VERSION_1;
use virtio_bindings::virtio_ring::{VIRTIO_RING_F_EVENT_IDX, VIRTIO_RING_F_INDIRECT_DESC};

pub const SECTOR_BYTES: u64 = 512;
/// The protocol numbers queues with one byte.
pub const QUEUES_MAX: usize = 256;
/// Entries of a queue: QEMU allows no more.
pub const QUEUE_LEN_MAX: u16 = 1024;
/// Sectors that one request discards or zeroes: 1 GiB.
pub const CLEAR_SECTORS_MAX: u32 = 1 << 21;
/// Length of the configuration space in the protocol, in bytes.
const SPACE_LEN: usize = 256;

/// Settings of a served disk.
#[derive(Clone, Debug)]
pub struct Options {
    /// Name of the image, for the log.
    pub image: String,
    /// Serial number. The guest gets its first 20 bytes.
    pub serial: String,
    /// Size of a physical block: a power of two from 512.
    pub physical_block_bytes: u32,
    /// Entries that each queue of the frontend has at least. Guests are told to fit a request into them.
    pub queue_len: u16,
    /// Whether every failure of the storage holds a request. A lack of space always does.
    pub holds_failures: bool,
    /// Whether a write of only zeros frees the space.
    pub detects_zeroes: bool,
    /// Gets the size that the frontend has read, in bytes. For a guest that arrives, it begins as the size that this guest
    /// knows; otherwise as 0.
    pub shown_bytes: Option<Arc<AtomicU64>>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            image: String::new(),
            serial: String::new(),
            shown_bytes: None,
            physical_block_bytes: 4096,
            queue_len: 128,
            holds_failures: false,
            detects_zeroes: false,
        }
    }
}

/// The virtio features. Without `FLUSH`, a guest knows that each write is durable, and saves its flushes.
pub fn features(info: BlockInfo) -> u64 {
    let common = [
        VIRTIO_F_VERSION_1,
        VIRTIO_RING_F_EVENT_IDX,
        VIRTIO_RING_F_INDIRECT_DESC,
        VIRTIO_BLK_F_SEG_MAX,
        VIRTIO_BLK_F_BLK_SIZE,
        VIRTIO_BLK_F_TOPOLOGY,
        VIRTIO_BLK_F_MQ,
    ];
    let more: &[u32] =
        if info.read_only { &[VIRTIO_BLK_F_RO] } else { &[VIRTIO_BLK_F_DISCARD, VIRTIO_BLK_F_WRITE_ZEROES] };
    common.iter().chain(more).map(|bit| 1 << bit).sum()
}

/// The configuration space.
pub fn space(size_bytes: u64, options: &Options) -> [u8; SPACE_LEN] {
    let mut space = [0; SPACE_LEN];
    macro_rules! set {
        ($field:ident: $Type:ty = $value:expr) => {
            space[offset_of!(virtio_blk_config, $field)..][..size_of::<$Type>()]
                .copy_from_slice(&<$Type>::to_le_bytes($value))
        };
    }
    let block_sectors = (options.physical_block_bytes / SECTOR_BYTES as u32).max(1);
    set!(capacity: u64 = size_bytes / SECTOR_BYTES);
    // The header and the status take an entry each.
    set!(seg_max: u32 = u32::from(options.queue_len.clamp(3, QUEUE_LEN_MAX)) - 2);
    set!(blk_size: u32 = SECTOR_BYTES as u32);
    set!(physical_block_exp: u8 = block_sectors.ilog2() as u8);
    set!(min_io_size: u16 = block_sectors as u16);
    set!(num_queues: u16 = QUEUES_MAX as u16);
    set!(max_discard_sectors: u32 = CLEAR_SECTORS_MAX);
    set!(max_discard_seg: u32 = 1);
    set!(discard_sector_alignment: u32 = block_sectors);
    set!(max_write_zeroes_sectors: u32 = CLEAR_SECTORS_MAX);
    set!(max_write_zeroes_seg: u32 = 1);
    set!(write_zeroes_may_unmap: u8 = 1);
    space
}
