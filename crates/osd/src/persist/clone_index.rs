//! Stored form of a group's clone index (`docs/internals/format/osd.md`).

use super::OWN_POOL;
use bytes::{Buf, BufMut, Bytes};
use cairn_pg::IndexChange;
use cairn_store::{Edit, Edits, Op};
use cairn_types::{ObjectId, ObjectKey, PgId, PoolId, SnapId};

/// Omap header of an index that has every clone: the version of its keys.
pub(super) const COMPLETE: &[u8] = &[1];

/// Object whose omap is the index. It sorts behind the object `group`, and no piece has its snapshot number.
pub fn object() -> ObjectKey {
    ObjectKey::new(ObjectId {
        pool: OWN_POOL,
        hash: 0,
        namespace: String::new(),
        key: String::new(),
        name: "snaps".into(),
        snap: SnapId(0),
    })
}

/// Bytes that sort right before the keys of a snapshot.
pub(super) fn before(snap: SnapId) -> Bytes {
    Bytes::copy_from_slice(&snap.0.to_be_bytes())
}

/// Key of an entry. The clones of a snapshot are in the order of listings, so each half of a group is one range.
pub fn encode_key(snap: SnapId, clone: &ObjectId) -> Bytes {
    let mut key = Vec::with_capacity(64);
    key.put_u64(snap.0);
    key.put_u32(clone.hash.reverse_bits());
    key.put_u64(clone.snap.0);
    for part in [&clone.namespace, &clone.key] {
        key.put_u16(part.len() as u16);
        key.put_slice(part.as_bytes());
    }
    key.put_slice(clone.name.as_bytes());
    key.into()
}

/// Snapshot and clone of an entry; `None` if the key is malformed.
pub fn decode_key(pool: PoolId, mut from: &[u8]) -> Option<(SnapId, ObjectKey)> {
    let under = SnapId(from.try_get_u64().ok()?);
    let (hash, snap) = (from.try_get_u32().ok()?.reverse_bits(), SnapId(from.try_get_u64().ok()?));
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
    let mut part = || {
        let len = usize::from(from.try_get_u16().ok()?);
        text(from.split_off(..len)?)
    };
    let (namespace, key, name) = (part()?, part()?, text(from)?);
    (snap != SnapId::HEAD)
        .then(|| (under, ObjectKey::new(ObjectId { pool, hash, namespace, key, name, snap })))
}

/// Operation that stores a change.
pub fn operation(pgid: PgId, IndexChange { remove, add, completes }: &IndexChange) -> Op {
    let key = |(snap, clone): &(SnapId, ObjectKey)| encode_key(*snap, clone);
    let mut edits = Edits::from_iter([Edit::Touch]);
    if !remove.is_empty() {
        edits.push(Edit::OmapRemove(remove.iter().map(key).collect()));
    }
    if !add.is_empty() {
        edits.push(Edit::OmapSet(add.iter().map(|entry| (key(entry), Bytes::new())).collect()));
    }
    if *completes {
        edits.push(Edit::OmapSetHeader(Bytes::from_static(COMPLETE)));
    }
    Op::Object(pgid, object(), edits)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::tests::harness::{self, hex};

    #[test]
    fn a_key_is_as_recorded() {
        let clone =
            ObjectId { snap: SnapId(9), namespace: "n".into(), ..ObjectId::clone(&harness::object("o")) };
        let key = hex("0000000000000005 e0000000 0000000000000009 0001 6e 0000 6f");
        assert_eq!(encode_key(SnapId(5), &clone), key);
        assert!((0..key.len() - 1).all(|len| decode_key(clone.pool, &key[..len]).is_none()));
        assert_eq!(decode_key(clone.pool, &key), Some((SnapId(5), clone.into())));
    }
}
