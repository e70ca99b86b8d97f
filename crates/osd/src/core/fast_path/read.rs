//! A fast-path read: one range of an object's head or of a snapshot, from the store or from shards.

use crate::core::client::{Answer, Op, Remembered};
use crate::core::execute::Asked;
use crate::core::{Osd, Query};
use crate::object::{ObjectState, ReadNeeded};
use cairn_pg::{ClientOp, OpId};
use cairn_store::ReadData;
use cairn_types::{OsdMap, PgId, SnapId};
use cairn_wire::op::{OpKind, OpOutput, OpResult};
use cairn_wire::{BLOCK_LEN, ErrorCode, Payload, Segment};

/// Offset and length of the data that a fast-path read returns.
fn range(op: &Op, state: &ObjectState) -> Option<(u64, u64)> {
    let [cairn_wire::op::Op { kind: OpKind::Read { offset, len }, .. }] = op.request.ops[..] else {
        return None;
    };
    let len = len.min(state.size().saturating_sub(offset));
    let is_plain = state.is_of(op.request.object.snap)
        && op.payload.is_empty()
        && state.lost().is_empty()
        && !state.has_gap_in(offset..offset + len);
    (is_plain && len > 0 && !op.follows_refused).then_some((offset, len))
}

/// Whether the map still lets the client read this version.
fn is_allowed(op: &Op, map: &OsdMap) -> bool {
    let snap = op.request.object.snap;
    let is_removed = || map.pools.get(&op.pgid.pool).is_none_or(|pool| pool.removed_snaps.contains(snap));
    !op.sender.is_blocklisted(map) && (snap == SnapId::HEAD || !is_removed())
}

fn answer(len: u64, user_version: u64, data: Payload) -> Answer {
    let code = ErrorCode::OK;
    let results = vec![OpResult { code, output: OpOutput::Data { len } }].into();
    Answer { remembered: Remembered { code, user_version, results }, data }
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
        let snap = op.request.object.snap;
        if snap != SnapId::HEAD
            && (group.has_unstable_version(&op.object) || !is_allowed(op, self.maps.current()?))
        {
            return None;
        }
        let (object, state) = self.cache.version(pgid, &op.object, snap)?;
        let ((offset, len), user_version) = (range(op, state)?, state.info().user_version);
        if let Some(coded) = state.coded.as_ref().filter(|coded| coded.overlaps(offset..offset + len)) {
            if !coded.covers(offset..offset + len)
                || !group.pg.passes_fast_read(self.now, ordered, is_for_replica)
            {
                return None;
            }
            op.answer = Some(answer(len, user_version, Payload::none()));
            let coded = coded.clone();
            self.read_from_shards(ordered.id, coded, offset, len);
            self.end_backoffs(pgid);
            return Some(());
        }
        let has_reach = ordered.reach.is_some() || snap != SnapId::HEAD;
        if !has_reach || !group.pg.begin_fast_read(self.now, ordered, is_for_replica) {
            return None;
        }
        op.reach = ordered.reach;
        let query =
            Query::Reads { object: object.clone(), needed: [ReadNeeded::Data { offset, len }].into() };
        let (at, size, version) = (object.snap, state.size(), state.version);
        self.ask(
            pgid,
            query,
            Asked::FastRead { op: ordered.id, offset, len, at, size, version, user_version },
        );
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
        if !is_allowed(op, self.maps.current()?) || !self.pgs.get_mut(&pgid)?.pg.end_fast_read(self.now, id) {
            return None;
        }
        let (op, answer) = (self.unregister(id)?, answer(len, user_version, data));
        self.count(&op, &answer);
        self.answer(&op, answer);
        self.end_backoffs(pgid);
        Some(())
    }
}
