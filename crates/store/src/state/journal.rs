//! Journals: for each collection a list of byte strings with consecutive numbers, and a short header. An OSD
//! keeps the log of a placement group there. Adding an entry and removing old ones takes the same time however
//! long the list is, and touches no index before the next checkpoint.

use super::{Misfit, State};
use crate::error::{Damage, StoreError};
use crate::format::journal::JournalHead;
use crate::index::JournalBatch;
use crate::txn::JournalChange;
use bytes::Bytes;
use cairn_types::PgId;
use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::sync::Arc;

/// Entries with their numbers, in order.
pub type JournalEntries = VecDeque<(u64, Bytes)>;

fn find(entries: &JournalEntries, number: u64) -> Option<&Bytes> {
    Some(&entries[entries.binary_search_by_key(&number, |(number, _)| *number).ok()?].1)
}

/// The journal of one collection.
#[derive(Debug, Default)]
pub(super) struct Journal {
    head: JournalHead,
    /// Entries since the last batch was taken. They take precedence over all older ones.
    recent: JournalEntries,
    /// Entries in the batch that is being committed. The index does not have them yet.
    committing: Arc<JournalEntries>,
    /// Whether it has changed since the last batch was taken.
    is_changed: bool,
}

impl JournalChange {
    fn numbers(&self) -> Range<u64> {
        self.at..self.at.saturating_add(self.entries.len() as u64)
    }

    /// Whether a journal that has the entries `before` has every number of the new range afterwards, and
    /// nothing is added outside of that range.
    pub(super) fn fits(&self, before: &Range<u64>) -> bool {
        let new = self.numbers();
        let are_there = |first: u64, end: u64| first >= end || (before.start <= first && end <= before.end);
        let is_within = new.is_empty() || (self.first <= new.start && new.end <= self.end);
        self.first <= self.end
            && is_within
            && are_there(self.first, self.end.min(new.start))
            && are_there(self.first.max(new.end), self.end)
    }
}

impl Journal {
    fn range(&self) -> Range<u64> {
        self.head.range()
    }
}

impl State {
    /// Sets the journals of the last checkpoint.
    pub(super) fn load_journals(&mut self) -> Result<(), StoreError> {
        for (pg, head) in self.snapshot.journals()? {
            self.journals.insert(pg, Journal { head, ..Journal::default() });
        }
        Ok(())
    }

    /// Numbers of a collection's journal entries.
    pub(super) fn journal_range(&self, pg: PgId) -> Range<u64> {
        self.journals.get(&pg).map_or(0..0, Journal::range)
    }

    pub(super) fn change_journal(&mut self, pg: PgId, change: &JournalChange) -> Result<(), Misfit> {
        let journal = match self.journals.get_mut(&pg) {
            Some(journal) => journal,
            None if self.collections.contains(&pg) => self.journals.entry(pg).or_default(),
            None => {
                return Err(Misfit::Contradiction(
                    "it changes the journal of a collection that does not exist",
                ));
            }
        };
        if !change.fits(&journal.range()) {
            return Err(Misfit::Contradiction("it leaves a gap in a journal"));
        }
        let recent = &mut journal.recent;
        while recent.pop_front_if(|(number, _)| *number < change.first).is_some() {}
        let continues =
            change.at <= change.end && recent.back().is_some_and(|(last, _)| last + 1 == change.at);
        if !continues {
            recent.retain(|(number, _)| *number < change.end && !change.numbers().contains(number));
        }
        (change.at..)
            .zip(&change.entries)
            .for_each(|(number, entry)| recent.push_back((number, entry.clone())));
        if !continues {
            recent.make_contiguous().sort_by_key(|(number, _)| *number);
        }
        // The header replaces the former one. A chunk's key is counted with its first entry, and with long ones.
        let bytes = change.bytes();
        let key_bytes = if continues && bytes < 4096 { 0 } else { 64 };
        self.added_bytes += (key_bytes + bytes - change.header.len().min(journal.head.header.len())) as u64;
        self.journal_changes += change.entries.len();
        journal.head = JournalHead { first: change.first, end: change.end, header: change.header.clone() };
        journal.is_changed = true;
        Ok(())
    }

    pub(super) fn drop_journal(&mut self, pg: PgId) {
        self.journals.remove(&pg);
        self.dropped_journals.push(pg);
    }

