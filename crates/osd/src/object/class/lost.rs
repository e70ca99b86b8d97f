//! Class `cairn`: the lost ranges of an object, so that a clone can inherit them from its parent.

use super::{Answer, Call, Method, answer, nothing, reads, writes};
use crate::object::work::fail;
use bytes::Bytes;
use cairn_wire::ErrorCode;
use cairn_wire::ceph::Reader;

pub const METHODS: &[Method] = &[reads("lost_get", get), writes("lost_set", set)];

fn get(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    call.work.need()?;
    let lost = call.work.lost();
    answer(|out| {
        out.u32(lost.len() as u32);
        lost.iter().for_each(|(offset, len)| _ = out.u64(*offset).u64(*len));
    })
}

/// Only for an object that the same request has created, so that no stored data becomes unreadable.
fn set(call: &mut Call<'_, '_>, input: &Bytes) -> Answer {
    call.work.need()?;
    let mut from = Reader::new(input);
    let count = from.count(16)?;
    if call.work.existed() || count == 0 || !call.work.state.has_room_for_lost(count) {
        return fail(ErrorCode::INVAL);
    }
    let (mut lost, mut end) = (Vec::new(), 0);
    for _ in 0..count {
        let (offset, len) = (from.u64()?, from.u64()?);
        if offset < end || len == 0 {
            return fail(ErrorCode::INVAL);
        }
        end = offset.saturating_add(len);
        lost.push((offset, len));
    }
    call.work.set_lost(lost, end)?;
    nothing()
}
