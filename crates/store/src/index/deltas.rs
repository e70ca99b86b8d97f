//! The lists of deltas. Each checkpoint appends a segment to them, and removes those that no longer count.

use super::{Index, guarded};
use crate::error::{Damage, IndexError, StoreError};
use crate::format::codec::{Malformed, Reader};
use crate::format::deltas::Kind;
use crate::limits::NUMBER_MAX;
use crate::pace::Pace;
use bytes::Bytes;
use redb::{ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

/// By kind, segment and part.
const DELTAS: TableDefinition<'_, (u8, u64, u32), &[u8]> = TableDefinition::new("deltas");

/// What a checkpoint changes in one list.
#[derive(Clone, Debug, Default)]
pub struct Appended {
    /// Segments before this one are removed; 0 if none are.
    pub first: u64,
    pub segment: u64,
    /// The encoded deltas of the new segment, in parts that each fill a page.
    pub parts: Vec<Vec<u8>>,
}

pub(super) fn commit(txn: &WriteTransaction, lists: &[Appended], pace: &Pace) -> Result<(), StoreError> {
    for (kind, Appended { first, segment, parts }) in (0..).zip(lists) {
        if *first == 0 && parts.is_empty() {
            continue;
        }
        let mut table = txn.open_table(DELTAS).map_err(IndexError)?;
        for removed in table.extract_if((kind, 0, 0)..(kind, *first, 0), |_, _| true).map_err(IndexError)? {
            removed.map_err(IndexError)?;
            pace.rest();
        }
        for (number, part) in (0..).zip(parts) {
            table.insert((kind, *segment, number), &part[..]).map_err(IndexError)?;
            pace.rest();
        }
    }
    Ok(())
}

impl Index {
    /// Calls `take` for each delta of a list, from the oldest on. Returns the number of the last segment, or 0, and
    /// the length of the list in bytes.
    pub fn each_delta(
        &self,
        kind: Kind,
        mut take: impl FnMut(&mut Reader) -> Result<(), Malformed>,
    ) -> Result<(u64, u64), StoreError> {
        guarded(&self.panicked, || {
            let table = match self.current().db.begin_read().map_err(IndexError)?.open_table(DELTAS) {
                Err(redb::TableError::TableDoesNotExist(_)) => return Ok((0, 0)),
                table => table.map_err(IndexError)?,
            };
            let (mut last, mut bytes) = (0, 0);
            for stored in table.range((kind as u8, 0, 0)..(kind as u8 + 1, 0, 0)).map_err(IndexError)? {
                let (key, value) = stored.map_err(IndexError)?;
                let damage = || Damage::Entry { table: "deltas", key: format!("{:?}", key.value()) };
                last = Some(key.value().1)
                    .filter(|segment| (1..=NUMBER_MAX).contains(segment))
                    .ok_or_else(damage)?;
                bytes += value.value().len() as u64;
                let mut reader = Reader::new(Bytes::copy_from_slice(value.value()));
                while reader.left() > 0 {
                    take(&mut reader).map_err(|Malformed| damage())?;
                }
            }
            Ok((last, bytes))
        })
    }
}
