//! A fast-path read: one range of an object's head.

use crate::core::client::{Answer, Op, Remembered};
use crate::core::execute::Asked;
use crate::core::{Osd, Query};
use crate::object::{ObjectState, ReadNeeded};
use cairn_pg::{ClientOp, OpId};
use cairn_store::ReadData;
use cairn_types::{PgId, SnapId};
use cairn_wire::op::{OpKind, OpOutput, OpResult};
use cairn_wire::{BLOCK_LEN, ErrorCode, Segment};

/// Offset and length of the data that a fast-path read returns.
fn range(op: &Op, state: &ObjectState) -> Option<(u64, u64)> {
    let [cairn_wire::op::Op { kind: OpKind::Read { offset, len }, .. }] = op.request.ops[..] else {
        return None;
    };
    let len = len.min(state.size().saturating_sub(offset));
    let is_plain = op.request.object.snap == SnapId::HEAD
        && op.payload.is_empty()
        && state.lost().is_empty()
        && state.gaps.touching(offset..offset + len) == 0
        && !state.coded().is_some_and(|coded| coded.overlaps(offset..offset + len));
    (is_plain && len > 0 && !op.follows_refused).then_some((offset, len))
}

impl Osd {
    pub(super) fn start_fast_read(
        &mut self,
        pgid: PgId,
        ordered: &ClientOp,
        is_for_replica: bool,
    ) -> Option<()> {
        self.may_take_fast_path().then_some(())?;
        let (op, group) = (self.ops.get_mut(&ordered.id)?, self.pgs.get_mut(&pgid)?);
        let state = self.cache.get(pgid, &op.object)?;
        let (offset, len) = range(op, state)?;
        if ordered.reach.is_none() || !group.pg.begin_fast_read(self.now, ordered, is_for_replica) {
            return None;
        }
        op.reach = ordered.reach;
        let needed = [ReadNeeded::Data { offset, len }].into();
        let query = Query::Reads { object: op.object.clone(), needed };
        let asked = Asked::FastRead {
            op: ordered.id,
            offset,
            len,
            size: state.size(),
            version: state.version,
            user_version: state.info().user_version,
        };
        self.ask(pgid, query, asked);
        Some(())
    }

    /// Answers a fast-path read that has got whole blocks from the store.
    pub(in crate::core) fn end_fast_read(
        &mut self,
        id: OpId,
        (offset, len): (u64, u64),
        user_version: u64,
        read: &ReadData,
    ) -> Option<()> {
        (self.may_take_fast_path()
            && offset.is_multiple_of(BLOCK_LEN as u64)
            && read.data.len() as u64 == len)
            .then_some(())?;
        let op = self.ops.get(&id).filter(|op| !op.follows_refused)?;
        let (pgid, data) = (op.pgid, Segment::of_blocks(read.data.clone(), &read.checksums)?.into());
        if op.sender.is_blocklisted(self.maps.current()?)
            || !self.pgs.get_mut(&pgid)?.pg.end_fast_read(self.now, id)
        {
            return None;
        }
        let code = ErrorCode::OK;
        let results = vec![OpResult { code, output: OpOutput::Data { len } }].into();
        let (op, answer) =
            (self.unregister(id)?, Answer { remembered: Remembered { code, user_version, results }, data });
        self.count(&op, &answer);
        self.answer(&op, answer);
        self.end_backoffs(pgid);
        Some(())
    }
}
