//! Rights on namespaces, and what RBD needs beyond them. Ceph's profiles for RBD allow these calls with any
//! arguments.

use cairn_ceph::namespaces::{access, widest_access};
use cairn_types::{ObjectId, PoolAccess, PoolId, Rights, SnapId};
use cairn_wire::ceph::Reader;
use cairn_wire::op::{Op, OpKind, OpRequest};
use cairn_wire::rbd::Child;
use std::cmp::Ordering;

/// Objects of the default namespace with the settings of the pool. librbd reads them for images in all namespaces.
const POOL_SETTINGS: [&str; 2] = ["rbd_info", "rbd_mirroring"];

/// Returns what a client may do with the target of a request.
pub(super) fn access_for(rights: &Rights, request: &OpRequest) -> Option<PoolAccess> {
    let (pool, ObjectId { namespace, name, .. }) = (request.pg.pool, &request.object);
    match request.ops.first().map(|op| &op.kind) {
        Some(OpKind::ListUnfound { .. }) => rights.on_pool(pool),
        Some(OpKind::ListObjects { .. }) => access(rights, pool, namespace),
        _ => access(rights, pool, namespace).or_else(|| {
            let is_shared = namespace.is_empty() && POOL_SETTINGS.contains(&name.as_str());
            widest_access(rights, pool).and(is_shared.then_some(PoolAccess::Read))
        }),
    }
}

/// Replaces a position in the listing of a namespace by one that names no object of another.
pub(super) fn hide_position(position: &mut ObjectId, namespace: &str) {
    match position.namespace.as_str().cmp(namespace) {
        Ordering::Equal => return,
        Ordering::Less => position.namespace = namespace.to_owned(),
        // Objects with the same hash are ordered by namespace, and this one is after all others.
        Ordering::Greater => {
            let equal = position.namespace.chars().take_while(|letter| *letter == char::MAX).count();
            position.namespace = char::MAX.to_string().repeat(equal + 1);
        }
    }
    (position.key, position.name, position.snap) = (String::new(), String::new(), SnapId(0));
}

/// Returns whether a request only asks for the clones of an image that the client may read, or records at such an image
/// that a clone which the client may write begins or ends.
pub(super) fn is_link_of_own_clone(rights: &Rights, request: &OpRequest) -> bool {
    let [Op { kind: OpKind::Call { class, method, input }, .. }] = &request.ops[..] else { return false };
    let (object, mut from) = (request.object.name.as_str(), Reader::new(input));
    let may_read = |pool| access(rights, pool, &request.object.namespace).is_some();
    match (class.as_str(), method.as_str()) {
        // librbd asks every pool before it unprotects a snapshot.
        ("rbd", "get_children") => object == "rbd_children" && from.i64().map(PoolId).is_ok_and(may_read),
        ("rbd", "child_attach" | "child_detach") => {
            let clone = from.u64().and_then(|_snap| Child::decode(&mut from));
            object.starts_with("rbd_header.")
                && request.snaps.seq == 0
                && may_read(request.pg.pool)
                && clone.is_ok_and(|it| {
                    it.pool.0 >= 0 && access(rights, it.pool, &it.namespace) == Some(PoolAccess::Write)
                })
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::ObjectKey;

    #[test]
    fn a_hidden_position_advances_and_skips_no_own_object() {
        let object = |namespace: &str| ObjectId {
            pool: PoolId(1),
            hash: 7,
            namespace: namespace.into(),
            key: String::new(),
            name: "secret".into(),
            snap: SnapId::HEAD,
        };
        for other in ["", "a", "z", "\u{10ffff}z"] {
            let mut position = object(other);
            hide_position(&mut position, "m");
            assert!(position.name.is_empty() && position.namespace != other);
            let [position, other, own] = [position, object(other), object("m")].map(ObjectKey::new);
            assert!(position > other && (own > position) == (own > other));
        }
    }
}
