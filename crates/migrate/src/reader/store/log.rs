//! The transactions that a store has committed since its last checkpoint.

use super::format::{Head, Mutation, RecordHeader, Remap, Superblock};
use crate::reader::codec::{Reader, require};
use crate::reader::error::damaged;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// Bytes of the log that are searched for headers at a time.
const SEARCH_BYTES: u64 = 1 << 20;

/// What these transactions change. `None` removes an entry of the index. The data of objects stays on the device.
#[derive(Default)]
pub struct Changes {
    pub heads: BTreeMap<Vec<u8>, Option<Head>>,
    pub blocks: BTreeMap<u64, Vec<Remap>>,
    pub omaps: BTreeMap<u64, BTreeMap<Vec<u8>, Option<Vec<u8>>>>,
    /// Omaps whose entries in the index no longer count.
    pub dropped_omaps: BTreeSet<u64>,
}

impl Changes {
    /// Replays the log from transaction `wanted`, whose record is at `offset` of the ring or at its start.
    pub fn read(
        file: &File,
        layout: &Superblock,
        (mut wanted, mut offset): (u64, u64),
    ) -> io::Result<Changes> {
        require(offset < layout.log_bytes)?;
        let mut changes = Changes::default();
        loop {
            let mut found = record(file, layout, offset, wanted)?;
            if found.is_none() {
                offset = 0;
                found = record(file, layout, offset, wanted)?;
            }
            let Some((header, body)) = found else { break };
            let end = offset + RecordHeader::LEN as u64 + header.body_bytes;
            let from = &mut Reader(&body);
            for seq in header.seq..header.seq + header.count {
                let transaction = from.blob()?;
                if seq >= wanted {
                    changes.apply(transaction, layout.log_offset + end - from.0.len() as u64)?;
                }
            }
            from.end()?;
            wanted = header.seq + header.count;
            offset = end.next_multiple_of(layout.log_unit) % layout.log_bytes;
        }
        // A record is written only when the one before it is durable. So a later one shows that the log ends at
        // damage, not at a torn write, and that acknowledged transactions follow.
        let mut bytes = Vec::new();
        for start in (0..layout.log_bytes).step_by(SEARCH_BYTES as usize) {
            bytes.resize(SEARCH_BYTES.min(layout.log_bytes - start) as usize, 0);
            file.read_exact_at(&mut bytes, layout.log_offset + start)?;
            let units = bytes.chunks(layout.log_unit as usize);
            if units
                .filter_map(|unit| RecordHeader::decode(unit, &layout.store))
                .any(|later| later.seq > wanted)
            {
                return Err(damaged(format!("transaction {wanted} in its log is damaged")));
            }
        }
        Ok(changes)
    }

    /// Applies a transaction whose bytes end at position `end` of the device.
    pub fn apply(&mut self, transaction: &[u8], end: u64) -> io::Result<()> {
        let from = &mut Reader(transaction);
        while !from.0.is_empty() {
            match Mutation::decode(from, end)? {
                Mutation::Collection => {}
                Mutation::Head(key, head) => _ = self.heads.insert(key.to_vec(), head),
                Mutation::Blocks(nid, remap) => self.blocks.entry(nid).or_default().push(remap),
                Mutation::Omap(omap, key, value) => {
                    self.omaps.entry(omap).or_default().insert(key.to_vec(), value.map(<[u8]>::to_vec));
                }
                Mutation::DropOmap(omap) => {
                    self.omaps.remove(&omap);
                    self.dropped_omaps.insert(omap);
                }
            }
        }
        Ok(())
    }
}

/// The record at an offset of the ring, if it is intact and has the transaction `wanted`.
fn record(
    file: &File,
    layout: &Superblock,
    offset: u64,
    wanted: u64,
) -> io::Result<Option<(RecordHeader, Vec<u8>)>> {
    let mut bytes = [0; RecordHeader::LEN];
    file.read_exact_at(&mut bytes, layout.log_offset + offset)?;
    let start = offset + RecordHeader::LEN as u64;
    let fits = |header: &RecordHeader| {
        (header.seq..header.seq + header.count).contains(&wanted)
            && start + header.body_bytes <= layout.log_bytes
    };
    let Some(header) = RecordHeader::decode(&bytes, &layout.store).filter(fits) else { return Ok(None) };
    let mut body = vec![0; header.body_bytes as usize];
    file.read_exact_at(&mut body, layout.log_offset + start)?;
    Ok((crc32fast::hash(&body) == header.body_crc32).then_some((header, body)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYOUT: Superblock = Superblock {
        log_unit: 512,
        store: [7; 16],
        log_offset: 4096,
        log_bytes: 64 << 10,
        index_offset: 0,
        index_bytes: 0,
    };

    /// Writes a record with `count` transactions. Each drops the omap that has its number.
    fn write(file: &File, offset: u64, seq: u64, count: u32) {
        let transaction = |seq: u64| [&[9, 0, 0, 0, 11][..], &seq.to_le_bytes()].concat();
        let body: Vec<u8> = (seq..seq + u64::from(count)).flat_map(transaction).collect();
        let sums = [body.len() as u32, crc32fast::hash(&body), 0].map(u32::to_le_bytes).concat();
        let header = [&b"crgl"[..], &count.to_le_bytes(), &LAYOUT.store, &seq.to_le_bytes(), &sums].concat();
        let record = [&header[..], &crc32fast::hash(&header).to_le_bytes(), &body].concat();
        file.write_all_at(&record, LAYOUT.log_offset + offset).unwrap();
    }

    /// A ring that has wrapped around, with a record of the lap before behind its end.
    fn ring() -> File {
        let file = tempfile::tempfile().unwrap();
        file.set_len(LAYOUT.log_offset + LAYOUT.log_bytes).unwrap();
        for (offset, seq, count) in [(1024, 2, 1), (60 << 10, 10, 3), (0, 13, 1), (512, 14, 1)] {
            write(&file, offset, seq, count);
        }
        file
    }

    fn replayed(file: &File) -> io::Result<Vec<u64>> {
        Ok(Changes::read(file, &LAYOUT, (11, 60 << 10))?.dropped_omaps.into_iter().collect())
    }

    #[test]
    fn replay_starts_within_a_record_and_follows_the_ring() {
        assert_eq!(replayed(&ring()).unwrap(), [11, 12, 13, 14]);
    }

    #[test]
    fn a_torn_last_record_ends_the_log() {
        let file = ring();
        file.write_all_at(&[0xff], LAYOUT.log_offset + 512 + 55).unwrap();
        assert_eq!(replayed(&file).unwrap(), [11, 12, 13]);
    }

    #[test]
    fn a_damaged_record_before_the_last_is_an_error() {
        let file = ring();
        file.write_all_at(&[0xff], LAYOUT.log_offset + 55).unwrap();
        assert_eq!(replayed(&file).unwrap_err().to_string(), "transaction 13 in its log is damaged");
    }
}
