//! Sizes of a group's objects, a page at a time.

use super::answer::{unless_damaged, version_of};
use super::{CloneStore, OWN_POOL};
use cairn_pg::{ObjectSize, Position, SizePage};
use cairn_store::StoreError;
use cairn_types::{PgId, SnapId};
use std::collections::BTreeMap;

const PAGE_LEN: usize = 128;

/// The next objects after a position. One that cannot be read counts as empty.
///
/// # Errors
/// Fails if the store does.
pub fn sizes(store: &mut impl CloneStore, pg: PgId, after: &Position) -> Result<SizePage, StoreError> {
    let page = match after {
        Position::Min => store.list(pg, None, PAGE_LEN)?,
        Position::At(object) => store.list(pg, Some(object), PAGE_LEN)?,
        Position::Max => Vec::new(),
    };
    let end = page.get(PAGE_LEN - 1).map_or(Position::Max, |last| Position::At(last.clone().into()));
    let mut objects = BTreeMap::new();
    for object in page.into_iter().filter(|object| object.pool != OWN_POOL) {
        let stat = unless_damaged(&object, store.stat(pg, &object))?;
        let version = stat.as_ref().and_then(|stat| version_of(&object, stat)).unwrap_or_default();
        // A clone shares most of its data.
        let bytes = stat.filter(|_| object.snap == SnapId::HEAD).map_or(0, |stat| stat.size);
        objects.insert(object.into(), ObjectSize { version, bytes });
    }
    Ok(SizePage { objects, end })
}
