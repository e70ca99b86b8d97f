//! Class `cairn`: the [gaps](cairn_wire::rbd::gaps) of a clone's data object.

use super::{Answer, Call, answer, nothing};
use crate::object::work::{Stop, fail};
use bytes::Bytes;
use cairn_types::SnapId;
use cairn_wire::ErrorCode;
use cairn_wire::op::{OpKind, OpRequest};
use cairn_wire::rbd::gaps::{FILL, Fill, Parts};

/// The fill with which a request begins.
pub fn fill_of(request: &OpRequest) -> Option<Fill> {
    match &request.ops.first().filter(|op| !op.fail_ok)?.kind {
        OpKind::Call { class, method, input } if &**class == "cairn" && &**method == FILL => {
            Fill::decode(input).ok()
        }
        _ => None,
    }
}

pub(super) fn get(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    call.work.need()?;
    call.work.knows_gaps = true;
    answer(|out| call.work.state.gaps.encode(out))
}

pub(super) fn fill(call: &mut Call<'_, '_>, _: &Bytes) -> Answer {
    // The OSD has looked only at the first operation.
    let Some(Fill { parts, shared, like }) = call.work.fill.take() else { return fail(ErrorCode::INVAL) };
    let is_new = !call.work.state.exists;
    let before = if is_new { Parts::all(parts.order) } else { call.work.state.gaps };
    if parts.mask & !before.mask != 0 {
        return fail(ErrorCode::EXIST);
    }
    if before.mask != 0 && before.order != parts.order {
        return fail(ErrorCode::INVAL);
    }
    let source = if shared == 0 { None } else { Some(source(call, parts.with(shared), like)?) };
    let work = &mut *call.work;
    work.touch();
    if is_new && parts != before {
        // So the log has all of it as changed, and a revert cannot take gaps for zeros.
        work.truncate(1 << parts.order)?;
    }
    work.set_gaps(before.with(before.mask & !parts.mask));
    work.filled = parts;
    // The same for these parts, even if the parent has no data there.
    for (offset, len) in parts.with(if is_new { 0 } else { parts.mask & !shared }).ranges() {
        work.zero(offset, len)?;
    }
    if let Some(source) = source {
        parts
            .with(shared)
            .ranges()
            .into_iter()
            .for_each(|(offset, len)| work.change.share(source, offset, len));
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
            && state.gaps.touching(offset..offset + len) == 0
            && !state.coded().is_some_and(|coded| coded.overlaps(offset..offset + len))
    };
    if is_older && state.lost().is_empty() && parts.ranges().into_iter().all(has_blocks) {
        Ok(known.at)
    } else {
        fail(ErrorCode::CANCELED)
    }
}
