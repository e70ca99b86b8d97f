//! Search for the clones of removed snapshots, a page at a time.

use super::{OWN_POOL, clone_index};
use crate::core::{ClonePage, CloneSearch, CloneUse, FoundClone};
use crate::object::ObjectState;
use bytes::Bytes;
use cairn_store::device::Device;
use cairn_store::{Engine, ReadError, Stat, StoreError};
use cairn_types::{ObjectId, ObjectKey, PgId, SnapId, SnapRanges};

/// Limit of objects in a page. With the longest names, the change of their entries takes 800 KiB of a record.
const PAGE_LEN: usize = 128;
/// Limit of existing snapshots whose entries one page skips.
const SKIPS_MAX: usize = 32;
/// Limit of snapshot numbers that one skip tests.
const SKIP_LEN_MAX: usize = 1_024;

/// What a search reads of a store. Each method is that of [`Engine`].
pub trait CloneStore {
    /// Objects after a given one, in order.
    fn list(&mut self, pg: PgId, after: Option<&ObjectId>, limit: usize)
    -> Result<Vec<ObjectId>, StoreError>;
    /// Metadata of an object.
    fn stat(&mut self, pg: PgId, object: &ObjectId) -> Result<Stat, ReadError>;
    /// Keys of the clone index after a given one, in order.
    fn index_keys(&mut self, pg: PgId, after: &[u8], limit: usize) -> Result<Vec<Bytes>, ReadError>;
}

impl<D: Device> CloneStore for Engine<D> {
    fn list(
        &mut self,
        pg: PgId,
        after: Option<&ObjectId>,
        limit: usize,
    ) -> Result<Vec<ObjectId>, StoreError> {
        Engine::list(self, pg, after, limit)
    }

    fn stat(&mut self, pg: PgId, object: &ObjectId) -> Result<Stat, ReadError> {
        Engine::stat(self, pg, object)
    }

    fn index_keys(&mut self, pg: PgId, after: &[u8], limit: usize) -> Result<Vec<Bytes>, ReadError> {
        let entries = self.omap_list(pg, &clone_index::object(), Some(after), limit)?;
        Ok(entries.into_iter().map(|(key, _)| key).collect())
    }
}

/// Next page of a search; `None` if it needs the clone index, and that is incomplete.
///
/// # Errors
/// Fails if the store does.
pub fn find_clones(
    store: &mut impl CloneStore,
    pg: PgId,
    search: &CloneSearch,
    removed: &SnapRanges,
) -> Result<Option<ClonePage>, StoreError> {
    let (entries, next) = match search {
        CloneSearch::Objects { after } => {
            let objects = store.list(pg, after.as_deref(), PAGE_LEN)?;
            let next = objects
                .get(PAGE_LEN - 1)
                .map(|last| CloneSearch::Objects { after: Some(last.clone().into()) });
            let clones =
                objects.into_iter().filter(|found| found.pool != OWN_POOL && found.snap != SnapId::HEAD);
            (clones.map(|clone| (clone.snap, clone.into())).collect(), next)
        }
        CloneSearch::Index { only, after } => match index_page(store, pg, *only, after, removed) {
            Ok(Some((entries, after))) => {
                (entries, after.map(|after| CloneSearch::Index { only: *only, after }))
            }
            Err(ReadError::Store(error)) => return Err(error),
            Ok(None) | Err(_) => return Ok(None),
        },
    };
    let mut clones = Vec::with_capacity(entries.len());
    for (under, clone) in entries {
        clones.push(FoundClone { under, usage: use_of(store, pg, &clone, removed)?, clone });
    }
    Ok(Some(ClonePage { clones, next }))
}

/// Entries of removed snapshots, and the key after which there may be more.
type IndexPage = (Vec<(SnapId, ObjectKey)>, Option<Bytes>);

fn index_page(
    store: &mut impl CloneStore,
    pg: PgId,
    only: Option<SnapId>,
    after: &Bytes,
    removed: &SnapRanges,
) -> Result<Option<IndexPage>, ReadError> {
    if store.stat(pg, &clone_index::object())?.omap_header != clone_index::COMPLETE {
        return Ok(None);
    }
    let mut after = after.clone().max(clone_index::before(only.unwrap_or(SnapId(0))));
    let (mut entries, mut skips) = (Vec::new(), 0);
    while entries.len() < PAGE_LEN && skips < SKIPS_MAX {
        // Few keys at first, since most snapshots have few clones in one group, or none.
        let keys = store.index_keys(pg, &after, entries.len().clamp(1, PAGE_LEN - entries.len()))?;
        if keys.is_empty() {
            return Ok(Some((entries, None)));
        }
        for key in keys {
            after = key;
            match clone_index::decode_key(pg.pool, &after) {
                Some((snap, _)) if only.is_some_and(|only| only != snap) => return Ok(Some((entries, None))),
                Some((snap, clone)) if removed.contains(snap) => entries.push((snap, clone)),
                Some((snap, _)) => {
                    let exist =
                        (snap.0..u64::MAX).take(SKIP_LEN_MAX).take_while(|n| !removed.contains(SnapId(*n)));
                    after = exist.last().map_or(after, |last| clone_index::before(SnapId(last + 1)));
                    skips += 1;
                    break;
                }
                None => {
                    tracing::error!(%pg, key = ?after, "skipped a malformed key of the clone index");
                    skips += 1;
                }
            }
        }
    }
    Ok(Some((entries, Some(after))))
}

fn use_of(
    store: &mut impl CloneStore,
    pg: PgId,
    clone: &ObjectId,
    removed: &SnapRanges,
) -> Result<CloneUse, StoreError> {
    // A clone has the number of its newest snapshot.
    if !removed.contains(clone.snap) {
        return Ok(CloneUse::KeptFor(clone.snap));
    }
    let state = match store.stat(pg, clone) {
        Err(ReadError::Store(error)) => return Err(error),
        Err(ReadError::NoObject { .. }) => return Ok(CloneUse::Gone),
        stat => stat.ok().and_then(|stat| ObjectState::from_stored(Some(stat)).ok()),
    };
    let newest = state.and_then(|state| state.snaps().iter().copied().find(|snap| !removed.contains(*snap)));
    Ok(newest.map_or(CloneUse::ToCheck, CloneUse::KeptFor))
}
