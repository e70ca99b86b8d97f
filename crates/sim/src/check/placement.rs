//! Each epoch places groups as their rules say, and a split moves nothing.

use cairn_crush::Scratch;
use cairn_crush::layout::Layout;
use cairn_types::{OsdMap, PgId};

/// Checks a map, and its change from the previous one if that is known.
pub(super) fn check(before: Option<&OsdMap>, map: &OsdMap) -> Result<(), String> {
    if map.upmap.is_empty() && map.upmap_items.is_empty() {
        return Ok(());
    }
    let (layout, scratch) = (Layout::of(map).map_err(|error| error.to_string())?, &mut Scratch::new());
    for (&pool, info) in map.pools.iter() {
        let old_pg_num =
            before.and_then(|before| before.pools.get(&pool)).map_or(info.pg_num, |old| old.pg_num);
        for pg in (0..info.pg_num).map(|seed| PgId { pool, seed }) {
            let (set, parent) = (layout.set(pg, scratch), pg.ancestor(old_pg_num));
            layout
                .check(pg, &set, scratch)
                .map_err(|why| format!("{} puts {pg} on {set:?}: {why}", map.epoch))?;
            if parent != pg && layout.set(parent, scratch) != set {
                return Err(format!("the split in {} moves {pg} away from {parent}", map.epoch));
            }
        }
    }
    Ok(())
}
