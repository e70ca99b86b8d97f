//! The keys of a collection's objects, which depend on its [`Span`].

use super::State;
use crate::error::StoreError;
use crate::format::span::Span;
use crate::key::{KeyBuf, hash_key, hash_of, object_key_buf, pg_key, pg_of};
use bytes::Bytes;
use cairn_types::{ObjectId, PgId};
use std::ops::Bound;

/// Whether a key is that of an object of `pg`.
pub(super) fn is_key_of(pg: PgId, span: Span, key: &[u8]) -> bool {
    pg_of(key) == Some(span.key_pg(pg, hash_of(key).unwrap_or(pg.seed)))
}

impl State {
    /// The span of a collection.
    pub fn span(&self, pg: PgId) -> Span {
        self.spans.get(&pg).copied().unwrap_or(Span::whole(pg))
    }

    /// Key of an object of a collection.
    pub fn key(&self, pg: PgId, object: &ObjectId) -> Bytes {
        Bytes::copy_from_slice(&self.key_buf(pg, object))
    }

    pub(super) fn key_buf(&self, pg: PgId, object: &ObjectId) -> KeyBuf {
        object_key_buf(self.span(pg).key_pg(pg, object.hash), object)
    }

    /// The collection that has the object with this key.
    pub fn collection_of(&self, key: &[u8]) -> Option<PgId> {
        let (first, hash) = (pg_of(key)?, hash_of(key).unwrap_or(0));
        let heirs = (0..u32::BITS).rev().map(|unused| PgId { seed: hash & (u32::MAX >> unused), ..first });
        let has = |pg: &PgId| self.collections.contains(pg) && is_key_of(*pg, self.span(*pg), key);
        std::iter::once(first).chain(heirs).find(has)
    }

    /// Keys of a collection's objects in the order of listings, at most `limit`. `after` is a key of any collection,
    /// since a listing may have begun before a split.
    pub fn keys_of(
        &self,
        pg: PgId,
        span: Span,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>, StoreError> {
        let first_hash = pg.seed & u32::MAX.unbounded_shr(u32::BITS - u32::from(span.bits));
        let own = (first_hash != 0).then_some((pg, 0, 32));
        let inherited = (PgId { seed: span.key_seed, ..pg }, first_hash, span.bits);
        let mut keys = Vec::new();
        for (key_pg, hash, bits) in own.into_iter().chain([inherited]) {
            let prefix = pg_key(key_pg);
            let after = after.map(|key| [&prefix, key.get(prefix.len()..).unwrap_or_default()].concat());
            let from = after.unwrap_or_default().max(hash_key(key_pg, hash));
            let range = PgId { seed: hash, ..pg };
            let is_within = |key: &[u8]| {
                key.starts_with(&prefix) && hash_of(key).is_none_or(|of| range.contains(bits, of))
            };
            keys.extend(self.head_keys_while(Bound::Excluded(&from), is_within, limit - keys.len())?);
        }
        Ok(keys)
    }
}
