//! Looks up what a transaction will need, so that it is in memory then. These lookups change nothing, and may be
//! given up; a mutation that is half applied may not.

use super::{State, shards_of};
use crate::error::{ReadError, StoreError};
use crate::format::mutation::Mutation;
use crate::format::values::Slot;
use crate::index::Stored;
use crate::limits::BLOCK_BYTES;
use crate::txn::{Edit, Op, Transaction};
use cairn_types::{ObjectId, PgId};

impl State {
    /// Looks up what planning a transaction will probably need.
    pub fn prefetch(&mut self, transaction: &Transaction) -> Result<(), ReadError> {
        for op in &transaction.ops {
            let Op::Object(pg, object, edits) = op else { continue };
            self.find_head(&self.key_buf(*pg, object))?;
            for edit in edits {
                let (object, offset, len) = match edit {
                    Edit::Write { offset, data, .. } => (object, *offset, data.len() as u64),
                    Edit::Zero { offset, len } => (object, *offset, *len),
                    Edit::Truncate { size } => (object, *size, u64::MAX),
                    Edit::Remove => (object, 0, u64::MAX),
                    Edit::Clone { source } => (source, 0, u64::MAX),
                    Edit::CloneRange { source, source_offset, len, .. } => (source, *source_offset, *len),
                    _ => continue,
                };
                self.prefetch_range(*pg, object, offset, offset.saturating_add(len))?;
            }
        }
        Ok(())
    }

    fn prefetch_range(
        &mut self,
        pg: PgId,
        object: &ObjectId,
        offset: u64,
        end: u64,
    ) -> Result<(), ReadError> {
        let (_, Some(head)) = self.find_head(&self.key_buf(pg, object))? else { return Ok(()) };
        let (first, size) = (offset / BLOCK_BYTES, head.size.next_multiple_of(BLOCK_BYTES));
        self.prefetch_blocks(head.nid, first, end.min(size).div_ceil(BLOCK_BYTES).saturating_sub(first))?;
        for edge in [offset, end].into_iter().filter(|edge| *edge < size && !edge.is_multiple_of(BLOCK_BYTES))
        {
            let slot = self.slot(head.nid, edge / BLOCK_BYTES)?;
            self.read_block(slot, || (object.to_string().into(), edge))?;
        }
        Ok(())
    }

    /// Looks up what applying a mutation needs beyond its planning.
    pub(super) fn prefetch_mutation(&mut self, mutation: &Mutation) -> Result<(), StoreError> {
        match *mutation {
            Mutation::Map { nid, block, ref crcs, .. } => self.prefetch_blocks(nid, block, crcs.len() as u64),
            Mutation::Unmap { nid, block, count } => self.prefetch_blocks(nid, block, count),
            Mutation::Share { from_nid, from_block, nid, block, count } => {
                self.prefetch_blocks(from_nid, from_block, count)?;
                self.prefetch_blocks(nid, block, count)
            }
            _ => Ok(()),
        }
    }

    /// Looks up the shards of blocks, and the reference counts that change with them.
    fn prefetch_blocks(&mut self, nid: u64, block: u64, count: u64) -> Result<(), StoreError> {
        for (number, places) in shards_of(block, count) {
            let refs = |state: &State, slot: Slot| {
                if slot.shared { state.refs(slot.unit).map(drop) } else { Ok(()) }
            };
            match self.stored((nid, number))?.as_deref() {
                Some(Stored::Extents(extents)) if extents.has_shared() => {
                    places.into_iter().try_for_each(|place| refs(self, extents.slot(place)))?;
                }
                None | Some(Stored::Extents(_)) => {}
                Some(Stored::Whole(shard)) => {
                    let changing = match self.is_common(shard)? {
                        true if places.len() == shard.slots.len() => &[],
                        true => &shard.slots[..],
                        false => &shard.slots[places],
                    };
                    changing.iter().try_for_each(|slot| refs(self, *slot))?;
                }
                Some(Stored::Member(member)) => {
                    let family = self.family(member.family)?;
                    let mut changing = family.blocks_of(*member, places).filter(|block| !block.is_joint());
                    changing.try_for_each(|block| refs(self, block.reference()))?;
                }
            }
        }
        Ok(())
    }
}
