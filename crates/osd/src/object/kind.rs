//! Classification of requests for ordering, and checks of their limits.

use super::bounds::{NAMETOOLONG, at_most, omap_key, omap_position, omap_value, xattr, xattr_name};
use super::class;
use cairn_pg::OpKind as Kind;
use cairn_types::SnapId;
use cairn_wire::ErrorCode;
use cairn_wire::op::{
    CALL_LEN_MAX, CEPH_OPS_MAX, OBJECT_NAME_LEN_MAX, OPS_MAX, Op, OpKind, OpRequest, SnapContext, WatchAction,
};

/// Largest number of snapshots in a request. The monitors allow as many in a pool.
const SNAPS_MAX: usize = 16_384;

/// Kind of a request, which determines how it may be ordered. A blind write changes the object and returns
/// nothing of it, so it may follow an unfinished write at once. For a class call, the method's registration
/// tells whether it writes.
///
/// # Errors
/// INVAL, NAMETOOLONG (-36) or OVERFLOW if the request is empty or exceeds a limit. OPNOTSUPP for an unknown
/// class or method. ROFS for a change of the object as it was at a snapshot, unless it fills gaps.
#[inline]
pub fn kind_of(request: &OpRequest) -> Result<Kind, ErrorCode> {
    let object = &request.object;
    let ops_max = if request.request.is_of_ceph() { CEPH_OPS_MAX } else { OPS_MAX };
    if request.ops.is_empty() || request.ops.len() > ops_max {
        return Err(ErrorCode::INVAL);
    }
    if [&object.name, &object.namespace, &object.key].iter().any(|name| name.len() > OBJECT_NAME_LEN_MAX) {
        return Err(NAMETOOLONG);
    }
    // Nearly all requests are one of these.
    match request.ops[..] {
        [Op { kind: OpKind::Read { .. }, .. }] if object.snap != SnapId(0) => Ok(Kind::Read),
        [Op { kind: OpKind::Write { .. }, .. }]
            if object.snap == SnapId::HEAD && is_right(&request.snaps) =>
        {
            Ok(Kind::Write)
        }
        _ => kind_of_operations(request),
    }
}

#[inline(never)]
fn kind_of_operations(request: &OpRequest) -> Result<Kind, ErrorCode> {
    let object = &request.object;
    let (mut reads, mut writes) = (false, false);
    let fill = class::fill_of(request);
    for (at, op) in request.ops.iter().enumerate() {
        check(&op.kind, request.ops.len())?;
        let (reads_too, writes_too) = needs(&op.kind)?;
        // Clones guard each write so. A guard needs only the object's state, and its answer is logged behind the
        // changes that it has seen.
        let is_guard =
            at == 0 && (op.kind == OpKind::Stat || fill.as_ref().is_some_and(|fill| fill.like.is_none()));
        reads |= reads_too && !is_guard;
        writes |= writes_too;
    }
    if matches!(request.ops[0].kind, OpKind::Diff { since } if since >= object.snap) {
        return Err(ErrorCode::INVAL);
    }
    if object.snap != SnapId::HEAD {
        let is_filling = |op: &Op| match &op.kind {
            OpKind::Call { class, method, .. } => (&**class, &**method) == ("cairn", "lost_set"),
            kind => matches!(kind, OpKind::Write { .. }),
        };
        if writes
            && !(fill.is_some() && request.snaps.ids.is_empty() && request.ops[1..].iter().all(is_filling))
        {
            return Err(ErrorCode::ROFS);
        }
        reads = true;
        let is_of_head =
            |op: &Op| matches!(op.kind, OpKind::Watch { .. } | OpKind::Notify { .. } | OpKind::ListSnaps);
        if object.snap == SnapId(0) || request.ops.iter().any(is_of_head) {
            return Err(ErrorCode::INVAL);
        }
    }
    if writes && !is_right(&request.snaps) {
        return Err(ErrorCode::INVAL);
    }
    Ok(match (reads, writes) {
        (_, false) => Kind::Read,
        (false, true) => Kind::Write,
        (true, true) => Kind::ReadWrite,
    })
}

fn is_right(snaps: &SnapContext) -> bool {
    let ids = &snaps.ids;
    ids.len() <= SNAPS_MAX
        && ids.is_sorted_by(|newer, older| newer > older)
        && ids.first().is_none_or(|newest| newest.0 <= snaps.seq)
        && ids.last().is_none_or(|oldest| oldest.0 > snaps.since)
        && snaps.seq < SnapId::HEAD.0
}

