//! Index keys of collections and objects. Their byte order is the order of listings.
//!
//! An object's key consists of the pool (with its sign bit flipped), the seed and the [`ShardId`] of its group, its
//! hash with the bits reversed, then namespace, locator key and name, each with an end mark, then the snapshot and the
//! object's own pool. The objects of a group thus have the order that a split of the group and backfill need.

use bytes::Bytes;
use cairn_types::{ObjectId, ObjectKey, PgId, PoolId, ShardId, SnapId};
use smallvec::SmallVec;

/// A key used only for lookups. The names of image objects are short enough to need no allocation.
pub type KeyBuf = SmallVec<u8, 128>;

/// Length of a collection's key, in bytes.
const PG_BYTES: usize = 13;

/// Key of a collection, which is also the prefix of its objects' keys.
pub fn pg_key(pg: PgId) -> [u8; PG_BYTES] {
    let mut key = [0; PG_BYTES];
    key[..8].copy_from_slice(&pool_bytes(pg.pool));
    key[8..12].copy_from_slice(&pg.seed.to_be_bytes());
    key[12] = ShardId::WHOLE.0;
    key
}

/// The collection of a key, which may be that of an object.
pub fn pg_of(key: &[u8]) -> Option<PgId> {
    let pool = pool_of(key.get(..8)?)?;
    let seed = u32::from_be_bytes(key.get(8..12)?.try_into().ok()?);
    (*key.get(12)? == ShardId::WHOLE.0).then_some(PgId { pool, seed })
}

/// Encodes a pool ID so that negative pools sort before the others.
fn pool_bytes(pool: PoolId) -> [u8; 8] {
    ((pool.0 as u64) ^ (1 << 63)).to_be_bytes()
}

fn pool_of(bytes: &[u8]) -> Option<PoolId> {
    Some(PoolId((u64::from_be_bytes(bytes.try_into().ok()?) ^ (1 << 63)) as i64))
}

/// Bytes with which the keys of a group's objects with this hash begin.
pub fn hash_key(pg: PgId, hash: u32) -> Vec<u8> {
    [&pg_key(pg)[..], &hash.reverse_bits().to_be_bytes()].concat()
}

/// The hash in the key of an object.
pub fn hash_of(key: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(key.get(PG_BYTES..PG_BYTES + 4)?.try_into().ok()?).reverse_bits())
}

pub fn object_key(pg: PgId, object: &ObjectId) -> Bytes {
    Bytes::copy_from_slice(&object_key_buf(pg, object))
}

/// As [`object_key`], for lookups only.
pub fn object_key_buf(pg: PgId, object: &ObjectId) -> KeyBuf {
    let names = [&object.namespace, &object.key, &object.name];
    let mut key = KeyBuf::with_capacity(PG_BYTES + 4 + names.iter().map(|n| n.len() + 2).sum::<usize>() + 16);
    key.extend_from_slice_copy(&pg_key(pg));
    key.extend_from_slice_copy(&object.hash.reverse_bits().to_be_bytes());
    for name in names {
        // A part ends with 0, 1. A 0 within a part is encoded as 0, 255.
        let mut parts = name.as_bytes().split(|byte| *byte == 0);
        key.extend_from_slice_copy(parts.next().unwrap_or_default());
        for part in parts {
            key.extend_from_slice_copy(&[0, 0xff]);
            key.extend_from_slice_copy(part);
        }
        key.extend_from_slice_copy(&[0, 1]);
    }
    key.extend_from_slice_copy(&object.snap.0.to_be_bytes());
    // Usually the group's pool, but some objects are stored under another one.
    key.extend_from_slice_copy(&pool_bytes(object.pool));
    key
}

/// Whether a key is that of an object. It may be false for names with a zero byte.
#[inline(always)]
pub fn is_key_of(key: &[u8], pg: PgId, object: &ObjectKey) -> bool {
    after_object(key, pg, object).is_some_and(<[u8]>::is_empty)
}

#[inline(always)]
fn after_object<'a>(key: &'a [u8], pg: PgId, object: &ObjectKey) -> Option<&'a [u8]> {
    // No text has the byte 255, so a zero within a name matches nothing but an end mark, and a key has only three.
    let rest = key.strip_prefix(&pg_key(pg))?.strip_prefix(&object.reversed_hash().to_be_bytes())?;
    let rest = rest.strip_suffix(&pool_bytes(object.pool))?.strip_suffix(&object.snap.0.to_be_bytes())?;
    after_name(after_name(after_name(rest, &object.namespace)?, &object.key)?, &object.name)
}

#[inline(always)]
fn after_name<'a>(rest: &'a [u8], name: &str) -> Option<&'a [u8]> {
    if name.is_empty() { rest } else { rest.strip_prefix(name.as_bytes())? }.strip_prefix(&[0, 1])
}

/// Decodes the key of an object. Returns `None` if it is not one.
pub fn object_of(key: &[u8]) -> Option<(PgId, ObjectId)> {
    let pg = pg_of(key)?;
    let hash = hash_of(key)?;
    let mut rest = &key[PG_BYTES + 4..];
    let mut part = || {
        let mut name = Vec::new();
        loop {
            match *rest {
                [0, 1, ref after @ ..] => {
                    rest = after;
                    return String::from_utf8(name).ok();
                }
                [0, 0xff, ref after @ ..] => {
                    name.push(0);
                    rest = after;
                }
                [0, ..] | [] => return None,
                [byte, ref after @ ..] => {
                    name.push(byte);
                    rest = after;
                }
            }
        }
    };
    let (namespace, locator, name) = (part()?, part()?, part()?);
    let (snap, pool) = rest.split_at_checked(8)?;
    let snap = SnapId(u64::from_be_bytes(snap.try_into().ok()?));
    let pool = pool_of(pool)?;
    Some((pg, ObjectId { pool, hash, namespace, key: locator, name, snap }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(namespace: &str, name: &str, hash: u32) -> ObjectId {
        let (namespace, name) = (namespace.to_owned(), name.to_owned());
        ObjectId { pool: PoolId(3), hash, namespace, key: String::new(), name, snap: SnapId::HEAD }
    }

    #[test]
    fn keys_decode_to_their_object() {
        let pg = PgId { pool: PoolId(-2), seed: 0x1f };
        for name in ["", "a", "a\0b", "\0", "\0\x01", "päth/ö"] {
            let object = object("n\0s", name, 0x1234_5678);
            assert_eq!(object_of(&object_key(pg, &object)), Some((pg, object)), "{name:?}");
        }
    }

    #[test]
    fn a_key_of_a_part_of_a_group_is_not_taken_for_the_whole() {
        let mut key = object_key_buf(PgId { pool: PoolId(1), seed: 2 }, &object("", "a", 0));
        key[12] = 0;
        assert_eq!((pg_of(&key), object_of(&key)), (None, None));
    }

    #[test]
    fn keys_sort_in_the_order_of_listings() {
        let pg = PgId { pool: PoolId(1), seed: 2 };
        let order = [
            object("", "a", 0),
            object("", "a\0", 0),
            object("", "ab", 0),
            object("x", "a", 0),
            object("", "a", 0x8000_0000),
            object("", "a", 1),
        ];
        let keys: Vec<Bytes> = order.iter().map(|object| object_key(pg, object)).collect();
        assert!(keys.is_sorted(), "{keys:?}");
        assert!(keys[5] < object_key(PgId { seed: 3, ..pg }, &order[0]));
        assert!(object_key(PgId { pool: PoolId(-1), seed: 9 }, &order[5]) < keys[0]);
    }
}
