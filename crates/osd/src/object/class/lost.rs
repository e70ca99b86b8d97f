//! Class `cairn`: the lost ranges of an object, so that a clone can inherit them from its parent.

use super::{Answer, Call, answer, nothing};
use crate::object::work::{FBIG, fail};
use bytes::Bytes;
use cairn_types::union;
use cairn_wire::ErrorCode;
use cairn_wire::ceph::Reader;
use cairn_wire::op::OBJECT_LEN_MAX;

pub(super) fn get(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    call.work.need()?;
    let lost = call.work.lost();
    answer(|out| {
        out.u32(lost.len() as u32);
        lost.iter().for_each(|(offset, len)| _ = out.u64(*offset).u64(*len));
    })
}

/// Only where the same request has created the object or filled a gap, so that no stored data becomes unreadable.
pub(super) fn set(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    call.work.need()?;
    let mut from = Reader::new(input);
    let count = from.count(16)?;
    if count == 0 || !call.work.state.has_room_for_lost(count + call.work.lost().len()) {
        return fail(ErrorCode::INVAL);
    }
    let (mut lost, mut end) = (Vec::new(), 0);
    for _ in 0..count {
        let (offset, len) = (from.u64()?, from.u64()?);
        if offset < end || len == 0 || call.work.existed() && !call.work.has_filled(offset, len) {
            return fail(ErrorCode::INVAL);
        }
        end = offset.saturating_add(len);
        lost.push((offset, len));
    }
    if end > OBJECT_LEN_MAX {
        return fail(FBIG);
    }
    let lost = if call.work.existed() { union(call.work.lost(), &lost) } else { lost };
    call.work.set_lost(lost, end)?;
    nothing()
}