    /// Takes the changes since the last batch.
    pub(super) fn take_journals(&mut self) -> Vec<(PgId, JournalBatch)> {
        self.journal_changes = 0;
        let changed = self.journals.iter_mut().filter(|(_, journal)| journal.is_changed);
        let take = |(pg, journal): (&PgId, &mut Journal)| {
            journal.is_changed = false;
            // It would keep the buffer that it shares with entries.
            journal.head.header = Bytes::copy_from_slice(&journal.head.header);
            journal.committing = Arc::new(mem::take(&mut journal.recent));
            let (head, entries) = (journal.head.clone(), Arc::clone(&journal.committing));
            (*pg, JournalBatch { head, entries })
        };
        changed.map(take).collect()
    }

    pub(super) fn journals_committed(&mut self) {
        self.journals.values_mut().for_each(|journal| journal.committing = Arc::default());
    }

    /// Range and header of a collection's journal; `None` if it never had one.
    pub fn journal(&self, pg: PgId) -> Option<&JournalHead> {
        self.journals.get(&pg).map(|journal| &journal.head)
    }

    /// Entries from number `from` on, in order. Ends early once they exceed `bytes` in total, but not before
    /// the first.
    pub fn journal_entries(&self, pg: PgId, from: u64, bytes: usize) -> Result<Vec<Bytes>, StoreError> {
        let Some(journal) = self.journals.get(&pg) else { return Ok(Vec::new()) };
        let mut found: Vec<Bytes> = Vec::new();
        let mut total = 0;
        let mut chunk = (0, Vec::new());
        for number in from.max(journal.head.first)..journal.head.end {
            let in_memory = find(&journal.recent, number).or_else(|| find(&journal.committing, number));
            let entry = match in_memory {
                Some(entry) => entry.clone(),
                None => {
                    let in_chunk = |(first, entries): &(u64, Vec<Bytes>)| {
                        entries.get(number.checked_sub(*first)? as usize).cloned()
                    };
                    if in_chunk(&chunk).is_none() {
                        chunk = self.snapshot.journal_chunk(pg, number)?;
                    }
                    let missing =
                        || Damage::Entry { table: "journal_chunks", key: format!("{pg}, {number}") };
                    in_chunk(&chunk).ok_or_else(missing)?
                }
            };
            total += entry.len();
            if total > bytes && !found.is_empty() {
                break;
            }
            found.push(entry);
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::sim::SplitMix64;
    use crate::engine::fixture::{self, PG};
    use crate::txn::Op;

    /// Long entries make many chunks. Entries in front of others then lie before chunks that have them already.
    #[test]
    fn journal_entries_are_read_from_memory_and_from_the_index() {
        let (mut engine, _) = fixture::store(32 << 20);
        let mut rng = SplitMix64::new(1);
        let (mut model, mut first, mut end) = (std::collections::BTreeMap::<u64, Bytes>::new(), 1_000, 1_000);
        for step in 0..600_u64 {
            let some = rng.below(1 + (end - first) / 2);
            let longest = if rng.one_in(4) { 40_000 } else { 50 };
            let entries: Vec<Bytes> =
                (0..rng.below(6)).map(|_| vec![step as u8; rng.below(longest) as usize].into()).collect();
            let count = entries.len() as u64;
            let at = match rng.below(8) {
                0 | 1 => {
                    first -= count;
                    first
                }
                2 => {
                    end -= some;
                    end
                }
                3 if rng.one_in(4) => {
                    first = end;
                    end
                }
                _ => {
                    first += if end - first > 60 { some } else { 0 };
                    end
                }
            };
            end = end.max(at + count);
            model.retain(|number, _| (first..end).contains(number));
            model.extend((at..).zip(entries.iter().cloned()));
            let header = Bytes::from(step.to_string());
            let change = JournalChange { header: header.clone(), first, end, at, entries: entries.into() };
            fixture::commit(&mut engine, vec![Op::Journal(PG, change)]);
            if rng.one_in(6) {
                fixture::checkpoint(&mut engine);
            }
            assert_eq!(engine.journal(PG), Some(JournalHead { first, end, header }));
            let mut found = Vec::new();
            while first + (found.len() as u64) < end {
                found.extend(engine.journal_entries(PG, first + found.len() as u64, 100_000).unwrap());
            }
            assert!(found.iter().eq(model.values()), "step {step}: {first} to {end}");
        }
    }
}
