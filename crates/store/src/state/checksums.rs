//! The checksums of blocks, by their units: pages of the index's table, with newer checksums on top.
//!
//! A write only adds to the newer ones, so it never reads a page. They reach the index [as deltas](super::delta_list).

use super::delta_list::{Ahead, DeltaList};
use crate::error::StoreError;
use crate::format::deltas::{ChecksumDelta, Kind};
use crate::index::{Appended, ChecksumChanges, ChecksumPage, Index, Snapshot};
use crate::limits::CHECKSUM_PAGE_UNITS;
use rustc_hash::FxHashMap;
use std::collections::{BTreeSet, VecDeque};
use std::mem;

/// Changed checksums for which one page is folded. That reads 4 KiB and writes 8, and a page holds 24 of them in
/// memory on average.
const CHANGES_PER_FOLD: usize = 48;
/// Number of newer checksums from which a page is folded at once. Large writes reach it.
const DENSE: usize = 256;
/// Memory for a page that has newer checksums, and for each of these with its share of unused capacity, in bytes.
const UNFOLDED_BYTES: usize = 160;
const NEWER_BYTES: usize = 12;
const CACHED_BYTES: usize = size_of::<ChecksumPage>() + 128;

#[derive(Clone, Copy, Debug)]
struct Newer {
    crc: u32,
    place: u16,
    /// Whether the list has it.
    is_listed: bool,
}

/// What is in memory of one page.
#[derive(Debug, Default)]
struct Page {
    /// By ascending place.
    newer: Vec<Newer>,
    /// What the running commit folds.
    folding: Option<ChecksumChanges>,
    /// All its current checksums, if they are cached.
    all: Option<Box<ChecksumPage>>,
    /// The segment with the oldest delta of `newer`; 0 if there is none.
    segment: u64,
    is_changed: bool,
    is_referenced: bool,
}

impl Page {
    /// Returns whether the place is new in `newer`.
    #[inline(always)]
    fn set(&mut self, new: Newer) -> bool {
        if let Some(all) = &mut self.all {
            all[usize::from(new.place)] = new.crc.to_le_bytes();
        }
        if self.newer.last().is_none_or(|last| last.place < new.place) {
            self.newer.push(new);
            return true;
        }
        let at = self.newer.partition_point(|newer| newer.place < new.place);
        let is_new = self.newer[at].place != new.place;
        if is_new {
            self.newer.insert(at, new);
        } else {
            self.newer[at] = new;
        }
        is_new
    }

    #[inline]
    fn get(&mut self, place: u16) -> Option<u32> {
        if let Some(all) = &self.all {
            self.is_referenced = true;
            return Some(u32::from_le_bytes(all[usize::from(place)]));
        }
        if let Ok(at) = self.newer.binary_search_by_key(&place, |newer| newer.place) {
            return Some(self.newer[at].crc);
        }
        let folding = self.folding.as_ref()?;
        Some(folding[folding.binary_search_by_key(&place, |(place, _)| *place).ok()?].1)
    }

    fn is_empty(&self) -> bool {
        self.newer.is_empty() && self.folding.is_none() && self.all.is_none()
    }
}

#[derive(Debug, Default)]
pub struct Checksums {
    pages: FxHashMap<u64, Page>,
    /// Pages with checksums that are not listed, the oldest first, and more of them, which the next batch folds.
    changed: Vec<u64>,
    dense: Vec<u64>,
    /// Numbers of the checksums that were set and listed since the last batch was taken.
    changes: usize,
    listed: usize,
    /// Pages that need a segment of the list.
    unfolded: BTreeSet<u64>,
    /// The page from which folding continues.
    hand: u64,
    folding: Vec<u64>,
    /// Number of all newer checksums.
    newer: usize,
    /// Pages with all their checksums, in the order of eviction.
    cached: VecDeque<u64>,
    list: DeltaList,
}

fn page_of(unit: u64) -> (u64, u16) {
    (unit / CHECKSUM_PAGE_UNITS as u64, (unit % CHECKSUM_PAGE_UNITS as u64) as u16)
}

impl Checksums {
    /// Loads the deltas of the last checkpoint.
    pub fn load(index: &Index) -> Result<Self, StoreError> {
        let mut pages: FxHashMap<u64, Page> = FxHashMap::default();
        let listed = index.each_delta(Kind::Checksums, |reader| {
            let ChecksumDelta { page, checksums } = ChecksumDelta::decode(reader)?;
            if checksums.is_empty() {
                pages.remove(&page);
                return Ok(());
            }
            let page = pages.entry(page).or_default();
            for (place, crc) in checksums {
                page.set(Newer { crc, place, is_listed: true });
            }
            Ok(())
        })?;
        pages.values_mut().for_each(|page| page.segment = listed.0);
        Ok(Checksums {
            unfolded: pages.keys().copied().collect(),
            newer: pages.values().map(|page| page.newer.len()).sum(),
            list: DeltaList::loaded(listed, pages.len()),
            pages,
            ..Checksums::default()
        })
    }

    /// Sets the checksums of adjacent units.
    #[inline]
    pub fn set(&mut self, unit: u64, mut crcs: &[u32]) {
        let (mut number, mut first) = page_of(unit);
        self.changes += crcs.len();
        if let &[crc] = crcs {
            let page = Self::page_to_change(&mut self.pages, &mut self.changed, number);
            self.newer += usize::from(page.set(Newer { crc, place: first, is_listed: false }));
            return;
        }
        while !crcs.is_empty() {
            let (here, rest) = crcs.split_at(crcs.len().min(CHECKSUM_PAGE_UNITS - usize::from(first)));
            let page = Self::page_to_change(&mut self.pages, &mut self.changed, number);
            page.newer.reserve(here.len());
            for (place, &crc) in (first..).zip(here) {
                self.newer += usize::from(page.set(Newer { crc, place, is_listed: false }));
            }
            (number, first, crcs) = (number + 1, 0, rest);
        }
    }

