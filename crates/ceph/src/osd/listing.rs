//! Listing of a pool. The client sends each cursor that it gets to the group that has the cursor's hash.

use super::ops::Rejected;
use super::request::text;
use cairn_types::{ObjectId, PgId, PoolId, SnapId};
use cairn_wire::ceph::{Reader, Writer};
use cairn_wire::op::OpRequest;

const ALL_NAMESPACES: &str = "\u{1}";

/// Decodes the position after which a listing continues.
pub fn cursor(pool: PoolId, mut from: Reader<'_>) -> Result<Box<ObjectId>, Rejected> {
    let (_, mut from) = from.section(4)?;
    let (key, name) = (text(from.bytes()?)?, text(from.bytes()?)?);
    let (snap, hash, _is_end) = (SnapId(from.u64()?), from.u32()?, from.u8()?);
    Ok(Box::new(ObjectId { pool, hash, namespace: text(from.bytes()?)?, key, name, snap }))
}

/// Encodes a page of a group with `hash_bits`. `next` is `None` at the group's end.
pub fn page(
    out: &mut Writer,
    request: &OpRequest,
    hash_bits: u8,
    objects: &[ObjectId],
    next: Option<&ObjectId>,
) {
    let wanted = &request.object.namespace;
    let objects = objects.iter().filter(|object| wanted == ALL_NAMESPACES || object.namespace == *wanted);
    out.section(1, 1, |out| {
        out.section(4, 3, |out| match next {
            Some(ObjectId { pool, hash, namespace, key, name, snap }) => {
                out.string(key).string(name).u64(snap.0).u32(*hash).u8(0).string(namespace).i64(pool.0);
            }
            None => {
                let hash = first_hash_after(request.pg, hash_bits);
                out.string("").string("").u64(0).u32(hash.unwrap_or(0)).u8(hash.is_none().into()).string("");
                out.i64(hash.map_or(i64::MIN, |_| request.pg.pool.0));
            }
        });
        out.u32(objects.clone().count() as u32);
        for object in objects {
            out.string(&object.namespace).string(&object.name).string(&object.key);
        }
    });
}

/// Objects are ordered by their hash with its bits reversed. `None` after the last group.
fn first_hash_after(pg: PgId, hash_bits: u8) -> Option<u32> {
    let next = u64::from(pg.seed.reverse_bits()) + (1 << 32 >> hash_bits);
    u32::try_from(next).ok().map(u32::reverse_bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_lead_through_each_group_once() {
        for pg_num in 1..40 {
            let group = |hash| PgId { pool: PoolId(1), seed: hash }.ancestor(pg_num);
            let next = |pg: &PgId| first_hash_after(*pg, pg.hash_bits(pg_num)).map(group);
            let mut seeds: Vec<_> = std::iter::successors(Some(group(0)), next).map(|pg| pg.seed).collect();
            seeds.sort_unstable();
            assert_eq!(seeds, Vec::from_iter(0..pg_num));
        }
    }
}
