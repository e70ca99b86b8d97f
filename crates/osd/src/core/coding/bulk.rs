//! Writes with [`OpFlags::BULK`] are encoded while they hold their object. Replicas then get only the name of the new
//! generation. If anything is in the way, they get the data instead.

use super::tasks::{Outcome, Owner};
use super::work_queue::Basis;
use super::{Coding, CodingOp};
use crate::core::Osd;
use crate::core::client::Op;
use crate::object::{ObjectState, conversion};
use cairn_coding::task::{Error, Stored};
use cairn_coding::{BLOCK, BlockSet, Coded, Generation, write_shards};
use cairn_pg::{Blob, OpId};
use cairn_types::{ObjectKey, PgId};
use cairn_wire::op::{OpFlags, OpKind};

/// Milliseconds for which a PG replicates bulk writes after one has failed, so that a slow holder delays few of them.
const PAUSE_MS: u64 = 60_000;

/// It lasts until the write is committed, and keeps its shards from being taken for garbage.
#[derive(Clone, Debug)]
pub(in crate::core) struct BulkWrite {
    pgid: PgId,
    object: ObjectKey,
    basis: Basis,
    task: u64,
    /// All of its generations are above this one.
    floor: Generation,
    /// Set when the task has stored all shards.
    stored: Option<Coded>,
}

/// Offset and length of a write that can go to shards. One to an object with snapshots cannot: the two would share
/// no blocks once they are folded.
fn range(op: &Op) -> Option<(u64, u64)> {
    let [cairn_wire::op::Op { kind: OpKind::Write { offset, len: len @ 1.. }, .. }] = op.request.ops[..]
    else {
        return None;
    };
    // The change of a write over lost ranges also removes their marks.
    let before = op.view.state().filter(|before| before.lost().is_empty())?;
    let is_alone = op.request.snaps.ids.is_empty() || !before.exists();
    (op.request.flags.contains(OpFlags::BULK) && is_alone && (offset | len).is_multiple_of(BLOCK))
        .then_some((offset, len))
}

impl Coding {
    /// The generation from which on bulk writes to an object need its shards.
    pub(super) fn bulk_floor(&self, object: &ObjectKey) -> Option<Generation> {
        let floor = |op: &CodingOp| match op {
            CodingOp::Bulk(write) if write.object == *object => Some(write.floor),
            _ => None,
        };
        self.ops.values().filter_map(floor).min()
    }

    pub(super) fn has_bulk_write(&self, pgid: PgId) -> bool {
        self.ops.values().any(|op| matches!(op, CodingOp::Bulk(write) if write.pgid == pgid))
    }

    /// Either its generation is garbage now, or the one before.
    pub(super) fn end_bulk_write(&mut self, write: BulkWrite) {
        self.tasks.abort(write.task);
        if let Some(work_queue) = self.work_queues.get_mut(&write.pgid) {
            work_queue.release(write.object);
        }
    }
}

impl Osd {
    /// The id of a PG's code, if that would fold a write soon anyway. Near a full disk, writers must be throttled and
    /// refused like all others.
    pub(in crate::core) fn code_for_bulk_writes(&self, pgid: PgId) -> Option<u16> {
        let (work_queue, map) = (self.coding.work_queues.get(&pgid)?, self.maps.current()?);
        let conditions = self.conditions(map, pgid);
        let is_ready = conditions.wants_folding
            && conditions.may_change
            && !conditions.is_urgent
            && work_queue.bulk_from <= self.now.steady
            && work_queue.basis.settled.is_some()
            && self.is_work_queue_current(pgid);
        work_queue.basis.code.filter(|_| is_ready).map(|code| code.id)
    }

    /// Returns the change to order for an executed write; `None` if that is executed again once it has its shards.
    pub(in crate::core) fn divert_to_shards(
        &mut self,
        id: OpId,
        change: Blob,
        after: &mut ObjectState,
    ) -> Option<Blob> {
        let Some(range) = self.ops.get(&id).and_then(range) else { return Some(change) };
        let Some(CodingOp::Bulk(write)) = self.coding.ops.get(&id) else {
            return self.begin_bulk_write(id, range, after).is_none().then_some(change);
        };
        let stored = write.stored.clone().filter(|_| self.basis(write.pgid).as_ref() == Some(&write.basis));
        Some(stored.map_or(change, |coded| conversion::written_to_shards(after, coded, range)))
    }

    fn begin_bulk_write(&mut self, id: OpId, range: (u64, u64), after: &ObjectState) -> Option<()> {
        let op = self
            .ops
            .get(&id)
            .filter(|op| op.object.name.starts_with(self.config.fold_prefix) && after.is_foldable())?;
        let (pgid, object, blocks) = (op.pgid, op.object.clone(), BlockSet::touching(&[range]));
        let code = self
            .code_for_bulk_writes(pgid)
            .filter(|code| after.coded().is_none_or(|own| own.code == *code))?;
        let written = blocks.unpack(&op.payload).collect();
        let version = Stored {
            object: object.clone(),
            version: after.version,
            snap_seq: after.info.snap_seq,
            mtime: after.info.mtime,
            size: after.size,
            coded: after.coded.clone(),
            replicated: blocks,
            shared: BlockSet::EMPTY,
            is_foldable: true,
            image_bytes: 0,
        };
        let (basis, floor) = (self.basis(pgid)?, self.new_generation(pgid)?);
        let task = self.new_task(pgid, Owner::Bulk(id), |cx| async move {
            write_shards(&cx, code, &version, written).await.map(Outcome::Stored)
        });
        self.coding
            .ops
            .insert(id, CodingOp::Bulk(BulkWrite { pgid, object, basis, task, floor, stored: None }.into()));
        self.resume_task(task, None);
        Some(())
    }

    pub(super) fn shards_written(&mut self, id: OpId, result: Result<Outcome, Error>) {
        let Some(CodingOp::Bulk(write)) = self.coding.ops.get_mut(&id) else { return };
        if let Ok(Outcome::Stored(coded)) = result {
            write.stored = Some(coded);
        } else if let Some(work_queue) = self.coding.work_queues.get_mut(&write.pgid) {
            // A shard that was late may arrive after its removal.
            (work_queue.bulk_from, work_queue.is_unswept) = (self.now.steady.plus_ms(PAUSE_MS), true);
        }
        self.step(id);
    }
}
