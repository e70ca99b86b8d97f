//! What librbd needs beyond its rights on pools. Ceph's profiles for RBD allow these calls with any arguments.

use cairn_types::{PoolAccess, PoolId, Rights};
use cairn_wire::ceph::{Malformed, Reader};
use cairn_wire::op::{Op, OpKind, OpRequest};

/// Returns whether a request only asks for the clones of an image that the client may read, or records at such an image
/// that a clone in one of the client's pools begins or ends.
pub(super) fn is_link_of_own_clone(rights: &Rights, request: &OpRequest) -> bool {
    let [Op { kind: OpKind::Call { class, method, input }, .. }] = &request.ops[..] else { return false };
    let (object, mut from) = (request.object.name.as_str(), Reader::new(input));
    let access = |pool: Result<i64, Malformed>| rights.on_pool(PoolId(pool.ok()?));
    match (class.as_str(), method.as_str()) {
        // librbd asks every pool before it unprotects a snapshot.
        ("rbd", "get_children") => object == "rbd_children" && access(from.i64()).is_some(),
        ("rbd", "child_attach" | "child_detach") => {
            let pool_of_clone = from.u64().and_then(|_snap| from.section(2)?.1.i64());
            object.starts_with("rbd_header.")
                && request.snaps.seq == 0
                && rights.on_pool(request.pg.pool).is_some()
                && access(pool_of_clone) == Some(PoolAccess::Write)
        }
        _ => false,
    }
}
