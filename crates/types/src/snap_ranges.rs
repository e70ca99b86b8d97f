//! Sets of snapshot numbers.

use crate::SnapId;
use serde::{Deserialize, Serialize};

/// Set of snapshot numbers, stored as ranges. Numbers are assigned in order and most are removed after some
/// time, so the removed ones of a pool have at most one range more than there are snapshots.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SnapRanges {
    /// First and last number of each range, ascending. No two ranges touch.
    ranges: Vec<(SnapId, SnapId)>,
}

impl SnapRanges {
    /// Returns whether the set has no numbers.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Number of snapshots in the set.
    pub fn count(&self) -> u64 {
        self.ranges.iter().map(|(first, last)| last.0 - first.0 + 1).sum()
    }

    /// Returns whether the set has this number.
    pub fn contains(&self, snap: SnapId) -> bool {
        self.range_of(snap).is_some()
    }

    /// Numbers that `other` lacks, ascending. It skips the ranges of `other`, however long they are.
    pub fn beyond(&self, other: &SnapRanges) -> impl Iterator<Item = SnapId> {
        self.ranges.iter().flat_map(move |&(first, last)| {
            let lacking_from = move |snap: SnapId| match other.range_of(snap) {
                Some((_, end)) => end.0.checked_add(1).map(SnapId),
                None => Some(snap),
            };
            let next = move |snap: &SnapId| lacking_from(SnapId(snap.0.checked_add(1)?));
            std::iter::successors(lacking_from(first), next).take_while(move |snap| *snap <= last)
        })
    }

    fn range_of(&self, snap: SnapId) -> Option<(SnapId, SnapId)> {
        let next = self.ranges.partition_point(|(first, _)| *first <= snap);
        next.checked_sub(1).map(|at| self.ranges[at]).filter(|(_, last)| *last >= snap)
    }

    /// Adds a number. Returns whether it is new.
    pub fn insert(&mut self, snap: SnapId) -> bool {
        if self.contains(snap) {
            return false;
        }
        let next = self.ranges.partition_point(|(first, _)| *first <= snap);
        let joins_next = self.ranges.get(next).is_some_and(|(first, _)| first.0 == snap.0 + 1);
        let before = next.checked_sub(1).filter(|at| self.ranges[*at].1.0 + 1 == snap.0);
        match (before, joins_next) {
            (Some(at), true) => {
                self.ranges[at].1 = self.ranges[next].1;
                self.ranges.remove(next);
            }
            (Some(at), false) => self.ranges[at].1 = snap,
            (None, true) => self.ranges[next].0 = snap,
            (None, false) => self.ranges.insert(next, (snap, snap)),
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn ranges_equal_a_set_of_numbers() {
        let (mut ranges, mut model) = (SnapRanges::default(), BTreeSet::new());
        // A step that shares no factor with the modulus reaches every number once.
        for step in 0..101_u64 {
            let snap = SnapId(1 + step * 37 % 101);
            assert!(ranges.insert(snap) && !ranges.insert(snap));
            model.insert(snap);
            assert_eq!(ranges.count(), model.len() as u64);
            assert!((0..=102).map(SnapId).all(|snap| ranges.contains(snap) == model.contains(&snap)));
            let gaps = (1..=101).filter(|n| model.contains(&SnapId(*n)) && !model.contains(&SnapId(n + 1)));
            assert_eq!(ranges.ranges.len(), gaps.count());
        }
    }
}
