//! What a change does to the space of a store beyond its own length, as far as its description tells.

use super::change::{HEADER_LEN, step};
use super::state::{INFO_XATTR, Info};
use cairn_pg::{Blob, DirtyRange};
use cairn_store::limits::{BLOCK_BYTES, SHARD_BLOCKS, SHARED_BLOCK_BYTES};
use cairn_store::{block_copy_bytes, shard_copy_bytes};
use cairn_wire::ceph::{Malformed, Reader};
use cairn_wire::op::OBJECT_LEN_MAX;
use smallvec::SmallVec;

/// Most index bytes for the runs into which a range splits those of a shard.
const SPLIT_RUN_BYTES: u64 = 128;

/// Upper bounds of what a change makes a store copy, and the kind of its steps. The same on every replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Footprint {
    /// Data bytes for blocks that the object shares with clones, and of which a part is zeroed.
    pub block_copy_bytes: u64,
    /// Index bytes for shards that the object has in common with clones, and of which a part changes.
    pub shard_copy_bytes: u64,
    /// Number of objects that get all attributes of another one: a new clone, and an object that is rolled back.
    pub clones: u64,
    /// Whether it writes, zeroes or truncates.
    pub changes_data: bool,
    /// Whether it stores anything besides the object's version and time.
    pub adds: bool,
    /// Whether the object gets blocks of a clone.
    pub takes_blocks: bool,
    /// Bytes that it writes, zeroes or cuts off.
    touched: DirtyRange,
    /// Whether it removes an attribute, replaces the object or shares blocks, which a patch cannot do.
    replaces: bool,
    /// A bit for each shard of the index whose copy is paid for.
    copied_shards: u64,
}

/// A step that changes data.
enum DataEdit {
    Write { offset: u64, end: u64 },
    Zero { offset: u64, end: u64 },
    Truncate { size: u64 },
}

/// Offset of the block with old content inside which a write begins or ends, in an object of this size.
pub(crate) fn merged_by_write(edge: u64, size: u64) -> Option<u64> {
    Some(edge - edge % BLOCK_BYTES).filter(|block| *block < edge.min(size))
}

impl Footprint {
    /// Reads a change. Steps after a malformed one do not count, since no store gets such a change.
    pub fn of(change: &Blob) -> Footprint {
        let mut from = Reader::new(change.meta.get(HEADER_LEN..).unwrap_or_default());
        let (mut footprint, mut may_share) = (Footprint::default(), true);
        while footprint.step(&mut from, &mut may_share, &mut |_| {}).is_ok() {}
        if !may_share {
            (footprint.block_copy_bytes, footprint.shard_copy_bytes, footprint.copied_shards) = (0, 0, 0);
        }
        footprint
    }

    /// Bytes in which the object differs afterwards, given its sizes; `None` if a patch cannot make up for the change.
    pub fn dirty(&self, before: u64, after: u64) -> Option<DirtyRange> {
        // The hole before such a write is not lost with it.
        let ends_object = before < after && u64::from(self.touched.end) == after;
        let resized = if ends_object { 0..0 } else { before.min(after)..before.max(after) };
        (!self.replaces).then(|| self.touched.with(resized.start, resized.end))
    }

    /// Offsets of the blocks whose old content a store must read to apply a change to an object of this size.
    pub fn merged_blocks(change: &Blob, mut size: u64) -> SmallVec<u64, 2> {
        let (mut blocks, mut old_len) = (SmallVec::new(), size);
        let mut note = |edit: DataEdit| {
            // Behind its end, an object has zeros already.
            let zeroed = |edge| merged_by_write(edge, old_len).filter(|_| edge < size);
            let (edges, new_size) = match edit {
                DataEdit::Write { offset, end } => {
                    ([offset, end].map(|edge| merged_by_write(edge, old_len)), size.max(end))
                }
                DataEdit::Zero { offset, end } => ([offset, end].map(zeroed), size),
                DataEdit::Truncate { size } => ([zeroed(size), None], size),
            };
            (size, old_len) = (new_size, old_len.min(new_size));
            blocks.extend(edges.into_iter().flatten());
        };
        let mut from = Reader::new(change.meta.get(HEADER_LEN..).unwrap_or_default());
        while Footprint::default().step(&mut from, &mut true, &mut note).is_ok() {}
        blocks.sort_unstable();
        blocks.dedup();
        blocks
    }

