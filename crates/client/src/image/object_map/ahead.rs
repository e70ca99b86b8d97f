//! Marks ahead of writes. Each change of the stored map is a replicated write for which a guest's write waits, so an
//! owner that needs many marks stores them for whole groups of objects. Its map in memory stays exact.

use std::collections::BTreeSet;
use std::ops::Range;

/// Changes of the map without marks ahead. A few writes leave an exact map, which need not be written again.
const EXACT_UPDATES: u32 = 8;
/// A group has 2 GiB in objects of 4 MiB. After a crash, the map names at most that much too many for each change.
const GROUP_OBJECTS: u64 = 512;

#[derive(Debug, Default)]
pub struct Ahead {
    /// Changes of the stored map since it was last exact.
    updates: u32,
    /// First objects of the groups that the stored map has as changed, as far as they are within `objects`.
    groups: BTreeSet<u64>,
    /// Size of the map when the groups were marked.
    objects: u64,
    /// Whether the stored map may have marks that the one in memory lacks.
    pub has_surplus: bool,
}

impl Ahead {
    /// Returns whether the stored map has all these objects as changed.
    pub fn covers(&self, objects: &Range<u64>) -> bool {
        objects.end <= self.objects && groups_of(objects).all(|first| self.groups.contains(&first))
    }

    /// Counts a change of the stored map, and returns whether it is to mark whole groups.
    pub fn begin_update(&mut self) -> bool {
        self.updates = self.updates.saturating_add(1);
        self.has_surplus |= self.updates > EXACT_UPDATES;
        self.updates > EXACT_UPDATES
    }

    /// Notes that the groups of these objects were stored in a map of `map_objects`.
    pub fn add(&mut self, objects: &Range<u64>, map_objects: u64) {
        if std::mem::replace(&mut self.objects, map_objects) != map_objects {
            self.groups.clear();
        }
        self.groups.extend(groups_of(objects));
    }

    /// Must be called before a request that may remove marks from the stored map.
    pub fn forget(&mut self) {
        if !crate::Canary::AheadOutlivesMap.is_on() {
            self.groups.clear();
        }
        self.updates = 0;
    }
}

fn groups_of(objects: &Range<u64>) -> impl Iterator<Item = u64> {
    (objects.start / GROUP_OBJECTS * GROUP_OBJECTS..objects.end).step_by(GROUP_OBJECTS as usize)
}

/// Widens a range to whole groups, within a map of `map_objects`.
pub fn widened(objects: &Range<u64>, map_objects: u64) -> Range<u64> {
    let end = objects.end.next_multiple_of(GROUP_OBJECTS).min(map_objects).max(objects.end);
    objects.start / GROUP_OBJECTS * GROUP_OBJECTS..end
}
