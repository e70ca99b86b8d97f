//! The table of evicted blocks. It exists from the first checkpoint that has one.

use super::{Index, guarded};
use crate::error::{Damage, IndexError, StoreError};
use crate::format::evicted::{CHUNK_ENTRIES, Chunk, Entry};
use crate::format::superblock::Superblock;
use crate::limits::BLOCK_BYTES;
use bytes::Bytes;
use redb::{ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

const EVICTED: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("evicted");

pub(super) fn commit(txn: &WriteTransaction, changes: &[(u64, Option<Chunk>)]) -> Result<(), StoreError> {
    if changes.is_empty() {
        return Ok(());
    }
    let mut table = txn.open_table(EVICTED).map_err(IndexError)?;
    for (number, chunk) in changes {
        match chunk {
            Some(chunk) => table.insert(number, &chunk.encode()[..]).map_err(IndexError)?,
            None => table.remove(number).map_err(IndexError)?,
        };
    }
    Ok(())
}

impl Index {
    /// The list of evicted blocks at the last checkpoint, with the number of its first entry.
    pub fn evicted(&self, layout: &Superblock) -> Result<(u64, Vec<Entry>), StoreError> {
        let is_within = |entry: &Entry| {
            entry.unit.wrapping_sub(layout.data_offset / BLOCK_BYTES) < layout.data_blocks
                && (entry.position == Entry::TOMBSTONE
                    || u64::from(entry.position) + BLOCK_BYTES <= layout.log_bytes)
        };
        guarded(&self.panicked, || {
            let table = match self.current().db.begin_read().map_err(IndexError)?.open_table(EVICTED) {
                Err(redb::TableError::TableDoesNotExist(_)) => return Ok((0, Vec::new())),
                table => table.map_err(IndexError)?,
            };
            let (mut first, mut entries) = (None, Vec::new());
            for stored in table.iter().map_err(IndexError)? {
                let (key, value) = stored.map_err(IndexError)?;
                let chunk = Chunk::decode(Bytes::copy_from_slice(value.value())).ok().filter(|chunk| {
                    chunk.first / CHUNK_ENTRIES == key.value()
                        && chunk.first == *first.get_or_insert(chunk.first) + entries.len() as u64
                        && chunk.entries.iter().all(is_within)
                });
                let damage = || Damage::Entry { table: "evicted", key: key.value().to_string() };
                entries.extend(chunk.ok_or_else(damage)?.entries);
            }
            Ok((first.unwrap_or(0), entries))
        })
    }
}
