//! Journals in the index. Entries lie in chunks, by the number of the first one. An entry is in the last chunk
//! that begins at or before its number. A chunk may have more entries than that, which do not count.

use super::{Snapshot, guarded};
use crate::error::{Damage, IndexError, StoreError};
use crate::format::journal::{JournalHead, chunk_of, decode_chunk, encode_chunk};
use crate::index::batch::{Batch, Tally};
use crate::key::{pg_key, pg_of};
use crate::state::{JournalEntries, JournalRun};
use bytes::Bytes;
use cairn_types::PgId;
use redb::{ReadableTable, Table, TableDefinition, WriteTransaction};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) const JOURNALS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("journals");
pub(super) const CHUNKS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("journal_chunks");

/// Lengths of the pages for chunks, in bytes. Pages of the index have powers of two.
const PAGE_BYTES_MIN: usize = 16 << 10;
const PAGE_BYTES_MAX: usize = 64 << 10;
/// Room in a page for its header, and for the key and header of its chunk.
const PAGE_HEADER_BYTES: usize = 64;

type Chunks<'a> = Table<'a, &'static [u8], &'static [u8]>;

/// Changes of one journal between two checkpoints.
#[derive(Clone, Debug, Default)]
pub struct JournalBatch {
    /// Range and header at the checkpoint.
    pub head: JournalHead,
    /// New entries. All are within the range.
    pub entries: Arc<JournalEntries>,
}

fn chunk_key(pg: PgId, number: u64) -> Vec<u8> {
    [&pg_key(pg)[..], &number.to_be_bytes()].concat()
}

fn number_of(key: &[u8]) -> Option<u64> {
    key.last_chunk().map(|number| u64::from_be_bytes(*number))
}

fn damaged(pg: PgId, number: u64) -> StoreError {
    Damage::Entry { table: "journal_chunks", key: format!("{pg}, {number}") }.into()
}

/// Last chunk of a journal that begins at or before `number`, with the number of its first entry.
fn last_chunk(
    chunks: &impl ReadableTable<&'static [u8], &'static [u8]>,
    pg: PgId,
    number: u64,
) -> Result<Option<(u64, Vec<Bytes>)>, StoreError> {
    let (least, most) = (chunk_key(pg, 0), chunk_key(pg, number));
    let mut range = chunks.range(&least[..]..=&most[..]).map_err(IndexError)?;
    let Some(entry) = range.next_back() else { return Ok(None) };
    let (key, value) = entry.map_err(IndexError)?;
    let first = number_of(key.value()).ok_or_else(|| damaged(pg, number))?;
    let entries = decode_chunk(Bytes::copy_from_slice(value.value()), first);
    Ok(Some((first, entries.map_err(|_| damaged(pg, first))?)))
}

/// Removes the chunks that begin at `first` to before `end`.
fn remove(
    chunks: &mut Chunks<'_>,
    pg: PgId,
    (first, end): (u64, u64),
    tally: &mut Tally<'_>,
) -> Result<(), StoreError> {
    if first >= end {
        return Ok(());
    }
    let (first, end) = (chunk_key(pg, first), chunk_key(pg, end));
    // One by one, which writes fewer pages than `extract_if`.
    let listed = chunks.range(&first[..]..&end[..]).map_err(IndexError)?;
    let keys = listed.map(|entry| entry.map(|(key, _)| key.value().to_vec())).collect::<Result<Vec<_>, _>>();
    for key in keys.map_err(IndexError)? {
        let old = chunks.remove(&key[..]).map_err(IndexError)?;
        tally.sub(old.map(|old| key.len() + old.value().len()));
    }
    Ok(())
}

/// Stores a chunk.
fn put(
    chunks: &mut Chunks<'_>,
    pg: PgId,
    first: u64,
    value: &[u8],
    tally: &mut Tally<'_>,
) -> Result<(), StoreError> {
    let key = chunk_key(pg, first);
    tally.add(key.len() + value.len());
    let old = chunks.insert(&key[..], value).map_err(IndexError)?;
    tally.sub(old.map(|old| key.len() + old.value().len()));
    Ok(())
}

/// Most bytes of entries in the next chunk, if so many are left: what fills a page. A longer entry has a chunk of its own.
fn chunk_bytes(left: usize) -> usize {
    let page_bytes = 1 << (left + left / 8 + PAGE_HEADER_BYTES).clamp(PAGE_BYTES_MIN, PAGE_BYTES_MAX).ilog2();
    page_bytes - PAGE_HEADER_BYTES
}