    #[inline(always)]
    fn page_to_change<'a>(
        pages: &'a mut FxHashMap<u64, Page>,
        changed: &mut Vec<u64>,
        number: u64,
    ) -> &'a mut Page {
        let page = pages.entry(number).or_default();
        if !mem::replace(&mut page.is_changed, true) {
            changed.push(number);
        }
        page
    }

    /// The checksum of a unit, if it is in memory.
    #[inline]
    pub fn get(&mut self, unit: u64) -> Option<u32> {
        let (number, place) = page_of(unit);
        self.pages.get_mut(&number)?.get(place)
    }

    /// Reads the page of a checksum that is not in memory, and keeps it if pages may take `bound_bytes`.
    pub fn read(&mut self, unit: u64, snapshot: &Snapshot, bound_bytes: usize) -> Result<u32, StoreError> {
        let (number, place) = page_of(unit);
        let mut all = snapshot.checksums(number)?;
        self.evict(bound_bytes);
        let page = self.pages.entry(number).or_default();
        let folding = page.folding.as_deref().unwrap_or_default().iter().copied();
        for (place, crc) in folding.chain(page.newer.iter().map(|newer| (newer.place, newer.crc))) {
            all[usize::from(place)] = crc.to_le_bytes();
        }
        let crc = u32::from_le_bytes(all[usize::from(place)]);
        page.all = Some(all);
        self.cached.push_back(number);
        Ok(crc)
    }

    /// Drops cached pages beyond a bound. Those that were used since their last turn get another.
    pub fn evict(&mut self, bound_bytes: usize) {
        while self.cached_bytes() > bound_bytes
            && let Some(number) = self.cached.pop_front()
            && let Some(page) = self.pages.get_mut(&number)
        {
            if mem::take(&mut page.is_referenced) {
                self.cached.push_back(number);
                continue;
            }
            page.all = None;
            if page.is_empty() {
                self.pages.remove(&number);
            }
        }
    }

    pub fn cached_bytes(&self) -> usize {
        self.cached.len() * CACHED_BYTES
    }

    /// Memory that only folding frees, in bytes.
    pub fn unfolded_bytes(&self) -> usize {
        self.unfolded.len() * UNFOLDED_BYTES + self.newer * NEWER_BYTES
    }

    /// Number of checksums that were set since the last batch was taken.
    pub fn changes(&self) -> usize {
        self.changes
    }

    /// Lists some of the oldest changes ahead of their batch.
    pub fn list_ahead(&mut self, ahead: Ahead) {
        self.list_pages(ahead.of(self.changed.len()));
    }

    fn list_pages(&mut self, count: usize) {
        let (segment, mut new) = (self.list.open(), Vec::new());
        for number in self.changed.drain(..count) {
            let Some(page) = self.pages.get_mut(&number) else { continue };
            if page.newer.len() >= DENSE {
                self.dense.push(number);
                continue;
            }
            page.is_changed = false;
            new.clear();
            for newer in page.newer.iter_mut().filter(|newer| !newer.is_listed) {
                newer.is_listed = true;
                new.push((newer.place, newer.crc));
            }
            ChecksumDelta::encode(self.list.buffer(), number, &new);
            self.listed += new.len();
            if page.segment == 0 {
                page.segment = segment;
                self.list.hold(segment);
                self.unfolded.insert(number);
            }
        }
    }

    /// Takes the deltas and the pages to fold for a batch. The list should stay within `aim_bytes`, and what is not
    /// folded within `bound_bytes` of memory.
    pub fn take_changes(
        &mut self,
        aim_bytes: u64,
        bound_bytes: usize,
    ) -> (Appended, Vec<(u64, ChecksumChanges)>) {
        self.changes = 0;
        self.list_pages(self.changed.len());
        mem::take(&mut self.dense).into_iter().for_each(|number| self.fold(number));
        let folds = mem::take(&mut self.listed).div_ceil(CHANGES_PER_FOLD);
        let mut due = self.list.due(self.unfolded.len(), aim_bytes).max(folds);
        while (due > 0 || self.unfolded_bytes() > bound_bytes)
            && let Some(&number) = self.unfolded.range(self.hand..).next().or(self.unfolded.first())
        {
            self.fold(number);
            (self.hand, due) = (number.saturating_add(1), due.saturating_sub(1));
        }
        self.folding.sort_unstable();
        let changes = |number: &u64| Some((*number, self.pages.get(number)?.folding.clone()?));
        (self.list.finish(), self.folding.iter().filter_map(changes).collect())
    }

    fn fold(&mut self, number: u64) {
        let Some(page) = self.pages.get_mut(&number) else { return };
        let newer = mem::take(&mut page.newer);
        page.is_changed = false;
        self.newer -= newer.len();
        page.folding = Some(newer.iter().map(|newer| (newer.place, newer.crc)).collect());
        self.folding.push(number);
        if page.segment != 0 {
            self.list.release(mem::take(&mut page.segment));
            self.unfolded.remove(&number);
            // Its deltas may stay in the list for long, and would hide what later folds write.
            if !crate::Canary::FoldedDeltasCount.is_on() {
                ChecksumDelta::encode(self.list.buffer(), number, &[]);
            }
        }
    }

    /// Forgets what the index has folded.
    pub fn committed(&mut self) {
        for number in mem::take(&mut self.folding) {
            let Some(page) = self.pages.get_mut(&number) else { continue };
            page.folding = None;
            if page.is_empty() {
                self.pages.remove(&number);
            }
        }
    }
}
