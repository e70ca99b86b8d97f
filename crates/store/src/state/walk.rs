//! Complete listings of the current state: the index with the changes since then on top. Only offline tools
//! need them.

use super::{OmapEntries, State};
use crate::error::StoreError;
use crate::format::values::ShardKey;
use cairn_types::PgId;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{RangeBounds, RangeInclusive};

impl State {
    /// Indices of the shards that an object has, in order.
    pub fn shards_of(&self, nid: u64) -> Result<BTreeSet<u32>, StoreError> {
        let mut numbers = BTreeSet::new();
        self.each_shard((nid, 0)..=(nid, u32::MAX), |(_, number)| _ = numbers.insert(number))?;
        Ok(numbers)
    }

    /// Calls `visit` for the shards in a range, in order.
    pub fn each_shard(
        &self,
        keys: impl RangeBounds<ShardKey> + Clone,
        mut visit: impl FnMut(ShardKey),
    ) -> Result<(), StoreError> {
        let mut changed = self.shards.unlisted(keys.clone()).peekable();
        let mut visit_if = |(key, exists): (&ShardKey, bool)| {
            if exists {
                visit(*key);
            }
        };
        self.snapshot.each_shard(keys, |key| {
            while let Some(earlier) = changed.next_if(|(own, _)| **own < key) {
                visit_if(earlier);
            }
            visit_if(changed.next_if(|(own, _)| **own == key).unwrap_or((&key, true)));
        })?;
        changed.for_each(visit_if);
        Ok(())
    }

    /// Reference counts of those of `units` that have at least 2.
    pub fn refs_in(&self, units: RangeInclusive<u64>) -> Result<BTreeMap<u64, u32>, StoreError> {
        let mut all = BTreeMap::new();
        if !units.is_empty() {
            self.snapshot.each_refs(units.clone(), |unit, count| _ = all.insert(unit, count))?;
            all.extend(self.refs.range(units).map(|(unit, (count, _))| (*unit, *count)));
        }
        all.retain(|_, count| *count >= 2);
        Ok(all)
    }

    /// Calls `visit` with the number and the members of every family.
    pub fn each_family(&self, mut visit: impl FnMut(u64, u64)) -> Result<(), StoreError> {
        let mut numbers: BTreeSet<u64> = self.families.unlisted(..).map(|(number, _)| *number).collect();
        let mut end = u64::MAX;
        while let Some(number) = self.snapshot.family_before(end)? {
            end = number;
            numbers.insert(number);
        }
        for number in numbers {
            let members = match self.families.peek(&number) {
                Some(family) => family.map_or(0, |family| family.members()),
                None => self.snapshot.family(number)?.unwrap_or_default().members(),
            };
            visit(number, members);
        }
        Ok(())
    }

    /// Numbers of all omaps that have entries, or had some at the last checkpoint.
    pub fn omap_numbers(&self) -> Result<BTreeSet<u64>, StoreError> {
        let with_value = |entries: &OmapEntries| -> BTreeSet<u64> {
            entries.iter().filter(|(_, value)| value.is_some()).map(|((number, _), _)| *number).collect()
        };
        let mut numbers = self.snapshot.omap_numbers()?;
        numbers.extend(with_value(&self.committing_omap));
        for dropped in &self.dropped_omaps {
            numbers.remove(dropped);
        }
        numbers.extend(with_value(&self.omap));
        Ok(numbers)
    }

    /// Collections that have a journal, or parts of one.
    pub fn journals(&self) -> Result<BTreeSet<PgId>, StoreError> {
        let mut found = self.snapshot.with_journal_chunks()?;
        found.retain(|pg| !self.dropped_journals.contains(pg));
        found.extend(self.journals.keys());
        Ok(found)
    }

    /// The number that the next object or omap gets.
    pub fn next_nid(&self) -> u64 {
        self.next_nid
    }
}