    fn step(
        &mut self,
        from: &mut Reader<'_>,
        may_share: &mut bool,
        note: &mut impl FnMut(DataEdit),
    ) -> Result<(), Malformed> {
        let tag = from.u8()?;
        self.replaces |= [step::REMOVE, step::REMOVE_XATTR, step::ROLL_BACK, step::SHARE].contains(&tag);
        self.takes_blocks |= [step::ROLL_BACK, step::SHARE].contains(&tag);
        let mut adds = true;
        match tag {
            step::WRITE => {
                let (offset, len) = (from.u64()?, from.u32()?.into());
                self.range(offset, Some(len), false);
                note(DataEdit::Write { offset, end: offset.saturating_add(len) });
            }
            step::ZERO => {
                let (offset, len) = (from.u64()?, from.u64()?);
                self.range(offset, Some(len), true);
                note(DataEdit::Zero { offset, end: offset.saturating_add(len) });
            }
            step::TRUNCATE => {
                let size = from.u64()?;
                self.range(size, None, true);
                note(DataEdit::Truncate { size });
            }
            step::SET_XATTR | step::REMOVE_XATTR => {
                let len = from.u16()?;
                let is_info = from.take(len.into())? == INFO_XATTR.as_bytes();
                adds = tag == step::SET_XATTR && !is_info;
                if tag == step::SET_XATTR {
                    let value = from.bytes()?;
                    // An object that was never changed after a snapshot has no clones.
                    if is_info {
                        *may_share = Info::decode(value)?.0.snap_seq > 0;
                    }
                }
            }
            step::OMAP_SET | step::OMAP_REMOVE => {
                adds = tag == step::OMAP_SET;
                let strings = u64::from(from.u32()?) * if adds { 2 } else { 1 };
                (0..strings).try_for_each(|_| from.bytes().map(drop))?;
            }
            step::OMAP_SET_HEADER => drop(from.bytes()?),
            step::PRESERVE | step::ROLL_BACK => {
                self.clones += 1;
                from.take(16)?;
                if tag == step::PRESERVE {
                    from.bytes()?;
                }
            }
            step::REMOVE => {
                adds = false;
                note(DataEdit::Truncate { size: 0 });
            }
            step::OMAP_CLEAR => adds = false,
            step::SHARE => {
                let (_clone, offset, len) = (from.u64()?, from.u64()?, from.u64()?);
                self.range(offset, Some(len), false);
                self.shard_copy_bytes += len.min(OBJECT_LEN_MAX) / BLOCK_BYTES * SHARED_BLOCK_BYTES;
            }
            step::TOUCH => {}
            _ => return Err(Malformed),
        }
        self.adds |= adds;
        Ok(())
    }

