//! The index of a store: its state at the last checkpoint.

use super::format::{Head, SHARD_BLOCKS, Slot, shard};
use super::region::Region;
use crate::reader::codec::{Reader, malformed, require};
use crate::reader::error::damaged;
use redb::{Database, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

const META: TableDefinition<'_, u8, &[u8]> = TableDefinition::new("meta");
const HEADS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("heads");
const SHARDS: TableDefinition<'_, (u64, u32), &[u8]> = TableDefinition::new("shards");
const OMAP: TableDefinition<'_, (u64, &[u8]), &[u8]> = TableDefinition::new("omap");

const CACHE_BYTES: usize = 8 << 20;

pub struct Index {
    file: Arc<File>,
    offset: u64,
    len_bytes: u64,
    /// `None` after an error. redb fails all later reads, also of intact pages, until it is opened again.
    database: Cell<Option<Database>>,
}

/// Turns errors and panics of redb into errors of this store, so that other replicas are tried.
fn guarded<T>(work: impl FnOnce() -> Result<T, redb::Error>) -> io::Result<T> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(redb::Error::Io(error))) => Err(error),
        Ok(Err(_)) | Err(_) => Err(damaged("its index is damaged")),
    }
}

impl Index {
    /// The index in this region of the device. It is opened when it is read.
    pub fn new(file: Arc<File>, offset: u64, len_bytes: u64) -> Index {
        Index { file, offset, len_bytes, database: Cell::new(None) }
    }

    fn read<T>(&self, work: impl FnOnce(ReadTransaction) -> Result<T, redb::Error>) -> io::Result<T> {
        guarded(|| {
            let database = match self.database.take() {
                Some(database) => database,
                None => {
                    let region = Region::open(Arc::clone(&self.file), self.offset, self.len_bytes)?;
                    Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(region)?
                }
            };
            let value = work(database.begin_read()?)?;
            self.database.set(Some(database));
            Ok(value)
        })
    }

    /// The first transaction that the index does not have, and the offset of its record in the log.
    pub fn checkpoint(&self) -> io::Result<(u64, u64)> {
        self.read(|txn| {
            let value = txn.open_table(META)?.get_owned(0)?.ok_or_else(malformed)?;
            let from = &mut Reader(value.value());
            require(from.u8()? == 1)?;
            Ok((from.u64()?, from.u64()?))
        })
    }

    pub fn head(&self, key: &[u8]) -> io::Result<Option<Head>> {
        self.read(|txn| {
            Ok(txn.open_table(HEADS)?.get(key)?.map(|head| Head::decode(head.value())).transpose()?)
        })
    }

    /// The first key of an object after `after` that `accept` takes.
    pub fn next_key(&self, after: &[u8], accept: impl Fn(&[u8]) -> bool) -> io::Result<Option<Vec<u8>>> {
        self.read(|txn| {
            for entry in txn.open_table(HEADS)?.range((Bound::Excluded(after), Bound::Unbounded))? {
                let (key, _) = entry?;
                if accept(key.value()) {
                    return Ok(Some(key.value().to_vec()));
                }
            }
            Ok(None)
        })
    }

    pub fn blocks(&self, nid: u64) -> io::Result<BTreeMap<u64, Slot>> {
        self.read(|txn| {
            let mut blocks = BTreeMap::new();
            for entry in txn.open_table(SHARDS)?.range((nid, 0)..=(nid, u32::MAX))? {
                let (key, value) = entry?;
                let first = u64::from(key.value().1) * SHARD_BLOCKS;
                blocks.extend(shard(value.value())?.into_iter().map(|(at, slot)| (first + at, slot)));
            }
            Ok(blocks)
        })
    }

    pub fn omap(&self, omap: u64, prefix: &[u8]) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        self.read(|txn| {
            let mut entries = BTreeMap::new();
            for entry in txn.open_table(OMAP)?.range((omap, prefix)..)? {
                let (key, value) = entry?;
                match key.value() {
                    (own, key) if own == omap && key.starts_with(prefix) => {
                        entries.insert(key.to_vec(), value.value().to_vec());
                    }
                    _ => break,
                }
            }
            Ok(entries)
        })
    }
}
