//! Class `cairn`: the [gaps](cairn_wire::rbd::gaps) of a clone's data object.

use super::{Answer, Call, answer, nothing};
use crate::object::work::{Stop, fail};
use bytes::Bytes;
use cairn_types::SnapId;
use cairn_wire::ErrorCode;
use cairn_wire::op::{OpKind, OpRequest};
use cairn_wire::rbd::gaps::{FILL, Fill, Parts};

/// The fill with which a request begins.
pub fn fill_of(request: &OpRequest) -> Option<Box<Fill>> {
    match &request.ops.first().filter(|op| !op.fail_ok)?.kind {
        OpKind::Call { class, method, input } if &**class == "cairn" && &**method == FILL => {
            Fill::decode(input).ok().map(Box::new)
        }
        _ => None,
    }
}

pub(super) fn get(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    call.work.need()?;
    call.work.knows_gaps = true;
    answer(|out| call.work.state.gaps().encode(out))
}

pub(super) fn fill(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    // The OSD has looked only at the first operation.
    let Some(fill) = call.work.fill.take() else { return fail(ErrorCode::INVAL) };
    let (parts, is_new) = (fill.parts, !call.work.state.exists);
    let before = if is_new { Parts::all(parts.order()) } else { call.work.state.gaps() };
    if !(parts - before).is_empty() {
        return fail(ErrorCode::EXIST);
    }
    if !before.is_empty() && before.order() != parts.order() {
        return fail(ErrorCode::INVAL);
    }
    let source = fill.like.map(|like| source(call, parts, like)).transpose()?;
    let work = &mut *call.work;
    work.touch();
    if is_new && parts != before {
        // So the log has all of it as changed, and a revert cannot take gaps for zeros.
        work.truncate(1 << parts.order())?;
    }
    work.set_gaps(before - parts);
    work.filled = parts.ranges();
    for (offset, len) in parts.ranges() {
        match source {
            Some(source) => work.change.share(source, offset, len),
            // So the log has these parts as changed, even if the parent has no data there.
            None if !is_new => work.zero(offset, len)?,
            None => {}
        }
    }
    nothing()
}

/// The older clone that has the blocks of some parts.
fn source(call: &mut Call<'_, '_>, parts: Parts, like: SnapId) -> Result<SnapId, Stop> {
    let (known, own) = (call.work.version(like)?, call.work.version_at());
    let (state, size) = (&known.state, call.work.state.size);
    let is_older = state.is_of(like) && own.is_some_and(|own| known.at < own);
    let has_blocks = |(offset, len): (u64, u64)| {
        offset + len <= size.min(state.size)
            && !state.has_gap_in(offset..offset + len)
            && !state.coded().is_some_and(|coded| coded.overlaps(offset..offset + len))
    };
    if is_older && state.lost().is_empty() && parts.ranges().into_iter().all(has_blocks) {
        Ok(known.at)
    } else {
        fail(ErrorCode::CANCELED)
    }
}
