//! Where files in disk formats end, according to their own tables. Anybody may have written these.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// Longest table that is read, bytes.
const TABLE_LEN_MAX: u64 = 64 << 20;
const SECTOR_LEN: u64 = 512;

/// Returns an offset behind all that the format uses of a file with `len` bytes. `None` if it cannot tell.
pub fn end(format: &str, file: &File, len: u64) -> Option<u64> {
    let file = Tables { file, len };
    match format {
        "qcow2" => file.qcow2(),
        "vmdk" => file.vmdk(),
        "vdi" => file.vdi(),
        "vpc" => file.vhd(),
        "vhdx" => file.vhdx(),
        _ => None,
    }
}

fn big(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn little(bytes: &[u8]) -> u64 {
    bytes.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte))
}

struct Tables<'a> {
    file: &'a File,
    len: u64,
}

impl Tables<'_> {
    fn read(&self, offset: u64, len: u64) -> Option<Vec<u8>> {
        if len > TABLE_LEN_MAX || offset.checked_add(len)? > self.len {
            return None;
        }
        let mut bytes = vec![0; len as usize];
        self.file.read_exact_at(&mut bytes, offset).ok().map(|()| bytes)
    }

    /// The end of the last cluster that has a reference.
    fn qcow2(&self) -> Option<u64> {
        let header = self.read(0, 104)?;
        let (is_v3, cluster_bits) = (big(&header[4..8]) >= 3, big(&header[20..24]));
        let order = if is_v3 { big(&header[96..100]) } else { 4 };
        let is_dirty = is_v3 && header[79] & 1 != 0;
        if is_dirty || !(9..=21).contains(&cluster_bits) || order > 6 {
            return None;
        }
        let table = self.read(big(&header[48..56]), big(&header[56..60]) << cluster_bits)?;
        // Later blocks describe what is behind the end of the file.
        let blocks = self.len.div_ceil(1 << (2 * cluster_bits + 3 - order)) as usize;
        for (index, entry) in table.chunks(8).take(blocks).enumerate().rev() {
            let offset = big(entry) & !(SECTOR_LEN - 1);
            if offset != 0
                && let Some(last) = self.read(offset, 1 << cluster_bits)?.iter().rposition(|byte| *byte != 0)
            {
                let bytes = ((index as u64) << cluster_bits) + last as u64 + 1;
                return (bytes * 8).div_ceil(1 << order).checked_mul(1 << cluster_bits);
            }
        }
        None
    }

    /// A file whose directory is in its footer has no known end. But `qemu-img` refuses it if more follows.
    fn vmdk(&self) -> Option<u64> {
        let header = self.read(0, 72)?;
        let (capacity, grain, entries) =
            (little(&header[12..20]), little(&header[20..28]), little(&header[44..48]));
        let (directory, overhead) = (little(&header[56..64]), little(&header[64..72]));
        let covered =
            grain.checked_mul(entries).filter(|covered| *covered > 0 && capacity > 0 && entries <= 512)?;
        let directory_len = capacity.div_ceil(covered).checked_mul(4)?;
        let tables = self.read(directory.checked_mul(SECTOR_LEN)?, directory_len)?;
        let mut sectors = overhead.max(directory + directory_len.div_ceil(SECTOR_LEN));
        for table in tables.chunks(4).map(little).filter(|table| *table != 0).collect::<BTreeSet<_>>() {
            let last = self.read(table * SECTOR_LEN, 4 * entries)?.chunks(4).map(little).max()?;
            sectors = sectors.max(table + 4).max(last.checked_add(grain)?);
        }
        sectors.checked_mul(SECTOR_LEN)
    }

    fn vdi(&self) -> Option<u64> {
        let header = self.read(0, 0x188)?;
        let [data, block, extra, blocks] = [0x158, 0x178, 0x17c, 0x184].map(|at| little(&header[at..at + 4]));
        (block + extra).checked_mul(blocks)?.checked_add(data)
    }

    fn vhd(&self) -> Option<u64> {
        let footer = self.read(0, SECTOR_LEN)?;
        if self.read(self.len - SECTOR_LEN, SECTOR_LEN)? == footer {
            return Some(self.len);
        }
        let header = self.read(big(&footer[16..24]), 36)?;
        let (at, table_len, block) = (big(&header[16..24]), 4 * big(&header[28..32]), big(&header[32..36]));
        let table = self.read(at, table_len)?;
        let last = table.chunks(4).map(big).filter(|sector| *sector != u64::from(u32::MAX)).max();
        // Each block begins with a bit for each of its sectors.
        let bitmap = (block / SECTOR_LEN / 8).next_multiple_of(SECTOR_LEN);
        let blocks_end = last.map_or(0, |sector| sector * SECTOR_LEN + bitmap + block);
        Some(blocks_end.max(at + table_len) + SECTOR_LEN)
    }

    fn vhdx(&self) -> Option<u64> {
        /// The first bytes of the GUIDs of the block table, the metadata, and the item with the size of blocks.
        const GUIDS: [&[u8]; 3] = [b"\x66\x77\xc2\x2d", b"\x06\xa2\x7c\x8b", b"\x37\x67\xa1\xca"];
        /// QEMU makes no shorter file.
        const LEN_MIN: u64 = 8 << 20;
        let regions = self.read(192 << 10, 64 << 10)?;
        let region = |guid| {
            let entry = regions[16..].as_chunks::<32>().0.iter().find(|entry| entry.starts_with(guid))?;
            Some((little(&entry[16..24]), little(&entry[24..28])))
        };
        let (table, metadata) = (region(GUIDS[0])?, region(GUIDS[1])?);
        let items = self.read(metadata.0, 64 << 10)?;
        let item = items[32..].as_chunks::<32>().0.iter().find(|item| item.starts_with(GUIDS[2]))?;
        let block = little(&self.read(metadata.0 + little(&item[16..20]), 4)?);
        let last = self.read(table.0, table.1)?.chunks(8).map(|entry| little(entry) >> 20 << 20).max()?;
        let blocks_end = if last == 0 { 0 } else { last.checked_add(block)? };
        Some(blocks_end.max(table.0 + table.1).max(metadata.0 + metadata.1).max(LEN_MIN))
    }
}
