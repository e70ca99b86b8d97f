//! Journals: for each collection a list of byte strings with consecutive numbers, and a short header. An OSD
//! keeps the log of a placement group there. Adding an entry and removing old ones takes the same time however
//! long the list is, and touches no index before the next checkpoint.

use super::{JournalEntries, Misfit, State};
use crate::error::{Damage, StoreError};
use crate::fast_write::JournalAppend;
use crate::format::codec::Put;
use crate::format::journal::JournalHead;
use crate::index::JournalBatch;
use crate::txn::JournalChange;
use bytes::Bytes;
use cairn_types::PgId;
use std::mem;
use std::ops::Range;
use std::sync::Arc;

/// The journal of one collection.
#[derive(Debug, Default)]
pub(super) struct Journal {
    /// Numbers of all entries.
    range: Range<u64>,
    header: Vec<u8>,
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
    fn head(&self) -> JournalHead {
        JournalHead {
            first: self.range.start,
            end: self.range.end,
            header: Bytes::copy_from_slice(&self.header),
        }
    }

    /// Ends a change of so many bytes, whose entries may have continued the recent ones. Returns what it adds to the index.
    #[inline]
    fn changed(&mut self, range: Range<u64>, header: &[u8], bytes: usize, continues: bool) -> u64 {
        // The header replaces the former one. A chunk's key is counted with its first entry, and with long ones.
        let key_bytes = if continues && bytes < 4096 { 0 } else { 64 };
        let added = key_bytes + bytes - header.len().min(self.header.len());
        self.header.clear();
        self.header.put_raw(header);
        (self.range, self.is_changed) = (range, true);
        added as u64
    }
}

impl State {
    /// Sets the journals of the last checkpoint.
    pub(super) fn load_journals(&mut self) -> Result<(), StoreError> {
        for (pg, head) in self.snapshot.journals()? {
            self.journals.insert(
                pg,
                Journal { range: head.range(), header: head.header.to_vec(), ..Journal::default() },
            );
        }
        Ok(())
    }

    /// Numbers of a collection's journal entries.
    pub(super) fn journal_range(&self, pg: PgId) -> Range<u64> {
        self.journals.get(&pg).map_or(0..0, |journal| journal.range.clone())
    }

    #[inline]
    pub(super) fn may_append(&self, pg: PgId, append: &JournalAppend) -> bool {
        self.journals.get(&pg).is_some_and(|journal| journal.range == (append.first..append.at))
    }

    /// As [`Self::change_journal`], after [`Self::may_append`].
    #[inline(always)]
    pub(super) fn append_to_journal(&mut self, pg: PgId, append: &JournalAppend) {
        let journal = self.journals.get_mut(&pg).expect("the write was planned with it");
        let ((header, entry), continues) = (append.header_and_entry(), journal.recent.is_next(append.at));
        journal.recent.push(append.at, entry);
        self.added_bytes += journal.changed(append.first..append.at + 1, header, append.bytes(), continues);
        self.journal_changes += 1;
    }

    pub(super) fn change_journal(&mut self, pg: PgId, change: &JournalChange) -> Result<(), Misfit> {
        let journal = match self.journals.get_mut(&pg) {
            Some(journal) => journal,
            None if self.collections.contains(&pg) => self.journals.get_or_insert_with(pg, Journal::default),
            None => {
                return Err(Misfit::Contradiction(
                    "it changes the journal of a collection that does not exist",
                ));
            }
        };
        if !change.fits(&journal.range) {
            return Err(Misfit::Contradiction("it leaves a gap in a journal"));
        }
        let recent = &mut journal.recent;
        recent.drop_before(change.first);
        let continues = change.at <= change.end && recent.is_next(change.at);
        let new = (change.at..).zip(change.entries.iter().map(|entry| &entry[..]));
        if continues {
            new.for_each(|(number, entry)| recent.push(number, entry));
        } else {
            let before = recent.iter().filter(|(number, _)| *number < change.at.min(change.end));
            let after =
                recent.iter().filter(|(number, _)| (change.numbers().end..change.end).contains(number));
            *recent = before.chain(new).chain(after).collect();
        }
        self.added_bytes +=
            journal.changed(change.first..change.end, &change.header, change.bytes(), continues);
        self.journal_changes += change.entries.len();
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
            let next = journal.recent.successor();
            journal.committing = Arc::new(mem::replace(&mut journal.recent, next));
            (*pg, JournalBatch { head: journal.head(), entries: Arc::clone(&journal.committing) })
        };
        changed.map(take).collect()
    }

    pub(super) fn journals_committed(&mut self) {
        self.journals.values_mut().for_each(|journal| journal.committing = Arc::default());
    }

    /// Range and header of a collection's journal; `None` if it never had one.
    pub fn journal(&self, pg: PgId) -> Option<JournalHead> {
        self.journals.get(&pg).map(Journal::head)
    }

    /// Entries from number `from` on, in order. Ends early once they exceed `bytes` in total, but not before
    /// the first.
    pub fn journal_entries(&self, pg: PgId, from: u64, bytes: usize) -> Result<Vec<Bytes>, StoreError> {
        let Some(journal) = self.journals.get(&pg) else { return Ok(Vec::new()) };
        let mut found: Vec<Bytes> = Vec::new();
        let mut total = 0;
        let mut chunk = (0, Vec::new());
        for number in from.max(journal.range.start)..journal.range.end {
            let in_memory = journal.recent.get(number).or_else(|| journal.committing.get(number));
            let entry = match in_memory {
                Some(entry) => Bytes::copy_from_slice(entry),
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