    fn range(&mut self, offset: u64, len: Option<u64>, is_zeroed: bool) {
        self.changes_data = true;
        self.touched = self.touched.with(offset, offset.saturating_add(len.unwrap_or(u64::MAX)));
        let shard = |at: u64| 1 << (at.min(OBJECT_LEN_MAX) / (SHARD_BLOCKS as u64 * BLOCK_BYTES));
        let edges = [Some(offset), len.map(|len| offset.saturating_add(len))].into_iter().flatten();
        let cut = edges.filter(|at| shard_copy_bytes(*at, None) > 0).map(shard).fold(0, |all, one| all | one);
        // Once it is copied, a shard only gets more runs, unless the object shares blocks anew.
        self.shard_copy_bytes += if cut != 0 && cut & !self.copied_shards == 0 && !self.replaces {
            SPLIT_RUN_BYTES
        } else {
            shard_copy_bytes(offset, len)
        };
        self.copied_shards |= cut;
        // The blocks of a write are counted with its data.
        self.block_copy_bytes += if is_zeroed { block_copy_bytes(offset, len) } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::super::change::{Builder, Preserve, removal};
    use super::*;
    use bytes::Bytes;
    use cairn_store::limits::SHARD_COPY_BYTES;
    use cairn_types::SnapId;

    const MIB: u64 = 1 << 20;

    fn of(snap_seq: u64, steps: impl FnOnce(&mut Builder)) -> Footprint {
        let mut change = Builder::new();
        steps(&mut change);
        change.set_xattr("", INFO_XATTR, &Info { snap_seq, ..Info::default() }.encode_with(None));
        Footprint::of(&change.finish(false, None))
    }

    #[test]
    fn a_range_costs_the_shards_and_blocks_at_its_ends() {
        let copies = |offset, len| {
            let footprint = of(1, |change| change.zero(offset, len));
            (footprint.shard_copy_bytes / SHARD_COPY_BYTES, footprint.block_copy_bytes / 4096)
        };
        assert_eq!(copies(MIB, 2 * MIB), (0, 0));
        assert_eq!(copies(MIB, 4096), (1, 0));
        assert_eq!(copies(4096, 65_536), (1, 0));
        assert_eq!(copies(4096, 2 * MIB), (2, 0));
        assert_eq!(copies(512, 512), (1, 1));
        assert_eq!(copies(MIB - 512, 1024), (2, 2));
        let truncated = of(1, |change| change.truncate(MIB + 1));
        assert_eq!((truncated.shard_copy_bytes, truncated.block_copy_bytes), (SHARD_COPY_BYTES, 4096));
    }

    #[test]
    fn many_holes_pay_once_for_the_copy_of_their_shard() {
        let footprint = of(1, |change| (0..90).for_each(|hole| change.zero(hole * 8_192, 4_096)));
        assert_eq!(footprint.shard_copy_bytes, SHARD_COPY_BYTES + 89 * SPLIT_RUN_BYTES);
    }

    #[test]
    fn only_blocks_with_old_content_that_change_in_part_are_merged() {
        let merged = |steps: &dyn Fn(&mut Builder)| {
            let mut change = Builder::new();
            steps(&mut change);
            Footprint::merged_blocks(&change.finish(false, None), 10_000).to_vec()
        };
        let write = |change: &mut Builder, offset, len| {
            change.write(offset, cairn_wire::Segment::new(offset, vec![1; len].into()).unwrap());
        };
        assert_eq!(merged(&|change| write(change, 4096, 4096)), [0; 0]);
        assert_eq!(merged(&|change| write(change, 512, 512)), [0]);
        assert_eq!(merged(&|change| write(change, 4000, 4096)), [0, 4096]);
        assert_eq!(merged(&|change| write(change, 10_000, 5_000)), [8192]);
        assert_eq!(merged(&|change| write(change, 12_300, 5)), [0; 0]);
        assert_eq!(merged(&|change| change.zero(4096, 5_904)), [0; 0]);
        assert_eq!(merged(&|change| change.zero(4096, 5_903)), [8192]);
        assert_eq!(merged(&|change| change.truncate(5_000)), [4096]);
        assert_eq!(merged(&|change| change.truncate(11_000)), [0; 0]);
        let after_removal = |change: &mut Builder| {
            change.remove(true);
            write(change, 512, 512);
        };
        assert_eq!(merged(&after_removal), [0; 0]);
    }

    #[test]
    fn an_object_without_snapshots_copies_nothing() {
        let footprint = of(0, |change| change.zero(512, MIB));
        assert_eq!(
            footprint,
            Footprint {
                changes_data: true,
                adds: true,
                touched: DirtyRange { begin: 512, end: 512 + (1 << 20) },
                ..Footprint::default()
            }
        );
    }

    #[test]
    fn steps_after_entries_and_attributes_count() {
        let entry = (Bytes::from("key"), Bytes::from("value"));
        let footprint = of(1, |change| {
            change.roll_back(SnapId(1), MIB);
            change.omap_set(std::slice::from_ref(&entry));
            change.omap_remove(std::slice::from_ref(&entry.0));
            change.omap_set_header(b"header");
            change.remove_xattr(".", "name");
            change.zero(0, 4096);
        });
        assert_eq!((footprint.clones, footprint.shard_copy_bytes), (1, SHARD_COPY_BYTES));
    }

    #[test]
    fn a_removal_adds_nothing_unless_a_clone_preserves_the_object() {
        assert!(!Footprint::of(&removal()).adds);
        assert!(!of(1, |change| change.omap_remove(&["key".into()])).adds);
        assert!(of(1, |change| change.set_xattr(".", "name", b"")).adds);
        let mut change = Builder::new();
        change.remove(true);
        let preserve = Preserve { clone: SnapId(1), len: 0, snaps: Bytes::from("list") };
        let footprint = Footprint::of(&change.finish(true, Some(&preserve)));
        assert_eq!((footprint.clones, footprint.adds), (1, true));
    }
}
