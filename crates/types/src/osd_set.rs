//! The up set or the acting set of a placement group.

use crate::OsdId;
use serde::{Deserialize, Serialize};
use std::ops::Deref;

/// OSDs in order, each at a position. It dereferences to the OSDs alone.
///
/// A position without an OSD is a hole. Replicated pools have none, since any copy can take any place. With erasure
/// coding the position says which shard an OSD has, so two sets differ if their holes do.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OsdSet {
    osds: Vec<OsdId>,
    /// Positions without an OSD, ascending.
    holes: Vec<u32>,
}

impl OsdSet {
    /// Creates a set from what is at each position.
    pub fn with_holes(positions: impl IntoIterator<Item = Option<OsdId>>) -> OsdSet {
        let mut set = OsdSet::default();
        for (position, osd) in (0..).zip(positions) {
            match osd {
                Some(osd) => set.osds.push(osd),
                None => set.holes.push(position),
            }
        }
        set
    }

    /// What is at each position.
    pub fn positions(&self) -> impl Iterator<Item = Option<OsdId>> {
        let mut osds = self.osds.iter().copied();
        let positions = (0..).take(self.osds.len() + self.holes.len());
        positions.map(move |position| if self.holes.contains(&position) { None } else { osds.next() })
    }
}

impl Deref for OsdSet {
    type Target = [OsdId];

    fn deref(&self) -> &[OsdId] {
        &self.osds
    }
}

impl From<Vec<OsdId>> for OsdSet {
    fn from(osds: Vec<OsdId>) -> OsdSet {
        OsdSet { osds, holes: Vec::new() }
    }
}

impl FromIterator<OsdId> for OsdSet {
    fn from_iter<I: IntoIterator<Item = OsdId>>(osds: I) -> OsdSet {
        Vec::from_iter(osds).into()
    }
}

impl IntoIterator for OsdSet {
    type Item = OsdId;
    type IntoIter = std::vec::IntoIter<OsdId>;

    fn into_iter(self) -> Self::IntoIter {
        self.osds.into_iter()
    }
}

impl<'a> IntoIterator for &'a OsdSet {
    type Item = &'a OsdId;
    type IntoIter = std::slice::Iter<'a, OsdId>;

    fn into_iter(self) -> Self::IntoIter {
        self.osds.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn osds_keep_their_positions_beside_holes() {
        let (one, two) = (Some(OsdId(1)), Some(OsdId(2)));
        let all = [vec![one, two], vec![None, one, two], vec![one, None, two], vec![one, two, None]];
        let sets = all.clone().map(OsdSet::with_holes);
        for (set, positions) in sets.iter().zip(all) {
            assert_eq!(set[..], [OsdId(1), OsdId(2)]);
            assert_eq!(set.positions().collect::<Vec<_>>(), positions);
            assert_eq!(sets.iter().filter(|other| *other == set).count(), 1);
        }
    }
}