/// Stores new entries that are consecutive, and removes what the index had for their numbers.
fn replace(
    chunks: &mut Chunks<'_>,
    pg: PgId,
    run: JournalRun<'_>,
    head: &JournalHead,
    tally: &mut Tally<'_>,
) -> Result<(), StoreError> {
    let std::ops::Range { start: first, end } = run.numbers();
    // An older chunk may continue after the new entries, if these were put in front of others.
    let behind = if end < head.end { last_chunk(chunks, pg, end)? } else { None };
    remove(chunks, pg, (first, end), tally)?;
    let mut rest = Some(run);
    while let Some(run) = rest {
        let chunk;
        (chunk, rest) = run.split(chunk_bytes(run.encoded().len()));
        let numbers = chunk.numbers();
        put(
            chunks,
            pg,
            numbers.start,
            &chunk_of((numbers.end - numbers.start) as usize, chunk.encoded()),
            tally,
        )?;
    }
    if let Some((old, entries)) = behind.filter(|(old, _)| *old < end)
        && let Some(rest) = entries.get((end - old) as usize..).filter(|rest| !rest.is_empty())
    {
        put(chunks, pg, end, &encode_chunk(rest), tally)?;
    }
    Ok(())
}

pub(super) fn commit(txn: &WriteTransaction, batch: &Batch, tally: &mut Tally<'_>) -> Result<(), StoreError> {
    let mut heads = txn.open_table(JOURNALS).map_err(IndexError)?;
    let mut chunks = txn.open_table(CHUNKS).map_err(IndexError)?;
    for &pg in &batch.dropped_journals {
        let key = pg_key(pg);
        let old = heads.remove(&key[..]).map_err(IndexError)?;
        tally.sub(old.map(|old| key.len() + old.value().len()));
        remove(&mut chunks, pg, (0, u64::MAX), tally)?;
    }
    for (pg, JournalBatch { head, entries }) in &batch.journals {
        let pg = *pg;
        for run in entries.runs() {
            replace(&mut chunks, pg, run, head, tally)?;
        }
        let needed = if head.first == head.end {
            head.end
        } else {
            let (least, most) = (chunk_key(pg, 0), chunk_key(pg, head.first));
            let last = chunks.range(&least[..]..=&most[..]).map_err(IndexError)?.next_back();
            last.transpose().map_err(IndexError)?.and_then(|(key, _)| number_of(key.value())).unwrap_or(0)
        };
        remove(&mut chunks, pg, (0, needed), tally)?;
        remove(&mut chunks, pg, (head.end, u64::MAX), tally)?;
        let (key, value) = (pg_key(pg), head.encode());
        tally.add(key.len() + value.len());
        let old = heads.insert(&key[..], &value[..]).map_err(IndexError)?;
        tally.sub(old.map(|old| key.len() + old.value().len()));
    }
    Ok(())
}

impl Snapshot {
    /// All journals, without their entries.
    pub fn journals(&self) -> Result<Vec<(PgId, JournalHead)>, StoreError> {
        guarded(&self.panicked, || {
            let mut found = Vec::new();
            for entry in self.journals.iter().map_err(IndexError)? {
                let (key, value) = entry.map_err(IndexError)?;
                let head = JournalHead::decode(Bytes::copy_from_slice(value.value()));
                let journal = pg_of(key.value()).zip(head.ok());
                found.push(journal.ok_or_else(|| Damage::Entry {
                    table: "journals",
                    key: format!("{:02x?}", key.value()),
                })?);
            }
            Ok(found)
        })
    }

    /// The chunk that has entry `number` of a journal, with the number of its first entry, up to the next chunk.
    pub fn journal_chunk(&self, pg: PgId, number: u64) -> Result<(u64, Vec<Bytes>), StoreError> {
        guarded(&self.panicked, || {
            let chunk = last_chunk(&self.journal_chunks, pg, number)?;
            let (first, mut entries) = chunk.ok_or_else(|| damaged(pg, number))?;
            let range = (chunk_key(pg, first + 1), chunk_key(pg, first + entries.len() as u64));
            let mut later = self.journal_chunks.range(&range.0[..]..&range.1[..]).map_err(IndexError)?;
            if let Some(next) = later.next() {
                let next = number_of(next.map_err(IndexError)?.0.value());
                entries.truncate((next.ok_or_else(|| damaged(pg, number))? - first) as usize);
            }
            Ok((first, entries))
        })
    }

    /// Collections for which there are chunks.
    pub fn with_journal_chunks(&self) -> Result<BTreeSet<PgId>, StoreError> {
        guarded(&self.panicked, || {
            let mut found = BTreeSet::new();
            for entry in self.journal_chunks.iter().map_err(IndexError)? {
                found.extend(pg_of(entry.map_err(IndexError)?.0.value()));
            }
            Ok(found)
        })
    }
}