/// Returns whether an operation's answer depends on the object, and whether the operation changes it.
fn needs(op: &OpKind) -> Result<(bool, bool), ErrorCode> {
    Ok(match op {
        OpKind::Stat
        | OpKind::Read { .. }
        | OpKind::SparseRead { .. }
        | OpKind::CompareExtent { .. }
        | OpKind::AssertVersion { .. }
        | OpKind::GetXattr { .. }
        | OpKind::GetXattrs
        | OpKind::CompareXattr { .. }
        | OpKind::OmapGetKeys { .. }
        | OpKind::OmapGetVals { .. }
        | OpKind::OmapGetValsByKeys { .. }
        | OpKind::OmapGetHeader
        | OpKind::OmapCompare { .. }
        | OpKind::Notify { .. }
        | OpKind::ListWatchers
        | OpKind::ListObjects { .. }
        | OpKind::ListUnfound { .. }
        | OpKind::Scrub { .. }
        | OpKind::Diff { .. }
        | OpKind::ListSnaps
        | OpKind::Watch { action: WatchAction::Ping, .. } => (true, false),
        OpKind::Create { exclusive: false }
        | OpKind::Write { .. }
        | OpKind::WriteFull { .. }
        | OpKind::Append { .. }
        | OpKind::Zero { .. }
        | OpKind::SetAllocHint { .. }
        | OpKind::SetXattr { .. }
        | OpKind::OmapSet { .. }
        | OpKind::OmapSetHeader { .. } => (false, true),
        // These can answer ENOENT, EEXIST or ENODATA.
        OpKind::Create { exclusive: true }
        | OpKind::Truncate { .. }
        | OpKind::Delete
        | OpKind::RemoveXattr { .. }
        | OpKind::OmapRemove { .. }
        | OpKind::OmapRemoveRange { .. }
        | OpKind::OmapClear
        | OpKind::GiveUpUnfound { .. }
        | OpKind::RevertUnfound(_)
        | OpKind::Rollback { .. }
        | OpKind::Watch { .. } => (true, true),
        OpKind::Call { class, method, .. } => {
            (true, class::find(class, method).ok_or(ErrorCode::OPNOTSUPP)?.writes)
        }
    })
}

fn check(op: &OpKind, ops: usize) -> Result<(), ErrorCode> {
    match op {
        OpKind::GetXattr { name } | OpKind::RemoveXattr { name } => xattr_name(name),
        OpKind::SetXattr { name, value } | OpKind::CompareXattr { name, value } => xattr(name, value),
        OpKind::OmapGetKeys { after, .. } => omap_position(after),
        OpKind::OmapGetVals { after, prefix, .. } => {
            omap_position(after).and_then(|()| omap_position(prefix))
        }
        OpKind::OmapGetValsByKeys { keys } | OpKind::OmapRemove { keys } => {
            keys.iter().try_for_each(|key| omap_key(key))
        }
        OpKind::OmapSet { entries } => {
            entries.iter().try_for_each(|(key, value)| omap_key(key).and_then(|()| omap_value(value)))
        }
        OpKind::OmapRemoveRange { first, end } => omap_position(first).and_then(|()| omap_position(end)),
        OpKind::OmapSetHeader { value } => omap_value(value),
        OpKind::OmapCompare { key, value } => omap_key(key).and_then(|()| omap_value(value)),
        OpKind::Call { class, method, input } => {
            let len_max = class::find(class, method).map_or(CALL_LEN_MAX, |method| method.len_max);
            at_most(input.len(), len_max, ErrorCode::OVERFLOW)
        }
        OpKind::Notify { payload, .. } => {
            at_most(payload.len(), CALL_LEN_MAX, ErrorCode::OVERFLOW)?;
            at_most(ops, 1, ErrorCode::INVAL)
        }
        OpKind::ListObjects { .. }
        | OpKind::ListUnfound { .. }
        | OpKind::GiveUpUnfound { .. }
        | OpKind::RevertUnfound(_)
        | OpKind::Scrub { .. }
        | OpKind::Rollback { .. }
        | OpKind::ListSnaps
        | OpKind::Diff { .. } => at_most(ops, 1, ErrorCode::INVAL),
        _ => Ok(()),
    }
}
