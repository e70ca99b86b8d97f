//! Entries of a journal that the index does not have yet.

use std::collections::VecDeque;
use std::ops::Range;

/// Entries with their numbers, in ascending order. They share one buffer.
#[derive(Debug, Default)]
pub struct JournalEntries {
    places: VecDeque<(u64, Range<usize>)>,
    bytes: Vec<u8>,
}

impl JournalEntries {
    pub fn iter(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.places.iter().map(|(number, place)| (*number, &self.bytes[place.clone()]))
    }

    pub(super) fn get(&self, number: u64) -> Option<&[u8]> {
        let at = self.places.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        Some(&self.bytes[self.places[at].1.clone()])
    }

    /// Whether this number follows that of the last entry.
    #[inline]
    pub(super) fn is_next(&self, number: u64) -> bool {
        self.places.back().is_some_and(|(last, _)| last + 1 == number)
    }

    /// Adds an entry after all others.
    #[inline]
    pub(super) fn push(&mut self, number: u64, entry: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(entry);
        self.places.push_back((number, start..start + entry.len()));
    }

    pub(super) fn drop_before(&mut self, first: u64) {
        while self.places.pop_front_if(|(number, _)| *number < first).is_some() {}
        if self.places.front().is_none_or(|(_, place)| place.start > self.bytes.len() / 2) {
            *self = self.iter().collect();
        }
    }
}

impl<'a> FromIterator<(u64, &'a [u8])> for JournalEntries {
    fn from_iter<I: IntoIterator<Item = (u64, &'a [u8])>>(entries: I) -> Self {
        let mut all = JournalEntries::default();
        entries.into_iter().for_each(|(number, entry)| all.push(number, entry));
        all
    }
}

#[test]
fn dropped_entries_give_their_memory_back() {
    let mut entries = JournalEntries::default();
    for number in 0..1_000_u64 {
        entries.push(number, &number.to_le_bytes());
        entries.drop_before(number.saturating_sub(9));
        assert!(entries.bytes.len() <= 2 * 10 * 8);
    }
    assert!(entries.iter().map(|(number, _)| number).eq(990..1_000));
    assert_eq!((entries.get(989), entries.get(995)), (None, Some(&995_u64.to_le_bytes()[..])));
}
