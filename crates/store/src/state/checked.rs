//! Blocks that were checked for a partial change, kept until that change has been merged with them.
//!
//! The OSD accepts the change because this store could read the block. A second read of the device may fail, and the
//! read cache is free to drop anything.

use bytes::Bytes;
use std::collections::BTreeMap;

/// Both ends of each of the 8,192 writes that an OSD accepts at once: 64 MiB.
const BLOCKS_MAX: usize = 16_384;

/// A block stays until it is merged or gets new content. If its change never comes, newer ones displace it.
#[derive(Debug, Default)]
pub struct CheckedBlocks {
    /// Number of the last check and content, by unit.
    blocks: BTreeMap<u64, (u64, Bytes)>,
    /// The unit of each entry of `blocks`, by that number.
    units: BTreeMap<u64, u64>,
    checks: u64,
    /// Units that a plan has merged. It may be abandoned and made again, so they stay until one is carried out.
    merged: Vec<u64>,
}

impl CheckedBlocks {
    /// Content of a block, if it is here.
    pub fn get(&self, unit: u64) -> Option<&Bytes> {
        self.blocks.get(&unit).map(|(_, content)| content)
    }

    /// Keeps a block as the newest one.
    pub fn keep(&mut self, unit: u64, content: Bytes) {
        self.forget(unit, 1);
        if self.blocks.len() == BLOCKS_MAX
            && let Some((_, oldest)) = self.units.pop_first()
        {
            self.blocks.remove(&oldest);
        }
        self.checks += 1;
        self.blocks.insert(unit, (self.checks, content));
        self.units.insert(self.checks, unit);
        debug_assert_eq!(self.blocks.len(), self.units.len());
    }

    /// Content of a block for a plan that merges a change with it.
    pub fn merge(&mut self, unit: u64) -> Option<Bytes> {
        let content = self.get(unit)?.clone();
        if !self.merged.contains(&unit) {
            self.merged.push(unit);
        }
        Some(content)
    }

    /// Drops the merged blocks, after a plan was carried out.
    #[inline]
    pub fn release_merged(&mut self) {
        while let Some(unit) = self.merged.pop() {
            self.forget(unit, 1);
        }
    }

    /// Forgets blocks that get new content.
    #[inline(always)]
    pub fn forget(&mut self, unit: u64, count: u64) {
        while !self.blocks.is_empty()
            && let Some((&unit, &(check, _))) = self.blocks.range(unit..unit + count).next()
        {
            self.blocks.remove(&unit);
            self.units.remove(&check);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTENT: Bytes = Bytes::from_static(b"content");

    #[test]
    fn a_block_outlasts_an_abandoned_plan_but_no_change() {
        let mut checked = CheckedBlocks::default();
        (1..=4).for_each(|unit| checked.keep(unit, CONTENT));
        assert_eq!([checked.merge(1), checked.merge(1)], [Some(CONTENT), Some(CONTENT)]);
        checked.release_merged();
        checked.forget(3, 5);
        assert_eq!(checked.blocks.keys().collect::<Vec<_>>(), [&2]);
        assert_eq!(checked.units.values().collect::<Vec<_>>(), [&2]);
    }

    #[test]
    fn the_block_with_the_oldest_check_makes_room() {
        let (mut checked, most) = (CheckedBlocks::default(), BLOCKS_MAX as u64);
        (0..most).chain([0, most]).for_each(|unit| checked.keep(unit, CONTENT));
        assert_eq!((0..=most).filter(|unit| checked.get(*unit).is_none()).collect::<Vec<_>>(), [1]);
    }
}
