//! The cuts of a qcow2 file that `qemu-img` misses: in its tables, and in its last compressed cluster.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// QEMU's limit.
const L1_ENTRIES_MAX: u64 = 4 << 20;
const OFFSET_MASK: u64 = 0x00ff_ffff_ffff_fe00;
const IS_COMPRESSED: u64 = 1 << 62;
const HAS_EXTENDED_L2: u64 = 1 << 4;

/// Returns the length that the compressed clusters need. The format records their ends only to a sector. Fails
/// if a table is incomplete.
pub fn needed_len(file: &File) -> io::Result<u64> {
    let header = words(file, 0, 10)?;
    let low = |index: usize| header[index] & 0xffff_ffff;
    let (version, cluster_bits, l1_entries, l1_offset) = (low(0), low(2), low(4), header[5]);
    if !(9..=21).contains(&cluster_bits) || l1_entries > L1_ENTRIES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let entry_words = if version >= 3 && header[9] & HAS_EXTENDED_L2 != 0 { 2 } else { 1 };
    let offset_bits = 62 - (cluster_bits - 8);
    let tables = words(file, l1_offset, l1_entries)?.into_iter().map(|entry| entry & OFFSET_MASK);
    let mut needed = 0;
    for table in tables.filter(|offset| *offset != 0).collect::<BTreeSet<_>>() {
        let entries = words(file, table, 1 << (cluster_bits - 3))?.into_iter().step_by(entry_words);
        for entry in entries.filter(|entry| entry & IS_COMPRESSED != 0) {
            let (offset, more_sectors) = (entry % (1 << offset_bits), (entry % IS_COMPRESSED) >> offset_bits);
            needed = needed.max((offset / 512 + more_sectors) * 512 + 1);
        }
    }
    Ok(needed)
}

fn words(file: &File, offset: u64, count: u64) -> io::Result<Vec<u64>> {
    let mut words = vec![[0; 8]; count as usize];
    file.read_exact_at(words.as_flattened_mut(), offset)?;
    Ok(words.into_iter().map(u64::from_be_bytes).collect())
}
