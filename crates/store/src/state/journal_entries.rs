//! Entries of a journal that the index does not have yet.

use crate::format::codec::Put;
use std::ops::Range;

/// Length of the field before each entry, in bytes.
const LEN_BYTES: usize = 4;

/// Entries with their numbers, in ascending order. They share one buffer, which has them as a chunk of the index does.
#[derive(Debug, Default)]
pub struct JournalEntries {
    places: Vec<(u64, Range<usize>)>,
    /// Number of the first places that do not count any more.
    dropped: usize,
    bytes: Vec<u8>,
}

/// Entries with consecutive numbers, at least one.
#[derive(Clone, Copy)]
pub struct JournalRun<'a> {
    places: &'a [(u64, Range<usize>)],
    bytes: &'a [u8],
}

impl<'a> JournalRun<'a> {
    pub fn numbers(self) -> Range<u64> {
        self.places[0].0..self.places[0].0 + self.places.len() as u64
    }

    fn start(self) -> usize {
        self.places[0].1.start - LEN_BYTES
    }

    /// The entries, each after its length.
    pub fn encoded(self) -> &'a [u8] {
        &self.bytes[self.start()..self.places[self.places.len() - 1].1.end]
    }

    /// The first entries that fit into `most` encoded bytes, or the first alone, and the others.
    pub fn split(self, most: usize) -> (Self, Option<Self>) {
        let count = self.places.partition_point(|(_, place)| place.end - self.start() <= most);
        let (first, rest) = self.places.split_at(count.max(1));
        (
            JournalRun { places: first, ..self },
            (!rest.is_empty()).then_some(JournalRun { places: rest, ..self }),
        )
    }
}

impl JournalEntries {
    /// None, with memory for as many. Growing would copy them several times.
    pub(super) fn successor(&self) -> JournalEntries {
        let (places, bytes) = (Vec::with_capacity(self.places.len()), Vec::with_capacity(self.bytes.len()));
        JournalEntries { places, dropped: 0, bytes }
    }

    fn places(&self) -> &[(u64, Range<usize>)] {
        &self.places[self.dropped..]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.places().iter().map(|(number, place)| (*number, &self.bytes[place.clone()]))
    }

    pub fn runs(&self) -> impl Iterator<Item = JournalRun<'_>> {
        let runs = self.places().chunk_by(|one, next| one.0 + 1 == next.0);
        runs.map(|places| JournalRun { places, bytes: &self.bytes })
    }

    pub(super) fn get(&self, number: u64) -> Option<&[u8]> {
        let at = self.places().binary_search_by_key(&number, |(number, _)| *number).ok()?;
        Some(&self.bytes[self.places()[at].1.clone()])
    }

    /// Whether this number follows that of the last entry.
    #[inline]
    pub(super) fn is_next(&self, number: u64) -> bool {
        self.places.last().is_some_and(|(last, _)| last + 1 == number)
    }

    /// Adds an entry after all others.
    #[inline(always)]
    pub(super) fn push(&mut self, number: u64, entry: &[u8]) {
        let start = self.bytes.len() + LEN_BYTES;
        self.bytes.put_bytes(entry);
        self.places.push((number, start..start + entry.len()));
    }

    pub(super) fn drop_before(&mut self, first: u64) {
        self.dropped += self.places().partition_point(|(number, _)| *number < first);
        if self.places().first().is_none_or(|(_, place)| place.start - LEN_BYTES > self.bytes.len() / 2) {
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
        assert!(entries.bytes.len() <= 2 * 10 * (LEN_BYTES + 8));
    }
    assert!(entries.iter().map(|(number, _)| number).eq(990..1_000));
    assert_eq!((entries.get(989), entries.get(995)), (None, Some(&995_u64.to_le_bytes()[..])));
}
