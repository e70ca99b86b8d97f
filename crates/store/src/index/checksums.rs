//! The table of checksums, by the blocks' places on the device.

use super::{Snapshot, guarded};
use crate::error::{Damage, IndexError, StoreError};
use crate::limits::CHECKSUM_PAGE_UNITS;
use crate::pace::Pace;
use redb::{ReadableTable, TableDefinition, WriteTransaction};
use std::sync::Arc;

pub(super) const CHECKSUMS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("checksums");

/// The checksums of adjacent units, little-endian.
pub type ChecksumPage = [[u8; 4]; CHECKSUM_PAGE_UNITS];

/// New checksums of a page, by ascending place.
pub type ChecksumChanges = Arc<[(u16, u32)]>;

fn read(
    table: Option<&impl ReadableTable<u64, &'static [u8]>>,
    number: u64,
) -> Result<Box<ChecksumPage>, StoreError> {
    let mut page = Box::new([[0; 4]; CHECKSUM_PAGE_UNITS]);
    if let Some(table) = table
        && let Some(value) = table.get(number).map_err(IndexError)?
    {
        if value.value().len() != size_of::<ChecksumPage>() {
            return Err(Damage::Entry { table: "checksums", key: number.to_string() }.into());
        }
        page.as_flattened_mut().copy_from_slice(value.value());
    }
    Ok(page)
}

pub(super) fn commit(
    txn: &WriteTransaction,
    pages: &[(u64, ChecksumChanges)],
    pace: &Pace,
) -> Result<(), StoreError> {
    if pages.is_empty() {
        return Ok(());
    }
    let mut table = txn.open_table(CHECKSUMS).map_err(IndexError)?;
    for (number, changes) in pages {
        let mut page = read(Some(&table), *number)?;
        for &(place, crc) in changes.iter() {
            page[usize::from(place)] = crc.to_le_bytes();
        }
        table.insert(number, page.as_flattened()).map_err(IndexError)?;
        pace.rest();
    }
    Ok(())
}

impl Snapshot {
    /// A page of checksums. Those of units that never had a block are 0.
    pub fn checksums(&self, number: u64) -> Result<Box<ChecksumPage>, StoreError> {
        guarded(&self.panicked, || read(self.checksums.as_ref(), number))
    }
}
