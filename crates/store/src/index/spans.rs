//! The table of spans. It exists from the first split on.

use super::{Index, guarded};
use crate::error::{Damage, IndexError, StoreError};
use crate::format::codec::Reader;
use crate::format::span::Span;
use crate::key::{pg_key, pg_of};
use bytes::Bytes;
use cairn_types::PgId;
use redb::{ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use std::collections::BTreeMap;

const SPANS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("spans");

pub(super) fn commit(txn: &WriteTransaction, changes: &[(PgId, Option<Span>)]) -> Result<(), StoreError> {
    if changes.is_empty() {
        return Ok(());
    }
    let mut table = txn.open_table(SPANS).map_err(IndexError)?;
    for (pg, span) in changes {
        let (key, mut value) = (pg_key(*pg), Vec::new());
        match span {
            Some(span) => {
                span.encode(&mut value);
                table.insert(&key[..], &value[..]).map_err(IndexError)?
            }
            None => table.remove(&key[..]).map_err(IndexError)?,
        };
    }
    Ok(())
}

impl Index {
    /// The spans of the last checkpoint.
    pub fn spans(&self) -> Result<BTreeMap<PgId, Span>, StoreError> {
        guarded(&self.panicked, || {
            let mut spans = BTreeMap::new();
            let table = match self.current().db.begin_read().map_err(IndexError)?.open_table(SPANS) {
                Err(redb::TableError::TableDoesNotExist(_)) => return Ok(spans),
                table => table.map_err(IndexError)?,
            };
            for entry in table.iter().map_err(IndexError)? {
                let (key, value) = entry.map_err(IndexError)?;
                let span = Span::decode(&mut Reader::new(Bytes::copy_from_slice(value.value())));
                let damage = || Damage::Entry { table: "spans", key: format!("{:02x?}", key.value()) };
                let (pg, span) = pg_of(key.value()).zip(span.ok()).ok_or_else(damage)?;
                spans.insert(pg, span);
            }
            Ok(spans)
        })
    }
}
