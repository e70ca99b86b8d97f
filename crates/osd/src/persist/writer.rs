//! Transactions for all that the core stores.

use super::{MapsKept, PgWriter, begin_removal, maps_transaction, superblock_op};
use crate::core::LoggedWrite;
use crate::core::Superblock;
use crate::object::BadChange;
use cairn_pg::{PersistToken, PgTransaction};
use cairn_store::Change;
use cairn_store::Transaction;
use cairn_types::{Epoch, Level, OsdMap, OsdMapIncremental, PgId, SortedMap};

/// Bytes of maps that share a transaction.
const MAPS_STEP_BYTES: usize = 256 << 10;

/// Purpose of a transaction, which decides what follows when it is durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// A group's transaction. The core waits for it.
    Pg(PgId, PersistToken),
    /// The superblock. The core waits for it.
    Superblock,
    /// Maps. Nothing waits for them.
    Maps,
    /// A part in the removal of a group. [`super::sweep`] has the next one.
    Removal(PgId),
    /// A change of a shelf. The core waits for it.
    Shelf,
}

/// Turns the core's effects into transactions of the store.
#[derive(Debug, Default)]
pub struct Writer {
    /// Writers that continue the stored groups.
    pub groups: SortedMap<PgId, PgWriter>,
    /// Index of the stored maps.
    pub maps: MapsKept,
    pub shelves: std::collections::BTreeSet<PgId>,
}

impl Writer {
    /// Transaction of a group.
    ///
    /// # Errors
    /// Fails if the transaction has an invalid change. The copies would then differ, so the process must end.
    pub fn group(&mut self, pgid: PgId, txn: &PgTransaction) -> Result<(Transaction, Purpose), BadChange> {
        let writer = self.groups.get_or_insert_with(pgid, || PgWriter::new(pgid));
        Ok((writer.transaction(txn)?, Purpose::Pg(pgid, txn.token)))
    }

    /// Transaction of a fast-path write.
    #[inline(always)]
    pub fn fast_write(&mut self, write: LoggedWrite) -> (Change, Purpose) {
        let (pgid, token) = (write.pgid, write.token);
        let writer = self.groups.get_or_insert_with(pgid, || PgWriter::new(pgid));
        (Change::Fast(writer.fast_write(write)), Purpose::Pg(pgid, token))
    }

    /// Replaces the superblock.
    pub fn superblock(superblock: &Superblock) -> (Transaction, Purpose) {
        (Transaction { ops: vec![superblock_op(superblock)] }, Purpose::Superblock)
    }

    /// The highest level of the cluster in these maps.
    pub fn level(full: Option<&OsdMap>, increments: &[OsdMapIncremental]) -> Level {
        let changed = increments.iter().filter_map(|change| change.levels);
        full.map(|map| map.levels)
            .into_iter()
            .chain(changed)
            .map(|levels| levels.cluster)
            .max()
            .unwrap_or_default()
    }

    /// Stores maps and removes those before an epoch. Returns `None` if nothing changes.
    pub fn maps(
        &mut self,
        full: Option<&OsdMap>,
        increments: &[OsdMapIncremental],
        before: Option<Epoch>,
    ) -> Option<(Transaction, Purpose)> {
        let out = maps_transaction(&mut self.maps, full, increments, before);
        (!out.ops.is_empty()).then_some((out, Purpose::Maps))
    }

    /// Like [`Writer::maps`], for maps that together exceed a record of the store. Each transaction leaves a chain of
    /// epochs without a gap.
    pub fn maps_in_steps(
        &mut self,
        full: Option<&OsdMap>,
        increments: &[OsdMapIncremental],
        before: Option<Epoch>,
    ) -> Vec<(Transaction, Purpose)> {
        let mut parts: Vec<_> = increments.chunks(1).map(|one| (None, one, None)).collect();
        let full_at = increments.partition_point(|change| full.is_some_and(|map| change.epoch <= map.epoch));
        parts.insert(full_at, (full, &[], None));
        parts.push((None, &[], before));
        let mut steps: Vec<(Transaction, Purpose)> = Vec::new();
        for (full, increments, before) in parts {
            let Some((next, purpose)) = self.maps(full, increments, before) else { continue };
            match steps.last_mut() {
                Some((last, _)) if last.payload_bytes() + next.payload_bytes() <= MAPS_STEP_BYTES => {
                    last.ops.extend(next.ops)
                }
                _ => steps.push((next, purpose)),
            }
        }
        steps
    }

    /// Marks a group as removed. Returns `None` if nothing of it is stored.
    pub fn removal(&mut self, pgid: PgId) -> Option<(Transaction, Purpose)> {
        self.groups.remove(&pgid).map(|_| (begin_removal(pgid), Purpose::Removal(pgid)))
    }
}
