//! Complete listings of the current state: the index with the changes since then on top. Only offline tools
//! need them.

use super::{OmapEntries, State};
use crate::error::StoreError;
use cairn_types::PgId;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};

impl State {
    /// Indices of the shards that an object has, in order.
    pub fn shards_of(&self, nid: u64) -> Result<BTreeSet<u32>, StoreError> {
        let mut numbers: BTreeSet<u32> = self.snapshot.shard_numbers(nid, 0)?.into_iter().collect();
        let first = (nid, 0);
        let changed = self.shards.pinned(Bound::Included(&first));
        for ((_, number), shard) in changed.take_while(|((own, _), _)| *own == nid) {
            if shard.is_some() {
                numbers.insert(*number);
            } else {
                numbers.remove(number);
            }
        }
        Ok(numbers)
    }

    /// Calls `visit` with the object number and the index of every shard, in order.
    pub fn each_shard(&self, mut visit: impl FnMut(u64, u32)) -> Result<(), StoreError> {
        let mut changed = self.shards.pinned(Bound::Unbounded).peekable();
        let mut visit_if = |key: (u64, u32), is_there: bool| {
            if is_there {
                visit(key.0, key.1);
            }
        };
        self.snapshot.each_shard(|nid, number| {
            while let Some((own, shard)) = changed.next_if(|(own, _)| **own < (nid, number)) {
                visit_if(*own, shard.is_some());
            }
            match changed.next_if(|(own, _)| **own == (nid, number)) {
                Some((own, shard)) => visit_if(*own, shard.is_some()),
                None => visit_if((nid, number), true),
            }
            Ok(())
        })?;
        changed.for_each(|(own, shard)| visit_if(*own, shard.is_some()));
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
        let changed: BTreeMap<_, _> = self.families.pinned(Bound::Unbounded).collect();
        let mut end = u64::MAX;
        while let Some(number) = self.snapshot.family_before(end)? {
            end = number;
            if !changed.contains_key(&number) {
                visit(number, self.snapshot.family(number)?.unwrap_or_default().members());
            }
        }
        changed
            .into_iter()
            .for_each(|(number, family)| visit(*number, family.map_or(0, |family| family.members())));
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
