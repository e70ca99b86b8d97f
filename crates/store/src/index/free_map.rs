//! Reads the free map from the index.

use crate::error::{Damage, IndexError, StoreError};
use redb::{ReadOnlyTable, ReadableTable};
use std::ops::RangeInclusive;
use std::sync::{Mutex, PoisonError};

/// Most threads that read at once. The chunks of a large store are in tens of thousands of scattered pages.
const READERS: u32 = 32;
/// Fewest chunks that are worth a thread.
const READER_CHUNKS_MIN: u32 = 64;

/// Calls `chunk` for each chunk of the free map, in any order. It returns whether the chunk is valid.
pub(super) fn load(
    table: &ReadOnlyTable<u32, &'static [u8]>,
    chunk: impl FnMut(u32, &[u8]) -> bool + Send,
) -> Result<(), StoreError> {
    let Some(last) = table.last().map_err(IndexError)?.map(|(key, _)| key.value()) else { return Ok(()) };
    let chunk = Mutex::new(chunk);
    let read = |numbers: RangeInclusive<u32>| -> Result<(), StoreError> {
        for entry in table.range(numbers).map_err(IndexError)? {
            let (key, value) = entry.map_err(IndexError)?;
            if !chunk.lock().unwrap_or_else(PoisonError::into_inner)(key.value(), value.value()) {
                return Err(Damage::Entry { table: "bitmap", key: key.value().to_string() }.into());
            }
        }
        Ok(())
    };
    let share = (last / READERS + 1).max(READER_CHUNKS_MIN);
    let read_from = |first: u32| read(first..=first.saturating_add(share - 1));
    std::thread::scope(|scope| {
        let mut readers = Vec::new();
        for first in (share..=last).step_by(share as usize) {
            match std::thread::Builder::new().spawn_scoped(scope, move || read_from(first)) {
                Ok(reader) => readers.push(reader),
                Err(_) => read_from(first)?,
            }
        }
        read_from(0)?;
        readers
            .into_iter()
            .try_for_each(|reader| reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}
