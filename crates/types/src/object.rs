//! Identity of a stored object.

use crate::{PoolId, SnapId};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

/// Full identity of a stored object, including the hash that determines its placement group.
///
/// `hash` is rjenkins over the namespace and the locator key, or the name if there is no key (see
/// `cairn-crush`). It is stored because objects are listed and backfilled in hash order.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct ObjectId {
    /// The pool the object was written to.
    pub pool: PoolId,
    /// Placement hash, all 32 bits.
    pub hash: u32,
    /// Namespace within the pool; empty for the default one.
    pub namespace: String,
    /// Locator key; empty if the name determines placement.
    pub key: String,
    /// Name that the client gave the object.
    pub name: String,
    /// Version: [`SnapId::HEAD`], or the clone kept for a snapshot.
    pub snap: SnapId,
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:08x}:", self.pool, self.hash)?;
        if !self.namespace.is_empty() {
            write!(f, "{}/", self.namespace)?;
        }
        if !self.key.is_empty() {
            write!(f, "{}@", self.key)?;
        }
        f.write_str(&self.name)?;
        if self.snap != SnapId::HEAD {
            write!(f, "@{}", self.snap.0)?;
        }
        Ok(())
    }
}

/// Name of an object, cheap to clone. The order is that of listings and backfills. It goes by the placement
/// hash with its bits reversed (so that a split of the group cuts a contiguous range), then by name, with
/// clones before the head.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "ObjectId")]
pub struct ObjectKey {
    /// The hash with its bits reversed. Most comparisons need nothing else, and so do not access the name, which is
    /// seldom in the processor's cache.
    order: u32,
    id: Arc<ObjectId>,
}

impl ObjectKey {
    /// Wraps an object id.
    pub fn new(object: ObjectId) -> ObjectKey {
        ObjectKey { order: object.hash.reverse_bits(), id: Arc::new(object) }
    }

    /// The placement hash with its bits reversed.
    #[inline]
    pub fn reversed_hash(&self) -> u32 {
        self.order
    }

    /// Whether both are versions of the same object.
    #[inline]
    pub fn has_name_of(&self, object: &ObjectId) -> bool {
        let same = |a: &str, b: &str| a.len() == b.len() && (a.is_empty() || a == b);
        (self.hash, self.pool) == (object.hash, object.pool)
            && same(&self.namespace, &object.namespace)
            && same(&self.key, &object.key)
            && self.name == object.name
    }

    /// Length of the parts of variable length, bytes.
    #[inline]
    pub fn names_len(&self) -> usize {
        self.namespace.len() + self.key.len() + self.name.len()
    }

    /// Head with the same name. It comes after all its clones.
    #[inline]
    pub fn head(&self) -> ObjectKey {
        if self.snap == SnapId::HEAD {
            return self.clone();
        }
        ObjectKey::new(ObjectId { snap: SnapId::HEAD, ..ObjectId::clone(self) })
    }
}

impl From<ObjectId> for ObjectKey {
    fn from(object: ObjectId) -> ObjectKey {
        ObjectKey::new(object)
    }
}

impl Serialize for ObjectKey {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        ObjectId::serialize(self, serializer)
    }
}

impl Deref for ObjectKey {
    type Target = ObjectId;

    #[inline]
    fn deref(&self) -> &ObjectId {
        &self.id
    }
}

impl Ord for ObjectKey {
    #[inline]
    fn cmp(&self, other: &ObjectKey) -> Ordering {
        let by_name =
            || if Arc::ptr_eq(&self.id, &other.id) { Ordering::Equal } else { compare_names(self, other) };
        self.order.cmp(&other.order).then_with(by_name)
    }
}

fn compare_names(a: &ObjectId, b: &ObjectId) -> Ordering {
    // `memcmp` takes 100 ns for the dangling pointers of empty strings on some processors.
    let text = |a: &str, b: &str| if a.is_empty() || b.is_empty() { a.len().cmp(&b.len()) } else { a.cmp(b) };
    text(&a.namespace, &b.namespace)
        .then_with(|| text(&a.key, &b.key))
        .then_with(|| (&a.name, a.snap.0, a.pool.0).cmp(&(&b.name, b.snap.0, b.pool.0)))
}

impl PartialOrd for ObjectKey {
    fn partial_cmp(&self, other: &ObjectKey) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}

impl fmt::Debug for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ObjectKey").field(&self.id).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered_by_reversed_hash_name_and_version() {
        let key = |hash: u32, name: &str, snap: SnapId| {
            let (namespace, key, name) = (String::new(), String::new(), name.to_owned());
            ObjectKey::new(ObjectId { pool: PoolId(1), hash, namespace, key, name, snap })
        };
        let order = [
            key(0x8000_0000, "b", SnapId(3)),
            key(0x8000_0000, "b", SnapId::HEAD),
            key(0x8000_0000, "c", SnapId(1)),
            key(0x4000_0000, "a", SnapId::HEAD),
            key(0xc000_0000, "a", SnapId::HEAD),
        ];
        assert!(order.is_sorted_by(|a, b| a < b));
        assert_eq!(order[0].cmp(&key(0x8000_0000, "b", SnapId(3))), Ordering::Equal);
        assert_eq!(order[0].head(), order[1]);
    }
}
