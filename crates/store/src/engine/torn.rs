//! Detects a last record whose data has not reached the device.
//!
//! A transaction with [`Mutation::Unflushed`] writes its data and its record together, and one flush covers both. A
//! record is written only when the one before is durable, so only the last one can lack data.

use super::open::take_transaction;
use crate::device::BlockingDevice;
use crate::format::codec::{Malformed, Reader};
use crate::format::mutation::Mutation;
use crate::limits::{BLOCK_BYTES, IO_BYTES_MAX};
use bytes::Bytes;
use std::collections::BTreeMap;

const BLOCK: usize = BLOCK_BYTES as usize;

/// Whether a block that was written together with this record differs from its checksum. One that cannot be read
/// proves nothing: the record may be acknowledged, and a later read of the block fails anyway.
pub(super) fn lacks_data(device: &dyn BlockingDevice, body: Bytes) -> Result<bool, Malformed> {
    let blocks: Vec<(u64, u32)> = unflushed_blocks(body)?.into_iter().collect();
    let differs = |run: &[(u64, u32)]| {
        let mut data = vec![0; run.len() * BLOCK];
        device.read_at(run[0].0 * BLOCK_BYTES, &mut data).ok()?;
        Some(data.chunks(BLOCK).zip(run).any(|(block, (_, crc))| crc32fast::hash(block) != *crc))
    };
    let mut runs = blocks.chunk_by(|a, b| a.0 + 1 == b.0).flat_map(|run| run.chunks(IO_BYTES_MAX / BLOCK));
    // Each block of a doubtful run is read again, so that an error between device and memory costs no record.
    Ok(runs.any(|run| differs(run) != Some(false) && run.chunks(1).any(|block| differs(block) == Some(true))))
}

/// Checksums by device block. Blocks that the same record overwrites are left out: they may have either content.
fn unflushed_blocks(body: Bytes) -> Result<BTreeMap<u64, u32>, Malformed> {
    let (mut body, mut blocks) = (Reader::new(body), BTreeMap::new());
    while body.left() > 0 {
        let (mut transaction, mut is_unflushed) = (Reader::new(take_transaction(&mut body)?), false);
        while transaction.left() > 0 {
            match Mutation::decode(&mut transaction)? {
                Mutation::Unflushed => is_unflushed = true,
                Mutation::Map { unit, crcs, payload: None, .. } if is_unflushed => {
                    blocks.extend((unit..).zip(crcs))
                }
                Mutation::Map { unit, crcs, .. } => {
                    (unit..).take(crcs.len()).for_each(|unit| _ = blocks.remove(&unit))
                }
                _ => {}
            }
        }
    }
    Ok(blocks)
}
